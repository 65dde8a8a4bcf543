//! The client for `cvlan-voter/1`, over which members without the cluster's keys ask a voter. Each
//! connection carries one request and one response.
//!
//! ```text
//!  request that takes keys ─┐
//!  token never seen here ───┼─► the leader, else the next voter ─► answer        none: 503 voter_unreachable
//!  certificate of one's own ┘     connected, then lost: asked again elsewhere only where that does no harm
//! ```
//! In the other direction, a voter hands the keys to a member that is about to be promoted
//! ([`keys_hand_over`]).

use crate::Log;
use crate::base::problem::Problem;
use crate::cluster::join::{message_read, message_write};
use crate::cluster::transport::TlsTransport;
use crate::security::cluster_keys::Secrets;
use cvlan_core::id::MemberId;
use cvlan_core::log::note::Note;
use cvlan_core::seal::ClusterKey;
use cvlan_proto::v1::voter_question::Kind;
use cvlan_proto::v1::{ClusterKeys, TreeHeadRequest, VoterAnswer, VoterQuestion};
use cvlan_raft::MemberError;
use futures_util::future::join_all;
use http::StatusCode;
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};

/// Maximum response size.
pub const ANSWER_MAX: usize = 16 << 20;
/// Response timeout. It allows for a write, a leader election, and queueing for a password hash.
pub const ANSWER_TIME: Duration = Duration::from_secs(20);
/// Maximum numbers of concurrent forwarded requests, and of token validations. The limits are
/// separate because any client can send an unknown token, which must not starve other requests.
const ASKING: usize = 256;
const VOUCHING: usize = 32;
/// Maximum number of concurrent requests to single members. After a failover every agent causes
/// one.
const PROBING: usize = 32;
/// A voter that cannot be connected to within this time counts as unreachable.
const CONNECT_TIME: Duration = Duration::from_secs(2);
/// Timeout per voter for a request that is sent to all.
const EACH_TIME: Duration = Duration::from_secs(5);
/// Total timeout across all voters.
const ASK_TIME: Duration = Duration::from_secs(30);

/// A client for the cluster's voters.
pub struct Voters {
    log: Log,
    transport: TlsTransport,
    turns: Semaphore,
    vouching: Semaphore,
    probing: Semaphore,
}

enum Failed {
    /// The request was not delivered.
    NotThere(String),
    /// The request may have been executed.
    Unknown(String),
}

fn unreachable(why: &str) -> Problem {
    let detail = format!("this request needs a voter, but none is reachable: {why}; try again");
    Problem::later(StatusCode::SERVICE_UNAVAILABLE, "voter_unreachable", detail, 2)
}

impl Voters {
    pub fn new(log: Log, transport: TlsTransport) -> Self {
        Self {
            log,
            transport,
            turns: Semaphore::new(ASKING),
            vouching: Semaphore::new(VOUCHING),
            probing: Semaphore::new(PROBING),
        }
    }

    /// Returns the other voters with their addresses, the leader first.
    fn all(&self) -> Vec<(u64, String)> {
        let (status, head) = (self.log.status(), self.log.head());
        let voters: BTreeSet<u64> = head.members.voters.iter().flatten().copied().collect();
        let others = voters.into_iter().filter(|id| *id != status.member);
        let mut all: Vec<(u64, String)> =
            others.filter_map(|id| Some((id, head.members.addresses.get(&id)?.clone()))).collect();
        all.sort_by_key(|(id, _)| status.leader != Some(*id));
        all
    }

    /// Returns each other voter's signed tree head.
    pub async fn tree_heads(&self, asked: TreeHeadRequest) -> Vec<(u64, Result<Note, String>)> {
        let signed =
            |answer: VoterAnswer| Note::parse(answer.note.as_bytes()).map_err(|e| e.to_string());
        let answers = self.each(Kind::TreeHead(asked)).await.into_iter();
        answers.map(|(id, answer)| (id, answer.and_then(signed))).collect()
    }

    /// Sends a new cluster key to all other voters. On failure, returns the first voter that did
    /// not receive it, and why.
    pub async fn next_key(&self, next: &ClusterKey) -> Result<(), (u64, String)> {
        let given =
            ClusterKeys { id: next.id.clone(), key: next.key.to_vec(), ca_key: String::new() };
        let mut answers = self.each(Kind::NextKey(given)).await.into_iter();
        answers.try_for_each(|(id, answer)| answer.map(drop).map_err(|why| (id, why)))
    }

    /// Returns the responses of the other voters, skipping those that fail.
    pub async fn ask_each(&self, kind: Kind) -> Vec<VoterAnswer> {
        let Ok(_turn) = self.turns.try_acquire() else { return Vec::new() };
        self.each(kind).await.into_iter().filter_map(|(_, answer)| answer.ok()).collect()
    }

    /// Sends a request to all other voters concurrently.
    async fn each(&self, kind: Kind) -> Vec<(u64, Result<VoterAnswer, String>)> {
        let question = VoterQuestion { kind: Some(kind) };
        let each = self.all().into_iter().map(|(id, address)| {
            let question = &question;
            async move {
                let asking = ask_one(&self.log, &self.transport, id, &address, question);
                let answer = match timeout(EACH_TIME, asking).await {
                    Ok(Ok(answer)) if answer.refused.is_empty() => Ok(answer),
                    Ok(Ok(VoterAnswer { refused, detail, .. })) => {
                        Err(format!("{detail} ({refused})"))
                    }
                    Ok(Err(Failed::NotThere(why) | Failed::Unknown(why))) => Err(why),
                    Err(_) => Err("the request timed out".to_owned()),
                };
                (id, answer)
            }
        });
        join_all(each).await
    }

    /// Tries the voters in turn. `idempotent` means that it is harmless if two of them execute the
    /// request.
    pub async fn ask(&self, kind: Kind, again: bool) -> Result<VoterAnswer, Problem> {
        self.asked(&self.turns, kind, again).await
    }

    /// Sends the request only to the leader.
    pub async fn ask_leader(&self, kind: Kind) -> Result<VoterAnswer, Problem> {
        let leader = self.log.status().leader;
        let found = self.all().into_iter().find(|(id, _)| leader == Some(*id));
        let (id, address) = found.ok_or_else(|| unreachable("no other member is the leader at the moment"))?;
        let Ok(_turn) = self.turns.try_acquire() else {
            return Err(unreachable("too many requests are waiting for the leader"));
        };
        let question = VoterQuestion { kind: Some(kind) };
        match ask_one(&self.log, &self.transport, id, &address, &question).await {
            Ok(answer) if answer.refused.is_empty() => Ok(answer),
            Ok(VoterAnswer { detail, .. }) => Err(unreachable(&detail)),
            Err(Failed::NotThere(why) | Failed::Unknown(why)) => Err(unreachable(&why)),
        }
    }

    /// Sends the request to one member, which may be a learner. Returns `None` if it does not
    /// respond, or too many requests are pending.
    pub async fn ask_member(&self, member: MemberId, kind: Kind) -> Option<VoterAnswer> {
        let _turn = self.probing.try_acquire().ok()?;
        let address = self.log.head().members.addresses.get(&member.0)?.clone();
        let question = VoterQuestion { kind: Some(kind) };
        let reply =
            ask_one(&self.log, &self.transport, member.0, &address, &question).await.ok()?;
        reply.refused.is_empty().then_some(reply)
    }

    /// Like [`Voters::ask`], for validating a token that has not been seen before.
    pub async fn vouch(&self, kind: Kind) -> Result<VoterAnswer, Problem> {
        self.asked(&self.vouching, kind, true).await
    }

    async fn asked(
        &self,
        turns: &Semaphore,
        kind: Kind,
        again: bool,
    ) -> Result<VoterAnswer, Problem> {
        let busy = || {
            let detail = "too many requests are waiting for voters; try again";
            Problem::later(StatusCode::SERVICE_UNAVAILABLE, "busy", detail, 1)
        };
        let _turn = turns.try_acquire().map_err(|_| busy())?;
        let (end, question) = (Instant::now() + ASK_TIME, VoterQuestion { kind: Some(kind) });
        let mut why = "no other voter is known".to_owned();
        for (id, address) in self.all() {
            let asked =
                timeout_at(end, ask_one(&self.log, &self.transport, id, &address, &question)).await;
            let failed =
                asked.unwrap_or_else(|_| Err(Failed::Unknown("the request timed out".to_owned())));
            why = match failed {
                Ok(answer) if answer.refused.is_empty() => return Ok(answer),
                Ok(VoterAnswer { refused, detail, .. }) => format!("{detail} ({refused})"),
                Err(Failed::NotThere(why)) => why,
                Err(Failed::Unknown(why)) if again => why,
                Err(Failed::Unknown(why)) => {
                    let detail = format!(
                        "member {id} received the request but did not respond ({why}); check \
                         whether it took effect before you retry"
                    );
                    return Err(Problem::later(
                        StatusCode::SERVICE_UNAVAILABLE,
                        "outcome_unknown",
                        detail,
                        1,
                    ));
                }
            };
            tracing::warn!(member = id, why, "request to a voter failed");
        }
        Err(unreachable(&why))
    }
}

/// Opens a TLS connection for each request. Pool the connections if many machines enrol through
/// learners.
async fn ask_one(
    log: &Log,
    transport: &TlsTransport,
    id: u64,
    address: &str,
    question: &VoterQuestion,
) -> Result<VoterAnswer, Failed> {
    let not_there = |e: io::Error| Failed::NotThere(format!("member {id} at {address}: {e}"));
    let connected = timeout(CONNECT_TIME, transport.ask(id, address)).await;
    let (peer, mut stream) = connected.unwrap_or_else(|e| Err(e.into())).map_err(not_there)?;
    let head = log.head();
    let known = head.machine.members.get(&MemberId(id)).and_then(|m| m.joined.as_ref());
    if known.is_some_and(|joined| joined.key_sha256 != peer.key_sha256) {
        return Err(not_there(io::Error::other("its key differs from the one in the log")));
    }
    let exchange = async {
        message_write(&mut stream, question).await?;
        message_read(&mut stream, ANSWER_MAX).await
    };
    let answered = timeout(ANSWER_TIME, exchange).await.unwrap_or_else(|e| Err(e.into()));
    answered.map_err(|e| Failed::Unknown(format!("member {id} at {address}: {e}")))
}

/// Sends the cluster's keys to a member that is about to become a voter. On success it has stored
/// them durably.
pub async fn keys_hand_over(
    log: &Log,
    transport: &TlsTransport,
    secrets: &Secrets,
    to: u64,
) -> Result<(), Problem> {
    let head = log.head();
    // Raft may still have a member that the log has removed.
    if head.machine.members.get(&MemberId(to)).is_none_or(|m| m.joined.is_none()) {
        return Err(MemberError::Unknown(to).into());
    }
    let address = head.members.addresses.get(&to).cloned().unwrap_or_default();
    let question = VoterQuestion { kind: Some(Kind::Keys(secrets.to_proto())) };
    let why = match ask_one(log, transport, to, &address, &question).await {
        Ok(answer) if answer.refused.is_empty() => return Ok(()),
        Ok(VoterAnswer { refused, detail, .. }) => format!("{detail} ({refused})"),
        Err(Failed::NotThere(why) | Failed::Unknown(why)) => why,
    };
    let detail =
        format!("member {to} does not have the cluster's keys yet, and cannot vote without them: {why}");
    Err(Problem::later(StatusCode::SERVICE_UNAVAILABLE, "keys_not_handed_over", detail, 2))
}
