//! Symmetric signatures of Standard Webhooks 1.0.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use std::fs::File;
use std::io::Read as _;
use std::ops::RangeInclusive;
use std::path::Path;

const SECRET_PREFIX: &str = "whsec_";
/// The specification's limits for a decoded secret.
const SECRET_BYTES: RangeInclusive<usize> = 24..=64;
const SECRETS_MAX: usize = 4;
const FILE_BYTES_MAX: u64 = 4096;

/// The signing keys. There are several during a key rotation.
pub struct Secrets(Vec<hmac::Key>);

impl Secrets {
    pub(super) fn read(path: &Path) -> Result<Self, String> {
        let read = || {
            // Opening a pipe would block.
            if !std::fs::metadata(path)?.is_file() {
                return Err(std::io::Error::other("not a regular file"));
            }
            std::io::read_to_string(File::open(path)?.take(FILE_BYTES_MAX))
        };
        let secrets = read().map_err(|e| e.to_string()).and_then(|text| Self::parse(&text));
        secrets.map_err(|why| format!("secret-file {}: {why}", path.display()))
    }

    pub fn parse(text: &str) -> Result<Self, String> {
        let parse_key = |(secret, number): (&str, usize)| {
            let bytes = secret.strip_prefix(SECRET_PREFIX).and_then(|it| STANDARD.decode(it).ok());
            let bytes = bytes.filter(|bytes| SECRET_BYTES.contains(&bytes.len()));
            bytes.map(|bytes| hmac::Key::new(hmac::HMAC_SHA256, &bytes)).ok_or_else(|| {
                format!("line {number} must be {SECRET_PREFIX} and 24 to 64 bytes in base64")
            })
        };
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1..);
        let lines = lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
        let keys: Vec<_> = lines.map(parse_key).collect::<Result<_, _>>()?;
        match keys.len() {
            1..=SECRETS_MAX => Ok(Self(keys)),
            count => Err(format!("it has {count} secrets, but needs 1 to {SECRETS_MAX}")),
        }
    }

    /// The value of the header `webhook-signature`.
    pub(super) fn sign(&self, msg_id: &str, timestamp: u64, payload: &str) -> String {
        let content = format!("{msg_id}.{timestamp}.{payload}");
        let sign = |key| format!("v1,{}", STANDARD.encode(hmac::sign(key, content.as_bytes())));
        self.0.iter().map(sign).collect::<Vec<_>>().join(" ")
    }
}

pub fn generate_secret() -> String {
    format!("{SECRET_PREFIX}{}", STANDARD.encode(crate::base::random::bytes::<32>()))
}

#[cfg(test)]
mod tests {
    use crate::service::sinks::webhook::signature::*;

    fn secret(bytes: std::ops::Range<u8>) -> String {
        format!("whsec_{}\r\n", STANDARD.encode(Vec::from_iter(bytes)))
    }

    /// The expected values are from the Python library `standardwebhooks`.
    #[test]
    fn each_secret_gives_one_signature() {
        let secrets =
            Secrets::parse(&format!("\u{feff}{}\n# old\n{}", secret(0..32), secret(100..124)))
                .unwrap();
        assert_eq!(
            secrets.sign("00ff_7", 1_800_000_000, r#"{"text":"café"}"#),
            "v1,6fCAZOfeCSyJFOQro6RXx/vAUfhCd1m3F16y89bnrTE= \
             v1,r2/8mpvHUpOJt8TBngEOkICAJAiCBlJzkonNKP1TTkA="
        );
    }

    #[test]
    fn an_invalid_file_is_refused_without_its_content() {
        for (text, cause) in [
            (String::new(), "has 0 secrets"),
            (secret(0..32).repeat(5), "has 5 secrets"),
            (secret(0..23), "line 1 must be"),
            (secret(0..65), "line 1 must be"),
            (secret(0..32) + "whsec_hush!", "line 2 must be"),
            ("hush".repeat(8), "line 1 must be"),
        ] {
            let error = Secrets::parse(&text).err().unwrap_or_default();
            assert!(error.contains(cause) && !error.contains("hush"), "{text}: {error}");
        }
    }
}
