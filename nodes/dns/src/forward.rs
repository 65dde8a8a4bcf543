//! Sends a query to the servers of its [`Plan`], one after another.

use crate::admission::{Admission, Permit};
use crate::plan::{Attempt, Kind, Path, Plan};
use crate::server_watch::{Probe, ServerWatch};
use crate::sockets::{SentQuery, SentStream, Sockets};
use crate::transport::{Protocol, Request, is_response};
use domain::base::iana::Rcode;
use domain::base::{Header, Message};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Timeout before the next server of a list is tried.
const SERVER_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for a server that has just timed out, and for one that may be waiting for this server.
const SHORT_TIMEOUT: Duration = Duration::from_millis(250);
/// Timeout for an exit node, which may have to try several servers itself.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the server that the client asked. It exceeds that of common clients.
pub(crate) const ASKED_TIMEOUT: Duration = Duration::from_secs(8);
/// A server that has timed out gets [`SHORT_TIMEOUT`] for this long, or until it responds.
const SILENCE_LIFETIME: Duration = Duration::from_secs(10);
/// Maximum number of equal questions pending at servers on this machine. More indicate a loop.
const LOOP_DEPTH_MAX: usize = 16;
/// After these responses the next server is tried, as in glibc.
const FAILURES: [Rcode; 3] = [Rcode::SERVFAIL, Rcode::NOTIMP, Rcode::REFUSED];

/// The client of a pending query, and its first server.
type Share = Option<(IpAddr, SocketAddr)>;

/// A query that counts against the limit.
pub(crate) struct Pending {
    pub plan: Plan,
    /// Set if the datagram for the first server has been sent.
    sent: Option<io::Result<SentQuery>>,
    _permit: Permit<Share>,
}

/// The state that the upstream queries of one server share.
#[derive(Default)]
pub(crate) struct Forwarder {
    pub sockets: Sockets,
    pub watch: ServerWatch,
    pending: Admission<Share>,
    /// The questions that are pending at servers on this machine.
    local_questions: Admission<String>,
    /// When each silent server last timed out.
    silent: Mutex<BTreeMap<SocketAddr, Instant>>,
}

impl Forwarder {
    /// Returns `None` if the client has used up its share of `pending_max` for the plan's server.
    pub fn admit(&self, client: IpAddr, plan: Plan, pending_max: usize) -> Option<Pending> {
        let share = plan.0.first().map(|attempt| (client, attempt.server));
        Some(Pending { plan, sent: None, _permit: self.pending.admit_fairly(share, pending_max)? })
    }

    pub fn pending_count(&self) -> usize {
        self.pending.total()
    }

    /// Sends a transparent query over UDP from the calling thread, which saves a thread switch.
    pub fn send_early(&self, pending: &mut Pending, query: &[u8]) {
        let send = |(server, options)| self.sockets.send_udp(server, options, query);
        pending.sent = pending.plan.direct().map(send);
    }

    /// Starts a zone transfer, whose response has many messages. Returns `None` for other queries.
    pub async fn start_transfer(
        &self,
        plan: &Plan,
        query: &[u8],
    ) -> Option<io::Result<SentStream>> {
        let (server, options) = plan.direct()?;
        Message::from_slice(query).ok().filter(|query| query.is_xfr())?;
        Some(within(ASKED_TIMEOUT, self.sockets.send_tcp(server, options, query)).await)
    }

    /// Returns the first response that is not one of [`FAILURES`], or else the last result.
    /// `protocol` is the client's: only over TCP does it get the full response after a truncated one.
    pub async fn resolve(
        &self,
        mut pending: Pending,
        query: &[u8],
        protocol: Protocol,
    ) -> io::Result<Vec<u8>> {
        let mut result = Err(ErrorKind::HostUnreachable.into());
        for (attempt, number) in pending.plan.0.iter().zip(1..) {
            let _question = match attempt.kind {
                Kind::LocalResolver | Kind::LocalSplit => {
                    let Some(permit) = self.admit_question(query) else { continue };
                    Some(permit)
                }
                Kind::Asked | Kind::Resolver | Kind::Split | Kind::Exit => None,
            };
            let limit = self.time_limit(attempt, number == pending.plan.0.len());
            result = within(limit, self.query(attempt, pending.sent.take(), query, protocol)).await;
            self.record_result(attempt, limit, &result);
            if result.as_ref().is_ok_and(|response| !FAILURES.contains(&header(response).rcode())) {
                break;
            }
        }
        result
    }

    pub async fn probe(&self, probe: Probe) {
        let mut result = Ok(Vec::new());
        for query in &probe.queries {
            result =
                within(SERVER_TIMEOUT, self.exchange(&probe.attempt, query, Protocol::Udp)).await;
            if result.is_ok() {
                break;
            }
        }
        self.watch.record_probe(&probe, &result);
    }

    /// Returns `None` if the query has probably come back from the server on this machine.
    fn admit_question(&self, query: &[u8]) -> Option<Permit<String>> {
        let question = Message::from_slice(query).ok()?.first_question();
        let question = question.map(|it| format!("{} {}", it.qname(), it.qtype()));

        self.local_questions
            .admit_up_to(question.unwrap_or_default().to_lowercase(), LOOP_DEPTH_MAX)
    }

    fn time_limit(&self, attempt: &Attempt, is_last: bool) -> Duration {
        let is_silent = || {
            let silent = self.silent.lock();
            silent.get(&attempt.server).is_some_and(|at| at.elapsed() < SILENCE_LIFETIME)
        };
        match attempt.kind {
            Kind::Asked => ASKED_TIMEOUT,
            Kind::Exit => EXIT_TIMEOUT,
            Kind::LocalSplit => SHORT_TIMEOUT,
            _ if !is_last && is_silent() => SHORT_TIMEOUT,
            Kind::Resolver | Kind::Split | Kind::LocalResolver => SERVER_TIMEOUT,
        }
    }

    fn record_result(&self, attempt: &Attempt, limit: Duration, result: &io::Result<Vec<u8>>) {
        if matches!(attempt.kind, Kind::Resolver | Kind::Split) {
            self.watch.record(attempt, result);
        }
        let Err(error) = result else {
            self.silent.lock().remove(&attempt.server);
            return;
        };
        tracing::debug!(server = %attempt.server, "upstream DNS query failed: {error}");
        if error.kind() == ErrorKind::TimedOut && limit == SERVER_TIMEOUT {
            let mut silent = self.silent.lock();
            silent.retain(|_, at| at.elapsed() < SILENCE_LIFETIME);
            silent.insert(attempt.server, Instant::now());
        }
    }

    async fn query(
        &self,
        attempt: &Attempt,
        sent: Option<io::Result<SentQuery>>,
        query: &[u8],
        protocol: Protocol,
    ) -> io::Result<Vec<u8>> {
        if let Some(sent) = sent {
            return sent?.response(query).await;
        }
        if attempt.kind == Kind::Asked || protocol == Protocol::Udp {
            return self.exchange(attempt, query, protocol).await;
        }
        let response = self.exchange(attempt, query, Protocol::Udp).await?;
        match header(&response).tc() {
            true => self.exchange(attempt, query, Protocol::Tcp).await,
            false => Ok(response),
        }
    }

    async fn exchange(
        &self,
        attempt: &Attempt,
        message: &[u8],
        protocol: Protocol,
    ) -> io::Result<Vec<u8>> {
        let server = attempt.server;
        let response = match (&attempt.path, protocol) {
            (Path::Socket(options), Protocol::Udp) => {
                self.sockets.send_udp(server, options, message)?.response(message).await?
            }
            (Path::Socket(options), Protocol::Tcp) => {
                self.sockets.send_tcp(server, options, message).await?.next_message().await?
            }
            (Path::Transport(transport, source), _) => {
                transport.exchange(Request { source: *source, server, protocol, message }).await?
            }
        };
        if !is_response(&response, message) {
            return Err(io::Error::new(
                ErrorKind::InvalidData,
                "the response is for another query",
            ));
        }
        Ok(response)
    }
}

/// Fails with [`ErrorKind::TimedOut`] after `limit`.
pub(crate) async fn within<T>(
    limit: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    timeout(limit, work).await?
}

fn header(message: &[u8]) -> Header {
    Message::from_slice(message).map(Message::header).unwrap_or_default()
}
