//! Blocking waits on files and sockets that a stop signal can interrupt.

use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use rustix::io::Errno;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// A signal that stops waiting threads.
pub(crate) struct StopSignal {
    event: OwnedFd,
    is_set: AtomicBool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitResult {
    /// The file is ready, or the timeout has expired.
    Ready,
    Stopped,
}

impl StopSignal {
    pub fn new() -> io::Result<Self> {
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Self { event, is_set: AtomicBool::new(false) })
    }

    /// Stops the threads that are waiting now, and all that wait later.
    pub fn signal(&self) {
        self.is_set.store(true, Relaxed);
        // This fails only after 2^64 calls.
        let _ = rustix::io::write(&self.event, &1_u64.to_ne_bytes());
    }

    /// For a thread that is too busy to wait.
    pub fn is_signalled(&self) -> bool {
        self.is_set.load(Relaxed)
    }
}

/// Waits until `file` is ready.
pub(crate) fn wait(
    file: impl AsFd,
    flags: PollFlags,
    stop: Option<&StopSignal>,
    timeout: Option<Duration>,
) -> WaitResult {
    let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
    let file_fd = PollFd::new(&file, flags);
    let Some(stop) = stop else {
        let _ = poll(&mut [file_fd], timeout.as_ref());
        return WaitResult::Ready;
    };
    let mut files = [file_fd, PollFd::new(&stop.event, PollFlags::IN)];
    loop {
        match poll(&mut files, timeout.as_ref()) {
            Err(Errno::INTR) => {}
            // The next read reports the error.
            Err(_) => return WaitResult::Ready,
            Ok(_) => {
                let [_, stopped] = &files;
                let is_stopped = !stopped.revents().is_empty();
                return if is_stopped { WaitResult::Stopped } else { WaitResult::Ready };
            }
        }
    }
}
