//! Offline commands on a stopped controller's data directory. They take the same lock as the
//! controller.

use anyhow::{Context, bail};
use bytes::Bytes;
use cvlan_controller::process::start::{self, Options};
use cvlan_core::id::{Seq, TenantId};
use cvlan_core::log::export::{check_majority, origin};
use cvlan_core::log::note::{Note, TreeHead, Verifier};
use cvlan_core::log::stats::stat_rows;
use cvlan_core::log::trusted_head::{check_root, check_size, parse_trusted_head};
use cvlan_core::log::{CompactRange, Hash};
use cvlan_core::machine::StateMachine as _;
use cvlan_core::rules::timestamp;
use cvlan_core::user::UserCommand;
use cvlan_core::{Command, CommandEnvelope, Meta, Rules};
use cvlan_proto::v1::{LogSink, LogStats};
use cvlan_raft::{Disk, LogStore, VerifyError, VerifyReport, read_dir};
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::cluster::bootstrap::remove_if_password_changed;
use cvlan_runtime::cluster::log_files;
use cvlan_runtime::cluster::rebuild;
use cvlan_runtime::cluster::restore;
use cvlan_runtime::cluster::runtime::MemberRuntime;
use cvlan_runtime::cluster::runtime_error::RuntimeError;
use cvlan_runtime::security::auth::password;
use cvlan_runtime::security::key_files::BOOTSTRAP;
use cvlan_runtime::service::sinks;
use openraft_rt_tokio::TokioRuntime;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

fn lock(options: &Options) -> anyhow::Result<Arc<dyn Disk>> {
    if !options.data_dir.join("log").is_dir() {
        bail!(
            "{} contains no log (hint: pass the controller's --data-dir)",
            options.data_dir.display()
        );
    }
    let disk = LogStore::open(options.log_store, &options.data_dir)
        .map_err(|e| super::with_hint(e.into()))?;
    match restore::is_unfinished(&options.data_dir).map_err(|e| super::with_hint(e.into()))? {
        true => Err(super::with_hint(RuntimeError::Restoring.into())),
        false => Ok(disk),
    }
}

async fn open(options: &Options) -> anyhow::Result<MemberRuntime> {
    // Other members do not connect to an offline command.
    let opened = start::open(options, lock(options)?, String::new(), None).await;
    opened.map_err(super::with_hint)
}

/// Replays the log. `begins` is called with the initial tree, and `on_event` with every subsequent
/// event.
async fn replay(
    options: &Options,
    on_start: impl FnOnce(&CompactRange) + Send + 'static,
    on_event: impl FnMut(Seq, &Bytes) + Send + 'static,
) -> anyhow::Result<VerifyReport> {
    read_dir::<Rules, TokioRuntime>(lock(options)?, on_start, on_event).await.map_err(|e| match e {
        VerifyError::Open(e) => super::with_hint(e.into()),
        VerifyError::History(_) => anyhow::anyhow!("{e} (hint: restore a backup)"),
        VerifyError::Entry { .. } => anyhow::anyhow!(
            "{e} (hint: `cvlan-api rebuild` resyncs this member from the others; if there are none, restore a backup)"
        ),
    })
}

/// A growing tree that records its root at the requested sizes.
#[derive(Default)]
struct Roots {
    tree: CompactRange,
    sizes: BTreeSet<u64>,
    found: BTreeMap<u64, Hash>,
}

impl Roots {
    fn grow(&mut self, update: impl FnOnce(&mut CompactRange)) {
        update(&mut self.tree);
        if self.sizes.contains(&self.tree.size()) {
            self.found.insert(self.tree.size(), self.tree.root());
        }
    }
}

/// The contents of the files that `log verify` compares the log with.
#[derive(Default)]
pub struct TrustedInputs {
    voter_keys: Vec<Verifier>,
    held: Vec<(PathBuf, TreeHead)>,
}

impl TrustedInputs {
    pub fn read(keys: Option<&Path>, held: &[PathBuf]) -> anyhow::Result<Self> {
        let voter_keys = verifiers(keys)?;
        let read = |path: &PathBuf| {
            let bytes = std::fs::read(path).with_context(|| path.display().to_string())?;
            Ok((
                path.clone(),
                parse_trusted_head(&bytes).with_context(|| path.display().to_string())?,
            ))
        };
        Ok(Self { voter_keys, held: held.iter().map(read).collect::<anyhow::Result<Vec<_>>>()? })
    }
}

pub async fn log_verify(options: &Options, trusted: TrustedInputs) -> anyhow::Result<ExitCode> {
    let TrustedInputs { voter_keys, held } = trusted;
    let mut compared = held.clone();
    let signed = if voter_keys.is_empty() {
        None
    } else {
        Some(newest_signed(&options.data_dir, &voter_keys)?)
    };
    compared.extend(signed.iter().map(|(path, head, _)| (path.clone(), head.clone())));
    let sizes = compared.iter().map(|(_, head)| head.size).collect();
    let roots = Arc::new(Mutex::new(Roots { sizes, ..Roots::default() }));
    let (start_roots, event_roots) = (roots.clone(), roots.clone());
    let begin = move |base: &CompactRange| {
        start_roots.lock().grow(|tree| {
            tree.clone_from(base);
        })
    };
    let on_event = move |_, event: &Bytes| event_roots.lock().grow(|tree| tree.push(event));
    let report = replay(options, begin, on_event).await?;
    let roots = roots.lock();
    for (path, head) in &compared {
        if head.size + 1 < report.from.0 {
            bail!(
                "{}: the note is for event {}, but the history in this directory starts at event \
                 {} (history_gone) (hint: verify this note against a running controller with \
                 `cvlanctl log verify --held`)",
                path.display(),
                head.size,
                report.from
            );
        }
        let root = roots.found.get(&head.size).unwrap_or(&report.root);
        check_size(head, report.events).and_then(|()| check_root(head, root)).map_err(|e| {
            let e = e.or_foreign(head, &origin(report.epoch));
            let hint = "do not modify this directory; another cluster member or a backup has the \
                 missing data";
            anyhow::anyhow!("{}: {e} ({}) (hint: {hint})", path.display(), e.code())
        })?;
    }
    print_report(&report);
    if let Some((_, head, signers)) = &signed {
        println!("signed by   {}, up to event {}", signers.join(", "), head.size);
    }
    if !held.is_empty() {
        let sizes: Vec<_> = compared
            .iter()
            .take(held.len())
            .map(|(_, head)| format!("event {}", head.size))
            .collect();
        println!("continues   {}", sizes.join(", "));
    }
    Ok(ExitCode::SUCCESS)
}

fn print_report(report: &VerifyReport) {
    let events = report.events + 1 - report.from.0;
    println!(
        "ok          {events} events in {} entries, {} skipped",
        report.entries, report.skipped
    );
    if report.from > Seq(1) {
        println!(
            "replayed    from event {}; earlier history is kept only as a snapshot",
            report.from
        );
    }
    println!("checkpoint  {}.{}", report.epoch, report.seq);
    println!("root        {}", hex::encode(report.root));
    println!("digest      {}", hex::encode(report.digest));
    println!("compared    {} checkpoints", report.checkpoints.len());
    if let Some(last) = report.checkpoints.last() {
        println!("last        event {} digest {}", last.seq, hex::encode(last.digest));
    }
}

/// Returns the newest note in the directory that a majority of these keys has signed.
fn newest_signed(
    data: &Path,
    voter_keys: &[Verifier],
) -> anyhow::Result<(PathBuf, TreeHead, Vec<String>)> {
    let dir = data.join("notes");
    let mut paths = Vec::new();
    if dir.is_dir() {
        for entry in std::fs::read_dir(&dir).with_context(|| dir.display().to_string())? {
            paths.push(entry?.path());
        }
    }
    // The files are named by tree size.
    paths.sort();
    let mut why = "no notes found".to_owned();
    for path in paths.into_iter().rev().filter(|path| path.extension().is_some_and(|e| e == "note"))
    {
        let bytes = std::fs::read(&path).with_context(|| path.display().to_string())?;
        let note = match Note::parse(&bytes) {
            Ok(note) => note,
            Err(e) => {
                why = format!("{}: {e}", path.display());
                continue;
            }
        };
        match check_majority(&note, voter_keys) {
            Ok(signers) => {
                let head =
                    TreeHead::parse(note.text()).with_context(|| path.display().to_string())?;
                return Ok((path, head, signers));
            }
            Err(error) => why = format!("{}: {error}", path.display()),
        }
    }
    bail!(
        "no note in {} is signed by a majority of the voters whose keys you passed: {why} (hint: \
         `cvlanctl log keys -o name` prints the keys of the current epoch; `cvlanctl log \
         checkpoint` creates a note)",
        dir.display()
    )
}

/// Reads the voters' keys. Returns none if there is no file.
pub fn verifiers(path: Option<&Path>) -> anyhow::Result<Vec<Verifier>> {
    let Some(path) = path else { return Ok(Vec::new()) };
    let text = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
    Verifier::parse_all(&text).with_context(|| path.display().to_string())
}

pub async fn log_stats(options: &Options) -> anyhow::Result<ExitCode> {
    let first = Arc::new(Mutex::new(None));
    let first_slot = first.clone();
    let report = replay(
        options,
        |_| {},
        move |seq, event| {
            first_slot.lock().get_or_insert_with(|| (seq, event.clone()));
        },
    );
    let report = report.await?;
    let first = first.lock().clone();
    let first_time = match &first {
        Some((_, bytes)) => Some(timestamp(Rules::time_ms(&Rules::decode(bytes)?))),
        None => None,
    };
    let data = &options.data_dir;
    let (log_bytes, segments) =
        log_files::segments(data).with_context(|| data.display().to_string())?;
    let sinks = sinks::stored_positions(data).with_context(|| data.display().to_string())?;
    // A sink of another epoch starts from the beginning.
    let sinks = sinks.into_iter().map(|(sink, at)| LogSink {
        sink,
        seq: if at.epoch == report.epoch { at.seq.0 } else { 0 },
        ..LogSink::default()
    });
    let found = LogStats {
        epoch: report.epoch.to_string(),
        events: report.events,
        entries: report.all_entries,
        log_bytes,
        segments,
        first_seq: first.map_or(0, |(seq, _)| seq.0),
        first_time,
        tree_size: report.events,
        tree_root: hex::encode(report.root),
        snapshots: log_files::snapshots(data).with_context(|| data.display().to_string())?,
        sinks: sinks.collect(),
        store: LogStore::detect(data)?.unwrap_or_default().to_string(),
        ..LogStats::default()
    };
    for (name, value) in stat_rows(&found, now_ms()) {
        println!("{name:<11} {value}");
    }
    Ok(ExitCode::SUCCESS)
}

pub async fn log_events(options: &Options, from: u64) -> anyhow::Result<ExitCode> {
    let print = move |seq: Seq, bytes: &Bytes| {
        // The replay has decoded these bytes before.
        if seq.0 >= from
            && let Ok(mut event) = Rules::decode(bytes)
        {
            cvlan_core::redact::prepare_for_output(&mut event);
            if let Ok(line) = serde_json::to_string(&event) {
                // A closed pipe, as after `head`, is not an error.
                let _ = writeln!(std::io::stdout(), "{line}");
            }
        }
    };
    let report = replay(options, |_| {}, print).await?;
    if from.max(1) < report.from.0 {
        eprintln!(
            "cvlan-api: warning: this log's history begins with event {}, so earlier events are \
             not shown",
            report.from
        );
    }
    Ok(ExitCode::SUCCESS)
}

pub async fn rebuild(options: &Options, from: &[String], yes: bool) -> anyhow::Result<ExitCode> {
    let request = rebuild::RebuildOptions {
        data: &options.data_dir,
        address: options.advertise_cluster.as_deref(),
        from,
        yes,
    };
    let result = rebuild::rebuild(request, |step| println!("{step}")).await;
    result.map_err(|e| super::with_hint(e.into()))?;
    Ok(ExitCode::SUCCESS)
}

pub async fn rebuild_views(options: &Options) -> anyhow::Result<ExitCode> {
    let disk = lock(options)?;
    for tail in ["", "-wal", "-shm"] {
        let path = options.data_dir.join(format!("views.db{tail}"));
        match std::fs::remove_file(&path) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                return Err(e).context(path.display().to_string());
            }
            Ok(()) | Err(_) => {}
        }
    }
    let core = start::open(options, disk, String::new(), None).await.map_err(super::with_hint)?;
    let reached = core.views.wait_for(core.log.head().checkpoint()).await;
    let at = core.views.checkpoint();
    core.close().await;
    reached.map_err(|p| anyhow::anyhow!("{}", p.detail))?;
    println!("views.db rebuilt at {at}");
    Ok(ExitCode::SUCCESS)
}

pub async fn reset_password(options: &Options, name: &str) -> anyhow::Result<ExitCode> {
    let core = open(options).await?;
    let result = change_password(&core, name).await;
    core.close().await;
    let password = result?;
    println!("{name}  {password}");
    println!("all sessions of {name} have been ended; log in and change the password");
    Ok(ExitCode::SUCCESS)
}

async fn change_password(core: &MemberRuntime, name: &str) -> anyhow::Result<String> {
    let head = core.log.head();
    let Some(user) = head.state.user_find(TenantId::default(), name) else {
        bail!("global user {name:?} not found (hint: pass the name of a global user with --name)");
    };
    let password = password::generate();
    let password_hash =
        password::hash_blocking(&password).map_err(|p| anyhow::anyhow!("{}", p.detail))?;
    let command = Command::User(UserCommand::Password { id: user.id, password_hash });
    let meta = Meta {
        id: cvlan_core::id::CommandId(uuid::Uuid::new_v4()),
        reason: "cvlan-api admin reset-password".to_owned(),
        ..Meta::default()
    };
    let envelope = CommandEnvelope { meta: meta.clone(), command };
    core.log.write(envelope).await.context("writing the new password")?;
    if user.totp.is_some() {
        let meta = Meta { id: cvlan_core::id::CommandId(uuid::Uuid::new_v4()), ..meta };
        let command = Command::Totp(cvlan_core::totp::TotpCommand::Disable { user: user.id });
        core.log.write(CommandEnvelope { meta, command }).await.context("removing TOTP")?;
        eprintln!("the second factor of {name} has been removed");
    }
    if let Some(file) = core.keys.json_read(BOOTSTRAP)? {
        remove_if_password_changed(&core.log, &core.keys, &file)?;
    }
    Ok(password)
}
