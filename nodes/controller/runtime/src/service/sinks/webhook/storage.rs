//! The files of tenants' webhooks in DATA/webhooks. Each is named after the event that created its webhook.
//!
//! A cluster member that lags can therefore store a file for a webhook that it does not know yet, and does not mistake
//! that file for one of a deleted webhook. Each file records its epoch.

use crate::service::sinks::SinkCursor;
use cvlan_core::State;
use cvlan_core::id::Seq;
use cvlan_raft::Head;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

const DIR: &str = "webhooks";

pub(super) fn file_of(data: &Path, created: Seq, extension: &str) -> SinkCursor {
    let name = format!("{created}.{extension}");
    SinkCursor { data: data.to_owned(), dir: DIR, sink: format!("{DIR}/{name}"), name }
}

/// The event in a file's name.
pub(super) fn parse_name(name: &str) -> Option<Seq> {
    name.split_once('.')?.0.parse().ok().map(Seq)
}

/// Removes the files of deleted webhooks, which may hold unsent messages.
pub(super) fn remove_orphans(data: &Path, head: &Head<State>) -> io::Result<()> {
    let entries = match std::fs::read_dir(data.join(DIR)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };

    let existing: BTreeSet<Seq> = head.state.webhooks.values().map(|it| it.created_seq).collect();
    for entry in entries {
        let entry = entry?;
        let created = entry.file_name().to_str().and_then(parse_name);
        if created.is_some_and(|seq| seq <= head.seq && !existing.contains(&seq)) {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
