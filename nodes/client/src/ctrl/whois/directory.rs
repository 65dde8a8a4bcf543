//! The nodes of the stored map by address. The first lookup after a change of the map builds the index.

use super::{Whois, WhoisError};
use crate::ctrl::Shared;
use cvlan_link::network_map::MapPeer;
use cvlan_link::store::{Store, StoreError};
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use tokio::sync::watch;

pub(super) struct Entry {
    /// Without tags and owner.
    pub node: Whois,
    pub labels: Vec<u8>,
}

#[derive(Default)]
struct Index {
    nodes: BTreeMap<IpAddr, Rc<Entry>>,
    /// The name of each subnet's router.
    routers: BTreeMap<IpNet, String>,
}

impl Index {
    fn read(store: &Store) -> Result<Self, StoreError> {
        let mut index = Self::default();
        for peer in store.peers()?.iter().map(MapPeer::from) {
            let MapPeer { id, name, addresses, labels, subnets, .. } = peer;
            index.routers.extend(subnets.into_iter().map(|subnet| (subnet, name.clone())));
            let node = Whois { node_id: id.to_string(), name, addresses, ..Whois::default() };
            index.insert(Entry { node, labels });
        }
        if let Some(own) = store.position()?.own {
            let addresses = own.addresses.iter().filter_map(|text| text.parse::<IpNet>().ok());
            let addresses = addresses.map(|it| it.addr()).collect();
            let node =
                Whois { node_id: own.node_id, name: own.name, addresses, ..Whois::default() };
            index.insert(Entry { node, labels: own.access.unwrap_or_default().labels });
        }
        Ok(index)
    }

    fn insert(&mut self, entry: Entry) {
        let entry = Rc::new(entry);
        self.nodes.extend(entry.node.addresses.iter().map(|address| (*address, entry.clone())));
    }
}

pub(super) struct Directory<'a> {
    shared: &'a Shared,
    map_changed: watch::Receiver<()>,
    index: Index,
}

impl<'a> Directory<'a> {
    pub fn new(shared: &'a Shared) -> Self {
        let mut map_changed = shared.map_changed.subscribe();
        map_changed.mark_changed();
        Self { shared, map_changed, index: Index::default() }
    }

    pub fn find(&mut self, address: IpAddr) -> Result<&Entry, WhoisError> {
        if self.shared.is_down.get() {
            let detail = "the tunnel is down, so the node behind an address cannot be identified; run `cvlancli up`";
            return Err(WhoisError::Unavailable(detail.to_owned()));
        }
        if self.map_changed.has_changed().unwrap_or(true) {
            self.index = Index::read(&self.shared.store.borrow())
                .map_err(|error| WhoisError::Unavailable(error.to_string()))?;
            self.map_changed.mark_unchanged();
        }

        self.index.nodes.get(&address).map(Rc::as_ref).ok_or_else(|| {
            match self.index.routers.iter().rfind(|(subnet, _)| subnet.contains(&address)) {
                Some((_, router)) => WhoisError::SubnetHost { address, router: router.clone() },
                None => WhoisError::Unknown(address),
            }
        })
    }
}
