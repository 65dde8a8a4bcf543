//! Parses queries and builds responses. No I/O.
//!
//! A negative response has no SOA record, so resolvers do not cache it (RFC 2308, section 5), and a
//! new name resolves at once.

use crate::names::Lookup;
use cvlan_tunnel::MTU;
use domain::base::iana::{Class, Opcode, OptRcode, Rcode, Rtype};
use domain::base::message_builder::AnswerBuilder;
use domain::base::{Message, MessageBuilder, Name, StaticCompressor};
use domain::dep::octseq::array::Array;
use domain::rdata::{A, Aaaa, Ptr};
use std::net::IpAddr;

/// TTL of answers about machines, in seconds. It is short because names can move between machines.
const TTL_S: u32 = 30;
/// Maximum message size that fits into a tunnel packet after the IPv6 and UDP headers.
pub(crate) const MESSAGE_MAX: usize = MTU as usize - 40 - 8;
/// Maximum size of a UDP response to a query without EDNS (RFC 1035, section 4.2.1).
const PLAIN_MESSAGE_MAX: usize = 512;
/// Maximum number of addresses in an answer. They fit into [`MESSAGE_MAX`] with any name.
const ADDRESSES_MAX: usize = 32;

type Buffer = StaticCompressor<Array<MESSAGE_MAX>>;
type OwnedName = Name<Array<255>>;

/// A standard query with one question of the class IN or ANY.
pub(crate) struct Query<'a> {
    message: &'a Message<[u8]>,
    /// In lower case, without the trailing dot.
    pub name: String,
    pub qtype: Rtype,
}

/// Why a message is not a [`Query`].
pub(crate) enum Unsupported {
    /// It is a response, or shorter than a header.
    NotAQuery,
    /// Its class is neither IN nor ANY.
    Class,
    /// This server rejects it with this code. Another server may support it.
    Rejected(OptRcode),
}

impl<'a> Query<'a> {
    pub fn parse(message: &'a [u8]) -> Result<Self, Unsupported> {
        let message = Message::from_slice(message).ok().filter(|message| !message.header().qr());
        let message = message.ok_or(Unsupported::NotAQuery)?;
        if message.header().opcode() != Opcode::QUERY {
            return Err(Unsupported::Rejected(OptRcode::NOTIMP));
        }
        let has_multiple_opt = message.additional().is_ok_and(|records| {
            records.flatten().filter(|record| record.rtype() == Rtype::OPT).count() > 1
        });
        let question = message.sole_question().ok().filter(|_| !has_multiple_opt);
        let question = question.ok_or(Unsupported::Rejected(OptRcode::FORMERR))?;
        if message.opt().is_some_and(|opt| opt.version() > 0) {
            return Err(Unsupported::Rejected(OptRcode::BADVERS));
        }
        if ![Class::IN, Class::ANY].contains(&question.qclass()) {
            return Err(Unsupported::Class);
        }
        Self::first_question(message.as_slice()).ok_or(Unsupported::NotAQuery)
    }

    /// Reads the first question of a request, even if [`Self::parse`] rejects it. That of a NOTIFY or UPDATE is its zone.
    pub fn first_question(message: &'a [u8]) -> Option<Self> {
        let message = Message::from_slice(message).ok()?;
        let question = message.first_question().filter(|_| !message.header().qr())?;
        let mut name = String::with_capacity(64);
        for label in question.qname().iter() {
            if !name.is_empty() && !label.is_root() {
                name.push('.');
            }
            // A dot inside a label must not separate labels. No stored name has a `?`.
            name.extend(label.as_slice().iter().map(|byte| match byte {
                b'.' | 0x80.. => '?',
                _ => char::from(byte.to_ascii_lowercase()),
            }));
        }
        Some(Self { message, name, qtype: question.qtype() })
    }

    /// Returns false for the queries that a recursive resolver sends to authoritative servers.
    pub fn desires_recursion(&self) -> bool {
        self.message.header().rd()
    }

    /// Returns true for a NOTIFY, an UPDATE, a secondary's refresh or transfer, and a signed message.
    pub fn is_zone_maintenance(&self) -> bool {
        let is_signed = self.message.additional().is_ok_and(|records| {
            records.flatten().any(|record| [Rtype::TSIG, Rtype::SIG].contains(&record.rtype()))
        });
        let is_refresh = self.qtype == Rtype::SOA && !self.desires_recursion();
        self.message.header().opcode() != Opcode::QUERY
            || is_refresh
            || self.message.is_xfr()
            || is_signed
    }

    /// Returns true if a single label could mean a host. Resolvers also ask about top-level
    /// domains, and a node may be named `dev`.
    pub fn may_be_for_host(&self) -> bool {
        let of_zones = [Rtype::NS, Rtype::SOA, Rtype::DS, Rtype::DNSKEY, Rtype::NSEC, Rtype::RRSIG];
        self.desires_recursion() && !of_zones.contains(&self.qtype)
    }

    /// Returns true for a host name of a single label.
    pub fn is_short(&self) -> bool {
        self.may_be_for_host() && !self.name.is_empty() && !self.name.contains('.')
    }

    /// Builds the authoritative response. Returns `None` if another server has the name.
    pub fn answer(&self, found: &Lookup) -> Option<Vec<u8>> {
        let rcode = match found {
            Lookup::OtherDomain | Lookup::Split { .. } => return None,
            Lookup::NxDomain => Rcode::NXDOMAIN,
            Lookup::Addresses(_) | Lookup::Ptr(_) => Rcode::NOERROR,
        };
        let mut answer = start_response(self.message, rcode)?;
        answer.header_mut().set_aa(true);
        let owner = self.message.sole_question().ok()?.into_qname();
        match found {
            Lookup::Ptr(name) if [Rtype::PTR, Rtype::ANY].contains(&self.qtype) => {
                if let Ok(name) = name.parse::<OwnedName>() {
                    answer.push((&owner, TTL_S, Ptr::new(name))).ok()?;
                }
            }
            Lookup::Addresses(addresses) => {
                for address in self.select(addresses) {
                    let pushed = match address {
                        IpAddr::V4(ip) => answer.push((&owner, TTL_S, A::new(ip))),
                        IpAddr::V6(ip) => answer.push((&owner, TTL_S, Aaaa::new(ip))),
                    };
                    pushed.ok()?;
                }
            }
            _ => {}
        }
        finish_response(answer, self.message, rcode.into())
    }

    /// The addresses of the queried type. The random ID rotates them, which spreads clients over
    /// the targets of a record.
    fn select(&self, addresses: &[IpAddr]) -> Vec<IpAddr> {
        let matches_qtype = |ip: &IpAddr| match self.qtype {
            Rtype::A => ip.is_ipv4(),
            Rtype::AAAA => ip.is_ipv6(),
            qtype => qtype == Rtype::ANY,
        };
        let mut selected: Vec<IpAddr> =
            addresses.iter().copied().filter(matches_qtype).take(ADDRESSES_MAX).collect();
        let first = usize::from(self.message.header().id()).checked_rem(selected.len());
        selected.rotate_left(first.filter(|_| self.qtype != Rtype::ANY).unwrap_or_default());
        selected
    }
}

/// Builds a query that desires recursion. Returns `None` if the name is invalid.
pub(crate) fn build_query(id: u16, name: &str, qtype: Rtype) -> Option<Vec<u8>> {
    let mut query = new_message()?.question();
    query.header_mut().set_id(id);
    query.header_mut().set_rd(true);
    query.push((name.parse::<OwnedName>().ok()?, qtype)).ok()?;
    Some(query.as_slice().to_vec())
}

/// Builds a response without records.
pub(crate) fn error(query: &[u8], rcode: OptRcode) -> Option<Vec<u8>> {
    let query = Message::from_slice(query).ok()?;
    finish_response(start_response(query, rcode.rcode())?, query, rcode)
}

/// The size of the largest UDP response that the client accepts (RFC 6891, section 6.2.3).
pub(crate) fn advertised_size(query: &[u8]) -> usize {
    let size =
        Message::from_slice(query).ok().and_then(|query| Some(query.opt()?.udp_payload_size()));
    usize::from(size.unwrap_or_default()).clamp(PLAIN_MESSAGE_MAX, MESSAGE_MAX)
}

/// Returns the response, or an empty one with TC set if it is longer than `size_max`.
pub(crate) fn truncate_to_fit(query: &[u8], response: Vec<u8>, size_max: usize) -> Option<Vec<u8>> {
    if response.len() <= size_max { Some(response) } else { truncated(query, &response) }
}

/// Builds an empty response with TC set, and with the response code of `full`.
pub(crate) fn truncated(query: &[u8], full: &[u8]) -> Option<Vec<u8>> {
    let rcode = Message::from_slice(full).ok()?.header().rcode();
    let query = Message::from_slice(query).ok()?;
    let mut short = start_response(query, rcode)?;
    short.header_mut().set_tc(true);
    finish_response(short, query, rcode.into())
}

fn new_message() -> Option<MessageBuilder<Buffer>> {
    MessageBuilder::from_target(StaticCompressor::new(Array::new())).ok()
}

fn start_response(query: &Message<[u8]>, rcode: Rcode) -> Option<AnswerBuilder<Buffer>> {
    let mut response = new_message()?.start_answer(query, rcode).ok()?;
    response.header_mut().set_ra(true);
    response.header_mut().set_cd(query.header().cd());
    Some(response)
}

/// Finishes a response. It has EDNS only if the query had (RFC 6891, section 6.1.1).
fn finish_response(
    response: AnswerBuilder<Buffer>,
    query: &Message<[u8]>,
    rcode: OptRcode,
) -> Option<Vec<u8>> {
    let mut rest = response.additional();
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
    Some(rest.as_slice().to_vec())
}
