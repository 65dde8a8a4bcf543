//! A real Headscale server with its own relay, which contacts nothing outside its namespace.

use crate::Running;
use cvlan_testkit::{Netns, skip, tools_dir, until_blocking};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

pub const URL: &str = "https://192.0.2.1:8444";
const CONFIG: &str = "
server_url: https://192.0.2.1:8444
listen_addr: 192.0.2.1:8444
metrics_listen_addr: 127.0.0.1:9090
grpc_listen_addr: 127.0.0.1:50443
unix_socket: headscale.sock
tls_cert_path: headscale.pem
tls_key_path: headscale.key
disable_check_updates: true
noise: {private_key_path: noise.key}
prefixes: {v4: 100.64.0.0/10, v6: 'fd7a:115c:a1e0::/48', allocation: sequential}
database: {type: sqlite, sqlite: {path: db.sqlite, write_ahead_log: true}}
policy: {mode: file, path: policy.hujson}
dns: {magic_dns: true, base_domain: tailnet.internal, override_local_dns: false}
derp:
  urls: []
  server:
    enabled: true
    region_id: 1
    region_code: test
    region_name: Test
    ipv4: 192.0.2.1
    stun_listen_addr: 192.0.2.1:3478
    private_key_path: derp.key
";

/// Dropping it kills the server, which leaves its write-ahead log behind.
pub struct Headscale<'a> {
    net: &'a Netns,
    dir: &'a Path,
    program: PathBuf,
    process: Option<Running>,
}

impl<'a> Headscale<'a> {
    /// Reports a skipped test if the program is missing. Clients have to trust `headscale.pem` in `dir`.
    pub fn start(net: &'a Netns, dir: &'a Path, policy: &str) -> Option<Self> {
        let Some(program) = tools_dir().map(|it| it.join("bin/headscale")).filter(|it| it.exists())
        else {
            skip("a takeover needs `deploy/test/install.sh headscale`");
            return None;
        };
        let tls = rcgen::generate_simple_self_signed(["192.0.2.1".to_owned()]).unwrap();
        std::fs::write(dir.join("headscale.pem"), tls.cert.pem()).unwrap();
        std::fs::write(dir.join("headscale.key"), tls.signing_key.serialize_pem()).unwrap();
        std::fs::write(dir.join("config.yaml"), CONFIG).unwrap();
        std::fs::write(dir.join("policy.hujson"), policy).unwrap();

        let mut server = Self { net, dir, program, process: None };
        let log = File::create(dir.join("headscale.log")).unwrap();
        server.process = Some(Running(server.command("serve").stderr(log).spawn().unwrap()));
        until_blocking("Headscale responds", || server.try_run("users list"));
        Some(server)
    }

    fn command(&self, args: &str) -> Command {
        let mut command = self.net.command(self.program.to_str().unwrap());
        command.current_dir(self.dir).args(["-c", "config.yaml"]).args(args.split_whitespace());
        command
    }

    fn try_run(&self, args: &str) -> Result<String, String> {
        let output = self.command(args).output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() {
            return Ok(text(&output.stdout));
        }
        Err(text(&[output.stderr, std::fs::read(self.dir.join("headscale.log")).unwrap()].concat()))
    }

    pub fn run(&self, args: &str) -> String {
        self.try_run(args).unwrap_or_else(|error| panic!("headscale {args}: {error}"))
    }
}
