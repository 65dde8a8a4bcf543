//! What every operation uses: its input, reads, lists, writes and their replay.

pub mod call;
pub mod collection;
mod dry_run;
pub mod list;
pub mod notices;
pub mod parts;
pub mod read_consistency;
pub mod read_time;
pub mod replay;
pub mod rollback_timer;
pub mod write;
