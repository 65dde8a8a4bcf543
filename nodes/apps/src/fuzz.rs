//! Entry points for the fuzz targets in `fuzz/`. No input may cause a panic, or exceed a limit.

use crate::noise::{MESSAGE_MAX, Transport, respond};
use crate::request::{MapRequest, RegisterRequest};
use crate::status::{AppStatus, ENDPOINTS_MAX};
use cvlan_core::name::text_check;

const KEY: [u8; 32] = [1; 32];

/// Reads the input as an initiation, and as records.
pub fn noise(bytes: &[u8]) {
    if let Err(error) = respond(&[KEY], bytes) {
        assert!(error.to_message().len() <= MESSAGE_MAX);
    }

    let Ok(mut transport) = Transport::new(&KEY, &KEY) else { return };
    let mut received = bytes.to_vec();
    while let Ok(Some(plaintext)) = transport.open(&mut received) {
        assert!(plaintext.len() < MESSAGE_MAX);
    }
}

/// Reads the input as the body of each request.
pub fn requests(bytes: &[u8]) {
    if let Ok(request) = serde_json::from_slice::<RegisterRequest>(bytes) {
        assert!(!request.is_logout(0));
        let about = request.hostinfo.unwrap_or_default().about();
        assert!(text_check("hostname", &about.hostname).is_ok());
    }

    if let Ok(request) = serde_json::from_slice::<MapRequest>(bytes) {
        assert!(AppStatus::of(&request).endpoints.len() <= ENDPOINTS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::NodeKey;
    use crate::noise::{Initiator, public_key};

    fn mutate(valid: &[u8], target: fn(&[u8])) {
        for at in 0..valid.len() {
            target(&valid[..at]);
            for mask in [0x01, 0x10, 0xff] {
                let mut bytes = valid.to_vec();
                bytes[at] ^= mask;
                target(&bytes);
            }
        }
    }

    #[test]
    fn truncated_and_corrupted_messages_stay_within_the_limits() {
        mutate(&Initiator::new(&[2; 32], public_key(&KEY), 142).unwrap().1, noise);
        mutate(&Transport::new(&KEY, &KEY).unwrap().seal(b"a record").unwrap(), noise);

        let request = serde_json::json!({
            "NodeKey": NodeKey(KEY),
            "Expiry": "1970-01-01T00:02:03Z",
            "Endpoints": vec!["192.0.2.1:1"; ENDPOINTS_MAX + 2],
            "Hostinfo": {"Hostname": "\u{1f980}\n".repeat(70), "RoutableIPs": ["::/0"]},
        });
        mutate(request.to_string().as_bytes(), requests);
    }
}
