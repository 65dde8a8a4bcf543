//! Apps behind nginx and HAProxy, with the blocks that `docs/reverse-proxy.md` prints.

use super::failover::start_cluster;
use crate::join::{Session, curl, net_with_curl};
use crate::namespaces::{Netns, ip, wait_for};
use crate::{Controller, Running, wire};
use cvlan_testkit::namespaces::tool;
use cvlan_testkit::{Tailscale, TailscaleRelease, skip, until_blocking};
use serde_json::json;
use std::process::Command;
use std::time::Instant;

/// The manual's addresses, in the tests' network.
const HOSTS: [&str; 3] = ["192.0.2.10", "192.0.2.11", "192.0.2.12"];
const PROXY: &str = "192.0.2.5";

/// The first code block of a section.
fn manual_block(section: &str) -> String {
    let manual = std::fs::read_to_string("../../docs/reverse-proxy.md").unwrap();
    let (_, section) = manual.split_once(&format!("\n## {section}\n")).unwrap();
    section.split("```").nth(1).unwrap().replace("10.0.0.", "192.0.2.")
}

fn set_up(program: &str) -> Option<(Netns, TailscaleRelease)> {
    if !tool(program, &["-v"]) {
        skip(&format!("it needs {program}"));
        return None;
    }
    net_with_curl().zip(TailscaleRelease::newest())
}

fn host(net: &Netns, name: &str, address: &str) -> Netns {
    let netns = Netns::new(name).unwrap();
    wire(net, &netns, &format!("{address}/24"));
    netns
}

fn signal(controller: &Controller<'_>, signal: &str) {
    let id = controller.process.as_ref().unwrap().0.id().to_string();
    assert!(Command::new("kill").args([signal, &id]).status().unwrap().success());
}

fn has_streams(net: &Netns, member: usize, count: usize) -> bool {
    let metrics = curl(net, &[&format!("http://{}:9443/metrics", HOSTS[member])]);
    metrics.is_ok_and(|text| text.lines().any(|line| line == format!("cvlan_app_streams {count}")))
}

/// The index of the controller that has an app's map stream.
fn serving_member(net: &Netns, except: Option<usize>) -> usize {
    let serves = |index: &usize| has_streams(net, *index, 1);
    until_blocking("a controller serves the app", || {
        (0..3).filter(|index| Some(*index) != except).find(serves).ok_or_else(String::new)
    })
}

#[test]
fn behind_haproxy_an_app_leaves_a_frozen_or_silent_controller_in_soak() {
    let Some((net, release)) = set_up("haproxy") else { return };
    let hosts = [0, 1, 2].map(|n| host(&net, &format!("m{n}"), HOSTS[n]));
    let dirs = HOSTS.map(|_| tempfile::tempdir().unwrap());
    let mut members = [0, 1, 2].map(|n| Controller {
        net: &hosts[n],
        dir: dirs[n].path(),
        host: HOSTS[n],
        port: 8444,
        process: None,
    });
    let api = format!("https://127.0.0.1:8443,https://{PROXY}:8443");
    start_cluster(
        &mut members,
        &["--metrics-listen", "0.0.0.0:9443", "--trusted-proxies", PROXY, "--advertise-api", &api],
    );
    let token = members[0].create_app_tenant("acme");

    let proxy = host(&net, "proxy", PROXY);
    let config = dirs[0].path().join("haproxy.cfg");
    std::fs::write(&config, manual_block("HAProxy")).unwrap();
    let _haproxy =
        Running(proxy.command("haproxy").args(["-db", "-f"]).arg(&config).spawn().unwrap());
    let [laptop, direct] = [("laptop", "192.0.2.50"), ("direct", "192.0.2.51")]
        .map(|(name, address)| host(&net, name, address));
    // Without a default route, the client reconnects at each change of its own routes.
    ip(&format!("-n {} route add default via {PROXY}", laptop.0));
    let laptop = members[0].start_app(&release, &laptop);
    laptop.up(&format!("https://{PROXY}:8444"), &token, "laptop").unwrap();

    // The founder's session works at the loopback listener of every member.
    let beside =
        |failed: usize| Controller { net: &hosts[(failed + 1) % 3], process: None, ..members[0] };
    let await_change = |cause: &str, failed: usize| {
        let started = Instant::now();
        until_blocking("a write", || {
            beside(failed).try_ctl(&format!("-t acme node update laptop --add-tag {cause}"))
        });
        wait_for("the app has the change", || {
            laptop.status()["Self"]["Tags"].to_string().contains(cause)
        });
        eprintln!("{cause} controller: the app has a change after {:?}", started.elapsed());
    };

    let frozen = serving_member(&net, None);
    for other in HOSTS.iter().filter(|host| **host != HOSTS[frozen]) {
        ip(&format!("-n {} route add unreachable {other}", direct.0));
    }
    let direct = members[0].start_app(&release, &direct);
    direct.up(&members[frozen].login_server(), &token, "direct").unwrap();
    wait_for("the app is online", || {
        beside(frozen).ctl("-t acme node get direct -o json").contains("\"online\": true")
    });
    wait_for("one controller serves both apps", || has_streams(&net, frozen, 2));
    signal(&members[frozen], "-STOP");
    await_change("frozen", frozen);

    let deny = json!({"addRules": [{"name": "closed", "deny": ["tcp/1"], "from": ["any"], "to": ["any"]}]});
    let admin = Session::admin(&beside(frozen));
    wait_for("the log has the app's new session", || {
        let found = admin.send(
            "POST",
            "tenants/acme/nodes:consequences",
            &json!({"nodes": ["direct"], "disable": true}),
        );
        !found.to_string().contains("keeps_map")
    });
    let warnings = admin.send("PATCH", "tenants/acme/policy", &deny)["warnings"].to_string();
    assert!(warnings.contains("does not reach the app direct yet"), "{warnings}");
    drop(direct);
    signal(&members[frozen], "-CONT");
    wait_for("the controller has caught up", || {
        curl(&net, &[&format!("http://{}:9443/readyz", HOSTS[frozen])]).is_ok()
    });

    let silent = serving_member(&net, Some(frozen));
    ip(&format!("-n {} link set to{} nomaster", net.0, 10 + silent));
    await_change("silent", silent);
}

#[test]
fn an_app_logs_in_through_nginx_in_soak() {
    let Some((net, release)) = set_up("nginx") else { return };
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str| dir.path().join(name);
    let mut controller =
        Controller { net: &net, dir: dir.path(), host: "192.0.2.1", port: 8444, process: None };
    controller.start_with(&["--advertise-api", "https://127.0.0.1:8443,https://ctl.example.net"]);
    controller.login();
    let token = controller.create_app_tenant("acme");

    let web = rcgen::generate_simple_self_signed(["ctl.example.net".to_owned()]).unwrap();
    std::fs::write(file("web.crt"), web.cert.pem()).unwrap();
    std::fs::write(file("web.key"), web.signing_key.serialize_pem()).unwrap();
    let block = manual_block("nginx")
        .replace(HOSTS[0], "127.0.0.1")
        .replace("/etc/nginx/cvlan-ca.pem", "data/ca.pem");
    let start_nginx = |block: &str| {
        let main = "daemon off; master_process off; pid nginx.pid; events {}";
        let http = "access_log off; ssl_certificate web.crt; ssl_certificate_key web.key;";
        std::fs::write(file("nginx.conf"), format!("{main} http {{ {http} {block} }}")).unwrap();
        let mut nginx = net.command("nginx");
        Running(
            nginx
                .args(["-e", "stderr", "-c"])
                .arg(file("nginx.conf"))
                .arg("-p")
                .arg(dir.path())
                .spawn()
                .unwrap(),
        )
    };

    let laptop = host(&net, "laptop", "192.0.2.50");
    let mut app = Tailscale::start(&release, &laptop, &file("web.crt"));
    std::fs::write(app.file("etc/hosts"), "192.0.2.1 ctl.example.net\n").unwrap();
    app.restart();

    let nginx = start_nginx(&block.replace("$http_upgrade", "\"\""));
    let waiting =
        Running(app.command("login --login-server https://ctl.example.net").spawn().unwrap());
    wait_for("a refusal names the proxy", || {
        controller.ctl("-t acme node refusals -o json").contains("upgrade_required")
    });
    drop((waiting, nginx));

    let _nginx = start_nginx(&block);
    app.restart();
    app.up("https://ctl.example.net", &token, "laptop").unwrap();
    wait_for("the app has a relay", || app.log().contains("derp-1 connected"));
}
