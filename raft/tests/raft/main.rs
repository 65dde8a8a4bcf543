//! Members on real files, most of them on a simulated clock.
//! One program: openraft is compiled for a machine once.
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
mod restore;
mod retain;
mod runtime;
mod tree;
