//! `cvlancli status`: prints a short summary of the machine's state.

use super::{Format, print, print_json};
use crate::ctrl::status::{AWAY, DELETED, Status, UNREACHED};
use crate::lock::abbreviate;
use cvlan_base::flows::FlowLogs;
use cvlan_link::local::{DnsStatus, DropCounter, Dropped};
use std::fmt::Write;

pub(super) const UNBLOCK_REMEDY: &str = "if traffic to the CVLAN's subnets is still blocked, `sudo cvlancli down` sends it to the local network";
const PORTAL_REMEDY: &str = "if this network has a login page (captive portal), or the tunnel blocks the connection, run `cvlancli down --for 5m`";

/// Prints it. `verbose` adds the sync state, packet counters, and a line for each peer.
pub fn show(status: &Status, verbose: bool, format: Format) -> anyhow::Result<()> {
    match format {
        Format::Json => print_json(status),
        Format::Table => {
            print(&text(status, verbose));
            Ok(())
        }
    }
}

const EXIT_REMEDY: &str = "to close it, run `sudo cvlancli set --offered-routes-only --offer-routes \
    PREFIXES` with all of this machine's routes";

fn flow_logs_summary(status: &Status) -> Option<&'static str> {
    match FlowLogs::parse(status.flow_logs.as_deref()?)? {
        FlowLogs::Off => None,
        FlowLogs::On => Some(
            "on: administrators see the peers, ports and sizes of connections through the tunnel, \
             but no content or internet addresses",
        ),
        FlowLogs::Internet => Some(
            "on: administrators see the peers, ports and sizes of connections through the tunnel, \
             and the internet addresses reached through an exit node, but no content",
        ),
    }
}

fn text(status: &Status, verbose: bool) -> String {
    if status.name.is_empty() || (status.status == DELETED && !status.running) {
        // Not enrolled, disabled or deleted: the control daemon's own text gives the remedy.
        return status.to_string();
    }
    let mut text = String::new();
    let mut line = |term: &str, value: &str| _ = writeln!(text, "{term:<12} {value}");
    let Status { name, cvlan, tenant, addresses, .. } = status;
    line("machine", &format!("{name} in {cvlan} of {tenant}"));
    let state = if status.is_refused() { "refused" } else { &status.status };
    line("node", &format!("{} ({state})", status.node_id));
    line("addresses", &addresses.join(", "));
    if !status.networks.is_empty() {
        line("router for", &status.networks.join(", "));
    }
    for route in &status.forwards {
        let nodes = match route.node_count {
            0 => "no node".to_owned(),
            count => abbreviate(&route.nodes, count as usize),
        };
        line("forwards", &format!("{} for {nodes}", route.prefix));
        let networks = abbreviate(&route.own_networks, route.own_networks.len());
        if route.opens_own_networks {
            line("exit opens", &format!("this machine's own network {networks}; {EXIT_REMEDY}"));
        } else if !networks.is_empty() {
            line(
                "exit omits",
                &format!("this machine's own network {networks}, which needs a subnet route"),
            );
        }
    }
    if let Some(summary) = super::lock::summary(status) {
        line("lock", &summary);
    }
    if let Some(routes) =
        status.lock.as_ref().map(|it| &it.ignored_routes).filter(|it| !it.is_empty())
    {
        let routes = abbreviate(routes, routes.len());
        line(
            "ignored",
            &format!("the route to {routes}, except for the addresses that the lock lists"),
        );
    }
    let controller = match (status.running, status.connected) {
        (false, _) => "cvlan-ctrl is not running: no updates are received".to_owned(),
        (true, true) => format!("connected to {}", status.controller),
        (true, false) if status.error.is_empty() => "connecting".to_owned(),
        (true, false) => format!("not connected: {}", status.error),
    };
    line("controller", &controller);
    if let Some(refusal) = &status.renewal_refusal {
        line(if status.is_refused() { "remedy" } else { "warning" }, refusal);
    } else if status.running && !status.connected && status.is_ready() {
        line("remedy", PORTAL_REMEDY);
    }
    line("certificate", &status.certificate_summary());
    if let Some(at) = status.key_expires_at {
        line("key expiry", &at.to_utc_text());
    }
    if let Some(summary) = flow_logs_summary(status) {
        line("flow logs", summary);
    }
    if let Some(ssh) = status.ssh_report.as_ref().filter(|ssh| ssh.server == "broken") {
        line("ssh", &format!("broken: {}", ssh.detail));
    } else if status.ssh {
        line("ssh", "on: SSH rules grant logins on this machine; see `sudo cvlancli ssh status`");
    }
    if verbose {
        line("checkpoint", &status.checkpoint);
        line("data plane", status.data_plane.as_deref().unwrap_or("not responding"));
        line("full maps", &format!("{} ({} total)", status.full_maps, status.full_maps_total));
        line("deltas", &format!("{} ({} total)", status.deltas, status.deltas_total));
    }
    let tunnel = match status.data_plane.as_deref() {
        None => "cvland is not running: no traffic passes",
        Some("") => "cvland is not configured: check its log",
        Some(_) => "up",
    };
    if let Some(down) = status.down_summary() {
        line("tunnel", &down);
        return text;
    }
    line("tunnel", tunnel);
    if status.data_plane.is_none() {
        line("remedy", &format!("check the log of cvland; {UNBLOCK_REMEDY}"));
    }
    if let Some(exit) = status.exit_summary() {
        line("internet", &format!("through {exit}"));
    }
    if status.blocks_lan {
        line("LAN", "blocked; to allow it, run `cvlancli set --exit-lan-access`");
    }
    if status.ignores_routes {
        line("routes", "not accepted; to use them, run `cvlancli set --accept-routes`");
    }
    if !status.accepted_prefixes.is_empty() {
        let accepted = status.accepted_prefixes.join(", ");
        line(
            "routes",
            &format!(
                "accepted only for {accepted}; to use all, run `cvlancli set --accept-routes`"
            ),
        );
    }
    if let Some(dns) = &status.dns {
        let has_failed = status.warnings.iter().any(|warning| warning.code.starts_with("dns_"));
        let is_off = dns.method == DnsStatus::HOSTS && !has_failed && status.lock.is_none();
        let remedy = if is_off {
            "; `cvlancli set --accept-dns` adds short names, wildcards and split DNS"
        } else {
            ""
        };
        line("names", &(names_summary(dns) + remedy));
        if verbose {
            line("dns packets", &format!("{} received, {} dropped", dns.queries, dns.dropped));
        }
    }
    if let Some(blocked) = status.blocked_summary().filter(|_| !status.ignores_routes) {
        line(
            "blocked",
            &format!(
                "{blocked}; `cvlancli set --accept-routes=false` sends the packets for all \
                 subnets to the local network instead"
            ),
        );
    }
    line("relay", if status.relay.is_empty() { "not connected" } else { &status.relay });
    if !status.proxy.is_empty() {
        line(
            "proxy",
            &format!("{}, SOCKS5 and HTTP: programs use it instead of a TUN device", status.proxy),
        );
    }
    let count = |path: &str| status.peers.iter().filter(|peer| peer.path == path).count();
    let (direct, relayed) = (count("direct"), count("relayed"));
    let (unreached, away) = (count(UNREACHED), count(AWAY));
    line(
        "peers",
        &format!("{direct} direct, {relayed} relayed, {unreached} unreachable, {away} offline"),
    );
    for warning in &status.warnings {
        line("warning", &warning.detail);
    }
    for peer in status.peers.iter().filter(|peer| peer.path == UNREACHED) {
        line("unreachable", &format!("{}: {}", peer.name, peer.reason));
    }
    let with_names = |dropped: &Dropped| {
        let [from, to] = [&dropped.from, &dropped.to].map(|ip| status.name_of(ip).to_owned());
        Dropped { from, to, ..dropped.clone() }
    };
    for dropped in status.lock.iter().flat_map(|lock| Dropped::recent(&lock.dropped)) {
        line("dropped", &format!("{}: not in the lock", with_names(dropped).traffic()));
    }
    for dropped in Dropped::recent(&status.dropped) {
        line("dropped", &with_names(dropped).to_string());
    }
    if verbose && !status.drop_counters.is_empty() {
        let summary = DropCounter::summary(&status.drop_counters);
        line("discarded", &format!("{summary}; `cvlancli debug` explains them"));
    } else if !status.drop_counters.is_empty() {
        // Released versions print this row, so it stays without its counters.
        line("discarded", "some packets, which is normal if connections work; see --verbose");
    }
    if verbose {
        let _ = status.write_peers(&mut text);
    }
    text
}

fn names_summary(dns: &DnsStatus) -> String {
    let address = Some(&dns.address).filter(|it| !it.is_empty() && !dns.servers.contains(it));
    let servers: Vec<&str> = dns.servers.iter().chain(address).map(String::as_str).collect();
    match dns.method.as_str() {
        DnsStatus::CAPTURE => format!("cvland answers DNS queries to {}", servers.join(", ")),
        DnsStatus::LOCAL_RESOLVER => "cvland answers the queries of the local resolver".to_owned(),
        DnsStatus::HOSTS => "hosts file only".to_owned(),
        DnsStatus::NONE => "disabled by CVLAN_NAMES=none".to_owned(),
        newer => newer.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ctrl::status::PeerStatus;
    use cvlan_tunnel::DropReason;
    use cvlan_tunnel_state::report::drop_counters;

    #[test]
    fn a_refused_renewal_replaces_the_portal_remedy() {
        for (until, refusal, expected) in [
            ("2020-01-01T00:00:00Z", Some("why"), ["(refused)", "remedy       why", "expired on"]),
            ("2020-01-01T00:00:00Z", None, ["(active)", PORTAL_REMEDY, "expired on"]),
            ("2999-01-01T00:00:00Z", Some("why"), ["(active)", "warning      why", "valid until"]),
        ] {
            let status = Status {
                name: "web".into(),
                status: "active".into(),
                addresses: vec!["100.64.0.2/24".into()],
                data_plane: Some("1".into()),
                running: true,
                certificate_until: until.into(),
                renewal_refusal: refusal.map(Into::into),
                ..Status::default()
            };
            let shown = text(&status, false);
            assert!(expected.iter().all(|it| shown.contains(it)), "{shown}");
            assert_eq!(shown.contains(PORTAL_REMEDY), refusal.is_none());
        }
    }

    #[test]
    fn the_verbose_form_has_every_value_that_cvlan_ctrl_prints() {
        let mut values = (100..).map(|n| format!("v{n}"));
        let mut value = || values.next().unwrap();
        let peer = PeerStatus {
            name: value(),
            ipv4: value(),
            endpoint: Some(value()),
            handshake_age_ms: Some(905_000),
            ..PeerStatus::default()
        };
        let status = Status {
            node_id: value(),
            name: value(),
            tenant: value(),
            cvlan: value(),
            status: value(),
            addresses: vec![value()],
            networks: vec![value()],
            blocked_routes: vec![value()],
            certificate_until: value(),
            checkpoint: value(),
            full_maps: 901,
            full_maps_total: 902,
            deltas: 903,
            deltas_total: 904,
            running: true,
            connected: true,
            controller: value(),
            data_plane: Some(value()),
            relay: value(),
            proxy: value(),
            exit: Some(value()),
            peers: vec![peer],
            ..Status::default()
        };
        let (expected, shown) = (status.to_string(), text(&status, true));
        let numbers = expected.split(|c: char| !c.is_ascii_digit());
        let numbers: Vec<&str> = numbers.filter(|number| number.len() == 3).collect();
        assert_eq!(numbers.len(), 23, "{expected}");
        for number in numbers {
            assert!(shown.contains(number), "{number} is missing in\n{shown}");
        }
    }

    #[test]
    fn summary_includes_problems() {
        let peer = |name: &str, path: &str| PeerStatus {
            name: name.into(),
            path: path.into(),
            reason: "it does not answer".into(),
            ..PeerStatus::default()
        };
        let dropped = |from: &str, rule: Option<&str>, packets: u64| Dropped {
            from: from.into(),
            to: "10.0.0.2".into(),
            port: "tcp/22".into(),
            rule: rule.map(str::to_owned),
            packets,
            seconds: 3,
        };
        let old = Dropped { seconds: 3_600, ..dropped("9.9.9.8", None, 1) };
        let first = dropped("10.0.0.3", Some("no-ssh"), 12);
        let status = Status {
            addresses: vec!["10.0.0.2/24".into()],
            dropped: vec![first, dropped("9.9.9.9", None, 1), old],
            drop_counters: drop_counters(&[
                (DropReason::InvalidMac1, 3),
                (DropReason::Replayed, 1),
            ]),
            name: "web".into(),
            cvlan: "office".into(),
            tenant: "acme".into(),
            running: true,
            connected: true,
            controller: "https://c:1".into(),
            peers: vec![
                PeerStatus { ipv4: "10.0.0.3".into(), ..peer("a", "direct") },
                peer("b", AWAY),
                peer("db", UNREACHED),
            ],
            ..Status::default()
        };
        let counters = "3 invalid_mac1, 1 replayed";
        assert!(text(&status, true).contains(counters));
        let text = text(&status, false);
        assert!(!text.contains(counters), "{text}");
        for line in [
            "machine      web in office of acme",
            "controller   connected to https://c:1",
            "tunnel       cvland is not running: no traffic passes",
            "peers        1 direct, 0 relayed, 1 unreachable, 1 offline",
            "unreachable  db: it does not answer",
            "dropped      12 packets from a to web, tcp/22, 3 s ago: denied by rule no-ssh",
            "dropped      1 packet from 9.9.9.9 to web, tcp/22, 3 s ago: no rule allows this traffic",
        ] {
            assert!(text.lines().any(|shown| shown == line), "{line:?} is missing in\n{text}");
        }
        assert!(text.contains("cvlancli down"), "{text}");
        assert!(!text.contains("9.9.9.8"), "an hour ago");
    }
}
