//! Judges packets by the access rules. No I/O, no clock: the caller says the time in milliseconds.
//!
//! ```text
//!  packet ─► Content ─┐                           ┌─ open: the rule counts the connection
//!  addresses ─► class ┴─► core's Access ─ judge ──┤
//!                                                 └─ closed: the drop is remembered
//! ```
//! - **TCP**: the first packet of a connection needs a rule for its port, and so does all that the end which began it
//!   sends. A connection ends with its next packet once no rule allows it.
//! - **UDP**: an answer passes if its question passed lately, and still would.
//! - **Pings** pass where anything is open, and ICMP errors where the packet that they quote may pass.
//! - **Pieces** of a packet pass where anything is open: the first piece was judged by its port.
//!
//! What is remembered outlives a filter, as others follow it: [`FilterMemory`].

mod flows;
mod hosts;
mod passed;

use crate::PublicKey;
use crate::packet::{Content, addresses, content, quoted};
use cvlan_core::policy::access::{Access, Judgement, Sides};
use flows::{End, Flow, Flows};
use foldhash::fast::RandomState;
use hosts::Hosts;
use passed::{Direction, PassedFlow, PassedFlows};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};

pub use cvlan_core::policy::port::Port;
pub use hosts::FilterMember;

/// How long an answer by UDP may take, and how long the next one after it, seconds.
const UDP_S: u64 = 180;
/// The first ephemeral port of most systems: programs that begin a connection get a port from here on.
const EPHEMERAL_PORTS: u16 = 32_768;
/// Kinds of drops that are remembered.
const DROPS_MAX: usize = 256;

/// Looked up for every packet. Nothing depends on its order.
#[allow(clippy::disallowed_types)]
type FastMap<K, V> = std::collections::HashMap<K, V, RandomState>;

/// What the machines of a CVLAN may send each other.
pub struct Filter {
    access: Access,
    hosts: Hosts,
    /// By the place of the rule.
    counts: Vec<Arc<Count>>,
    passed: PassedFlows,
    memory: Arc<FilterMemory>,
}

#[derive(Default)]
struct Count {
    opened: AtomicU64,
    dropped: AtomicU64,
}

/// What is remembered of packets.
pub struct FilterMemory {
    /// Connections by TCP. They may be silent for as long as they like.
    connections: Flows,
    /// Exchanges by UDP.
    exchanges: Flows,
    drops: Mutex<BTreeMap<DropKey, Drops>>,
    /// By the number of the rule.
    counts: Mutex<BTreeMap<u32, Arc<Count>>>,
}

impl Default for FilterMemory {
    fn default() -> Self {
        Self {
            connections: Flows::new(u64::MAX),
            exchanges: Flows::new(UDP_S),
            drops: Mutex::default(),
            counts: Mutex::default(),
        }
    }
}

/// From which machine, to which one, for which port, and because of which rule.
type DropKey = (IpAddr, IpAddr, Port, Option<Arc<str>>);

#[derive(Clone, Copy, Debug)]
struct Drops {
    packets: u64,
    last_ms: u64,
}

/// Packets that did not pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dropped {
    /// Who sent them.
    pub from: IpAddr,
    /// Whom they were for.
    pub to: IpAddr,
    /// What they were for; of an answer, the port that it came from.
    pub port: Port,
    /// The rule that denies them; `None`: no rule allows them.
    pub rule: Option<Arc<str>>,
    /// How many there were.
    pub packets: u64,
    /// For how long there was no other one.
    pub quiet_ms: u64,
}

/// How often a rule decided.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleCount {
    /// Its name.
    pub name: Arc<str>,
    /// Connections, flows and pings that it let begin.
    pub opened: u64,
    /// Packets that it held back.
    pub dropped: u64,
}

/// What a filter has done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FilterReport {
    /// All that concern this machine, in the order of their numbers.
    pub rules: Vec<RuleCount>,
    /// The latest first.
    pub dropped: Vec<Dropped>,
}

/// What becomes of a packet: by which rule, for which port, and whether it begins something.
type Decision = (Judgement, Port, bool);

/// The machines at both ends of a packet, as far as they are known.
type Ends<'f> = (Option<&'f Sides>, Option<&'f Sides>);

impl Filter {
    /// The rules for `own`, or those for a gateway, and all machines that they may be about. Of two machines with one
    /// address the later one has it.
    pub fn new<'m>(
        access: Access,
        own: Option<&FilterMember>,
        members: impl IntoIterator<Item = &'m FilterMember>,
        memory: Arc<FilterMemory>,
    ) -> Self {
        let hosts = Hosts::new(&access, own, members);
        let counts = memory.counts_of(&access);
        Self { access, hosts, counts, passed: PassedFlows::new(), memory }
    }

    /// True if a packet of this machine may go to the peer.
    pub fn lets_out(&self, packet: &[u8], peer: &PublicKey, now_ms: u64) -> bool {
        let (local, remote) = (|ip| self.hosts.local(ip), |ip| self.hosts.remote(ip, Some(peer)));
        let ends = |from, to| (local(from), remote(to));
        let quoted_ends = |from, to| (remote(from), local(to));
        self.lets(packet, (Direction::Out, Some(peer)), now_ms, ends, quoted_ends)
    }

    /// True if a packet from the peer may come in. `None`: no peer has its source address.
    pub fn lets_in(&self, packet: &[u8], peer: Option<&PublicKey>, now_ms: u64) -> bool {
        let (local, remote) = (|ip| self.hosts.local(ip), |ip| self.hosts.remote(ip, peer));
        let ends = |from, to| (remote(from), local(to));
        self.lets(packet, (Direction::In, peer), now_ms, ends, |from, to| (local(from), remote(to)))
    }

    /// True if a gateway may pass on the packet. `peer` says which peer an address is behind that no machine has.
    pub fn lets_through(
        &self,
        packet: &[u8],
        peer: impl Fn(IpAddr) -> Option<PublicKey>,
        now_ms: u64,
    ) -> bool {
        let both = |from, to| (self.hosts.forwarded(from, &peer), self.hosts.forwarded(to, &peer));
        self.lets(packet, (Direction::Through, None), now_ms, both, both)
    }

    /// `ends` are those of the packet, and `quoted_ends` those of a packet that an error quotes.
    fn lets<'f>(
        &'f self,
        packet: &[u8],
        (direction, peer): (Direction, Option<&PublicKey>),
        now_ms: u64,
        ends: impl Fn(IpAddr, IpAddr) -> Ends<'f>,
        quoted_ends: impl Fn(IpAddr, IpAddr) -> Ends<'f>,
    ) -> bool {
        let flow = self.passed.find(packet, peer, direction, now_ms);
        if flow.as_ref().is_some_and(PassedFlow::is_known) {
            return true;
        }
        let Some((source, target, _)) = addresses(packet) else { return false };
        let judged = || match content(packet)? {
            Content::Error => {
                let (source, target, content) = quoted(packet)?;
                let (from, to) = quoted_ends(source, target);
                let (judgement, port, _) = self.judge((from?, to?), content, None);
                Some((judgement, port, false))
            }
            content => {
                let (from, to) = ends(source, target);
                Some(self.judge((from?, to?), content, Some((source, target, now_ms))))
            }
        };
        let (judgement, port, begins) = judged().unwrap_or((Judgement::Closed, Port::Other, false));
        let rule = match judgement {
            Judgement::Open(at) => {
                if let Some(count) = self.counts.get(at).filter(|_| begins) {
                    count.opened.fetch_add(1, Relaxed);
                }
                if let Some(flow) = flow {
                    flow.remember();
                }
                return true;
            }
            Judgement::Denied(at) => {
                if let Some(count) = self.counts.get(at) {
                    count.dropped.fetch_add(1, Relaxed);
                }
                self.access.rules().nth(at).map(|(_, name)| name.clone())
            }
            Judgement::Closed => None,
        };
        self.memory.drop_add((source, target, port, rule), now_ms);
        false
    }

    /// `came`: the addresses of a packet, and when it came. Without it an answer needs no question.
    fn judge(
        &self,
        (from, to): (&Sides, &Sides),
        content: Content,
        came: Option<(IpAddr, IpAddr, u64)>,
    ) -> Decision {
        let opened = |at: Option<usize>| at.map_or(Judgement::Closed, Judgement::Open);
        let flow = |source, target| came.map(|(from, to, ms)| ((from, source, to, target), ms));
        match content {
            Content::Tcp { from: source, to: target, opens } => {
                let there = self.access.judge(from, to, Port::Tcp(target));
                let flow = flow(source, target);
                if opens || is_open(there) {
                    if let Some((flow, now_ms)) = flow.filter(|_| opens && is_open(there)) {
                        self.memory.connections.begin(flow, now_ms);
                    }
                    return (there, Port::Tcp(target), opens);
                }
                let back = self.access.judge(to, from, Port::Tcp(source));
                // Rules for the other direction do not keep this connection open.
                if is_open(back) && flow.is_some_and(|(flow, ms)| self.memory.connects(flow, ms)) {
                    return (there, Port::Tcp(target), false);
                }
                closest((there, Port::Tcp(target)), (back, Port::Tcp(source)))
            }
            Content::Udp { from: source, to: target } => {
                let there = self.access.judge(from, to, Port::Udp(target));
                let (flow, exchanges) = (flow(source, target), &self.memory.exchanges);
                if is_open(there) {
                    let is_new = flow.is_some_and(|(flow, now_ms)| exchanges.asked(flow, now_ms));
                    return (there, Port::Udp(target), is_new);
                }
                let is_answer =
                    |(flow, now_ms)| exchanges.beginner(flow, now_ms) == Some(End::Receiver);
                if !flow.is_none_or(is_answer) {
                    return (there, Port::Udp(target), false);
                }
                let back = self.access.judge(to, from, Port::Udp(source));
                if let Some((flow, now_ms)) = flow.filter(|_| is_open(back)) {
                    exchanges.refresh_flow(flow, now_ms);
                }
                closest((there, Port::Udp(target)), (back, Port::Udp(source)))
            }
            Content::Ping { is_answer } => {
                let (asks, answers) = if is_answer { (to, from) } else { (from, to) };
                let judgement = match self.access.opens(asks, answers) {
                    Some(at) => Judgement::Open(at),
                    // Only a rule that denies all ports denies this one.
                    None => self.access.judge(asks, answers, Port::Other),
                };
                (judgement, Port::Other, !is_answer)
            }
            Content::Fragment => {
                let any = self.access.opens(from, to).or_else(|| self.access.opens(to, from));
                (opened(any), Port::Other, false)
            }
            Content::Other | Content::Error => {
                let [there, back] =
                    [(from, to), (to, from)].map(|(a, b)| self.access.judge(a, b, Port::Other));
                closest((there, Port::Other), (back, Port::Other))
            }
        }
    }

    /// The caller's time begins anew: what was dropped before has no age.
    pub(crate) fn time_begins(&self) {
        self.memory.drops.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }

    /// What it has done so far.
    pub fn report(&self, now_ms: u64) -> FilterReport {
        let rules = self.access.rules().zip(&self.counts).map(|((_, name), count)| RuleCount {
            name: name.clone(),
            opened: count.opened.load(Relaxed),
            dropped: count.dropped.load(Relaxed),
        });
        FilterReport { rules: rules.collect(), dropped: self.memory.dropped(now_ms) }
    }
}

fn is_open(judgement: Judgement) -> bool {
    matches!(judgement, Judgement::Open(_))
}

/// Of a packet that may belong to a connection from either end: what opens it, else what denies it.
fn closest(there: (Judgement, Port), back: (Judgement, Port)) -> Decision {
    let (judgement, port) = match (there.0, back.0) {
        (Judgement::Closed, Judgement::Closed) => (Judgement::Closed, there.1.min(back.1)),
        (_, Judgement::Open(_)) | (Judgement::Closed, _) => back,
        _ => there,
    };
    (judgement, port, false)
}

impl FilterMemory {
    /// True if the sender of a packet began its connection. No entry tells that of a connection from before a restart: there
    /// the end with an ephemeral port counts as the beginner.
    fn connects(&self, flow: Flow, now_ms: u64) -> bool {
        let (_, source, _, target) = flow;
        match self.connections.beginner(flow, now_ms) {
            Some(end) => end == End::Sender,
            None => source >= EPHEMERAL_PORTS && target < EPHEMERAL_PORTS,
        }
    }

    /// The counts of these rules, which go on; those of others are forgotten.
    fn counts_of(&self, access: &Access) -> Vec<Arc<Count>> {
        let mut known = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let before = std::mem::take(&mut *known);
        let counts = access.rules().map(|(number, _)| {
            let count = before.get(&number).cloned().unwrap_or_default();
            known.insert(number, Arc::clone(&count));
            count
        });
        counts.collect()
    }

    fn drop_add(&self, key: DropKey, now_ms: u64) {
        let mut drops = self.drops.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = drops.get_mut(&key) {
            (known.packets, known.last_ms) = (known.packets + 1, now_ms);
            return;
        }
        if drops.len() >= DROPS_MAX {
            let oldest = drops.iter().min_by_key(|(_, drops)| drops.last_ms);
            if let Some(oldest) = oldest.map(|(key, _)| key.clone()) {
                drops.remove(&oldest);
            }
        }
        drops.insert(key, Drops { packets: 1, last_ms: now_ms });
    }

    fn dropped(&self, now_ms: u64) -> Vec<Dropped> {
        let drops = self.drops.lock().unwrap_or_else(PoisonError::into_inner);
        let dropped = drops.iter().map(|((from, to, port, rule), drops)| Dropped {
            from: *from,
            to: *to,
            port: *port,
            rule: rule.clone(),
            packets: drops.packets,
            quiet_ms: now_ms.saturating_sub(drops.last_ms),
        });
        let mut dropped: Vec<Dropped> = dropped.collect();
        dropped.sort_by_key(|dropped| dropped.quiet_ms);
        dropped
    }
}

#[cfg(test)]
mod tests;
