//! The fake's state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::handlers::bytes;
use crate::acl::{AclDetails, BoundAcls};
use crate::code::Code;
use crate::define::Event;
use crate::fib::FibSource;
use crate::ikev2::Ikev2Profile;
use crate::interface::{IfStatusFlags, SwInterfaceEvent};
use crate::ip::FibPath;
use crate::ipip::IpipTunnel;
use crate::mss_clamp::MssClampDetails;
use crate::types::Prefix;
use crate::wireguard::{WireguardInterface, WireguardPeer};

/// An event subscriber: the client index, and the `pid` with which it subscribed.
pub(super) type Subscriber = (u32, u32);

pub(super) struct Model {
    /// The client whose request is being handled.
    pub client: u32,
    pub tables: BTreeMap<TableKey, Table>,
    pub sources: Vec<FibSource>,
    pub last_stats_index: u32,
    pub interfaces: Pool<Interface>,
    pub peers: Pool<WireguardPeer>,
    pub profiles: Vec<Ikev2Profile>,
    pub acls: Pool<AclDetails>,
    pub refuses_acls: bool,
    /// Keyed by interface. As in VPP, they outlive the interface.
    pub clamps: BTreeMap<u32, MssClampDetails>,
    pub interface_events: BTreeSet<Subscriber>,
    pub peer_events: BTreeMap<u32, BTreeSet<Subscriber>>,
    /// Pending events: the client, the message key and the encoded fields.
    pub events: Vec<(u32, &'static str, Vec<u8>)>,
    pub mistakes: Vec<String>,
    /// Hosts on the operator's networks whose MAC addresses are known.
    pub neighbours: BTreeSet<IpAddr>,
    /// Peers whose handshake initiation was lost because their MAC address was unresolved.
    pub lost_initiations: BTreeSet<u32>,
}

/// Whether the table is for IPv6, and its number.
pub(super) type TableKey = (bool, u32);

pub(super) struct Table {
    pub name: String,
    /// A client has created it. Otherwise it exists only while an interface is bound to it.
    pub wanted: bool,
    /// Keyed by prefix and source priority. The first entry of a prefix is used.
    pub routes: BTreeMap<(Prefix, u8), Route>,
}

#[derive(Clone)]
pub(super) struct Route {
    pub source: u8,
    pub paths: Vec<FibPath>,
    pub stats_index: u32,
    /// Marked by `ip_table_replace_begin`.
    pub stale: bool,
}

pub(super) struct Interface {
    pub name: String,
    pub kind: InterfaceKind,
    pub tag: String,
    pub up: bool,
    pub mtu: [u32; 4],
    /// For IPv4 and IPv6.
    pub tables: [u32; 2],
    pub addresses: Vec<Prefix>,
    pub mac_address: [u8; 6],
    pub acls: BoundAcls,
    pub static_neighbors: BTreeSet<IpAddr>,
}

pub(super) enum InterfaceKind {
    Local,
    Loopback,
    Wireguard(WireguardInterface),
    Ipip(IpipTunnel),
}

impl Interface {
    pub(super) fn new(name: String, kind: InterfaceKind) -> Self {
        Self {
            name,
            kind,
            tag: String::new(),
            up: false,
            mtu: [9000, 0, 0, 0],
            tables: [0; 2],
            addresses: Vec::new(),
            mac_address: [0; 6],
            acls: BoundAcls::default(),
            static_neighbors: BTreeSet::new(),
        }
    }

    pub(super) fn table(&self, is_ip6: bool) -> TableKey {
        let [ip4, ip6] = self.tables;
        (is_ip6, if is_ip6 { ip6 } else { ip4 })
    }

    pub(super) fn flags(&self) -> IfStatusFlags {
        match self.up {
            true => IfStatusFlags::ADMIN_UP | IfStatusFlags::LINK_UP,
            false => IfStatusFlags::default(),
        }
    }
}

impl Default for Model {
    fn default() -> Self {
        let mut model = Self {
            client: 0,
            tables: BTreeMap::new(),
            sources: super::routes::sources(),
            last_stats_index: 0,
            interfaces: Pool::default(),
            peers: Pool::default(),
            profiles: Vec::new(),
            acls: Pool::default(),
            refuses_acls: false,
            clamps: BTreeMap::new(),
            interface_events: BTreeSet::new(),
            peer_events: BTreeMap::new(),
            events: Vec::new(),
            mistakes: Vec::new(),
            neighbours: BTreeSet::new(),
            lost_initiations: BTreeSet::new(),
        };
        for is_ip6 in [false, true] {
            model.tables.insert((is_ip6, 0), Table::new(is_ip6, 0, ""));
        }
        model.interfaces.add(Interface::new("local0".to_owned(), InterfaceKind::Local));
        model
    }
}

impl Model {
    pub(super) fn interface(&mut self, index: u32) -> Result<&mut Interface, Code> {
        self.interfaces.get_mut(index).ok_or(Code::INVALID_SW_IF_INDEX)
    }

    /// Adds an interface and sends the events.
    pub(super) fn add_interface(&mut self, interface: Interface) -> u32 {
        let index = self.interfaces.add(interface);
        self.interface_changed(index, false);
        index
    }

    /// Deletes an interface and its addresses. Routes through it remain.
    pub(super) fn delete_interface(&mut self, index: u32) {
        let Some(interface) = self.interfaces.remove(index) else { return };
        let uses_interface =
            |route: &Route| route.paths.iter().any(|path| path.sw_if_index == Some(index));
        let dangling = self.tables.values().flat_map(|table| table.routes.values());
        let dangling = dangling.filter(|route| uses_interface(route)).count();
        if dangling > 0 {
            self.mistakes
                .push(format!("{} was deleted while {dangling} routes used it", interface.name));
        }
        if !interface.static_neighbors.is_empty() {
            self.mistakes.push(format!("{} was deleted with static neighbours", interface.name));
        }
        if self.clamps.contains_key(&index) {
            let name = &interface.name;
            self.mistakes.push(format!(
                "{name} was deleted with its MSS clamp; the next interface with its index cannot \
                 have one"
            ));
        }
        self.interface_changed(index, true);
        self.forget_unused_tables();
    }

    pub(super) fn interface_changed(&mut self, sw_if_index: u32, deleted: bool) {
        let flags = self.interfaces.get(sw_if_index).map(Interface::flags).unwrap_or_default();
        for (client, pid) in self.interface_events.clone() {
            self.queue_event(client, &SwInterfaceEvent { pid, sw_if_index, flags, deleted });
        }
    }

    pub(super) fn queue_event<E: Event>(&mut self, client: u32, event: &E) {
        // The fake's own events fit their fields.
        self.events.push((client, E::DEFINITION.key, bytes(event).unwrap_or_default()));
    }
}

/// An indexed pool. As in VPP, a new object gets the most recently freed index.
pub(super) struct Pool<T> {
    items: BTreeMap<u32, T>,
    free: Vec<u32>,
}

impl<T> Default for Pool<T> {
    fn default() -> Self {
        Self { items: BTreeMap::new(), free: Vec::new() }
    }
}

impl<T> Pool<T> {
    pub(super) fn add(&mut self, item: T) -> u32 {
        let index = self.free.pop().unwrap_or(self.items.len() as u32);
        self.items.insert(index, item);
        index
    }

    pub(super) fn remove(&mut self, index: u32) -> Option<T> {
        let item = self.items.remove(&index)?;
        self.free.push(index);
        Some(item)
    }

    pub(super) fn get(&self, index: u32) -> Option<&T> {
        self.items.get(&index)
    }

    pub(super) fn get_mut(&mut self, index: u32) -> Option<&mut T> {
        self.items.get_mut(&index)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        self.items.iter().map(|(index, item)| (*index, item))
    }

    /// The items that a dump asks for: one, or all.
    pub(super) fn select(&self, index: Option<u32>) -> impl Iterator<Item = (u32, &T)> {
        self.iter().filter(move |(each, _)| index.is_none_or(|index| index == *each))
    }
}
