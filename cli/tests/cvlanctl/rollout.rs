//! A rollout in a cluster of three controllers, with simulated agents.

use crate::common::{Shell, binary};
use cvlan_core::fault::upgrade_failed;
use cvlan_core::sync::SUPPORTED_FEATURES;
use cvlan_proto::v1::{self, sync_frame::Frame};
use cvlan_testkit::{
    AgentListener, Machine, Member, Process, Sync, announced, free_ports, start, until_blocking,
};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A controller that runs from a prefix with packages of version 2.
struct Packaged {
    data: PathBuf,
    ports: [u16; 4],
    lines: Vec<String>,
    _process: Process,
}

impl Packaged {
    fn install(prefix: &Path) {
        let (bin, packages) = (prefix.join("bin"), prefix.join("share/cvlan/install"));
        fs::create_dir_all(&bin).unwrap();
        fs::create_dir_all(&packages).unwrap();
        fs::write(packages.join("version"), "2\n").unwrap();
        // The controller resolves a symbolic link to itself.
        fs::hard_link(binary(), bin.join("cvlan-api")).unwrap();
    }

    fn start(prefix: &Path, data: PathBuf, token: Option<&str>) -> Self {
        let ports = free_ports();
        let template = Member::command(&data, ports, token);
        let mut command = Command::new(prefix.join("bin/cvlan-api"));
        let variables = template.get_envs().filter_map(|(name, value)| Some((name, value?)));
        command.args(template.get_args()).env_clear().envs(variables);
        let (_process, lines) = start(&mut command).unwrap();
        Self { data, ports, lines, _process }
    }
}

impl AgentListener for Packaged {
    fn node_address(&self) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], self.ports[1]))
    }

    fn ca_pem(&self) -> String {
        fs::read_to_string(self.data.join("ca.pem")).unwrap()
    }
}

fn until_json(shell: &Shell, command: &str, holds: impl Fn(&Value) -> bool) -> Value {
    until_blocking(command, || {
        let output = shell.run(&format!("{command} -o json"));
        let found = serde_json::from_str(&output.out).unwrap_or_default();
        if holds(&found) { Ok(found) } else { Err(format!("{output:?}")) }
    })
}

async fn report_failure(agent: &mut Sync) {
    let faults = vec![upgrade_failed("the upgrade to 2 failed: rolled back")];
    let health = Some(v1::Health { faults, ..Default::default() });
    agent.send(Frame::Heartbeat(v1::Heartbeat { health, ..Default::default() })).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rollout_survives_cvlanctl_and_its_leader_and_stops_after_failures_in_soak() {
    let prefix = tempfile::tempdir_in(binary().parent().unwrap()).unwrap();
    let data = tempfile::tempdir().unwrap();
    Packaged::install(prefix.path());
    let start = |name: &str, token: Option<&str>| {
        Packaged::start(prefix.path(), data.path().join(name), token)
    };
    let (founder, shell) = (start("founder", None), Shell::new());
    let [pin, password] =
        ["--ca-pin ", "superadmin     admin"].map(|mark| announced(&founder.lines, mark).unwrap());
    let url = format!("https://127.0.0.1:{}", founder.ports[0]);
    shell.with_stdin(&["login", &url, "--ca-pin", &pin, "--password-stdin"], &password).ok();
    let _others = ["m2", "m3"].map(|name| {
        start(name, Some(shell.run(&format!("cluster add {name} -o name")).ok().out.trim()))
    });
    shell.run("tenant create acme").ok();
    shell.run("cvlan create office").ok();
    let token = shell.run("token create --expires 1h --max-uses 4 -o json").json();
    let mut agents = Vec::new();
    for name in ["a", "b", "c", "d"] {
        let machine = Machine::new(name);
        let given = machine.register(&founder, token["secret"].as_str().unwrap()).await;
        let mut agent = machine.sync(&founder, &given.certificate).await.unwrap();
        agent.hello_with_features("", &SUPPORTED_FEATURES).await;
        agents.push(agent);
        until_json(&shell, &format!("node get {name}"), |node| node["online"] == true);
    }
    let members = |list: &Value| list["items"].as_array().cloned().unwrap_or_default();
    let leader = |list: &Value| members(list).into_iter().find(|m| m["role"] == "leader");
    let before = until_json(&shell, "cluster status", |list| {
        leader(list).is_some() && members(list).iter().all(|member| member["voter"] == true)
    });
    let until_updating = |index: usize| {
        until_json(&shell, "rollout show", |rollout| rollout["nodes"][index]["state"] == "updating")
    };

    let upgrade = ["node", "upgrade", "a", "b", "c", "d", "--max-failures", "2"];
    let cvlanctl = Process::start(&mut shell.command(&upgrade)).unwrap();
    until_updating(0);
    cvlanctl.signal(Signal::KILL).unwrap();
    drop(cvlanctl);
    report_failure(&mut agents[0]).await;
    until_updating(1);
    let overlap = shell.run("node upgrade d --no-wait");
    overlap.fails(1, "(rollout_running)");

    shell.run("cluster transfer").ok();
    let old_leader = leader(&before).unwrap()["name"].clone();
    until_json(&shell, "cluster status", |list| {
        leader(list).is_some_and(|m| m["name"] != old_leader)
    });
    report_failure(&mut agents[1]).await;
    until_updating(2);
    report_failure(&mut agents[2]).await;
    let rollout = until_json(&shell, "rollout show", |rollout| rollout["state"] == "failed");
    let counts = json!({"pending": 1, "updating": 0, "updated": 0, "failed": 3, "skipped": 0});
    assert_eq!(rollout["counts"], counts);
    let watched = shell.run("rollout watch");
    assert!(watched.exit == 1 && watched.err.contains("(upgrade_stopped)"), "{watched:?}");
    for (name, requests) in [("a", 1), ("b", 1), ("c", 1), ("d", 0)] {
        let history = shell.run(&format!("history node {name} -o json")).ok().out;
        assert_eq!(history.matches("\"upgradeTo\"").count(), requests, "{name}: {history}");
    }

    let next = shell.run("node upgrade a d --again --no-wait -o name").ok().out;
    assert!(shell.run("rollout list -o name").ok().out.starts_with(&next));
    assert!(shell.run("rollout show").ok().out.contains("REASON"));
    assert_eq!(shell.run("rollout cancel -o json").json()["state"], "cancelled");
    let watched = shell.run("rollout watch");
    assert!(watched.exit == 1 && watched.err.contains("(rollout_cancelled)"), "{watched:?}");
    assert!(watched.err.starts_with("a is skipped: the rollout was cancelled"), "{watched:?}");
}
