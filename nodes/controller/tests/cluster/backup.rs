//! Tests disaster recovery: one member is restored from a backup and a copy of its keys, and
//! machines reconnect to it.

use crate::common::{Cluster, Member, copy_keys, free_ports, roles, voters};
use crate::life::node;
use crate::presence::agents;
use cvlan_runtime::cluster::backup_file::check;
use cvlan_testkit::{Machine, Sync, tls_connect, until};
use serde_json::json;
use std::path::Path;
use std::process::Command;

/// Downloads a backup from a running member.
pub async fn backup(cluster: &Cluster, at: usize, file: &Path) {
    let url = format!("https://127.0.0.1:{}/api/v1/cluster/backup", cluster.members[at].ports[0]);
    let response = cluster.http.get(url).bearer_auth(&cluster.token).send().await.unwrap();
    assert_eq!(response.status(), 200);
    std::fs::write(file, response.bytes().await.unwrap()).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_cluster_is_restored_and_machines_reconnect() {
    let mut cluster = Cluster::three().await;
    let [agent] = agents(&mut cluster, ["laptop"]).await;
    drop(agent.connect(&cluster, 0).await);
    for n in 0..10 {
        cluster.post(n as usize % 3, "/tenants/acme/nodes", node(n)).await.expect(201);
    }
    let link = crate::invitation::invite(&mut cluster, "ann").await;
    // Its digest includes the membership.
    cluster.post(0, "/log/checkpoint", json!({})).await.expect(200);
    cluster.get(1, "/tenants/acme/nodes/n9").await.expect(200);
    let (file, safe) = (cluster.dir("cvlan.cvbackup"), cluster.dir("safe"));
    backup(&cluster, 1, &file).await;
    copy_keys(&cluster.members[2].dir, &safe);
    let lost = cluster.post(0, "/tenants/acme/nodes", node(99)).await.expect(201);
    let token = json!({"cvlan": "prod", "expiresInSeconds": "3600", "maxUses": 1});
    let token = cluster.post(0, "/tenants/acme/tokens", token).await.expect(201).body;
    let late = Machine::new("late");
    let late_certificate =
        late.register(&cluster.members[0], token["secret"].as_str().unwrap()).await.certificate;
    let report = check(&file, Vec::new()).unwrap();
    assert!(lost.checkpoint.starts_with(&report.epoch.to_string()));
    for member in &mut cluster.members {
        member.kill();
        std::fs::remove_dir_all(&member.dir).unwrap();
    }

    let (back, made) = (cluster.dir("back"), cluster.dir("made"));
    let mut command = Command::new(env!("CARGO_BIN_EXE_cvlan-api"));
    let args = [("--from", &file), ("--keys", &safe), ("--data-dir", &back)];
    let done = command
        .arg("restore")
        .args(args.iter().flat_map(|(f, p)| [f.as_ref(), p.as_os_str()]))
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&done.stdout).into_owned();
    assert!(done.status.success(), "{text}{}", String::from_utf8_lossy(&done.stderr));
    assert!(text.contains("as the only member, in epoch"), "{text}");
    // From now on it takes its own backups.
    let dir = made.display().to_string();
    let flags = ["--backup-dir", &dir, "--backup-every", "1", "--backup-keep", "2"];
    cluster.members[2] = Member::start_with(back, free_ports(), None, &flags);
    cluster.seen.clear();
    let alone =
        cluster.until_at(2..3, "it leads", |c| roles(c) == [("m3".into(), "leader".into())]).await;
    assert_eq!(voters(&alone), 1);
    for n in 0..10 {
        cluster.get(2, &format!("/tenants/acme/nodes/n{n}")).await.expect(200);
    }
    cluster.get(2, "/tenants/acme/nodes/n99").await.problem(404, "node_not_found");
    // The lost events may have used or withdrawn the link.
    assert_eq!(crate::invitation::accept(&cluster, 2, &link).await, 404);
    let verified = cluster.post(2, "/log/verify", json!({})).await.expect(200).body;
    assert_eq!(verified["ok"], true, "{verified}");
    // An existing machine connects with its certificate and checkpoint, and gets the full map.
    let mut stream = agent.connect(&cluster, 2).await;
    let map = stream.map().await;
    assert!(
        !map.checkpoint.starts_with(&report.epoch.to_string()) && map.peers.len() == 10,
        "{map:?}"
    );

    // A machine that registered after the backup is not reported as deleted, unless it runs an
    // older version.
    for (path, code) in [
        (format!("/client/sync?epoch={}", report.epoch), "node_unknown"),
        ("/client/sync".into(), "node_deleted"),
    ] {
        let tls =
            tls_connect(&cluster.members[2], Some((&late_certificate, &late.key))).await.unwrap();
        let refused = Sync::upgrade_at(tls, &path).await.err().unwrap();
        assert!(refused.starts_with("HTTP/1.1 401") && refused.contains(code), "{refused}");
    }

    for name in ["m4", "m5"] {
        let token = cluster.admit(2, name).await;
        let member = Member::start(cluster.dir(name), free_ports(), Some(&token));
        cluster.members.push(member);
    }
    cluster.until_at(2..3, "there are three voters", |c| voters(c) == 3).await;
    cluster.post(3, "/tenants/acme/nodes", node(100)).await.expect(201);

    // Two of its backups are retained. Both are complete, and the newest has the latest write.
    let seq = cluster.seen.split_once('.').unwrap().1.parse::<u64>().unwrap();
    until("two backups are kept", async || {
        let found =
            std::fs::read_dir(&made).into_iter().flatten().map(|entry| entry.unwrap().path());
        let mut found: Vec<_> =
            found.filter(|path| path.extension().is_some_and(|e| e == "cvbackup")).collect();
        found.sort();
        let newest = found.last().and_then(|path| check(path, Vec::new()).ok());
        let is_current = newest.is_some_and(|report| report.events >= seq);
        if found.len() == 2 && is_current { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_members_backup_ends_the_warning_of_all_in_soak() {
    let cluster = Cluster::three().await;
    let warning = async |at: usize| {
        let status = cluster.get(at, "/cluster").await.expect(200).body;
        status["backupWarning"].as_str().map(str::to_owned)
    };
    assert!(warning(0).await.unwrap().contains("--backup-dir"));

    backup(&cluster, 1, &cluster.dir("cvlan.cvbackup")).await;
    assert_eq!(warning(1).await, None);
    for at in [0, 2] {
        until("it learns of the backup", async || warning(at).await.map_or(Ok(()), Err)).await;
    }
}

/// Waits until each member reports a backup with the last write.
async fn await_backups(cluster: &Cluster) {
    let written: u64 = cluster.seen.split_once('.').unwrap().1.parse().unwrap();
    for at in 0..cluster.members.len() {
        until("the backup has the last write", async || {
            let backup = cluster.get(at, "/cluster").await.expect(200).body["backup"].take();
            let saved = backup["seq"].as_str().and_then(|seq| seq.parse().ok());
            let is_saved = backup["state"] == "continuous" && saved >= Some(written);
            if is_saved { Ok(()) } else { Err(backup.to_string()) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn members_complete_each_other_in_a_shared_directory_in_soak() {
    let dir = tempfile::tempdir().unwrap();
    let api = |line: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_cvlan-api"));
        let output = command.args(line.split(' ')).current_dir(dir.path()).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let recipient = api("recovery-key key --no-service");
    let shared = dir.path().to_str().unwrap();
    let flags =
        ["--backup-dir", shared, "--backup-recipient", &recipient, "--backup-events-every=1"];
    let mut cluster = Cluster::three_with(&flags).await;
    cluster.post(0, "/tenants", json!({"slug": "early"})).await.expect(201);
    await_backups(&cluster).await;

    // The founder stops its backups, and shows those of the others.
    cluster.members[0].restart(&[]).await;
    cluster.post(1, "/tenants", json!({"slug": "later"})).await.expect(201);
    await_backups(&cluster).await;
    cluster.members.iter_mut().for_each(Member::kill);

    let founder = format!("{}-m1", &cluster.seen[..8]);
    let refusal = api("restore --from . --recovery-key key --check");
    assert!(refusal.contains("several controllers") && refusal.contains(&founder), "{refusal}");
    let restored = api(&format!("restore --from {founder} --recovery-key key --data-dir data"));
    assert!(restored.contains("member 1 as the only member"), "{restored}");
    assert!(api("log events --data-dir data").contains("later"));
}
