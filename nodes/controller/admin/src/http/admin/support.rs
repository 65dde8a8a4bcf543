//! Collects each controller's diagnostics for a support bundle. The files contain names and
//! addresses, but no secrets.

use crate::http::admin::other_voters::query_other_voters;
use crate::http::admin::reply;
use crate::http::exposition::render;
use crate::http::metrics::not_ready;
use crate::service::call::Call;
use crate::service::maintenance::warnings;
use axum::response::Response;
use cvlan_operations as op;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::recent_log::RecentLog;
use cvlan_runtime::service::App;
use serde_json::Value;
use std::collections::BTreeMap;

/// Maximum number of rejected machines included.
const REFUSALS_MAX: usize = 200;

/// File contents by file name.
type Files = BTreeMap<String, String>;

/// Returns the files of this controller and of every other voter that responds, by controller.
pub async fn files(Call { cx, .. }: Call<op::SupportFilesGet>) -> Result<Response, Problem> {
    let members = &cx.head.state.members;
    let own = members.get(&cx.app.member).map(|member| member.name.to_string());
    let mut all = BTreeMap::from([(own.unwrap_or_default(), own_files(&cx.app)?)]);
    for response in query_other_voters(&cx, "/cluster/support").await? {
        // Older cluster members do not have this route.
        if response.status == 200 {
            all.extend(
                serde_json::from_slice::<BTreeMap<String, Files>>(&response.body)
                    .unwrap_or_default(),
            );
        }
    }
    reply::ok(cx.read(all))
}

fn own_files(app: &App) -> Result<Files, Problem> {
    let refusals = app.refusals.newest(REFUSALS_MAX);
    let refusals: Vec<Value> = refusals
        .iter()
        .map(serde_json::to_value)
        .collect::<Result<_, _>>()
        .map_err(Problem::internal)?;
    let refusals = refusals.iter().map(|refusal| format!("{refusal}\n"));
    let files = [
        ("health.txt", format!("{}\n", not_ready(app).as_deref().unwrap_or("ready"))),
        ("settings.yaml", app.site.settings.clone()),
        ("warnings.txt", warnings::warnings(app).iter().map(|line| format!("{line}\n")).collect()),
        ("refused-machines.ndjson", refusals.collect()),
        ("log.txt", RecentLog::text()),
        ("metrics.txt", render(app)),
    ];
    Ok(files.map(|(name, text)| (name.to_owned(), text)).into())
}
