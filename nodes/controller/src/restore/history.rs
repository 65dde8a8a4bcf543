//! Separates the histories of one epoch.
//!
//! A copy of a backup directory keeps every file that the directory ever had. After a controller is reverted to a
//! snapshot, the copy has two continuations of the same events. No clock is needed to tell which files belong together:
//! Merkle roots link the events, and each file of events names the bundles that were current. Only clocks show which history
//! is the later one, so a restore stops unless one began after the other had ended.

use cvlan_admin::service::delivery::backup_dir::layout::{
    BundleFile, EventFile, RootPrefix, WriterFiles,
};
use cvlan_core::log::entry_decode;
use cvlan_core::machine::CLOCK_SKEW_MAX_MS;
use cvlan_core::rules::timestamp_ms;
use cvlan_proto::Message;
use cvlan_proto::v1::backup_record::Kind;
use cvlan_proto::v1::{BackupEntry, BackupHeader, Event};
use cvlan_runtime::base::clock::{now_ms, rfc3339};
use cvlan_runtime::cluster::backup_file::{read_head, skim};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// Some copies keep modification times only in whole seconds.
pub const FILE_TIME_RESOLUTION_MS: u64 = 1_000;
/// How long a copy may take to list a directory.
const LISTING_MAX_MS: u64 = 60_000;

/// A file, and the log at its last event.
struct FileEnd<'a> {
    file: &'a EventFile,
    root: RootPrefix,
    header: BackupHeader,
}

/// The events and bundles that lead to one file without a gap.
pub struct History {
    pub tip: EventFile,
    pub root: RootPrefix,
    /// The time of the last event.
    pub time_ms: u64,
    /// That time, or the time of a later bundle that the chosen history lacks.
    ended_ms: u64,
    /// By a number of events: their root, and the time of the next entry.
    steps: BTreeMap<u64, (RootPrefix, u64)>,
    /// By a writer's subdirectory: the last event that the writer has saved, and the bundles that this file names.
    named: BTreeMap<PathBuf, (u64, Vec<String>)>,
}

impl History {
    /// `ends` is in descending order.
    fn leading_to(end: &FileEnd, ends: &[FileEnd]) -> Self {
        let (tip, root, time_ms) = (end.file.clone(), end.root, end.header.time_ms);
        let (steps, named) = (BTreeMap::from([(tip.last, (root, time_ms))]), BTreeMap::new());
        let mut history = Self { tip, root, time_ms, ended_ms: time_ms, steps, named };
        let mut has_full = false;
        for FileEnd { file, root, header } in ends {
            if !history.passes(file.last, *root) {
                continue;
            }
            let is_needed = !has_full && file.first <= history.start();
            if let Some(steps) = is_needed.then(|| read_steps(file)).flatten() {
                history.steps.extend(steps);
                has_full = file.first == 1;
            }
            history.named.entry(file.subdirectory()).or_insert((file.last, header.bundles.clone()));
        }
        history
    }

    /// The number of events before the first known entry.
    pub fn start(&self) -> u64 {
        self.steps.keys().next().copied().unwrap_or_default()
    }

    /// The time of event `seq`, or of the last event if the history is shorter.
    pub fn time_of(&self, seq: u64) -> Option<u64> {
        self.steps.range(..seq).next_back().map(|(_, (_, time_ms))| *time_ms)
    }

    fn passes(&self, seq: u64, root: RootPrefix) -> bool {
        self.steps.get(&seq).is_some_and(|step| step.0 == root)
    }

    /// Returns true if the bundle was written at an event of this history, and either up to the named bundle or after
    /// the file that names it. That order also covers the events that a trim of the log has removed.
    fn has_bundle(&self, bundle: &BundleFile) -> bool {
        let BundleFile { seq, number, root, .. } = *bundle;
        let named = bundle.path.parent().and_then(|dir| self.named.get(dir));
        let is_in_order = named.is_none_or(|(last, names)| {
            names.iter().filter_map(|name| bundle.parse_version(name)).all(|named| {
                seq <= named.seq && number <= named.number
                    || seq >= *last && (number > named.number || root.is_some())
            })
        });
        let has_root = seq < self.start() || root.is_none_or(|root| self.passes(seq, root));
        seq <= self.tip.last && has_root && is_in_order
    }

    /// A later version of the bundle that a file names, but that the copy lacks.
    pub fn find_missing(&self, newest: &BundleFile) -> Option<BundleFile> {
        let (_, names) = self.named.get(newest.path.parent()?)?;
        let mut named = names.iter().filter_map(|name| newest.parse_version(name));
        named.find(|it| (it.seq, it.number) > (newest.seq, newest.number) && !it.path.exists())
    }

    /// The last event that both are known to share.
    pub fn fork_from(&self, other: &Self) -> Option<u64> {
        other.steps.iter().rfind(|(seq, step)| self.passes(**seq, step.0)).map(|(seq, _)| *seq)
    }

    /// Returns true if this history began after `other` had ended, and nothing points to a wrong clock.
    pub fn replaces(&self, other: &Self) -> bool {
        let fork = self.fork_from(other);
        let first_own = fork.map_or(other.start().max(self.start() + 1), |seq| seq + 1);
        // The log's time stands still while the clock is behind it.
        let fork_ms = fork.filter(|seq| *seq < other.tip.last).and_then(|seq| self.time_of(seq));
        let (own, others) = (&self.tip.path, &other.tip.path);
        other.start() <= self.tip.last
            && Some(other.ended_ms) < self.time_of(first_own)
            && fork_ms < Some(other.time_ms)
            && self.ended_ms <= now_ms() + CLOCK_SKEW_MAX_MS
            && modified_ms(others) <= modified_ms(own) + FILE_TIME_RESOLUTION_MS
            // `rsync -a` gives a directory the time of its source. The source no longer had a younger file.
            && modified_ms(own) <= own.parent().map_or(0, modified_ms) + LISTING_MAX_MS
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { root, tip, ended_ms, .. } = self;
        write!(f, "--history {root} (up to event {}, at {})", tip.last, rfc3339(*ended_ms))
    }
}

/// Returns 0 if the time is unknown.
pub fn modified_ms(path: &Path) -> u64 {
    let time = path.metadata().and_then(|file| file.modified()).unwrap_or(UNIX_EPOCH);
    time.duration_since(UNIX_EPOCH).map_or(0, |age| age.as_millis() as u64)
}

/// Returns `None` if the file is damaged.
fn read_steps(file: &EventFile) -> Option<Vec<(u64, (RootPrefix, u64))>> {
    let step_of = |entry: BackupEntry| {
        let entry = entry_decode(&entry.frame).ok()?;
        let time_ms = timestamp_ms(&Event::decode(entry.events.last()?.clone()).ok()?.time?);
        let root = RootPrefix::of(entry.prev_root.as_slice().try_into().ok()?);
        Some((entry.first_seq.checked_sub(1)?, (root, time_ms)))
    };
    let mut steps = Vec::new();
    let is_complete = skim(&file.path, |record| {
        if let Kind::Entry(entry) = record {
            steps.extend(step_of(entry));
        }
        ControlFlow::Continue(())
    });
    is_complete.ok()?.then_some(steps)
}

/// The history that a restore takes from an epoch's files, and the others.
pub struct Histories {
    pub chosen: History,
    pub others: Vec<History>,
    /// The files of the rivals that the chosen history does not share.
    abandoned: BTreeSet<PathBuf>,
}

impl Histories {
    /// Chooses the history with the `wanted` root, or else the one with the latest event. Returns `None` if no file has
    /// a readable header.
    pub fn of(writers: &[&WriterFiles], wanted: Option<RootPrefix>) -> Option<Self> {
        let files = writers.iter().flat_map(|files| files.events());
        let mut ends = Vec::from_iter(files.filter_map(|file| {
            let (head, header) = read_head(&file.path).ok()?;
            Some(FileEnd { file, root: RootPrefix::of(&head.root), header })
        }));
        ends.sort_by_key(|it| (Reverse(it.file.last), it.file.first));
        let bundles = || writers.iter().flat_map(|files| files.keys.iter().chain(&files.hosts));

        // A history ends wherever no longer one has a file, or a bundle at that file's last event.
        let mut others = Vec::<History>::new();
        for end @ &FileEnd { file, root, .. } in &ends {
            let mut own = bundles().filter(|it| (it.seq, it.root) == (file.last, Some(root)));
            if !others.iter().any(|it| it.passes(file.last, root))
                || own.any(|bundle| !others.iter().any(|it| it.has_bundle(bundle)))
            {
                others.push(History::leading_to(end, &ends));
            }
        }
        others.sort_by_key(|it| (Some(it.root) == wanted, it.time_ms, it.tip.last));
        let chosen = others.pop()?;
        for other in &mut others {
            let own = bundles().filter(|it| other.has_bundle(it) && !chosen.has_bundle(it));
            other.ended_ms = own.filter_map(BundleFile::time_ms).fold(other.ended_ms, u64::max);
        }
        ends.retain(|it| it.file.last >= chosen.start() && !chosen.passes(it.file.last, it.root));
        let abandoned = ends.iter().map(|it| it.file.path.clone()).collect();
        Some(Self { chosen, others, abandoned })
    }

    /// The histories that contradict the chosen one. Earlier events from before a trim or a gap cannot be compared.
    pub fn rivals(&self) -> impl Iterator<Item = &History> {
        let (start, ended_ms) = (self.chosen.start(), self.chosen.ended_ms);
        self.others.iter().filter(move |it| it.tip.last >= start || it.ended_ms > ended_ms)
    }

    pub fn has_file(&self, file: &EventFile) -> bool {
        !self.abandoned.contains(&file.path)
    }

    /// A bundle beyond all events stays, because it proves that the copy lacks some.
    pub fn has_bundle(&self, bundle: &BundleFile) -> bool {
        self.chosen.has_bundle(bundle)
            || bundle.seq > self.chosen.tip.last
                && !self.others.iter().any(|it| it.has_bundle(bundle))
    }
}
