//! Named subnets, and the setting that decides whether a router's selectors include its subnets.

use cvlan_proto::v1;
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Maximum number of named subnets per tenant.
pub const SUBNETS_MAX: usize = 10_000;
/// Maximum number of prefixes per named subnet.
pub const PREFIXES_MAX: usize = 1_000;

/// Prefixes by the name of their subnet.
pub type Subnets = BTreeMap<String, Vec<IpNet>>;

/// What a selector that matches a router means for the addresses behind the router.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Routers {
    /// It matches them too.
    #[default]
    IncludeSubnets,
    /// Only `subnet:`, `internet` and `any` match them.
    Separate,
}

impl Routers {
    /// Its name in files, the API and the log.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::IncludeSubnets => "include-subnets",
            Self::Separate => "separate",
        }
    }

    /// Parses that name.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mode = [Self::IncludeSubnets, Self::Separate].into_iter().find(|m| m.as_str() == text);
        mode.ok_or_else(|| format!("routers is {text:?}; use include-subnets or separate"))
    }

    /// The name, or `None` for the default, which responses and snapshots omit.
    pub fn unless_default(self) -> Option<String> {
        (self != Self::default()).then(|| self.as_str().to_owned())
    }
}

/// Parses a prefix or a single address. `None` if the text is neither; an error if it has host bits.
pub fn parse_prefix(text: &str) -> Option<Result<IpNet, String>> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Some(Ok(address.into()));
    }
    let prefix: IpNet = text.parse().ok()?;
    let network = prefix.trunc();
    Some(match prefix == network {
        true => Ok(prefix),
        false => Err(format!("{text} has host bits set; use {network}")),
    })
}

/// Validates a subnet of a request, and returns its prefixes.
pub(crate) fn parse_subnet(subnet: &v1::PolicySubnet) -> Result<Vec<IpNet>, String> {
    let parse = |text: &String| {
        let unknown = || {
            Err(format!(
                "{text:?} is not a valid prefix or address; use a form such as 192.168.1.0/24"
            ))
        };
        parse_prefix(text).unwrap_or_else(unknown)
    };
    match subnet.prefixes.len() {
        0 => Err("it has no prefixes; add one, such as 192.168.1.0/24".to_owned()),
        1..=PREFIXES_MAX => subnet.prefixes.iter().map(parse).collect(),
        count => Err(format!("it has {count} prefixes; the maximum is {PREFIXES_MAX}")),
    }
}

/// Reads the subnets of an event or a snapshot, which were validated before.
pub(crate) fn subnets_from_proto(subnets: &v1::PolicySubnets) -> Subnets {
    let read = |subnet: &v1::PolicySubnet| {
        (subnet.name.clone(), subnet.prefixes.iter().filter_map(|text| text.parse().ok()).collect())
    };
    subnets.items.iter().map(read).collect()
}

/// Converts subnets to the form used by the API and the log, sorted by name.
pub fn subnets_proto(subnets: &Subnets) -> v1::PolicySubnets {
    let subnet = |(name, prefixes): (&String, &Vec<IpNet>)| v1::PolicySubnet {
        name: name.clone(),
        prefixes: prefixes.iter().map(IpNet::to_string).collect(),
    };
    v1::PolicySubnets { items: subnets.iter().map(subnet).collect() }
}
