//! The fault record in the state.

use crate::released_text::NOT_PACKAGED;
use cvlan_base::fault::{
    AGENT_OLD, FaultKind, Listed, ROUTE_REFUSED, Severity, UPGRADE_CAUSE_PREFIX, UPGRADE_FAILED,
    UPGRADE_NOT_PACKAGED, severity_of,
};
use cvlan_proto::v1;
use ipnet::IpNet;

/// Adds severity and title for a response. Events must not have them: released programs would refuse the export.
pub(crate) fn describe(fault: v1::Fault) -> v1::Fault {
    let title = FaultKind::find(&fault.code).map(|kind| kind.title.to_owned());
    v1::Fault {
        severity: Some(severity_of(&fault.networks).as_str().to_owned()),
        title: title.or_else(|| Some(fault.code.replace('_', " "))),
        // Released versions of `cvlanctl` would refuse the response.
        shadowed_prefix: None,
        ..fault
    }
}

/// A condition that blocks traffic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Stable code.
    pub code: Box<str>,
    /// A message that includes the remedy.
    pub detail: Box<str>,
    /// The networks that are unreachable through the node; empty if all traffic is blocked.
    pub networks: Box<[IpNet]>,
    pub severity: Severity,
    /// The prefix whose packets bypass the node's tunnel.
    pub shadowed_prefix: Option<IpNet>,
}

impl Fault {
    /// Converts from an event or a snapshot row, which [`faults_read`](crate::fault::faults_read)
    /// has already sanitised.
    pub(crate) fn of(fault: &v1::Fault) -> Self {
        Self {
            code: fault.code.as_str().into(),
            detail: fault.detail.as_str().into(),
            networks: fault.networks.iter().filter_map(|net| net.parse().ok()).collect(),
            severity: severity_of(&fault.networks),
            shadowed_prefix: fault.shadowed_prefix().parse().ok(),
        }
    }

    pub fn to_proto(&self) -> v1::Fault {
        v1::Fault {
            code: self.code.to_string(),
            detail: self.detail.to_string(),
            networks: self.networks.iter().map(IpNet::to_string).collect(),
            shadowed_prefix: self.shadowed_prefix.map(|it| it.to_string()),
            ..v1::Fault::default()
        }
    }

    /// The fault with its severity and title.
    pub fn to_response(&self) -> v1::Fault {
        describe(self.to_proto())
    }

    pub fn is_critical(&self) -> bool {
        self.severity == Severity::Critical
    }

    /// Returns true if the machine cannot upgrade itself. Released agents report that only in the detail.
    pub fn is_not_packaged(&self) -> bool {
        *self.code == *UPGRADE_NOT_PACKAGED
            || *self.code == *UPGRADE_FAILED && self.detail.contains(NOT_PACKAGED)
    }

    pub(crate) fn listed(&self) -> Listed {
        match (self.severity, FaultKind::find(&self.code)) {
            (Severity::Warning, None) if self.code.starts_with(UPGRADE_CAUSE_PREFIX) => {
                Listed::Never
            }
            (Severity::Critical, _) | (Severity::Warning, None) => Listed::Always,
            (Severity::Major, None) => Listed::IfRouted,
            (_, Some(kind)) => kind.listed,
        }
    }

    /// Returns true if the fault blocks traffic to this network through the node.
    pub(crate) fn covers(&self, prefix: &IpNet) -> bool {
        match self.severity {
            Severity::Critical => true,
            // A machine that refuses a wide route still forwards the narrower ones that it allows.
            Severity::Major if *self.code == *ROUTE_REFUSED => self.networks.contains(prefix),
            Severity::Major => self.networks.iter().any(|net| net.contains(prefix)),
            Severity::Warning => false,
        }
    }

    /// Returns true if the fault blocks traffic to every network through the node.
    pub(crate) fn is_total(&self) -> bool {
        self.is_critical() || *self.code == *AGENT_OLD
    }
}
