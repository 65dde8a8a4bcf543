//! An app with Tailscale SSH as the server, and OpenSSH as the client on an app and on a machine.

use crate::join::{PASSWORD, Session, net_with_curl};
use crate::namespaces::{Netns, tool, wait_for};
use crate::{Controller, Machine, Running, wire};
use cvlan_testkit::{Tailscale, TailscaleRelease, skip, until_blocking};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

const PASSWD: &str =
    "root:x:0:0::/:/bin/sh\ntoor:x:0:0::/:/bin/sh\ndeploy:x:1500:1500::/:/bin/sh\n";
const OPTIONS: &str = "-F none -o BatchMode=yes -o PubkeyAuthentication=no -o ConnectTimeout=20";

/// `wiki` is the server, and ann owns `laptop`.
struct Office<'a> {
    controller: Controller<'a>,
    wiki: Tailscale<'a>,
    laptop: Tailscale<'a>,
    ci: Machine<'a>,
}

fn with_office(test: impl FnOnce(&mut Office<'_>)) {
    let Some((net, release)) = net_with_curl().zip(TailscaleRelease::full()) else { return };
    if !tool("ssh", &["-V"]) {
        return skip("SSH to an app needs openssh-client");
    }
    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::with_apps(&net, dir.path());
    let hosts = ["wiki", "laptop", "ci"].map(|name| Netns::new(name).unwrap());
    (11..).zip(&hosts).for_each(|(n, host)| wire(&net, host, &format!("192.0.2.{n}/24")));
    let wiki = controller.join_app(&release, &hosts[0], "wiki", &token);
    let laptop = controller.join_app(&release, &hosts[1], "laptop", &token);
    let ci = Machine::start(&hosts[2], "ci", &token);
    controller.wait_for_nodes(3);
    controller.add_owner("ann", &["laptop"]);

    std::fs::write(wiki.file("etc/passwd"), PASSWD).unwrap();
    std::fs::write(wiki.file("etc/group"), "root:x:0:\ndeploy:x:1500:\n").unwrap();
    wiki.run("set --ssh");
    hosts[1..].iter().for_each(|host| host.wait_until_reachable(&wiki.address()));
    test(&mut Office { controller, wiki, laptop, ci });
}

/// Returns the standard output, or else the standard error.
fn output_of(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

/// An open session.
struct Shell(Running);

impl Shell {
    /// The process that tailscaled has started for the session. It kills no other.
    fn pid(&mut self) -> u32 {
        writeln!(self.0.0.stdin.as_mut().unwrap(), "echo $PPID").unwrap();
        let line = BufReader::new(self.0.0.stdout.as_mut().unwrap()).lines().next();
        line.expect("the session is open").unwrap().parse().unwrap()
    }

    /// It watches the process on the server, because a revoked client receives no more packets.
    fn assert_ended_by(mut self, revoke: impl FnOnce()) {
        let process = format!("/proc/{}/cwd", self.pid());
        assert!(Path::new(&process).exists());
        revoke();
        wait_for("the session has ended", || !Path::new(&process).exists());
    }
}

impl Office<'_> {
    fn patch(&self, path: &str, change: Value) {
        Session::admin(&self.controller).send("PATCH", &format!("tenants/acme/{path}"), &change);
    }

    fn ssh(&self, from: &Netns, account: &str) -> Command {
        let mut command = from.command("ssh");
        command.args(OPTIONS.split(' '));
        command.args(["-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null"]);
        command.args(["-l", account, &self.wiki.address()]);
        command
    }

    fn uid(&self, from: &Netns, account: &str) -> Result<String, String> {
        output_of(self.ssh(from, account).arg("id -u"))
    }

    #[track_caller]
    fn assert_refused(&self, from: &Netns, account: &str, banner: &str) {
        let refusal = self.uid(from, account).unwrap_err();
        assert!(refusal.contains(banner), "{refusal}");
    }

    fn open_shell(&self, from: &Netns, account: &str) -> Shell {
        until_blocking("the login works", || self.uid(from, account));
        let mut command = self.ssh(from, account);
        command.arg("exec sh").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut shell = Shell(Running(command.spawn().unwrap()));
        shell.pid();
        shell
    }
}

#[test]
fn ssh_to_an_app_follows_the_rules_and_needs_no_controller_in_soak() {
    with_office(|office| {
        let [laptop, ci] = [office.laptop.netns, office.ci.netns];
        office.assert_refused(laptop, "deploy", "does not permit");
        let rules = json!([
            {"name": "ann", "from": ["user:ann"], "to": ["node:wiki"], "as": ["non-root"]},
            {"name": "ci", "from": ["node:ci"], "to": ["node:wiki"], "as": ["root"]},
        ]);
        office.patch("policy", json!({"setSsh": {"items": rules}}));
        let of_ann = office.open_shell(laptop, "deploy");
        let of_ci = office.open_shell(ci, "root");

        // This command accepts only the host keys in the map.
        let mut wrapper = office.laptop.command(&format!("ssh deploy@wiki {OPTIONS} id -u"));
        wrapper.env("XDG_CONFIG_HOME", office.laptop.file("config"));
        assert_eq!(until_blocking("tailscale ssh works", || output_of(&mut wrapper)), "1500");

        office.controller.process = None;
        assert_eq!(until_blocking("ann logs in", || office.uid(laptop, "deploy")), "1500");
        assert_eq!(until_blocking("ci logs in", || office.uid(ci, "root")), "0");
        for (from, account) in [(laptop, "root"), (laptop, "toor"), (laptop, "0"), (ci, "deploy")] {
            office.assert_refused(from, account, "does not permit");
        }

        office.controller.start();
        office.controller.login();
        office.controller.ctl("-t acme node update ci --name runner");
        wait_for("the app has a new map", || office.wiki.peer("runner").is_some());
        of_ci.assert_ended_by(|| office.patch("policy", json!({"removeSsh": ["ci"]})));
        office.assert_refused(ci, "root", "does not permit");
        of_ann.assert_ended_by(|| office.patch("users/ann", json!({"disabled": true})));
    });
}

#[test]
fn ssh_to_an_app_in_check_mode_needs_a_confirmation_and_is_recorded_in_soak() {
    with_office(|office| {
        let laptop = office.laptop.netns;
        let rules = json!([
            {"name": "prod", "from": ["any"], "to": ["node:wiki"], "as": ["root", "deploy"], "check": "1h"},
            {"name": "usual", "from": ["any"], "to": ["node:wiki"], "as": ["deploy"]},
        ]);
        office.patch("policy", json!({"setSsh": {"items": rules}}));
        until_blocking("the rule without check wins", || office.uid(laptop, "deploy"));
        office.assert_refused(laptop, "root", "/#/verify?node=");

        let ann = Session::login(office.controller.net, "acme", "ann", PASSWORD);
        ann.send("POST", "me/nodes/laptop/verify", &json!({}));
        assert_eq!(office.uid(laptop, "root").unwrap(), "0");
        until_blocking("the machine has its rules", || office.uid(office.ci.netns, "deploy"));
        office.assert_refused(office.ci.netns, "root", "has no owner");

        let table = office.controller.ctl("-t acme logins --server wiki --user ann");
        let table = Vec::from_iter(table.split_whitespace()).join(" ");
        for outcome in ["refused 1 check_required", "success 1"] {
            assert!(table.contains(&format!("ssh laptop wiki root prod {outcome}")), "{table}");
        }
        let shell = office.open_shell(laptop, "root");
        shell.assert_ended_by(|| office.patch("policy", json!({"removeSsh": ["prod"]})));
    });
}
