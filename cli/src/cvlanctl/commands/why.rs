//! `cvlanctl why A B`: checks each step of a connection between two endpoints, and suggests a fix
//! for any that fails.

use crate::api::client::Client;
use crate::api::path::Query;
use crate::commands::policy::endpoint::Connections;
use crate::commands::policy::output::{strings, warn};
use crate::complete::nodes;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::noun::{Noun, columns};
use crate::output::print::{Format, lines};
use clap::Args;
use cvlan_operations::ChainGet;
use cvlan_proto::v1::ChainLink;
use std::net::IpAddr;

/// `cvlanctl why`
#[derive(Args)]
#[command(after_help = "\
Each row is one step of the connection, and is ok, broken or unknown:
  sender_network   the route of a source address behind a subnet router
  sender           the source node, or its subnet router
  config           the WireGuard file of a source device
  rules            the access rules
  way              the path: direct, relayed or through a gateway
  receiver         the destination node, or its subnet router or exit node
  receiver_config  the WireGuard file of a destination device
  network          the route to the destination subnet or the internet
  program          the service, host firewall and app settings (not checked)
Rows that do not apply are omitted. A node's row also shows if `cvlancli lock` blocks the connection there.

Examples:
  cvlanctl why web-1 db
  cvlanctl why phone nas tcp/445
  cvlanctl why ann wiki tcp/443    each node of a user, to a DNS record
  cvlanctl why phone 192.168.7.20
  cvlanctl why 192.168.7.20 db tcp/5432
  cvlanctl why web-1 internet tcp/443
  cvlanctl why web-1 db -o json")]
pub struct Why {
    /// The source: a node, a user, a DNS record, an address, or subnet:NAME
    #[arg(add = nodes())]
    from: String,
    /// The destination: a node, a user, a DNS record, an address, subnet:NAME, or internet
    #[arg(add = nodes())]
    to: String,
    /// Port or service: tcp/5432 [default: all]
    port: Option<String>,
}

const LINK: Noun<ChainLink> = Noun {
    plural: "links",
    key: |link| link.kind.clone(),
    columns: columns! { |link|
        "link": link.kind,
        "state": link.state,
        "what": description(link),
    },
};

fn description(ChainLink { text, remedy, .. }: &ChainLink) -> String {
    if remedy.is_empty() { text.clone() } else { format!("{text}; {remedy}") }
}

/// A node's id would not tell the controller the address family, and a lock may admit only one.
fn keep_address<'a>(argument: &'a str, resolved: &'a str) -> &'a str {
    if argument.parse::<IpAddr>().is_ok() { argument } else { resolved }
}

impl Why {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        LINK.selected_columns(global)?;
        let client = &mut Client::open(global)?;
        let t = &*client.select_tenant(global).await?;
        let connections = Connections::find(client, t, &self.from, &self.to).await?;
        let port = self.port.as_deref().unwrap_or_default();

        let mut chains = Vec::new();
        for [from, to] in &connections.pairs {
            let query = |from: &str, to: &str| {
                ChainGet { t }.query("from", from).query("to", to).query("port", port)
            };
            let [source, destination] =
                [keep_address(&self.from, from), keep_address(&self.to, to)];
            let chain = match client.fetch(query(source, destination)).await {
                // A controller of feature level 7 finds no node by its address.
                Err(_) if source != from || destination != to => {
                    client.fetch(query(from, to)).await?
                }
                response => response?,
            };
            warn(strings(&chain.warnings));
            match global.output {
                Format::Json | Format::Yaml => {}
                Format::Name => lines([if chain.passes { "passes" } else { "stops" }.to_owned()])?,
                Format::Table | Format::Wide => {
                    lines((!chains.is_empty()).then(String::new))?;
                    lines([chain.summary.clone()])?;
                    LINK.list(global, chain.each(&chain.links, "links"))?;
                }
            }
            chains.push(chain.json);
        }

        match global.output {
            Format::Json | Format::Yaml => connections.print_document(global, &chains),
            _ => Ok(()),
        }
    }
}
