//! Translates between the selectors that users write, such as `group:dba+tag:eu`, and the log's
//! form. The log stores IDs, so that a rule keeps its meaning when a resource is renamed or a name
//! is reused.

use crate::id::{CvlanId, GroupId, NodeId, UserId};
use crate::name::name_check;
use crate::policy::rule::Policy;
use crate::policy::selector::{Selector, Term};
use crate::policy::subnet::parse_prefix;
use crate::state::{Node, State, TenantState};
use std::str::FromStr;

/// Syntax help for error messages.
const SELECTOR_HELP: &str = "use group:NAME, tag:NAME, node:NAME, cvlan:NAME, user:NAME, 10.0.0.0/8, subnet:NAME, \
     subnet:192.168.1.0/24, internet, is:personal, any, same-cvlan or same-user";
/// Maximum number of terms that `+` may join.
pub const TERMS_MAX: usize = 8;

/// Resolves the names of one tenant's resources.
pub struct Names<'s> {
    pub state: &'s State,
    pub tenant: &'s TenantState,
    /// The current policy. IDs of deleted resources remain valid if it already contains them.
    pub policy: &'s Policy,
    /// True if the caller may list the tenant's users. Other callers see and write IDs.
    pub shows_users: bool,
}

impl Names<'_> {
    /// Parses a selector.
    pub fn selector(&self, text: &str) -> Result<Selector, String> {
        let terms = text.split('+').map(|term| self.term(term.trim()));
        let terms = terms.collect::<Result<Vec<_>, _>>()?;
        let is_joinable = |term: &Term| {
            term.is_external() || matches!(term, Term::Any | Term::SameCvlan | Term::Cvlan(_))
        };
        if terms.iter().any(Term::is_external) && !terms.iter().all(is_joinable) {
            return Err(format!(
                "{text:?} matches nothing, because `subnet:` and `internet` match addresses, not \
                 machines. Use `+` to join them only with `cvlan:`, and list other selectors \
                 separately"
            ));
        }
        match terms.len() {
            ..=TERMS_MAX => Ok(Selector(terms)),
            count => Err(format!("{count} conditions in one selector; the maximum is {TERMS_MAX}")),
        }
    }

    fn term(&self, text: &str) -> Result<Term, String> {
        if let Some(network) = parse_prefix(text) {
            return network.map(Term::Network);
        }
        let (kind, name) = text.split_once(':').unwrap_or((text, ""));
        if name.is_empty() {
            return match kind {
                "any" => Ok(Term::Any),
                "same-cvlan" => Ok(Term::SameCvlan),
                "same-user" => Ok(Term::SameUser),
                "internet" => Ok(Term::Internet),
                _ => Err(format!("{text:?} is not a valid selector; {}", selector_hint(text))),
            };
        }
        let found = match kind {
            "cvlan" => self.tenant.cvlan_find(name).map(|cvlan| Term::Cvlan(cvlan.record.id)),
            "group" => self.tenant.group_find(name).map(|group| Term::Group(group.id)),
            "node" => self.node(name)?.map(|node| Term::Node(node.id)),
            "user" => self.user(name)?.map(Term::User),
            "is" if name == "personal" => return Ok(Term::Personal),
            "subnet" => {
                if let Some(prefix) = parse_prefix(name) {
                    return prefix.map(Term::Prefix);
                }
                name_check("subnet", name).map_err(|rejection| rejection.detail)?;
                return Ok(Term::Subnet(name.into()));
            }
            "tag" => {
                name_check("tag", name).map_err(|rejection| rejection.detail)?;
                return Ok(Term::Tag(name.into()));
            }
            _ => return Err(format!("{text:?} is not a valid selector; {}", selector_hint(text))),
        };
        found.or_else(|| self.existing_term(text)).ok_or_else(|| {
            format!(
                "{kind} {name:?} not found in this tenant; `cvlanctl {kind} list` shows the \
                 existing ones"
            )
        })
    }

    /// `web`, or `web.office` if several CVLANs have a node of this name.
    pub(super) fn node(&self, name: &str) -> Result<Option<&Node>, String> {
        if name.contains('.') {
            return Ok(self.tenant.node_in_dns(name).map(|node| &**node));
        }
        let found = self.tenant.node_find(name).map_err(|_| {
            format!("several CVLANs have a node {name:?}; specify one as node:{name}.CVLAN")
        });
        Ok(found?.map(|node| &**node))
    }

    fn user(&self, name: &str) -> Result<Option<UserId>, String> {
        let tenant = self.tenant.record.id;
        if !self.shows_users {
            // An ID that is already in the policy may stay.
            return match self.existing_term(&format!("user:{name}")) {
                Some(Term::User(id)) => Ok(Some(id)),
                _ => Err("your role cannot view users; specify a group instead".to_owned()),
            };
        }
        let by_id = name.parse().ok().and_then(|id: UserId| self.state.users.get(&id));
        let by_id = by_id.filter(|user| user.tenant == tenant);
        Ok(by_id.or_else(|| self.state.user_find(tenant, name)).map(|user| user.id))
    }

    /// Parses a term with an ID, if the policy already contains it.
    fn existing_term(&self, text: &str) -> Option<Term> {
        let term = Term::from_str(text).ok()?;
        let exists = self.policy.terms().any(|existing| *existing == term);
        exists.then_some(term)
    }

    /// Formats a term with its resource's current name. A deleted resource keeps its ID.
    pub fn text(&self, term: &Term) -> String {
        let name = match term {
            Term::Cvlan(id) => self.cvlan_name(*id).map(|name| format!("cvlan:{name}")),
            Term::Group(id) => self.group_name(*id).map(|name| format!("group:{name}")),
            Term::Node(id) => self.node_name(*id).map(|name| format!("node:{name}")),
            Term::User(id) => self.user_name(*id).map(|name| format!("user:{name}")),
            Term::Any | Term::SameCvlan | Term::SameUser | Term::Tag(_) | Term::Network(_) => None,
            Term::Subnet(_) | Term::Prefix(_) | Term::Internet | Term::Personal => None,
        };
        name.unwrap_or_else(|| term.to_string())
    }

    fn cvlan_name(&self, id: CvlanId) -> Option<&str> {
        self.tenant.cvlans.get(&id).map(|cvlan| &*cvlan.record.name)
    }

    fn group_name(&self, id: GroupId) -> Option<&str> {
        self.tenant.groups.get(&id).map(|group| &*group.name)
    }

    fn node_name(&self, id: NodeId) -> Option<String> {
        let node = self.tenant.nodes.get(&id)?;
        match self.tenant.node_find(&node.name) {
            Ok(_) => Some(node.name.to_string()),
            Err(_) => Some(format!("{}.{}", node.name, self.cvlan_name(node.cvlan)?)),
        }
    }

    fn user_name(&self, id: UserId) -> Option<&str> {
        let user = self.state.users.get(&id).filter(|_| self.shows_users);
        user.map(|user| &*user.name)
    }
}

/// Suggests a correction for an invalid selector.
fn selector_hint(text: &str) -> String {
    match name_check("", text) {
        _ if text == "*" => "use any".to_owned(),
        _ if text == "autogroup:internet" => "use internet".to_owned(),
        Ok(()) => format!(
            "no group, tag, node, CVLAN or subnet has this name; for a new tag, use tag:{text}"
        ),
        Err(_) => SELECTOR_HELP.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::id::RouteId;
    use crate::route::RouteCommand;
    use crate::testing::{
        World, cvlan_create, given, machine, node, node_create, tenant, user_create,
    };
    use cvlan_proto::v1;

    /// Tenant 1 has the CVLANs net and lab, web in both, db only in net, and the user ann.
    fn world() -> World {
        let mut w = given();
        w.ok(cvlan_create(1, 11, "lab", "10.1.0.0/24", ""));
        for (cvlan, n, name) in [(1, 1, "web"), (11, 2, "web"), (1, 3, "db")] {
            w.ok(node_create(1, cvlan, n, name));
        }
        w.ok(user_create(Some(1), 1, "ann", "member"));
        w
    }

    fn names<'w>(w: &'w World, policy: &'w Policy, shows_users: bool) -> Names<'w> {
        Names { state: &w.state, tenant: &w.state.tenants[&tenant(1)], policy, shows_users }
    }

    #[test]
    fn selectors_round_trip_with_current_names() {
        let (w, policy) = (world(), Policy::default());
        let names = names(&w, &policy, true);
        for (text, shown) in [
            ("any", "any"),
            ("same-cvlan", "same-cvlan"),
            ("cvlan:lab+tag:db", "cvlan:lab+tag:db"),
            ("tag:db + same-user", "tag:db+same-user"),
            ("node:db", "node:db"),
            ("node:db.net", "node:db"),
            ("node:db.net.internal", "node:db"),
            ("node:web.lab", "node:web.lab"),
            ("user:ann", "user:ann"),
            ("10.0.0.0/28", "10.0.0.0/28"),
            ("10.0.0.7", "10.0.0.7/32"),
            ("fd00::/64", "fd00::/64"),
            (&format!("node:{}", node(1)), "node:web.net"),
        ] {
            let selector = names.selector(text).unwrap();
            assert_eq!(selector.text(|term| names.text(term)), shown, "{text}");
        }
    }

    #[test]
    fn errors_include_the_value_and_a_hint() {
        let (w, policy) = (world(), Policy::default());
        for (text, part) in [
            ("dba", "\"dba\" is not a valid selector; no group, tag, node, CVLAN or subnet has"),
            ("", "\"\" is not a valid selector; use group:NAME"),
            ("role:dba", "\"role:dba\" is not a valid selector; use group:NAME"),
            ("*", "is not a valid selector; use any"),
            ("autogroup:internet", "is not a valid selector; use internet"),
            ("group:dba", "group \"dba\" not found in this tenant"),
            ("tag:Not A Tag", "tag \"Not A Tag\" is not a valid name"),
            ("node:web", "specify one as node:web.CVLAN"),
            ("node:db.lab", "node \"db.lab\" not found"),
            ("user:bob", "user \"bob\" not found"),
            ("10.0.0.7/24", "10.0.0.7/24 has host bits set; use 10.0.0.0/24"),
            ("tag:a+tag:a+tag:a+tag:a+tag:a+tag:a+tag:a+tag:a+tag:a", "9 conditions"),
        ] {
            let error = names(&w, &policy, true).selector(text).unwrap_err();
            assert!(error.contains(part), "{text}: {error}");
        }
        let hidden = names(&w, &policy, false).selector("user:ann").unwrap_err();
        assert!(hidden.contains("your role"), "{hidden}");
    }

    #[test]
    fn rule_for_a_routed_network_warns_to_use_subnet() {
        let mut w = given();
        w.register(machine(1)).unwrap();
        let request = v1::RouteCreateRequest {
            prefix: "192.168.7.0/24".to_owned(),
            via: node(1).text(),
            ..v1::RouteCreateRequest::default()
        };
        w.ok(Command::Route(RouteCommand::Create {
            tenant: tenant(1),
            id: RouteId::default(),
            request,
        }));
        let mut policy = Policy::default();
        let mut rule = (*policy.rules[&1]).clone();
        let to = ["10.0.0.0/28", "192.168.7.20/32", "192.168.9.0/24"];
        rule.pairs.to.any_of = to.map(Selector::of).to_vec();
        policy.rules.insert(1, std::sync::Arc::new(rule));
        let warnings = names(&w, &policy, true).policy_proto().warnings;
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].contains("use subnet:192.168.7.20/32"), "{warnings:?}");
        assert!(warnings[0].ends_with("use subnet:192.168.9.0/24"), "{warnings:?}");
    }

    #[test]
    fn id_of_a_deleted_resource_may_stay_in_the_policy() {
        let w = world();
        let gone = format!("node:{}", node(99));
        let mut policy = Policy::default();
        assert!(names(&w, &policy, true).selector(&gone).is_err());
        let mut rule = (*policy.rules[&1]).clone();
        rule.pairs.to.any_of = vec![Selector::of(&gone)];
        policy.rules.insert(1, std::sync::Arc::new(rule));
        let names = names(&w, &policy, true);
        let selector = names.selector(&gone).unwrap();
        assert_eq!(selector.text(|term| names.text(term)), gone);
    }
}
