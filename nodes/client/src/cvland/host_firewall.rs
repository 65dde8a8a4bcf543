//! Warns of a host firewall that refuses the connections of peers. Its rules belong to the administrator.

use super::Daemon;
use cvlan_link::local::Warning;
use cvlan_system::packet_filter::find_closed_firewall;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(30);

impl<T> Daemon<T> {
    /// Starts the task that polls the firewall. It needs no shutdown.
    pub fn watch_host_firewall(&self) {
        let ifname = self.ifname.clone();
        let warning = self.firewall_warning.clone();
        tokio::spawn(async move {
            loop {
                warning.send_replace(find_closed_firewall(&ifname).await.map(|command| Warning {
                    code: "host_firewall".to_owned(),
                    detail: format!(
                        "this machine's firewall has no rule for {ifname}, and may refuse \
                         connections from peers; to allow them, run `{command}`"
                    ),
                    ..Warning::default()
                }));
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        });
    }
}
