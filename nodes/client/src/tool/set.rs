//! `cvlancli set`: changes and shows the settings that apply without a restart.

use super::{Format, print, print_json, table};
use crate::ctrl::status::DaemonLocation;
use crate::ctrl::{CtrlRequest, ask_cvland};
use crate::preferences::{
    CtrlChange, CtrlPreferences, HostChange, HostPreferences, HostRequest, InterfacePattern,
    OverlapMode, RelayTransport,
};
use anyhow::{Context, Result};
use clap::ValueEnum;
use clap::builder::{BoolishValueParser, TypedValueParser};
use cvlan_base::net::address::prefix_parse;
use cvlan_link::local::{LocalError, REQUEST_UNKNOWN};
use cvlan_link::settings::List;
use cvlan_tunnel::AcceptedRoutes;
use ipnet::IpNet;
use serde::Serialize;
use std::collections::BTreeSet;
use std::io::Write;

#[derive(clap::Args)]
pub struct Set {
    /// Send packets for the CVLAN's subnets through their subnet routers. Takes true, false, or the only prefixes to
    /// accept, such as 10.1.0.0/16,fd00:1::/48. A prefix may cover several routes, or a part of one
    #[arg(long, value_name = "BOOL|PREFIXES", num_args = 0..=1, default_missing_value = "true", value_parser = parse_accepted)]
    accept_routes: Option<AcceptedRoutes>,
    /// Keep packets for peers, routed subnets and the exit node in the tunnel, whatever the local network announces: for
    /// public Wi-Fi. Only containers and other VPNs keep their parts of a subnet. Overrides --overlap
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    strict_routes: Option<bool>,
    /// Let cvland answer this machine's DNS queries. Otherwise only the names in /etc/hosts resolve
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    accept_dns: Option<bool>,
    /// Allow connections to the local networks while an exit node is in use
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", value_parser = BoolishValueParser::new(), hide_possible_values = true, alias = "exit-node-allow-lan-access")]
    exit_lan_access: Option<bool>,
    /// Where to send packets if a subnet routed through the CVLAN lies inside the range of the local network
    #[arg(long, value_name = "WINNER", value_enum)]
    overlap: Option<OverlapMode>,
    /// Trust the LAN that this interface is connected to now. If a routed subnet lies inside its range, packets for
    /// that subnet go to the LAN instead of the tunnel. The LAN is recognised by its default gateway
    #[arg(long, value_name = "INTERFACE")]
    trust_network: Option<String>,
    /// Stop trusting the LAN whose default gateway has this IP or MAC address; `cvlancli set` lists the known
    /// networks
    #[arg(long, value_name = "ADDRESS")]
    forget_network: Option<String>,
    /// Offer these comma-separated prefixes as a subnet router, in place of the previous ones; '' offers none.
    /// An administrator approves each route
    #[arg(long, value_name = "PREFIXES", visible_alias = "advertise-routes", alias = "offer-route", value_parser = |text: &str| List::read(text, prefix_parse))]
    offer_routes: Option<List<IpNet>>,
    /// Forward only the subnets of --offer-routes, and be an exit node only if they include 0.0.0.0/0 or ::/0. Otherwise an
    /// administrator can route any prefix through this machine. Needs root
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    offered_routes_only: Option<bool>,
    /// Exempt the CVLAN's packets from Tailscale's firewall rule that drops 100.64.0.0/10. The access rules and the rest of
    /// the host's firewall still apply. Needs root
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    tailscale_exemption: Option<bool>,
    /// How to relay packets for peers without a direct path. It applies to both directions
    #[arg(long, value_name = "TRANSPORT", value_enum)]
    relay_transport: Option<RelayTransport>,
    /// Resolve short names also for containers on Docker's user-defined networks
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    docker_short_names: Option<bool>,
    /// Comma-separated interfaces, such as a container bridge, from which this machine's CVLAN addresses may be
    /// reached without access rules. Their hosts may also be masqueraded into the CVLAN. Replaces the current list. A
    /// name may end in `*`. Needs root
    #[arg(long, value_name = "NAMES")]
    trusted_interfaces: Option<List<InterfacePattern>>,
    /// Forward connections into the CVLAN only from containers, inbound subnets and trusted interfaces. Otherwise every
    /// host that this machine masquerades gets its access, such as a hotspot's clients. Needs root
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    forward_trusted_only: Option<bool>,
    /// Let this local user run the commands `set`, `down`, `up` and `exit` without sudo; '' allows only root. Needs
    /// root
    #[arg(long, value_name = "USER")]
    operator: Option<String>,
}

#[derive(Serialize)]
struct Preferences {
    #[serde(flatten)]
    host: HostPreferences,
    /// Absent while the control daemon does not respond.
    #[serde(flatten)]
    ctrl: Option<CtrlPreferences>,
}

fn parse_accepted(text: &str) -> Result<AcceptedRoutes, String> {
    let command = clap::Command::default();
    if let Ok(accepts) = BoolishValueParser::new().parse_ref(&command, None, text.as_ref()) {
        return Ok(if accepts { AcceptedRoutes::All } else { AcceptedRoutes::Only(Vec::new()) });
    }
    let expected = "give true, false, or prefixes that are separated by commas";
    let List(prefixes) =
        List::read(text, prefix_parse).map_err(|it| format!("{it}; {expected}"))?;
    if prefixes.is_empty() {
        return Err(expected.to_owned());
    }
    Ok(AcceptedRoutes::Only(BTreeSet::from_iter(prefixes).into_iter().collect()))
}

/// Applies the flags. Without any, prints the settings.
pub async fn run(daemon: &DaemonLocation, flags: Set, format: Format) -> Result<()> {
    let ctrl_change = CtrlChange {
        offer_routes: flags.offer_routes.map(|list| list.0),
        operator: flags.operator,
    };
    let host_change = HostChange {
        accept_routes: flags
            .accept_routes
            .as_ref()
            .map(|it| *it != AcceptedRoutes::Only(Vec::new())),
        accepted_prefixes: match flags.accept_routes {
            Some(AcceptedRoutes::Only(prefixes)) => prefixes,
            Some(AcceptedRoutes::All) | None => Vec::new(),
        },
        strict_routes: flags.strict_routes,
        accept_dns: flags.accept_dns,
        offered_routes_only: flags.offered_routes_only,
        tailscale_exemption: flags.tailscale_exemption,
        relay_transport: flags.relay_transport,
        overlap: flags.overlap,
        exit_lan_access: flags.exit_lan_access,
        docker_short_names: flags.docker_short_names,
        trusted_interfaces: flags.trusted_interfaces.map(|list| list.0),
        forward_trusted_only: flags.forward_trusted_only,
        trust_network: flags.trust_network,
        forget_network: flags.forget_network,
    };
    let changes_ctrl = ctrl_change != CtrlChange::default();
    let is_change = changes_ctrl || host_change != HostChange::default();
    let offer = ctrl_change.offer_routes.iter().flatten().next().copied();

    let ctrl = daemon.request::<CtrlPreferences>(CtrlRequest::Set(ctrl_change)).await;
    let ctrl = match changes_ctrl {
        true => Some(ctrl?.context("cvlan-ctrl is not responding: start it, then try again")?),
        false => ctrl.unwrap_or_default(),
    };
    let host = ask_host(daemon, HostRequest::Set(host_change)).await?;
    let host = host.context("cvland is not responding: start it, then try again")?;

    if let Some(prefix) = offer {
        let name = daemon.status().await?.name;
        let hint = format!(
            "The offered route appears in `cvlanctl route list` within 15 seconds. If it is new, an administrator approves it with:\n  cvlanctl route approve {prefix} --via {name}"
        );
        let _ = writeln!(std::io::stderr(), "{hint}");
    }
    let preferences = Preferences { host, ctrl };
    match format {
        Format::Json => print_json(&preferences)?,
        Format::Table if is_change => {}
        Format::Table => print(&text(&preferences)),
    }
    Ok(())
}

/// Returns `None` if the data daemon does not respond. Root needs no control daemon for this.
pub(super) async fn ask_host(
    daemon: &DaemonLocation,
    request: HostRequest,
) -> Result<Option<HostPreferences>> {
    let is_unknown = |error: &anyhow::Error| {
        error.downcast_ref::<LocalError>().is_some_and(|error| error.code() == REQUEST_UNKNOWN)
    };
    match daemon.request(CtrlRequest::Host(request.clone())).await {
        Ok(Some(reply)) => Ok(reply),
        Err(error) if !is_unknown(&error) => Err(error),
        Ok(None) | Err(_) => Ok(ask_cvland(&daemon.cvland_socket()?, &request).await?),
    }
}

fn text(Preferences { host, ctrl }: &Preferences) -> String {
    let list =
        |items: Vec<String>| if items.is_empty() { "none".to_owned() } else { items.join(",") };
    let overlap = host.overlap.to_possible_value().map(|value| value.get_name().to_owned());
    let trusted = host.trusted_interfaces.iter().map(|name| name.as_str().to_owned());
    let accepted = match host.accepted_prefixes.as_slice() {
        [] => host.accept_routes.to_string(),
        prefixes => list(prefixes.iter().map(IpNet::to_string).collect()),
    };
    let mut rows = vec![
        ("accept-routes", accepted),
        ("accept-dns", host.accept_dns.to_string()),
        ("exit-lan-access", host.exit_lan_access.to_string()),
        ("overlap", overlap.unwrap_or_default()),
        ("docker-short-names", host.docker_short_names.to_string()),
        ("trusted-interfaces", list(trusted.collect())),
        ("offered-routes-only", host.offered_routes_only.to_string()),
    ];
    if let Some(ctrl) = ctrl {
        rows.push(("offer-routes", list(ctrl.offer_routes.iter().map(IpNet::to_string).collect())));
        rows.push(("operator", list(ctrl.operator.iter().map(|it| it.name.clone()).collect())));
    }
    rows.push(("tailscale-exemption", host.tailscale_exemption.to_string()));
    let transport = host.relay_transport.to_possible_value().map(|it| it.get_name().to_owned());
    rows.push(("relay-transport", transport.unwrap_or_default()));
    rows.push(("strict-routes", host.strict_routes.to_string()));
    rows.push(("forward-trusted-only", host.forward_trusted_only.to_string()));
    for known in &host.known_networks {
        let source = if known.is_trusted {
            "trusted by a user"
        } else {
            "recognised because its subnet router is on it"
        };
        rows.push(("known network", format!("{}, {source}", known.id)));
    }
    table(&Vec::from_iter(rows.into_iter().map(|(name, value)| vec![name.to_owned(), value])))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accept_routes_takes_a_boolean_or_prefixes() {
        for (text, expected) in [
            ("on", "Ok(All)"),
            ("FALSE", "Ok(Only([]))"),
            ("0", "Ok(Only([]))"),
            ("fd05::/48, 10.1.0.0/16,10.1.0.0/16", "Ok(Only([10.1.0.0/16, fd05::/48]))"),
            ("", "give true, false, or prefixes"),
            ("true,10.1.0.0/16", "is not a network"),
            ("10.1.0.9", "use 10.1.0.9/32"),
            ("10.1.0.9/16", "10.1.0.0/16"),
        ] {
            let parsed = format!("{:?}", parse_accepted(text));
            assert!(parsed.contains(expected), "{text}: {parsed}");
            assert_eq!(parsed.starts_with("Ok"), expected.starts_with("Ok"), "{text}");
        }
    }
}
