//! The settings of a seed, and the command line that runs it again.

use cvlan_raft::FaultInjection;
use std::collections::BTreeSet;
use std::fmt::Write;

/// A planted bug's name and its switch.
pub type Planted = (&'static str, fn(&mut Setup) -> &mut bool);

/// Bugs that can be planted, by name: the checks have to find each.
pub const PLANTS: [Planted; 25] = [
    ("skip_fsync", |setup| &mut setup.faults.skip_fsync),
    ("early_ack", |setup| &mut setup.faults.early_ack),
    ("wrong_quorum", |setup| &mut setup.faults.wrong_quorum),
    ("wrong_root", |setup| &mut setup.faults.wrong_root),
    ("no_fence", |setup| &mut setup.faults.no_fence),
    ("lost_head", |setup| &mut setup.faults.lost_head),
    ("out_of_order", |setup| &mut setup.faults.out_of_order),
    ("stale_read", |setup| &mut setup.faults.stale_read),
    ("kept_tail", |setup| &mut setup.faults.kept_tail),
    ("leader_restore", |setup| &mut setup.faults.leader_restore),
    ("forgotten_once", |setup| &mut setup.faults.forgotten_once),
    ("kept_goes", |setup| &mut setup.faults.kept_goes),
    ("held_goes", |setup| &mut setup.faults.held_goes),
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

/// Bugs planted into what controllers and vrouters do for gateways and routes. All off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GatewayFaults {
    /// Controllers tell both vrouters of a gateway to play it.
    pub two_active: bool,
    /// A vrouter goes on with a gateway that another one has taken over.
    pub role_kept: bool,
    /// A leader that is cut off from the other members goes on hearing vrouters.
    pub cut_off_leader: bool,
    /// The leader does not hear vrouters that play a gateway.
    pub deaf_leader: bool,
    /// A new leader counts the time before it led as silence of the vrouters.
    pub empty_memory: bool,
    /// The leader moves no gateway.
    pub no_takeover: bool,
    /// The private key of a gateway comes with the wrong sender.
    pub wrong_sender: bool,
    /// The log is not told of the faults of machines.
    pub untold_fault: bool,
}

/// The settings of a seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setup {
    /// The cluster has one member: faults hit its disk, power and process alone, and more often.
    pub alone: bool,
    /// The clients send at least this many commands, all together.
    pub commands: u64,
    /// Virtual time, minutes.
    pub minutes: u64,
    /// All history is kept, and all members have one version, in every seed.
    pub plain: bool,
    /// The seed ends with voters that restart from older copies of their disks. It keeps all history.
    pub rollback: bool,
    /// Only these faults of the schedule, by their place in it.
    pub only: Option<BTreeSet<usize>>,
    /// Bugs planted into raft/.
    pub faults: FaultInjection,
    /// A bug planted into a cluster's shell: a stream that ends takes the node's session with it,
    /// also one elsewhere.
    pub two_sessions: bool,
    /// A bug planted there: deltas never name removed nodes.
    pub lost_tombstone: bool,
    /// A bug planted there: names are looked up in a state that may be old.
    pub stale_lookup: bool,
    /// Bugs planted there. A seed with one of them has vrouters.
    pub gateways: GatewayFaults,
    /// Keep the trace's text.
    pub text: bool,
    /// Let every decision of the scheduler go into the digest; slow.
    pub schedule: bool,
}

impl Setup {
    /// One member.
    pub fn alone() -> Self {
        Self { alone: true, plain: true, commands: 500, minutes: 3, ..Self::cluster() }
    }

    /// A cluster.
    pub fn cluster() -> Self {
        Self {
            alone: false,
            commands: 2_000,
            minutes: 10,
            plain: false,
            rollback: false,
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

    /// The same with a bug planted; `None` where there is none of this name.
    pub fn with_plant(mut self, name: &str) -> Option<Self> {
        let (_, bug) = PLANTS.iter().find(|(known, _)| *known == name)?;
        *bug(&mut self) = true;
        Some(self)
    }

    /// Names of the bugs that are planted.
    pub fn planted(&self) -> Vec<&'static str> {
        let mut copy = self.clone();
        PLANTS.iter().filter(|(_, bug)| *bug(&mut copy)).map(|(name, _)| *name).collect()
    }

    /// The arguments of `cvlan-sim run` for one seed of it.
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
        for name in self.planted() {
            // Writing into a String cannot fail.
            let _ = write!(line, " --plant {name}");
        }
        if let Some(only) = &self.only {
            let places: Vec<String> = only.iter().map(usize::to_string).collect();
            let _ = write!(line, " --faults {}", places.join(","));
        }
        line
    }
}

/// The line that runs one seed again.
pub fn reproduce(seed: u64, setup: &Setup) -> String {
    format!("cargo run -q -p cvlan-sim -- run {} --trace trace.txt", setup.arguments(seed))
}
