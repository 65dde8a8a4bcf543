//! Keeps the list of UDP relays for which this controller issues tickets.
//!
//! A controller chooses the key of its own relay at each start, so a restart locks a removed cluster
//! member out. The keys of stand-alone relays are sealed in the log. Cluster members ask each other for
//! both kinds: a ticket allows no more than the mesh of TCP relays does.

use crate::security::relay_key::open_relay_key;
use crate::service::App;
use crate::service::agents::relay_view::UdpRelayEntry;
use cvlan_core::id::MemberId;
use cvlan_core::net::udp_relay::{ENDPOINTS_MAX, RELAYS_MAX, RelayKey};
use cvlan_core::rules::LEVEL_12;
use cvlan_core::state::State;
use cvlan_proto::v1::voter_question::Kind;
use cvlan_relay::{Relay, RelayMessage};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between requests for the keys of the other cluster members.
const FETCH_INTERVAL: Duration = Duration::from_secs(10);
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3_600);

/// By the id of the cluster member or the stand-alone relay. Both are sequence numbers of events.
type Keys = BTreeMap<u64, RelayKey>;

/// The reply to another cluster member's request: the keys that this one has at first hand.
pub fn keys_body(app: &App) -> Vec<u8> {
    let keys = local_keys(app, &app.log.head().state);
    let texts: BTreeMap<_, _> = keys.iter().map(|(id, key)| (id, key.to_string())).collect();
    serde_json::to_vec(&texts).unwrap_or_default()
}

fn local_keys(app: &App, state: &State) -> Keys {
    let open = |relay: &_| Some(RelayKey(open_relay_key(&app.security.cluster_keys, relay)?));
    let standalone = state.relays.values().filter_map(|relay| Some((relay.id, open(relay)?)));
    standalone.chain(app.relay.own_udp_key().map(|key| (app.member.0, key))).collect()
}

async fn fetch_keys(app: &App, member: MemberId) -> Option<Keys> {
    let request = app.peers.voters.poll_member(member, Kind::RelayKeys(true));
    let reply = timeout(FETCH_TIMEOUT, request).await.ok()??;
    let texts: BTreeMap<u64, String> = serde_json::from_slice(&reply.body).ok()?;
    let is_own =
        |id: &u64| *id == member.0 || !app.log.head().state.members.contains_key(&MemberId(*id));
    let texts = texts.into_iter().filter(|(id, _)| is_own(id));
    texts.map(|(id, text)| Some((id, text.parse().ok()?))).collect()
}

/// Stand-alone relays come first, so that all controllers cut a long list at the same place.
fn entries(state: &State, keys: &Keys) -> Vec<UdpRelayEntry> {
    let standalone = state.relays.values().map(|relay| UdpRelayEntry {
        id: relay.id,
        name: relay.name.clone(),
        is_standalone: true,
        endpoints: relay.endpoints.clone(),
        key: keys.get(&relay.id).cloned(),
    });
    let controllers = state.members.values().filter_map(|member| {
        let hosts = member.node_urls.iter().filter_map(|url| url.strip_prefix("https://"));
        Some(UdpRelayEntry {
            id: member.id.0,
            name: member.node_urls.first()?.clone(),
            is_standalone: false,
            endpoints: hosts.take(ENDPOINTS_MAX).map(str::to_owned).collect(),
            key: keys.get(&member.id.0).cloned(),
        })
    });
    standalone.chain(controllers).take(RELAYS_MAX).collect()
}

/// Sends all clients new tickets when the list changes, and every hour.
pub async fn maintain(app: &App, relay: &Relay) -> Infallible {
    let mut fetched = Keys::new();
    let mut known_ids = BTreeSet::new();
    let mut next_fetch = Instant::now();
    let mut next_renewal = Instant::now() + RENEWAL_INTERVAL;
    loop {
        let head = app.log.head();
        let members = head.state.members.values().filter(|member| member.has_joined());
        let members: Vec<MemberId> = members.map(|member| member.id).collect();
        let standalone = head.state.relays.values().map(|relay| relay.id);
        let ids: BTreeSet<u64> = standalone.chain(members.iter().map(|id| id.0)).collect();
        fetched.retain(|id, _| ids.contains(id));

        let keys = fetched.clone().into_iter().chain(local_keys(app, &head.state)).collect();
        let has_changed = app.relay.set_udp_relays(entries(&head.state, &keys));
        if has_changed || next_renewal <= Instant::now() {
            next_renewal = Instant::now() + RENEWAL_INTERVAL;
            relay.notify_clients(RelayMessage::UdpRelays);
        }

        let is_due = ids != known_ids || next_fetch <= Instant::now();
        let may_ask = head.feature_level >= LEVEL_12;
        drop(head);
        if !(is_due && may_ask) {
            sleep(CHECK_INTERVAL).await;
            continue;
        }
        let others = members.into_iter().filter(|member| *member != app.member);
        let replies = join_all(others.map(|member| fetch_keys(app, member))).await;
        fetched.extend(replies.into_iter().flatten().flatten());
        known_ids = ids;
        next_fetch = Instant::now() + FETCH_INTERVAL;
    }
}
