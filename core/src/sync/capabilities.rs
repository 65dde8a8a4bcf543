//! What a client understands of a network map, whichever protocol it speaks.

use cvlan_base::sync::agent_feature::{
    CA_ROTATION, DNS_ONLY, EXITS, FLOWS, FORMER_RANGES, GATEWAYS, INBOUND, LABELS, LOGIN, NAMES,
    POLICY, PREFIXES, PUBLIC_ZONE, SSH, SUBNETS, TRANSLATION, UPGRADE, VOUCH,
};

/// The optional parts of a map that a client supports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Capabilities {
    /// See [`GATEWAYS`].
    pub gateways: bool,
    /// See [`INBOUND`].
    pub inbound: bool,
    /// See [`EXITS`].
    pub exits: bool,
    /// See [`POLICY`].
    pub policy: bool,
    /// See [`SUBNETS`].
    pub subnets: bool,
    /// See [`UPGRADE`].
    pub upgrade: bool,
    /// See [`CA_ROTATION`].
    pub ca: bool,
    /// See [`LABELS`].
    pub labels: bool,
    /// See [`LOGIN`].
    pub login: bool,
    /// See [`NAMES`].
    pub names: bool,
    /// See [`PREFIXES`].
    pub prefixes: bool,
    /// See [`TRANSLATION`].
    pub translation: bool,
    /// See [`DNS_ONLY`].
    pub dns_only: bool,
    /// See [`FORMER_RANGES`].
    pub former_ranges: bool,
    /// See [`FLOWS`].
    pub flows: bool,
    /// See [`SSH`].
    pub ssh: bool,
    /// See [`VOUCH`].
    pub vouch: bool,
    /// See [`PUBLIC_ZONE`].
    pub public_zone: bool,
}

/// The capabilities that add fields to peers. Clients that agree in them share encoded peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PeerFields {
    pub(crate) gateways: bool,
    pub(crate) exits: bool,
    pub(crate) policy: bool,
    pub(crate) names: bool,
    pub(crate) vouch: bool,
}

impl Capabilities {
    /// Reads the features in an agent's hello.
    pub fn of_features(features: &[String]) -> Self {
        let supports = |feature| features.iter().any(|name| name == feature);
        Self {
            gateways: supports(GATEWAYS),
            inbound: supports(INBOUND),
            exits: supports(EXITS),
            policy: supports(POLICY),
            subnets: supports(SUBNETS),
            upgrade: supports(UPGRADE),
            ca: supports(CA_ROTATION),
            labels: supports(LABELS),
            login: supports(LOGIN),
            names: supports(NAMES),
            prefixes: supports(PREFIXES),
            translation: supports(TRANSLATION),
            dns_only: supports(DNS_ONLY),
            former_ranges: supports(FORMER_RANGES),
            flows: supports(FLOWS),
            ssh: supports(SSH),
            vouch: supports(VOUCH),
            public_zone: supports(PUBLIC_ZONE),
        }
    }

    pub(crate) fn peer_fields(self) -> PeerFields {
        let Self { gateways, exits, policy, names, vouch, .. } = self;
        PeerFields { gateways, exits, policy, names, vouch }
    }
}
