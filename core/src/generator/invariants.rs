//! Checks that hold for every state and every log, for property tests and the simulation.

use crate::Rules;
use crate::id::MemberId;
use crate::idempotency::KEY_LIFETIME_MS;
use crate::machine::StateMachine as _;
use crate::member::{MEMBERS_MAX, URLS_TOTAL_BYTES, URLS_TOTAL_MAX};
use crate::nouns;
use crate::state::State;
use cvlan_proto::v1::{Event, change_event, event::Body};
use std::collections::{BTreeMap, BTreeSet};

/// Checks the invariants of every reachable state: addresses, keys and names are unique, indexes
/// are consistent, ranges do not overlap, and members have distinct names and keys. The error
/// describes the first violation.
pub fn check_invariants(state: &State) -> Result<(), String> {
    let mut keys = BTreeSet::new();
    for (id, tenant) in &state.tenants {
        require(state.slugs.get(&tenant.record.slug) == Some(id), || {
            format!("slug of tenant {id}")
        })?;
        let (mut v4, mut v6) = (BTreeSet::new(), BTreeSet::new());
        for node in tenant.nodes.values() {
            let of = |what: &str| format!("{what} of node {} in tenant {id}: {node:?}", node.id);
            let cvlan = tenant.cvlans.get(&node.cvlan).ok_or_else(|| of("CVLAN"))?;
            require(v4.insert(node.ipv4) && cvlan.record.ipv4.contains(&node.ipv4), || {
                of("IPv4 address")
            })?;
            let is_valid = match (node.ipv6, cvlan.record.ipv6) {
                (None, None) => true,
                (Some(address), Some(net)) => v6.insert(address) && net.contains(&address),
                (Some(_), None) | (None, Some(_)) => false,
            };
            require(is_valid, || of("IPv6 address"))?;
            require(
                keys.insert(node.wg_key)
                    && state.node_by_key(&node.wg_key).map(|(_, n)| n.id) == Some(node.id),
                || of("WireGuard key"),
            )?;
            require(state.node_tenant(node.id) == Some(*id), || of("tenant"))?;
            require(tenant.node_named(cvlan, &node.name).map(|n| n.id) == Some(node.id), || {
                of("name")
            })?;
        }
        let named: usize = tenant.cvlans.values().map(|c| c.names.len()).sum();
        require(named == tenant.nodes.len(), || {
            format!("{named} names of {} nodes in tenant {id}", tenant.nodes.len())
        })?;
        for token in tenant.tokens.values() {
            require(token.uses <= token.max_uses, || {
                format!("{} uses of token {}", token.uses, token.id)
            })?;
        }
        nouns::check(state, tenant)?;
        let nets: Vec<_> = tenant.cvlans.values().map(|c| c.record.ipv4).collect();
        let is_disjoint = |(i, a): (usize, &ipnet::Ipv4Net)| {
            nets.iter().skip(i + 1).all(|b| !a.contains(b) && !b.contains(a))
        };
        require(nets.iter().enumerate().all(is_disjoint), || {
            format!("ranges of tenant {id}: {nets:?}")
        })?;
    }
    check_members(state)?;
    check_presence(state)?;
    state.used_keys.check()?;
    require(keys.len() == state.wg_keys.len(), || {
        format!("{} WireGuard keys, {} indexed", keys.len(), state.wg_keys.len())
    })?;
    require(state.node_tenants.len() == keys.len(), || {
        format!("{} nodes, {} indexed", keys.len(), state.node_tenants.len())
    })
}

/// Checks that each idempotency key has at most one effect within its lifetime. The error names the
/// first violation.
pub fn check_keys(events: &[Event]) -> Result<(), String> {
    let mut used: BTreeMap<(&str, &str), (u64, u64)> = BTreeMap::new();
    for event in events.iter().filter(|e| !e.idempotency_key.is_empty()) {
        let actor = event.actor.as_ref().map(|a| a.id.as_str()).unwrap_or_default();
        let time_ms = Rules::time_ms(event);
        if let Some((seq, first_used_ms)) =
            used.insert((actor, &event.idempotency_key), (event.seq, time_ms))
        {
            require(time_ms >= first_used_ms + KEY_LIFETIME_MS, || {
                format!(
                    "key {:?} was used by event {seq} and again by {}",
                    event.idempotency_key, event.seq
                )
            })?;
        }
    }
    Ok(())
}

/// Checks that each pending change is confirmed or rolled back at most once.
pub fn check_timers(events: &[Event]) -> Result<(), String> {
    let mut ended = BTreeSet::new();
    for event in events {
        let Some(Body::Change(change)) = &event.body else { continue };
        let id = match &change.kind {
            Some(change_event::Kind::Confirmed(e)) => e.change_id,
            Some(change_event::Kind::RolledBack(e)) => e.change_id,
            _ => continue,
        };
        require(ended.insert(id), || format!("event {} ends change {id} again", event.seq))?;
    }
    Ok(())
}

fn check_members(state: &State) -> Result<(), String> {
    let members = || state.members.values();
    let names: BTreeSet<_> = members().map(|m| &m.name).collect();
    require(names.len() == state.members.len() && names.len() <= MEMBERS_MAX, || {
        format!("names of members {names:?}")
    })?;
    let joined: Vec<_> =
        members().filter_map(|m| m.joined.as_ref()).map(|j| j.key_sha256).collect();
    require(BTreeSet::from_iter(&joined).len() == joined.len(), || {
        format!("keys of members {joined:?}")
    })?;
    let (is_bootstrapped, founder) =
        (!state.system.ca_certificate.is_empty(), state.members.get(&MemberId::FOUNDER));
    require(founder.is_some() == (is_bootstrapped && !state.system.founder_removed), || {
        format!("founder {founder:?}")
    })?;
    require(!is_bootstrapped || members().any(|m| m.has_joined()), || {
        "no member has joined".to_owned()
    })?;
    for urls in [state.node_urls(), state.api_urls()] {
        let bytes: usize = urls.iter().map(String::len).sum();
        require(urls.len() <= URLS_TOTAL_MAX && bytes <= URLS_TOTAL_BYTES, || {
            format!("{urls:?} are advertised")
        })?;
    }
    Ok(())
}

fn check_presence(state: &State) -> Result<(), String> {
    let mut online = BTreeSet::new();
    for (id, tenant) in &state.tenants {
        for (node, p) in &tenant.presence {
            require(tenant.nodes.contains_key(node), || {
                format!("presence of unknown node {node} in tenant {id}: {p:?}")
            })?;
            online.extend(p.online.then_some((p.member, *node)));
        }
    }
    let indexed: BTreeSet<_> = state.online.iter().copied().collect();
    require(online == indexed, || format!("online: {online:?}, indexed: {indexed:?}"))
}

fn require(condition: bool, what: impl FnOnce() -> String) -> Result<(), String> {
    if condition { Ok(()) } else { Err(what()) }
}
