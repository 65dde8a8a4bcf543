//! Simulated vrouters: each is active for some gateways, is on standby for others, and sends
//! heartbeats. They follow the rules and timing of nodes/vrouter, but carry no packets.
//!
//! ```text
//!  admitted ─► joins ─► lists its gateways ─► generates a key, or opens the sealed one ─► active or standby
//!                               ▲                                                             │
//!                               └─ the list has changed ◄── response ◄── heartbeat ───────────┘
//! ```
//! A vrouter sends all requests to one controller, and moves to the next if that one does not
//! respond.

use super::Cluster;
use super::machine::{CallOutcome, RunningMember};
use super::vrouter_folder::VrouterStore;
use crate::lock;
use crate::runtime::{NodeRt, now_us, sleep_us};
use crate::setup::{GatewayFaults, Script, Setup};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_core::gateway::{FAILOVER_TIMEOUT_MS, GatewayCommand, hosted_gateways};
use cvlan_core::generator::Rng;
use cvlan_core::id::{CvlanId, NodeId, VRouterId};
use cvlan_core::vrouter::VRouterCommand;
use cvlan_core::{Actor, Command, State};
use cvlan_proto::v1::{
    GatewaySealedKeyRequest, VRouterAboutRequest, VRouterAliveRequest, VRouterAliveResponse,
    VRouterGateway,
};
use cvlan_raft::Head;
use openraft::AsyncRuntime;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// Number of vrouters in a seed.
const VROUTERS: u64 = 3;

/// Interval between heartbeats, in µs.
const HEARTBEAT_INTERVAL_US: u64 = 1_000_000;

/// Retry delays after a controller has rejected a request, and after one has not responded, in µs.
const REJECTED_DELAY_US: u64 = 200_000;
const TIMEOUT_DELAY_US: u64 = 1_200_000;

/// Interval between polls of the gateway list, in µs.
const LIST_INTERVAL_US: u64 = 100_000;

/// A controller that takes longer is treated as down.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Lifetime of a join token. It is long because clocks jump by hours.
const TOKEN_LIFETIME_MS: u64 = 3 * 86_400_000;

/// Maximum number of recorded active vrouters.
const ASSIGNMENTS_MAX: usize = 1_000;

/// The vrouters of a seed.
pub(super) struct Vrouters {
    /// This seed has vrouters.
    pub(super) present: bool,
    pub(super) all: Vec<Arc<Vrouter>>,
    /// A separate random stream, so that seeds without vrouters are unaffected.
    pub(super) rng: Mutex<Rng>,
    /// All of them run with VPP.
    connects_sites: bool,
    /// The vrouter that was made active for a gateway, keyed by event and CVLAN.
    assignments: Mutex<BTreeMap<(u64, CvlanId), VRouterId>>,
    /// The vrouters have stopped.
    ended: AtomicBool,
}

pub(super) struct Vrouter {
    /// Its name in the log.
    pub(super) name: String,
    address: String,
    state: Mutex<VrouterState>,
}

struct VrouterState {
    store: VrouterStore,
    process: ProcessState,
    /// The machine whose member it sends requests to.
    controller: usize,
    /// It is paused or down until this time, in µs.
    sleeps_until_us: u64,
    /// It cannot host any gateway until this time, in µs.
    fails_until_us: u64,
    /// A bit mask of the machines that it cannot reach, and until when, in µs.
    partition: (u64, u64),
}

/// The in-memory state of a vrouter's process.
#[derive(Default)]
struct ProcessState {
    /// When the last acknowledged heartbeat was sent, in µs.
    acked_us: u64,
    response: VRouterAliveResponse,
    /// The event as of which the gateway list is current; 0 if there is no list yet.
    listed_seq: u64,
    /// A heartbeat response has indicated that the list has changed.
    is_list_stale: bool,
    /// Its gateways, and whether it is their active vrouter.
    gateways: BTreeMap<CvlanId, bool>,
}

/// A gateway as it is listed for a vrouter, and whether that vrouter is active.
type ListedGateway = (CvlanId, VRouterGateway, bool);

impl Vrouters {
    /// One seed in three has vrouters, and each seed with an injected bug that concerns them.
    pub(super) fn draw(mut rng: Rng, setup: &Setup) -> Self {
        let is_needed = setup.gateways != GatewayFaults::default()
            || setup.script == Some(Script::IsolatedLeader);
        let present = (rng.one_in(3) || is_needed) && !setup.plain;
        // An address that moves with the gateway, or one for each vrouter.
        let (connects_sites, is_shared) = (rng.one_in(2), rng.one_in(2));
        let vrouter = |n| {
            let address = format!("198.51.100.{}", if is_shared { 9 } else { n + 1 });
            Arc::new(Vrouter::new(format!("edge{n}"), address, &mut rng))
        };
        let count = if present { VROUTERS } else { 0 };
        let all = (0..count).map(vrouter).collect();
        let (assignments, ended) = Default::default();
        Self { present, all, rng: Mutex::new(rng), connects_sites, assignments, ended }
    }

    /// A random number below `n`.
    pub(super) fn draw_below(&self, n: u64) -> u64 {
        lock(&self.rng).below(n)
    }

    /// Stops all vrouters.
    pub(super) fn end(&self) {
        self.ended.store(true, Relaxed);
    }

    /// Records that the state after an event makes `vrouter` active for a gateway. Returns any
    /// other vrouter that the same state made active.
    fn other_active(&self, seq: u64, cvlan: CvlanId, vrouter: VRouterId) -> Option<VRouterId> {
        let mut assignments = lock(&self.assignments);
        let first = *assignments.entry((seq, cvlan)).or_insert(vrouter);
        if assignments.len() > ASSIGNMENTS_MAX {
            assignments.pop_first();
        }
        Some(first).filter(|first| *first != vrouter)
    }
}

impl VrouterState {
    fn is_awake(&self) -> bool {
        now_us() >= self.sleeps_until_us
    }

    fn fails(&self) -> bool {
        now_us() < self.fails_until_us
    }
}

impl Vrouter {
    fn new(name: String, address: String, rng: &mut Rng) -> Self {
        let state = VrouterState {
            store: VrouterStore::new(rng),
            process: ProcessState::default(),
            controller: 0,
            sleeps_until_us: 0,
            fails_until_us: 0,
            partition: (0, 0),
        };
        Self { name, address, state: Mutex::new(state) }
    }

    fn state(&self) -> MutexGuard<'_, VrouterState> {
        lock(&self.state)
    }

    pub(super) fn id(&self) -> VRouterId {
        self.state().store.id
    }

    /// Freezes its process for this long, without it noticing.
    pub(super) fn pause(&self, for_us: u64) {
        self.state().sleeps_until_us = now_us().saturating_add(for_us);
    }

    /// Kills its process, and starts another one later.
    pub(super) fn restart(&self, after_us: u64) {
        let mut state = self.state();
        state.sleeps_until_us = now_us().saturating_add(after_us);
        state.process = ProcessState { acked_us: state.sleeps_until_us, ..ProcessState::default() };
    }

    /// Another program holds its UDP ports for this long.
    pub(super) fn fail(&self, for_us: u64) {
        self.state().fails_until_us = now_us() + for_us;
    }

    /// Partitions it from these machines for this long.
    pub(super) fn cut_off(&self, machines: u64, for_us: u64) {
        self.state().partition = (machines, now_us() + for_us);
    }

    /// Partitions it from all machines except this one for this long.
    pub(super) fn cut_off_with(&self, machine: usize, for_us: u64) {
        self.cut_off(!(1 << machine), for_us);
        self.state().controller = machine;
    }

    /// Clears all its faults.
    pub(super) fn heal(&self) {
        let mut state = self.state();
        (state.sleeps_until_us, state.fails_until_us, state.partition) = (0, 0, (0, 0));
    }

    /// Returns true if its list makes it the active vrouter of this gateway.
    pub(super) fn is_active(&self, cvlan: CvlanId) -> bool {
        self.state().process.gateways.get(&cvlan) == Some(&true)
    }

    /// The gateways for which it initiates handshakes. A vrouter without contact to a controller
    /// only responds to peers, because another one may have taken over.
    pub(super) fn initiating_gateways(&self) -> Vec<CvlanId> {
        let state = self.state();
        let has_contact = now_us() < state.process.acked_us + FAILOVER_TIMEOUT_MS * 1000;
        if !has_contact || !state.is_awake() || state.fails() {
            return Vec::new();
        }
        state
            .process
            .gateways
            .iter()
            .filter(|(_, is_active)| **is_active)
            .map(|(cvlan, _)| *cvlan)
            .collect()
    }

    /// The next heartbeat; `None` while it is paused or down.
    fn heartbeat(&self) -> Option<(VRouterId, VRouterAliveRequest)> {
        let state = self.state();
        let ProcessState { response, gateways, .. } = &state.process;
        let failing = gateways.keys().filter(|_| state.fails()).map(|cvlan| cvlan.text());
        let request = VRouterAliveRequest {
            addresses: vec![self.address.clone()],
            memory: response.memory.clone(),
            after: response.at,
            endpoints: Vec::new(),
            failing: failing.collect(),
        };
        state.is_awake().then(|| (state.store.id, request))
    }

    /// Records the response to the heartbeat that was sent at `began_us`.
    fn record_response(&self, began_us: u64, response: VRouterAliveResponse) {
        let process = &mut self.state().process;
        process.is_list_stale |= response.gateways != process.response.gateways;
        (process.acked_us, process.response) = (began_us, response);
    }

    /// Returns true if its next list must reflect all acknowledged writes.
    fn needs_newest(&self) -> bool {
        let process = &self.state().process;
        process.listed_seq == 0 || process.is_list_stale
    }

    /// Applies its gateway list as of an event. Returns the number of new private keys that came
    /// with it.
    fn apply_list(
        &self,
        (seq, is_newest): (u64, bool),
        list: &[ListedGateway],
        role_kept: bool,
    ) -> Result<u64, &'static str> {
        let VrouterState { store, process, .. } = &mut *self.state();
        let before = std::mem::take(&mut process.gateways);
        process.listed_seq = seq;
        process.is_list_stale &= !is_newest;
        let mut opened = 0;
        for (cvlan, listed, is_active) in list {
            let is_kept = role_kept && before.get(cvlan) == Some(&true);
            process.gateways.insert(*cvlan, *is_active || is_kept);
            opened += u64::from(store.unseal_key(*cvlan, listed)?);
        }
        Ok(opened)
    }
}

impl Cluster {
    /// Returns true if this seed has vrouters and they are still running.
    pub(super) fn has_vrouters(&self) -> bool {
        self.vrouters.present && !self.vrouters.ended.load(Relaxed) && !self.is_over()
    }

    /// Starts the tasks of a vrouter.
    pub(super) fn start_vrouter(self: &Arc<Self>, vrouter: &Arc<Vrouter>) {
        let _heartbeats = NodeRt::spawn(self.clone().run_heartbeats(vrouter.clone()));
        let _lists = NodeRt::spawn(self.clone().run_list_polling(vrouter.clone()));
        let _joins = NodeRt::spawn(self.clone().run_vrouter_commands(vrouter.clone()));
    }

    /// The member that a vrouter uses, or else the delay in µs until it tries the next one.
    fn controller_of(&self, vrouter: &Vrouter) -> Result<RunningMember, u64> {
        let (at, (machines, until_us)) = {
            let state = vrouter.state();
            (state.controller, state.partition)
        };
        let is_cut = now_us() < until_us && machines >> at & 1 == 1;
        let up = self.machines.get(at).and_then(|machine| machine.up());
        // A member that is not a voter cannot authenticate a vrouter.
        let up = up.filter(|up| up.member.votes()).ok_or(REJECTED_DELAY_US)?;
        if is_cut || up.process.is_paused() { Err(TIMEOUT_DELAY_US) } else { Ok(up) }
    }

    fn switch_controller(&self, vrouter: &Vrouter) {
        let mut state = vrouter.state();
        state.controller = (state.controller + 1) % self.machines.len().max(1);
    }

    /// The newest state, read linearizably through the vrouter's member.
    async fn newest(&self, up: &RunningMember) -> Option<Arc<Head<State>>> {
        let read =
            up.call(REQUEST_TIMEOUT, |member| async move { member.confirmed_head().await.ok() });
        // A call's timeout stops while the member's process is paused, but a vrouter's does not.
        match NodeRt::timeout(REQUEST_TIMEOUT, read).await {
            Ok(CallOutcome::Done(head)) => head,
            Ok(CallOutcome::Exited | CallOutcome::TimedOut) | Err(_) => None,
        }
    }

    async fn run_heartbeats(self: Arc<Self>, vrouter: Arc<Vrouter>) {
        while self.has_vrouters() {
            let began_us = now_us();
            sleep_us(500 + self.vrouters.draw_below(3_000)).await;
            let Some((id, request)) = vrouter.heartbeat() else {
                sleep_us(LIST_INTERVAL_US).await;
                continue;
            };
            let controller = self.controller_of(&vrouter);
            let result = controller
                .and_then(|up| self.forward_heartbeat(&up, id, &request).ok_or(REJECTED_DELAY_US));
            let wait_us = match result {
                Ok(response) => {
                    vrouter.record_response(began_us, response);
                    HEARTBEAT_INTERVAL_US
                }
                Err(wait_us) => {
                    self.switch_controller(&vrouter);
                    wait_us
                }
            };
            sleep_us(wait_us).await;
        }
    }

    async fn run_list_polling(self: Arc<Self>, vrouter: Arc<Vrouter>) {
        while self.has_vrouters() {
            sleep_us(LIST_INTERVAL_US).await;
            if !vrouter.state().is_awake() {
                continue;
            }
            let is_newest = vrouter.needs_newest();
            let head = match self.controller_of(&vrouter) {
                Ok(up) if is_newest => self.newest(&up).await,
                Ok(up) => Some(up.member.head()),
                Err(_) => None,
            };
            match head {
                Some(head) => self.list_gateways(&vrouter, &head, is_newest),
                None => self.switch_controller(&vrouter),
            }
        }
    }

    /// A controller lists the gateways of a vrouter.
    fn list_gateways(&self, vrouter: &Vrouter, head: &Head<State>, is_newest: bool) {
        let (id, seq, faults) = (vrouter.id(), head.seq.0, self.setup.gateways);
        let is_known = seq < vrouter.state().process.listed_seq + u64::from(!is_newest);
        if is_known || !vrouter.state().is_awake() {
            return;
        }
        let mut list: Vec<ListedGateway> = Vec::new();
        for (tenant, gateway) in hosted_gateways(&head.state, id) {
            let mut listed = gateway.to_vrouter(&head.state, tenant, id);
            if faults.wrong_sender {
                listed.sealed_by.clone_from(&listed.wg_public_key);
            }
            let (cvlan, is_active) = (gateway.cvlan, listed.active || faults.two_active);
            if is_active && let Some(other) = self.vrouters.other_active(seq, cvlan, id) {
                self.ledger.report_violation(format!(
                    "after event {seq}, vrouters {other} and {id} are both active for the \
                     gateway of CVLAN {cvlan}"
                ));
            }
            list.push((cvlan, listed, is_active));
        }
        match vrouter.apply_list((seq, is_newest), &list, faults.role_kept) {
            Ok(opened) => self.count(|c| c.add("keys_opened", opened)),
            Err(why) => self.ledger.report_violation(format!("vrouter {}: {why}", vrouter.name)),
        }
    }

    /// Joins a vrouter to the cluster, and sends the commands that its gateways need.
    async fn run_vrouter_commands(self: Arc<Self>, vrouter: Arc<Vrouter>) {
        while self.has_vrouters() {
            sleep_us(200_000 + self.vrouters.draw_below(600_000)).await;
            let Some(up) = self.controller_of(&vrouter).ok().filter(|_| vrouter.state().is_awake())
            else {
                continue;
            };
            let mut head = up.member.head();
            if !head.state.vrouters.contains_key(&vrouter.id()) {
                // The member may be behind.
                let Some(newest) = self.newest(&up).await else { continue };
                head = newest;
            }
            let Some((by_itself, command)) = self.next_vrouter_command(&vrouter, &head.state)
            else {
                continue;
            };
            drop(head);
            if by_itself {
                let actor = Actor::VRouter(vrouter.id(), vrouter.name.clone());
                self.write_as(&up, actor, command).await;
            } else {
                self.write_as_admin(&up, command).await;
            }
        }
    }

    /// The next command that a vrouter needs, and whether the vrouter sends it itself. Otherwise an
    /// administrator does.
    fn next_vrouter_command(&self, vrouter: &Vrouter, state: &State) -> Option<(bool, Command)> {
        let rng = &mut *lock(&self.vrouters.rng);
        let store = &mut vrouter.state().store;
        let (id, name) = (store.id, vrouter.name.clone());
        store.is_known |= state.vrouters.contains_key(&id);
        let Some(known) = state.vrouter_find(&name) else {
            if store.is_known {
                // It was removed, and joins as a new vrouter.
                *store = VrouterStore::new(rng);
                return None;
            }
            let (secret_hash, life_ms) = (store.secret_hash, TOKEN_LIFETIME_MS);
            let admit = VRouterCommand::Admit { id, name, secret_hash, life_ms };
            return Some((false, Command::Vrouter(admit)));
        };
        if known.id != id {
            return Some((false, Command::Vrouter(VRouterCommand::Remove { id: known.id })));
        }
        let (version, endpoint) = ("0.2.0".to_owned(), format!("{}:51820", vrouter.address));
        if known.joined.is_none() {
            let (secret_hash, key_sha256) = (store.secret_hash, store.key_sha256);
            let join = VRouterCommand::Join { id, secret_hash, key_sha256, endpoint, version };
            return Some((true, Command::Vrouter(join)));
        }
        if known.box_key != Some(store.box_key) {
            let request = VRouterAboutRequest {
                endpoint,
                version,
                box_key: BASE64.encode(store.box_key),
                answers_names: true,
                connects_sites: self.vrouters.connects_sites,
            };
            return Some((true, Command::Vrouter(VRouterCommand::About { id, request })));
        }
        let command = next_gateway_command(store, state, rng)?;
        Some((true, Command::Gateway(command)))
    }
}

/// A command that one of a vrouter's gateways needs: its key, or the sealed key for the other
/// vrouter.
fn next_gateway_command(
    store: &mut VrouterStore,
    state: &State,
    rng: &mut Rng,
) -> Option<GatewayCommand> {
    let (vrouter, mut needed) = (store.id, Vec::new());
    for (tenant_state, gateway) in hosted_gateways(state, vrouter) {
        let (tenant, cvlan) = (gateway.tenant, gateway.cvlan);
        let listed = gateway.to_vrouter(state, tenant_state, vrouter);
        if listed.active && gateway.node.is_none() {
            let (node, wg_key) = (NodeId(rng.uuid()), store.generate_key(cvlan, rng));
            needed.push(GatewayCommand::Key { tenant, cvlan, vrouter, node, wg_key });
        }
        if let Some(sealed) = store.seal_key(cvlan, &listed) {
            let (box_key, sealed_key) = (listed.seal_to, BASE64.encode(sealed));
            let request = GatewaySealedKeyRequest { box_key, sealed_key };
            needed.push(GatewayCommand::Seal { tenant, cvlan, vrouter, request });
        }
    }
    rng.pick(needed.iter()).cloned()
}
