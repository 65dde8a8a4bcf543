//! Tests the webhooks of tenants: isolation, secrecy, the address guard, reverts and offboarding.

use crate::archive::trimming;
use crate::common::{Controller, Machine, PASSWORD, Session, wg_key};
use cvlan_admin::service::resources::api_key::sweep;
use cvlan_core::id::Seq;
use cvlan_core::webhook::WEBHOOKS_MAX;
use cvlan_runtime::service::sinks::webhook::url_key::{effective_record, with_api_key};
use cvlan_testkit::{WEBHOOK_PATH, WebhookReceiver, WebhookRequest, until, until_true};
use serde_json::{Value, json};

const WEBHOOKS: &str = "/tenants/acme/webhooks";
const CHAT: &str = "/tenants/acme/webhooks/chat";

/// No test causes its type of message.
pub fn idle_webhook(name: &str) -> Value {
    json!({"name": name, "url": "https://localhost/hush", "types": ["node.recovered"]})
}

async fn start_receiver(controller: &Controller, name: &str) -> WebhookReceiver {
    WebhookReceiver::start(&controller.dir.path().join(name)).await
}

async fn add_webhook(admin: &Session<'_>, name: &str, types: &[&str]) -> WebhookReceiver {
    let receiver = start_receiver(admin.controller, name).await;
    admin.post(WEBHOOKS, receiver.resource(name, types)).await.expect(201);
    receiver
}

async fn add_group(admin: &Session<'_>, tenant: &str, name: &str) {
    admin.post(&format!("/tenants/{tenant}/groups"), json!({"name": name})).await.expect(201);
}

async fn add_user<'a>(admin: &Session<'a>, name: &str, role: &str) -> Session<'a> {
    let user = json!({"name": name, "role": role, "password": PASSWORD});
    admin.post("/tenants/acme/users", user).await.expect(201);
    admin.controller.session("acme", name, PASSWORD).await
}

async fn send_test(session: &Session<'_>) -> Value {
    session.post(&format!("{CHAT}/test"), json!({})).await.expect(200).json()
}

async fn until_state(session: &Session<'_>, state: &str) -> Value {
    until("the webhook has the state", async || {
        let webhook = session.get(CHAT).await.json();
        (webhook["state"] == state)
            .then(|| webhook["lastDelivery"].clone())
            .ok_or(webhook.to_string())
    })
    .await
}

fn subjects(messages: &[WebhookRequest]) -> Vec<&Value> {
    messages.iter().map(|it| &it.body["data"]["resources"][0]["name"]).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_gets_only_its_tenants_events_between_creation_and_deletion() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.post("/tenants", json!({"slug": "acme"})).await.expect(201);
    let slow = add_webhook(&admin, "slow", &["group.*"]).await;
    slow.respond_with(None);
    add_group(&admin, "acme", "before").await;

    let chat = add_webhook(&admin, "chat", &[]).await;
    add_group(&admin, "acme", "first").await;
    admin.post("/tenants", json!({"slug": "other"})).await.expect(201);
    add_group(&admin, "other", "foreign").await;
    admin.api_key("", "global", "auditor").await;
    add_group(&admin, "acme", "second").await;
    assert_eq!(subjects(&chat.until_accepted("second").await), ["first", "second"]);
    assert_eq!(until_state(&admin, "ok").await["messageType"], "group.created");
    let id = admin.get(CHAT).await.json()["id"].clone();
    let foreign = format!("/tenants/other/webhooks/{}", id.as_str().unwrap());
    admin.get(&foreign).await.problem(404, "webhook_not_found");

    admin.delete(CHAT).await.expect(204);
    add_group(&admin, "acme", "after").await;
    slow.respond_with(Some(204));
    assert_eq!(
        subjects(&slow.until_accepted("after").await),
        ["before", "first", "second", "after"]
    );
    assert_eq!(chat.until_accepted("was deleted").await.len(), 3);

    admin.delete("/tenants/acme").await.expect(204);
    assert!(controller.running.app().log.head().state.webhooks.is_empty());
    let files = controller.dir.path().join("webhooks");
    until_true("the files are removed", || files.read_dir().unwrap().count() == 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_messages_survive_a_key_rotation_a_restart_a_new_url_and_a_revert() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let old = add_webhook(&admin, "chat", &["group.created"]).await;
    admin.post(WEBHOOKS, idle_webhook("deleted")).await.expect(201);
    let before = controller.seq();
    old.respond_with(Some(503));
    add_group(&admin, "acme", "waiting").await;
    assert_eq!(until_state(&admin, "failing").await["result"], "retrying");

    admin.post("/cluster/key", json!({})).await.expect(204);
    let controller = controller.restart().await;
    let admin = controller.admin().await;
    let state = controller.running.app().log.head().state.clone();
    assert!(state.tenant_secrets().all(|it| it.sealed.key_id == state.system.challenge_key.key_id));
    assert_eq!(send_test(&admin).await["status"], 503, "the signature is still valid");

    let new = start_receiver(&controller, "new").await;
    let request = new.resource("chat", &["group.created"]);
    admin.patch(CHAT, request.clone()).await.expect(200);
    admin.delete(&format!("{WEBHOOKS}/deleted")).await.expect(204);
    let plan =
        admin.post("/tenants/acme/revert", json!({"to": before.to_string()})).await.expect(200);
    assert_eq!(plan.text.matches("a webhook is not restored").count(), 2, "{}", plan.text);
    admin.get(&format!("{WEBHOOKS}/deleted")).await.expect(404);
    add_group(&admin, "acme", "later").await;
    assert_eq!(subjects(&new.until_accepted("later").await), ["waiting", "later"]);

    let events = controller.running.app().log.history(Seq(1), 512).await.unwrap();
    let mut texts =
        Vec::from_iter(events.iter().map(|(_, it)| String::from_utf8_lossy(it).into_owned()));
    for path in [WEBHOOKS, "/log/events?display=true", "/log/stats"] {
        texts.push(admin.get(path).await.expect(200).text);
    }
    for text in texts.iter().chain([&plan.text, &controller.metrics()]) {
        assert!(!text.contains(&format!("/{WEBHOOK_PATH}")) && !text.contains("whsec_"), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_superadmin_opens_private_addresses_and_no_redirect_is_followed() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let ann = add_user(&admin, "ann", "tenantadmin").await;
    let receiver = start_receiver(&controller, "chat").await;
    let private = receiver.resource("chat", &["node.recovered"]);
    let url = private["url"].as_str().unwrap();
    ann.post(WEBHOOKS, private.clone()).await.problem(403, "forbidden");
    ann.post(WEBHOOKS, json!({"name": "chat", "url": url})).await.problem(400, "webhook_invalid");

    let by_name = json!({"name": "chat", "url": url.replace("127.0.0.1", "localhost")});
    ann.post(WEBHOOKS, by_name).await.expect(201);
    add_group(&admin, "acme", "ops").await;
    for delivery in [until_state(&ann, "failing").await, send_test(&ann).await] {
        assert!(delivery["error"].as_str().unwrap().contains("is not public"), "{delivery}");
    }
    ann.delete(CHAT).await.expect(204);

    admin.post(WEBHOOKS, private.clone()).await.expect(201);
    ann.patch(CHAT, json!({"url": format!("{url}/other")})).await.problem(403, "forbidden");
    // A narrower filter would send `webhook.reduced` to the receiver.
    ann.patch(CHAT, json!({"types": ["node.recovered", "node.faulty"]})).await.expect(200);
    receiver.respond_with(Some(307));
    assert_eq!(send_test(&ann).await["status"], 307);
    assert_eq!(receiver.request_count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_names_its_cause_and_no_secret() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    for (field, value, cause) in [
        ("url", Value::Null, "needs a URL"),
        ("url", json!("localhost/hush"), "must have the form"),
        ("url", json!("http://localhost/hush"), "must use https"),
        ("url", json!("https://localhost/hush#type=node.*"), "must not contain #"),
        ("url", json!("https://localhost/hush\nhttps://localhost"), "one URL"),
        ("url", json!("https://localhost/hush\u{200b}"), "invisible"),
        ("url", json!("hush".repeat(600)), "exceeds"),
        ("secret", json!("hush"), "24 to 64 bytes"),
        ("types", json!(["node.ofline"]), "not a message type"),
        ("types", json!(["member.*"]), "concerns the cluster"),
        ("types", json!(vec!["node.*"; 65]), "at most 64"),
        ("offlineAfterSeconds", json!(0), "between 1 second"),
        ("caCertificate", json!("text"), "must be PEM"),
    ] {
        let mut request = idle_webhook("chat");
        request[field] = value;
        let text = admin.post(WEBHOOKS, request).await.problem(400, "webhook_invalid").text;
        assert!(text.contains(cause) && !text.contains("hush"), "{text}");
    }

    for number in 0..WEBHOOKS_MAX {
        admin.post(WEBHOOKS, idle_webhook(&format!("w{number}"))).await.expect(201);
    }
    admin.post(WEBHOOKS, idle_webhook("w0")).await.problem(409, "webhook_exists");
    admin.post(WEBHOOKS, idle_webhook("more")).await.problem(409, "limit_reached");
}

#[tokio::test(flavor = "multi_thread")]
async fn offboarding_names_the_webhooks_of_a_user_and_of_that_users_keys() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let ann = add_user(&admin, "ann", "tenantadmin").await;
    let mut key = ann.clone();
    for (scopes, status) in
        [(&["network"][..], 403), (&["users"], 403), (&["network", "users"], 201)]
    {
        let request = json!({"name": scopes.concat(), "role": "tenantadmin", "scopes": scopes});
        let created = ann.post("/tenants/acme/api-keys", request).await.expect(201).json();
        key.token = created["secret"].as_str().unwrap().to_owned();
        key.post(WEBHOOKS, idle_webhook("by-key")).await.expect(status);
    }
    for (name, creator, editor) in [("moved", &admin, &ann), ("taken-over", &ann, &admin)] {
        creator.post(WEBHOOKS, idle_webhook(name)).await.expect(201);
        editor.patch(&format!("{WEBHOOKS}/{name}"), idle_webhook(name)).await.expect(200);
    }

    let webhooks_in = async |path: &str, field: &str| -> Value {
        let list = admin.get(path).await.expect(200).json();
        let items = list["items"].as_array().unwrap().iter().filter(|it| it["kind"] == "webhook");
        let items = items.filter(|it| it["effect"] != "paused");
        items.map(|it| (it["name"].as_str().unwrap(), it[field].clone())).collect()
    };
    assert_eq!(
        webhooks_in("/tenants/acme/users/ann/consequences", "remedy").await,
        json!({"by-key": "delete", "moved": "delete", "taken-over": ""})
    );

    admin.delete("/tenants/acme/users/ann").await.expect(204);
    key.post(WEBHOOKS, idle_webhook("late")).await.problem(403, "creator_offboarded");
    assert_eq!(
        webhooks_in("/tenants/acme/access-warnings", "code").await,
        json!({"by-key": "creator_offboarded", "moved": "creator_offboarded"})
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leavers_webhook_is_paused_until_it_gets_a_url_again() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let user = json!({"name": "ann", "role": "superadmin", "password": PASSWORD});
    admin.post("/users", user).await.expect(201);
    let ann = controller.session("", "ann", PASSWORD).await;
    let old = add_webhook(&ann, "chat", &["group.created"]).await;
    add_group(&admin, "acme", "before").await;
    old.until_accepted("before").await;

    let witness = add_webhook(&admin, "witness", &["group.created"]).await;
    admin.delete("/users/ann").await.expect(204);
    add_group(&admin, "acme", "waiting").await;
    admin.patch(CHAT, json!({"offlineAfterSeconds": 60})).await.expect(200);
    witness.until_accepted("waiting").await;
    assert_eq!(admin.get(CHAT).await.json()["state"], "paused");
    assert!(send_test(&admin).await["error"].as_str().unwrap().contains("is paused"));

    let new = start_receiver(&controller, "new").await;
    admin.patch(CHAT, new.resource("chat", &["group.created"])).await.expect(200);
    new.until_accepted("waiting").await;
    assert_eq!(old.request_count(), 1);
}

async fn until_metric(controller: &Controller, name: &str, value: u8) {
    let line = format!("cvlan_tenant_webhook_{name}{{tenant=\"acme\",webhook=\"chat\"}} {value}");
    until_true(&line, || controller.metrics().contains(&line)).await;
}

async fn warning_code(admin: &Session<'_>) -> Value {
    admin.get("/tenants/acme/access-warnings").await.expect(200).json()["items"][0]["code"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_webhook_of_a_deleted_key_is_paused_and_names_the_key() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let request = json!({"name": "leaked", "role": "tenantadmin"});
    let created = admin.post("/tenants/acme/api-keys", request).await.expect(201).json();
    let mut key = admin.clone();
    key.token = created["secret"].as_str().unwrap().to_owned();
    key.post(WEBHOOKS, idle_webhook("chat")).await.expect(201);
    assert_eq!(admin.get(CHAT).await.json()["urlSetWith"], "leaked");

    // The record of an earlier feature level lacks the key.
    let app = controller.running.app();
    let record = (**app.log.head().state.webhooks.values().next().unwrap()).clone();
    let mut earlier = record.clone();
    (earlier.settings.url_set_with, earlier.settings.url_set_with_id) = (None, None);
    assert_ne!(earlier, record);
    assert_eq!(with_api_key(app, &earlier).await.unwrap(), record);

    admin.api_key("acme", "unrelated", "tenantadmin").await;
    for (name, count) in [("leaked", 1), ("unrelated", 0)] {
        let list = admin.get(&format!("/tenants/acme/api-keys/{name}/consequences")).await.json();
        let items = list["items"].as_array().unwrap().iter();
        assert_eq!(items.filter(|it| it["effect"] == "paused").count(), count, "{list}");
    }
    assert_eq!(sweep(app, u64::MAX).await.unwrap(), 1, "an expiry does not pause the webhook");

    admin.delete("/tenants/acme/api-keys/leaked").await.expect(204);
    assert_eq!(effective_record(app, &earlier).await.unwrap(), record);
    let webhook = admin.get(CHAT).await.json();
    assert!(webhook["pauseReason"].as_str().unwrap().contains("API key leaked"), "{webhook}");
    assert_eq!(warning_code(&admin).await, "creator_offboarded");
    until_metric(&controller, "paused", 1).await;

    admin.patch(CHAT, idle_webhook("chat")).await.expect(200);
    assert_eq!(admin.get(CHAT).await.json()["state"], "unused");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_webhook_of_level_9_stays_paused_after_its_history_is_trimmed() {
    let controller = Controller::with(|data| {
        let mut options = trimming(data, None);
        options.log_limits.level = Some(9);
        options.log_limits.history_ms = 0;
        options
    })
    .await;
    let admin = controller.admin().await;
    admin.acme().await;
    let request = json!({"name": "leaked", "role": "tenantadmin"});
    let created = admin.post("/tenants/acme/api-keys", request).await.expect(201).json();
    let mut key = admin.clone();
    key.token = created["secret"].as_str().unwrap().to_owned();
    key.post(WEBHOOKS, idle_webhook("chat")).await.expect(201);
    admin.delete("/tenants/acme/api-keys/leaked").await.expect(204);
    let before = admin.get(CHAT).await.json();
    assert_eq!(before["state"], "paused");
    let stored = |it: &Controller| {
        it.running.app().log.head().state.webhooks.values().next().unwrap().clone()
    };
    assert_eq!(stored(&controller).url_key(), None);

    let controller = controller.restart().await;
    let log = &controller.running.app().log;
    until_true("the level is held", || log.level_is_held()).await;
    assert!(log.level_raise(cvlan_testkit::TEST_TIMEOUT).await);
    until_true("the key is recorded", || stored(&controller).url_key().is_some()).await;

    let controller = controller.restart_with(|data| trimming(data, None)).await;
    let admin = controller.admin().await;
    for number in 0..200 {
        add_group(&admin, "acme", &format!("g{number}")).await;
    }
    until("the history is trimmed", async || {
        let app = controller.running.app();
        add_group(&admin, "acme", &format!("h{}", app.log.head().seq)).await;
        let event = app.retained_event(stored(&controller).url_seq).await.unwrap();
        event.map_or(Ok(()), |it| Err(format!("event {} is retained", it.seq)))
    })
    .await;
    assert_eq!(admin.get(CHAT).await.json(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failure_is_reported_and_410_pauses_until_a_test_succeeds() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let chat = add_webhook(&admin, "chat", &["group.created"]).await;
    chat.respond_with(Some(503));
    add_group(&admin, "acme", "waiting").await;
    until_metric(&controller, "failing", 1).await;
    assert_eq!(warning_code(&admin).await, "webhook_failing");

    chat.respond_with(Some(410));
    until_state(&admin, "paused").await;
    let count = chat.request_count();
    let controller = controller.restart().await;
    let admin = controller.admin().await;
    until_metric(&controller, "paused", 1).await;
    assert_eq!(chat.request_count(), count);
    assert_eq!(warning_code(&admin).await, "webhook_failing");

    chat.respond_with(Some(204));
    send_test(&admin).await;
    chat.until_accepted("waiting").await;
    until_metric(&controller, "paused", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_learns_that_it_gets_fewer_messages() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let old = add_webhook(&admin, "chat", &["group.*"]).await;
    add_group(&admin, "acme", "first").await;
    old.until_accepted("first").await;
    admin.patch(CHAT, json!({"types": ["group.created"]})).await.expect(200);
    old.until_accepted("narrower filter").await;
    add_group(&admin, "acme", "second").await;
    old.until_accepted("second").await;

    let new = start_receiver(&controller, "new").await;
    admin.patch(CHAT, new.resource("chat", &["group.created"])).await.expect(200);
    let messages = old.until_accepted("another URL").await;
    let causes = Vec::from_iter(messages.iter().filter_map(|it| it.body["data"]["cause"].as_str()));
    assert_eq!(causes, ["filter_narrowed", "url_changed"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_wait_for_approval_is_reported_with_the_owner_and_a_link() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let chat = add_webhook(&admin, "chat", &["node.pending_approval"]).await;
    let approval = json!({"approval": "all", "selfService": true});
    admin.patch("/tenants/acme/cvlans/prod", approval).await.expect(200);

    Machine::new("guest").register(&controller, &admin.token(1).await).await;
    for change in [
        json!({"description": "no message"}),
        json!({"status": "disabled"}),
        json!({"status": "active"}),
    ] {
        admin.patch("/tenants/acme/nodes/guest", change).await.expect(200);
    }
    let token = json!({"cvlan": "prod", "expiresInSeconds": "600", "node": "guest"});
    let token = admin.post("/tenants/acme/tokens", token).await.expect(201).json();
    Machine::new("rebuilt").register(&controller, token["secret"].as_str().unwrap()).await;

    crate::site::gateway(&admin, "edge", "office").await;
    let approval = json!({"approval": "users", "selfService": true});
    admin.patch("/tenants/acme/cvlans/office", approval).await.expect(200);
    let ann = add_user(&admin, "ann", "basic").await;
    let phone = json!({"name": "phone", "cvlan": "office", "wgPublicKey": wg_key()});
    ann.post("/me/nodes", phone).await.expect(201);

    let messages = chat.until_accepted("phone").await;
    assert_eq!(subjects(&messages), ["guest", "guest", "guest", "phone"]);
    let id = messages[3].body["data"]["node"]["id"].as_str().unwrap();
    let text = "acme: node phone of user ann is awaiting approval in office";
    assert_eq!(messages[3].text(), format!("{text}: https://127.0.0.1:8443/#/acme/~/{id}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offline_machine_is_reported_only_to_its_tenant() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    admin.post("/tenants", json!({"slug": "other"})).await.expect(201);
    let own = start_receiver(&controller, "own").await;
    let other = start_receiver(&controller, "other").await;
    for (tenant, receiver, delay_s) in [("other", &other, 1), ("acme", &own, 2)] {
        let mut request = receiver.resource("chat", &[]);
        request["offlineAfterSeconds"] = delay_s.into();
        admin.post(&format!("/tenants/{tenant}/webhooks"), request).await.expect(201);
    }

    let machine = Machine::new("web");
    let given = machine.register(&controller, &admin.token(1).await).await;
    let mut stream = machine.sync(&controller, &given.certificate).await.unwrap();
    stream.hello("").await;
    until_true("web is online", || controller.online(&given.node_id)).await;
    drop(stream);
    until_true("web is offline", || !controller.online(&given.node_id)).await;

    // The timers are rebuilt from a state with both tenants.
    let controller = controller.restart().await;
    own.until_accepted("web in prod is offline").await;
    add_group(&controller.admin().await, "other", "last").await;
    assert_eq!(subjects(&other.until_accepted("last").await), ["last"]);
}
