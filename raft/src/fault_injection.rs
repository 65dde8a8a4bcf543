//! Bugs that are planted on purpose, so that the simulation proves that it finds them. The cargo
//! feature `fault-injection` has them; `make release` leaves it out.

/// Bugs planted on purpose, for the simulation to find. All off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultInjection {
    /// The log is written but never synced.
    pub skip_fsync: bool,
    /// The log says "durable" before it has written.
    pub early_ack: bool,
    /// A follower reports entries before it has them: one acknowledgement counts as a majority.
    pub wrong_quorum: bool,
    /// An entry is applied though it continues another history, if its number fits.
    pub wrong_root: bool,
    /// Heads that were decided on and lost are decided on once more, where the number of what
    /// follows fits. Breaks nothing as long as such an entry is skipped for its root.
    pub no_fence: bool,
    /// A new term begins with the head of the one that was lost, and what it decides is applied
    /// unseen.
    pub lost_head: bool,
    /// Entries are applied in another order than that of the log.
    pub out_of_order: bool,
    /// A linearizable read does not ask a majority.
    pub stale_read: bool,
    /// The uncommitted tail below an installed snapshot stays as history.
    pub kept_tail: bool,
    /// A leader that crashed leads again without an election.
    pub leader_restore: bool,
    /// Outcomes of numbered commands are forgotten at a new term.
    pub forgotten_once: bool,
    /// History goes that the log does not let go of.
    pub kept_goes: bool,
    /// History goes that is held.
    pub held_goes: bool,
    /// The leader raises the level of features to what it knows itself.
    pub level_early: bool,
    /// Fork detection does no I/O of its own: it neither syncs the commit index nor queries the leader.
    pub passive_fork_checks: bool,
}

/// True if a bug is planted. Always false without the feature, so that the question costs nothing.
pub(crate) const fn planted(bug: bool) -> bool {
    cfg!(feature = "fault-injection") && bug
}
