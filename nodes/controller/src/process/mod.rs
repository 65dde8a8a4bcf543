//! The controller process: its settings, startup and shutdown.

pub mod address_warnings;
pub mod config;
pub mod config_error;
pub mod external_ca;
pub mod jobs;
pub mod reachability;
pub mod start;
pub mod start_error;
mod udp_relay;
