//! Computes the desired VPP state for a set of CVLANs.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use vpp_api_client::{Prefix, Secret};

use crate::{
    Acls, Attachment, Identity, Interface, NextHop, Number, Parts, Peer, PublicKey, Site, State,
};

/// A CVLAN that this gateway serves.
#[derive(Clone, Debug)]
pub struct Cvlan {
    /// The gateway's private key in this CVLAN.
    pub private_key: Secret<[u8; 32]>,
    /// The matching public key.
    pub public_key: PublicKey,
    /// The uplink's address.
    pub source: IpAddr,
    /// The UDP port, unique to this CVLAN.
    pub port: u16,
    /// The gateway's addresses, with the prefix lengths of the CVLAN's ranges.
    pub addresses: Vec<Prefix>,
    /// The MTU in bytes.
    pub mtu: u32,
    /// The TCP MSS clamp in bytes; 0 disables it.
    pub mss: u16,
    /// Whether this gateway is the active one.
    pub is_active: bool,
    /// Machines and devices.
    pub members: Vec<Member>,
    /// Networks that VPP reaches through its main table.
    pub networks: Vec<Prefix>,
    /// The CVLAN ranges that need a return route from those networks.
    pub ranges: Vec<Prefix>,
    /// Sites, by the public address of each site's router.
    pub sites: BTreeMap<Ipv4Addr, Site>,
    /// The source checks of its sites and networks, and its access rules if it has any.
    pub acls: BTreeMap<Attachment, Acls>,
}

/// A machine or device of a CVLAN.
#[derive(Clone, Debug)]
pub struct Member {
    pub public_key: PublicKey,
    /// The member's own address, followed by its subnets.
    pub prefixes: Vec<Prefix>,
    /// The last known endpoint, if any.
    pub endpoint: Option<SocketAddr>,
    /// Persistent keepalive in seconds; 0 disables it.
    pub keepalive: u16,
}

/// Returns the VPP state that these CVLANs need.
pub fn desired(map: &BTreeMap<Number, Cvlan>) -> State {
    map.iter().map(|(number, cvlan)| (*number, parts(cvlan))).collect()
}

fn parts(cvlan: &Cvlan) -> Parts {
    let interface = Interface {
        identity: Identity {
            public_key: cvlan.public_key,
            port: cvlan.port,
            source: Some(cvlan.source),
            is_in_tables: true,
        },
        private_key: cvlan.private_key,
        mtu: cvlan.mtu,
        mss: cvlan.mss,
        addresses: cvlan.addresses.iter().copied().collect(),
        is_up: cvlan.is_active,
    };
    let mut parts = Parts {
        tables: [true; 2],
        interface: Some(interface),
        // VPP keeps a tunnel up by itself, so a standby gateway has none.
        sites: if cvlan.is_active { cvlan.sites.clone() } else { BTreeMap::new() },
        ranges: cvlan
            .ranges
            .iter()
            .map(|range| (*range, cvlan.acls.contains_key(&Attachment::LAN)))
            .collect(),
        ..Parts::default()
    };
    parts.routes.extend(cvlan.networks.iter().map(|network| (*network, Some(NextHop::Main))));
    for (remote, site) in &parts.sites {
        parts.routes.insert(site.network, Some(NextHop::Site(*remote)));
    }
    for member in &cvlan.members {
        // VPP finds the peer by the next hop, which must be one of the peer's own addresses.
        for prefix in &member.prefixes {
            let is_same_family =
                |other: &&Prefix| other.address.is_ipv4() == prefix.address.is_ipv4();
            let first = member.prefixes.iter().find(is_same_family).unwrap_or(prefix);
            parts.routes.insert(*prefix, Some(NextHop::Peer(first.address)));
        }
        let peer = Peer {
            allowed_ips: member.prefixes.clone(),
            admits_other_family: false,
            keepalive: member.keepalive,
            endpoint: member.endpoint,
        };
        parts.peers.insert(member.public_key, peer);
    }
    add_acls(cvlan, &mut parts);
    if parts.has_policy() {
        parts.egress_tables = [true; 2];
        parts.egress_routes = parts.routes.clone();
        parts.routes.values_mut().for_each(|next_hop| *next_hop = Some(NextHop::Policy));
    }
    parts
}

fn add_acls(cvlan: &Cvlan, parts: &mut Parts) {
    for (attachment, acls) in &cvlan.acls {
        match attachment {
            Attachment::Site(remote) if !parts.sites.contains_key(remote) => continue,
            Attachment::Site(_) => {}
            Attachment::Loopback(loopback) => {
                parts.loopbacks.insert(*loopback, Some(loopback.addresses(&cvlan.addresses)));
            }
        }
        parts.acls.insert(*attachment, acls.clone());
    }
}
