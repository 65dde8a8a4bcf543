//! Fuzz targets for the parsers of DNS messages and packets. Nothing here may panic, and nothing
//! sends a packet.

use crate::host::addresses_in;
use crate::packet::{Flow, Segment, ports};
use crate::reply::{MESSAGE_MAX, advertised_size, truncated};
use crate::tcp::Connections;
use crate::transport::is_response;
use crate::{Handled, Protocol, Resolvers, Role, Server, Settings, Source};
use cvlan_link::network_map::SharedMap;
use cvlan_proto::v1;
use cvlan_tunnel::MTU;
use std::sync::{Arc, LazyLock};
use uuid::Uuid;

pub type Target = fn(&[u8]);

/// All targets, named after their files in `fuzz/fuzz_targets`.
pub const TARGETS: [(&str, Target); 2] = [("message", message), ("packets", packets)];

/// Servers without a sink, which therefore forward nothing.
static SERVERS: LazyLock<[Server; 3]> = LazyLock::new(|| {
    [Role::Machine, Role::Gateway, Role::Exit].map(|role| {
        let resolvers = Resolvers::new(Source::List(Vec::new()));
        Server::new(sample_map(), Settings { role, resolvers, mark: None })
    })
});

/// The node `web` of the CVLAN `office`, with the peer `db` and two wildcards.
fn sample_map() -> SharedMap {
    let (map, id) = (SharedMap::default(), |n| Uuid::from_u128(n).to_string());
    let own = v1::Self_ {
        name: "web".into(),
        addresses: vec!["10.9.0.1/24".into(), "fd09::1/64".into()],
        tenant: "acme".into(),
        cvlan: "office".into(),
        ..v1::Self_::default()
    };
    let (name, ipv4) = ("db".into(), "10.9.0.2".into());
    map.apply_full(Some(&own), &[v1::Peer { node_id: id(2), name, ipv4, ..v1::Peer::default() }]);
    let record = |n, name: &str| v1::Name {
        id: id(n),
        name: name.into(),
        nodes: vec![id(2)],
        addresses: (0..32).map(|n| format!("2001:db8::{n}")).collect(),
        ..v1::Name::default()
    };
    let upserts = vec![record(3, "*.a.office.internal"), record(4, "*.example")];
    map.apply_names(true, &v1::Names { upserts, removed: Vec::new() });
    map
}

/// Handles the bytes as a query in each role, and parses them as a response.
pub fn message(bytes: &[u8]) {
    let (source, destination) = (([10, 9, 0, 1], 40_000).into(), ([10, 9, 0, 254], 53).into());
    let packet = Flow { protocol: Protocol::Udp, source, destination }.datagram(bytes);
    for server in SERVERS.iter() {
        let Some(Handled::Reply(reply)) = packet.as_ref().map(|it| server.handle_packet(it)) else {
            continue;
        };
        let response = Segment::parse(&reply).map(|segment| segment.payload).unwrap_or_default();
        assert!(response.len() <= MESSAGE_MAX && response.get(..2) == bytes.get(..2));
        let is_truncated = response.get(2).is_some_and(|flags| flags & 2 != 0);
        assert!(is_truncated || response.len() <= advertised_size(bytes));
    }
    let (query, response) = bytes.split_at(bytes.len() / 2);
    let _ = (is_response(response, query), truncated(query, response), addresses_in(bytes));
}

/// Handles a series of IP packets, each of which follows one byte with its length.
pub fn packets(mut bytes: &[u8]) {
    let [server, ..] = &*SERVERS;
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().build() else { return };
    // The runtime never runs, so the tasks of TCP queries only take their place.
    let _context = runtime.enter();
    let check_size = |packet: &[u8]| assert!(packet.len() <= usize::from(MTU));
    let mut connections = Connections::new(server.tcp_service(Arc::new(check_size)));
    while let Some((length, rest)) = bytes.split_first() {
        let packet;
        (packet, bytes) = rest.split_at(rest.len().min(usize::from(*length)));
        let flow = Segment::parse(packet).map(|segment| segment.flow);
        if let Some((flow, ports)) = flow.zip(ports(packet)) {
            assert_eq!((flow.source.port(), flow.destination.port()), ports);
        }
        match server.handle_packet(packet) {
            Handled::Reply(reply) => check_size(&reply),
            Handled::Taken if flow.is_some_and(|flow| flow.protocol == Protocol::Tcp) => {
                connections.receive(packet.to_vec());
                connections.poll();
            }
            Handled::Taken | Handled::Pass => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::build_query;
    use domain::base::iana::Rtype;
    use etherparse::PacketBuilder;
    use std::path::Path;

    /// Valid inputs, since random bytes rarely get past the headers.
    fn seeds() -> Vec<Vec<u8>> {
        let names = ["db", "x.a.office.acme.internal", "x.example", "2.0.9.10.in-addr.arpa"];
        let mut seeds = Vec::new();
        for query in names.map(|name| build_query(7, name, Rtype::ANY).unwrap()) {
            let ipv4 = || PacketBuilder::ipv4([10, 9, 0, 1], [10, 9, 0, 254], 64);
            let ipv6 = || PacketBuilder::ipv6([0xfd; 16], [0xfc; 16], 64);
            let mut series = Vec::new();
            for builder in [ipv4(), ipv4(), ipv6(), ipv6()] {
                let mut packet = Vec::new();
                match series.len() % 2 {
                    0 => builder.udp(40_000, 53).write(&mut packet, &query).unwrap(),
                    _ => builder.tcp(40_000, 53, 1, 512).syn().write(&mut packet, &[]).unwrap(),
                }
                series.push([vec![packet.len() as u8], packet].concat());
            }
            seeds.extend([query, series.concat()]);
        }
        seeds
    }

    #[test]
    fn no_target_panics_at_damaged_input_at_scale() {
        let mut state = 5_u64;
        let mut random = move |below: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) as usize % below
        };
        let seeds = seeds();
        let rounds = if std::env::var_os("CVLAN_SOAK").is_some() { 300_000 } else { 4_000 };
        for _ in 0..rounds {
            let mut bytes = seeds[random(seeds.len())].clone();
            for _ in 0..random(5) {
                let at = random(bytes.len());
                bytes[at] = [0, 1, 0xc0, 0xff, random(256) as u8][random(5)];
            }
            bytes.truncate([usize::MAX, random(bytes.len())][random(4) / 3]);
            TARGETS.iter().for_each(|(_, target)| target(&bytes));
        }
    }

    #[test]
    fn each_target_has_its_file() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/fuzz_targets");
        assert_eq!(std::fs::read_dir(&dir).unwrap().count(), TARGETS.len());
        assert!(TARGETS.iter().all(|(name, _)| dir.join(format!("{name}.rs")).exists()));
    }
}
