//! What is said over a local socket. A field keeps its number, a new one gets the next.

use cvlan_proto::v1;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The path of a peer that packets go straight to.
pub const DIRECT: &str = "direct";
/// The path of a peer that packets go to through a relay.
pub const RELAYED: &str = "relayed";
/// The path of a peer that is online and does not answer.
pub const UNREACHED: &str = "unreached";
/// The path of a peer that does not answer, and need not be online.
pub const AWAY: &str = "away";

/// What [`Dropped::lately`] shows.
const DROPPED_S: u64 = 60 * 60;
const DROPPED_MAX: usize = 5;

/// The code of the warning that this machine's clock is behind, so that peers refuse its handshakes.
pub const CLOCK_LATE: &str = "clock_late";

/// What a daemon is asked.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Request {
    /// Who are you, and how are you? [`Reply::Status`].
    #[prost(message, tag = "1")]
    Status(StatusQuestion),
    /// Prove that you hold the WireGuard key. [`Reply::Proof`].
    #[prost(message, tag = "2")]
    Prove(Challenge),
    /// Run this, and keep it for the next start. [`Reply::Done`]; `out_of_step` where it changes a
    /// configuration that does not run.
    #[prost(message, boxed, tag = "3")]
    Configure(Box<Config>),
    /// Take the tunnel down and forget the configuration. [`Reply::Done`].
    #[prost(message, tag = "4")]
    Down(()),
    /// A tool's question, as JSON. [`Reply::Answer`].
    #[prost(string, tag = "5")]
    Ask(String),
}

/// A daemon's answer.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Reply {
    /// Done, durable and running.
    #[prost(message, tag = "1")]
    Done(()),
    /// It did not work.
    #[prost(message, tag = "2")]
    Error(Refusal),
    /// To [`Request::Status`].
    #[prost(message, boxed, tag = "3")]
    Status(Box<Status>),
    /// To [`Request::Prove`].
    #[prost(message, tag = "4")]
    Proof(Proof),
    /// To [`Request::Ask`], as JSON.
    #[prost(string, tag = "5")]
    Answer(String),
}

impl Reply {
    /// It did not work.
    pub fn error(code: &str, detail: impl ToString) -> Self {
        Self::Error(Refusal { code: code.to_owned(), detail: detail.to_string() })
    }

    /// A tool's answer.
    pub fn answer(answer: &impl Serialize) -> Self {
        match serde_json::to_string(answer) {
            Ok(json) => Self::Answer(json),
            Err(error) => Self::error("answer_malformed", error),
        }
    }

    /// This daemon does not know the request.
    pub fn unknown() -> Self {
        let detail =
            "this daemon does not know the request; if it is of an earlier version, restart it";
        Self::error("request_unknown", detail)
    }
}

/// A frame of a client. Without a request: it is of a later version.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RequestFrame {
    #[prost(oneof = "Request", tags = "1, 2, 3, 4, 5")]
    pub request: Option<Request>,
}

/// A frame of a daemon.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ReplyFrame {
    #[prost(oneof = "Reply", tags = "1, 2, 3, 4, 5")]
    pub reply: Option<Reply>,
}

/// Why something did not work.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Refusal {
    /// Stable, snake_case.
    #[prost(string, tag = "1")]
    pub code: String,
    /// What happened and what to do.
    #[prost(string, tag = "2")]
    pub detail: String,
}

/// How much of a [`Status`] is wanted.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct StatusQuestion {
    /// Leave out all peers but the gateway: there may be thousands.
    #[prost(bool, tag = "1")]
    pub without_peers: bool,
}

/// What a proof is over; see `cvlan_core::token::proof_make`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Challenge {
    /// X25519 public key that the controller's discovery gave.
    #[prost(bytes = "vec", tag = "1")]
    pub challenge_key: Vec<u8>,
    /// From the token: 16 bytes, as the next one.
    #[prost(bytes = "vec", tag = "2")]
    pub tenant: Vec<u8>,
    /// From the token.
    #[prost(bytes = "vec", tag = "3")]
    pub token: Vec<u8>,
    /// SHA-256 of the CSR (DER).
    #[prost(bytes = "vec", tag = "4")]
    pub csr_sha256: Vec<u8>,
    /// As sent with the registration, 16 bytes.
    #[prost(bytes = "vec", tag = "5")]
    pub nonce: Vec<u8>,
}

/// That a daemon holds the WireGuard key.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Proof {
    /// X25519 public key that the proof is for.
    #[prost(bytes = "vec", tag = "1")]
    pub public_key: Vec<u8>,
    /// HMAC-SHA256.
    #[prost(bytes = "vec", tag = "2")]
    pub proof: Vec<u8>,
}

/// All that a data daemon is to run, or a change of it. Machines are described as a controller does it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Config {
    /// The checkpoint of the configuration that this one changes; absent: this is all.
    #[prost(string, optional, tag = "1")]
    pub base: Option<String>,
    /// Names this configuration; compared, not understood.
    #[prost(string, tag = "2")]
    pub checkpoint: String,
    /// This machine: its addresses, and the networks that it forwards packets into. Absent in a
    /// change: as before.
    #[prost(message, optional, tag = "3")]
    pub own: Option<v1::Self_>,
    /// The other machines, with the networks behind them; in a change the new and changed ones.
    #[prost(message, repeated, tag = "4")]
    pub peers: Vec<v1::Peer>,
    /// Ids of peers that are gone.
    #[prost(string, repeated, tag = "5")]
    pub removed: Vec<String>,
    /// Id of the machine that internet traffic goes through; absent: it leaves by this machine's own
    /// network.
    #[prost(string, optional, tag = "6")]
    pub exit: Option<String>,
    /// Where packets go while a peer has no direct path; absent: as before.
    #[prost(message, optional, tag = "7")]
    pub relays: Option<Relays>,
    /// Addresses of the controllers, which no range of the CVLAN may hide; none: as before.
    #[prost(string, repeated, tag = "8")]
    pub controllers: Vec<String>,
}

/// Controllers that relay packets.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Relays {
    /// Id of the node that this machine is.
    #[prost(string, tag = "1")]
    pub node_id: String,
    /// SHA-256 of the key of the CA that the relays' certificates are of.
    #[prost(bytes = "vec", tag = "2")]
    pub ca_pin: Vec<u8>,
    /// Node doors; the first that answers counts.
    #[prost(string, repeated, tag = "3")]
    pub urls: Vec<String>,
    /// What the kernel is not to do with many packets at a time, as a controller says.
    #[prost(string, repeated, tag = "4")]
    pub offloads_off: Vec<String>,
}

/// A data daemon: who it is, and how it is doing.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Status {
    /// X25519 public key.
    #[prost(bytes = "vec", tag = "1")]
    pub public_key: Vec<u8>,
    /// UDP port of the WireGuard socket.
    #[prost(uint32, tag = "2")]
    pub listen_port: u32,
    /// Name of the TUN device.
    #[prost(string, tag = "3")]
    pub ifname: String,
    /// The configuration that runs; empty = none.
    #[prost(string, tag = "4")]
    pub checkpoint: String,
    /// The relay that the daemon is connected to; empty = none.
    #[prost(string, tag = "5")]
    pub relay: String,
    /// The peers that run.
    #[prost(message, repeated, tag = "6")]
    pub peers: Vec<PeerState>,
    /// What keeps the tunnel from doing all that it should.
    #[prost(message, repeated, tag = "7")]
    pub warnings: Vec<Warning>,
    /// Packets that access rules held back, the latest first. Left out with the peers, as the next one.
    #[prost(message, repeated, tag = "8")]
    pub dropped: Vec<Dropped>,
    /// The access rules about this machine.
    #[prost(message, repeated, tag = "9")]
    pub rules: Vec<RuleCount>,
    /// Access rules count for the packets; daemons of earlier versions do not know them.
    #[prost(bool, tag = "10")]
    pub keeps_rules: bool,
    /// Id of the peer that is the gateway of the CVLAN; empty = none. Daemons of earlier versions leave it out with the
    /// peers.
    #[prost(string, tag = "11")]
    pub gateway: String,
    /// Where programs of this machine reach the CVLAN by SOCKS5 and HTTP, on a machine without a TUN device; empty =
    /// nowhere.
    #[prost(string, tag = "12")]
    pub proxy: String,
    /// Packets that the tunnel has discarded since it came up. Left out with the peers.
    #[prost(message, repeated, tag = "20")]
    pub drop_counters: Vec<DropCounter>,
    /// The connection table. Left out with the peers, and by daemons of earlier versions.
    #[prost(message, optional, tag = "21")]
    pub connections: Option<ConnectionCounts>,
}

/// The size of a connection table. Tools print it as JSON.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message, Serialize, Deserialize)]
pub struct ConnectionCounts {
    /// Entries in the table, of all protocols.
    #[prost(uint64, tag = "1")]
    pub tracked: u64,
    /// Live entries that a full table has evicted since the daemon started.
    #[prost(uint64, tag = "2")]
    pub evicted: u64,
}

/// The packets that a tunnel has discarded for one reason. Tools print it as JSON.
#[derive(Clone, PartialEq, Eq, prost::Message, Serialize, Deserialize)]
pub struct DropCounter {
    /// A stable code, such as `invalid_mac1`.
    #[prost(string, tag = "1")]
    pub reason: String,
    /// The count since the tunnel came up.
    #[prost(uint64, tag = "2")]
    pub packets: u64,
    /// A sentence for the operator.
    #[prost(string, tag = "3")]
    pub meaning: String,
}

impl DropCounter {
    /// All counters on one line: `3 invalid_mac1, 1 replayed`.
    pub fn summary(all: &[Self]) -> String {
        let parts = all.iter().map(|counter| format!("{} {}", counter.packets, counter.reason));
        parts.collect::<Vec<_>>().join(", ")
    }
}

/// How a peer is doing.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PeerState {
    /// Which node.
    #[prost(string, tag = "1")]
    pub node_id: String,
    /// Where packets to it go now.
    #[prost(string, optional, tag = "2")]
    pub endpoint: Option<String>,
    /// Age of the session in milliseconds; absent where there is none.
    #[prost(uint64, optional, tag = "3")]
    pub handshake_age_ms: Option<u64>,
    /// Bytes received from it.
    #[prost(uint64, tag = "4")]
    pub rx_bytes: u64,
    /// Bytes sent to it.
    #[prost(uint64, tag = "5")]
    pub tx_bytes: u64,
    /// How it is reached: [`DIRECT`], [`RELAYED`], [`UNREACHED`] or [`AWAY`].
    #[prost(string, tag = "6")]
    pub path: String,
    /// For how long that has been so.
    #[prost(uint64, tag = "7")]
    pub path_for_ms: u64,
}

/// Packets that access rules held back. Tools print it as JSON.
#[derive(Clone, PartialEq, Eq, prost::Message, Serialize, Deserialize)]
pub struct Dropped {
    /// The address that they came from.
    #[prost(string, tag = "1")]
    pub from: String,
    /// The address that they were for.
    #[prost(string, tag = "2")]
    pub to: String,
    /// The protocol and the responder's port, as rules name them.
    #[prost(string, tag = "3")]
    pub port: String,
    /// The rule that denies them; absent: no rule allows them.
    #[prost(string, optional, tag = "4")]
    pub rule: Option<String>,
    /// How many packets were dropped.
    #[prost(uint64, tag = "5")]
    pub packets: u64,
    /// How long ago the last one was.
    #[prost(uint64, tag = "6")]
    pub seconds: u64,
}

impl Dropped {
    /// Those that a summary shows: the latest ones of the last hour.
    pub fn lately(all: &[Self]) -> impl Iterator<Item = &Self> {
        all.iter().filter(|dropped| dropped.seconds < DROPPED_S).take(DROPPED_MAX)
    }
}

/// For people, who may prefer names in the place of the addresses.
impl fmt::Display for Dropped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { from, to, port, rule, packets, seconds } = self;
        let s = if *packets == 1 { "" } else { "s" };
        write!(f, "{packets} packet{s} from {from} to {to}, {port}, ")?;
        match seconds {
            ..120 => write!(f, "{seconds} s ago: ")?,
            _ => write!(f, "{} min ago: ", seconds / 60)?,
        }
        match rule {
            Some(rule) => write!(f, "rule {rule} denies that"),
            None => f.write_str("no rule allows that"),
        }
    }
}

/// How often an access rule decided. Tools print it as JSON.
#[derive(Clone, PartialEq, Eq, prost::Message, Serialize, Deserialize)]
pub struct RuleCount {
    /// Its name.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Connections, UDP flows and pings that it let begin.
    #[prost(uint64, tag = "2")]
    pub opened: u64,
    /// Packets that it held back.
    #[prost(uint64, tag = "3")]
    pub dropped: u64,
}

/// Something that does not work as it should. Tools print it as JSON.
#[derive(Clone, PartialEq, Eq, prost::Message, Serialize, Deserialize)]
pub struct Warning {
    /// Stable, snake_case.
    #[prost(string, tag = "1")]
    pub code: String,
    /// What is wrong and what to do.
    #[prost(string, tag = "2")]
    pub detail: String,
    /// The address in the network that is not reached because of it.
    #[prost(string, optional, tag = "3")]
    pub unreached: Option<String>,
    /// Networks behind this machine that packets do not reach because of it.
    #[prost(string, repeated, tag = "4")]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<String>,
}
