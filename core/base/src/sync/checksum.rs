//! Checksums by which a controller and an agent find that a list differs, without sending it.

use crate::sync::agent_feature::PREFIXES;
use crate::sync::self_delta::SelfChecksum;
use cvlan_proto::Message;
use cvlan_proto::v1::{self, CaPins};

/// An order-independent checksum of the URLs.
pub fn urls_checksum(urls: &[String]) -> u32 {
    urls.iter().fold(0, |sum, url| sum ^ crc32c::crc32c(url.as_bytes()))
}

/// A checksum of the trusted and retired CAs. A client fetches them from a controller when it
/// changes.
pub fn pins_checksum(pins: Option<&CaPins>) -> u32 {
    let Some(CaPins { trusted, retired }) = pins else { return 0 };
    let retired: Vec<String> = retired.iter().map(|pin| format!("retired {pin}")).collect();
    urls_checksum(trusted) ^ urls_checksum(&retired)
}

/// The entries of `Hello.features` that identify an agent's stored entry. Earlier controllers read only that of its prefixes.
pub fn own_features(own: Option<v1::Self_>) -> impl Iterator<Item = String> {
    let prefixes = own.as_ref().map(prefixes_checksum).filter(|sum| *sum != 0);
    let prefixes = prefixes.map(|sum| format!("{PREFIXES}={sum:08x}"));
    prefixes.into_iter().chain(own.map(|own| SelfChecksum::of(own).to_feature()))
}

/// Covers the fields that a checkpoint does not identify. Zero if all of them are absent.
pub fn prefixes_checksum(own: &v1::Self_) -> u32 {
    let lists = [("+", &own.prefixes), ("-", &own.networks_standby)];
    let translations = own.translations.as_ref().map(Message::encode_to_vec);
    let devices = own.dns_only.as_ref().map(Message::encode_to_vec);
    let messages = translations.iter().chain(&devices);
    let sum = messages.fold(0, |sum, bytes| crc32c::crc32c_append(sum, bytes));

    lists.into_iter().fold(sum, |sum, (separator, list)| {
        let prefixes = list.clone().map(Vec::<String>::from).unwrap_or_default();
        let parts = prefixes.iter().flat_map(|prefix| [separator, prefix.as_str()]);
        parts.fold(sum, |sum, part| crc32c::crc32c_append(sum, part.as_bytes()))
    })
}
