//! The checks of access rules that every write passes, and the cached results of analyses.

pub mod findings;
pub mod reach_cache;
pub mod ssh_warnings;
pub mod write_checks;
