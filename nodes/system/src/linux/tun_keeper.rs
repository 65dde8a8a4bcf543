//! Keeps a TUN device in existence between two daemons, so that the devices, routes and sockets on it survive.
//!
//! ```text
//!  daemon ─ restart or crash ─► `sleep` holds one queue ─┬─► the next daemon attaches its queues, and kills `sleep`
//!                                                        └─► the lease ends, and the kernel deletes the device
//! ```
//! The device is not persistent (`TUNSETPERSIST`). Version 0.6 can neither use nor delete an existing multi-queue device,
//! so a rollback would leave the machine without a tunnel. The keeper is not this program, whose file an upgrade overwrites.

use super::interfaces::interface_index;
use super::netlink::Netlink;
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::link::LinkMessage;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::io;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// How long the device waits for the next daemon. Version 0.6 has to wait for the end of this time.
const LEASE_S: &str = "15";
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(1);
const EXIT_POLLS_MAX: u32 = 1_000;

fn spawn(command: &mut Command, queue: BorrowedFd<'_>) -> io::Result<Child> {
    command.stdin(Stdio::piped()).stdout(queue.try_clone_to_owned()?).stderr(Stdio::null());
    command.current_dir("/").spawn()
}

/// Starts a keeper now. It outlives this process.
pub(super) fn start_keeper(queue: BorrowedFd<'_>) -> io::Result<()> {
    spawn(Command::new("sleep").arg(LEASE_S), queue).map(drop)
}

/// A shell that becomes a keeper when this process dies, which closes the shell's input.
pub(super) struct StandbyKeeper(Child);

impl StandbyKeeper {
    pub fn start(queue: BorrowedFd<'_>) -> io::Result<Self> {
        let script = format!("read -r _; exec sleep {LEASE_S}");
        spawn(Command::new("/bin/sh").args(["-c", &script]), queue).map(Self)
    }
}

impl Drop for StandbyKeeper {
    fn drop(&mut self) {
        // A panic is a crash.
        if !std::thread::panicking() {
            let _ = self.0.kill().and_then(|()| self.0.wait());
        }
    }
}

/// The exclusive right to a device that only a keeper holds. A running daemon's device has no keeper.
pub(super) struct KeptDevice {
    keeper: Pid,
    /// The kernel's description of the keeper's queue.
    fdinfo: PathBuf,
    _lock: File,
}

impl KeptDevice {
    pub fn claim(ifname: &str) -> Option<Self> {
        let own_netns = fs::read_link("/proc/thread-self/ns/net").ok()?;
        let claim = |process: &Path| {
            let keeper = Pid::from_raw(process.file_name()?.to_str()?.parse().ok()?)?;
            fs::read(process.join("comm")).ok().filter(|name| name == b"sleep\n")?;
            fs::read_link(process.join("ns/net")).ok().filter(|netns| *netns == own_netns)?;
            let fdinfo = process.join("fdinfo/1");
            let file = File::open(&fdinfo).ok()?;
            // The lock comes first: after another daemon's claim, the keeper is dead and the file is unreadable.
            file.try_lock().ok()?;
            let text = io::read_to_string(&file).ok()?;
            text.lines().find(|line| line.strip_prefix("iff:\t") == Some(ifname))?;
            Some(Self { keeper, fdinfo, _lock: file })
        };
        fs::read_dir("/proc").ok()?.flatten().find_map(|entry| claim(&entry.path()))
    }

    /// Returns once the keeper has closed its queue, which would swallow a share of the packets.
    pub fn end_keeper(self) -> io::Result<()> {
        match kill_process(self.keeper, Signal::KILL) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => {}
            Err(error) => return Err(error.into()),
        }
        for _ in (0..EXIT_POLLS_MAX).take_while(|_| self.fdinfo.exists()) {
            std::thread::sleep(EXIT_POLL_INTERVAL);
        }
        Ok(())
    }
}

/// Deletes the device with this name if it waits for a daemon. It leaves that of a running daemon or an administrator.
pub fn remove_kept_device(ifname: &str) -> io::Result<()> {
    let Some(index) = interface_index(ifname) else { return Ok(()) };
    let Some(kept) = KeptDevice::claim(ifname) else { return Ok(()) };
    // The keeper's exit alone would delete it only a moment after this function returns.
    let mut link = LinkMessage::default();
    link.header.index = index;
    Netlink::open()?.change(Message::DelLink(link), 0)?;
    kept.end_keeper()
}
