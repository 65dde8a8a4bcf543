//! Bare names in selectors: `db` resolves to the only group, tag, node, CVLAN or subnet of that
//! name.
//!
//! The policy stores the qualified selector, so a later resource with the same name does not change
//! a rule.

use crate::policy::names::Names;
use crate::policy::selector::{Selector, Term};
use crate::policy::subnet::Subnets;
use std::cell::OnceCell;
use std::collections::BTreeSet;

/// Selectors without a name. They take precedence over resources with the same name.
pub(super) const KEYWORDS: [&str; 4] = ["any", "same-cvlan", "same-user", "internet"];

/// Resolves the bare names of one request.
pub(crate) struct Shorthand<'s> {
    names: &'s Names<'s>,
    subnets: &'s Subnets,
    /// Collected on first use, because that visits every node.
    tags: OnceCell<BTreeSet<&'s str>>,
}

impl<'s> Shorthand<'s> {
    pub(crate) fn new(names: &'s Names<'s>, subnets: &'s Subnets) -> Self {
        Self { names, subnets, tags: OnceCell::new() }
    }

    /// Qualifies each bare name of a selector. Unknown names stay, for [`Names::selector`] to
    /// reject.
    pub(crate) fn qualify(&self, selector: &str) -> Result<String, String> {
        let terms = selector.split('+').map(|term| self.qualify_term(term.trim()));
        Ok(terms.collect::<Result<Vec<_>, _>>()?.join("+"))
    }

    fn qualify_term(&self, name: &str) -> Result<String, String> {
        let is_address = name.contains('/') || name.parse::<std::net::IpAddr>().is_ok();
        if name.is_empty() || name.contains(':') || is_address || KEYWORDS.contains(&name) {
            return Ok(name.to_owned());
        }
        let tenant = self.names.tenant;
        let is_node =
            !matches!(tenant.node_find(name), Ok(None)) || tenant.node_in_dns(name).is_some();
        let kinds = [
            ("group", tenant.group_find(name).is_some()),
            ("tag", self.tags().contains(name)),
            ("node", is_node),
            ("cvlan", tenant.cvlan_find(name).is_some()),
            ("subnet", self.subnets.contains_key(name)),
        ];
        let found = kinds.iter().filter(|(_, exists)| *exists);
        let candidates: Vec<String> = found.map(|(kind, _)| format!("{kind}:{name}")).collect();
        match &candidates[..] {
            [] => Ok(name.to_owned()),
            [only] => Ok(only.clone()),
            several => Err(format!("{name:?} is ambiguous; use {}", several.join(" or "))),
        }
    }

    /// The tags that nodes have, or that the current rules use.
    fn tags(&self) -> &BTreeSet<&'s str> {
        let Names { tenant, policy, .. } = *self.names;
        self.tags.get_or_init(|| {
            let on_nodes = tenant.nodes.values().flat_map(|node| node.tags.iter());
            let in_rules = policy.rule_terms().filter_map(|term| match term {
                Term::Tag(tag) => Some(&**tag),
                _ => None,
            });
            on_nodes.map(String::as_str).chain(in_rules).collect()
        })
    }
}

impl Names<'_> {
    /// Parses a selector that may have bare names.
    pub fn bare_selector(&self, text: &str) -> Result<Selector, String> {
        self.selector(&Shorthand::new(self, &self.policy.subnets).qualify(text)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::policy::{names, policy, world};

    #[test]
    fn bare_name_is_qualified_or_rejected_with_its_candidates() {
        let (w, policy) = (world(), policy(&["a deny all from tag:guest,tag:far to any"]));
        let names = names(&w, &policy);
        let subnets = ["printer", "internet"].map(|name| (name.to_owned(), Vec::new())).into();
        let shorthand = Shorthand::new(&names, &subnets);
        for (text, wanted) in [
            ("dba", Ok("group:dba")),
            ("ann-1", Ok("node:ann-1")),
            ("db.net", Ok("node:db.net")),
            ("guest", Ok("tag:guest")),
            ("printer + lab", Ok("subnet:printer+cvlan:lab")),
            ("internet", Ok("internet")),
            ("tag:db+10.0.0.7", Ok("tag:db+10.0.0.7")),
            ("unknown", Ok("unknown")),
            ("db", Err("\"db\" is ambiguous; use tag:db or node:db")),
            ("any+far", Err("\"far\" is ambiguous; use tag:far or node:far")),
        ] {
            let wanted = wanted.map(str::to_owned).map_err(str::to_owned);
            assert_eq!(shorthand.qualify(text), wanted, "{text}");
        }
    }
}
