//! Blocking waits on files and sockets that a stop signal can interrupt.

use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use rustix::io::Errno;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

/// A signal that stops waiting threads.
pub(crate) struct Stop(OwnedFd);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waited {
    /// The file is ready, or the timeout has expired.
    Ready,
    Stopped,
}

impl Stop {
    pub fn new() -> io::Result<Self> {
        Ok(Self(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?))
    }

    /// Stops the threads that are waiting now, and all that wait later.
    pub fn now(&self) {
        // This fails only after 2^64 calls.
        let _ = rustix::io::write(&self.0, &1_u64.to_ne_bytes());
    }
}

/// Waits until `file` is ready.
pub(crate) fn wait(
    file: impl AsFd,
    flags: PollFlags,
    stop: Option<&Stop>,
    most: Option<Duration>,
) -> Waited {
    let most = most.and_then(|most| Timespec::try_from(most).ok());
    let own = PollFd::new(&file, flags);
    let Some(stop) = stop else {
        let _ = poll(&mut [own], most.as_ref());
        return Waited::Ready;
    };
    let mut files = [own, PollFd::new(&stop.0, PollFlags::IN)];
    loop {
        match poll(&mut files, most.as_ref()) {
            Err(Errno::INTR) => {}
            // The next read reports the error.
            Err(_) => return Waited::Ready,
            Ok(_) => {
                let [_, stopped] = &files;
                let is_stopped = !stopped.revents().is_empty();
                return if is_stopped { Waited::Stopped } else { Waited::Ready };
            }
        }
    }
}
