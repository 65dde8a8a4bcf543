//! `cvlancli whois`: the node, the tags and the owner behind an address.

use super::{Format, print, print_json, table};
use crate::ctrl::status::DaemonLocation;
use crate::ctrl::whois::{parse_address, query};
use std::net::IpAddr;

#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  cvlancli whois 10.20.0.3
  cvlancli whois '[fd00::3]:51234' --json

A reverse proxy gets the same over HTTP, as JSON and in headers such as Cvlan-Owner:
  curl -i --unix-socket /run/cvlan/ctrl.whois \\
    'http://localhost/whois?addr=10.20.0.3'
An address proves an identity only on a connection to this machine's CVLAN address.

Exits with 1 for a host in a subnet, for an unknown address, and if no controller responds.")]
pub struct Whois {
    /// Address of a peer or of this machine; a port is ignored
    #[arg(value_name = "ADDRESS[:PORT]", value_parser = parse_address)]
    address: IpAddr,
    /// The same as --output json
    #[arg(long)]
    json: bool,
}

pub async fn run(daemon: &DaemonLocation, options: &Whois, format: Format) -> anyhow::Result<()> {
    let found = query(&daemon.ctrl_socket()?, options.address).await?;
    if options.json || format == Format::Json {
        return print_json(&found);
    }

    let addresses = Vec::from_iter(found.addresses.iter().map(IpAddr::to_string));
    let rows = [
        ("node", found.name),
        ("id", found.node_id),
        ("addresses", addresses.join(", ")),
        ("tags", found.tags.join(", ")),
        ("owner", found.owner),
    ];
    let or_dash = |value: String| if value.is_empty() { "-".to_owned() } else { value };
    print(&table(&rows.map(|(name, value)| vec![name.to_owned(), or_dash(value)])));
    Ok(())
}
