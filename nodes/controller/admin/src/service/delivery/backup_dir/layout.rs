//! The names of the files in a backup directory. Each member writes and removes only its own files.
//!
//! ```text
//! TIME-EPOCH-mMEMBER-LAST.cvbackup                  a full backup
//! EPOCH-mMEMBER/FIRST-LAST.cvevents                 an increment
//! EPOCH-mMEMBER/NUMBER-EVENT-DIGEST-ROOT.keys.age   the controller's keys, from that event on
//! EPOCH-mMEMBER/NUMBER-EVENT-DIGEST-ROOT.host.age   the host's settings and its gateway's keys
//! ```

use crate::service::delivery::backup_dir::bundle::DIGEST_DIGITS;
use cvlan_core::id::Epoch;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{fmt, fs, io};

const FULL: &str = ".cvbackup";
const INCREMENT: &str = ".cvevents";
/// Only version 0.6 wrote this file.
pub const MARKER: &str = ".marker";
pub const KEYS: &str = ".keys.age";
pub const HOST: &str = ".host.age";
/// The numbers below this are the counters of version 0.6.
const TIME_MIN_MS: u64 = 1_000_000_000;

/// A member in one epoch.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupWriter {
    /// The first 8 digits.
    pub epoch: String,
    pub member: u64,
}

impl BackupWriter {
    pub fn new(epoch: Epoch, member: u64) -> Self {
        Self { epoch: epoch.to_string().chars().take(8).collect(), member }
    }

    pub fn parse(name: &str) -> Option<Self> {
        let (epoch, member) = name.split_once("-m")?;
        let is_epoch = epoch.len() == 8 && epoch.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_epoch.then_some(Self { epoch: epoch.to_owned(), member: member.parse().ok()? })
    }

    pub fn subdirectory(&self, dir: &Path) -> PathBuf {
        dir.join(self.to_string())
    }
}

impl fmt::Display for BackupWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-m{}", self.epoch, self.member)
    }
}

/// The start of a Merkle root, which tells histories apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RootPrefix(u32);

impl RootPrefix {
    pub fn of(&[a, b, c, d, ..]: &[u8; 32]) -> Self {
        Self(u32::from_be_bytes([a, b, c, d]))
    }
}

impl fmt::Display for RootPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

impl FromStr for RootPrefix {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u32::from_str_radix(text, 16).map(Self).map_err(|_| "expected 8 hex digits")
    }
}

/// A full backup or an increment.
#[derive(Clone, Debug)]
pub struct EventFile {
    pub path: PathBuf,
    pub first: u64,
    pub last: u64,
}

/// An encrypted bundle.
#[derive(Clone, Debug)]
pub struct BundleFile {
    pub path: PathBuf,
    /// The time of writing, but more than that of the member's previous bundle. Keys can change without an event.
    pub number: u64,
    /// The log's last event when the bundle was written.
    pub seq: u64,
    /// Starts with the digest that detects a change, and ends with the digest of the encrypted file.
    pub digest: String,
    /// The log's root at `seq`. Version 0.6 omitted it.
    pub root: Option<RootPrefix>,
}

impl BundleFile {
    pub fn time_ms(&self) -> Option<u64> {
        Some(self.number).filter(|number| *number >= TIME_MIN_MS)
    }

    /// Parses the name of another bundle of this writer. Returns `None` if that has the other kind.
    pub fn parse_version(&self, name: &str) -> Option<Self> {
        let suffix = if self.path.to_str()?.ends_with(KEYS) { KEYS } else { HOST };
        parse_bundle(self.path.parent()?, name, suffix)
    }

    /// Equal for two bundles of the same files.
    pub fn content_digest(&self) -> &str {
        self.digest.get(..DIGEST_DIGITS).unwrap_or(&self.digest)
    }
}

pub fn full_name(time_ms: u64, writer: &BackupWriter, last: u64) -> String {
    format!("{time_ms:015}-{writer}-{last:012}{FULL}")
}

pub fn increment_name(first: u64, last: u64) -> String {
    format!("{first:012}-{last:012}{INCREMENT}")
}

pub fn bundle_name(number: u64, seq: u64, digest: &str, root: RootPrefix, suffix: &str) -> String {
    format!("{number:013}-{seq:012}-{digest}-{root}{suffix}")
}

/// Returns the writer and the last event of a full backup.
pub fn parse_full(name: &str) -> Option<(BackupWriter, u64)> {
    let (time, rest) = name.strip_suffix(FULL)?.split_once('-')?;
    let (writer, last) = rest.rsplit_once('-')?;
    let is_time = time.len() == 15 && time.bytes().all(|byte| byte.is_ascii_digit());
    is_time.then_some((BackupWriter::parse(writer)?, last.parse().ok()?))
}

fn parse_increment(dir: &Path, name: &str) -> Option<EventFile> {
    let (first, last) = name.strip_suffix(INCREMENT)?.split_once('-')?;
    Some(EventFile { path: dir.join(name), first: first.parse().ok()?, last: last.parse().ok()? })
}

fn parse_bundle(dir: &Path, name: &str, suffix: &str) -> Option<BundleFile> {
    let mut parts = name.strip_suffix(suffix)?.split('-');
    let number = parts.next()?.parse().ok()?;
    let seq = parts.next()?.parse().ok()?;
    let digest = parts.next()?.to_owned();
    let root = parts.next().and_then(|root| root.parse().ok());
    Some(BundleFile { path: dir.join(name), number, seq, digest, root })
}

/// Lists a directory, sorted by name.
pub fn list_names(dir: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        names.extend(entry?.file_name().into_string());
    }
    names.sort();
    Ok(names)
}

/// The files of one writer, each kind oldest first.
#[derive(Default)]
pub struct WriterFiles {
    pub fulls: Vec<EventFile>,
    pub increments: Vec<EventFile>,
    pub keys: Vec<BundleFile>,
    pub hosts: Vec<BundleFile>,
}

impl WriterFiles {
    pub fn list(dir: &Path, writer: &BackupWriter) -> io::Result<Self> {
        let mut files = Self::default();
        let names = list_names(dir)?;
        for name in &names {
            if let Some((_, last)) = parse_full(name).filter(|(owner, _)| owner == writer) {
                files.fulls.push(EventFile { path: dir.join(name), first: 1, last });
            }
        }
        // The names start with the log's time, which may have been set back.
        files.fulls.sort_by_key(|file| file.last);

        if names.contains(&writer.to_string()) {
            let own = writer.subdirectory(dir);
            for name in list_names(&own)? {
                files.increments.extend(parse_increment(&own, &name));
                files.keys.extend(parse_bundle(&own, &name, KEYS));
                files.hosts.extend(parse_bundle(&own, &name, HOST));
            }
        }
        Ok(files)
    }

    pub fn events(&self) -> impl Iterator<Item = &EventFile> {
        self.fulls.iter().chain(&self.increments)
    }

    /// The bundle that was written at the latest event. It proves that the log has reached that event.
    pub fn latest_bundle(&self) -> Option<&BundleFile> {
        self.keys.iter().chain(&self.hosts).max_by_key(|file| file.seq)
    }

    /// The last file that follows the newest full backup without a gap.
    pub fn tip(&self) -> Option<&EventFile> {
        let mut tip = self.fulls.last()?;
        for file in &self.increments {
            if file.continues(tip.last) {
                tip = file;
            }
        }
        Some(tip)
    }

    /// The files that the newest `retain` full backups do not need. Increments stay for two full backups, so that the
    /// newest one may be damaged.
    pub fn obsolete(&self, retain: usize) -> Vec<&Path> {
        let (old, kept) = self.fulls.split_at(self.fulls.len().saturating_sub(retain));
        let oldest = kept.first().map_or(0, |file| file.last);
        let previous = kept.iter().nth_back(1).map_or(oldest, |file| file.last);
        let increments = self.increments.iter().filter(|file| file.last <= previous);
        let events = old.iter().chain(increments).map(|file| file.path.as_path());
        events.chain(replaced(&self.keys, oldest)).chain(replaced(&self.hosts, previous)).collect()
    }
}

impl EventFile {
    /// The directory with the bundles of this file's writer.
    pub fn subdirectory(&self) -> PathBuf {
        let full = self.path.file_name().and_then(|name| parse_full(name.to_str()?));
        let dir = self.path.parent().unwrap_or(&self.path);
        full.map_or(dir.to_owned(), |(writer, _)| writer.subdirectory(dir))
    }

    /// Returns true if the file has the event after `seq`.
    pub fn continues(&self, seq: u64) -> bool {
        self.first.saturating_sub(1) <= seq && seq < self.last
    }
}

/// The bundles that were replaced before event `seq`.
fn replaced(bundles: &[BundleFile], seq: u64) -> impl Iterator<Item = &Path> {
    let current = bundles.iter().rposition(|file| file.seq < seq).unwrap_or_default();
    bundles.iter().take(current).map(|file| file.path.as_path())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(fulls: &[u64], increments: &[(u64, u64)], keys: &[u64]) -> WriterFiles {
        let events =
            |(first, last)| EventFile { path: format!("{first}-{last}").into(), first, last };
        let bundle = |&seq| BundleFile {
            path: format!("keys{seq}").into(),
            number: seq,
            seq,
            digest: String::new(),
            root: None,
        };
        WriterFiles {
            fulls: fulls.iter().map(|last| events((1, *last))).collect(),
            increments: increments.iter().copied().map(events).collect(),
            keys: keys.iter().map(bundle).collect(),
            hosts: Vec::new(),
        }
    }

    #[test]
    fn the_tip_is_before_the_first_gap() {
        let increments = [(5, 9), (10, 12), (14, 20)];
        for (fulls, wanted) in
            [(&[][..], None), (&[3], Some(3)), (&[4], Some(12)), (&[4, 15], Some(20))]
        {
            assert_eq!(files(fulls, &increments, &[]).tip().map(|file| file.last), wanted);
        }
    }

    #[test]
    fn each_retained_backup_keeps_its_keys() {
        let files = files(&[10, 20, 30, 40], &[(11, 25), (26, 35), (36, 45)], &[5, 15, 25]);
        for (retain, wanted) in
            [(7, "11-25"), (3, "1-10 11-25 keys5"), (1, "1-10 1-20 1-30 11-25 26-35 keys5 keys15")]
        {
            assert_eq!(
                files.obsolete(retain),
                wanted.split(' ').map(Path::new).collect::<Vec<_>>()
            );
        }
    }
}
