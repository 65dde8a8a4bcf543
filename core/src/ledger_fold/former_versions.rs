//! Stores with each edit the version that it replaced. The versions are part of the state's digest.
//!
//! A *legacy* edit precedes feature level 11. It gets its versions from a replay, if the log still has it.

use super::Observer;
use crate::event::LEVEL_11;
use crate::policy::rule::Rule;
use crate::policy::selector::Term;
use crate::policy::ssh_rule::SshRule;
use crate::state::Route;
use crate::state::ledger::{Entry, EntryKey, Setting};
use cvlan_proto::{Message as _, v1};
use std::collections::BTreeMap;

/// Maximum encoded size of one entry's versions.
const FORMER_BYTES_MAX: usize = 4_096;

/// The kinds of setting whose versions are stored.
const STORED_KINDS: [&str; 7] =
    ["rule", "ssh_rule", "service", "subnet", "tag_owners", "auto_approvers", "route"];

impl Entry {
    pub(crate) fn former_versions(&self) -> impl Iterator<Item = &v1::FormerVersion> {
        self.former.iter().flat_map(|it| &it.items)
    }

    /// Returns true if a command has created the setting, which replaced nothing.
    pub(crate) fn is_creation(&self) -> bool {
        self.key.detail.is_empty() && !self.values.is_empty()
    }

    pub(crate) fn has_all_versions(&self) -> bool {
        self.is_creation() || self.former.as_ref().is_some_and(|it| !it.truncated)
    }

    pub(crate) fn has_legacy_edit(&self) -> bool {
        !self.is_creation() && self.former.as_ref().is_none_or(|it| it.has_legacy_edit)
    }

    pub(crate) fn awaits_replay(&self) -> bool {
        Setting::parts_of(&self.key).is_some_and(|(kind, _)| STORED_KINDS.contains(&kind))
            && self.has_legacy_edit()
            && self.former.as_ref().is_none_or(|it| !it.replayed)
    }

    /// `replayed` is this entry in a replay that has stored versions from its start.
    pub(crate) fn with_versions_of(&self, replayed: Option<&Self>) -> Self {
        let source = replayed.filter(|it| it.seq == self.seq && !it.is_creation()).unwrap_or(self);
        let former =
            v1::FormerVersions { has_legacy_edit: true, replayed: true, ..source.versions() };
        Self { former: Some(Box::new(former)), ..self.clone() }
    }

    fn versions(&self) -> v1::FormerVersions {
        v1::FormerVersions {
            truncated: !self.has_all_versions(),
            has_legacy_edit: self.has_legacy_edit(),
            ..self.former.as_deref().cloned().unwrap_or_default()
        }
    }
}

impl Observer<'_> {
    /// The versions with which a new edit starts; `None` if its kind has none.
    pub(super) fn inherited_versions(&self, key: &EntryKey) -> Option<Box<v1::FormerVersions>> {
        let (kind, _) = Setting::parts_of(key)?;
        let is_widened =
            kind == "policy" || kind == "node" && matches!(key.detail.as_str(), "ipv4" | "ipv6");
        if self.level < LEVEL_11 || !is_widened && !STORED_KINDS.contains(&kind) {
            return None;
        }
        let mut former = self.ledger.edit(key).map(|it| it.versions()).unwrap_or_default();
        if is_widened {
            omit_version(&mut former);
        }
        Some(Box::new(former))
    }

    pub(super) fn store_former_route(&mut self, route: &Route) {
        self.store_version(&Setting::route(route.via, route.subnet()), || v1::FormerVersion {
            route: Some(v1::SavedRoute { description: String::new(), ..route.to_row() }),
            ..Default::default()
        });
    }

    pub(super) fn store_former_rule(&mut self, rule: &Rule) {
        self.store_version(&Setting::new("rule", &rule.name), || v1::FormerVersion {
            rule: Some(v1::PolicyRule { description: None, ..rule.to_proto(Term::to_string) }),
            ..Default::default()
        });
    }

    pub(super) fn store_former_ssh_rule(&mut self, rule: &SshRule) {
        self.store_version(&Setting::new("ssh_rule", &rule.name), || {
            let rule = v1::PolicySshRule { description: None, ..rule.to_proto(Term::to_string) };
            v1::FormerVersion { ssh_rule: Some(rule), ..Default::default() }
        });
    }

    pub(super) fn store_former_definitions<T: ToString>(
        &mut self,
        kind: &str,
        definitions: &BTreeMap<String, Vec<T>>,
    ) {
        for (name, values) in definitions {
            self.store_version(&Setting::new(kind, name), || v1::FormerVersion {
                values: values.iter().map(T::to_string).collect(),
                ..Default::default()
            });
        }
    }

    /// Adds the version to the edits that this event has recorded for the setting.
    fn store_version(&mut self, setting: &Setting, version: impl Fn() -> v1::FormerVersion) {
        let edits = self.ledger.edits_of(setting).filter(|it| it.seq.0 == self.event.seq);
        for mut entry in Vec::from_iter(edits.map(|it| Entry::clone(it))) {
            let Some(former) = &mut entry.former else { continue };
            let created_by_command = self.tenant.ledger.edit(&setting.whole()).is_some();
            let version =
                v1::FormerVersion { created_by_command, seq: self.event.seq, ..version() };
            match former.encoded_len() + version.encoded_len() <= FORMER_BYTES_MAX {
                true => former.items.push(version),
                false => omit_version(former),
            }
            self.insert(entry);
        }
    }
}

/// The newest edit is then unknown too, so an older one excuses no doubt.
fn omit_version(former: &mut v1::FormerVersions) {
    former.truncated = true;
    former.has_legacy_edit = false;
}
