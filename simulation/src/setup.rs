//! The settings of a seed, and the command line that reproduces it.

use clap::ValueEnum;
use cvlan_raft::FaultInjection;
use std::collections::BTreeSet;
use std::fmt::Write;

/// An injectable bug's name and its switch.
pub type InjectableBug = (&'static str, fn(&mut Setup) -> &mut bool);

/// The injectable bugs by name. The checks must find each of them.
pub const INJECTABLE_BUGS: [InjectableBug; 24] = [
    ("skip_fsync", |setup| &mut setup.faults.skip_fsync),
    ("early_ack", |setup| &mut setup.faults.early_ack),
    ("wrong_quorum", |setup| &mut setup.faults.wrong_quorum),
    ("wrong_root", |setup| &mut setup.faults.wrong_root),
    ("no_fence", |setup| &mut setup.faults.no_fence),
    ("lost_head", |setup| &mut setup.faults.lost_head),
    ("out_of_order", |setup| &mut setup.faults.out_of_order),
    ("stale_read", |setup| &mut setup.faults.stale_read),
    ("kept_tail", |setup| &mut setup.faults.kept_tail),
    ("forgotten_once", |setup| &mut setup.faults.forgotten_once),
    ("kept_goes", |setup| &mut setup.faults.trims_retained),
    ("held_goes", |setup| &mut setup.faults.trims_pinned),
    ("level_early", |setup| &mut setup.faults.level_early),
    ("two_sessions", |setup| &mut setup.two_sessions),
    ("lost_tombstone", |setup| &mut setup.lost_tombstone),
    ("stale_lookup", |setup| &mut setup.stale_lookup),
    ("two_active", |setup| &mut setup.gateways.two_active),
    ("role_kept", |setup| &mut setup.gateways.role_kept),
    ("cut_off_leader", |setup| &mut setup.gateways.cut_off_leader),
    ("deaf_leader", |setup| &mut setup.gateways.deaf_leader),
    ("empty_memory", |setup| &mut setup.gateways.empty_memory),
    ("no_takeover", |setup| &mut setup.gateways.no_takeover),
    ("wrong_sender", |setup| &mut setup.gateways.wrong_sender),
    ("untold_fault", |setup| &mut setup.gateways.untold_fault),
];

/// Bugs injected into the gateway and route logic of controllers and vrouters. All are off by
/// default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GatewayFaults {
    /// Controllers make both vrouters of a gateway active.
    pub two_active: bool,
    /// A vrouter stays active for a gateway that has failed over to another.
    pub role_kept: bool,
    /// A leader that is partitioned from the other members keeps accepting vrouter heartbeats.
    pub cut_off_leader: bool,
    /// The leader ignores heartbeats from active vrouters.
    pub deaf_leader: bool,
    /// A new leader counts the time before its election as vrouter silence.
    pub empty_memory: bool,
    /// The leader never fails a gateway over.
    pub no_takeover: bool,
    /// The private key of a gateway comes with the wrong sender.
    pub wrong_sender: bool,
    /// Machine faults are not written to the log.
    pub untold_fault: bool,
}

/// A scripted fault. It reaches in every seed a situation that random faults rarely reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Script {
    /// A leader loses an uncommitted entry in a partition, and then leads again.
    LostHead,
    /// All machines lose power just after a write to slow disks was acknowledged.
    Blackout,
    /// The only upgraded cluster member becomes the leader.
    NewerLeader,
    /// The leader and an active vrouter are partitioned from the other cluster members.
    IsolatedLeader,
}

/// The settings of a seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setup {
    /// The cluster has one member. Faults affect only its disk, power and process, and occur more
    /// often.
    pub alone: bool,
    /// Minimum total number of commands that the clients send.
    pub commands: u64,
    /// Virtual time, minutes.
    pub minutes: u64,
    /// All history is kept, and all members run the same version, in every seed.
    pub plain: bool,
    /// The seed ends with voters that restart from older copies of their disks. It keeps all history.
    pub rollback: bool,
    /// Replaces the random schedule of faults.
    pub script: Option<Script>,
    /// Injects only these faults, given by their index in the schedule.
    pub only: Option<BTreeSet<usize>>,
    /// Bugs injected into raft/.
    pub faults: FaultInjection,
    /// Injected into the controller's shell: a closing stream ends the node's session, even one on
    /// another member.
    pub two_sessions: bool,
    /// Injected into the controller's shell: deltas never list removed nodes.
    pub lost_tombstone: bool,
    /// Injected into the controller's shell: names are looked up in a possibly stale state.
    pub stale_lookup: bool,
    /// Injected gateway bugs. A seed with one of them always has vrouters.
    pub gateways: GatewayFaults,
    /// Keep the trace's text.
    pub text: bool,
    /// Includes every scheduler decision in the digest. This is slow.
    pub schedule: bool,
}

impl Setup {
    /// Returns the default setup for a single member.
    pub fn alone() -> Self {
        Self { alone: true, plain: true, commands: 500, minutes: 3, ..Self::cluster() }
    }

    /// Returns the default setup for a cluster.
    pub fn cluster() -> Self {
        Self {
            alone: false,
            commands: 2_000,
            minutes: 10,
            plain: false,
            rollback: false,
            script: None,
            only: None,
            faults: FaultInjection::default(),
            two_sessions: false,
            lost_tombstone: false,
            stale_lookup: false,
            gateways: GatewayFaults::default(),
            text: false,
            schedule: false,
        }
    }

    /// Returns a short setup for a cluster with one scripted fault.
    pub fn scripted(script: Script) -> Self {
        Self { script: Some(script), minutes: 2, commands: 100, ..Self::cluster() }
    }

    /// Returns the setup with the named bug injected, or `None` if the name is unknown.
    pub fn with_injected_bug(mut self, name: &str) -> Option<Self> {
        let (_, bug) = INJECTABLE_BUGS.iter().find(|(known, _)| *known == name)?;
        *bug(&mut self) = true;
        Some(self)
    }

    /// Returns the names of the injected bugs.
    pub fn injected_bugs(&self) -> Vec<&'static str> {
        let mut copy = self.clone();
        INJECTABLE_BUGS.iter().filter(|(_, bug)| *bug(&mut copy)).map(|(name, _)| *name).collect()
    }

    /// Returns the `cvlan-sim run` arguments for one seed of this setup.
    pub fn arguments(&self, seed: u64) -> String {
        let mut line =
            format!("--seed {seed} --minutes {} --commands {}", self.minutes, self.commands);
        if self.alone {
            line.push_str(" --alone");
        }
        if self.plain {
            line.push_str(" --plain");
        }
        if self.rollback {
            line.push_str(" --rollback");
        }
        if let Some(script) = self.script.and_then(|script| script.to_possible_value()) {
            line.push_str(" --script ");
            line.push_str(script.get_name());
        }
        for name in self.injected_bugs() {
            // Writing into a String cannot fail.
            let _ = write!(line, " --plant {name}");
        }
        if let Some(only) = &self.only {
            let indexes: Vec<String> = only.iter().map(usize::to_string).collect();
            let _ = write!(line, " --faults {}", indexes.join(","));
        }
        line
    }
}

/// Returns the command that reproduces a seed.
pub fn reproduce(seed: u64, setup: &Setup) -> String {
    format!("cargo run -q -p cvlan-simulation -- run {} --trace trace.txt", setup.arguments(seed))
}
