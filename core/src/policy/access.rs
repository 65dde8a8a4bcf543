//! Compiled access rules as machines receive them: scoped to one CVLAN, with labels in place of
//! groups, tags and owners.
//!
//! ```text
//!  Policy ─ compile_rule ──► v1::AccessRule ─ controller, agent ─► Access ─┬─► Sides: the rules matching a machine, per end
//!                                                                          └─► Evaluation: allowed or denied, and by which rule
//! ```
//! Controllers use the same [`Access`] to decide which machines see each other. `external.rs` finds the [`Sides`] of
//! addresses behind routers.

use crate::id::{CvlanId, NodeId, UserId};
use crate::policy::classes::Bits;
use crate::policy::external::AddressTable;
use crate::policy::port::{Port, Ports};
use crate::policy::rule::{Effect, Policy, Rule};
use crate::policy::selector::{End, Selector, Term};
use crate::state::{Group, Node, TenantState};
use cvlan_proto::v1;
use ipnet::IpNet;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

/// A selector term, as the first 8 bytes of the hash of its text in the log.
pub(crate) type Label = u64;

/// Every machine has this label. It distinguishes `same-cvlan` from `any`, which also matches
/// external addresses.
static MACHINE_LABEL: LazyLock<Label> = LazyLock::new(|| label("machine"));

/// The endpoints that compiled rules can match.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Endpoints {
    /// For every agent. Selectors of external addresses are omitted.
    Machines,
    /// For agents with the feature `subnets`.
    All,
}

pub(crate) fn label(text: &str) -> Label {
    let hash: [u8; 32] = Sha256::digest(text).into();
    hash.first_chunk().map_or(0, |first| u64::from_be_bytes(*first))
}

/// Packs labels into their wire format.
pub(crate) fn pack_labels(labels: impl Iterator<Item = Label>) -> Vec<u8> {
    labels.flat_map(Label::to_be_bytes).collect()
}

pub(crate) fn unpack_labels(bytes: &[u8]) -> impl Iterator<Item = Label> {
    let labels = bytes.chunks_exact(size_of::<Label>());
    labels.filter_map(|bytes| <[u8; 8]>::try_from(bytes).ok()).map(Label::from_be_bytes)
}

/// The label that `same-user` compares. Unlike the label of `user:`, the subnets behind a router do not inherit it.
pub(crate) fn owner_label(owner: UserId) -> Label {
    label(&format!("owner:{owner}"))
}

/// The labels of a machine: those of its tags, its owner, and the groups of both.
pub(crate) fn labels(tenant: &TenantState, node: &Node) -> Vec<u8> {
    let tags = node.tags.iter().map(|tag| label(&format!("tag:{tag}")));
    let is_in = |group: &&Arc<Group>| group.contains(node);
    let groups = tenant.groups.values().filter(is_in);
    let groups = groups.map(|group| label(&Term::Group(group.id).to_string()));
    let owner = node.owner.map(|id| [label(&Term::User(id).to_string()), owner_label(id)]);
    let personal = node.is_personal().then(|| label(&Term::Personal.to_string()));
    pack_labels(tags.chain(groups).chain(owner.into_iter().flatten()).chain(personal))
}

/// The labels that an endpoint of this CVLAN needs to match a selector; `None` if no endpoint there
/// can match.
fn required_labels(
    selector: &Selector,
    cvlan: CvlanId,
    endpoints: Endpoints,
    is_same_user: bool,
) -> Option<Vec<u8>> {
    let (mut required_labels, is_external) = (Vec::new(), selector.is_external());
    if selector.0.is_empty() || is_external && endpoints == Endpoints::Machines {
        return None;
    }
    for term in &selector.0 {
        match term {
            Term::Any | Term::SameCvlan => {}
            Term::Cvlan(id) if *id == cvlan => {}
            Term::SameUser if is_same_user && !is_external => {}
            Term::Cvlan(_) | Term::SameUser => return None,
            _ if term.is_external() != is_external => return None,
            _ => required_labels.push(label(&term.to_string())),
        }
    }
    if endpoints == Endpoints::All && required_labels.is_empty() && !selector.is_any() {
        required_labels.push(*MACHINE_LABEL);
    }
    Some(pack_labels(required_labels.into_iter()))
}

/// The entries of `AccessRule.ports`.
pub(crate) fn port_texts(ports: &Ports) -> Vec<String> {
    ports.to_string().split(", ").map(str::to_owned).collect()
}

/// Compiles a rule for one CVLAN, and for the pairs of endpoints that have a common owner or for those that have none.
pub(crate) fn compile_rule(
    policy: &Policy,
    cvlan: CvlanId,
    (number, rule): (u32, &Rule),
    endpoints: Endpoints,
    is_same_user: bool,
) -> v1::AccessRule {
    let all = |selectors: &[Selector]| -> Vec<Vec<u8>> {
        selectors
            .iter()
            .filter_map(|selector| required_labels(selector, cvlan, endpoints, is_same_user))
            .collect()
    };
    let end = |end: &End| v1::AccessEnd { any_of: all(&end.any_of), except: all(&end.except) };
    let networks = rule.pairs.terms().filter_map(|term| match term {
        Term::Network(net) => Some(net.to_string()),
        _ => None,
    });
    let networks: BTreeSet<String> = networks.collect();
    v1::AccessRule {
        number,
        name: rule.name.to_string(),
        deny: rule.effect == Effect::Deny,
        ports: port_texts(&policy.ports(&rule.ports)),
        from: Some(end(&rule.pairs.from)),
        to: Some(end(&rule.pairs.to)),
        networks: networks.into_iter().collect(),
        until_ms: rule.until_ms.unwrap_or_default(),
    }
}

/// Returns false for a compiled rule that can match nothing.
pub(crate) fn has_both_ends(rule: &v1::AccessRule) -> bool {
    [&rule.from, &rule.to].iter().all(|end| end.as_ref().is_some_and(|end| !end.any_of.is_empty()))
}

/// Merges the machine's own entry from two parts of a map or delta. The later part only adds rules
/// and prefixes.
pub fn merge_self_entries(first: Option<v1::Self_>, later: Option<v1::Self_>) -> Option<v1::Self_> {
    let Some(mut own) = first else { return later };
    if let Some(more) = later.and_then(|later| later.access) {
        let access = own.access.get_or_insert_default();
        access.rules.extend(more.rules);
        if let Some(more) = more.subnets {
            let subnets = access.subnets.get_or_insert_default();
            subnets.rules.extend(more.rules);
            subnets.prefixes.extend(more.prefixes);
        }
    }
    Some(own)
}

/// A machine's labels that rules refer to. Machines with the same set form one equivalence class.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Class(Vec<Label>);

impl Class {
    pub(crate) fn of(labels: impl Iterator<Item = Label>) -> Self {
        Self(labels.collect::<BTreeSet<Label>>().into_iter().collect())
    }

    pub(crate) fn labels(&self) -> impl Iterator<Item = Label> {
        self.0.iter().copied()
    }
}

/// The rules that match an endpoint as the initiator, and those that match it as the responder.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sides {
    pub(crate) from: Bits,
    pub(crate) to: Bits,
}

impl Sides {
    /// Returns true if the rule at this index matches the machine.
    pub(crate) fn has(&self, at: usize) -> bool {
        self.from.contains(at) || self.to.contains(at)
    }
}

/// The result of evaluating a connection, with the index of the deciding rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evaluation {
    /// This rule allows the port.
    Open(usize),
    /// This rule denies the port.
    Denied(usize),
    /// No rule allows the port.
    Closed,
}

#[derive(Debug)]
struct CompiledRule {
    number: u32,
    name: Arc<str>,
    effect: Effect,
    ports: Ports,
    from: LabelMatcher,
    to: LabelMatcher,
}

/// The labels of a rule end's selectors and exceptions.
#[derive(Debug)]
struct LabelMatcher {
    any_of: Vec<Vec<Label>>,
    except: Vec<Vec<Label>>,
}

impl LabelMatcher {
    fn of(end: Option<&v1::AccessEnd>) -> Self {
        let all = |selectors: &[Vec<u8>]| -> Vec<Vec<Label>> {
            selectors.iter().map(|labels| unpack_labels(labels).collect()).collect()
        };
        let end = end.cloned().unwrap_or_default();
        Self { any_of: all(&end.any_of), except: all(&end.except) }
    }

    fn labels(&self) -> impl Iterator<Item = &Label> {
        self.any_of.iter().chain(&self.except).flatten()
    }

    fn matches(&self, class: &Class) -> bool {
        let has = |required_labels: &Vec<Label>| {
            required_labels.iter().all(|label| class.0.binary_search(label).is_ok())
        };
        self.any_of.iter().any(has) && !self.except.iter().any(has)
    }
}

/// The rules of a CVLAN, or the subset that concerns one machine.
#[derive(Debug, Default)]
pub struct Access {
    rules: Vec<CompiledRule>,
    /// All labels that the rules refer to, sorted.
    referenced_labels: Vec<Label>,
    networks: Vec<(IpNet, Label)>,
    /// `None` if each external address has the rules of its router.
    pub(crate) addresses: Option<Arc<AddressTable>>,
}

impl Access {
    /// Compiles the rules that a controller sent, at `now_ms`. `host_addresses` are those of this
    /// machine's network interfaces.
    pub fn from_rules(
        sent: &v1::AccessRules,
        host_addresses: &BTreeSet<IpAddr>,
        now_ms: u64,
    ) -> Self {
        let Some(subnets) = &sent.subnets else { return Self::read(&sent.rules, now_ms) };
        let mut table = AddressTable::read(subnets);
        table.host_addresses.clone_from(host_addresses);
        Self { addresses: Some(Arc::new(table)), ..Self::read(&subnets.rules, now_ms) }
    }

    /// Compiles the rules that have not expired at `now_ms`, milliseconds since 1970.
    pub fn read(rules: &[v1::AccessRule], now_ms: u64) -> Self {
        let live = rules.iter().filter(|rule| rule.until_ms == 0 || rule.until_ms > now_ms);
        let mut networks = BTreeMap::new();
        let compiled = live.map(|rule| {
            let read = |text: &String| Some((text.parse::<IpNet>().ok()?, label(text)));
            networks.extend(rule.networks.iter().filter_map(read));
            // Fail closed: a port syntax from a newer version allows nothing and denies everything.
            let unknown = || if rule.deny { Ports::all() } else { Ports::default() };
            let mut ports = Ports::default();
            for text in &rule.ports {
                ports.add(&Ports::parse(text).unwrap_or_else(|_| unknown()));
            }
            CompiledRule {
                number: rule.number,
                name: rule.name.as_str().into(),
                effect: if rule.deny { Effect::Deny } else { Effect::Allow },
                ports,
                from: LabelMatcher::of(rule.from.as_ref()),
                to: LabelMatcher::of(rule.to.as_ref()),
            }
        });
        let rules: Vec<CompiledRule> = compiled.collect();
        let referenced_labels =
            rules.iter().flat_map(|rule| rule.from.labels().chain(rule.to.labels()));
        let referenced_labels: BTreeSet<Label> = referenced_labels.copied().collect();
        let (referenced_labels, networks) =
            (referenced_labels.into_iter().collect(), networks.into_iter().collect());
        Self { rules, referenced_labels, networks, addresses: None }
    }

    /// Numbers and names of the rules, by index.
    pub fn rules(&self) -> impl Iterator<Item = (u32, &Arc<str>)> {
        self.rules.iter().map(|rule| (rule.number, &rule.name))
    }

    /// The class of a machine. `labels` are as received from a controller.
    pub fn class(&self, node: NodeId, addresses: &[IpAddr], labels: &[u8]) -> Class {
        let is_in = |network: &IpNet| addresses.iter().any(|address| network.contains(address));
        let networks = self.networks.iter().filter(|(network, _)| is_in(network));
        let own = [label(&Term::Node(node).to_string()), *MACHINE_LABEL];
        let all = unpack_labels(labels).chain(networks.map(|(_, label)| *label)).chain(own);
        Class::of(all.filter(|label| self.referenced_labels.binary_search(label).is_ok()))
    }

    /// The rules that match the machines of a class.
    pub fn sides(&self, class: &Class) -> Sides {
        let none = || Bits::with_capacity(self.rules.len());
        let mut sides = Sides { from: none(), to: none() };
        for (at, rule) in self.rules.iter().enumerate() {
            if rule.from.matches(class) {
                sides.from.insert(at);
            }
            if rule.to.matches(class) {
                sides.to.insert(at);
            }
        }
        sides
    }

    /// Adds the deny rules that match another class, that of a standby router.
    pub(crate) fn add_denies(&self, sides: &mut Sides, class: &Class) {
        let rules = self.rules.iter().enumerate();
        for (index, rule) in rules.filter(|(_, rule)| rule.effect == Effect::Deny) {
            if rule.from.matches(class) {
                sides.from.insert(index);
            }
            if rule.to.matches(class) {
                sides.to.insert(index);
            }
        }
    }

    /// Evaluates a connection from one machine to this port of another.
    pub fn evaluate(&self, from: &Sides, to: &Sides, port: Port) -> Evaluation {
        let mut result = Evaluation::Closed;
        for at in from.from.common(&to.to) {
            match self
                .rules
                .get(at)
                .filter(|rule| rule.ports.contains(port))
                .map(|rule| rule.effect)
            {
                Some(Effect::Deny) => return Evaluation::Denied(at),
                Some(Effect::Allow) if result == Evaluation::Closed => {
                    result = Evaluation::Open(at);
                }
                Some(Effect::Allow) | None => {}
            }
        }
        result
    }

    /// Returns a rule that allows some traffic from one machine to another; `None` if there is
    /// none.
    pub fn allowing_rule(&self, from: &Sides, to: &Sides) -> Option<usize> {
        let allowed_by = |port| match self.evaluate(from, to, port) {
            Evaluation::Open(at) => Some(at),
            Evaluation::Denied(_) | Evaluation::Closed => None,
        };
        // An open range starts at the first port of an allowed range, or just after a denied range.
        from.from.common(&to.to).filter_map(|at| self.rules.get(at)).find_map(|rule| {
            match rule.effect {
                Effect::Allow => rule.ports.range_starts().find_map(allowed_by),
                Effect::Deny => rule.ports.ports_after_ranges().find_map(allowed_by),
            }
        })
    }
}
