//! Tests the client against the fake, on both success and failure paths.

use std::time::Duration;

use cvlan_testkit::{TEST_TIMEOUT, until_true};
use tokio::time::timeout;
use vpp_api_client::control::{ControlPing, ShowVersion};
use vpp_api_client::fake::Fake;
use vpp_api_client::interface::{
    CreateLoopbackInstance, DeleteLoopback, IfStatusFlags, SwInterfaceDump, SwInterfaceEvent,
    SwInterfaceSetFlags, SwInterfaceTagAddDel, WantInterfaceEvents,
};
use vpp_api_client::ip::{FibPath, IpRoute, IpRouteAddDel, IpRouteDump, IpTable, IpTableAddDel};
use vpp_api_client::mss_clamp::{MssClampDir, MssClampEnableDisable, MssClampGet};
use vpp_api_client::wireguard::{
    WantWireguardPeerEvents, WireguardInterface, WireguardInterfaceCreate, WireguardPeer,
    WireguardPeerAdd, WireguardPeerEvent, WireguardPeerFlags, WireguardPeersDump,
};
use vpp_api_client::{Client, Code, Error, Prefix, Secret, ikev2, interface, wireguard};

use crate::common::{self, pair};

#[tokio::test]
async fn client_calls_and_dumps() {
    let common::Pair { vpp, fake: _fake, .. } = pair().await;
    assert_eq!(vpp.call(ShowVersion {}).await.unwrap().version, "24.10-fake");
    let interfaces = vpp.dump(SwInterfaceDump::default()).await.unwrap();
    assert_eq!(interfaces.len(), 1);
    assert_eq!(interfaces[0].interface_name, "local0");
}

#[tokio::test]
async fn thousand_requests_are_pipelined() {
    let common::Pair { vpp, fake, .. } = pair().await;
    let wireguard = WireguardInterface { port: 51820, ..WireguardInterface::default() };
    let create = WireguardInterfaceCreate { interface: wireguard, generate_key: true };
    let sw_if_index = vpp.call(create).await.unwrap().sw_if_index;
    let table = IpTable { table_id: 7, ..IpTable::default() };
    vpp.call(IpTableAddDel { is_add: true, table: table.clone() }).await.unwrap();

    let address = |number: u32| Prefix::host((0x0a00_0000 + number).to_be_bytes().into());
    let peers = (1..=1000_u32).map(|number| {
        let mut public_key = [0; 32];
        public_key[..4].copy_from_slice(&number.to_be_bytes());
        let allowed_ips = vec![address(number)];
        WireguardPeerAdd {
            peer: WireguardPeer { public_key, sw_if_index, allowed_ips, ..Default::default() },
        }
    });
    for (number, added) in vpp.call_all(peers).await.into_iter().enumerate() {
        assert_eq!(added.unwrap().peer_index, number as u32);
    }
    let routes = (1..=1000_u32).map(|number| {
        let prefix = address(number);
        let paths = vec![FibPath::via(sw_if_index, prefix.address)];
        let route = IpRoute { table_id: 7, prefix, paths, stats_index: 0 };
        IpRouteAddDel { is_add: true, route, ..Default::default() }
    });
    assert!(vpp.call_all(routes).await.iter().all(Result::is_ok));

    // Three concurrent dumps each get their own objects.
    let (peers, routes, interfaces) = tokio::join!(
        vpp.dump(WireguardPeersDump::default()),
        vpp.dump(IpRouteDump { table }),
        vpp.dump(SwInterfaceDump::default()),
    );
    assert_eq!(peers.unwrap().len(), 1000);
    let ours = |route: &IpRoute| route.prefix.address.to_string().starts_with("10.");
    assert_eq!(routes.unwrap().iter().filter(|found| ours(&found.route)).count(), 1000);
    assert_eq!(interfaces.unwrap().len(), 2);
    assert_eq!(fake.mistakes(), Vec::<String>::new());
}

#[tokio::test]
async fn rejection_includes_the_error_name() {
    let common::Pair { vpp, fake: _fake, .. } = pair().await;
    let error = vpp.call(DeleteLoopback { sw_if_index: 9 }).await.unwrap_err();
    assert_eq!(error.to_string(), "VPP rejected delete_loopback: INVALID_SW_IF_INDEX (-2)");
    assert!(matches!(error, Error::Refused { code: Code::INVALID_SW_IF_INDEX, .. }));

    // One rejected request does not stop the others.
    let make = |user_instance| CreateLoopbackInstance {
        is_specified: true,
        user_instance,
        ..Default::default()
    };
    let made = vpp.call_all([make(1), make(1), make(2)]).await;
    assert_eq!(made.iter().map(Result::is_ok).collect::<Vec<_>>(), [true, false, true]);
}

#[tokio::test]
async fn all_incompatible_messages_are_reported_together() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("api.sock");
    let lacking = ["wireguard_peer_add", "ikev2_sa_dump"];
    let fake = Fake::start_without(&path, &lacking).unwrap();
    let connected = Client::connect(fake.path(), &[wireguard::API, ikev2::API]).await;
    let Err(Error::Incompatible { missing }) = connected else { panic!("it connected") };
    let wanted: Vec<_> = missing.iter().map(|message| message.wanted).collect();
    assert!(wanted.contains(&"wireguard_peer_add_9b8aad61"), "{wanted:?}");
    assert!(wanted.iter().any(|name| name.starts_with("ikev2_sa_dump_")), "{wanted:?}");

    // A program that does not require the API connects, and gets an error if it uses the API later.
    let vpp = Client::connect(fake.path(), &[interface::API]).await.unwrap();
    let error = vpp.dump(ikev2::Ikev2SaDump {}).await.unwrap_err();
    assert!(matches!(error, Error::Incompatible { .. }), "{error}");
    vpp.call(ControlPing {}).await.unwrap();
}

#[tokio::test]
async fn missing_vpp_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("api.sock");
    let connected = Client::connect(&path, &[]).await;
    let Err(error @ Error::Unreachable { .. }) = connected else { panic!("it connected") };
    let text = error.to_string();
    assert!(text.contains(path.to_str().unwrap()) && text.contains("is VPP running"), "{text}");
}

#[tokio::test]
async fn pending_requests_fail_when_vpp_exits() {
    let common::Pair { vpp, fake, .. } = pair().await;
    fake.fall_silent();
    let waiting: Vec<_> = (0..10)
        .map(|_| {
            let vpp = vpp.clone();
            tokio::spawn(async move { vpp.call(ControlPing {}).await })
        })
        .collect();
    let dump = tokio::spawn({
        let vpp = vpp.clone();
        async move { vpp.dump(SwInterfaceDump::default()).await }
    });
    let mut events = vpp.events::<SwInterfaceEvent>().unwrap();
    // A cancelled request must not affect the others.
    assert!(timeout(Duration::from_millis(50), vpp.call(ControlPing {})).await.is_err());

    drop(fake);
    for waiting in waiting {
        let ended = timeout(TEST_TIMEOUT, waiting).await.unwrap().unwrap();
        assert!(matches!(ended, Err(Error::Disconnected { .. })), "{ended:?}");
    }
    assert!(matches!(dump.await.unwrap(), Err(Error::Disconnected { .. })));
    assert!(events.next().await.is_none());
    assert!(matches!(vpp.closed().await, Error::Disconnected { .. }));
    assert!(matches!(vpp.call(ControlPing {}).await, Err(Error::Disconnected { .. })));
}

#[tokio::test]
async fn malformed_data_closes_the_connection() {
    for nonsense in [&[0xff; 16][..], &[0; 16], b"HTTP/1.1 400 Bad Request\r\n\r\n"] {
        let common::Pair { vpp, fake, .. } = pair().await;
        fake.send_raw(nonsense);
        let error = timeout(TEST_TIMEOUT, vpp.closed()).await.unwrap();
        assert!(error.to_string().contains("bytes; the maximum is 16777216"), "{error}");
    }
    // A message that belongs to no request is ignored.
    let common::Pair { vpp, fake, .. } = pair().await;
    fake.send_raw(&[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 6, 0, 0, 0, 0, 9, 9, 9, 9, 9, 9]);
    vpp.call(ControlPing {}).await.unwrap();
}

#[tokio::test]
async fn reply_of_wrong_length_is_an_error() {
    let common::Pair { vpp, fake, .. } = pair().await;
    fake.shorten_responses(3);
    let error = vpp.call(ShowVersion {}).await.unwrap_err();
    let text = "VPP's reply to show_version is malformed: it is truncated by 3 bytes";
    assert_eq!(error.to_string(), text);
    let dump = vpp.dump(SwInterfaceDump::default()).await;
    assert!(matches!(dump, Err(Error::Malformed { .. })), "{dump:?}");
    // Only the request failed, not the connection.
    fake.shorten_responses(0);
    vpp.call(ShowVersion {}).await.unwrap();
}

#[tokio::test]
async fn a_value_that_does_not_fit_is_not_sent() {
    let common::Pair { vpp, fake, .. } = pair().await;
    let tag = "x".repeat(64);
    let request = SwInterfaceTagAddDel { is_add: true, sw_if_index: 0, tag };
    let error = vpp.call(request).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "sw_interface_tag_add_del cannot be sent: `tag` is 64 bytes long; the maximum is 63"
    );
    vpp.call(ControlPing {}).await.unwrap();
    assert_eq!(fake.mistakes(), Vec::<String>::new());
}

#[tokio::test]
async fn events_are_streamed() {
    let common::Pair { vpp, fake, .. } = pair().await;
    let mut interfaces = vpp.events::<SwInterfaceEvent>().unwrap();
    vpp.call(WantInterfaceEvents { enable_disable: 1, pid: 5 }).await.unwrap();
    let made = vpp.call(CreateLoopbackInstance::default()).await.unwrap().sw_if_index;
    let up = SwInterfaceSetFlags { sw_if_index: made, flags: IfStatusFlags::ADMIN_UP };
    vpp.call(up).await.unwrap();
    vpp.call(DeleteLoopback { sw_if_index: made }).await.unwrap();
    let mut seen = Vec::new();
    for _ in 0..3 {
        let event = timeout(TEST_TIMEOUT, interfaces.next()).await.unwrap().unwrap().unwrap();
        assert_eq!((event.pid, event.sw_if_index), (5, made));
        seen.push((event.flags.contains(IfStatusFlags::ADMIN_UP), event.deleted));
    }
    assert_eq!(seen, [(false, false), (true, false), (false, true)]);

    let interface = WireguardInterface { private_key: Secret([1; 32]), ..Default::default() };
    let create = WireguardInterfaceCreate { interface, generate_key: false };
    let sw_if_index = vpp.call(create).await.unwrap().sw_if_index;
    let allowed_ips = vec!["10.0.0.2/32".parse().unwrap()];
    let peer = WireguardPeer { sw_if_index, allowed_ips, ..Default::default() };
    let peer_index = vpp.call(WireguardPeerAdd { peer }).await.unwrap().peer_index;
    let mut peers = vpp.events::<WireguardPeerEvent>().unwrap();
    vpp.call(WantWireguardPeerEvents { enable_disable: 1, ..Default::default() }).await.unwrap();
    fake.set_peer_flags(peer_index, WireguardPeerFlags::ESTABLISHED);
    let event = timeout(TEST_TIMEOUT, peers.next()).await.unwrap().unwrap().unwrap();
    assert_eq!((event.peer_index, event.flags), (peer_index, WireguardPeerFlags::ESTABLISHED));
}

#[tokio::test]
async fn events_that_are_lost_are_counted() {
    let common::Pair { vpp, fake: _fake, .. } = pair().await;
    let mut events = vpp.events::<SwInterfaceEvent>().unwrap();
    vpp.call(WantInterfaceEvents { enable_disable: 1, pid: 0 }).await.unwrap();
    let more = 10;
    let changes = (0..vpp_api_client::MAX_WAITING_EVENTS + more)
        .map(|_| SwInterfaceSetFlags { sw_if_index: 0, flags: IfStatusFlags::ADMIN_UP });
    assert!(vpp.call_all(changes).await.iter().all(Result::is_ok));
    // The last event comes after the last reply.
    vpp.call(ControlPing {}).await.unwrap();
    let first = events.next().await.unwrap();
    assert!(matches!(first, Err(Error::Missed { count }) if count == more as u64), "{first:?}");
    assert!(events.next().await.unwrap().is_ok());
}

#[tokio::test]
async fn keepalives_are_answered() {
    let common::Pair { fake, vpp, .. } = pair().await;
    fake.send_keepalives();
    fake.send_keepalives();
    until_true("both keepalives are answered", || fake.keepalives_answered() >= 2).await;
    vpp.call(ControlPing {}).await.unwrap();
}

#[tokio::test]
async fn paginated_dump_is_complete() {
    let common::Pair { vpp, fake: _fake, .. } = pair().await;
    assert_eq!(vpp.dump(MssClampGet::default()).await.unwrap(), []);
    for count in 1..=5 {
        let sw_if_index = vpp.call(CreateLoopbackInstance::default()).await.unwrap().sw_if_index;
        let request = MssClampEnableDisable {
            sw_if_index,
            ipv4_mss: 1380,
            ipv4_direction: MssClampDir::RX | MssClampDir::TX,
            ..Default::default()
        };
        vpp.call(request).await.unwrap();
        let found = vpp.dump(MssClampGet::default()).await.unwrap();
        assert_eq!(found.len(), count);
        assert_eq!(found[count - 1].sw_if_index, sw_if_index);
    }
}
