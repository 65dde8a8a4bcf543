//! Notifications of changes to this machine's files and clock.

pub use crate::platform::{ClockWatch, FileWatch, wait_for_file};
