//! Forwards packets of the CVLAN's machines into networks behind this one. The kernel forwards them. The
//! [`Forwarder`] tells the kernel how, and checks from time to time that its rules are still there.
//!
//! ```text
//!  Forwarding ─► interfaces ─► rules.rs ─► PacketFilter: a table of its own ─► forwarding_set
//!                    ▲                                                              │
//!                    └─────────────────── again after a while ◄─────────────────────┘
//! ```
//! Invariants:
//! - All rules are in one table. The undo deletes it, and switches off what was switched on here.
//! - `net.ipv4.ip_forward` is the operator's. Each interface has a switch of its own, which is enough.
//! - Rules come before switches, and go after them.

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

/// Time between two checks. A firewall that restarts removes the rules of other programs.
const LOOK: Duration = Duration::from_secs(10);
/// Time between two looks at whether packets pass. They cost nothing while there are none.
const LOOK_PACKETS: Duration = Duration::from_millis(400);
/// The same after packets were missing, which may have been on their way, and when people ask for the status.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// The packets that this machine forwards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Forwarding {
    /// This machine's addresses in the CVLAN, with the ranges that the packets come from.
    pub addresses: Vec<IpNet>,
    /// Into these networks.
    pub networks: Vec<Forwarded>,
    /// Except for these longer prefixes, which belong to other routers.
    pub excluded: Vec<IpNet>,
    /// Networks of the machine's other tunnels: the internet is all but these.
    pub tunnels: Vec<IpNet>,
    /// Hosts of these networks that are in the CVLAN themselves. They answer a machine's own address through
    /// their own tunnel, which the machine expects from the router.
    pub members: BTreeSet<IpAddr>,
}

impl Forwarding {
    fn families(&self) -> Families {
        let has = |ipv6| self.networks.iter().any(|own| own.network.addr().is_ipv6() == ipv6);
        Families { ipv4: has(false), ipv6: has(true) }
    }
}

/// Keeps the kernel's side of it.
pub struct Forwarder {
    ifname: String,
    /// The table of this tunnel: two tunnels of one machine have tables of their own.
    filter: FilterTable,
    wanted: watch::Receiver<Forwarding>,
    troubles: watch::Sender<Vec<Warning>>,
    /// Interfaces for which forwarding was switched on here.
    switched_on: BTreeSet<String>,
    rules: Option<Rules>,
    /// Problems of the last check, without those of packets that do not pass.
    found: Vec<Warning>,
    firewall_drops: FirewallDrops,
    silent_networks: SilentNetworks,
    readings: CounterReadings,
    /// The rules of other programs, as they were when packets did not pass.
    ruleset: Option<String>,
    /// Packets of the tunnel's device at the last look.
    packets: u64,
    /// What was wanted until now.
    before: Forwarding,
    lost_networks: Vec<LostNetwork>,
    /// Networks that this machine has been on since its start.
    attached: BTreeSet<IpNet>,
}

/// The rules that were set last.
struct Rules {
    script: String,
    /// As the kernel has shown them since.
    shown: String,
}

impl Forwarder {
    /// For the device `ifname` of a tunnel on `port`.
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

    /// Lets a status wait until the counters were read.
    pub(super) fn counter_requests(&self) -> CounterRequests {
        self.readings.requests(self.wanted.clone())
    }

    /// Runs until the daemon is gone; then nothing of it is left in the kernel.
    pub async fn run(mut self) {
        // Of a process that was killed.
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

    /// Tells within a second that packets do not pass, and that they do again; at once while people wait for it.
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
                // The firewall may have been mended.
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
        // Before the counters, which then have all answers to them.
        let attempts = match self.silent_networks.needs_attempts(Instant::now()) {
            true => {
                let remembered = Duration::from_secs(REMEMBERED_S);
                Some(self.filter.attempts(remembered).await.unwrap_or_default())
            }
            false => None,
        };
        let counted = self.filter.counters().await?;
        // Not before: this task may be ended while it waits.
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
            // A change of the firewall shows only beside the rules that dropped the packets.
            self.rules_compare().await;
        }
        Ok(())
    }

    /// Packets take another way as long as they are dropped here. So a finding ends when somebody changes the
    /// firewall.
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

    /// The problems of the last check, and the networks that the firewall keeps packets from, or that do not answer. A
    /// chain that the check has named says more.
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
                "this machine's firewall drops packets between the CVLAN and {networks}: let it accept forwarded packets \
                 from and to {ifname}, with `iptables -I FORWARD -i {ifname} -j ACCEPT` and `iptables -I FORWARD -o \
                 {ifname} -j ACCEPT`, or with firewalld `firewall-cmd --zone=trusted --add-interface={ifname}`"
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

    /// Brings the kernel to `wanted`. Returns the problems that remain.
    async fn apply_forwarding(&mut self, wanted: &Forwarding) -> Vec<Warning> {
        let mut troubles = Vec::new();
        let interfaces = self.interfaces(wanted, &mut troubles);
        // Where the operator forwards packets, all interfaces are as the operator wants them.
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
            let detail = format!("packets are not forwarded into {networks}: {error}");
            let all = wanted.networks.iter().map(|forwarded| forwarded.network);
            return vec![cut_off("forwarding_failed", detail, all)];
        }
        for name in switched_on {
            match forwarding_set(&name, true) {
                Ok(()) => _ = self.switched_on.insert(name),
                // It comes, or has gone again.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => {
                    let detail = format!(
                        "packets are not forwarded from {name}: {error}; switch it on with sysctl \
                         -w net.ipv4.ip_forward=1"
                    );
                    troubles.push(warning("forwarding_off", detail));
                }
            }
        }
        for name in interfaces.iter().filter(|name| by_operator && !is_forwarding_from(name)) {
            let detail = format!(
                "packets are not forwarded from {name}: switch it on with sysctl -w \
                 net.ipv4.conf.{name}.forwarding=1"
            );
            troubles.push(warning("forwarding_off", detail));
        }
        if wanted.families().ipv6 && !is_forwarding(true) {
            let detail = "IPv6 packets are not forwarded: switch it on with sysctl -w \
                          net.ipv6.conf.all.forwarding=1, and before with accept_ra=2 for an interface that has \
                          its address from a router";
            troubles.push(warning("forwarding_off", detail.to_owned()));
        }
        troubles.extend(self.firewall(wanted).await);
        troubles
    }

    /// Interfaces that the packets and their answers come in by.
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
                    "this machine is an exit, but has no default route for {network} itself: see `ip route`, or choose \
                     another exit"
                );
                troubles.push(cut_off("network_unreachable", detail, [*network]));
            } else if was_on && !is_on {
                let detail = format!(
                    "this machine is the router for {network}, but is no longer on that network: see `ip address`, or \
                     choose another router; if a router leads there now, restart cvland"
                );
                troubles.push(cut_off("network_unreachable", detail, [*network]));
            } else if towards.is_empty() {
                let detail = format!(
                    "this machine is the router for {network}, but has no way there: give it an address in that \
                     network, or choose another router"
                );
                troubles.push(cut_off("network_unreachable", detail, [*network]));
            } else if !towards.iter().any(|name| has_carrier(name)) {
                let names = towards.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
                let detail = format!(
                    "this machine is the router for {network}, but {names} has no connection: check the cable, or \
                     choose another router"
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
        tracing::info!(%table, "rules for networks behind this machine are set");
        self.rules = Some(Rules { script, shown });
        Ok(())
    }

    /// Another program's rules have the last word, and are the operator's.
    async fn firewall(&self, wanted: &Forwarding) -> Option<Warning> {
        let obstacle = self.filter.obstacle(&self.ifname, wanted.families()).await?;
        let Families { ipv4, ipv6 } = obstacle.families;
        let networks = wanted.networks.iter().map(|forwarded| forwarded.network);
        let meant = networks.filter(|network| if network.addr().is_ipv4() { ipv4 } else { ipv6 });
        Some(cut_off("firewall_drops", obstacle.advice, meant))
    }

    /// Switches forwarding off for those of its interfaces that are `meant`. Where the operator has
    /// switched it on for all since, they stay on.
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
                tracing::warn!("packets from {name} are still forwarded: {error}");
            }
            false
        });
    }

    async fn undo(&mut self) {
        self.switch_off(|_| true);
        if self.rules.take().is_some() {
            let table = self.filter.name();
            match self.filter.apply(&no_rules(table)).await {
                Ok(()) => tracing::info!(%table, "rules are removed"),
                Err(error) => tracing::warn!("the table {table} stays: {error}"),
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

/// Warnings about silent networks, one for each way to mend them.
fn nothing_comes_back<'a>(silent: impl Iterator<Item = &'a Forwarded>) -> Vec<Warning> {
    let mut by_advice: BTreeMap<&str, Vec<IpNet>> = BTreeMap::new();
    for Forwarded { network, masquerade, .. } in silent {
        let advice = if is_internet(network) {
            "see whether this machine reaches the internet, or choose another exit"
        } else if *masquerade {
            "see whether a firewall there drops packets of this machine, or choose another \
             router"
        } else {
            "its hosts need a route to the CVLAN through this machine, and firewalls there have \
             to let packets of the CVLAN pass"
        };
        by_advice.entry(advice).or_default().push(*network);
    }
    let warnings = by_advice.into_iter().map(|(advice, networks)| {
        let names = shown(networks.iter().copied());
        let detail = format!("packets go into {names} and nothing comes back: {advice}");
        cut_off("network_silent", detail, networks)
    });
    warnings.collect()
}

/// Packets do not reach these networks.
fn cut_off(code: &str, detail: String, networks: impl IntoIterator<Item = IpNet>) -> Warning {
    let networks = networks.into_iter().map(|network| network.to_string()).collect();
    Warning { networks, ..warning(code, detail) }
}
