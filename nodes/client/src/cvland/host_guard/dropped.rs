//! Names the interfaces on which the guard has recently dropped packets.

use super::rules::{DROPPED, GuardedState};
use super::table;
use crate::cvland::Daemon;
use crate::preferences::parse_ifname;
use cvlan_link::local::Warning;
use cvlan_system::interfaces::Interfaces;
use cvlan_system::packet_filter::PacketFilter;
use tokio::sync::watch;

#[derive(Clone)]
pub(crate) struct DropReader {
    port: u16,
    state: watch::Receiver<GuardedState>,
}

impl<T> Daemon<T> {
    pub(in crate::cvland) fn drop_reader(&self) -> Option<DropReader> {
        let reader =
            DropReader { port: self.listen_port, state: self.host_guard.state.subscribe() };
        // Userspace mode has no rules.
        self.stack.is_none().then_some(reader)
    }
}

impl DropReader {
    /// Uplinks are left out, because trusting one would open the machine to its LAN.
    pub async fn warning(&self) -> Option<Warning> {
        let mut names =
            table(self.port).names(DROPPED).await.ok().filter(|names| !names.is_empty())?;
        let mut uplinks = Interfaces::read().unwrap_or_default().local_networks("");
        uplinks.retain(|network| !network.next_hops.is_empty());
        names.retain(|name| {
            let is_quotable = parse_ifname(name).is_ok() && !name.contains('\'');
            is_quotable && uplinks.iter().all(|uplink| uplink.interface != *name)
        });
        names.sort_unstable();
        names.first()?;

        let trusted = [self.state.borrow().trusted.as_slice(), &names].concat().join(",");
        let detail = format!(
            "packets for this machine's CVLAN addresses were dropped on {}, because they bypassed \
             the tunnel and its access rules; if they come only from this host's pods or \
             containers, run `cvlancli set --trusted-interfaces '{trusted}'`, where a name may end in *",
            names.join(", ")
        );
        Some(Warning { code: "interface_untrusted".to_owned(), detail, ..Warning::default() })
    }
}
