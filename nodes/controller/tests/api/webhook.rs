//! Tests webhooks against receivers on loopback: content, filters, retries, and the recipe in the manual.

use crate::archive::{filled, trimming, write_until_trimmed};
use crate::common::{Controller, Machine, PASSWORD, Session, Sync, options, wg_key};
use cvlan_controller::process::start::Options;
use cvlan_core::fault::{HEALTH, TUNNEL_DOWN, new_fault};
use cvlan_core::id::NodeId;
use cvlan_core::presence::{PresenceCommand, Transition};
use cvlan_core::{Command, Meta};
use cvlan_proto::v1::{Health, Heartbeat, RegisterResponse, sync_frame::Frame};
use cvlan_runtime::service::sinks::Target;
use cvlan_testkit::{
    Process, WEBHOOK_PATH, WebhookReceiver, WebhookRequest, free_ports, program, until_true,
};
use serde_json::json;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Stdio;
use tempfile::TempDir;

/// A receiver for each of these options, and the controller's sinks for them.
async fn receivers<const N: usize>(
    filters: [&str; N],
) -> (TempDir, [WebhookReceiver; N], Vec<Target>) {
    let (dir, mut receivers, mut sinks) = (tempfile::tempdir().unwrap(), Vec::new(), Vec::new());
    for (number, filter) in filters.iter().enumerate() {
        let receiver = WebhookReceiver::start(&dir.path().join(number.to_string())).await;
        sinks.push(Target::parse(&receiver.sink(filter)).unwrap());
        receivers.push(receiver);
    }
    (dir, receivers.try_into().ok().unwrap(), sinks)
}

fn with_sinks(sinks: &[Target]) -> impl Fn(&Path) -> Options {
    move |data| Options { sinks: sinks.to_vec(), ..options(data) }
}

/// Waits until each webhook has a position, so that it gets all later events.
async fn started(controller: Controller) -> Controller {
    let sinks = &controller.running.app().copies.sinks;
    until_true("the webhooks have started", || sinks.iter().all(|sink| sink.seq() > 0)).await;
    controller
}

async fn add_node(admin: &Session<'_>, name: &str, tags: &[&str]) -> NodeId {
    let body = json!({"name": name, "cvlan": "prod", "wgPublicKey": wg_key(), "tags": tags});
    let node = admin.post("/tenants/acme/nodes", body).await.expect(201).json();
    NodeId::of(node["id"].as_str().unwrap())
}

async fn add_tenant(controller: &Controller, slug: &str) {
    controller.admin().await.post("/tenants", json!({"slug": slug})).await.expect(201);
}

fn types(messages: &[WebhookRequest]) -> Vec<&str> {
    messages.iter().map(|it| it.body["type"].as_str().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_start_at_the_present_match_the_filter_and_have_names() {
    let (_dir, [all, tagged, tenant], sinks) =
        receivers(["", "tag=db", "tenant=other&type=tenant.*"]).await;
    let controller = Controller::new().await;
    controller.admin().await.acme().await;
    let controller = started(controller.restart_with(with_sinks(&sinks)).await).await;
    // The node is gone before its first message is sent.
    tagged.respond_with(None);
    let admin = controller.admin().await;
    add_node(&admin, "web", &[]).await;
    add_node(&admin, "db", &["db"]).await;
    let description = json!({"description": "<!channel> @all"});
    admin.patch("/tenants/acme/nodes/db", description).await.expect(200);
    admin.delete("/tenants/acme/nodes/db").await.expect(204);
    let token = admin.token(1).await;
    Agent::register(&controller, "laptop", &token).await;
    let key = admin.api_key("acme", "ci", "readonly").await.token;
    let user = json!({"name": "ada", "password": PASSWORD, "role": "readonly"});
    admin.post("/tenants/acme/users", user).await.expect(201);
    add_tenant(&controller, "other").await;

    let messages = all.until_accepted("other").await;
    assert!(!types(&messages).contains(&"cvlan.created"), "{messages:#?}");
    assert!(types(&messages).contains(&"user.created"), "{messages:#?}");
    let bodies = String::from_iter(messages.iter().map(|it| it.body.to_string()));
    let bodies = bodies.replace(r#""ciphertext":"""#, "");
    for secret in [&token, &key, PASSWORD, "argon2", "Hash\"", "ciphertext"] {
        assert!(!bodies.contains(secret), "{secret}: {bodies}");
    }
    assert_eq!(tenant.until_accepted("other").await[0].body["type"], "tenant.created");

    tagged.respond_with(Some(204));
    let messages = tagged.until_accepted("deleted").await;
    assert_eq!(types(&messages), ["node.created", "node.updated", "node.deleted"]);
    assert_eq!(messages[1].text(), "acme: node db described as \"＜!channel＞ ＠all\" (by admin)");
    assert_eq!(messages[1].body["data"]["details"]["description"], "<!channel> @all");
    assert_eq!(messages[2].text(), "acme: node db deleted from prod (by admin)");
    let data = &messages[2].body["data"];
    let names = [&data["tenant"], &data["node"]["name"], &data["resources"][1]["name"]];
    assert_eq!(names, ["acme", "db", "prod"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_receiver_and_a_restart_lose_only_the_refused_message() {
    let (dir, [receiver], sinks) = receivers(["type=tenant.created"]).await;
    let controller = started(Controller::with(with_sinks(&sinks)).await).await;
    receiver.respond_with(Some(307));
    add_tenant(&controller, "first").await;
    let redirected = receiver.until_request(|it| it.status == 307).await;
    let sink = &controller.running.app().copies.sinks[0];
    until_true("the failure is shown", || sink.problem().is_some_and(|it| it.contains("307")))
        .await;
    add_tenant(&controller, "second").await;

    // The controller restarts with a secret that the receiver does not have.
    let secret_file = dir.path().join("0/secret");
    let (known, unknown) =
        (std::fs::read_to_string(&secret_file).unwrap(), format!("whsec_{}", "A".repeat(32)));
    std::fs::write(&secret_file, &unknown).unwrap();
    let controller = controller.restart_with(with_sinks(&sinks)).await;
    receiver.until_request(|it| it.status == 401).await;
    receiver.respond_with(Some(204));
    std::fs::write(&secret_file, format!("{unknown}\n{known}")).unwrap();
    assert_eq!(receiver.until_accepted("second").await[0].id, redirected.id);

    receiver.respond_with(Some(422));
    add_tenant(&controller, "refused").await;
    receiver.until_request(|it| it.status == 422).await;
    receiver.respond_with(Some(204));
    add_tenant(&controller, "third").await;
    let accepted = receiver.until_accepted("third").await;
    let tenants = Vec::from_iter(accepted.iter().map(|it| &it.body["data"]["tenant"]));
    assert_eq!(tenants, ["first", "second", "third"]);

    let (stats, metrics) = (controller.admin().await.get("/log/stats").await, controller.metrics());
    assert!(stats.text.contains("skipped 1 refused message; "), "{}", stats.text);
    assert!(metrics.contains("outcome=\"refused\"} 1\n"), "{metrics}");
    assert!(!stats.text.contains(WEBHOOK_PATH) && !metrics.contains(WEBHOOK_PATH));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_awaits_approval_has_a_type_of_its_own() {
    let (_dir, [nodes, pending], sinks) =
        receivers(["type=node.*", "type=node.pending_approval"]).await;
    let controller = started(Controller::with(with_sinks(&sinks)).await).await;
    let admin = controller.admin().await;
    admin.acme().await;
    add_node(&admin, "web", &[]).await;
    admin.patch("/tenants/acme/cvlans/prod", json!({"approval": "all"})).await.expect(200);
    Agent::register(&controller, "guest", &admin.token(1).await).await;
    admin.delete("/tenants/acme/nodes/guest").await.expect(204);

    let events = nodes.until_accepted("deleted").await;
    assert_eq!(types(&events), ["node.created", "node.created", "node.deleted"]);
    let requests = pending.until_accepted("awaiting approval").await;
    assert_eq!(types(&requests), ["node.pending_approval"]);
    assert_eq!(requests[0].body["data"]["node"], events[1].body["data"]["node"]);
    assert_ne!(requests[0].id, events[1].id);
}

struct Agent(Machine, RegisterResponse);

impl Agent {
    async fn register(controller: &Controller, name: &str, token: &str) -> Self {
        let machine = Machine::new(name);
        let given = machine.register(controller, token).await;
        Self(machine, given)
    }

    async fn connect(&self, controller: &Controller) -> Sync {
        let mut stream = self.0.sync(controller, &self.1.certificate).await.unwrap();
        stream.hello_with_features("", &[HEALTH]).await;
        stream.map().await;
        until_true("the machine is online", || controller.online(&self.1.node_id)).await;
        stream
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_is_reported_across_a_restart_unless_it_is_ephemeral() {
    let (_dir, [receiver], sinks) =
        receivers(["offline-after=1&type=node.offline,node.online,node.faulty,node.recovered"])
            .await;
    let controller = started(Controller::with(with_sinks(&sinks)).await).await;
    let admin = controller.admin().await;
    admin.acme().await;
    let ephemeral = json!({"cvlan": "prod", "expiresInSeconds": "3600", "ephemeral": true});
    let ephemeral = admin.post("/tenants/acme/tokens", ephemeral).await.expect(201).json();
    let job = Agent::register(&controller, "job", ephemeral["secret"].as_str().unwrap()).await;
    let web = Agent::register(&controller, "web", &admin.token(1).await).await;
    drop(job.connect(&controller).await);
    drop(web.connect(&controller).await);
    receiver.until_accepted("acme: node web in prod is offline").await;

    let controller = controller.restart_with(with_sinks(&sinks)).await;
    let mut stream = web.connect(&controller).await;
    for (faults, text) in
        [(vec![new_fault(TUNNEL_DOWN, "no TUN")], "no traffic: no TUN"), (Vec::new(), "recovered")]
    {
        let health = Some(Health { faults, ..Health::default() });
        let checkpoint = web.1.checkpoint.clone();
        stream
            .send(Frame::Heartbeat(Heartbeat { checkpoint, health, ..Heartbeat::default() }))
            .await;
        receiver.until_accepted(text).await;
    }
    let messages = receiver.until_accepted("online").await;
    assert_eq!(types(&messages), ["node.offline", "node.online", "node.faulty", "node.recovered"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn time_without_a_controller_does_not_count_as_offline() {
    let (_dir, [receiver], sinks) = receivers(["type=node.offline,tenant.created"]).await;
    let controller = started(Controller::with(with_sinks(&sinks)).await).await;
    let admin = controller.admin().await;
    admin.acme().await;
    let web = Agent::register(&controller, "web", &admin.token(1).await).await;
    drop(web.connect(&controller).await);
    until_true("the machine is offline", || !controller.online(&web.1.node_id)).await;

    let controller = controller.restart_later(200_000).await;
    let controller = controller.restart_with(with_sinks(&sinks)).await;
    add_tenant(&controller, "later").await;
    assert_eq!(types(&receiver.until_accepted("later").await), ["tenant.created"; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn more_than_twenty_machines_make_one_message() {
    let (_dir, [all, twenty], sinks) = receivers([
        "offline-after=1&type=node.offline",
        "offline-after=1&type=node.offline&tag=rack",
    ])
    .await;
    let controller = started(Controller::with(with_sinks(&sinks)).await).await;
    let (admin, app) = (controller.admin().await, controller.running.app());
    admin.acme().await;
    let mut transitions = Vec::new();
    for number in 0..=20 {
        let tags: &[&str] = if number < 20 { &["rack"] } else { &[] };
        let node = add_node(&admin, &format!("n{number}"), tags).await;
        transitions.extend([true, false].map(|online| Transition { node, session: 1, online }));
    }
    let tenant = app.log.head().state.slugs["acme"];
    let report = PresenceCommand::Report { tenant, member: app.member, transitions };
    app.command(Meta::default(), Command::Presence(report)).await.unwrap();

    let messages = all.until_accepted("21 nodes are offline: n").await;
    assert_eq!((messages.len(), &messages[0].body["data"]["count"]), (1, &json!(21)));
    assert!(messages[0].text().ends_with(" and 11 more"));
    for number in 0..20 {
        twenty.until_accepted(&format!("node n{number} in prod is offline")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn trimmed_events_are_counted_and_later_ones_are_sent() {
    let (_dir, [receiver], sinks) = receivers(["type=tenant.created"]).await;
    let with = |data: &Path| Options { sinks: sinks.clone(), ..trimming(data, None) };
    let controller = started(Controller::with(with).await).await;
    receiver.respond_with(Some(503));
    controller.admin().await.acme().await;
    receiver.until_request(|it| it.status == 503).await;
    let sink = controller.running.app().copies.sinks[0].clone();
    receiver.respond_with(None);
    let read = controller.seq();
    write_until_trimmed(&filled(&controller).await, read + 1).await;
    receiver.respond_with(Some(204));
    until_true("the loss is counted", || sink.skipped() > 0).await;
    let controller = controller.restart_with(with_sinks(&sinks)).await;
    add_tenant(&controller, "later").await;
    assert_eq!(receiver.until_accepted("later").await[0].body["data"]["tenant"], "acme");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_receiver_in_the_manual_accepts_only_signed_messages() {
    let manual = include_str!("../../../../docs/reference/webhooks.md");
    let (dir, [port]) = (tempfile::tempdir().unwrap(), free_ports());
    let block = |start: &str| {
        let found = manual.split("```").find(|block| block.starts_with(start)).unwrap();
        let code = found.split_once('\n').unwrap().1.replace("9000", &port.to_string());
        code.replace("/etc/cvlan", dir.path().to_str().unwrap())
    };
    let programs = program("cvlan-api").unwrap().parent().unwrap().to_owned();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    let run = |start: &str| {
        let mut shell = std::process::Command::new("sh");
        shell.args(["-ec", &block(start)]).env("PATH", &path).output().unwrap()
    };
    assert!(run("sh\numask").status.success());
    let mut python = std::process::Command::new("python3");
    python.args(["-c", &block("python")]).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut receiver = Process::start(&mut python).unwrap();
    let address = ("127.0.0.1", port);
    until_true("the receiver listens", || std::net::TcpStream::connect(address).is_ok()).await;

    let output = run("sh\ncvlan-api test-webhooks");
    assert!(output.status.success(), "{output:?}");
    let printed = BufReader::new(receiver.0.stdout.take().unwrap()).lines().next();
    assert_eq!(printed.unwrap().unwrap(), "webhook.test This is a test message from CVLAN.");

    assert!(run("sh\numask").status.success());
    let output = run("sh\ncvlan-api test-webhooks");
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && error.contains("401"), "{output:?}");
}
