//! A machine without a network map, such as a disabled one. It has no peers, but its private traffic still enters the
//! tunnel, and so cannot reach the local network.

use super::config::{Config, Exit, Routes};
use super::{ConfigError, Daemon};
use cvlan_link::local::{self, ISOLATED, Warning};
use cvlan_tunnel::Tunnel;
use std::time::Instant;

impl<T: Tunnel> Daemon<T> {
    /// `settings` has the exit node and the controllers. An isolated configuration has no checkpoint.
    pub(super) async fn isolate(
        &mut self,
        settings: local::Config,
        now: Instant,
    ) -> Result<(), ConfigError> {
        let Some(config) = &self.config else { return Ok(()) };
        let addresses = config.addresses.clone();
        let mut routes = self.routes.isolated(settings.exit.is_some());
        routes.former_peers.extend(config.peers.values().flat_map(|peer| &peer.addresses));
        // A clone would displace its original at the relay.
        self.relays = None;
        self.set_control_hosts(&settings.control_hosts);
        let known = self.set_controllers(&settings.controllers);

        let peers = Vec::from_iter(self.map.read().peers().map(|peer| peer.id));
        let diff = self.map.apply_delta(None, &[], &peers);
        self.access.invalidate(&diff);
        self.ssh.invalidate();
        self.update_filter();
        self.update_stack(&diff, &routes);
        // The configuration below repairs any failure here.
        let _ = self.set_routes(routes, now).await;
        self.configure(Config { addresses, ..Config::default() }, now).await?;
        Ok(known?)
    }

    pub(super) fn isolation_warning(&self) -> Option<Warning> {
        self.active_config().filter(|config| config.checkpoint.is_empty())?;
        let internet = if self.routes.exit.is_some() { ", and for the internet," } else { "" };
        let detail = format!(
            "this machine has no peers, so packets for the CVLAN and its subnets{internet} are \
             dropped; to use the local network instead, run `cvlancli down`"
        );
        Some(Warning { code: ISOLATED.to_owned(), detail, ..Warning::default() })
    }
}

impl Routes {
    /// Keeps the routes into the tunnel, and forwards nothing.
    fn isolated(&self, has_exit: bool) -> Self {
        let exit = self.exit.clone().filter(|_| has_exit);
        Self {
            behind: self.behind.clone(),
            exit: exit.map(|exit| Exit { internet: Vec::new(), ..exit }),
            rejected: self.rejected.clone(),
            standby: self.served_subnets().collect(),
            former_peers: self.former_peers.clone(),
            ..Self::default()
        }
    }
}
