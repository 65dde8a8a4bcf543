//! Finds and verifies the files that a restore takes from a backup directory.

use super::bundles_0_6;
use super::history::{Histories, History};
use age::x25519::Identity;
use anyhow::{Context, bail, ensure};
use cvlan_admin::service::delivery::backup_dir::bundle::{BundleAuthor, KEYS_DIR, SecretBundle};
use cvlan_admin::service::delivery::backup_dir::layout::{
    BackupWriter, BundleFile, EventFile, RootPrefix, WriterFiles, list_names, parse_full,
};
use cvlan_runtime::base::clock::rfc3339;
use cvlan_runtime::cluster::backup_file::{BackupChain, BackupError};
use cvlan_runtime::security::key_files::Keys;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// The file in keys/ that lists the epochs which a restore has replaced.
pub const SUPERSEDED: &str = "superseded";
const AMBIGUOUS_HINT: &str = "move the outdated files away, or use the first with --accept-loss";
const MISSING_HINT: &str = "complete the copy, or use an older version with --accept-loss";
/// Each epoch with its last known event.
pub type EpochEnds = BTreeMap<String, u64>;

/// Whose bundles a restore accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum BundleTrust {
    AnyWriter,
    /// A writer with a secret that is derived from the recovery key.
    Authenticated,
}

pub struct BackupDirectory {
    path: PathBuf,
    key: Identity,
    accept_loss: bool,
    trust: BundleTrust,
    writers: BTreeMap<BackupWriter, WriterFiles>,
    /// The writer whose subdirectory the user has named.
    named: Option<BackupWriter>,
    /// By epoch. `writers` has only the files of each chosen history.
    histories: BTreeMap<String, Histories>,
    /// The bundles that may be outdated, each with the reason and a hint.
    doubts: BTreeMap<PathBuf, (String, &'static str)>,
}

impl BackupDirectory {
    pub fn open(
        from: &Path,
        key: Identity,
        accept_loss: bool,
        trust: BundleTrust,
        history: Option<RootPrefix>,
    ) -> anyhow::Result<Self> {
        let mut path = from.canonicalize().with_context(|| from.display().to_string())?;
        ensure!(
            path.is_dir(),
            "with --recovery-key, --from must name the backup directory, not a file"
        );
        let named = path.file_name().and_then(|name| BackupWriter::parse(name.to_str()?));
        if named.is_some() {
            path.pop();
        }
        let shown = || path.display().to_string();
        let names = list_names(&path).with_context(shown)?;
        let owner = |name: &String| BackupWriter::parse(name).or_else(|| Some(parse_full(name)?.0));
        let mut writers = BTreeMap::new();
        for writer in names.iter().filter_map(owner).collect::<BTreeSet<_>>() {
            let files = WriterFiles::list(&path, &writer).with_context(shown)?;
            writers.insert(writer, files);
        }
        let histories = BTreeMap::new();
        let doubts = BTreeMap::new();
        let mut directory =
            Self { path, key, accept_loss, trust, writers, named, histories, doubts };
        directory.keep_chosen_histories(history);
        Ok(directory)
    }

    fn keep_chosen_histories(&mut self, wanted: Option<RootPrefix>) {
        for writer in self.writers.keys() {
            if !self.histories.contains_key(&writer.epoch) {
                let members = self.writers.iter().filter(|(it, _)| it.epoch == writer.epoch);
                let histories = Histories::of(&Vec::from_iter(members.map(|it| it.1)), wanted);
                self.histories.extend(histories.map(|it| (writer.epoch.clone(), it)));
            }
        }
        for (writer, files) in &mut self.writers {
            let Some(histories) = self.histories.get(&writer.epoch) else { continue };
            files.fulls.retain(|file| histories.has_file(file));
            files.increments.retain(|file| histories.has_file(file));
            for bundles in [&mut files.keys, &mut files.hosts] {
                bundles.retain(|file| histories.has_bundle(file));
                bundles.sort_by_key(|file| (file.seq, file.number));
                let doubt = bundles_0_6::find_newest(bundles, histories, &files.increments);
                let doubt = doubt.map(|it| (it, AMBIGUOUS_HINT)).or_else(|| {
                    let missing = histories.chosen.find_missing(bundles.last()?)?;
                    Some((format!("{} is missing", missing.path.display()), MISSING_HINT))
                });
                self.doubts.extend(bundles.last().map(|it| it.path.clone()).zip(doubt));
            }
        }
    }

    /// Fails unless the history of the writer's epoch is the `wanted` one, or certainly the last.
    pub fn check_history(
        &self,
        writer: &BackupWriter,
        wanted: Option<RootPrefix>,
    ) -> anyhow::Result<()> {
        let Some(histories) = self.histories.get(&writer.epoch) else { return Ok(()) };
        let chosen = &histories.chosen;
        let rivals: String = histories.rivals().map(|it| format!(", or {it}")).collect();
        if let Some(wanted) = wanted.filter(|root| *root != chosen.root) {
            bail!("{writer} has no history {wanted} (hint: pass {chosen}{rivals})");
        }
        ensure!(
            wanted.is_some() || histories.rivals().all(|rival| chosen.replaces(rival)),
            "the directory has several histories, as after a revert to a snapshot, and their times do \
             not show which is the last; pass {chosen}{rivals}"
        );
        for rival in histories.rivals() {
            eprintln!(
                "cvlan-api: warning: the directory also has another history, which is ignored: {rival}"
            );
        }
        Ok(())
    }

    /// Adds this directory's epochs to the `known` ones.
    pub fn epoch_ends(&self, mut known: EpochEnds) -> EpochEnds {
        for (writer, files) in &self.writers {
            let events = files.events().map(|file| file.last);
            let end = known.entry(writer.epoch.clone()).or_default();
            *end = events.fold(*end, u64::max);
        }
        known
    }

    /// Returns the controllers that this host may replace.
    pub fn candidates(&self) -> anyhow::Result<Vec<(&BackupWriter, &WriterFiles)>> {
        let dir = self.path.display();
        ensure!(
            self.writers.values().any(|files| !files.fulls.is_empty()),
            "{dir} has no full backup (a file that ends in .cvbackup)"
        );
        let mut candidates: Vec<_> =
            self.writers.iter().filter(|(_, files)| !files.keys.is_empty()).collect();
        if let Some(named) = &self.named {
            let found = candidates.into_iter().find(|(writer, _)| *writer == named);
            return found.map(|it| vec![it]).with_context(|| {
                format!("{dir}/{named} has no keys (hint: name a voter's subdirectory)")
            });
        }

        candidates.retain(|(writer, _)| !self.pooled(writer, |files| &files.fulls).is_empty());
        // An epoch with events that its replacement never saw kept running, as it does beside a drill.
        let ends = self.epoch_ends(EpochEnds::new());
        let superseded: Vec<String> = candidates
            .iter()
            .filter_map(|(_, files)| self.superseded_by(files))
            .flatten()
            .filter(|(epoch, seen)| ends.get(epoch).is_none_or(|end| end <= seen))
            .map(|(epoch, _)| epoch)
            .collect();
        for (writer, files) in &self.writers {
            let has_files = files.latest_bundle().is_some() || !files.increments.is_empty();
            let has_full = !self.pooled(writer, |files| &files.fulls).is_empty();
            if has_files && !has_full && !superseded.contains(&writer.epoch) {
                self.permit_loss(
                    &format!("{dir}/{writer} may have the newest changes, but its epoch has no full backup"),
                    "look for another copy, or restore an earlier epoch with --accept-loss",
                )?;
            }
        }
        // A replaced epoch that has the newest event also kept running.
        let restorable = self.writers.iter().filter(|(_, files)| !files.fulls.is_empty());
        let ends = restorable.filter_map(|(writer, _)| {
            let History { time_ms, tip, .. } = &self.histories.get(&writer.epoch)?.chosen;
            Some((time_ms, tip.last, &writer.epoch, &tip.path))
        });
        let (.., newest_epoch, newest) =
            ends.max().context("the directory has no intact full backup")?;
        candidates.retain(|(writer, _)| {
            writer.epoch == *newest_epoch || !superseded.contains(&writer.epoch)
        });
        ensure!(
            candidates.iter().any(|(writer, _)| writer.epoch == *newest_epoch),
            "the directory has no keys for its newest backup, {} (hint: copy the subdirectories \
             too; a backup that was made without a recovery key needs --from FILE --keys DIR)",
            newest.display()
        );
        Ok(candidates)
    }

    /// The option that selects this controller, and what it restores.
    pub fn describe(&self, writer: &BackupWriter) -> String {
        let chosen = self.histories.get(&writer.epoch).map(|it| &it.chosen);
        let (time_ms, last) = chosen.map_or((0, 0), |it| (it.time_ms, it.tip.last));
        format!(
            "--from {} (member {}, up to event {last}, at {})",
            writer.subdirectory(&self.path).display(),
            writer.member,
            rfc3339(time_ms)
        )
    }

    /// What to do if the writer's keys cannot restore the last event.
    pub fn keys_hint(&self, writer: &BackupWriter) -> String {
        let mut voters = self.writers.iter().filter(|(_, files)| !files.keys.is_empty());
        if self.named.is_some() && voters.any(|(it, _)| it.epoch == writer.epoch && it != writer) {
            return format!(
                "--from {} lists the members with the newest keys",
                self.path.display()
            );
        }
        "if this copy lacks the newest .keys.age, --accept-loss restores the events before that file"
            .to_owned()
    }

    /// Clocks can be wrong, so only a controller's own record orders the epochs.
    fn superseded_by(&self, files: &WriterFiles) -> Option<EpochEnds> {
        let unpacked = self.decrypt(files.keys.last()?, BundleAuthor::Controller).ok()?;
        let keys = Keys::of(&unpacked.path().join(KEYS_DIR));
        let mut epochs: EpochEnds = keys.json_read(SUPERSEDED).ok()?.unwrap_or_default();
        let identity = keys.identity().ok()??;
        if let Some(left) = identity.left {
            epochs.entry(BackupWriter::new(left, identity.member).epoch).or_insert(u64::MAX);
        }
        Some(epochs)
    }

    /// All members of an epoch have the same log, so their files complete each other.
    fn pooled(
        &self,
        writer: &BackupWriter,
        kind: fn(&WriterFiles) -> &[EventFile],
    ) -> Vec<&EventFile> {
        let members = self.writers.iter().filter(|(other, _)| other.epoch == writer.epoch);
        let mut files: Vec<_> = members.flat_map(|(_, files)| kind(files)).collect();
        files.sort_by_key(|file| (file.first, file.last));
        files
    }

    /// The events at which a restore can end, in ascending order.
    pub fn file_ends(&self, writer: &BackupWriter) -> Vec<u64> {
        let fulls = self.pooled(writer, |files| &files.fulls);
        let increments = self.pooled(writer, |files| &files.increments);
        let ends: BTreeSet<u64> = fulls.iter().chain(&increments).map(|file| file.last).collect();
        ends.range(fulls.first().map_or(0, |full| full.last)..).copied().collect()
    }

    /// Verifies the newest intact full backup and the increments after it, of the files up to event `end`.
    pub fn chain_until(
        &self,
        writer: &BackupWriter,
        end: u64,
        warn: fn(BackupError),
    ) -> anyhow::Result<BackupChain> {
        let files = |kind| self.pooled(writer, kind).into_iter().filter(|file| file.last <= end);
        let intact = files(|files| &files.fulls)
            .rev()
            .find_map(|full| BackupChain::open(&full.path, Vec::new()).map_err(warn).ok());
        let mut chain = intact.context("the directory has no intact full backup")?;
        for file in files(|files| &files.increments) {
            if file.continues(chain.report.events) {
                chain.extend(&file.path, file.first).unwrap_or_else(warn);
            }
        }
        Ok(chain)
    }

    /// Returns the longest chain. Fails if other files prove a loss that the user has not accepted.
    pub fn verify_events(&self, writer: &BackupWriter) -> anyhow::Result<BackupChain> {
        let newest = self.file_ends(writer).pop().unwrap_or_default();
        let warn = |error| eprintln!("cvlan-api: warning: {error}");
        let chain = self.chain_until(writer, newest, warn)?;
        let reached = chain.report.events;
        if reached < newest {
            let first = reached + 1;
            let increments = self.pooled(writer, |files| &files.increments);
            let resumed = increments.iter().find(|file| file.first > first);
            let last = resumed.map_or(newest, |file| file.first - 1);
            self.permit_loss(
                &format!("events {first} to {last} are missing or damaged, so the restore ends at event {reached} of {newest}"),
                "look for another copy, or restore up to there with --accept-loss",
            )?;
        }
        let members = self.writers.iter().filter(|(other, _)| other.epoch == writer.epoch);
        let bundles = members.filter_map(|(_, files)| files.latest_bundle());
        if let Some(bundle) = bundles.filter(|file| file.seq > newest).max_by_key(|file| file.seq) {
            self.permit_loss(
                &format!(
                    "{} was written at event {}, but the restore ends at event {reached}",
                    bundle.path.display(),
                    bundle.seq
                ),
                "look for a later copy, or restore up to there with --accept-loss",
            )?;
        }
        Ok(chain)
    }

    /// Decrypts the bundle that was current at event `seq` into a temporary directory. Also returns the bundle's event.
    pub fn open_bundle(
        &self,
        bundles: &[BundleFile],
        seq: u64,
        author: BundleAuthor,
    ) -> anyhow::Result<(TempDir, u64)> {
        let current = bundles.iter().rposition(|file| file.seq <= seq).unwrap_or_default();
        let (older, newer) = bundles.split_at(current);
        for file in newer.iter().chain(older.iter().rev()) {
            if let Some((doubt, hint)) = self.doubts.get(&file.path) {
                self.permit_loss(doubt, hint)?;
            }
            match self.decrypt(file, author) {
                Ok(unpacked) => return Ok((unpacked, file.seq)),
                Err(error) => self.permit_loss(
                    &format!("{}: {error}", file.path.display()),
                    "--accept-loss tries the file's other versions",
                )?,
            }
        }
        bail!("none of these files can be used with this recovery key")
    }

    fn decrypt(&self, file: &BundleFile, author: BundleAuthor) -> anyhow::Result<TempDir> {
        let mut bundle = SecretBundle::decrypt(&std::fs::read(&file.path)?, &self.key)?;
        ensure!(
            bundle.verify(&self.key, author)? || self.trust == BundleTrust::AnyWriter,
            "the file is not authenticated, and may be forged; if its host never had the \
             recovery key, inspect the file and pass --trust-host-files"
        );
        let dir = tempfile::tempdir()?;
        bundle.unpack(dir.path())?;
        Ok(dir)
    }

    fn permit_loss(&self, loss: &str, hint: &str) -> anyhow::Result<()> {
        ensure!(self.accept_loss, "{loss} (hint: {hint})");
        eprintln!("cvlan-api: warning: {loss}");
        Ok(())
    }
}
