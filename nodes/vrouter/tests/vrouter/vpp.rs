//! Tests `vrouterd` with VPP as its data plane, against the fake VPP. The fake carries no packets,
//! but has every object that gateways create. `phones.rs` uses a real VPP.

use crate::controller::{Controller, NODE, Stream, gateway};
use crate::devices::{GATEWAY, free_port, public};
use crate::process::{Vrouterd, at, peer, wait_for_status};
use cvlan_proto::v1::{self, sync_frame::Frame};
use cvlan_testkit::{TEST_TIMEOUT, until, until_true};
use cvlan_vpp_plan::{APIS, Dumps, NextHop, Parts, State, actual};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use tokio::time::timeout;
use vpp_api_client::fake::Fake;
use vpp_api_client::interface::{
    CreateLoopbackInstance, IfStatusFlags, SwInterfaceAddDelAddress, SwInterfaceSetFlags,
};
use vpp_api_client::ip::{IpTable, IpTableAddDel};
use vpp_api_client::wireguard::{
    WireguardInterface, WireguardInterfaceCreate, WireguardPeer, WireguardPeerAdd,
    WireguardPeerRemove,
};
use vpp_api_client::{Client, Prefix};

/// vrouterd connects to this address to answer DNS queries. It is on loopback, so nothing leaves
/// this host.
const UPLINK: &str = "127.0.0.77";

/// Each gateway has a peer that answers DNS queries.
const NAMES: usize = 1;

/// The fake, and its operator's client.
struct Vpp {
    fake: Fake,
    operator: Client,
}

impl Vpp {
    /// With the operator's uplink, table and tunnel.
    async fn start(dir: &Path) -> Self {
        Self::set_up(Fake::start(dir.join("api.sock")).unwrap()).await
    }

    async fn set_up(fake: Fake) -> Self {
        let operator = Client::connect(fake.path(), APIS).await.unwrap();
        let uplink = operator.call(CreateLoopbackInstance::default()).await.unwrap();
        let address = SwInterfaceAddDelAddress {
            sw_if_index: uplink.sw_if_index,
            is_add: true,
            prefix: format!("{UPLINK}/24").parse().unwrap(),
            ..Default::default()
        };
        operator.call(address).await.unwrap();
        let flags = IfStatusFlags::ADMIN_UP;
        let up = SwInterfaceSetFlags { sw_if_index: uplink.sw_if_index, flags };
        operator.call(up).await.unwrap();
        let table = IpTable { table_id: 5, is_ip6: false, name: "operator".to_owned() };
        operator.call(IpTableAddDel { is_add: true, table }).await.unwrap();
        let interface =
            WireguardInterface { user_instance: Some(7), port: 9, ..Default::default() };
        let create = WireguardInterfaceCreate { interface, generate_key: true };
        let sw_if_index = operator.call(create).await.unwrap().sw_if_index;
        let vpp = Self { fake, operator };
        vpp.add_peer(sw_if_index, public([250; 32])).await;
        vpp
    }

    async fn add_peer(&self, sw_if_index: u32, public_key: [u8; 32]) -> u32 {
        let allowed_ips = vec!["10.0.0.0/8".parse().unwrap()];
        let peer = WireguardPeer { public_key, sw_if_index, allowed_ips, ..Default::default() };
        self.operator.call(WireguardPeerAdd { peer }).await.unwrap().peer_index
    }

    /// VPP rejects a dump of an interface that vrouterd deletes in the meantime.
    async fn dumps(&self) -> Dumps {
        let read = async || Dumps::read(&self.operator).await.map_err(|error| error.to_string());
        until("VPP's state is read", read).await
    }

    async fn state(&self) -> State {
        actual(&self.dumps().await).0
    }

    /// Waits until the first gateway is as `wanted`.
    async fn wait_for_gateway(&self, wanted: impl Fn(&Parts) -> bool) -> Parts {
        until("the gateway in VPP", async || match self.state().await.remove(&0) {
            Some(parts) if wanted(&parts) => Ok(parts),
            parts => Err(format!("{parts:#?}")),
        })
        .await
    }

    /// The operator's own objects, as text.
    async fn foreign(&self) -> String {
        foreign_parts(&self.dumps().await)
    }

    /// Requests since the last call that may have changed something.
    fn changes(&self) -> Vec<String> {
        let reads = |name: &String| {
            name.ends_with("_dump")
                || ["control_ping", "show_version", "sw_interface_get_table", "mss_clamp_get"]
                    .contains(&name.as_str())
        };
        self.fake.take_requests().into_iter().filter(|name| !reads(name)).collect()
    }
}

/// Interfaces of the operator have low numbers.
fn is_ours(interface: &str) -> bool {
    ["wg1", "ipip1", "loop100"].iter().any(|prefix| interface.starts_with(prefix))
}

/// Everything in VPP that belongs to no gateway, as text.
pub fn foreign_parts(dumps: &Dumps) -> String {
    let tables = dumps.tables.iter().filter(|table| !table.name.starts_with("cvlan:"));
    let interfaces = dumps.interfaces.iter().filter(|found| !is_ours(&found.interface_name));
    let interfaces: Vec<_> = interfaces.collect();
    let is_foreign = |index| interfaces.iter().any(|found| found.sw_if_index == index);
    let peers = dumps.peers.iter().filter(|peer| is_foreign(peer.sw_if_index));
    let tables: Vec<_> = tables.collect();
    format!("{tables:?} {interfaces:?} {:?}", peers.collect::<Vec<_>>())
}

/// The exit code and output of `vrouterctl`.
pub fn vrouterctl(dir: &Path, args: &str) -> (i32, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_vrouterctl"));
    command.arg("--socket").arg(dir.join("socket")).args(args.split_whitespace());
    let output = command.stdin(Stdio::null()).output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    (output.status.code().unwrap(), String::from_utf8(text).unwrap())
}

/// The same, as JSON.
pub fn vrouterctl_json(dir: &Path, args: &str) -> serde_json::Value {
    let (code, text) = vrouterctl(dir, &format!("{args} -o json"));
    assert_eq!(code, 0, "{args}: {text}");
    serde_json::from_str(&text).unwrap()
}

/// `vrouterd` has joined, and has a gateway with these peers.
async fn gateway_with(
    dir: &Path,
    port: u16,
    peers: Vec<v1::Peer>,
) -> (Vrouterd, std::sync::Arc<Controller>, Stream, tokio::task::JoinHandle<()>) {
    let (controller, mut streams) = Controller::new();
    let (controller_port, listener) = controller.open().await;
    let token = controller.token(controller_port);
    let vrouterd = Vrouterd::start(command(dir, port).args(["--join-token", &token]));
    controller.list.send_modify(|list| *list = (list.0 + 1, vec![gateway("")]));
    let mut stream = timeout(TEST_TIMEOUT, streams.recv()).await.expect("a stream").unwrap();
    stream.hello().await;
    let own = v1::Self_ {
        node_id: NODE.to_string(),
        addresses: vec![format!("{GATEWAY}/24")],
        ..v1::Self_::default()
    };
    let map =
        v1::Map { checkpoint: at(10), self_: Some(own), peers, more: false, ..Default::default() };
    stream.send(Frame::Map(map)).await;
    (vrouterd, controller, stream, listener)
}

fn command(dir: &Path, port: u16) -> Command {
    let mut command = Vrouterd::command(dir, port);
    command.arg("--vpp").arg(dir.join("api.sock"));
    command
}

async fn change(stream: &mut Stream, seq: u64, upserts: Vec<v1::Peer>) {
    let delta = v1::Delta { checkpoint: at(seq), upserts, ..v1::Delta::default() };
    stream.send(Frame::Delta(delta)).await;
    stream.acked(&at(seq)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vpp_has_what_its_gateways_need_also_after_restarts() {
    let (dir, port) = (tempfile::tempdir().unwrap(), free_port());
    let dir = dir.path();
    let vpp = Vpp::start(dir).await;
    let foreign = vpp.foreign().await;
    let peers = (2..202).map(peer).collect();
    let (mut vrouterd, controller, mut stream, listener) = gateway_with(dir, port, peers).await;
    stream.acked(&at(10)).await;
    let parts = vpp.wait_for_gateway(|parts| parts.peers.len() == 200 + NAMES).await;
    let interface = parts.interface.unwrap();
    let key = controller.wg_key.lock().unwrap().unwrap();
    assert_eq!((interface.identity.public_key, interface.identity.port), (key, port));
    assert_eq!(interface.identity.source, Some(UPLINK.parse().unwrap()));
    let own: Prefix = "10.9.0.1/24".parse().unwrap();
    assert!(interface.is_up && interface.addresses.contains(&own));
    assert_eq!(parts.routes.len(), 200 + NAMES);

    // A new machine takes two API calls, and a machine with a new address takes four.
    vpp.changes();
    change(&mut stream, 11, vec![peer(202)]).await;
    assert_eq!(vpp.changes(), ["wireguard_peer_add", "ip_route_add_del"]);
    let moved = v1::Peer { ipv4: "10.9.0.203".to_owned(), ..peer(7) };
    change(&mut stream, 12, vec![moved]).await;
    let calls =
        ["ip_route_add_del", "wireguard_peer_remove", "wireguard_peer_add", "ip_route_add_del"];
    assert_eq!(vpp.changes(), calls);
    let parts = vpp.wait_for_gateway(|parts| parts.peers.len() == 201 + NAMES).await;
    let prefix: Prefix = "10.9.0.203/32".parse().unwrap();
    assert_eq!(parts.routes.get(&prefix), Some(&Some(NextHop::Peer(prefix.address))));

    // VPP reports a phone's endpoint. After a kill it is fully reprogrammed, and initiates a
    // handshake with the phone.
    let phone: SocketAddr = "127.0.0.7:4500".parse().unwrap();
    vpp.fake.connect_peer(public([9; 32]), phone);
    wait_for_status(dir, |status| status.gateways.iter().any(|found| found.peers_connected == 1))
        .await;
    let before = vpp.state().await;
    assert_eq!((vpp.foreign().await, vpp.fake.mistakes()), (foreign, Vec::new()));
    drop(vpp);
    wait_for_status(dir, |status| status.data_plane_error.contains("VPP")).await;
    // VPP runs for some time before it has its uplink. vrouterd polls for it, instead of failing and
    // trying again seconds later.
    let (fake, mut polls) = (Fake::start(dir.join("api.sock")).unwrap(), 0);
    until_true("vrouterd polls for the uplink", || {
        polls += fake.take_requests().iter().filter(|name| *name == "sw_interface_dump").count();
        polls >= 3
    })
    .await;
    let error = wait_for_status(dir, |_| true).await.data_plane_error;
    assert!(!error.contains("set up its uplink"), "{error}");
    let vpp = Vpp::set_up(fake).await;
    let parts = vpp.wait_for_gateway(|parts| parts.routes.len() == 201 + NAMES).await;
    assert_eq!(parts.peers[&public([9; 32])].endpoint, Some(phone));
    assert_eq!(vpp.state().await, before);
    wait_for_status(dir, |status| status.data_plane_error.is_empty()).await;

    // vrouterd is killed or stopped, and restarts without a controller. VPP is left unchanged.
    listener.abort();
    let _ = listener.await;
    drop(stream);
    vpp.changes();
    let foreign = vpp.foreign().await;
    for signal in ["-KILL", "-TERM"] {
        vrouterd.signal(signal);
        vrouterd.exit_code().await;
        assert_eq!(vpp.state().await, before, "{signal}");
        vrouterd = Vrouterd::start(&mut command(dir, port));
        let runs = |status: &cvlan_vrouter::status::Status| {
            status.gateways.iter().any(|found| found.peers == 201 && found.checkpoint == at(12))
        };
        wait_for_status(dir, runs).await;
        assert_eq!(vrouterctl(dir, "diff").0, 0);
    }
    assert_eq!(vpp.changes(), Vec::<String>::new());
    assert_eq!((vpp.foreign().await, vpp.fake.mistakes()), (foreign, Vec::new()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tools_show_and_reconcile_vpp_state() {
    let (dir, port) = (tempfile::tempdir().unwrap(), free_port());
    let dir = dir.path();
    let vpp = Vpp::start(dir).await;
    let peers = vec![peer(2), peer(3)];
    let (_vrouterd, controller, mut stream, _listener) = gateway_with(dir, port, peers).await;
    stream.acked(&at(10)).await;
    vpp.fake.connect_peer(public([2; 32]), "198.51.100.7:4500".parse().unwrap());

    wait_for_status(dir, |status| status.gateways.iter().any(|found| found.peers == 2)).await;
    let interfaces = vrouterctl_json(dir, "show interfaces");
    assert_eq!(interfaces[0]["cvlan"], "acme/office");
    assert_eq!(interfaces[0]["interface"], "wg1000");
    assert_eq!(interfaces[0]["port"], port);
    assert_eq!(interfaces[0]["up"], true);
    let routes = vrouterctl_json(dir, "show routes");
    assert_eq!(routes[1]["prefix"], "10.9.0.3/32");
    assert_eq!(routes[1]["peer"], "n3");
    until("the peer's endpoint is shown", async || {
        let (_, peers) = vrouterctl(dir, "show peers");
        if peers.contains("n2") && peers.contains("198.51.100.7:4500") {
            Ok(())
        } else {
            Err(peers)
        }
    })
    .await;
    for what in ["stats", "sync"] {
        assert_eq!(vrouterctl_json(dir, &format!("show {what}")).as_array().unwrap().len(), 1);
    }
    assert_eq!(vrouterctl(dir, "diff"), (0, "VPP matches the desired state.\n".to_owned()));

    // An operator removes a peer. The periodic check of vrouterd may add it again before `diff` runs.
    let (code, text) = until("the peer is missing during `diff`", async || {
        let find = async || {
            let mut peers = vpp.dumps().await.peers.into_iter();
            peers.find(|peer| peer.public_key == public([3; 32])).and_then(|peer| peer.peer_index)
        };
        let peer_index = find().await.unwrap();
        vpp.operator.call(WireguardPeerRemove { peer_index }).await.unwrap();
        let diff = vrouterctl(dir, "diff");
        if find().await.is_none() { Ok(diff) } else { Err("it is back".to_owned()) }
    })
    .await;
    assert!(code == 3 && text.contains("add peer") && text.contains("n3"), "{code}: {text}");
    assert_eq!(vrouterctl(dir, "resync").0, 0);
    assert_eq!(vrouterctl(dir, "diff").0, 0);
    assert_eq!(vpp.state().await[&0].peers.len(), 2 + NAMES);

    // The gateway is removed, and all its objects with it.
    controller.list.send_modify(|list| *list = (list.0 + 1, Vec::new()));
    until("VPP has no gateway", async || {
        let state = vpp.state().await;
        if state.is_empty() { Ok(()) } else { Err(format!("{state:#?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn vpp_errors_are_reported_and_clear() {
    let (dir, port) = (tempfile::tempdir().unwrap(), free_port());
    let dir = dir.path();
    let (_vrouterd, controller, mut stream, _listener) =
        gateway_with(dir, port, vec![peer(2)]).await;
    let fails = async |wanted: bool| {
        let mut fails = controller.fails.subscribe();
        timeout(TEST_TIMEOUT, fails.wait_for(|fails| *fails == wanted)).await.unwrap().unwrap();
    };
    let wait_for_error = async |text: &str| {
        wait_for_status(dir, |status| {
            let gateways = status.gateways.iter().map(|gateway| &gateway.error);
            gateways.chain([&status.data_plane_error]).any(|error| error.contains(text))
        })
        .await
    };
    wait_for_error("cannot reach VPP").await;
    fails(true).await;
    assert_eq!(vrouterctl(dir, "diff").0, 1);

    let other = Fake::start_without(dir.join("api.sock"), &["wireguard_peer_add"]).unwrap();
    wait_for_error("is incompatible with this client").await;
    drop(other);

    let vpp = Vpp::start(dir).await;
    stream.acked(&at(10)).await;
    wait_for_status(dir, |status| status.data_plane_error.is_empty()).await;
    fails(false).await;

    // The operator has the same peer in another tunnel. VPP rejects the duplicate.
    let tunnel = vpp.dumps().await.wireguard;
    let tunnel = tunnel.iter().find(|found| found.user_instance == Some(7)).unwrap();
    let index = vpp.add_peer(tunnel.sw_if_index.unwrap(), public([50; 32])).await;
    let delta = v1::Delta { checkpoint: at(11), upserts: vec![peer(50)], ..v1::Delta::default() };
    stream.send(Frame::Delta(delta)).await;
    wait_for_error("VPP rejected wireguard_peer_add").await;
    vpp.operator.call(WireguardPeerRemove { peer_index: index }).await.unwrap();
    stream.acked(&at(11)).await;
    wait_for_status(dir, |status| {
        let gateway = &status.gateways[0];
        status.data_plane_error.is_empty() && gateway.error.is_empty() && gateway.peers == 2
    })
    .await;
}

/// Sends one rule that opens a port for everyone, or no rules.
async fn send_rule(stream: &mut Stream, seq: u64, port: Option<&str>, until_ms: u64) {
    let any = Some(v1::AccessEnd { any_of: vec![Vec::new()], except: Vec::new() });
    let rule = port.map(|port| v1::AccessRule {
        ports: vec![port.to_owned()],
        from: any.clone(),
        to: any,
        until_ms,
        ..Default::default()
    });
    let self_ = Some(v1::Self_ {
        node_id: NODE.to_string(),
        addresses: vec![format!("{GATEWAY}/24")],
        access: rule.map(|rule| v1::AccessRules { rules: vec![rule], ..Default::default() }),
        ..v1::Self_::default()
    });
    stream
        .send(Frame::Delta(v1::Delta { checkpoint: at(seq), self_, ..v1::Delta::default() }))
        .await;
}

fn opens_port(parts: &Parts, port: u16) -> bool {
    parts
        .acls
        .values()
        .flat_map(|acls| acls.output.iter())
        .any(|rule| rule.dstport_or_icmpcode_first == port)
}

async fn wait_for_rules_fault(dir: &Path, cause: &str) {
    let is_it = |error: &str| error.contains("forwards nothing") && error.contains(cause);
    wait_for_status(dir, |status| status.gateways.iter().any(|gateway| is_it(&gateway.error)))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gateway_forwards_nothing_while_its_rules_are_not_installed() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let plugin = ["acl_add_replace", "acl_dump"];
    let vpp = Vpp::set_up(Fake::start_without(dir.join("api.sock"), &plugin).unwrap()).await;
    let (_vrouterd, _controller, mut stream, _listener) =
        gateway_with(dir, free_port(), vec![peer(2), peer(3)]).await;
    let is_down =
        async |vpp: &Vpp| match vpp.state().await.remove(&0).and_then(|parts| parts.interface) {
            None => Ok(()),
            Some(interface) => Err(format!("{interface:?}")),
        };

    // Only rules need the plugin.
    stream.acked(&at(10)).await;
    send_rule(&mut stream, 11, Some("tcp/22"), 0).await;
    wait_for_rules_fault(dir, "acl_plugin.so").await;
    until("the gateway is down", async || is_down(&vpp).await).await;

    drop(vpp);
    let vpp = Vpp::start(dir).await;
    stream.acked(&at(11)).await;
    vpp.wait_for_gateway(|parts| opens_port(parts, 22)).await;

    // The previous rules must not stay in effect.
    vpp.fake.refuse_acls(true);
    send_rule(&mut stream, 12, Some("tcp/80"), 0).await;
    wait_for_rules_fault(dir, "VPP rejected acl_add_replace").await;
    until("the gateway is down", async || is_down(&vpp).await).await;
    vpp.fake.refuse_acls(false);
    stream.acked(&at(12)).await;
    vpp.wait_for_gateway(|parts| opens_port(parts, 80)).await;

    // A rule expires without a controller.
    let now = std::time::UNIX_EPOCH.elapsed().unwrap();
    send_rule(&mut stream, 13, Some("tcp/80"), now.as_millis() as u64 + 1_000).await;
    vpp.wait_for_gateway(|parts| !opens_port(parts, 80)).await;

    send_rule(&mut stream, 14, None, 0).await;
    vpp.wait_for_gateway(|parts| parts.acls.is_empty() && parts.loopbacks.is_empty()).await;
    assert_eq!(vpp.fake.mistakes(), [""; 0]);
}
