//! The steps of the check that read a new challenge, as a CA does: at each name server, and through a resolver.

use super::dns_client::{Resolver, Response, Server, Transport, describe};
use super::finding::{Finding, OTHER_RESOLVER, resolve_addresses};
use super::release_0_5::{OlderMembers, read_past_wildcard};
use cvlan_core::state::zone::Zone;
use cvlan_proto::v1::ZoneCheckStep;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::security::public_address::is_public;
use cvlan_runtime::service::App;
use cvlan_runtime::service::zones::check_challenge::{CheckChallenge, publish};
use domain::base::iana::{Rcode, Rtype};
use futures_util::future::join_all;
use std::io;
use std::net::IpAddr;

pub(super) struct ChallengeReader<'r> {
    zone: &'r Zone,
    resolver: &'r Resolver,
    challenge: CheckChallenge,
    /// False if a cluster member lacks the challenge. A name server without it may then be that member.
    is_delivered: bool,
    older: Option<OlderMembers>,
}

/// Why a server has not returned the challenge.
enum Miss {
    Response(Box<Response>),
    Error(io::Error),
}

impl<'r> ChallengeReader<'r> {
    pub async fn publish(
        app: &App,
        zone: &'r Zone,
        resolver: &'r Resolver,
    ) -> Result<Self, Problem> {
        let challenge = CheckChallenge::generate(&zone.name);
        let undelivered = publish(app, &challenge).await?;
        let is_delivered = undelivered.unreachable.is_empty() && undelivered.unsupported.is_empty();
        let older = OlderMembers::find(app, resolver, &undelivered.unsupported).await;
        Ok(Self { zone, resolver, challenge, is_delivered, older })
    }

    async fn read(&self, server: Server<'_>) -> Result<(), Miss> {
        let response =
            server.query(&self.challenge.name(), Rtype::TXT).await.map_err(Miss::Error)?;
        let response =
            read_past_wildcard(server, self.zone, response).await.map_err(Miss::Error)?;
        if !server.is_usable(&response) {
            return Err(Miss::Response(response.into()));
        }
        if response.texts.contains(&self.challenge.value()) {
            return Ok(());
        }
        match &self.older {
            Some(older) if older.recognizes(server, self.zone).await => Ok(()),
            _ => Err(Miss::Response(response.into())),
        }
    }

    pub async fn check_name_server(&self, name: &str) -> Vec<ZoneCheckStep> {
        let addresses = match resolve_addresses(self.resolver, name).await {
            Ok(addresses) => addresses,
            Err(finding) => return vec![finding.into_step("name_server", name.to_owned())],
        };
        // A CA's resolver skips a private address if the name has a public one too.
        let has_public_address = addresses.iter().copied().any(is_public);
        let steps = addresses.into_iter().map(|address| async move {
            let read = |transport| self.read(Server::Authoritative(address, transport));
            let finding = match tokio::join!(read(Transport::Udp), read(Transport::Tcp)) {
                (Err(miss), _) => self.explain_miss(name, address, Transport::Udp, miss),
                (_, Err(miss)) => self.explain_miss(name, address, Transport::Tcp, miss),
                _ if has_public_address => Finding::passed("answers over UDP and TCP"),
                _ => Finding::unknown(
                    "answers over UDP and TCP, but a public CA cannot reach this private address",
                    format!(
                        "give {name} a public address, unless your CA is private; if it has one, {OTHER_RESOLVER}"
                    ),
                ),
            };
            finding.into_step("name_server", format!("{name} ({address})"))
        });
        join_all(steps).await
    }

    fn explain_miss(
        &self,
        name: &str,
        address: IpAddr,
        transport: Transport,
        miss: Miss,
    ) -> Finding {
        let zone = &self.zone.name;
        let no_route = [io::ErrorKind::NetworkUnreachable, io::ErrorKind::AddrNotAvailable];
        let if_removed = format!(
            "if that controller was removed, delete `{zone}. NS {name}.` at your DNS provider, and \
             repeat `cvlanctl tenant zone set` without it"
        );
        match miss {
            Miss::Response(response) if response.rcode == Rcode::SERVFAIL => Finding::failed(
                "answers SERVFAIL, as a controller does without a quorum",
                "see `cvlanctl status` at that controller",
            ),
            Miss::Response(response) => self.explain_absence(
                &response,
                &format!(
                    "{if_removed}. Otherwise point the name at a controller of this cluster with \
                     CVLAN_DNS_LISTEN, or stop the other server at {address}"
                ),
            ),
            Miss::Error(error) if no_route.contains(&error.kind()) => Finding::unknown(
                "this controller has no route to the address",
                format!("check it from another host: dig @{address} {zone} SOA"),
            ),
            // UDP has passed.
            Miss::Error(error) if transport == Transport::Tcp => Finding::failed(
                format!("{} over TCP", describe(&error)),
                "open TCP port 53 in that controller's firewalls",
            ),
            Miss::Error(error) => Finding::failed(
                format!("{} over {transport}", describe(&error)),
                format!(
                    "{if_removed}. Otherwise set CVLAN_DNS_LISTEN on it, and open port 53 in its \
                     firewalls. If its NAT lacks hairpinning, check from another host: dig @{address} {zone} SOA"
                ),
            ),
        }
    }

    fn explain_absence(&self, response: &Response, remedy: &str) -> Finding {
        let detail = format!("answers {} without this cluster's challenge", response.rcode);
        let serves_zone = response.soa.as_ref().is_some_and(|soa| soa.zone == *self.zone.name);
        if self.is_delivered || !serves_zone {
            return Finding::failed(detail, remedy);
        }
        Finding::unknown(
            format!("{detail}, which not every controller has received"),
            "repeat the check when `cvlanctl cluster status` shows every controller online and upgraded",
        )
    }

    pub async fn check_resolver(&self) -> Finding {
        let remedy = "correct the other steps first; a resolver may then keep the earlier delegation until its TTL ends";
        match self.read(Server::Recursive(self.resolver)).await {
            Ok(()) => Finding::passed("reaches this cluster"),
            Err(Miss::Response(response)) => match response.rcode {
                Rcode::SERVFAIL => Finding::failed("answers SERVFAIL", remedy),
                _ if response.is_conclusive() => self.explain_absence(&response, remedy),
                rcode => Finding::unknown(format!("answers {rcode}"), OTHER_RESOLVER),
            },
            Err(Miss::Error(error)) => Finding::unknown(describe(&error), OTHER_RESOLVER),
        }
    }
}
