//! The CAs whose certificates machines and gateways may show: the cluster's, and that of an outside step-ca.
//!
//! An outside CA signs for others, too. So a certificate of it counts only with the key that the log knows of the machine
//! (`service::certificate`). Controllers never accept it from each other: their port trusts [`LiveCa`] alone.

use crate::base::pem;
use crate::base::tls::verify_handshake_signatures;
use crate::security::ca::{CaError, LiveCa, signed_by};
use crate::security::key_files::{Keys, KeysError};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DistinguishedName, Error, RootCertStore};
use serde::{Deserialize, Serialize};
use std::fmt::{Debug, Formatter};
use std::sync::{Arc, PoisonError, RwLock};

/// The file in keys/ with the outside CAs. They stay trusted when an operator takes the setting away: machines have
/// certificates of them.
const FILE: &str = "outside-ca";
/// Roots and intermediate CAs that are kept, each.
const KEPT_MAX: usize = 16;

/// Certificates of outside CAs, PEM, newest last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Outside {
    roots: Vec<String>,
    intermediates: Vec<String>,
}

/// What is trusted beside the cluster's CA.
#[derive(Default)]
struct Trust {
    outside: Outside,
    /// Roots and intermediate CAs, DER.
    issuers: Vec<CertificateDer<'static>>,
    clients: Option<Arc<dyn ClientCertVerifier>>,
}

/// The CAs of machines and gateways. TLS asks them at every handshake.
pub struct MachineCas {
    own: Arc<LiveCa>,
    trust: RwLock<Arc<Trust>>,
    restored_ms: Option<u64>,
}

impl Trust {
    fn new(outside: Outside) -> Result<Self, CaError> {
        let broken = |e: &dyn std::fmt::Display| CaError::Broken(e.to_string());
        let read =
            |pem: &String| CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|e| broken(&e));
        let roots: Vec<_> = outside.roots.iter().map(read).collect::<Result<_, _>>()?;
        let mut issuers = roots.clone();
        for pem in &outside.intermediates {
            issuers.push(read(pem)?);
        }
        if roots.is_empty() {
            return Ok(Self { outside, ..Self::default() });
        }
        let mut store = RootCertStore::empty();
        roots.into_iter().try_for_each(|root| store.add(root))?;
        let provider = Arc::new(crate::base::tls::crypto_provider());
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::new(store), provider);
        let clients = clients.build().map_err(|e| broken(&e))?;
        Ok(Self { outside, issuers, clients: Some(clients) })
    }
}

impl MachineCas {
    /// With the outside CAs in keys/.
    pub fn open(own: Arc<LiveCa>, keys: &Keys) -> Result<Arc<Self>, CaError> {
        let kept = keys.json_read::<Outside>(FILE);
        let kept = kept.map_err(|e: KeysError| CaError::Broken(e.to_string()))?;
        let trust = Trust::new(kept.unwrap_or_default())?;
        let restored_ms = keys.restored_ms().map_err(|e| CaError::Broken(e.to_string()))?;
        Ok(Arc::new(Self { own, trust: RwLock::new(Arc::new(trust)), restored_ms }))
    }

    /// Copies the outside CAs, so that a restored controller accepts their certificates.
    pub fn copy_outside(from: &Keys, to: &Keys) -> Result<(), KeysError> {
        from.json_read::<Outside>(FILE)?.map_or(Ok(()), |outside| to.json_write(FILE, &outside))
    }

    /// When this member restored a backup. Agents may have certificates from a CA that the restored log lacks.
    pub fn restored_ms(&self) -> Option<u64> {
        self.restored_ms
    }

    /// Returns true if the issuer alone does not prove that this certificate, DER, belongs to its subject. An outside
    /// CA also signs for others. A CA that a restore lost still has a valid cross certificate.
    pub fn needs_registered_key(&self, certificate: &[u8]) -> bool {
        self.has_outside() || !self.own.now().ever_signed(certificate)
    }

    fn trust(&self) -> Arc<Trust> {
        self.trust.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Trusts the root of an outside CA from the next handshake on, and knows these intermediate CAs of it.
    pub fn learn(
        &self,
        keys: &Keys,
        root: &[u8],
        intermediates: &[Vec<u8>],
    ) -> Result<(), CaError> {
        let mut next = self.trust().outside.clone();
        let add = |known: &mut Vec<String>, der: &[u8]| {
            let pem = pem::encode("CERTIFICATE", der);
            if !known.contains(&pem) {
                known.push(pem);
                known.drain(..known.len().saturating_sub(KEPT_MAX));
            }
        };
        add(&mut next.roots, root);
        let signed = intermediates.iter().filter(|der| signed_by(root, der));
        signed.for_each(|der| add(&mut next.intermediates, der));
        if next == self.trust().outside {
            return Ok(());
        }
        let trust = Trust::new(next.clone())?;
        keys.json_write(FILE, &next).map_err(|e| CaError::Broken(e.to_string()))?;
        *self.trust.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(trust);
        Ok(())
    }

    /// True if a CA of this cluster, or an outside one, signed the certificate, DER, also if it is over.
    pub fn ever_signed(&self, certificate: &[u8]) -> bool {
        self.own.now().ever_signed(certificate) || self.is_outside(certificate)
    }

    /// True if an outside CA signed the certificate, DER.
    pub fn is_outside(&self, certificate: &[u8]) -> bool {
        self.trust().issuers.iter().any(|issuer| signed_by(issuer, certificate))
    }

    /// True if certificates of outside CAs are accepted.
    pub fn has_outside(&self) -> bool {
        !self.trust().issuers.is_empty()
    }
}

impl Debug for MachineCas {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        write!(f, "MachineCas({:?}, {} outside)", self.own, self.trust().issuers.len())
    }
}

impl ClientCertVerifier for MachineCas {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    /// Machines show the certificate that they have, whatever is named here.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.own.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let own = self.own.verify_client_cert(end_entity, intermediates, now);
        match &self.trust().clients {
            Some(outside) if own.is_err() => {
                outside.verify_client_cert(end_entity, intermediates, now).or(own)
            }
            _ => own,
        }
    }

    verify_handshake_signatures!();
}
