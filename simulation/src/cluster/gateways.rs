//! Gateways with two vrouters: the operator that configures them, vrouter faults, and the checks.
//!
//! ```text
//!  while faults happen: two vrouters may host one gateway at the same time only for as long as it takes the first to notice
//!  after faults end:    a vrouter falls silent ─► its gateway fails over ─► the vrouter is back, and stands by
//! ```
//! `takeover.rs` checks each failover, and `vrouter.rs` each list of gateways.

use super::Cluster;
use super::machine::RunningMember;
use super::schedule::{Direction, FORMED_MS, ROUND_MS};
use super::vrouter::Vrouter;
use crate::lock;
use crate::runtime::{NodeRt, now_us, sleep_us};
use crate::setup::Script;
use cvlan_core::cvlan::CvlanCommand;
use cvlan_core::gateway::{Gateway, GatewayCommand};
use cvlan_core::generator::Rng;
use cvlan_core::id::{CvlanId, KeyId, TenantId, VRouterId};
use cvlan_core::tenant::{SigningKey, TenantCommand};
use cvlan_core::vrouter::{VRouter, VRouterCommand};
use cvlan_core::{Command, State};
use cvlan_proto::v1::{GatewaySetRequest, Sealed};
use openraft::AsyncRuntime;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The tenant of the operator's CVLANs. Clients modify it like any other tenant.
pub(super) const TENANT: &str = "edge";

/// The CVLANs that have gateways.
pub(super) const CVLANS: [&str; 2] = ["shared0", "shared1"];

/// Interval of the check for two active vrouters of one gateway, µs.
const OVERLAP_POLL_US: u64 = 200_000;

/// Maximum time that a gateway may have two active vrouters, ms. An isolated leader notices after 3
/// s, and its vrouter learns 2.5 s later that a failover may have happened. By then the other
/// vrouter has been active for about 2.6 s.
const OVERLAP_MS: u64 = 5_000;

/// Vrouter faults start within this time from the start of a round, ms. The longest one ends before
/// the round's probe write.
const FAULTS_MS: u64 = 34_000;

/// How long the leader and a vrouter are isolated together, µs.
const ISOLATION_US: u64 = 11_000_000;

/// Deadline for a gateway to have two vrouters once all faults are healed, ms.
const READY_MS: u64 = 40_000;

/// Time within which the leader has seen all vrouters, µs.
const DISCOVERY_US: u64 = 3_000_000;

/// Deadline for failover from an unresponsive vrouter, ms. It usually takes 3 s, or twice that if
/// the leader changes meanwhile.
const FAILOVER_MS: u64 = 10_000;

impl Cluster {
    /// Starts the vrouters, if this seed has any.
    pub(super) fn start_vrouters(self: &Arc<Self>) {
        if !self.vrouters.present {
            return;
        }
        self.vrouters.all.iter().for_each(|vrouter| self.start_vrouter(vrouter));
        let _operator = NodeRt::spawn(self.clone().run_gateway_operator());
        if self.setup.script.is_none() {
            let _faults = NodeRt::spawn(self.clone().vrouter_faults());
        }
        let _overlaps = NodeRt::spawn(self.clone().watch_overlaps());
    }

    async fn run_gateway_operator(self: Arc<Self>) {
        while !self.is_calm() && !self.is_over() {
            sleep_us(500_000 + self.vrouters.draw_below(3_000_000)).await;
            if let Some(up) = self.random_member() {
                self.reconcile_gateways(&up).await;
            }
        }
    }

    /// Performs the operator's next step. Returns true if nothing is left to do.
    async fn reconcile_gateways(&self, up: &RunningMember) -> bool {
        let Some(command) = self.next_gateway_command(&up.member.head().state) else { return true };
        self.write_as_admin(up, command).await;
        false
    }

    /// Returns the next command towards the desired state: two CVLANs, each with a gateway on two
    /// vrouters.
    fn next_gateway_command(&self, state: &State) -> Option<Command> {
        let rng = &mut *lock(&self.vrouters.rng);
        let registered =
            self.vrouters.all.iter().filter_map(|vrouter| state.vrouter_find(&vrouter.name));
        let registered: Vec<&Arc<VRouter>> =
            registered.filter(|registered| registered.box_key.is_some()).collect();
        if let Some(draining) = registered.iter().find(|vrouter| vrouter.is_draining)
            && (self.is_calm() || rng.one_in(4))
        {
            let (id, is_draining) = (draining.id, false);
            return Some(Command::Vrouter(VRouterCommand::Drain { id, is_draining }));
        }
        let Some(tenant_state) = state.tenant_find(TENANT) else {
            return Some(tenant_create(TENANT, rng));
        };
        let tenant = tenant_state.record.id;
        for name in CVLANS {
            let Some(cvlan) = tenant_state.cvlan_find(name) else {
                return Some(cvlan_create(tenant, name, rng));
            };
            let cvlan = cvlan.record.id;
            let gateway = tenant_state.gateways.get(&cvlan);
            if gateway.is_some_and(|gateway| gateway.standby().is_some()) {
                continue;
            }
            // A vrouter may have no free slot for the gateway's number.
            if gateway.is_some() && rng.one_in(8) {
                return Some(Command::Gateway(GatewayCommand::Unset { tenant, cvlan }));
            }
            let active = gateway.and_then(|gateway| gateway.active());
            if let Some(vrouters) = pick_pair(&registered, active, rng) {
                let request = GatewaySetRequest { vrouters };
                return Some(Command::Gateway(GatewayCommand::Set { tenant, cvlan, request }));
            }
        }
        None
    }

    /// Returns a gateway whose standby vrouter can take over, and its active vrouter.
    fn gateway_ready(&self, state: &State) -> Option<(CvlanId, Arc<Vrouter>)> {
        let is_ready = |gateway: &&Arc<Gateway>| {
            let mut vrouters = gateway.vrouters.iter();
            gateway.standby().is_some() && vrouters.all(|id| gateway.keys.contains_key(id))
        };
        let gateway = state.tenant_find(TENANT)?.gateways.values().find(is_ready)?;
        let is_active = |vrouter: &&Arc<Vrouter>| Some(vrouter.id()) == gateway.active();
        Some((gateway.cvlan, self.vrouters.all.iter().find(is_active)?.clone()))
    }

    /// Injects vrouter faults: restarts, pauses, partitions and failures to host a gateway.
    async fn vrouter_faults(self: Arc<Self>) {
        while !self.is_calm() && !self.is_over() {
            sleep_us(1_000_000 + self.vrouters.draw_below(4_000_000)).await;
            let in_round_ms = (now_us() / 1000).saturating_sub(FORMED_MS) % ROUND_MS;
            if in_round_ms < FAULTS_MS {
                self.vrouter_fault().await;
            }
        }
    }

    async fn vrouter_fault(&self) {
        let which = self.vrouters.draw_below(self.vrouters.all.len() as u64);
        let Some(vrouter) = self.vrouters.all.get(which as usize) else { return };
        let for_us = 300_000 + self.vrouters.draw_below(8_000_000);
        let what = match self.vrouters.draw_below(6) {
            0 => {
                vrouter.pause(for_us);
                "is paused"
            }
            1 => {
                vrouter.restart(for_us);
                "restarts"
            }
            2 | 3 => {
                vrouter.cut_off(self.vrouters.draw_below(u64::MAX), for_us);
                "is cut off from some controllers"
            }
            4 => {
                vrouter.fail(for_us);
                "cannot host gateways"
            }
            _ => return self.isolate_leader_with_vrouter().await,
        };
        self.count(|c| c.increment("vrouter_faults"));
        self.trace.line(format_args!("{} {what} for {for_us} µs", vrouter.name));
    }

    /// Partitions the leader and an active vrouter from the other members. Those elect a new
    /// leader, and the gateway fails over.
    async fn isolate_leader_with_vrouter(&self) {
        let found = self.ledger.head().and_then(|head| self.gateway_ready(&head.state));
        let (Some((cvlan, vrouter)), Some(leader)) = (found, self.leader()) else { return };
        self.count(|c| c.increment("leaders_alone"));
        let (at, name) = (leader.at, &vrouter.name);
        self.trace
            .line(format_args!("s{at} is isolated with {name}, the active vrouter of {cvlan}"));
        if self.setup.script.is_some() {
            // The gateway fails over only if its standby vrouter reports to the new leader.
            self.vrouters.all.iter().for_each(|other| other.cut_off(1 << at, ISOLATION_US));
        }
        vrouter.cut_off_with(at, ISOLATION_US);
        self.partition(BTreeSet::from([at]), Direction::Both, ISOLATION_US).await;
    }

    /// Checks that no gateway has two active vrouters for long.
    async fn watch_overlaps(self: Arc<Self>) {
        let mut since: BTreeMap<CvlanId, u64> = BTreeMap::new();
        while self.has_vrouters() {
            sleep_us(OVERLAP_POLL_US).await;
            let mut hosts: BTreeMap<CvlanId, Vec<&str>> = BTreeMap::new();
            for vrouter in &self.vrouters.all {
                for cvlan in vrouter.initiating_gateways() {
                    hosts.entry(cvlan).or_default().push(&vrouter.name);
                }
            }
            hosts.retain(|_, names| names.len() > 1);
            since.retain(|cvlan, _| hosts.contains_key(cvlan));
            for (cvlan, names) in hosts {
                let since_us = *since.entry(cvlan).or_insert_with(now_us);
                let overlap_ms = (now_us() - since_us) / 1000;
                self.count(|c| c.record_max("longest_overlap_ms", overlap_ms));
                if overlap_ms > OVERLAP_MS {
                    self.ledger.report_violation(format!(
                        "{} have both been active for the gateway of CVLAN {cvlan} for \
                         {overlap_ms} ms",
                        names.join(" and ")
                    ));
                }
            }
        }
    }

    /// Waits until the latest state satisfies `is_true`. Returns false on timeout.
    pub(super) async fn wait_for_state(
        &self,
        within_ms: u64,
        is_true: impl Fn(&State) -> bool,
    ) -> bool {
        let until = now_us() + within_ms * 1000;
        while !self.ledger.head().is_some_and(|head| is_true(&head.state)) {
            if now_us() > until {
                return false;
            }
            sleep_us(50_000).await;
        }
        true
    }

    /// Waits until a gateway can fail over. Returns its CVLAN and its active vrouter.
    async fn await_gateway_ready(&self) -> Result<(CvlanId, Arc<Vrouter>), String> {
        let until = now_us() + READY_MS * 1000;
        let ready = loop {
            if now_us() > until {
                return Err(format!(
                    "no gateway had two vrouters with its key for {READY_MS} ms although all \
                     faults were healed"
                ));
            }
            sleep_us(200_000).await;
            let Some(up) = self.random_member() else { continue };
            let is_set = self.reconcile_gateways(&up).await;
            let ready = self.ledger.head().and_then(|head| self.gateway_ready(&head.state));
            if let Some(ready) = ready.filter(|_| is_set) {
                break ready;
            }
        };
        sleep_us(DISCOVERY_US).await;
        Ok(ready)
    }

    /// Checks failover: the active vrouter stops responding, another takes over, and the first
    /// becomes standby when it returns.
    pub(super) async fn check_gateway_failover(&self) -> Result<(), String> {
        if !self.vrouters.present {
            return Ok(());
        }
        self.vrouters.all.iter().for_each(|vrouter| vrouter.heal());
        if self.setup.script == Some(Script::IsolatedLeader) {
            self.await_gateway_ready().await?;
            self.isolate_leader_with_vrouter().await;
        }

        let (cvlan, silent) = self.await_gateway_ready().await?;
        let (name, id) = (&silent.name, silent.id());
        silent.pause(u64::MAX);
        let has_moved = |state: &State| {
            let tenant = state.tenant_find(TENANT);
            let gateway = tenant.and_then(|tenant| tenant.gateways.get(&cvlan));
            gateway.is_some_and(|gateway| gateway.active() != Some(id))
        };
        if !self.wait_for_state(FAILOVER_MS, has_moved).await {
            return Err(format!(
                "{name} was unresponsive for {FAILOVER_MS} ms but is still the active vrouter of \
                 CVLAN {cvlan}"
            ));
        }
        silent.heal();
        let until = now_us() + OVERLAP_MS * 1000;
        while silent.is_active(cvlan) {
            if now_us() > until {
                return Err(format!(
                    "{name} returned {OVERLAP_MS} ms ago and still hosts the gateway of CVLAN \
                     {cvlan}, which has failed over"
                ));
            }
            sleep_us(50_000).await;
        }
        self.count(|c| c.increment("takeovers"));
        Ok(())
    }
}

/// Picks the names of two vrouters. The first is `active`, if given.
fn pick_pair(
    registered: &[&Arc<VRouter>],
    active: Option<VRouterId>,
    rng: &mut Rng,
) -> Option<Vec<String>> {
    let first = match active {
        Some(id) => registered.iter().find(|vrouter| vrouter.id == id)?,
        None => rng.pick(registered.iter())?,
    };
    let others: Vec<_> = registered.iter().filter(|vrouter| vrouter.id != first.id).collect();
    let other = rng.pick(others.iter())?;
    Some([&first.name, &other.name].map(|name| name.to_string()).into())
}

pub(super) fn tenant_create(slug: &str, rng: &mut Rng) -> Command {
    let seed = Sealed { key_id: "k1".into(), nonce: vec![3; 24], ciphertext: vec![4; 48] };
    Command::Tenant(TenantCommand::Create {
        id: TenantId(rng.uuid()),
        slug: slug.to_owned(),
        name: String::new(),
        key: SigningKey { id: KeyId(rng.uuid()), public_key: rng.bytes(), seed: Some(seed) },
    })
}

fn cvlan_create(tenant: TenantId, name: &str, rng: &mut Rng) -> Command {
    Command::Cvlan(CvlanCommand::Create {
        tenant,
        id: CvlanId(rng.uuid()),
        name: name.to_owned(),
        ipv4: String::new(),
        ipv6: String::new(),
        global_id: rng.bytes(),
    })
}
