//! Tests the checkpoints that voters co-sign, and verifies them with an independent implementation.

use crate::common::{Cluster, Member, free_ports};
use crate::life::{node, prod};
use cvlan_testkit::{skip, until};
use reqwest::Method;
use serde_json::{Value, json};
use std::io::Write;
use std::process::{Command, Stdio};

async fn proof(cluster: &Cluster, at: usize, query: &str) -> Value {
    cluster.get(at, &format!("/log/proof{query}")).await.expect(200).body
}

fn signers(proof: &Value) -> usize {
    proof["signers"].as_array().unwrap().len()
}

/// Waits for a proof with this number of signatures. A slow voter does not sign.
async fn signed_by(cluster: &Cluster, at: usize, query: &str, count: usize) -> Value {
    until(&format!("{count} voters sign"), async || {
        let proof = proof(cluster, at, query).await;
        if signers(&proof) == count { Ok(proof) } else { Err(proof.to_string()) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn quorum_signs_and_each_voter_signs_only_its_own_log_in_soak() {
    let mut cluster = Cluster::three().await;
    prod(&mut cluster).await;
    for n in 0..40 {
        cluster.post(n as usize % 3, "/tenants/acme/nodes", node(n)).await.expect(201);
    }
    // More than one tile.
    let devices: Vec<_> = (40..260).map(node).collect();
    cluster.post(0, "/tenants/acme/nodes:bulk", json!({ "items": devices })).await.expect(201);
    // Each member publishes its key shortly after it joins.
    let keys = until("all voters have announced their keys", async || {
        let keys = cluster.get(0, "/log/keys").await.expect(200).body;
        let voters = keys["items"].as_array().unwrap().iter().filter(|key| key["voter"] == true);
        if voters.count() == 3 { Ok(keys) } else { Err(keys.to_string()) }
    })
    .await;
    let size: u64 = cluster.seen.split_once('.').unwrap().1.parse().unwrap();
    // All three sign the same note, whichever member gets the request.
    for at in 0..3 {
        let proof = signed_by(&cluster, at, &format!("?size={size}&seq=7&since=9"), 3).await;
        assert_eq!(proof["voters"], 3, "{proof}");
    }
    let cases = json!([
        {"proof": signed_by(&cluster, 1, &format!("?size={size}&seq=1&since=1"), 3).await},
        {"proof": signed_by(&cluster, 2, &format!("?size={size}&seq={size}&since={size}"), 3).await},
        {"proof": signed_by(&cluster, 0, &format!("?size={}&seq=5&since=16", size - 3), 3).await},
        {"proof": signed_by(&cluster, 0, "?size=17&seq=17&since=16", 3).await},
        {"proof": signed_by(&cluster, 0, "?size=1&seq=1", 3).await},
    ]);
    verify_with_go(
        &json!({"keys": keys["items"], "cases": cases, "size": size.to_string(), "tiles": tiles(&cluster, size).await}),
    );
    let checkpoint = raw(&cluster, 2, "checkpoint").await.unwrap();
    assert!(
        String::from_utf8(checkpoint).unwrap().lines().filter(|line| line.starts_with('—')).count()
            >= 2
    );
    for beyond in
        ["0/x001/000", "0/000.p/256", "1/000", "0/0", "7/000.p/1", "entries/000", "0/000.p/0"]
    {
        assert_eq!(raw(&cluster, 1, &format!("tile/{beyond}")).await, Err(404), "{beyond}");
    }

    // With one voter down, two signatures suffice. A single remaining voter reports that it is
    // alone.
    let leader = cluster.leader().await;
    cluster.members[(leader + 1) % 3].kill();
    let made = cluster.post(leader, "/log/checkpoint", json!({})).await.expect(200).body;
    let seq = made["seq"].as_str().unwrap().parse::<u64>().unwrap();
    let two = signed_by(&cluster, leader, &format!("?size={seq}"), 2).await;
    let notes = cluster.members[leader].dir.join("notes");
    let kept = std::fs::read_to_string(notes.join(format!("{seq:020}.note"))).unwrap();
    assert_eq!(kept, two["note"].as_str().unwrap());
    let list = cluster.get(leader, "/log/checkpoints").await.expect(200).body;
    assert_eq!(list["items"][0]["note"].as_str(), Some(kept.as_str()), "{list}");
    // Only notes of checkpoints are stored, whatever is requested.
    assert!(!notes.join(format!("{size:020}.note")).exists());
    cluster.members[(leader + 2) % 3].kill();
    let one = proof(&cluster, leader, &format!("?size={}", size - 2)).await;
    assert_eq!((signers(&one), one["voters"].as_u64()), (1, Some(3)), "{one}");
    // A note signed by a quorum is still available.
    let all = proof(&cluster, leader, &format!("?size={seq}")).await;
    assert_eq!(signers(&all), 2, "{all}");
}

#[tokio::test(flavor = "multi_thread")]
async fn learner_gets_signatures_from_the_voters() {
    let mut cluster = Cluster::bootstrap(&[]).await;
    let token = cluster.admit(0, "m2").await;
    cluster.members.push(Member::start(cluster.dir("m2"), free_ports(), Some(&token)));
    prod(&mut cluster).await;
    let proof = proof(&cluster, 1, "?seq=3").await;
    let signer = proof["signers"][0].as_str().unwrap().to_owned();
    assert_eq!((signers(&proof), signer.rsplit('/').next()), (1, Some("1")), "{proof}");
    let keys = cluster.get(1, "/log/keys").await.expect(200).body;
    let votes = |id: &str| {
        keys["items"]
            .as_array()
            .unwrap()
            .iter()
            .find(|key| key["memberId"] == id)
            .map(|k| k["voter"] == true)
    };
    assert_eq!(votes("1"), Some(true), "{keys}");
    // An export from a learner is signed by the voter.
    let export = cluster
        .http
        .get(format!("https://127.0.0.1:{}/api/v1/log/export", cluster.members[1].ports[0]));
    let text = export.bearer_auth(&cluster.token).send().await.unwrap().text().await.unwrap();
    assert!(text.lines().next().unwrap().contains(&format!("— {signer} ")), "{text}");
    assert!(text.lines().last().unwrap().contains("\"end\""));
    let none = cluster.send_request(1, Method::GET, "/log/proof?size=0", None).await.unwrap();
    none.problem(400, "seq_beyond");
}

/// Fetches the raw body at a path, or the error status.
async fn raw(cluster: &Cluster, at: usize, path: &str) -> Result<Vec<u8>, u16> {
    let url = format!("https://127.0.0.1:{}/api/v1/log/{path}", cluster.members[at].ports[0]);
    let request =
        cluster.http.get(url).bearer_auth(&cluster.token).header("cvlan-checkpoint", &cluster.seen);
    let response = request.send().await.unwrap();
    match response.status().as_u16() {
        200 => Ok(response.bytes().await.unwrap().to_vec()),
        status => Err(status),
    }
}

/// Fetches every tile of the tree with `size` leaves, from any member.
async fn tiles(cluster: &Cluster, size: u64) -> Value {
    let mut all = serde_json::Map::new();
    for level in (0..8).take_while(|level| size >> (8 * level) > 0) {
        let hashes = size >> (8 * level);
        let full = (0..hashes / 256).map(|number| format!("{level}/{number:03}"));
        let part = (!hashes.is_multiple_of(256))
            .then(|| format!("{level}/{:03}.p/{}", hashes / 256, hashes % 256));
        for name in full.chain(part) {
            let tile = raw(cluster, all.len() % 3, &format!("tile/{name}")).await.unwrap();
            all.insert(name, hex::encode(tile).into());
        }
    }
    assert_eq!(all.len(), 3, "of {size} leaves; 257 to 512 make two, and one above them");
    all.into()
}

/// Verifies every note, inclusion proof and consistency proof with `golang.org/x/mod`.
fn verify_with_go(given: &Value) {
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/go");
    let go = std::env::var("GO_BIN").unwrap_or_else(|_| "go".to_owned());
    if Command::new(&go)
        .arg("version")
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .is_err()
    {
        skip("Go is missing, which checks notes and proofs: install it, or set GO_BIN");
        return;
    }
    let run = Command::new(go)
        .args(["run", "."])
        .current_dir(dir)
        .env("GOFLAGS", "-mod=readonly")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let mut run = run.unwrap();
    run.stdin.take().unwrap().write_all(given.to_string().as_bytes()).unwrap();
    let output = run.wait_with_output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
    assert_eq!(
        text(&output.stdout).lines().last(),
        Some(
            "ok: 5 notes, 5 inclusions, 4 consistencies, 16 from 3 tiles; 17 altered ones refused"
        )
    );
}
