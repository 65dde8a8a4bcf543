//! Tests `POST tenants/{t}/revert`: what it restores, what it reports, and what it refuses.

use crate::common::{Controller, Machine, PASSWORD, Response, Session, send, wg_key};
use cvlan_core::name::{NAME_MAX, TAGS_MAX};
use cvlan_proto::v1;
use reqwest::Method;
use serde_json::{Value, json};

const REVERT: &str = "/tenants/acme/revert";
const NODES: &str = "/tenants/acme/nodes";
const GROUPS: &str = "/tenants/acme/groups";
const POLICY: &str = "/tenants/acme/policy";

/// The last event of a write.
#[track_caller]
pub fn seq(response: Response) -> u64 {
    assert!(response.status < 300, "{}", response.text);
    response.header("cvlan-checkpoint").rsplit('.').next().unwrap().parse().unwrap()
}

/// Creates acme with these devices, each tagged with its name. Returns the last event.
pub async fn devices(admin: &Session<'_>, names: &[&str]) -> u64 {
    admin.acme().await;
    let item = |name: &&str| json!({"cvlan": "prod", "name": name, "wgPublicKey": wg_key(), "tags": [name]});
    let items: Vec<_> = names.iter().map(item).collect();
    seq(admin.post(&format!("{NODES}:bulk"), json!({ "items": items })).await)
}

/// Overwrites the changes that stop the revert.
pub async fn revert(session: &Session<'_>, request: Value) -> v1::ChangePlan {
    let response = session.overwriting(Method::POST, REVERT, request).await;
    serde_json::from_value(response.expect(200).json()).unwrap()
}

pub fn changes(plan: &v1::ChangePlan) -> Vec<String> {
    plan.changes.iter().map(|it| format!("{} {} {}", it.action, it.kind, it.name)).collect()
}

pub fn notes(plan: &v1::ChangePlan) -> Vec<String> {
    let mut all: Vec<_> = plan.notes.iter().map(|it| format!("{} {}", it.kind, it.code)).collect();
    all.sort();
    all.dedup();
    all
}

fn pairs(plan: &v1::ChangePlan) -> (u64, u64) {
    plan.access.as_ref().map(|access| (access.pairs_gaining, access.pairs_losing)).unwrap()
}

async fn node(session: &Session<'_>, name: &str) -> Value {
    session.get(&format!("{NODES}/{name}")).await.expect(200).json()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_field_that_changed_again_stays_unless_forced() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    devices(&admin, &["db"]).await;
    let path = format!("{NODES}/db");
    let edit = json!({"description": "first", "tags": ["open"]});
    let event = seq(admin.patch(&path, edit).await);
    admin.patch(&path, json!({"description": "second"})).await.expect(200);

    let end = controller.seq();
    let plan = revert(&admin, json!({"event": event, "dryRun": true})).await;
    assert_eq!((plan.first_seq, controller.seq()), (0, end));
    assert_eq!(notes(&plan), ["node changed_since"]);
    let done = revert(&admin, json!({"event": event, "plannedAt": plan.planned_at})).await;
    assert_eq!((done.first_seq, done.last_seq), (end + 1, controller.seq()));
    assert_eq!(done.changes, plan.changes);
    let shown = node(&admin, "db").await;
    assert_eq!((&shown["tags"], &shown["description"]), (&json!(["db"]), &json!("second")));

    let forced = revert(&admin, json!({"event": event, "force": true})).await;
    assert_eq!(node(&admin, "db").await["description"].as_str().unwrap_or_default(), "");
    revert(&admin, json!({"event": forced.first_seq})).await;
    assert_eq!(node(&admin, "db").await["description"], "second", "a revert can be reverted");
}

#[tokio::test(flavor = "multi_thread")]
async fn any_event_reverts_its_whole_command_once() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let last = devices(&admin, &["a", "b", "c"]).await;
    let keyed = || {
        let request = admin.request(Method::POST, REVERT).header("idempotency-key", "once");
        send(request.json(&json!({"event": last - 1})))
    };
    let first = keyed().await.expect(200);
    let plan: v1::ChangePlan = serde_json::from_value(first.json()).unwrap();
    assert_eq!((plan.changes.len(), pairs(&plan)), (3, (0, 6)));
    assert_eq!(plan.reverts.as_ref().unwrap().seq, last - 2);

    revert(&admin, json!({"event": plan.last_seq})).await;
    let (end, again) = (controller.seq(), keyed().await.expect(200));
    assert_eq!((again.header("idempotency-replayed"), again.json()), ("true", first.json()));
    assert_eq!(controller.seq(), end);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_node_keeps_its_identity_unless_another_has_it() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    devices(&admin, &["db", "web"]).await;
    let moment = seq(admin.post(GROUPS, json!({"name": "servers", "nodes": ["db"]})).await);
    let identity = |node: Value| ["id", "wgPublicKey", "ipv4", "ipv6"].map(|key| node[key].clone());
    let before = identity(node(&admin, "db").await);
    admin.patch(&format!("{NODES}/db"), json!({"name": "old"})).await.expect(200);
    admin.delete(&format!("{NODES}/old")).await.expect(204);
    admin.patch(&format!("{NODES}/web"), json!({"description": "stays"})).await.expect(200);

    let request = json!({"to": moment.to_string(), "kind": "node", "name": "prod/db"});
    let plan = revert(&admin, request).await;
    assert_eq!(changes(&plan), ["create node db", "update group servers"]);
    assert_eq!(pairs(&plan), (2, 0));
    assert!(plan.changes.iter().all(|change| change.record.is_none()));
    assert_eq!(identity(node(&admin, "db").await), before);

    let deletion = seq(admin.delete(&format!("{NODES}/db")).await);
    let device = |name: &str| json!({"cvlan": "prod", "name": name, "wgPublicKey": wg_key()});
    let namesake = seq(admin.post(NODES, device("db")).await);
    let plan = revert(&admin, json!({"event": deletion})).await;
    assert_eq!((plan.changes.len(), plan.first_seq), (0, 0));
    assert!(notes(&plan).contains(&"node node_exists".to_owned()), "{plan:?}");
    revert(&admin, json!({"event": namesake})).await;

    // An address is free again after its quarantine.
    let controller = controller.restart_later(3_600_000).await;
    let admin = controller.admin().await;
    let heir = admin.post(NODES, device("heir")).await.expect(201).json();
    assert_eq!(heir["ipv4"], before[2]);
    let plan = revert(&admin, json!({"event": deletion})).await;
    assert_eq!(notes(&plan), ["node address_changed"]);
    let restored = identity(node(&admin, "db").await);
    assert!(restored[..2] == before[..2] && restored[2] != before[2], "{restored:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_machine_connects_with_its_old_certificate() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(2).await;
    let (peer, machine) = (Machine::new("peer"), Machine::new("nas"));
    let enrolled = machine.register(&controller, &token).await;
    let certificate = peer.register(&controller, &token).await.certificate;
    let mut stream = peer.sync(&controller, &certificate).await.unwrap();
    stream.hello("").await;
    let map = stream.map().await;

    let deletion = seq(admin.delete(&format!("{NODES}/nas")).await);
    assert_eq!(stream.delta().await.removed, [enrolled.node_id.as_str()]);
    assert!(machine.sync(&controller, &enrolled.certificate).await.is_err());

    let plan = revert(&admin, json!({"event": deletion})).await;
    assert_eq!(notes(&plan), ["node restart_agent"]);
    let delta = stream.delta().await;
    assert_eq!((&delta.upserts, delta.removed.len()), (&map.peers, 0));
    let mut own = machine.sync(&controller, &enrolled.certificate).await.unwrap();
    own.hello("").await;
    assert_eq!(own.map().await.peers[0].name, "peer");
    let tokens = admin.get("/tenants/acme/tokens").await.expect(200).json();
    assert_eq!(tokens["items"][0]["uses"], 2, "the restore does not use the token");

    // A peer that missed both the deletion and the restore must keep the machine.
    let mut resumed = peer.sync(&controller, &certificate).await.unwrap();
    resumed.hello(&map.checkpoint).await;
    let delta = resumed.delta().await;
    assert_eq!((&delta.upserts, delta.removed.len()), (&map.peers, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_cvlan_returns_unless_its_range_is_taken() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let (cvlans, prod) = ("/tenants/acme/cvlans", "/tenants/acme/cvlans/prod");
    let before = admin.get(prod).await.json();
    let deletion = seq(admin.delete(prod).await);
    let rival =
        seq(admin.post(cvlans, json!({"name": "lab", "ipv4Cidr": before["ipv4Cidr"]})).await);
    assert_eq!(notes(&revert(&admin, json!({"event": deletion})).await), ["cvlan cidr_overlap"]);

    revert(&admin, json!({"event": rival})).await;
    revert(&admin, json!({"event": deletion})).await;
    let after = admin.get(prod).await.expect(200).json();
    for field in ["id", "ipv4Cidr", "ipv6Cidr"] {
        assert_eq!(after[field], before[field], "{field}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_keeps_newer_resources_unless_pruned_and_never_gets_secrets_back() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    devices(&admin, &["db"]).await;
    let user = json!({"name": "ann", "role": "member", "password": PASSWORD});
    let moment = seq(admin.post("/tenants/acme/users", user).await).to_string();
    let deleted_user = seq(admin.delete("/tenants/acme/users/ann").await);
    Machine::new("laptop").register(&controller, &admin.token(1).await).await;
    let token = admin.get("/tenants/acme/tokens").await.json()["items"][0]["id"].clone();
    let deleted_token =
        seq(admin.delete(&format!("/tenants/acme/tokens/{}", token.as_str().unwrap())).await);
    admin.post(GROUPS, json!({"name": "new"})).await.expect(201);
    admin.patch(&format!("{NODES}/db"), json!({"status": "disabled"})).await.expect(200);

    let plan = revert(&admin, json!({"to": moment, "undoRevocations": ["all"]})).await;
    assert_eq!((changes(&plan), pairs(&plan)), (vec!["update node db".to_owned()], (2, 0)));
    assert_eq!(notes(&plan), ["group kept", "node kept", "node revocation_undone"]);
    let pruned = revert(&admin, json!({"to": moment, "prune": true})).await;
    assert_eq!(changes(&pruned), ["delete group new"]);
    assert_eq!(notes(&pruned), ["node kept"]);
    for (event, note) in
        [(deleted_user, "user not_restorable"), (deleted_token, "token not_restorable")]
    {
        let plan = revert(&admin, json!({"event": event})).await;
        assert_eq!((notes(&plan), plan.first_seq), (vec![note.to_owned()], 0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revert_is_refused_like_any_edit_and_so_is_its_dry_run() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let start = devices(&admin, &["ci", "db", "web"]).await.to_string();
    let tags = async |tag: &str| {
        seq(admin.put(&format!("{NODES}/ci/tags"), json!({"tags": ["ci", tag]})).await)
    };
    tags("app").await;
    let untagged = tags("build").await;
    let rule =
        |from: &str| json!({"name": "db", "allow": ["tcp/5432"], "from": [from], "to": ["tag:db"]});
    let test =
        json!({"from": ["tag:ci"], "to": ["tag:db"], "ports": ["tcp/5432"], "expect": "deny"});
    admin.put(POLICY, json!({"rules": [rule("tag:app")]})).await.expect(200);
    let opened = seq(admin.put(POLICY, json!({"rules": [rule("tag:web")]})).await);
    let app = json!({"name": "app", "allow": ["all"], "from": ["tag:app"], "to": ["tag:db"]});
    admin.put(POLICY, json!({"rules": [rule("tag:web"), app], "tests": [test]})).await.expect(200);

    let end = controller.seq();
    for dry_run in [true, false] {
        let refused = admin.post(REVERT, json!({"event": untagged, "dryRun": dry_run})).await;
        refused.problem(409, "policy_test_fails");
        let request = json!({"event": opened, "maxLost": 0, "dryRun": dry_run});
        admin.post(REVERT, request).await.problem(409, "max_lost_exceeded");
    }
    assert_eq!(controller.seq(), end);
    let plan = revert(&admin, json!({"event": opened, "maxLost": 1, "dryRun": true})).await;
    let loss = &plan.access.as_ref().unwrap().losses[0];
    assert_eq!((&*loss.from.as_ref().unwrap().names[0], &*loss.ports), ("web", "tcp/5432"));

    // The plan was shown, and then the rule changed again.
    admin.put(POLICY, json!({"rules": [rule("any")]})).await.expect(200);
    let stale = json!({"event": opened, "plannedAt": plan.planned_at});
    admin.post(REVERT, stale).await.problem(409, "change_conflict");

    // The restored policy has no test, so the tests of the current one do not apply.
    admin.put(POLICY, json!({"rules": [], "tests": [test]})).await.expect(200);
    let plan = revert(&admin, json!({"kind": "policy", "to": start})).await;
    assert_eq!(pairs(&plan), (6, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revert_needs_both_permissions_and_stays_in_its_tenant() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let event = devices(&admin, &["db"]).await;
    let created = seq(admin.post("/tenants", json!({"slug": "other"})).await);
    let foreign = seq(admin.post("/tenants/other/cvlans", json!({"name": "secret"})).await);
    let dry_run = json!({"event": event, "dryRun": true});
    admin
        .api_key("acme", "m", "member")
        .await
        .post(REVERT, dry_run.clone())
        .await
        .problem(403, "forbidden");
    let auditor = admin.api_key("acme", "a", "auditor").await;
    assert_eq!(changes(&revert(&auditor, dry_run).await), ["delete node db"]);
    auditor.post(REVERT, json!({"event": event})).await.problem(403, "forbidden");

    let owner = admin.api_key("acme", "t", "tenantadmin").await;
    let refusal = async |event: u64| {
        let response = owner.post(REVERT, json!({"event": event})).await;
        response.problem(404, "event_not_found").json()["detail"]
            .to_string()
            .replace(&event.to_string(), "N")
    };
    let missing = refusal(999_999).await;
    assert_eq!((refusal(foreign).await, refusal(1).await), (missing.clone(), missing));

    // A new tenant with an old name has no access to its predecessor's past.
    admin.delete("/tenants/other/cvlans/secret").await.expect(204);
    admin.delete("/tenants/other").await.expect(204);
    let recreated = seq(admin.post("/tenants", json!({"slug": "other"})).await);
    for (request, status, code) in [
        (json!({"event": foreign}), 404, "event_not_found"),
        (json!({"event": created}), 404, "event_not_found"),
        (json!({"to": foreign.to_string()}), 400, "revert_invalid"),
        (json!({"event": recreated}), 409, "nothing_to_revert"),
    ] {
        admin.post("/tenants/other/revert", request).await.problem(status, code);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_cannot_be_reverted_names_the_cause() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let event = devices(&admin, &["db"]).await;
    let user = json!({"name": "ann", "role": "member", "password": PASSWORD});
    admin.post("/tenants/acme/users", user).await.expect(201);
    let password =
        seq(admin.post("/tenants/acme/users/ann/password", json!({"password": PASSWORD})).await);
    let pending = seq(admin.put(POLICY, json!({"rules": [], "confirmWithinSeconds": "600"})).await);
    let timed = format!("{NODES}/db?confirmWithin=600");
    let timed = seq(admin.patch(&timed, json!({"description": "on a timer"})).await);
    let now = controller.running.app().log.head().checkpoint();
    let (to, end) = (event.to_string(), controller.seq());
    for (request, status, code) in [
        (json!({}), 400, "revert_invalid"),
        (json!({"event": event, "to": to}), 400, "revert_invalid"),
        (json!({"event": event, "prune": true}), 400, "revert_invalid"),
        (json!({"to": to, "force": true}), 400, "revert_invalid"),
        (json!({"to": to, "name": "db"}), 400, "revert_invalid"),
        (json!({"to": to, "kind": "node"}), 400, "revert_invalid"),
        (json!({"to": to, "kind": "token", "name": "t"}), 400, "revert_invalid"),
        (json!({"to": "1s", "plannedAt": now.to_string()}), 400, "revert_invalid"),
        (json!({"to": "soon"}), 400, "moment_invalid"),
        (json!({"to": to, "kind": "group", "name": "db"}), 404, "resource_not_found"),
        (json!({"event": event, "plannedAt": "7"}), 400, "checkpoint_invalid"),
        (json!({"event": event, "plannedAt": format!("{now}000")}), 400, "checkpoint_beyond"),
        (
            json!({"event": event, "plannedAt": format!("{}.3", "ab".repeat(16))}),
            409,
            "epoch_other",
        ),
        (json!({"event": password}), 409, "nothing_to_revert"),
        (json!({"event": pending}), 409, "revert_of_pending_change"),
        (json!({"event": timed}), 409, "revert_of_pending_change"),
    ] {
        let response = admin.post(REVERT, request.clone()).await;
        assert_eq!((response.status, response.code().as_str()), (status, code), "{request}");
    }
    assert_eq!(controller.seq(), end);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revert_that_is_too_large_for_the_log_is_refused_in_its_dry_run_in_soak() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let wide = json!({"name": "wide", "ipv4Cidr": "10.128.0.0/16"});
    let moment = seq(admin.post("/tenants/acme/cvlans", wide).await).to_string();
    // A few large nodes are cheaper than many small ones.
    let tags: Vec<String> = (0..TAGS_MAX).map(|n| format!("{n:t>NAME_MAX$}")).collect();
    for batch in 0..5 {
        let node = |n| json!({"cvlan": "wide", "name": format!("n{batch}-{n}"), "wgPublicKey": wg_key(), "tags": tags});
        let items: Vec<_> = (0..400).map(node).collect();
        admin.post(&format!("{NODES}:bulk"), json!({ "items": items })).await.expect(201);
    }
    let request = json!({"to": moment, "prune": true, "dryRun": true});
    admin.post(REVERT, request).await.problem(413, "too_large");
}

#[tokio::test(flavor = "multi_thread")]
async fn planned_at_shows_a_member_nothing_of_the_past() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    devices(&admin, &["db"]).await;
    let path = format!("{NODES}/db");
    admin.patch(&path, json!({"description": "confidential"})).await.expect(200);
    let edit = controller.seq().to_string();
    let planned_at = controller.running.app().log.head().checkpoint().to_string();
    let member = admin.api_key("acme", "m", "member").await;
    let settings = json!({"nodes": {"prod/db": {"description": "public"}}});
    let request = json!({"settings": settings, "plannedAt": planned_at, "overwrite": [edit]});

    // A new API key does not invalidate the plan.
    member.post("/tenants/acme/apply", request.clone()).await.expect(200);
    for route in ["/tenants/acme/plan", "/tenants/acme/apply"] {
        let refused = member.post(route, request.clone()).await.problem(409, "change_conflict");
        assert!(!refused.text.contains("confidential"), "{}", refused.text);
    }

    // Unlike an administrator, a member cannot plan against the past even for untouched resources.
    let unrelated = json!({"settings": {"groups": {"new": {}}}, "plannedAt": planned_at});
    member.post("/tenants/acme/apply", unrelated.clone()).await.problem(409, "change_conflict");
    admin.post("/tenants/acme/apply", unrelated).await.expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_revert_that_names_a_revocation_undoes_it() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let names = ["a", "b", "c", "deleted"];
    let to = devices(&admin, &names).await.to_string();
    for name in names {
        let request = admin.request(Method::PATCH, &format!("{NODES}/{name}"));
        let edit = json!({"status": "disabled", "tags": ["mistake"]});
        send(request.header("cvlan-reason", "stolen").json(&edit)).await.expect(200);
    }
    admin.delete(&format!("{NODES}/deleted")).await.expect(204);

    let plan = revert(&admin, json!({"to": to})).await;
    assert_eq!(notes(&plan), ["node revocation_kept"]);
    let explained = plan.notes.iter().filter(|it| {
        it.code == "revocation_kept" && it.detail.ends_with("by admin, reason: stolen")
    });
    assert_eq!(explained.count(), names.len(), "{:?}", plan.notes);
    for name in names {
        let shown = node(&admin, name).await;
        assert_eq!(shown["status"], "disabled");
        assert_eq!(shown["tags"], json!([name]));
    }

    let by_name = admin.post(REVERT, json!({"to": to, "undoRevocations": ["a"]})).await;
    assert_eq!(by_name.expect(400).code(), "revert_invalid");
    let id = node(&admin, "a").await["id"].clone();
    for (request, enabled) in [
        (json!({"to": to, "undoRevocations": [id]}), &["a"][..]),
        (json!({"to": to, "kind": "node", "name": "b"}), &[]),
        (json!({"to": to, "kind": "node", "name": "b", "undoRevocations": ["all"]}), &["b"]),
        (json!({"to": to, "undoRevocations": ["all"]}), &["c", "deleted"]),
    ] {
        assert_eq!(revert(&admin, request).await.changes.len(), enabled.len());
        for name in enabled {
            assert_eq!(node(&admin, name).await["status"], "active");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_revert_of_an_older_deletion_keeps_a_later_revocation() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    devices(&admin, &["db"]).await;
    let path = format!("{NODES}/db");
    let event = seq(admin.delete(&path).await);
    revert(&admin, json!({"event": event})).await;
    let disabled = seq(admin.patch(&path, json!({"status": "disabled"})).await);

    for _ in 0..2 {
        admin.delete(&path).await.expect(204);
        let plan = revert(&admin, json!({"event": event})).await;
        assert!(plan.notes[0].detail.contains(&format!("event {disabled} ")), "{:?}", plan.notes);
        assert_eq!(node(&admin, "db").await["status"], "disabled");
    }
}
