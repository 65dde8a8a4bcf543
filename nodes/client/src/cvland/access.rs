//! Whom the access rules are about: this machine and the others, as a controller tells them. Gateways use it, too.

use cvlan_core::id::NodeId;
use cvlan_core::policy::access::Access;
use cvlan_link::local;
use cvlan_proto::{Message as _, v1};
use cvlan_tunnel::{Dropped, Filter, FilterMember, FilterMemory, RuleCount};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use uuid::Uuid;

/// Makes a [`Filter`] for the tunnel.
#[derive(Default)]
pub struct AccessTable {
    input: AccessInput,
    memory: Arc<FilterMemory>,
    /// The tunnel has had a filter. It needs one also without rules, for connection tracking.
    has_filter: bool,
    is_gateway: bool,
    /// The addresses of this machine's network interfaces.
    host_addresses: BTreeSet<IpAddr>,
    /// The tunnel has not been told yet.
    is_new: bool,
    /// When the next rule ends, milliseconds since 1970.
    ends_ms: Option<u64>,
}

/// What a controller says about them.
#[derive(Clone, Debug, Default, PartialEq)]
struct AccessInput {
    own: FilterMember,
    /// `None` while the tenant has none of its own.
    rules: Option<v1::AccessRules>,
    others: BTreeMap<NodeId, FilterMember>,
}

impl AccessTable {
    /// For a gateway: its filter judges the packets that it passes on.
    pub fn of_gateway() -> Self {
        Self { is_gateway: true, ..Self::default() }
    }

    /// Sets the addresses of this machine's network interfaces. An exit node must not treat them as the internet.
    pub(super) fn set_host_addresses(&mut self, addresses: BTreeSet<IpAddr>) {
        let has_subnets = self.input.rules.as_ref().is_some_and(|rules| rules.subnets.is_some());
        self.is_new |= has_subnets && addresses != self.host_addresses;
        self.host_addresses = addresses;
    }

    /// Forgets what it was told before. True if packets are to be judged anew.
    pub fn whole(&mut self, own: Option<&v1::Self_>, peers: &[v1::Peer]) -> bool {
        let (before, was_new) = (std::mem::take(&mut self.input), self.is_new);
        self.patch(own, peers, &[]);
        let has_rules = before.rules.is_some() || self.input.rules.is_some();
        let changes = has_rules && before != self.input;
        self.is_new = was_new || changes;
        changes
    }

    /// Takes new and changed peers, and `own` if it has changed. True if packets are to be judged anew.
    pub fn patch(
        &mut self,
        own: Option<&v1::Self_>,
        upserts: &[v1::Peer],
        removed: &[Uuid],
    ) -> bool {
        let input = &mut self.input;
        let (had_rules, mut changes) = (input.rules.is_some(), false);
        if let Some(own) = own {
            let rules = own.access.clone();
            let own = own_member(own);
            changes = input.own != own || input.rules != rules;
            (input.own, input.rules) = (own, rules);
        }
        for id in removed {
            changes |= input.others.remove(&NodeId(*id)).is_some();
        }
        for peer in upserts {
            let member = member(peer);
            let known = input.others.insert(member.node, member.clone());
            changes |= known != Some(member);
        }
        changes &= had_rules || input.rules.is_some();
        self.is_new |= changes;
        changes
    }

    /// Gives the tunnel another filter, if that changes anything. Returns after how long to
    /// call again: a rule ends then, though no controller says so.
    pub fn update_filter(&mut self, filter_set: impl FnOnce(Option<Arc<Filter>>)) -> Duration {
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let now_ms = since.unwrap_or_default().as_millis() as u64;
        self.is_new |= !std::mem::replace(&mut self.has_filter, true);
        if std::mem::take(&mut self.is_new) || self.ends_ms.is_some_and(|end_ms| end_ms <= now_ms) {
            let rules = self.input.rules.iter().flat_map(|sent| {
                sent.subnets.as_ref().map_or(&sent.rules, |subnets| &subnets.rules)
            });
            let ends = rules.map(|rule| rule.until_ms);
            self.ends_ms = ends.filter(|end_ms| *end_ms > now_ms).min();
            filter_set(Some(self.filter(now_ms)));
        }
        let after_ms = self.ends_ms.map(|end_ms| end_ms.saturating_sub(now_ms));
        after_ms.map_or(Duration::MAX, Duration::from_millis)
    }

    /// The connection table and counters, which all its filters share.
    pub fn memory(&self) -> Arc<FilterMemory> {
        self.memory.clone()
    }

    fn filter(&self, now_ms: u64) -> Arc<Filter> {
        let AccessInput { own, rules, others } = &self.input;
        let memory = self.memory();
        let Some(rules) = rules else { return Arc::new(Filter::without_rules(memory)) };
        let access = Access::from_rules(rules, &self.host_addresses, now_ms);
        let own = (!self.is_gateway).then_some(own);
        Arc::new(Filter::new(access, own, others.values(), memory))
    }

    /// For the next start; empty while there are no rules.
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let AccessInput { own, rules, others } = &self.input;
        let Some(rules) = rules.clone() else { return Vec::new() };
        let own = v1::Self_ {
            node_id: own.node.text(),
            addresses: own.addresses.iter().map(|ip| IpNet::from(*ip).to_string()).collect(),
            access: Some(rules),
            ..v1::Self_::default()
        };
        let peers = others.values().map(peer).collect();
        v1::Map { self_: Some(own), peers, ..v1::Map::default() }.encode_to_vec()
    }

    /// `None` if the bytes are damaged.
    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let map = v1::Map::decode(bytes).ok()?;
        let mut table = Self::default();
        table.whole(map.self_.as_ref(), &map.peers);
        Some(table)
    }
}

fn own_member(own: &v1::Self_) -> FilterMember {
    let addresses = own.addresses.iter().filter_map(|text| text.parse::<IpNet>().ok());
    FilterMember {
        node: NodeId::of(&own.node_id),
        addresses: addresses.map(|net| net.addr()).collect(),
        labels: own.access.as_ref().map(|access| access.labels.clone()).unwrap_or_default(),
        ..FilterMember::default()
    }
}

fn member(peer: &v1::Peer) -> FilterMember {
    FilterMember {
        node: NodeId::of(&peer.node_id),
        public_key: peer.wg_public_key.as_slice().try_into().unwrap_or_default(),
        addresses: [&peer.ipv4, &peer.ipv6].iter().filter_map(|text| text.parse().ok()).collect(),
        labels: peer.labels.clone().unwrap_or_default(),
    }
}

/// What [`member`] reads.
fn peer(member: &FilterMember) -> v1::Peer {
    let address = |is_ipv4: bool| {
        let of_family = member.addresses.iter().find(|ip| ip.is_ipv4() == is_ipv4);
        of_family.map(ToString::to_string).unwrap_or_default()
    };
    v1::Peer {
        node_id: member.node.text(),
        wg_public_key: member.public_key.to_vec(),
        ipv4: address(true),
        ipv6: address(false),
        labels: Some(member.labels.clone()),
        ..v1::Peer::default()
    }
}

/// As tools are told of it.
pub fn dropped(dropped: &Dropped) -> local::Dropped {
    local::Dropped {
        from: dropped.from.to_string(),
        to: dropped.to.to_string(),
        port: dropped.port.to_string(),
        rule: dropped.rule.as_deref().map(str::to_owned),
        packets: dropped.packets,
        seconds: dropped.quiet_ms / 1_000,
    }
}

/// The same for a rule.
pub(super) fn rule_count(rule: &RuleCount) -> local::RuleCount {
    local::RuleCount { name: rule.name.to_string(), opened: rule.opened, dropped: rule.dropped }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_are_judged_anew_where_rules_or_machines_change() {
        let id = |n: u8| Uuid::from_bytes([n; 16]);
        let named = |n: u8, labels: Option<&[u8]>| v1::Peer {
            node_id: id(n).to_string(),
            wg_public_key: vec![n; 32],
            ipv4: format!("10.0.0.{n}"),
            ipv6: format!("fd00::{n}"),
            labels: labels.map(<[u8]>::to_vec),
            ..v1::Peer::default()
        };
        let own = |rules: Option<&[u64]>| v1::Self_ {
            node_id: id(1).to_string(),
            addresses: vec!["10.0.0.1/24".into(), "fd00::1/64".into()],
            access: rules.map(|ends| v1::AccessRules {
                labels: vec![1; 8],
                rules: ends
                    .iter()
                    .map(|until_ms| v1::AccessRule { until_ms: *until_ms, ..Default::default() })
                    .collect(),
                subnets: None,
            }),
            ..v1::Self_::default()
        };
        // Whether the tunnel gets another filter, and whether that judges.
        let told = |table: &mut AccessTable| {
            let mut told = None;
            let rest = table.update_filter(|filter| told = filter.map(|filter| filter.has_rules()));
            (told, rest)
        };
        let mut table = AccessTable::default();
        assert_eq!(told(&mut table).0, Some(false), "connections are tracked from the start");
        assert!(!table.whole(Some(&own(None)), &[named(2, None)]) && table.to_bytes().is_empty());
        assert!(!table.patch(None, &[named(3, None)], &[]));
        assert_eq!(told(&mut table), (None, Duration::MAX));
        // The first rule stays, and the second one has ended.
        let rules = [0, 1, u64::MAX];
        assert!(table.patch(Some(&own(Some(&rules))), &[], &[]));
        let (is_judging, rest) = told(&mut table);
        assert!(is_judging == Some(true) && rest < Duration::MAX, "{is_judging:?} {rest:?}");
        for (upserts, removed, changes) in [
            (vec![named(2, None)], vec![], false),
            // It is elsewhere.
            (vec![v1::Peer { endpoints: vec!["a".into()], ..named(2, None) }], vec![], false),
            (vec![named(2, Some(&[7; 8]))], vec![], true),
            (vec![], vec![id(3)], true),
            (vec![], vec![id(3)], false),
        ] {
            assert_eq!(table.patch(None, &upserts, &removed), changes, "{upserts:?} {removed:?}");
            assert_eq!(told(&mut table).0, changes.then_some(true));
        }
        let mut again = AccessTable::from_bytes(&table.to_bytes()).unwrap();
        assert_eq!(told(&mut again).0, Some(true));
        assert_eq!(again.input, table.input);
        assert!(!again.whole(Some(&own(Some(&rules))), &[named(2, Some(&[7; 8]))]));
        assert_eq!(told(&mut again).0, None);
        assert!(again.whole(None, &[]));
        assert_eq!(told(&mut again).0, Some(false));
        assert!(AccessTable::from_bytes(&[1, 2, 3]).is_none());
    }
}
