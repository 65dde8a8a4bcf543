//! The connection table as bytes, for the next process. Numbers are big-endian.
//!
//! ```text
//!  file   magic (7) | version (1) | time of the save, ms since 1970 (8) | entries | SHA-256 of all before it (32)
//!  entry  kind (1) | protocol (1) | origin (1) | flags (1) | idle time, ms (8) | first endpoint | second endpoint
//!  end    IP version (1) | address (4 or 16) | port (2) | peer (8)
//! ```

use super::flow::{Endpoint, Entry, Key, Kind, PeerTag, Side};
use super::table::ENTRIES_MAX;
use sha2::{Digest, Sha256};
use std::net::IpAddr;

const MAGIC: &[u8; 7] = b"CVLANCT";
const VERSION: u8 = 1;
const CHECKSUM_BYTES: usize = 32;
/// Maximum size of a saved table.
pub const SAVED_TABLE_BYTES_MAX: usize = 16 + ENTRIES_MAX * (12 + 2 * 27) + CHECKSUM_BYTES;
/// Maximum age of a saved table. The longer it waits, the more of its 5-tuples may have been reused unseen.
const AGE_MAX_MS: u64 = 3_600_000;
/// The clock may step back by this much between the save and the load.
const CLOCK_STEP_MAX_MS: u64 = 60_000;

/// Why a saved connection table is not loaded.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SavedTableError {
    /// The length, the checksum or a field is wrong.
    #[error("the file is corrupt")]
    Damaged,
    /// Another version of the program wrote it.
    #[error("the file has format {0}, and this version reads format {VERSION}")]
    Version(u8),
    /// It is too old, or the clock has changed.
    #[error("the file is more than an hour old, or the clock has changed")]
    Stale,
}

pub(super) fn encode(entries: &[(Key, Entry)], now_ms: i64, unix_ms: u64) -> Vec<u8> {
    let mut bytes = [&MAGIC[..], &[VERSION], &unix_ms.to_be_bytes()].concat();
    for (key, entry) in entries {
        let (kind, protocol) = match key.kind {
            Kind::Tcp => (0, 0),
            Kind::Udp => (1, 0),
            Kind::Echo => (2, 0),
            Kind::Other(protocol) => (3, protocol),
            Kind::Fragments(protocol) => (4, protocol),
        };
        bytes.extend([kind, protocol, u8::from(entry.origin == Side::Second), entry.flags]);
        bytes.extend(now_ms.saturating_sub(entry.last_ms).max(0).to_be_bytes());
        for ((ip, port), peer) in [(key.first, entry.peers.0), (key.second, entry.peers.1)] {
            match ip {
                IpAddr::V4(ip) => bytes.extend([4].into_iter().chain(ip.octets())),
                IpAddr::V6(ip) => bytes.extend([6].into_iter().chain(ip.octets())),
            }
            bytes.extend(port.to_be_bytes());
            bytes.extend(peer.0.to_be_bytes());
        }
    }
    let checksum: [u8; CHECKSUM_BYTES] = Sha256::digest(&bytes).into();
    bytes.extend(checksum);
    bytes
}

/// The time since the save counts as idle time of each entry.
pub(super) fn decode(
    bytes: &[u8],
    now_ms: i64,
    unix_ms: u64,
) -> Result<Vec<(Key, Entry)>, SavedTableError> {
    use SavedTableError::{Damaged, Stale, Version};
    let (body, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(Damaged)?;
    let mut reader = Reader(body.strip_prefix(MAGIC).ok_or(Damaged)?);
    let [version] = reader.read().ok_or(Damaged)?;
    if version != VERSION {
        return Err(Version(version));
    }
    if <[u8; CHECKSUM_BYTES]>::from(Sha256::digest(body)) != *checksum {
        return Err(Damaged);
    }
    let saved_unix_ms = u64::from_be_bytes(reader.read().ok_or(Damaged)?);
    let age_ms = unix_ms.saturating_sub(saved_unix_ms);
    if age_ms > AGE_MAX_MS || saved_unix_ms.saturating_sub(unix_ms) > CLOCK_STEP_MAX_MS {
        return Err(Stale);
    }
    let mut entries = Vec::new();
    while !reader.0.is_empty() {
        entries.push(reader.entry(now_ms - age_ms as i64).ok_or(Damaged)?);
    }
    Ok(entries)
}

/// The bytes that are still unread.
struct Reader<'b>(&'b [u8]);

impl Reader<'_> {
    fn read<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (first, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*first)
    }

    fn entry(&mut self, saved_ms: i64) -> Option<(Key, Entry)> {
        let [kind, protocol, origin, flags] = self.read()?;
        let kind = match kind {
            0 => Kind::Tcp,
            1 => Kind::Udp,
            2 => Kind::Echo,
            3 => Kind::Other(protocol),
            4 => Kind::Fragments(protocol),
            _ => return None,
        };
        let origin = if origin == 0 { Side::First } else { Side::Second };
        let last_ms = saved_ms.saturating_sub(i64::from_be_bytes(self.read()?).max(0));
        let ((first, first_peer), (second, second_peer)) = (self.endpoint()?, self.endpoint()?);
        let peers = (first_peer, second_peer);
        Some((Key { kind, first, second }, Entry { peers, last_ms, ..Entry::new(origin, flags) }))
    }

    fn endpoint(&mut self) -> Option<(Endpoint, PeerTag)> {
        let ip = match self.read::<1>()? {
            [4] => IpAddr::from(self.read::<4>()?),
            [6] => IpAddr::from(self.read::<16>()?),
            _ => return None,
        };
        let port = u16::from_be_bytes(self.read()?);
        Some(((ip, port), PeerTag(u64::from_be_bytes(self.read()?))))
    }
}
