//! The kinds of node, with one method for each question that depends on the kind.

use crate::id::TokenId;
use crate::state::{Node, Reached};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeKind {
    /// It runs the agent.
    Machine,
    /// It runs a stock Tailscale client.
    App,
    /// It has a static WireGuard file.
    Device,
    /// A vrouter hosts it.
    Gateway,
}

impl Node {
    pub fn kind(&self) -> NodeKind {
        match (self.reached, &self.enrolment, self.app()) {
            (Reached::AsGateway, ..) => NodeKind::Gateway,
            (_, Some(_), _) => NodeKind::Machine,
            (_, None, Some(_)) => NodeKind::App,
            (_, None, None) => NodeKind::Device,
        }
    }

    /// Only such a node has a certificate, and takes upgrades from its controllers.
    pub fn runs_agent(&self) -> bool {
        self.kind() == NodeKind::Machine
    }

    pub fn is_app(&self) -> bool {
        self.kind() == NodeKind::App
    }

    pub(crate) fn is_gateway(&self) -> bool {
        self.kind() == NodeKind::Gateway
    }

    /// A device has no session and no packet filter. Its key and its endpoints are settings.
    pub fn is_device(&self) -> bool {
        self.kind() == NodeKind::Device
    }

    /// Returns true if the node enrolled itself. It chose its name, owns its key, selects its exit node, and can route.
    pub fn has_client(&self) -> bool {
        self.client_name().is_some()
    }

    /// Completes "NAME runs …".
    pub fn client_name(&self) -> Option<&'static str> {
        match self.kind() {
            NodeKind::Machine => Some("cvlan-ctrl"),
            NodeKind::App => Some("a Tailscale app"),
            NodeKind::Device | NodeKind::Gateway => None,
        }
    }

    /// The registration token that admitted the machine or app.
    pub fn token(&self) -> Option<TokenId> {
        self.enrolment.as_ref().map(|it| it.token).or_else(|| self.app()?.token)
    }
}
