//! Drift: the settings that were changed outside the files since those last agreed with the tenant.
//!
//! A *setting* is a field of a resource, a member of a set, or the existence of a resource. The ledger has a stack of edits for
//! each setting that has drifted. Each edit stores the value that it replaced, so the oldest has the value of the files.
//!
//! ```text
//!  a command sets a new value             ─► push
//!  a command returns to a stored value    ─► pop down to that edit
//!  the files write the setting, or agree  ─► clear
//! ```
//! The creation of a resource is a single edit, which stands for every value that the resource has.
//!
//! The stacks are part of the state's digest, so what a released feature level records never changes. That includes the text of
//! the fields that `resources/` reads.

mod older_edits;
mod record;

pub use older_edits::adopt_older_edits;
pub(crate) use record::apply_and_record;

use crate::id::Seq;
use crate::settings::fields::{Action, Fields, ResourceKind};
use crate::settings::resource::Lookup;
use crate::state::ledger::{Entry, EntryKind, Ledger};
use cvlan_proto::v1::{FieldChange, LedgerReference, ResourceChange};
use older_edits::UNKNOWN;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;

/// Begins the subject of each entry, which continues with `KIND/IDENTITY#PART`.
const PREFIX: &str = "drift:";
/// The part that stands for the resource itself. Its value is the id, and it has none while the resource is absent.
pub const EXISTENCE: &str = "";
/// The part that a rename changes.
pub const NAME: &str = "name";

/// A resource as a file identifies it: by its name, and not by its id, so that it stays the same if it is created again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slot {
    pub kind: ResourceKind,
    /// `CVLAN_ID/NAME` for a node or a DNS name, `ROUTER_ID/SUBNET` for a route, the id of a gateway or a user, else the name.
    pub identity: String,
}

impl Slot {
    pub fn new(kind: ResourceKind, identity: impl Display) -> Self {
        Self { kind, identity: identity.to_string() }
    }

    pub fn node(cvlan: impl Display, name: &str) -> Self {
        Self::new(ResourceKind::Node, format_args!("{cvlan}/{name}"))
    }

    fn of(kind: ResourceKind, id: &str, fields: &Fields) -> Self {
        use ResourceKind::{Cvlan, Domain, Group, Name, Node, Route, Site};
        match kind {
            Cvlan | Group | Site => Self::new(kind, fields.text(NAME)),
            Node | Name | Domain => {
                Self::new(kind, format_args!("{}/{}", fields.text("cvlan"), fields.text(NAME)))
            }
            Route => {
                let subnet = fields.list("localPrefix").iter().chain(fields.list("prefix")).next();
                Self::new(
                    kind,
                    format_args!("{}/{}", fields.text("via"), subnet.map_or("", |it| it)),
                )
            }
            _ => Self::new(kind, id),
        }
    }

    fn subject(&self, part: &str) -> String {
        format!("{PREFIX}{}/{}#{part}", self.kind.as_str(), self.identity)
    }

    /// The edits of one setting, oldest first.
    fn stack(&self, ledger: &Ledger, part: &str) -> Vec<Arc<Entry>> {
        ledger.of_kind(&self.subject(part), EntryKind::Drifted)
    }

    /// The edits that the value of a field or member depends on.
    pub fn edits_of(&self, ledger: &Ledger, part: &str) -> Vec<DriftEntry> {
        let entries = [self.stack(ledger, part), self.stack(ledger, EXISTENCE)].concat();
        entries.iter().filter_map(DriftEntry::of).collect()
    }

    fn entries(&self, ledger: &Ledger) -> Vec<Arc<Entry>> {
        ledger.with_prefix(self.subject(EXISTENCE)).cloned().collect()
    }

    /// Returns true if the slot was empty when the files last agreed, and a command has filled it since.
    fn was_empty(&self, ledger: &Ledger) -> bool {
        self.stack(ledger, EXISTENCE).first().is_some_and(|it| it.values.is_empty())
    }

    /// The id of the resource that was here until a command renamed or deleted it.
    pub fn former_id(&self, ledger: &Ledger) -> Option<String> {
        self.stack(ledger, EXISTENCE).first()?.values.first().cloned()
    }
}

/// One edit of one setting.
#[derive(Clone)]
pub struct DriftEntry {
    pub slot: Slot,
    /// [`EXISTENCE`], a field, or `FIELD/MEMBER`.
    pub part: String,
    /// The first event of the command.
    pub event: u64,
    pub entry: Arc<Entry>,
}

impl DriftEntry {
    fn of(entry: &Arc<Entry>) -> Option<Self> {
        let (kind, rest) = entry.key.subject.strip_prefix(PREFIX)?.split_once('/')?;
        let (identity, part) = rest.split_once('#')?;
        Some(Self {
            slot: Slot::new(ResourceKind::parse(kind)?, identity),
            part: part.to_owned(),
            event: entry.key.detail.parse().ok()?,
            entry: entry.clone(),
        })
    }

    pub fn all(ledger: &Ledger) -> impl Iterator<Item = Self> {
        ledger.with_prefix(PREFIX.to_owned()).filter_map(Self::of)
    }

    /// The reference that makes one value of this creation an edit of its own.
    pub fn split_off(&self, part: &str) -> LedgerReference {
        EntryKind::Drifted.key(self.slot.subject(part), self.event).to_reference(Seq(0))
    }

    pub fn is_creation(&self) -> bool {
        self.part == EXISTENCE && self.entry.values.is_empty()
    }

    pub fn field(&self) -> &str {
        self.part.split_once('/').map_or(&self.part, |(field, _)| field)
    }
}

/// A resource that a file could write.
struct Version {
    slot: Slot,
    id: String,
    fields: Fields,
}

impl Version {
    /// `None` for an ephemeral node, and for a route that is only advertised.
    fn new(kind: ResourceKind, id: &str, fields: Fields) -> Option<Self> {
        let is_absent = fields.flag("ephemeral") || fields.text("approved") == "false";
        (!is_absent).then(|| Self { slot: Slot::of(kind, id, &fields), id: id.to_owned(), fields })
    }

    fn read(lookup: Lookup<'_>, kind: ResourceKind, id: &str) -> Option<Self> {
        Self::new(kind, id, kind.read(lookup, id)?.fields)
    }
}

/// Only DNS servers are tried in their order.
fn is_same_value(field: &str, a: &[String], b: &[String]) -> bool {
    a == b || field != "servers" && BTreeSet::from_iter(a) == BTreeSet::from_iter(b)
}

/// The change of one setting.
pub struct PartChange {
    part: String,
    /// The same change as a change set has it. A member of a set is in `before` or in `after`.
    pub change: FieldChange,
}

/// Omits the lists that only change their order.
pub fn split_into_parts(fields: impl IntoIterator<Item = FieldChange>) -> Vec<PartChange> {
    let mut parts = Vec::new();
    for change in fields {
        if !change.is_set {
            let differs = !is_same_value(&change.field, &change.before, &change.after);
            parts.extend(differs.then(|| PartChange { part: change.field.clone(), change }));
            continue;
        }
        let FieldChange { field, before, after, is_set } = change;
        let removed = before.into_iter().map(|member| (vec![member], Vec::new()));
        let added = after.into_iter().map(|member| (Vec::new(), vec![member]));
        parts.extend(removed.chain(added).map(|(before, after)| PartChange {
            part: format!("{field}/{}", [before.concat(), after.concat()].concat()),
            change: FieldChange { field: field.clone(), before, after, is_set },
        }));
    }
    parts
}

/// A change of a plan, and the edits that it would overwrite.
pub struct Overwrite {
    /// One field or member of the plan's item; `None` for the creation or deletion of the whole resource.
    pub change: Option<FieldChange>,
    pub edits: Vec<DriftEntry>,
}

/// A deletion does not undo the clearing of a field, and a node's addresses change with the range of its CVLAN. The
/// fields of a rule have an effect only together.
fn is_lost_by_deletion(edit: &DriftEntry, deletion: &ResourceChange) -> bool {
    match (edit.slot.kind, edit.field()) {
        (_, EXISTENCE) => true,
        (ResourceKind::Node, "ipv4" | "ipv6") => false,
        (kind, field) if kind.is_rule() && field != "description" => true,
        (kind, field) if kind.field(field).is_set => {
            edit.entry.values.iter().all(|it| it == UNKNOWN)
        }
        (_, field) => deletion.fields.iter().any(|it| it.field == field && !it.before.is_empty()),
    }
}

/// The parts of an item that overwrite edits.
pub fn overwrites(lookup: Lookup<'_>, item: &ResourceChange) -> Vec<Overwrite> {
    let ledger = &lookup.tenant.ledger;
    let Some(kind) = ResourceKind::parse(&item.kind) else { return Vec::new() };
    let mut fields = kind.read(lookup, &item.id).map(|it| it.fields).unwrap_or_default();
    let is_advertised = fields.text("approved") == "false";
    let is_creation = item.action == Action::Create.as_str() || is_advertised;
    if is_creation {
        item.fields.iter().for_each(|it| fields.apply(it));
    }
    let slot = Slot::of(kind, &item.id, &fields);
    let overwrite =
        |change, edits: Vec<DriftEntry>| (!edits.is_empty()).then_some(Overwrite { change, edits });

    // A resource that a command created may be gone without one, as an expired rule is.
    if is_creation && slot.was_empty(ledger) {
        return Vec::new();
    }
    if is_creation || item.action == Action::Delete.as_str() {
        let mut edits = Vec::from_iter(slot.entries(ledger).iter().filter_map(DriftEntry::of));
        edits.retain(|it| is_creation || is_lost_by_deletion(it, item));
        return Vec::from_iter(overwrite(None, edits));
    }
    let parts = split_into_parts(item.fields.iter().cloned()).into_iter();
    let overwritten = parts.filter_map(|PartChange { part, change }| {
        let mut edits = slot.edits_of(ledger, &part);
        // A creation has set no value where there is none.
        edits.retain(|it| it.part != EXISTENCE || !change.before.is_empty());
        overwrite(Some(change), edits)
    });
    overwritten.collect()
}
