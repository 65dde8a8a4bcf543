//! Moves the packets of one filter into the ledger: at once from the slow path, and later from the verdict cache.
//!
//! Each segment of a GSO or GRO packet counts, and each fragment. A segment that the tunnel splits for a low path MTU counts
//! once at its sender.

use super::row::{Account, Conversation};
use super::sighting::{Evaluated, Sighting};
use super::{FlowRecorder, State};
use crate::filter::FastMap;
use crate::filter::flow::{Key, Kind, PeerTag};
use crate::filter::verdict_cache::{CacheKey, SlotReading, VerdictCache};
use crate::packet::{Segment, Volume, later_fragments};
use cvlan_base::flows::Family;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// Maximum number of fragmented datagrams whose conversations are remembered.
const DATAGRAMS_MAX: usize = 64;

pub(in crate::filter) struct Meter {
    recorder: Arc<FlowRecorder>,
    /// Locked before the recorder's state.
    accounts: Mutex<Accounts>,
}

#[derive(Default)]
struct Accounts {
    /// By the number of a slot of the verdict cache.
    slots: FastMap<usize, (Account, SlotReading)>,
    /// Later fragments have no ports, so they count like their first fragment. The newest is first.
    datagrams: VecDeque<(Key, Account)>,
}

impl Meter {
    pub fn new(recorder: Arc<FlowRecorder>) -> Self {
        Self { recorder, accounts: Mutex::default() }
    }

    /// Takes no lock, so the caller may hold the connection table.
    pub fn sight<'p>(&self, packet: Evaluated<'p>) -> Sighting<'p> {
        let is_after_crash = packet.now_ms < self.recorder.after_crash_until_ms.load(Relaxed);
        Sighting::new(packet, self.recorder.generation.load(Relaxed), is_after_crash)
    }

    /// Counts a packet of the slow path, and inserts `cache_key` into the cache.
    pub fn record(
        &self,
        sighting: &Sighting,
        volume: Volume,
        cache: &VerdictCache,
        cache_key: Option<CacheKey>,
    ) {
        let mut accounts = self.accounts.lock();
        let mut state = self.recorder.state.lock();
        let Evaluated { packet, key, sender, now_ms, .. } = sighting.of;
        let unix_ms = (self.recorder.unix_ms)(now_ms);
        state.ledger.follow_clock(unix_ms.wrapping_sub(now_ms));
        let Some((account, is_new)) = state.account_of(sighting, unix_ms) else {
            if let Some((_, first)) = accounts.datagrams.iter().find(|(known, _)| *known == key) {
                state.add(&Account { unix_ms, ..*first }, volume, false);
            }
            return;
        };
        state.add(&account, volume, is_new);

        let [source, target] = [sender, sender.opposite()].map(|side| key.endpoint(side).0);
        if let Some((later, _)) = later_fragments(packet).and_then(|it| Key::of(source, target, it))
        {
            accounts.datagrams.truncate(DATAGRAMS_MAX - 1);
            accounts.datagrams.push_front((later, account));
        }
        if let Some(slot) = cache_key.and_then(|key| cache.insert(&key)) {
            let reading = cache.read(slot);
            if let Some((replaced, before)) = accounts.slots.insert(slot, (account, reading)) {
                state.add(&replaced, reading.since(before), false);
            }
        }
    }

    /// Counts the cache's hits since the last flush.
    pub fn flush(&self, cache: &VerdictCache) {
        let mut accounts = self.accounts.lock();
        let mut state = self.recorder.state.lock();
        for (slot, (account, before)) in &mut accounts.slots {
            let reading = cache.read(*slot);
            state.add(account, reading.since(*before), false);
            *before = reading;
        }
    }
}

impl State {
    /// Also returns true if the packet starts a connection.
    fn account_of(&mut self, sighting: &Sighting, unix_ms: u64) -> Option<(Account, bool)> {
        let (side, is_new) = sighting.classify(&mut self.recent)?;
        let packet = &sighting.of;
        let initiator = packet.host(side);
        let responder = packet.host(side.opposite());
        if !packet.decision.passes() && self.directory.scope.is_broadcast(responder.ip) {
            return None;
        }
        let is_continued = packet.key.kind == Kind::Tcp && packet.previous.is_some();
        let generation = is_continued.then_some(sighting.generation);
        let (protocol, port) = packet.service(side.opposite());
        let conversation = Conversation {
            initiator: self.directory.resolve(initiator, generation, packet.now_ms),
            responder: self.directory.resolve(responder, generation, packet.now_ms),
            protocol,
            port,
            is_denied: !packet.decision.passes(),
            rule: packet.rule(side),
            is_folded: false,
            family: Some(Family::of(initiator.ip)),
        };
        let is_reply = side != packet.sender;
        let account = Account {
            conversation,
            peer: if initiator.peer == PeerTag::LOCAL { responder.peer } else { initiator.peer },
            is_reply,
            is_answer: is_reply && packet.segment() != Some(Segment::Reset),
            unix_ms,
        };
        Some((account, is_new))
    }

    /// Every count passes here, so an internet address enters the ledger only while the scope allows it.
    fn add(&mut self, account: &Account, volume: Volume, is_new: bool) {
        if volume.packets == 0 {
            return;
        }
        let conversation = Conversation {
            initiator: self.directory.scope.mask(account.conversation.initiator),
            responder: self.directory.scope.mask(account.conversation.responder),
            ..account.conversation
        };
        self.ledger.add(&Account { conversation, ..*account }, volume, is_new);
    }
}
