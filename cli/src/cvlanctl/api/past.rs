//! `--at`: pins every read of a command to one past moment.
//!
//! The first read asks the controller for the moment's event and time. All requests then name
//! both, so an age does not drift between them.

use crate::clock::{duration, now_s};
use crate::failure::Failure;
use crate::output::print::print_message;
use cvlan_core::id::Checkpoint;
use cvlan_core::rejection::Unknown;
use cvlan_proto::Timestamp;
use std::sync::OnceLock;

/// Shared by all clients of the process.
static PINNED: OnceLock<Moment> = OnceLock::new();

/// A moment as the controller has resolved it.
pub struct Moment {
    /// The last event at or before it.
    pub seq: u64,
    /// RFC 3339, in UTC.
    time: String,
    time_s: u64,
}

impl Moment {
    /// Returns `None` without `--at`, and before the command's first read.
    pub fn pinned() -> Option<&'static Self> {
        PINNED.get()
    }

    /// Pins the moment that a response's `Cvlan-Checkpoint` and `Cvlan-Time` name, and reports it.
    pub fn pin(checkpoint: &str, time: &str) -> Result<&'static Self, Failure> {
        let broken = || {
            Failure::new(
                "answer_broken",
                "cannot show the past: the controller's response does not state which moment it \
                 describes; check that no proxy removes the headers Cvlan-Checkpoint and \
                 Cvlan-Time",
            )
        };
        let seq = checkpoint.parse::<Checkpoint>().map_err(|_| broken())?.seq.0;
        let parsed: Timestamp = serde_json::from_value(time.into()).map_err(|_| broken())?;
        let time_s = u64::try_from(parsed.seconds).unwrap_or_default();
        // The empty state before the first event has no time.
        if time_s == 0 {
            print_message(&format!("as of event {seq}, the start of the log"));
        } else {
            let shown = time.get(..19).ok_or_else(broken)?.replace('T', " ");
            let age = duration(now_s().saturating_sub(time_s));
            print_message(&format!("as of event {seq}, {shown}Z ({age} ago)"));
        }
        Ok(PINNED.get_or_init(|| Self { seq, time: time.to_owned(), time_s }))
    }

    /// The value of the query parameter `at`.
    pub fn parameter(&self) -> String {
        format!("{}@{}", self.seq, self.time)
    }
}

/// The time that a command's output refers to, in seconds since the Unix epoch.
pub fn viewed_time_s() -> u64 {
    Moment::pinned().map_or_else(now_s, |moment| moment.time_s)
}

/// The refusal of `--at` by a command that writes, or that shows only the present.
pub fn at_refused() -> Failure {
    Failure::usage("--at works only with commands that show resources, such as list, get and why")
        .hint("omit --at; to restore earlier settings, use `cvlanctl revert`")
}

/// Explains why the controller at `url` could not resolve the moment.
pub fn explain_unresolved(failure: Failure, url: &str) -> Failure {
    if failure.cause != Some(Unknown::Parameter) {
        return failure;
    }
    let detail =
        format!("the controller at {url} runs an older version, which cannot show the past");
    // Without its cause, no caller retries the request in an older form.
    Failure { detail, cause: None, ..failure }.hint("upgrade that controller, or omit --at")
}
