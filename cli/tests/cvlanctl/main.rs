//! `cvlanctl` against a real controller, over real TLS.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod api_key;
mod at;
mod backup;
mod bad_input;
mod cluster;
mod common;
mod consequences;
mod devices;
mod dns;
mod environment;
mod everyday;
mod factor;
mod gateway;
mod import;
mod lifecycle;
mod nouns;
mod pending_change;
mod policy;
mod policy_file;
mod policy_import;
mod proof;
mod provider;
mod restart;
mod revert;
mod revocations;
mod rollout;
mod route;
mod session;
mod settings;
mod sso;
mod support_bundle;
mod takeover;
mod timeline;
mod user;
mod webhook;
