//! The notes of a plan that changes ranges or addresses: what still has an old address, and so needs an administrator.

#[cfg(test)]
mod tests;

use crate::lock_notes::lock_notes;
use crate::new_file::advice;
use cvlan_core::cvlan::Ranges;
use cvlan_core::id::TenantId;
use cvlan_core::name::plural;
use cvlan_core::net::address::overlap;
use cvlan_core::node::own::owner_can_replace;
use cvlan_core::policy::selector::{Pairs, Term};
use cvlan_core::rules::LEVEL_10;
use cvlan_core::settings::{ResourceKind, address_notes};
use cvlan_core::state::{CvlanState, Node, State, TenantState};
use cvlan_proto::v1::ChangeNote;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// The codes of the notes that need a confirmation, because connections may end.
pub const DISRUPTIVE: [&str; 3] = [RENUMBERING, LOCAL_OVERLAP, VROUTER_OUTDATED];
const VROUTER_OUTDATED: &str = "vrouter_outdated";
const RENUMBERING: &str = "renumbering";
const OLD_ADDRESS: &str = "old_address";
const FILE_OUTDATED: &str = "file_outdated";
const LOCAL_OVERLAP: &str = "local_overlap";
/// The versions of `vrouterd` that answer DNS only at the address of the current range.
const SINGLE_DNS_VERSIONS: [&str; 3] = ["0.1.", "0.2.", "0.3."];
/// Maximum number of machines that are named for a local network in the new range.
const OVERLAPS_MAX: usize = 20;

pub fn range_notes(
    earlier: &State,
    state: &State,
    tenant: TenantId,
    now_ms: u64,
) -> Vec<ChangeNote> {
    let mut notes = Vec::new();
    let Some((before, after)) = earlier.tenants.get(&tenant).zip(state.tenants.get(&tenant)) else {
        return notes;
    };
    for (id, cvlan) in &after.cvlans {
        let new = Ranges::of(&cvlan.record);
        let old = before.cvlans.get(id).map(|it| Ranges::of(&it.record));
        let Some(old) = old.filter(|old| *old != new) else { continue };

        let moved = moved_addresses(before, after, cvlan);
        let change = RangeChange { tenant: after, cvlan, old, new, moved };
        // There may be thousands of devices, so the rarer notes come last.
        notes.extend(change.device_files(state));
        notes.extend(change.rules_and_tests());
        notes.extend(change.names());
        notes.extend(change.tokens(now_ms));
        notes.extend(change.remote_networks());
        notes.extend(change.local_overlaps());
        notes.extend(change.outdated_vrouters(state));
        notes.extend(change.renumbering());
    }
    notes.extend(address_notes(before, after, now_ms));
    notes.extend(lock_notes(before, after));
    notes
}

/// Old address → the node after the change.
type Moved<'t> = BTreeMap<IpAddr, &'t Node>;

fn addresses(node: &Node) -> impl Iterator<Item = IpAddr> + use<> {
    [IpAddr::V4(node.ipv4)].into_iter().chain(node.ipv6.map(IpAddr::V6))
}

fn moved_addresses<'t>(
    before: &TenantState,
    after: &'t TenantState,
    cvlan: &'t CvlanState,
) -> Moved<'t> {
    let mut moved = Moved::new();
    for node in after.nodes_in(cvlan) {
        let earlier = before.nodes.get(&node.id).into_iter().flat_map(|it| addresses(it));
        let lost = earlier.filter(|old| addresses(node).all(|new| new != *old));
        moved.extend(lost.map(|address| (address, &**node)));
    }
    moved
}

fn note(kind: ResourceKind, id: String, name: &str, code: &str, detail: String) -> ChangeNote {
    let kind = kind.as_str().to_owned();
    ChangeNote {
        kind,
        id,
        name: name.to_owned(),
        field: String::new(),
        code: code.to_owned(),
        detail,
    }
}

struct RangeChange<'t> {
    /// After the change.
    tenant: &'t TenantState,
    cvlan: &'t CvlanState,
    old: Ranges,
    new: Ranges,
    moved: Moved<'t>,
}

impl RangeChange<'_> {
    fn about_cvlan(&self, code: &str, detail: String) -> ChangeNote {
        let record = &self.cvlan.record;
        note(ResourceKind::Cvlan, record.id.text(), &record.name, code, detail)
    }

    fn renumbering(&self) -> Option<ChangeNote> {
        let nodes = BTreeSet::from_iter(self.moved.values().map(|node| node.id));
        let detail = match nodes.len() {
            0 => "the CVLAN loses only unused addresses, so no node is renumbered".to_owned(),
            count => format!(
                "this renumbers {}; open connections to the old addresses end, and DNS names resolve to the new ones",
                plural(count, "node")
            ),
        };
        (!self.new.contains(self.old)).then(|| self.about_cvlan(RENUMBERING, detail))
    }

    /// Explains why a network or an address does not mean what it meant.
    fn staleness(&self, named: IpNet) -> Option<String> {
        let covers = |ranges: Ranges| ranges.networks().any(|range| named.contains(&range));
        if covers(self.new) || !self.old.networks().any(|range| overlap(&range, &named)) {
            return None;
        }
        if covers(self.old) {
            return Some(format!(
                "{named} does not cover the new range; use cvlan:{} to match all nodes of the \
                 CVLAN",
                self.cvlan.record.name
            ));
        }

        let is_address = named.prefix_len() == named.max_prefix_len();
        let moved = self.moved.range(named.network()..=named.broadcast());
        let mut left = moved.filter(|(_, node)| addresses(node).all(|it| !named.contains(&it)));
        match (left.next(), is_address) {
            (Some((old, node)), true) => {
                let new = addresses(node).find(|new| new.is_ipv4() == old.is_ipv4());
                let new = new.map(|it| format!(", which moves to {it}")).unwrap_or_default();
                Some(format!("{old} is the old address of {}{new}", node.name))
            }
            (Some(_), false) => Some(format!(
                "{named} has the old addresses of {}; change it to cover their new addresses",
                plural(left.count() + 1, "node")
            )),
            (None, _) if self.new.networks().any(|range| overlap(&range, &named)) => None,
            (None, true) => Some(format!(
                "{} is outside the new range, so no node of this CVLAN will have it; replace or \
                 remove it",
                named.addr()
            )),
            (None, false) => Some(format!(
                "{named} is outside the new range, so it will contain no node of this CVLAN; \
                 replace or remove it"
            )),
        }
    }

    fn staleness_of_all(&self, named: impl Iterator<Item = IpNet>) -> Option<String> {
        let causes = BTreeSet::from_iter(named).into_iter().filter_map(|it| self.staleness(it));
        Some(Vec::from_iter(causes).join("; ")).filter(|detail| !detail.is_empty())
    }

    fn rules_and_tests(&self) -> Vec<ChangeNote> {
        let policy = self.tenant.policy();
        let staleness = |pairs: &Pairs| {
            self.staleness_of_all(pairs.terms().filter_map(|term| match term {
                Term::Network(network) => Some(*network),
                _ => None,
            }))
        };
        let rules = policy.all_rules().filter_map(|rule| {
            let detail = staleness(&rule.pairs)?;
            Some(note(ResourceKind::Rule, rule.name.to_string(), &rule.name, OLD_ADDRESS, detail))
        });
        let ssh = policy.all_ssh().filter_map(|rule| {
            let detail = staleness(&rule.pairs)?;
            Some(note(
                ResourceKind::SshRule,
                rule.name.to_string(),
                &rule.name,
                OLD_ADDRESS,
                detail,
            ))
        });
        let tests = policy.tests.iter().zip(1_u32..).filter_map(|(test, number)| {
            let detail = staleness(&test.pairs)?;
            Some(note(ResourceKind::Test, String::new(), &number.to_string(), OLD_ADDRESS, detail))
        });
        rules.chain(ssh).chain(tests).collect()
    }

    /// A record of another CVLAN may have such an address too.
    fn names(&self) -> impl Iterator<Item = ChangeNote> {
        self.tenant.names.iter().filter_map(|entry| {
            let named = entry.data.addresses().iter().chain(entry.data.servers());
            let detail = self.staleness_of_all(named.copied().map(IpNet::from))?;
            let name = entry.name.absolute(&self.tenant.cvlans.get(&entry.cvlan)?.record);
            Some(note(entry.kind().into(), entry.id.text(), &name, OLD_ADDRESS, detail))
        })
    }

    fn tokens(&self, now_ms: u64) -> impl Iterator<Item = ChangeNote> {
        let tokens = self.tenant.tokens.values().filter(|it| it.cvlan == self.cvlan.record.id);
        tokens.filter(move |it| self.tenant.is_token_active(it, now_ms)).filter_map(|token| {
            let address = token.address().filter(|it| !self.new.has_address(*it))?;
            let detail = format!(
                "this token's address {address} is outside the new range; create another \
                     token"
            );
            Some(note(ResourceKind::Token, token.id.text(), &token.id.text(), OLD_ADDRESS, detail))
        })
    }

    /// Sites, and subnets without source NAT, have their own route to the CVLAN.
    fn remote_networks(&self) -> Vec<ChangeNote> {
        let routes = self.tenant.routes.values().filter(|it| it.cvlan == self.cvlan.record.id);
        let routes = routes.filter(|it| it.is_network() && (!it.masquerade || it.inbound));
        let notes = routes.filter_map(|route| {
            let is_of_family =
                |range: &IpNet| range.addr().is_ipv4() == route.prefix.addr().is_ipv4();
            let range = self.new.networks().find(is_of_family);
            let range = range.filter(|new| self.old.networks().all(|old| old != *new))?;
            Some(match self.tenant.sites.values().find(|site| site.route == route.id) {
                Some(site) => {
                    let detail = format!(
                        "on this site's IPsec router, set the remote network to {range}, or the \
                         site cannot reach the new addresses"
                    );
                    note(ResourceKind::Site, site.id.text(), &site.name, OLD_ADDRESS, detail)
                }
                None => {
                    let detail = format!(
                        "hosts in this subnet need a return route to {range}, or they cannot \
                         reply to the new addresses"
                    );
                    note(
                        ResourceKind::Route,
                        route.id.text(),
                        &route.prefix.to_string(),
                        OLD_ADDRESS,
                        detail,
                    )
                }
            })
        });
        notes.collect()
    }

    fn device_files(&self, state: &State) -> Vec<ChangeNote> {
        let devices = self.tenant.nodes_in(self.cvlan).filter(|node| node.is_device());
        if self.new.contains(self.old) {
            let count = devices.count();
            let detail = format!(
                "existing WireGuard files keep working, but {} will need a new file to reach \
                 the added addresses",
                plural(count, "device")
            );
            return Vec::from_iter((count > 0).then(|| self.about_cvlan(FILE_OUTDATED, detail)));
        }

        let moved = BTreeSet::from_iter(self.moved.values().map(|node| node.id));
        let is_stale = |text: &String| {
            text.parse().is_ok_and(|it| self.old.has_address(it) && !self.new.has_address(it))
        };
        let mut notes = Vec::from_iter(devices.filter_map(|device| {
            let detail = match device.details.config() {
                // After a revert, a file from before may be right again.
                Some(issued) => {
                    let is_own = |it: IpNet| addresses(device).any(|own| own == it.addr());
                    let has_own = issued.config.addresses.iter().all(|it| it.parse().is_ok_and(is_own));
                    let remedy = advice(&device.name, owner_can_replace(state, device, LEVEL_10));
                    let is_wrong = !has_own || issued.config.dns.iter().any(is_stale);
                    is_wrong.then(|| format!("its WireGuard file has an old address; {remedy}"))
                }
                None => moved.contains(&device.id).then(|| {
                    format!("its WireGuard file has an old address; `cvlanctl node config {}` prints the new settings", device.name)
                }),
            };
            Some(note(ResourceKind::Node, device.id.text(), &device.name, FILE_OUTDATED, detail?))
        }));
        notes.sort_by(|a, b| a.name.cmp(&b.name));
        notes
    }

    fn outdated_vrouters(&self, state: &State) -> Vec<ChangeNote> {
        let is_moved = self.new.ipv4.contains(&self.old.ipv4)
            && self.new.ipv4.broadcast() != self.old.ipv4.broadcast();
        let gateway = self.tenant.gateways.get(&self.cvlan.record.id).filter(|_| is_moved);
        let vrouters = gateway
            .iter()
            .flat_map(|it| it.vrouters.iter())
            .filter_map(|id| state.vrouters.get(id));
        let notes = vrouters.filter_map(|vrouter| {
            let version = &vrouter.joined.as_ref()?.version;
            SINGLE_DNS_VERSIONS.iter().any(|it| version.starts_with(it)).then(|| {
                let detail = format!(
                    "vrouter {} runs {version}, so after this change its devices cannot resolve DNS \
                     names until they get new WireGuard files; to avoid that, upgrade the vrouter first",
                    vrouter.name
                );
                self.about_cvlan(VROUTER_OUTDATED, detail)
            })
        });
        notes.collect()
    }

    fn local_overlaps(&self) -> impl Iterator<Item = ChangeNote> {
        let notes = self.tenant.nodes_in(self.cvlan).filter_map(|node| {
            let endpoints = node.endpoints.iter().filter_map(|it| it.parse::<SocketAddr>().ok());
            let mut addresses = endpoints.map(|endpoint| endpoint.ip());
            let address =
                addresses.find(|it| self.new.has_address(*it) && !self.old.has_address(*it))?;
            let detail = format!(
                "the new range overlaps this node's local network (local address {address}), so \
                 the node may not reach some local hosts or peers; choose another range"
            );
            Some(note(ResourceKind::Node, node.id.text(), &node.name, LOCAL_OVERLAP, detail))
        });
        notes.take(OVERLAPS_MAX)
    }
}
