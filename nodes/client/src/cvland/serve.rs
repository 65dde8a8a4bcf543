//! The data daemon's event loop: local socket, timers and interface changes.

use super::Daemon;
use super::forward::CounterRequests;
use super::run_mark::RunMark;
use cvlan_link::local::{self, Reply, Request};
use cvlan_system::interfaces::{Interfaces, name_servers};
use cvlan_system::network_watch::{NetworkWatch, Watch};
use cvlan_tunnel::{HostNetwork, Tunnel};
use nix::time::{ClockId, clock_gettime};
use std::sync::Arc;
use std::time::SystemTime;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Duration, Instant, sleep_until};

/// Maximum number of concurrent local connections.
const CONNECTIONS_MAX: usize = 8;

/// A wall clock that gained this much since the sessions began has been stepped. A smaller gain is
/// harmless: a reboot takes longer, so later handshakes still have newer timestamps.
const JUMP: Duration = Duration::from_secs(5);
/// A tick that is this late means that the machine was suspended or the process was stopped.
const SLEPT: Duration = Duration::from_secs(20);

type Ask = (Request, oneshot::Sender<Reply>);

/// Why the daemon exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The machine disconnects from its CVLAN.
    Stop,
    /// Another process takes over.
    Restart,
}

/// Serves `daemon` on `listener` until `shutdown` resolves; the tunnel is then down. `run_mark`
/// must be read before this process writes to its state directory.
pub async fn serve<T: Tunnel>(
    mut daemon: Daemon<T>,
    listener: UnixListener,
    ifname: &str,
    mut run_mark: RunMark,
    ended: impl Future<Output = Ending>,
) {
    let counters = daemon.counters.clone();
    let (asks_tx, mut asks) = mpsc::channel::<Ask>(CONNECTIONS_MAX);
    let free = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut watch = Watch::with_routes();
    let mut clock = Clock::read();
    // Before any request, so that the tunnel knows the host's networks.
    daemon.host_network_set(read_host_network(ifname));
    daemon.begin().await;
    let after = daemon.tick(std::time::Instant::now()).await;
    let (mut due, mut awake_until) = (Instant::now() + after, since_boot() + after + SLEPT);
    tokio::pin!(ended);
    let ending = loop {
        tokio::select! {
            ending = &mut ended => break ending,
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => connection_start(stream, &free, &asks_tx, &counters),
                Err(error) => {
                    // Most likely out of file descriptors, which is transient.
                    tracing::warn!("accept: {error}");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            },
            Some((request, answer)) = asks.recv() => {
                let mut reply = daemon.handle(request, std::time::Instant::now()).await;
                if let Reply::Status(status) = &mut reply {
                    let late = run_mark.clock_late(SystemTime::now(), &status.peers);
                    status.warnings.extend(late);
                }
                // The client may be gone; the request has taken effect anyway.
                let _ = answer.send(reply);
                due = Instant::now();
            }
            () = watch.changed() => {
                daemon.host_network_set(read_host_network(ifname));
                due = Instant::now();
            }
            () = sleep_until(due) => {
                if let Some(gained) = clock.gained(Clock::read()) {
                    tracing::info!("the clock jumped forward by {} s; restarting sessions", gained.as_secs());
                    daemon.clock_jumped().await;
                }
                let begun = since_boot();
                if begun > awake_until {
                    tracing::info!("resumed from suspend; probing peers");
                    daemon.slept();
                }
                run_mark.update(SystemTime::now());
                let after = daemon.tick(std::time::Instant::now()).await;
                // The machine may also be suspended during the tick.
                (due, awake_until) = (Instant::now() + after, begun + after + SLEPT);
            }
        }
    };
    match ending {
        Ending::Stop => daemon.stop().await,
        Ending::Restart => daemon.hand_over().await,
    }
}

/// Returns the time since boot, including suspend. Zero if the kernel does not report it.
fn since_boot() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::ZERO, Duration::from)
}

/// Offset of the wall clock from the boot clock, in milliseconds. Handshake timestamps are the wall
/// clock at session start plus elapsed boot time.
#[derive(Clone, Copy)]
struct Clock(i64);

impl Clock {
    fn read() -> Self {
        let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        // Without a boot clock, no jump is ever detected.
        let steady = clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(wall, Duration::from);
        Self(wall.as_millis() as i64 - steady.as_millis() as i64)
    }

    /// Returns the size of a forward jump since the last detected jump or backward step.
    fn gained(&mut self, now: Self) -> Option<Duration> {
        let gained = Duration::from_millis((now.0 - self.0).max(0).unsigned_abs());
        if now.0 < self.0 || gained >= JUMP {
            *self = now;
        }
        (gained >= JUMP).then_some(gained)
    }
}

fn read_host_network(ifname: &str) -> HostNetwork {
    let read = Interfaces::read()
        .inspect_err(|error| tracing::warn!("cannot read the interfaces: {error}"));
    let interfaces = read.unwrap_or_default();
    HostNetwork {
        networks: interfaces.networks(ifname),
        tunnels: interfaces.tunnels(ifname),
        required: interfaces.routers(ifname),
        name_servers: name_servers(),
        ..HostNetwork::default()
    }
}

fn connection_start(
    stream: UnixStream,
    free: &Arc<Semaphore>,
    asks: &mpsc::Sender<Ask>,
    counters: &Option<CounterRequests>,
) {
    if !local::allowed(&stream) {
        tracing::warn!("rejected a local connection from another user");
        return;
    }
    let Ok(permit) = free.clone().try_acquire_owned() else {
        tracing::warn!("rejected a local connection: the limit of {CONNECTIONS_MAX} is reached");
        return;
    };
    let (asks, counters) = (asks.clone(), counters.clone());
    tokio::spawn(async move {
        // No idle timeout: the control daemon is silent while nothing changes.
        let served = local::serve(stream, Duration::MAX, |request| {
            ask(request, asks.clone(), counters.clone())
        });
        if let Err(error) = served.await {
            tracing::warn!("local connection: {error}");
        }
        drop(permit);
    });
}

async fn ask(
    request: Request,
    asks: mpsc::Sender<Ask>,
    counters: Option<CounterRequests>,
) -> Reply {
    // cvlan-ctrl polls without peers every second. All other status requests come from users and
    // need current counters.
    let is_for_people = matches!(&request, Request::Status(question) if !question.without_peers);
    if let Some(counters) = counters.filter(|_| is_for_people) {
        counters.wait_for_reading().await;
    }
    let (answer, reply) = oneshot::channel();
    let _ = asks.send((request, answer)).await;
    reply.await.unwrap_or_else(|_| Reply::error("ending", "cvland is shutting down"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_is_put_ahead_is_told_from_time_that_passes() {
        let mut clock = Clock(0);
        for (ahead_ms, gained_s) in [
            (0, None),
            (4_000, None),
            (5_000, Some(5)),
            (5_000, None),
            // The clock is an hour behind, and is then corrected.
            (-3_600_000, None),
            (-3_600_000, None),
            (5_000, Some(3_605)),
            (86_405_000, Some(86_400)),
        ] {
            let gained = clock.gained(Clock(ahead_ms));
            assert_eq!(gained, gained_s.map(Duration::from_secs), "{ahead_ms}");
        }
        assert!(clock.gained(Clock::read()).is_some() && clock.gained(Clock::read()).is_none());
    }
}
