//! Computes what the ledgers would be if the whole history had a later feature level.
//!
//! A plan uses that in place of an incomplete ledger. Once the level has risen, the leader writes it to the log.

use crate::event::{LEVEL_10, LEVEL_11};
use crate::fold::apply_at_level;
use crate::id::TenantId;
use crate::ledger_fold::{complete_ledger, convert_ledgers, missing_entries};
use crate::nouns::Command;
use crate::nouns::system::SystemCommand;
use crate::state::ledger::Entry;
use crate::state::{State, TenantState};
use cvlan_proto::Message as _;
use cvlan_proto::v1::{self, Event};
use std::sync::Arc;

/// Maximum size of the entries in one event.
const PART_BYTES_MAX: usize = 512 << 10;

/// What an older feature level did not record.
#[derive(Clone, Copy, PartialEq)]
pub enum LedgerGap {
    Entries,
    /// The versions that edits have replaced.
    Versions,
}

impl LedgerGap {
    /// The first level that records it.
    pub fn level(self) -> u32 {
        match self {
            Self::Entries => LEVEL_10,
            Self::Versions => LEVEL_11,
        }
    }

    /// The tenant's first gap, if this feature level can fill it. This may read its whole ledger.
    pub fn of(tenant: &TenantState, level: u32) -> Option<Self> {
        if !tenant.has_complete_ledger() {
            return (level >= Self::Entries.level()).then_some(Self::Entries);
        }
        let lacks_versions =
            level >= Self::Versions.level() && tenant.ledger.iter().any(|it| it.awaits_replay());
        lacks_versions.then_some(Self::Versions)
    }
}

#[derive(Clone)]
pub struct LedgerReplay {
    state: State,
    gap: LedgerGap,
}

impl LedgerReplay {
    /// `state` is the one before the first event to replay.
    pub fn new(mut state: State, gap: LedgerGap) -> Self {
        convert_ledgers(&mut state);
        Self { state, gap }
    }

    pub fn apply(&mut self, event: &Event) {
        let level = self.state.system.feature_level.max(self.gap.level());
        apply_at_level(&mut self.state, event, level);
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    /// Returns `now`, which is the state after the replayed events, with the tenant's complete ledger.
    pub fn complete(&self, now: &State, id: TenantId) -> State {
        let mut state = now.clone();
        if let Some((tenant, replayed)) = state.tenant_mut(id).zip(self.state.tenants.get(&id)) {
            let missing = missing_entries(&tenant.ledger, &replayed.ledger);
            let missing: Vec<_> = missing.cloned().collect();
            complete_ledger(Arc::make_mut(&mut tenant.ledger), missing, true);
        }
        state
    }

    /// The command with the next part of the tenant's ledger; `None` if the gap is filled in `now`.
    pub fn next_command(&self, now: &State, id: TenantId) -> Option<Command> {
        let tenant = now
            .tenants
            .get(&id)
            .filter(|it| LedgerGap::of(it, self.gap.level()) == Some(self.gap))?;
        let replayed = self.state.tenants.get(&id)?;
        let missing: Box<dyn Iterator<Item = Entry>> =
            match self.gap {
                LedgerGap::Entries => {
                    Box::new(missing_entries(&tenant.ledger, &replayed.ledger).cloned())
                }
                LedgerGap::Versions => {
                    let edits = tenant.ledger.iter().filter(|it| it.awaits_replay());
                    Box::new(edits.map(|it| {
                        it.with_versions_of(replayed.ledger.get(&it.key).map(Arc::as_ref))
                    }))
                }
            };
        let mut missing = missing.peekable();

        let mut entries = Vec::new();
        let mut bytes = 0;
        while let Some(entry) = missing.next_if(|_| bytes < PART_BYTES_MAX) {
            let row = entry.to_row().encode_to_vec();
            bytes += row.len();
            entries.push(row);
        }
        let last = self.gap == LedgerGap::Versions || missing.peek().is_none();
        let part = v1::LedgerCompleted { tenant_id: id.text(), entries, last };
        Some(Command::System(SystemCommand::CompleteLedger {
            tenant_events: replayed.events,
            part,
        }))
    }
}
