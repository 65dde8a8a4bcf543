//! Loads certificates and keys from files written by any tool, with blocks in any order.
//!
//! ```text
//!  certificate file ─► every certificate in it ─┬─► the one of the key ─► issuer by issuer ─► chain
//!  key file ─► the first private key in it ─────┘         └ an issuer is missing, or the order differed: a warning
//! ```

use crate::base::pem::{self, Block};
use rustls::InconsistentKeys;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs1KeyDer, PrivateSec1KeyDer};
use rustls::sign::CertifiedKey;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use x509_parser::certificate::X509Certificate;
use x509_parser::parse_x509_certificate;

/// Paths of a certificate and its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    /// The certificate and its intermediates.
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// The files cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{file}: {what}")]
pub struct CertificateError {
    file: String,
    what: String,
}

/// A certificate with its chain and key.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// Leaf first; each following certificate signed the previous one.
    pub certified: Arc<CertifiedKey>,
    /// Problems that may make clients reject the chain. Each names the file.
    pub warnings: Vec<String>,
}

fn file_error<'a>(file: &'a Path) -> impl Fn(&dyn ToString) -> CertificateError + 'a {
    move |what| CertificateError { file: file.display().to_string(), what: what.to_string() }
}

fn read(file: &Path) -> Result<(Vec<u8>, Vec<Block>), CertificateError> {
    let bytes = std::fs::read(file).map_err(|e| file_error(file)(&e))?;
    // DER, which is binary, begins with a SEQUENCE.
    let blocks = if bytes.first() == Some(&0x30) { Ok(Vec::new()) } else { pem::decode(&bytes) };
    Ok((bytes, blocks.map_err(|e| file_error(file)(&e))?))
}

/// Reads all certificates in a file.
pub fn certificates_read(file: &Path) -> Result<Vec<CertificateDer<'static>>, CertificateError> {
    let (bytes, blocks) = read(file)?;
    let mut found = Vec::new();
    for block in &blocks {
        match block.label.as_str() {
            "CERTIFICATE" | "X509 CERTIFICATE" | "TRUSTED CERTIFICATE" => found.push(&block.der),
            "PKCS7" | "CMS" => {
                let what = "the file is PKCS #7; extract its certificates with `openssl pkcs7 \
                     -print_certs -in FILE`";
                return Err(file_error(file)(&what));
            }
            _ => {}
        }
    }
    if blocks.is_empty() && !bytes.is_empty() {
        found.push(&bytes);
    }
    let certificate = |der: &Vec<u8>| -> Result<CertificateDer<'static>, CertificateError> {
        let (rest, _) = parse_x509_certificate(der).map_err(|_| match blocks.is_empty() {
            true => file_error(file)(
                &"no certificate found; for a .pfx or .p12 file, extract its contents with `openssl pkcs12 -nodes -in FILE`",
            ),
            false => file_error(file)(&"the file contains a malformed certificate"),
        })?;
        // OpenSSL appends trust settings to a trusted certificate.
        let length = der.len() - rest.len();
        Ok(CertificateDer::from(der.get(..length).unwrap_or_default().to_vec()))
    };
    let found: Vec<_> = found.into_iter().map(certificate).collect::<Result<_, _>>()?;
    if found.is_empty() { Err(file_error(file)(&"no certificate found")) } else { Ok(found) }
}

fn key_read(file: &Path) -> Result<PrivateKeyDer<'static>, CertificateError> {
    let (bytes, blocks) = read(file)?;
    let encrypted = "the key is encrypted; decrypt it with `openssl pkey -in FILE -out NEW`";
    for Block { label, der, encrypted: sealed } in blocks {
        match label.as_str() {
            _ if sealed => return Err(file_error(file)(&encrypted)),
            "ENCRYPTED PRIVATE KEY" => return Err(file_error(file)(&encrypted)),
            "PRIVATE KEY" => return Ok(PrivateKeyDer::Pkcs8(der.into())),
            "RSA PRIVATE KEY" => return Ok(PrivateKeyDer::Pkcs1(PrivatePkcs1KeyDer::from(der))),
            "EC PRIVATE KEY" => return Ok(PrivateKeyDer::Sec1(PrivateSec1KeyDer::from(der))),
            "OPENSSH PRIVATE KEY" => {
                return Err(file_error(file)(
                    &"this is an SSH key, not a certificate's private key",
                ));
            }
            _ => {}
        }
    }
    let key = PrivateKeyDer::try_from(bytes);
    key.map_err(|_| file_error(file)(&"no private key found"))
}

impl CertificateFiles {
    /// Reads both files. An error names the file.
    pub fn read(&self) -> Result<Loaded, CertificateError> {
        let certificates = certificates_read(&self.certificate)?;
        let key = key_read(&self.key)?;
        let provider = crate::base::tls::crypto_provider();
        let key = provider.key_provider.load_private_key(key).map_err(|_| {
            let what =
                "unsupported key type; use RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519";
            file_error(&self.key)(&what)
        })?;
        let matches_key = |certificate: &CertificateDer<'static>| {
            let one = CertifiedKey::new(vec![certificate.clone()], key.clone());
            match one.keys_match() {
                Ok(()) | Err(rustls::Error::InconsistentKeys(InconsistentKeys::Unknown)) => true,
                Err(_) => false,
            }
        };
        let leaf = certificates.iter().position(matches_key).ok_or_else(|| {
            let what =
                format!("the key does not match any certificate in {}", self.certificate.display());
            file_error(&self.key)(&what)
        })?;
        let (chain, mut warnings) = build_chain(&certificates, leaf);
        for warning in &mut warnings {
            *warning = format!("{}: {warning}", self.certificate.display());
        }
        Ok(Loaded { certified: Arc::new(CertifiedKey::new(chain, key)), warnings })
    }
}

/// Builds the chain from `leaf`, issuer by issuer, and returns it with warnings.
fn build_chain(
    all: &[CertificateDer<'static>],
    leaf: usize,
) -> (Vec<CertificateDer<'static>>, Vec<String>) {
    let parsed: Vec<X509Certificate<'_>> =
        all.iter().filter_map(|der| Some(parse_x509_certificate(der).ok()?.1)).collect();
    let (mut chain, mut missing) = (vec![leaf], None);
    while let Some(last) = chain.last().and_then(|at| parsed.get(*at)) {
        if last.issuer().as_raw() == last.subject().as_raw() {
            break;
        }
        let issued = |(at, other): (usize, &X509Certificate<'_>)| {
            let is = other.subject().as_raw() == last.issuer().as_raw() && !chain.contains(&at);
            is.then_some(at)
        };
        let Some(next) = parsed.iter().enumerate().find_map(issued) else {
            let name = last.issuer().iter_common_name().next().and_then(|name| name.as_str().ok());
            missing = Some(name.map_or_else(|| last.issuer().to_string(), str::to_owned));
            break;
        };
        chain.push(next);
    }
    let mut warnings = Vec::new();
    let unused = all.len() - chain.len();
    // Clients already have the last issuer, which is a root, but no intermediates.
    if let Some(name) = missing.filter(|_| chain.len() == 1 || unused > 0) {
        warnings.push(format!(
            "the certificate of its issuer {name:?} is missing, so clients that lack it will reject this certificate; add it to the file"
        ));
    }
    if !chain.iter().copied().eq(0..chain.len()) {
        warnings.push(
            "the certificates are out of order in the file; the controller sorts them, so no \
             action is needed"
                .to_owned(),
        );
    }
    if unused > 0 {
        warnings.push(format!(
            "{unused} certificates in the file are not part of this chain and are not sent to \
             clients; check that it is the right file"
        ));
    }
    (chain.iter().filter_map(|at| all.get(*at).cloned()).collect(), warnings)
}

#[cfg(test)]
mod tests {
    use crate::security::ca::files::*;
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

    /// Returns a certificate with this name, signed by `issuer` or self-signed.
    fn make_certificate(
        name: &str,
        key: &KeyPair,
        issuer: Option<&Issuer<'_, &KeyPair>>,
    ) -> String {
        let mut params = CertificateParams::new(vec![format!("{name}.example")]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let signed = match issuer {
            Some(issuer) => params.signed_by(key, issuer),
            None => params.self_signed(key),
        };
        signed.unwrap().pem().replace("\r\n", "\n")
    }

    #[test]
    fn common_file_formats_are_read() {
        let keys = [0; 4].map(|_| KeyPair::generate().unwrap());
        let root = make_certificate("root", &keys[0], None);
        let by = |pem: &str, key| Issuer::from_ca_cert_pem(pem, key).unwrap();
        let middle = make_certificate("middle", &keys[1], Some(&by(&root, &keys[0])));
        let low = make_certificate("low", &keys[2], Some(&by(&middle, &keys[1])));
        let leaf = make_certificate("leaf", &keys[3], Some(&by(&low, &keys[2])));
        let key = keys[3].serialize_pem().replace("\r\n", "\n");
        let dir = tempfile::tempdir().unwrap();
        let files = CertificateFiles {
            certificate: dir.path().join("page.pem"),
            key: dir.path().join("page.key"),
        };
        let check = |what: &str, pem: &[u8], key: &[u8], wanted: Result<(usize, &str), &str>| {
            std::fs::write(&files.certificate, pem).unwrap();
            std::fs::write(&files.key, key).unwrap();
            match (files.read(), wanted) {
                (Ok(read), Ok((length, warning))) => {
                    let text = read.warnings.join("\n");
                    assert_eq!(read.certified.cert.len(), length, "{what}: {text}");
                    assert_eq!(text.is_empty(), warning.is_empty(), "{what}: {text}");
                    assert!(text.contains(warning), "{what}: {text}");
                }
                (Err(error), Err(cause)) => {
                    assert!(error.to_string().contains(cause), "{what}: {error}");
                }
                (read, _) => panic!("{what}: {read:?}"),
            }
        };
        let full = format!("{leaf}{low}{middle}{root}");
        let glued = format!("{}{}", leaf.trim_end(), low);
        let der = pem::decode(leaf.as_bytes()).unwrap().remove(0).der;
        let sealed = key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY");
        let other = KeyPair::generate().unwrap().serialize_pem();
        for (what, pem, key, wanted) in [
            ("in order", full.as_bytes(), key.as_bytes(), Ok((4, ""))),
            (
                "without its root",
                format!("{leaf}{low}{middle}").as_bytes(),
                key.as_bytes(),
                Ok((3, "")),
            ),
            ("glued", glued.as_bytes(), key.as_bytes(), Ok((2, ""))),
            (
                "with a mark",
                format!("\u{feff}{leaf}{low}").as_bytes(),
                format!("\u{feff}{key}").as_bytes(),
                Ok((2, "")),
            ),
            (
                "of Windows",
                glued.replace('\n', "\r\n").as_bytes(),
                key.replace('\n', "\r\n").as_bytes(),
                Ok((2, "")),
            ),
            (
                "one file",
                format!("{key}{leaf}{low}").as_bytes(),
                format!("{key}{leaf}{low}").as_bytes(),
                Ok((2, "")),
            ),
            (
                "root first",
                format!("{root}{middle}{low}{leaf}").as_bytes(),
                key.as_bytes(),
                Ok((4, "out of order")),
            ),
            ("alone", leaf.as_bytes(), key.as_bytes(), Ok((1, "issuer \"low\" is missing"))),
            ("DER", der.as_slice(), key.as_bytes(), Ok((1, "issuer \"low\" is missing"))),
            (
                "with a gap",
                format!("{leaf}{middle}").as_bytes(),
                key.as_bytes(),
                Ok((1, "\"low\"")),
            ),
            (
                "encrypted",
                full.as_bytes(),
                sealed.as_bytes(),
                Err("page.key: the key is encrypted"),
            ),
            (
                "another key",
                full.as_bytes(),
                other.as_bytes(),
                Err("does not match any certificate in"),
            ),
            ("no key", full.as_bytes(), leaf.as_bytes(), Err("no private key found")),
            (
                "no certificate",
                key.as_bytes(),
                key.as_bytes(),
                Err("page.pem: no certificate found"),
            ),
            ("empty", "".as_bytes(), key.as_bytes(), Err("no certificate found")),
            ("truncated", &leaf.as_bytes()[..200], key.as_bytes(), Err("truncated")),
        ] {
            check(what, pem, key, wanted);
        }
    }
}
