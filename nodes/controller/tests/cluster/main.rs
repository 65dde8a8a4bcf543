//! Cluster tests: three controller processes on loopback.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod acme;
mod api_key;
mod backup;
mod ca;
mod cluster_key;
mod common;
mod deposed;
mod duplicate_identity;
mod ecs_sink;
mod erasure;
mod flows;
mod keys;
mod life;
mod lifecycle;
mod lock;
mod logins;
mod partition;
mod pending_change;
mod policy;
mod postgres;
mod presence;
mod proof;
mod rebuild;
mod refusals;
mod renewal;
mod revert;
mod revocations;
mod scim;
mod ssh_check;
mod sso;
mod standalone_relay;
mod totp;
mod upgrade;
mod webhook;
mod writer;
