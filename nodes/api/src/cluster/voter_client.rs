//! Who has no keys asks who has: `cvlan-voter/1`, one connection, one question, one answer.
//!
//! ```text
//!  request that takes keys ─┐
//!  token never seen here ───┼─► the leader, else the next voter ─► answer        none: 503 voter_unreachable
//!  certificate of one's own ┘     connected, then lost: asked again elsewhere only where that does no harm
//! ```
//! And the other way round: a voter hands the keys to one that is about to vote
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

/// The longest answer.
pub const ANSWER_MAX: usize = 16 << 20;
/// An answer may take a write, a wait for a leader, and a turn for a password.
pub const ANSWER_TIME: Duration = Duration::from_secs(20);
/// Questions on their way at once: what is to be carried out, and whether tokens are good. Anybody
/// can ask with a token that nobody knows, and is not to take the others' turns.
const ASKING: usize = 256;
const VOUCHING: usize = 32;
/// Maximum number of concurrent questions to single members. After a failover every agent causes one.
const PROBING: usize = 32;
/// A voter that cannot be connected to within this is not there.
const CONNECT_TIME: Duration = Duration::from_secs(2);
/// Where all are asked, one that has not answered within this is not waited for.
const EACH_TIME: Duration = Duration::from_secs(5);
/// All voters together.
const ASK_TIME: Duration = Duration::from_secs(30);

/// The way to the voters.
pub struct Voters {
    log: Log,
    transport: TlsTransport,
    turns: Semaphore,
    vouching: Semaphore,
    probing: Semaphore,
}

enum Failed {
    /// Nothing was done there.
    NotThere(String),
    /// It may have been done.
    Unknown(String),
}

fn unreachable(why: &str) -> Problem {
    let detail = format!("this needs a member that votes, and none can be asked: {why}; try again");
    Problem::later(StatusCode::SERVICE_UNAVAILABLE, "voter_unreachable", detail, 2)
}

impl Voters {
    /// Of this log, over this transport.
    pub fn new(log: Log, transport: TlsTransport) -> Self {
        Self {
            log,
            transport,
            turns: Semaphore::new(ASKING),
            vouching: Semaphore::new(VOUCHING),
            probing: Semaphore::new(PROBING),
        }
    }

    /// Who votes, with addresses; who leads comes first.
    fn all(&self) -> Vec<(u64, String)> {
        let (status, head) = (self.log.status(), self.log.head());
        let voters: BTreeSet<u64> = head.members.voters.iter().flatten().copied().collect();
        let others = voters.into_iter().filter(|id| *id != status.member);
        let mut all: Vec<(u64, String)> =
            others.filter_map(|id| Some((id, head.members.addresses.get(&id)?.clone()))).collect();
        all.sort_by_key(|(id, _)| status.leader != Some(*id));
        all
    }

    /// What the other voters sign of the log, each by itself.
    pub async fn tree_heads(&self, asked: TreeHeadRequest) -> Vec<(u64, Result<Note, String>)> {
        let signed =
            |answer: VoterAnswer| Note::parse(answer.note.as_bytes()).map_err(|e| e.to_string());
        let answers = self.each(Kind::TreeHead(asked)).await.into_iter();
        answers.map(|(id, answer)| (id, answer.and_then(signed))).collect()
    }

    /// Gives another cluster key to all other voters. Returns the first voter that does not have it, and why.
    pub async fn next_key(&self, next: &ClusterKey) -> Result<(), (u64, String)> {
        let given =
            ClusterKeys { id: next.id.clone(), key: next.key.to_vec(), ca_key: String::new() };
        let mut answers = self.each(Kind::NextKey(given)).await.into_iter();
        answers.try_for_each(|(id, answer)| answer.map(drop).map_err(|why| (id, why)))
    }

    /// What the other voters answer, without those that do not.
    pub async fn ask_each(&self, kind: Kind) -> Vec<VoterAnswer> {
        let Ok(_turn) = self.turns.try_acquire() else { return Vec::new() };
        self.each(kind).await.into_iter().filter_map(|(_, answer)| answer.ok()).collect()
    }

    /// Asks all other voters at the same time.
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
                    Err(_) => Err("no answer in time".to_owned()),
                };
                (id, answer)
            }
        });
        join_all(each).await
    }

    /// Asks one voter after the other. `again`: it does no harm if two of them do it.
    pub async fn ask(&self, kind: Kind, again: bool) -> Result<VoterAnswer, Problem> {
        self.asked(&self.turns, kind, again).await
    }

    /// Asks the member that leads, and no other one.
    pub async fn ask_leader(&self, kind: Kind) -> Result<VoterAnswer, Problem> {
        let leader = self.log.status().leader;
        let found = self.all().into_iter().find(|(id, _)| leader == Some(*id));
        let (id, address) = found.ok_or_else(|| unreachable("no other member leads now"))?;
        let Ok(_turn) = self.turns.try_acquire() else {
            return Err(unreachable("too many requests wait for it"));
        };
        let question = VoterQuestion { kind: Some(kind) };
        match ask_one(&self.log, &self.transport, id, &address, &question).await {
            Ok(answer) if answer.refused.is_empty() => Ok(answer),
            Ok(VoterAnswer { detail, .. }) => Err(unreachable(&detail)),
            Err(Failed::NotThere(why) | Failed::Unknown(why)) => Err(unreachable(&why)),
        }
    }

    /// Asks one member, which may be a learner. Returns `None` if it gives no reply, or too many questions are open.
    pub async fn ask_member(&self, member: MemberId, kind: Kind) -> Option<VoterAnswer> {
        let _turn = self.probing.try_acquire().ok()?;
        let address = self.log.head().members.addresses.get(&member.0)?.clone();
        let question = VoterQuestion { kind: Some(kind) };
        let reply =
            ask_one(&self.log, &self.transport, member.0, &address, &question).await.ok()?;
        reply.refused.is_empty().then_some(reply)
    }

    /// Like [`Voters::ask`], about a token that was not seen before.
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
            let detail = "too many requests wait for members that vote; try again";
            Problem::later(StatusCode::SERVICE_UNAVAILABLE, "busy", detail, 1)
        };
        let _turn = turns.try_acquire().map_err(|_| busy())?;
        let (end, question) = (Instant::now() + ASK_TIME, VoterQuestion { kind: Some(kind) });
        let mut why = "none is known here".to_owned();
        for (id, address) in self.all() {
            let asked =
                timeout_at(end, ask_one(&self.log, &self.transport, id, &address, &question)).await;
            let failed =
                asked.unwrap_or_else(|_| Err(Failed::Unknown("no answer in time".to_owned())));
            why = match failed {
                Ok(answer) if answer.refused.is_empty() => return Ok(answer),
                Ok(VoterAnswer { refused, detail, .. }) => format!("{detail} ({refused})"),
                Err(Failed::NotThere(why)) => why,
                Err(Failed::Unknown(why)) if again => why,
                Err(Failed::Unknown(why)) => {
                    let detail = format!(
                        "member {id} was asked and did not answer ({why}); look before you repeat it"
                    );
                    return Err(Problem::later(
                        StatusCode::SERVICE_UNAVAILABLE,
                        "outcome_unknown",
                        detail,
                        1,
                    ));
                }
            };
            tracing::warn!(member = id, why, "it could not be asked");
        }
        Err(unreachable(&why))
    }
}

/// Opens a TLS connection for each question. Keep connections if many machines register through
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
        return Err(not_there(io::Error::other("the log knows another key of it")));
    }
    let exchange = async {
        message_write(&mut stream, question).await?;
        message_read(&mut stream, ANSWER_MAX).await
    };
    let answered = timeout(ANSWER_TIME, exchange).await.unwrap_or_else(|e| Err(e.into()));
    answered.map_err(|e| Failed::Unknown(format!("member {id} at {address}: {e}")))
}

/// Gives the cluster's keys to a member that is about to vote; afterwards it has them, durably.
pub async fn keys_hand_over(
    log: &Log,
    transport: &TlsTransport,
    secrets: &Secrets,
    to: u64,
) -> Result<(), Problem> {
    let head = log.head();
    // Raft may have one still that the log has removed.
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
        format!("member {to} does not have the cluster's keys yet, and cannot vote without: {why}");
    Err(Problem::later(StatusCode::SERVICE_UNAVAILABLE, "keys_not_handed_over", detail, 2))
}
