//! A stateful packet filter for the access rules. No I/O, no clock: the caller passes the time in milliseconds.
//!
//! ```text
//!  packet ─► verdict cache ─ miss ─► connection table ─► initiator ─┐             ┌─ pass: update the entry
//!                                    addresses ─► Hosts ─► rules ───┴─► decide ───┴─ drop: record it for the report
//! ```
//! A packet passes if the rules allow its flow from the initiator to the responder. A dropped packet never changes the table.
//!
//! - **TCP** without an entry is picked up if one direction is allowed and neither is denied.
//! - **Echo replies** need a tracked request, and **later fragments** a first fragment that has passed.
//! - **ICMP errors** must quote an allowed, tracked flow, go to its source, and come from the peer of its destination.
//!
//! A policy change replaces the [`Filter`] with its cache. The table is in [`FilterMemory`], which stays.

mod decision;
mod flow;
mod flow_log;
mod hosts;
mod memory;
mod saved;
mod table;
mod verdict_cache;

use crate::PublicKey;
use crate::packet::{Content, Volume, addresses, content, is_tsmp, later_fragments, quoted};
use cvlan_base::policy::access::{Access, Evaluation};
use decision::{Decision, Pair, ambiguous_flow, decide};
use flow::{Entry, Key, PeerTag, Side};
use flow_log::{Evaluated, Meter};
use foldhash::fast::RandomState;
use hosts::Hosts;
use ipnet::IpNet;
use memory::Count;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use verdict_cache::{CacheKey, VerdictCache};

pub use cvlan_base::policy::port::Port;
pub use flow_log::{FlowRecorder, FlowScope};
pub use hosts::FilterMember;
pub use memory::FilterMemory;
pub use saved::{SAVED_TABLE_BYTES_MAX, SavedTableError};

/// Used for per-packet lookups. Nothing depends on its order.
#[allow(clippy::disallowed_types)]
pub(crate) type FastMap<K, V> = std::collections::HashMap<K, V, RandomState>;

/// Enforces the access rules between the machines of a CVLAN.
pub struct Filter {
    access: Access,
    /// Without rules the filter only tracks connections.
    has_rules: bool,
    hosts: Hosts,
    /// Indexed by the rule's position.
    counts: Vec<Arc<Count>>,
    verdict_cache: VerdictCache,
    memory: Arc<FilterMemory>,
    /// `None` while flow logs are off.
    meter: Option<Meter>,
}

impl Drop for Filter {
    fn drop(&mut self) {
        self.flush_flows();
    }
}

/// Dropped packets with the same addresses, port and rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dropped {
    pub from: IpAddr,
    pub to: IpAddr,
    /// The protocol of their flow, and its responder's port.
    pub port: Port,
    /// The rule that denies them; `None`: no rule allows them.
    pub rule: Option<Arc<str>>,
    pub packets: u64,
    /// Time since the last of these drops.
    pub idle_ms: u64,
}

/// The hit counters of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleCount {
    pub name: Arc<str>,
    /// Connections, flows and pings that the rule allowed to start.
    pub opened: u64,
    /// Packets that the rule denied.
    pub dropped: u64,
}

/// The statistics of a filter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FilterReport {
    /// The rules that apply to this machine, ordered by number.
    pub rules: Vec<RuleCount>,
    /// The latest first.
    pub dropped: Vec<Dropped>,
    /// Entries in the connection table.
    pub tracked: u64,
    /// Live entries that a full table has evicted.
    pub evicted: u64,
}

/// The direction of a packet, with the peer that it goes to or comes from.
#[derive(Clone, Copy)]
enum Path<'p> {
    Out(Option<&'p PublicKey>),
    In(Option<&'p PublicKey>),
    /// Through a gateway. The function finds the peer that routes an address.
    Through(&'p dyn Fn(IpAddr) -> Option<PublicKey>),
}

impl Path<'_> {
    fn reversed(self) -> Self {
        match self {
            Self::Out(peer) => Self::In(peer),
            Self::In(peer) => Self::Out(peer),
            Self::Through(_) => self,
        }
    }

    /// The peer that a packet with this source address comes from.
    fn sender(self, source: IpAddr) -> PeerTag {
        let key = match self {
            Self::Out(_) => return PeerTag::LOCAL,
            Self::In(peer) => peer.copied(),
            Self::Through(peer) => peer(source),
        };
        key.map_or_else(|| PeerTag::of_address(source), |key| PeerTag::of_key(&key))
    }

    #[inline(always)]
    fn cache_key(self, packet: &[u8], now_ms: u64) -> Option<CacheKey> {
        let (direction, peer) = match self {
            Self::Out(peer) => (0, peer),
            Self::In(peer) => (1, peer),
            Self::Through(_) => (2, None),
        };
        CacheKey::of(packet, direction, peer.map_or(0, |key| PeerTag::of_key(key).0), now_ms)
    }
}

impl Filter {
    /// Builds the filter of `own`, or of a gateway if `None`. `members` are all machines that the
    /// rules may refer to. If two have the same address, the later one wins.
    pub fn new<'m>(
        access: Access,
        own: Option<&FilterMember>,
        members: impl IntoIterator<Item = &'m FilterMember>,
        memory: Arc<FilterMemory>,
    ) -> Self {
        let hosts = Hosts::new(&access, own, members);
        let counts = memory.counts_of(&access);
        Self {
            access,
            has_rules: true,
            hosts,
            counts,
            verdict_cache: VerdictCache::default(),
            memory,
            meter: None,
        }
    }

    /// Passes every packet and tracks its flow, so that the first rule finds the initiator of each open connection.
    pub fn without_rules(memory: Arc<FilterMemory>) -> Self {
        let mut filter = Self::new(Access::default(), None, [], memory);
        filter.has_rules = false;
        filter
    }

    /// Makes a new filter count its packets for flow logs.
    pub fn with_flow_recorder(mut self, recorder: Arc<FlowRecorder>) -> Self {
        self.meter = Some(Meter::new(recorder));
        self
    }

    /// Returns true if the filter must also learn of packets that share the verdict of another.
    pub fn records_flows(&self) -> bool {
        self.meter.is_some()
    }

    /// Brings the recorder up to date with the hits of the verdict cache.
    pub fn flush_flows(&self) {
        if let Some(meter) = &self.meter {
            meter.flush(&self.verdict_cache);
        }
    }

    /// Returns true if `member` is the address of a machine, and the rules allow no traffic between it and the machine
    /// at `other`.
    pub fn isolates(&self, member: IpAddr, other: IpAddr) -> bool {
        let Some(member) = self.hosts.remote(member, None) else { return false };
        let is_open = |from, to| self.access.allowing_rule(from, to).is_some();
        !self.hosts.remote(other, None).is_some_and(|it| is_open(member, it) || is_open(it, member))
    }

    /// Returns true if the rules allow the machine at `member` some traffic to the internet through this machine.
    pub fn allows_internet(&self, member: IpAddr) -> bool {
        !self.has_rules || self.hosts.reaches_internet(&self.access, member)
    }

    /// Keeps the machines that the rules allow some traffic to a route of this machine.
    pub(crate) fn retain_users(&self, route: IpNet, members: &mut Vec<IpAddr>) {
        if self.has_rules {
            self.hosts.retain_users(&self.access, route, members);
        }
    }

    /// Returns false for [`Filter::without_rules`].
    pub fn has_rules(&self) -> bool {
        self.has_rules
    }

    /// Returns true if a packet of this machine may go to the peer.
    pub fn allows_outbound(&self, packet: &[u8], peer: &PublicKey, now_ms: u64) -> bool {
        self.allows_outbound_series(packet, Volume::of(packet), peer, now_ms)
    }

    /// The same for a series of packets of one flow, which have the headers of `packet`.
    pub(crate) fn allows_outbound_series(
        &self,
        packet: &[u8],
        volume: Volume,
        peer: &PublicKey,
        now_ms: u64,
    ) -> bool {
        self.allows(packet, volume, Path::Out(Some(peer)), now_ms)
    }

    /// Returns true if a packet from the peer may come in. `None`: no peer has its source address.
    pub fn allows_inbound(&self, packet: &[u8], peer: Option<&PublicKey>, now_ms: u64) -> bool {
        self.allows(packet, Volume::of(packet), Path::In(peer), now_ms)
    }

    /// Counts the packets that came in on the verdict of `packet`.
    pub(crate) fn count_inbound(
        &self,
        packet: &[u8],
        volume: Volume,
        peer: Option<&PublicKey>,
        now_ms: u64,
    ) {
        self.allows(packet, volume, Path::In(peer), now_ms);
    }

    /// Returns true if a gateway may forward the packet. `peer` finds the peer that has an address,
    /// or routes it.
    pub fn allows_forward(
        &self,
        packet: &[u8],
        peer: impl Fn(IpAddr) -> Option<PublicKey>,
        now_ms: u64,
    ) -> bool {
        self.allows_forward_series(packet, Volume::of(packet), peer, now_ms)
    }

    /// The same for a series of packets of one flow, which have the headers of `packet`.
    pub fn allows_forward_series(
        &self,
        packet: &[u8],
        volume: Volume,
        peer: impl Fn(IpAddr) -> Option<PublicKey>,
        now_ms: u64,
    ) -> bool {
        self.allows(packet, volume, Path::Through(&peer), now_ms)
    }

    #[inline(always)]
    fn allows(&self, packet: &[u8], volume: Volume, path: Path, now_ms: u64) -> bool {
        path.cache_key(packet, now_ms).is_some_and(|key| self.verdict_cache.hit(&key, volume))
            || self.evaluate(packet, volume, path, now_ms)
            || !self.has_rules
    }

    /// The slow path. A malformed packet has no flow to report, so only the caller counts it.
    #[inline(never)]
    fn evaluate(&self, packet: &[u8], volume: Volume, path: Path, now_ms: u64) -> bool {
        let (Some((source, target, _)), Some(content)) = (addresses(packet), content(packet))
        else {
            return false;
        };
        let flow = Key::of(source, target, content);
        let fragments = later_fragments(packet).filter(|_| self.has_rules);
        let fragments = fragments.and_then(|later| Key::of(source, target, later));
        let peers = (path.sender(source), path.reversed().sender(target));
        let (rules, now) = (self.pair(path, source, target), now_ms as i64);

        let mut table = self.memory.table();
        let previous = flow.and_then(|(key, _)| table.get(&key, now));
        let decision = &match flow {
            Some((_, sender)) => {
                let is_midstream = self.memory.is_midstream(now_ms);
                let assumed = || is_midstream.then(|| ambiguous_flow(rules, content, sender))?;
                decide(rules, content, sender, previous.or_else(assumed))
            }
            None => {
                let verdict = self.evaluate_icmp_error(packet, path, |key| table.get(key, now));
                Decision::stateless(verdict.unwrap_or(Evaluation::Closed), Port::Other)
            }
        };
        let metered = self.meter.as_ref().zip(flow).filter(|_| !is_tsmp(packet));
        let sighting = metered.map(|(meter, (key, sender))| {
            meter.sight(Evaluated {
                packet,
                content,
                key,
                sender,
                peers,
                rules,
                previous,
                decision,
                now_ms,
            })
        });
        if decision.passes() {
            let entry = decision.entry.map(|it| sighting.as_ref().map_or(it, |seen| seen.mark(it)));
            let datagram = fragments.map(|(key, sender)| ((key, sender), Entry::new(sender, 0)));
            for ((key, sender), entry) in flow.zip(entry).into_iter().chain(datagram) {
                let peers = if sender == Side::First { peers } else { (peers.1, peers.0) };
                table.insert(key, Entry { peers, last_ms: now, ..entry }, now);
            }
        }
        drop(table);

        let cache_key = path.cache_key(packet, now_ms).filter(|_| decision.passes());
        if let Some((meter, sighting)) = self.meter.as_ref().zip(sighting) {
            meter.record(&sighting, volume, &self.verdict_cache, cache_key);
        } else if let Some(key) = cache_key {
            self.verdict_cache.insert(&key);
        }
        if let Evaluation::Open(at) = decision.verdict {
            if let Some(count) = self.counts.get(at).filter(|_| decision.opens) {
                count.opened.fetch_add(1, Relaxed);
            }
        } else if self.has_rules && !is_tsmp(packet) {
            self.record_drop((source, target, content), decision, fragments.map(|it| it.0), now_ms);
        }
        decision.passes()
    }

    /// `datagram` is the key of the later fragments, if the packet is a first fragment.
    fn record_drop(
        &self,
        (source, target, content): (IpAddr, IpAddr, Content),
        decision: &Decision,
        datagram: Option<Key>,
        now_ms: u64,
    ) {
        let mut rule = None;
        if let Evaluation::Denied(at) = decision.verdict {
            if let Some(count) = self.counts.get(at) {
                count.dropped.fetch_add(1, Relaxed);
            }
            rule = self.access.rules().nth(at).map(|(_, name)| name.clone());
        }
        if let (Content::Fragment { .. }, Some((key, _))) =
            (content, Key::of(source, target, content))
        {
            self.memory.record_dropped_fragment(key, now_ms);
        } else {
            self.memory.record_drop((source, target, decision.port, rule), datagram, now_ms);
        }
    }

    fn pair(&self, path: Path, source: IpAddr, target: IpAddr) -> Pair<'_> {
        let hosts = &self.hosts;
        let (from, to) = match path {
            _ if !self.has_rules => return Pair::Unrestricted,
            Path::Out(peer) => (hosts.local(source), hosts.remote(target, peer)),
            Path::In(peer) => (hosts.remote(source, peer), hosts.local(target)),
            Path::Through(peer) => (hosts.forwarded(source, peer), hosts.forwarded(target, peer)),
        };
        from.zip(to).map_or(Pair::Unknown, |(from, to)| Pair::Known(&self.access, from, to))
    }

    /// The verdict on the packet that an ICMP error quotes; `None` if the error fails the checks of RFC 5927. Any router
    /// on the path may send an error, so its source address needs no rule.
    fn evaluate_icmp_error(
        &self,
        packet: &[u8],
        path: Path,
        entry: impl FnOnce(&Key) -> Option<Entry>,
    ) -> Option<Evaluation> {
        let ((reporter, receiver, _), (source, target, content)) =
            (addresses(packet)?, quoted(packet)?);
        let (key, sender) = Key::of(source, target, content)?;
        let entry = entry(&key)?;
        let is_on_path =
            receiver == source && entry.peer(sender.opposite()) == path.sender(reporter);
        let rules = self.pair(path.reversed(), source, target);
        is_on_path.then(|| decide(rules, content, sender, Some(entry)).verdict)
    }

    /// The counters and recent drops.
    pub fn report(&self, now_ms: u64) -> FilterReport {
        let rules = self.access.rules().zip(&self.counts).map(|((_, name), count)| RuleCount {
            name: name.clone(),
            opened: count.opened.load(Relaxed),
            dropped: count.dropped.load(Relaxed),
        });
        // Drops by deleted rules would be misleading.
        let dropped = if self.has_rules { self.memory.dropped(now_ms) } else { Vec::new() };
        let mut table = self.memory.table();
        let tracked = table.count(now_ms as i64) as u64;
        FilterReport { rules: rules.collect(), dropped, tracked, evicted: table.evicted }
    }
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod tracking_tests;
