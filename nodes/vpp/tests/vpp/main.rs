//! The crate's tests against the fake, VPP's definitions, VPP's own Python client and a real VPP.
//! They form one binary, because linking takes longer than testing.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod client;
mod common;
mod conformance;
mod definitions;
#[path = "../real/mod.rs"]
mod real;
mod scenario;
mod stats;
