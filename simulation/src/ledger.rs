//! The ledger of everything reported to observers, readers and clients: events, acknowledgements
//! and rejections. Every later claim by a member is checked against it.
//!
//! ```text
//! observers ─► observed events, in order ─┐
//! history   ─► events read back ──────────┼─► one sequence of bytes, its Merkle tree ─► must still be there
//! responses ─► acknowledged, refused ─────┘
//! ```

use crate::lock;
use crate::trace::{MarkKind, Trace};
use bytes::Bytes;
use cvlan_core::id::{CommandId, CvlanId, Seq, TenantId};
use cvlan_core::log::CompactRange;
use cvlan_core::machine::{Context, StateMachine, SystemFact};
use cvlan_core::{CommandEnvelope, Rules, State};
use cvlan_proto::v1::Event;
use cvlan_raft::{Applied, CommandResponse, Head};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

/// A one-line description of a violated invariant.
pub type Violation = String;

/// Records what a seed's members have reported, and the first violation.
pub struct Ledger {
    trace: Trace,
    known: Mutex<LedgerState>,
}

#[derive(Default)]
struct LedgerState {
    /// Event `n + 1` is at index `n`.
    events: Vec<Bytes>,
    /// The Merkle root after each event.
    roots: Vec<[u8; 32]>,
    tree: CompactRange,
    /// Events observed beyond a gap that history must still fill.
    ahead: BTreeMap<u64, Bytes>,
    /// The last event and entry that each member has reported since it started. Events must be
    /// consecutive unless a snapshot replaces some.
    observed: BTreeMap<u64, (u64, u64)>,
    /// First and last event of each entry, by Raft log index.
    entries: BTreeMap<u64, (u64, u64)>,
    /// Heads after the newest entries.
    heads: BTreeMap<u64, Arc<Head<State>>>,
    /// The head after the last entry ever observed.
    head: Option<Arc<Head<State>>>,
    done: BTreeMap<CommandId, EventRange>,
    /// Commands that were definitely rejected or had no effect.
    no_effect: BTreeSet<CommandId>,
    lookups: Vec<Lookup>,
    highest: u64,
    violation: Option<Violation>,
    /// A rollback forks the history, so one sequence of events cannot describe it.
    closed: bool,
}

/// A command on a CVLAN that was looked up by name.
pub struct Lookup {
    /// The executed command.
    pub command: CommandId,
    /// The tenant in which the name was looked up.
    pub tenant: TenantId,
    /// The name in the request.
    pub name: String,
    /// The CVLAN that was found.
    pub cvlan: CvlanId,
    /// The highest event that was acknowledged before the request.
    pub since: u64,
}

impl Lookup {
    fn finds_in(&self, state: &State) -> bool {
        let tenant = state.tenants.get(&self.tenant);
        tenant
            .and_then(|tenant| tenant.cvlan_find(&self.name))
            .is_some_and(|cvlan| cvlan.record.id == self.cvlan)
    }
}

const DAY_MS: u64 = 86_400_000;

/// Number of heads kept to validate rejections.
const MAX_HEADS: usize = 512;

/// A command's first event and its event count.
type EventRange = (u64, u64);

impl Ledger {
    pub fn new(trace: Trace) -> Self {
        Self { trace, known: Mutex::default() }
    }

    /// Returns the first violation, if any.
    pub fn violation(&self) -> Option<Violation> {
        lock(&self.known).violation.clone()
    }

    /// Records a violation unless the ledger is closed.
    pub fn report_violation(&self, violation: Violation) {
        if !self.is_closed() {
            self.fail(violation);
        }
    }

    /// Stops checking claims. Only [`Ledger::fail`] records a violation afterwards.
    pub fn close(&self) {
        lock(&self.known).closed = true;
    }

    /// Returns true after [`Ledger::close`].
    pub fn is_closed(&self) -> bool {
        lock(&self.known).closed
    }

    /// Records a violation even if the ledger is closed.
    pub fn fail(&self, violation: Violation) {
        self.trace.mark(None, MarkKind::Violation, format_args!("VIOLATION {violation}"));
        lock(&self.known).violation.get_or_insert(violation);
    }

    /// The highest acknowledged event.
    pub fn highest(&self) -> u64 {
        lock(&self.known).highest
    }

    /// Returns the number of commands whose outcome is known.
    pub fn answered(&self) -> usize {
        let known = lock(&self.known);
        known.done.len() + known.no_effect.iter().filter(|id| !known.done.contains_key(id)).count()
    }

    /// Returns the last event of the gapless known prefix.
    pub fn last(&self) -> u64 {
        lock(&self.known).events.len() as u64
    }

    /// The head after the last entry that was ever observed.
    pub fn head(&self) -> Option<Arc<Head<State>>> {
        lock(&self.known).head.clone()
    }

    /// Records that a member starts. It reports events from wherever its recovery ended.
    pub fn on_member_start(&self, member: u64) {
        lock(&self.known).observed.remove(&member);
    }

    /// Checks and records an entry reported to an observer.
    pub fn observe(&self, member: u64, applied: &Applied<Rules>) {
        let (seq, index) = (applied.head.seq.0, applied.index);
        self.trace.line(format_args!(
            "m{member} applied {index} up to event {seq}, {}",
            short(&applied.head.root)
        ));
        if self.is_closed() {
            return;
        }
        let seen = lock(&self.known).observe(member, applied);
        if let Err(violation) = seen {
            self.report_violation(format!("member {member}: {violation}"));
        }
    }

    /// Records that a reader saw the log up to this event. Later responses must not be older.
    pub fn seen(&self, seq: u64) {
        let mut known = lock(&self.known);
        known.highest = known.highest.max(seq);
    }

    /// Checks and records events read from history.
    pub fn read_back(&self, events: &[(Seq, Bytes)]) {
        let mut known = lock(&self.known);
        let wrong = events.iter().find_map(|(seq, raw)| {
            if seq.0 > known.events.len() as u64 + 1 {
                let same = known.equals(seq.0, raw);
                known.ahead.insert(seq.0, raw.clone());
                return same.err();
            }
            known.event(seq.0, raw).err()
        });
        drop(known);
        if let Some(violation) = wrong {
            self.report_violation(format!("history: {violation}"));
        }
    }

    /// Records a command that a member acknowledged. `highest` was acknowledged before the command
    /// was first sent.
    pub fn done(&self, command: &CommandEnvelope, response: &CommandResponse<Rules>, highest: u64) {
        let (first, count, last) =
            (response.first_seq.0, response.events.len() as u64, response.checkpoint.seq.0);
        let id = command.meta.id;
        self.trace.line(format_args!(
            "done {id}: {count} events from {first}, {last}, again: {}",
            response.repeated
        ));
        let ends = if count == 0 { first == 0 } else { first + count - 1 == last };
        if !ends {
            self.report_violation(format!("{id}: {count} events from {first} end at {last}"));
        }
        if last < highest {
            self.report_violation(format!(
                "the response to {id} is at event {last}, but {highest} had been acknowledged \
                 before it was sent"
            ));
        }
        for (event, seq) in response.events.iter().zip(first..) {
            if event.command_id != id.to_string() || event.seq != seq {
                self.report_violation(format!(
                    "the response to {id} contains event {} of {}",
                    event.seq, event.command_id
                ));
            }
            let mut raw = Vec::new();
            Rules::encode(event, &mut raw);
            // The event is known or soon will be, because observers are called before the response,
            // in this or an earlier run of the process.
            let same = lock(&self.known).equals(seq, &raw);
            if let Err(violation) = same {
                self.report_violation(format!("{id}: {violation}"));
            }
        }
        let range = (first, count);
        let before = {
            let mut known = lock(&self.known);
            known.highest = known.highest.max(last);
            if count > 0 { known.done.insert(id, range) } else { None }
        };
        if let Some(before) = before.filter(|before| *before != range) {
            self.report_violation(format!(
                "{id} was acknowledged as both {before:?} and {range:?}"
            ));
        }
    }

    /// Records a command that was rejected or had no effect, with no attempt still open. It must
    /// not appear in the log.
    pub fn expect_no_effect(&self, command: &CommandEnvelope) {
        lock(&self.known).no_effect.insert(command.meta.id);
    }

    /// Records that a resource was looked up by name and a command on it was executed.
    pub fn record_lookup(&self, lookup: Lookup) {
        lock(&self.known).lookups.push(lookup);
    }

    /// Records a command that a member rejected. Some state since event `highest`, which was
    /// acknowledged before the command was first sent, must justify the rejection.
    pub fn record_rejection(&self, command: &CommandEnvelope, code: &str, highest: u64) {
        self.trace.line(format_args!("refused {}: {code}", command.meta.id));
        let wrong = {
            let known = lock(&self.known);
            !known.is_rejectable(command, highest)
        };
        if wrong {
            self.report_violation(format!(
                "{} was rejected with {code}, but every state since event {highest} would accept \
                 it",
                command.meta.id
            ));
        }
    }

    /// Checks the root and the invariants of a head that follows a whole command.
    pub fn check_head(&self, head: &Head<State>) {
        self.check_root(head);
        if let Err(violation) = cvlan_core::generator::check_invariants(&head.state) {
            self.report_violation(violation);
        }
    }

    /// Checks a head against the events that produced it.
    pub fn check_root(&self, head: &Head<State>) {
        let known = lock(&self.known);
        let seq = head.seq.0;
        let root = (seq as usize)
            .checked_sub(1)
            .map_or(Some(CompactRange::default().root()), |n| known.roots.get(n).copied());
        let wrong = match root {
            None => {
                Some(format!("a head is at event {seq}, but only {} are known", known.events.len()))
            }
            Some(root)
                if root != head.root || head.tree.root() != root || head.tree.size() != seq =>
            {
                Some(format!(
                    "at event {seq} the head has root {}, but its events yield {}",
                    short(&head.root),
                    short(&root)
                ))
            }
            Some(_) => None,
        };
        drop(known);
        if let Some(violation) = wrong {
            self.report_violation(violation);
        }
    }

    /// Runs the final checks once the cluster is quiet. `head` is the last head.
    pub fn check_all(&self, head: &Head<State>) -> Result<(), Violation> {
        let known = lock(&self.known);
        let mut state = State::default();
        let mut events = Vec::with_capacity(known.events.len());
        for raw in &known.events {
            let event = Rules::decode(raw).map_err(|e| e.to_string())?;
            Rules::apply(&mut state, &event);
            events.push(event);
        }
        let save = |state: &State| {
            let mut bytes = Vec::new();
            Rules::save(state, &mut |row| bytes.extend_from_slice(row));
            bytes
        };
        if save(&state) != save(&head.state) {
            return Err(format!("the state at event {} does not match its events", head.seq));
        }
        // The log's time after an event is the event's own time, unless it sets the time back.
        let time_after = |event: &Event| match Rules::event_fact(event) {
            Some(SystemFact::TimeSetBack { to_ms }) => to_ms,
            Some(_) | None => Rules::time_ms(event),
        };
        if let Some(two) =
            events.windows(2).find(|two| matches!(two, [a, b] if time_after(a) > Rules::time_ms(b)))
        {
            return Err(format!(
                "time goes backwards after event {}",
                two.first().map_or(0, |e| e.seq)
            ));
        }
        cvlan_core::generator::check_keys(&events)?;
        cvlan_core::generator::check_timers(&events)?;
        known.check_lookups(&events)?;
        known.check_exactly_once(&events)
    }

    /// Returns the gapless prefix of known events, decoded.
    pub fn events(&self) -> Vec<Event> {
        lock(&self.known).events.iter().filter_map(|raw| Rules::decode(raw).ok()).collect()
    }

    /// Returns the time of event `seq`.
    pub fn time_of(&self, seq: u64) -> Option<u64> {
        let known = lock(&self.known);
        let event = Rules::decode(known.events.get(seq.checked_sub(1)? as usize)?).ok()?;
        Some(Rules::time_ms(&event))
    }

    /// Returns the Merkle root after event `seq`.
    pub fn root_at(&self, seq: u64) -> Option<[u8; 32]> {
        lock(&self.known).roots.get(seq.checked_sub(1)? as usize).copied()
    }
}

impl LedgerState {
    fn observe(&mut self, member: u64, applied: &Applied<Rules>) -> Result<(), Violation> {
        let last = applied.head.seq.0;
        if applied.events.is_empty() {
            return self.observe_snapshot(member, applied);
        }
        let first = last + 1 - applied.events.len() as u64;
        if let Some((seq, index)) = self.observed.get(&member).copied()
            && (first != seq + 1 || applied.index <= index)
        {
            return Err(format!(
                "entry {} with event {first} was reported after entry {index} with event {seq}",
                applied.index
            ));
        }
        if applied.raw.len() != applied.events.len() {
            return Err(format!(
                "entry {} was reported with {} raw events",
                applied.index,
                applied.raw.len()
            ));
        }
        for ((event, raw), seq) in applied.events.iter().zip(applied.raw.iter()).zip(first..) {
            if event.seq != seq || Rules::decode(raw).ok().as_ref() != Some(event) {
                return Err(format!("event {seq} was reported as {event:?}"));
            }
            if seq > self.events.len() as u64 + 1 {
                self.ahead.insert(seq, raw.clone());
            } else {
                self.event(seq, raw)?;
            }
        }
        let entry = *self.entries.entry(applied.index).or_insert((first, last));
        if entry != (first, last) {
            return Err(format!(
                "entry {} has events {first} to {last}, and {entry:?} elsewhere",
                applied.index
            ));
        }
        let root = (last as usize).checked_sub(1).and_then(|at| self.roots.get(at));
        if root.is_some_and(|root| *root != applied.head.root) {
            return Err(format!("after event {last} the root is {}", short(&applied.head.root)));
        }
        self.observed.insert(member, (last, applied.index));
        if self.head.as_ref().is_none_or(|head| head.seq.0 < last) {
            self.head = Some(applied.head.clone());
            self.heads.insert(last, applied.head.clone());
            if self.heads.len() > MAX_HEADS {
                self.heads.pop_first();
            }
        }
        Ok(())
    }

    /// Checks an installed snapshot. It must move forward, and match the known root.
    fn observe_snapshot(&mut self, member: u64, applied: &Applied<Rules>) -> Result<(), Violation> {
        let (last, index) = (applied.head.seq.0, applied.index);
        if let Some((seq, before)) = self.observed.insert(member, (last, index))
            && (last < seq || index < before)
        {
            return Err(format!(
                "a snapshot went back to entry {index}, event {last}, from entry {before}, event \
                 {seq}"
            ));
        }
        let root = (last as usize).checked_sub(1).and_then(|at| self.roots.get(at));
        match root.filter(|root| **root != applied.head.root) {
            Some(_) => {
                Err(format!("a snapshot at event {last} has root {}", short(&applied.head.root)))
            }
            None => Ok(()),
        }
    }

    /// Returns false if no state since event `from` rejects the command. Returns true if some of
    /// those states are unknown.
    fn is_rejectable(&self, command: &CommandEnvelope, from: u64) -> bool {
        let Some((oldest, first)) = self.heads.range(..=from).next_back() else { return true };
        let rejects = |state: &State, head: &Head<State>, seq: u64, time_ms: u64| {
            let (epoch, next_seq, level) = (head.epoch, Seq(seq + 1), head.feature_level);
            // A token may have expired since the last event.
            [time_ms, time_ms + DAY_MS].into_iter().any(|time_ms| {
                let (clock_ms, known_level) = (time_ms, level);
                let context = Context {
                    epoch,
                    next_seq,
                    time_ms,
                    clock_ms,
                    level,
                    supported_level: known_level,
                };
                Rules::decide(state, &context, command).is_err()
            })
        };
        if self
            .heads
            .range(oldest..)
            .any(|(seq, head)| rejects(&head.state, head, *seq, head.time_ms))
        {
            return true;
        }
        if self.heads.last_key_value().is_some_and(|(last, _)| *last > self.events.len() as u64) {
            return true;
        }
        // The commands of one entry are decided in sequence, so check the intermediate states too.
        let mut state = first.state.clone();
        let later = self.events.iter().enumerate().skip(*oldest as usize);
        later.filter_map(|(at, raw)| Some((at as u64 + 1, Rules::decode(raw).ok()?))).any(
            |(seq, event)| {
                Rules::apply(&mut state, &event);
                rejects(&state, first, seq, Rules::time_ms(&event))
            },
        )
    }

    /// Records the next event, or checks an already known one.
    fn event(&mut self, seq: u64, raw: &Bytes) -> Result<(), Violation> {
        let next = self.events.len() as u64 + 1;
        if seq > next {
            return Err(format!("got event {seq}, expected {next}"));
        }
        self.equals(seq, raw)?;
        if seq < next {
            return Ok(());
        }
        self.push(raw.clone());
        while let Some(raw) = self.ahead.remove(&(self.events.len() as u64 + 1)) {
            self.push(raw);
        }
        Ok(())
    }

    fn push(&mut self, raw: Bytes) {
        self.tree.push(&raw);
        self.roots.push(self.tree.root());
        self.events.push(raw);
    }

    fn equals(&self, seq: u64, raw: &[u8]) -> Result<(), Violation> {
        match self.events.get(seq as usize - 1).or_else(|| self.ahead.get(&seq)) {
            Some(known) if known != raw => {
                Err(format!("event {seq} differs from its earlier version"))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Checks that a resource that was looked up by name and changed had that name at some point
    /// between the request and the change.
    fn check_lookups(&self, events: &[Event]) -> Result<(), Violation> {
        let change = |lookup: &Lookup| self.done.get(&lookup.command).map(|(first, _)| *first);
        let lookups = self.lookups.iter();
        let mut unproven: Vec<(u64, &Lookup)> =
            lookups.filter_map(|lookup| Some((change(lookup)?, lookup))).collect();
        let mut state = State::default();
        for event in events {
            Rules::apply(&mut state, event);
            unproven.retain(|(changed, lookup)| {
                let between = (lookup.since..*changed).contains(&event.seq);
                !(between && lookup.finds_in(&state))
            });
        }
        match unproven.first() {
            Some((seq, Lookup { name, cvlan, .. })) => Err(format!(
                "event {seq} changes CVLAN {cvlan}, which was requested as {name:?} but had lost \
                 that name before the request"
            )),
            None => Ok(()),
        }
    }

    /// Checks that each acknowledged command is in the log exactly once, at its reported position,
    /// and that rejected or no-op commands are absent.
    fn check_exactly_once(&self, events: &[Event]) -> Result<(), Violation> {
        let mut ranges: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
        for event in events {
            let (first, count) = ranges.entry(&event.command_id).or_insert((event.seq, 0));
            if *first + *count != event.seq {
                return Err(format!(
                    "command {} has events starting at {first} and again at {}",
                    event.command_id, event.seq
                ));
            }
            *count += 1;
        }
        for (id, expected) in &self.done {
            let range = ranges.get(id.to_string().as_str()).copied();
            if range != Some(*expected) {
                return Err(format!(
                    "acknowledged command {id} was reported at {expected:?}, but the log has {range:?}"
                ));
            }
        }
        match self.no_effect.iter().find(|id| ranges.contains_key(id.to_string().as_str())) {
            Some(id) => {
                Err(format!("command {id} was rejected or had no effect, but is in the log"))
            }
            None => Ok(()),
        }
    }
}

/// Returns the first bytes of a hash, in hex.
pub fn short(hash: &[u8; 32]) -> String {
    hex::encode(hash.first_chunk::<6>().unwrap_or(&[0; 6]))
}
