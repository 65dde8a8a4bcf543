//! Issues and renews this controller's server certificate and its cluster member certificate. They
//! are signed locally if the CA key is here, or else by a voter from a CSR. Their private keys
//! never leave this machine.
//!
//! ```text
//!  start    voter: a new key, in memory        follower: `keys/doors.key` and `keys/doors.pem` while they are valid; else a CSR
//!  daily    renew the listeners' certificate at a third of its lifetime, the member's at two thirds
//!  a new CA in the log ─► keys/, then both certificates are reissued ─► the log records that this member trusts the new CA
//! ```

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::task::spawn_blocking;
use crate::cluster::member_renewal::renew_if_expired;
use crate::cluster::runtime::FIRST_STATE_TIMEOUT;
use crate::security::ca::{
    Ca, CaError, Host, LiveCertificate, SERVER_LIFETIME_MS, Server, server_read,
};
use crate::security::cluster_keys::{Secrets, store_ca};
use crate::security::identity::{
    CertificateStatus, IdentityError, ca_publish, certificate_write, certified, check_certificate,
    is_renewal_due, own_key,
};
use crate::security::key_files::KeysError;
use crate::service::App;
use crate::service::maintenance::certificates::ca;
use cvlan_core::crypto::ca::CaLearner;
use cvlan_proto::v1::CertificateRequest;
use cvlan_proto::v1::voter_question::Kind;
use http::StatusCode;
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::sign::CertifiedKey;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Why this controller has no certificate for its listeners.
#[derive(Debug, thiserror::Error)]
pub enum ServerCertificateError {
    /// An error with keys/ or the CA.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// No voter signed it.
    #[error("{}", .0.detail)]
    Rejected(Problem),
}

impl From<Problem> for ServerCertificateError {
    fn from(problem: Problem) -> Self {
        Self::Rejected(problem)
    }
}

impl From<KeysError> for ServerCertificateError {
    fn from(e: KeysError) -> Self {
        Self::Identity(e.into())
    }
}

impl From<CaError> for ServerCertificateError {
    fn from(e: CaError) -> Self {
        Self::Identity(e.into())
    }
}

/// Interval between certificate checks, and the retry interval after a failure.
const RENEW_INTERVAL: Duration = Duration::from_secs(24 * 3600);
const RENEW_RETRY: Duration = Duration::from_secs(60);
/// Retry interval during a CA rotation, since a voter may adopt the new CA slightly later.
const CA_RETRY: Duration = Duration::from_secs(2);
/// Delay before asking a voter again at startup.
const STARTUP_RETRY: Duration = Duration::from_millis(500);

/// Time allowed for a joining member's addresses to reach the log.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the listeners' certificate for these names, at startup.
pub async fn server_certificate(
    app: &App,
    names: &[String],
) -> Result<Arc<CertifiedKey>, ServerCertificateError> {
    if app.security.cluster_keys.get().is_none()
        && let Some((stored, is_fresh)) = load_server_certificate(app, names)?
    {
        if is_fresh {
            return Ok(stored);
        }
        return Ok(issue_server_certificate(app, names).await.unwrap_or(stored));
    }
    if app.security.cluster_keys.get().is_none() {
        // A voter rejects names of other members, unless the log lists them for this member too.
        let _ = timeout(ANNOUNCE_TIMEOUT, app.applied.subscribe().wait_for(|_| is_announced(app)))
            .await;
    }
    let deadline = Instant::now() + FIRST_STATE_TIMEOUT;
    loop {
        match issue_server_certificate(app, names).await {
            // This member's announcement may not have reached the voter yet.
            Err(problem) if problem.retry_after.is_some() && Instant::now() < deadline => {
                sleep(STARTUP_RETRY).await
            }
            issued => return Ok(issued?),
        }
    }
}

/// Returns true once the log has this member's advertised API and agent URLs.
fn is_announced(app: &App) -> bool {
    let (head, site) = (app.log.head(), &app.site);
    head.state.members.get(&app.member).is_some_and(|member| {
        member.node_urls.iter().eq(&site.node_urls) && member.api_urls.iter().eq(&site.api_urls)
    })
}

/// Loads the stored certificate, and whether it is fresh. Returns `None` if it has expired or is
/// for other names.
fn load_server_certificate(
    app: &App,
    names: &[String],
) -> Result<Option<(Arc<CertifiedKey>, bool)>, ServerCertificateError> {
    let Some((key, pem)) = app.security.keys.listeners()? else { return Ok(None) };
    let Ok(leaf) = CertificateDer::from_pem_slice(pem.as_bytes()) else { return Ok(None) };
    let ca = app.security.ca.now();
    let (Ok(key), Some(read)) = (KeyPair::from_pem(&key), server_read(&leaf)) else {
        return Ok(None);
    };
    let now = now_ms();
    if !ca.signed(&leaf) || !is_valid_for(&read, &key, names, now) {
        return Ok(None);
    }
    let is_fresh = now + SERVER_LIFETIME_MS / 3 < read.not_after_ms && ca.signs(&leaf);
    Ok(Some((ca.chain(leaf, &key)?, is_fresh)))
}

/// Returns true if the certificate is currently valid for this key and these names, after
/// normalising them.
fn is_valid_for(read: &Server, key: &KeyPair, names: &[String], now_ms: u64) -> bool {
    let hosts = |names: &[String]| names.iter().map(|name| Host::of(name)).collect::<BTreeSet<_>>();
    let is_current = (read.not_before_ms..read.not_after_ms).contains(&now_ms);
    is_current && hosts(&read.names) == hosts(names) && read.key == key.public_key_raw()
}

async fn issue_server_certificate(
    app: &App,
    names: &[String],
) -> Result<Arc<CertifiedKey>, Problem> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(Problem::internal)?;
    let leaf = match app.security.cluster_keys.get() {
        Some(secrets) => secrets.signer.server(names, &key, now_ms()).map_err(Problem::internal)?,
        None => {
            let leaf = request_from_voter(app, &key, names).await?;
            if !server_read(&leaf).is_some_and(|read| is_valid_for(&read, &key, names, now_ms())) {
                return Err(Problem::internal(
                    "a voter issued a server certificate that is not currently valid, or does not \
                     match this controller's names or key; compare the controllers' clocks",
                ));
            }
            app.security
                .keys
                .listeners_write(&key.serialize_pem(), &leaf)
                .map_err(Problem::internal)?;
            leaf
        }
    };
    app.security.ca.now().chain(leaf, &key).map_err(Problem::internal)
}

/// Requests a certificate from a voter: a server certificate for these names, or the member
/// certificate if there are none.
async fn request_from_voter(
    app: &App,
    key: &KeyPair,
    names: &[String],
) -> Result<CertificateDer<'static>, Problem> {
    let csr = CertificateParams::default().serialize_request(key).map_err(Problem::internal)?;
    let request = CertificateRequest { csr: csr.der().to_vec(), names: names.to_vec() };
    let response = app.peers.voters.request_any(Kind::Certificate(request), true).await?;
    let issued = CertificateDer::from(response.certificate);
    if app.security.ca.now().signed(&issued) {
        Ok(issued)
    } else {
        // One of the two may not have adopted the new CA yet.
        let detail = "the certificate from a voter was not issued by this CA";
        Err(Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "ca_not_ready", detail, 1))
    }
}

/// Renews the server and member certificates, and follows CA rotations.
pub async fn renew(
    app: Arc<App>,
    server: Arc<LiveCertificate>,
    names: Vec<String>,
    own: Arc<LiveCertificate>,
) {
    let mut applied = app.applied.subscribe();
    loop {
        let mut next = RENEW_INTERVAL;
        if let Err(problem) = follow_ca(&app).await {
            tracing::error!(
                detail = %problem.detail,
                "the certificate authority has changed, and this member cannot adopt the new one; \
                 retrying"
            );
            next = CA_RETRY;
        }
        match renew_member_certificate(&app).await {
            Ok(Some(new)) => own.set(new),
            Ok(None) => {}
            Err(problem) => {
                tracing::error!(
                    detail = %problem.detail,
                    "cannot renew the cluster member certificate; retrying"
                );
                next = next.min(RENEW_RETRY);
            }
        }
        if is_server_renewal_due(&app.security.ca.now(), &server.now(), now_ms()) {
            match issue_server_certificate(&app, &names).await {
                Ok(new) => server.set(new),
                Err(problem) => {
                    tracing::error!(
                        detail = %problem.detail,
                        "cannot renew this controller's HTTPS certificate; retrying"
                    );
                    next = next.min(RENEW_RETRY);
                }
            }
        }
        if !follow_cluster_key(&app).await {
            next = next.min(CA_RETRY);
        }
        if !report_ca_adopted(&app, &server.now(), &own.now()).await {
            next = next.min(CA_RETRY);
        }
        let keys_changed = async {
            while has_current_keys(&app) {
                if applied.changed().await.is_err() {
                    return std::future::pending().await;
                }
            }
        };
        tokio::select! {
            () = sleep(next) => {}
            () = keys_changed => {}
        }
    }
}

/// Returns true if this member uses the log's current CA and cluster key.
fn has_current_keys(app: &App) -> bool {
    let (head, security) = (app.log.head(), &app.security);
    let system = &head.state.system;
    security.ca.now().is_of(system)
        && security.cluster_keys.get().is_none_or(|secrets| secrets.seals_for(system))
}

/// Adopts the log's current cluster key. Returns false if it must be retried.
async fn follow_cluster_key(app: &Arc<App>) -> bool {
    let shared = app.clone();
    let followed = spawn_blocking(move || {
        let (head, security) = (shared.log.head(), &shared.security);
        security.cluster_keys.cluster_follow(&security.keys, &head.state.system)
    });
    match followed.await.map_err(Problem::internal) {
        Ok(Ok(has_key)) => {
            if !has_key {
                tracing::error!(
                    "this controller cannot decrypt the secrets in the log, because it lacks the \
                     current cluster key; run `cvlanctl cluster key replace` again to send a key \
                     to every voter"
                );
            }
            has_key
        }
        Ok(Err(problem)) | Err(problem) => {
            tracing::error!(detail = %problem.detail, "cannot save the new cluster key; retrying");
            false
        }
    }
}

/// Adopts the log's CA if it is new to this member. The CA's key is durable before it signs
/// anything.
async fn follow_ca(app: &Arc<App>) -> Result<(), Problem> {
    if app.security.ca.now().is_of(&app.log.head().state.system) {
        return Ok(());
    }
    let app = app.clone();
    let followed = spawn_blocking(move || {
        let head = app.log.head();
        let (system, security) = (&head.state.system, &app.security);
        let ca = Arc::new(Ca::of(system)?);
        let secrets = security.cluster_keys.get();
        let secrets = secrets.map(|secrets| {
            let first_ca_key = secrets.signer.key_pem();
            Secrets::of(system, secrets.cluster.clone(), &first_ca_key, ca.clone())
        });
        let secrets = secrets.transpose()?;
        let signer = secrets.as_ref().map(|secrets| &*secrets.signer);
        store_ca(&security.keys, &ca, signer).map_err(Problem::internal)?;
        security.ca.set(ca.clone())?;
        if let Some(secrets) = secrets {
            security.cluster_keys.signer_set(secrets.signer);
        }
        ca_publish(&app.site.data, app.site.ca_export.as_deref(), &ca)
            .map_err(Problem::internal)?;
        tracing::info!(fingerprint = ca.fingerprint(), "switched to a new certificate authority");
        Ok(())
    });
    followed.await.map_err(Problem::internal)?
}

/// Records in the log, once, that this member no longer needs the former CA. Returns false if it
/// must be retried.
async fn report_ca_adopted(app: &App, server: &CertifiedKey, own: &CertifiedKey) -> bool {
    let (ca, member) = (app.security.ca.now(), app.member);
    let head = app.log.head();
    if ca.former().is_none() || head.state.system.ca.learned.contains(&member.uuid()) {
        return true;
    }
    let signs =
        |certified: &CertifiedKey| certified.cert.first().is_some_and(|leaf| ca.signs(leaf));
    let learned = async {
        match signs(server) && signs(own) {
            true => ca::record_trust(app, CaLearner::Member(member)).await.is_ok(),
            false => false,
        }
    };
    learned.await
}

/// Returns true if a third of the certificate's lifetime has passed, the current CA did not sign
/// it, or its chain ends in a retired CA. Its age is read from the certificate, which may predate a
/// restart.
fn is_server_renewal_due(ca: &Ca, served: &CertifiedKey, now_ms: u64) -> bool {
    // Leaf, cross certificate and former CA.
    let leads_to_former = served.cert.len() > 2;
    let leaf = served.cert.first().filter(|leaf| ca.signs(leaf));
    let leaf = leaf.filter(|_| ca.former().is_some() || !leads_to_former);
    let read = leaf.and_then(|leaf| server_read(leaf));
    read.is_none_or(|read| now_ms + SERVER_LIFETIME_MS / 3 * 2 >= read.not_after_ms)
}

/// Renews the member certificate if it is due.
async fn renew_member_certificate(app: &App) -> Result<Option<Arc<CertifiedKey>>, Problem> {
    let internal = |e: IdentityError| Problem::internal(e);
    let (member, signs) = (app.member.0, app.security.cluster_keys.get().is_some());
    let ca = app.security.ca.now();
    if !is_renewal_due(&app.security.keys, &ca, signs, member, now_ms()).map_err(internal)? {
        return Ok(None);
    }
    if !signs {
        let renewed = renew_if_expired(&app.security.keys, &ca, member, &[]).await;
        if let Some(current) = renewed.map_err(Problem::internal)? {
            // `follow_ca` still adopts a new CA from the log. Until then its cross certificate is in the chain.
            return certified(&app.security.keys, &current, None, member, now_ms())
                .map(Some)
                .map_err(internal);
        }
        let key = own_key(&app.security.keys).map_err(internal)?;
        let issued = request_from_voter(app, &key, &[]).await?;
        // Keep the current certificate rather than store one that no peer accepts.
        match check_certificate(&ca, &issued, member, &key, now_ms()) {
            CertificateStatus::Valid(_) => {}
            fit @ (CertificateStatus::NotYetValid
            | CertificateStatus::Expired
            | CertificateStatus::Mismatch) => {
                return Err(Problem::internal(format!(
                    "the certificate from a voter is unusable: {fit:?}"
                )));
            }
        }
        // If the cluster keys arrived in the meantime, a better certificate has already been
        // stored.
        if app.security.cluster_keys.get().is_none() {
            certificate_write(&app.security.keys, &issued).map_err(internal)?;
        }
    }
    let secrets = app.security.cluster_keys.get();
    let signer = secrets.as_ref().map(|secrets| &*secrets.signer);
    certified(&app.security.keys, &ca, signer, member, now_ms()).map(Some).map_err(internal)
}

impl From<CaError> for Problem {
    fn from(e: CaError) -> Self {
        Self::internal(e)
    }
}

#[cfg(test)]
mod tests {
    use crate::http::peer::certificates::*;
    use crate::security::ca::{Signer, generate_ca};

    #[test]
    fn server_certificate_age_comes_from_its_validity() {
        let issued_at_ms = 1_700_000_000_000;
        let (ca_key, ca) = generate_ca(issued_at_ms).unwrap();
        let ca = Arc::new(Ca::read(&ca).unwrap());
        let signer = Signer::open(&ca_key, ca.clone()).unwrap();
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        let leaf = signer.server(&["m5.example".to_owned()], &key, issued_at_ms).unwrap();
        let read = server_read(&leaf).unwrap();
        let fits = |names: &[&str], key: &KeyPair, now| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            is_valid_for(&read, key, &names, now)
        };
        assert!(
            fits(&["M5.example."], &key, issued_at_ms)
                && !fits(&["m5.example", "box"], &key, issued_at_ms)
        );
        assert!(!fits(&["m5.example"], &KeyPair::generate().unwrap(), issued_at_ms));
        assert!(
            !fits(&["m5.example"], &key, issued_at_ms - 24 * 3_600_000),
            "of a machine whose clock is ahead"
        );
        assert!(!fits(&["m5.example"], &key, issued_at_ms + SERVER_LIFETIME_MS));
        let served = ca.chain(leaf, &key).unwrap();
        let day = 24 * 3600 * 1000;
        assert!(!is_server_renewal_due(&ca, &served, issued_at_ms + 29 * day));
        // This also holds after a restart, and after it has expired.
        assert!(
            is_server_renewal_due(&ca, &served, issued_at_ms + 31 * day)
                && is_server_renewal_due(&ca, &served, issued_at_ms + 91 * day)
        );
    }
}
