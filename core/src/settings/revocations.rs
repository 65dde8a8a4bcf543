//! Keeps the revocations of nodes out of a revert.
//!
//! Two states do not show that a deleted node was revoked before its deletion. So the events between them are read too.

use crate::event::tenant_of;
use crate::id::TenantId;
use crate::nouns::node::subject_of;
use crate::settings::fields::{Action, ResourceKind};
use crate::settings::step::note;
use crate::state::Status;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_proto::v1::{
    self, ChangeNote, Event, FieldChange, ResourceChange, event::Body, node_event::Kind,
};
use std::collections::BTreeMap;

/// The code of a note about a revocation that stays.
const REVOCATION_KEPT: &str = "revocation_kept";

/// The revocations since a moment, of the nodes to which a revert would give access.
pub struct Revocations {
    tenant: TenantId,
    /// By node id.
    nodes: BTreeMap<String, NodeHistory>,
}

/// The last of a node's changes since the moment.
#[derive(Default)]
struct NodeHistory {
    /// The origin of the event that disabled the node, unless it was enabled again.
    disabled: Option<String>,
    /// That origin before the last restore, and the command of the restore.
    before_restore: Option<(String, String)>,
    new_key: Option<NewKey>,
    owner_id: Option<String>,
}

struct NewKey {
    key: Vec<u8>,
    config: Option<v1::DeviceConfig>,
    origin: String,
}

impl Revocations {
    /// `wanted` is `diff(now, then)`. Pass every event after `then` to [`Self::observe`], in order.
    pub fn new<'c>(tenant: TenantId, wanted: impl IntoIterator<Item = &'c ResourceChange>) -> Self {
        let may_grant = |change: &&ResourceChange| {
            change.kind == ResourceKind::Node.as_str()
                && (is_restore(change)
                    || change.fields.iter().any(|it| enables(it) || sets_key(it)))
        };
        let ids = wanted.into_iter().filter(may_grant).map(|change| change.id.clone());
        Self { tenant, nodes: ids.map(|id| (id, NodeHistory::default())).collect() }
    }

    /// For the revert of one command, which names its own revocations. A node that it deleted may have been restored, revoked
    /// and deleted again.
    pub fn of_restores(tenant: TenantId, wanted: &[ResourceChange]) -> Self {
        Self::new(tenant, wanted.iter().filter(|change| is_restore(change)))
    }

    /// Returns false if no event could matter.
    pub fn needs_events(&self) -> bool {
        !self.nodes.is_empty()
    }

    pub fn observe(&mut self, event: &Event) {
        let Some(Body::Node(v1::NodeEvent { kind: Some(kind) })) = &event.body else { return };
        if tenant_of(event) == self.tenant
            && let Some(history) = self.nodes.get_mut(subject_of(kind))
        {
            history.record(kind, event);
        }
    }

    /// Edits the changes so that the revocations stay, and returns a note for each. `is_named` selects the ids of the
    /// nodes whose revocations the caller asked to undo.
    pub fn keep_revoked(
        &self,
        wanted: &mut Vec<ResourceChange>,
        is_named: impl Fn(&str) -> bool,
    ) -> Vec<ChangeNote> {
        let mut notes = Vec::new();
        for change in wanted.iter_mut() {
            let Some(history) = self.nodes.get(&change.id) else { continue };
            // Naming a node does not name the revocation of its owner.
            history.keep_owner(change);
            if !is_named(&change.id) {
                notes.extend(history.keep_disabled(change));
                notes.extend(history.keep_key(change));
            }
        }

        wanted.retain(|change| !change.fields.is_empty());
        notes
    }
}

impl NodeHistory {
    fn record(&mut self, kind: &Kind, event: &Event) {
        let owner = |id: &String| (!id.is_empty()).then(|| id.clone());
        match kind {
            // An earlier revert restored the node. If it stayed disabled, the next event disables it.
            Kind::Created(created) => {
                self.before_restore = self.disabled.take().zip(Some(event.command_id.clone()));
                self.owner_id = created.authorization.as_ref().and_then(|it| owner(&it.owner_id));
                if let Some(new_key) = &mut self.new_key {
                    new_key.key.clone_from(&created.wg_public_key);
                }
            }
            Kind::Updated(updated) => {
                if let Some(status) = &updated.status {
                    let carried =
                        self.before_restore.take().filter(|(_, id)| *id == event.command_id);
                    let origin =
                        carried.map_or_else(|| describe_origin(event), |(origin, _)| origin);
                    self.disabled = (status != Status::Active.as_str()).then_some(origin);
                }
            }
            Kind::ConfigIssued(issued) => {
                if let Some(key) = issued.wg_public_key.clone() {
                    self.new_key =
                        Some(NewKey { key, config: None, origin: describe_origin(event) });
                }
                if let Some(new_key) = &mut self.new_key {
                    new_key.config.clone_from(&issued.config);
                }
            }
            Kind::OwnerChanged(changed) => self.owner_id = owner(&changed.owner_id),
            // No revert undoes a replacement or an expiry: see `node.rs`.
            Kind::Replaced(_) | Kind::KeyExpired(_) => {}
            Kind::Deleted(_)
            | Kind::EndpointsChanged(_)
            | Kind::TagsChanged(_)
            | Kind::Approved(_)
            | Kind::KeyRenewed(_)
            | Kind::AddressChanged(_) => {}
        }
    }

    /// A restored node gets its last owner, and so stays cut off if that user is disabled.
    fn keep_owner(&self, change: &mut ResourceChange) {
        if is_restore(change)
            && let Some(owner_id) = &self.owner_id
            && let Some(record) = &mut change.record
        {
            record.authorization.get_or_insert_default().owner_id.clone_from(owner_id);
        }
    }

    fn keep_disabled(&self, change: &mut ResourceChange) -> Option<ChangeNote> {
        let origin = self.disabled.as_deref();
        let is_restore = is_restore(change);
        let field = change.fields.iter_mut().find(|it| enables(it))?;
        if is_restore {
            origin?;
            field.after = vec![Status::Disabled.as_str().to_owned()];
        } else {
            change.fields.retain(|it| !enables(it));
        }

        let detail = format!("it stays disabled{}", origin.unwrap_or_default());
        Some(note(change, "status", REVOCATION_KEPT, &detail))
    }

    fn keep_key(&self, change: &mut ResourceChange) -> Option<ChangeNote> {
        let is_restore = is_restore(change);
        let field = change.fields.iter_mut().find(|it| sets_key(it))?;
        if is_restore {
            let record = change.record.as_mut()?;
            let new_key = self.new_key.as_ref().filter(|it| it.key != record.wg_public_key)?;
            field.after = vec![BASE64.encode(&new_key.key)];
            record.wg_public_key.clone_from(&new_key.key);
            record.config.clone_from(&new_key.config);
        } else {
            change.fields.retain(|it| !sets_key(it));
            change.record = None;
        }

        let origin = self.new_key.as_ref().map_or("", |it| &it.origin);
        Some(note(change, "key", REVOCATION_KEPT, &format!("it keeps its new key{origin}")))
    }
}

fn is_restore(change: &ResourceChange) -> bool {
    change.action == Action::Create.as_str()
}

fn enables(field: &FieldChange) -> bool {
    field.field == "status" && field.after == [Status::Active.as_str()]
}

fn sets_key(field: &FieldChange) -> bool {
    field.field == "key" && !field.after.is_empty()
}

/// `; event 12 by ann, reason: stolen`
fn describe_origin(event: &Event) -> String {
    let actor = event.actor.clone().unwrap_or_default();
    let author = if actor.name.is_empty() { actor.kind } else { actor.name };
    match event.reason.as_str() {
        "" => format!("; event {} by {author}", event.seq),
        reason => format!("; event {} by {author}, reason: {reason}", event.seq),
    }
}
