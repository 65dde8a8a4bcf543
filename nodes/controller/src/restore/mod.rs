//! `cvlan-api restore`: from a backup directory and its recovery key, or from one file and a copy of keys/.

mod bundles_0_6;
mod directory;
mod history;
mod report;
mod running_cluster;

use crate::data_owner::{DataOwner, reject_symlinks};
use crate::offline::verifiers;
use crate::setup::host_bundle::SavedHost;
use crate::setup::recovery::adopt_restored_key;
use crate::{lost_revocations, recovery_key};
use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use cvlan_admin::service::delivery::backup_dir::bundle::{
    BundleAuthor, KEYS_DIR, SETTINGS_FILE, VOTERS_FILE,
};
use cvlan_admin::service::delivery::backup_dir::layout::{BackupWriter, RootPrefix, WriterFiles};
use cvlan_controller::process::config::{Options, Settings};
use cvlan_core::log::export::check_majority;
use cvlan_core::log::note::Note;
use cvlan_raft::OpenError;
use cvlan_runtime::cluster::backup_file::BackupChain;
use cvlan_runtime::cluster::restore::{RestoreError, Restored, restore_backup, restore_chain};
use cvlan_runtime::security::key_files::Keys;
use directory::{BackupDirectory, BundleTrust, SUPERSEDED};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

#[derive(Args)]
pub struct Restore {
    /// The backup directory; with --keys, a backup file
    #[arg(long, value_name = "FILE")]
    from: PathBuf,
    /// The file with the recovery key
    #[arg(long, value_name = "FILE", required_unless_present = "keys", conflicts_with = "keys")]
    recovery_key: Option<PathBuf>,
    /// A copy of a voter's keys/ directory
    #[arg(long, value_name = "DIR")]
    keys: Option<PathBuf>,
    /// Rehearse the restore in a temporary directory, and change nothing
    #[arg(long, conflicts_with = "newer")]
    check: bool,
    /// Restore as much as possible although files are missing or damaged
    #[arg(long, conflicts_with = "keys")]
    accept_loss: bool,
    /// The history to restore, if the directory has several. `restore` lists them
    #[arg(long, value_name = "ID", conflicts_with = "keys")]
    history: Option<RootPrefix>,
    /// Use the lost host's keys, settings and gateway although they are not authenticated
    #[arg(long, conflicts_with = "keys")]
    trust_host_files: bool,
    /// Install and start the services although a controller of this cluster is still running
    #[arg(long)]
    ignore_running_cluster: bool,
    /// File with the voters' public keys, from `cvlanctl log keys -o name`. The backup must be signed by a
    /// majority of them. A backup directory has its own
    #[arg(long, value_name = "FILE")]
    voters: Option<PathBuf>,
    /// List the revocations made after the backup, such as disabled nodes, so that you can repeat them. FILE is
    /// a newer `cvlanctl log export`, a file sink, or the output of `cvlan-api log events`
    #[arg(long, value_name = "FILE")]
    newer: Option<PathBuf>,
}

impl Restore {
    /// Unless the user `names_data_dir`, a backup directory is restored as this host's services.
    pub async fn run(&self, options: &Options, names_data_dir: bool) -> anyhow::Result<ExitCode> {
        self.newer.as_deref().map(lost_revocations::check_readable).transpose()?;
        let rehearsal = self.check.then(tempfile::tempdir).transpose()?;
        let data = rehearsal.as_ref().map_or(options.data_dir.as_path(), |dir| dir.path());
        if let Some(key) = &self.recovery_key {
            self.restore_directory(options, key, data, !names_data_dir).await?;
        } else if let Some(keys) = &self.keys {
            self.restore_file(options, keys, data).await?;
        }
        if self.check {
            println!("ok          this backup can be restored; nothing was changed");
        }
        Ok(ExitCode::SUCCESS)
    }

    async fn restore_file(
        &self,
        options: &Options,
        keys: &Path,
        data: &Path,
    ) -> anyhow::Result<()> {
        ensure!(
            !self.from.is_dir(),
            "a backup directory needs --recovery-key; with --keys, name one backup file"
        );
        let voters = verifiers(self.voters.as_deref())?;
        let restoring = async {
            restore_backup(&self.from, keys, data, options.log_store, voters)
                .await
                .map_err(with_hint)
        };
        let restored = keep_owner(data, restoring).await?;
        self.print(&restored)?;
        if !self.check {
            running_cluster::warn(&restored.state).await;
            println!(
                "now         start cvlan-api --data-dir {} with that member's settings, then run \
                 `cvlanctl cluster add`",
                data.display()
            );
        }
        Ok(())
    }

    async fn restore_directory(
        &self,
        options: &Options,
        key: &Path,
        data: &Path,
        as_service: bool,
    ) -> anyhow::Result<()> {
        let key = recovery_key::read(key)?;
        let trust =
            if self.trust_host_files { BundleTrust::AnyWriter } else { BundleTrust::Authenticated };
        let directory =
            BackupDirectory::open(&self.from, key.clone(), self.accept_loss, trust, self.history)?;
        let (writer, files) = self.select(&directory).await?;
        directory.check_history(writer, self.history)?;
        let mut chain = directory.verify_events(writer)?;
        let (secrets, keys_seq) =
            directory.open_bundle(&files.keys, chain.report.events, BundleAuthor::Controller)?;
        if self.accept_loss {
            let events = keys_seq..=chain.report.events;
            chain = self.longest_prefix(&directory, writer, secrets.path(), events).await?;
        }
        let hint = directory.keys_hint(writer);
        self.check_signatures(&mut chain, secrets.path()).map_err(|why| {
            anyhow!("{why:#} (hint: if the voters have changed, restore a member that was a voter until the end, or pass --voters; {hint})")
        })?;
        let saved_settings = secrets.path().join(SETTINGS_FILE);
        let store = options.log_store.or(Settings::read_file(&saved_settings)?.log_store);

        ensure!(
            !as_service || !files.hosts.is_empty(),
            "this backup has no settings of a systemd service (hint: with --data-dir, only the controller's data is restored or checked)"
        );
        let host_dir = as_service
            .then(|| directory.open_bundle(&files.hosts, u64::MAX, BundleAuthor::Root))
            .transpose()?;
        let host = host_dir.as_ref().map(|(dir, _)| SavedHost::open(dir.path())).transpose()?;
        if as_service && !self.check && !self.ignore_running_cluster {
            running_cluster::refuse(chain.clone(), &secrets.path().join(KEYS_DIR)).await?;
        }
        let service = host.as_ref().filter(|_| !self.check).map(SavedHost::install).transpose()?;
        let data = service.as_ref().map_or(data, |service| service.data_dir());

        let restoring = async {
            let keys = secrets.path().join(KEYS_DIR);
            let superseded =
                directory.epoch_ends(Keys::of(&keys).json_read(SUPERSEDED)?.unwrap_or_default());
            let restored = match restore_chain(chain, &keys, data, store).await {
                Err(RestoreError::KeyMismatch(why)) => bail!("{why} (hint: {hint})"),
                restored => restored.map_err(with_hint)?,
            };
            Keys::open(data)?.json_write(SUPERSEDED, &superseded)?;
            std::fs::copy(&saved_settings, data.join(SETTINGS_FILE)).context(SETTINGS_FILE)?;
            Ok(restored)
        };
        let restored = keep_owner(data, restoring).await?;
        self.print(&restored)?;
        match &host {
            Some(host) => println!("host        {}", host.describe()?),
            None => println!("host        neither /etc/cvlan nor a gateway is restored"),
        }
        if let Some((host, service)) = host.zip(service.as_ref()) {
            adopt_restored_key(&key, service)?;
            host.start(service)?;
        } else if !self.check {
            running_cluster::warn(&restored.state).await;
            println!(
                "now         start cvlan-api --data-dir {0} --config {0}/{SETTINGS_FILE}",
                data.display()
            );
        }
        Ok(())
    }

    /// The user has to choose among several controllers. Those with outdated keys are offered only if all are such.
    async fn select<'d>(
        &self,
        directory: &'d BackupDirectory,
    ) -> anyhow::Result<(&'d BackupWriter, &'d WriterFiles)> {
        let candidates = directory.candidates()?;
        if let [only] = candidates.as_slice() {
            return Ok(*only);
        }
        let mut choices = Vec::new();
        for (writer, files) in candidates {
            let is_current = async {
                let chain = directory.chain_until(writer, u64::MAX, drop)?;
                let (secrets, _) =
                    directory.open_bundle(&files.keys, u64::MAX, BundleAuthor::Controller)?;
                self.fits(chain, secrets.path()).await
            };
            choices.push((writer, is_current.await.unwrap_or(false)));
        }
        let has_current =
            |epoch| choices.iter().any(|(it, is_current)| *is_current && it.epoch == epoch);
        let offered = choices
            .iter()
            .filter(|(it, is_current)| *is_current || !has_current(it.epoch.as_str()));
        bail!(
            "{} has the backups of several controllers; name the one that this host replaces: {}",
            self.from.display(),
            Vec::from_iter(offered.map(|(writer, _)| directory.describe(writer))).join(", or ")
        )
    }

    /// Returns the longest chain that `secrets` can restore. They fit from the first of the `events` until the next
    /// change of a key or the voters, which a bisection finds.
    async fn longest_prefix(
        &self,
        directory: &BackupDirectory,
        writer: &BackupWriter,
        secrets: &Path,
        events: RangeInclusive<u64>,
    ) -> anyhow::Result<BackupChain> {
        let chain_until = |end| directory.chain_until(writer, end, drop);
        let (first, reached) = events.into_inner();
        let mut ends = directory.file_ends(writer);
        ends.retain(|end| *end <= reached);
        let mut low = ends.partition_point(|end| *end <= first).saturating_sub(1);
        let mut high = ends.len();
        // Usually the whole chain fits. If nothing fits, the restore of the whole chain reports why.
        let mut probe = high.saturating_sub(1);
        let mut best = reached;
        while let Some(&end) = ends.get(probe).filter(|_| low < high) {
            if self.fits(chain_until(end)?, secrets).await? {
                (best, low) = (end, probe + 1);
            } else {
                high = probe;
            }
            probe = low.midpoint(high);
        }
        let chain = chain_until(best)?;
        if best < reached {
            eprintln!(
                "cvlan-api: warning: the keys for the newest events are missing, so the restore ends at event {} of {reached}",
                chain.report.events
            );
        }
        Ok(chain)
    }

    async fn fits(&self, mut chain: BackupChain, secrets: &Path) -> anyhow::Result<bool> {
        if self.check_signatures(&mut chain, secrets).is_err() {
            return Ok(false);
        }
        let rehearsal = tempfile::tempdir()?;
        match restore_chain(chain, &secrets.join(KEYS_DIR), rehearsal.path(), None).await {
            Err(RestoreError::KeyMismatch(_)) => Ok(false),
            restored => restored.map(|_| true).map_err(with_hint),
        }
    }

    /// The last file's signed root covers all earlier events.
    fn check_signatures(&self, chain: &mut BackupChain, secrets: &Path) -> anyhow::Result<()> {
        let voters = self.voters.clone().unwrap_or_else(|| secrets.join(VOTERS_FILE));
        let note = Note::parse(chain.report.header.note.as_bytes())?;
        let signers =
            check_majority(&note, &verifiers(Some(&voters))?).map_err(|why| anyhow!(why))?;
        chain.report.signers = Some(signers);
        Ok(())
    }

    fn print(&self, restored: &Restored) -> anyhow::Result<()> {
        report::print_backup(&restored.backup)?;
        if self.check {
            return Ok(());
        }
        report::print_consequences(restored, self.newer.as_deref())
    }
}

/// Gives the restored files to the owner of `data`. The restore itself stays root, because the backup and the keys may
/// be readable only by root.
async fn keep_owner(
    data: &Path,
    restoring: impl Future<Output = anyhow::Result<Restored>>,
) -> anyhow::Result<Restored> {
    let Some(owner) = DataOwner::of(data) else { return restoring.await };
    reject_symlinks(data)?;
    let restored = restoring.await?;
    owner.chown_contents(data)?;
    Ok(restored)
}

fn with_hint(error: RestoreError) -> anyhow::Error {
    match error {
        RestoreError::Log(error @ OpenError::Locked { .. }) => crate::with_hint(error.into()),
        error => error.into(),
    }
}
