//! The wire format of frames between members. One frame is one message of a [`crate::Pipe`].
//!
//! ```text
//! frame = u8 protocol │ bincode(Message) │ body
//! body of Append, Past = for each entry: u32 LE length │ the log's own record of it (store/codec), frame verbatim
//!         Chunk   = bytes of the packed snapshot        State = of the packed state
//!         Write   = bincode(command)
//!         Part    = the next bytes of a longer body: of AppendParts' entries, or of a response
//!         Hello   = the sender's EXTENSION_LEVEL, a byte
//!         Pong    = bincode(Id) of the last entry that the asking member acknowledged to this leader, or nothing
//!         Written = for each event: u32 LE length │ its bytes        Refused = bincode(WriteError)
//! ```
//! Bincode suffices because both sides use the same protocol version, which is the first byte of
//! the first frame, [`Hello`]. A list's length is checked against the remaining input before
//! anything is allocated.

use crate::error::MemberError;
use crate::store::codec::{self as records, Id, Record, SnapshotHead, StoredMembers, StoredVote};
use crate::types::Entry;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The frame format version.
pub const PROTOCOL: u8 = 1;

/// The protocol extension level of this version, sent as the body of a hello; older versions send
/// none. 1: parts, and [`Change::Promotable`].
pub(crate) const EXTENSION_LEVEL: u8 = 1;

/// Maximum frame size in bytes. An entry is at most 8 MiB.
pub const FRAME_MAX: usize = 16 << 20;

const CONFIG: bincode::config::Configuration<
    bincode::config::LittleEndian,
    bincode::config::Varint,
    bincode::config::Limit<FRAME_MAX>,
> = bincode::config::standard().with_limit::<FRAME_MAX>();

/// The first frame in each direction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The log's incarnation; zero before the bootstrap.
    pub(crate) epoch: [u8; 16],
    /// The sender.
    pub(crate) from: u64,
    /// The member that the sender wants to reach.
    pub(crate) to: u64,
    /// The kind of log.
    pub(crate) cluster: String,
    /// The sender's supported feature level.
    pub(crate) level: u32,
}

/// Why a connection is rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("it uses protocol {known}, not {asked}")]
    Protocol { asked: u8, known: u8 },
    #[error("it belongs to a different kind of cluster")]
    Cluster,
    #[error("its log has a different epoch: {}", hex::encode(.0))]
    Epoch([u8; 16]),
    #[error("it is cluster member {0}")]
    To(u64),
    #[error("its certificate does not match the member id that it claims")]
    From,
}

/// A frame's header.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Message {
    Hello(Hello),
    Refused(Refusal),
    Request(u64, Request),
    Response(u64, Response),
    /// Part of the body of the response with this id. The response follows all its parts.
    Part(u64),
}

/// The description of a snapshot in transit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotManifest {
    pub(crate) last: Option<Id>,
    pub(crate) members_at: Option<Id>,
    pub(crate) members: StoredMembers,
    /// Size of the saved head in bytes.
    pub(crate) saved: u64,
    /// Size of the compressed head in bytes.
    pub(crate) length: u64,
    /// SHA-256 of the compressed head.
    pub(crate) digest: [u8; 32],
}

/// A request from one member to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Raft's AppendEntries; the entries follow.
    Append { vote: StoredVote, prev: Option<Id>, commit: Option<Id> },
    /// Raft's RequestVote, or a pre-vote.
    Vote { pre: bool, vote: StoredVote, last: Option<Id>, transfer: bool },
    /// The leader transfers leadership to `to`.
    Transfer { from: StoredVote, to: u64, last: Option<Id> },
    /// Announces a snapshot and asks how much of it the receiver has.
    Snapshot(Box<SnapshotManifest>),
    /// A snapshot chunk at `offset`; the bytes follow.
    Chunk { digest: [u8; 32], offset: u64 },
    /// Installs the completely transferred snapshot.
    Install { vote: StoredVote, digest: [u8; 32] },
    /// A forwarded command, which follows. `first` is the epoch, if the command bootstraps the log.
    Write { epoch: [u8; 16], first: Option<[u8; 16]> },
    /// Asks for the read index of a linearizable read.
    ReadIndex,
    /// A change of membership, or of leadership.
    Change(Change),
    /// Carries the sender's wall clock, in ms since 1970.
    Ping { wall_ms: u64 },
    /// Opens and attests a checkpoint.
    Checkpoint,
    /// Asks for the entry at which about `bytes` of history before entry `end` start.
    Before { end: u64, bytes: u64 },
    /// Asks for the entries in `from..end`.
    Past { from: u64, end: u64 },
    /// Asks for the base state of the history, if the first entry after that state is in
    /// `oldest..end`.
    Base { oldest: u64, end: u64 },
    /// Asks for a chunk, at `offset`, of the state after event `seq`.
    State { seq: u64, offset: u64 },
    /// A part, at `offset`, of the entries of an [`Request::AppendParts`] with the same `of`; the
    /// bytes follow.
    Part { of: u64, offset: u64 },
    /// An [`Request::Append`] whose entries, `length` bytes, were sent in parts.
    AppendParts { vote: StoredVote, prev: Option<Id>, commit: Option<Id>, of: u64, length: u64 },
}

impl Request {
    /// The expected maximum size of the response, for requests that read history or state.
    pub(crate) fn response_bytes_max(&self) -> usize {
        match self {
            Self::Before { .. } | Self::Past { .. } | Self::Base { .. } | Self::State { .. } => {
                FRAME_MAX / 2
            }
            _ => 0,
        }
    }
}

/// A request to the leader that is not a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Change {
    Learner {
        id: u64,
        address: String,
    },
    Promote {
        id: u64,
    },
    Remove {
        id: u64,
    },
    Transfer {
        to: Option<u64>,
    },
    /// Asks whether the member could be promoted now, without changing anything.
    Promotable {
        id: u64,
    },
}

/// The response to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Response {
    /// All entries are durably in the log.
    Appended,
    /// The log differs before these entries.
    Conflict,
    HigherVote(StoredVote),
    Vote {
        vote: StoredVote,
        granted: bool,
        last: Option<Id>,
    },
    Transfer {
        accepted: bool,
    },
    /// The receiver has this many bytes of the snapshot.
    Have {
        offset: u64,
    },
    Installed {
        vote: StoredVote,
    },
    /// The command was executed, and its events follow. `seq` is its last event, or the head if it
    /// has none.
    Written {
        epoch: [u8; 16],
        first_seq: u64,
        seq: u64,
        repeated: bool,
    },
    /// The command was not executed; the `WriteError` follows.
    Refused,
    /// This member is not the leader; nothing was done.
    NotLeader {
        leader: Option<u64>,
    },
    Read {
        index: u64,
    },
    /// The change is done. After a transfer, `leader` is the new leader.
    Changed {
        leader: u64,
    },
    Failed(MemberError),
    /// The responder's wall clock, whether it knows the sender as a member, whether it is the
    /// leader, and its term.
    Pong {
        wall_ms: u64,
        known: bool,
        leads: bool,
        term: u64,
    },
    /// The request cannot be served at the moment.
    Unable(String),
    /// A checkpoint, with the root and digest that the leader computed.
    Attested {
        epoch: [u8; 16],
        seq: u64,
        root: [u8; 32],
        digest: [u8; 32],
    },
    /// The range starts at entry `from`, after `size` events. `roots` are the subtree roots of
    /// those events, split as in RFC 9162 §2.1.
    Before {
        from: u64,
        size: u64,
        roots: Vec<[u8; 32]>,
    },
    /// This member has no older history.
    Nothing,
    /// Entries follow. Those that are not part of history are blanked.
    Past,
    /// The description of the state, and its compressed length.
    Base {
        about: Box<SnapshotHead>,
        packed: u64,
    },
    /// Bytes of the compressed state follow.
    State,
}

/// Why a frame is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// Its first byte names another protocol version.
    #[error("unsupported frame protocol {0}")]
    Protocol(u8),
    /// It is longer than [`FRAME_MAX`].
    #[error("frame too large: {0} bytes")]
    TooLong(usize),
    #[error("malformed frame: {0}")]
    Malformed(String),
    /// It is valid but not allowed at this point.
    #[error("{0}")]
    Unexpected(&'static str),
}

impl FrameError {
    /// Stable error code.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Protocol(_) => "frame_protocol",
            Self::TooLong(_) => "frame_too_long",
            Self::Malformed(_) => "frame_malformed",
            Self::Unexpected(_) => "frame_unexpected",
        }
    }
}

fn malformed(error: impl ToString) -> FrameError {
    FrameError::Malformed(error.to_string())
}

/// Appends a value.
pub(crate) fn put<T: Serialize>(value: &T, into: &mut Vec<u8>) {
    // A Vec grows as needed and these types have no fallible serializer.
    let written = bincode::serde::encode_into_std_write(value, into, CONFIG);
    debug_assert!(written.is_ok(), "{written:?}");
}

/// Decodes a value that must span all of `bytes`.
pub(crate) fn get<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, FrameError> {
    let (value, length) = bincode::serde::decode_from_slice(bytes, CONFIG).map_err(malformed)?;
    if length == bytes.len() { Ok(value) } else { Err(malformed("trailing bytes")) }
}

pub(crate) fn frame(message: &Message, body: &[u8]) -> Bytes {
    let mut bytes = Vec::with_capacity(64 + body.len());
    bytes.push(PROTOCOL);
    put(message, &mut bytes);
    bytes.extend_from_slice(body);
    bytes.into()
}

/// Decodes a frame's header and returns it with the body.
pub(crate) fn read(bytes: &Bytes) -> Result<(Message, Bytes), FrameError> {
    if bytes.len() > FRAME_MAX {
        return Err(FrameError::TooLong(bytes.len()));
    }
    let (protocol, rest) = bytes.split_first().ok_or_else(|| malformed("it is empty"))?;
    if *protocol != PROTOCOL {
        return Err(FrameError::Protocol(*protocol));
    }
    let (message, length) = bincode::serde::decode_from_slice(rest, CONFIG).map_err(malformed)?;
    Ok((message, bytes.slice(1 + length..)))
}

/// Encodes entries for the wire.
pub(crate) fn put_entries(entries: &[Entry]) -> Bytes {
    let mut bytes = Vec::new();
    for entry in entries {
        let at = bytes.len();
        bytes.put_u32_le(0);
        records::encode_entry(entry, &mut bytes);
        let length = (bytes.len() - at - 4) as u32;
        if let Some(prefix) = bytes.get_mut(at..at + 4) {
            prefix.copy_from_slice(&length.to_le_bytes());
        }
    }
    bytes.into()
}

/// Decodes entries without copying their frames.
pub(crate) fn get_entries(body: Bytes) -> Result<Vec<Entry>, FrameError> {
    let entry = |record: Bytes| {
        let (format, rest) = record.split_first().ok_or_else(|| malformed("an empty record"))?;
        if *format != records::RECORD_FORMAT {
            return Err(malformed(format!("record format {format}")));
        }
        let (read, length) = bincode::serde::decode_from_slice(rest, CONFIG).map_err(malformed)?;
        let Record::Entry(id, body) = read else {
            return Err(malformed("a record that is not an entry"));
        };
        records::entry(id, body, record.slice(1 + length..)).map_err(malformed)
    };
    chunks(body)?.into_iter().map(entry).collect()
}

/// Encodes length-prefixed byte strings.
pub(crate) fn put_chunks<'a>(chunks: impl Iterator<Item = &'a [u8]>) -> Bytes {
    let mut bytes = BytesMut::new();
    for chunk in chunks {
        bytes.put_u32_le(chunk.len() as u32);
        bytes.extend_from_slice(chunk);
    }
    bytes.freeze()
}

/// Decodes length-prefixed byte strings.
pub(crate) fn chunks(mut body: Bytes) -> Result<Vec<Bytes>, FrameError> {
    let mut chunks = Vec::new();
    while body.has_remaining() {
        let length = body.try_get_u32_le().map_err(malformed)? as usize;
        if length > body.len() {
            return Err(malformed(format!(
                "length {length} exceeds the remaining {} bytes",
                body.len()
            )));
        }
        chunks.push(body.split_to(length));
    }
    Ok(chunks)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{LeaderId, LogId, Payload};

    fn id(index: u64) -> Id {
        Id { term: 3, leader: 1, index }
    }

    fn voted() -> StoredVote {
        (&crate::types::Vote { leader_id: LeaderId { term: 3, node_id: 2 }, committed: true })
            .into()
    }

    fn about() -> SnapshotHead {
        let SnapshotManifest { last, members_at, members, .. } = manifest();
        SnapshotHead {
            last,
            members_at,
            members,
            seq: 4,
            skipped: vec![3, 4],
            length: 9,
            digest: [5; 32],
        }
    }

    fn manifest() -> SnapshotManifest {
        let members = (&openraft::Membership::new_with_defaults(vec![[1u64].into()], [])).into();
        SnapshotManifest {
            last: Some(id(9)),
            members_at: None,
            members,
            saved: 300,
            length: 4,
            digest: [5; 32],
        }
    }

    fn samples() -> Vec<(Message, String)> {
        let request = |request| Message::Request(300, request);
        let response = |response| Message::Response(1, response);
        let (d32, e16) = ("05".repeat(32), "07".repeat(16));
        let hello = Hello { epoch: [7; 16], from: 2, to: 1, cluster: "cvlan".into(), level: 1 };
        vec![
            (Message::Hello(hello), format!("0100{e16}02010563766c616e01")),
            (Message::Refused(Refusal::Protocol { asked: 2, known: 1 }), "0101000201".into()),
            (Message::Refused(Refusal::Cluster), "010101".into()),
            (Message::Refused(Refusal::Epoch([7; 16])), format!("010102{e16}")),
            (Message::Refused(Refusal::To(1)), "01010301".into()),
            (Message::Refused(Refusal::From), "010104".into()),
            (
                request(Request::Append { vote: voted(), prev: Some(id(9)), commit: None }),
                "0102fb2c0100030201010301090 0".into(),
            ),
            (
                request(Request::Vote { pre: true, vote: voted(), last: None, transfer: false }),
                "0102fb2c010101030201 0000".into(),
            ),
            (
                request(Request::Transfer { from: voted(), to: 2, last: Some(id(4)) }),
                "0102fb2c01020302010201030104".into(),
            ),
            (
                request(Request::Snapshot(Box::new(manifest()))),
                format!("0102fb2c010301030109000101010101096c6f63616c686f7374fb2c0104{d32}"),
            ),
            (
                request(Request::Chunk { digest: [5; 32], offset: 300 }),
                format!("0102fb2c0104{d32}fb2c01"),
            ),
            (
                request(Request::Install { vote: voted(), digest: [5; 32] }),
                format!("0102fb2c0105030201{d32}"),
            ),
            (
                request(Request::Write { epoch: [7; 16], first: Some([7; 16]) }),
                format!("0102fb2c0106{e16}01{e16}"),
            ),
            (request(Request::ReadIndex), "0102fb2c0107".into()),
            (
                request(Request::Change(Change::Learner { id: 4, address: "a:1".into() })),
                "0102fb2c01080004 03613a31".into(),
            ),
            (request(Request::Change(Change::Promote { id: 4 })), "0102fb2c01080104".into()),
            (request(Request::Change(Change::Remove { id: 4 })), "0102fb2c01080204".into()),
            (request(Request::Change(Change::Transfer { to: None })), "0102fb2c01080300".into()),
            (request(Request::Change(Change::Promotable { id: 4 })), "0102fb2c01080404".into()),
            (request(Request::Ping { wall_ms: 300 }), "0102fb2c0109fb2c01".into()),
            (request(Request::Checkpoint), "0102fb2c010a".into()),
            (request(Request::Before { end: 9, bytes: 300 }), "0102fb2c010b09fb2c01".into()),
            (request(Request::Past { from: 4, end: 9 }), "0102fb2c010c0409".into()),
            (request(Request::Base { oldest: 4, end: 9 }), "0102fb2c010d0409".into()),
            (request(Request::State { seq: 4, offset: 300 }), "0102fb2c010e04fb2c01".into()),
            (request(Request::Part { of: 4, offset: 300 }), "0102fb2c010f04fb2c01".into()),
            (
                request(Request::AppendParts {
                    vote: voted(),
                    prev: Some(id(9)),
                    commit: None,
                    of: 4,
                    length: 300,
                }),
                "0102fb2c011003020101030109 00 04fb2c01".into(),
            ),
            (Message::Part(300), "0104fb2c01".into()),
            (response(Response::Appended), "01030100".into()),
            (response(Response::Conflict), "01030101".into()),
            (response(Response::HigherVote(voted())), "01030102030201".into()),
            (
                response(Response::Vote { vote: voted(), granted: true, last: None }),
                "010301030302010100".into(),
            ),
            (response(Response::Transfer { accepted: true }), "0103010401".into()),
            (response(Response::Have { offset: 300 }), "01030105fb2c01".into()),
            (response(Response::Installed { vote: voted() }), "01030106030201".into()),
            (
                response(Response::Written {
                    epoch: [7; 16],
                    first_seq: 5,
                    seq: 6,
                    repeated: true,
                }),
                format!("01030107{e16}050601"),
            ),
            (response(Response::Refused), "01030108".into()),
            (response(Response::NotLeader { leader: Some(2) }), "010301090102".into()),
            (response(Response::Read { index: 9 }), "0103010a09".into()),
            (response(Response::Changed { leader: 2 }), "0103010b02".into()),
            (
                response(Response::Failed(MemberError::Behind { id: 4, behind: 300 })),
                "0103010c0204fb2c01".into(),
            ),
            (
                response(Response::Pong { wall_ms: 300, known: true, leads: false, term: 3 }),
                "0103010dfb2c01010003".into(),
            ),
            (response(Response::Unable("x".into())), "0103010e0178".into()),
            (
                response(Response::Attested {
                    epoch: [7; 16],
                    seq: 9,
                    root: [5; 32],
                    digest: [5; 32],
                }),
                format!("0103010f{e16}09{d32}{d32}"),
            ),
            (
                response(Response::Before { from: 4, size: 8, roots: vec![[5; 32]] }),
                format!("01030110040801{d32}"),
            ),
            (response(Response::Nothing), "01030111".into()),
            (response(Response::Past), "01030112".into()),
            (
                response(Response::Base { about: Box::new(about()), packed: 300 }),
                format!("01030113 01030109000101010101096c6f63616c686f737404 020304 09{d32}fb2c01"),
            ),
            (response(Response::State), "01030114".into()),
        ]
    }

    #[test]
    fn golden_bytes_of_every_message() {
        for (message, golden) in samples() {
            let bytes = frame(&message, b"body");
            assert_eq!(
                hex::encode(&bytes),
                format!("{golden}626f6479").replace(' ', ""),
                "{message:?}"
            );
            assert_eq!(read(&bytes).unwrap(), (message, Bytes::from_static(b"body")));
        }
    }

    #[test]
    fn golden_bytes_of_bodies() {
        let log_id = LogId { leader_id: LeaderId { term: 3, node_id: 1 }, index: 9 };
        let entries = [
            Entry { log_id, payload: Payload::Blank },
            Entry {
                log_id,
                payload: Payload::Normal(crate::types::Frame(Bytes::from_static(b"frame"))),
            },
        ];
        let bytes = put_entries(&entries);
        assert_eq!(
            hex::encode(&bytes),
            "060000000100030109000b000000010003010901 6672616d65".replace(' ', "")
        );
        assert_eq!(get_entries(bytes.clone()).unwrap(), entries);
        for cut in 1..bytes.len() {
            // Truncation at a record boundary yields fewer records. The frame's own checksum is not
            // verified here.
            assert!(cut == 10 || get_entries(bytes.slice(..cut)).is_err(), "cut at {cut}");
        }
        let chunks = [&b"one"[..], b""];
        let body = put_chunks(chunks.into_iter());
        assert_eq!(hex::encode(&body), "030000006f6e6500000000");
        assert_eq!(super::chunks(body).unwrap(), chunks);
    }

    #[test]
    fn truncated_oversized_or_foreign_frames_are_errors() {
        for (message, _) in samples() {
            let bytes = frame(&message, &[]);
            for cut in 0..bytes.len() {
                assert!(
                    matches!(read(&bytes.slice(..cut)), Err(FrameError::Malformed(_))),
                    "{message:?} cut at {cut}"
                );
            }
        }
        assert_eq!(read(&Bytes::from_static(&[2, 0])), Err(FrameError::Protocol(2)));
        assert_eq!(read(&vec![1; FRAME_MAX + 1].into()), Err(FrameError::TooLong(FRAME_MAX + 1)));
        assert!(matches!(get::<u64>(&[1, 2]), Err(FrameError::Malformed(_))), "trailing bytes");
    }
}
