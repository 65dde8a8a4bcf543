//! Rolling upgrades: in some seeds the members start with a version that supports only the first
//! feature level, and are upgraded one by one.
//!
//! ```text
//! all older ─► restarts bring either version ─► the roll: stop and upgrade each ─► the level rises ─► the older version refuses
//! ```
//! Before the level rises, a member may roll back to the older version. After that, the older
//! version must refuse to start, or stop at the event that raises the level.

use super::Cluster;
use super::machine::Machine;
use super::schedule::FORMED_MS;
use crate::lock;
use crate::runtime::{now_us, sleep_us};
use crate::setup::{Script, Setup};
use cvlan_core::generator::Rng;
use cvlan_core::machine::StateMachine as _;
use cvlan_core::rules::{event_level_min, kind_of};
use cvlan_core::{Rules, State};
use cvlan_proto::v1::Event;
use cvlan_raft::Head;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The feature level that the older version supports.
pub(super) const OLDER_LEVEL: u32 = 1;

/// One start in this many switches to the other version.
const SWITCH_ONE_IN: u64 = 6;

/// Once all members have the newer version, the level must rise within this time, in ms.
const RAISE_TIMEOUT_MS: u64 = 30_000;

/// The time after which the leader must know that a member runs the older version, in µs.
pub(super) const VERSION_KNOWN_US: u64 = 30_000_000;

/// Which versions a seed has.
pub(super) struct Versions {
    /// Members start with the older version.
    pub(super) mixed: bool,
    /// The start of the rolling upgrade, in ms.
    rollout_ms: u64,
    pub(super) levels: Arc<Mutex<Levels>>,
    rng: Mutex<Rng>,
}

/// The feature levels that were observed.
#[derive(Default)]
pub(super) struct Levels {
    /// Members that run the older version, and since when, µs.
    older: BTreeMap<u64, u64>,
    /// The log is at the newest level.
    raised: bool,
    /// A member of the older version has refused to run before any event with a higher level was
    /// observed.
    refused_early: bool,
}

impl Versions {
    /// One seed in three has both versions.
    pub(super) fn draw(mut rng: Rng, setup: &Setup) -> Self {
        let mixed = match setup.script {
            Some(script) => script == Script::NewerLeader,
            None => rng.one_in(3) && !setup.plain,
        };
        let delay_ms = if setup.script.is_some() { 0 } else { rng.below(setup.minutes * 30_000) };
        let rollout_ms = FORMED_MS + delay_ms;
        Self { mixed, rollout_ms, levels: Arc::default(), rng: Mutex::new(rng) }
    }

    /// Records that a member's process has exited.
    pub(super) fn record_exit(&self, member: u64) {
        lock(&self.levels).older.remove(&member);
    }

    /// Records that a member is at this level.
    pub(super) fn record_level(&self, level: u32) {
        if level > OLDER_LEVEL {
            lock(&self.levels).raised = true;
        }
    }

    fn below(&self, n: u64) -> u64 {
        lock(&self.rng).below(n)
    }
}

/// Reports a violation if this event raises the level although a member has long been running the
/// older version.
pub(super) fn raised_early(
    levels: &Mutex<Levels>,
    head: &Head<State>,
    event: &Event,
) -> Option<String> {
    let level = Rules::event_level(event).filter(|level| *level > OLDER_LEVEL)?;
    let mut levels = lock(levels);
    if std::mem::replace(&mut levels.raised, true) {
        return None;
    }
    let is_known_older = |(member, since): &(&u64, &u64)| {
        head.members.addresses.contains_key(member) && *since + VERSION_KNOWN_US < now_us()
    };
    let (member, _) = levels.older.iter().find(is_known_older)?;
    Some(format!(
        "event {} raises the level to {level}, but member {member} does not support it",
        event.seq
    ))
}

impl Cluster {
    /// Chooses the version with which a process starts.
    pub(super) fn choose_version(&self, machine: &Machine, member: u64) {
        let versions = &self.versions;
        if !versions.mixed {
            return;
        }
        // The cluster is formed by the older version.
        let other = versions.below(SWITCH_ONE_IN) == 0 && now_us() / 1000 > FORMED_MS;
        let (rolled, mut levels) = (now_us() / 1000 >= versions.rollout_ms, lock(&versions.levels));
        let mut now = machine.state();
        now.older = match now.older {
            _ if self.is_calm() => false,
            true => !(rolled || levels.raised || other),
            // An operator may roll back to the older version, but not while all members are being
            // upgraded.
            false => other && (!rolled || levels.raised),
        };
        now.runs_older = now.older;
        if now.older {
            levels.older.insert(member, now_us());
            self.trace
                .line(format_args!("s{} m{member} starts with the older version", machine.at));
        }
        self.count(|c| c.add("older_lives", u64::from(now.older)));
    }

    /// Returns true if a member was right to stop because of its version: it runs the older one,
    /// and the log is at a higher level.
    pub(super) fn older_refuses(&self, machine: &Machine, how: &'static str) -> bool {
        let mut now = machine.state();
        if !now.runs_older {
            return false;
        }
        let mut levels = lock(&self.versions.levels);
        levels.refused_early |= !levels.raised;
        now.down_until_us = now_us() + 200_000;
        self.count(|c| c.increment(how));
        true
    }

    /// Checks that the level was raised if a member has stopped for that reason.
    pub(super) fn check_level_raised(&self) -> Result<(), String> {
        let levels = lock(&self.versions.levels);
        match levels.refused_early && !levels.raised {
            true => {
                Err("a member of the older version stopped although the level was never raised"
                    .into())
            }
            false => Ok(()),
        }
    }

    /// Upgrades one member after the other.
    pub(super) async fn run_rolling_upgrade(self: Arc<Self>) {
        self.sleep_until(self.versions.rollout_ms).await;
        while !self.is_calm() && !self.is_over() {
            if let Some(machine) = self.older() {
                self.upgrade(&machine).await;
            }
            sleep_us(1_000_000 + self.versions.below(4_000_000)).await;
        }
    }

    fn older(&self) -> Option<Arc<Machine>> {
        self.machines
            .iter()
            .find(|machine| machine.up().is_some() && machine.state().runs_older)
            .cloned()
    }

    pub(super) async fn upgrade(&self, machine: &Machine) {
        machine.state().older = false;
        self.stop(machine, false, 100 + self.versions.below(1_000)).await;
        self.count(|c| c.increment("upgrades"));
    }

    /// Checks that the level rises once all faults are healed and all members have the newer
    /// version.
    pub(super) async fn await_level_raised(&self) -> Result<(), String> {
        if !self.versions.mixed {
            return Ok(());
        }
        while let Some(machine) = self.older() {
            self.upgrade(&machine).await;
            sleep_us(2_000_000).await;
        }
        let until = now_us() + RAISE_TIMEOUT_MS * 1000;
        while !lock(&self.versions.levels).raised {
            if now_us() > until {
                return Err(format!(
                    "the level was not raised within {RAISE_TIMEOUT_MS} ms although all faults are healed"
                ));
            }
            sleep_us(100_000).await;
        }
        Ok(())
    }

    /// Checks that no event precedes the level that introduced its noun, its kind or its fields.
    pub(super) fn check_level_order(
        &self,
        events: &[Event],
        head: &Head<State>,
    ) -> Result<(), String> {
        let is_mixed = self.versions.mixed;
        let level = last_level(events, is_mixed)?;
        let raised = events.iter().skip(1).filter(|event| Rules::event_level(event).is_some());
        let levels = events.iter().filter_map(|event| event.body.as_ref()).map(event_level_min);
        let late = levels.filter(|level| is_mixed && *level > OLDER_LEVEL);
        self.count(|c| {
            c.add("levels_raised", raised.count() as u64);
            c.add("late_events", late.count() as u64);
        });
        match (level, head.feature_level) {
            (Rules::LEVEL, Rules::LEVEL) => Ok(()),
            (level, at) => Err(format!(
                "the log is at level {level} according to its events, but at level {at} \
                     according to its head"
            )),
        }
    }
}

/// The level of the log after these events. Rejects an event above the level at its time.
/// `is_mixed`: the log must start at the older version's level.
fn last_level(events: &[Event], is_mixed: bool) -> Result<u32, String> {
    let mut level = OLDER_LEVEL;
    for event in events {
        if let Some(raised) = Rules::event_level(event) {
            let is_early = event.seq == 1 && is_mixed && raised > OLDER_LEVEL;
            if raised < level || raised > Rules::LEVEL || is_early {
                return Err(format!(
                    "event {} moves the level from {level} to {raised}",
                    event.seq
                ));
            }
            level = raised;
        }
        let required = event.body.as_ref().map_or(OLDER_LEVEL, event_level_min);
        if required > level {
            let (noun, verb) = kind_of(event);
            return Err(format!(
                "event {}, {noun} {verb}, requires level {required}, but the log is at level {level}",
                event.seq
            ));
        }
    }
    Ok(level)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_proto::v1::{FeatureLevelRaised, SystemEvent, event::Body, system_event::Kind};
    use std::collections::BTreeSet;

    #[test]
    fn an_event_of_any_noun_has_to_wait_for_its_level() {
        let raised = |level| {
            let kind = Some(Kind::FeatureLevelRaised(FeatureLevelRaised { level }));
            let body = Some(Body::System(SystemEvent { kind }));
            Event { seq: 2, body, ..Event::default() }
        };
        let mut late = BTreeSet::new();
        for line in include_str!("../../../proto/golden/events.jsonl").lines() {
            let line: serde_json::Value = serde_json::from_str(line).unwrap();
            let bytes = hex::decode(line["bytes"].as_str().unwrap()).unwrap();
            let event = Rules::decode(&bytes).unwrap();
            if Rules::event_level(&event).is_some() {
                continue;
            }
            let level = event_level_min(event.body.as_ref().unwrap());
            let after = |level| last_level(&[raised(level), event.clone()], false);
            assert_eq!(after(level), Ok(level), "{event:?}");
            if level > OLDER_LEVEL {
                assert!(after(level - 1).is_err(), "{event:?}");
                late.insert(kind_of(&event).0);
            }
        }
        for noun in ["group", "vrouter", "gateway", "route", "site"] {
            assert!(late.contains(noun), "{noun} is not among {late:?}");
        }
    }
}
