//! The addresses of an existing tailnet, which a CVLAN must avoid while machines are in both.

use crate::setup::range;
use ipnet::Ipv4Net;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, Read};
use std::net::Ipv4Addr;

const FILE_BYTES_MAX: u64 = 64 << 20;

/// The IPv4 addresses and subnet routes of a tailnet.
#[derive(Clone, Debug)]
pub struct Tailnet(pub Vec<Ipv4Net>);

/// The output of `tailscale status --json`. Go writes an empty list as `null`.
#[derive(Deserialize)]
struct Status {
    #[serde(rename = "Self")]
    own: StatusNode,
    #[serde(rename = "Peer")]
    peers: Option<BTreeMap<String, StatusNode>>,
}

#[derive(Deserialize)]
struct StatusNode {
    #[serde(rename = "TailscaleIPs")]
    addresses: Option<Vec<String>>,
    #[serde(rename = "PrimaryRoutes")]
    routes: Option<Vec<String>>,
}

impl Tailnet {
    pub fn read(path: &str) -> Result<Self, String> {
        let file = File::open(path).map_err(|error| error.to_string())?;
        Self::parse(BufReader::new(file.take(FILE_BYTES_MAX)))
    }

    fn parse(json: impl Read) -> Result<Self, String> {
        let status: Status = serde_json::from_reader(json).map_err(|error| {
            let limit = FILE_BYTES_MAX >> 20;
            format!("expected the output of `tailscale status --json`, in UTF-8 and up to {limit} MiB: {error}")
        })?;
        let nodes = status.peers.unwrap_or_default().into_values().chain([status.own]);
        let texts = nodes.flat_map(|node| node.addresses.into_iter().chain(node.routes).flatten());
        let prefixes = texts.filter_map(|text| {
            text.parse::<Ipv4Addr>().map(Ipv4Net::from).ok().or_else(|| text.parse().ok())
        });
        let prefixes = Vec::from_iter(prefixes.filter(|prefix| prefix.prefix_len() > 0));
        if prefixes.is_empty() {
            return Err(
                "it lists no IPv4 address; save it on a machine that is logged in to Tailscale"
                    .to_owned(),
            );
        }
        Ok(Self(prefixes))
    }

    /// Tells whether an existing CVLAN can accept apps beside the tailnet, and else names a range that can. `taken` are the
    /// other networks to avoid, and `update` begins the command that changes the CVLAN.
    pub fn advice(&self, ipv4: Ipv4Net, taken: &[Ipv4Net], update: &str) -> String {
        let free = |accepts_apps| {
            let range = range::choose(accepts_apps, &[self.0.as_slice(), taken].concat());
            range.map_or_else(|| "CIDR".to_owned(), |range| range.to_string())
        };
        let suits_apps = range::suits_apps(ipv4);
        match range::find_overlap(ipv4, &self.0) {
            Some(other) => format!(
                "warning: {ipv4} overlaps {other} of your Tailscale network. To move to a free range:\n  {update} --ipv4 {}",
                free(suits_apps)
            ),
            None if suits_apps => format!("{ipv4} is free in your Tailscale network"),
            None => format!(
                "{ipv4} is free in your Tailscale network. To accept apps in a range that is free too:\n  {update} --apps on --ipv4 {} --ipv6 auto",
                free(true)
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATUS: &str = r#"{"Self": {"TailscaleIPs": ["100.64.0.1", "fd7a:115c:a1e0::1"]}, "Peer": {
        "nodekey:1": {"TailscaleIPs": ["100.65.9.9"], "PrimaryRoutes": ["10.64.0.0/16", "0.0.0.0/0"]}}}"#;

    #[test]
    fn the_advice_avoids_addresses_and_routes() {
        let tailnet = Tailnet::parse(STATUS.as_bytes()).unwrap();
        for (range, expected) in [
            ("100.64.0.0/24", "update --ipv4 100.66.0.0/22"),
            ("10.64.0.0/24", "update --ipv4 10.65.0.0/22"),
            ("100.70.0.0/24", "is free in your Tailscale network"),
            ("10.70.0.0/24", "update --apps on --ipv4 100.66.0.0/22 --ipv6 auto"),
        ] {
            let advice = tailnet.advice(range.parse().unwrap(), &[], "update");
            assert!(advice.ends_with(expected), "{advice}");
        }
    }

    #[test]
    fn another_file_is_refused() {
        for (text, expected) in [
            ("100.64.0.1 web", "tailscale status --json"),
            ("{}", "tailscale status --json"),
            (r#"{"Self": {"TailscaleIPs": null}, "Peer": null}"#, "logged in"),
        ] {
            assert!(Tailnet::parse(text.as_bytes()).unwrap_err().contains(expected), "{text}");
        }
    }

    #[test]
    fn a_range_fits_between_scattered_addresses() {
        let taken = Vec::from_iter((64..128).map(|it| Ipv4Net::from(Ipv4Addr::new(100, it, 0, 9))));
        assert_eq!(range::choose(true, &taken), "100.64.128.0/22".parse().ok());
    }
}
