//! Finds the rules that select a user's node by name. See [`Node::check_grant_target`].

use crate::id::NodeId;
use crate::policy::invalid::{FieldError, SSH_RULE};
use crate::policy::names::Names;
use crate::policy::selector::{Pairs, Selector, Term};
use crate::policy::shorthand::KEYWORDS;
use crate::policy::ssh_rule::access_rule_proto;
use crate::rejection::Rejection;
use crate::state::Node;
use cvlan_proto::v1;
use std::collections::BTreeMap;

fn list<'p>(Pairs { from, to }: &'p Pairs, field: &str) -> &'p [Selector] {
    match field {
        "from" => &from.any_of,
        "except" => &from.except,
        "to" => &to.any_of,
        _ => &to.except,
    }
}

impl Names<'_> {
    /// The nodes that the rule selects by name, each with its field.
    pub fn named_nodes(&self, rule: &v1::PolicyRule) -> Vec<(&'static str, &Node)> {
        let mut found = Vec::new();
        let v1::PolicyRule { from, except, to, to_except, .. } = rule;
        for (field, selectors) in
            [("from", from), ("except", except), ("to", to), ("toExcept", to_except)]
        {
            let terms = selectors.iter().flat_map(|it| it.split('+')).map(str::trim);
            // A bare name that another kind of resource has too is rejected as ambiguous.
            let names = terms.filter(|term| !KEYWORDS.contains(term));
            let names = names.map(|term| term.strip_prefix("node:").unwrap_or(term));
            let names = names.filter(|name| name.parse::<NodeId>().is_err());
            let nodes = names.filter_map(|name| self.node(name).ok()?);
            found.extend(nodes.map(|node| (field, node)));
        }
        found
    }

    /// Rejects the name of a user's node, unless the current rule has that node in the same list. A policy can thus be
    /// read and written back.
    pub fn check_owned_names<'r>(
        &self,
        rules: impl IntoIterator<Item = &'r v1::PolicyRule>,
    ) -> Result<(), Rejection> {
        let current = self.policy.all_rules().map(|rule| (&*rule.name, &rule.pairs));
        self.check_owned_names_of("rule", &current.collect(), rules)
    }

    /// [`Self::check_owned_names`] for SSH rules.
    pub fn check_owned_ssh_names(&self, section: &v1::PolicySshRules) -> Result<(), Rejection> {
        let current = self.policy.all_ssh().map(|rule| (&*rule.name, &rule.pairs));
        let rules = Vec::from_iter(section.items.iter().map(access_rule_proto));
        self.check_owned_names_of(SSH_RULE, &current.collect(), &rules)
    }

    /// [`Self::check_owned_names`] for the selectors of edits.
    pub fn check_owned_edits(&self, request: &v1::PolicyUpdateRequest) -> Result<(), Rejection> {
        let selectors = |edit: &v1::PolicyRuleEdit| {
            let [from, except, to, to_except] =
                [&edit.from, &edit.except, &edit.to, &edit.to_except]
                    .map(|list| Vec::from(list.clone().unwrap_or_default()));
            v1::PolicyRule {
                name: edit.name.clone(),
                from,
                except,
                to,
                to_except,
                ..Default::default()
            }
        };
        self.check_owned_names(&Vec::from_iter(request.edit_rules.iter().map(selectors)))?;
        let current = self.policy.all_ssh().map(|rule| (&*rule.name, &rule.pairs));
        let rules = Vec::from_iter(request.edit_ssh.iter().map(selectors));
        self.check_owned_names_of(SSH_RULE, &current.collect(), &rules)
    }

    fn check_owned_names_of<'r>(
        &self,
        kind: &str,
        current: &BTreeMap<&str, &Pairs>,
        rules: impl IntoIterator<Item = &'r v1::PolicyRule>,
    ) -> Result<(), Rejection> {
        for rule in rules {
            let before = current.get(&*rule.name);
            for (field, node) in self.named_nodes(rule) {
                let selectors = before.iter().flat_map(|pairs| list(pairs, field));
                if selectors.flat_map(|it| &it.0).any(|term| *term == Term::Node(node.id)) {
                    continue;
                }
                node.check_grant_target(self.state, &node.name).map_err(|rejection| {
                    let error = FieldError::in_list(field, rejection.detail);
                    match &*rule.name {
                        "" => error.unlocated(),
                        name => error.named(kind, name),
                    }
                })?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::fleet::update;
    use crate::testing::policy::{names, node_named, policy, request, world};
    use crate::testing::user_create;
    use serde_json::json;

    #[test]
    fn a_users_node_enters_a_rule_only_by_id() {
        let (mut w, policy) = (world(), policy(&["a allow all from node:ann-1 to node:db"]));
        w.ok(user_create(Some(1), 1, "ann", "basic"));
        w.ok(update(1, json!({"owner": "ann"})));
        let names = names(&w, &policy);
        let id = node_named(names.tenant, "ann-1").id;
        for (rule, is_accepted) in [
            ("a allow tcp/22 from node:ann-1 to node:db", true),
            (&format!("b allow all from node:{id} to node:db"), true),
            ("b allow all from user:ann to any", true),
            ("b allow all from node:ann-1 to node:db", false),
            ("b allow all from ann-1 to node:db", false),
            ("b allow all from node:ann-1.net.internal+tag:x to node:db", false),
            ("a deny all from node:db to node:ann-1", false),
        ] {
            let error = names.check_owned_names(&request(&[rule]).rules).err();
            assert_eq!(error.is_none(), is_accepted, "{rule}");
            assert!(error.is_none_or(|it| it.detail.contains(&id.text())), "{rule}");
        }
    }
}
