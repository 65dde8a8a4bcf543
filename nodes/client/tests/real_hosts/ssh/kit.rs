//! A Debian server with OpenSSH, and the machines that log in to it.

use super::super::{ROUTER, Site, enable_static_network};
use crate::join::{PASSWORD, Session};
use crate::namespaces::{Netns, ip};
use crate::{Controller, Machine, Running, wire};
use cvlan_testkit::{DebianHost, TEST_TIMEOUT, until_blocking};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::process::{Command, Stdio};

/// The server's addresses in the CVLAN.
pub const IPV4: &str = "10.20.0.50";
pub const IPV6: &str = "fd20::50";
pub const LAPTOP_LAN: &str = "192.0.2.70";

/// The node `host` is the server. The node `laptop` belongs to ann.
pub struct Office<'a> {
    pub site: &'a Site,
    pub host: &'a DebianHost,
    pub host_netns: &'a Netns,
    pub laptop: &'a Netns,
    pub controller: Controller<'a>,
    pub admin: Session<'a>,
    pub token: String,
}

/// Runs a test with SSH by identity still off. Only the account git has a key.
pub fn with_office(image: &str, test: impl FnOnce(&mut Office)) {
    let Some(site) = Site::with_image(image) else { return };
    let (host_netns, host) = site.boot();
    enable_static_network(&host);
    let laptop = Netns::new("laptop").unwrap();
    wire(&site.net, &laptop, &format!("{LAPTOP_LAN}/24"));
    ip(&format!("-n {} route add default via {ROUTER}", laptop.0));

    let (controller, token) = Controller::new(&site.net, site.dir.path(), 8444);
    controller.ctl("-t acme cvlan update office --ipv6 fd20::/64");
    let _laptop_agent = Machine::start(&laptop, "laptop", &token);
    let _gw_agent = Machine::start(&site.gw, "gw", &token);
    host.run(&format!(
        "mkdir -p /etc/cvlan; echo {token} >/etc/cvlan/token; echo CVLAN_HOSTNAME=host >/etc/cvlan/machine.env
        for account in deploy other git; do useradd -m $account; done
        ssh-keygen -q -t ed25519 -N '' -f /root/key; install -D -m 644 /root/key.pub /home/git/.ssh/authorized_keys
        ! sshd -G 2>&1 | grep -q persourcepenalties || echo PerSourcePenalties no >/etc/ssh/sshd_config.d/refusals.conf
        systemctl enable --now ssh cvland cvlan-ctrl"
    ));
    std::fs::copy(site.dir.path().join("host/changes/root/key"), site.dir.path().join("key"))
        .unwrap();
    let config = "BatchMode yes\nIdentityAgent none\nIdentityFile key\nUserKnownHostsFile known_hosts\n\
                  StrictHostKeyChecking yes\nKexAlgorithms curve25519-sha256\n";
    std::fs::write(site.dir.path().join("config"), config).unwrap();
    let host_key = host.run("cat /etc/ssh/ssh_host_ed25519_key.pub");
    std::fs::write(site.dir.path().join("known_hosts"), format!("* {host_key}")).unwrap();

    controller.wait_for_nodes(3);
    let admin = Session::admin(&controller);
    admin.send(
        "POST",
        "tenants/acme/users",
        &json!({"name": "ann", "role": "basic", "password": PASSWORD}),
    );
    admin.send("PATCH", "tenants/acme/nodes/laptop", &json!({"owner": "ann"}));
    for address in [IPV4, IPV6] {
        admin.send("PATCH", "tenants/acme/nodes/host", &json!({"address": address}));
        laptop.wait_until_reachable(address);
        site.gw.wait_until_reachable(address);
    }
    test(&mut Office {
        site: &site,
        host: &host,
        host_netns: &host_netns,
        laptop: &laptop,
        controller,
        admin,
        token,
    });
}

pub fn rule(name: &str, from: &str, accounts: &[&str]) -> Value {
    json!({"name": name, "from": [from], "to": ["node:host"], "as": accounts})
}

impl Office<'_> {
    /// Replaces the SSH rules, and waits until the server has rules of these names. Every port stays open.
    pub fn set_rules(&self, rules: &[Value]) {
        let open = json!({"name": "open", "allow": ["all"], "from": ["any"], "to": ["any"]});
        self.admin.send(
            "PUT",
            "tenants/acme/policy",
            &json!({"rules": [open], "ssh": {"items": rules}}),
        );
        let names = Value::from_iter(rules.iter().map(|rule| rule["name"].clone()));
        until_blocking(&format!("the server has {names}"), || {
            let status = self.host.try_run("cvlancli ssh status -o json")?;
            let has_rules = serde_json::from_str::<Value>(&status).unwrap()["rules"] == names;
            if has_rules { Ok(()) } else { Err(status) }
        });
    }

    /// `line` is a shell command in the directory of the client's file `config`.
    fn command(&self, from: &Netns, line: &str) -> Command {
        let mut command = from.command("sh");
        command.args(["-ec", line]).current_dir(self.site.dir.path());
        command
    }

    /// Returns both output streams of a client program.
    pub fn run(&self, from: &Netns, line: &str) -> Result<String, String> {
        let line = format!("timeout {} {line}", TEST_TIMEOUT.as_secs());
        let output = self.command(from, &line).output().unwrap();
        let text =
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim().to_owned();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    pub fn log_in(&self, from: &Netns, account: &str, address: &str) -> Result<String, String> {
        self.run(from, &format!("ssh -F config {account}@{address} 'echo $USER'"))
    }

    #[track_caller]
    pub fn assert_login(&self, from: &Netns, account: &str, address: &str) {
        assert_eq!(self.log_in(from, account, address).as_deref(), Ok(account));
    }

    /// Checks that an sshd responds and refuses. Returns the client's output.
    #[track_caller]
    pub fn assert_refusal(&self, from: &Netns, account: &str, address: &str) -> String {
        let output = self.log_in(from, account, address).unwrap_err();
        assert!(output.contains("Permission denied"), "{output}");
        output
    }

    /// Opens a session from the laptop, which echoes its input. Only a signal ends its second command.
    pub fn open(&self, account: &str) -> OpenSession {
        let mut ssh = self.command(
            self.laptop,
            &format!(
                "exec ssh -F config -oServerAliveInterval=20 {account}@{IPV4} 'sleep 600 & cat'"
            ),
        );
        let ssh = ssh.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut session = OpenSession(Running(ssh));
        session.assert_open();
        session
    }

    /// Waits until the controller shows this state of the server, with this text in its cause.
    #[track_caller]
    pub fn wait_for_state(&self, state: &str, cause: &str) {
        until_blocking(&format!("SSH is {state}: {cause}"), || {
            let ssh =
                self.admin.try_send("GET", "tenants/acme/nodes/host", &json!({}))?["ssh"].clone();
            let has_cause = ssh["detail"].as_str().unwrap_or("").contains(cause);
            if ssh["server"] == state && has_cause { Ok(()) } else { Err(ssh.to_string()) }
        });
    }

    /// Waits until a supervisor has a handle for both commands of [`Self::open`]. Returns its process id.
    #[track_caller]
    pub fn wait_for_supervision(&self, account: &str) -> String {
        let script = format!(
            "for name in sleep cat; do
               found=$(grep -lsx \"Pid:.$(pgrep -u {account} -nx $name)\" /dev/null \\
                 $(pgrep -f '^[^ ]* service ssh-accept' | sed 's|.*|/proc/&/fdinfo/*|'))
               [ -n \"$found\" ] || exit 1
             done; echo $found | cut -d/ -f3"
        );
        self.host.wait_for(&script).trim().to_owned()
    }

    /// Waits on the server, because a revoked client may get no further packet.
    #[track_caller]
    pub fn wait_for_end(&self, account: &str) {
        self.host.wait_for(&format!("! pgrep -u {account} -x 'cat|sleep'"));
    }

    /// Waits for a record of ann's laptop at the server. `reason` is empty for a login.
    #[track_caller]
    pub fn wait_for_record(&self, account: &str, rule: &str, reason: &str) {
        let fields = [
            ("user", "ann"),
            ("via", "laptop"),
            ("server", "host"),
            ("account", account),
            ("rule", rule),
            ("reason", reason),
        ];
        until_blocking(&format!("a record with {fields:?}"), || {
            let list =
                self.admin.try_send("GET", "log/logins?tenant=acme&method=ssh", &json!({}))?;
            let matches = |record: &Value| {
                fields.iter().all(|(name, value)| record[name].as_str().unwrap_or("") == *value)
            };
            let is_found = list["items"].as_array().into_iter().flatten().any(matches);
            if is_found { Ok(()) } else { Err(list.to_string()) }
        });
    }
}

pub struct OpenSession(Running);

impl OpenSession {
    #[track_caller]
    pub fn assert_open(&mut self) {
        self.0.0.stdin.as_mut().unwrap().write_all(b"x").unwrap();
        self.0.0.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    }
}
