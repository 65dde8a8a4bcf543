//! The trust anchors for a controller's certificate: its pinned CA, or else the system's CAs.

use crate::failure::Failure;
use cvlan_core::name::clean_pasted_secret;
use cvlan_link::tls::{client_config, crypto_provider};
use rustls::ClientConfig;
use rustls_platform_verifier::BuilderVerifierExt;
use std::sync::Arc;

/// Trusts only the CA with this pin.
pub fn pinned_config(pin: &str) -> Result<Arc<ClientConfig>, Failure> {
    client_config(parse_pin(pin)?, None).map_err(|e| Failure::new("tls", e.to_string()))
}

/// Trusts the system's CAs, or those in `SSL_CERT_FILE`.
pub fn system_config() -> Result<Arc<ClientConfig>, Failure> {
    let builder = ClientConfig::builder_with_provider(Arc::new(crypto_provider()))
        .with_safe_default_protocol_versions()
        .and_then(BuilderVerifierExt::with_platform_verifier)
        .map_err(|error| {
            let detail =
                format!("CVLAN_CA_PIN is not set, and the system's CAs are unusable: {error}");
            Failure::new("tls", detail).hint("set CVLAN_CA_PIN, or install ca-certificates")
        })?;
    Ok(Arc::new(builder.with_no_client_auth()))
}

/// Parses a pin of the form `sha256:HEX`.
pub fn parse_pin(text: &str) -> Result<[u8; 32], Failure> {
    let (mut pin, text) = ([0; 32], clean_pasted_secret(text));
    let hex = text.strip_prefix("sha256:").unwrap_or_default();
    hex::decode_to_slice(hex, &mut pin).map_err(|_| {
        Failure::usage(format!("{text:?} is not a valid pin: expected sha256: and 64 hex digits"))
            .hint("cvlan-api prints the pin at startup, in the line `log in with`")
    })?;
    Ok(pin)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pin_is_sha256_and_64_hex_digits() {
        let good = format!("sha256:{}", "0a".repeat(32));
        assert_eq!(parse_pin(&good).unwrap(), [10; 32]);
        for bad in [
            "",
            "sha256:",
            "0a",
            &good[7..],
            &good[..70],
            &format!("{good}00"),
            &good.replace('0', "g"),
        ] {
            assert_eq!(parse_pin(bad).unwrap_err().exit, crate::failure::USAGE, "{bad}");
        }
    }
}
