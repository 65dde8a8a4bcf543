//! Subnet router and exit node forwarding. The kernel forwards the packets; the [`Forwarder`]
//! configures it, and periodically checks that its rules are still in place.
//!
//! ```text
//!  Forwarding ─► interfaces ─► rules.rs ─► PacketFilter: a table of its own ─► forwarding_set
//!                    ▲                                                              │
//!                    └─────────────────── again after a while ◄─────────────────────┘
//! ```
//! Invariants:
//! - All rules are in one table. Teardown deletes it, and disables the forwarding that was enabled
//!   here.
//! - `net.ipv4.ip_forward` belongs to the operator. The per-interface sysctls are sufficient.
//! - Rules are installed before forwarding is enabled, and removed after it is disabled.

mod counter_request;
mod firewall_drops;
mod lost_networks;
mod refusal;
mod rules;
mod silent_networks;

use super::config::Forwarded;
use counter_request::CounterReadings;
use cvlan_link::local::Warning;
use cvlan_link::networks::is_internet;
use cvlan_system::interfaces::{
    Interfaces, has_carrier, has_default_route, interface_exists, packets_of,
};
use cvlan_system::network_watch::{NetworkWatch, Watch};
use cvlan_system::packet_filter::{
    Families, FilterError, FilterTable, PacketFilter, forwarding_set, is_forwarding,
    is_forwarding_from,
};
use firewall_drops::FirewallDrops;
use ipnet::IpNet;
use lost_networks::LostNetwork;
use rules::{SWITCHED_ON, no_rules, ordered, rules};
use silent_networks::{REMEMBERED_S, SilentNetworks};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::sleep;

pub(super) use counter_request::CounterRequests;
pub use refusal::ForwardingRefusal;

/// Interval between rule checks. A firewall restart removes the rules of other programs.
const LOOK: Duration = Duration::from_secs(10);
/// Interval between counter checks, which cost nothing while there is no traffic.
const LOOK_PACKETS: Duration = Duration::from_millis(400);
/// Shorter interval, used after packets were missing (they may have been in flight) and for status
/// requests.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// The packets that this machine forwards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Forwarding {
    /// This machine's addresses in the CVLAN, with the ranges that the packets come from.
    pub addresses: Vec<IpNet>,
    /// The subnets to forward to.
    pub networks: Vec<Forwarded>,
    /// Longer prefixes to exclude, because they belong to other routers.
    pub excluded: Vec<IpNet>,
    /// Networks of the machine's other tunnels, which an exit node excludes from the internet.
    pub tunnels: Vec<IpNet>,
    /// Hosts in these subnets that are also CVLAN nodes. They would reply to a machine's CVLAN
    /// address through their own tunnel, but the machine expects the reply from the router.
    pub members: BTreeSet<IpAddr>,
}

impl Forwarding {
    fn families(&self) -> Families {
        let has = |ipv6| self.networks.iter().any(|own| own.network.addr().is_ipv6() == ipv6);
        Families { ipv4: has(false), ipv6: has(true) }
    }
}

/// Maintains the kernel's forwarding configuration.
pub struct Forwarder {
    ifname: String,
    /// This tunnel's nft table. Each tunnel on a machine has its own.
    filter: FilterTable,
    wanted: watch::Receiver<Forwarding>,
    troubles: watch::Sender<Vec<Warning>>,
    /// Interfaces on which this daemon enabled forwarding.
    switched_on: BTreeSet<String>,
    rules: Option<Rules>,
    /// Problems found by the last check, excluding those detected from traffic.
    found: Vec<Warning>,
    firewall_drops: FirewallDrops,
    silent_networks: SilentNetworks,
    readings: CounterReadings,
    /// The rules of other programs at the time when packets were dropped.
    ruleset: Option<String>,
    /// Packet count of the tunnel device at the last check.
    packets: u64,
    /// The previous desired state.
    before: Forwarding,
    lost_networks: Vec<LostNetwork>,
    /// Subnets that this machine has been directly attached to since startup.
    attached: BTreeSet<IpNet>,
}

/// The most recently applied rules.
struct Rules {
    script: String,
    /// The kernel's listing of the rules after they were applied.
    shown: String,
}

impl Forwarder {
    /// Creates the forwarder for the device `ifname` of a tunnel on `port`.
    pub(super) fn new(
        ifname: &str,
        port: u16,
        wanted: watch::Receiver<Forwarding>,
        troubles: watch::Sender<Vec<Warning>>,
    ) -> Self {
        Self {
            ifname: ifname.to_owned(),
            filter: FilterTable::new(format!("cvlan-{port}")),
            wanted,
            troubles,
            switched_on: BTreeSet::new(),
            rules: None,
            found: Vec::new(),
            firewall_drops: FirewallDrops::default(),
            silent_networks: SilentNetworks::default(),
            readings: CounterReadings::default(),
            ruleset: None,
            packets: 0,
            before: Forwarding::default(),
            lost_networks: Vec::new(),
            attached: BTreeSet::new(),
        }
    }

    /// Returns the handle with which a status request waits for a counter reading.
    pub(super) fn counter_requests(&self) -> CounterRequests {
        self.readings.requests(self.wanted.clone())
    }

    /// Runs until the daemon is dropped, then removes all its state from the kernel.
    pub async fn run(mut self) {
        // Adopt the state left by a killed process.
        if let Ok(switched_on) = self.filter.names(SWITCHED_ON).await {
            self.switched_on.extend(switched_on);
            self.rules = Some(Rules { script: String::new(), shown: String::new() });
        }
        let mut watch = Watch::new();
        loop {
            let wanted = self.wanted.borrow_and_update().clone();
            let (idle, now) = (wanted.networks.is_empty(), Instant::now());
            self.remember_lost_networks(&wanted, now);
            if idle {
                self.undo().await;
                self.found.clear();
                self.firewall_drops.forget();
                self.silent_networks = SilentNetworks::default();
            } else if interface_exists(&self.ifname) {
                self.found = self.apply_forwarding(&wanted).await;
                self.rules_compare().await;
            }
            self.check_lost_networks(now).await;
            self.publish_warnings(self.troubles_of(&wanted));
            let rests = idle && self.lost_networks.is_empty();
            let mut changed = self.wanted.clone();
            tokio::select! {
                changed = changed.changed() => if changed.is_err() { break },
                () = watch.changed(), if !rests => {}
                () = sleep(LOOK), if !rests => {}
                () = self.packets_watch(&wanted), if !idle => {}
            }
        }
        self.undo().await;
    }

    /// Detects within a second that packets are dropped or pass again; immediately if a status
    /// request is waiting.
    async fn packets_watch(&mut self, wanted: &Forwarding) {
        loop {
            let is_unsure = self.firewall_drops.is_unsure();
            sleep(LOOK_AGAIN).await;
            if !is_unsure {
                self.readings.wait_for_request(LOOK_PACKETS - LOOK_AGAIN).await;
            }
            let (request, packets) = (self.readings.pending(), packets_of(&self.ifname));
            if packets != self.packets
                || is_unsure
                || self.silent_networks.needs_attempts(Instant::now())
            {
                let is_read = self.counters_read(wanted, packets).await.is_ok();
                if is_read && self.firewall_drops.is_unsure() {
                    continue;
                }
            }
            if let Some(request) = request {
                // The firewall may have been fixed.
                self.rules_compare().await;
                self.publish_warnings(self.troubles_of(wanted));
                self.readings.finish(request);
            }
        }
    }

    async fn counters_read(
        &mut self,
        wanted: &Forwarding,
        packets: u64,
    ) -> Result<(), FilterError> {
        // Read before the counters, so that the counters include all replies to these attempts.
        let attempts = match self.silent_networks.needs_attempts(Instant::now()) {
            true => {
                let remembered = Duration::from_secs(REMEMBERED_S);
                Some(self.filter.attempts(remembered).await.unwrap_or_default())
            }
            false => None,
        };
        let counted = self.filter.counters().await?;
        // Set only now, because this task may be cancelled at an await.
        self.packets = packets;
        let networks = ordered(wanted).into_iter().map(|forwarded| forwarded.network);
        let (networks, now) = (networks.collect::<Vec<_>>(), Instant::now());
        self.firewall_drops.count_packets(networks.len(), &counted, now);
        self.silent_networks.count(&networks, &counted, now);
        if let Some(attempts) = attempts {
            self.silent_networks.judge(&networks, &attempts, now);
        }
        self.publish_warnings(self.troubles_of(wanted));
        if self.ruleset.is_none() {
            // Record the rules that dropped the packets, as the baseline for detecting a firewall
            // change.
            self.rules_compare().await;
        }
        Ok(())
    }

    /// Clears the findings when the firewall's rules change. Traffic cannot clear them, because it
    /// uses another router while packets are dropped here.
    async fn rules_compare(&mut self) {
        if self.firewall_drops.dropped().next().is_none() {
            self.ruleset = None;
            return;
        }
        let Ok(now) = self.filter.rules_of_others().await else { return };
        if self.ruleset.replace(now.clone()).is_some_and(|before| before != now) {
            self.firewall_drops.forget();
        }
    }

    /// Returns the problems from the last check, plus the subnets that are firewalled or silent. A
    /// warning that names a chain takes precedence.
    fn troubles_of(&self, wanted: &Forwarding) -> Vec<Warning> {
        let networks = ordered(wanted);
        let is_named = |network: &IpNet| {
            let network = network.to_string();
            self.found.iter().any(|warning| warning.networks.contains(&network))
        };
        let dropped: BTreeSet<IpNet> = (self.firewall_drops.dropped())
            .filter_map(|number| networks.get(number).map(|forwarded| forwarded.network))
            .filter(|network| !is_named(network))
            .collect();
        let is_silent = |network: &IpNet| {
            self.silent_networks.is_silent(network)
                && !is_named(network)
                && !dropped.contains(network)
        };
        let silent = networks.iter().filter(|forwarded| is_silent(&forwarded.network));
        let mut troubles = self.found.clone();
        troubles.extend(self.lost_networks.iter().map(|lost| lost.warning.clone()));
        troubles.extend(nothing_comes_back(silent.copied()));
        if !dropped.is_empty() {
            let (networks, ifname) = (shown(dropped.iter().copied()), &self.ifname);
            let detail = format!(
                "this machine's firewall drops packets between the CVLAN and {networks}; allow \
                 forwarded packets from and to {ifname}, with `iptables -I FORWARD -i {ifname} \
                 -j ACCEPT` and `iptables -I FORWARD -o {ifname} -j ACCEPT`, or with firewalld \
                 `firewall-cmd --zone=trusted --add-interface={ifname}`"
            );
            troubles.push(cut_off("firewall_drops", detail, dropped));
        }
        troubles
    }

    fn publish_warnings(&self, troubles: Vec<Warning>) {
        self.troubles.send_if_modified(|known| {
            for trouble in troubles.iter().filter(|trouble| !known.contains(trouble)) {
                tracing::warn!("{}", trouble.detail);
            }
            let changed = *known != troubles;
            *known = troubles;
            changed
        });
    }

    /// Applies the desired state to the kernel. Returns the remaining problems.
    async fn apply_forwarding(&mut self, wanted: &Forwarding) -> Vec<Warning> {
        let mut troubles = Vec::new();
        let interfaces = self.interfaces(wanted, &mut troubles);
        // If the operator has enabled forwarding globally, leave the other interfaces as
        // configured.
        let by_operator = is_forwarding(false);
        let switched_on: BTreeSet<String> = interfaces
            .iter()
            .filter(|name| !by_operator || **name == self.ifname)
            .filter(|name| self.switched_on.contains(*name) || !is_forwarding_from(name))
            .cloned()
            .collect();
        self.switch_off(|name| !switched_on.contains(name));
        let script = rules(self.filter.name(), &self.ifname, wanted, &switched_on);
        if let Err(error) = self.rules_set(script).await {
            self.switch_off(|_| true);
            let networks = shown(wanted.networks.iter().map(|forwarded| forwarded.network));
            let detail = format!("cannot forward packets to {networks}: {error}");
            let all = wanted.networks.iter().map(|forwarded| forwarded.network);
            return vec![cut_off("forwarding_failed", detail, all)];
        }
        for name in switched_on {
            match forwarding_set(&name, true) {
                Ok(()) => _ = self.switched_on.insert(name),
                // The interface does not exist yet, or has been removed.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    let detail = format!(
                        "cannot enable forwarding on {name}: {error}; enable it with sysctl -w \
                         net.ipv4.ip_forward=1"
                    );
                    troubles.push(warning("forwarding_off", detail));
                }
            }
        }
        for name in interfaces.iter().filter(|name| by_operator && !is_forwarding_from(name)) {
            let detail = format!(
                "forwarding is disabled on {name}; enable it with sysctl -w \
                 net.ipv4.conf.{name}.forwarding=1"
            );
            troubles.push(warning("forwarding_off", detail));
        }
        if wanted.families().ipv6 && !is_forwarding(true) {
            let detail = "IPv6 forwarding is disabled; enable it with sysctl -w \
                 net.ipv6.conf.all.forwarding=1, after setting accept_ra=2 on any interface that \
                 relies on router advertisements";
            troubles.push(warning("forwarding_off", detail.to_owned()));
        }
        troubles.extend(self.firewall(wanted).await);
        troubles
    }

    /// Returns the interfaces on which forwarded packets and their replies arrive.
    fn interfaces(&mut self, wanted: &Forwarding, troubles: &mut Vec<Warning>) -> BTreeSet<String> {
        let machine = Interfaces::read().unwrap_or_default();
        let mut interfaces = BTreeSet::new();
        for Forwarded { network, .. } in &wanted.networks {
            let towards = machine.towards(network, &self.ifname);
            let is_on = machine.is_on(network, &self.ifname);
            let was_on = match is_on {
                true => !self.attached.insert(*network),
                false => self.attached.contains(network),
            };
            if is_internet(network) && !has_default_route(network.addr().is_ipv6(), &self.ifname) {
                let detail = format!(
                    "this machine is an exit node but has no default route for {network}; check \
                     `ip route`, or choose another exit node"
                );
                troubles.push(cut_off("network_unreachable", detail, [*network]));
            } else if was_on && !is_on {
                let detail = format!(
                    "this machine is the subnet router for {network} but is no longer attached \
                     to that network; check `ip address`, or choose another router. If the \
                     subnet is now reached through a next hop, restart cvland"
                );
                troubles.push(cut_off("network_unreachable", detail, [*network]));
            } else if towards.is_empty() {
                let detail = format!(
                    "this machine is the subnet router for {network} but has no route to it; \
                     give it an address in that network, or choose another router"
                );
                troubles.push(cut_off("network_unreachable", detail, [*network]));
            } else if !towards.iter().any(|name| has_carrier(name)) {
                let names = towards.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
                let detail = format!(
                    "this machine is the subnet router for {network} but {names} has no carrier; \
                     check the cable, or choose another router"
                );
                troubles.push(cut_off("network_down", detail, [*network]));
            }
            if network.addr().is_ipv4() {
                interfaces.extend(towards);
            }
        }
        if !interfaces.is_empty() {
            interfaces.insert(self.ifname.clone());
        }
        interfaces
    }

    async fn rules_set(&mut self, script: String) -> Result<(), FilterError> {
        if let Some(rules) = self.rules.as_ref().filter(|rules| rules.script == script)
            && self.filter.rules().await.is_ok_and(|shown| shown == rules.shown)
        {
            return Ok(());
        }
        self.filter.apply(&script).await?;
        let shown = self.filter.rules().await?;
        let table = self.filter.name();
        tracing::info!(%table, "installed the forwarding rules");
        self.rules = Some(Rules { script, shown });
        Ok(())
    }

    /// Warns if another program's rules block forwarding. They take precedence and belong to the
    /// operator.
    async fn firewall(&self, wanted: &Forwarding) -> Option<Warning> {
        let obstacle = self.filter.obstacle(&self.ifname, wanted.families()).await?;
        let Families { ipv4, ipv6 } = obstacle.families;
        let networks = wanted.networks.iter().map(|forwarded| forwarded.network);
        let meant = networks.filter(|network| if network.addr().is_ipv4() { ipv4 } else { ipv6 });
        Some(cut_off("firewall_drops", obstacle.advice, meant))
    }

    /// Disables forwarding on the selected interfaces that this daemon enabled. They stay enabled
    /// if the operator has since enabled it globally.
    fn switch_off(&mut self, meant: impl Fn(&str) -> bool) {
        let by_operator = is_forwarding(false);
        self.switched_on.retain(|name| {
            if !meant(name) {
                return true;
            }
            if !by_operator
                && let Err(error) = forwarding_set(name, false)
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!("cannot disable forwarding on {name}: {error}");
            }
            false
        });
    }

    async fn undo(&mut self) {
        self.switch_off(|_| true);
        if self.rules.take().is_some() {
            let table = self.filter.name();
            match self.filter.apply(&no_rules(table)).await {
                Ok(()) => tracing::info!(%table, "removed the forwarding rules"),
                Err(error) => tracing::warn!("cannot remove the table {table}: {error}"),
            }
        }
    }
}

fn shown(networks: impl Iterator<Item = IpNet>) -> String {
    networks.map(|network| network.to_string()).collect::<Vec<_>>().join(", ")
}

fn warning(code: &str, detail: String) -> Warning {
    Warning { code: code.to_owned(), detail, ..Warning::default() }
}

/// Builds the warnings about silent subnets, one per remedy.
fn nothing_comes_back<'a>(silent: impl Iterator<Item = &'a Forwarded>) -> Vec<Warning> {
    let mut by_advice: BTreeMap<&str, Vec<IpNet>> = BTreeMap::new();
    for Forwarded { network, masquerade, .. } in silent {
        let advice = if is_internet(network) {
            "check that this machine can reach the internet, or choose another exit node"
        } else if *masquerade {
            "check whether a firewall there drops packets from this machine, or choose another \
             router"
        } else {
            "its hosts need a route to the CVLAN through this machine, and their firewalls must \
             allow traffic from the CVLAN"
        };
        by_advice.entry(advice).or_default().push(*network);
    }
    let warnings = by_advice.into_iter().map(|(advice, networks)| {
        let names = shown(networks.iter().copied());
        let detail = format!("packets sent to {names} get no reply; {advice}");
        cut_off("network_silent", detail, networks)
    });
    warnings.collect()
}

/// Builds a warning that these subnets are unreachable.
fn cut_off(code: &str, detail: String, networks: impl IntoIterator<Item = IpNet>) -> Warning {
    let networks = networks.into_iter().map(|network| network.to_string()).collect();
    Warning { networks, ..warning(code, detail) }
}
