//! Black-box tests of the controller: the real server on loopback, real TLS with a pinned CA, and a
//! separate data directory.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod access;
mod account;
mod acme;
mod acme_schedule;
mod api_key;
mod archive;
mod at;
mod bad_input;
mod ca;
mod chain;
mod cluster;
mod common;
mod consequences;
mod gateway;
mod history;
mod http;
mod idempotency;
mod install;
mod lifecycle;
mod nodes;
mod own_nodes;
mod pending_change;
mod policy;
mod policy_file;
mod policy_subnets;
mod process;
mod provisioning;
mod proxy;
mod record;
mod relay;
mod rest;
mod revert;
mod rollout;
mod route;
mod settings;
mod sink;
mod site;
mod sso;
mod step_ca;
mod sync;
mod totp;
mod trust;
mod warnings;
mod webhook;
