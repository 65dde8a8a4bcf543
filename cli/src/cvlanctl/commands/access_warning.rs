//! The controller's warnings about access that offboarding missed or would miss.

use crate::api::client::Client;
use crate::global::Global;
use cvlan_proto::v1::{AccessWarning, AccessWarningList};

/// Maximum number of warnings with one code that `status` shows.
const SHOWN_MAX: usize = 10;

/// Empty for a role that may not list users, and for an older controller.
pub async fn fetch(client: &mut Client, tenant_path: &str) -> Vec<AccessWarning> {
    let response = client.get(&format!("{tenant_path}/access-warnings")).await.unwrap_or_default();
    serde_json::from_value::<AccessWarningList>(response).unwrap_or_default().items
}

pub async fn status_fields(client: &mut Client, global: &Global) -> Vec<(&'static str, String)> {
    let Ok(tenant_path) = client.tenant_path(global).await else { return Vec::new() };
    let mut warnings = fetch(client, &tenant_path).await;
    warnings.sort_by(|a, b| a.code.cmp(&b.code));

    let mut texts = Vec::new();
    for alike in warnings.chunk_by(|a, b| a.code == b.code) {
        texts.extend(alike.iter().take(SHOWN_MAX).map(|it| it.detail.clone()));
        if alike.len() > SHOWN_MAX {
            texts.push(format!(
                "and {} more of these; GET /api/v1{tenant_path}/access-warnings lists all",
                alike.len() - SHOWN_MAX
            ));
        }
    }
    texts.into_iter().map(|text| ("WARNING", text)).collect()
}
