//! The transport abstraction between cluster members. A [`Transport`] provides a connection as a
//! pair of frame channels. The codec, pipelining and timeouts are layered above it, in
//! [`crate::peer`].
//!
//! A single-member log uses [`NoTransport`].

use crate::types::{Rx, Tx};
use bytes::Bytes;
use openraft::AsyncRuntime;
use std::io;

/// An ordered connection of frames. A closed channel means that the connection is lost.
pub struct Pipe<RT: AsyncRuntime> {
    /// Outgoing frames.
    pub tx: Tx<RT, Bytes>,
    /// Incoming frames.
    pub rx: Rx<RT, Bytes>,
}

/// Connects to members.
pub trait Transport<RT: AsyncRuntime>: Clone + Send + Sync + 'static {
    /// Connects to member `to` at `address`.
    fn connect(&self, to: u64, address: &str) -> impl Future<Output = io::Result<Pipe<RT>>> + Send;
}

/// The transport of a single-member log. Every connection attempt fails.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoTransport;

impl<RT: AsyncRuntime> Transport<RT> for NoTransport {
    async fn connect(&self, to: u64, _address: &str) -> io::Result<Pipe<RT>> {
        Err(io::Error::new(
            io::ErrorKind::Unsupported,
            format!("member {to} is unreachable: this is a single-member log"),
        ))
    }
}
