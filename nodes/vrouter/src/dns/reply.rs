//! Builds a gateway's replies to DNS messages. No I/O.

use super::names::Lookup;
use cvlan_tunnel::MTU;
use domain::base::iana::{Class, Opcode, OptRcode, Rcode, Rtype};
use domain::base::message_builder::AnswerBuilder;
use domain::base::{Message, MessageBuilder, Name};
use domain::dep::octseq::array::Array;
use domain::rdata::{A, Aaaa, Ptr};
use std::net::IpAddr;

/// TTL of answers about machines, in seconds. It is short because names can move between machines.
const TTL_S: u32 = 30;
/// Maximum message size that fits into a tunnel packet after the IPv6 and UDP headers.
const MESSAGE_MAX: usize = MTU as usize - 40 - 8;

/// The buffer for building a message.
type Buffer = Array<MESSAGE_MAX>;

/// The records of an answer.
enum AnswerData {
    Empty,
    Addresses(Vec<IpAddr>),
    Name(Box<Name<Array<255>>>),
}

/// How the gateway handles a message.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Reply {
    /// Send this answer.
    Answer(Vec<u8>),
    /// Forward the query to an upstream resolver.
    Forward,
    /// Send nothing: the message is not a query.
    Ignore,
}

/// Answers queries about the names of a CVLAN.
pub(super) fn reply(message: &[u8], find: impl FnOnce(&str) -> Lookup) -> Reply {
    let Ok(query) = Message::from_slice(message) else { return Reply::Ignore };
    if query.header().qr() {
        return Reply::Ignore;
    }
    if query.header().opcode() != Opcode::QUERY {
        return local_reply(answer(query, Rcode::NOTIMP, &AnswerData::Empty));
    }
    let has_multiple_opt = query.additional().is_ok_and(|records| {
        records.flatten().filter(|record| record.rtype() == Rtype::OPT).count() > 1
    });
    let Some(question) = query.sole_question().ok().filter(|_| !has_multiple_opt) else {
        return local_reply(answer(query, Rcode::FORMERR, &AnswerData::Empty));
    };
    if query.opt().is_some_and(|opt| opt.version() > 0) {
        return local_reply(answer(query, OptRcode::BADVERS, &AnswerData::Empty));
    }
    if question.qclass() != Class::IN {
        return Reply::Forward;
    }
    let found = find(&question.qname().to_string().to_ascii_lowercase());
    match found {
        Lookup::OtherDomain => Reply::Forward,
        Lookup::NxDomain => local_reply(answer(query, Rcode::NXDOMAIN, &AnswerData::Empty)),
        Lookup::Ptr(name) => {
            let name =
                name.parse().ok().filter(|_| [Rtype::PTR, Rtype::ANY].contains(&question.qtype()));
            local_reply(answer(
                query,
                Rcode::NOERROR,
                &name.map_or(AnswerData::Empty, |name| AnswerData::Name(Box::new(name))),
            ))
        }
        Lookup::Addresses(addresses) => {
            let matches_qtype = |ip: &IpAddr| match question.qtype() {
                Rtype::A => ip.is_ipv4(),
                Rtype::AAAA => ip.is_ipv6(),
                Rtype::ANY => true,
                _ => false,
            };
            let matching = addresses.into_iter().filter(matches_qtype).collect();
            local_reply(answer(query, Rcode::NOERROR, &AnswerData::Addresses(matching)))
        }
    }
}

/// Builds a SERVFAIL answer, for when no resolver responded.
pub(super) fn servfail(query: &[u8]) -> Option<Vec<u8>> {
    answer(Message::from_slice(query).ok()?, Rcode::SERVFAIL, &AnswerData::Empty)
}

/// Returns a resolver's answer, or an empty one with TC set if it does not fit into a packet.
pub(super) fn truncate_to_fit(query: &[u8], full: Vec<u8>) -> Option<Vec<u8>> {
    if full.len() <= MESSAGE_MAX {
        return Some(full);
    }
    let rcode = Message::from_slice(&full).ok()?.header().rcode();
    let query = Message::from_slice(query).ok()?;
    let mut short = start_answer(query, rcode)?;
    short.header_mut().set_tc(true);
    finish_answer(short, query, rcode.into())
}

fn local_reply(answer: Option<Vec<u8>>) -> Reply {
    answer.map_or(Reply::Ignore, Reply::Answer)
}

fn start_answer(query: &Message<[u8]>, rcode: Rcode) -> Option<AnswerBuilder<Buffer>> {
    let message = MessageBuilder::from_target(Buffer::new()).ok()?;
    let mut answer = message.start_answer(query, rcode).ok()?;
    answer.header_mut().set_ra(true);
    Some(answer)
}

/// Builds an answer. Returns `None` if it does not fit into a packet.
fn answer(query: &Message<[u8]>, rcode: impl Into<OptRcode>, data: &AnswerData) -> Option<Vec<u8>> {
    let rcode = rcode.into();
    let mut answer = start_answer(query, rcode.rcode())?;
    if let Ok(question) = query.sole_question() {
        match data {
            AnswerData::Empty => {}
            AnswerData::Name(name) => {
                answer.push((question.qname(), TTL_S, Ptr::new(&**name))).ok()?
            }
            AnswerData::Addresses(addresses) => {
                for address in addresses {
                    let pushed = match address {
                        IpAddr::V4(ip) => answer.push((question.qname(), TTL_S, A::new(*ip))),
                        IpAddr::V6(ip) => answer.push((question.qname(), TTL_S, Aaaa::new(*ip))),
                    };
                    pushed.ok()?;
                }
            }
        }
    }
    finish_answer(answer, query, rcode)
}

/// Finishes an answer. It has EDNS only if the query had (RFC 6891, section 6.1.1).
fn finish_answer(
    answer: AnswerBuilder<Buffer>,
    query: &Message<[u8]>,
    rcode: OptRcode,
) -> Option<Vec<u8>> {
    let mut rest = answer.additional();
    if let Some(query_opt) = query.opt() {
        let dnssec_ok = query_opt.dnssec_ok();
        rest.opt(|opt| {
            opt.set_udp_payload_size(MESSAGE_MAX as u16);
            opt.set_rcode(rcode);
            opt.set_dnssec_ok(dnssec_ok);
            Ok(())
        })
        .ok()?;
    }
    Some(rest.finish().to_vec())
}
