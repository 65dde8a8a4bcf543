//! Ends a hung `cvland`, because the machine's DNS queries pass through it. After its exit,
//! queries reach the network's servers directly.
//!
//! The process exits if a monitored thread stalls. systemd kills it if the whole process is
//! stopped. The main loop is not monitored, because it waits for the disk.

use cvlan_link::daemon::{feed_watchdog, start_watchdog};
use cvlan_system::heartbeat::{self, Stall};
use std::io;
use std::thread::{Builder, sleep};
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Leaves 3 s of a 10 s outage for the unit's `RestartSec` and the next start.
const SYSTEMD_TIMEOUT: Duration = Duration::from_secs(7);
/// Consecutive checks without progress before the process exits, shortly before systemd kills it.
const STALLED_CHECKS_MAX: u32 = 5;
/// Time for the last log message. A blocked standard error may be the cause of the stall.
const LOG_TIMEOUT: Duration = Duration::from_millis(200);

/// Starts the watchdog thread, which runs until the process exits.
pub fn start() -> io::Result<()> {
    Builder::new().name("watchdog".to_owned()).spawn(run).map(drop)
}

fn run() {
    if let Err(error) = start_watchdog(SYSTEMD_TIMEOUT) {
        tracing::warn!(
            "cannot start systemd's watchdog: {error}; systemd may not restart cvland if it \
             hangs. To start the watchdog, restart cvland"
        );
    }
    loop {
        sleep(CHECK_INTERVAL);
        match heartbeat::check() {
            // Logging could block this thread. systemd reports a watchdog that is not fed.
            None => _ = feed_watchdog(),
            Some(stall) if stall.checks >= STALLED_CHECKS_MAX => exit(stall),
            Some(_) => {}
        }
    }
}

fn exit(Stall { thread, checks }: Stall) -> ! {
    let seconds = (CHECK_INTERVAL * checks).as_secs();
    let _ = Builder::new().spawn(move || {
        tracing::error!(
            "the {thread} thread has made no progress for {seconds} s; exiting, so that the \
             service manager can restart cvland"
        );
    });
    sleep(LOG_TIMEOUT);
    std::process::exit(1)
}
