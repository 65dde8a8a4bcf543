//! The traffic of the flow log benchmarks: each machine has the same conversations with some of the servers.

use cvlan_core::flows::{End, TCP};
use cvlan_core::id::NodeId;
use cvlan_core::rng::Rng;
use cvlan_proto::v1;

/// The first machines of the tenant are its servers.
pub(super) const SERVERS: usize = 200;
/// The number of conversations that one machine initiates.
pub(super) const CONVERSATIONS: usize = 30;
const PORTS: [u16; 5] = [22, 443, 5432, 6379, 8080];

/// The records of one machine, without counts.
pub(super) fn conversations(
    machine: NodeId,
    servers: &[NodeId],
    rng: &mut Rng,
) -> Vec<v1::FlowRecord> {
    let mut others = Vec::from_iter(servers.iter().filter(|server| **server != machine));
    others.sort_by_cached_key(|_| rng.below(u64::MAX));
    let record = |(server, port): (&NodeId, u16)| v1::FlowRecord {
        initiator: End::Node(machine).to_bytes(),
        responder: End::Node(*server).to_bytes(),
        protocol: TCP.into(),
        port: port.into(),
        rule: 1,
        ..v1::FlowRecord::default()
    };
    others.into_iter().zip(PORTS.into_iter().cycle()).take(CONVERSATIONS).map(record).collect()
}

/// Adds random counts, so that the store cannot compress them away.
pub(super) fn add_traffic(record: &mut v1::FlowRecord, rng: &mut Rng) {
    let connections = 1 + rng.below(20);
    let sent = connections * 5 + rng.below(500);
    let received = connections * 5 + rng.below(2_000);
    record.connections += connections;
    record.packets_sent += sent;
    record.bytes_sent += sent * 60 + rng.below(sent * 300);
    record.packets_received += received;
    record.bytes_received += received * 60 + rng.below(received * 1_200);
}
