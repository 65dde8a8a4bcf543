//! The fault schedule. It is drawn from the seed before anything runs, so that a failing seed can
//! be rerun with fewer faults.
//!
//! ```text
//! forming │ round: faults ……… healed, a write must succeed │ round │ … │ calm: everything must come to its end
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
pub enum Who {
    /// The current leader.
    Leader,
    /// Any voter.
    Voter(u64),
    /// Any machine with a member.
    Any(u64),
}

/// The direction of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    Both,
    /// Frames from the victim are held back.
    Out,
    /// Frames to the victim are held back.
    In,
}

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum What {
    /// The process crashes at its n-th disk call from then on.
    CrashAtCall(Who, u64, bool),
    /// The process crashes, with or without a power loss.
    Crash(Who, bool),
    /// All machines lose power at once.
    Blackout,
    /// The process is frozen for a while, and does not notice.
    Pause(Who),
    /// The member shuts down cleanly.
    Stop(Who),
    /// The newest snapshot is corrupted while its member is down.
    DamageSnapshot(Who),
    /// The log of one member is corrupted while it is down.
    DamageLog(Who),
    /// The disk of one member is lost.
    Wipe(Who),
    /// A voter leaves and rejoins as a new member.
    Replace(Who),
    /// The disk has only this many bytes of free space.
    Full(Who, u64),
    /// All disk calls are slow.
    SlowDisk(Who),
    /// The n-th disk call fails.
    FailedCall(Who, u64),
    /// One machine is partitioned from the others, in one direction or both.
    Isolate(Who, Way),
    /// A partition into two groups of machines, given by a bit mask.
    Split(u64, Way),
    /// The connections of one machine break.
    Break(Who),
    /// The connections of one machine drop every frame that it sends.
    Swallow(Who),
    /// Frames of one machine are delayed by this many ms.
    SlowNet(Who, u64),
    /// The wall clock of one machine jumps by this many ms.
    Clock(Who, i64),
    /// Leadership is transferred to another voter.
    Transfer,
    /// A learner is added, or one leaves.
    Learner,
    /// A voter is partitioned for a long time while the others make progress, and then returns.
    LeftBehind(Who),
}

impl What {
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
            | Self::Break(_)
            | Self::Swallow(_)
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
    pub for_ms: u64,
    pub what: What,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>7} ms, for {} ms: {:?}", self.at_ms, self.for_ms, self.what)
    }
}

/// The number of rounds in a run of this length.
pub fn rounds(minutes: u64) -> u64 {
    minutes.saturating_sub(1).max(1)
}

/// Draws the schedule for a run of `minutes`, for a cluster or for a single member.
pub fn draw(mut rng: Rng, minutes: u64, alone: bool) -> Vec<Fault> {
    let mut all = Vec::new();
    let count = if alone { 2 * FAULTS } else { FAULTS };
    for round in 0..rounds(minutes) {
        let drawn = std::iter::repeat_with(|| fault(&mut rng));
        let mut faults: Vec<_> =
            drawn.filter(|fault| !alone || fault.what.suits_one_member()).take(count).collect();
        // Sometimes two faults overlap, or directly follow each other.
        for fault in &mut faults {
            fault.at_ms += FORMED_MS + round * ROUND_MS;
        }
        if let [first, second, ..] = faults.as_mut_slice()
            && rng.one_in(2)
        {
            second.at_ms = first.at_ms + rng.below(first.for_ms + 200);
        }
        faults.sort_by_key(|fault| fault.at_ms);
        all.extend(faults);
    }
    all
}

fn who(rng: &mut Rng) -> Who {
    match rng.below(5) {
        0 | 1 => Who::Leader,
        2 | 3 => Who::Voter(rng.next()),
        _ => Who::Any(rng.next()),
    }
}

fn way(rng: &mut Rng) -> Way {
    match rng.below(4) {
        0 => Way::Out,
        1 => Way::In,
        _ => Way::Both,
    }
}

/// Most faults are short: the first milliseconds after a fault matter most.
fn length(rng: &mut Rng) -> u64 {
    match rng.below(4) {
        0 | 1 => 10 + rng.below(390),
        2 => 300 + rng.below(1_700),
        _ => 1_000 + rng.below(6_000),
    }
}

fn fault(rng: &mut Rng) -> Fault {
    let (at_ms, mut for_ms) = (rng.below(FAULTS_MS), length(rng));
    let whom = who(rng);
    let what = match rng.below(43) {
        0..=5 => What::CrashAtCall(whom, 1 + rng.below(60), rng.one_in(2)),
        6..=9 => What::Crash(whom, !rng.one_in(3)),
        10 | 11 => What::Blackout,
        12 | 13 => What::Stop(whom),
        14 => What::DamageSnapshot(whom),
        15 => What::DamageLog(whom),
        16 => What::Wipe(whom),
        17 => What::Replace(whom),
        18 | 19 => What::Full(whom, rng.below(20_000)),
        20 => What::SlowDisk(whom),
        21 => What::FailedCall(whom, 1 + rng.below(30)),
        22..=26 => What::Isolate(whom, way(rng)),
        27 | 28 => What::Split(rng.next(), way(rng)),
        29 | 30 => What::Break(whom),
        31 => What::Swallow(whom),
        32 => What::SlowNet(whom, 1 + rng.below(400)),
        33 => What::Clock(whom, rng.below(7_200_000) as i64 - 3_600_000),
        34 | 35 => What::Transfer,
        36 => What::Learner,
        37..=39 => {
            for_ms = 3_000 + rng.below(5_000);
            What::LeftBehind(whom)
        }
        _ => What::Pause(whom),
    };
    Fault { at_ms, for_ms, what }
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
                assert!(within + fault.for_ms + 1_000 < HEALED_MS, "{fault}");
            }
            assert_eq!(faults, draw(Rng(seed), 10, false));
        }
    }
}
