//! Finds access that a change set takes away, and that stays because a command's edit of the same rule is kept.
//!
//! A rule, a definition or a route is kept as a whole. The kept version may allow something that the set's version does not.
//! If a command gave that access, the set is only outdated. Otherwise its author has restricted the rule too, and the set
//! must fail. The versions before the commands tell the two cases apart.
//!
//! This check also covers what opens no connection yet, such as a tag owner. `policy/analysis/merge` covers indirect edits.

use crate::id::Seq;
use crate::rejection::Rejection;
use crate::settings::baselines::entry_before;
use crate::settings::doubt::Doubt;
use crate::settings::edit_target::EditTarget;
use crate::settings::fields::{Action, Fields, ResourceKind, subtract};
use crate::settings::grants::Outlook;
use crate::settings::policy_parts::policy_parts;
use crate::settings::resource::Lookup;
use crate::settings::review::restriction_conflict;
use crate::settings::step::label;
use crate::state::ledger::{Entry, Setting};
use cvlan_base::policy::port::Ports;
use cvlan_proto::v1::ResourceChange;
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Clone, Debug)]
pub struct Surplus {
    kind: ResourceKind,
    item: ResourceChange,
    setting: Setting,
    /// The set's version; `None` if the set deletes the resource.
    wanted: Option<Fields>,
    kept: Fields,
    /// The fields in which the kept version allows more than the set's version.
    wider_fields: BTreeSet<String>,
    /// The kept edit, for the refusal.
    origin: String,
    /// The new name, if that edit is the rename of a group.
    renamed_group: Option<Arc<str>>,
    /// The events of the commands that have edited the resource.
    pub edits: Vec<Seq>,
    /// The edits whose earlier versions are still unknown.
    unknown: Vec<Arc<Entry>>,
}

impl Surplus {
    /// `item` is left out of the set.
    pub(super) fn find(
        outlook: &Outlook<'_>,
        item: &ResourceChange,
        edit: &Entry,
        shows_author: bool,
    ) -> Option<Self> {
        let kind = ResourceKind::parse(&item.kind)?;
        if !outlook.takes_access(item) {
            return None;
        }
        let kept = read(outlook.lookup, kind, &item.id)?;
        let mut fields = kept.clone();
        item.fields.iter().for_each(|it| fields.apply(it));
        let setting = outlook.grants_of(item).setting;

        // The ledger has the values that commands appended, so it explains their absence without any history.
        let mut rest = item.clone();
        rest.fields.retain(|it| {
            let edit = outlook.lookup.tenant.ledger.edit(&setting.field(&it.field));
            edit.is_none_or(|edit| {
                !lacks_only(&edit.values, fields.list(&it.field), kept.list(&it.field))
            })
        });
        if rest.fields.len() < item.fields.len() && !takes_access(outlook.lookup, &rest) {
            return None;
        }

        let wider = item.fields.iter().filter(|&field| {
            let alone = ResourceChange { fields: vec![field.clone()], ..item.clone() };
            takes_access(outlook.lookup, &alone)
        });
        let edits = outlook.lookup.tenant.ledger.edits_of(&setting);
        let unknown = edits.filter(|it| !it.is_acknowledged && !it.has_all_versions());
        let surplus = Self {
            kind,
            item: item.clone(),
            wanted: (item.action != Action::Delete.as_str()).then_some(fields),
            kept,
            wider_fields: wider.map(|it| it.field.clone()).collect(),
            origin: edit.origin(shows_author),
            renamed_group: renamed_group(outlook.lookup, edit),
            edits: edits_of(outlook.lookup, &setting),
            unknown: unknown.cloned().collect(),
            setting,
        };
        (!surplus.is_explained_by_ledger(outlook.lookup)).then_some(surplus)
    }

    /// Like [`Self::is_explained_before`], for the versions that need no log.
    fn is_explained_by_ledger(&self, lookup: Lookup<'_>) -> bool {
        if self.wanted.is_none() {
            // A command has created the resource, or moved the route to this router.
            let edit = lookup.tenant.ledger.edit(&self.setting.whole());
            return edit
                .is_some_and(|it| !it.values.is_empty() || self.kind == ResourceKind::Route);
        }
        let target = EditTarget::of(&self.setting.whole(), lookup);
        let edits = lookup.tenant.ledger.edits_of(&self.setting).filter(|it| !it.is_acknowledged);
        edits.flat_map(|it| it.former_versions()).any(|version| {
            let Some(target) = &target else {
                // Tag owners and approvers are one list, whose entries only give access.
                return self
                    .item
                    .fields
                    .iter()
                    .all(|it| subtract(&version.values, &it.after).is_empty());
            };
            let mut tenant = lookup.tenant.clone();
            target.restore(version, &mut tenant);
            self.is_explained_by(Lookup { tenant: &tenant, ..lookup })
        })
    }

    /// Returns true if the kept version has nothing that the set takes from the version before one of [`Self::edits`].
    pub fn is_explained_before(&mut self, edit: Seq, earlier: Lookup<'_>) -> bool {
        if !self.edits.contains(&edit) {
            return false;
        }
        // A ledger has only the last edit of a field.
        let read = Vec::from_iter(self.unknown.extract_if(.., |it| it.seq == edit));
        let older = read.iter().filter_map(|it| entry_before(it, edit, earlier.tenant));
        self.unknown.extend(older.filter(|it| !it.has_all_versions()));
        self.edits.extend(edits_of(earlier, &self.setting));
        self.is_explained_by(earlier)
    }

    fn is_explained_by(&self, earlier: Lookup<'_>) -> bool {
        let version = read(earlier, self.kind, &self.item.id);
        let Some(wanted) = &self.wanted else {
            // A route that a command has moved to another router is a new one to a file.
            return version.is_none()
                || Outlook::new(earlier, &[]).grants_of(&self.item).setting != self.setting;
        };
        version.is_some_and(|version| {
            let mut fields = version.compare(wanted, self.kind);
            fields.retain(|it| self.may_keep_removed_access(&it.field, &version, wanted));
            !takes_access(earlier, &ResourceChange { fields, ..self.item.clone() })
        })
    }

    /// Returns false if commands have removed all that the set removes from this field.
    ///
    /// A connection must match every field of an allow rule, so each field can be compared alone. That does not hold for
    /// a deny rule, which lets a connection pass if any field does not match.
    fn may_keep_removed_access(&self, field: &str, earlier: &Fields, wanted: &Fields) -> bool {
        let allows = |rule: &Fields| rule.list("deny").is_empty() && !rule.flag("disabled");
        let is_rule = matches!(self.kind, ResourceKind::Rule | ResourceKind::SshRule);
        if !is_rule || ![earlier, wanted, &self.kept].into_iter().all(allows) {
            return true;
        }
        match field {
            "allow" => extra_ports(earlier, wanted).overlaps(&extra_ports(&self.kept, wanted)),
            _ => self.wider_fields.contains(field),
        }
    }

    /// The result if no version has explained the surplus: a refusal, or a doubt if an unknown version might.
    pub fn conclude(&self) -> Result<Doubt, Rejection> {
        let edit = match &self.renamed_group {
            Some(name) => format!("renamed a group of this rule to {name}"),
            None => "restricted this setting".to_owned(),
        };
        let kept = format!(
            "{}: an earlier command ({}) {edit}, so --keep-restrictions keeps the command's version",
            label(&self.item),
            self.origin
        );
        if self.unknown.is_empty() {
            return Err(restriction_conflict(&format!(
                "{kept}. That version still allows other access that your change removes"
            )));
        }
        let finding = format!(
            "{kept}. That version allows access that your change does not. The command may have \
             given that access, but is too old to check"
        );
        Ok(Doubt { finding, is_legacy: self.unknown.iter().any(|it| it.has_legacy_edit()) })
    }
}

/// Only the rename of a group edits both a rule and the members of a group in one event.
fn renamed_group(lookup: Lookup<'_>, edit: &Entry) -> Option<Arc<str>> {
    let mut names = lookup.tenant.groups.values().map(|it| &it.name);
    let is_renamed = |name: &&Arc<str>| {
        edits_of(lookup, &Setting::new(ResourceKind::Group.as_str(), name)).contains(&edit.seq)
    };
    names.find(is_renamed).cloned()
}

fn takes_access(lookup: Lookup<'_>, item: &ResourceChange) -> bool {
    Outlook::new(lookup, std::slice::from_ref(item)).takes_access(item)
}

/// The ports that `rule` may allow beyond `wanted`. A service may have any ports, because the set can change them.
fn extra_ports(rule: &Fields, wanted: &Fields) -> Ports {
    let mut extra = Ports::default();
    for name in subtract(rule.list("allow"), wanted.list("allow")) {
        extra.add(&Ports::parse(&name).unwrap_or_else(|_| Ports::all()));
    }
    let listed = wanted.list("allow").iter().filter_map(|name| Ports::parse(name).ok());
    listed.fold(extra, |rest, ports| rest.without(&ports))
}

/// Returns true if `wanted` is the list `kept` as it was before commands appended to it.
/// An empty list does not count, because filling it may have turned a deny rule into an allow rule.
fn lacks_only(appended: &[String], wanted: &[String], kept: &[String]) -> bool {
    let earlier = subtract(kept, appended);
    !wanted.is_empty() && BTreeSet::from_iter(&earlier) == BTreeSet::from_iter(wanted)
}

fn edits_of(lookup: Lookup<'_>, setting: &Setting) -> Vec<Seq> {
    let edits = lookup.tenant.ledger.edits_of(setting).filter(|it| !it.is_acknowledged);
    edits.map(|it| it.seq).collect()
}

fn read(lookup: Lookup<'_>, kind: ResourceKind, id: &str) -> Option<Fields> {
    match kind.is_policy() {
        true => policy_parts(&lookup.tenant.policy(), |_, rule| *rule.name == *id)
            .remove(&(kind, id.to_owned())),
        false => kind.read(lookup, id).map(|it| it.fields),
    }
}
