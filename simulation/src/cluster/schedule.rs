//! The fault schedule. It is drawn from the seed before anything runs, so that a failing seed can
//! be rerun with fewer faults.
//!
//! ```text
//! forming │ round: faults ……… healed, a write must succeed │ round │ … │ calm: everything must finish
//!    15 s │ 60 s each                                                │ 45 s and more
//! ```

use cvlan_core::generator::Rng;
use std::fmt;

/// The time by which the cluster has formed, in ms.
pub const FORMED_MS: u64 = 15_000;

/// Length of a round, ms.
pub const ROUND_MS: u64 = 60_000;

/// Faults start within this much of a round, in ms.
const FAULTS_MS: u64 = 36_000;

/// The time in a round by which all faults are healed and a write must succeed, in ms.
pub const HEALED_MS: u64 = 47_000;

/// Faults per round. A single-member cluster gets twice as many.
const FAULTS: usize = 7;

/// The target of a fault. It is drawn in advance and resolved when the fault starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultTarget {
    /// The current leader.
    Leader,
    /// Any voter.
    Voter(u64),
    /// Any machine with a member.
    Any(u64),
}

/// The direction of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Both,
    /// Frames from the victim are held back.
    Out,
    /// Frames to the victim are held back.
    In,
}

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// The process crashes at its n-th disk call from then on.
    CrashAtCall(FaultTarget, u64, bool),
    /// The process crashes, with or without a power loss.
    Crash(FaultTarget, bool),
    /// All machines lose power at once.
    Blackout,
    /// The process is frozen for a while, and does not notice.
    Pause(FaultTarget),
    /// The member shuts down cleanly.
    Stop(FaultTarget),
    /// The newest snapshot is corrupted while its member is down.
    DamageSnapshot(FaultTarget),
    /// The log of one member is corrupted while it is down.
    DamageLog(FaultTarget),
    /// The disk of one member is lost.
    Wipe(FaultTarget),
    /// A voter leaves and rejoins as a new member.
    Replace(FaultTarget),
    /// The disk has only this many bytes of free space.
    Full(FaultTarget, u64),
    /// All disk calls are slow.
    SlowDisk(FaultTarget),
    /// The n-th disk call fails.
    FailedCall(FaultTarget, u64),
    /// One machine is partitioned from the others, in one direction or both.
    Isolate(FaultTarget, Direction),
    /// A partition into two groups of machines, given by a bit mask.
    Split(u64, Direction),
    /// The connections of one machine break.
    ResetConnections(FaultTarget),
    /// The connections of one machine drop every frame that it sends.
    DropFrames(FaultTarget),
    /// Frames of one machine are delayed by this many ms.
    SlowNet(FaultTarget, u64),
    /// The wall clock of one machine jumps by this many ms.
    Clock(FaultTarget, i64),
    /// Leadership is transferred to another voter.
    Transfer,
    /// A learner is added, or one leaves.
    Learner,
    /// A voter is partitioned for a long time while the others make progress, and then returns.
    LeftBehind(FaultTarget),
}

impl FaultKind {
    /// Returns true if a single-member cluster can recover from this fault.
    fn suits_one_member(self) -> bool {
        match self {
            Self::CrashAtCall(..)
            | Self::Crash(..)
            | Self::Pause(_)
            | Self::Stop(_)
            | Self::DamageSnapshot(_)
            | Self::Full(..)
            | Self::SlowDisk(_)
            | Self::FailedCall(..)
            | Self::Clock(..) => true,
            Self::Blackout
            | Self::DamageLog(_)
            | Self::Wipe(_)
            | Self::Replace(_)
            | Self::Isolate(..)
            | Self::Split(..)
            | Self::ResetConnections(_)
            | Self::DropFrames(_)
            | Self::SlowNet(..)
            | Self::Transfer
            | Self::Learner
            | Self::LeftBehind(_) => false,
        }
    }
}

/// A fault and its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The start time, in ms.
    pub at_ms: u64,
    /// The duration of the fault, or the machine's downtime, in ms.
    pub duration_ms: u64,
    pub kind: FaultKind,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>7} ms, for {} ms: {:?}", self.at_ms, self.duration_ms, self.kind)
    }
}

/// The number of rounds in a run of this length.
pub fn rounds(minutes: u64) -> u64 {
    minutes.saturating_sub(1).max(1)
}

/// Draws the schedule for a run of `minutes`, for a cluster or for a single member.
pub fn draw(mut rng: Rng, minutes: u64, single_member: bool) -> Vec<Fault> {
    let mut all = Vec::new();
    let count = if single_member { 2 * FAULTS } else { FAULTS };
    for round in 0..rounds(minutes) {
        let drawn = std::iter::repeat_with(|| fault(&mut rng));
        let mut faults: Vec<_> = drawn
            .filter(|fault| !single_member || fault.kind.suits_one_member())
            .take(count)
            .collect();
        // Sometimes two faults overlap, or directly follow each other.
        for fault in &mut faults {
            fault.at_ms += FORMED_MS + round * ROUND_MS;
        }
        if let [first, second, ..] = faults.as_mut_slice()
            && rng.one_in(2)
        {
            second.at_ms = first.at_ms + rng.below(first.duration_ms + 200);
        }
        faults.sort_by_key(|fault| fault.at_ms);
        all.extend(faults);
    }
    all
}

fn draw_target(rng: &mut Rng) -> FaultTarget {
    match rng.below(5) {
        0 | 1 => FaultTarget::Leader,
        2 | 3 => FaultTarget::Voter(rng.next()),
        _ => FaultTarget::Any(rng.next()),
    }
}

fn draw_direction(rng: &mut Rng) -> Direction {
    match rng.below(4) {
        0 => Direction::Out,
        1 => Direction::In,
        _ => Direction::Both,
    }
}

/// Most faults are short: the first milliseconds after a fault matter most.
fn draw_duration(rng: &mut Rng) -> u64 {
    match rng.below(4) {
        0 | 1 => 10 + rng.below(390),
        2 => 300 + rng.below(1_700),
        _ => 1_000 + rng.below(6_000),
    }
}

fn fault(rng: &mut Rng) -> Fault {
    let (at_ms, mut duration_ms) = (rng.below(FAULTS_MS), draw_duration(rng));
    let target = draw_target(rng);
    let kind = match rng.below(43) {
        0..=5 => FaultKind::CrashAtCall(target, 1 + rng.below(60), rng.one_in(2)),
        6..=9 => FaultKind::Crash(target, !rng.one_in(3)),
        10 | 11 => FaultKind::Blackout,
        12 | 13 => FaultKind::Stop(target),
        14 => FaultKind::DamageSnapshot(target),
        15 => FaultKind::DamageLog(target),
        16 => FaultKind::Wipe(target),
        17 => FaultKind::Replace(target),
        18 | 19 => FaultKind::Full(target, rng.below(20_000)),
        20 => FaultKind::SlowDisk(target),
        21 => FaultKind::FailedCall(target, 1 + rng.below(30)),
        22..=26 => FaultKind::Isolate(target, draw_direction(rng)),
        27 | 28 => FaultKind::Split(rng.next(), draw_direction(rng)),
        29 | 30 => FaultKind::ResetConnections(target),
        31 => FaultKind::DropFrames(target),
        32 => FaultKind::SlowNet(target, 1 + rng.below(400)),
        33 => FaultKind::Clock(target, rng.below(7_200_000) as i64 - 3_600_000),
        34 | 35 => FaultKind::Transfer,
        36 => FaultKind::Learner,
        37..=39 => {
            duration_ms = 3_000 + rng.below(5_000);
            FaultKind::LeftBehind(target)
        }
        _ => FaultKind::Pause(target),
    };
    Fault { at_ms, duration_ms, kind }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_minutes_have_fifty_faults_that_end_in_time() {
        for seed in 0..50 {
            let faults = draw(Rng(seed), 10, false);
            assert!(faults.len() >= 50, "{}", faults.len());
            for fault in &faults {
                let within = (fault.at_ms - FORMED_MS) % ROUND_MS;
                assert!(within + fault.duration_ms + 1_000 < HEALED_MS, "{fault}");
            }
            assert_eq!(faults, draw(Rng(seed), 10, false));
        }
    }
}
