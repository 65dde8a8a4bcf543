//! The stock Tailscale client, in a network namespace that has no outside route.

use crate::namespaces::Netns;
use crate::process::Process;
use crate::wait::{TEST_TIMEOUT, until_blocking};
use serde_json::Value;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// The daemon writes to /etc and /run, so it gets private ones. `ip netns exec` has already
/// unshared the mounts. `$0` is the directory that replaces /etc.
const WITH_PRIVATE_DIRECTORIES: &str =
    r#"mount -t tmpfs none /run && mount --bind "$0" /etc && exec "$@""#;

/// The directory of a release that `deploy/test/install.sh` has built.
#[derive(Clone)]
pub struct TailscaleRelease(PathBuf);

impl TailscaleRelease {
    /// Reports a skipped test if the release is missing.
    pub fn newest() -> Option<Self> {
        Self::find("tailscale")
    }

    /// The newest release with SSH, `serve` and Taildrop. Only `make soak` installs it.
    pub fn full() -> Option<Self> {
        Self::find("tailscale-full")
    }

    /// The oldest supported release. Only `make soak` installs it.
    pub fn oldest() -> Option<Self> {
        Self::find("tailscale-oldest")
    }

    fn find(tool: &str) -> Option<Self> {
        let found = crate::tools_dir().map(|tools| tools.join(tool));
        let found = found.filter(|dir| dir.join("tailscaled").exists());
        if found.is_none() {
            crate::skip(&format!("apps need `deploy/test/install.sh {tool}`"));
        }
        found.map(Self)
    }
}

/// A `tailscaled` with a TUN device. It prints its log if the test fails.
pub struct Tailscale<'a> {
    pub netns: &'a Netns,
    release: TailscaleRelease,
    daemon: Option<Process>,
    dir: TempDir,
}

impl<'a> Tailscale<'a> {
    /// Starts a client that is logged out, and trusts only the certificates in `ca_file`.
    pub fn start(release: &TailscaleRelease, netns: &'a Netns, ca_file: &Path) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut client = Self { netns, release: release.clone(), daemon: None, dir };

        std::fs::create_dir(client.file("etc")).unwrap();
        std::fs::write(client.file("etc/resolv.conf"), "nameserver 127.0.0.1\n").unwrap();
        std::fs::write(client.file("etc/passwd"), "root:x:0:0::/:/bin/sh\n").unwrap();
        std::fs::copy(ca_file, client.file("ca.pem")).unwrap();
        client.restart();
        client
    }

    /// A file in the client's directory. The daemon's /etc is `etc` there.
    pub fn file(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn process_id(&self) -> Option<u32> {
        self.daemon.as_ref().map(|daemon| daemon.0.id())
    }

    pub fn kill(&mut self) {
        self.daemon = None;
    }

    /// Kills the daemon, and starts it from its saved state.
    pub fn restart(&mut self) {
        self.restart_with(&[]);
    }

    /// Like [`Self::restart`], with additional environment variables.
    pub fn restart_with(&mut self, variables: &[(&str, &str)]) {
        self.kill();

        let log = File::options().create(true).append(true).open(self.file("log")).unwrap();
        let mut command = self.netns.command("sh");
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("SSL_CERT_FILE", self.file("ca.pem")).env("TS_LOGS_DIR", self.dir.path());
        command.env("TS_DISABLE_PORTMAPPER", "1").env("TS_DEBUG_FIREWALL_MODE", "nftables");
        command.envs(variables.iter().copied());
        command.args(["-c", WITH_PRIVATE_DIRECTORIES]).arg(self.file("etc"));
        command.arg(self.release.0.join("tailscaled"));
        command.args(["--no-logs-no-support", "--port=41641"]);
        command.arg("--statedir").arg(self.file("state")).arg("--socket").arg(self.file("socket"));
        command.stdout(log.try_clone().unwrap()).stderr(log);
        self.daemon = Some(Process::start(&mut command).unwrap());

        until_blocking("tailscaled responds", || self.try_run("status --json"));
    }

    /// The `tailscale` command with these space-separated arguments.
    pub fn command(&self, args: &str) -> Command {
        let mut command = self.netns.command(self.release.0.join("tailscale").to_str().unwrap());
        command.arg("--socket").arg(self.file("socket")).args(args.split_whitespace());
        command
    }

    /// Returns the standard output, or both streams as the error.
    pub fn try_run(&self, args: &str) -> Result<String, String> {
        let output = self.command(args).output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        match output.status.success() {
            true => Ok(text(&output.stdout)),
            false => Err(text(&[output.stdout, output.stderr].concat())),
        }
    }

    #[track_caller]
    pub fn run(&self, args: &str) -> String {
        self.try_run(args).unwrap_or_else(|error| panic!("tailscale {args}: {error}"))
    }

    /// Joins with a registration token, and waits until the client runs.
    pub fn up(&self, url: &str, token: &str, hostname: &str) -> Result<String, String> {
        let timeout = format!("--timeout {}s", TEST_TIMEOUT.as_secs());
        self.try_run(&format!(
            "up --login-server {url} --auth-key {token} --hostname {hostname} {timeout}"
        ))
    }

    /// Tries a token that the controller refuses, and returns the message. The daemon would retry it and
    /// report that error to the next `up`, so it is restarted.
    #[track_caller]
    pub fn refusal(&mut self, url: &str, token: &str, hostname: &str) -> String {
        let message = self.up(url, token, hostname).expect_err("the token was accepted");
        self.restart();
        message
    }

    /// The output of `tailscale status --json`.
    pub fn status(&self) -> Value {
        serde_json::from_str(&self.run("status --json")).unwrap()
    }

    /// The client's IPv4 address in its network.
    pub fn address(&self) -> String {
        self.run("ip -4")
    }

    /// The status of the peer whose DNS name begins with this label.
    pub fn peer(&self, name: &str) -> Option<Value> {
        let has_name = |peer: &&Value| {
            peer["DNSName"].as_str().and_then(|dns_name| dns_name.split('.').next()) == Some(name)
        };
        self.status()["Peer"].as_object()?.values().find(has_name).cloned()
    }

    /// Waits for a `BackendState` such as `Running` or `NeedsLogin`, and returns the status.
    #[track_caller]
    pub fn wait_for_state(&self, state: &str) -> Value {
        until_blocking(&format!("the client's state is {state}"), || {
            let status = self.status();
            if status["BackendState"] == state { Ok(status) } else { Err(status.to_string()) }
        })
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.file("log")).unwrap_or_default()
    }
}

impl Drop for Tailscale<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- tailscaled in {}\n{}", self.netns.0, self.log());
        }
    }
}
