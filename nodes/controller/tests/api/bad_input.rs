//! Tests invalid input on each listener: the documented error is returned, nothing is appended and
//! nothing is lost.

use crate::common::{
    Controller, Machine, PASSWORD, Response, Session, random, tls_connect, wg_key,
};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD as BASE64, URL_SAFE_NO_PAD as BASE64URL};
use cvlan_core::token::{token_parse, token_sign};
use cvlan_runtime::security::cluster_keys::purpose;
use cvlan_testkit::until;
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P384_SHA384};
use reqwest::Method;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Asserts that nothing was appended to the log.
struct UnchangedLog<'a>(&'a Controller, u64);

impl<'a> UnchangedLog<'a> {
    fn new(controller: &'a Controller) -> Self {
        Self(controller, controller.seq())
    }

    #[track_caller]
    fn check(&self, what: &str) {
        assert_eq!(self.0.seq(), self.1, "{what}: the log moved");
    }
}

async fn bad_token(
    controller: &Controller,
    machine: &Machine,
    token: &str,
    text: &str,
) -> Response {
    let mut body = machine.request(controller, token).await;
    body["token"] = text.into();
    controller.register(&body).await
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    admin.post("/tenants/acme/cvlans", json!({"name": "gone"})).await.expect(201);
    admin.post("/tenants", json!({"slug": "other"})).await.expect(201);
    let once = admin.token(1).await;
    Machine::new("first").register(&controller, &once).await;
    let good = admin.token(5).await;
    let to_gone = json!({"cvlan": "gone", "expiresInSeconds": "60"});
    let to_gone = admin.post("/tenants/acme/tokens", to_gone).await.expect(201).json();
    admin.delete("/tenants/acme/cvlans/gone").await.expect(204);
    let revoked = admin
        .post("/tenants/acme/tokens", json!({"cvlan": "prod", "expiresInSeconds": "60"}))
        .await
        .json();
    admin
        .delete(&format!("/tenants/acme/tokens/{}", revoked["token"]["id"].as_str().unwrap()))
        .await
        .expect(204);

    let claims = token_parse(&good).unwrap().claims;
    let stranger = token_sign(&claims, &random::<32>());
    let head = controller.running.app().log.head();
    let other = head.state.tenant_find("other").unwrap().record.clone();
    let app = controller.running.app();
    let seed = app
        .security
        .cluster_keys
        .get()
        .unwrap()
        .cluster
        .open("cvlan-signing-seed-v1", other.signing_keys[0].seed.as_ref().unwrap())
        .unwrap();
    let other_key = token_sign(&claims, &seed.clone().try_into().unwrap());
    let mut theirs = claims.clone();
    theirs.key_id = other.signing_keys[0].id.0.as_bytes().to_vec();
    let other_key_named = token_sign(&theirs, &seed.try_into().unwrap());
    let mut more = claims.clone();
    more.max_uses = 1_000_000;
    let raw = BASE64URL.decode(good.strip_prefix("cvj_").unwrap()).unwrap();
    let signature = raw[raw.len() - 64..].to_vec();
    let raised = [cvlan_proto::Message::encode_to_vec(&more), signature].concat();
    let raised = format!("cvj_{}", BASE64URL.encode(raised));
    let mut flipped = raw.clone();
    *flipped.last_mut().unwrap() ^= 1;
    let flipped = format!("cvj_{}", BASE64URL.encode(&flipped));

    let machine = Machine::new("m");
    let unmoved = UnchangedLog::new(&controller);
    for (what, text, status, code) in [
        ("used up", once.as_str(), 409, "token_used_up"),
        ("signed by an unknown key", &stranger, 401, "token_invalid"),
        ("signed by another tenant's key", &other_key, 401, "token_invalid"),
        ("naming another tenant's key", &other_key_named, 401, "token_invalid"),
        ("with more uses than it was signed for", &raised, 401, "token_invalid"),
        ("altered", &flipped, 401, "token_invalid"),
        ("for a CVLAN that is gone", to_gone["secret"].as_str().unwrap(), 409, "token_cvlan_gone"),
        ("revoked", revoked["secret"].as_str().unwrap(), 401, "token_invalid"),
        ("cut", &good[..60], 400, "token_malformed"),
        ("empty", "", 400, "token_malformed"),
        ("no token", "hello", 400, "token_malformed"),
        ("too long", &format!("cvj_{}", "A".repeat(9000)), 400, "token_malformed"),
    ] {
        // The proof covers tenant, token id, keys and nonce, so it must be generated for the real
        // token.
        let like = if text.len() > 100 && token_parse(text).is_ok() { text } else { &good };
        let response = bad_token(&controller, &machine, like, text).await;
        assert_eq!(
            (response.status, response.code().as_str()),
            (status, code),
            "{what}: {}",
            response.text
        );
        unmoved.check(what);
    }
    machine.register(&controller, &good).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn token_expires_and_is_then_rejected() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let unmoved = UnchangedLog::new(&controller);
    for seconds in ["0", "1", "59", "31622401", "99999999999", "18446744073709551615"] {
        let body = json!({"cvlan": "prod", "expiresInSeconds": seconds});
        admin.post("/tenants/acme/tokens", body).await.problem(400, "expiry_invalid");
        unmoved.check(seconds);
    }
    admin
        .post("/tenants/acme/tokens", json!({"cvlan": "prod"}))
        .await
        .problem(400, "expiry_invalid");
    unmoved.check("a token without an end");
    let mut shortest = String::new();
    for seconds in [31_622_400, 60] {
        let body = json!({"cvlan": "prod", "expiresInSeconds": seconds.to_string()});
        let made = admin.post("/tenants/acme/tokens", body).await.expect(201);
        let made: cvlan_proto::v1::TokenCreateResponse = serde_json::from_str(&made.text).unwrap();
        let token = made.token.unwrap();
        assert_eq!(
            token.expires_at.unwrap().seconds - token.created_at.unwrap().seconds,
            seconds,
            "to the second"
        );
        shortest = made.secret;
    }
    drop(admin);
    let controller = controller.restart_later(60_000).await;
    let seq = controller.seq();
    let body = Machine::new("late").request(&controller, &shortest).await;
    controller.register(&body).await.problem(401, "token_expired");
    assert_eq!(controller.seq(), seq);
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_are_limited_per_machine() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(2).await;
    let (a, b) = (Machine::new("a"), Machine::new("b"));
    let (certificate, other) =
        (a.register(&controller, &token).await.certificate, b.register(&controller, &token).await);
    // A machine that sends requests without reading the responses holds memory for each connection.
    let mut held = Vec::new();
    for _ in 0..16 {
        let mut connection = tls_connect(&controller, Some((&certificate, &a.key))).await.unwrap();
        // A response shows that the controller has counted the connection.
        connection.write_all(b"GET /elsewhere HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
        connection.read_u8().await.unwrap();
        held.push(connection);
    }
    let sync = async || a.sync(&controller, &certificate).await;
    assert!(sync().await.is_err(), "one too many");
    assert!(b.sync(&controller, &other.certificate).await.is_ok());
    assert!(controller.running.app().metrics.connections_over_limit.load(Relaxed) > 0);
    held.pop();
    until("the slot is free again", sync).await;
}

fn with(body: &Value, key: &str, value: impl Into<Value>) -> Value {
    let mut body = body.clone();
    body[key] = value.into();
    body
}

#[tokio::test(flavor = "multi_thread")]
async fn registrations() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(50).await;
    let known = Machine::new("known");
    known.register(&controller, &token).await;

    let machine = Machine::new("m");
    let good = machine.request(&controller, &token).await;
    let p384 = CertificateParams::default()
        .serialize_request(&KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384).unwrap());
    let other_csr = CertificateParams::default()
        .serialize_request(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
        .unwrap()
        .pem()
        .unwrap();
    let csr = good["csr"].as_str().unwrap();
    let broken = csr.replacen("MII", "MIA", 1).replacen("MIH", "MIA", 1);
    // Another machine's WireGuard key: the caller cannot prove possession, regardless of the owner.
    let stolen = BASE64.encode(x25519_dalek::PublicKey::from(&known.wg).as_bytes());
    // A known machine's key with a valid proof but a different CSR is not the same machine.
    let twin = Machine { wg: known.wg.clone(), ..Machine::new("twin") };
    let replayed = Machine { nonce: known.nonce, ..Machine::new("replay") };
    let unmoved = UnchangedLog::new(&controller);
    for (what, body, status, code) in [
        ("no CSR", with(&good, "csr", ""), 400, "csr_invalid"),
        (
            "a CSR that is none",
            with(
                &good,
                "csr",
                "-----BEGIN CERTIFICATE REQUEST-----\nAAAA\n-----END CERTIFICATE REQUEST-----\n",
            ),
            400,
            "csr_invalid",
        ),
        ("a broken CSR", with(&good, "csr", broken), 400, "csr_invalid"),
        (
            "a CSR with a key of another kind",
            with(&good, "csr", p384.unwrap().pem().unwrap()),
            400,
            "csr_invalid",
        ),
        ("another CSR than was proven", with(&good, "csr", other_csr), 401, "proof_invalid"),
        (
            "a short WireGuard key",
            with(&good, "wgPublicKey", BASE64.encode([1; 31])),
            400,
            "wg_key_invalid",
        ),
        (
            "a long WireGuard key",
            with(&good, "wgPublicKey", BASE64.encode([1; 33])),
            400,
            "wg_key_invalid",
        ),
        (
            "a WireGuard key of low order",
            with(&good, "wgPublicKey", BASE64.encode([0; 32])),
            401,
            "proof_invalid",
        ),
        ("a stolen WireGuard key", with(&good, "wgPublicKey", stolen), 401, "proof_invalid"),
        ("no proof", with(&good, "proof", ""), 401, "proof_invalid"),
        ("a wrong proof", with(&good, "proof", BASE64.encode([7; 32])), 401, "proof_invalid"),
        (
            "a proof for another nonce",
            with(&good, "nonce", BASE64.encode([7; 16])),
            401,
            "proof_invalid",
        ),
        ("a short nonce", with(&good, "nonce", BASE64.encode([7; 15])), 400, "nonce_invalid"),
        ("no hardware address", with(&good, "mac", ""), 400, "mac_invalid"),
        ("an unknown field", with(&good, "cvlan", "other"), 400, "body_invalid"),
        (
            "a host name with control characters",
            with(&good, "hostname", "a\u{7}b"),
            400,
            "text_invalid",
        ),
        ("a long host name", with(&good, "hostname", "h".repeat(300)), 400, "text_invalid"),
        (
            "an endpoint on loopback",
            with(&good, "endpoints", json!(["127.0.0.1:1"])),
            400,
            "endpoint_invalid",
        ),
        (
            "too many endpoints",
            with(&good, "endpoints", json!(vec!["192.0.2.1:1"; 17])),
            400,
            "too_many_endpoints",
        ),
        (
            "a duplicate WireGuard key",
            twin.request(&controller, &token).await,
            409,
            "wg_key_in_use",
        ),
        ("a replayed nonce", replayed.request(&controller, &token).await, 409, "nonce_replayed"),
        ("no JSON object", json!([1]), 400, "body_invalid"),
    ] {
        let response = controller.register(&body).await;
        assert_eq!(
            (response.status, response.code().as_str()),
            (status, code),
            "{what}: {}",
            response.text
        );
        unmoved.check(what);
    }
    let raw =
        |text: String| controller.send_to_agent_listener(Method::POST, "/client/register", text);
    raw("{\"token\": \"".to_owned() + &"x".repeat(2 << 20) + "\"}")
        .await
        .problem(413, "body_too_large");
    raw("{".to_owned()).await.problem(400, "body_invalid");
    controller
        .send_to_agent_listener(Method::GET, "/client/register", "")
        .await
        .problem(405, "method_not_allowed");
    controller
        .send_to_agent_listener(Method::GET, "/client/discover", "")
        .await
        .problem(400, "query_invalid");
    // The response must not reveal whether a tenant exists.
    let discover = async |tenant: &str| {
        let path = format!("/client/discover?tenant={tenant}");
        controller.send_to_agent_listener(Method::GET, &path, "").await.expect(200).text
    };
    assert_eq!(discover("none").await, discover("acme").await);
    controller
        .send_to_agent_listener(Method::GET, "/elsewhere", "")
        .await
        .problem(404, "route_not_found");
    unmoved.check("the listener's own rejections");
    machine.register(&controller, &token).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await; // 10.64.0.0/24
    admin
        .post("/tenants/acme/cvlans", json!({"name": "tiny", "ipv4Cidr": "10.9.0.0/29"}))
        .await
        .expect(201);
    let node =
        |i: usize| json!({"cvlan": "tiny", "name": format!("n{i}"), "wgPublicKey": wg_key()});
    let mut fitted = 0;
    let full = loop {
        let response = admin.post("/tenants/acme/nodes", node(fitted)).await;
        if response.status != 201 {
            break response;
        }
        fitted += 1;
    };
    full.problem(409, "addresses_exhausted");
    assert!((2..=6).contains(&fitted), "{fitted}");
    let unmoved = UnchangedLog::new(&controller);
    for (what, v4, v6, status, code) in [
        ("overlapping", "10.64.0.0/16", "", 409, "cidr_overlap"),
        ("inside another", "10.64.0.128/25", "", 409, "cidr_overlap"),
        ("not a network address", "10.1.0.1/24", "", 400, "cidr_not_network"),
        ("no CIDR", "10.1.0.0", "", 400, "cidr_invalid"),
        ("too small", "10.1.0.0/30", "", 400, "cidr_size"),
        ("loopback", "127.0.0.0/24", "", 400, "cidr_not_unicast"),
        ("IPv6 too small", "10.1.0.0/24", "fd00::/127", 400, "ipv6_too_small"),
        ("IPv6 not a network address", "10.1.0.0/24", "fd00::1/64", 400, "cidr_not_network"),
    ] {
        let body = json!({"name": "x", "ipv4Cidr": v4, "ipv6Cidr": v6});
        let response = admin.post("/tenants/acme/cvlans", body).await;
        assert_eq!(
            (response.status, response.code().as_str()),
            (status, code),
            "{what}: {}",
            response.text
        );
        unmoved.check(what);
    }
    // No free range is left.
    admin.post("/tenants", json!({"slug": "full"})).await.expect(201);
    for (name, v4) in [("a", "10.0.0.0/8"), ("b", "172.16.0.0/12"), ("c", "192.168.0.0/16")] {
        admin.post("/tenants/full/cvlans", json!({"name": name, "ipv4Cidr": v4})).await.expect(201);
    }
    let unmoved = UnchangedLog::new(&controller);
    admin.post("/tenants/full/cvlans", json!({"name": "d"})).await.problem(409, "ranges_exhausted");
    unmoved.check("no range left");
}

#[tokio::test(flavor = "multi_thread")]
async fn logins() {
    let controller = Controller::new().await;
    let unmoved = UnchangedLog::new(&controller);
    // Unknown user, unknown tenant and wrong password get the same error and cost the same: one
    // hash.
    let mut texts = BTreeSet::new();
    for i in 0..4 {
        for (tenant, name) in [("", "admin"), ("", &*format!("nobody{i}")), ("nowhere", "admin")] {
            let before = controller.running.app().security.auth.passwords.hashed();
            let response = controller.login(tenant, name, "not this one at all").await;
            texts.insert(response.problem(401, "login_failed").text);
            assert_eq!(
                controller.running.app().security.auth.passwords.hashed(),
                before + 1,
                "{tenant}/{name}"
            );
        }
    }
    assert_eq!(texts.len(), 1, "{texts:?}");

    // Five failures lock any name, known or not. A locked login costs no hash, and fails even with
    // the right password.
    controller.login("", "admin", "still not this one").await.problem(401, "login_failed");
    let locked =
        controller.login("", "admin", &controller.password).await.problem(429, "login_locked");
    assert!((1..=900).contains(&locked.header("retry-after").parse::<u64>().unwrap()));
    for _ in 0..5 {
        controller.login("", "ghost", "still not this one").await.problem(401, "login_failed");
    }
    controller.login("", "ghost", "still not this one").await.problem(429, "login_locked");
    for (body, code) in [
        (json!({"name": "x".repeat(300), "password": "p"}), "login_failed"),
        (json!({"name": "", "password": "p".repeat(5000)}), "login_failed"),
        (json!({}), "login_failed"),
    ] {
        let request = controller.request(Method::POST, "/api/v1/auth/login").json(&body);
        crate::common::send(request).await.problem(401, code);
    }
    unmoved.check("logins");
}

#[tokio::test(flavor = "multi_thread")]
async fn respelling_the_tenant_does_not_bypass_the_lockout() {
    let controller = Controller::new().await;
    controller.admin().await.acme().await;
    let known = controller.running.app().log.head().state.slugs["acme"].0;
    let unknown = uuid::Uuid::from_bytes(random::<16>());
    let spelled =
        |id: uuid::Uuid| [id.to_string(), id.to_string().to_uppercase(), id.simple().to_string()];
    // A nonexistent tenant locks like an existing one, so the lockout reveals nothing.
    for (what, first, id) in
        [("there", "acme".to_owned(), known), ("not there", unknown.urn().to_string(), unknown)]
    {
        let [plain, upper, simple] = spelled(id);
        for tenant in [&first, &plain, &upper, &simple, &id.braced().to_string()] {
            controller
                .login(tenant, "ann", "not this one at all")
                .await
                .problem(401, "login_failed");
        }
        for tenant in [&first, &plain, &upper, &simple] {
            let response = controller.login(tenant, "ann", "not this one at all").await;
            assert_eq!(
                (response.status, response.code().as_str()),
                (429, "login_locked"),
                "{what}: {tenant}"
            );
        }
    }
    controller.login("acme", "bob", "not this one at all").await.problem(401, "login_failed");
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.post("/tenants", json!({"slug": "acme"})).await.expect(201);
    let user = json!({"name": "ann", "role": "tenantadmin", "password": crate::common::PASSWORD});
    admin.post("/tenants/acme/users", user).await.expect(201);
    let ann = controller.session("acme", "ann", crate::common::PASSWORD).await;
    ann.get("/me").await.expect(200);

    let unmoved = UnchangedLog::new(&controller);
    let with = |token: &str| Session {
        controller: &controller,
        token: token.to_owned(),
        refresh: String::new(),
    };
    let mut cut = ann.token.clone();
    cut.pop();
    for bad in ["x", &cut, &ann.refresh] {
        with(bad).get("/me").await.problem(401, "session_invalid");
    }
    let refresh = |token: &str| {
        let body = json!({"refreshToken": token});
        crate::common::send(controller.request(Method::POST, "/api/v1/auth/refresh").json(&body))
    };
    refresh(&ann.token).await.problem(401, "session_invalid");
    let renewed = refresh(&ann.refresh).await.expect(200).json();
    with(renewed["accessToken"].as_str().unwrap()).get("/me").await.expect(200);

    unmoved.check("sessions");

    // Logging out revokes both tokens, and any refreshed from them.
    let body = json!({"refreshToken": ann.refresh});
    crate::common::send(controller.request(Method::POST, "/api/v1/auth/logout").json(&body))
        .await
        .expect(204);
    ann.get("/me").await.problem(401, "session_invalid");
    refresh(&ann.refresh).await.problem(401, "session_invalid");
    with(renewed["accessToken"].as_str().unwrap()).get("/me").await.problem(401, "session_invalid");
    let unmoved = UnchangedLog::new(&controller);

    // A password change ends every session and invalidates the old password.
    let (one, two) = (
        controller.session("acme", "ann", crate::common::PASSWORD).await,
        controller.session("acme", "ann", crate::common::PASSWORD).await,
    );
    let change = |old: &str, new: &str| json!({"oldPassword": old, "newPassword": new});
    one.post("/me/password", change("wrong", "another long password"))
        .await
        .problem(403, "password_wrong");
    one.post("/me/password", change(crate::common::PASSWORD, "short"))
        .await
        .problem(400, "password_weak");
    unmoved.check("passwords that are not taken");
    one.post("/me/password", change(crate::common::PASSWORD, "another long password"))
        .await
        .expect(204);
    one.get("/me").await.problem(401, "session_invalid");
    two.get("/me").await.problem(401, "session_invalid");
    controller.login("acme", "ann", crate::common::PASSWORD).await.problem(401, "login_failed");
    let ann = controller.session("acme", "ann", "another long password").await;

    // Deletion ends the session immediately. A locked-out user can be readmitted by an
    // administrator.
    for _ in 0..5 {
        controller.login("acme", "ann", "not this one at all").await.problem(401, "login_failed");
    }
    controller.login("acme", "ann", "another long password").await.problem(429, "login_locked");
    let reset = |password: &str| {
        admin.post("/tenants/acme/users/ann/password", json!({"password": password}))
    };
    reset("short").await.problem(400, "password_weak");
    reset("a third long password").await.expect(204);
    ann.get("/me").await.problem(401, "session_invalid");
    let ann = controller.session("acme", "ann", "a third long password").await;
    admin.delete("/tenants/acme/users/ann").await.expect(204);
    ann.get("/me").await.problem(401, "session_invalid");

    // The first superadmin's password is in keys/bootstrap until it is changed.
    let file = controller.dir.path().join("keys/bootstrap");
    assert!(std::fs::read_to_string(&file).unwrap().contains(&controller.password));
    admin
        .post("/me/password", change(&controller.password, "yet another password"))
        .await
        .expect(204);
    assert!(!file.exists());
}

/// A token's expiry, in Unix seconds.
fn expiry(token: &str) -> u64 {
    let claims = BASE64URL.decode(token.split('.').nth(1).unwrap()).unwrap();
    serde_json::from_slice::<Value>(&claims).unwrap()["exp"].as_u64().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn session_expires_a_week_after_login_despite_refreshes() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let body = json!({"refreshToken": admin.refresh});
    let refresh_ends = until("a later second has begun", async || {
        let request = controller.request(Method::POST, "/api/v1/auth/refresh").json(&body);
        let renewed = crate::common::send(request).await.expect(200).json();
        let token = |name: &str| expiry(renewed[name].as_str().unwrap());
        let is_later = token("accessToken") > expiry(&admin.token);
        if is_later { Ok(token("refreshToken")) } else { Err("the same second".to_owned()) }
    })
    .await;
    assert_eq!(refresh_ends, expiry(&admin.refresh));
}

#[tokio::test(flavor = "multi_thread")]
async fn password_change_ends_sessions_while_log_time_is_frozen() {
    let controller = Controller::new().await;
    controller.admin().await.acme().await;
    // Until then, every event gets the timestamp of the last one.
    let controller = controller.restart_later(3_600_000).await;
    let set = async |session: &Session<'_>, old: &str, new: &str| {
        session
            .post("/me/password", json!({"oldPassword": old, "newPassword": new}))
            .await
            .expect(204);
        let head = controller.running.app().log.head();
        head.state.users.values().next().unwrap().sessions_valid_from_ms
    };
    let first = set(&controller.admin().await, &controller.password, "another long password").await;
    let session = controller.session("", "admin", "another long password").await;
    session.get("/me").await.expect(200);
    let second = set(
        &controller.session("", "admin", "another long password").await,
        "another long password",
        "a third long password",
    )
    .await;
    assert_eq!(first, second, "the time stands still");
    session.get("/me").await.problem(401, "session_invalid");
    let body = json!({"refreshToken": session.refresh});
    let refresh = controller.request(Method::POST, "/api/v1/auth/refresh").json(&body);
    crate::common::send(refresh).await.problem(401, "session_invalid");
}

#[tokio::test(flavor = "multi_thread")]
async fn role_change_applies_immediately_to_open_sessions() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let ada = json!({"name": "ada", "role": "tenantadmin", "password": PASSWORD});
    admin.post("/tenants/acme/users", ada).await.expect(201);
    let session = controller.session("acme", "ada", PASSWORD).await;
    session.get("/tenants/acme/users").await.expect(200);
    admin.patch("/tenants/acme/users/ada", json!({"role": "readonly"})).await.expect(200);
    session.get("/tenants/acme/users").await.problem(401, "session_invalid");
    let body = json!({"refreshToken": session.refresh});
    let refresh = controller.request(Method::POST, "/api/v1/auth/refresh").json(&body);
    crate::common::send(refresh).await.problem(401, "session_invalid");
    controller
        .session("acme", "ada", PASSWORD)
        .await
        .get("/tenants/acme/users")
        .await
        .problem(403, "forbidden");
}

#[tokio::test(flavor = "multi_thread")]
async fn legacy_token_without_revision_is_valid_until_a_password_change() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let app = controller.running.app();
    let head = app.log.head();
    let key = &head.state.system.jwt_keys[0];
    let secret = app
        .security
        .cluster_keys
        .get()
        .unwrap()
        .cluster
        .open(purpose::JWT, key.secret.as_ref().unwrap())
        .unwrap();
    let header = Header { kid: Some(key.kid.clone()), ..Header::new(Algorithm::HS256) };
    let claims = BASE64URL.decode(admin.token.split('.').nth(1).unwrap()).unwrap();
    let mut claims: serde_json::Map<String, Value> = serde_json::from_slice(&claims).unwrap();
    let ask = async |claims: &serde_json::Map<String, Value>| {
        let token =
            jsonwebtoken::encode(&header, claims, &EncodingKey::from_secret(&secret).unwrap())
                .unwrap();
        Session { token, ..admin.clone() }.get("/me").await
    };
    ask(&claims).await.expect(200);
    let revision = claims.remove("rev").unwrap();
    ask(&claims).await.expect(200);
    claims.insert("rev".into(), (revision.as_u64().unwrap() + 1).into());
    ask(&claims).await.problem(401, "session_invalid");
    claims.remove("rev");
    claims["pwv"] = 1.into();
    ask(&claims).await.problem(401, "session_invalid");
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(5).await;
    let machine = Machine::new("m");
    let given = machine.register(&controller, &token).await;
    let unmoved = UnchangedLog::new(&controller);

    // Signed by another CA, for the same node.
    let now = cvlan_runtime::base::clock::now_ms();
    let (key, der) = cvlan_runtime::security::ca::generate_ca(now).unwrap();
    let ca = std::sync::Arc::new(cvlan_runtime::security::ca::Ca::read(&der).unwrap());
    let other = cvlan_runtime::security::ca::Signer::open(&key, ca).unwrap();
    let ours = controller.running.app().security.cluster_keys.get().unwrap();
    let csr = CertificateParams::default().serialize_request(&machine.key).unwrap().pem().unwrap();
    let csr = cvlan_runtime::security::ca::Csr::read(&csr).unwrap();
    let node = cvlan_core::id::NodeId::of(&given.node_id);
    let forged = other.node(node, &csr, &[0; 32], now, 0).unwrap();
    let refused = machine.sync(&controller, &forged).await.err().unwrap();
    assert!(!refused.contains("HTTP/1.1"), "a TLS alert, before any request: {refused}");
    // Signed by our CA, but expired.
    let old = ours
        .signer
        .node(node, &csr, &[0; 32], now - 2 * cvlan_runtime::security::ca::NODE_LIFETIME_MS, 0)
        .unwrap();
    let reads = ["sync", "online"].map(|path| ("GET", path));
    let writes =
        ["poll", "whois", "offers", "flows", "ssh/check", "ssh/logins", "acme-challenge", "leave"];
    for (method, path) in reads.into_iter().chain(writes.map(|path| ("POST", path))) {
        let line = format!("{method} /client/{path} HTTP/1.1");
        let (status, problem) =
            cvlan_testkit::request_as(&controller, (&old, &machine.key), &line, "{}").await;
        assert_eq!(
            (status, problem["code"].as_str()),
            (401, Some("certificate_expired")),
            "{path}"
        );
    }
    // Signed by an external CA, such as step-ca, and expired.
    let outside = other.node(node, &csr, &[0; 32], now / 2, 0).unwrap();
    let refused = machine.sync(&controller, &outside).await.err().unwrap();
    assert!(!refused.contains("HTTP/1.1"), "a TLS alert: {refused}");
    let security = &controller.running.app().security;
    security.machine_cas.trust_external(&security.keys, &der, &[]).unwrap();
    let refused = machine.sync(&controller, &outside).await.err().unwrap();
    assert!(refused.contains("certificate_expired"), "{refused}");
    machine.renew(&controller, &outside).await;
    // Signed by our CA, for a nonexistent node.
    let unknown_node = cvlan_core::id::NodeId::of("00000000-0000-4000-8000-000000000001");
    let ghost = ours.signer.node(unknown_node, &csr, &[0; 32], now, 0).unwrap();
    let refused = machine.sync(&controller, &ghost).await.err().unwrap();
    assert!(refused.starts_with("HTTP/1.1 401") && refused.contains("node_deleted"), "{refused}");
    // No certificate.
    let bare = crate::common::tls_connect(&controller, None).await.unwrap();
    let refused = crate::common::Sync::upgrade(bare).await.err().unwrap();
    assert!(
        refused.starts_with("HTTP/1.1 401") && refused.contains("certificate_missing"),
        "{refused}"
    );
    // An invalid frame closes the stream.
    let mut stream = machine.sync(&controller, &given.certificate).await.unwrap();
    stream.send(cvlan_proto::v1::sync_frame::Frame::Bye(Default::default())).await;
    assert!(stream.next().await.is_none());
    unmoved.check("certificates");
    let mut stream = machine.sync(&controller, &given.certificate).await.unwrap();
    stream.hello("").await;
    stream.map().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_log_queries_are_rejected() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let unmoved = UnchangedLog::new(&controller);
    let beyond = controller.seq() + 1;
    let many = (1..70).map(|n| n.to_string()).collect::<Vec<_>>().join(",");
    for (path, code) in [
        ("/log/proof?size=0".to_owned(), "seq_beyond"),
        (format!("/log/proof?size={beyond}"), "seq_beyond"),
        ("/log/proof?size=3&seq=4".to_owned(), "seq_beyond"),
        ("/log/proof?size=3&seq=0".to_owned(), "seq_beyond"),
        ("/log/proof?size=3&since=4".to_owned(), "seq_beyond"),
        ("/log/proof?size=x".to_owned(), "query_invalid"),
        ("/log/proof?size=18446744073709551616".to_owned(), "query_invalid"),
        ("/log/proof?index=1".to_owned(), "query_invalid"),
        ("/log/export?form=xml".to_owned(), "query_invalid"),
        ("/log/export?since=1,x".to_owned(), "query_invalid"),
        (format!("/log/export?since={many}"), "query_invalid"),
        ("/log/export?from=0".to_owned(), "seq_beyond"),
        ("/log/export?from=3&to=2".to_owned(), "seq_beyond"),
        (format!("/log/export?to={beyond}"), "seq_beyond"),
        ("/cluster/backup?from=0".to_owned(), "seq_beyond"),
        (format!("/cluster/backup?from={beyond}"), "seq_beyond"),
        (format!("/cluster/backup?to={}", u64::MAX), "seq_beyond"),
        ("/cluster/backup?to=x".to_owned(), "query_invalid"),
        ("/log/events?since=yesterday".to_owned(), "query_invalid"),
        ("/log/events?since=1700000000".to_owned(), "query_invalid"),
        ("/log/events?since=2026-12-20T10:00".to_owned(), "query_invalid"),
        ("/log/stats?from=1".to_owned(), "query_invalid"),
        ("/log/stats?consistency=maybe".to_owned(), "query_invalid"),
    ] {
        let response = admin.get(&path).await;
        assert_eq!(
            (response.status, response.code().as_str()),
            (400, code),
            "{path}: {}",
            response.text
        );
    }
    admin.get("/log/export?tenant=nobody").await.problem(404, "tenant_not_found");
    admin.get("/log/tile/0/000.p/1").await.expect(200);
    for tile in [
        "0/000",
        "0/001.p/1",
        "1/000.p/1",
        "0/x999/x999/999",
        "0/000.p/0",
        "0/000.p/256",
        "0/000.p/x",
        "0/000.p/01",
        "0/0",
        "0/0000",
        "0/x000/000",
        "0/000/000",
        "0/x001",
        "0/-01",
        "00/000.p/1",
        "64/000.p/1",
        "x/000.p/1",
        "data/000.p/1",
        "0/000.p/1/2",
        "0/000%00",
        "0/x999/x999/x999/x999/x999/x999/x999/x999/999",
    ] {
        admin.get(&format!("/log/tile/{tile}")).await.problem(404, "tile_not_found");
    }
    unmoved.check("asking");
}
