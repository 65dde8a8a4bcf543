//! Routing of this machine's DNS queries into a tunnel. The routes disappear with the device, so
//! queries then reach their servers directly.

use crate::routing::RouteTarget;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};

pub use crate::platform::{CaptureRouting, QueryDevice, RESPONSE_MARK, UNCAPTURED_MARK};

/// A sender whose queries are captured.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct QuerySource {
    /// The interface that the queries arrive on; `None` for programs of this machine.
    pub interface: Option<String>,
    /// Their source addresses. The unspecified IPv4 address, as a /32, is a socket that has none yet.
    pub network: IpNet,
    /// Limits the capture to one socket.
    pub port: Option<u16>,
}

/// The desired capture.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CaptureRoutes {
    pub sources: BTreeSet<QuerySource>,
    /// The servers of UDP queries. The longest prefix decides.
    pub udp: BTreeMap<IpNet, RouteTarget>,
    /// The same for TCP.
    pub tcp: BTreeMap<IpNet, RouteTarget>,
}
