//! Injected bugs, with which the simulation proves that it detects them. They require the cargo
//! feature `test-support`, which `make release` omits.

/// Injected bugs for the simulation to find. All are off by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultInjection {
    /// The log is written but never synced.
    pub skip_fsync: bool,
    /// The log acknowledges a write before performing it.
    pub early_ack: bool,
    /// A follower acknowledges entries before it has them, so one acknowledgement counts as a
    /// majority.
    pub wrong_quorum: bool,
    /// An entry is applied if its number fits, even though it continues another history.
    pub wrong_root: bool,
    /// Commands are decided again on speculative heads that were lost, if the next number fits.
    /// Harmless as long as such an entry is skipped for its root.
    pub no_fence: bool,
    /// A new term starts from the lost term's speculative head, and its entries are applied
    /// unchecked.
    pub lost_head: bool,
    /// Entries are applied out of log order.
    pub out_of_order: bool,
    /// A linearizable read does not confirm leadership with a quorum.
    pub stale_read: bool,
    /// The uncommitted tail below an installed snapshot is kept as history.
    pub kept_tail: bool,
    /// Outcomes of numbered commands are forgotten in a new term.
    pub forgotten_once: bool,
    /// History is trimmed although the log requires keeping it.
    pub trims_retained: bool,
    /// History is trimmed although it is pinned.
    pub trims_pinned: bool,
    /// The leader raises the feature level to its own, without waiting for the other members.
    pub level_early: bool,
    /// Fork detection does no I/O of its own: it neither syncs the commit index nor queries the leader.
    pub passive_fork_checks: bool,
}

/// Returns true if the bug is injected. Always false without the feature, so the check is compiled
/// out.
pub(crate) const fn is_injected(bug: bool) -> bool {
    cfg!(feature = "test-support") && bug
}
