//! WireGuard interfaces and peers.

use x25519_dalek::{PublicKey, StaticSecret};

use super::handlers::{Handlers, retval};
use super::interfaces::contains;
use super::model::{Interface, InterfaceKind, Model};
use crate::code::Code;
use crate::types::{Prefix, Secret};
use crate::wireguard::{
    WantWireguardPeerEvents, WgSetAsyncMode, WireguardInterface, WireguardInterfaceCreate,
    WireguardInterfaceCreateReply, WireguardInterfaceDelete, WireguardInterfaceDetails,
    WireguardInterfaceDump, WireguardPeer, WireguardPeerAdd, WireguardPeerAddReply,
    WireguardPeerEvent, WireguardPeerFlags, WireguardPeerRemove, WireguardPeersDetails,
    WireguardPeersDump,
};

/// VPP's own limit.
const MAX_INSTANCES: u32 = 16 * 1024;

pub(super) fn register(handlers: &mut Handlers) {
    handlers.event::<WireguardPeerEvent>();
    // The fake has no packets, so the setting changes nothing.
    handlers.act::<WgSetAsyncMode>(|_, _| Ok(()));
    handlers.call::<WireguardInterfaceCreate>(|model, request| {
        let created = create(model, request);
        let retval = retval(&created);
        WireguardInterfaceCreateReply { retval, sw_if_index: created.unwrap_or(u32::MAX) }
    });
    handlers.act::<WireguardInterfaceDelete>(|model, request| delete(model, request.sw_if_index));
    handlers.dump::<WireguardInterfaceDump>(|model, request| {
        let interfaces = model.interfaces.select(request.sw_if_index);
        let details = interfaces.filter_map(|(sw_if_index, interface)| {
            let InterfaceKind::Wireguard(wireguard) = &interface.kind else { return None };
            let mut interface = wireguard.clone();
            interface.sw_if_index = Some(sw_if_index);
            if !request.show_private_key {
                interface.private_key = Secret::default();
            }
            Some(WireguardInterfaceDetails { interface })
        });
        details.collect()
    });
    handlers.call::<WireguardPeerAdd>(|model, request| {
        let added = add_peer(model, request.peer);
        WireguardPeerAddReply { retval: retval(&added), peer_index: added.unwrap_or(u32::MAX) }
    });
    handlers.act::<WireguardPeerRemove>(|model, request| remove_peer(model, request.peer_index));
    handlers.dump::<WireguardPeersDump>(|model, request| {
        let peers = model.peers.select(request.peer_index);
        let details = peers.map(|(index, peer)| WireguardPeersDetails {
            peer: WireguardPeer { peer_index: Some(index), ..peer.clone() },
        });
        details.collect()
    });
    handlers.act::<WantWireguardPeerEvents>(|model, request| {
        let peers = model.peers.select(request.peer_index);
        let peers = peers.filter(|(_, peer)| {
            request.sw_if_index.is_none_or(|wanted| wanted == peer.sw_if_index)
        });
        // As in VPP, peers that are added later are not included.
        for index in peers.map(|(index, _)| index).collect::<Vec<_>>() {
            let subscribers = model.peer_events.entry(index).or_default();
            match request.enable_disable {
                0 => subscribers.remove(&(model.client, request.pid)),
                _ => subscribers.insert((model.client, request.pid)),
            };
        }
        Ok(())
    });
}

fn create(model: &mut Model, request: WireguardInterfaceCreate) -> Result<u32, Code> {
    let mut wireguard = request.interface;
    let others = |model: &Model| {
        let interfaces =
            model.interfaces.iter().filter_map(|(_, interface)| match &interface.kind {
                InterfaceKind::Wireguard(other) => Some((other.user_instance, other.port)),
                _ => None,
            });
        interfaces.collect::<Vec<_>>()
    };
    let taken = others(model);
    let is_free = |number: &u32| taken.iter().all(|(instance, _)| *instance != Some(*number));
    let instance = match wireguard.user_instance {
        Some(number) => Some(number).filter(is_free).filter(|number| *number < MAX_INSTANCES),
        None => (0..MAX_INSTANCES).find(is_free),
    };
    let instance = instance.ok_or(Code::INVALID_REGISTRATION)?;
    if taken.iter().any(|(_, port)| *port == wireguard.port) {
        model.mistakes.push(format!("two WireGuard interfaces share port {}", wireguard.port));
    }
    if request.generate_key {
        // This key need not be secret, only different from the others.
        wireguard.private_key = Secret([instance as u8 + 1; 32]);
    }
    let private_key = StaticSecret::from(wireguard.private_key.0);
    wireguard.public_key = PublicKey::from(&private_key).to_bytes();
    wireguard.user_instance = Some(instance);
    let kind = InterfaceKind::Wireguard(WireguardInterface { sw_if_index: None, ..wireguard });
    Ok(model.add_interface(Interface::new(format!("wg{instance}"), kind)))
}

fn delete(model: &mut Model, sw_if_index: u32) -> Result<(), Code> {
    let interface = model.interface(sw_if_index)?;
    if !matches!(interface.kind, InterfaceKind::Wireguard(_)) {
        return Err(Code::INVALID_VALUE);
    }
    let name = interface.name.clone();
    let peers = model.peers.iter().filter(|(_, peer)| peer.sw_if_index == sw_if_index);
    let peers: Vec<u32> = peers.map(|(index, _)| index).collect();
    if !peers.is_empty() {
        let count = peers.len();
        model.mistakes.push(format!("{name} was deleted with {count} peers, which can crash VPP"));
    }
    for peer in peers {
        model.peers.remove(peer);
    }
    model.delete_interface(sw_if_index);
    Ok(())
}

fn add_peer(model: &mut Model, peer: WireguardPeer) -> Result<u32, Code> {
    let interface = model.interface(peer.sw_if_index)?;
    if peer.allowed_ips.is_empty() {
        return Err(Code::INVALID_VALUE);
    }
    if !matches!(interface.kind, InterfaceKind::Wireguard(_)) {
        return Err(Code::INVALID_SW_IF_INDEX);
    }
    if model.peers.iter().any(|(_, other)| other.public_key == peer.public_key) {
        return Err(Code::ENTRY_ALREADY_EXISTS);
    }
    let flags = WireguardPeerFlags::default();
    Ok(model.peers.add(WireguardPeer { peer_index: None, flags, ..peer }))
}

fn remove_peer(model: &mut Model, index: u32) -> Result<(), Code> {
    let peer = model.peers.remove(index).ok_or(Code::NO_SUCH_ENTRY)?;
    model.peer_events.remove(&index);
    model.lost_initiations.remove(&index);
    let routes = model.tables.values().flat_map(|table| table.routes.values());
    let to_peer = |next_hop| peer.allowed_ips.iter().any(|allowed| contains(*allowed, next_hop));
    let mut paths = routes.flat_map(|route| &route.paths);
    let has_dangling_route = paths.any(|path| {
        path.sw_if_index == Some(peer.sw_if_index) && path.next_hop().is_some_and(to_peer)
    });
    if has_dangling_route {
        model.mistakes.push(format!("peer {index} was removed before the route to it"));
    }
    Ok(())
}

impl Model {
    /// A WireGuard interface initiates handshakes as soon as it is up, and retries only after 5 s.
    /// VPP drops packets to a neighbour whose MAC address is unresolved, and starts resolving it.
    pub(super) fn initiate_handshakes(&mut self, sw_if_index: u32, is_up: bool) {
        let Some(interface) = self.interfaces.get(sw_if_index) else { return };
        let InterfaceKind::Wireguard(wireguard) = &interface.kind else { return };
        let others = self.interfaces.iter().filter(|(index, _)| *index != sw_if_index);
        let networks: Vec<Prefix> = others.flat_map(|(_, other)| other.addresses.clone()).collect();
        let is_local = |source| networks.iter().any(|prefix| prefix.address == source);
        if is_up && wireguard.src_ip.is_some_and(|source| !is_local(source)) {
            self.mistakes.push(format!("{} went up before VPP had its address", interface.name));
        }
        let peers = self.peers.iter().filter(|(_, peer)| peer.sw_if_index == sw_if_index);
        for (index, peer) in peers {
            self.lost_initiations.remove(&index);
            let Some(endpoint) = peer.endpoint.filter(|_| is_up) else { continue };
            let is_neighbour = networks.iter().any(|network| contains(*network, endpoint));
            if is_neighbour && self.neighbours.insert(endpoint) {
                self.lost_initiations.insert(index);
            }
        }
    }

    pub(super) fn all_mistakes(&self) -> Vec<String> {
        let stalled = self.lost_initiations.iter().map(|index| {
            format!(
                "the handshake with peer {index} began before its MAC address was resolved, and \
                 stalls for 5 s"
            )
        });
        self.mistakes.iter().cloned().chain(stalled).collect()
    }

    /// Changes a peer's state and sends the events.
    pub(super) fn set_peer_flags(&mut self, peer_index: u32, flags: WireguardPeerFlags) {
        if let Some(peer) = self.peers.get_mut(peer_index) {
            peer.flags = flags;
        }
        for (client, _) in self.peer_events.get(&peer_index).cloned().unwrap_or_default() {
            // VPP does not return the `pid` with which the client subscribed.
            self.queue_event(client, &WireguardPeerEvent { pid: 0, peer_index, flags });
        }
    }
}
