//! The working state of one plan: a copy of the tenant, the notes, and lookups by name.

use crate::document::entries::EntryId;
use crate::document::export::{node_name, owner_name};
use crate::document::overwritable::Overwritable;
use crate::document::path::{Path, invalid, split_node_name};
use crate::document::references::node_terms;
use cvlan_core::Command;
use cvlan_core::Meta;
use cvlan_core::auth::access::tenant_unknown;
use cvlan_core::id::{CvlanId, NodeId, TenantId};
use cvlan_core::machine::Context;
use cvlan_core::rejection::Rejection;
use cvlan_core::settings::drift::{Part, Slot};
use cvlan_core::settings::{CHANGES_MAX, ResourceKind, Scratch, diff};
use cvlan_core::settings::{Intent, Verdict};
use cvlan_core::state::ledger::{Entry, EntryKey, Setting, Source, outline_of};
use cvlan_core::state::{CvlanState, Node, State, TenantState};
use cvlan_proto::v1;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::Arc;
use uuid::Uuid;

/// Maximum number of notes in a plan. One more note counts the rest.
const NOTES_MAX: usize = 1_000;
/// The name that a gateway's node gets once its vrouter has generated a key.
pub(super) const GATEWAY_NODE: &str = "gateway";
/// As `was`, it stands for the gateway while that has its first name. No other node can have this name.
pub(super) const NEW_GATEWAY: &str = "(gateway)";

/// The caller of a plan.
#[derive(Clone, Copy)]
pub struct Author {
    /// The caller may list users.
    pub shows_users: bool,
    /// The caller is an API key or a trust.
    pub is_api_key: bool,
}

pub(super) struct Planner {
    pub scratch: Scratch,
    pub tenant_id: TenantId,
    pub shows_users: bool,
    pub is_api_key: bool,
    /// The machines that the document lists and the tenant lacks, as `CVLAN/NAME`.
    pub absent_machines: BTreeSet<String>,
    /// The users that the document lists and the tenant lacks.
    pub absent_users: BTreeSet<String>,
    /// The rules, routes and DNS records that the plan leaves out as a whole.
    pub skipped: BTreeSet<EntryId>,
    /// The nodes whose entry in the document names their owner.
    pub owner_matches: BTreeSet<NodeId>,
    pub intent: Intent,
    pub accepts_machines: bool,
    pub renumbers: bool,
    pub overwritable: Overwritable,
    /// The edit that this plan turns into an edit for each new device.
    pub new_devices: Option<v1::LedgerReference>,
    pub outline: u64,
    /// The valid values of `seen` and `alsoSeen`, by the id of the node or user.
    pub seen: BTreeMap<String, BTreeSet<u64>>,
    /// The routes that the document lists.
    pub listed_routes: BTreeSet<Setting>,
    /// The document's DNS records, and whether each has a complete list of targets.
    pub listed_records: BTreeMap<Setting, bool>,
    /// The key that an export gives each of the document's DNS records and domains.
    pub exported_dns_keys: BTreeMap<EntryId, String>,
    /// The field `disabled` of each rule that stays disabled, although the document omits that field.
    pub kept_disabled: BTreeSet<EntryKey>,
    /// The tenant before the plan.
    pub original: Arc<TenantState>,
    pub notes: Vec<v1::ChangeNote>,
    notes_dropped: usize,
    next_id: u128,
}

impl Planner {
    pub fn new(
        state: &State,
        context: &Context,
        tenant_id: TenantId,
        Author { shows_users, is_api_key }: Author,
        first_id: Uuid,
    ) -> Result<Self, Rejection> {
        Ok(Self {
            // The system actor, so that a read-only caller can plan.
            scratch: Scratch::new(state, context, &Meta::default()),
            tenant_id,
            shows_users,
            is_api_key,
            absent_machines: BTreeSet::new(),
            absent_users: BTreeSet::new(),
            skipped: BTreeSet::new(),
            owner_matches: BTreeSet::new(),
            original: state.tenants.get(&tenant_id).ok_or_else(tenant_unknown)?.clone(),
            notes: Vec::new(),
            notes_dropped: 0,
            intent: Intent::default(),
            accepts_machines: false,
            renumbers: false,
            overwritable: Overwritable::default(),
            new_devices: None,
            outline: 0,
            seen: BTreeMap::new(),
            listed_routes: BTreeSet::new(),
            listed_records: BTreeMap::new(),
            exported_dns_keys: BTreeMap::new(),
            kept_disabled: BTreeSet::new(),
            next_id: first_id.as_u128(),
        })
    }

    pub fn read_options(&mut self, request: &v1::ApplyRequest) -> Result<(), Rejection> {
        let intent = Intent::parse(request.undo_revocations.clone()).map_err(invalid)?;
        self.intent = Intent { shows_authors: self.shows_users, ..intent };
        self.overwritable = Overwritable::of(request, self.tenant_id)?;
        self.outline = request.settings.as_ref().map_or(0, outline_of);
        self.accepts_machines = request.accept_machines();
        self.renumbers = request.renumber();
        Ok(())
    }

    /// The tenant with the changes so far.
    pub fn tenant(&self) -> &Arc<TenantState> {
        self.scratch.state.tenants.get(&self.tenant_id).unwrap_or(&self.original)
    }

    pub fn new_id(&mut self) -> Uuid {
        self.next_id = self.next_id.wrapping_add(1);
        Uuid::from_u128(self.next_id)
    }

    pub fn run(&mut self, path: Path<'_>, command: Command) -> Result<(), Rejection> {
        self.scratch.run(command).map_err(|rejection| path.locate(rejection))
    }

    pub fn cvlan_named(&self, name: &str) -> Option<&Arc<CvlanState>> {
        let tenant = self.tenant();
        tenant.cvlans.get(tenant.cvlan_names.get(name)?)
    }

    pub fn require_cvlan(&self, path: Path<'_>, name: &str) -> Result<CvlanId, Rejection> {
        Ok(self.require_cvlan_state(path, name)?.record.id)
    }

    pub fn require_cvlan_state(
        &self,
        path: Path<'_>,
        name: &str,
    ) -> Result<&Arc<CvlanState>, Rejection> {
        self.cvlan_named(name).ok_or_else(|| {
            let detail =
                format!("CVLAN {name:?} not found; correct the name, or add it to `cvlans`");
            path.locate(Rejection::not_found("cvlan_not_found", detail))
        })
    }

    /// Finds a node by `CVLAN/NAME`, regardless of its owner.
    pub fn any_node_named(&self, text: &str) -> Option<&Arc<Node>> {
        let (cvlan, name) = text.split_once('/')?;
        self.tenant().node_named(self.cvlan_named(cvlan)?, name)
    }

    /// Finds the node that the document means by `CVLAN/NAME`.
    pub fn node_named(&self, text: &str) -> Option<&Arc<Node>> {
        self.any_node_named(text).filter(|node| self.mismatch(node).is_none())
    }

    /// The explanation if the node or its owner may have chosen its name, in order to get the tags, groups and routes of a
    /// server.
    pub fn mismatch(&self, node: &Node) -> Option<String> {
        if node.is_ephemeral() {
            return Some(format!(
                "{} is an ephemeral node, and a file cannot refer to one by name; set its tags \
                 with `cvlanctl token create --tag`",
                node_name(self.tenant(), node)
            ));
        }
        if self
            .original
            .unaccepted_name(node)
            .is_some_and(|it| !self.accepts_machines && !self.has_seen(it))
        {
            return Some(format!(
                "a machine enrolled as {} by its own host name, which any host could claim; \
                 if it is the one that you mean, run `cvlanctl node approve {}`, or \
                 apply with --accept-machines",
                node_name(self.tenant(), node),
                node.id
            ));
        }

        let owner = owner_name(&self.scratch.state, node)?;
        (!self.owner_matches.contains(&node.id)).then(|| {
            let name = node_name(self.tenant(), node);
            format!(
                "{name} belongs to user {owner}; if you mean that node, list it in `nodes` with `owner: {owner}`"
            )
        })
    }

    /// The same for the node that has this `CVLAN/NAME`.
    pub fn mismatch_of(&self, text: &str) -> Option<String> {
        self.mismatch(self.any_node_named(text)?)
    }

    /// Resolves a reference to `CVLAN/NAME`; `None` for a machine that has yet to enrol.
    pub fn resolve_node(&self, path: Path<'_>, text: &str) -> Result<Option<Arc<Node>>, Rejection> {
        split_node_name(text).map_err(|rejection| path.locate(rejection))?;
        let node = self.node_named(text).cloned();
        if node.is_some() || self.absent_machines.contains(text) {
            return Ok(node);
        }
        let detail = self.mismatch_of(text).unwrap_or_else(|| {
            format!(
                "node {text:?} not found; correct the name, or add it to `nodes` if it has yet to enrol"
            )
        });
        Err(path.locate(Rejection::not_found("node_not_found", detail)))
    }

    /// Returns true if `CVLAN/NAME` is missing, so that it may mean a machine that was renamed or deleted. A list with such a
    /// name does not agree with the removal of that machine, which could get its name back.
    ///
    /// The held names cannot rule that out: they omit users' machines, are limited, and follow a renamed CVLAN.
    pub fn may_be_former_name(&self, text: &str) -> bool {
        self.node_named(text).is_none()
    }

    /// The [terms](super::references) of the machines and users that the document lists and the plan skips.
    pub fn absent_terms(&self) -> BTreeSet<String> {
        let users = self.absent_users.iter().map(|name| format!("user:{name}"));
        self.absent_machines.iter().flat_map(|it| node_terms(it)).chain(users).collect()
    }

    /// Counts the node of a gateway that has no key yet among the absent machines.
    pub fn expect_gateway_node(&mut self, cvlan: &str) {
        self.absent_machines.insert(format!("{cvlan}/{GATEWAY_NODE}"));
    }

    /// Reports a part of the document that the plan leaves out.
    pub fn note(&mut self, path: Path<'_>, code: &str, detail: impl Into<String>) {
        self.note_about(path.section.kind(), path.name, path.field, code, detail.into());
    }

    pub fn note_about(
        &mut self,
        kind: ResourceKind,
        name: &str,
        field: &str,
        code: &str,
        detail: String,
    ) {
        if self.notes.len() >= NOTES_MAX {
            self.notes_dropped += 1;
            return;
        }
        self.notes.push(v1::ChangeNote {
            kind: kind.as_str().to_owned(),
            id: String::new(),
            name: name.to_owned(),
            field: field.to_owned(),
            code: code.to_owned(),
            detail,
        });
    }

    /// An event also covers the earlier ones, unless a revocation was repeated: the end of a maintenance must not enable a
    /// stolen laptop.
    pub fn has_seen(&self, entry: &Entry) -> bool {
        let Some(seen) = self.seen.get(&entry.key.subject) else { return false };
        let alike = self.original.ledger.of_kind(&entry.key.subject, entry.key.kind);
        match alike.iter().any(|it| it.is_repeat()) {
            true => seen.contains(&entry.seq.0),
            false => seen.last().is_some_and(|last| entry.seq.0 <= *last),
        }
    }

    /// An older copy of a file cannot be told from an edit of it. So a file undoes only the revocations that it made itself.
    /// Listing a deleted device again changes the outline, so a deletion does not need the same one.
    pub fn was_applied_with(&self, entry: &Entry) -> bool {
        let is_own = entry.source == Source::File && [0, self.outline].contains(&entry.outline);
        entry.is_acknowledged && (is_own || !entry.is_revocation())
    }

    /// Returns true if a change of this field is certain to fail as drift. The planner then makes even a change that it would
    /// refuse, because that failure names the edit and its remedy.
    pub fn fails_as_drift(&self, slot: &Slot, field: &str) -> bool {
        let edits = slot.edits_of(&self.original.ledger, &Part::of(field));
        edits.iter().any(|it| !self.overwritable.covers(it))
    }

    pub fn verdict(&self, entry: &Entry) -> Verdict {
        match (self.was_applied_with(entry) || self.has_seen(entry), entry.is_revocation()) {
            (true, true) => Verdict::Undo,
            (false, true) => self.intent.verdict(entry),
            // The check for drift judges edits by their values.
            (_, false) => Verdict::Named,
        }
    }

    pub fn changes(&self, before: &State) -> Result<Vec<v1::ResourceChange>, Rejection> {
        let items = diff(before, &self.scratch.state, self.tenant_id);
        if items.len() > CHANGES_MAX {
            let detail = format!(
                "the document changes {} resources, and the maximum is {CHANGES_MAX}; apply it in parts",
                items.len()
            );
            return Err(Rejection::invalid("changes_count", detail));
        }
        Ok(items)
    }

    pub fn into_notes(mut self) -> Vec<v1::ChangeNote> {
        if self.notes_dropped > 0 {
            self.notes.push(v1::ChangeNote {
                kind: ResourceKind::Tenant.as_str().to_owned(),
                name: self.original.record.slug.to_string(),
                code: "limit_reached".to_owned(),
                detail: format!("{} more notes are not shown", self.notes_dropped),
                ..Default::default()
            });
        }
        self.notes
    }
}
