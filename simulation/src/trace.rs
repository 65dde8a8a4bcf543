//! The trace: every event of a simulation with its virtual time, folded into one running hash. The
//! same seed yields the same trace.

use crate::lock;
use crate::runtime::now_us;
use sha2::{Digest, Sha256};
use std::collections::VecDeque;
use std::fmt::{Arguments, Write};
use std::sync::{Arc, Mutex};

/// Maximum number of marks kept for the diagram. The newest are kept.
pub const MAX_MARKS: usize = 60_000;

/// The kind of a mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkKind {
    /// A member has opened.
    Up,
    /// A process has exited.
    Down,
    /// A member became the leader in this term.
    BecameLeader(u64),
    /// A member is no longer the leader.
    SteppedDown,
    /// A fault that lasts until the given time, µs.
    Fault(u64),
    /// A frame arrived, with its source machine and send time in µs.
    Frame(usize, u64),
    /// A command or read got its response, with the request's send time in µs.
    Response(u64),
    /// An invariant was violated.
    Violation,
}

/// A mark in the diagram.
#[derive(Clone, Debug)]
pub struct Mark {
    /// Virtual time, µs.
    pub at_us: u64,
    /// The machine, or `None` for a global mark.
    pub lane: Option<usize>,
    pub kind: MarkKind,
    pub text: String,
}

/// The trace of one seed. Cheap to clone.
#[derive(Clone)]
pub struct Trace(Arc<Mutex<Lines>>);

#[derive(Default)]
struct Lines {
    hash: Sha256,
    count: u64,
    line: String,
    kept: Option<String>,
    marks: VecDeque<Mark>,
}

impl Trace {
    /// With `keep`, the text and marks are stored as well as the hash.
    pub fn new(keep: bool) -> Self {
        Self(Arc::new(Mutex::new(Lines { kept: keep.then(String::new), ..Lines::default() })))
    }

    /// Adds a line, with its virtual time in µs.
    pub fn line(&self, what: Arguments<'_>) {
        let lines = &mut *lock(&self.0);
        lines.line.clear();
        // Writing into a String cannot fail.
        let _ = writeln!(lines.line, "{:>10} {what}", now_us());
        lines.hash.update(&lines.line);
        lines.count += 1;
        if let Some(kept) = &mut lines.kept {
            kept.push_str(&lines.line);
        }
    }

    /// Adds a line that also appears in the diagram.
    pub fn mark(&self, lane: Option<usize>, kind: MarkKind, what: Arguments<'_>) {
        match lane {
            Some(lane) => self.line(format_args!("s{lane} {what}")),
            None => self.line(what),
        }
        let lines = &mut *lock(&self.0);
        if lines.kept.is_some() {
            lines.marks.push_back(Mark { at_us: now_us(), lane, kind, text: what.to_string() });
            if lines.marks.len() > MAX_MARKS {
                lines.marks.pop_front();
            }
        }
    }

    /// Hash over the lines so far.
    pub fn hash(&self) -> [u8; 32] {
        lock(&self.0).hash.clone().finalize().into()
    }

    /// Returns the number of lines so far.
    pub fn count(&self) -> u64 {
        lock(&self.0).count
    }

    /// The number of other references. Every part of a simulation has one, so 0 means that all of
    /// it is freed.
    pub fn other_refs(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }

    /// The text, if it was kept.
    pub fn text(&self) -> Option<String> {
        lock(&self.0).kept.clone()
    }

    /// The newest marks, if they were kept.
    pub fn marks(&self) -> Vec<Mark> {
        lock(&self.0).marks.iter().cloned().collect()
    }
}
