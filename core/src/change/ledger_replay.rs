//! Computes what the ledgers would be if the whole history had at least feature level 10.
//!
//! A plan uses that in place of an incomplete ledger. Once the level has risen, the leader writes it to the log.

use crate::event::LEVEL_10;
use crate::fold::apply_at_level;
use crate::id::TenantId;
use crate::ledger_fold::{complete_ledger, convert_ledgers, missing_entries};
use crate::nouns::Command;
use crate::nouns::system::SystemCommand;
use crate::state::State;
use cvlan_proto::Message as _;
use cvlan_proto::v1::{self, Event};
use std::sync::Arc;

/// Maximum size of the entries in one event.
const PART_BYTES_MAX: usize = 512 << 10;

#[derive(Clone)]
pub struct LedgerReplay(State);

impl LedgerReplay {
    /// `start` is the state before the first event to replay.
    pub fn new(mut start: State) -> Self {
        convert_ledgers(&mut start);
        Self(start)
    }

    pub fn apply(&mut self, event: &Event) {
        let level = self.0.system.feature_level.max(LEVEL_10);
        apply_at_level(&mut self.0, event, level);
    }

    pub fn state(&self) -> &State {
        &self.0
    }

    /// Returns `now`, which is the state after the replayed events, with the tenant's complete ledger.
    pub fn complete(&self, now: &State, id: TenantId) -> State {
        let mut state = now.clone();
        if let Some((tenant, replayed)) = state.tenant_mut(id).zip(self.0.tenants.get(&id)) {
            let missing = missing_entries(&tenant.ledger, &replayed.ledger);
            let missing: Vec<_> = missing.cloned().collect();
            complete_ledger(Arc::make_mut(&mut tenant.ledger), missing, true);
        }
        state
    }

    /// The command with the next part of the tenant's ledger; `None` if that is complete in `now`.
    pub fn next_command(&self, now: &State, id: TenantId) -> Option<Command> {
        let tenant = now.tenants.get(&id).filter(|it| !it.has_complete_ledger())?;
        let replayed = self.0.tenants.get(&id)?;
        let mut missing = missing_entries(&tenant.ledger, &replayed.ledger).peekable();

        let mut entries = Vec::new();
        let mut bytes = 0;
        while let Some(entry) = missing.next_if(|_| bytes < PART_BYTES_MAX) {
            let row = entry.to_row().encode_to_vec();
            bytes += row.len();
            entries.push(row);
        }
        let last = missing.peek().is_none();
        let part = v1::LedgerCompleted { tenant_id: id.text(), entries, last };
        Some(Command::System(SystemCommand::CompleteLedger {
            tenant_events: replayed.events,
            part,
        }))
    }
}
