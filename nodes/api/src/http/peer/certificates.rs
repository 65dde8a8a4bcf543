//! Issues and renews this controller's server certificate and its cluster member certificate. They
//! are signed locally if the CA key is here, or else by a voter from a CSR. Their private keys
//! never leave this machine.
//!
//! ```text
//!  start    voter: a new key, in memory        follower: keys/doors.key and keys/doors.pem, as long as they fit; else a CSR
//!  daily    the doors' at a third of its life, the member's at two thirds
//!  a new CA in the log ─► keys/, then both certificates anew ─► the log knows that this member trusts the new CA
//! ```

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::cluster::runtime::FIRST_STATE;
use crate::security::ca::{Ca, CaError, Host, Live, SERVER_MS, Server, server_read};
use crate::security::cluster_keys::{Secrets, ca_keep};
use crate::security::identity::{
    Fit, IdentityError, ca_publish, certificate_write, certified, due, fits, own_key,
};
use crate::security::key_files::KeysError;
use crate::service::App;
use crate::service::ca;
use cvlan_core::ca::CaLearner;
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
    Refused(Problem),
}

impl From<Problem> for ServerCertificateError {
    fn from(problem: Problem) -> Self {
        Self::Refused(problem)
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
const RENEW_EVERY: Duration = Duration::from_secs(24 * 3600);
const RENEW_AGAIN: Duration = Duration::from_secs(600);
/// Retry interval during a CA rotation, since a voter may adopt the new CA slightly later.
const CA_AGAIN: Duration = Duration::from_secs(2);
/// Delay before asking a voter again at startup.
const AGAIN: Duration = Duration::from_millis(500);

/// Time allowed for a joining member's addresses to reach the log.
const TOLD: Duration = Duration::from_secs(5);

/// Returns the listeners' certificate for these names, at startup.
pub async fn doors_certificate(
    app: &App,
    names: &[String],
) -> Result<Arc<CertifiedKey>, ServerCertificateError> {
    if app.security.cluster_keys.get().is_none()
        && let Some((kept, fresh)) = doors_kept(app, names)?
    {
        if fresh {
            return Ok(kept);
        }
        return Ok(doors_new(app, names).await.unwrap_or(kept));
    }
    if app.security.cluster_keys.get().is_none() {
        // A voter rejects names of other members, unless the log lists them for this member too.
        let _ = timeout(TOLD, app.applied.subscribe().wait_for(|_| is_told(app))).await;
    }
    let end = Instant::now() + FIRST_STATE;
    loop {
        match doors_new(app, names).await {
            // This member's announcement may not have reached the voter yet.
            Err(problem) if problem.retry_after.is_some() && Instant::now() < end => {
                sleep(AGAIN).await
            }
            made => return Ok(made?),
        }
    }
}

/// Returns true once the log has this member's advertised API and agent URLs.
fn is_told(app: &App) -> bool {
    let (head, site) = (app.log.head(), &app.site);
    head.machine.members.get(&app.member).is_some_and(|member| {
        member.node_urls.iter().eq(&site.node_urls) && member.api_urls.iter().eq(&site.api_urls)
    })
}

/// Loads the stored certificate, and whether it is fresh. Returns `None` if it has expired or is
/// for other names.
fn doors_kept(
    app: &App,
    names: &[String],
) -> Result<Option<(Arc<CertifiedKey>, bool)>, ServerCertificateError> {
    let Some((key, pem)) = app.security.keys.doors()? else { return Ok(None) };
    let Ok(leaf) = CertificateDer::from_pem_slice(pem.as_bytes()) else { return Ok(None) };
    let ca = app.security.ca.now();
    let (Ok(key), Some(read)) = (KeyPair::from_pem(&key), server_read(&leaf)) else {
        return Ok(None);
    };
    let now = now_ms();
    if !ca.signed(&leaf) || !doors_fit(&read, &key, names, now) {
        return Ok(None);
    }
    let fresh = now + SERVER_MS / 3 < read.not_after_ms && ca.signs(&leaf);
    Ok(Some((ca.chain(leaf, &key)?, fresh)))
}

/// Returns true if the certificate is currently valid for this key and these names, after
/// normalising them.
fn doors_fit(read: &Server, key: &KeyPair, names: &[String], now_ms: u64) -> bool {
    let hosts = |names: &[String]| names.iter().map(|name| Host::of(name)).collect::<BTreeSet<_>>();
    let good = (read.not_before_ms..read.not_after_ms).contains(&now_ms);
    good && hosts(&read.names) == hosts(names) && read.key == key.public_key_raw()
}

async fn doors_new(app: &App, names: &[String]) -> Result<Arc<CertifiedKey>, Problem> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(Problem::internal)?;
    let leaf = match app.security.cluster_keys.get() {
        Some(secrets) => secrets.signer.server(names, &key, now_ms()).map_err(Problem::internal)?,
        None => {
            let leaf = asked(app, &key, names).await?;
            if !server_read(&leaf).is_some_and(|read| doors_fit(&read, &key, names, now_ms())) {
                return Err(Problem::internal(
                    "the certificate from a voter is not currently valid, or does not match \
                     these listeners",
                ));
            }
            app.security
                .keys
                .doors_write(&key.serialize_pem(), &leaf)
                .map_err(Problem::internal)?;
            leaf
        }
    };
    app.security.ca.now().chain(leaf, &key).map_err(Problem::internal)
}

/// Requests a certificate from a voter: a server certificate for these names, or the member
/// certificate if there are none.
async fn asked(
    app: &App,
    key: &KeyPair,
    names: &[String],
) -> Result<CertificateDer<'static>, Problem> {
    let csr = CertificateParams::default().serialize_request(key).map_err(Problem::internal)?;
    let wanted = CertificateRequest { csr: csr.der().to_vec(), names: names.to_vec() };
    let answer = app.peers.voters.ask(Kind::Certificate(wanted), true).await?;
    let made = CertificateDer::from(answer.certificate);
    if app.security.ca.now().signed(&made) {
        Ok(made)
    } else {
        // One of the two may not have adopted the new CA yet.
        let detail = "the certificate from a voter was not issued by this CA";
        Err(Problem::later(StatusCode::SERVICE_UNAVAILABLE, "ca_not_ready", detail, 1))
    }
}

/// Renews the server and member certificates, and follows CA rotations.
pub async fn renew(app: Arc<App>, doors: Arc<Live>, names: Vec<String>, own: Arc<Live>) {
    let mut applied = app.applied.subscribe();
    loop {
        let mut next = RENEW_EVERY;
        if let Err(problem) = ca_follow(&app).await {
            tracing::error!(detail = %problem.detail, "the certificate authority has changed, and this member cannot adopt the new one");
            next = CA_AGAIN;
        }
        match own_renewed(&app).await {
            Ok(Some(new)) => own.set(new),
            Ok(None) => {}
            Err(problem) => {
                tracing::error!(detail = %problem.detail, "cannot renew the cluster member certificate");
                next = next.min(RENEW_AGAIN);
            }
        }
        if doors_due(&app.security.ca.now(), &doors.now(), now_ms()) {
            match doors_new(&app, &names).await {
                Ok(new) => doors.set(new),
                Err(problem) => {
                    tracing::error!(detail = %problem.detail, "cannot renew the listeners' certificate");
                    next = next.min(RENEW_AGAIN);
                }
            }
        }
        if !cluster_key_follow(&app).await {
            next = next.min(CA_AGAIN);
        }
        if !ca_learned(&app, &doors.now(), &own.now()).await {
            next = next.min(CA_AGAIN);
        }
        let other_keys = async {
            while follows(&app) {
                if applied.changed().await.is_err() {
                    return std::future::pending().await;
                }
            }
        };
        tokio::select! {
            () = sleep(next) => {}
            () = other_keys => {}
        }
    }
}

/// Returns true if this member uses the log's current CA and cluster key.
fn follows(app: &App) -> bool {
    let (head, security) = (app.log.head(), &app.security);
    let system = &head.machine.system;
    security.ca.now().is_of(system)
        && security.cluster_keys.get().is_none_or(|secrets| secrets.seals_for(system))
}

/// Adopts the log's current cluster key. Returns false if it must be retried.
async fn cluster_key_follow(app: &Arc<App>) -> bool {
    let shared = app.clone();
    let followed = tokio::task::spawn_blocking(move || {
        let (head, security) = (shared.log.head(), &shared.security);
        security.cluster_keys.cluster_follow(&security.keys, &head.machine.system)
    });
    match followed.await.map_err(Problem::internal) {
        Ok(Ok(is_here)) => {
            if !is_here {
                tracing::error!(
                    "the log's secrets are sealed under a cluster key that this member does not \
                     have; run `cvlanctl cluster key replace` again to have another voter send it"
                );
            }
            is_here
        }
        Ok(Err(problem)) | Err(problem) => {
            tracing::error!(detail = %problem.detail, "cannot save the new cluster key");
            false
        }
    }
}

/// Adopts the log's CA if it is new to this member. The CA's key is durable before it signs
/// anything.
async fn ca_follow(app: &Arc<App>) -> Result<(), Problem> {
    if app.security.ca.now().is_of(&app.log.head().machine.system) {
        return Ok(());
    }
    let app = app.clone();
    let followed = tokio::task::spawn_blocking(move || {
        let head = app.log.head();
        let (system, security) = (&head.machine.system, &app.security);
        let ca = Arc::new(Ca::of(system)?);
        let secrets = security.cluster_keys.get();
        let secrets = secrets.map(|secrets| {
            let first_ca_key = secrets.signer.key_pem();
            Secrets::of(system, secrets.cluster.clone(), &first_ca_key, ca.clone())
        });
        let secrets = secrets.transpose()?;
        let signer = secrets.as_ref().map(|secrets| &*secrets.signer);
        ca_keep(&security.keys, &ca, signer).map_err(Problem::internal)?;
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
async fn ca_learned(app: &App, doors: &CertifiedKey, own: &CertifiedKey) -> bool {
    let (ca, member) = (app.security.ca.now(), app.member);
    let head = app.log.head();
    if ca.former().is_none() || head.machine.system.ca.learned.contains(&member.uuid()) {
        return true;
    }
    let signs = |shown: &CertifiedKey| shown.cert.first().is_some_and(|leaf| ca.signs(leaf));
    let learned = async {
        match signs(doors) && signs(own) {
            true => ca::note(app, CaLearner::Member(member)).await.is_ok(),
            false => false,
        }
    };
    learned.await
}

/// Returns true if a third of the certificate's lifetime has passed, the current CA did not sign
/// it, or its chain ends in a retired CA. Its age is read from the certificate, which may predate a
/// restart.
fn doors_due(ca: &Ca, served: &CertifiedKey, now_ms: u64) -> bool {
    // Leaf, cross certificate and former CA.
    let leads_to_former = served.cert.len() > 2;
    let leaf = served.cert.first().filter(|leaf| ca.signs(leaf));
    let leaf = leaf.filter(|_| ca.former().is_some() || !leads_to_former);
    let read = leaf.and_then(|leaf| server_read(leaf));
    read.is_none_or(|read| now_ms + SERVER_MS / 3 * 2 >= read.not_after_ms)
}

/// Renews the member certificate if it is due.
async fn own_renewed(app: &App) -> Result<Option<Arc<CertifiedKey>>, Problem> {
    let broken = |e: IdentityError| Problem::internal(e);
    let (member, signs) = (app.member.0, app.security.cluster_keys.get().is_some());
    let ca = app.security.ca.now();
    if !due(&app.security.keys, &ca, signs, member, now_ms()).map_err(broken)? {
        return Ok(None);
    }
    if !signs {
        let key = own_key(&app.security.keys).map_err(broken)?;
        let made = asked(app, &key, &[]).await?;
        // Keep the current certificate rather than store one that no peer accepts.
        match fits(&ca, &made, member, &key, now_ms()) {
            Fit::Good(_) => {}
            fit @ (Fit::Early | Fit::Ended | Fit::Other) => {
                return Err(Problem::internal(format!(
                    "the certificate from a voter is unusable: {fit:?}"
                )));
            }
        }
        // If the cluster keys arrived in the meantime, a better certificate has already been
        // stored.
        if app.security.cluster_keys.get().is_none() {
            certificate_write(&app.security.keys, &made).map_err(broken)?;
        }
    }
    let secrets = app.security.cluster_keys.get();
    let signer = secrets.as_ref().map(|secrets| &*secrets.signer);
    certified(&app.security.keys, &ca, signer, member, now_ms()).map(Some).map_err(broken)
}

impl From<CaError> for Problem {
    fn from(e: CaError) -> Self {
        Self::internal(e)
    }
}

#[cfg(test)]
mod tests {
    use crate::http::peer::certificates::*;
    use crate::security::ca::{Signer, ca_make};

    #[test]
    fn a_doors_certificate_is_as_old_as_it_says() {
        let made = 1_700_000_000_000;
        let (ca_key, ca) = ca_make(made).unwrap();
        let ca = Arc::new(Ca::read(&ca).unwrap());
        let signer = Signer::open(&ca_key, ca.clone()).unwrap();
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
        let leaf = signer.server(&["m5.example".to_owned()], &key, made).unwrap();
        let read = server_read(&leaf).unwrap();
        let fits = |names: &[&str], key: &KeyPair, now| {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            doors_fit(&read, key, &names, now)
        };
        assert!(fits(&["M5.example."], &key, made) && !fits(&["m5.example", "box"], &key, made));
        assert!(!fits(&["m5.example"], &KeyPair::generate().unwrap(), made));
        assert!(
            !fits(&["m5.example"], &key, made - 24 * 3_600_000),
            "of a machine whose clock is ahead"
        );
        assert!(!fits(&["m5.example"], &key, made + SERVER_MS));
        let served = ca.chain(leaf, &key).unwrap();
        let day = 24 * 3600 * 1000;
        assert!(!doors_due(&ca, &served, made + 29 * day));
        // This also holds after a restart, and after it has expired.
        assert!(
            doors_due(&ca, &served, made + 31 * day) && doors_due(&ca, &served, made + 91 * day)
        );
    }
}
