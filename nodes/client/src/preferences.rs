//! The settings that a user changes at run time, with `cvlancli set`, `down` and `up`.
//!
//! Some also have a variable. The later change wins: a choice holds until that variable changes.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use uuid::Uuid;

/// Whether a local network or a routed subnet inside it gets the packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum OverlapMode {
    /// Through the tunnel, unless the subnet router was found on the local network, or you ran `cvlancli set
    /// --trust-network` there
    #[default]
    Auto,
    /// Always to the local network
    Local,
    /// Through the tunnel, even on a known network
    Cvlan,
}

/// How packets reach a relay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum RelayTransport {
    /// UDP where it works for both machines, and else TCP
    #[default]
    Auto,
    /// Always TCP: for a network that throttles UDP, or for bulk transfers on a link with random loss
    Tcp,
}

/// An interface name, which may end in a wildcard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct InterfacePattern(String);

/// A local network that takes precedence over every routed subnet inside it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownNetwork {
    #[serde(flatten)]
    pub id: NetworkId,
    /// A user has added it, so only a user removes it.
    pub is_trusted: bool,
    /// The subnet routers that have replied on it. None is recorded for the proof of an older version.
    pub routers: Vec<Uuid>,
    /// The host of a subnet router. It identifies the network while the gateway is down, or after its replacement.
    pub witness: Option<NetworkId>,
}

/// Distinguishes local networks that have the same prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkId {
    /// The gateway. On a network without one, the machine's own address.
    pub address: IpAddr,
    /// The gateway's MAC address.
    pub mac: Option<String>,
}

/// The settings that `cvland` stores and applies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostPreferences {
    pub accept_routes: bool,
    /// Limits `accept_routes` unless it is empty. Version 0.6 ignores it, and accepts all routes.
    pub accepted_prefixes: Vec<IpNet>,
    pub strict_routes: bool,
    pub accept_dns: bool,
    pub offered_routes_only: bool,
    /// Off in the file of an older version. A new enrolment turns it on.
    pub tailscale_exemption: bool,
    pub relay_transport: RelayTransport,
    pub overlap: OverlapMode,
    pub exit_lan_access: bool,
    pub docker_short_names: bool,
    pub trusted_interfaces: Vec<InterfacePattern>,
    pub forward_trusted_only: bool,
    /// The oldest first.
    pub known_networks: Vec<KnownNetwork>,
}

/// A change to [`HostPreferences`]. An absent field keeps its value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HostChange {
    /// It also replaces the accepted prefixes.
    pub accept_routes: Option<bool>,
    /// A daemon of 0.6 refuses this field.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub accepted_prefixes: Vec<IpNet>,
    /// A daemon of 0.6 refuses this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub strict_routes: Option<bool>,
    pub accept_dns: Option<bool>,
    /// A daemon of 0.4 refuses this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offered_routes_only: Option<bool>,
    /// A daemon of 0.5 refuses this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tailscale_exemption: Option<bool>,
    /// A daemon of 0.5 refuses this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relay_transport: Option<RelayTransport>,
    pub overlap: Option<OverlapMode>,
    pub exit_lan_access: Option<bool>,
    pub docker_short_names: Option<bool>,
    pub trusted_interfaces: Option<Vec<InterfacePattern>>,
    /// A daemon of 0.6 refuses this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub forward_trusted_only: Option<bool>,
    /// The interface whose current network becomes known.
    pub trust_network: Option<String>,
    /// The address or the MAC address of a known network.
    pub forget_network: Option<String>,
}

/// A user's request to `cvland`, which replies with the resulting [`HostPreferences`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostRequest {
    Up,
    /// With a duration, the tunnel comes up again by itself.
    Down {
        seconds: Option<u64>,
    },
    Set(HostChange),
}

/// The settings that `cvlan-ctrl` stores and applies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CtrlPreferences {
    pub offer_routes: Vec<IpNet>,
    pub operator: Option<Operator>,
}

/// The local user who may change the preferences without root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operator {
    pub name: String,
    pub uid: u32,
}

/// A change to [`CtrlPreferences`]. An absent field keeps its value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CtrlChange {
    pub offer_routes: Option<Vec<IpNet>>,
    /// A user name; empty for no operator.
    pub operator: Option<String>,
}

impl Default for HostPreferences {
    fn default() -> Self {
        Self {
            accept_routes: true,
            accepted_prefixes: Vec::new(),
            strict_routes: false,
            accept_dns: true,
            offered_routes_only: false,
            tailscale_exemption: false,
            relay_transport: RelayTransport::default(),
            overlap: OverlapMode::default(),
            exit_lan_access: true,
            docker_short_names: false,
            trusted_interfaces: Vec::new(),
            forward_trusted_only: false,
            known_networks: Vec::new(),
        }
    }
}

impl fmt::Display for NetworkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.mac {
            Some(mac) => write!(f, "gateway {} at {mac}", self.address),
            None => write!(f, "own address {}", self.address),
        }
    }
}

impl InterfacePattern {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn matches(&self, name: &str) -> bool {
        self.0.strip_suffix('*').map_or(self.0 == name, |start| name.starts_with(start))
    }
}

impl FromStr for InterfacePattern {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse_ifname(text).map(Self)
    }
}

impl TryFrom<String> for InterfacePattern {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

/// Accepts the names that Linux accepts for an interface.
pub fn parse_ifname(name: &str) -> Result<String, &'static str> {
    let is_valid = (1..=15).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/' && byte != b':')
        && ![".", ".."].contains(&name);
    is_valid.then(|| name.to_owned()).ok_or("must be 1 to 15 letters, digits, - and _")
}
