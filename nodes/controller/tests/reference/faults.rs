//! The page of faults.

use crate::{check_page, code, table};
use cvlan_core::fault::FAULT_KINDS;

const INTRODUCTION: &str = "\
# Faults

A fault is a problem of a node, a route or a gateway. `cvlanctl node list -o wide` and the web UI show the faults of
nodes. In the API, each has a `code`, a `severity`, a `title`, and a `detail` with the specific cause.

| severity | effect |
|---|---|
| `critical` | The node forwards no packets. Its routes fail over. |
| `major` | The node cannot forward to the listed `networks`. Routes to those fail over. |
| `warning` | The node forwards packets and keeps its routes. |

A newer agent may report a code that is not listed here. It is shown with its severity and detail. In events,
`upgrade_failed` may come with a second code that names the cause, such as `upgrade_rolled_back`.
";

#[test]
fn the_page_matches_the_table() {
    let rows = FAULT_KINDS.iter().map(|kind| {
        [&*code(kind.code), kind.severity.as_str(), kind.title, kind.meaning, kind.remedy]
            .map(str::to_owned)
    });
    let table = table(["code", "severity", "title", "meaning", "what to do"], rows);
    check_page("faults.md", "core/base/src/fault/table.rs", &format!("{INTRODUCTION}\n{table}"));
}
