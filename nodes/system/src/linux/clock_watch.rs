//! Detects a step of the wall clock, and a resume from suspend (`TFD_TIMER_CANCEL_ON_SET` in timerfd_create(2)).

use super::readable;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;
use tokio::io::unix::AsyncFd;

/// The timer's expiry, as a Unix time. Only its cancellation matters.
const NEVER: Duration = Duration::from_secs(u32::MAX as u64);

/// Tokio's timers stand still during a suspend, so a daemon that sleeps for long needs this watch.
pub struct ClockWatch(Option<AsyncFd<OwnedFd>>);

impl Default for ClockWatch {
    fn default() -> Self {
        let timer =
            subscribe().inspect_err(|error| tracing::debug!(%error, "cannot watch the clock"));
        Self(timer.ok())
    }
}

impl ClockWatch {
    /// Cancel-safe.
    pub async fn changed(&mut self) {
        let Some(timer) = &self.0 else { return std::future::pending().await };
        self.0 = match timer.readable().await {
            Ok(_) => Self::default().0,
            Err(_) => None,
        };
    }
}

fn subscribe() -> io::Result<AsyncFd<OwnedFd>> {
    let timer = TimerFd::new(ClockId::CLOCK_REALTIME, TimerFlags::TFD_CLOEXEC)?;
    let flags = TimerSetTimeFlags::TFD_TIMER_ABSTIME | TimerSetTimeFlags::TFD_TIMER_CANCEL_ON_SET;
    timer.set(Expiration::OneShot(NEVER.into()), flags)?;
    readable(timer.as_fd().try_clone_to_owned()?)
}
