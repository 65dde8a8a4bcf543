//! The CAs trusted for machine and gateway certificates: the cluster's CA and an external step-ca.
//!
//! An external CA also signs for others, so its certificates count only with the machine's key
//! registered in the log (`service::certificate`). Controllers never accept it from each other: the
//! peer listener trusts only [`LiveCa`].

use crate::base::pem;
use crate::base::tls::verify_handshake_signatures;
use crate::security::ca::{CaError, LiveCa, expiry_ms_of, signed_by};
use crate::security::key_files::{Keys, KeysError};
use parking_lot::RwLock;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DistinguishedName, Error, RootCertStore};
use serde::{Deserialize, Serialize};
use std::fmt::{Debug, Formatter};
use std::sync::Arc;
use std::time::Duration;

/// The file in keys/ that lists external CAs. They stay trusted after the setting is removed,
/// because machines still hold their certificates.
const FILE: &str = "outside-ca";
/// Maximum number of stored roots, and of stored intermediates.
const STORED_MAX: usize = 16;

/// Certificates of external CAs, PEM, newest last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct ExternalCas {
    roots: Vec<String>,
    intermediates: Vec<String>,
}

/// The CAs trusted in addition to the cluster's CA.
#[derive(Default)]
struct Trust {
    external: ExternalCas,
    /// Roots and intermediate CAs, DER.
    issuers: Vec<CertificateDer<'static>>,
    clients: Option<Arc<dyn ClientCertVerifier>>,
}

/// The CAs trusted for machines and gateways. TLS reads them on every handshake.
pub struct MachineCas {
    own: Arc<LiveCa>,
    trust: RwLock<Arc<Trust>>,
    restored_ms: Option<u64>,
}

impl Trust {
    fn new(external: ExternalCas) -> Result<Self, CaError> {
        let broken = |e: &dyn std::fmt::Display| CaError::Broken(e.to_string());
        let read =
            |pem: &String| CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|e| broken(&e));
        let roots: Vec<_> = external.roots.iter().map(read).collect::<Result<_, _>>()?;
        let mut issuers = roots.clone();
        for pem in &external.intermediates {
            issuers.push(read(pem)?);
        }
        if roots.is_empty() {
            return Ok(Self { external, ..Self::default() });
        }
        let mut store = RootCertStore::empty();
        roots.into_iter().try_for_each(|root| store.add(root))?;
        let provider = Arc::new(crate::base::tls::crypto_provider());
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::new(store), provider);
        let clients = clients.build().map_err(|e| broken(&e))?;
        Ok(Self { external, issuers, clients: Some(clients) })
    }
}

impl MachineCas {
    /// Loads the external CAs from keys/.
    pub fn open(own: Arc<LiveCa>, keys: &Keys) -> Result<Arc<Self>, CaError> {
        let stored = keys.json_read::<ExternalCas>(FILE);
        let stored = stored.map_err(|e: KeysError| CaError::Broken(e.to_string()))?;
        let trust = Trust::new(stored.unwrap_or_default())?;
        let restored_ms = keys.restored_ms().map_err(|e| CaError::Broken(e.to_string()))?;
        Ok(Arc::new(Self { own, trust: RwLock::new(Arc::new(trust)), restored_ms }))
    }

    /// Copies the external CAs, so that a restored controller accepts their certificates.
    pub fn copy_external(from: &Keys, to: &Keys) -> Result<(), KeysError> {
        from.json_read::<ExternalCas>(FILE)?
            .map_or(Ok(()), |external| to.json_write(FILE, &external))
    }

    /// When this member restored a backup. Agents may have certificates from a CA that the restored log lacks.
    pub fn restored_ms(&self) -> Option<u64> {
        self.restored_ms
    }

    /// Returns true if the issuer alone does not prove that this certificate, DER, belongs to its
    /// subject. An external CA also signs for others. A CA that a restore lost still has a valid
    /// cross certificate.
    pub fn needs_registered_key(&self, certificate: &[u8]) -> bool {
        self.has_external() || !self.own.now().ever_signed(certificate)
    }

    fn trust(&self) -> Arc<Trust> {
        self.trust.read().clone()
    }

    /// Trusts the root of an external CA from the next handshake on, and stores its intermediates.
    pub fn trust_external(
        &self,
        keys: &Keys,
        root: &[u8],
        intermediates: &[Vec<u8>],
    ) -> Result<(), CaError> {
        let mut next = self.trust().external.clone();
        let add = |list: &mut Vec<String>, der: &[u8]| {
            let pem = pem::encode("CERTIFICATE", der);
            if !list.contains(&pem) {
                list.push(pem);
                list.drain(..list.len().saturating_sub(STORED_MAX));
            }
        };
        add(&mut next.roots, root);
        let signed = intermediates.iter().filter(|der| signed_by(root, der));
        signed.for_each(|der| add(&mut next.intermediates, der));
        if next == self.trust().external {
            return Ok(());
        }
        let trust = Trust::new(next.clone())?;
        keys.json_write(FILE, &next).map_err(|e| CaError::Broken(e.to_string()))?;
        *self.trust.write() = Arc::new(trust);
        Ok(())
    }

    /// Returns true if a CA of this cluster or an external CA signed the certificate (DER), even if
    /// it has expired.
    pub fn ever_signed(&self, certificate: &[u8]) -> bool {
        self.own.now().ever_signed(certificate) || self.is_external(certificate)
    }

    /// Returns true if an external CA signed the certificate (DER).
    pub fn is_external(&self, certificate: &[u8]) -> bool {
        self.trust().issuers.iter().any(|issuer| signed_by(issuer, certificate))
    }

    /// Returns true if certificates of external CAs are accepted.
    pub fn has_external(&self) -> bool {
        !self.trust().issuers.is_empty()
    }
}

impl Debug for MachineCas {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        write!(f, "MachineCas({:?}, {} external)", self.own, self.trust().issuers.len())
    }
}

impl ClientCertVerifier for MachineCas {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    /// Machines present their certificate regardless of these hints.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.own.root_hint_subjects()
    }

    /// An expired certificate passes, because a TLS alert cannot tell an agent that it was disabled or removed.
    /// Each request checks the expiry, as it must for a resumed session.
    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let expiry = expiry_ms_of(end_entity).map(Duration::from_millis);
        let now = expiry.map_or(now, |expiry| now.min(UnixTime::since_unix_epoch(expiry)));
        let own = self.own.verify_client_cert(end_entity, intermediates, now);
        match &self.trust().clients {
            Some(external) if own.is_err() => {
                external.verify_client_cert(end_entity, intermediates, now).or(own)
            }
            _ => own,
        }
    }

    verify_handshake_signatures!();
}
