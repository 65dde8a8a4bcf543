//! Implements openraft's network traits: its RPCs become requests over a [`Link`].

use crate::disk::Disk;
use crate::peer::codec::{Request, Response, put_entries};
use crate::peer::limits::{
    APPEND_BYTES, APPEND_TIMEOUT, APPEND_WINDOW, PART_TARGET_DELAY_US, PARTS_MAX, PARTS_MIN,
};
use crate::peer::link::{CallError, Conn, Link, Pending};
use crate::peer::peers::Peers;
use crate::peer::snapshot_transfer;
use crate::types::{Cfg, LeaderId, LogId, Snap, Vote};
use cvlan_base::machine::StateMachine;
use futures_util::future::{Either, pending};
use futures_util::stream::{FuturesOrdered, unfold};
use futures_util::{Stream, StreamExt};
use openraft::async_runtime::Select2;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, v2::RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::TypeConfigExt;
use openraft::{AsyncRuntime, BasicNode, OptionalSend};
use std::collections::VecDeque;
use std::marker::PhantomData;
use std::pin::{Pin, pin};
use std::sync::Arc;

/// Creates a [`Peer`] for each member that openraft contacts.
pub(crate) struct Network<M, RT: AsyncRuntime> {
    pub(crate) peers: Arc<Peers<RT>>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) packed: Arc<snapshot_transfer::OutgoingSnapshot>,
    /// See [`crate::Limits`].
    pub(crate) part_bytes: usize,
    pub(crate) _machine: PhantomData<fn() -> M>,
}

/// openraft's client for one member.
pub(crate) struct Peer<M, RT: AsyncRuntime> {
    link: Arc<Link<RT>>,
    disk: Arc<dyn Disk>,
    packed: Arc<snapshot_transfer::OutgoingSnapshot>,
    part_bytes: usize,
    _machine: PhantomData<fn() -> M>,
}

impl<M: StateMachine, RT: AsyncRuntime> RaftNetworkFactory<Cfg<RT>> for Network<M, RT> {
    type Network = Peer<M, RT>;

    async fn new_client(&mut self, to: u64, node: &BasicNode) -> Self::Network {
        let link = self.peers.link(to);
        link.set_address(&node.addr);
        let (disk, packed, part_bytes) = (self.disk.clone(), self.packed.clone(), self.part_bytes);
        Peer { link, disk, packed, part_bytes, _machine: PhantomData }
    }
}

/// openraft backs off if a member is unreachable, and retries immediately if a call was lost.
fn rpc_error<RT: AsyncRuntime>(error: CallError) -> RPCError<Cfg<RT>> {
    match error {
        CallError::Unreachable(why) => Unreachable::from_string(why).into(),
        CallError::Lost | CallError::TimedOut => NetworkError::from_string(error).into(),
    }
}

fn unexpected_response<RT: AsyncRuntime>(response: &Response) -> RPCError<Cfg<RT>> {
    NetworkError::from_string(format!("unexpected response {response:?}")).into()
}

type Appended<RT> = Result<AppendResult<Cfg<RT>>, RPCError<Cfg<RT>>>;
type Sent<RT> = Pin<Box<dyn Future<Output = (usize, Appended<RT>)> + Send>>;
type Sending<RT> = Pin<Box<dyn Future<Output = Result<(usize, Sent<RT>), CallError>> + Send>>;

/// A stream of append requests in flight, in order.
struct AppendStream<RT: AsyncRuntime, S> {
    link: Arc<Link<RT>>,
    conn: Arc<Conn<RT>>,
    input: S,
    has_input: bool,
    part_bytes: usize,
    /// The request that is being sent. The next one is not polled until it is done.
    sending: Option<Sending<RT>>,
    in_flight: FuturesOrdered<Sent<RT>>,
    bytes: usize,
}

/// The next step of a stream of appends.
enum Step<RT: AsyncRuntime> {
    Sent(Result<(usize, Sent<RT>), CallError>),
    Next(Option<AppendEntriesRequest<Cfg<RT>>>),
}

impl<RT: AsyncRuntime, S: Stream<Item = AppendEntriesRequest<Cfg<RT>>> + Send + Unpin>
    AppendStream<RT, S>
{
    /// Waits for the next response, and sends further requests in the meantime.
    async fn next(&mut self) -> Option<Appended<RT>> {
        loop {
            if self.in_flight.is_empty() && self.sending.is_none() && !self.has_input {
                return None;
            }
            let has_capacity =
                self.has_input && self.in_flight.len() < APPEND_WINDOW && self.bytes < APPEND_BYTES;
            let Self { input, in_flight, sending, .. } = self;
            let next_response = if in_flight.is_empty() {
                Either::Left(pending())
            } else {
                Either::Right(in_flight.next())
            };
            let step = async {
                match sending {
                    Some(sending) => Step::Sent(sending.await),
                    None if has_capacity => Step::Next(input.next().await),
                    None => pending().await,
                }
            };
            match Cfg::<RT>::select2(next_response, pin!(step)).await {
                Select2::First(Some((bytes, response))) => {
                    self.bytes -= bytes;
                    return Some(response);
                }
                Select2::First(None) => {}
                Select2::Second(Step::Next(None)) => self.has_input = false,
                Select2::Second(Step::Next(Some(request))) => {
                    let (link, conn) = (self.link.clone(), self.conn.clone());
                    self.sending = Some(Box::pin(send(link, conn, request, self.part_bytes)));
                }
                Select2::Second(Step::Sent(Ok((bytes, sent)))) => {
                    self.sending = None;
                    self.bytes += bytes;
                    self.in_flight.push_back(sent);
                }
                Select2::Second(Step::Sent(Err(error))) => return Some(Err(rpc_error(error))),
            }
        }
    }
}

/// Sends a request. Returns its size and a future for its response.
async fn send<RT: AsyncRuntime>(
    link: Arc<Link<RT>>,
    conn: Arc<Conn<RT>>,
    request: AppendEntriesRequest<Cfg<RT>>,
    part_bytes: usize,
) -> Result<(usize, Sent<RT>), CallError> {
    let (leader, prev, last) = (request.vote.leader_id, request.prev_log_id, request.last_log_id());
    let body = put_entries(&request.entries);
    let (vote, commit) = ((&request.vote).into(), request.leader_commit.as_ref().map(Into::into));
    let (before, bytes) = (prev.as_ref().map(Into::into), body.len());
    let sent = if bytes <= part_bytes || !conn.parts() {
        conn.send_within(Request::Append { vote, prev: before, commit }, &body, APPEND_TIMEOUT)
            .await?
    } else {
        let body_id = send_parts(&conn, &body, part_bytes).await?;
        let request =
            Request::AppendParts { vote, prev: before, commit, of: body_id, length: bytes as u64 };
        conn.send_within(request, &[], APPEND_TIMEOUT).await?
    };
    let response = async move {
        let response = match sent.wait_response(APPEND_TIMEOUT).await {
            Ok((response, _)) => append_result(&link, leader, response, prev, last),
            Err(error) => Err(rpc_error(error)),
        };
        (bytes, response)
    };
    Ok((bytes, Box::pin(response)))
}

/// Sends a body in parts with a small window, and returns its ID. Later frames arrive after the
/// parts.
async fn send_parts<RT: AsyncRuntime>(
    conn: &Arc<Conn<RT>>,
    body: &[u8],
    part_bytes: usize,
) -> Result<u64, CallError> {
    let (body_id, mut offset, mut window, mut rtt_min_us) = (conn.number(), 0, PARTS_MIN, u64::MAX);
    let mut in_flight: VecDeque<(u64, Pending<RT>)> = VecDeque::new();
    for part in body.chunks(part_bytes) {
        while in_flight.len() >= window {
            let Some((sent_us, oldest)) = in_flight.pop_front() else { break };
            oldest.wait_response(APPEND_TIMEOUT).await?;
            let took_us = conn.now_us().saturating_sub(sent_us);
            rtt_min_us = rtt_min_us.min(took_us);
            window = match took_us - rtt_min_us > PART_TARGET_DELAY_US {
                true => (window / 2).max(PARTS_MIN),
                false => (window + 1).min(PARTS_MAX),
            };
        }
        let sent_us = conn.now_us();
        let sent =
            conn.send_within(Request::Part { of: body_id, offset }, part, APPEND_TIMEOUT).await?;
        in_flight.push_back((sent_us, sent));
        offset += part.len() as u64;
    }
    Ok(body_id)
}

fn append_result<RT: AsyncRuntime>(
    link: &Link<RT>,
    leader: LeaderId,
    response: Response,
    prev: Option<LogId>,
    last: Option<LogId>,
) -> Appended<RT> {
    match (response, prev) {
        (Response::Appended, _) => {
            link.acknowledged.record(leader, last);
            Ok(Ok(last))
        }
        // openraft assumes that this never happens.
        (Response::Conflict, Some(prev)) if link.acknowledged.is_lost(link.to, leader, prev) => {
            Err(Unreachable::from_string("it lost entries that it had acknowledged").into())
        }
        (Response::Conflict, Some(log_id)) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
        (Response::HigherVote(vote), _) => Ok(Err(AppendError::HigherVote(vote.into()))),
        (other, _) => Err(unexpected_response(&other)),
    }
}

impl<M: StateMachine, RT: AsyncRuntime> RaftNetworkV2<Cfg<RT>> for Peer<M, RT> {
    type SnapshotData = snapshot_transfer::Data<M>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Cfg<RT>>,
        option: RPCOption,
    ) -> Appended<RT> {
        let once = futures_util::stream::iter([request]);
        let response = self.stream_append(once, option).await?.next().await;
        response.unwrap_or_else(|| Err(NetworkError::from_string("no response").into()))
    }

    /// Pipelines requests over one connection: sends the leader's entries and yields the responses.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Appended<RT>>, RPCError<Cfg<RT>>>>
    where
        S: Stream<Item = AppendEntriesRequest<Cfg<RT>>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let link = self.link.clone();
            let conn = link.connected(APPEND_TIMEOUT).await.map_err(rpc_error)?;
            let (part_bytes, in_flight) = (self.part_bytes, FuturesOrdered::new());
            let appending = AppendStream {
                link,
                conn,
                input,
                has_input: true,
                part_bytes,
                sending: None,
                in_flight,
                bytes: 0,
            };
            let responses = unfold(Some(appending), |state| async move {
                let mut appending = state?;
                let response = appending.next().await?;
                let continues = matches!(response, Ok(Ok(_)));
                Some((response, continues.then_some(appending)))
            });
            Ok(Box::pin(responses) as BoxStream<'s, _>)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Cfg<RT>>,
        option: RPCOption,
    ) -> Result<VoteResponse<Cfg<RT>>, RPCError<Cfg<RT>>> {
        self.request_vote(false, request, option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Cfg<RT>>,
        option: RPCOption,
    ) -> Result<VoteResponse<Cfg<RT>>, RPCError<Cfg<RT>>> {
        self.request_vote(true, request, option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snap<Self::SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Cfg<RT>>, StreamingError<Cfg<RT>>> {
        let sending =
            snapshot_transfer::send::<M, RT>(&self.link, &self.disk, &self.packed, vote, snapshot);
        match Cfg::<RT>::select2(Box::pin(cancel), Box::pin(sending)).await {
            Select2::First(closed) => Err(closed.into()),
            Select2::Second(Ok(vote)) => Ok(SnapshotResponse::new(vote)),
            Select2::Second(Err(snapshot_transfer::SendError::Call(error))) => {
                Err(rpc_error(error).into())
            }
            Select2::Second(Err(snapshot_transfer::SendError::Other(why))) => {
                Err(NetworkError::from_string(why).into())
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Cfg<RT>>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Cfg<RT>>, RPCError<Cfg<RT>>> {
        let message = Request::Transfer {
            from: request.from_leader().into(),
            to: *request.to_node_id(),
            last: request.last_log_id().map(Into::into),
        };
        match self.link.call(message, &[], option.soft_ttl()).await.map_err(rpc_error)? {
            (Response::Transfer { accepted: true }, _) => Ok(Ok(())),
            (other, _) => Err(unexpected_response(&other)),
        }
    }
}

impl<M: StateMachine, RT: AsyncRuntime> Peer<M, RT> {
    async fn request_vote(
        &self,
        pre: bool,
        request: VoteRequest<Cfg<RT>>,
        option: RPCOption,
    ) -> Result<VoteResponse<Cfg<RT>>, RPCError<Cfg<RT>>> {
        let message = Request::Vote {
            pre,
            vote: (&request.vote).into(),
            last: request.last_log_id.as_ref().map(Into::into),
            transfer: request.leadership_transfer_from.is_some(),
        };
        match self.link.call(message, &[], option.soft_ttl()).await.map_err(rpc_error)? {
            (Response::Vote { vote, granted, last }, _) => {
                Ok(VoteResponse::new(Vote::from(vote), last.map(Into::into), granted))
            }
            (other, _) => Err(unexpected_response(&other)),
        }
    }
}
