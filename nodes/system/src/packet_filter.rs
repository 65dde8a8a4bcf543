//! The system's packet filter, which controls the packets that this machine forwards between
//! networks.

use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

pub use crate::platform::{
    FilterError, FilterTable, RuleLoss, TableWatch, check_forwarding_writable, confine_forwarding,
    delete_connections, delete_unanswered_connections, ephemeral_ports, filter_ignores_marks,
    find_closed_firewall, forwarding_set, is_forwarding, is_forwarding_from,
    is_tracking_connections,
};

/// A table of rules in the system's packet filter. Its owner writes them in the filter's own
/// language: nft(8) on Linux.
pub trait PacketFilter {
    /// Atomically applies a script that creates, replaces or removes the table.
    fn apply(&self, text: &str) -> impl Future<Output = Result<(), FilterError>> + Send;

    /// Lists the table without dynamic state. Fails if it does not exist.
    fn rules(&self) -> impl Future<Output = Result<String, FilterError>> + Send;

    /// Lists the tables of other programs, without counters.
    fn foreign_rules(&self) -> impl Future<Output = Result<String, FilterError>> + Send;

    /// The elements of a set of names.
    fn names(&self, set: &str) -> impl Future<Output = Result<Vec<String>, FilterError>> + Send;

    /// The packet count of each counter in the table.
    fn counters(&self) -> impl Future<Output = Result<BTreeMap<String, u64>, FilterError>> + Send;

    /// The connection attempts recorded in the table's sets. Each is kept for `remembered` after
    /// its last packet.
    fn attempts(
        &self,
        remembered: Duration,
    ) -> impl Future<Output = Result<Vec<Attempt>, FilterError>> + Send;

    /// Finds another program's rules that drop the device's packets of these families. Such rules
    /// override this table. `ranges` are the source addresses of those packets.
    fn find_blocking_rules(
        &self,
        ifname: &str,
        ranges: &[IpNet],
        families: Families,
    ) -> impl Future<Output = Option<BlockingRules>> + Send;
}

/// An attempt by a CVLAN machine to connect to or ping a host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// An opaque key of machine, host and port.
    pub name: String,
    pub host: IpAddr,
    /// Time since the last packet.
    pub age: Duration,
}

/// A set of IP families.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Families {
    pub ipv4: bool,
    pub ipv6: bool,
}

/// Another program's rules that drop forwarded packets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockingRules {
    /// The affected families.
    pub families: Families,
    /// Identifies the rules and explains how to fix them.
    pub advice: String,
}
