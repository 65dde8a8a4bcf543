//! Tests history trimming: events are exported before they are trimmed, and later responses report
//! what is missing.

use crate::common::{Controller, Session, options, send};
use cvlan_admin::service::delivery::backup_dir::follower::Recovery;
use cvlan_admin::service::delivery::backup_dir::schedule::Schedule;
use cvlan_controller::process::start::{Options, Running, start};
use cvlan_core::id::Seq;
use cvlan_core::log::export::{Checker, FORMAT, MAGIC};
use cvlan_core::log::records::{Splitter, write_record};
use cvlan_core::log::{backup, entry_decode};
use cvlan_proto::v1::backup_record::Kind;
use cvlan_proto::v1::{BackupRecord, ExportRecord};
use cvlan_runtime::cluster::restore::restore_backup;
use cvlan_testkit::{random, until, until_true};
use reqwest::Method;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

pub fn trimming(data: &Path, export: Option<&Path>) -> Options {
    let mut options = Options { history_export: export.map(Path::to_path_buf), ..options(data) };
    let limits = &mut options.log_limits;
    (limits.segment_bytes, limits.tail_bytes) = (16 << 10, 4 << 10);
    (limits.snapshot_events, limits.purge_behind) = (40, 10);
    (limits.history_ms, limits.history_check_ms) = (1_000, 100);
    options
}

/// The files of the directory, sorted by name.
fn files(dir: &Path) -> Vec<PathBuf> {
    let mut all: Vec<_> =
        std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    all.retain(|path| path.extension().is_some_and(|ending| ending == "cvexport"));
    all.sort();
    all
}

/// The first and last event in an export file.
fn event_range(path: &Path) -> (u64, u64) {
    let range = path
        .file_stem()
        .unwrap()
        .to_str()
        .unwrap()
        .rsplit('-')
        .take(2)
        .map(|n| n.parse::<u64>().unwrap());
    let [to, from] = range.collect::<Vec<_>>()[..] else { panic!("{}", path.display()) };
    let (mut splitter, mut checker) =
        (Splitter::new(MAGIC, FORMAT), Checker::new(Vec::new(), Vec::new(), Seq(from)));
    splitter.push(&std::fs::read(path).unwrap());
    while let Some((record, _)) = splitter.next_record::<ExportRecord>().unwrap() {
        checker.record(record).unwrap();
    }
    let report = checker.finish().unwrap();
    assert_eq!((report.from, report.to, report.events), (Seq(from), Seq(to), to - from + 1));
    (from, to)
}

fn first(controller: &Controller) -> u64 {
    controller.running.app().log.status().history_from
}

/// Writes one event. History ages by the time of the newest event.
async fn rename(admin: &Session<'_>) {
    admin.patch("/tenants/t1", json!({"name": hex::encode(random::<8>())})).await.expect(200);
}

/// Writes until the start of history is past `above`.
pub async fn write_until_trimmed(admin: &Session<'_>, above: u64) {
    until("history is trimmed", async || {
        rename(admin).await;
        let first = first(admin.controller);
        if first > above { Ok(()) } else { Err(format!("it begins at {first}")) }
    })
    .await;
}

/// Restarts the controller so that no trim runs between two reads of the test.
pub async fn stop_trimming(controller: Controller, export: Option<&Path>) -> Controller {
    controller.restart_with(|data| without_trims(data, export)).await
}

fn without_trims(data: &Path, export: Option<&Path>) -> Options {
    let mut options = trimming(data, export);
    options.log_limits.history_check_ms = 3_600_000;
    options
}

pub async fn filled(controller: &Controller) -> Session<'_> {
    let admin = controller.admin().await;
    for n in 0..120 {
        admin
            .post("/tenants", json!({"slug": format!("t{n}"), "name": "long ".repeat(20)}))
            .await
            .expect(201);
        // History is trimmed only up to the oldest snapshot, and a slow host takes fewer automatic
        // snapshots.
        if n % 20 == 19 {
            controller.running.app().log.snapshot().await.unwrap();
        }
    }
    admin
}

async fn events(admin: &Session<'_>, noun: &str) -> serde_json::Value {
    let now = admin.controller.running.app().log.head().checkpoint().to_string();
    let request = admin.request(Method::GET, &format!("/log/events?noun={noun}&limit=1000"));
    send(request.header("accept", "application/json").header("cvlan-checkpoint", now))
        .await
        .expect(200)
        .json()
}

async fn system_events(admin: &Session<'_>) -> Vec<serde_json::Value> {
    let page = events(admin, "system").await;
    page["items"].as_array().unwrap().clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn history_is_exported_before_trimming_and_reports_its_start_in_soak() {
    let archive = tempfile::tempdir().unwrap();
    let controller = Controller::with(|data| trimming(data, Some(archive.path()))).await;
    let admin = filled(&controller).await;
    write_until_trimmed(&admin, 50).await;
    let controller = stop_trimming(controller, Some(archive.path())).await;
    let (admin, kept) = (controller.admin().await, first(&controller));
    assert!(kept > 50, "{kept}");
    admin.get("/tenants/t1?at=20").await.problem(410, "history_gone");
    rename(&admin).await;
    let mut due = 1;
    for path in files(archive.path()) {
        let (from, to) = event_range(&path);
        assert_eq!(from, due, "{}", path.display());
        due = to + 1;
    }
    assert!(due >= kept, "events {due} to {kept} are gone, and were not written");

    // A read from the beginning starts at the first retained event and reports that; a read of
    // trimmed events fails.
    admin.get(&format!("/log/events?from={}", kept - 1)).await.problem(410, "history_gone");
    let page = events(&admin, "tenant").await;
    let oldest = page["items"][0]["seq"].as_str().unwrap().parse::<u64>().unwrap();
    assert!(oldest >= kept, "{oldest}");
    let page = admin.get("/log/events?limit=1").await.expect(200);
    assert!(page.header("cvlan-complete-from").parse::<u64>().unwrap() >= kept);
    let trims = system_events(&admin).await;
    assert!(
        trims.iter().any(|event| event["system"]["historyTrimmed"].is_object()),
        "the log records the trim"
    );

    // A restarted member continues exporting to its directory.
    let written = files(archive.path());
    let Controller { running, dir, .. } = controller;
    running.stop().await;
    let running = start(trimming(dir.path(), Some(archive.path()))).await.unwrap();
    running.stop().await;
    assert_eq!(files(archive.path())[..written.len()], written[..]);
}

#[tokio::test(flavor = "multi_thread")]
async fn history_is_not_trimmed_if_the_export_fails_in_soak() {
    let dir = tempfile::tempdir().unwrap();
    let blocked = dir.path().join("a file");
    std::fs::write(&blocked, "in its place").unwrap();
    let controller = Controller::with(|data| trimming(data, Some(&blocked))).await;
    let admin = filled(&controller).await;
    until("a trim is decided", async || {
        rename(&admin).await;
        let events = system_events(&admin).await;
        let is_decided = events.iter().any(|event| event["system"]["historyTrimmed"].is_object());
        if is_decided { Ok(()) } else { Err(format!("{events:?}")) }
    })
    .await;
    let fails = &controller.running.app().copies.history_export_fails;
    until_true("the export fails", || fails.load(Relaxed)).await;
    // Real time: allows for ten trims. History must remain, however long the wait is.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(first(&controller), 1, "all of it is held");
    std::fs::remove_file(&blocked).unwrap();
    write_until_trimmed(&admin, 1).await;
    assert!(!files(&blocked).is_empty());
}

/// Runs a shell command in `dir`, and returns its output. `$API` is the controller's program.
fn sh(dir: &Path, line: &str) -> Result<String, String> {
    let mut command = Command::new("sh");
    command.args(["-ec", line]).env("API", env!("CARGO_BIN_EXE_cvlan-api")).current_dir(dir);
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
}

/// Adds a continuous backup to `dir`/backups, which saves these `settings`. The recovery key is `dir`/key.
fn backing_up(dir: &Path, settings: &str, options: Options) -> Options {
    let recipient = sh(dir, "$API recovery-key key --no-service").unwrap();
    let recovery = Recovery {
        recipient: recipient.trim().parse().unwrap(),
        settings: settings.to_owned(),
        host_bundle: None,
        interval: Duration::from_millis(200),
    };
    let schedule =
        Schedule { dir: dir.join("backups"), interval: Duration::from_secs(86_400), retain: 2 };
    Options { backup: Some(schedule), recovery: Some(recovery), ..options }
}

async fn await_backup(controller: &Controller) -> u64 {
    until("the backup is complete", async || {
        let app = controller.running.app();
        let status = app.copies.backups.status(app.log.head().seq.0);
        if status.missing_events == 0 { Ok(status.seq) } else { Err(format!("{status:?}")) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_a_trimmed_log_omits_the_settings_that_a_revert_has_abandoned_in_soak() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let kept = |data: &Path| backing_up(dir, "relay: on", trimming(data, None));
    let controller = Controller::with(kept).await;
    filled(&controller).await;
    await_backup(&controller).await;
    let snapshot = |data: &Path| {
        sh(
            dir,
            &format!(
                "mkdir snapshot; cp -a {} snapshot/data; cp -a backups snapshot",
                data.display()
            ),
        )
        .unwrap();
        kept(data)
    };
    let controller = controller.restart_with(snapshot).await;
    controller.admin().await.post("/tenants", json!({"slug": "abandoned"})).await.expect(201);
    let abandoned = |data: &Path| backing_up(dir, "relay: off", trimming(data, None));
    let controller = controller.restart_with(abandoned).await;
    let abandoned_seq = await_backup(&controller).await;

    let revert = |data: &Path| {
        let data_dir = data.display();
        sh(
            dir,
            &format!(
                "mv backups copy; rm -r {data_dir}; mv snapshot/data {data_dir}; mv snapshot/* ."
            ),
        )
        .unwrap();
        kept(data)
    };
    let controller = controller.restart_with(revert).await;
    await_backup(&controller).await;
    write_until_trimmed(&controller.admin().await, abandoned_seq + 1).await;
    await_backup(&controller).await;
    sh(dir, "rm backups/*.cvbackup").unwrap();
    until("a full backup is written", async || sh(dir, "ls backups/*.cvbackup")).await;
    await_backup(&controller).await;
    controller.running.stop().await;

    let restore =
        "cp -a backups/. copy; $API restore --from copy --recovery-key key --data-dir data";
    assert!(sh(dir, restore).unwrap().contains("in the snapshot"));
    assert_eq!(sh(dir, "cat data/settings.yaml").unwrap(), "relay: on");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_directory_behind_the_trimmed_log_gets_a_full_backup_in_soak() {
    let dir = tempfile::tempdir().unwrap();
    let with_backup = |data: &Path| backing_up(dir.path(), "relay: on", without_trims(data, None));
    let controller = Controller::with(with_backup).await;
    await_backup(&controller).await;
    let controller = controller.restart_with(|data| trimming(data, None)).await;
    write_until_trimmed(&filled(&controller).await, 50).await;

    let controller = controller.restart_with(with_backup).await;
    await_backup(&controller).await;
    rename(&controller.admin().await).await;
    let saved = await_backup(&controller).await;
    let metrics = controller.metrics();
    for line in ["directory_missing 0", "missing_events ", "lag_seconds "] {
        assert!(metrics.contains(&format!("\ncvlan_backup_{line}")), "{line}");
    }
    controller.running.stop().await;
    let check = "$API restore --from backups --recovery-key key --check --data-dir data";
    let report = sh(dir.path(), check).unwrap();
    let lines: Vec<String> = report.lines().map(str::to_owned).collect();
    let restored: u64 = cvlan_testkit::announced(&lines, "last event").unwrap().parse().unwrap();
    assert!(restored >= saved && report.contains("in the snapshot"), "{report}");
}

fn records(bytes: &[u8]) -> Vec<BackupRecord> {
    let (mut splitter, mut all) = (Splitter::new(backup::MAGIC, backup::FORMAT), Vec::new());
    splitter.push(bytes);
    while let Some((record, _)) = splitter.next_record().unwrap() {
        all.push(record);
    }
    assert!(splitter.is_empty());
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_trimmed_history_starts_with_a_state_and_restores_in_soak() {
    let controller = Controller::with(|data| trimming(data, None)).await;
    let admin = filled(&controller).await;
    write_until_trimmed(&admin, 50).await;
    let controller = stop_trimming(controller, None).await;
    let admin = controller.admin().await;
    let verified = admin.post("/log/verify", json!({})).await.expect(200).json();
    let from = first(&controller);
    assert_eq!(
        (&verified["ok"], &verified["fromSeq"]),
        (&json!(true), &json!(from.to_string())),
        "{verified}"
    );

    let fetch = async |query: &str| {
        let response =
            admin.request(Method::GET, &format!("/cluster/backup{query}")).send().await.unwrap();
        assert_eq!(response.status(), 200, "{query}");
        response.bytes().await.unwrap()
    };
    let whole = fetch("").await;
    let all = records(&whole);
    let Some(Kind::Header(header)) = &all[0].kind else { panic!() };
    assert_eq!(header.base.as_ref().unwrap().seq + 1, from);
    let is_state = |record: &&BackupRecord| matches!(record.kind, Some(Kind::State(_)));
    assert!(all.iter().any(|record| is_state(&record)));
    // A client that resumes an interrupted backup already has the state.
    let frame = |record: &BackupRecord| match &record.kind {
        Some(Kind::Entry(entry)) if entry.members.is_none() => {
            Some(entry_decode(&entry.frame).unwrap().first_seq)
        }
        _ => None,
    };
    let half = all.len() / 2;
    let (at, seq) = all
        .iter()
        .enumerate()
        .skip(half)
        .find_map(|(at, record)| Some((at, frame(record)?)))
        .unwrap();
    let rest = records(&fetch(&format!("?from={seq}&to={}", header.to_seq)).await);
    let due = &all[at..all.len() - 1];
    assert_eq!((&rest[1..=due.len()], rest.len()), (due, due.len() + 2));
    let gone = admin.request(Method::GET, &format!("/cluster/backup?from=2&to={}", header.to_seq));
    send(gone).await.problem(410, "history_gone");

    let dir = tempfile::tempdir().unwrap();
    let [file, keys, data] = ["it.cvbackup", "keys", "data"].map(|name| dir.path().join(name));
    std::fs::write(&file, &whole).unwrap();
    let kept = controller.dir.path().join("keys");
    assert!(Command::new("cp").arg("-r").args([&kept, &keys]).status().unwrap().success());
    let slugs = |running: &Running| {
        let head = running.app().log.head();
        head.state.tenants.values().map(|tenant| tenant.record.slug.clone()).collect::<Vec<_>>()
    };
    let before = slugs(&controller.running);
    assert_eq!(before.len(), 120);
    controller.running.stop().await;
    let back = restore_backup(&file, &keys, &data, None, Vec::new()).await.unwrap();
    assert_eq!((back.backup.from, back.backup.events), (Seq(from), header.to_seq));
    let tool = |verb: &str| {
        let output = Command::new(env!("CARGO_BIN_EXE_cvlan-api"))
            .args(["log", verb, "--data-dir"])
            .arg(&data)
            .output();
        let output = output.unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    assert!(tool("verify").contains(&format!("replayed    from event {from};")));
    assert!(tool("stats").contains("stored by"));
    let running = start(options(&data)).await.unwrap();
    assert_eq!(slugs(&running), before);
    let report = running.app().log.log_verify(None).await.unwrap();
    assert_eq!((report.from, report.checkpoints.is_empty()), (Seq(from), false));
    assert_eq!(running.app().log.status().history_from, from);
    running.stop().await;

    // If the state does not match the log, the restore fails and leaves no files.
    let mut forged = all.clone();
    let kinds = forged.iter_mut().filter_map(|record| record.kind.as_mut());
    let state = kinds
        .filter_map(|kind| if let Kind::State(state) = kind { Some(state) } else { None })
        .next()
        .unwrap();
    let mut bytes = state.piece.to_vec();
    let last = bytes.len() - 1;
    bytes[last] ^= 1;
    state.piece = bytes.into();
    let mut bytes = [backup::MAGIC.as_slice(), &[backup::FORMAT]].concat();
    forged.iter().for_each(|record| write_record(record, &mut bytes));
    std::fs::write(&file, bytes).unwrap();
    let none = dir.path().join("none");
    let refused = restore_backup(&file, &keys, &none, None, Vec::new()).await.err().unwrap();
    assert!(refused.to_string().contains("the state after event"), "{refused}");
    assert!(std::fs::read_dir(&none).unwrap().all(|entry| entry.unwrap().file_name() == "lock"));
}
