//! Gives a machine that ran version 0.5 or older the exemption that it had. Version 0.4 had none.
//!
//! The decision of 0.5 depends on Tailscale's chain. If that is absent, as early in a boot, the exemption is on until the chain
//! and the host's own rules are there. Version 0.5 did the same.

use crate::cvland::Daemon;
use crate::cvland::preference_file::Author;
use crate::cvland::tailscale::state::overlaps;
use cvlan_system::tailscale::{IPV4_RANGE, InputChain};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time that a host gets to insert its own rules after Tailscale's start.
const SETTLING_TIME: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(in crate::cvland) struct Upgrade {
    /// `None` until `cvlan-ctrl` has reported it.
    pub has_run_0_5: Option<bool>,
    polled_at: Option<Instant>,
    /// When Tailscale was first seen.
    started_at: Option<Instant>,
}

impl<T> Daemon<T> {
    /// Does nothing once the setting has an author.
    pub(in crate::cvland) async fn inherit_exemption(&mut self, now: Instant) {
        let is_open = self.preferences.exemption_author.is_none();
        let decision = match self.coexistence.upgrade.has_run_0_5.filter(|_| is_open) {
            Some(true) => self.decide_as_0_5(now).await,
            other => other,
        };
        if let Some(is_on) = decision {
            tracing::info!(
                is_on,
                "--tailscale-exemption keeps the behaviour of the previous version"
            );
            self.preferences.set_exemption(is_on, Author::Agent);
        }
    }

    async fn decide_as_0_5(&mut self, now: Instant) -> Option<bool> {
        let upgrade = &mut self.coexistence.upgrade;
        let is_connected = self.host_network.tailnet.is_connected();
        if upgrade.polled_at.is_some_and(|at| !is_connected || now < at + POLL_INTERVAL) {
            return None;
        }
        upgrade.polled_at = Some(now);
        let chain = InputChain::read().await.ok()?;
        let mut addresses = self.config.iter().flat_map(|it| &it.addresses).copied();
        if chain
            .was_left_closed_by_0_5(&self.ifname, addresses.find(|it| overlaps(it, &IPV4_RANGE)))
        {
            return Some(false);
        }

        let was_awaited = std::mem::replace(&mut self.preferences.values.tailscale_exemption, true);
        let has_chain = chain.drop_rule().is_some();
        // With iptables-legacy, a connected client never has a chain that `nft` shows.
        let started_at =
            (has_chain || is_connected).then(|| *upgrade.started_at.get_or_insert(now))?;
        ((has_chain && !was_awaited) || now >= started_at + SETTLING_TIME).then_some(true)
    }
}
