//! Registration with a real client: tokens, logins, approval, expiry, logout and revocations.

use crate::join::{API_ORIGIN, PASSWORD, Provider, Session, curl, net_with_curl};
use crate::{Controller, Running, add_default_route, wire};
use cvlan_testkit::{Netns, Tailscale, TailscaleRelease, until_blocking};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::UNIX_EPOCH;

/// Runs a test with a controller, its token, and a client that is logged out.
fn with_client(name: &str, test: impl FnOnce(Controller<'_>, &str, Tailscale<'_>)) {
    let Some((net, release)) = net_with_curl().zip(TailscaleRelease::newest()) else { return };
    let host = Netns::new(name).unwrap();
    wire(&net, &host, "192.0.2.50/24");
    add_default_route(&host);
    let dir = tempfile::tempdir().unwrap();

    let (controller, token) = Controller::with_apps(&net, dir.path());
    controller.ctl("-t acme cvlan update office --self-service on");
    let app = controller.start_app(&release, &host);
    test(controller, &token, app);
}

fn laptop(controller: &Controller<'_>) -> Value {
    serde_json::from_str(&controller.ctl("-t acme node get laptop -o json")).unwrap()
}

/// Asserts that the node has kept its id and address, and has the client's new key.
#[track_caller]
fn assert_resumed(controller: &Controller<'_>, app: &Tailscale<'_>, before: &Value) {
    app.wait_for_state("Running");
    let after = laptop(controller);
    assert_eq!(after["id"], before["id"]);
    assert_eq!(after["status"], "active");
    assert_eq!(before["ipv4"], app.address());
    assert_ne!(after["wgPublicKey"], before["wgPublicKey"]);
}

/// A `tailscale up` that waits for its user.
struct Login {
    process: Running,
    /// The API's path for its ticket.
    path: String,
}

impl Login {
    fn start(controller: &Controller<'_>, app: &Tailscale<'_>) -> Self {
        Self::start_with(controller, app, "")
    }

    fn start_with(controller: &Controller<'_>, app: &Tailscale<'_>, flags: &str) -> Self {
        let server = controller.login_server();
        let mut up = app.command(&format!(
            "up --login-server {server}/acme/office --hostname laptop --force-reauth --timeout 60s {flags}"
        ));
        let mut process = Running(up.stderr(Stdio::piped()).spawn().unwrap());

        let mut lines =
            BufReader::new(process.0.stderr.as_mut().unwrap()).lines().map(Result::unwrap);
        let url =
            lines.find(|line| line.contains("/#/app?")).expect("the client shows a login URL");
        let (_, ticket) = url.split_once("tenant=acme&cvlan=office&ticket=").unwrap();
        Self { process, path: format!("me/app-logins/{ticket}") }
    }

    fn confirm(mut self, user: &Session<'_>) {
        user.send("POST", &self.path, &json!({}));
        assert!(self.process.0.wait().unwrap().success());
    }
}

#[test]
fn a_token_resumes_its_node_unless_that_is_revoked_in_soak() {
    with_client("app-token", |controller, token, mut app| {
        let server = controller.login_server();
        let assert_refused = |app: &mut Tailscale<'_>, token: &str, cause: &str| {
            let error = app.refusal(&server, token, "laptop");
            assert!(error.contains(cause), "{error}");
        };
        assert_refused(&mut app, "cvj_cut", "copy the whole token");

        let create = "-t acme token create --cvlan office --expires 1h --ephemeral -o name";
        app.up(&server, &controller.ctl(create), "laptop").unwrap();
        app.run("logout");
        controller.wait_for_nodes(0);

        app.up(&server, token, "laptop").unwrap();
        let first = laptop(&controller);
        app.restart();
        app.wait_for_state("Running");
        assert_eq!(laptop(&controller)["revision"], first["revision"]);

        controller.ctl("-t acme cvlan update office --apps off");
        assert_eq!(controller.ctl("-t acme node list --status apps_off -o name"), "laptop");
        app.wait_for_state("NeedsMachineAuth");
        controller.ctl("-t acme cvlan update office --apps on");
        app.wait_for_state("Running");

        controller.ctl("-t acme node disable laptop");
        app.run("logout");
        assert_refused(&mut app, token, "an administrator disabled this machine");
        controller.ctl("-t acme node enable laptop");
        app.up(&server, token, "laptop").unwrap();
        assert_resumed(&controller, &app, &first);

        controller.ctl("-t acme node delete laptop --lost --yes");
        app.run("logout");
        assert_refused(&mut app, token, "was reported lost");
    });
}

#[test]
fn a_login_outlasts_a_restart_of_the_controller_and_follows_its_user_in_soak() {
    with_client("app-user", |mut controller, _, app| {
        let admin = Session::admin(&controller);
        let [ann, bob] = ["ann", "bob"].map(|name| {
            admin.send(
                "POST",
                "tenants/acme/users",
                &json!({"name": name, "role": "basic", "password": PASSWORD}),
            );
            Session::login(controller.net, "acme", name, PASSWORD)
        });
        controller.ctl("-t acme cvlan update office --approval users");

        let login = Login::start(&controller, &app);
        controller.process = None;
        controller.start();
        controller.wait_for_nodes(0);
        let first = ann.send("POST", &login.path, &json!({}));
        app.wait_for_state("NeedsMachineAuth");
        controller.ctl("-t acme node approve laptop");
        app.wait_for_state("Running");
        controller.ctl("-t acme cvlan update office --approval off");

        Login::start(&controller, &app).confirm(&ann);
        assert_resumed(&controller, &app, &first);
        assert!(
            ann.try_send("POST", &login.path, &json!({}))
                .unwrap_err()
                .contains("app_login_not_found")
        );

        app.run("logout");
        let logged_out = laptop(&controller);
        assert_eq!(logged_out["status"], "expired");
        Login::start(&controller, &app).confirm(&ann);
        assert_resumed(&controller, &app, &logged_out);

        admin.send("PATCH", "tenants/acme/users/ann", &json!({"disabled": true}));
        app.wait_for_state("NeedsMachineAuth");
        Login::start(&controller, &app).confirm(&bob);
        controller.wait_for_nodes(2);
        assert_eq!(laptop(&controller)["loggedOut"], true);
    });
}

#[test]
fn advertised_tags_follow_their_owners_in_soak() {
    with_client("app-tags", |controller, _, app| {
        controller.add_owner("ann", &[]);
        let ann = Session::login(controller.net, "acme", "ann", PASSWORD);
        let owners = json!({"items": [{"name": "web", "owners": ["user:ann"]}]});
        Session::admin(&controller).send(
            "PUT",
            "tenants/acme/policy",
            &json!({"tagOwners": owners}),
        );

        Login::start_with(&controller, &app, "--reset --advertise-tags tag:db").confirm(&ann);
        let untagged = laptop(&controller);
        assert_eq!(untagged["tags"], json!([]));
        crate::wait_for("the client warns", || {
            app.run("status --json").contains("advertises tag:db")
        });

        Login::start_with(&controller, &app, "--reset --advertise-tags tag:web").confirm(&ann);
        assert_resumed(&controller, &app, &untagged);
        assert_eq!(laptop(&controller)["tags"], json!(["web"]));
    });
}

#[test]
fn a_key_expires_with_the_providers_session_and_a_renewal_resumes_it_in_soak() {
    with_client("app-sso", |controller, _, app| {
        let admin = Session::admin(&controller);
        let provider = Provider::start(controller.net);
        provider.control("setAccount", &json!(["ann-id", {"preferred_username": "ann"}]));
        let settings = json!({
            "name": "corp", "issuer": provider.issuer, "clientId": "cvlan", "clientSecret": "secret:of+the%test/client",
            "webUrl": API_ORIGIN, "allowsPrivateAddresses": true, "lifetimeDays": 1,
        });
        admin.send("POST", "tenants/acme/providers", &settings);
        let login = Login::start(&controller, &app);

        // Sessions end at 4 a.m. In this time zone, that is 20 to 80 seconds away.
        let now_s = || UNIX_EPOCH.elapsed().unwrap().as_secs() as i64;
        let expiry_s = (now_s() + 80) / 60 * 60;
        let utc_offset = (4 * 60 - expiry_s / 60 + 720).rem_euclid(1_440) - 720;
        login.confirm(&Session::sso_login(controller.net, utc_offset).unwrap());
        let before = laptop(&controller);

        // One wait could time out before the expiry.
        crate::wait_for("the expiry is near", || now_s() + 30 >= expiry_s);
        app.wait_for_state("NeedsLogin");
        until_blocking("the leader records the expiry", || {
            let node = laptop(&controller);
            if node["status"] == "expired" { Ok(()) } else { Err(node.to_string()) }
        });

        admin.send("PATCH", "tenants/acme/providers/corp", &json!({"lifetimeDays": 30}));
        Session::sso_login(controller.net, 0).unwrap().send(
            "POST",
            "me/nodes/laptop/renew",
            &json!({}),
        );
        app.wait_for_state("Running");
        assert_eq!(laptop(&controller)["wgPublicKey"], before["wgPublicKey"]);
    });
}

#[test]
fn a_new_cluster_key_brings_a_new_noise_key_and_a_running_app_stays_in_soak() {
    with_client("app-rekey", |mut controller, token, mut app| {
        let url = format!("{}/key?v=142", controller.login_server());
        let before = curl(controller.net, &[&url]).unwrap();
        app.up(&controller.login_server(), token, "laptop").unwrap();

        controller.ctl("cluster key replace --yes");
        crate::wait_for("a new key is published", || {
            curl(controller.net, &[&url]).unwrap() != before
        });
        controller.process = None;
        controller.start();
        controller.login();
        controller.ctl("-t acme node disable laptop");
        app.wait_for_state("NeedsMachineAuth");

        controller.ctl("-t acme node enable laptop");
        app.restart();
        app.wait_for_state("Running");
    });
}
