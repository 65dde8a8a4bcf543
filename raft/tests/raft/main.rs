//! Tests of members on real files, mostly on a simulated clock. They are one program, so that
//! openraft is compiled only once per state machine.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

mod backfill;
mod clocks;
mod cluster;
mod commands;
mod common;
mod damage;
mod disk;
mod force;
mod fork;
mod member;
mod older_copy;
mod past;
mod restore;
mod retain;
mod runtime;
mod tree;
