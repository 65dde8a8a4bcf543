//! A certificate authority for tests: Pebble, behind Unbound as its recursive resolver. A second Unbound serves the root zone,
//! which delegates the tenant's zone. The namespace has no outside route.

use crate::namespaces::{Netns, ip, tool};
use crate::{Running, wire};
use cvlan_testkit::{skip, until_blocking};
use serde_json::json;
use std::fs::{self, File};
use std::path::PathBuf;
use tempfile::TempDir;

pub const RESOLVER: &str = "192.0.2.53";
const ROOT_SERVER: &str = "192.0.2.54";
pub const DIRECTORY: &str = "https://192.0.2.53:14000/dir";

/// The check requires public addresses. This range exists only on the test's bridge.
pub fn route_public_range(netns: &Netns) {
    ip(&format!("-n {} route add 11.0.0.0/24 dev wan", netns.0));
}

const UNBOUND: &str = r#"server:
  access-control: 192.0.2.0/24 allow
  username: ""
  chroot: ""
  directory: ""
  pidfile: ""
  use-syslog: no
  do-ip6: no
  module-config: iterator
  local-zone: test. nodefault
"#;

fn require(programs: &[&str]) -> Option<()> {
    let is_installed = |name: &&str| tool("sh", &["-c", &format!("command -v {name}")]);
    if !programs.iter().all(is_installed) {
        skip(&format!("certificates need these programs: {}", programs.join(", ")));
        return None;
    }
    Some(())
}

pub struct Authority {
    root_server: Option<Running>,
    resolver: Option<Running>,
    pebble: Option<Running>,
    netns: Netns,
    dir: TempDir,
}

impl Authority {
    /// Reports a skipped test if a program is missing.
    pub fn start(net: &Netns) -> Option<Self> {
        require(&["pebble", "curl", "openssl", "certbot", "lego"])?;
        let mut authority = Self::without_pebble(net)?;
        authority.start_pebble();
        Some(authority)
    }

    pub fn without_pebble(net: &Netns) -> Option<Self> {
        require(&["unbound", "dig"])?;
        let netns = Netns::new("ca")?;
        wire(net, &netns, &format!("{RESOLVER}/24"));
        ip(&format!("-n {} addr add {ROOT_SERVER}/24 dev wan", netns.0));
        route_public_range(&netns);
        let dir = tempfile::tempdir().unwrap();
        Some(Self { root_server: None, resolver: None, pebble: None, netns, dir })
    }

    /// `server.pem` is the certificate of Pebble's API, and `root.pem` the root of those that it issues.
    pub fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn spawn(&self, command_line: &str) -> Running {
        let log = File::options().create(true).append(true).open(self.file("log")).unwrap();
        let mut command = self.netns.command("env");
        command.args(command_line.split(' ')).current_dir(self.dir.path());
        Running(command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap())
    }

    fn start_pebble(&mut self) {
        let server = rcgen::generate_simple_self_signed([RESOLVER.to_owned()]).unwrap();
        fs::write(self.file("server.pem"), server.cert.pem()).unwrap();
        fs::write(self.file("server.key"), server.signing_key.serialize_pem()).unwrap();
        let config = json!({"pebble": {
            "listenAddress": format!("{RESOLVER}:14000"),
            "managementListenAddress": format!("{RESOLVER}:15000"),
            "certificate": "server.pem",
            "privateKey": "server.key",
        }});
        fs::write(self.file("pebble.json"), config.to_string()).unwrap();
        let variables = "PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=0";
        self.pebble = Some(
            self.spawn(&format!("{variables} pebble -config pebble.json -dnsserver {RESOLVER}:53")),
        );
        until_blocking("Pebble has a root certificate", || {
            let mut curl = self.netns.command("curl");
            curl.args([
                "-fsS",
                "--cacert",
                "server.pem",
                "-o",
                "root.pem",
                &format!("https://{RESOLVER}:15000/roots/0"),
            ]);
            let output = curl.current_dir(self.dir.path()).output().unwrap();
            output
                .status
                .success()
                .then_some(())
                .ok_or(String::from_utf8_lossy(&output.stderr).into_owned())
        });
    }

    /// Replaces the public DNS by these lines of a zone file, and empties the resolver's cache.
    pub fn publish(&mut self, records: &[String]) {
        (self.root_server, self.resolver) = (None, None);
        let hints = format!(". 60 NS root.test.\nroot.test. 60 A {ROOT_SERVER}\n");
        let zone =
            format!(". 60 SOA root.test. root.test. 1 60 60 60 0\n{hints}{}\n", records.join("\n"));
        let root = format!(
            "  interface: {ROOT_SERVER}\nauth-zone:\n  name: .\n  zonefile: root.zone\n  for-upstream: no\n"
        );
        let resolver = format!(
            "  interface: {RESOLVER}\n  root-hints: hints\n  use-caps-for-id: yes\n  qname-minimisation: yes\n"
        );
        for (name, text) in [
            ("hints", hints),
            ("root.zone", zone),
            ("root.conf", format!("{UNBOUND}{root}")),
            ("resolver.conf", format!("{UNBOUND}{resolver}")),
        ] {
            fs::write(self.file(name), text).unwrap();
        }
        self.root_server = Some(self.spawn("unbound -d -c root.conf"));
        self.wait_for_dns(ROOT_SERVER, "root.test A", "NOERROR");
        self.resolver = Some(self.spawn("unbound -d -c resolver.conf"));
        self.wait_for_dns(RESOLVER, "root.test A", "NOERROR");
    }

    /// Returns the output of `dig`, once the server responds with this status.
    pub fn wait_for_dns(&self, server: &str, question: &str, status: &str) -> String {
        until_blocking(&format!("{server} answers {question} with {status}"), || {
            let mut dig = self.netns.command("dig");
            dig.args([&format!("@{server}"), "+tries=1", "+time=1"]).args(question.split(' '));
            let text = String::from_utf8(dig.output().unwrap().stdout).unwrap();
            if text.contains(&format!("status: {status}")) { Ok(text) } else { Err(text) }
        })
    }
}

impl Drop for Authority {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "--- Pebble and Unbound\n{}",
                fs::read_to_string(self.file("log")).unwrap_or_default()
            );
        }
    }
}
