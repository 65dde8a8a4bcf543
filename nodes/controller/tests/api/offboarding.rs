//! Tests how users lose access, and the warnings about access that remains.

use crate::account::provider;
use crate::common::{Controller, PASSWORD, Session};
use crate::provisioning::{create, patch, scim, set_up};
use crate::scopes::{administrator, scoped_key};
use crate::sso::Fixture;
use cvlan_admin::service::resources::api_key::sweep;
use cvlan_describe::provisioning_warning::provisioning_warnings;
use cvlan_runtime::base::clock::now_ms;
use serde_json::{Value, json};

const USERS: &str = "/tenants/acme/users";
const ADA: &str = "/tenants/acme/users/ada";

/// Returns `disabled`, or else the user's role.
pub async fn standing(session: &Session<'_>, name: &str) -> String {
    let user = session.get(&format!("{USERS}/{name}")).await.expect(200).json();
    if user["disabled"] == true { "disabled" } else { user["role"].as_str().unwrap() }.to_owned()
}

/// Logs ada in. Null omits the groups claim.
pub async fn log_in(f: &Fixture, groups: Value) -> Result<Session<'_>, String> {
    let mut claims = json!({"email": "ada@example.com", "groups": groups});
    claims.as_object_mut().unwrap().retain(|_, value| !value.is_null());
    f.idp.set_account("ada-id", claims).await;
    Ok(f.session(&f.login("ada-id").await?))
}

async fn deny_group(admin: &Session<'_>, name: &str) {
    let from = format!("group:{name}");
    let rule = json!({"name": "closed", "deny": ["all"], "from": [from], "to": ["any"]});
    admin.patch("/tenants/acme/policy", json!({"setRules": [rule]})).await.expect(200);
}

async fn warnings(admin: &Session<'_>) -> Vec<String> {
    let list = admin.get("/tenants/acme/access-warnings").await.expect(200).json();
    let line = |it: &Value| ["code", "name"].map(|field| it[field].as_str().unwrap()).join(" ");
    list["items"].as_array().unwrap().iter().map(line).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_key_of_an_offboarded_creator_gives_no_more_than_a_login_in_soak() {
    for change in [Some(json!({"disabled": true})), Some(json!({"role": "member"})), None] {
        let controller = Controller::new().await;
        set_up(&controller, provider("corp")).await;
        let admin = controller.admin().await;
        admin.post(USERS, administrator("ada")).await.expect(201);
        let ada = controller.session("acme", "ada", PASSWORD).await;
        let key = scoped_key(&ada, "left", "users").await;
        let bob = format!("/Users/{}", create(&key, "/Users", json!({"userName": "bob"})).await);
        create(&key, "/Users", json!({"userName": "cyd"})).await;
        match change {
            Some(change) => admin.patch(ADA, change).await.expect(200),
            None => admin.delete(ADA).await.expect(204),
        };
        assert!(warnings(&admin).await.contains(&"creator_offboarded left".to_owned()));

        for (active, status) in [(false, 200), (true, 403)] {
            let operation = json!({"op": "replace", "path": "active", "value": active});
            patch(&key, &bob, operation).await.expect(status);
        }
        let replaces_cyd =
            json!({"users": [{"externalName": "eve"}, {"externalName": "bob"}], "maxDisabled": 1});
        for response in [
            key.post(USERS, administrator("eve")).await,
            key.patch(&format!("{USERS}/bob"), json!({"disabled": false})).await,
            key.post("/tenants/acme/providers/corp/sync", replaces_cyd).await,
        ] {
            response.problem(403, "creator_offboarded");
        }
        assert_eq!([standing(&admin, "bob").await, standing(&admin, "cyd").await], ["disabled"; 2]);
        admin.get(&format!("{USERS}/eve")).await.expect(404);

        let dan = create(&key, "/Users", json!({"userName": "dan"})).await;
        let rename = json!({"op": "replace", "path": "userName", "value": "boss"});
        patch(&key, &format!("/Users/{dan}"), rename).await.expect(403);
        assert_eq!(standing(&admin, "dan").await, "basic");
        let closed = json!({"defaultRole": "none"});
        admin.patch("/tenants/acme/providers/corp", closed).await.expect(200);
        scim(&key, "POST /Users", json!({"userName": "eve"})).await.expect(403);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_request_of_such_a_key_removes_the_leaver_and_adds_no_user() {
    let f = Fixture::new().await;
    f.update_provider(json!({"roles": ["tenantadmin=/it"]})).await;
    let key =
        scoped_key(&log_in(&f, json!(["/it"])).await.unwrap(), "left", "provision:corp").await;
    let member =
        async |name| json!([{"value": create(&key, "/Users", json!({"userName": name})).await}]);
    let (bob, eve) = (member("bob").await, member("eve").await);
    let id = create(&key, "/Groups", json!({"displayName": "ops", "members": bob})).await;
    f.admin().patch(ADA, json!({"disabled": true})).await.expect(200);
    let operation = json!({"op": "replace", "path": "members", "value": eve});
    patch(&key, &format!("/Groups/{id}"), operation).await.expect(403);
    assert_eq!(f.users_in_group("ops"), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn warnings_name_what_offboarding_would_miss() {
    let f = Fixture::new().await;
    let admin = f.admin();
    let key = scoped_key(&admin, "scim", "provision:corp").await;
    let ada = log_in(&f, json!([])).await.unwrap();
    assert_eq!(warnings(&admin).await, [""; 0]);

    admin.api_key("acme", "wide", "tenantadmin").await;
    create(&key, "/Users", json!({"userName": "bob"})).await;
    let id = create(&key, "/Groups", json!({"displayName": "guests"})).await;
    deny_group(&admin, "guests").await;
    scim(&key, &format!("DELETE /Groups/{id}"), Value::Null).await.expect(204);
    let expected = ["scopes_missing wide", "source_lost guests", "not_in_directory ada"];
    assert_eq!(warnings(&admin).await, expected);
    ada.get("/tenants/acme/access-warnings").await.problem(403, "forbidden");
}

#[tokio::test(flavor = "multi_thread")]
async fn scim_continues_a_denied_group_that_it_deleted() {
    let f = Fixture::new().await;
    let admin = f.admin();
    let key = scoped_key(&admin, "scim", "provision:corp").await;
    let bob = create(&key, "/Users", json!({"userName": "bob"})).await;
    let group = json!({"displayName": "temps", "members": [{"value": bob}]});
    let id = create(&key, "/Groups", group.clone()).await;
    deny_group(&admin, "temps").await;
    scim(&key, &format!("DELETE /Groups/{id}"), Value::Null).await.expect(204);
    scim(&key, &format!("GET /Groups/{id}"), Value::Null).await.expect(404);
    assert_eq!(create(&key, "/Groups", group).await, id);
    assert_eq!(f.users_in_group("temps"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_login_disables_the_user_until_an_admitted_one_in_soak() {
    let f = Fixture::new().await;
    for (settings, groups, code) in [
        (json!({"roles": ["member=/it"], "defaultRole": "none"}), json!(["/dev"]), "role_missing"),
        (json!({"allowedGroups": ["/it"]}), json!(["/dev"]), "group_not_allowed"),
        (json!({"missingGroups": "empty"}), Value::Null, "group_not_allowed"),
    ] {
        f.update_provider(settings).await;
        let earlier = log_in(&f, json!(["/it"])).await.unwrap();
        assert_eq!(log_in(&f, groups).await.err().unwrap(), code);
        assert_eq!(standing(&f.admin(), "ada").await, "disabled");
        log_in(&f, json!(["/it"])).await.unwrap().get("/me").await.expect(200);
        earlier.get("/me").await.expect(401);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_without_the_groups_claim_disables_no_user_unless_that_is_stated() {
    let f = Fixture::new().await;
    for stated in ["", "refuse"] {
        f.update_provider(json!({"allowedGroups": ["/it"], "missingGroups": stated})).await;
        let earlier = log_in(&f, json!(["/it"])).await.unwrap();
        assert_eq!(log_in(&f, Value::Null).await.err().unwrap(), "groups_missing");
        earlier.get("/me").await.expect(200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mapped_group_that_scim_deletes_is_a_warning_until_the_setting_is_corrected() {
    let f = Fixture::new().await;
    f.update_provider(json!({"roles": ["member=it"]})).await;
    let key = scoped_key(&f.admin(), "scim", "provision:corp").await;
    let id = create(&key, "/Groups", json!({"displayName": "it"})).await;
    scim(&key, &format!("DELETE /Groups/{id}"), Value::Null).await.expect(204);
    assert_eq!(warnings(&f.admin()).await, ["group_deleted corp"]);
    f.update_provider(json!({"roles": ["member=it"]})).await;
    assert_eq!(warnings(&f.admin()).await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_without_the_groups_claim_leaves_a_denied_group_unconfirmed() {
    let f = Fixture::new().await;
    let (admin, names) = (f.admin(), ["guests", "it"]);
    for name in names {
        admin.post("/tenants/acme/groups", json!({"name": name})).await.expect(201);
        let source = json!({"source": format!("corp:{name}")});
        admin.patch(&format!("/tenants/acme/groups/{name}"), source).await.expect(200);
    }
    deny_group(&admin, "guests").await;
    let unconfirmed = ["membership_unconfirmed guests"];
    for (groups, users, expected) in
        [(json!(names), 1, &[][..]), (Value::Null, 0, &unconfirmed), (json!([]), 0, &[])]
    {
        log_in(&f, groups.clone()).await.unwrap();
        assert_eq!(names.map(|name| f.users_in_group(name)), [users; 2], "{groups}");
        assert_eq!(warnings(&admin).await, expected, "{groups}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_that_are_joined_into_one_string_escape_no_deny_in_soak() {
    let f = Fixture::new().await;
    let admin = f.admin();
    admin.post("/tenants/acme/groups", json!({"name": "guests"})).await.expect(201);
    admin.patch("/tenants/acme/groups/guests", json!({"source": "corp:guests"})).await.expect(200);
    assert!(log_in(&f, json!("it,guests")).await.is_ok(), "no rule names the group");

    deny_group(&admin, "guests").await;
    for (groups, refusal) in [
        (json!("it,guests"), Some("claim_missing")),
        (json!("Guests; it"), Some("claim_missing")),
        (json!("[it, guests]"), Some("claim_missing")),
        (json!("VIP guests"), None),
        (json!("it,dev"), None),
        (json!(["it,guests"]), None),
        (json!("guests"), None),
    ] {
        assert_eq!(log_in(&f, groups.clone()).await.err().as_deref(), refusal, "{groups}");
    }
    assert_eq!(f.users_in_group("guests"), 1);

    f.update_provider(json!({"roles": ["member=it"]})).await;
    let refusal = async |text| log_in(&f, json!(text)).await.err();
    assert_eq!(refusal("it guests").await.as_deref(), Some("claim_missing"), "two known groups");
    f.update_provider(json!({"missingGroups": "refuse"})).await;
    assert_eq!(refusal("VIP guests").await.as_deref(), Some("claim_missing"));

    f.update_provider(json!({"allowedGroups": ["staff; guests"]})).await;
    assert!(log_in(&f, json!("staff; guests")).await.is_ok(), "the settings name this group");
}

#[tokio::test(flavor = "multi_thread")]
async fn stricter_provider_settings_end_sessions_and_demote() {
    let f = Fixture::new().await;
    f.update_provider(json!({"roles": ["member=/it"]})).await;
    for (settings, status, role) in [
        (json!({"roles": ["member=/it", "auditor=/audit"]}), 200, "member"),
        (json!({"allowedGroups": ["/it"]}), 401, "member"),
        (json!({"allowedGroups": ["/it", "/dev"]}), 200, "member"),
        (json!({"roles": ["member=/dev"]}), 401, "basic"),
        (json!({"requiredClaims": ["hd=example.com"]}), 401, "basic"),
    ] {
        let ada = log_in(&f, json!(["/it"])).await.unwrap();
        f.update_provider(settings.clone()).await;
        assert_eq!(ada.get("/me").await.status, status, "{settings}");
        assert_eq!(standing(&f.admin(), "ada").await, role, "{settings}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_creates_a_deleted_user_again_unless_the_user_was_disabled() {
    let f = Fixture::new().await;
    f.login("ada-id").await.unwrap();
    for (disabled, outcome) in [(false, "ada"), (true, "user_disabled")] {
        f.admin().patch(ADA, json!({"disabled": disabled})).await.expect(200);
        f.admin().delete(ADA).await.expect(204);
        assert_eq!(f.outcome("ada-id").await, outcome);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_administrator_ends_sessions_by_the_login_name_or_the_name_at_the_provider() {
    let f = Fixture::new().await;
    let member = f.admin().api_key("acme", "ci", "member").await;
    for name in ["ada", "Ada@example.com"] {
        let ada = log_in(&f, json!([])).await.unwrap();
        assert_eq!(standing(&f.admin(), name).await, "basic");
        let path = format!("{USERS}/{name}/sessions");
        member.delete(&path).await.problem(403, "forbidden");
        ada.get("/me").await.expect(200);
        f.admin().delete(&path).await.expect(204);
        ada.get("/me").await.expect(401);
        ada.post("/auth/refresh", json!({"refreshToken": ada.refresh})).await.expect(401);
    }
    f.admin().get(&format!("{USERS}/ada@example.org")).await.problem(404, "user_not_found");
}

#[tokio::test(flavor = "multi_thread")]
async fn warnings_name_tokens_that_outlive_their_creator_and_expiring_provisioning_keys() {
    let f = Fixture::new().await;
    let admin = f.admin();
    admin.post("/tenants/acme/cvlans", json!({"name": "tokens"})).await.expect(201);
    let mut expected = Vec::new();
    for name in ["demoted", "deleted", "staying"] {
        let user = json!({"name": name, "role": "member", "password": PASSWORD});
        admin.post(USERS, user).await.expect(201);
        let member = admin.controller.session("acme", name, PASSWORD).await;
        let token = json!({"cvlan": "tokens", "expiresInSeconds": 600});
        let created = member.post("/tenants/acme/tokens", token).await.expect(201).json();
        expected.push(format!("creator_offboarded {}", created["token"]["id"].as_str().unwrap()));
    }
    assert_eq!(warnings(&admin).await, [""; 0]);

    admin.patch(&format!("{USERS}/demoted"), json!({"role": "basic"})).await.expect(200);
    admin.delete(&format!("{USERS}/deleted")).await.expect(204);
    expected[2] = "key_expiring soon".to_owned();
    for (name, scope, days) in
        [("soon", "provision:corp", 13), ("later", "provision:corp", 15), ("ci", "network", 1)]
    {
        let key = json!({"name": name, "role": "tenantadmin", "scopes": [scope], "expiresInSeconds": days * 86_400});
        admin.post("/tenants/acme/api-keys", key).await.expect(201);
    }

    let mut found = warnings(&admin).await;
    found.sort();
    expected.sort();
    assert_eq!(found, expected);
    assert!(
        admin.controller.metrics().contains("cvlan_provisioning_keys_expiring{tenant=\"acme\"} 1")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_warning_lasts_until_provisioning_works_or_is_manual() {
    const KEYS: &str = "/tenants/acme/api-keys";
    const DAY_S: u64 = 86_400;
    let f = Fixture::new().await;
    let admin = f.admin();
    let app = admin.controller.running.app();
    let add_key = async |name: &str, scope: Option<&str>| {
        let key = json!({"name": name, "role": "tenantadmin", "scopes": scope.map(|it| [it]), "expiresInSeconds": 360 * DAY_S});
        admin.post(KEYS, key).await.expect(201);
    };
    let after_200_days = async || {
        let then_ms = now_ms() + 200 * DAY_S * 1000;
        sweep(app, then_ms).await.unwrap();
        let state = &app.log.head().state;
        let found =
            provisioning_warnings(state, state.tenant_find("acme").unwrap().record.id, then_ms);
        found.iter().map(|it| format!("{} {}", it.code, it.name)).collect::<String>()
    };
    assert_eq!(after_200_days().await, "", "no user was provisioned");
    let key = scoped_key(&admin, "scim", "provision:corp").await;
    create(&key, "/Users", json!({"userName": "bob"})).await;
    add_key("terraform", None).await;
    assert_eq!(after_200_days().await, "key_expiring scim");
    add_key("next", Some("provision:corp")).await;
    assert_eq!(after_200_days().await, "");

    admin.delete(&format!("{KEYS}/next")).await.expect(204);
    assert_eq!(after_200_days().await, "provisioning_stopped corp", "despite Terraform's key");
    admin.delete(&format!("{KEYS}/terraform")).await.expect(204);
    admin.post("/tenants/acme/providers", provider("other")).await.expect(201);
    add_key("other", Some("provision:other")).await;
    for (is_manual, expected) in [(true, ""), (false, "provisioning_stopped corp")] {
        admin
            .patch("/tenants/acme/providers/corp", json!({"manualProvisioning": is_manual}))
            .await
            .expect(200);
        assert_eq!(warnings(&admin).await.concat(), expected);
    }
    assert!(
        admin.controller.metrics().contains("cvlan_provisioning_keys_expiring{tenant=\"acme\"} 1")
    );
}
