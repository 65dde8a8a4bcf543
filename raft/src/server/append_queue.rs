//! Passes the append requests of one connection to Raft in arrival order.
//!
//! openraft assumes this order, because each request relies on the entries sent before it. A task
//! per request would break it: tasks that wait for a slot in Raft's queue are not woken in order.

use crate::peer::codec::Response;
use crate::peer::limits::OPEN_REQUESTS;
use crate::replica::Raft;
use crate::types::{Cfg, LogId, Tx};
use cvlan_base::machine::StateMachine;
use futures_util::stream::unfold;
use futures_util::{Stream, StreamExt};
use openraft::AsyncRuntime;
use openraft::async_runtime::{MpscReceiver, MpscSender};
use openraft::errors::Fatal;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use openraft::type_config::TypeConfigExt;
use std::collections::VecDeque;
use std::fmt::Display;
use std::pin::Pin;

type Results<RT> =
    Pin<Box<dyn Stream<Item = Result<AppendResult<Cfg<RT>>, Fatal<Cfg<RT>>>> + Send>>;

/// A request that awaits its response.
pub(crate) struct PendingAppend {
    /// The request id on the connection.
    pub(crate) id: u64,
    /// Frame length in bytes.
    pub(crate) length: usize,
    /// The last log entry once the request has completed.
    last: Option<LogId>,
}

/// The append queue of one connection.
pub(crate) struct Appends<RT: AsyncRuntime> {
    feed: Tx<RT, AppendEntriesRequest<Cfg<RT>>>,
    results: Results<RT>,
    pending: VecDeque<PendingAppend>,
    /// A request was rejected. Later requests depend on it, so they are rejected too.
    failed: bool,
    /// The last entry appended through this queue.
    appended: Option<LogId>,
}

impl<RT: AsyncRuntime> Appends<RT> {
    pub(crate) fn new<M: StateMachine>(raft: &Raft<M, RT>) -> Self {
        // The capacity equals the limit on open requests, so a send never blocks.
        let (feed, rx) = Cfg::<RT>::mpsc(OPEN_REQUESTS);
        let requests =
            unfold(rx, |mut rx| async move { rx.recv().await.map(|request| (request, rx)) });
        let results = Box::pin(raft.stream_append(requests));
        Self { feed, results, pending: VecDeque::new(), failed: false, appended: None }
    }

    /// Returns the number of pending requests.
    pub(crate) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Returns true for a heartbeat whose previous entry is known to be in the local log. It needs
    /// no ordering and must not wait for the disk.
    pub(crate) fn is_heartbeat(&self, request: &AppendEntriesRequest<Cfg<RT>>) -> bool {
        request.entries.is_empty() && request.prev_log_id <= self.appended
    }

    pub(crate) async fn push<M: StateMachine>(
        &mut self,
        raft: &Raft<M, RT>,
        (id, length): (u64, usize),
        request: AppendEntriesRequest<Cfg<RT>>,
    ) {
        if self.failed && self.pending.is_empty() {
            let appended = self.appended;
            *self = Self { appended, ..Self::new(raft) };
        }
        let last = request.last_log_id();
        if !self.failed && self.feed.send(request).await.is_err() {
            self.failed = true;
        }
        self.pending.push_back(PendingAppend { id, length, last });
    }

    /// Returns the next response, or stays pending if no request is open. Cancel safe.
    pub(crate) async fn next(&mut self) -> (PendingAppend, Response) {
        if self.pending.is_empty() {
            return std::future::pending().await;
        }
        let result = if self.failed { None } else { self.results.next().await };
        let Some(pending) = self.pending.pop_front() else { return std::future::pending().await };
        let response = match result {
            Some(outcome) => append_response(outcome, pending.last),
            None => Response::Unable("an earlier request was rejected".into()),
        };
        match response {
            Response::Appended => self.appended = self.appended.max(pending.last),
            _ => self.failed = true,
        }
        (pending, response)
    }
}

/// The response to an append request whose last entry is `last`.
pub(crate) fn append_response<RT: AsyncRuntime>(
    outcome: Result<AppendResult<Cfg<RT>>, impl Display>,
    last: Option<LogId>,
) -> Response {
    match outcome {
        Ok(Ok(appended)) if appended == last => Response::Appended,
        Ok(Ok(_)) => Response::Unable("the entries were only partially appended".into()),
        Ok(Err(AppendError::Conflict { .. })) => Response::Conflict,
        Ok(Err(AppendError::HigherVote(vote))) => Response::HigherVote((&vote).into()),
        Err(fatal) => Response::Unable(fatal.to_string()),
    }
}
