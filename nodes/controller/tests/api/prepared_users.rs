//! Tests users who are created ahead of their first login, links, and display names, with a real provider.

use crate::common::PASSWORD;
use crate::provisioning::{create, get, patch};
use crate::scopes::scoped_key;
use crate::sso::Fixture;
use cvlan_testkit::until;
use serde_json::{Value, json};

const USERS: &str = "/tenants/acme/users";

async fn prepare(f: &Fixture, address: &str) -> Value {
    let body = json!({"externalName": address, "role": "basic"});
    f.admin().post(USERS, body).await.expect(201).json()
}

fn claims(username: Option<&str>, email: &str, is_verified: Option<bool>) -> Value {
    let mut claims =
        json!({"preferred_username": username, "email": email, "email_verified": is_verified});
    claims.as_object_mut().unwrap().retain(|_, value| !value.is_null());
    claims
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_verified_address_claims_a_prepared_user_in_soak() {
    let f = Fixture::new().await;
    for name in ["ann", "bob", "cyd", "dan", "fay"] {
        prepare(&f, &format!("{name}@x.org")).await;
    }
    let cases = [
        (claims(None, "ann@x.org", Some(false)), "email_unverified"),
        (claims(None, "ann@x.org", None), "email_unverified"),
        (claims(Some("eve"), "ann@x.org", Some(false)), "email_unverified"),
        (claims(Some("eve"), "ann@x.org", None), "email_unverified"),
        (claims(Some("ann@x.org"), "eve@x.org", Some(true)), "email_unverified"),
        (claims(Some("ann"), "ann@y.org", Some(true)), "ann-2"),
        // The forms of Google and Keycloak.
        (claims(None, "Ann@X.org", Some(true)), "ann"),
        (claims(Some("robert"), "bob@x.org", Some(true)), "bob"),
        (claims(Some("cyd@x.org"), "c.y@x.org", None), "email_unverified"),
        (claims(None, "bob@x.org", Some(true)), "bob-2"),
    ];
    for (n, (claims, expected)) in cases.into_iter().enumerate() {
        let subject = format!("s{n}");
        f.idp.set_account(&subject, claims.clone()).await;
        assert_eq!(f.outcome(&subject).await, expected, "{claims}");
    }

    f.update_provider(json!({"nameClaim": "preferred_username"})).await;
    f.idp.set_account("d", claims(Some("daniel"), "dan@x.org", Some(true))).await;
    assert_eq!(f.outcome("d").await, "dan");
    // Entra never sends `email_verified`.
    f.idp.set_account("c", claims(Some("cyd@x.org"), "c.y@x.org", None)).await;
    assert_eq!(f.outcome("c").await, "cyd");

    f.update_provider(json!({"nameClaim": "uid"})).await;
    f.idp
        .set_account("f", json!({"uid": "u7", "email": "fay@x.org", "email_verified": true}))
        .await;
    assert_eq!(f.outcome("f").await, "u7");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_link_is_refused_while_the_account_logs_in_as_another_user() {
    let f = Fixture::new().await;
    let admin = f.admin();
    admin
        .post(USERS, json!({"name": "ann", "role": "basic", "password": PASSWORD}))
        .await
        .expect(201);
    f.idp.set_account("a", claims(Some("ann"), "ann@x.org", Some(true))).await;
    until("a login has recorded the address", async || {
        assert_eq!(f.outcome("a").await, "ann-2");
        let head = f.controller.running.app().log.head();
        let is_recorded = head.state.users.values().any(|it| !it.profile.email_hash.is_empty());
        is_recorded.then_some(()).ok_or_else(String::new)
    })
    .await;

    let link = async |name: &str| {
        admin
            .post("/tenants/acme/users/ann/link", json!({"provider": "corp", "externalName": name}))
            .await
    };
    for name in ["ann", "ANN@x.org"] {
        let refusal = link(name).await.expect(409).text;
        assert!(refusal.contains("delete ann-2"), "{refusal}");
    }
    admin.delete("/tenants/acme/users/ann-2").await.expect(204);
    link("ann@x.org").await.expect(200);
    assert_eq!(f.outcome("a").await, "ann");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_prepared_user_gets_a_warning_only_if_the_address_reaches_another_user() {
    let f = Fixture::new().await;
    let warnings = async || f.admin().get("/tenants/acme/access-warnings").await.expect(200).json();
    assert_eq!(f.outcome("ada-id").await, "ada");
    prepare(&f, "byron@x.org").await;
    assert_eq!(warnings().await["items"], json!([]));
    f.idp.set_account("ada-id", claims(None, "byron@x.org", Some(true))).await;
    assert_eq!(f.outcome("ada-id").await, "ada");
    assert_eq!(warnings().await["items"][0]["code"], "link_unused");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_display_name_fails_no_login() {
    let f = Fixture::new().await;
    for (name, expected) in [
        (json!("Ada\u{202e}\nByron"), "Ada Byron".to_owned()),
        (json!({"first": 1}), "Ada Byron".to_owned()),
        (json!("é".repeat(5000)), "é".repeat(128)),
    ] {
        f.idp.set_account("ada-id", json!({"email": "ada@x.org", "name": name})).await;
        until("a login has recorded the name", async || {
            let login = f.login("ada-id").await.unwrap();
            (login["user"]["displayName"] == expected)
                .then_some(())
                .ok_or_else(|| login["user"].to_string())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn scim_adopts_a_prepared_user_and_sets_the_display_name() {
    let f = Fixture::new().await;
    let key = scoped_key(&f.admin(), "scim", "provision:corp").await;
    let prepared = prepare(&f, "ada@x.org").await;
    let body =
        json!({"userName": "Ada@x.org", "name": {"givenName": "Ada", "familyName": "Byron"}});
    let id = create(&key, "/Users", body).await;
    assert_eq!(prepared["id"], id);

    let path = format!("/Users/{id}");
    for (operation, expected) in [
        (
            json!({"op": "replace", "value": {"displayName": 7, "active": false}}),
            json!("Ada Byron"),
        ),
        (json!({"op": "Replace", "path": "displayName", "value": "A.\tL."}), json!("A. L.")),
        (json!({"op": "replace", "path": "name", "value": {"formatted": "X"}}), json!("A. L.")),
        (json!({"op": "replace", "path": "displayName", "value": null}), Value::Null),
        (json!({"op": "add", "path": "displayName", "value": "Ada"}), json!("Ada")),
        (json!({"op": "remove", "path": "displayName"}), Value::Null),
    ] {
        patch(&key, &path, operation).await.expect(200);
        assert_eq!(get(&key, &path).await["displayName"], expected);
    }
}
