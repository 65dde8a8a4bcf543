//! Scripted faults. They run before the clients start, so generated commands cannot change them.

use super::gateways::tenant_create;
use super::machine::{Machine, RunningMember};
use super::schedule::Direction;
use super::versions::VERSION_KNOWN_US;
use super::{CALL_TIMEOUT, Cluster};
use crate::runtime::{now_us, sleep_us};
use crate::setup::Script;
use cvlan_core::generator::Rng;
use futures_util::future::join;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Time for an election, and for all cluster members to catch up, µs.
const SETTLE_US: u64 = 3_000_000;

/// Deadline for a cluster member to become the leader, µs.
const TRANSFER_TIMEOUT_US: u64 = 30_000_000;

const POLL_INTERVAL_US: u64 = 100_000;

impl Cluster {
    pub(super) async fn run_script(&self) -> Result<(), String> {
        match self.setup.script {
            Some(Script::LostHead) => self.lose_head().await,
            Some(Script::Blackout) => self.cut_power_after_write().await,
            Some(Script::NewerLeader) => self.upgrade_leader_first().await,
            // This script needs a gateway, so `check_gateway_failover` runs it.
            Some(Script::IsolatedLeader) | None => Ok(()),
        }
    }

    /// Makes a leader decide at the sequence number of a head that it has lost.
    async fn lose_head(&self) -> Result<(), String> {
        let machine = self.await_settled_leader().await?;
        let leader = require_running(&machine)?;
        let partition = self.partition(BTreeSet::from([machine.at]), Direction::Both, SETTLE_US);
        join(partition, self.create_tenant(&leader, "lost")).await;
        self.transfer_to(&machine).await?;

        // The first write reaches the lost head's number, unless the lost command was retried.
        self.create_tenant(&leader, "first").await;
        self.create_tenant(&leader, "second").await;
        Ok(())
    }

    async fn cut_power_after_write(&self) -> Result<(), String> {
        let machine = self.await_settled_leader().await?;
        for disk in self.machines.iter().filter_map(|machine| machine.state().disk.clone()) {
            disk.plan(|_, faults| faults.slow_until = u64::MAX);
        }
        self.create_tenant(&require_running(&machine)?, "acknowledged").await;

        for machine in &self.machines {
            machine.kill(&self.net, true, 0);
        }
        sleep_us(SETTLE_US).await;
        Ok(())
    }

    async fn upgrade_leader_first(&self) -> Result<(), String> {
        sleep_us(VERSION_KNOWN_US).await;
        let machine = self.await_settled_leader().await?;
        self.upgrade(&machine).await;
        sleep_us(SETTLE_US).await;

        self.transfer_to(&machine).await?;
        sleep_us(SETTLE_US).await;
        Ok(())
    }

    async fn await_settled_leader(&self) -> Result<Arc<Machine>, String> {
        sleep_us(SETTLE_US).await;
        self.leader().ok_or_else(|| "a healthy cluster has no leader".into())
    }

    async fn transfer_to(&self, machine: &Machine) -> Result<(), String> {
        let target = machine.state().member;
        let until_us = now_us() + TRANSFER_TIMEOUT_US;
        while now_us() < until_us {
            sleep_us(POLL_INTERVAL_US).await;
            let Some(leader) = self.leader().and_then(|leader| leader.up()) else { continue };
            if leader.at == machine.at {
                return Ok(());
            }
            leader
                .call(CALL_TIMEOUT, move |member| async move { member.transfer(target).await })
                .await;
        }
        Err(format!("s{} does not become the leader of a healthy cluster", machine.at))
    }

    /// Sends the command once. The ledger records it if it is acknowledged.
    async fn create_tenant(&self, up: &RunningMember, slug: &str) {
        let command = tenant_create(slug, &mut Rng(self.draw(u64::MAX)));
        self.write_as_admin(up, command).await;
    }
}

fn require_running(machine: &Machine) -> Result<RunningMember, String> {
    machine.up().ok_or_else(|| format!("s{} has stopped without a fault", machine.at))
}
