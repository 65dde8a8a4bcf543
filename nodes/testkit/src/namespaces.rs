//! Network namespaces to test real daemons in.

use crate::wait::{TEST_TIMEOUT, until_blocking};
use std::collections::BTreeSet;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::UNIX_EPOCH;
use tempfile::NamedTempFile;

/// [`until_blocking`] for a condition that has nothing to report.
#[track_caller]
pub fn wait_for(what: &str, mut holds: impl FnMut() -> bool) {
    until_blocking(what, || if holds() { Ok(()) } else { Err("false".to_owned()) });
}

pub fn tool(program: &str, args: &[&str]) -> bool {
    let status = Command::new(program)
        .args(args)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    status.is_ok_and(|status| status.success())
}

pub fn ip(args: &str) {
    let args: Vec<&str> = args.split_whitespace().collect();
    let output = Command::new("ip").args(&args).output().unwrap();
    assert!(output.status.success(), "ip {args:?}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Prepares `layer` for [`with_private_lock`]. Returns the directory that becomes `/etc/cvlan-lock`.
pub fn create_lock_dir(layer: &Path) -> std::io::Result<PathBuf> {
    let directory = layer.join("cvlan-lock");
    std::fs::DirBuilder::new().recursive(true).mode(0o755).create(&directory)?;
    Ok(directory)
}

/// Runs `program` with an `/etc/cvlan-lock` of its own, or not at all. The host may lack that mount point, so a read-only
/// overlay adds it. `/etc/netns` stays writable, because an agent keeps its namespace's hosts file there.
/// A directory `var-lib` in the layer overlays `/var/lib` in the same way.
pub fn with_private_lock(layer: &Path, program: &Path) -> Command {
    let script = r#"(
            cd /etc
            mount -t overlay overlay -o "lowerdir=$0:/etc" /etc
            mount --bind "$0/cvlan-lock" /etc/cvlan-lock
            [ ! -d "$0/var-lib" ] || mount -t overlay overlay -o "lowerdir=$0/var-lib:/var/lib" /var/lib
            [ ! -d netns ] || mount --no-canonicalize --bind netns /etc/netns
        )
        exec "$@""#;
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-ec", script]).args([layer, program]);
    command
}

/// A network namespace. Dropping this deletes it with its devices, also after a panic.
pub struct Netns(pub String);

impl Netns {
    /// Returns `None` if namespaces cannot be created.
    pub fn new(name: &str) -> Option<Self> {
        static COUNTER: AtomicU32 = AtomicU32::new(0);
        // All processes share these names, and a killed test leaves its namespaces behind.
        let (process, second) = (std::process::id(), UNIX_EPOCH.elapsed().unwrap().as_secs());
        let name =
            format!("cvt{process}-{second:x}-{}{name}", COUNTER.fetch_add(1, Ordering::Relaxed));
        tool("ip", &["netns", "add", &name]).then(|| {
            let netns = Self(name);
            ip(&format!("-n {netns} link set lo up", netns = netns.0));
            // A new namespace inherits the host's setting, which Docker, for example, enables.
            let off = "echo 0 >/proc/sys/net/ipv4/ip_forward";
            assert!(netns.command("sh").args(["-c", off]).status().unwrap().success());
            netns
        })
    }

    /// Creates a file that programs in the namespace see in /etc instead of the host's.
    pub fn etc(&self, name: &str, text: &str) -> PathBuf {
        let dir = Path::new("/etc/netns").join(&self.0);
        std::fs::create_dir_all(&dir).unwrap();
        std::fs::write(dir.join(name), text).unwrap();
        dir.join(name)
    }

    /// Returns the directory that programs started from now on see as `/etc/cvlan-lock`. See [`with_private_lock`].
    pub fn lock_dir(&self) -> PathBuf {
        create_lock_dir(&self.etc_layer()).unwrap()
    }

    fn etc_layer(&self) -> PathBuf {
        std::env::temp_dir().join(&self.0)
    }

    pub fn command(&self, program: &str) -> Command {
        let layer = self.etc_layer();
        let mut command = if layer.exists() {
            with_private_lock(&layer, "ip".as_ref())
        } else {
            Command::new("ip")
        };
        command.args(["netns", "exec", &self.0, program]);
        // The system's proxy cannot be reached from here.
        for proxy in ["HTTPS_PROXY", "https_proxy", "NO_PROXY", "no_proxy"] {
            command.env_remove(proxy);
        }
        command
    }

    /// Sends one ping and waits briefly. Assert only that it fails: a busy machine may reply later.
    pub fn pings(&self, to: &str) -> bool {
        self.ping_once(to, "0.5")
    }

    /// Sends one ping and waits for its reply or for an ICMP error.
    pub fn first_ping_succeeds(&self, to: &str) -> bool {
        self.ping_once(to, &TEST_TIMEOUT.as_secs().to_string())
    }

    fn ping_once(&self, to: &str, seconds: &str) -> bool {
        let ping = ["-n", "-c", "1", "-W", seconds, to];
        self.command("ping").args(ping).output().unwrap().status.success()
    }

    /// Pings until `to` replies.
    #[track_caller]
    pub fn wait_until_reachable(&self, to: &str) {
        wait_for(&format!("{to} replies to {}", self.0), || self.pings(to));
    }

    /// Starts to count the WireGuard handshake initiations that arrive at port 51820.
    pub fn count_handshake_initiations(&self) {
        let rules = "table inet initiations { chain input { type filter hook input priority 0; \
                     udp dport 51820 @th,64,32 0x01000000 counter; }; }";
        assert!(self.command("nft").arg(rules).status().unwrap().success());
    }

    /// Waits for the first one since [`Self::count_handshake_initiations`].
    #[track_caller]
    pub fn wait_for_handshake_initiation(&self) {
        wait_for(&format!("a handshake initiation at {}", self.0), || {
            let listed = self.command("nft").arg("list table inet initiations").output().unwrap();
            assert!(listed.status.success());
            !String::from_utf8_lossy(&listed.stdout).contains("packets 0 ")
        });
    }

    /// Drops the WireGuard handshake initiations that this namespace sends to port 51820. Its peer
    /// can then get a new session only if the other side initiates one.
    pub fn block_handshake_initiations(&self) {
        let rules = "table inet passive { chain output { type filter hook output priority 0; \
                     udp dport 51820 @th,64,32 0x01000000 drop; }; }";
        assert!(self.command("nft").arg(rules).status().unwrap().success());
    }
}

impl Drop for Netns {
    fn drop(&mut self) {
        tool("ip", &["netns", "del", &self.0]);
        let _ = std::fs::remove_dir_all(Path::new("/etc/netns").join(&self.0));
        let _ = std::fs::remove_dir_all(self.etc_layer());
    }
}

/// A ping every 20 ms, until this value is dropped.
pub struct Pings {
    ping: Child,
    output: NamedTempFile,
}

impl Pings {
    pub fn start(from: &Netns, to: &str) -> Self {
        let output = NamedTempFile::new().unwrap();
        let mut ping = from.command("ping");
        // The count ends a ping whose test was killed.
        ping.args(["-n", "-i", "0.02", "-c", "20000", to]).stdin(Stdio::null());
        Self { ping: ping.stdout(output.reopen().unwrap()).spawn().unwrap(), output }
    }

    /// The sequence numbers of the replies so far.
    fn replies(&self) -> BTreeSet<u32> {
        let text = std::fs::read_to_string(self.output.path()).unwrap();
        let replies = text.lines().filter(|line| line.contains("bytes from"));
        let number = |line: &str| line.split_once("icmp_seq=")?.1.split_once(' ')?.0.parse().ok();
        replies.filter_map(number).collect()
    }

    /// Waits until every ping since the start has its reply, and `more` further pings too.
    #[track_caller]
    pub fn assert_no_loss(&self, more: u32) {
        self.assert_loss(more, || 0);
    }

    /// Like [`Self::assert_no_loss`], but exactly `dropped` pings have no reply.
    #[track_caller]
    pub fn assert_loss(&self, more: u32, dropped: impl Fn() -> usize) {
        let last = self.replies().last().unwrap_or(&0) + more;
        until_blocking("every ping has a reply", || {
            let replies = self.replies();
            let lost: Vec<u32> = (1..=last).filter(|number| !replies.contains(number)).collect();
            if replies.contains(&last) && lost.len() == dropped() {
                return Ok(());
            }
            Err(format!("{lost:?} of {last} are lost, and {} were dropped", dropped()))
        });
    }
}

impl Drop for Pings {
    fn drop(&mut self) {
        let _ = self.ping.kill();
        let _ = self.ping.wait();
    }
}
