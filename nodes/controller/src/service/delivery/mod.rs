//! Copies of the log that leave this controller: sinks, webhooks' messages, backups and the archive.

pub mod archive;
pub mod backup;
pub mod sinks;
