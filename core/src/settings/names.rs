//! Replaces the ids in a change set with names.

use crate::id::{NodeId, TenantId, VRouterId};
use crate::policy::names::Names;
use crate::policy::selector::Term;
use crate::settings::fields::{Fields, ResourceKind};
use crate::settings::read::test_text;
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
        let is_dns = kind.is_some_and(ResourceKind::is_dns);
        for field in &mut shown.fields {
            let values = field.before.iter_mut().chain(&mut field.after);
            match field.field.as_str() {
                "name" if is_dns => values.for_each(|name| name.clone_from(&change.name)),
                "to" if is_dns => values.for_each(|target| self.name_target(target)),
                _ => self.name_values(field),
            }
        }
        match kind {
            Some(ResourceKind::User | ResourceKind::ApiKey) if !self.shows_users => {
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

    /// A record's target is an IP address or the id of a node.
    fn name_target(&self, target: &mut String) {
        let Ok(id) = target.parse::<NodeId>() else { return };
        let mut tenants = self.states.iter().filter_map(|state| state.tenants.get(&self.tenant));
        if let Some(node) = tenants.find_map(|tenant| tenant.nodes.get(&id)) {
            *target = node.name.to_string();
        }
    }

    fn name_values(&self, change: &mut FieldChange) {
        for values in [&mut change.before, &mut change.after] {
            for value in values.iter_mut() {
                if let Some(name) = self.name_value(&change.field, value) {
                    *value = name;
                }
            }
            if change.is_set {
                values.sort();
            }
        }
    }

    fn name_value(&self, field: &str, value: &str) -> Option<String> {
        let resource = |noun: &str| {
            let term = self.name_term(&format!("{noun}:{value}"))?;
            Some(term.split_once(':')?.1.to_owned())
        };
        match field {
            "cvlan" => resource("cvlan"),
            "nodes" | "via" | "exit" => resource("node"),
            "users" | "owner" => resource("user"),
            "vrouters" => self.states.iter().find_map(|state| {
                Some(state.vrouters.get(&VRouterId::of(value))?.name.to_string())
            }),
            "from" | "except" | "to" | "toExcept" | "owners" => {
                let name = |term: &str| self.name_term(term).unwrap_or_else(|| term.to_owned());
                Some(value.split('+').map(name).collect::<Vec<_>>().join("+"))
            }
            _ => None,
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
