//! HTTP sinks, which accept a POST of NDJSON, and the TLS configuration of all sinks.

use super::source::SinkBatch;
use crate::base::causes::request_causes;
use crate::base::proxy;
use crate::security::ca::{CertificateFiles, LiveCertificate, certificates_read};
use reqwest::{Client, Url, header};
use rustls::ClientConfig;
use std::path::PathBuf;
use std::sync::Arc;

/// TLS files for sinks. They are reread for each connection.
#[derive(Clone, Debug, Default)]
pub struct TlsFiles {
    /// The CAs that verify sinks' certificates, PEM. Without it no sink is trusted.
    pub ca: Option<PathBuf>,
    /// The client certificate, for sinks that request one.
    pub certificate: Option<CertificateFiles>,
}

impl TlsFiles {
    pub(super) fn config(&self) -> Result<ClientConfig, String> {
        let mut roots = rustls::RootCertStore::empty();
        if let Some(path) = &self.ca {
            for certificate in certificates_read(path).map_err(|e| e.to_string())? {
                roots.add(certificate).map_err(|e| format!("{}: {e}", path.display()))?;
            }
        }
        let provider = Arc::new(crate::base::tls::crypto_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|e| e.to_string())?
            .with_root_certificates(roots);
        Ok(match &self.certificate {
            None => builder.with_no_client_auth(),
            Some(files) => {
                let loaded = files.read().map_err(|e| e.to_string())?;
                builder.with_client_cert_resolver(LiveCertificate::new(loaded.certified))
            }
        })
    }
}

/// A URL that accepts NDJSON.
pub(super) struct Http {
    client: Client,
    url: Url,
}

impl Http {
    pub(super) fn open(url: &Url, tls: &TlsFiles) -> Result<Self, String> {
        let client = proxy::client_builder()?.tls_backend_preconfigured(tls.config()?);
        let client = client.redirect(reqwest::redirect::Policy::none()).build();
        Ok(Self { client: client.map_err(request_causes)?, url: url.clone() })
    }

    pub(super) async fn send(&self, batch: SinkBatch) -> Result<(), String> {
        let request =
            self.client.post(self.url.clone()).header(header::CONTENT_TYPE, "application/x-ndjson");
        let response = request
            .header("idempotency-key", batch.idempotency_key)
            .body(batch.bytes)
            .send()
            .await
            .map_err(request_causes)?;
        match response.status().is_success() {
            true => Ok(()),
            false => Err(format!("the sink returned {}", response.status())),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::service::sinks::http_client::*;

    #[tokio::test]
    async fn error_message_contains_no_secret() {
        let url = Url::parse("http://user:secret@127.0.0.1:9/secret?key=secret").unwrap();
        let message = Http::open(&url, &TlsFiles::default())
            .unwrap()
            .send(SinkBatch { idempotency_key: "1".into(), bytes: Vec::new() })
            .await
            .unwrap_err();
        assert!(!message.contains("secret") && message.contains("refused"), "{message}");
    }
}
