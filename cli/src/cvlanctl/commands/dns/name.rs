//! `cvlanctl name …`: manages custom DNS records.

use super::{Collection, ListFilter, Selector};
use crate::Global;
use crate::complete::{cvlans, nodes};
use crate::failure::Failure;
use crate::output::print::{Column, Noun, print_message, text, time};
use clap::Subcommand;
use cvlan_core::name::DOMAIN;
use serde_json::{Value, json};

/// Record subcommands.
#[derive(Subcommand)]
#[command(after_help = "\
Examples for the CVLAN office:
  cvlanctl name add wiki --to web                wiki.office.internal
  cvlanctl name add '*.apps' --to k1,k2          NAME.apps.office.internal
  cvlanctl name add printer --to 192.168.1.40    a host behind a subnet router
  cvlanctl name add wiki.corp.example --to web   needs the role tenantadmin

A name has the A and AAAA records of its targets. Offline nodes are left out while another one is \
online. For other record types, forward a domain to your own server with `cvlanctl domain add`.")]
pub enum Verb {
    /// Add a DNS name that resolves to nodes or addresses
    Add {
        /// wiki and '*.apps' are relative to CVLAN.internal; any other name with a dot is absolute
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
        /// Replaces all targets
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
pub const NOUN: Noun = Noun {
    name: "name",
    path: "names",
    key: "name",
    columns: &[
        Column { name: "name", wide: false, value: |i, _| text(i, "name") },
        Column { name: "cvlan", wide: false, value: |i, _| text(i, "cvlan") },
        Column { name: "to", wide: false, value: |i, _| targets(i) },
        Column { name: "state", wide: false, value: |i, _| text(i, "state") },
        Column { name: "description", wide: false, value: |i, _| text(i, "description") },
        Column { name: "created", wide: true, value: |i, _| time(i, "createdAt") },
        Column { name: "updated", wide: true, value: |i, _| time(i, "updatedAt") },
        Column { name: "revision", wide: true, value: |i, _| text(i, "revision") },
        Column { name: "id", wide: true, value: |i, _| text(i, "id") },
        Column { name: "warning", wide: true, value: |i, _| text(i, "warning") },
    ],
};

fn targets(record: &Value) -> String {
    let both = format!("{},{}", text(record, "nodes"), text(record, "addresses"));
    both.trim_matches(',').to_owned()
}

/// `api.staging` and a mistyped zone are valid absolute names, but rarely intended.
fn note_if_outside_zone(record: &Value) {
    let (name, zone) = (text(record, "name"), format!("{}.{DOMAIN}", text(record, "cvlan")));
    if !name.ends_with(&format!(".{zone}")) {
        print_message(&format!(
            "note: {name} is outside {zone}, and overrides that name in every other DNS server; \
             a name in the zone must end with .{zone}, or have no dot"
        ));
    }
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        let mut names = Collection::open(&NOUN, global).await?;
        match self {
            Self::Add { name, to, cvlan, description } => {
                let description = description.unwrap_or_default();
                let body = json!({"name": name, "to": to, "description": description});
                note_if_outside_zone(&names.add(cvlan, body).await?);
                Ok(())
            }
            Self::List(filter) => names.list(filter).await,
            Self::Get(selector) => names.get(selector).await,
            Self::Update { selector, to, description } => {
                names.update(selector, json!({"to": to, "description": description})).await
            }
            Self::Delete { selector, yes } => names.delete(selector, yes).await,
        }
    }
}
