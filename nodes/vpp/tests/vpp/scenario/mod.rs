//! Builds a WireGuard gateway and tears it down, triggering every error that a program can meet.
//! The resulting transcript is the same for every VPP, because it has names instead of VPP-assigned
//! indexes.
//!
//! `papi.py` does the same with VPP's own Python client.

use std::collections::HashMap;
use std::fmt::Debug;

use vpp_api_client::fib::FibSourceDump;
use vpp_api_client::interface::{
    CreateLoopbackInstance, DeleteLoopback, IfStatusFlags, SwInterfaceAddDelAddress,
    SwInterfaceDetails, SwInterfaceDump, SwInterfaceSetFlags, SwInterfaceSetMtu,
    SwInterfaceSetTable, SwInterfaceTagAddDel,
};
use vpp_api_client::ip::{
    FibPath, IpAddressDump, IpRoute, IpRouteAddDel, IpRouteV2Dump, IpTable, IpTableAddDel,
    IpTableDetails, IpTableDump,
};
use vpp_api_client::mss_clamp::{MssClampDir, MssClampEnableDisable, MssClampGet};
use vpp_api_client::wireguard::{
    WireguardInterface, WireguardInterfaceCreate, WireguardInterfaceDelete, WireguardInterfaceDump,
    WireguardPeer, WireguardPeerAdd, WireguardPeerRemove, WireguardPeersDump,
};
use vpp_api_client::{Api, Call, Client, Error, Prefix, Secret};
use vpp_api_client::{fib, interface, ip, mss_clamp, wireguard};

pub const APIS: &[Api] = &[interface::API, ip::API, fib::API, wireguard::API, mss_clamp::API];

/// The expected transcript for VPP 24.10.
pub const EXPECTED: &str = include_str!("expected.txt");

const TABLE: u32 = 4711;

struct Scenario<'a> {
    vpp: &'a Client,
    text: String,
}

pub async fn run(vpp: &Client) -> Result<String, Error> {
    let mut scenario = Scenario { vpp, text: String::new() };
    scenario.run().await?;
    Ok(scenario.text)
}

impl Scenario<'_> {
    async fn run(&mut self) -> Result<(), Error> {
        let vpp = self.vpp;
        let uplink =
            CreateLoopbackInstance { is_specified: true, user_instance: 77, ..Default::default() };
        let up = vpp.call(uplink).await?.sw_if_index;
        self.expect_rejected("the same loopback", uplink).await;
        vpp.call(SwInterfaceSetMtu { sw_if_index: up, mtu: [1500, 0, 0, 0] }).await?;
        vpp.call(address(up, "192.0.2.1/24", true)).await?;
        self.expect_rejected("an address twice", address(up, "192.0.2.1/24", true)).await;
        self.expect_rejected("an unknown address", address(up, "192.0.2.9/24", false)).await;

        let table = |name: &str| IpTable { table_id: TABLE, is_ip6: false, name: name.to_owned() };
        let add_table = |is_add, name| IpTableAddDel { is_add, table: table(name) };
        let into_table =
            |sw_if_index| SwInterfaceSetTable { sw_if_index, is_ipv6: false, vrf_id: TABLE };
        self.expect_rejected("an unknown table", into_table(up)).await;
        vpp.call(add_table(true, "scenario")).await?;
        vpp.call(add_table(true, "another name")).await?;
        self.expect_rejected("a table after an address", into_table(up)).await;

        let create = WireguardInterfaceCreate {
            interface: WireguardInterface {
                user_instance: Some(1077),
                private_key: Secret([0x42; 32]),
                port: 51977,
                src_ip: Some([192, 0, 2, 1].into()),
                ..Default::default()
            },
            generate_key: false,
        };
        let wg = vpp.call(create.clone()).await?.sw_if_index;
        self.expect_rejected("the same WireGuard interface", create).await;
        let tag =
            SwInterfaceTagAddDel { is_add: true, sw_if_index: wg, tag: "scenario".to_owned() };
        vpp.call(tag).await?;
        vpp.call(into_table(wg)).await?;
        vpp.call(SwInterfaceSetMtu { sw_if_index: wg, mtu: [1420, 0, 0, 0] }).await?;
        vpp.call(address(wg, "10.77.0.1/24", true)).await?;
        vpp.call(MssClampEnableDisable {
            sw_if_index: wg,
            ipv4_mss: 1380,
            ipv4_direction: MssClampDir::RX | MssClampDir::TX,
            ..Default::default()
        })
        .await?;

        let peer = |number: u8, sw_if_index, allowed: &[&str]| WireguardPeerAdd {
            peer: WireguardPeer {
                public_key: [number; 32],
                sw_if_index,
                persistent_keepalive: 25,
                allowed_ips: allowed.iter().map(|each| prefix(each)).collect(),
                ..Default::default()
            },
        };
        let first = vpp.call(peer(2, wg, &["10.77.0.2/32"])).await?.peer_index;
        let second = vpp.call(peer(3, wg, &["10.77.0.3/32", "10.78.0.0/16"])).await?.peer_index;
        self.expect_rejected("a peer's key twice", peer(2, wg, &["10.77.0.4/32"])).await;
        self.expect_rejected("a peer without addresses", peer(4, wg, &[])).await;
        self.expect_rejected("a peer of a loopback", peer(4, up, &["10.77.0.4/32"])).await;

        let route = |to: &str, paths: Vec<FibPath>, is_add| IpRouteAddDel {
            is_add,
            route: IpRoute { table_id: TABLE, prefix: prefix(to), paths, stats_index: 0 },
            ..Default::default()
        };
        let via = |hop: [u8; 4]| vec![FibPath::via(wg, hop.into())];
        vpp.call(route("10.77.0.2/32", via([10, 77, 0, 2]), true)).await?;
        vpp.call(route("10.77.0.3/32", via([10, 77, 0, 3]), true)).await?;
        vpp.call(route("10.78.0.0/16", via([10, 77, 0, 3]), true)).await?;
        vpp.call(route("10.78.0.0/16", via([10, 77, 0, 3]), true)).await?;
        vpp.call(route("192.0.2.0/24", vec![FibPath::table(0, prefix("0.0.0.0/0"))], true)).await?;
        vpp.call(route("10.99.0.0/16", vec![], false)).await?;
        self.expect_rejected("a route without a path", route("10.79.0.0/16", vec![], true)).await;
        let nowhere = vec![FibPath::via(9999, [10, 77, 0, 2].into())];
        self.expect_rejected("a route to no interface", route("10.79.0.0/16", nowhere, true)).await;
        let no_table = vec![FibPath::table(4712, prefix("0.0.0.0/0"))];
        self.expect_rejected("a route to no table", route("10.79.0.0/16", no_table, true)).await;

        vpp.call(SwInterfaceSetFlags { sw_if_index: wg, flags: IfStatusFlags::ADMIN_UP }).await?;
        self.dump("all of it").await?;

        for to in ["10.77.0.2/32", "10.77.0.3/32", "10.78.0.0/16", "192.0.2.0/24"] {
            vpp.call(route(to, vec![], false)).await?;
        }
        for peer_index in [first, second] {
            vpp.call(WireguardPeerRemove { peer_index }).await?;
        }
        self.expect_rejected("a peer that is gone", WireguardPeerRemove { peer_index: first })
            .await;
        vpp.call(MssClampEnableDisable { sw_if_index: wg, ..Default::default() }).await?;
        vpp.call(address(wg, "10.77.0.1/24", false)).await?;
        vpp.call(WireguardInterfaceDelete { sw_if_index: wg }).await?;
        self.expect_rejected(
            "an interface that is gone",
            WireguardInterfaceDelete { sw_if_index: wg },
        )
        .await;
        vpp.call(add_table(false, "")).await?;
        vpp.call(add_table(false, "")).await?;
        vpp.call(address(up, "192.0.2.1/24", false)).await?;
        vpp.call(DeleteLoopback { sw_if_index: up }).await?;
        self.dump("nothing").await
    }

    async fn expect_rejected<C: Call<Reply: Debug>>(&mut self, what: &str, request: C) {
        let line = match self.vpp.call(request).await {
            Err(Error::Refused { message, code }) => format!("{message} {}", code.0),
            other => format!("{other:?}"),
        };
        self.line(format!("{what}: {line}"));
    }

    async fn dump(&mut self, title: &str) -> Result<(), Error> {
        let interfaces = self.vpp.dump(SwInterfaceDump::default()).await?;
        let names = interfaces.iter().map(|each| (each.sw_if_index, each.interface_name.clone()));
        let names = Names(names.collect());
        self.line(format!("-- {title}"));
        self.interfaces(&names, &interfaces).await?;
        self.peers(&names).await?;
        self.routes(&names).await
    }

    async fn interfaces(
        &mut self,
        names: &Names,
        interfaces: &[SwInterfaceDetails],
    ) -> Result<(), Error> {
        let clamps = self.vpp.dump(MssClampGet::default()).await?;
        // A VPP in use has other interfaces too.
        for found in interfaces.iter().filter(|each| each.interface_name.ends_with("77")) {
            let (sw_if_index, name) = (found.sw_if_index, &found.interface_name);
            let up = found.flags.contains(IfStatusFlags::ADMIN_UP);
            self.line(format!("interface {name} up={up} mtu={} tag={}", found.mtu[0], found.tag));
            for found in self.vpp.dump(IpAddressDump { sw_if_index, is_ipv6: false }).await? {
                self.line(format!("address {name} {}", found.prefix));
            }
            for clamp in clamps.iter().filter(|clamp| clamp.sw_if_index == sw_if_index) {
                self.line(format!("mss {name} {} {}", clamp.ipv4_mss, clamp.ipv4_direction.0));
            }
        }
        for found in self.vpp.dump(WireguardInterfaceDump::default()).await? {
            let WireguardInterface { sw_if_index, port, src_ip, public_key, .. } = found.interface;
            let (name, src_ip) = (names.of(sw_if_index), src_ip.unwrap());
            self.line(format!("wireguard {name} {port} {src_ip} {}", hex(&public_key)));
        }
        Ok(())
    }

    async fn peers(&mut self, names: &Names) -> Result<(), Error> {
        for found in self.vpp.dump(WireguardPeersDump::default()).await? {
            let peer = found.peer;
            let allowed: Vec<_> = peer.allowed_ips.iter().map(Prefix::to_string).collect();
            let (name, key) = (names.of(Some(peer.sw_if_index)), hex(&peer.public_key));
            let keepalive = peer.persistent_keepalive;
            self.line(format!("peer {name} {key} {keepalive} {}", allowed.join(",")));
        }
        Ok(())
    }

    async fn routes(&mut self, names: &Names) -> Result<(), Error> {
        // VPP adds its own routes to each table. Only routes added through the API are the same
        // everywhere.
        let sources = self.vpp.dump(FibSourceDump {}).await?;
        let src = sources.iter().find(|found| found.src.name == "API").unwrap().src.id;
        let tables = self.vpp.dump(IpTableDump {}).await?;
        for IpTableDetails { table } in
            tables.into_iter().filter(|each| each.table.table_id == TABLE)
        {
            self.line(format!("table {TABLE} {}", table.name));
            let routes = self.vpp.dump(IpRouteV2Dump { src, table }).await?;
            let format_path = |path: &FibPath| match path.next_hop() {
                Some(hop) => format!("{hop}@{}", names.of(path.sw_if_index)),
                None => format!("table {}", path.table_id),
            };
            let routes = routes.into_iter().map(|found| found.route.route).map(|route| {
                let paths: Vec<_> = route.paths.iter().map(format_path).collect();
                format!("route {} {}", route.prefix, paths.join(","))
            });
            // VPP returns them in no particular order.
            let mut routes: Vec<_> = routes.collect();
            routes.sort();
            routes.into_iter().for_each(|route| self.line(route));
        }
        Ok(())
    }

    fn line(&mut self, line: String) {
        self.text += &line;
        self.text += "\n";
    }
}

struct Names(HashMap<u32, String>);

impl Names {
    fn of(&self, sw_if_index: Option<u32>) -> &str {
        sw_if_index.and_then(|index| self.0.get(&index)).map_or("none", String::as_str)
    }
}

fn address(sw_if_index: u32, text: &str, is_add: bool) -> SwInterfaceAddDelAddress {
    SwInterfaceAddDelAddress { sw_if_index, is_add, del_all: false, prefix: prefix(text) }
}

fn prefix(text: &str) -> Prefix {
    text.parse().unwrap()
}

fn hex(key: &[u8]) -> String {
    key.iter().take(4).map(|byte| format!("{byte:02x}")).collect()
}
