//! The public endpoint at which machines and devices reach a vrouter.

use anyhow::{Context, Result};
use cvlan_base::token::member::address_check;
use std::fmt;
use std::str::FromStr;

/// HOST:PORT; the host is a name or an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// Without brackets.
    pub host: String,
    /// UDP.
    pub port: u16,
}

impl Endpoint {
    /// The endpoint of the gateway with this number; `None` if there is no such port.
    pub(crate) fn offset(&self, number: u32) -> Option<Self> {
        let port = self.port.checked_add(number.try_into().ok()?)?;
        Some(Self { host: self.host.clone(), port })
    }
}

impl FromStr for Endpoint {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let malformed = || {
            format!(
                "--endpoint {text:?} is not a valid HOST:PORT, such as gw.example.net:51820 (put \
                 an IPv6 address in brackets)"
            )
        };
        address_check(text).with_context(malformed)?;
        let (host, port) = text.rsplit_once(':').with_context(malformed)?;
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        Ok(Self { host, port: port.parse().with_context(malformed)? })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_round_trip() {
        for (text, host) in [
            ("gw.example.net:51820", "gw.example.net"),
            ("192.0.2.1:1", "192.0.2.1"),
            ("[2001:db8::1]:51820", "2001:db8::1"),
        ] {
            let endpoint: Endpoint = text.parse().unwrap();
            assert_eq!((endpoint.host.as_str(), endpoint.to_string().as_str()), (host, text));
        }
        for text in
            ["", "gw.example.net", "gw.example.net:0", "0.0.0.0:1", "2001:db8::1:1", "a b:1"]
        {
            let error = text.parse::<Endpoint>().unwrap_err().to_string();
            assert!(error.contains("is not a valid HOST:PORT"), "{error}");
        }
    }
}
