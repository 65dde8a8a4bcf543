//! Tests revocations in revert, diff, export and apply.

use crate::account::provider;
use crate::common::{Controller, send};
use crate::history::diff;
use crate::offboarding::standing;
use crate::revert::{changes, devices, notes, revert, seq};
use crate::scopes::administrator;
use reqwest::Method;
use serde_json::json;

const TV: &str = "/tenants/acme/nodes/tv";

#[tokio::test(flavor = "multi_thread")]
async fn a_revert_enables_a_user_only_if_it_names_the_revocation() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let before = seq(admin.post("/tenants/acme/users", administrator("ada")).await);
    let event = seq(admin.patch("/tenants/acme/users/ada", json!({"disabled": true})).await);
    for (request, expected) in
        [(json!({"to": before.to_string()}), "disabled"), (json!({"event": event}), "tenantadmin")]
    {
        revert(&admin, request).await;
        assert_eq!(standing(&admin, "ada").await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn max_gained_limits_revert_and_apply() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    devices(&admin, &["tv", "db"]).await;
    let rule = json!({"name": "db", "allow": ["all"], "from": ["tag:tv"], "to": ["tag:db"]});
    let before = seq(admin.put("/tenants/acme/policy", json!({"rules": [rule]})).await);
    for (path, mut request) in [
        ("/tenants/acme/revert", json!({"to": before.to_string()})),
        ("/tenants/acme/apply", json!({"settings": {"nodes": {"prod/tv": {"tags": ["tv"]}}}})),
    ] {
        let end = seq(admin.patch(TV, json!({"tags": ["other"]})).await);
        request["overwrite"] = json!([end.to_string()]);
        request["maxGained"] = json!(0);
        admin.post(path, request.clone()).await.problem(409, "max_gained_exceeded");
        assert_eq!(controller.seq(), end);
        request["maxGained"] = json!(1);
        admin.post(path, request).await.expect(200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_applies_cannot_exceed_max_gained_together() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    devices(&admin, &["tv", "db"]).await;
    let rule = json!({"name": "db", "allow": ["all"], "from": ["tag:tv"], "to": ["tag:db"]});
    admin.put("/tenants/acme/policy", json!({"rules": [rule]})).await.expect(200);
    // Neither tag opens a connection alone.
    let add_tag = |name: &str| {
        let nodes = json!({format!("prod/{name}"): {"tags": [name]}});
        admin.post("/tenants/acme/apply", json!({"settings": {"nodes": nodes}, "maxGained": 0}))
    };

    for _ in 0..10 {
        let untagged =
            json!({"settings": {"nodes": {"prod/tv": {"tags": []}, "prod/db": {"tags": []}}}});
        admin.overwriting(Method::POST, "/tenants/acme/apply", untagged).await.expect(200);
        let (one, other) = tokio::join!(add_tag("tv"), add_tag("db"));
        let [applied, refused] = if one.status == 200 { [one, other] } else { [other, one] };
        applied.expect(200);
        refused.problem(409, "max_gained_exceeded");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_diff_shows_providers_and_the_totp_requirement_which_no_revert_changes() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let before = seq(admin.post("/tenants/acme/providers", provider("corp")).await);
    admin.patch("/tenants/acme/providers/corp", json!({"allowedGroups": ["it"]})).await.expect(200);
    admin.put("/tenants/acme/totp", json!({"roles": ["member"]})).await.expect(204);
    let expected = [r#"update provider corp [""]"#, r#"update totp acme [""]"#];
    assert_eq!(diff(&admin, &format!("from={before}")).await, expected);
    let plan = revert(&admin, json!({"to": before.to_string()})).await;
    assert_eq!(changes(&plan), [""; 0]);
    assert_eq!(notes(&plan), ["provider kept", "totp kept"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_for_cvlanctl_0_2_lacks_the_later_fields() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    devices(&admin, &["tv"]).await;
    admin.patch(TV, json!({"status": "disabled"})).await.expect(200);
    for (agent, has_them) in
        [("cvlanctl/0.2.0", false), ("cvlanctl/0.20.0", true), ("curl/8", true)]
    {
        let request = admin.request(Method::GET, "/tenants/acme/settings");
        let text = send(request.header("user-agent", agent)).await.expect(200).text;
        for field in ["\"seen\"", "\"selfService\"", "\"approval\""] {
            assert_eq!(text.contains(field), has_them, "{agent}, {field}: {text}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_saved_plan_does_not_undo_a_later_revocation() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    devices(&admin, &["tv"]).await;
    admin.patch(TV, json!({"status": "disabled"})).await.expect(200);
    let settings = json!({"nodes": {"prod/tv": {"status": "active"}}});
    let mut request = json!({"settings": settings, "undoRevocations": ["all"]});
    let plan = admin.post("/tenants/acme/plan", request.clone()).await.expect(200).json();
    // The field has the planned value again, so only the ledger shows the conflict.
    for status in ["active", "disabled"] {
        admin.patch(TV, json!({"status": status})).await.expect(200);
    }
    request["plannedAt"] = plan["plannedAt"].clone();
    admin.post("/tenants/acme/apply", request).await.problem(409, "change_conflict");
    assert_eq!(admin.get(TV).await.json()["status"], "disabled");
}
