//! The process tree of a session, from proc(5).

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::collections::BTreeMap;
use std::fs;
use std::os::fd::OwnedFd;
use tokio::signal::unix::{SignalKind, signal};

/// Maximum number of processes that get a hangup. Each needs a file descriptor.
const DESCENDANTS_MAX: usize = 512;

pub(super) fn parent_of(process: &u32) -> Option<u32> {
    let status = fs::read(format!("/proc/{process}/status")).ok()?;
    let status = String::from_utf8_lossy(&status);
    status.lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()
}

/// The ids of this process's descendants.
fn find_descendants(mut children_of: impl FnMut(u32) -> Vec<u32>) -> Vec<u32> {
    let mut found = vec![std::process::id()];
    for index in 0..DESCENDANTS_MAX {
        let Some(&parent) = found.get(index) else { break };
        found.extend(children_of(parent));
    }
    found.into_iter().skip(1).take(DESCENDANTS_MAX).collect()
}

/// Reads every process of the host.
pub(super) fn scan_descendants() -> Vec<u32> {
    let mut children = BTreeMap::<Option<u32>, Vec<u32>>::new();
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    for process in entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()) {
        children.entry(parent_of(&process)).or_default().push(process);
    }
    find_descendants(|parent| children.remove(&Some(parent)).unwrap_or_default())
}

/// Is cheap enough to repeat, but follows only main threads, and needs a kernel with `CONFIG_PROC_CHILDREN`.
pub(super) fn poll_descendants() -> Vec<u32> {
    find_descendants(|parent| {
        let listed = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children"));
        listed.unwrap_or_default().split(' ').filter_map(|id| id.parse().ok()).collect()
    })
}

/// Processes that stay known after sshd has exited. A handle never refers to a later process with the same id.
#[derive(Default)]
pub(super) struct Descendants(BTreeMap<u32, OwnedFd>);

impl Descendants {
    pub fn replace(&mut self, ids: &[u32]) {
        self.0.retain(|id, _| ids.contains(id));
        self.add(ids);
    }

    pub fn add(&mut self, ids: &[u32]) {
        let open = |id: u32| pidfd_open(Pid::from_raw(id.cast_signed())?, PidfdFlags::empty()).ok();
        for &id in ids {
            if self.0.len() < DESCENDANTS_MAX && !self.0.contains_key(&id) {
                self.0.extend(open(id).map(|handle| (id, handle)));
            }
        }
    }

    /// Without a terminal, a command would not notice that its connection has closed.
    pub fn hang_up(&self) {
        for process in self.0.values() {
            let _ = pidfd_send_signal(process, Signal::HUP);
        }
    }
}

/// Lets a command finish although it ends the session in which it runs. The handler stays until the process exits.
pub fn ignore_hangup() {
    let _ = signal(SignalKind::hangup());
}
