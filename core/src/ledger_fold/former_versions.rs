//! Stores with each edit of the policy the version that it replaced, because the log does not retain that for ever.

use super::Observer;
use crate::event::LEVEL_11;
use crate::policy::rule::Rule;
use crate::policy::selector::Term;
use crate::policy::ssh_rule::SshRule;
use crate::state::ledger::{Entry, EntryKey, Setting};
use cvlan_proto::{Message as _, v1};
use std::collections::BTreeMap;

/// Maximum encoded size of one entry's versions.
const FORMER_BYTES_MAX: usize = 4_096;

impl Observer<'_> {
    /// The versions with which a new edit starts. They are incomplete after an edit below level 11.
    pub(super) fn inherited_versions(&self, key: &EntryKey) -> Option<Box<v1::FormerVersions>> {
        let (kind, _) = Setting::parts_of(key)?;
        if self.level < LEVEL_11 || !["rule", "ssh_rule", "service", "subnet"].contains(&kind) {
            return None;
        }
        let Some(earlier) = self.ledger.edit(key) else { return Some(Box::default()) };
        // A creation replaced nothing.
        let is_creation = key.detail.is_empty() && !earlier.values.is_empty();
        let unrecorded = || v1::FormerVersions { items: Vec::new(), truncated: !is_creation };
        Some(earlier.former.clone().unwrap_or_else(|| Box::new(unrecorded())))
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
                false => former.truncated = true,
            }
            self.insert(entry);
        }
    }
}
