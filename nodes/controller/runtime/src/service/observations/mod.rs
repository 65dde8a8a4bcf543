//! Flows and logins. They are observations, not configuration, so they have a store of their own: see
//! docs/adr/0020-observations-beside-the-log.md.
//!
//! ```text
//!  agents ─► ingest ─┐                  ┌─► replication ─► the other voters
//!  logins ───────────┼─► shared_store ──┼─► flows, graph, with their coverage
//!  state ─► subjects ┘                  └─► sinks
//! ```

pub mod erasure;
pub mod ingest;
pub mod logins;
pub mod maintenance;
pub mod replication;
pub mod shared_store;
pub mod subjects;
pub mod unsent;
pub mod window;
