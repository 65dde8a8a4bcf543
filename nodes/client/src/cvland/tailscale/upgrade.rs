//! Gives a machine that ran version 0.5 or older the exemption that it had. Version 0.4 had none.

use crate::cvland::Daemon;
use crate::cvland::preference_file::Author;
use crate::cvland::tailscale::state::overlaps;
use cvlan_system::tailscale::{IPV4_RANGE, InputChain};

impl<T> Daemon<T> {
    /// Does nothing once the setting has a value. Call this before the first network map replaces the saved addresses.
    pub(in crate::cvland) async fn inherit_exemption(&mut self, has_run_0_5: bool) {
        if self.preferences.exemption_author.is_some() {
            return;
        }
        let mut addresses = self.config.iter().flat_map(|it| &it.addresses).copied();
        let range = addresses.find(|own| overlaps(own, &IPV4_RANGE));
        let was_exempt = |chain: InputChain| !chain.was_left_closed_by_0_5(&self.ifname, range);
        let is_on = has_run_0_5 && InputChain::read().await.is_ok_and(was_exempt);
        tracing::info!(is_on, "--tailscale-exemption keeps the behaviour of the previous version");
        self.preferences.set_exemption(is_on, Author::Agent);
    }
}
