//! The directory of `--backup-dir`.
//!
//! Its files are complete or absent, and never change. A file appears only after the files that it needs, so a copy
//! from any moment can be restored.

pub mod bundle;
mod draft;
pub mod follower;
pub mod layout;
pub(super) mod marker;
mod read_back;
pub mod schedule;
