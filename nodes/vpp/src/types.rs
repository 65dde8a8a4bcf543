//! Types shared by several APIs.

use std::fmt::{self, Debug, Display};
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;

use crate::define::structure;
use crate::wire::{Invalid, Layout, List, Malformed, Reader, Wire};

structure! {
    /// A network, or an interface address with its prefix length: `10.1.0.1/24`.
    #[derive(Copy, Eq, Hash, PartialOrd, Ord)]
    Prefix {
        address: IpAddr,
        /// At most 32 for IPv4, 128 for IPv6.
        len: u8,
    }
}

impl Prefix {
    /// Returns the host prefix of an address: /32 or /128.
    pub fn host(address: IpAddr) -> Self {
        Self { address, len: if address.is_ipv4() { 32 } else { 128 } }
    }
}

impl Default for Prefix {
    fn default() -> Self {
        Self { address: Ipv4Addr::UNSPECIFIED.into(), len: 0 }
    }
}

impl Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.len)
    }
}

impl FromStr for Prefix {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let parsed = text.split_once('/').and_then(|(address, len)| {
            let host = Self::host(address.parse().ok()?);
            let len = len.parse().ok().filter(|len| *len <= host.len)?;
            Some(Self { len, ..host })
        });
        parsed.ok_or_else(|| Invalid(format!("{text:?} is not a valid prefix such as 10.1.0.0/24")))
    }
}

/// A key or password. Its debug output hides it, so that it stays out of logs.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Secret<T>(pub T);

impl<T> Debug for Secret<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

impl<T> From<T> for Secret<T> {
    fn from(secret: T) -> Self {
        Self(secret)
    }
}

impl<T: Wire> Wire for Secret<T> {
    fn put(&self, to: &mut Vec<u8>) -> Result<(), Invalid> {
        self.0.put(to)
    }
    fn get(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        T::get(from).map(Self)
    }
    fn layout(path: &str, to: &mut Layout) {
        T::layout(path, to);
    }
}

impl<T: List> List for Secret<T> {
    type Item = T::Item;
    fn items(&self) -> &[T::Item] {
        self.0.items()
    }
    fn from_items(items: Vec<T::Item>) -> Self {
        Self(T::from_items(items))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_parses_and_formats() {
        for text in ["10.1.0.1/24", "0.0.0.0/0", "fd00::/64", "fd00::1/128"] {
            assert_eq!(text.parse::<Prefix>().unwrap().to_string(), text);
        }
        for text in ["", "10.1.0.1", "10.1.0.1/33", "fd00::/129", "x/8", "10.1.0.1/-1"] {
            assert!(text.parse::<Prefix>().is_err(), "{text}");
        }
    }

    #[test]
    fn debug_output_has_no_secret() {
        assert_eq!(format!("{:?}", Secret([7_u8; 4])), "Secret(…)");
    }
}
