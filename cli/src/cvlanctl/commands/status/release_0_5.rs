//! The warnings of a controller that sends no status report, as version 0.5 and earlier do not.

use crate::api::client::{Client, LIST_MAX};
use crate::api::older_controller::is_unknown_route;
use crate::api::path::path_of;
use crate::commands::access_warning;
use crate::failure::Failure;
use crate::global::Global;
use cvlan_core::name::plural;
use cvlan_operations::{AccessWarningList, BASE, CvlanList, PolicyGet};
use cvlan_proto::v1::{ClusterStatus, StatusItem, StatusReport};

/// Maximum number of access warnings with one code.
const SHOWN_MAX: usize = 10;

/// Its verdict is `unknown`, because these warnings omit silent controllers, faulty machines and more.
pub async fn report(
    client: &mut Client,
    global: &Global,
    cluster: Option<&ClusterStatus>,
    failure: &Failure,
) -> StatusReport {
    let mut warnings = Vec::new();
    if let Some(cluster) = cluster {
        let problem = cluster.backup.iter().map(|it| &it.problem).filter(|it| !it.is_empty());
        warnings
            .extend(cluster.warnings.iter().chain(problem).chain(&cluster.backup_warning).cloned());
    }
    if let Ok(t) = &client.select_tenant(global).await {
        if cluster.is_none() {
            warnings.extend(failing_tests(client, t).await);
        }
        // Some roles may not list CVLANs.
        let cvlans = client.list(CvlanList { t }, LIST_MAX).await.unwrap_or_default();
        warnings.extend(cvlans.into_iter().filter_map(|it| it.message.range_warning));
        warnings.extend(access_warnings(client, t).await);
    }
    let item = |detail| StatusItem {
        code: "warning".to_owned(),
        severity: "warning".to_owned(),
        detail,
        ..StatusItem::default()
    };
    let cause = match is_unknown_route(failure) {
        true => "this controller is older than version 0.6, and reports only some problems",
        false => &failure.detail,
    };
    StatusReport {
        verdict: "unknown".to_owned(),
        summary: format!("unknown: {cause}"),
        items: warnings.into_iter().map(item).collect(),
    }
}

async fn failing_tests(client: &mut Client, t: &str) -> Option<String> {
    // Earlier controllers have no policy.
    let failing = client.fetch(PolicyGet { t }).await.unwrap_or_default().failing_tests();
    let tests = plural(failing as usize, "failing policy test");
    (failing > 0).then(|| format!("{tests}; run `cvlanctl policy check`"))
}

async fn access_warnings(client: &mut Client, t: &str) -> Vec<String> {
    let mut warnings = match access_warning::fetch(client, t).await {
        Ok(warnings) => warnings,
        Err(warning) => return vec![warning],
    };
    warnings.sort_by(|a, b| a.code.cmp(&b.code));

    let mut texts = Vec::new();
    for alike in warnings.chunk_by(|a, b| a.code == b.code) {
        texts.extend(alike.iter().take(SHOWN_MAX).map(|it| it.detail.clone()));
        if alike.len() > SHOWN_MAX {
            texts.push(format!(
                "and {} more warnings of this kind; the API lists all at GET {BASE}{}",
                alike.len() - SHOWN_MAX,
                path_of(&AccessWarningList { t }).unwrap_or_default()
            ));
        }
    }
    texts
}
