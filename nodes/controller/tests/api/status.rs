//! Tests who sees which items of the status report. The tests of `cvlanctl` cover the kinds of items.

use crate::common::{Controller, Session};
use crate::scopes::scoped_key;
use serde_json::json;

/// The tenant and code of each item.
async fn items(session: &Session<'_>, query: &str) -> Vec<String> {
    let report = session.get(&format!("/status{query}")).await.expect(200).json();
    let items = report["items"].as_array().unwrap().iter();
    items.map(|it| format!("{}/{}", it["tenant"], it["code"]).replace('"', "")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_report_has_only_what_its_caller_may_read() {
    const ACME: &str = "acme/api_key_expiring";
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    admin.post("/tenants", json!({"slug": "other"})).await.expect(201);
    for owner in ["", "/tenants/acme", "/tenants/other"] {
        let key = json!({"name": "ci", "role": "auditor", "expiresInSeconds": 3600});
        admin.post(&format!("{owner}/api-keys"), key).await.expect(201);
    }

    let all = ["/backup_overdue", "/api_key_expiring", ACME, "other/api_key_expiring"];
    assert_eq!(items(&admin, "?tenant=acme").await, all[..3]);
    let mut found = items(&admin, "").await;
    found[2..].sort();
    assert_eq!(found, all);

    for (role, expected) in
        [("auditor", &[ACME][..]), ("helpdesk", &[ACME]), ("member", &[]), ("readonly", &[])]
    {
        let key = admin.api_key("acme", role, role).await;
        assert_eq!(items(&key, "").await, expected, "{role}");
        let other = key.get("/status?tenant=other").await.expect(404);
        assert_eq!(other.text, key.get("/status?tenant=missing").await.text);
    }

    for (scope, expected) in [("users", &[ACME][..]), ("flows", &[])] {
        let key = scoped_key(&admin, scope, scope).await;
        assert_eq!(items(&key, "").await, expected, "{scope}");
    }
}
