//! Executes the steps of a change set through the commands that their resources declare.

use crate::id::TenantId;
use crate::rejection::Rejection;
use crate::settings::fields::{Action, ResourceKind};
use crate::settings::resource::Lookup;
use crate::settings::scratch::Scratch;
use crate::settings::step::OnConflict;
use crate::settings::step::{Step, not_restorable};
use cvlan_proto::v1::ChangeNote;

/// Executes steps on a copy of the state.
pub(super) struct Writer {
    pub scratch: Scratch,
    pub tenant: TenantId,
    /// A member that no longer exists is left out of a group, instead of failing the step.
    pub is_lenient: bool,
    /// A node may get another address than the requested one.
    pub allows_fallback: bool,
    pub notes: Vec<ChangeNote>,
}

impl Writer {
    pub(super) fn new(scratch: Scratch, tenant: TenantId, on_conflict: OnConflict) -> Self {
        let is_lenient = on_conflict != OnConflict::Reject;
        Self { scratch, tenant, is_lenient, allows_fallback: false, notes: Vec::new() }
    }

    /// Executes the whole step, or nothing.
    pub(super) fn write(&mut self, step: &Step<'_>) -> Result<(), Rejection> {
        // A savepoint makes the next event copy parts of the state, so node steps, the numerous ones, do without it.
        let needs_savepoint = step.kind != ResourceKind::Node
            || step.action == Action::Update
                && ["key", "ipv4", "ipv6"].iter().any(|field| step.change(field).is_some());
        let savepoint = needs_savepoint.then(|| (self.scratch.clone(), self.notes.len()));
        let result = match step.action {
            Action::Delete => self.delete(step),
            Action::Create | Action::Update => (step.kind.resource().write)(self, step),
        };
        if let (Err(_), Some((scratch, notes))) = (&result, savepoint) {
            self.scratch = scratch;
            self.notes.truncate(notes);
        }
        result
    }

    pub(super) fn exists(&self, kind: ResourceKind, id: &str) -> Result<bool, Rejection> {
        let lookup =
            Lookup { state: &self.scratch.state, tenant: self.scratch.tenant(self.tenant)? };
        Ok(kind.read(lookup, id).is_some())
    }

    pub(super) fn delete(&mut self, step: &Step<'_>) -> Result<(), Rejection> {
        // An earlier deletion may have removed it.
        if !self.exists(step.kind, &step.item.id)? {
            return Ok(());
        }
        let command = (step.kind.resource().delete)(self.scratch.tenant(self.tenant)?, step)?;
        self.scratch.run(command)
    }

    pub(super) fn rename(
        &mut self,
        kind: ResourceKind,
        id: &str,
        name: String,
    ) -> Result<(), Rejection> {
        let rename = kind.resource().rename.ok_or_else(|| not_restorable(kind))?;
        self.scratch.run(rename(self.tenant, id, name))
    }
}
