//! The interface between the writer and a database, which is SQLite or PostgreSQL.

use crate::error::Error;
use cvlan_core::State;
use cvlan_core::id::{Checkpoint, Seq};
use cvlan_proto::v1::Event;

/// A database that is kept in sync with the log.
pub(crate) trait Target: Send + 'static {
    /// The checkpoint of the view, and the first event in the audit table.
    fn meta(&mut self) -> Result<(Checkpoint, Seq), Error>;
    /// Folds the events that follow the checkpoint, in one transaction; `state` is at or after the
    /// last of them.
    fn fold(&mut self, state: &State, events: &[&Event]) -> Result<Checkpoint, Error>;
    /// Rewrites all tables in one transaction. The audit table starts after `to`.
    fn rebuild(&mut self, state: &State, to: Checkpoint) -> Result<(), Error>;
    /// Adds the events that directly precede the first one in the audit table.
    fn backfill(&mut self, events: &[Event]) -> Result<(), Error>;
    /// Reports an error from the database, or from the writer on its behalf.
    fn record_failure(&mut self, error: &Error);
    /// Returns true if the database cannot be written until it is rebuilt.
    fn is_damaged(&self) -> bool;
    /// Returns true if the checkpoint differs from the one that this writer left. Polled
    /// periodically.
    fn has_diverged(&mut self) -> bool;
    /// Returns true if the database is private to this member, so that it may be rolled back.
    fn is_local(&self) -> bool;
}
