//! Users enrol their machines with `cvlancli join`. The test takes the part of the browser and the web UI.
//!
//! ```text
//!    laptop 192.0.2.50, ann ─┐
//!   desktop 192.0.2.60, ann ─┼── net, cvlan-api, OIDC provider
//!     other 192.0.2.70, bob ─┘
//! ```

use crate::namespaces::{Netns, Pings, tool};
use crate::{Controller, Machine, Running, net, wire};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use cvlan_client::ctrl::status::Status;
use cvlan_testkit::{PKCE_VERIFIER, skip, sso_start_url, until_blocking};
use reqwest::Url;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Command, Stdio};
use std::time::UNIX_EPOCH;

const WEB_URL: &str = "https://vpn.example";
pub(crate) const API_ORIGIN: &str = "https://127.0.0.1:8443";
pub(crate) const PASSWORD: &str = "correct-horse-battery";

pub(crate) fn curl(netns: &Netns, args: &[&str]) -> Result<String, String> {
    let mut curl = netns.command("curl");
    let output =
        curl.args(["-sk", "--fail-with-body", "--noproxy", "*"]).args(args).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    if output.status.success() { Ok(text) } else { Err(text) }
}

pub(crate) fn net_with_curl() -> Option<Netns> {
    if !tool("curl", &["--version"]) {
        skip("curl is missing");
        return None;
    }
    net()
}

/// A session of the admin API.
pub(crate) struct Session<'a>(&'a Netns, String);

impl<'a> Session<'a> {
    pub(crate) fn login(net: &'a Netns, tenant: &str, name: &str, password: &str) -> Self {
        let request = json!({"tenant": tenant, "name": name, "password": password});
        let response = Self(net, String::new()).send("POST", "auth/login", &request);
        Self(net, response["accessToken"].as_str().unwrap().to_owned())
    }

    pub(crate) fn admin(controller: &Controller<'a>) -> Self {
        let password = std::fs::read_to_string(controller.dir.join("password")).unwrap();
        Self::login(controller.net, "", "admin", &password)
    }

    /// Logs in as ann at the provider. An error has the response.
    pub(crate) fn sso_login(net: &'a Netns, utc_offset: i64) -> Result<Self, String> {
        let cookies = tempfile::NamedTempFile::new().unwrap();
        let cookies = cookies.path().to_str().unwrap();
        let visit = |url: &str| {
            let text = curl(net, &["-b", cookies, "-c", cookies, "-w", "\n%{redirect_url}", url])?;
            Ok::<_, String>(text.rsplit('\n').next().unwrap().to_owned())
        };
        let mut url = format!("{}&utcOffset={utc_offset}", sso_start_url(API_ORIGIN, "acme"));
        // The authorization endpoint, the login form, the authorization endpoint again, the callback, and the web UI.
        for _ in 0..5 {
            let account = if url.contains("/interaction/") { "?account=ann-id" } else { "" };
            url = visit(&format!("{url}{account}"))?;
        }
        let (_, grant) = url.split_once("/#/login?grant=").unwrap_or_else(|| panic!("{url}"));
        let request = json!({"grant": grant, "verifier": PKCE_VERIFIER});
        let response = Self(net, String::new()).send("POST", "auth/redeem", &request);
        Ok(Self(net, response["accessToken"].as_str().unwrap().to_owned()))
    }

    pub(crate) fn send(&self, method: &str, path: &str, body: &Value) -> Value {
        self.try_send(method, path, body).unwrap()
    }

    /// An error has the response.
    pub(crate) fn try_send(&self, method: &str, path: &str, body: &Value) -> Result<Value, String> {
        let (url, body) = (format!("{API_ORIGIN}/api/v1/{path}"), body.to_string());
        let mut args =
            vec!["-X", method, "-d", &body, "-H", "content-type: application/json", &url];
        if !self.1.is_empty() {
            args.extend(["--oauth2-bearer", &self.1]);
        }
        Ok(serde_json::from_str(&curl(self.0, &args)?).unwrap())
    }
}

/// ui/e2e/provider.mjs, on the loopback interface of the controller's namespace.
pub(crate) struct Provider<'a> {
    net: &'a Netns,
    pub(crate) issuer: String,
    _process: Running,
}

impl<'a> Provider<'a> {
    pub(crate) fn start(net: &'a Netns) -> Self {
        let mut node = net.command("node");
        node.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../../ui/e2e/provider.mjs"));
        let mut process =
            Running(node.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
        let lines = BufReader::new(process.0.stdout.as_mut().unwrap()).lines();
        let issuer = lines.map_while(Result::ok).find(|line| line.starts_with("http://"));
        let issuer = issuer.expect("the provider starts; run `npm ci` in ui/");
        Self { net, issuer, _process: process }
    }

    pub(crate) fn control(&self, method: &str, arguments: &Value) {
        let url = format!("{}/control/{method}", self.issuer);
        curl(self.net, &["-d", &arguments.to_string(), &url]).unwrap();
    }
}

fn cvlancli(machine: &Machine<'_>, args: &[&str]) -> Command {
    let mut command = machine.netns.command(env!("CARGO_BIN_EXE_cvlancli"));
    command.args(args).arg("--state-dir").arg(machine.dir.path().join("ctrl"));
    // As root and without sudo, it starts no browser.
    command.env("DISPLAY", ":0").env_remove("SSH_CONNECTION").env_remove("SUDO_UID");
    command.env("CVLAN_CVLAND_SOCKET", machine.dir.path().join("cvland.sock"));
    command
}

/// Runs `cvlancli join` to its successful end, and returns what it printed after the link.
fn join(machine: &Machine<'_>, args: &[&str], user: &Session<'_>) -> String {
    let mut command = cvlancli(machine, args);
    let command = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = Running(command.spawn().unwrap());
    let mut stderr = BufReader::new(child.0.stderr.take().unwrap());
    let printed: Vec<String> = (&mut stderr).lines().take(3).map(Result::unwrap).collect();
    let link = printed.last().unwrap().trim().strip_prefix(&format!("{WEB_URL}/#/join?"));
    let link = Url::parse(&format!("{WEB_URL}/?{}", link.unwrap_or_else(|| panic!("{printed:?}"))));
    let query: BTreeMap<String, String> = link.unwrap().query_pairs().into_owned().collect();
    assert_eq!(query["tenant"], "acme");
    let key = STANDARD.encode(URL_SAFE_NO_PAD.decode(&query["key"]).unwrap());
    let response = user.send("POST", "me/join", &json!({"wgPublicKey": key}));
    let code = URL_SAFE_NO_PAD.encode(response.to_string());
    assert_eq!(query.contains_key("port"), !args.contains(&"--no-browser"));
    match query.get("port") {
        None => writeln!(child.0.stdin.take().unwrap(), "{code}").unwrap(),
        Some(port) => {
            let callback = format!("http://127.0.0.1:{port}/?state={}&code={code}", query["state"]);
            curl(machine.netns, &[&callback]).unwrap();
        }
    }
    let mut rest = String::new();
    stderr.read_to_string(&mut rest).unwrap();
    assert!(child.0.wait().unwrap().success(), "{rest}");
    rest
}

/// Starts cvlan-ctrl after `cvlancli join`, as systemd would.
fn enrol<'a>(netns: &'a Netns, name: &str, flags: &[&str], user: &Session<'_>) -> Machine<'a> {
    let mut machine = Machine::data_plane(netns);
    join(&machine, &[&["join", "vpn.example", "--tenant", "acme"], flags].concat(), user);
    let token = std::fs::read_to_string(machine.dir.path().join("ctrl/token")).unwrap();
    machine.start_ctrl(name, token.trim(), &[]);
    machine
}

/// Waits until `cvlancli status` reports this status and these peers.
#[track_caller]
fn wait_for_status(machine: &Machine<'_>, wanted: &str, peers: &[&str]) -> Status {
    until_blocking(&format!("{wanted} with {peers:?}"), || {
        let output = cvlancli(machine, &["status", "-o", "json"]).output().unwrap();
        let status: Status = serde_json::from_slice(&output.stdout).map_err(|it| it.to_string())?;
        let names: Vec<&str> = status.peers.iter().map(|peer| peer.name.as_str()).collect();
        if !(status.connected && status.status == wanted && names == peers) {
            return Err(format!("{status:?}"));
        }
        assert_eq!(output.status.code(), Some(i32::from(wanted != "active")));
        Ok(status)
    })
}

fn is_on(machine: &Machine<'_>, setting: &str) -> bool {
    let settings = machine.cli(&["set"]);
    let value = settings.lines().find_map(|line| line.strip_prefix(setting));
    value.expect(&settings).trim().parse().unwrap()
}

#[test]
fn a_user_joins_reaches_only_own_machines_and_is_cut_off_while_disabled() {
    let Some(net) = net_with_curl() else { return };
    let hosts = ["laptop", "desktop", "other"].map(|name| Netns::new(name).unwrap());
    for (host, n) in hosts.iter().zip(5..) {
        wire(&net, host, &format!("192.0.2.{n}0/24"));
    }
    let dir = tempfile::tempdir().unwrap();
    let (controller, _) = Controller::new(&net, dir.path(), 8444);
    let admin = Session::admin(&controller);
    let [ann, bob] = ["ann", "bob"].map(|name| {
        let user = json!({"name": name, "role": "basic", "password": PASSWORD});
        admin.send("POST", "tenants/acme/users", &user);
        Session::login(&net, "acme", name, PASSWORD)
    });
    let rule = json!({"name": "own", "allow": ["all"], "from": ["any"], "to": ["same-user"]});
    admin.send("PUT", "tenants/acme/policy", &json!({"rules": [rule]}));
    admin.send("PATCH", "tenants/acme/cvlans/office", &json!({"selfService": true}));

    let laptop = enrol(&hosts[0], "laptop", &["--forward-trusted-only"], &ann);
    let other = enrol(&hosts[2], "other", &[], &bob);
    controller.wait_for_nodes(2);
    admin.send("PATCH", "tenants/acme/cvlans/office", &json!({"approval": "users"}));
    let desktop = enrol(&hosts[1], "desktop", &["--no-browser"], &ann);
    assert_eq!(
        wait_for_status(&desktop, "pending_approval", &[]).warnings[0].code,
        "pending_approval"
    );
    controller.ctl("-t acme node approve desktop");
    let status = wait_for_status(&laptop, "active", &["desktop"]);
    let link = format!("{WEB_URL}/#/renew?node={}&tenant=acme", status.node_id);
    assert_eq!(status.renewal_url, Some(link));
    let address = controller.address("desktop");
    hosts[0].wait_until_reachable(&address);
    wait_for_status(&other, "active", &[]);
    assert!(!hosts[2].pings(&address));

    assert!(is_on(&laptop, "offered-routes-only"));
    assert_eq!(laptop.cli(&["set", "--offered-routes-only=false"]), "");
    let renewed = join(&laptop, &["join"], &ann);
    assert!(!is_on(&laptop, "offered-routes-only"), "a renewal keeps root's choice");
    assert!(is_on(&laptop, "forward-trusted-only") && !is_on(&other, "forward-trusted-only"));
    assert!(renewed.contains("is renewed") && renewed.contains("is connected"), "{renewed}");

    admin.send("PATCH", "tenants/acme/users/ann", &json!({"disabled": true}));
    wait_for_status(&laptop, "owner_disabled", &[]);
    assert!(laptop.cli(&["ping", "desktop"]).contains("its status is owner_disabled"));
    until_blocking("the tunnel is closed", || match hosts[0].pings(&address) {
        true => Err("the desktop replies".to_owned()),
        false => Ok(()),
    });
    admin.send("PATCH", "tenants/acme/users/ann", &json!({"disabled": false}));
    hosts[0].wait_until_reachable(&address);

    admin.send("PATCH", "tenants/acme/nodes/desktop", &json!({"owner": "bob"}));
    hosts[2].wait_until_reachable(&address);
    wait_for_status(&laptop, "active", &[]);
}

#[test]
fn a_tunnel_outlasts_a_provider_outage_and_a_renewal_keeps_key_and_address_in_soak() {
    let Some(net) = net_with_curl() else { return };
    let hosts = ["sso-laptop", "sso-server"].map(|name| Netns::new(name).unwrap());
    for (host, n) in hosts.iter().zip(5..) {
        wire(&net, host, &format!("192.0.2.{n}0/24"));
    }
    let dir = tempfile::tempdir().unwrap();
    let (mut controller, token) = Controller::new(&net, dir.path(), 8444);
    let (admin, provider) = (Session::admin(&controller), Provider::start(&net));
    provider.control("setAccount", &json!(["ann-id", {"preferred_username": "ann"}]));
    let settings = json!({
        "name": "corp", "issuer": provider.issuer, "clientId": "cvlan", "clientSecret": "secret:of+the%test/client",
        "webUrl": API_ORIGIN, "allowsPrivateAddresses": true, "lifetimeDays": 1,
    });
    admin.send("POST", "tenants/acme/providers", &settings);
    admin.send("PATCH", "tenants/acme/cvlans/office", &json!({"selfService": true}));
    let server = Machine::start(&hosts[1], "server", &token);

    // The time zone in which it is 4 a.m. at that time.
    let now_s = || UNIX_EPOCH.elapsed().unwrap().as_secs() as i64;
    let expiry_s = (now_s() + 3_600) / 60 * 60;
    let utc_offset = (4 * 60 - expiry_s / 60 + 720).rem_euclid(1_440) - 720;
    let laptop = enrol(&hosts[0], "laptop", &[], &Session::sso_login(&net, utc_offset).unwrap());
    let before = wait_for_status(&laptop, "active", &["server"]);
    assert_eq!(before.key_expires_at.unwrap().seconds, expiry_s);
    assert!(before.warnings.iter().any(|it| it.code == "key_expiring"), "{before:?}");
    let (key, address) = (laptop.public_key(), controller.address("server"));
    hosts[0].wait_until_reachable(&address);
    laptop.wait_for_path("server", "direct");
    server.wait_for_path("laptop", "direct");

    let pings = Pings::start(&hosts[0], &address);
    provider.control("setDown", &json!([true]));
    controller.process = None;
    controller.start();
    until_blocking("a login says why it fails", || match Session::sso_login(&net, 0) {
        Err(response) if response.contains("issuer_unreachable") => Ok(()),
        other => Err(other.err().expect("the provider is down")),
    });
    wait_for_status(&laptop, "active", &["server"]);
    pings.assert_no_loss(10);

    provider.control("setDown", &json!([false]));
    admin.send("PATCH", "tenants/acme/providers/corp", &json!({"lifetimeDays": 30}));
    let ann = until_blocking("logins work again", || Session::sso_login(&net, 0));
    join(&laptop, &["join"], &ann);
    let after = wait_for_status(&laptop, "active", &["server"]);
    assert!(after.key_expires_at.unwrap().seconds > expiry_s + 28 * 86_400, "{after:?}");
    assert!(after.warnings.iter().all(|it| !it.code.starts_with("key_")), "{after:?}");
    assert_eq!((after.node_id, after.addresses), (before.node_id, before.addresses));
    let node = controller.ctl("-t acme node get laptop -o json");
    assert!(laptop.public_key() == key && node.contains(&STANDARD.encode(&key)), "{node}");
    controller.wait_for_nodes(2);
    pings.assert_no_loss(10);
}
