//! Keeps the check of a sound zone passing beside the controllers and agents of release 0.5.

use super::dns_client::{Resolver, Response, Server};
use super::hosts::{Hosts, advertised_hosts, with_addresses};
use cvlan_core::Rules;
use cvlan_core::id::{MemberId, Seq};
use cvlan_core::machine::StateMachine as _;
use cvlan_core::state::zone::Zone;
use cvlan_proto::v1::{SystemEvent, event::Body, system_event::Kind};
use cvlan_runtime::service::App;
use cvlan_runtime::service::zones::reply::serial;
use domain::base::iana::Rtype;
use std::io;

/// The running cluster members of release 0.5. They serve no challenge of a check, so only the SOA identifies them.
pub(super) struct OlderMembers {
    /// A restored cluster shares its SOA with the original, so a name server must also be one of these hosts.
    required_hosts: Option<Hosts>,
}

impl OlderMembers {
    pub async fn find(app: &App, resolver: &Resolver, members: &[MemberId]) -> Option<Self> {
        if members.is_empty() {
            return None;
        }
        if founding_epoch(app).await == Some(app.log.head().epoch.to_string()) {
            return Some(Self { required_hosts: None });
        }
        let hosts = advertised_hosts(&app.log.head().state, |id| members.contains(&id));
        Some(Self { required_hosts: Some(with_addresses(resolver, hosts).await) })
    }

    pub async fn recognizes(&self, server: Server<'_>, zone: &Zone) -> bool {
        if let Server::Authoritative(address, _) = server
            && let Some(hosts) = &self.required_hosts
            && !hosts.contains(&address.to_string())
        {
            return false;
        }
        let response = server.query(&zone.name, Rtype::SOA).await;
        response.ok().and_then(|it| it.soa).is_some_and(|soa| {
            zone.name_servers.first() == Some(&soa.primary) && soa.serial == serial(zone)
        })
    }
}

/// A restore changes the epoch. Returns `None` if the first event has been trimmed.
async fn founding_epoch(app: &App) -> Option<String> {
    let events = app.log.history(Seq(1), 1).await.ok()?;
    let event = events.iter().find_map(|(_, bytes)| Rules::decode(bytes).ok())?;
    match event.body? {
        Body::System(SystemEvent { kind: Some(Kind::Bootstrapped(first)) }) => Some(first.epoch),
        _ => None,
    }
}

/// An agent of release 0.5 on this host hides the challenge's name behind the record `*.ZONE`. Its empty response has no SOA.
/// The apex has the same challenge, and matches no wildcard.
pub(super) async fn read_past_wildcard(
    server: Server<'_>,
    zone: &Zone,
    response: Response,
) -> io::Result<Response> {
    let is_hidden = response.is_conclusive() && response.texts.is_empty() && response.soa.is_none();
    if is_hidden { server.query(&zone.name, Rtype::TXT).await } else { Ok(response) }
}
