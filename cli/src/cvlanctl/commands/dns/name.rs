//! `cvlanctl name …`: manages custom DNS records.

use super::{Collection, Entry, ListFilter, Selector};
use crate::Global;
use crate::api::resource::resource;
use crate::complete::{cvlans, nodes};
use crate::failure::Failure;
use crate::output::noun::{Noun, columns};
use crate::output::print::print_message;
use clap::Subcommand;
use cvlan_core::name::DOMAIN;
use cvlan_operations::{NameCreate, NameDelete, NameUpdate};
use cvlan_proto::v1::{DnsName, DnsNameCreateRequest, DnsNameUpdateRequest};

/// Record subcommands.
#[derive(Subcommand)]
#[command(after_help = "\
Examples for the CVLAN office:
  cvlanctl name add wiki --to web                wiki.office.internal
  cvlanctl name add '*.apps' --to k1,k2          NAME.apps.office.internal
  cvlanctl name add printer --to 192.168.1.40    a host behind a subnet router
  cvlanctl name add wiki.corp.example --to web   needs the role tenantadmin

A name has the A and AAAA records of its targets. Offline nodes are left out while another one is \
online. For other record types, forward a domain to your own server with `cvlanctl domain add`.
A name in the tenant's public zone lets its nodes obtain HTTPS certificates; see `cvlanctl tenant zone`.")]
pub enum Verb {
    /// Add a DNS name that resolves to nodes or addresses
    Add {
        /// The DNS name. A single label (wiki) or a wildcard below one ('*.apps') gets the suffix .CVLAN.internal;
        /// any other name is used as it is
        name: String,
        /// Up to 8 nodes or IP addresses, separated by commas
        #[arg(long, value_name = "TARGET", value_delimiter = ',', required = true, add = nodes())]
        to: Vec<String>,
        /// The CVLAN whose nodes resolve it; optional if there is only one
        #[arg(long, value_name = "CVLAN", add = cvlans())]
        cvlan: Option<String>,
        /// Description of the name
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
    },
    /// List the custom names of a tenant; those whose nodes were all deleted have the state no_targets
    List(ListFilter),
    /// Show all fields of one name
    Get(Selector),
    /// Change a name's targets or description
    #[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
    Update {
        #[command(flatten)]
        selector: Selector,
        /// New list of nodes or IP addresses, separated by commas; it replaces the current list
        #[arg(long, value_name = "TARGET", value_delimiter = ',', group = "change", add = nodes())]
        to: Vec<String>,
        /// Description of the name; "" removes it
        #[arg(long, value_name = "TEXT", group = "change")]
        description: Option<String>,
    },
    /// Delete a name; its targets are not affected
    Delete {
        #[command(flatten)]
        selector: Selector,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

/// Table layout of records.
pub const NOUN: Noun<DnsName> = Noun {
    plural: "names",
    key: |record| record.name.clone(),
    columns: columns! { |record|
        "name": record.name,
        "cvlan": record.cvlan,
        "to": [&*record.nodes, &record.addresses].concat(),
        "state": record.state,
        "description": record.description,
        "created" wide: record.created_at,
        "updated" wide: record.updated_at,
        "revision" wide: record.revision,
        "id" wide: record.id,
        "warning" wide: record.warning,
        "certificates" wide: record.certificates.as_ref().map(|it| it.nodes.clone()),
        "challenged" wide: record.certificates.as_ref().and_then(|it| it.last_challenge_at),
    },
};

resource!(DnsName, "name", NameList, NameGet);

impl Entry for DnsName {
    type Create = NameCreate;
    type Update = NameUpdate;
    type Delete = NameDelete;

    fn cvlan(&self) -> &str {
        &self.cvlan
    }

    fn warnings(&self) -> &[String] {
        self.warning.as_slice()
    }
}

/// `api.staging` and a mistyped zone are valid absolute names, but rarely intended.
fn note_if_outside_zone(record: &DnsName) {
    let name = &record.name;
    let zone = format!("{}.{DOMAIN}", record.cvlan);
    if !name.ends_with(&format!(".{zone}")) && record.certificates.is_none() {
        print_message(&format!(
            "note: {name} is outside {zone}, so for this CVLAN's nodes it hides any public \
             record of that name. If you meant an internal name, end it with .{zone}, or use a \
             name without dots. For HTTPS certificates, see `cvlanctl tenant zone`"
        ));
    }
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        let mut names = Collection::<DnsName>::open(global).await?;
        match self {
            Self::Add { name, to, cvlan, description } => {
                let description = description.unwrap_or_default();
                let request = |cvlan| DnsNameCreateRequest { cvlan, name, to, description };
                note_if_outside_zone(&*names.add(cvlan, request).await?);
                Ok(())
            }
            Self::List(filter) => names.list(filter).await,
            Self::Get(selector) => names.get(selector).await,
            Self::Update { selector, to, description } => {
                names.update(selector, &DnsNameUpdateRequest { to, description }).await
            }
            Self::Delete { selector, yes } => names.delete(selector, yes).await,
        }
    }
}
