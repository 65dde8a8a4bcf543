//! `cvlancli ssh`: root's switch for logins by identity, and the programs that serve them.

pub(super) mod acceptor;
mod accounts;
mod agent;
mod connection;
mod files;
mod host_check;
mod journal;
mod last_valid_config;
mod listen_addresses;
pub(super) mod pam;
mod pam_service;
mod processes;
mod session;
mod sshd;
mod switch;
mod unseen_limits;

pub use agent::AgentPaths;
pub use processes::ignore_hangup;
pub use switch::{SshCommand, run, withdraw_consent};
