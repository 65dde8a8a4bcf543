//! The name server's response to a message, as a function of the state. No I/O.
//!
//! | query | response |
//! |---|---|
//! | SOA or NS at a zone's apex | those records |
//! | TXT at `_acme-challenge.NAME` | the live challenges |
//! | TXT at `_cvlan-check-RANDOM.ZONE`, or at the apex | the challenges of `zone check` |
//! | any other in a zone | NOERROR with only the SOA, whether or not the name has a record |
//! | outside every zone, or a zone transfer | REFUSED |
//!
//! NXDOMAIN would deny all names below the queried one (RFC 8020), and resolvers ask for each parent label first (RFC 9156).
//! Every TTL is 0, so that no resolver remembers the absence of a challenge.

use super::check_challenge::CheckChallenges;
use cvlan_core::State;
use cvlan_core::dns::challenge::served_values;
use cvlan_core::state::TenantState;
use cvlan_core::state::zone::Zone;
use domain::base::iana::{Class, Opcode, OptRcode, Rtype};
use domain::base::message_builder::{AdditionalBuilder, AnswerBuilder};
use domain::base::name::ToLabelIter;
use domain::base::{Message, MessageBuilder, Name, Serial, StaticCompressor, Ttl};
use domain::dep::octseq::array::Array;
use domain::rdata::{Ns, Soa, Txt};

/// Maximum size of a UDP response, also with EDNS. It bounds the amplification of a query with a forged source.
pub const UDP_RESPONSE_MAX: usize = 512;
/// Maximum size of a TCP response. All challenges or name servers fit, with the longest names.
pub const TCP_RESPONSE_MAX: usize = 4096;
const TTL_S: u32 = 0;

type Buffer = StaticCompressor<Array<TCP_RESPONSE_MAX>>;
pub type OwnedName = Name<Array<255>>;

/// A state that includes every write which was acknowledged before the query arrived.
#[derive(Clone, Copy)]
pub struct Confirmed<'s> {
    pub state: &'s State,
    pub checks: &'s CheckChallenges,
    /// Not before the log's time.
    pub now_ms: u64,
}

/// The SOA's serial: the time of the zone's last change, in seconds.
pub fn serial(zone: &Zone) -> Serial {
    Serial((zone.updated_ms / 1000) as u32)
}

/// A name in lower case, without a trailing dot. No stored name has a `?`, which replaces the bytes that no host name has.
pub fn name_text(name: &impl ToLabelIter) -> String {
    let to_char = |byte: &u8| match byte {
        b'.' => '?',
        _ if byte.is_ascii_graphic() => char::from(byte.to_ascii_lowercase()),
        _ => '?',
    };
    let labels = name.iter_labels().filter(|label| !label.is_root());
    Vec::from_iter(labels.map(|label| String::from_iter(label.as_slice().iter().map(to_char))))
        .join(".")
}

/// Returns `None` for a message that gets no response. Without a confirmed state the response is SERVFAIL, so that the
/// resolver tries another server.
pub fn respond(
    message: &[u8],
    confirmed: Option<Confirmed<'_>>,
    size_max: usize,
) -> Option<Vec<u8>> {
    let query = Message::from_slice(message).ok().filter(|query| !query.header().qr())?;
    // Another UDP service may answer each error with text. One datagram with a forged source would then start an endless loop.
    query.answer().ok()?;
    let error = |rcode| finish(start(query)?.additional(), query, rcode);
    let (name, qtype) = match parse(query) {
        Ok(question) => question,
        Err(rcode) => return error(rcode),
    };
    let Some(Confirmed { state, checks, now_ms }) = confirmed else {
        return error(OptRcode::SERVFAIL);
    };
    let Some((tenant, zone)) = state.zone_containing(&name) else {
        return error(OptRcode::REFUSED);
    };

    let full = Lookup { query, name: &name, qtype, tenant, zone, checks, now_ms }.answer()?;
    if full.len() <= size_max {
        return Some(full);
    }
    let mut truncated = start(query)?;
    truncated.header_mut().set_aa(true);
    truncated.header_mut().set_tc(true);
    finish(truncated.additional(), query, OptRcode::NOERROR)
}

fn parse(query: &Message<[u8]>) -> Result<(String, Rtype), OptRcode> {
    if query.header().opcode() != Opcode::QUERY {
        return Err(OptRcode::NOTIMP);
    }
    let question = query.sole_question().map_err(|_| OptRcode::FORMERR)?;
    let additional = query.additional().map_err(|_| OptRcode::FORMERR)?;
    if additional.flatten().filter(|record| record.rtype() == Rtype::OPT).count() > 1 {
        return Err(OptRcode::FORMERR);
    }
    if query.opt().is_some_and(|opt| opt.version() > 0) {
        return Err(OptRcode::BADVERS);
    }
    if question.qclass() != Class::IN || [Rtype::AXFR, Rtype::IXFR].contains(&question.qtype()) {
        return Err(OptRcode::REFUSED);
    }
    Ok((name_text(question.qname()), question.qtype()))
}

/// A query for a name in a zone.
struct Lookup<'l> {
    query: &'l Message<[u8]>,
    name: &'l str,
    qtype: Rtype,
    tenant: &'l TenantState,
    zone: &'l Zone,
    checks: &'l CheckChallenges,
    now_ms: u64,
}

impl Lookup<'_> {
    fn answer(&self) -> Option<Vec<u8>> {
        // The owner keeps the query's case, which resolvers randomise and compare.
        let owner = self.query.sole_question().ok()?.into_qname();
        let is_apex = self.name == &*self.zone.name;
        let mut answer = start(self.query)?;
        answer.header_mut().set_aa(true);
        match self.qtype {
            Rtype::SOA | Rtype::ANY if is_apex => answer.push((&owner, TTL_S, self.soa()?)).ok()?,
            Rtype::NS if is_apex => {
                for server in &self.zone.name_servers {
                    answer
                        .push((&owner, TTL_S, Ns::new(server.parse::<OwnedName>().ok()?)))
                        .ok()?;
                }
            }
            Rtype::TXT | Rtype::ANY => {
                let of_checks = self.checks.served_values(&self.zone.name, self.name);
                let of_nodes = served_values(self.tenant, self.name, self.now_ms);
                for value in of_checks.iter().map(String::as_str).chain(of_nodes) {
                    let string = [&[value.len() as u8], value.as_bytes()].concat();
                    answer.push((&owner, TTL_S, Txt::from_octets(string.as_slice()).ok()?)).ok()?;
                }
            }
            _ => {}
        }

        let mut authority = answer.authority();
        if authority.counts().ancount() == 0 {
            authority.push((self.zone.name.parse::<OwnedName>().ok()?, TTL_S, self.soa()?)).ok()?;
        }
        finish(authority.additional(), self.query, OptRcode::NOERROR)
    }

    /// The zone has no secondary servers, so its timers are only the customary ones of RIPE-203.
    fn soa(&self) -> Option<Soa<OwnedName>> {
        let mname = self.zone.name_servers.first()?.parse().ok()?;
        let rname = format!("hostmaster.{}", self.zone.name).parse().ok()?;
        let [refresh, retry, expire, minimum] =
            [86_400, 7_200, 3_600_000, TTL_S].map(Ttl::from_secs);
        Some(Soa::new(mname, rname, serial(self.zone), refresh, retry, expire, minimum))
    }
}

/// Repeats only a sole question, so that no error exceeds the limit of UDP.
fn start(query: &Message<[u8]>) -> Option<AnswerBuilder<Buffer>> {
    let mut response =
        MessageBuilder::from_target(StaticCompressor::new(Array::new())).ok()?.question();
    let header = response.header_mut();
    header.set_id(query.header().id());
    header.set_qr(true);
    header.set_opcode(query.header().opcode());
    header.set_rd(query.header().rd());
    if let Ok(question) = query.sole_question() {
        response.push(question).ok()?;
    }
    Some(response.answer())
}

/// A response has EDNS only if the query had (RFC 6891 §6.1.1).
fn finish(
    mut response: AdditionalBuilder<Buffer>,
    query: &Message<[u8]>,
    rcode: OptRcode,
) -> Option<Vec<u8>> {
    response.header_mut().set_rcode(rcode.rcode());
    if let Some(dnssec_ok) = query.opt().map(|opt| opt.dnssec_ok()) {
        let added = response.opt(|opt| {
            opt.set_udp_payload_size(UDP_RESPONSE_MAX as u16);
            opt.set_rcode(rcode);
            opt.set_dnssec_ok(dnssec_ok);
            Ok(())
        });
        added.ok()?;
    }
    Some(response.as_slice().to_vec())
}

#[cfg(test)]
mod tests;
