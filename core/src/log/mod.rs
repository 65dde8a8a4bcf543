//! The files that prove a log's content: notes, exports and backups. [`cvlan_base::log`] has its frames and its tree.
//!
//! A note is a tree head signed by voters (C2SP signed notes). An export holds events, and hashes
//! for those that it omits. `cvlanctl log verify FILE` needs only [`export`] and its dependencies.

pub mod backup;
pub mod export;
pub mod note;
pub mod records;
pub mod stats;
pub mod trusted_head;

pub use cvlan_base::log::*;
