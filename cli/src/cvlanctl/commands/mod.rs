//! The subcommands: one file or directory for each noun.

pub mod account;
pub mod api_key;
pub mod cluster;
pub mod consequences;
pub mod context;
pub mod cvlan;
pub mod event;
pub mod gateway;
pub mod group;
pub mod history;
pub mod listing;
pub mod log;
pub mod node;
pub mod policy;
pub mod revocation;
pub mod rollout;
pub mod route;
pub mod site;
pub mod status;
pub mod support_bundle;
pub mod tenant;
pub mod token;
pub mod user;
pub mod vrouter;
pub mod why;
