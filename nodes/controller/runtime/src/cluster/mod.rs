//! This controller as a member of the cluster: how its log is opened, how it joins, who votes, and
//! what follows the log.

pub mod agent_health;
pub mod agent_liveness;
pub mod agent_streams;
mod applied_changes;
pub mod backup_file;
pub mod bootstrap;
pub mod fanout;
pub mod force;
pub mod join;
pub mod log_files;
pub mod member_renewal;
pub mod membership_reconciler;
pub mod rebuild;
pub mod redirect_round;
pub mod restore;
pub mod runtime;
pub mod runtime_error;
pub mod transport;
pub mod tree_head_signer;
pub mod views;
pub mod voter_client;
pub mod vrouters;
