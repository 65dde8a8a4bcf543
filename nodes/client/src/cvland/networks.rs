//! Which networks are behind which machine.

use super::config::{Behind, Exit, Forwarded, Routes};
use cvlan_link::networks::{behind, internet_behind, is_internet, parse, rejected};
use cvlan_proto::v1;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use uuid::Uuid;

/// Networks behind this machine and behind others.
#[derive(Default)]
pub(super) struct Networks {
    own: Vec<Forwarded>,
    /// The controller's description of this machine, without its access rules.
    description: v1::Self_,
    others: BTreeMap<Uuid, Vec<IpNet>>,
    /// Machines that are exits, with the parts of the internet that they forward into.
    exits: BTreeMap<Uuid, Vec<IpNet>>,
}

impl Networks {
    /// Forgets all that it had.
    pub fn whole(&mut self, own: Option<&v1::Self_>, peers: &[v1::Peer]) {
        *self = Self::default();
        self.patch(own, peers, &[]);
    }

    /// Takes new and changed peers, and `own` where it has changed.
    pub fn patch(&mut self, own: Option<&v1::Self_>, upserts: &[v1::Peer], removed: &[Uuid]) {
        if let Some(own) = own {
            let lists = [(&own.networks, true), (&own.networks_plain, false)];
            let open = parse(own.networks_inbound.as_ref());
            let forwarded = lists.into_iter().flat_map(|(list, masquerade)| {
                let open = &open;
                parse(list.as_ref()).into_iter().map(move |network| {
                    let inbound = open.contains(&network);
                    Forwarded { network, masquerade, inbound }
                })
            });
            self.own = forwarded.collect();
            self.description = v1::Self_ { access: None, ..own.clone() };
        }
        for id in removed {
            self.others.remove(id);
            self.exits.remove(id);
        }
        for peer in upserts {
            let id = Uuid::parse_str(&peer.node_id).unwrap_or_default();
            set(&mut self.others, id, behind(peer));
            set(&mut self.exits, id, internet_behind(peer));
        }
    }

    /// All of them, for a machine whose user has chosen the exit `chosen`. A network that this machine
    /// is the router of is behind no other one for it.
    pub fn routes(&self, chosen: Option<Uuid>) -> Routes {
        let own = || self.own.iter().map(|own| own.network).filter(|own| !is_internet(own));
        let is_own = |network: &IpNet| own().any(|own| own.contains(network));
        let mut routers = BTreeMap::new();
        for (id, networks) in &self.others {
            for network in networks.iter().filter(|network| !is_own(network)) {
                routers.entry(*network).or_insert(*id);
            }
        }
        let routed: BTreeSet<IpNet> = self.others.values().flatten().copied().collect();
        let behind = routers.into_iter().map(|(network, router)| Behind { network, router });
        // A machine that is no longer an exit stays chosen: the user decides where packets go then.
        let internet = |router| self.exits.get(&router).cloned().unwrap_or_default();
        let exit = chosen.map(|router| Exit { router, internet: internet(router) });
        Routes {
            behind: behind.collect(),
            forwarded: self.own.clone(),
            exit,
            rejected: rejected(&self.description, &routed),
            standby: parse(self.description.networks_standby.as_ref()),
            excluded: self.excluded(routed),
        }
    }

    /// An older controller sends no prefixes. The routes of visible peers, `routed`, count then.
    fn excluded(&self, mut routed: BTreeSet<IpNet>) -> Vec<IpNet> {
        routed.extend(parse(self.description.prefixes.as_ref()));
        self.own.iter().for_each(|own| _ = routed.remove(&own.network));
        let is_inside = |prefix: &IpNet| self.own.iter().any(|own| own.network.contains(prefix));
        routed.into_iter().filter(is_inside).collect()
    }
}

fn set(all: &mut BTreeMap<Uuid, Vec<IpNet>>, id: Uuid, networks: Vec<IpNet>) {
    if networks.is_empty() {
        all.remove(&id);
    } else {
        all.insert(id, networks);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> Option<cvlan_proto::StringList> {
        Some(text.split_whitespace().map(str::to_owned).collect::<Vec<_>>().into())
    }

    fn peer(n: u8, routes: &str) -> v1::Peer {
        let node_id = Uuid::from_bytes([n; 16]).to_string();
        v1::Peer { node_id, routes: list(routes), ..v1::Peer::default() }
    }

    /// Networks with the last byte of their routers; those of this machine come last, without one.
    fn shown(networks: &Networks) -> String {
        let routes = networks.routes(None);
        let behind =
            routes.behind.iter().map(|b| format!("{}={}", b.network, b.router.as_bytes()[0]));
        let own = routes.forwarded.iter().map(|own| {
            let plain = if own.masquerade { "" } else { " plain" };
            format!("{}{plain}{}", own.network, if own.inbound { " inbound" } else { "" })
        });
        behind.chain(own).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn networks_move_from_router_to_router() {
        let (mut networks, id) = (Networks::default(), |n| Uuid::from_bytes([n; 16]));
        networks.whole(None, &[peer(1, "10.1.0.0/24 10.2.0.0/24"), peer(2, "")]);
        assert_eq!(shown(&networks), "10.1.0.0/24=1, 10.2.0.0/24=1");
        networks.patch(None, &[peer(1, "10.2.0.0/24"), peer(2, "10.1.0.0/24")], &[]);
        assert_eq!(shown(&networks), "10.1.0.0/24=2, 10.2.0.0/24=1");
        networks.patch(None, &[], &[id(1)]);
        assert_eq!(shown(&networks), "10.1.0.0/24=2");
        let own = v1::Self_ {
            networks: list("10.1.0.0/24"),
            networks_plain: list("10.3.0.0/24"),
            networks_inbound: list("10.3.0.0/24"),
            ..v1::Self_::default()
        };
        networks.patch(Some(&own), &[], &[]);
        assert_eq!(shown(&networks), "10.1.0.0/24, 10.3.0.0/24 plain inbound");
        networks.patch(Some(&v1::Self_::default()), &[], &[]);
        assert_eq!(shown(&networks), "10.1.0.0/24=2");
    }

    #[test]
    fn a_prefix_of_a_hidden_router_is_rejected_and_not_forwarded() {
        let own = v1::Self_ {
            networks: list("10.1.0.0/16"),
            networks_standby: list("10.3.0.0/24"),
            prefixes: list("10.1.0.0/16 10.1.5.0/24 10.2.0.0/16 10.2.5.0/24 10.3.0.0/24"),
            ..v1::Self_::default()
        };
        let mut networks = Networks::default();
        let check = |networks: &Networks, rejected: &str| {
            let routes = networks.routes(None);
            let expected = [rejected, "10.1.5.0/24"].map(|text| parse(list(text).as_ref()));
            assert_eq!([routes.rejected, routes.excluded], expected);
        };
        networks.whole(Some(&own), &[peer(1, "10.2.0.0/16")]);
        check(&networks, "10.2.5.0/24");
        networks.patch(None, &[peer(2, "10.2.5.0/24")], &[Uuid::from_bytes([1; 16])]);
        check(&networks, "10.2.0.0/16");
    }

    #[test]
    fn an_exit_is_used_where_it_is_chosen() {
        let (mut networks, id) = (Networks::default(), |n| Uuid::from_bytes([n; 16]));
        // This machine is an exit itself, and yet reaches networks through others.
        let own = v1::Self_ { networks: list("0.0.0.0/0"), ..v1::Self_::default() };
        networks.whole(Some(&own), &[peer(1, "0.0.0.0/0 10.1.0.0/24"), peer(2, "0.0.0.0/0 ::/0")]);
        assert_eq!(shown(&networks), "10.1.0.0/24=1, 0.0.0.0/0");
        assert_eq!(networks.routes(None).exit, None);
        let internet = |networks: &Networks, n| {
            let exit = networks.routes(Some(id(n))).exit.unwrap();
            assert_eq!(exit.router, id(n));
            exit.internet.len()
        };
        assert_eq!([1, 2, 3].map(|n| internet(&networks, n)), [1, 2, 0]);
        networks.patch(None, &[peer(2, "10.2.0.0/24")], &[id(1)]);
        assert_eq!([1, 2].map(|n| internet(&networks, n)), [0, 0]);
    }
}
