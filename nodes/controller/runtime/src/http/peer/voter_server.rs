//! Serves `cvlan-voter/1` to other cluster members, whose certificate and membership have been
//! verified.
//!
//! ```text
//!  ForwardedRequest       keys here? ─► this member's router, as if received on its own listener ─► response
//!  CertificateRequest     keys here? ─► valid CSR? ─► the requester's member or listener certificate, for its own names
//!  Keys                   from a voter? ─► keys of this log? ─► keys/, durable ─► a certificate as proof
//!  NextKey                from a voter? ─► keys/, durable, beside the current cluster key
//!  TreeHeadRequest        this member votes? ─► the root of its own log at that size, signed
//!  VRouterAlive           from a voter? ─► this member leads? ─► its VRouterMemory
//!  IdentityProbe          from any member ─► is the node's stream here alive?
//!  LockReport             from any member ─► the last report on the node's stream here
//!  RelayReport            from any member ─► the same, for the node's relays
//!  RelayProbes            from any member ─► how many machines here reach each stand-alone relay
//!  RelayKeys              from any member ─► the ticket keys of the UDP relays
//!  AppStatuses            from any member ─► waits for a change of the soft state of apps
//!  AppProbe               from any member ─► has this member a change, a client that waits for a login, or a stalled log?
//!  ObservationsAfter      from a voter? ─► waits for a change of the flows and logins
//!  BackupDeadline         from any member ─► until when the known backups count as recent
//!  BackupStatus           from any member ─► the last check of this member's backup directory
//!  CheckChallenge         from any member ─► the name server serves it for a minute
//!  WebhookPosition        read by any member; written by a voter of the current term
//!  WebCertificateRequest  from a voter? ─► the same ACME settings? ─► the certificate with its key
//! ```
//! A forwarded request is authorised only by the caller's own credentials, never by the forwarding
//! member's. Only the source address, used for limits and auditing, is taken on trust from that
//! member.

use crate::base::clock::now_ms;
use crate::base::pem;
use crate::base::problem::Problem;
use crate::base::task::spawn_blocking;
use crate::base::urls::host_of;
use crate::cluster::join::{REQUEST_TIMEOUT, read_message, write_message};
use crate::cluster::runtime::PeerContext;
use crate::cluster::voter_client::{QUESTION_UNKNOWN, RESPONSE_BYTES_MAX, RESPONSE_TIMEOUT};
use crate::http::body::BODY_LARGE_MAX;
use crate::http::peer::{Membership, membership_of};
use crate::http::relay::udp;
use crate::http::server::Client;
use crate::security::acme::WebCertificate;
use crate::security::ca::{ANY_MEMBER, Csr, Host, MemberPeer};
use crate::security::cluster_keys::{cluster_key_of, keys_missing};
use crate::security::identity::certified;
use crate::service::App;
use crate::service::agents::app_maps::sharing;
use crate::service::agents::duplicate_identity::{Holder, probe_here};
use crate::service::agents::probe;
use crate::service::observations::replication;
use crate::service::sinks::webhook;
use axum::Router;
use axum::body::Body;
use cvlan_core::State;
use cvlan_core::id::{MemberId, VRouterId};
use cvlan_proto::v1::voter_question::Kind;
use cvlan_proto::v1::{
    CertificateRequest, ClusterKeys, ForwardedHeader, ForwardedRequest, VRouterAlive, VoterAnswer,
    VoterQuestion, WebCertificateRequest,
};
use cvlan_raft::Head;
use cvlan_raft::liveness;
use cvlan_relay::Relay;
use http::{HeaderName, HeaderValue, Method, Request, StatusCode, Uri};
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::timeout;

/// Maximum request size: a body plus its head.
pub const REQUEST_MAX: usize = BODY_LARGE_MAX + (128 << 10);
/// Maximum size of a response body.
const RESPONSE_BODY_MAX: usize = RESPONSE_BYTES_MAX - (128 << 10);
/// Maximum number of names in a certificate, and maximum length of each.
const NAMES_MAX: usize = 64;
const NAME_MAX: usize = 253;

/// What this controller serves on its own listeners.
#[derive(Clone)]
pub struct Routers {
    /// For users and scripts.
    pub admin: Router,
    /// For machines.
    pub agent: Router,
    /// For machines connected to other members; `None` if this controller does not relay packets.
    pub relay: Option<Arc<Relay>>,
    /// For probing the streams on this controller.
    pub app: Arc<App>,
    /// For other voters: the web UI's certificate, if it is from an ACME server.
    pub page: Option<Arc<WebCertificate>>,
}

/// Serves one request.
pub async fn serve(
    context: &PeerContext,
    routers: &watch::Receiver<Option<Routers>>,
    peer: MemberPeer,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
) -> io::Result<()> {
    let handler = RequestHandler { context, routers };
    let request: VoterQuestion =
        timeout(REQUEST_TIMEOUT, read_message(&mut stream, REQUEST_MAX)).await??;
    let response = match timeout(RESPONSE_TIMEOUT, handler.respond(&peer, request)).await {
        Ok(Ok(response)) => response,
        // The outcome is unknown, so close the connection without a response.
        Ok(Err(RequestFailure::OutcomeUnknown(why))) => return Err(io::Error::other(why)),
        Ok(Err(RequestFailure::NotExecuted(problem))) => {
            let (member, code) = (peer.member, problem.code);
            tracing::warn!(
                member,
                code,
                detail = %problem.detail,
                "rejected a cluster member's request without executing it; if this repeats, check \
                 that member with `cvlanctl cluster status`"
            );
            VoterAnswer {
                refused: code.to_owned(),
                detail: problem.detail.into_owned(),
                ..VoterAnswer::default()
            }
        }
        Err(elapsed) => return Err(elapsed.into()),
    };
    timeout(REQUEST_TIMEOUT, write_message(&mut stream, &response)).await??;
    stream.shutdown().await
}

/// Why a request has no response.
enum RequestFailure {
    /// It was not executed, so the next voter may be tried.
    NotExecuted(Problem),
    /// It may have been executed.
    OutcomeUnknown(String),
}

impl From<Problem> for RequestFailure {
    fn from(problem: Problem) -> Self {
        Self::NotExecuted(problem)
    }
}

/// The state needed to handle requests.
struct RequestHandler<'a> {
    context: &'a PeerContext,
    routers: &'a watch::Receiver<Option<Routers>>,
}

impl RequestHandler<'_> {
    async fn respond(
        &self,
        peer: &MemberPeer,
        request: VoterQuestion,
    ) -> Result<VoterAnswer, RequestFailure> {
        match request.kind {
            Some(Kind::Request(request)) => self.request(request).await,
            Some(Kind::Certificate(requested)) => Ok(self.certificate(peer, &requested).await?),
            Some(Kind::Keys(received)) => Ok(self.keys(peer, received).await?),
            Some(Kind::NextKey(received)) => Ok(self.next_key(peer, &received).await?),
            Some(Kind::TreeHead(tree_head_request)) => {
                let note = self
                    .context
                    .tree_head_signer
                    .handle_sign_request(&tree_head_request)
                    .await?
                    .to_string();
                Ok(VoterAnswer { note, ..VoterAnswer::default() })
            }
            Some(Kind::VrouterAlive(alive)) => Ok(self.vrouter_alive(peer, &alive)?),
            Some(Kind::IdentityProbe(probe)) => {
                let app = self.routers.borrow().as_ref().map(|routers| routers.app.clone());
                let holder = match app {
                    Some(app) => probe_here(&app, &probe).await,
                    None => Holder::Absent,
                };
                Ok(VoterAnswer { body: vec![holder as u8], ..VoterAnswer::default() })
            }
            Some(Kind::LockReport(node)) => {
                let app = self.routers.borrow().as_ref().map(|routers| routers.app.clone());
                let report = app.and_then(|app| app.streams.lock_report(node.parse().ok()?));
                let body = report.map(|it| prost::Message::encode_length_delimited_to_vec(&*it));
                Ok(VoterAnswer { body: body.unwrap_or_default(), ..VoterAnswer::default() })
            }
            Some(Kind::RelayKeys(_)) => Ok(self.respond_with(udp::keys_body)),
            Some(Kind::RelayProbes(_)) => Ok(self.respond_with(|app| {
                prost::Message::encode_to_vec(
                    &app.streams.count_relay_probes(&app.log.head().state),
                )
            })),
            Some(Kind::RelayReport(node)) => Ok(self.respond_with(|app| {
                let report = node.parse().ok().and_then(|node| app.streams.relay_report(node));
                report.map(|it| prost::Message::encode_to_vec(&*it)).unwrap_or_default()
            })),
            Some(Kind::WarningNodes(true)) => Ok(self.respond_with(|app| {
                let ids = app.streams.warning_nodes().into_iter().map(|id| id.text());
                serde_json::Value::from_iter(ids).to_string().into_bytes()
            })),
            Some(Kind::WarningNodes(false)) => Ok(self.respond_with(|app| {
                let reports = [app.streams.first_warnings(), app.streams.dns_reports()];
                serde_json::to_vec(&reports.concat()).unwrap_or_default()
            })),
            Some(Kind::WebhookPosition(request)) => {
                Ok(self.webhook_position(peer, &request).await?)
            }
            Some(Kind::WebCertificate(requested)) => Ok(self.web_certificate(peer, &requested)?),
            Some(Kind::AppStatuses(cursor)) => Ok(self.app_statuses(&cursor).await?),
            Some(Kind::AppProbe(probe)) => Ok(self.app_probe(&probe).await?),
            Some(Kind::ObservationsAfter(after)) => Ok(self.observations(peer, after).await?),
            Some(Kind::BackupDeadline(_)) => {
                let app = self.routers.borrow().as_ref().map(|routers| routers.app.clone());
                let deadline_ms = app.map_or(0, |app| app.copies.backups.facts().deadline_ms);
                let body = deadline_ms.to_be_bytes().to_vec();
                Ok(VoterAnswer { body, ..VoterAnswer::default() })
            }
            Some(Kind::BackupStatus(_)) => {
                let app = self.routers.borrow().as_ref().map(|routers| routers.app.clone());
                let status = app.and_then(|app| app.copies.backups.facts().own);
                let body = status.as_ref().map(prost::Message::encode_to_vec).unwrap_or_default();
                Ok(VoterAnswer { body, ..VoterAnswer::default() })
            }
            Some(Kind::AdvertisedAddress(_)) => {
                let body = self.context.transport.advertised_address().into();
                Ok(VoterAnswer { body, ..VoterAnswer::default() })
            }
            Some(Kind::CheckChallenge(request)) => Ok(self.check_challenge(&request).await?),
            None => Err(Problem::invalid(
                QUESTION_UNKNOWN,
                "this cluster member does not support the request",
            )
            .into()),
        }
    }

    /// The body is empty while this controller is starting.
    fn respond_with(&self, body: impl FnOnce(&App) -> Vec<u8>) -> VoterAnswer {
        let app = self.routers.borrow().as_ref().map(|routers| routers.app.clone());
        VoterAnswer { body: app.as_deref().map(body).unwrap_or_default(), ..VoterAnswer::default() }
    }

    async fn request(&self, forwarded: ForwardedRequest) -> Result<VoterAnswer, RequestFailure> {
        // A member without keys or without a vote would only forward it again.
        self.context.cluster_keys.require_voter(&self.context.log)?;
        let routers = self.routers.borrow().clone().ok_or_else(keys_missing)?;
        let router = if forwarded.machines { routers.agent } else { routers.admin };
        let request = request(forwarded).ok_or_else(|| {
            Problem::invalid("request_invalid", "the forwarded request is malformed")
        })?;
        // A router is infallible.
        let routed = TowerToHyperService::new(router).call(request).await;
        let (parts, body) =
            routed.map_err(|e| RequestFailure::OutcomeUnknown(e.to_string()))?.into_parts();
        let body = axum::body::to_bytes(body, RESPONSE_BODY_MAX)
            .await
            .map_err(|e| RequestFailure::OutcomeUnknown(e.to_string()))?;
        let header = |(name, value): (&HeaderName, &HeaderValue)| ForwardedHeader {
            name: name.as_str().to_owned(),
            value: value.as_bytes().to_vec(),
        };
        Ok(VoterAnswer {
            status: u32::from(parts.status.as_u16()),
            headers: parts.headers.iter().map(header).collect(),
            body: body.to_vec(),
            ..VoterAnswer::default()
        })
    }

    async fn certificate(
        &self,
        peer: &MemberPeer,
        requested: &CertificateRequest,
    ) -> Result<VoterAnswer, Problem> {
        let PeerContext { log, cluster_keys, .. } = self.context;
        let secrets = cluster_keys.require()?;
        // This member may be lagging or partitioned. Linearize, so that a removed member gets no
        // certificate.
        log.linearize().await?;
        let head = log.head();
        if !matches!(membership_of(&head, peer), Membership::Member) {
            return Err(Problem::new(
                StatusCode::FORBIDDEN,
                "member_gone",
                "this member has been removed, or has a different key",
            ));
        }
        let csr = Csr::read(&pem::encode("CERTIFICATE REQUEST", &requested.csr))?;
        let issued = if requested.names.is_empty() {
            if csr.key_sha256 != peer.key_sha256 {
                return Err(Problem::invalid(
                    "csr_invalid",
                    "the CSR's key does not match the member's certificate",
                ));
            }
            secrets.signer.member(peer.member, csr.key(), now_ms())
        } else {
            // A voter signs any name that the member requests, except members' own names and hosts
            // that another member advertises.
            let names = check_names(&head.state, MemberId(peer.member), &requested.names)?;
            secrets.signer.server(&names, csr.key(), now_ms())
        };
        let certificate = issued.map_err(Problem::internal)?.to_vec();
        tracing::info!(member = peer.member, names = ?requested.names, "issued a certificate for a cluster member without the CA key");
        Ok(VoterAnswer { certificate, ..VoterAnswer::default() })
    }

    fn web_certificate(
        &self,
        peer: &MemberPeer,
        requested: &WebCertificateRequest,
    ) -> Result<VoterAnswer, Problem> {
        let PeerContext { log, keys, .. } = self.context;
        check_voter(&log.head(), peer)?;
        let page = self.routers.borrow().as_ref().and_then(|routers| routers.page.clone());
        let shared = page.and_then(|page| {
            page.share(keys, log.status().member, &requested.directory, &requested.names)
        });
        let body =
            shared.as_ref().map(serde_json::to_vec).transpose().map_err(Problem::internal)?;
        Ok(VoterAnswer { body: body.unwrap_or_default(), ..VoterAnswer::default() })
    }

    /// The body is empty while this controller is starting.
    async fn webhook_position(
        &self,
        peer: &MemberPeer,
        request: &[u8],
    ) -> Result<VoterAnswer, Problem> {
        let app = self.routers.borrow().as_ref().map(|routers| routers.app.clone());
        let Some(app) = app else { return Ok(VoterAnswer::default()) };
        let from_voter = check_voter(&app.log.head(), peer).is_ok();
        let body = webhook::respond(&app, from_voter, request).await?;
        Ok(VoterAnswer { body, ..VoterAnswer::default() })
    }

    /// The body is empty while this controller is starting.
    async fn app_statuses(&self, cursor: &[u8]) -> Result<VoterAnswer, Problem> {
        let app = self.routers.borrow().as_ref().map(|routers| routers.app.clone());
        let Some(app) = app else { return Ok(VoterAnswer::default()) };
        Ok(VoterAnswer { body: sharing::respond(&app, cursor).await?, ..VoterAnswer::default() })
    }

    async fn app_probe(&self, request: &[u8]) -> Result<VoterAnswer, Problem> {
        let app = self.routers.borrow().as_ref().map(|routers| routers.app.clone());
        let Some(app) = app else { return Ok(VoterAnswer::default()) };
        Ok(VoterAnswer { body: probe::respond(&app, request).await?, ..VoterAnswer::default() })
    }

    async fn wait_until_started(&self) -> Result<Arc<App>, Problem> {
        let mut routers = self.routers.clone();
        let started = routers.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        Ok(started.ok_or_else(keys_missing)?.app)
    }

    async fn check_challenge(&self, request: &[u8]) -> Result<VoterAnswer, Problem> {
        self.wait_until_started().await?.zones.check_challenges.receive(request)?;
        Ok(VoterAnswer::default())
    }

    async fn observations(&self, peer: &MemberPeer, after: u64) -> Result<VoterAnswer, Problem> {
        // A new member knows the voters only once it has started.
        let app = self.wait_until_started().await?;
        check_voter(&app.log.head(), peer)?;
        let body = replication::respond(&app, MemberId(peer.member), after).await?;
        Ok(VoterAnswer { body, ..VoterAnswer::default() })
    }

    /// Handles a vrouter heartbeat that a voter has authenticated.
    fn vrouter_alive(
        &self,
        peer: &MemberPeer,
        alive: &VRouterAlive,
    ) -> Result<VoterAnswer, Problem> {
        let PeerContext { log, streams, .. } = self.context;
        let head = log.head();
        check_voter(&head, peer)?;
        if !liveness::is_effective_leader(&log.status(), &head.members) {
            let detail = "this member is not the leader; try again";
            return Err(Problem::retry_later(
                StatusCode::SERVICE_UNAVAILABLE,
                "leads_not",
                detail,
                1,
            ));
        }
        let (from, heartbeat) = (VRouterId::of(&alive.vrouter_id), alive.request.as_ref());
        let heartbeat = heartbeat.ok_or_else(|| {
            Problem::invalid("request_invalid", "the forwarded request is malformed")
        })?;
        let response =
            streams.vrouters.handle_heartbeat(&head.state, from, heartbeat, Instant::now());
        let body = serde_json::to_vec(&response).map_err(Problem::internal)?;
        Ok(VoterAnswer { body, ..VoterAnswer::default() })
    }

    async fn keys(&self, peer: &MemberPeer, received: ClusterKeys) -> Result<VoterAnswer, Problem> {
        let PeerContext { log, keys, cluster_keys, own, .. } = self.context.clone();
        let head = log.head();
        check_voter(&head, peer)?;
        let member = log.status().member;
        let certified = spawn_blocking(move || {
            let secrets = cluster_keys.receive(&keys, &head.state, &received)?;
            let signer = &secrets.signer;
            certified(&keys, signer.ca(), Some(signer), member, now_ms()).map_err(Problem::internal)
        });
        own.set(certified.await.map_err(Problem::internal)??);
        // Reconnect with the new certificate; its first vote would be lost on the old, non-voter
        // connections.
        log.connections_renew();
        Ok(VoterAnswer::default())
    }

    async fn next_key(
        &self,
        peer: &MemberPeer,
        received: &ClusterKeys,
    ) -> Result<VoterAnswer, Problem> {
        let PeerContext { log, keys, cluster_keys, .. } = self.context.clone();
        check_voter(&log.head(), peer)?;
        let next = cluster_key_of(received)
            .ok_or_else(|| Problem::invalid("keys_invalid", "a cluster key must be 32 bytes"))?;
        let stored = spawn_blocking(move || cluster_keys.store_additional_key(&keys, next));
        stored.await.map_err(Problem::internal)??;
        Ok(VoterAnswer::default())
    }
}

fn check_voter(head: &Head<State>, peer: &MemberPeer) -> Result<(), Problem> {
    if head.members.voters.iter().any(|set| set.contains(&peer.member)) {
        return Ok(());
    }
    let detail = "only a voter may send keys or authenticate vrouters";
    Err(Problem::new(StatusCode::FORBIDDEN, "not_a_voter", detail))
}

fn request(forwarded: ForwardedRequest) -> Option<Request<Body>> {
    let mut request = Request::new(Body::from(forwarded.body));
    *request.method_mut() = Method::from_bytes(forwarded.method.as_bytes()).ok()?;
    *request.uri_mut() =
        forwarded.path.parse::<Uri>().ok().filter(|uri| uri.path().starts_with('/'))?;
    for ForwardedHeader { name, value } in &forwarded.headers {
        let (name, value) =
            (HeaderName::from_bytes(name.as_bytes()).ok()?, HeaderValue::from_bytes(value).ok()?);
        request.headers_mut().append(name, value);
    }
    let address: IpAddr = forwarded.source.parse().ok()?;
    request.extensions_mut().insert(Arc::new(Client {
        address,
        certificate: None,
        is_proxied: false,
    }));
    Some(request)
}

/// Rejects server names that are reserved for member certificates, or that belong to another
/// member. Returns the names normalised.
fn check_names(state: &State, id: MemberId, names: &[String]) -> Result<Vec<String>, Problem> {
    let rejected =
        |detail: String| Err(Problem::new(StatusCode::FORBIDDEN, "names_refused", detail));
    if names.len() > NAMES_MAX {
        return rejected(format!("more than {NAMES_MAX} names"));
    }
    let hosts = |member: &cvlan_core::member::Member| -> Vec<Host> {
        let urls = member.node_urls.iter().chain(member.api_urls.iter());
        let url_hosts = urls.filter_map(|url| host_of(url)).map(|host| Host::of(&host));
        url_hosts.chain(member.address().rsplit_once(':').map(|(host, _)| Host::of(host))).collect()
    };
    let own = state.members.get(&id).map(|m| hosts(m)).unwrap_or_default();
    let others: Vec<Host> =
        state.members.values().filter(|m| m.id != id).flat_map(|m| hosts(m)).collect();
    let mut normalized = Vec::with_capacity(names.len());
    for name in names {
        let host = Host::of(name);
        let (is_valid, is_loopback, text) = match &host {
            Host::Address(ip) => (true, ip.is_loopback(), ip.to_string()),
            Host::Name(name) => {
                (is_dns(name) && !name.ends_with(ANY_MEMBER), name == "localhost", name.clone())
            }
        };
        if !is_valid {
            return rejected(format!("{name:?} is not a valid name for a listener"));
        }
        if !is_loopback && !own.contains(&host) && others.contains(&host) {
            return rejected(format!("{name} belongs to another cluster member"));
        }
        normalized.push(text);
    }
    Ok(normalized)
}

fn is_dns(name: &str) -> bool {
    let label = |label: &str| {
        !label.is_empty() && label.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
    };
    name.len() <= NAME_MAX && name.split('.').all(label)
}

#[cfg(test)]
mod tests {
    use crate::http::peer::voter_server::*;
    use cvlan_core::id::Seq;
    use cvlan_core::member::{Joined, Member};

    #[test]
    fn listener_names_must_not_belong_to_other_members() {
        let member = |id: u64, host: &str| {
            let address = format!("{host}:8445").into();
            let joined = Joined {
                key_sha256: [0; 32],
                address,
                version: "".into(),
                note_key: None,
                joined_ms: 0,
            };
            let api_urls = [format!("https://{host}:8443"), "https://cvlan.example".to_owned()];
            let member = Member {
                id: MemberId(id),
                name: host.into(),
                admission: None,
                joined: Some(joined),
                node_urls: [].into(),
                api_urls: api_urls.into(),
                is_permanent_learner: false,
                revision: Seq(1),
            };
            (MemberId(id), Arc::new(member))
        };
        let members = [(1, "m1.example"), (2, "10.0.0.1"), (3, "[2001:db8::1]"), (5, "m5.example")];
        let members = members.into_iter().map(|(id, host)| member(id, host)).collect();
        let state = State { members, ..State::default() };
        let check =
            |name: &str| check_names(&state, MemberId(5), &[name.to_owned()]).map_err(|p| p.code);
        for (good, normalized) in [
            ("localhost", "localhost"),
            ("127.0.0.1", "127.0.0.1"),
            ("::1", "::1"),
            ("m5.example", "m5.example"),
            ("M5.example.", "m5.example"),
            ("cvlan.example", "cvlan.example"),
            ("10.0.0.7", "10.0.0.7"),
            ("[2001:DB8:0:0::6]", "2001:db8::6"),
            ("box", "box"),
        ] {
            assert_eq!(check(good), Ok(vec![normalized.to_owned()]), "{good}");
        }
        for bad in [
            "m1.example",
            "M1.Example",
            "m1.example.",
            "10.0.0.1",
            "10.0.0.1.",
            "::ffff:10.0.0.1",
            "2001:db8::1",
            "2001:DB8:0:0:0::1",
            "[2001:db8::1]",
            "m1.example..",
            ".m1.example",
            "a:b",
            "m1.member.cvlan.internal",
            "m5.member.cvlan.internal",
            "member.cvlan.internal",
            "member.cvlan.internal.",
            "*.example",
            "",
            "a b",
            &"x".repeat(NAME_MAX + 1),
        ] {
            assert_eq!(check(bad), Err("names_refused"), "{bad:?}");
        }
        let many = vec!["a".to_owned(); NAMES_MAX + 1];
        assert!(check_names(&state, MemberId(5), &many).is_err());
    }

    #[test]
    fn malformed_forwarded_request_is_rejected() {
        let good = ForwardedRequest {
            method: "POST".into(),
            path: "/api/v1/auth/login?x=1".into(),
            source: "10.0.0.1".into(),
            headers: vec![ForwardedHeader { name: "accept".into(), value: b"a".to_vec() }],
            ..ForwardedRequest::default()
        };
        let built_request = request(good.clone()).unwrap();
        assert_eq!(
            (built_request.uri().path(), built_request.headers()["accept"].as_bytes()),
            ("/api/v1/auth/login", &b"a"[..])
        );
        let header = |name: &str, value: &[u8]| {
            vec![ForwardedHeader { name: name.into(), value: value.to_vec() }]
        };
        for (what, bad) in [
            ("method", ForwardedRequest { method: "P T".into(), ..good.clone() }),
            ("path", ForwardedRequest { path: "a b".into(), ..good.clone() }),
            ("host", ForwardedRequest { path: "other:80".into(), ..good.clone() }),
            ("source", ForwardedRequest { source: String::new(), ..good.clone() }),
            ("header", ForwardedRequest { headers: header("a b", b""), ..good.clone() }),
            ("value", ForwardedRequest { headers: header("a", b"\n"), ..good.clone() }),
        ] {
            assert!(request(bad).is_none(), "{what}");
        }
    }
}
