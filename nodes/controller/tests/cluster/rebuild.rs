//! Tests `rebuild`, which restores a member's corrupt or lost log from the other members.

use crate::common::{Cluster, Member, copy_keys, free_ports, roles, voters};
use crate::life::{node, prod};
use crate::writer::{SLOW, Writer};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

fn command(dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_cvlan-api"));
    command.env_clear().env("RUST_LOG", "warn").stdin(Stdio::null());
    command.arg("--data-dir").arg(dir).args(args);
    command
}

fn text(out: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&out.stdout), String::from_utf8_lossy(&out.stderr))
}

#[track_caller]
pub fn refused(dir: &Path, args: &[&str], expected: &[&str]) -> String {
    let out = command(dir, args).output().unwrap();
    let output = text(&out);
    assert!(!out.status.success(), "{output}");
    expected.iter().for_each(|what| assert!(output.contains(what), "{what}: {output}"));
    output
}

#[track_caller]
fn run_ok(dir: &Path, args: &[&str]) -> String {
    let out = command(dir, args).output().unwrap();
    assert!(out.status.success(), "{}", text(&out));
    text(&out)
}

/// Runs a rebuild and kills it as soon as it prints `step`.
fn killed_at(dir: &Path, step: &str) {
    let mut child = command(dir, &["rebuild", "--yes"]).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().starts_with(step)), "it never came to {step}");
    child.kill().unwrap();
    child.wait().unwrap();
}

/// Flips one byte of an event in the middle of the log.
fn flip(dir: &Path, what: &[u8]) {
    let mut files: Vec<_> =
        std::fs::read_dir(dir.join("log")).unwrap().map(|f| f.unwrap().path()).collect();
    files.sort();
    for file in files {
        let mut bytes = std::fs::read(&file).unwrap();
        if let Some(at) = bytes.windows(what.len()).position(|window| window == what) {
            bytes[at] ^= 1;
            std::fs::write(&file, bytes).unwrap();
            return;
        }
    }
    panic!("nothing in the log has {what:?}");
}

/// Creates a directory with only a copy of keys/.
fn keys_copied(cluster: &Cluster, dir: &Path) -> PathBuf {
    let copy = cluster.dir("copy");
    std::fs::create_dir(&copy).unwrap();
    copy_keys(dir, &copy.join("keys"));
    copy
}

/// The list of cluster members, with every change so far.
async fn members(cluster: &Cluster) -> Value {
    cluster.get(0, "/cluster/members?consistency=linearizable").await.expect(200).body
}

fn id_of(list: &serde_json::Value, name: &str) -> u64 {
    let items = list["items"].as_array().unwrap();
    let found: Vec<_> = items.iter().filter(|m| m["name"] == name).collect();
    assert_eq!(found.len(), 1, "{list}");
    found[0]["id"].as_str().unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_member_is_rebuilt_while_writes_continue_in_soak() {
    let mut cluster = Cluster::bootstrap(&[]).await;
    let mut token = String::new();
    for name in ["m2", "m3"] {
        token = cluster.admit(0, name).await;
        let member = Member::start(cluster.dir(name), free_ports(), Some(&token));
        cluster.members.push(member);
    }
    cluster.until("there are three voters", |c| voters(c) == 3).await;
    prod(&mut cluster).await;
    for n in 0..30 {
        cluster.post(n as usize % 3, "/tenants/acme/nodes", node(n)).await.expect(201);
    }
    cluster.transfer_leader(1, "m2").await;
    let before = members(&cluster).await;
    let (dir, ports) = (cluster.members[2].dir.clone(), cluster.members[2].ports);
    refused(&dir, &["rebuild", "--yes"], &["locked by another process"]);
    // A copy of a running member's directory cannot replace that member.
    let copy = keys_copied(&cluster, &dir);
    refused(&copy, &["rebuild", "--yes"], &["member_alive", "stop it first"]);
    let writer = Writer::start(&cluster, &[0, 1], 1_000, SLOW).await;
    cluster.members[2].kill();
    writer.wait_for_writes(10).await;

    // The error names the corrupt record and the remedy.
    flip(&dir, b"n7");
    let out = Member::command(&dir, ports, None).stderr(Stdio::piped()).output().unwrap();
    let output = text(&out);
    assert!(
        !out.status.success()
            && output.contains("damaged: ")
            && output.contains("`cvlan-api rebuild`"),
        "{output}"
    );
    refused(&dir, &["log", "verify"], &["damaged: ", "`cvlan-api rebuild`"]);
    let meant =
        refused(&dir, &["rebuild"], &["m3", "Pass --yes to proceed", "nothing was changed"]);
    assert!(
        meant.contains(&format!("member {} is permanently removed", id_of(&before, "m3"))),
        "{meant}"
    );
    assert!(dir.join("log").is_dir());

    let output = run_ok(&dir, &["rebuild", "--yes"]);
    assert!(output.contains("4/4"), "{output}");
    assert!(!dir.join("log").exists());
    let aside = std::fs::read_dir(&dir).unwrap().map(|f| f.unwrap().path());
    let aside = aside.into_iter().find(|f| f.to_string_lossy().contains("set-aside-")).unwrap();
    assert!(aside.join("log").is_dir() && aside.join("views.db").is_file());
    // The rebuild is idempotent, and a copy of the former member is rejected.
    let now = members(&cluster).await;
    run_ok(&dir, &["rebuild", "--yes"]);
    assert_eq!(id_of(&members(&cluster).await, "m3"), id_of(&now, "m3"));
    refused(&copy, &["rebuild", "--yes"], &["member_rebuilt", "an outdated copy"]);

    writer.wait_for_writes(10).await;

    // Its join token may still be set, although it is now outdated.
    cluster.members[2] = Member::start(dir.clone(), ports, Some(&token));
    // It starts from an older state, in which it was a voter under its former id, so query the
    // others.
    let after = cluster
        .until_at(0..2, "there are three voters", |c| voters(c) == 3 && roles(c).len() == 3)
        .await;
    assert!(id_of(&now, "m3") > id_of(&before, "m3"), "{now}");
    assert_eq!(id_of(&after, "m3"), id_of(&now, "m3"));
    writer.wait_for_writes(10).await;
    writer.stop().await;
    cluster.seen.clear();
    cluster.post(2, "/tenants/acme/nodes", node(500)).await.expect(201);
    cluster.until_logs_are_equal().await;
    // It counts towards the quorum: the cluster survives the loss of another member.
    cluster.members[0].kill();
    cluster.post(2, "/tenants/acme/nodes", node(501)).await.expect(201);
    cluster.members[2].terminate();
    assert!(cluster.members[2].wait_for_exit().await.success());
    assert!(run_ok(&dir, &["log", "verify"]).contains("ok "));
}

/// Rebuilds the first member after the loss of its log, killing the command at every step.
#[tokio::test(flavor = "multi_thread")]
async fn a_rebuild_that_is_killed_is_finished_by_the_next_in_soak() {
    let mut cluster = Cluster::three().await;
    prod(&mut cluster).await;
    cluster.transfer_leader(1, "m3").await;
    for n in 0..5 {
        cluster.post(1, "/tenants/acme/nodes", node(n)).await.expect(201);
    }
    let (dir, ports) = (cluster.members[0].dir.clone(), cluster.members[0].ports);
    let writer = Writer::start(&cluster, &[1, 2], 1_000, SLOW).await;
    cluster.members[0].kill();
    std::fs::remove_dir_all(dir.join("log")).unwrap();
    let out = Member::command(&dir, ports, None).stderr(Stdio::piped()).output().unwrap();
    assert!(!out.status.success() && text(&out).contains("`cvlan-api rebuild`"), "{}", text(&out));
    killed_at(&dir, "1/4");
    let copy = keys_copied(&cluster, &dir);
    killed_at(&dir, "2/4");
    killed_at(&dir, "3/4");
    run_ok(&dir, &["rebuild", "--yes"]);
    cluster.members[0].start_again();
    // It starts from an older state, in which it was a voter under its former id, so query the
    // others.
    let after = cluster
        .until_at(1..3, "there are three voters", |c| voters(c) == 3 && roles(c).len() == 3)
        .await;
    assert!(id_of(&after, "founder") > 1, "{after}");
    refused(&copy, &["rebuild", "--yes"], &["member_rebuilt", "which is a voter"]);
    writer.stop().await;
    cluster.seen.clear();
    cluster.post(0, "/tenants/acme/nodes", node(500)).await.expect(201);
    cluster.until_logs_are_equal().await;

    // A deliberately removed member cannot rejoin through a rebuild.
    cluster.remove(0, "m2").await;
    assert!(cluster.members[1].wait_for_exit().await.success());
    refused(&cluster.members[1].dir, &["rebuild", "--yes"], &["member_gone", "cluster add"]);
}

/// A member without the cluster's keys cannot sign its own certificate, so it has only the one that
/// it was issued.
#[tokio::test(flavor = "multi_thread")]
async fn a_rebuild_that_is_killed_between_certificate_and_id_is_finished_in_soak() {
    let mut cluster = Cluster::three().await;
    let token = cluster.admit(0, "m4").await;
    let m4 = Member::start(cluster.dir("m4"), free_ports(), Some(&token));
    cluster.members.push(m4);
    cluster.until("it follows", |c| roles(c).contains(&("m4".into(), "learner".into()))).await;
    let dir = cluster.members[3].dir.clone();
    assert!(!dir.join("keys/ca.key").exists());
    cluster.members[3].kill();
    let kept = |name: &str| {
        serde_json::from_slice::<Value>(&std::fs::read(dir.join("keys").join(name)).unwrap())
            .unwrap()
    };
    let identity = kept("identity");
    killed_at(&dir, "1/4");
    let mut begun = kept("rebuild");
    run_ok(&dir, &["rebuild", "--yes"]);
    begun["to"] = kept("identity")["member"].clone();
    assert_ne!(begun["to"], begun["from"]);
    for (name, then) in [("identity", identity), ("rebuild", begun)] {
        std::fs::write(dir.join("keys").join(name), then.to_string()).unwrap();
    }
    assert!(run_ok(&dir, &["rebuild", "--yes"]).contains("4/4"));
    cluster.members[3].start_again();
    cluster
        .until("it follows again", |c| roles(c).contains(&("m4".into(), "learner".into())))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rebuild_fails_without_a_source() {
    let empty = tempfile::tempdir().unwrap();
    refused(empty.path(), &["rebuild"], &["is not a cluster member's data directory"]);
    assert_eq!(std::fs::read_dir(empty.path()).unwrap().count(), 0, "nothing is made there");
    let (mut alone, other) = (Cluster::bootstrap(&[]).await, Cluster::bootstrap(&[]).await);
    alone.until("it leads", |c| roles(c).iter().any(|(_, r)| r == "leader")).await;
    alone.members[0].kill();
    let dir = alone.members[0].dir.clone();
    refused(&dir, &["rebuild", "--yes"], &["no other cluster member is known", "restore a backup"]);
    refused(&dir, &["rebuild", "--yes", "--from", "nowhere"], &["--from", "HOST:PORT"]);
    // No controller listens at the first address, and the second belongs to another cluster.
    let unused = format!("127.0.0.1:{}", free_ports::<1>()[0]);
    let stranger = format!("127.0.0.1:{}", other.members[0].ports[3]);
    let from = format!("{unused},{stranger}");
    refused(
        &dir,
        &["rebuild", "--yes", "--from", &from],
        &[&unused, &stranger, "no cluster member could serve the join"],
    );
    assert!(dir.join("log").is_dir());
    // The member is unchanged.
    alone.members[0].start_again();
    alone.post(0, "/tenants", json!({"slug": "acme"})).await.expect(201);
}

/// The only voter restarts from a disk snapshot. Its learner has the write that the snapshot lacks.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_with_lost_events_reports_them_and_rejoins_in_soak() {
    let mut cluster = Cluster::bootstrap(&[]).await;
    let token = cluster.admit(0, "m2").await;
    cluster.members.push(Member::start(cluster.dir("m2"), free_ports(), Some(&token)));
    let (voter, snapshot) = (cluster.members[0].dir.clone(), cluster.dir("snapshot"));
    cluster.members[0].kill();
    assert!(Command::new("cp").arg("-a").args([&voter, &snapshot]).status().unwrap().success());
    cluster.members[0].start_again();
    prod(&mut cluster).await;
    let written = cluster.post(0, "/tenants/acme/nodes", node(7)).await.expect(201).checkpoint;
    cluster.get_at_least(1, "/tenants/acme/nodes/n7", &written).await.expect(200);
    cluster.members[1].terminate();
    assert!(cluster.members[1].wait_for_exit().await.success());
    cluster.members[0].kill();
    std::fs::remove_dir_all(&voter).unwrap();
    std::fs::rename(&snapshot, &voter).unwrap();
    cluster.members[0].start_again();
    cluster.seen.clear();
    for n in 0..10 {
        let tenant = json!({"slug": format!("tenant-{n}")});
        cluster.post(0, "/tenants", tenant).await.expect(201);
    }

    cluster.members[1].start_again();
    let lost = "acknowledged events";
    cluster.until_readiness(1, 503, lost).await;
    cluster.until_at(0..1, "the leader shows it", |list| list.to_string().contains(lost)).await;
    cluster.members[1].kill();
    let (dir, ports) = (cluster.members[1].dir.clone(), cluster.members[1].ports);
    let out = Member::command(&dir, ports, None).stderr(Stdio::piped()).output().unwrap();
    let error = text(&out);
    assert!(error.contains(lost) && error.contains("`cvlan-api log events"), "{error}");
    let (_, seq) = written.rsplit_once('.').unwrap();
    let events = run_ok(&dir, &["log", "events", "--from", seq]);
    assert!(events.lines().next().unwrap().contains("\"n7\""), "{events}");
    assert!(!run_ok(&dir, &["log", "events"]).contains("$argon2"));

    run_ok(&dir, &["rebuild", "--yes"]);
    cluster.members[1].start_again();
    cluster.until_readiness(1, 200, "ready").await;
}
