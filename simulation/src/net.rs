//! The network of a simulated cluster. It models connections, not datagrams.
//!
//! ```text
//! connect ─► two pipes ─► a relay per direction: frames in order, each after a delay ─► accept, in the other process
//!                              ▲ cut: held back, delivered after the heal, or the connection breaks
//!                              │ swallow: this frame and all later ones are lost, neither side is notified
//!                              └ break, a killed process: both sides are notified; a power cut: neither is
//! ```
//! Loss, duplication and reordering happen below a connection. A member sees them as a connection
//! that is slow, stalled, broken or half-open. Every frame is in the trace. The network has delays
//! but no bandwidth. A test in raft/ covers slow links.

use crate::lock;
use crate::runtime::{NodeRt, Process, ProcessScope, Until, Waiters, now_us, sleep_us};
use crate::trace::{MarkKind, Trace};
use bytes::Bytes;
use cvlan_core::Rules;
use cvlan_core::generator::Rng;
use cvlan_raft::types::{Cfg, Rx, Tx};
use cvlan_raft::{Member, Pipe, Transport};
use openraft::AsyncRuntime;
use openraft::async_runtime::{MpscReceiver, MpscSender, Select2, Select3};
use openraft::type_config::TypeConfigExt;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::{Arc, Mutex, Weak};
use std::task::Waker;

/// Number of frames that a side can write before the other side reads.
const PIPE_CAPACITY: usize = 32;

/// Maximum number of frames in flight per direction. Further ones wait in the pipe.
const WINDOW: usize = 64;

/// Poll interval of a partitioned direction, µs.
const PARTITION_POLL_US: u64 = 20_000;

/// Connect timeout across a partition or to a powered-off machine, µs.
const CONNECT_TIMEOUT_US: u64 = 1_500_000;

/// A temporary network fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Nothing passes from the first set of machines to the second.
    Cut(BTreeSet<usize>, BTreeSet<usize>),
    /// Extra latency between two machines, µs.
    Slow(usize, usize, u64),
}

/// The simulated network. Cheap to clone.
#[derive(Clone)]
pub struct Net(Arc<Inner>);

struct Inner {
    trace: Trace,
    /// Base latency, µs. A frame takes between one and two times this.
    base_us: u64,
    state: Mutex<State>,
}

struct State {
    rng: Rng,
    listeners: BTreeMap<usize, Listener>,
    /// Machines that are powered off.
    powered_off: BTreeSet<usize>,
    effects: BTreeMap<u64, Effect>,
    last_effect: u64,
    connections: Vec<Weak<Connection>>,
    opened: u64,
}

/// Accepts connections to a machine.
#[derive(Clone)]
pub struct Listener {
    /// The member that serves them.
    pub member: Member<Rules, NodeRt>,
    /// The process that it runs in.
    pub process: Arc<Process>,
}

/// A connection, from the machine that opened it to the other one.
struct Connection {
    id: u64,
    ends: [usize; 2],
    now: Mutex<Condition>,
}

#[derive(Default)]
struct Condition {
    broken: bool,
    /// Per direction: all further frames are dropped.
    blackholed: [bool; 2],
    /// Per end: its machine lost power, so the other end was not notified.
    silent: [bool; 2],
    waiters: Waiters,
}

/// Returns a machine's name, which is also its address.
pub fn address(machine: usize) -> String {
    format!("s{machine}:8445")
}

fn machine_of(address: &str) -> Option<usize> {
    address.strip_prefix('s')?.strip_suffix(":8445")?.parse().ok()
}

impl Net {
    /// Creates a network without faults.
    pub fn new(mut rng: Rng, trace: Trace) -> Self {
        let base_us = [100, 300, 1_000, 4_000].get(rng.below(4) as usize).copied().unwrap_or(300);
        let state = State {
            rng,
            listeners: BTreeMap::new(),
            powered_off: BTreeSet::new(),
            effects: BTreeMap::new(),
            last_effect: 0,
            connections: Vec::new(),
            opened: 0,
        };
        Self(Arc::new(Inner { trace, base_us, state: Mutex::new(state) }))
    }

    /// Returns the transport for the member that runs on a machine.
    pub fn transport(&self, machine: usize, member: u64) -> SimTransport {
        SimTransport { net: self.clone(), machine, member }
    }

    /// Sets a machine's listener. With `None`, connections are refused.
    pub fn listen(&self, machine: usize, listener: Option<Listener>) {
        let mut state = lock(&self.0.state);
        match listener {
            Some(listener) => drop(state.listeners.insert(machine, listener)),
            None => drop(state.listeners.remove(&machine)),
        }
    }

    /// Switches a machine's power. Without power, the other ends of its connections are not
    /// notified.
    pub fn power(&self, machine: usize, on: bool) {
        let mut state = lock(&self.0.state);
        if on {
            state.powered_off.remove(&machine);
            return;
        }
        state.powered_off.insert(machine);
        for connection in state.live() {
            for (end, silent) in connection.ends.iter().zip(&mut lock(&connection.now).silent) {
                *silent |= *end == machine;
            }
        }
    }

    /// Starts an effect and returns the id that ends it.
    pub fn begin(&self, effect: Effect) -> u64 {
        let mut state = lock(&self.0.state);
        state.last_effect += 1;
        let number = state.last_effect;
        state.effects.insert(number, effect);
        number
    }

    /// Ends an effect. After a partition, some of the connections that it blocked are broken.
    pub fn end(&self, number: u64) {
        let mut broken = Vec::new();
        {
            let mut state = lock(&self.0.state);
            if let Some(Effect::Cut(from, to)) = state.effects.remove(&number) {
                for connection in state.live() {
                    let [a, b] = connection.ends;
                    let held = from.contains(&a) && to.contains(&b)
                        || from.contains(&b) && to.contains(&a);
                    if held && state.rng.one_in(2) {
                        broken.push(connection);
                    }
                }
            }
        }
        broken.iter().for_each(|connection| connection.end());
    }

    /// Breaks all connections between two machines, or drops all later frames from `a` to `b`.
    pub fn disturb(&self, a: usize, b: usize, blackhole: bool) {
        let between: Vec<_> =
            lock(&self.0.state).live().filter(|c| c.ends == [a, b] || c.ends == [b, a]).collect();
        for connection in between {
            if !blackhole {
                connection.end();
                continue;
            }
            let direction = usize::from(connection.ends != [a, b]);
            if let Some(blackholed) = lock(&connection.now).blackholed.get_mut(direction) {
                *blackholed = true;
            }
        }
    }

    /// Ends all effects.
    pub fn heal(&self) {
        let effects: Vec<u64> = lock(&self.0.state).effects.keys().copied().collect();
        effects.into_iter().for_each(|number| self.end(number));
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> usize {
        lock(&self.0.state).live().count()
    }

    /// Returns true if a request from one machine to another would get a response.
    pub fn is_reachable(&self, from: usize, to: usize) -> bool {
        !self.cut(from, to) && !self.cut(to, from) && !self.is_powered_off(to)
    }

    fn cut(&self, from: usize, to: usize) -> bool {
        lock(&self.0.state).effects.values().any(|effect| match effect {
            Effect::Cut(these, those) => these.contains(&from) && those.contains(&to),
            Effect::Slow(..) => false,
        })
    }

    /// Returns the latency of a frame, µs.
    fn delay(&self, from: usize, to: usize) -> u64 {
        let state = &mut *lock(&self.0.state);
        let extra_us = state.effects.values().map(|effect| match effect {
            Effect::Slow(a, b, us) if [*a, *b] == [from, to] || [*b, *a] == [from, to] => *us,
            Effect::Slow(..) | Effect::Cut(..) => 0,
        });
        let extra_us: u64 = extra_us.sum();
        let usual = self.0.base_us + state.rng.below(self.0.base_us);
        let usual = if state.rng.one_in(500) { usual * 20 } else { usual };
        usual + extra_us / 2 + state.rng.below(extra_us)
    }

    fn is_powered_off(&self, machine: usize) -> bool {
        lock(&self.0.state).powered_off.contains(&machine)
    }

    /// Forwards frames in one direction until the connection closes.
    async fn relay(
        self,
        connection: Arc<Connection>,
        direction: usize,
        mut rx: Rx<NodeRt, Bytes>,
        tx: Tx<NodeRt, Bytes>,
    ) {
        let [from, to] =
            if direction == 0 { connection.ends } else { [connection.ends[1], connection.ends[0]] };
        let mut in_flight: VecDeque<(u64, u64, Bytes)> = VecDeque::new();
        let (mut last_due, mut open) = (0, true);
        loop {
            let (now, cut) = (now_us(), self.cut(from, to));
            if let Some((_, sent, frame)) = in_flight.pop_front_if(|(due, ..)| *due <= now && !cut)
            {
                if connection.blackholed(direction) || self.is_powered_off(to) {
                    continue;
                }
                let (id, sum) = (connection.id, crc32c::crc32c(&frame));
                let sign = MarkKind::Frame(from, sent);
                self.0.trace.mark(
                    Some(to),
                    sign,
                    format_args!("frame of s{from} #{id} {} {sum:08x}", frame.len()),
                );
                match Cfg::<NodeRt>::select2(connection.broken(), tx.send(frame)).await {
                    Select2::Second(Ok(())) => continue,
                    Select2::First(()) | Select2::Second(Err(_)) => {}
                }
                return connection.end();
            }
            if in_flight.is_empty() && !open {
                // A machine that lost power sends no reset. The other end finds out when it sends
                // after the machine has restarted.
                if connection.is_silent(direction) {
                    connection.broken().await;
                }
                return connection.end();
            }
            let wake =
                in_flight.front().map(|(due, ..)| if cut { now + PARTITION_POLL_US } else { *due });
            let next = async {
                if open && in_flight.len() < WINDOW {
                    rx.recv().await
                } else {
                    std::future::pending().await
                }
            };
            let until = async {
                match wake {
                    Some(at) => sleep_us(at.saturating_sub(now)).await,
                    None => std::future::pending().await,
                }
            };
            match Cfg::<NodeRt>::select3(connection.broken(), next, until).await {
                Select3::First(()) => return,
                Select3::Second(Some(frame)) => {
                    last_due = (now_us() + self.delay(from, to)).max(last_due);
                    in_flight.push_back((last_due, now_us(), frame));
                }
                Select3::Second(None) => open = false,
                Select3::Third(()) => {}
            }
        }
    }
}

impl State {
    fn live(&mut self) -> impl Iterator<Item = Arc<Connection>> + use<> {
        self.connections.retain(|connection| connection.strong_count() > 0);
        let live: Vec<_> = self.connections.iter().filter_map(Weak::upgrade).collect();
        live.into_iter()
    }
}

impl Connection {
    fn end(&self) {
        let wakers = {
            let mut now = lock(&self.now);
            now.broken = true;
            now.waiters.take_wakers()
        };
        wakers.for_each(Waker::wake);
    }

    fn broken(&self) -> impl Future<Output = ()> {
        Until::new(&self.now, |now| (now.broken, &mut now.waiters))
    }

    fn is_silent(&self, end: usize) -> bool {
        lock(&self.now).silent.get(end).copied().unwrap_or_default()
    }

    fn blackholed(&self, direction: usize) -> bool {
        lock(&self.now).blackholed.get(direction).copied().unwrap_or_default()
    }
}

/// One member's transport to the others.
#[derive(Clone)]
pub struct SimTransport {
    net: Net,
    machine: usize,
    member: u64,
}

impl Transport<NodeRt> for SimTransport {
    async fn connect(&self, to: u64, address: &str) -> io::Result<Pipe<NodeRt>> {
        let Some(remote) = machine_of(address) else {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("{address:?} of member {to}"),
            ));
        };
        let (net, local) = (&self.net, self.machine);
        let limit = now_us() + CONNECT_TIMEOUT_US;
        sleep_us(net.delay(local, remote)).await;
        while net.cut(local, remote) || net.cut(remote, local) || net.is_powered_off(remote) {
            if now_us() > limit {
                return Err(io::ErrorKind::TimedOut.into());
            }
            sleep_us(PARTITION_POLL_US).await;
        }
        let (connection, listener) = {
            let mut state = lock(&net.0.state);
            let listener = state
                .listeners
                .get(&remote)
                .cloned()
                .filter(|listener| !listener.process.is_dead());
            let Some(listener) = listener else {
                return Err(io::ErrorKind::ConnectionRefused.into());
            };
            state.opened += 1;
            let id = state.opened;
            let connection =
                Arc::new(Connection { id, ends: [local, remote], now: Mutex::default() });
            state.connections.push(Arc::downgrade(&connection));
            (connection, listener)
        };
        net.0.trace.line(format_args!(
            "s{local} connects to s{remote}, m{} to m{to}: #{}",
            self.member, connection.id
        ));
        let (mine, theirs) = net.pipes(&connection);
        let (member, from) = (listener.member.clone(), self.member);
        let _accepted =
            listener.process.spawn(async move { member.accept(Some(from), true, theirs).await });
        Ok(mine)
    }
}

impl Net {
    /// The two ends of a connection, with the relays between them.
    fn pipes(&self, connection: &Arc<Connection>) -> (Pipe<NodeRt>, Pipe<NodeRt>) {
        let channel = || Cfg::<NodeRt>::mpsc::<Bytes>(PIPE_CAPACITY);
        let ((here_tx, from_here), (to_there, there_rx)) = (channel(), channel());
        let ((there_tx, from_there), (to_here, here_rx)) = (channel(), channel());
        // The relays belong to the simulation, so they survive a killed process.
        let _world = ProcessScope::enter(None);
        let _there = NodeRt::spawn(self.clone().relay(connection.clone(), 0, from_here, to_there));
        let _here = NodeRt::spawn(self.clone().relay(connection.clone(), 1, from_there, to_here));
        (Pipe { tx: here_tx, rx: here_rx }, Pipe { tx: there_tx, rx: there_rx })
    }
}
