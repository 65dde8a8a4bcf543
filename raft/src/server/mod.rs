//! Serves another cluster member's requests on one connection, until the connection is lost or
//! times out, or this member stops.
//!
//! ```text
//! hello ─► frames in order ─► read ─► started in that order, many at once ─► responses, each with its request's id
//!                               └─ unexpected frame: the connection is closed
//! ```
//! The certificate identifies the requesting member and determines what it may request. Entries,
//! votes and snapshots must come from the leader or a candidate, over a connection authenticated as
//! a voter. Membership changes and checkpoints must come from a voter. The state machine authorizes
//! commands ([`StateMachine::check_forwarded`]).

mod append_chunks;
mod append_queue;

use crate::attest::Attested;
use crate::disk::{Lane, on_disk};
use crate::error::WriteError;
use crate::fault_injection::is_injected;
use crate::forward::{encode_response, owns};
use crate::membership::{self, not_allowed};
use crate::peer::codec::{
    self, Change, FrameError, Hello, Message, PROTOCOL, Refusal, Request, Response,
};
use crate::peer::limits::{
    CLUSTER, Capabilities, DIAL_TIMEOUT, IDLE_TIMEOUT, OPEN_BYTES, OPEN_REQUESTS,
};
use crate::peer::link::check;
use crate::peer::snapshot_transfer;
use crate::running_member::{RunningMember, TaskContext};
use crate::server::append_chunks::Parts;
use crate::server::append_queue::{Appends, append_response};
use crate::store::codec::{Id, StoredVote};
use crate::sync::lock;
use crate::transport::Pipe;
use crate::types::{Cfg, Entry, LogId, Tx, Vote};
use crate::{attest, backfill, base_snapshot, fork};
use bytes::Bytes;
use cvlan_base::id::{Checkpoint, Epoch};
use cvlan_base::machine::StateMachine;
use futures_util::StreamExt;
use futures_util::future::{Either, pending};
use futures_util::stream::FuturesUnordered;
use openraft::AsyncRuntime;
use openraft::async_runtime::{MpscReceiver, MpscSender, Mutex, Select4, WatchReceiver};
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::MutexOf;
use std::pin::Pin;
use std::time::Duration;

type ResponseWithBody = (Response, Bytes);
type ResponseFuture<'m> = Pin<Box<dyn Future<Output = ResponseWithBody> + Send + 'm>>;

/// Delay before entries are rejected. It is shorter than the leader's timeout.
const REJECT_DELAY: Duration = Duration::from_millis(500);

/// Why a member neither votes nor accepts entries.
const REGRESSED: &str = "this member lost entries that it had acknowledged";

/// Why a member rejects all Raft requests.
const FORKED: &str = "the leader lacks entries that this member has committed";

/// Serves one connection. `from` is the member named in the peer's certificate, if any. `votes` is
/// true if the certificate allows it to vote.
pub(crate) async fn serve<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    from: Option<u64>,
    votes: bool,
    mut pipe: Pipe<RT>,
) {
    let handshake =
        Cfg::<RT>::timeout(DIAL_TIMEOUT, exchange_hellos(member, from, &mut pipe)).await;
    let (peer, parts) = match handshake {
        Ok(Ok(handshake)) => handshake,
        Ok(Err(why)) => {
            tracing::warn!(
                member = from,
                why,
                "rejected a connection from another controller during the Raft handshake; if this \
                 repeats, check `cvlanctl cluster status`"
            );
            return;
        }
        Err(_) => {
            tracing::warn!(
                member = from,
                "closing a connection from another controller, because the Raft handshake timed \
                 out; if this repeats, check the network between them"
            );
            return;
        }
    };
    if let Err(error) = respond(member, (peer, votes, parts), pipe).await {
        tracing::warn!(
            member = peer,
            %error,
            code = error.code(),
            "closing the connection from a cluster member after a protocol error; if this \
             repeats, compare the controllers' versions"
        );
    }
}

/// Exchanges hellos. Returns the other member's id, and whether both sides support multipart
/// messages.
async fn exchange_hellos<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    from: Option<u64>,
    pipe: &mut Pipe<RT>,
) -> Result<(u64, bool), String> {
    let me = member.shared.member;
    let first = pipe.rx.recv().await.ok_or("the connection was lost before the hello")?;
    let epoch = member.shared.head().epoch;
    let Capabilities { level, extensions: added } = Capabilities::of::<M>(&member.shared.limits);
    let welcome = match codec::read(&first) {
        Ok((Message::Hello(hello), body)) => {
            let theirs = body.first().copied().unwrap_or_default();
            check(&hello, me, from, epoch).map(|()| (hello, theirs))
        }
        Ok(_) => return Err("the first message is not a hello".into()),
        Err(FrameError::Protocol(asked)) => Err(Refusal::Protocol { asked, known: PROTOCOL }),
        Err(error) => return Err(error.to_string()),
    };
    let message = match &welcome {
        Ok((theirs, _)) => Message::Hello(Hello {
            epoch: epoch.0,
            from: me,
            to: theirs.from,
            cluster: CLUSTER.into(),
            level,
        }),
        Err(refusal) => Message::Refused(refusal.clone()),
    };
    let body: &[u8] = if welcome.is_ok() { &[added] } else { &[] };
    let sent = pipe.tx.send(codec::frame(&message, body)).await;
    let (hello, theirs) = welcome.map_err(|refusal| refusal.to_string())?;
    if let Some(link) = member.peers.existing_link(hello.from) {
        link.activity.set_level(hello.level);
    }
    sent.map_err(|_| "the connection was lost after the hello")?;
    Ok((hello.from, added.min(theirs) > 0))
}

async fn respond<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    (peer, votes, in_parts): (u64, bool, bool),
    Pipe { tx, mut rx }: Pipe<RT>,
) -> Result<(), FrameError> {
    let mut halt = member.shared.halt();
    let turn = MutexOf::<Cfg<RT>, ()>::new(());
    let (mut open, mut appends) = (FuturesUnordered::new(), Appends::new(&member.raft));
    let (mut bytes, mut parts) = (0, Parts::default());
    let part_bytes = if in_parts { member.shared.limits.part_bytes } else { usize::MAX };
    loop {
        if *halt.borrow_watched() {
            return Ok(());
        }
        let frame =
            if open.len() + appends.len() < OPEN_REQUESTS && bytes + parts.len() < OPEN_BYTES {
                Either::Left(rx.recv())
            } else {
                Either::Right(pending())
            };
        let done =
            if open.is_empty() { Either::Left(pending()) } else { Either::Right(open.next()) };
        let next = Cfg::<RT>::select4(halt.changed(), done, frame, appends.next());
        let frame = match Cfg::<RT>::timeout(IDLE_TIMEOUT, next).await {
            Err(_) => return Err(FrameError::Unexpected("idle timeout")),
            Ok(Select4::First(_) | Select4::Third(None) | Select4::Second(Some((_, false)))) => {
                return Ok(());
            }
            Ok(Select4::Second(None)) => continue,
            Ok(Select4::Second(Some((length, true)))) => {
                bytes -= length;
                continue;
            }
            Ok(Select4::Fourth((due, response))) => {
                let request_info = (due.id, due.length, part_bytes);
                open.push(send_response::<RT>(
                    tx.clone(),
                    &turn,
                    request_info,
                    ready_response(response),
                ));
                continue;
            }
            Ok(Select4::Third(Some(frame))) => frame,
        };
        let length = frame.len();
        let (id, request, body) = decode_request(&frame)?;
        drop(frame);
        check_allowed(&request, votes, in_parts)?;
        record_contact(member, peer, &request);
        let length = length + request.response_bytes_max();
        let (request, body, joined) = reassemble(&mut parts, request, body);
        let length = length + joined;
        bytes += length;
        let response_future = match request {
            Request::Append { vote, prev, commit } => {
                check_own_vote(peer, &vote)?;
                let request = decode_append(member, (vote, prev, commit), body)?;
                match try_append_immediately(member, &appends, request) {
                    Ok(response_future) => response_future,
                    Err(request) => {
                        appends.push(&member.raft, (id, length), request).await;
                        continue;
                    }
                }
            }
            Request::AppendParts { .. } if body.is_empty() => {
                ready_response(Response::Unable("some parts of the request are missing".into()))
            }
            Request::Part { of, offset } => ready_response(parts.push(of, offset, &body)?),
            request => start_request(member, peer, request, body)?,
        };
        open.push(send_response::<RT>(
            tx.clone(),
            &turn,
            (id, length, part_bytes),
            response_future,
        ));
    }
}

fn decode_request(frame: &Bytes) -> Result<(u64, Request, Bytes), FrameError> {
    match codec::read(frame)? {
        (Message::Request(id, request), body) => Ok((id, request, body)),
        _ => Err(FrameError::Unexpected("a message that is not a request")),
    }
}

/// Marks the member as seen, and as the leader if it sent entries, a heartbeat or a snapshot.
fn record_contact<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    peer: u64,
    request: &Request,
) {
    if let Some(link) = member.peers.existing_link(peer) {
        link.activity.record_message(&*member.shared.clock);
    }
    if is_raft_request(request)
        && !matches!(request, Request::Vote { .. } | Request::Transfer { .. })
    {
        member.shared.record_leader_contact();
    }
}

/// Checks that the request is allowed on this connection.
fn check_allowed(request: &Request, votes: bool, in_parts: bool) -> Result<(), FrameError> {
    if !votes && is_raft_request(request) {
        return Err(FrameError::Unexpected(
            "a Raft request on a connection that is not authenticated as a voter",
        ));
    }
    if !in_parts && is_added(request) {
        return Err(FrameError::Unexpected("a request type that was not negotiated"));
    }
    Ok(())
}

/// Reassembles a multipart append into one request, and returns it with the number of reassembled
/// bytes. A request with missing parts is returned unchanged.
fn reassemble(parts: &mut Parts, request: Request, body: Bytes) -> (Request, Bytes, usize) {
    if let Request::AppendParts { vote, prev, commit, of, length } = request
        && body.is_empty()
        && let Some(body) = parts.take_complete(of, length)
    {
        let joined = body.len();
        return (Request::Append { vote, prev, commit }, body, joined);
    }
    (request, body, 0)
}

/// Handles append requests that need not wait for earlier ones: rejected entries and heartbeats.
/// Any other request is returned as the error.
fn try_append_immediately<'m, M: StateMachine, RT: AsyncRuntime>(
    member: &'m RunningMember<M, RT>,
    appends: &Appends<RT>,
    request: AppendEntriesRequest<Cfg<RT>>,
) -> Result<ResponseFuture<'m>, AppendEntriesRequest<Cfg<RT>>> {
    let leader = request.vote.leader_id;
    let ids = request.prev_log_id.into_iter().chain(request.entries.iter().map(|e| e.log_id));
    if fork::contradicts(&member.shared, leader, ids) {
        fork::stop_replication(&member.into(), leader.node_id);
    }
    // This includes heartbeats, for which Raft would truncate the log.
    if member.shared.forked() {
        return Ok(reject_delayed::<RT>(FORKED));
    }
    let refusal = refusal(member).filter(|_| !request.entries.is_empty());
    match refusal {
        Some(why) => Ok(reject_delayed::<RT>(why)),
        None if is_injected(member.shared.faults.wrong_quorum)
            || appends.is_heartbeat(&request) =>
        {
            Ok(append_now(member, request))
        }
        None => Err(request),
    }
}

/// Returns why this member currently rejects entries.
fn refusal<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
) -> Option<&'static str> {
    // While Raft waits for the disk, it would buffer all incoming entries in memory.
    match member.shared.wal.is_blocked() {
        true => Some("the disk is not accepting writes"),
        false => member.shared.regressed().then_some(REGRESSED),
    }
}

/// Sends a response. Large responses are sent in parts, one response at a time, because the
/// receiver reassembles only one. Returns the request's length, and whether the connection is still
/// open.
async fn send_response<RT: AsyncRuntime>(
    tx: Tx<RT, Bytes>,
    turn: &MutexOf<Cfg<RT>, ()>,
    (id, length, part_bytes): (u64, usize, usize),
    response_future: ResponseFuture<'_>,
) -> (usize, bool) {
    let (response, mut body) = response_future.await;
    let _turn = if body.len() > part_bytes { Some(turn.lock().await) } else { None };
    while body.len() > part_bytes {
        let part = body.split_to(part_bytes);
        if tx.send(codec::frame(&Message::Part(id), &part)).await.is_err() {
            return (length, false);
        }
    }
    (length, tx.send(codec::frame(&Message::Response(id, response), &body)).await.is_ok())
}

fn ready_response<'m>(response: Response) -> ResponseFuture<'m> {
    Box::pin(std::future::ready((response, Bytes::new())))
}

fn later<'m>(response: impl Future<Output = Response> + Send + 'm) -> ResponseFuture<'m> {
    Box::pin(async move { (response.await, Bytes::new()) })
}

/// Rejects after a delay, because the leader would retry an immediate rejection immediately.
fn reject_delayed<'m, RT: AsyncRuntime>(why: &'static str) -> ResponseFuture<'m> {
    later(async move {
        Cfg::<RT>::sleep(REJECT_DELAY).await;
        Response::Unable(why.into())
    })
}

/// Starts handling a request. Everything that depends on frame order happens here.
fn start_request<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    peer: u64,
    request: Request,
    body: Bytes,
) -> Result<ResponseFuture<'_>, FrameError> {
    if !body.is_empty()
        && !matches!(
            request,
            Request::Append { .. } | Request::Chunk { .. } | Request::Write { .. }
        )
    {
        return Err(FrameError::Unexpected("a body on a request that has none"));
    }
    if member.shared.forked() && is_raft_request(&request) {
        return Ok(reject_delayed::<RT>(FORKED));
    }
    // Heartbeats are still answered, because they show the leader which entries are missing.
    if member.shared.regressed() && is_raft_request(&request) {
        return Ok(reject_delayed::<RT>(REGRESSED));
    }
    Ok(match request {
        Request::Append { .. } | Request::AppendParts { .. } | Request::Part { .. } => {
            return Err(FrameError::Unexpected("entries outside the append path"));
        }
        Request::Vote { pre, vote, last, transfer } => {
            check_own_vote(peer, &vote)?;
            let vote = Vote::from(vote);
            let mut request = VoteRequest::new(vote, last.map(Into::into));
            request.leadership_transfer_from = transfer.then(|| transferring_vote(member, vote));
            later(handle_vote(member, pre, request))
        }
        Request::Transfer { from, to, last } => {
            check_own_vote(peer, &from)?;
            let request = TransferLeaderRequest::new(from.into(), to, last.map(Into::into));
            later(async move {
                let accepted =
                    matches!(member.raft.handle_transfer_leader(request).await, Ok(Ok(())));
                Response::Transfer { accepted }
            })
        }
        Request::Snapshot(parcel) => ready_response(member.incoming.begin(*parcel)),
        Request::Chunk { digest, offset } => {
            ready_response(member.incoming.chunk(&digest, offset, &body)?)
        }
        Request::Install { vote, digest } => {
            check_own_vote(peer, &vote)?;
            later(install(member, vote.into(), digest))
        }
        Request::Write { epoch, first } => {
            let command = codec::get::<M::Command>(&body)?;
            Box::pin(write(member, peer, (Epoch(epoch), first.map(Epoch)), command))
        }
        Request::Checkpoint => Box::pin(checkpoint(member, peer)),
        Request::ReadIndex => later(async move {
            match member.leader() {
                leader if leader != Some(member.shared.member) => Response::NotLeader { leader },
                leader => match member.shared.confirm.read().await {
                    Ok(index) => Response::Read { index },
                    Err(_) => Response::NotLeader { leader },
                },
            }
        }),
        Request::Change(change) => later(membership::handle_change(member, peer, change)),
        Request::Ping { .. } => Box::pin(std::future::ready(pong(member, peer))),
        Request::Before { end, bytes } => {
            later(backfill::handle_before(&member.shared, end, bytes))
        }
        Request::Past { from, end } => Box::pin(backfill::handle_past(&member.shared, from, end)),
        Request::Base { oldest, end } => {
            later(base_snapshot::handle_base(&member.shared, oldest, end))
        }
        Request::State { seq, offset } => {
            Box::pin(base_snapshot::chunk(&member.shared, seq, offset))
        }
    })
}

/// Returns true for Raft's own messages, which only voters send. The sender is not checked against
/// the membership: a lagging member does not know the newest voters but must still follow them.
fn is_raft_request(request: &Request) -> bool {
    match request {
        Request::Append { .. }
        | Request::AppendParts { .. }
        | Request::Part { .. }
        | Request::Vote { .. }
        | Request::Transfer { .. }
        | Request::Snapshot(_)
        | Request::Chunk { .. }
        | Request::Install { .. } => true,
        Request::Write { .. }
        | Request::ReadIndex
        | Request::Change(_)
        | Request::Ping { .. }
        | Request::Checkpoint
        | Request::Before { .. }
        | Request::Past { .. }
        | Request::Base { .. }
        | Request::State { .. } => false,
    }
}

/// Returns true for requests that were introduced with [`codec::EXTENSION_LEVEL`].
fn is_added(request: &Request) -> bool {
    matches!(
        request,
        Request::Part { .. }
            | Request::AppendParts { .. }
            | Request::Change(Change::Promotable { .. })
    )
}

/// Checks that the vote is the sender's own. A member cannot lead or request votes on behalf of
/// another.
fn check_own_vote(peer: u64, vote: &StoredVote) -> Result<(), FrameError> {
    match Vote::from(*vote).leader_id.node_id == peer {
        true => Ok(()),
        false => {
            Err(FrameError::Unexpected("a vote that belongs to a member other than the sender"))
        }
    }
}

/// Checks that the entries are contiguous with each other and with `prev`, and that none is from a
/// later leader than the sender. openraft assumes this.
fn check_contiguous(vote: &Vote, prev: Option<LogId>, entries: &[Entry]) -> Result<(), FrameError> {
    let mut before = prev;
    for entry in entries {
        let due = before.map_or(0, |id| id.index + 1);
        if entry.log_id.index != due
            || before.is_some_and(|id| id.leader_id > entry.log_id.leader_id)
        {
            return Err(FrameError::Unexpected("entries that are not contiguous"));
        }
        before = Some(entry.log_id);
    }
    match before {
        Some(last) if last.leader_id > vote.leader_id => {
            Err(FrameError::Unexpected("entries from a later leader"))
        }
        Some(_) | None if vote.committed => Ok(()),
        Some(_) | None => {
            Err(FrameError::Unexpected("entries from a member that is not the leader"))
        }
    }
}

/// Decodes and validates an append request.
fn decode_append<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    (vote, prev, commit): (StoredVote, Option<Id>, Option<Id>),
    body: Bytes,
) -> Result<AppendEntriesRequest<Cfg<RT>>, FrameError> {
    let (vote, prev) = (Vote::from(vote), prev.map(LogId::from));
    let entries = codec::get_entries(body)?;
    check_contiguous(&vote, prev, &entries)?;
    member.shared.set_removed_by_leader(false);
    member.shared.leader_committed(commit.map(|id| id.index));
    Ok(AppendEntriesRequest {
        vote,
        prev_log_id: prev,
        entries,
        leader_commit: commit.map(Into::into),
    })
}

/// Bypasses the append queue, for heartbeats that must not wait.
fn append_now<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    request: AppendEntriesRequest<Cfg<RT>>,
) -> ResponseFuture<'_> {
    if is_injected(member.shared.faults.wrong_quorum) {
        let raft = member.raft.clone();
        let _task = Cfg::<RT>::spawn(async move { raft.append_entries(request).await.is_ok() });
        return ready_response(Response::Appended);
    }
    let last = request.last_log_id();
    later(async move { append_response(member.raft.append_entries(request).await, last) })
}

/// The vote of the leader that has asked `candidate` to take over. Raft ignores its leader's lease
/// only if this equals its own vote, so a delayed transfer cannot depose a later leader.
///
/// The request does not name that leader, but its successor runs in the very next term. Two leaders
/// of one term are not told apart. That costs one election at most, because no read relies on a lease.
fn transferring_vote<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    candidate: Vote,
) -> Vote {
    let followed = member.raft.server_metrics().borrow_watched().vote.leader_id.node_id;
    Vote::new_committed(candidate.leader_id.term.saturating_sub(1), followed)
}

async fn handle_vote<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    pre: bool,
    request: VoteRequest<Cfg<RT>>,
) -> Response {
    let response =
        if pre { member.raft.pre_vote(request).await } else { member.raft.vote(request).await };
    match response {
        Ok(response) => Response::Vote {
            vote: (&response.vote).into(),
            granted: response.vote_granted,
            last: response.last_log_id.as_ref().map(Id::from),
        },
        Err(error) => Response::Unable(error.to_string()),
    }
}

async fn install<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    vote: Vote,
    digest: [u8; 32],
) -> Response {
    let Some(parcel) = member.incoming.take_complete(&digest) else {
        return Response::Unable("the snapshot is incomplete".into());
    };
    let unpacked = on_disk::<RT, _>(&member.shared.disk, Lane::Work, move |_| {
        snapshot_transfer::unpack::<M>(parcel)
    })
    .await;
    let snapshot = match unpacked {
        Ok(Ok(snapshot)) => snapshot,
        Ok(Err(why)) => return Response::Unable(format!("the snapshot is corrupt: {why}")),
        Err(error) => return Response::Unable(error.to_string()),
    };
    let later = |last: LogId| !vote.committed || last.leader_id > vote.leader_id;
    if snapshot.meta.last_log_id.is_none_or(later) {
        return Response::Unable("the snapshot is not from the sending leader's log".into());
    }
    let own = member.shared.head().epoch;
    if own != Epoch::default() && own != snapshot.snapshot.epoch {
        return Response::Unable("the snapshot is from a different epoch".into());
    }
    let context = TaskContext::from(member);
    if fork::snapshot_forks(&context, vote.leader_id, &snapshot.meta, &snapshot.snapshot).await {
        fork::stop_replication(&context, vote.leader_id.node_id);
    }
    if member.shared.forked() {
        return Response::Unable(FORKED.into());
    }
    match member.raft.install_full_snapshot(vote, snapshot).await {
        Ok(response) => Response::Installed { vote: (&response.vote).into() },
        Err(error) => Response::Unable(error.to_string()),
    }
}

async fn write<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    peer: u64,
    (epoch, first): (Epoch, Option<Epoch>),
    command: M::Command,
) -> ResponseWithBody {
    let (none, own) = (Epoch::default(), member.shared.head().epoch);
    let leader = member.leader();
    if leader != Some(member.shared.member) || (epoch != own && epoch != none && own != none) {
        return (Response::NotLeader { leader }, Bytes::new());
    }
    if let Err(what) = authorize_command(member, peer, &command) {
        not_allowed(member, peer, what);
        return encode_response::<M>(Err(WriteError::NotAllowed {
            member: peer,
            command: what.to_owned(),
        }));
    }
    match member.decide(Box::new(command), first).await {
        // The caller retries, on this member or on the next leader.
        Err(WriteError::Removed) => (Response::NotLeader { leader: None }, Bytes::new()),
        result => encode_response::<M>(result),
    }
}

/// Checks whether a member may send this command. The error describes the forbidden command.
fn authorize_command<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    peer: u64,
    command: &M::Command,
) -> Result<(), &'static str> {
    let sender = membership::sender(member, peer).ok_or("a command sent outside its membership")?;
    M::check_forwarded(command, sender)?;
    match M::dedup_id(command) {
        Some(once) if !sender.is_voter && !owns(peer, once) => {
            Err("a command in another member's session")
        }
        Some(_) | None => Ok(()),
    }
}

async fn checkpoint<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    peer: u64,
) -> ResponseWithBody {
    let leader = member.leader();
    if leader != Some(member.shared.member) {
        return (Response::NotLeader { leader }, Bytes::new());
    }
    let attested = match membership::votes(member, peer) {
        true => attest::checkpoint_as_leader(member).await,
        false => {
            not_allowed(member, peer, "a checkpoint");
            Err(WriteError::NotAllowed { member: peer, command: "a checkpoint".to_owned() })
        }
    };
    match attested {
        Ok(Attested { checkpoint: Checkpoint { epoch, seq }, root, digest }) => {
            (Response::Attested { epoch: epoch.0, seq: seq.0, root, digest }, Bytes::new())
        }
        Err(error) => encode_response::<M>(Err(error)),
    }
}

fn pong<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    peer: u64,
) -> ResponseWithBody {
    let metrics = member.raft.server_metrics();
    let metrics = metrics.borrow_watched();
    let leads = metrics.current_leader == Some(member.shared.member) && !member.shared.forked();
    let link = member.peers.existing_link(peer).filter(|_| leads);
    let mut body = Vec::new();
    if let Some(last) = link.and_then(|link| link.acknowledged.last(metrics.vote.leader_id)) {
        codec::put(&Id::from(&last), &mut body);
    } else if let Some(lost) = *lock(&member.shared.lost_events) {
        codec::put(&lost, &mut body);
    }
    let pong = Response::Pong {
        wall_ms: member.shared.clock.wall_ms(),
        // An uncommitted removal may still be reverted.
        known: [&metrics.membership_config, &metrics.committed_membership_config]
            .iter()
            .any(|members| members.membership().get_node(&peer).is_some()),
        leads,
        term: metrics.vote.leader_id.term,
    };
    (pong, body.into())
}

#[cfg(test)]
mod tests;
