//! `rss_agent`: the memory of an idle machine that is connected to a real controller and one peer.
//!
//! ```text
//!  namespace a: cvlan-api, cvland, cvlan-ctrl       namespace b: cvland, cvlan-ctrl
//!          198.18.0.1 ─────────────── veth ─────────────── 198.18.0.2
//! ```
//! Nothing is created in the host's network namespace, so nothing can be left behind. The
//! namespaces are anonymous: each is held by a child that exits with this process, and disappears
//! with its last process.

use super::https::IDLE_TIME;
use super::process::{Controller, START_TIMEOUT, post};
use super::{Bench, Sample, Skipped, on_one_thread};
use anyhow::{Context, anyhow, bail};
use cvlan_proto::v1;
use cvlan_testkit::namespaces::{create_lock_dir, with_private_lock};
use cvlan_testkit::{Process, poll, program};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::Value;
use std::fs::File;
use std::io::{Read, Write};
use std::net::UdpSocket;
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// A machine's binaries, relative to its directory.
const CVLAND: &str = "bin/cvland";
const CTRL: &str = "bin/cvlan-ctrl";
const CLI: &str = "bin/cvlancli";
/// 198.18.0.0/15 is reserved for benchmarks (RFC 2544).
pub(super) const ADDRESSES: [&str; 2] = ["198.18.0.1", "198.18.0.2"];

/// `rss_agent`: the combined memory of one machine's cvland and cvlan-ctrl, averaged over two
/// machines. Shared pages count once.
pub fn rss_agent(bench: &Bench) -> anyhow::Result<Sample> {
    let (dir, [a, b]) = (bench.dir()?, veth_pair()?);
    let controller = a.run_inside(|| Controller::start(dir.path(), ADDRESSES[0]))?;
    let token = a.run_inside(|| token(&controller, 2))?;
    let machines = [Machine::start(bench, &a, &token)?, Machine::start(bench, &b, &token)?];
    let wait_for_peer = |machine: &Machine| {
        machine.until("the machine knows its peer", |s| s.pointer("/peers/0/ipv4").is_some())
    };
    let other = wait_for_peer(&machines[0])?;
    wait_for_peer(&machines[1])?;
    // Send a first packet to establish a session.
    let other = other
        .pointer("/peers/0/ipv4")
        .and_then(Value::as_str)
        .context("the peer has no address")?;
    a.run_inside(|| Ok(UdpSocket::bind("0.0.0.0:0")?.send_to(b"hello", (other, 9))?))?;
    for machine in &machines {
        machine.until("the machine has a session", |s| {
            s.pointer("/peers/0/handshake_age_ms").is_some_and(Value::is_u64)
        })?;
    }
    std::thread::sleep(IDLE_TIME);
    let (mut cvland, mut ctrl) = (0.0, 0.0);
    for machine in &machines {
        cvland += machine.cvland.pss_mib()? / machines.len() as f64;
        ctrl += machine.ctrl.pss_mib()? / machines.len() as f64;
    }
    let keys = vec![("cvland", format!("{cvland:.2}")), ("ctrl", format!("{ctrl:.2}"))];
    Ok(Sample::new(cvland + ctrl, keys))
}

/// Bootstraps a new controller's network and creates a registration token for `machines` machines.
pub(super) fn token(controller: &Controller, machines: usize) -> anyhow::Result<String> {
    on_one_thread(async {
        let target = controller.target()?;
        let bearer = controller.bootstrap(&target).await?;
        let wanted = format!(r#"{{"cvlan":"net","expiresInSeconds":"3600","maxUses":{machines}}}"#);
        let created = post(&target, "/tenants/acme/tokens", &bearer, &wanted).await?;
        let created: v1::TokenCreateResponse = serde_json::from_slice(&created)?;
        Ok(created.secret)
    })
}

/// An anonymous network namespace.
pub(super) struct Namespace {
    link: File,
    /// Exits when its standard input is closed.
    pub(super) holder: Process,
}

impl Namespace {
    pub(super) fn new() -> anyhow::Result<Self> {
        let refused =
            |why: String| Skipped(format!("{why}; creating network namespaces requires root"));
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", "echo here && exec cat"]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut holder =
            Process(command.spawn().map_err(|error| refused(format!("unshare: {error}")))?);
        let mut output = [0; 5];
        let read = holder.0.stdout.as_mut().map(|out| out.read_exact(&mut output));
        if !matches!(read, Some(Ok(()))) {
            let mut why = String::new();
            // The child has exited or is exiting, so its stderr can be read to the end.
            let _ = holder.0.stderr.take().map(|mut err| err.read_to_string(&mut why));
            return Err(refused(why.trim().to_owned()).into());
        }
        let link = File::open(format!("/proc/{}/ns/net", holder.0.id()))?;
        Ok(Self { link, holder })
    }

    /// Runs `work` on a new thread in this namespace. Its sockets and child processes inherit the
    /// namespace.
    pub(super) fn run_inside<T: Send>(
        &self,
        work: impl FnOnce() -> anyhow::Result<T> + Send,
    ) -> anyhow::Result<T> {
        let run = || {
            move_into_link_name_space(self.link.as_fd(), Some(LinkNameSpaceType::Network))
                .map_err(|error| Skipped(format!("entering a network namespace: {error}")))?;
            work()
        };
        std::thread::scope(|scope| scope.spawn(run).join())
            .map_err(|_| anyhow!("a thread panicked"))?
    }

    pub(super) fn ip(&self, arguments: &str) -> anyhow::Result<()> {
        let output = self.run_inside(|| Ok(Command::new("ip").args(arguments.split(' ')).output()));
        let output = output?.map_err(|error| Skipped(format!("ip: {error}")))?;
        if !output.status.success() {
            bail!("ip {arguments}: {}", String::from_utf8_lossy(&output.stderr).trim());
        }
        Ok(())
    }
}

/// Creates two namespaces connected by a veth pair.
pub(super) fn veth_pair() -> anyhow::Result<[Namespace; 2]> {
    if let Err(error) = File::options().read(true).write(true).open("/dev/net/tun") {
        return Err(Skipped(format!("/dev/net/tun: {error}; TUN devices are required")).into());
    }
    let pair = [Namespace::new()?, Namespace::new()?];
    let [a, b] = &pair;
    a.ip(&format!("link add up0 type veth peer name up0 netns {}", b.holder.0.id()))?;
    for (namespace, address) in pair.iter().zip(ADDRESSES) {
        namespace.ip("link set lo up")?;
        namespace.ip(&format!("address add {address}/24 dev up0"))?;
        namespace.ip("link set up0 up")?;
    }
    Ok(pair)
}

/// How `cvland` is started.
#[derive(Clone, Copy, Default)]
pub(super) struct Launch<'a> {
    /// Extra arguments.
    pub options: &'a [&'a str],
    /// Replaces `/etc/resolv.conf`, in a mount namespace of its own.
    pub resolv_conf: Option<&'a Path>,
    /// Gives it an `/etc/cvlan-lock` of its own instead, for [`Machine::write_lock`].
    pub is_lockable: bool,
    /// Links to the program instead of copying it.
    pub shares_program: bool,
}

impl Launch<'_> {
    fn command(self, program: &Path) -> Command {
        let Some(file) = self.resolv_conf else { return Command::new(program) };
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", r#"mount --bind "$0" /etc/resolv.conf && exec "$@""#]);
        command.args([file, program]);
        command
    }
}

/// Both daemons of a machine, in their own directory.
pub(super) struct Machine {
    pub(super) cvland: Process,
    ctrl: Process,
    dir: tempfile::TempDir,
}

impl Machine {
    pub(super) fn start(bench: &Bench, at: &Namespace, token: &str) -> anyhow::Result<Self> {
        Self::start_with(bench, at, token, Launch::default())
    }

    pub(super) fn start_with(
        bench: &Bench,
        at: &Namespace,
        token: &str,
        launch: Launch,
    ) -> anyhow::Result<Self> {
        let dir = bench.dir()?;
        let file = |name: &str| dir.path().join(name);
        // As in an installation, the binaries are one file. Each machine has its own copy.
        std::fs::create_dir(file("bin"))?;
        match launch.shares_program {
            true => std::os::unix::fs::symlink(program("cvlan-machine")?, file(CVLAND))?,
            false => _ = std::fs::copy(program("cvlan-machine")?, file(CVLAND))?,
        }
        std::fs::hard_link(file(CVLAND), file(CTRL))?;
        std::fs::hard_link(file(CVLAND), file(CLI))?;
        let mut cvland = if launch.is_lockable {
            create_lock_dir(&file("etc"))?;
            with_private_lock(&file("etc").canonicalize()?, &file(CVLAND))
        } else {
            launch.command(&file(CVLAND))
        };
        cvland.env("CVLAN_LOG", "error").arg("--socket").arg(file("cvland.sock"));
        cvland.arg("--state-dir").arg(file("cvland")).args(launch.options);
        let mut ctrl = Self::ctrl(dir.path(), &[]);
        ctrl.arg("--cvland-socket").arg(file("cvland.sock")).args(["--token", token]);
        let cvland = at.run_inside(|| Process::start(&mut cvland))?;
        let ctrl = at.run_inside(|| Process::start(&mut ctrl))?;
        Ok(Self { cvland, ctrl, dir })
    }

    pub(super) fn process_ids(&self) -> [u32; 2] {
        [self.cvland.0.id(), self.ctrl.0.id()]
    }

    pub(super) fn write_lock(&self, text: &str) -> anyhow::Result<()> {
        let path = self.dir.path().join("etc/cvlan-lock/lock");
        let mut file = File::options().write(true).create_new(true).mode(0o644).open(path)?;
        Ok(file.write_all(text.as_bytes())?)
    }

    /// Runs `cvlancli set` with these flags.
    pub(super) fn set_preferences(&self, at: &Namespace, flags: &[&str]) -> anyhow::Result<()> {
        let dir = self.dir.path();
        let mut command = Command::new(dir.join(CLI));
        command.arg("--state-dir").arg(dir.join("ctrl"));
        command.arg("--ctrl-socket").arg(dir.join("ctrl.sock")).arg("set").args(flags);
        let output = at.run_inside(|| Ok(command.output()?))?;
        if !output.status.success() {
            bail!("cvlancli set: {}", String::from_utf8_lossy(&output.stderr).trim());
        }
        Ok(())
    }

    fn ctrl(dir: &Path, verb: &[&str]) -> Command {
        let mut command = Command::new(dir.join(CTRL));
        // An anonymous namespace would share the host's /etc/hosts.
        command.env("CVLAN_LOG", "error").env("CVLAN_HOSTS_FILE", "none").args(verb);
        command.arg("--state-dir").arg(dir.join("ctrl"));
        command.arg("--ctrl-socket").arg(dir.join("ctrl.sock"));
        command
    }

    /// Polls the status until `holds` is true, and returns it.
    pub(super) fn until(
        &self,
        what: &str,
        holds: impl Fn(&Value) -> bool,
    ) -> anyhow::Result<Value> {
        self.until_within(what, START_TIMEOUT, holds)
    }

    pub(super) fn until_within(
        &self,
        what: &str,
        limit: Duration,
        holds: impl Fn(&Value) -> bool,
    ) -> anyhow::Result<Value> {
        let check = async || {
            let mut status = Self::ctrl(self.dir.path(), &["status", "-o", "json"]);
            let output = status.output().map_err(|error| error.to_string())?;
            let reported: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            let error = String::from_utf8_lossy(&output.stderr);
            if holds(&reported) {
                Ok(reported)
            } else {
                Err(format!("{reported} {}", error.trim()))
            }
        };
        on_one_thread(poll(what, limit, check))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_namespaces_reach_only_each_other() {
        let [a, b] = match veth_pair() {
            Err(error) if error.is::<Skipped>() => return eprintln!("SKIPPED: {error:#}"),
            result => result.unwrap(),
        };
        let here = a.run_inside(|| Ok(UdpSocket::bind((ADDRESSES[0], 0))?)).unwrap();
        here.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        let to = here.local_addr().unwrap();
        assert!(UdpSocket::bind(to).is_err(), "not an address of this machine");
        b.run_inside(|| Ok(UdpSocket::bind((ADDRESSES[1], 0))?.send_to(b"hello", to)?)).unwrap();
        let mut buffer = [0; 8];
        let (n, from) = here.recv_from(&mut buffer).unwrap();
        assert_eq!(
            (&buffer[..n], from.ip().to_string().as_str()),
            (b"hello".as_slice(), ADDRESSES[1])
        );
    }
}
