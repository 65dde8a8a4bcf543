//! Replaces the ids in a change set with names.

use crate::id::{NodeId, TenantId, VRouterId};
use crate::policy::names::Names;
use crate::policy::selector::Term;
use crate::settings::fields::{Fields, ResourceKind};
use crate::settings::policy_parts::test_text;
use crate::settings::resource::Reference;
use crate::state::State;
use cvlan_proto::v1::{FieldChange, ResourceChange};

/// Looks up names in the states on both sides of a change set.
pub struct SettingNames<'a> {
    /// The first state that has a resource gives its name.
    pub states: &'a [&'a State],
    pub tenant: TenantId,
    /// False if the reader may not list users. Rules then show their ids, and groups omit them.
    pub shows_users: bool,
}

impl SettingNames<'_> {
    /// The change as a response shows it: with names, and without its `record`.
    pub fn display(&self, change: &ResourceChange) -> ResourceChange {
        let mut shown = ResourceChange { record: None, ..change.clone() };
        shown.fields.retain(|field| self.shows_users || field.field != "users");
        let kind = ResourceKind::parse(&change.kind);
        for field in &mut shown.fields {
            let Some(reference) = kind.and_then(|kind| kind.field(&field.field).refers_to) else {
                continue;
            };
            for values in [&mut field.before, &mut field.after] {
                for value in values.iter_mut() {
                    if let Some(name) = self.name_value(change, reference, value) {
                        *value = name;
                    }
                }
                if field.is_set {
                    values.sort();
                }
            }
        }
        match kind {
            Some(kind) if kind.is_account() && !self.shows_users => {
                (shown.name, shown.fields) = (change.id.clone(), Vec::new());
            }
            Some(ResourceKind::Test) => {
                let mut test = Fields::default();
                for FieldChange { field, before, after, .. } in &shown.fields {
                    test.set(field, [before.as_slice(), after].concat());
                }
                shown.name = test_text(&test);
            }
            _ => {}
        }
        shown
    }

    fn name_value(
        &self,
        change: &ResourceChange,
        reference: Reference,
        value: &str,
    ) -> Option<String> {
        let resource = |noun: &str| {
            let term = self.name_term(&format!("{noun}:{value}"))?;
            Some(term.split_once(':')?.1.to_owned())
        };
        match reference {
            Reference::Cvlan => resource("cvlan"),
            Reference::Node => resource("node"),
            Reference::User => resource("user"),
            Reference::VRouter => self.states.iter().find_map(|state| {
                Some(state.vrouters.get(&VRouterId::of(value))?.name.to_string())
            }),
            Reference::Selector => {
                let name = |term: &str| self.name_term(term).unwrap_or_else(|| term.to_owned());
                Some(value.split('+').map(name).collect::<Vec<_>>().join("+"))
            }
            Reference::Target => {
                let id: NodeId = value.parse().ok()?;
                self.states.iter().find_map(|state| {
                    Some(state.tenants.get(&self.tenant)?.nodes.get(&id)?.name.to_string())
                })
            }
            Reference::DnsName => Some(change.name.clone()),
        }
    }

    /// Turns `node:ID` into `node:NAME`; `None` if no state has the resource.
    fn name_term(&self, text: &str) -> Option<String> {
        let term: Term = text.parse().ok()?;
        self.states.iter().find_map(|state| {
            let tenant = state.tenants.get(&self.tenant)?;
            let (policy, shows_users) = (&tenant.policy(), self.shows_users);
            let named = Names { state, tenant, policy, shows_users }.text(&term);
            (named != text).then_some(named)
        })
    }
}
