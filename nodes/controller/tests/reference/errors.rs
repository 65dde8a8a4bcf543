//! The page of error codes.

use crate::error_codes::ERROR_CODES;
use crate::{check_page, code, literals_after, product_code, root, table};
use http::StatusCode;
use std::collections::BTreeSet;

const INTRODUCTION: &str = "\
# Error codes

These are the values of `code` in a controller's [error responses](../api.md#errors) to users, agents and other
controllers. The `detail` of a response names the specific cause and the remedy.
";

/// Functions whose first argument is a code, with the status of their response.
const CONSTRUCTORS: [(&str, u16); 9] = [
    ("::invalid(", 400),
    ("::unproven(", 401),
    ("::forbidden(", 403),
    ("::not_found(", 404),
    ("::conflict(", 409),
    ("::stale(", 412),
    ("unsupported(", 415),
    ("unavailable(", 503),
    ("later(", 503),
];

fn controller_code() -> String {
    let paths = [
        "core/base/src",
        "core/src",
        "core/describe/src",
        "core/import/src",
        "nodes/controller/admin/src",
        "nodes/controller/runtime/src",
        "nodes/controller/src",
        "raft/src/error.rs",
        "projections/src/error.rs",
    ];
    paths.map(|path| product_code(&root().join(path))).concat()
}

#[test]
fn the_page_matches_the_table() {
    let rows = ERROR_CODES.iter().map(|(name, statuses, meaning)| {
        let statuses: Vec<_> = statuses.iter().map(u16::to_string).collect();
        [code(name), statuses.join(", "), (*meaning).to_owned()]
    });
    let table = table(["code", "status", "meaning"], rows);
    let source = "nodes/controller/tests/reference/error_codes.rs";
    check_page("errors.md", source, &format!("{INTRODUCTION}\n{table}"));
}

/// Finds a code only where it is a literal argument, not where a `code()` method or a constant supplies it.
#[test]
fn every_code_in_the_source_has_a_row_with_its_status() {
    let explicit = (400..600).filter_map(|status| {
        let reason = StatusCode::from_u16(status).ok()?.canonical_reason()?;
        Some((format!("StatusCode::{},", reason.to_uppercase().replace(' ', "_")), status))
    });
    let prefixes = CONSTRUCTORS.map(|(prefix, status)| (prefix.to_owned(), status));
    let (source, mut found, mut missing) = (controller_code(), 0, Vec::new());
    for (prefix, status) in prefixes.into_iter().chain(explicit) {
        for name in literals_after(&source, &prefix) {
            found += 1;
            if !ERROR_CODES.iter().any(|row| row.0 == name && row.1.contains(&status)) {
                missing.push((name, status));
            }
        }
    }
    assert!(found > ERROR_CODES.len(), "only {found} uses were found; update CONSTRUCTORS");
    assert!(missing.is_empty(), "add these to error_codes.rs, and run `make docs`: {missing:?}");
}

#[test]
fn every_row_is_a_code_in_the_source() {
    let source = controller_code();
    let between_quotes: BTreeSet<&str> = source.split('"').collect();
    let names = ERROR_CODES.iter().map(|row| row.0);
    let unused: Vec<_> = names.filter(|name| !between_quotes.contains(name)).collect();
    assert!(unused.is_empty(), "remove these from error_codes.rs: {unused:?}");
    for pair in ERROR_CODES.windows(2) {
        assert!(pair[0].0 < pair[1].0, "{} is out of order, or a duplicate", pair[1].0);
    }
}
