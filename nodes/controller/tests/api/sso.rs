//! Tests logins at a real OpenID Connect provider.

use crate::common::{Controller, Machine, PASSWORD, Session, send};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_admin::service::resources::oidc::is_reachable;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::security::auth::PresentedCredential;
use cvlan_testkit::{
    AgentListener as _, Browser, OidcProvider, PKCE_CHALLENGE, PKCE_VERIFIER, sso_login,
    sso_start_url,
};
use reqwest::{Method, Url};
use serde_json::{Value, json};
use x25519_dalek::PublicKey;

const PROVIDER: &str = "/tenants/acme/providers/corp";
const HOUR_MS: u64 = 3_600_000;

/// Tenant `acme` with the provider `corp`, whose account `ada-id` is named ada@example.com.
pub struct Fixture {
    pub controller: Controller,
    pub idp: OidcProvider,
    admin_token: String,
}

impl Fixture {
    pub async fn new() -> Self {
        let (controller, idp) = tokio::join!(Controller::new(), OidcProvider::start());
        let admin = controller.admin().await;
        admin.acme().await;
        let body = idp.request_body("corp", &controller.url(""));
        admin.post("/tenants/acme/providers", body).await.expect(201);
        idp.set_account("ada-id", json!({"email": "ada@example.com", "groups": ["/it"]})).await;
        let admin_token = admin.token;
        Self { controller, idp, admin_token }
    }

    pub fn admin(&self) -> Session<'_> {
        let token = self.admin_token.clone();
        Session { controller: &self.controller, token, refresh: String::new() }
    }

    pub async fn update_provider(&self, settings: Value) {
        self.admin().patch(PROVIDER, settings).await.expect(200);
    }

    fn browser(&self) -> Browser {
        Browser::new(&self.controller.ca_pem())
    }

    fn start_url(&self) -> String {
        sso_start_url(&self.controller.url(""), "acme")
    }

    pub async fn login(&self, subject: &str) -> Result<Value, String> {
        sso_login(&self.controller.ca_pem(), &self.controller.url(""), "acme", subject).await
    }

    /// Returns the user's name, or else the code of the refusal.
    pub async fn outcome(&self, subject: &str) -> String {
        let login = self.login(subject).await;
        login.map_or_else(|code| code, |login| login["user"]["name"].as_str().unwrap().to_owned())
    }

    pub fn session(&self, login: &Value) -> Session<'_> {
        let text = |key: &str| login[key].as_str().unwrap().to_owned();
        let (token, refresh) = (text("accessToken"), text("refreshToken"));
        Session { controller: &self.controller, token, refresh }
    }

    async fn redeem(&self, grant: &str, verifier: &str) -> Result<Value, String> {
        self.browser().redeem(&self.controller.url(""), grant, verifier).await
    }

    pub fn users_in_group(&self, name: &str) -> usize {
        let head = self.controller.running.app().log.head();
        let mut groups = head.state.tenant_find("acme").unwrap().groups.values();
        groups.find(|group| *group.name == *name).unwrap().users.len()
    }

    async fn is_reachable(&self) -> bool {
        let app = self.controller.running.app();
        let provider = app.log.head().state.providers.values().next().unwrap().clone();
        is_reachable(app, &provider).await
    }
}

/// Replaces a query parameter, or removes it.
fn with_parameter(url: &str, name: &str, value: Option<&str>) -> String {
    let mut url = Url::parse(url).unwrap();
    let others: Vec<_> = url.query_pairs().into_owned().filter(|pair| pair.0 != name).collect();
    url.query_pairs_mut().clear().extend_pairs(others).extend_pairs(value.map(|it| (name, it)));
    url.into()
}

#[tokio::test(flavor = "multi_thread")]
async fn user_is_identified_by_subject_and_never_by_name() {
    let f = Fixture::new().await;
    let first = f.login("ada-id").await.unwrap();
    let me = f.session(&first).get("/me").await.expect(200).json();
    assert_eq!((&me["name"], &me["role"]), (&json!("ada"), &json!("basic")));

    f.idp.set_account("ada-id", json!({"email": "lovelace@example.org"})).await;
    assert_eq!(f.login("ada-id").await.unwrap()["user"]["id"], me["id"]);
    let seq = f.controller.seq();
    assert_eq!(f.login("ada-id").await.unwrap()["user"]["id"], me["id"]);
    assert_eq!(f.controller.seq(), seq, "a returning user writes nothing");
    f.session(&first).get("/me").await.expect(200);

    let local = json!({"name": "bob", "role": "tenantadmin", "password": PASSWORD});
    f.admin().post("/tenants/acme/users", local).await.expect(201);
    for name in ["ada", "bob"] {
        f.idp.set_account(name, json!({"email": format!("{name}@example.com")})).await;
        assert_eq!(f.outcome(name).await, format!("{name}-2"));
    }
    let log = f.admin().get("/log/events?from=1&limit=1000").await.expect(200).text;
    assert!(log.contains("ada-id") && !log.contains("@example"), "{log}");

    f.admin().patch("/tenants/acme/users/ada", json!({"disabled": true})).await.expect(200);
    assert_eq!(f.outcome("ada-id").await, "user_disabled");
}

#[tokio::test(flavor = "multi_thread")]
async fn session_ends_at_4_am_and_its_logout_is_remembered_until_then() {
    let f = Fixture::new().await;
    f.update_provider(json!({"lifetimeDays": 180})).await;
    let mut browser = f.browser();
    let start = with_parameter(&f.start_url(), "utcOffset", Some("-300"));
    let callback = browser.authorize(&start, "ada-id").await.unwrap();
    let grant = browser.get(&callback).await.grant().unwrap();
    let login = f.redeem(&grant, PKCE_VERIFIER).await.unwrap();
    let repeated = f.redeem(&grant, PKCE_VERIFIER).await.unwrap();

    // The session does not depend on the provider or its tokens.
    f.idp.set_down(true).await;
    let body = json!({"refreshToken": login["refreshToken"]});
    let post = |path| send(f.controller.request(Method::POST, path).json(&body));
    let refreshed = post("/api/v1/auth/refresh").await.expect(200).json();
    let app = f.controller.running.app();
    let expires_ms = |token: &str| {
        let (auth, state) = (&app.security.auth, &app.log.head().state);
        let claims = auth.claims(state, token, now_ms()).unwrap().unwrap();
        auth.session_of(state, &PresentedCredential::Token(claims), now_ms())
            .unwrap()
            .login_expires_ms
    };
    let end_ms = expires_ms(&f.session(&login).token).unwrap();
    assert_eq!(end_ms % (24 * HOUR_MS), 9 * HOUR_MS);
    assert!((178 * 24..=180 * 24).contains(&((end_ms - now_ms()) / HOUR_MS)));
    assert_eq!(expires_ms(&f.session(&refreshed).token), Some(end_ms));
    assert_eq!(expires_ms(&f.admin_token), None);

    post("/api/v1/auth/logout").await.expect(204);
    f.session(&repeated).get("/me").await.problem(401, "session_invalid");
    let head = app.log.head();
    let ada = head.state.user_find(head.state.slugs["acme"], "ada").unwrap();
    assert!(ada.logged_out[0].1 > end_ms);
}

#[tokio::test(flavor = "multi_thread")]
async fn claims_decide_admission_role_and_groups_in_soak() {
    let f = Fixture::new().await;
    f.admin().post("/tenants/acme/groups", json!({"name": "it"})).await.expect(201);
    f.admin().patch("/tenants/acme/groups/it", json!({"source": "corp:/it"})).await.expect(200);
    f.update_provider(json!({"roles": ["member=/it"], "requiredClaims": ["hd=example.com"]})).await;
    f.update_provider(json!({"missingGroups": "empty"})).await;
    let overage = json!({"groups": "src1"});
    let many: Vec<_> =
        (0..1000).map(|n| format!("/unused-{n:020}")).chain(["/it".into()]).collect();
    for (mut claims, settings, role, members) in [
        (json!({"groups": ["/it", "/unknown"]}), json!({}), "member", 1),
        (json!({}), json!({}), "basic", 0),
        (json!({"groups": many}), json!({}), "member", 1),
        (json!({"groups": "/dev"}), json!({}), "basic", 0),
        (json!({"groups": null}), json!({"userinfo": {"groups": "/it"}}), "member", 1),
        (json!({"groups": "/dev"}), json!({"userinfo": {"sub": "other"}}), "basic", 0),
        (json!({}), json!({"userinfo": {"groups": "/it"}}), "member", 1),
        (json!({"groups": []}), json!({"userinfo": {"groups": "/it"}}), "basic", 0),
    ] {
        (claims["email"], claims["hd"]) = (json!("ada@example.com"), json!("example.com"));
        f.idp.set_account("ada-id", claims).await;
        f.idp.configure(settings).await;
        assert_eq!(f.login("ada-id").await.unwrap()["user"]["role"], role);
        assert_eq!(f.users_in_group("it"), members, "{role}");
    }

    f.idp.configure(json!({})).await;
    let required = ["hd=example.com", "hd=example.net"];
    f.update_provider(json!({"allowedGroups": ["/it"], "requiredClaims": required})).await;
    let hd = "example.net";
    for (claims, outcome) in [
        (json!({"email": "eve@a", "groups": ["/it"]}), "claim_required"),
        (json!({"email": "eve@a", "groups": ["/it"], "hd": "example.org"}), "claim_required"),
        (json!({"email": "eve@a", "groups": ["/dev"], "hd": hd}), "group_not_allowed"),
        (json!({"email": "eve@a", "_claim_names": overage, "hd": hd}), "groups_overage"),
        (json!({"email": "eve@a", "hasgroups": true, "hd": hd}), "groups_overage"),
        (json!({"email": "eve@a", "groups": ["/IT"], "hd": hd}), "group_not_allowed"),
        (json!({"groups": ["/it"], "hd": hd}), "claim_missing"),
        (json!({"email": "eve@a", "groups": {"/it": {}}, "hd": hd}), "claim_missing"),
        (json!({"email": "eve@a", "groups": [{"name": "/it"}], "hd": hd}), "claim_missing"),
        (json!({"email": "x@a", "preferred_username": "eve", "groups": ["/it"], "hd": hd}), "eve"),
    ] {
        f.idp.set_account("eve-id", claims).await;
        assert_eq!(f.outcome("eve-id").await, outcome);
    }
    let local = json!({"name": "bob", "role": "member", "password": PASSWORD});
    f.admin().post("/tenants/acme/users", local).await.expect(201);
    f.controller.login("acme", "bob", PASSWORD).await.expect(200);
    assert_eq!(f.users_in_group("it"), 1, "a local login changes no group");
}

#[tokio::test(flavor = "multi_thread")]
async fn userinfo_supplies_a_required_claim_that_the_id_token_lacks() {
    let f = Fixture::new().await;
    f.update_provider(json!({"requiredClaims": ["hd=example.com"]})).await;
    for (in_token, in_userinfo, outcome) in [
        (None, "example.com", "eve"),
        (None, "example.org", "claim_required"),
        (Some("example.org"), "example.com", "claim_required"),
    ] {
        f.idp.set_account("eve-id", json!({"email": "eve@a", "hd": in_token})).await;
        f.idp.configure(json!({"userinfo": {"hd": in_userinfo}})).await;
        assert_eq!(f.outcome("eve-id").await, outcome, "{in_token:?} {in_userinfo}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unusual_providers_and_claims_work() {
    let f = Fixture::new().await;
    f.update_provider(json!({"subjectClaim": "uid", "groupsClaim": "realm.roles"})).await;
    f.idp.set_account("35", json!({"uid": 1001, "preferred_username": 4711})).await;
    let methods = ["client_secret_basic", "client_secret_post"];
    let discovery = json!({"token_endpoint_auth_methods_supported": methods});
    let broken_userinfo = json!({"userinfo": {"sub": "other"}});
    for settings in
        [json!({"authMethod": methods[1], "discovery": discovery}), broken_userinfo.clone()]
    {
        f.idp.configure(settings.clone()).await;
        assert_eq!(f.outcome("35").await, "4711", "{settings}");
    }

    // Once a group has this source, a login needs the groups, and earlier grants lack them.
    let mut browser = f.browser();
    let callback = browser.authorize(&f.start_url(), "35").await.unwrap();
    let grant = browser.get(&callback).await.grant().unwrap();
    f.admin().post("/tenants/acme/groups", json!({"name": "it"})).await.expect(201);
    f.admin().patch("/tenants/acme/groups/it", json!({"source": "corp:it"})).await.expect(200);
    assert_eq!(f.redeem(&grant, PKCE_VERIFIER).await.unwrap_err(), "grant_invalid");
    assert_eq!(f.outcome("35").await, "issuer_response_invalid");
    f.idp.configure(json!({"userinfo": {"sub": 35, "realm": {"roles": ["it"]}}})).await;
    assert_eq!(f.outcome("35").await, "4711");
    assert_eq!(f.users_in_group("it"), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn unverified_email_does_not_claim_a_provisioned_user() {
    let f = Fixture::new().await;
    let local = json!({"name": "boss", "role": "tenantadmin", "password": PASSWORD});
    f.admin().post("/tenants/acme/users", local).await.expect(201);
    let link = json!({"provider": "corp", "externalName": "boss@example.com"});
    f.admin().post("/tenants/acme/users/boss/link", link).await.expect(200);
    f.idp.set_account("boss-id", json!({"email": "boss@example.com", "groups": []})).await;
    f.idp.configure(json!({"userinfo": {"email_verified": false}})).await;
    assert_eq!(f.outcome("boss-id").await, "email_unverified");
    for status in [429, 503] {
        f.idp.configure(json!({"userinfoStatus": status})).await;
        assert_eq!(f.outcome("boss-id").await, "issuer_unreachable", "{status}");
    }
    for (verified, userinfo_only, outcome) in [
        (json!(false), false, "email_unverified"),
        (json!("false"), true, "email_unverified"),
        (json!(true), true, "boss"),
        (json!(false), false, "boss"),
    ] {
        let claims = json!({"email": "Boss@example.com", "email_verified": verified});
        f.idp.set_account("boss-id", claims).await;
        f.idp.configure(json!({"userinfoOnly": userinfo_only})).await;
        assert_eq!(f.outcome("boss-id").await, outcome, "{verified}");
    }

    let local = json!({"name": "cyd", "role": "member", "password": PASSWORD});
    f.admin().post("/tenants/acme/users", local).await.expect(201);
    let link = json!({"provider": "corp", "externalName": "cyd"});
    f.admin().post("/tenants/acme/users/cyd/link", link).await.expect(200);
    let claims = json!({"preferred_username": "cyd", "email_verified": false});
    f.idp.set_account("cyd-id", claims).await;
    assert_eq!(f.outcome("cyd-id").await, "cyd", "this name is not an e-mail address");

    let mut body = f.idp.request_body("staff", &f.controller.url(""));
    (body["defaultRole"], body["subjectClaim"]) = (json!("auditor"), json!("email"));
    f.admin().post("/providers", body).await.expect(201);
    let login = sso_login(&f.controller.ca_pem(), &f.controller.url(""), "", "boss-id").await;
    assert_eq!(login.unwrap_err(), "email_unverified");
}

#[tokio::test(flavor = "multi_thread")]
async fn link_moves_a_user_to_another_provider_and_api_keys_outlive_the_user() {
    let (f, other) = tokio::join!(Fixture::new(), OidcProvider::start());
    f.update_provider(json!({"roles": ["tenantadmin=/it"]})).await;
    let first = f.login("ada-id").await.unwrap();
    let key = json!({"name": "ci", "role": "member"});
    let key = f.session(&first).post("/tenants/acme/api-keys", key).await.expect(201).json();

    let body = other.request_body("new", &f.controller.url(""));
    f.admin().post("/tenants/acme/providers", body).await.expect(201);
    let link = json!({"provider": "new", "subject": "lovelace-id"});
    f.admin().post("/tenants/acme/users/ada/link", link).await.expect(200);
    f.session(&first).get("/me").await.problem(401, "session_invalid");
    f.admin().delete(PROVIDER).await.expect(204);
    other.set_account("lovelace-id", json!({"email": "lovelace@example.org"})).await;
    let moved = f.login("lovelace-id").await.unwrap();
    assert_eq!(moved["user"]["id"], first["user"]["id"]);
    assert_eq!([&moved["user"]["provider"], &moved["user"]["role"]], ["new", "tenantadmin"]);

    f.admin().patch("/tenants/acme/users/ada", json!({"disabled": true})).await.expect(200);
    let request = f.controller.request(Method::GET, "/api/v1/tenants/acme/cvlans");
    send(request.header("x-api-key", key["secret"].as_str().unwrap())).await.expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_login_of_the_user_changes_groups() {
    let f = Fixture::new().await;
    f.admin().post("/tenants/acme/groups", json!({"name": "it"})).await.expect(201);
    f.admin().patch("/tenants/acme/groups/it", json!({"source": "corp:/it"})).await.expect(200);
    f.admin().patch("/tenants/acme/cvlans/prod", json!({"selfService": true})).await.expect(200);
    let login = f.login("ada-id").await.unwrap();
    f.idp.set_account("ada-id", json!({"email": "ada@example.com"})).await;

    let (ada, laptop) = (f.session(&login), Machine::new("laptop"));
    ada.post("/auth/refresh", json!({"refreshToken": ada.refresh})).await.expect(200);
    let key = BASE64.encode(PublicKey::from(&laptop.wg));
    let joined = ada.post("/me/join", json!({"wgPublicKey": key})).await.expect(200).json();
    laptop.register(&f.controller, joined["token"].as_str().unwrap()).await;
    assert_eq!((f.users_in_group("it"), f.idp.request_count("/token").await), (1, 1));
    f.login("ada-id").await.unwrap();
    assert_eq!(f.users_in_group("it"), 0);
    ada.get("/me/nodes/laptop").await.expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_responses_of_the_provider_are_refused_in_soak() {
    let f = Fixture::new().await;
    f.update_provider(json!({"maxAgeSeconds": 900})).await;
    let (seq, now_s) = (f.controller.seq(), now_ms() / 1000);
    let claims = |claims: Value| json!({"idToken": claims});
    for (settings, code) in [
        (json!({"forgery": "none"}), "id_token_invalid"),
        (json!({"forgery": "HS256"}), "id_token_invalid"),
        (json!({"forgery": "altered"}), "id_token_invalid"),
        (json!({"forgery": "unknown-key"}), "id_token_invalid"),
        (claims(json!({"aud": "other"})), "id_token_invalid"),
        (claims(json!({"aud": ["cvlan", "other"]})), "id_token_invalid"),
        (claims(json!({"azp": "other"})), "id_token_invalid"),
        (claims(json!({"iss": "https://other.example"})), "id_token_invalid"),
        (claims(json!({"nonce": "other"})), "id_token_invalid"),
        (claims(json!({"sub": ""})), "id_token_invalid"),
        (claims(json!({"exp": now_s - 61})), "id_token_invalid"),
        (claims(json!({"exp": null})), "id_token_invalid"),
        (claims(json!({"nbf": now_s + 3600})), "id_token_invalid"),
        (claims(json!({"padding": "x".repeat(64 << 10)})), "id_token_invalid"),
        (claims(json!({"padding": "x".repeat(1 << 20)})), "issuer_response_invalid"),
        (claims(json!({"auth_time": now_s - 1000})), "login_not_fresh"),
        (claims(json!({"auth_time": null})), "login_not_fresh"),
        (json!({"userinfoOnly": true, "userinfo": {"sub": "other"}}), "issuer_response_invalid"),
    ] {
        f.idp.configure(settings.clone()).await;
        assert_eq!(f.outcome("ada-id").await, code, "{:.200}", settings.to_string());
    }
    assert_eq!(f.outcome("unknown-id").await, "provider_refused");
    assert_eq!(f.controller.seq(), seq);

    f.idp.configure(claims(json!({"aud": ["other", "cvlan"], "azp": "cvlan"}))).await;
    assert_eq!(f.outcome("ada-id").await, "ada");
    f.update_provider(json!({"clientSecret": "wrong"})).await;
    assert_eq!(f.outcome("ada-id").await, "provider_refused");
}

#[tokio::test(flavor = "multi_thread")]
async fn login_is_bound_to_its_browser_client_and_provider() {
    let f = Fixture::new().await;
    let mut browser = f.browser();
    let first = browser.authorize(&f.start_url(), "ada-id").await.unwrap();
    let second = browser.authorize(&f.start_url(), "ada-id").await.unwrap();

    let mut other = f.browser();
    let own = other.authorize(&f.start_url(), "ada-id").await.unwrap();
    assert_eq!(other.get(&first).await.grant().unwrap_err(), "login_expired");
    let code =
        Url::parse(&second).unwrap().query_pairs().find(|p| p.0 == "code").unwrap().1.into_owned();
    let injected = with_parameter(&own, "code", Some(&code));
    assert_eq!(other.get(&injected).await.grant().unwrap_err(), "provider_refused");

    let acme = f.controller.running.app().log.head().state.slugs["acme"];
    for mixed_up in [
        with_parameter(&first, "iss", Some("https://other.example")),
        with_parameter(&first, "iss", None),
        first.replace("/corp?", "/other?"),
        first.replace(&acme.text(), "global"),
        first.replace(&acme.text(), "00000000-0000-4000-8000-000000000000"),
    ] {
        assert_eq!(browser.get(&mixed_up).await.grant().unwrap_err(), "issuer_mismatch");
    }

    // The older of two tabs finishes, with a parameter that the controller does not know.
    let cookies = browser.cookies.clone();
    let grant = browser.get(&format!("{first}&session_state=1")).await.grant().unwrap();
    assert_eq!(browser.get(&first).await.grant().unwrap_err(), "login_expired");
    let cookie = cookies.iter().find(|(name, _)| name.starts_with("__Host-")).unwrap().1;
    for (grant, verifier) in [
        (grant.as_str(), PKCE_CHALLENGE),
        (&grant, ""),
        (&grant[..grant.len() - 4], PKCE_VERIFIER),
        (cookie, PKCE_VERIFIER),
    ] {
        assert_eq!(f.redeem(grant, verifier).await.unwrap_err(), "grant_invalid");
    }
    f.redeem(&grant, PKCE_VERIFIER).await.unwrap();
    f.update_provider(json!({"requiredClaims": ["hd=example.com"]})).await;
    assert_eq!(f.redeem(&grant, PKCE_VERIFIER).await.unwrap_err(), "grant_invalid");
}

#[tokio::test(flavor = "multi_thread")]
async fn start_selects_the_provider_and_validates_the_return_address() {
    let f = Fixture::new().await;
    let mut browser = f.browser();
    for (name, value, code) in [
        ("return", "https://other.example", "query_invalid"),
        ("return", "80@other.example", "query_invalid"),
        ("return", "0", "query_invalid"),
        ("state", "a&grant=b", "query_invalid"),
        ("challenge", "short", "query_invalid"),
        ("utcOffset", "east", "query_invalid"),
        ("provider", "other", "provider_not_found"),
        ("tenant", "other", "provider_not_found"),
        ("tenant", "", "provider_not_found"),
    ] {
        let url = with_parameter(&f.start_url(), name, Some(value));
        assert_eq!(browser.get(&url).await.location().unwrap_err(), code, "{name}={value}");
    }
    for _ in 0..6 {
        let response = browser.get(&f.start_url()).await;
        assert!(!response.location().unwrap().contains("max_age"));
        let cookie = response.headers.get_all("set-cookie").iter().next_back().unwrap();
        assert!(cookie.to_str().unwrap().ends_with("=600; Path=/; Secure; HttpOnly; SameSite=Lax"));
    }
    assert_eq!(browser.cookies.len(), 4);

    let second = f.idp.request_body("second", "https://vpn.example");
    f.admin().post("/tenants/acme/providers", second).await.expect(201);
    assert_eq!(browser.get(&f.start_url()).await.location().unwrap_err(), "provider_ambiguous");
    let url = with_parameter(&f.start_url(), "provider", Some("second"));
    let moved = browser.get(&url).await.location().unwrap();
    let path = moved.strip_prefix("https://vpn.example").unwrap();
    // A proxy that rewrites Host causes no loop.
    let next = browser.get(&f.controller.url(path)).await.location().unwrap();
    assert!(next.starts_with(&f.idp.issuer), "{next}");

    let list = async |tenant: &str| {
        let path = format!("/api/v1/auth/providers?tenant={tenant}");
        send(f.controller.request(Method::GET, &path)).await.expect(200).json()["items"].clone()
    };
    let start_url = "https://vpn.example/api/v1/auth/start?tenant=acme&provider=second";
    assert_eq!(list("acme").await[1], json!({"name": "second", "startUrl": start_url}));
    assert_eq!((list("other").await, list("").await), (json!([]), json!([])));
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_escape_text_and_warn_about_the_code() {
    let f = Fixture::new().await;
    let mut browser = f.browser();
    browser.accept = "text/html,*/*";
    let start = with_parameter(&f.start_url(), "return", Some("paste"));
    let callback = browser.authorize(&start, "ada-id").await.unwrap();
    let error = browser.get(&with_parameter(&callback, "error", Some("<b>a&b</b>"))).await;
    assert!(error.text.contains("&lt;b&gt;a&amp;b&lt;/b&gt;"), "{error:?}");
    assert!(error.text.contains("provider_refused"), "{error:?}");
    let paste = browser.get(&callback).await;
    assert!(paste.text.contains("Never send this code"), "{paste:?}");
    for (page, status) in [(error, 403), (paste, 200)] {
        let header = |name: &str| page.headers[name].to_str().unwrap();
        assert_eq!((page.status, header("cache-control")), (status, "no-store"));
        assert!(
            header("content-security-policy").starts_with("default-src 'none'; style-src 'sha")
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn outage_of_the_provider_affects_only_its_logins() {
    let mut f = Fixture::new().await;
    f.idp.set_down(true).await;
    f.controller = f.controller.restart().await;
    f.update_provider(json!({"webUrl": f.controller.url("")})).await;
    assert_eq!(f.idp.request_count("/.well-known/openid-configuration").await, 0);
    assert_eq!(f.outcome("ada-id").await, "issuer_unreachable");
    f.controller.admin().await;

    f.idp.set_down(false).await;
    assert!(f.is_reachable().await);
    let login = f.login("ada-id").await.unwrap();
    let mut browser = f.browser();
    let callback = browser.authorize(&f.start_url(), "ada-id").await.unwrap();
    f.idp.set_down(true).await;
    assert!(!f.is_reachable().await);
    assert_eq!(browser.get(&callback).await.grant().unwrap_err(), "issuer_unreachable");
    f.session(&login).get("/me").await.expect(200);
    f.controller.admin().await;

    // The user reloads the error page.
    f.idp.set_down(false).await;
    browser.get(&callback).await.grant().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn logins_survive_key_rotations_and_a_clock_that_is_2_hours_off_in_soak() {
    let f = Fixture::new().await;
    f.update_provider(json!({"maxAgeSeconds": 900})).await;
    let algorithms =
        ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "EdDSA"];
    for (alg, offset_s) in algorithms.into_iter().zip([7200, -7200].into_iter().cycle()) {
        f.idp.rotate_keys(alg).await;
        f.idp.set_clock_offset(offset_s).await;
        assert_eq!(f.outcome("ada-id").await, "ada", "{alg}");
    }
    assert_eq!(f.outcome("ada-id").await, "ada");
    assert_eq!(f.idp.request_count("/jwks").await, 9, "once for each new key");
}

#[tokio::test(flavor = "multi_thread")]
async fn global_provider_works_with_client_secret_post_and_without_iss() {
    let f = Fixture::new().await;
    f.idp.configure(json!({"authMethod": "client_secret_post", "sendsIss": false})).await;
    let mut body = f.idp.request_body("staff", &f.controller.url(""));
    (body["defaultRole"], body["subjectClaim"]) = (json!("auditor"), json!("oid"));
    body["nameClaim"] = json!("https://example.com/name");
    f.admin().post("/providers", body).await.expect(201);
    f.idp.set_account("s", json!({"oid": "o", "https://example.com/name": "cyd"})).await;
    let login = sso_login(&f.controller.ca_pem(), &f.controller.url(""), "", "s").await.unwrap();
    let user = &login["user"];
    let found = [&user["name"], &user["tenantId"], &user["identity"]["subject"]];
    assert_eq!(found, ["cyd", "", "o"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn discovery_document_must_name_the_configured_issuer() {
    let f = Fixture::new().await;
    for discovery in [
        json!({"issuer": format!("{}/", f.idp.issuer)}),
        json!({"authorization_endpoint": "javascript:void(0)"}),
    ] {
        f.idp.configure(json!({"discovery": discovery})).await;
        assert_eq!(f.outcome("ada-id").await, "issuer_response_invalid");
    }
    let issuer = f.idp.issuer.replace("http:", "https:");
    let settings = json!({"issuer": issuer, "clientSecret": "s", "allowsPrivateAddresses": false});
    f.update_provider(settings).await;
    assert_eq!(f.outcome("ada-id").await, "issuer_address_refused");
}
