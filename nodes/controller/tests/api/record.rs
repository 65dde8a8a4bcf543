//! Tests backups, exports and offline verification of the log. A complete download is marked as
//! such, and an incomplete one is aborted.

use crate::common::{Controller, PASSWORD, options, random};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_admin::service::delivery::backup_dir::schedule::Schedule;
use cvlan_controller::process::start::{Options, start};
use cvlan_core::log::backup::{Checker, FORMAT, MAGIC};
use cvlan_core::log::records::Splitter;
use cvlan_core::name::{NAME_MAX, TAGS_MAX};
use cvlan_proto::v1::BackupRecord;
use cvlan_runtime::service::sinks::Target;
use cvlan_testkit::until_true;
use reqwest::Method;
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Returns the received bytes of a backup, and whether its body was complete.
async fn read(mut response: reqwest::Response) -> (Vec<u8>, bool) {
    let mut bytes = Vec::new();
    loop {
        match response.chunk().await {
            Ok(Some(chunk)) => bytes.extend_from_slice(&chunk),
            Ok(None) => return (bytes, true),
            Err(_) => return (bytes, false),
        }
    }
}

/// Counts the events of a backup; the error explains why it is incomplete.
fn verify_backup(bytes: &[u8]) -> Result<u64, String> {
    let (mut records, mut checker) = (Splitter::new(MAGIC, FORMAT), Checker::new(Vec::new()));
    records.push(bytes);
    while let Some((record, _)) = records.next_record::<BackupRecord>()? {
        checker.record(record).map_err(|e| e.to_string())?;
    }
    checker.finish().map(|report| report.events).map_err(|e| e.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_is_aborted_when_the_caller_loses_permission_in_soak() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    admin
        .post("/tenants/acme/cvlans", json!({"name": "wide", "ipv4Cidr": "10.128.0.0/10"}))
        .await
        .expect(201);
    // 12 MB exceeds all buffers on the path. A few large nodes are cheaper than many small ones.
    let tags: Vec<String> = (0..TAGS_MAX).map(|n| format!("{n:t>NAME_MAX$}")).collect();
    for batch in 0..14 {
        let node = |n| {
            let key = BASE64.encode(random::<32>());
            json!({"cvlan": "wide", "name": format!("n{batch}-{n}"), "wgPublicKey": key, "tags": tags})
        };
        let items: Vec<_> = (0..400).map(node).collect();
        admin.post("/tenants/acme/nodes:bulk", json!({"items": items})).await.expect(201);
    }
    for method in ["deleted", "logged out"] {
        let name = method.replace(' ', "-");
        admin
            .post("/users", json!({"name": name, "role": "superadmin", "password": PASSWORD}))
            .await
            .expect(201);
        let chief = controller.session("", &name, PASSWORD).await;
        let mut response = chief.request(Method::GET, "/cluster/backup").send().await.unwrap();
        assert_eq!(response.status(), 200);
        let begin = response.chunk().await.unwrap().unwrap();
        match method {
            "deleted" => admin.delete(&format!("/users/{name}")).await.expect(204),
            _ => {
                chief.post("/auth/logout", json!({"refreshToken": chief.refresh})).await.expect(204)
            }
        };
        let (rest, ended) = read(response).await;
        let bytes = [&begin[..], &rest].concat();
        assert!(!ended, "{method}: {} bytes came as if they were all", bytes.len());
        assert!(verify_backup(&bytes).is_err(), "{method}");
        chief.get("/cluster/backup").await.problem(401, "session_invalid");
    }
    let stats = admin.get("/log/stats").await.expect(200).json();
    assert!(stats.get("lastBackup").is_none(), "{stats}");
    let (bytes, ended) =
        read(admin.request(Method::GET, "/cluster/backup").send().await.unwrap()).await;
    assert!(ended);
    assert_eq!(verify_backup(&bytes), Ok(controller.seq()));
    let stats = admin.get("/log/stats").await.expect(200).json();
    assert_eq!(stats["lastBackup"]["seq"], controller.seq().to_string(), "{stats}");
    // A complete export also ends cleanly.
    let (bytes, ended) =
        read(admin.request(Method::GET, "/log/export?from=5600").send().await.unwrap()).await;
    assert!(
        ended
            && String::from_utf8(bytes)
                .unwrap()
                .trim_end()
                .lines()
                .last()
                .unwrap()
                .contains("\"end\"")
    );
}

/// Runs `cvlan-api log …` on a directory. Returns its output on success, or its single stderr line
/// on failure.
fn offline(data: &Path, words: &[&str]) -> Result<String, String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_cvlan-api"));
    let output = command
        .env_clear()
        .env("RUST_LOG", "error")
        .arg("log")
        .args(words)
        .arg("--data-dir")
        .arg(data)
        .output();
    let output = output.unwrap();
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout).unwrap()),
        false => Err(String::from_utf8(output.stderr).unwrap()),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn log_stats_are_the_same_online_and_offline() {
    let dir = tempfile::tempdir().unwrap();
    let sink = format!("file:{}", dir.path().join("events.ndjson").display());
    let with = |data: &Path| Options {
        sinks: vec![Target::parse(&sink).unwrap()],
        backup: Some(Schedule {
            dir: dir.path().join("backups"),
            interval: Duration::from_secs(3600),
            retain: 2,
        }),
        ..options(data)
    };
    let controller = Controller::with(with).await;
    let admin = controller.admin().await;
    let app = controller.running.app();
    until_true("it makes a backup", || app.copies.backups.facts().last.is_some()).await;
    admin.acme().await;
    app.log.snapshot().await.unwrap();
    let last = controller.seq();
    until_true("the sink has all", || app.copies.sinks[0].seq() == last).await;
    let stats = admin.get("/log/stats").await.expect(200).json();
    let seq = last.to_string();
    for (name, value) in [
        ("memberId", "1"),
        ("epoch", &app.log.head().epoch.to_string()),
        ("events", &seq),
        ("treeSize", &seq),
        ("treeRoot", &hex::encode(app.log.head().root)),
        ("firstSeq", "1"),
        ("segments", &app.log.status().segments.to_string()),
    ] {
        assert_eq!(stats[name], value, "{name}: {stats}");
    }
    let first = admin.get("/log/events?from=1&limit=1&noun=all").await.json();
    assert_eq!(stats["firstTime"], first["time"]);
    let snapshots = stats["snapshots"].as_array().unwrap();
    assert_eq!(snapshots.last().unwrap()["seq"], seq, "{stats}");
    assert!(stats["lastBackup"]["file"].as_str().unwrap().ends_with(".cvbackup"), "{stats}");
    assert_eq!(
        (&stats["sinks"][0]["sink"], &stats["sinks"][0]["seq"]),
        (&json!(sink), &json!(seq)),
        "{stats}"
    );
    let entries: u64 = stats["entries"].as_str().unwrap().parse().unwrap();
    assert!(
        entries > 3 && stats["logBytes"].as_str().unwrap().parse::<u64>().unwrap() > 1000,
        "{stats}"
    );

    let Controller { running, dir: data, .. } = controller;
    running.stop().await;
    let output = offline(data.path(), &["stats"]).unwrap();
    for line in [
        format!("events      {last}\n"),
        format!("entries     {entries}\n"),
        "first event 1, ".to_owned(),
        format!("tree        {last} leaves, root {}\n", stats["treeRoot"].as_str().unwrap()),
        format!("snapshot    event {last}, "),
        format!("sink        {sink} is at event {last}\n"),
    ] {
        assert!(output.contains(&line), "{line}: {output}");
    }
    // It knows about the earlier backup.
    let running = start(with(data.path())).await.unwrap();
    let app = running.app();
    until_true("it finds it", || {
        app.copies.backups.facts().last.is_some_and(|b| b.seq > 0 && !b.file.is_empty())
    })
    .await;
    running.stop().await;
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-r").args([from, to]).status().unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn saved_notes_expose_a_truncated_or_rewritten_log() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let safe = tempfile::tempdir().unwrap();
    let file = |name: &str| safe.path().join(name).display().to_string();
    let keys = admin.get("/log/keys").await.expect(200).json();
    std::fs::write(file("keys"), keys["items"][0]["verifier"].as_str().unwrap()).unwrap();
    let note = |proof: Value| proof["note"].as_str().unwrap().to_owned();
    std::fs::write(file("early"), note(admin.get("/log/proof").await.expect(200).json())).unwrap();
    let (cut, forked) = (safe.path().join("cut"), safe.path().join("forked"));
    drop(admin);
    let Controller { running, dir: data, password, .. } = controller;
    running.stop().await;
    copy(data.path(), &cut);
    copy(data.path(), &forked);

    // Continue from there twice, with diverging histories.
    for (data, tenants, noted) in [(data.path(), 5, true), (forked.as_path(), 9, false)] {
        let controller = Controller::start_on(data, &password).await;
        let admin = controller.admin().await;
        for n in 0..tenants {
            admin.post("/tenants", json!({"slug": format!("t{tenants}-{n}")})).await.expect(201);
        }
        if noted {
            let seq = admin.post("/log/checkpoint", json!({})).await.expect(200).json();
            let seq = seq["seq"].as_str().unwrap().to_owned();
            let proof = admin.get(&format!("/log/proof?size={seq}")).await.expect(200).json();
            std::fs::write(file("late"), note(proof)).unwrap();
        }
        drop(admin);
        controller.running.stop().await;
    }
    let verify = |data: &Path, words: &str| {
        let words = words
            .split_whitespace()
            .map(|word| word.strip_prefix('@').map_or(word.to_owned(), file));
        let words: Vec<_> = std::iter::once("verify".to_owned()).chain(words).collect();
        offline(data, &words.iter().map(String::as_str).collect::<Vec<_>>())
    };
    let output = verify(data.path(), "--keys @keys --held @early --held @late").unwrap();
    assert!(
        output.starts_with("ok ")
            && output.contains("signed by   cvlan/")
            && output.contains("continues   event"),
        "{output}"
    );
    assert!(verify(&cut, "--held @early").is_ok() && verify(&forked, "--held @early").is_ok());
    let refused = |data: &Path, words: &str, why: &str| {
        let output = verify(data, words).unwrap_err();
        assert!(
            output.contains(why)
                && output.contains("(hint: ")
                && output.trim_end().lines().count() == 1,
            "{why}: {output}"
        );
    };
    refused(&cut, "--held @late", "the log was truncated");
    refused(&forked, "--held @early --held @late", "history was rewritten");
    // The voters' signed notes are in the directory itself, unless they were removed.
    refused(&cut, "--keys @keys", "no notes found");
    copy(&data.path().join("notes"), &cut);
    refused(&cut, "--keys @keys", "the log was truncated");
    copy(&data.path().join("notes"), &forked);
    refused(&forked, "--keys @keys", "history was rewritten");
    let peter = "PeterNeumann+c74f20a3+ARpc2QcUPDhMQegwxbzhKqiBfsVkmqq/LDE4izWy10TW";
    std::fs::write(file("peter"), peter).unwrap();
    refused(data.path(), "--keys @peter", "a majority of the voters");
    std::fs::write(file("none"), "no note").unwrap();
    for (words, why) in [
        ("--held @none", "signed note"),
        ("--held @nowhere", "No such file"),
        ("--keys @none", "verifier key"),
    ] {
        let output = verify(data.path(), words).unwrap_err();
        assert!(output.contains(why), "{why}: {output}");
    }
}
