//! The interface to an upstream server that no kernel socket reaches.

use domain::base::Message;
use domain::base::iana::{Opcode, Rcode};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;

/// The transport protocol of a DNS message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Udp,
    Tcp,
}

/// A query for one upstream server.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The client's address in the CVLAN, if it has one of the server's address family.
    pub source: Option<IpAddr>,
    pub server: SocketAddr,
    pub protocol: Protocol,
    /// The message, without the length prefix of TCP.
    pub message: &'a [u8],
}

/// Resolves to the server's response. Dropping it cancels the query.
pub type Exchange<'a> = Pin<Box<dyn Future<Output = io::Result<Vec<u8>>> + Send + 'a>>;

/// Sends queries upstream. The caller adds timeouts, limits and the retry over TCP.
pub trait Transport: Send + Sync + 'static {
    /// Sends a query and waits for its response.
    fn exchange<'a>(&'a self, request: Request<'a>) -> Exchange<'a>;
}

/// Returns true if the message has the ID and the question of the query (RFC 5452, section 9.1).
/// A server that rejects a query may omit the question, but then sends no answer records. So may a server
/// that accepts an UPDATE (RFC 2136, section 3.8).
pub(crate) fn is_response(message: &[u8], query: &[u8]) -> bool {
    let (Ok(message), Ok(query)) = (Message::from_slice(message), Message::from_slice(query))
    else {
        return false;
    };
    let (header, counts) = (message.header(), message.header_counts());
    let needs_question = query.header().opcode() == Opcode::QUERY
        && [Rcode::NOERROR, Rcode::NXDOMAIN].contains(&header.rcode());
    let is_bare = counts.qdcount() == 0 && counts.ancount() == 0 && !needs_question;
    message.is_answer(query) || (is_bare && header.qr() && header.id() == query.header().id())
}

/// Prefixes a message with its length, for TCP (RFC 1035, section 4.2.2).
pub(crate) fn framed(message: &[u8]) -> io::Result<Vec<u8>> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    Ok([&length.to_be_bytes(), message].concat())
}

/// The length of the first message of a TCP stream, including its prefix.
pub(crate) fn frame_length(stream: &[u8]) -> Option<usize> {
    Some(2 + usize::from(u16::from_be_bytes(*stream.first_chunk()?)))
}

/// Removes the first message from a TCP stream, if it is complete.
pub(crate) fn pop_frame(stream: &mut Vec<u8>) -> Option<Vec<u8>> {
    let end = frame_length(stream).filter(|end| *end <= stream.len())?;
    Some(stream.drain(..end).skip(2).collect())
}
