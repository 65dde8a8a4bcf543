//! The filters of a query of flows. Names, owners and tags match as they were at the time; groups have today's members.

use cvlan_core::State;
use cvlan_core::flows::{End, ICMP};
use cvlan_core::id::{CvlanId, NodeId, UserId};
use cvlan_core::net::internet::is_on_internet;
use cvlan_core::policy::interrupt::yield_point;
use cvlan_core::policy::port::Ports;
use cvlan_core::policy::selector::Term;
use cvlan_core::state::{Group, TenantState};
use cvlan_observations::{Party, Roles, Selection, Service, SubjectKey, Timeline};
use cvlan_proto::v1::FlowSubject;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::app::list::Params;
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

#[derive(Default)]
pub(super) struct Filter {
    from: Option<Selector>,
    to: Option<Selector>,
    involving: Option<Selector>,
    services: Option<Services>,
    is_denied: Option<bool>,
    rule: Option<String>,
    period_ms: Option<u64>,
}

enum Selector {
    Nodes(BTreeSet<NodeId>),
    /// Their ids.
    Owners(BTreeSet<String>),
    Tag(String),
    Group(Arc<Group>),
    Cvlan(CvlanId),
    Prefixes(Vec<IpNet>),
    Internet,
}

enum Services {
    Ports(Ports),
    Protocol(u8),
    Folded,
}

/// Where the names of a query are looked up.
pub(super) struct Names<'s> {
    pub state: &'s State,
    pub tenant: &'s TenantState,
    pub timeline: &'s Timeline,
}

impl Filter {
    pub fn parse(query: &Params, names: &Names, period_ms: Option<u64>) -> Result<Self, Problem> {
        let text = |name| query.get(name).map(str::trim).filter(|text| !text.is_empty());
        let selector = |name| {
            let parsed = text(name).filter(|text| *text != "any").map(|it| names.selector(it));
            parsed.transpose().map_err(|fault| invalid(format!("{name}: {fault}")))
        };
        let is_denied = text("verdict").map(|verdict| match verdict {
            "allow" | "deny" => Ok(verdict == "deny"),
            _ => Err(invalid(format!("verdict: {verdict:?} is neither allow nor deny"))),
        });
        Ok(Self {
            from: selector("from")?,
            to: selector("to")?,
            involving: selector("involving")?,
            services: text("port").map(|text| names.services(text)).transpose()?,
            is_denied: is_denied.transpose()?,
            rule: text("rule").map(|text| names.rule(text)).transpose()?,
            period_ms,
        })
    }
}

pub(super) fn invalid(detail: String) -> Problem {
    Problem::invalid("query_invalid", detail)
}

impl Names<'_> {
    /// A name that nothing has or had is an error, because an empty result would read as "no traffic".
    fn selector(&self, text: &str) -> Result<Selector, String> {
        let address = text.strip_prefix("subnet:").unwrap_or(text);
        if let Ok(prefix) = address.parse().or_else(|_| address.parse::<IpAddr>().map(IpNet::from))
        {
            return Ok(Selector::Prefixes(vec![prefix]));
        }
        let (kind, name) = text.split_once(':').unwrap_or(("node", text));
        let selector = match kind {
            _ if text == "internet" => Some(Selector::Internet),
            "node" => self.nodes(name),
            "user" => self.owners(name),
            "tag" => self.tag(name),
            "group" => self.tenant.group_find(name).cloned().map(Selector::Group),
            "cvlan" => self.tenant.cvlan_find(name).map(|it| Selector::Cvlan(it.record.id)),
            "subnet" => {
                let prefixes = self.tenant.policy().prefixes(&Term::Subnet(name.into())).to_vec();
                (!prefixes.is_empty()).then_some(Selector::Prefixes(prefixes))
            }
            _ => {
                return Err(format!(
                    "{text:?} is not a selector; use a node, an address, a prefix, internet, or a name after \
                     user:, tag:, group:, cvlan: or subnet:"
                ));
            }
        };
        selector.ok_or_else(|| format!("there is no {kind} {name:?}"))
    }

    fn past_nodes(&self) -> impl Iterator<Item = (NodeId, &FlowSubject)> {
        let ids = self.timeline.keys().filter_map(|key| match key {
            SubjectKey::Node(id) => Some(id),
            SubjectKey::Rule(_) | SubjectKey::Cvlan(_) => None,
        });
        let entries = |id| self.timeline.entries(SubjectKey::Node(id)).iter();
        let all = ids.flat_map(move |id| entries(id).map(move |node| (id, &**node)));
        all.filter(|(_, node)| !node.name.is_empty())
    }

    /// Every node that has or had the name, which may be `NAME.CVLAN` or a DNS name.
    fn nodes(&self, text: &str) -> Option<Selector> {
        let wanted = NodeId::of(text);
        let is_named = |id, cvlan: &str, name: &str| {
            id == wanted || name == text || text.split_once('.') == Some((name, cvlan))
        };
        let past = self.past_nodes().filter(|(id, node)| is_named(*id, &node.cvlan, &node.name));
        let present = self.tenant.nodes.values().filter(|node| {
            let cvlan = self.tenant.cvlans.get(&node.cvlan);
            cvlan.is_some_and(|cvlan| is_named(node.id, &cvlan.record.name, &node.name))
        });
        let present = present.chain(self.tenant.node_in_dns(text)).map(|node| node.id);
        let ids = BTreeSet::from_iter(past.map(|(id, _)| id).chain(present));
        (!ids.is_empty()).then_some(Selector::Nodes(ids))
    }

    fn owners(&self, name: &str) -> Option<Selector> {
        let past = self.past_nodes().filter(|(_, it)| it.owner == name || it.owner_id == name);
        let mut ids = BTreeSet::from_iter(past.map(|(_, node)| node.owner_id.clone()));
        let present = self.state.user_named(self.tenant.record.id, name).ok().flatten();
        ids.extend(present.map(|user| user.id.text()));
        ids.remove("");
        (!ids.is_empty()).then_some(Selector::Owners(ids))
    }

    fn tag(&self, name: &str) -> Option<Selector> {
        let present = self.tenant.nodes.values().flat_map(|node| &*node.tags);
        let mut tags = present.chain(self.past_nodes().flat_map(|(_, node)| &node.tags));
        tags.find(|tag| *tag == name).cloned().map(Selector::Tag)
    }

    fn rule(&self, name: &str) -> Result<String, Problem> {
        let rules = self.timeline.keys().filter(|key| matches!(key, SubjectKey::Rule(_)));
        let is_known = self.tenant.policy().all_rules().any(|rule| *rule.name == *name)
            || rules.flat_map(|key| self.timeline.entries(key)).any(|rule| rule.name == name);
        is_known
            .then(|| name.to_owned())
            .ok_or_else(|| invalid(format!("there is no rule {name:?}")))
    }

    fn services(&self, text: &str) -> Result<Services, Problem> {
        let policy = self.tenant.policy();
        let protocol = text.strip_prefix("ip/").and_then(|number| number.parse().ok());
        Ok(match (text, protocol) {
            _ if policy.services.contains_key(text) => {
                Services::Ports(policy.ports(&[text.into()]))
            }
            (_, Some(protocol)) => Services::Protocol(protocol),
            ("icmp", _) => Services::Protocol(ICMP),
            ("many", _) => Services::Folded,
            _ => Services::Ports(
                Ports::parse(text).map_err(|fault| Problem::invalid("port_invalid", fault))?,
            ),
        })
    }
}

/// Returns true if the node, or its owner of that time, is in the group today.
pub(super) fn is_member(group: &Group, id: NodeId, node: &FlowSubject) -> bool {
    group.nodes.contains(&id) || group.users.contains(&UserId::of(&node.owner_id))
}

impl Selector {
    fn matches(&self, party: &Party) -> bool {
        let covers = |prefixes: &[IpNet], it: IpAddr| prefixes.iter().any(|net| net.contains(&it));
        match (self, party.end, &party.then) {
            (Self::Nodes(ids), End::Node(id), _) => ids.contains(&id),
            (Self::Owners(ids), _, Some(node)) => ids.contains(&node.owner_id),
            (Self::Tag(tag), _, Some(node)) => node.tags.contains(tag),
            (Self::Group(group), End::Node(id), Some(node)) => is_member(group, id, node),
            (Self::Cvlan(id), ..) => party.cvlan == *id,
            (Self::Prefixes(prefixes), End::Address(address), _) => covers(prefixes, address),
            (Self::Prefixes(prefixes), _, Some(node)) => [&node.ipv4, &node.ipv6]
                .into_iter()
                .any(|text| text.parse().is_ok_and(|address| covers(prefixes, address))),
            (Self::Internet, End::Address(address), _) => is_on_internet(address),
            (Self::Internet, End::Internet, _) => true,
            _ => false,
        }
    }
}

impl Selection for Filter {
    fn roles(&self, party: &Party) -> Roles {
        let matches = |it: &Option<Selector>| it.as_ref().is_none_or(|it| it.matches(party));
        Roles {
            is_source: matches(&self.from),
            is_destination: matches(&self.to),
            is_involved: matches(&self.involving),
        }
    }

    /// A folded row may contain any port. If a filter hid it, a port scan could hide a connection.
    fn accepts(&self, service: Service, is_denied: bool, rule: &dyn Fn() -> String) -> bool {
        let has_service = match &self.services {
            None => true,
            Some(Services::Ports(ports)) => ports.contains(service.to_port()),
            Some(Services::Protocol(protocol)) => service.protocol == *protocol,
            Some(Services::Folded) => false,
        };
        (has_service || service.is_folded)
            && self.is_denied.is_none_or(|wanted| wanted == is_denied)
            && self.rule.as_ref().is_none_or(|wanted| *wanted == rule())
    }

    fn period_ms(&self) -> Option<u64> {
        self.period_ms
    }

    fn yield_point(&self) {
        yield_point();
    }
}
