//! Join tokens, which give a new cluster member the addresses to contact, the CA to pin, and a
//! secret to authenticate with.
//!
//! A token is `cvm_` + base64url(protobuf `JoinTokenClaims`). It needs no signature: the log stores
//! the hash of its secret and accepts the secret only once.

use crate::name::{clean_pasted_secret, name_check};
use crate::rejection::Rejection;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64URL;
use cvlan_proto::Message;
use cvlan_proto::v1::JoinTokenClaims;
use sha2::{Digest, Sha256};
use std::net::{Ipv4Addr, Ipv6Addr};

/// Maximum number of cluster members, including those that have not joined yet.
pub const MEMBERS_MAX: usize = 64;
/// Maximum number of URLs of each kind across all members.
pub const URLS_TOTAL_MAX: usize = 64;

pub const PREFIX: &str = "cvm_";

/// Maximum length of a join token in bytes.
pub const JOIN_TOKEN_MAX: usize = 32 << 10;

const DOMAIN: &[u8] = b"cvlan-join-v1\0";

/// Maximum length of HOST:PORT in bytes. The peer protocol has a one-byte length field, and a DNS
/// name is no longer (RFC 1035 §2.3.4).
const ADDRESS_MAX: usize = 255;

/// The hash of a join token's secret, which the log stores.
pub fn secret_hash(secret: &[u8]) -> [u8; 32] {
    Sha256::new().chain_update(DOMAIN).chain_update(secret).finalize().into()
}

/// Encodes a join token.
pub fn join_token_encode(claims: &JoinTokenClaims) -> String {
    format!("{PREFIX}{}", BASE64URL.encode(claims.encode_to_vec()))
}

/// Parses a join token.
pub fn join_token_parse(text: &str) -> Result<JoinTokenClaims, Rejection> {
    let malformed = || {
        Rejection::invalid(
            "join_token_malformed",
            "this is not a valid join token; copy the whole token, starting with cvm_",
        )
    };
    let text = clean_pasted_secret(text);
    if text.len() > JOIN_TOKEN_MAX {
        return Err(malformed());
    }
    let bytes =
        text.strip_prefix(PREFIX).and_then(|t| BASE64URL.decode(t).ok()).ok_or_else(malformed)?;
    let claims = JoinTokenClaims::decode(bytes.as_slice()).map_err(|_| malformed())?;
    let sizes = [claims.secret.len(), claims.ca_spki_sha256.len()];
    if sizes != [32, 32] || claims.member_id == 0 || claims.addresses.len() > MEMBERS_MAX {
        return Err(malformed());
    }
    claims.addresses.iter().try_for_each(|a| address_check(a)).map_err(|_| malformed())?;
    Ok(claims)
}

/// Validates a HOST:PORT that other hosts can connect to. HOST is a DNS name, an IPv4 address, or
/// an IPv6 address in brackets.
pub fn address_check(address: &str) -> Result<(), Rejection> {
    let is_valid = |(host, port): (&str, &str)| {
        let is_host_valid = match host.strip_prefix('[').and_then(|h| h.strip_suffix(']')) {
            Some(v6) => {
                v6.parse::<Ipv6Addr>().is_ok_and(|a| !a.is_unspecified() && !a.is_multicast())
            }
            None => match host.parse::<Ipv4Addr>() {
                Ok(v4) => !v4.is_unspecified() && !v4.is_multicast() && !v4.is_broadcast(),
                Err(_) => host
                    .split('.')
                    .all(|label| name_check("host", &label.to_ascii_lowercase()).is_ok()),
            },
        };
        let digits = port.bytes().all(|b| b.is_ascii_digit());
        is_host_valid && digits && port.parse::<u16>().is_ok_and(|p| p != 0)
    };
    if address.len() <= ADDRESS_MAX && address.rsplit_once(':').is_some_and(is_valid) {
        return Ok(());
    }
    Err(Rejection::invalid(
        "address_invalid",
        format!(
            "{address:?} is not a valid HOST:PORT that other members can connect to (put an IPv6 \
             address in brackets)"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_token_round_trips_or_is_rejected() {
        let claims = JoinTokenClaims {
            member_id: 42,
            secret: vec![7; 32],
            ca_spki_sha256: vec![8; 32],
            addresses: vec![
                "192.0.2.1:8445".into(),
                "[2001:db8::1]:8445".into(),
                "a.example:8445".into(),
            ],
        };
        let text = join_token_encode(&claims);
        assert_eq!(
            join_token_parse(&format!(" {text}\n")),
            Ok(claims.clone()),
            "copied with white space"
        );
        for bad in [
            String::new(),
            "cvm_".into(),
            text.replace("cvm_", "cvj_"),
            text[..text.len() - 2].into(),
            format!("{text}!"),
            "x".repeat(JOIN_TOKEN_MAX + 1),
            join_token_encode(&JoinTokenClaims { member_id: 0, ..claims.clone() }),
            join_token_encode(&JoinTokenClaims { secret: vec![7; 31], ..claims.clone() }),
            join_token_encode(&JoinTokenClaims { ca_spki_sha256: Vec::new(), ..claims.clone() }),
            join_token_encode(&JoinTokenClaims {
                addresses: vec!["a.example".into()],
                ..claims.clone()
            }),
            join_token_encode(&JoinTokenClaims {
                addresses: vec!["a:1".into(); MEMBERS_MAX + 1],
                ..claims
            }),
        ] {
            assert_eq!(join_token_parse(&bad).unwrap_err().code, "join_token_malformed", "{bad}");
        }
    }

    #[test]
    fn addresses() {
        for good in [
            "192.0.2.1:8445",
            "127.0.0.1:1",
            "[::1]:8445",
            "localhost:8445",
            "M2.Example.org:65535",
        ] {
            assert!(address_check(good).is_ok(), "{good}");
        }
        let longest = |bytes: usize| format!("{}:1", "a.".repeat(200).get(..bytes - 2).unwrap());
        assert!(address_check(&longest(ADDRESS_MAX)).is_ok());
        let long = longest(ADDRESS_MAX + 2);
        for bad in [
            "",
            ":",
            "a",
            "a:",
            ":1",
            "a:0",
            "a:65536",
            "a:+1",
            "a:1 ",
            "::1:1",
            "[::]:1",
            "[::1:1",
            "0.0.0.0:1",
            "a b:1",
            "https://a:1",
            "a..b:1",
            "-a:1",
            "[a]:1",
            &long,
        ] {
            assert_eq!(address_check(bad).unwrap_err().code, "address_invalid", "{bad}");
        }
    }
}
