//! The vrouter's data plane, which forwards the packets of all gateways: either this process or
//! VPP.

use crate::gateway_plane::GatewayPlane;
use crate::software::{Software, SoftwareGateway};
use crate::vpp::{Vpp, VppGateway};

/// A data plane for any number of independent gateways.
pub trait VRouterPlane {
    /// The data plane of one gateway.
    type Gateway: GatewayPlane + 'static;

    /// Creates a gateway, initially down, with its X25519 private key and WireGuard UDP port.
    fn gateway(&self, private_key: [u8; 32], listen_port: u16) -> Self::Gateway;

    /// Returns VPP if it is the data plane. VPP keeps its own state outside this process.
    fn vpp(&self) -> Option<&Vpp> {
        None
    }
}

impl VRouterPlane for Software {
    type Gateway = SoftwareGateway;

    fn gateway(&self, private_key: [u8; 32], listen_port: u16) -> SoftwareGateway {
        SoftwareGateway::new(self, private_key, listen_port)
    }
}

impl VRouterPlane for Vpp {
    type Gateway = VppGateway;

    fn gateway(&self, private_key: [u8; 32], listen_port: u16) -> VppGateway {
        VppGateway::new(self, private_key, listen_port)
    }

    fn vpp(&self) -> Option<&Vpp> {
        Some(self)
    }
}
