//! Tests export, plan and apply of a tenant's settings.

use crate::common::{Controller, wg_key};
use serde_json::json;

const SETTINGS: &str = "/tenants/acme/settings";
const PLAN: &str = "/tenants/acme/plan";
const APPLY: &str = "/tenants/acme/apply";

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_is_applied_atomically_and_only_while_it_holds() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let device = json!({"cvlan": "prod", "name": "tv", "wgPublicKey": wg_key()});
    admin.post("/tenants/acme/nodes", device).await.expect(201);
    let reader = admin.api_key("acme", "ci", "readonly").await;
    let export = async || reader.get(SETTINGS).await.expect(200).json();

    let mut request = json!({"settings": {
        "cvlans": {"lab": {"ipv6": "auto"}},
        "nodes": {"prod/tv": {"description": "lobby"}, "lab/scope": {"key": wg_key()}},
    }});
    let before = export().await;
    let plan = reader.post(PLAN, request.clone()).await.expect(200).json();
    assert_eq!(plan["changes"].as_array().unwrap().len(), 3, "{plan}");
    reader.post(APPLY, request.clone()).await.problem(403, "forbidden");
    assert_eq!(export().await, before);

    let describe = async |text: &str| {
        admin.patch("/tenants/acme/nodes/tv", json!({"description": text})).await.expect(200)
    };
    describe("kitchen").await;
    let edited = export().await;
    request["plannedAt"] = plan["plannedAt"].clone();
    admin.post(APPLY, request.clone()).await.problem(409, "drift");
    request["overwrite"] = json!([controller.seq().to_string()]);
    admin.post(APPLY, request.clone()).await.problem(409, "change_conflict");
    assert_eq!(export().await, edited, "the CVLAN and the device were not created either");

    describe("").await;
    let applied = admin.post(APPLY, request).await.expect(200).json();
    let fields = |plan: &serde_json::Value| -> Vec<_> {
        plan["changes"].as_array().unwrap().iter().map(|change| change["fields"].clone()).collect()
    };
    assert_eq!(fields(&applied), fields(&plan));
    let after = export().await;
    assert_eq!(after["nodes"]["prod/tv"]["description"], "lobby");
    let again = json!({"settings": after, "prune": ["cvlans", "nodes"]});
    assert_eq!(reader.post(PLAN, again).await.expect(200).json()["changes"], json!([]));
}
