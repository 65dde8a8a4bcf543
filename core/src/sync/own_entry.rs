//! Keeps an agent's own entry current: whole, or as a delta for agents with the feature [`SELF_DELTA`].
//!
//! A session keeps only the checksum of what its agent has, from the hello or from the last entry that it sent. For a delta it
//! derives the agent's lists again from the earlier rules and routes. It replaces each list that does not match its checksum.
//!
//! An older agent's hello identifies only the fields that a checkpoint does not. Older controllers never send them, and the
//! change index misses the routes of disabled nodes.

use super::capabilities::Capabilities;
use super::dns_only::dns_only_devices;
use super::network_map::{NodeView, PREFIXES};
use super::routes::{RouteInputs, to_list};
use super::shared_cvlan::{Prefixes, SharedCvlan};
use super::ssh::{SshSync, ssh_access};
use super::tracker::MapUpdate;
use super::{PART_BYTES, SharedPeers};
use crate::event::timestamp;
use crate::id::Checkpoint;
use crate::policy::compiled::{AccessLists, List, NodeRules};
use crate::policy::visibility::{PeerVisibility, Viewer};
use cvlan_base::sync::agent_feature::SELF_DELTA;
use cvlan_base::sync::prefixes_checksum;
use cvlan_base::sync::self_delta::{
    Digest, SelfChecksum, SelfLists, diff_lists, digest, list_checksum,
};
use cvlan_proto::{Message, v1};
use ipnet::IpNet;
use std::sync::Arc;

/// What to send.
pub(super) enum OwnUpdate {
    Whole(v1::Self_),
    Delta(v1::SelfDelta),
}

/// What a session knows of its agent's entry.
#[derive(Clone, Copy, Default, PartialEq)]
enum Known {
    #[default]
    Nothing,
    /// See [`prefixes_checksum`].
    Prefixes(u32),
    Entry(SelfChecksum),
}

/// Where a session finds the rules and routes at its agent's checkpoint.
pub(super) struct Earlier<'a> {
    pub(super) checkpoint: Checkpoint,
    /// `None` on a new stream.
    pub(super) visibility: Option<Arc<PeerVisibility>>,
    pub(super) viewer: Viewer,
    pub(super) shared: &'a SharedPeers,
}

#[derive(Default)]
pub(super) struct OwnSync {
    capabilities: Capabilities,
    takes_deltas: bool,
    known: Known,
    /// The CVLAN's prefixes at the last comparison.
    prefixes: Option<Arc<Prefixes>>,
    routes: RouteInputs,
    /// A gateway's DNS-only devices at the last comparison.
    dns_only: Option<Digest>,
    /// The tenant's zone at the last update.
    public_zone: Option<Arc<str>>,
    ssh: SshSync,
}

/// An entry that borrows its lists.
struct Entry<'a> {
    head: v1::Self_,
    access: AccessLists<'a>,
    prefixes: List<'a, String>,
}

impl Entry<'_> {
    fn checksum(&self) -> SelfChecksum {
        let AccessLists { rules, subnet_rules, subnet_prefixes } = &self.access;
        let lists = [
            &rules.digests,
            &subnet_rules.digests,
            &subnet_prefixes.digests,
            &self.prefixes.digests,
        ];
        let lists = lists.map(|digests| list_checksum(digests.iter().copied()));
        SelfChecksum { head: digest(&self.head), lists }
    }

    fn into_whole(self) -> v1::Self_ {
        let lists = SelfLists {
            rules: self.access.rules.to_vec(),
            subnet_rules: self.access.subnet_rules.to_vec(),
            subnet_prefixes: self.access.subnet_prefixes.to_vec(),
            prefixes: self.prefixes.to_vec(),
        };
        lists.joined_with(self.head)
    }

    /// `known` has the checksums of the agent's lists, which may be the earlier ones given.
    fn delta(
        &self,
        known: [u64; 4],
        access: &AccessLists<'_>,
        prefixes: &[Digest],
    ) -> v1::SelfDelta {
        let mut delta = v1::SelfDelta { base: list_checksum(known), ..v1::SelfDelta::default() };
        let mut added = SelfLists::default();
        let AccessLists { rules, subnet_rules, subnet_prefixes } = &self.access;
        (delta.rules, added.rules) = diff(known[0], &access.rules.digests, rules);
        (delta.subnet_rules, added.subnet_rules) =
            diff(known[1], &access.subnet_rules.digests, subnet_rules);
        (delta.subnet_prefixes, added.subnet_prefixes) =
            diff(known[2], &access.subnet_prefixes.digests, subnet_prefixes);
        (delta.prefixes, added.prefixes) = diff(known[3], prefixes, &self.prefixes);
        v1::SelfDelta { self_: Some(added.joined_with(self.head.clone())), ..delta }
    }
}

/// Returns the edits of the list with the checksum `known`, and the items that they add.
fn diff<T: Message + Clone>(
    known: u64,
    earlier: &[Digest],
    current: &List<'_, T>,
) -> (Vec<v1::ListEdit>, Vec<T>) {
    let mut candidates = [&*current.digests, earlier].into_iter();
    let before = candidates.find(|it| list_checksum(it.iter().copied()) == known);
    let (edits, added) = diff_lists(before.unwrap_or_default(), &current.digests);
    (edits, current.copy(added))
}

impl OwnSync {
    pub(super) fn new(hello: &v1::Hello) -> Self {
        let capabilities = Capabilities::of_features(&hello.features);
        let entry = hello.features.iter().find_map(|it| SelfChecksum::of_feature(it));
        let prefixes = hello.features.iter().find_map(|feature| {
            u32::from_str_radix(feature.strip_prefix(PREFIXES)?.strip_prefix('=')?, 16).ok()
        });
        let known = match entry {
            Some(checksum) => Known::Entry(checksum),
            None if capabilities.prefixes => Known::Prefixes(prefixes.unwrap_or_default()),
            None => Known::Nothing,
        };
        let takes_deltas = hello.features.iter().any(|feature| feature == SELF_DELTA);
        Self { capabilities, takes_deltas, known, ..Self::default() }
    }

    /// Returns what the agent needs beside this update of its peers.
    pub(super) fn update(
        &mut self,
        current: &NodeView,
        update: Option<&MapUpdate>,
        cvlan: &SharedCvlan,
        earlier: Earlier<'_>,
    ) -> Option<OwnUpdate> {
        let (is_full, is_changed, has_device_changes) = match update {
            None => (false, false, false),
            Some(MapUpdate::Full | MapUpdate::CutOff) => (true, true, false),
            Some(MapUpdate::Delta { changes, .. }) => {
                // A delta lists each changed inactive node as removed, and each activated device as an upsert.
                let has_devices = !changes.removed.is_empty()
                    || changes.upserts.iter().any(|node| node.enrolment.is_none());
                (false, changes.self_entry.is_some(), current.is_gateway() && has_devices)
            }
        };
        let has_other_ssh = self.capabilities.ssh && self.ssh.is_stale(current);
        // Without the entry's checksum, every poll would return at once.
        let can_compare = update.is_some() || matches!(self.known, Known::Entry(_));
        let is_changed = is_changed || has_other_ssh && can_compare;
        let has_other_devices =
            has_device_changes && self.dns_only != dns_only_devices(current).as_ref().map(digest);
        let zone = current.tenant.zone.as_ref().filter(|_| self.capabilities.public_zone);
        let zone = zone.map(|zone| zone.name.clone());
        let has_other_zone = self.public_zone != zone;
        self.public_zone = zone;
        let may_differ = self.routes.update(current, None) || has_other_devices || has_other_zone;
        if !(is_changed || may_differ && self.capabilities.prefixes) {
            return None;
        }

        let has_prefixes = self.capabilities.prefixes && !current.is_cut_off();
        let prefixes = if has_prefixes { cvlan.prefixes(current) } else { Arc::default() };
        let earlier_prefixes = self.prefixes.replace(prefixes.clone());
        let head = self.head(current);
        self.dns_only = head.dns_only.as_ref().map(digest);
        self.ssh.record(&head);
        if let Known::Prefixes(known) = self.known
            && !is_changed
            && known == prefixes_checksum(&prefixes.added_to(head.clone()))
        {
            return None;
        }

        let visibility = current.cached_visibility();
        let rules = self.node_rules(current, visibility.as_deref());
        let entry = Entry {
            head: v1::Self_ { access: rules.as_ref().map(NodeRules::head).or(head.access), ..head },
            access: rules.as_ref().map(NodeRules::lists).unwrap_or_default(),
            prefixes: List::of(&prefixes.texts, &prefixes.digests),
        };
        let checksum = entry.checksum();
        match std::mem::replace(&mut self.known, Known::Entry(checksum)) {
            Known::Entry(known) if !is_full && known == checksum => return None,
            Known::Entry(known) if !is_full && self.takes_deltas => {
                let delta = self.delta(current, &entry, known, earlier, earlier_prefixes);
                // Only a whole entry can be sent in parts.
                if delta.encoded_len() <= PART_BYTES {
                    return Some(OwnUpdate::Delta(delta));
                }
            }
            _ => {}
        }
        Some(OwnUpdate::Whole(entry.into_whole()))
    }

    fn delta(
        &self,
        current: &NodeView,
        entry: &Entry<'_>,
        known: SelfChecksum,
        earlier: Earlier<'_>,
        prefixes: Option<Arc<Prefixes>>,
    ) -> v1::SelfDelta {
        let Earlier { checkpoint, visibility, viewer, shared } = earlier;
        let visibility = visibility.or_else(|| shared.past_visibility(current, checkpoint, viewer));
        let rules = self.node_rules(current, visibility.as_deref());
        let prefixes = prefixes.or_else(|| {
            let version = shared.history.at(current.node.tenant, checkpoint.seq)?;
            Some(Arc::new(Prefixes::of(&version, current.node.cvlan)))
        });
        let access = rules.as_ref().map(NodeRules::lists).unwrap_or_default();
        entry.delta(known.lists, &access, &prefixes.unwrap_or_default().digests)
    }

    fn node_rules<'a>(
        &self,
        current: &'a NodeView,
        visibility: Option<&'a PeerVisibility>,
    ) -> Option<NodeRules<'a>> {
        let Capabilities { policy, subnets, .. } = self.capabilities;
        let visibility = visibility.filter(|_| policy && !current.is_cut_off())?;
        Some(NodeRules::of(&visibility.compiled, &current.tenant, &current.node, subnets))
    }

    /// The entry without its prefixes, and with access rules that allow nothing.
    fn head(&self, current: &NodeView) -> v1::Self_ {
        let supports = self.capabilities;
        let key_expires_ms = current.node.details.authorization().key_expires_ms;
        let former_ranges = current.cvlan.record.grown_from().map(IpNet::V4);
        let former_ranges = Vec::from_iter(former_ranges.filter(|_| supports.former_ranges));
        let head = v1::Self_ {
            former_ranges: to_list(&former_ranges),
            flow_logs: current.cvlan.record.flow_logs.to_proto().filter(|_| supports.flows),
            ssh: supports.ssh.then(|| ssh_access(current)).flatten(),
            networks_inbound: supports.inbound.then(|| current.networks_inbound()).flatten(),
            access: current.rules().filter(|_| supports.policy).map(|_| v1::AccessRules::default()),
            key_expires_at: key_expires_ms.filter(|_| supports.login).map(timestamp),
            ..current.self_entry(supports.gateways)
        };
        if current.is_cut_off() || !supports.prefixes {
            return head;
        }

        let routes = current.tenant.routes_via(current.node.id);
        let standby = routes.filter(|(route, is_active)| {
            !is_active && route.is_network() && !route.is_translated()
        });
        let standby: Vec<IpNet> = standby.map(|(route, _)| route.prefix).collect();
        let translations = supports.translation.then(|| current.tenant.translations(&current.node));
        v1::Self_ {
            translations: translations.flatten(),
            dns_only: supports.dns_only.then(|| dns_only_devices(current)).flatten(),
            networks_standby: to_list(&standby),
            public_zone: self.public_zone.as_deref().map(str::to_owned),
            ..head
        }
    }
}
