//! `relayed_memory`: what idle pairs add to a stand-alone relay's resident memory.

use super::standalone;
use crate::bench::agents::Namespace;
use crate::bench::process::START_TIMEOUT;
use crate::bench::{Bench, Sample};
use anyhow::{Context, bail, ensure};
use cvlan_core::id::NodeId;
use cvlan_core::net::udp_relay::{
    BINDING_LIFETIME_S, Control, ControlBody, Cookie, RelayKey, Token,
};
use std::net::UdpSocket;
use std::time::Instant;
use uuid::Uuid;

const PAIRS: u128 = 10_000;
const KEY: RelayKey = RelayKey([7; 32]);
const LISTEN: &str = "127.0.0.1:8444";

/// Each end has a ticket of its own, which costs the relay the most.
pub(in crate::bench) fn idle_pairs(_: &Bench) -> anyhow::Result<Sample> {
    let host = Namespace::new()?;
    host.ip("link set lo up")?;
    host.run_inside(|| {
        let relay = standalone::start(LISTEN, &KEY.to_string())?;
        let start_mib = relay.resident_mib()?;
        let mut first = Binder::new()?;
        let mut second = Binder::new()?;
        let started = Instant::now();
        for pair in 0..PAIRS {
            let token = pair.to_be_bytes();
            first.bind(2 * pair, token)?;
            ensure!(second.bind(2 * pair + 1, token)?, "the relay has not joined pair {pair}");
        }
        ensure!(started.elapsed().as_secs() < BINDING_LIFETIME_S, "the first pairs have expired");
        let keys = vec![("pairs", PAIRS.to_string()), ("start_mib", format!("{start_mib:.1}"))];
        Ok(Sample::new(relay.resident_mib()? - start_mib, keys))
    })
}

/// A socket that holds one end of every pair.
struct Binder {
    socket: UdpSocket,
    cookie: Cookie,
}

impl Binder {
    fn new() -> anyhow::Result<Self> {
        let socket = UdpSocket::bind("127.0.0.1:0")?;
        socket.connect(LISTEN)?;
        socket.set_read_timeout(Some(START_TIMEOUT))?;
        Ok(Self { socket, cookie: Cookie::default() })
    }

    /// Returns true if the pair has both ends.
    fn bind(&mut self, node: u128, token: Token) -> anyhow::Result<bool> {
        let ticket = KEY.issue_ticket(NodeId(Uuid::from_u128(node)), u64::MAX);
        let mut reply = self.request(token, ticket.bind(&token, self.cookie))?;
        if let ControlBody::Challenge(cookie) = reply {
            self.cookie = cookie;
            reply = self.request(token, ticket.bind(&token, cookie))?;
        }
        let ControlBody::Bound { is_paired, .. } = reply else {
            bail!("the relay has replied with {reply:?}")
        };
        Ok(is_paired)
    }

    /// Skips the notice that the previous pair is complete.
    fn request(&self, token: Token, body: ControlBody) -> anyhow::Result<ControlBody> {
        self.socket.send(&Control { token, reference: [0; 8], body }.encode())?;
        let receive = || {
            let mut buffer = [0; 128];
            let length = self.socket.recv(&mut buffer)?;
            buffer.get(..length).and_then(Control::decode).context("not a control message")
        };
        let reply = receive()?;
        Ok(if reply.token == token { reply.body } else { receive()?.body })
    }
}
