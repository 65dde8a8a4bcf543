//! Names the interfaces on which the guard has recently dropped packets, or would have dropped them.

use super::rules::{DROPPED, FORWARDED, GuardedState, NOT_FORWARDED};
use super::table;
use crate::cvland::Daemon;
use crate::preferences::parse_ifname;
use cvlan_link::local::Warning;
use cvlan_system::interfaces::Interfaces;
use cvlan_system::packet_filter::{PacketFilter, is_tracking_connections};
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
    pub async fn warnings(&self) -> impl Iterator<Item = Warning> {
        let (bypass, forwarding) = tokio::join!(self.bypass_warning(), self.forwarding_warning());
        bypass.into_iter().chain(forwarding)
    }

    /// Uplinks are left out, because trusting one would open the machine to its LAN.
    async fn bypass_warning(&self) -> Option<Warning> {
        let mut names = self.read_names(DROPPED).await?;
        let mut uplinks = Interfaces::read().unwrap_or_default().local_networks("");
        uplinks.retain(|network| !network.next_hops.is_empty());
        names.retain(|name| uplinks.iter().all(|uplink| uplink.interface != *name));
        names.first()?;

        let detail = format!(
            "packets for this machine's CVLAN addresses were dropped on {}, because they bypassed \
             the tunnel and its access rules; if they come only from this host's pods or \
             containers, run `{}`, where a name may end in *",
            names.join(", "),
            self.trust_command(&names)
        );
        Some(Warning { code: "interface_untrusted".to_owned(), detail, ..Warning::default() })
    }

    /// Uplinks count, because a gateway may have only one interface.
    async fn forwarding_warning(&self) -> Option<Warning> {
        let has_passed = !self.state.borrow().forward_trusted_only;
        let names = self.read_names(if has_passed { FORWARDED } else { NOT_FORWARDED }).await?;
        // Without connection tracking there is no masquerading, and peers drop the packets.
        if has_passed && !is_tracking_connections() {
            return None;
        }
        let (command, names) = (self.trust_command(&names), names.join(", "));
        let detail = if has_passed {
            format!(
                "hosts on {names} use this machine's access to the CVLAN, because it masquerades \
                 them into the tunnel. If you intend that, run `{command}`. To keep all untrusted \
                 hosts out, run `cvlancli set --forward-trusted-only`"
            )
        } else {
            format!(
                "connections from hosts on {names} into the tunnel were dropped. To let all hosts \
                 there use this machine's access to the CVLAN, run `{command}`. A routed subnet \
                 needs `cvlanctl route add --inbound` instead"
            )
        };
        let detail = detail
            + ". The hosts on a trusted interface also reach this machine's CVLAN addresses without access rules";
        Some(Warning { code: "forwarding_untrusted".to_owned(), detail, ..Warning::default() })
    }

    /// The sorted names of a set that a command can quote; `None` if there are none.
    ///
    /// New rules flush the sets, but a packet that arrives during that transaction adds its name again. So the settings decide too.
    async fn read_names(&self, set: &str) -> Option<Vec<String>> {
        let mut names = table(self.port).names(set).await.ok()?;
        names.retain(|name| parse_ifname(name).is_ok() && !name.contains('\''));
        names.retain(|name| !self.state.borrow().trusted.iter().any(|it| it.matches(name)));
        names.sort_unstable();
        (!names.is_empty()).then_some(names)
    }

    fn trust_command(&self, names: &[String]) -> String {
        let state = self.state.borrow();
        let trusted = state.trusted_names().chain(names.iter().map(String::as_str));
        let trusted = Vec::from_iter(trusted).join(",");
        format!("cvlancli set --trusted-interfaces '{trusted}'")
    }
}
