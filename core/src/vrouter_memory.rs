//! The leader's in-memory view of vrouters, which is not in the log. It holds each vrouter's last
//! heartbeat, the gateways that it cannot host, and the endpoints of the gateways' peers.
//!
//! ```text
//!  active vrouter ─ a sign of life, with peers that moved ─► VRouterMemory ─► standby vrouter, in the answer to its own
//!                                                                  └─► due: gateways that should move
//! ```
//! Each cluster member has its own uniquely named instance. A vrouter that sees a different name
//! resends everything to the new leader. Times are milliseconds of the member's monotonic clock.

use crate::gateway::{Due, Heard, OFFLINE_MS, SILENCE_MS, StandbyNews, due, played, standby_news};
use crate::id::{CvlanId, VRouterId};
use crate::state::{State, WgKey};
use crate::steady::Steady;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_proto::v1::{PeerEndpoint, VRouterAliveRequest, VRouterAliveResponse};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

/// Maximum number of endpoints in a request or response.
const ENDPOINTS_MAX: usize = 1_000;
/// Maximum number of stored endpoints; the oldest are evicted first.
const MEMORY_MAX: usize = 200_000;
/// Maximum number of addresses per vrouter.
const ADDRESSES_MAX: usize = 8;
/// How often the gateways of healthy vrouters are checked.
const LOOK_EVERY_MS: u64 = 1_000;
/// A cluster member that has not checked for this long was paused, and may have missed heartbeats.
const PAUSE_MS: u64 = 1_000;

pub struct VRouterMemory {
    name: String,
    signs: BTreeMap<VRouterId, Signs>,
    /// Since when this cluster member has been the leader without a pause, and the time of its last
    /// check.
    listens: Option<(u64, u64)>,
    /// When all gateways were last checked.
    looked: Option<u64>,
    /// Each peer's endpoint, and the sequence number of that update.
    endpoints: BTreeMap<(CvlanId, WgKey), (SocketAddr, u64)>,
    /// The peers by sequence number.
    news: BTreeMap<u64, (CvlanId, WgKey)>,
    last: u64,
}

/// The heartbeat state of one vrouter.
struct Signs {
    at_ms: u64,
    addresses: Vec<IpAddr>,
    /// How many times it has returned after being silent.
    returns: u64,
    /// Flap damping since its last silence or restart.
    steady: Steady,
    /// Gateways that it recently failed to host, and whether each is still failing.
    failing: BTreeMap<CvlanId, (Steady, bool)>,
}

impl Signs {
    fn new(now_ms: u64) -> Self {
        let (addresses, returns, failing) = Default::default();
        Self { at_ms: now_ms, addresses, returns, steady: Steady::new(now_ms), failing }
    }

    /// Returns true if a gateway has newly started to fail.
    fn failing_set(&mut self, failing: &BTreeSet<CvlanId>, now_ms: u64) -> bool {
        let mut is_news = false;
        for cvlan in failing {
            let (steady, fails) =
                self.failing.entry(*cvlan).or_insert_with(|| (Steady::new(now_ms), false));
            if std::mem::replace(fails, true) {
                steady.lasts(now_ms);
            } else {
                steady.broken(now_ms);
                is_news = true;
            }
        }
        self.failing.retain(|cvlan, (steady, fails)| {
            *fails = failing.contains(cvlan);
            *fails || !steady.is_old(now_ms)
        });
        is_news
    }
}

/// The view at one point in time.
struct Now<'a>(&'a VRouterMemory, u64);

impl Heard for Now<'_> {
    fn silence_ms(&self, vrouter: VRouterId) -> Option<u64> {
        self.0.signs.get(&vrouter).map(|signs| self.1.saturating_sub(signs.at_ms))
    }

    fn fails(&self, vrouter: VRouterId, cvlan: CvlanId) -> bool {
        let failing = self.0.signs.get(&vrouter).and_then(|signs| signs.failing.get(&cvlan));
        failing.is_some_and(|(_, fails)| *fails)
    }

    fn is_steady(&self, vrouter: VRouterId, cvlan: CvlanId) -> bool {
        self.0.signs.get(&vrouter).is_some_and(|signs| {
            let gateway = signs.failing.get(&cvlan);
            signs.steady.is_steady(self.1) && gateway.is_none_or(|(it, _)| it.is_steady(self.1))
        })
    }
}

impl VRouterMemory {
    /// Creates an empty view. `name` must be unique.
    pub fn new(name: String) -> Self {
        let (signs, listens, looked, endpoints, news, last) = Default::default();
        Self { name, signs, listens, looked, endpoints, news, last }
    }

    /// Handles a vrouter's heartbeat and returns the response.
    pub fn hear(
        &mut self,
        state: &State,
        from: VRouterId,
        said: &VRouterAliveRequest,
        now_ms: u64,
    ) -> VRouterAliveResponse {
        let is_active: BTreeMap<CvlanId, bool> = played(state, from)
            .map(|(_, gateway)| (gateway.cvlan, gateway.active() == Some(from)))
            .collect();
        let addresses = said.addresses.iter().take(ADDRESSES_MAX).filter_map(|ip| ip.parse().ok());
        let failing = said.failing.iter().filter_map(|id| id.parse().ok());
        let failing = failing.filter(|cvlan| is_active.contains_key(cvlan)).collect();
        let signs = self.signs.entry(from).or_insert_with(|| Signs::new(now_ms));
        let was_silent = now_ms.saturating_sub(signs.at_ms) >= SILENCE_MS;
        signs.returns += u64::from(was_silent);
        // A vrouter that has just started has no leader's name yet.
        if was_silent || said.memory.is_empty() {
            signs.steady.broken(now_ms);
        }
        (signs.at_ms, signs.addresses) = (now_ms, addresses.collect());
        if signs.failing_set(&failing, now_ms) {
            self.looked = None;
        }
        self.signs.retain(|id, _| state.vrouters.contains_key(id));
        for told in said.endpoints.iter().take(ENDPOINTS_MAX) {
            if let Some((peer, at)) = peer_read(told)
                && is_active.get(&peer.0) == Some(&true)
            {
                self.learn(peer, at);
            }
        }
        let after = if said.memory == self.name { said.after } else { 0 };
        let stands_by = |peer: &(CvlanId, WgKey)| is_active.get(&peer.0) == Some(&false);
        let (mut endpoints, mut at) = (Vec::new(), after);
        for (n, peer) in self.news.range(after.saturating_add(1)..) {
            if endpoints.len() == ENDPOINTS_MAX {
                break;
            }
            at = *n;
            if let Some((endpoint, _)) = self.endpoints.get(peer).filter(|_| stands_by(peer)) {
                endpoints.push(PeerEndpoint {
                    cvlan_id: peer.0.text(),
                    wg_public_key: BASE64.encode(peer.1),
                    endpoint: endpoint.to_string(),
                });
            }
        }
        let changes = played(state, from).map(|(_, gateway)| gateway.revision.0);
        let gateways = changes.fold(0, |sum: u64, revision| sum.wrapping_add(revision));
        let others = played(state, from)
            .filter_map(|(_, gateway)| gateway.standby().filter(|standby| *standby != from));
        let others: BTreeSet<VRouterId> = others.collect();
        let returns = others.iter().filter_map(|id| Some(self.signs.get(id)?.returns)).sum();
        VRouterAliveResponse { memory: self.name.clone(), at, endpoints, gateways, returns }
    }

    /// Returns the gateways that should move now, with the addresses of their next vrouter. Must be
    /// called continuously, even when this cluster member is not the leader.
    pub fn due(&mut self, state: &State, leads: bool, now_ms: u64) -> Vec<(Due, Vec<IpAddr>)> {
        let since = match self.listens.filter(|_| leads) {
            Some((since, looked)) if now_ms.saturating_sub(looked) < PAUSE_MS => since,
            Some(_) | None => now_ms,
        };
        self.listens = leads.then_some((since, now_ms));
        if !leads {
            return Vec::new();
        }
        let every = self.looked.is_none_or(|at| now_ms.saturating_sub(at) >= LOOK_EVERY_MS);
        if every {
            self.looked = Some(now_ms);
        }
        let found = due(state, now_ms.saturating_sub(since), &Now(self, now_ms), every);
        let addresses = |due: &Due| self.signs.get(&due.to).map(|signs| signs.addresses.clone());
        found.into_iter().map(|due| (due, addresses(&due).unwrap_or_default())).collect()
    }

    /// The standby changes to write to the log; empty unless this cluster member is the leader.
    pub fn standby_news(&self, state: &State, now_ms: u64) -> Vec<StandbyNews> {
        let listens = self.listens.map(|(since, _)| now_ms.saturating_sub(since));
        listens.map(|ms| standby_news(state, ms, &Now(self, now_ms))).unwrap_or_default()
    }

    /// Whether a vrouter is connected, and the milliseconds since it was last seen. `None` unless
    /// this cluster member has been the leader for long enough.
    pub fn seen(&self, vrouter: VRouterId, now_ms: u64) -> Option<(bool, Option<u64>)> {
        let (since, _) = self.listens?;
        let silence_ms = Now(self, now_ms).silence_ms(vrouter);
        let is_online = silence_ms.is_some_and(|ms| ms < OFFLINE_MS);
        let is_known = is_online || now_ms.saturating_sub(since) >= OFFLINE_MS;
        is_known.then_some((is_online, silence_ms))
    }

    fn learn(&mut self, peer: (CvlanId, WgKey), at: SocketAddr) {
        let before = self.endpoints.get(&peer).copied();
        if before.is_some_and(|(endpoint, _)| endpoint == at) {
            return;
        }
        if let Some((_, n)) = before {
            self.news.remove(&n);
        }
        self.last += 1;
        self.endpoints.insert(peer, (at, self.last));
        self.news.insert(self.last, peer);
        if self.news.len() > MEMORY_MAX
            && let Some((_, oldest)) = self.news.pop_first()
        {
            self.endpoints.remove(&oldest);
        }
    }
}

fn peer_read(told: &PeerEndpoint) -> Option<((CvlanId, WgKey), SocketAddr)> {
    let key = BASE64.decode(&told.wg_public_key).ok()?.try_into().ok()?;
    Some(((told.cvlan_id.parse().ok()?, key), told.endpoint.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::gateway::{GatewayCommand, MoveReason};
    use crate::testing::{World, cvlan, given, tenant, vrouter, vrouter_joined};
    use cvlan_proto::v1::GatewaySetRequest;

    fn memory() -> VRouterMemory {
        VRouterMemory::new("memory".to_owned())
    }

    #[test]
    fn a_vrouter_is_offline_once_the_leader_has_listened_for_it() {
        let (mut memory, state) = (memory(), State::default());
        let [heard, silent] = [1, 2].map(vrouter);
        memory.signs.insert(heard, Signs::new(0));
        assert_eq!(memory.seen(heard, 0), None, "another member leads");
        memory.due(&state, true, 0);
        assert_eq!(memory.seen(heard, 0), Some((true, Some(0))));
        assert_eq!(memory.seen(silent, 0), None, "it may be heard in a moment");
        for ms in (0..=OFFLINE_MS).step_by(500) {
            memory.due(&state, true, ms);
        }
        assert_eq!(memory.seen(heard, OFFLINE_MS), Some((false, Some(OFFLINE_MS))));
        assert_eq!(memory.seen(silent, OFFLINE_MS), Some((false, None)));
    }

    /// Vrouter edge1 is active for the gateway of CVLAN 1, and edge2 is the standby.
    fn world() -> World {
        let mut w = given();
        for n in 1..=2 {
            vrouter_joined(&mut w, n, &format!("edge{n}"));
        }
        let request = GatewaySetRequest { vrouters: vec!["edge1".into(), "edge2".into()] };
        let (tenant, cvlan) = (tenant(1), cvlan(1));
        w.ok(Command::Gateway(GatewayCommand::Set { tenant, cvlan, request }));
        w
    }

    #[test]
    fn a_gateway_moves_once_a_leader_that_listens_does_not_hear_its_vrouter() {
        let w = world();
        // Columns: until when each vrouter sends a heartbeat per second, the periods in which this
        // member is the leader, and when the gateway moves.
        let check = |until: [u64; 2], leads: [std::ops::Range<u64>; 2], wanted: Option<u64>| {
            let mut memory = memory();
            let moves = (0..20_000).step_by(100).find(|now| {
                let signs = (1..).zip(until).filter(|(_, until)| now % 1_000 == 0 && now <= until);
                for (n, _) in signs {
                    memory.hear(&w.state, vrouter(n), &VRouterAliveRequest::default(), *now);
                }
                let is_leader = leads.iter().any(|time| time.contains(now));
                let due = memory.due(&w.state, is_leader, *now);
                due.iter().any(|(due, _)| due.reason == MoveReason::Silent)
            });
            assert_eq!(moves, wanted, "{until:?} {leads:?}");
        };
        let (long, never) = (u64::MAX, 0..0);
        check([long, long], [0..long, never.clone()], None);
        check([3_000, long], [0..long, never.clone()], Some(3_000 + SILENCE_MS));
        check([3_000, 3_000], [0..long, never.clone()], None);
        check([3_000, long], [9_000..long, never.clone()], Some(9_000 + SILENCE_MS));
        check([3_000, long], [0..4_000, 9_000..long], Some(9_000 + SILENCE_MS));
        check([3_000, long], [never.clone(), never], None);
    }
}
