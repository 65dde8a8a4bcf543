//! `cvlanctl tenant zone …`: the public DNS zone in which a tenant's nodes obtain HTTPS certificates.

use crate::Global;
use crate::api::client::Client;
use crate::api::parsed::Parsed;
use crate::api::path::Query;
use crate::api::resource::Resource;
use crate::complete::tenants;
use crate::failure::Failure;
use crate::global::Format;
use crate::output::noun::{Noun, columns};
use crate::output::print::{document, lines, print_details, print_message, sanitize};
use crate::output::prompt::confirm;
use clap::{Args, Subcommand};
use cvlan_operations::{ZoneCheckGet, ZoneDelete, ZoneGet, ZoneSet};
use cvlan_proto::v1::{DnsName, Tenant, Zone, ZoneCheck, ZoneCheckStep, ZoneSetRequest};
use std::net::IpAddr;

#[derive(Subcommand)]
#[command(after_help = "\
Examples:
  cvlanctl tenant zone set acme vpn.example.net --name-servers ctl.example.net
  cvlanctl tenant zone check acme
  cvlanctl name add wiki.vpn.example.net --to web   web can obtain certificates

The zone's parent needs an NS record for each name server, and those controllers need CVLAN_DNS_LISTEN. \
The controllers publish only the TXT records of ACME challenges, never a node's address.")]
pub enum Verb {
    /// Set a tenant's public DNS zone, and list the names in it that can obtain HTTPS certificates; needs the role
    /// superadmin
    Set {
        /// Slug or id of the tenant
        #[arg(id = "slug", value_name = "TENANT", add = tenants())]
        tenant: String,
        /// A subdomain that serves no other purpose, such as vpn.example.net
        zone: String,
        /// The public host names of the controllers that answer for the zone, separated by commas
        #[arg(long, value_name = "NAME", value_delimiter = ',', required = true)]
        name_servers: Vec<String>,
        /// Do not ask before replacing the tenant's current zone, or before using a whole domain such as
        /// example.net
        #[arg(short, long)]
        yes: bool,
    },
    /// Show a tenant's zone, and its DNS records with the last ACME challenge of each
    Get(Selector),
    /// Publish a test challenge, and read it as a certificate authority would; exits with 1 unless every step passes
    Check {
        #[command(flatten)]
        selector: Selector,
        /// Use this resolver instead of the controller's, to see what the internet sees; needs the role superadmin
        #[arg(long, value_name = "ADDRESS")]
        resolver: Option<IpAddr>,
    },
    /// Remove a tenant's zone; its records and issued certificates stay, but renewals fail
    Unset {
        #[command(flatten)]
        selector: Selector,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

#[derive(Args)]
pub struct Selector {
    /// Slug or id of the tenant [default: the selected tenant]
    #[arg(value_name = "TENANT", add = tenants())]
    slug: Option<String>,
}

impl Selector {
    async fn find(&self, client: &mut Client, global: &Global) -> Result<String, Failure> {
        match &self.slug {
            Some(text) if text.contains('.') => {
                Err(Failure::usage(format!("{text:?} looks like a domain, not a tenant"))
                    .hint("specify the tenant, as in `cvlanctl tenant zone get acme`"))
            }
            Some(text) => Ok(Tenant::find_exact(client, None, text).await?.message.slug),
            None => client.select_tenant(global).await,
        }
    }
}

const RECORDS: Noun<DnsName> = Noun {
    plural: "records in the zone; add one with `cvlanctl name add`",
    key: |record| record.name.clone(),
    columns: columns! { |record|
        "name": record.name,
        "cvlan": record.cvlan,
        "entitled": record.certificates.as_ref().map(|it| it.nodes.clone()),
        "challenged": record.certificates.as_ref().and_then(|it| it.last_challenge_at),
        "by": record.certificates.as_ref().map(|it| it.last_challenge_node.clone()),
    },
};

const STEPS: Noun<ZoneCheckStep> = Noun {
    plural: "steps",
    key: |step| step.server.clone(),
    columns: columns! { |step|
        "step": step.kind,
        "server": step.server,
        "result": step.result,
        "detail": step.detail,
    },
};

impl Verb {
    pub async fn run(self, client: &mut Client, global: &Global) -> Result<(), Failure> {
        match self {
            Self::Set { tenant, zone, name_servers, yes } => {
                RECORDS.selected_columns(global)?;
                let t = &*Selector { slug: Some(tenant) }.find(client, global).await?;
                let current = match client.fetch(ZoneGet { t }).await {
                    Err(failure) if failure.code == "zone_not_found" => None,
                    current => Some(current?.message.name),
                };
                if let Some(action) = risky_action(current.as_deref(), &zone) {
                    confirm(&action, yes)?;
                }
                client.call(ZoneSet { t }, &ZoneSetRequest { name: zone, name_servers }).await?;
                let zone = client.fetch(ZoneGet { t }).await?;
                print_zone(global, &zone)?;
                print_message(&next_steps(t, &zone));
                Ok(())
            }
            Self::Get(selector) => {
                let t = &*selector.find(client, global).await?;
                print_zone(global, &client.fetch(ZoneGet { t }).await?)
            }
            Self::Check { selector, resolver } => {
                let t = &*selector.find(client, global).await?;
                let resolver = resolver.map(|address| address.to_string());
                print_check(
                    global,
                    &client
                        .fetch(ZoneCheckGet { t }.query("resolver", resolver.as_deref()))
                        .await?,
                )
            }
            Self::Unset { selector, yes } => {
                let t = &*selector.find(client, global).await?;
                let name = client.fetch(ZoneGet { t }).await?.message.name;
                confirm(
                    &format!("remove the zone {name}, so that its certificates cannot be renewed"),
                    yes,
                )?;
                client.fetch(ZoneDelete { t }).await?;
                print_message(&format!(
                    "removed the zone {name}; delete its NS records at your DNS provider"
                ));
                Ok(())
            }
        }
    }
}

/// Describes a new zone that would break something, for a confirmation.
fn risky_action(current: Option<&str>, new: &str) -> Option<String> {
    let new = new.trim().trim_end_matches('.').to_ascii_lowercase();
    match current {
        Some(current) if current == new => None,
        Some(current) => Some(format!(
            "replace the tenant's only zone, so that certificates in {current} cannot be renewed"
        )),
        None if new.matches('.').count() == 1 => Some(format!(
            "use the whole domain {new}, although its web and mail records stop working once you \
             delegate it to the controllers"
        )),
        None => None,
    }
}

fn print_zone(global: &Global, zone: &Parsed<Zone>) -> Result<(), Failure> {
    let certificates = zone.records.iter().filter_map(|record| record.certificates.as_ref());
    certificates
        .flat_map(|it| &it.warnings)
        .for_each(|it| print_message(&sanitize(&format!("warning: {it}"))));
    match global.output {
        Format::Json | Format::Yaml => document(global.output, &zone.json),
        Format::Name => lines([zone.name.clone()]),
        Format::Table | Format::Wide => {
            if global.columns.is_empty() && !global.no_headers {
                print_details(&[
                    ("zone", zone.name.clone()),
                    ("name servers", zone.name_servers.join(", ")),
                ])?;
                lines([String::new()])?;
            }
            RECORDS.list(global, zone.each(&zone.records, "records"))
        }
    }
}

fn next_steps(tenant: &str, zone: &Zone) -> String {
    let records = zone.name_servers.iter().map(|server| format!("  {}. NS {server}.\n", zone.name));
    format!(
        "Your DNS provider needs these records:\n{}Those controllers need CVLAN_DNS_LISTEN. Then run `cvlanctl tenant zone check {tenant}`.",
        String::from_iter(records)
    )
}

fn print_check(global: &Global, check: &Parsed<ZoneCheck>) -> Result<(), Failure> {
    match global.output {
        Format::Json | Format::Yaml => document(global.output, &check.json)?,
        Format::Table | Format::Wide | Format::Name => {
            STEPS.list(global, check.each(&check.steps, "steps"))?
        }
    }
    for step in check.steps.iter().filter(|step| !step.remedy.is_empty()) {
        print_message(&sanitize(&format!("{}: {}", step.server, step.remedy)));
    }
    let detail = match check.state.as_str() {
        "healthy" => {
            print_message("the zone is healthy");
            return Ok(());
        }
        "failing" => "a step has failed, so certificate orders may fail",
        _ => "the controller could not confirm that a public CA can read the challenges",
    };
    Err(Failure::new("zone_unhealthy", detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_replacement_and_a_whole_domain_need_confirmation() {
        for (current, new, is_risky) in [
            (None, "vpn.example.net", false),
            (None, "example.net.", true),
            (Some("example.net"), "Example.NET.", false),
            (Some("vpn.example.net"), "v2.example.net", true),
        ] {
            assert_eq!(risky_action(current, new).is_some(), is_risky, "{current:?} {new}");
        }
    }
}
