//! The tenant and the CVLAN that `cvlan-api setup` selects or creates.

use crate::setup::cvlanctl::{cvlanctl, fetch, list};
use crate::setup::program::{output, run};
use crate::setup::prompt::{ask, is_interactive, report};
use crate::setup::range;
use crate::setup::tailnet::Tailnet;
use anyhow::{bail, ensure};
use clap::Args;
use cvlan_core::net::address::ipv4_parse;
use cvlan_core::node::app_range::{IPV4_RANGE, unsupported_range};
use ipnet::Ipv4Net;
use serde::Deserialize;
use std::net::{IpAddr, ToSocketAddrs};

const DEFAULT_TENANT: &str = "main";
const DEFAULT_CVLAN: &str = "office";

/// The network options of `cvlan-api setup`.
#[derive(Args, Default)]
pub struct NetworkOptions {
    /// Name of the tenant, which owns networks [default: main, or the only one of an established cluster]
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
    /// Name of the network [default: office, or the only one of an established cluster]
    #[arg(long, value_name = "NAME")]
    cvlan: Option<String>,
    /// IPv4 range of the network [default: a /24; on a terminal, a /22 that avoids this host's networks]
    #[arg(long, value_name = "CIDR", value_parser = ipv4_parse)]
    ipv4: Option<Ipv4Net>,
    /// Let the stock Tailscale apps join the network (preview), whose range then comes from 100.64.0.0/10 [default:
    /// ask, together with the question about a gateway]
    #[arg(long, conflicts_with = "no_apps")]
    apps: bool,
    /// Do not ask about Tailscale apps
    #[arg(long)]
    no_apps: bool,
    /// Choose a range that your Tailscale network does not use, so that servers can be in both. FILE is the output of `tailscale status --json`
    #[arg(long, value_name = "FILE", value_parser = Tailnet::read)]
    tailnet: Option<Tailnet>,
}

/// A CVLAN that exists.
pub struct Network {
    pub tenant: String,
    pub cvlan: String,
}

/// An item of `cvlanctl tenant list`.
#[derive(Deserialize)]
struct ListedTenant {
    slug: String,
}

/// An item of `cvlanctl cvlan list`.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ListedCvlan {
    name: String,
    ipv4_cidr: String,
    ipv6_cidr: String,
    apps: Option<bool>,
}

impl ListedCvlan {
    fn ipv4(&self) -> Option<Ipv4Net> {
        self.ipv4_cidr.parse().ok()
    }

    fn accepts_apps(&self) -> bool {
        self.apps == Some(true)
    }

    fn has_app_ranges(&self) -> bool {
        let ipv6 = self.ipv6_cidr.parse().ok();
        self.ipv4().is_some_and(|ipv4| unsupported_range(ipv4, ipv6).is_none())
    }
}

impl Network {
    pub fn print_install_command(&self) -> anyhow::Result<()> {
        let create = ["token", "create", "--install", "--expires", "24h", "--max-uses", "10"];
        run(cvlanctl().args(["-t", &self.tenant]).args(create).args(["--cvlan", &self.cvlan]))
    }

    /// The beginning of the command that changes the CVLAN, for messages.
    fn update_command(&self) -> String {
        format!("cvlanctl -t {} cvlan update {}", self.tenant, self.cvlan)
    }
}

impl NetworkOptions {
    /// A flag that asks for something which only a login can set up.
    pub fn request(&self) -> Option<&'static str> {
        let tailnet = self.tailnet.as_ref().map(|_| "--tailnet");
        self.apps.then_some("--apps").or(self.ipv4.map(|_| "--ipv4")).or(tailnet)
    }

    /// Rejects an impossible request before `setup` changes anything. `joins`: the controller joins
    /// an existing cluster.
    pub fn check(&self, joins: bool) -> anyhow::Result<()> {
        ensure!(
            !joins || self.tailnet.is_none(),
            "--tailnet cannot be used when this controller joins an existing cluster"
        );
        if let Some(flag) = self.request().filter(|_| joins) {
            bail!(
                "{flag} cannot be used when this controller joins an existing cluster (hint: use \
                 it with `cvlanctl cvlan create`)"
            );
        }
        if let Some(ipv4) = self.ipv4.filter(|ipv4| self.apps && !range::suits_apps(*ipv4)) {
            bail!(
                "Tailscale apps need a range inside {IPV4_RANGE}, and {ipv4} is not (hint: omit --ipv4, or --apps)"
            );
        }
        Ok(())
    }

    /// Returns the network that the options name, and creates what is missing of it. `is_new`: the cluster still has its first
    /// password. An established cluster gets no second tenant or CVLAN, so there an unknown name goes to [`report_unselected`].
    pub fn select_or_create(
        &self,
        host: &str,
        is_new: bool,
        may_ask: bool,
    ) -> anyhow::Result<Option<Network>> {
        // A script that sets up a new cluster relies on the default names.
        let is_scripted = is_new && !is_interactive();
        let select = |given: &Option<String>, existing: &[&str], default: &'static str| {
            let given = given.as_deref().or(is_scripted.then_some(default));
            select_name(given, existing, default).map(str::to_owned)
        };

        let tenants: Vec<ListedTenant> = list(&["tenant", "list"])?;
        let slugs: Vec<&str> = tenants.iter().map(|tenant| tenant.slug.as_str()).collect();
        let tenant = select(&self.tenant, &slugs, DEFAULT_TENANT);
        let Some(tenant) = tenant.as_deref() else {
            return report_unselected("--tenant", None, &slugs, may_ask);
        };
        if fetch::<ListedTenant>(&["tenant", "get", tenant]).is_err() {
            if !may_create(is_new, tenant, &slugs) {
                return report_unselected("--tenant", Some(tenant), &slugs, may_ask);
            }
            output(cvlanctl().args(["tenant", "create", tenant]))?;
            report!("created the tenant {tenant}; this name cannot be changed");
        }

        let cvlans: Vec<ListedCvlan> = list(&["-t", tenant, "cvlan", "list"])?;
        let names: Vec<&str> = cvlans.iter().map(|cvlan| cvlan.name.as_str()).collect();
        let name = select(&self.cvlan, &names, DEFAULT_CVLAN);
        let Some(name) = name.as_deref() else {
            return report_unselected("--cvlan", None, &names, may_ask);
        };
        let mut network = Network { tenant: tenant.to_owned(), cvlan: name.to_owned() };
        if let Ok(existing) = fetch::<ListedCvlan>(&["-t", tenant, "cvlan", "get", name]) {
            network.cvlan.clone_from(&existing.name);
            report!("using CVLAN {} of tenant {tenant}, {}", existing.name, existing.ipv4_cidr);
            self.print_tailnet_advice(&network, &existing, &cvlans);
            self.check_agreement(&network, &existing)?;
            if self.apps && !existing.accepts_apps() {
                output(cvlanctl().args(["-t", tenant, "cvlan", "update", name, "--apps", "on"]))?;
                print_apps_accepted(&network);
            }
        } else if may_create(is_new, name, &names) {
            self.create(&network, host, &cvlans, may_ask)?;
        } else {
            return report_unselected("--cvlan", Some(name), &names, may_ask);
        }
        Ok(Some(network))
    }

    fn print_tailnet_advice(&self, network: &Network, cvlan: &ListedCvlan, all: &[ListedCvlan]) {
        if let Some((tailnet, ipv4)) = self.tailnet.as_ref().zip(cvlan.ipv4()) {
            let mut taken = range::host_networks();
            taken.extend(all.iter().filter_map(ListedCvlan::ipv4));
            report!("{}", tailnet.advice(ipv4, &taken, &network.update_command()));
        }
    }

    /// Rejects options that contradict the CVLAN. `setup` never renumbers nodes or cuts off apps.
    fn check_agreement(&self, network: &Network, existing: &ListedCvlan) -> anyhow::Result<()> {
        // The first command stays valid after a widening.
        let ipv4 = self.ipv4.filter(|ipv4| existing.ipv4().is_none_or(|it| !it.contains(ipv4)));
        let enables_apps = self.apps && !existing.accepts_apps();
        let flags = match ipv4 {
            Some(ipv4) if enables_apps => format!("--apps on --ipv4 {ipv4} --ipv6 auto"),
            Some(ipv4) => format!("--ipv4 {ipv4}"),
            None if enables_apps && !existing.has_app_ranges() => {
                "--apps on --ipv4 auto".to_owned()
            }
            None => return Ok(()),
        };
        bail!(
            "CVLAN {} needs another range for these options, and setup does not change a range \
             (hint: {} {flags})",
            network.cvlan,
            network.update_command()
        )
    }

    fn create(
        &self,
        network: &Network,
        host: &str,
        others: &[ListedCvlan],
        may_ask: bool,
    ) -> anyhow::Result<()> {
        let addresses: Vec<Ipv4Net> = resolve_ipv4(host).collect();
        if let Some(ipv4) = self.ipv4 {
            ensure!(
                range::find_overlap(ipv4, &addresses).is_none(),
                "{ipv4} contains the address of {host}, which machines could then not reach (hint: choose another range)"
            );
        }

        let is_open = !self.apps && !self.no_apps && self.ipv4.is_none_or(range::suits_apps);
        let question = format!(
            "Will Tailscale's apps join this network? They need a range inside {IPV4_RANGE}."
        );
        let accepts_apps = self.apps || (is_open && may_ask && ask(&question, false)?);

        let host_networks = range::host_networks();
        // Scripts rely on the controller's default range.
        let ipv4 = if self.ipv4.is_none() && (is_interactive() || self.tailnet.is_some()) {
            let ranges = others.iter().filter_map(ListedCvlan::ipv4);
            let mut taken: Vec<Ipv4Net> =
                ranges.chain(addresses).chain(host_networks.iter().copied()).collect();
            taken.extend(self.tailnet.iter().flat_map(|tailnet| &tailnet.0));
            // Without a free range the default applies, with the warning below.
            range::choose(accepts_apps, &taken)
        } else {
            self.ipv4
        };

        let ipv4 = ipv4.map(|ipv4| format!("--ipv4={ipv4}"));
        let mut create =
            vec!["-t", &network.tenant, "cvlan", "create", &network.cvlan, "--ipv6=auto"];
        create.extend(ipv4.as_deref());
        create.extend(accepts_apps.then_some("--apps"));
        let created: ListedCvlan = fetch(&create)?;
        print_choices(network, host, &created);
        self.print_tailnet_advice(network, &created, others);
        if accepts_apps && self.tailnet.is_none() {
            report!(
                "If servers also run Tailscale, check the range: repeat this command with --tailnet FILE"
            );
        }
        if let Some(other) = created.ipv4().and_then(|it| range::find_overlap(it, &host_networks)) {
            report!(
                "warning: {} overlaps {other}, a network of this host; change the range before machines join",
                created.ipv4_cidr
            );
        }
        Ok(())
    }
}

/// Returns the given name, or else the only one. The default applies if nothing exists, or if it is among several.
fn select_name<'a>(
    given: Option<&'a str>,
    existing: &[&'a str],
    default: &'a str,
) -> Option<&'a str> {
    match (given, existing) {
        (Some(name), _) | (None, &[name]) => Some(name),
        (None, _) => (existing.is_empty() || existing.contains(&default)).then_some(default),
    }
}

fn may_create(is_new: bool, name: &str, existing: &[&str]) -> bool {
    // If the list has the name, only its lookup has failed, and so will its creation.
    is_new || existing.is_empty() || existing.contains(&name)
}

/// Fails if `setup` asks questions, and so has a user. Otherwise it warns, because a playbook repeats its command after a rename.
fn report_unselected(
    flag: &str,
    name: Option<&str>,
    existing: &[&str],
    may_ask: bool,
) -> anyhow::Result<Option<Network>> {
    let cause =
        name.map_or_else(|| format!("{flag} is required"), |name| format!("{name} does not exist"));
    let message = format!(
        "{cause}, so setup changes no network and prints no install command (hint: pass {flag} with one of {})",
        existing.join(", ")
    );
    ensure!(!may_ask, message);
    report!("warning: {message}");
    Ok(None)
}

/// Behind NAT, no interface has the address at which machines reach this host.
fn resolve_ipv4(host: &str) -> impl Iterator<Item = Ipv4Net> {
    let addresses = (host, 0).to_socket_addrs().into_iter().flatten();
    addresses.filter_map(|address| match address.ip() {
        IpAddr::V4(address) => Some(address.into()),
        IpAddr::V6(_) => None,
    })
}

/// Names the choices that are harder to change once nodes have joined.
fn print_choices(network: &Network, host: &str, created: &ListedCvlan) {
    let (name, update) = (&network.cvlan, network.update_command());
    report!(
        "created CVLAN {name} with the range {}; its nodes are named NODE.{name}.internal",
        created.ipv4_cidr
    );
    report!("To widen or move the range:\n  {update} --ipv4 CIDR");
    if created.accepts_apps() {
        print_apps_accepted(network);
    } else if !created.has_app_ranges() {
        report!(
            "To accept Tailscale apps, which changes the nodes' addresses:\n  {update} --apps on --ipv4 auto"
        );
    }
    if host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() {
        report!(
            "Machines and phones will store the address {host}. Use a DNS name instead if the controller's address may change."
        );
    }
}

fn print_apps_accepted(network: &Network) {
    report!(
        "CVLAN {} accepts Tailscale apps. To let users log in without a token:\n  {} --self-service on",
        network.cvlan,
        network.update_command()
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_only_name_wins_over_the_default() {
        for (given, existing, wanted) in [
            (None, &[][..], Some("office")),
            (None, &["corp"], Some("corp")),
            (Some("lab"), &["corp"], Some("lab")),
            (None, &["lab", "office"], Some("office")),
            (None, &["corp", "lab"], None),
        ] {
            assert_eq!(select_name(given, existing, "office"), wanted);
        }
    }

    #[test]
    fn an_established_cluster_gets_no_second_network() {
        for (is_new, existing, wanted) in
            [(true, &["corp"][..], true), (false, &[], true), (false, &["corp"], false)]
        {
            assert_eq!(may_create(is_new, "office", existing), wanted);
        }
    }

    #[test]
    fn another_range_is_left_to_cvlan_update() {
        let network = Network { tenant: "main".to_owned(), cvlan: "office".to_owned() };
        for (range, has_apps, ipv4, apps, wanted) in [
            ("10.64.0.0/24", None, "", false, ""),
            ("10.64.0.0/24", None, "10.64.0.0/24", false, ""),
            ("10.64.0.0/22", None, "10.64.0.0/24", false, ""),
            ("100.64.0.0/24", None, "", true, ""),
            ("10.64.0.0/24", Some(true), "", true, ""),
            ("10.64.0.0/24", None, "10.64.0.0/22", false, "--ipv4 10.64.0.0/22)"),
            ("10.64.0.0/24", None, "", true, "--apps on --ipv4 auto)"),
            (
                "10.64.0.0/24",
                None,
                "100.64.0.0/22",
                true,
                "--apps on --ipv4 100.64.0.0/22 --ipv6 auto)",
            ),
        ] {
            let existing =
                ListedCvlan { ipv4_cidr: range.to_owned(), apps: has_apps, ..Default::default() };
            let options = NetworkOptions { ipv4: ipv4.parse().ok(), apps, ..Default::default() };
            let refusal = options.check_agreement(&network, &existing).err();
            let refusal = refusal.map(|error| error.to_string()).unwrap_or_default();
            let flags = refusal.rsplit("cvlanctl -t main cvlan update office ").next();
            assert_eq!(flags, Some(wanted), "{range} {ipv4} {apps}");
        }
    }
}
