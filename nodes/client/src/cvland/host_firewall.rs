//! Warns of problems in the host's firewall. Its rules belong to the administrator.

use super::Daemon;
use super::host_guard::RETIRED_TABLE_PREFIX;
use cvlan_link::local::Warning;
use cvlan_system::packet_filter::{TableWatch, find_closed_firewall};
use cvlan_system::tick;

/// The files that `nftables.service` loads on Debian and on Fedora.
const SAVED_RULESETS: [&str; 2] = ["/etc/nftables.conf", "/etc/sysconfig/nftables.conf"];

impl<T> Daemon<T> {
    /// Starts the task that follows the firewall. It needs no shutdown.
    pub fn watch_host_firewall(&self) {
        let ifname = self.ifname.clone();
        let warnings = self.firewall_warnings.clone();
        tokio::spawn(async move {
            let ruleset = TableWatch::new("");
            let mut closed = closed_warning(&ifname).await;
            loop {
                warnings.send_replace(closed.iter().cloned().chain(unloadable_warning()).collect());
                tick::sleep(tick::INTERVAL).await;
                tokio::select! {
                    biased;
                    () = ruleset.ruleset_changed() => closed = closed_warning(&ifname).await,
                    () = std::future::ready(()) => {}
                }
            }
        });
    }
}

async fn closed_warning(ifname: &str) -> Option<Warning> {
    let command = find_closed_firewall(ifname).await?;
    let detail = format!(
        "this machine's firewall has no rule for {ifname}, and may refuse connections from peers; \
         to allow them, run `{command}`"
    );
    Some(Warning { code: "host_firewall".to_owned(), detail, ..Warning::default() })
}

/// Some tables of version 0.3 name devices by index. `nft` rejects a file that has them while a device is missing.
fn unloadable_warning() -> Option<Warning> {
    let is_affected = |file: &&str| {
        std::fs::read_to_string(file).is_ok_and(|rules| rules.contains(RETIRED_TABLE_PREFIX))
    };
    let file = SAVED_RULESETS.into_iter().find(is_affected)?;
    let detail = format!(
        "{file} contains tables of an older cvland, so the firewall fails to load at boot; remove \
         the tables with `sed -i '/^table .* {RETIRED_TABLE_PREFIX}/,/^}}/d' {file}`"
    );
    Some(Warning { code: "saved_firewall_broken".to_owned(), detail, ..Warning::default() })
}
