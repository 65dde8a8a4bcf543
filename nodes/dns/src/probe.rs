//! The query with which a machine asks an exit node whether it forwards traffic. No I/O.
//!
//! The query has a single label, which every exit node that answers DNS denies at once with NXDOMAIN. Since version 0.7,
//! an exit node with a fault returns another response code.

use crate::packet::{Flow, Segment};
use crate::reply::error;
use crate::transport::{Protocol, is_response};
use domain::base::Message;
use domain::base::iana::{OptRcode, Rcode};
use std::net::{IpAddr, SocketAddr};

/// A header with RD and one question, and the question `cvlan-probe. A IN`.
const QUERY: &[u8] = b"\0\0\x01\0\0\x01\0\0\0\0\0\0\x0bcvlan-probe\0\0\x01\0\x01";
/// Forwarded queries never come from a privileged port.
const SOURCE_PORT: u16 = 1_023;

/// An exit node's reply to a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitReport {
    /// It knows of no fault.
    Forwards,
    /// The packets that it last forwarded got no reply. Only more traffic can end this state.
    Unanswered,
    /// It has no default route or carrier, or its kernel does not forward.
    Fault,
}

/// Builds the IP packet of a probe.
pub fn build_probe(source: IpAddr, destination: SocketAddr) -> Option<Vec<u8>> {
    let source = SocketAddr::new(source, SOURCE_PORT);
    Flow { protocol: Protocol::Udp, source, destination }.datagram(QUERY)
}

/// Builds the IP packet of the reply. Returns `None` unless `packet` is a probe.
pub fn answer_probe(packet: &[u8], report: impl FnOnce() -> ExitReport) -> Option<Vec<u8>> {
    let probe = Segment::parse(packet).filter(|it| it.payload == QUERY)?;
    let rcode = match report() {
        ExitReport::Forwards => OptRcode::NXDOMAIN,
        ExitReport::Unanswered => OptRcode::SERVFAIL,
        ExitReport::Fault => OptRcode::REFUSED,
    };
    probe.flow.reversed().datagram(&error(QUERY, rcode)?)
}

/// Returns `None` unless the IP packet is the reply to a probe.
pub fn parse_probe_reply(packet: &[u8]) -> Option<ExitReport> {
    let reply = Segment::parse(packet).filter(|it| it.flow.destination.port() == SOURCE_PORT)?;
    let message = Message::from_slice(reply.payload).ok()?;
    is_response(reply.payload, QUERY).then(|| match message.header().rcode() {
        Rcode::NXDOMAIN => ExitReport::Forwards,
        Rcode::SERVFAIL => ExitReport::Unanswered,
        _ => ExitReport::Fault,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Handled, Resolvers, Role, Server, Settings};
    use cvlan_link::network_map::SharedMap;
    use cvlan_tunnel::EXIT_RESOLVER;

    fn probe() -> Vec<u8> {
        build_probe([10, 0, 0, 2].into(), EXIT_RESOLVER).unwrap()
    }

    #[test]
    fn each_report_reaches_the_machine() {
        for report in [ExitReport::Forwards, ExitReport::Unanswered, ExitReport::Fault] {
            let reply = answer_probe(&probe(), || report).unwrap();
            assert_eq!(parse_probe_reply(&reply), Some(report));
            assert_eq!(answer_probe(&reply, || report), None);
        }
        assert_eq!(parse_probe_reply(&probe()), None);
    }

    #[test]
    fn a_server_that_knows_no_probes_confirms_without_an_upstream_query() {
        let settings = Settings { role: Role::Exit, resolvers: Resolvers::default(), mark: None };
        let server = Server::new(SharedMap::default(), settings);
        let Handled::Reply(reply) = server.handle_packet(&probe()) else { panic!("no reply") };
        assert_eq!(parse_probe_reply(&reply), Some(ExitReport::Forwards));
    }
}
