//! `cvlanctl why A B`: checks each step of a connection between two endpoints, and suggests a fix
//! for any that fails.

use crate::api::client::{Client, encoded};
use crate::commands::policy::endpoint::Connections;
use crate::commands::policy::output::{items, warn, warnings};
use crate::complete::nodes;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::print::{Column, Format, Names, Noun, lines, text};
use clap::Args;
use serde_json::Value;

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
Rows that do not apply are omitted.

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

const LINK: Noun = Noun {
    name: "link",
    path: "links",
    key: "link",
    columns: &[
        Column { name: "link", wide: false, value: |i, _| text(i, "kind") },
        Column { name: "state", wide: false, value: |i, _| text(i, "state") },
        Column { name: "what", wide: false, value: |i, _| description(i) },
    ],
};

fn description(link: &Value) -> String {
    match (text(link, "text"), text(link, "remedy")) {
        (description, remedy) if remedy.is_empty() => description,
        (description, remedy) => format!("{description}; {remedy}"),
    }
}

impl Why {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        LINK.selected_columns(global)?;
        let mut client = Client::open(global)?;
        let tenant_path = client.tenant_path(global).await?;
        let connections =
            Connections::find(&mut client, &tenant_path, &self.from, &self.to).await?;
        let port = encoded(&self.port.unwrap_or_default());

        let mut chains = Vec::new();
        for [from, to] in &connections.pairs {
            let query = format!("from={}&to={}&port={port}", encoded(from), encoded(to));
            let chain = client.get(&format!("{tenant_path}/chain?{query}")).await?;
            warn(&warnings(&chain));
            match global.output {
                Format::Json | Format::Yaml => {}
                Format::Name => {
                    let passes = chain.get("passes").and_then(Value::as_bool).unwrap_or_default();
                    lines([if passes { "passes" } else { "stops" }.to_owned()])?;
                }
                Format::Table | Format::Wide => {
                    lines((!chains.is_empty()).then(String::new))?;
                    lines([text(&chain, "summary")])?;
                    LINK.list(global, items(&chain, "links"), &Names::default())?;
                }
            }
            chains.push(chain);
        }

        match global.output {
            Format::Json | Format::Yaml => connections.print_document(global, &chains),
            _ => Ok(()),
        }
    }
}
