//! The login that an app has started. Its URL carries it sealed, so no controller stores it and any voter can confirm it.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::random::bytes;
use crate::base::urls::host_of;
use crate::security::cluster_keys::purpose;
use crate::service::App;
use crate::service::agents::probe::is_waiting;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cvlan_core::State;
use cvlan_core::crypto::seal::ClusterKey;
use cvlan_core::id::Seq;
use cvlan_core::id::WgKey;
use cvlan_core::name::name_check;
use cvlan_core::node::MachineInfo;
use cvlan_core::state::app::MachineKey;
use cvlan_proto::v1;
use prost::Message as _;
use sha2::{Digest as _, Sha256};
use std::net::IpAddr;

/// After this time, a confirmation needs a client that still waits.
pub(super) const TICKET_LIFETIME_MS: u64 = 10 * 60_000;
/// A waiting client keeps its URL for this much longer. It opens the browser for each new one.
const WAITING_MAX_MS: u64 = 7 * 24 * 3_600_000;
const NONCE_BYTES: usize = 24;
const PARAMETER: &str = "ticket=";

#[derive(Clone, Debug, PartialEq)]
pub struct Ticket {
    pub machine_key: MachineKey,
    pub node_key: WgKey,
    pub machine: MachineInfo,
    pub tags: Vec<String>,
    pub source: IpAddr,
    pub expires_ms: u64,
    /// [`keys_digest`] when the login started.
    pub keys_digest: [u8; 8],
    /// The last event before the login started.
    pub seq: Seq,
}

/// Changes with each login of an installation, so that a ticket works once.
pub(super) fn keys_digest(state: &State, machine_key: &MachineKey) -> [u8; 8] {
    let hash = state
        .apps_of_machine(machine_key)
        .fold(Sha256::new(), |hash, node| hash.chain_update(node.wg_key));
    hash.finalize().first_chunk().copied().unwrap_or_default()
}

/// The URL of the web UI that has a certificate for browsers. Apps trust the same authorities.
fn trusted_url(app: &App) -> Option<&String> {
    let certificates = app.security.certificates.get()?;
    let is_trusted = |host: String| certificates.iter().any(|it| it.serves_browsers(&host));
    app.site.api_urls.iter().find(|url| host_of(url).is_some_and(is_trusted))
}

/// The URL that users give to an app.
pub fn login_server(app: &App) -> &str {
    trusted_url(app).or(app.site.api_urls.first()).map_or("", |url| url.trim_end_matches('/'))
}

impl Ticket {
    /// Opens a ticket for the user who confirms it.
    pub async fn to_confirm(app: &App, text: &str) -> Result<Self, Problem> {
        let ticket = Self::of_url(app, text)?;
        let is_confirmed =
            app.log.head().state.app_by_keys(&ticket.machine_key, &ticket.node_key).is_some();
        if now_ms() < ticket.expires_ms || is_confirmed || is_waiting(app, ticket.node_key).await {
            return Ok(ticket);
        }
        let detail = "this login link has expired, and the Tailscale app has stopped waiting for it; log \
             in again in the app";
        Err(Problem::not_found("app_login_not_found", detail))
    }

    /// Opens a login URL, or the ticket in it.
    pub(super) fn of_url(app: &App, url: &str) -> Result<Self, Problem> {
        let text = url.rsplit(PARAMETER).next().unwrap_or_default();
        let detail =
            "this login link is incomplete, used, or older than a week; log in again in the app";
        Self::open(&app.security.cluster_keys.require()?.cluster, text, now_ms())
            .filter(|ticket| ticket.is_current(&app.log.head().state))
            .ok_or_else(|| Problem::not_found("app_login_not_found", detail))
    }

    /// Returns false once another login, a logout or a deletion has followed this one's start.
    fn is_current(&self, state: &State) -> bool {
        if let Some(node) = state.app_by_keys(&self.machine_key, &self.node_key) {
            return !node.is_logged_out();
        }
        let mut deletions =
            state.tenants.values().filter_map(|it| it.ledger.of_wg_key(&self.node_key));
        keys_digest(state, &self.machine_key) == self.keys_digest
            && deletions.all(|it| it.seq <= self.seq)
    }

    /// `path_hint` is /TENANT or /TENANT/CVLAN. It is not looked up, so the URL reveals no name.
    pub(super) fn url(&self, app: &App, path_hint: &str) -> Result<String, Problem> {
        let names =
            path_hint.trim_matches('/').split('/').take_while(|it| name_check("name", it).is_ok());
        let hints: Vec<_> = ["tenant", "cvlan"]
            .iter()
            .zip(names)
            .map(|(key, name)| format!("{key}={name}&"))
            .collect();
        let text = self.seal(&app.security.cluster_keys.require()?.cluster)?;
        Ok(format!("{}/#/app?{}{PARAMETER}{text}", login_server(app), hints.concat()))
    }

    fn seal(&self, key: &ClusterKey) -> Result<String, Problem> {
        let MachineInfo { hostname, os, agent_version, .. } = self.machine.clone();
        let ticket = v1::AppTicket {
            machine_key: self.machine_key.to_vec(),
            node_key: self.node_key.to_vec(),
            about: Some(v1::NodeAbout { hostname, os, agent_version }),
            source: self.source.to_string(),
            expires_ms: self.expires_ms,
            tags: self.tags.clone(),
        };
        let plaintext =
            [self.keys_digest.as_slice(), &self.seq.0.to_be_bytes(), &ticket.encode_to_vec()]
                .concat();
        let sealed =
            key.seal(purpose::APP_TICKET, bytes(), &plaintext).map_err(Problem::internal)?;
        Ok(URL_SAFE_NO_PAD.encode([sealed.nonce, sealed.ciphertext].concat()))
    }

    fn open(key: &ClusterKey, text: &str, now_ms: u64) -> Option<Self> {
        let decoded = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (nonce, ciphertext) = decoded.split_at_checked(NONCE_BYTES)?;
        let sealed = v1::Sealed {
            key_id: key.id.clone(),
            nonce: nonce.to_vec(),
            ciphertext: ciphertext.to_vec(),
        };
        let plaintext = key.open(purpose::APP_TICKET, &sealed).ok()?;
        let (keys_digest, rest) = plaintext.split_first_chunk::<8>()?;
        let (seq, rest) = rest.split_first_chunk::<8>()?;
        let ticket = v1::AppTicket::decode(rest).ok()?;

        let v1::NodeAbout { hostname, os, agent_version } = ticket.about?;
        Some(Self {
            machine_key: ticket.machine_key.try_into().ok()?,
            node_key: ticket.node_key.try_into().ok()?,
            machine: MachineInfo { hostname, os, agent_version, endpoints: Vec::new() },
            tags: ticket.tags,
            source: ticket.source.parse().ok()?,
            expires_ms: Some(ticket.expires_ms)
                .filter(|ms| now_ms < ms.saturating_add(WAITING_MAX_MS))?,
            keys_digest: *keys_digest,
            seq: Seq(u64::from_be_bytes(*seq)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_opens_only_whole_in_time_and_under_its_key() {
        let key = ClusterKey::new("k1", [1; 32]);
        let machine = MachineInfo { hostname: "laptop".into(), ..MachineInfo::default() };
        let ticket = Ticket {
            machine_key: [2; 32],
            node_key: [3; 32],
            machine,
            tags: vec!["db".to_owned()],
            source: [192, 0, 2, 1].into(),
            expires_ms: 1_000,
            keys_digest: [4; 8],
            seq: Seq(5),
        };
        let text = ticket.seal(&key).unwrap();

        assert_eq!(Ticket::open(&key, &text, WAITING_MAX_MS + 999), Some(ticket));
        assert_eq!(Ticket::open(&key, &text, WAITING_MAX_MS + 1_000), None);
        assert_eq!(Ticket::open(&ClusterKey::new("k1", [2; 32]), &text, 0), None);
        assert!((0..text.len()).all(|end| Ticket::open(&key, &text[..end], 0).is_none()));
    }
}
