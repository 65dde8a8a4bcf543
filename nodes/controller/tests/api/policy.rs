//! Tests that access rules are stored, shown, explained and sent to machines.

use crate::common::{Controller, Machine, PASSWORD, Session, send, wg_key};
use cvlan_proto::v1;
use cvlan_testkit::{until, until_true};
use reqwest::Method;
use serde_json::{Value, json};

const POLICY: &str = "/tenants/acme/policy";

/// A policy whose rules allow everything.
pub fn rules(names: &[&str]) -> Value {
    let rule =
        |name: &&str| json!({"name": name, "allow": ["all"], "from": ["any"], "to": ["any"]});
    json!({ "rules": names.iter().map(rule).collect::<Vec<_>>() })
}

/// Creates devices in acme's CVLAN prod, each tagged with its name.
async fn devices(admin: &Session<'_>, names: &[&str]) {
    admin.acme().await;
    for name in names {
        let body = json!({"cvlan": "prod", "name": name, "wgPublicKey": wg_key(), "tags": [name]});
        admin.post("/tenants/acme/nodes", body).await.expect(201);
    }
}

/// ci may not reach the database on db, regardless of other rules.
fn closed() -> Value {
    json!({
        "services": [{"name": "postgres", "ports": ["tcp/5432"]}],
        "rules": [
            {"name": "within-cvlan", "allow": ["all"], "from": ["any"], "to": ["same-cvlan"]},
            {"name": "db", "deny": ["postgres"], "from": ["any"], "except": ["group:dba"], "to": ["tag:db"]},
        ],
        "tests": [{"from": ["tag:ci"], "to": ["tag:db"], "ports": ["postgres"], "expect": "deny"}],
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn rules_show_current_names_and_the_log_stores_ids() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    devices(&admin, &["ci", "db"]).await;
    let first = admin.get(POLICY).await.expect(200);
    assert_eq!(first.header("etag"), "\"0\"");
    let first = first.json();
    assert_eq!((&first["revision"], &first["enforced"]), (&json!("0"), &json!(true)));
    assert_eq!(first["rules"].as_array().unwrap().len(), 1);
    assert_eq!(first["rules"][0]["name"], "within-cvlan", "every tenant begins with it");

    let made = admin.post("/tenants/acme/groups", json!({"name": "dba"})).await.expect(201).json();
    let put = || {
        let request = admin.request(Method::PUT, POLICY).header("idempotency-key", "k1");
        send(request.header("if-match", "\"0\"").json(&closed()))
    };
    let policy = put().await.expect(200).json();
    assert_eq!(policy["rules"][1]["except"], json!(["group:dba"]));
    assert_eq!(put().await.expect(200).json(), policy, "the same request again");
    admin.put(POLICY, closed()).await.expect(200);
    let agreed = controller.seq();
    admin.put(POLICY, closed()).await.expect(200);
    assert_eq!(controller.seq(), agreed, "it is so already");

    let group = format!("/tenants/acme/groups/{}", made["id"].as_str().unwrap());
    admin.patch(&group, json!({"name": "admins"})).await.expect(200);
    let shown = admin.get(POLICY).await.json();
    assert_eq!(shown["rules"][1]["except"], json!(["group:admins"]));
    let events = admin.get("/log/events?noun=policy").await.expect(200).text;
    assert_eq!(events.lines().count(), 1, "{events}");
    let named = format!("group:{}", made["id"].as_str().unwrap());
    assert!(events.contains(&named), "{events}");
    admin.delete(&group).await.problem(409, "group_in_use");

    let controller = controller.restart().await;
    let admin = controller.admin().await;
    assert_eq!(admin.get(POLICY).await.json(), shown);
}

#[tokio::test(flavor = "multi_thread")]
async fn unconfirmed_rules_are_rolled_back_after_a_restart() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let unconfirmed = |names: &[&str], seconds: u64| {
        let mut request = rules(names);
        request["confirmWithinSeconds"] = seconds.to_string().into();
        request
    };
    let confirm = format!("{POLICY}/confirm");
    admin.post(&confirm, json!({})).await.problem(409, "policy_not_on_trial");
    admin.put(POLICY, unconfirmed(&["a"], 86_401)).await.problem(400, "policy_invalid");
    let tried = admin.put(POLICY, unconfirmed(&["a"], 300)).await.expect(200).json();
    assert!(tried["confirmBy"].is_string(), "{tried}");
    let kept = admin.post(&confirm, json!({})).await.expect(200).json();
    assert!(kept["confirmBy"].is_null() && kept["rules"][0]["name"] == "a", "{kept}");

    admin.put(POLICY, unconfirmed(&["b"], 300)).await.expect(200);
    let controller = controller.restart_later(301_000).await;
    let admin = controller.admin().await;
    let check = async || match admin.get(POLICY).await.json() {
        policy if policy["rules"][0]["name"] == "a" => Ok(()),
        policy => Err(policy.to_string()),
    };
    until("rolled back to the previous rules", check).await;
    let events = admin.get("/log/events?noun=policy").await.expect(200).text;
    let last: Value = serde_json::from_str(events.lines().last().unwrap()).unwrap();
    assert_eq!(last["policy"]["changed"]["trialEnd"], "taken_back");

    admin.put(POLICY, unconfirmed(&["c"], 300)).await.expect(200);
    let back = admin.post(&confirm, json!({"takeBack": true})).await.expect(200).json();
    assert_eq!(back["rules"][0]["name"], "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_chain_between_two_machines_breaks_where_packets_stop() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    devices(&admin, &["ci", "db"]).await;
    let chain = async || {
        let found = admin.get("/tenants/acme/chain?from=ci&to=db&port=tcp%2F5432").await;
        let found = found.expect(200).json();
        let links = found["links"].as_array().unwrap().iter();
        let broken = links.filter(|link| link["state"] == "broken");
        let broken = broken.map(|link| link["kind"].as_str().unwrap().to_owned());
        (found["passes"].as_bool().unwrap(), broken.collect::<Vec<_>>(), found)
    };
    let (passes, broken, found) = chain().await;
    assert!(passes && broken.is_empty(), "{found}");
    assert_eq!(found["links"][1]["text"], "allowed by rule within-cvlan");

    admin.post("/tenants/acme/groups", json!({"name": "dba"})).await.expect(201);
    admin.put(POLICY, closed()).await.expect(200);
    let (passes, broken, found) = chain().await;
    assert_eq!((passes, broken), (false, vec!["rules".to_owned()]), "{found}");
    assert_eq!(found["summary"], "ci cannot reach db on tcp/5432");

    admin.patch("/tenants/acme/nodes/db", json!({"status": "disabled"})).await.expect(200);
    let (_, broken, found) = chain().await;
    assert_eq!(broken, ["receiver"], "{found}");
    assert_eq!(found["links"][2]["remedy"], "enable it: `cvlanctl node enable db`");

    for (question, status, code) in [
        ("from=ci&to=none", 404, "node_not_found"),
        ("from=ci", 404, "node_not_found"),
        ("from=ci&to=ci", 400, "node_same"),
        ("from=ci&to=db&port=5432%2Ftcp", 400, "port_invalid"),
    ] {
        admin.get(&format!("/tenants/acme/chain?{question}")).await.problem(status, code);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_graph_shows_the_present_the_past_and_a_draft() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    devices(&admin, &["ci", "db", "web"]).await;
    let group = json!({"name": "dba", "nodes": ["web"]});
    let group = admin.post("/tenants/acme/groups", group).await.expect(201).json();
    let edges = |graph: &Value| {
        let text = |edge: &Value| {
            ["verdict", "from", "to", "ports"].map(|field| edge[field].as_str().unwrap()).join(" ")
        };
        Vec::from_iter(graph["edges"].as_array().unwrap().iter().map(text))
    };

    let draft = admin.post(&format!("{POLICY}/graph/preview"), closed()).await.expect(200).json();
    assert_eq!(edges(&draft), ["loss any tag:db tcp/5432", "allow any any all"]);
    let cause = &draft["rules"][draft["edges"][0]["rules"][0].as_u64().unwrap() as usize];
    assert_eq!((&cause["rule"]["name"], &cause["change"]), (&json!("db"), &json!("added")));

    admin.put(POLICY, closed()).await.expect(200);
    let past = format!("at={}", group["revision"].as_str().unwrap());
    for (query, expected) in [
        ("by=tag", &["deny any tag:db tcp/5432", "allow any any all"][..]),
        ("from=tag:ci&to=tag:db&rule=within-cvlan", &["allow tag:ci tag:db all but tcp/5432"]),
        ("from=dba&port=postgres", &["allow group:dba any tcp/5432"]),
        (past.as_str(), &["allow any any all"]),
    ] {
        let graph = admin.get(&format!("{POLICY}/graph?{query}")).await.expect(200).json();
        assert_eq!(edges(&graph), expected, "{query}");
    }
    for query in
        ["by=colour", "from=group:none", "to=subnet:none", "to=tag:a%2Btag:b", "to=203.0.113.1"]
    {
        admin.get(&format!("{POLICY}/graph?{query}")).await.problem(400, "query_invalid");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_are_evaluated_against_the_rules() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    devices(&admin, &["ci", "db", "web"]).await;
    admin.post("/tenants/acme/groups", json!({"name": "dba", "nodes": ["web"]})).await.expect(201);
    let get =
        async |question: &str| admin.get(&format!("{POLICY}/{question}")).await.expect(200).json();

    // Before any change.
    let preview = admin.post(&format!("{POLICY}/preview"), closed()).await.expect(200).json();
    assert_eq!((&preview["pairsLosing"], &preview["gains"]), (&json!("1"), &json!([])));
    let loss = &preview["losses"][0];
    assert_eq!(
        (&loss["from"]["names"], &loss["to"]["names"], &loss["ports"]),
        (&json!(["ci"]), &json!(["db"]), &json!("tcp/5432"))
    );
    assert_eq!(preview["tests"][0]["holds"], true);
    let verdict = async |from: &str, port: &str| {
        let found = get(&format!("explain?from={from}&to=db&port={port}")).await;
        let rules = found["rules"].as_array().unwrap().iter();
        let names: Vec<_> = rules.map(|rule| rule["name"].as_str().unwrap().to_owned()).collect();
        (found["verdict"].as_str().unwrap().to_owned(), names.join(" "))
    };
    let expected = |verdict: &str, rules: &str| (verdict.to_owned(), rules.to_owned());
    assert_eq!(verdict("ci", "tcp%2F5432").await, expected("allow", "within-cvlan"));

    admin.put(POLICY, closed()).await.expect(200);
    assert_eq!(verdict("ci", "postgres").await, expected("deny", "db"));
    assert_eq!(verdict("ci", "").await, expected("partly", "within-cvlan db"));
    assert_eq!(verdict("web", "postgres").await, expected("allow", "within-cvlan"));
    let names = |list: &Value| -> Vec<String> {
        let items = list["items"].as_array().unwrap().iter();
        items.map(|item| item["node"]["name"].as_str().unwrap().to_owned()).collect()
    };
    assert_eq!(names(&get("who?to=db&port=postgres").await), ["web"]);
    assert_eq!(names(&get("who?from=db").await), ["ci", "web"]);
    let page = get("who?to=db&limit=1").await;
    assert_eq!(names(&page), ["ci"]);
    let next = page["nextCursor"].as_str().unwrap();
    let page = get(&format!("who?to=db&limit=1&cursor={next}")).await;
    assert_eq!((names(&page), &page["nextCursor"]), (vec!["web".to_owned()], &json!("")));
    // A revocation between two pages is not hidden by the first page's result.
    assert_eq!(get("who?to=db&limit=1").await["nextCursor"], next);
    admin.patch("/tenants/acme/nodes/web", json!({"status": "disabled"})).await.expect(200);
    assert_eq!(names(&get(&format!("who?to=db&limit=1&cursor={next}")).await), [""; 0]);
    admin.patch("/tenants/acme/nodes/web", json!({"status": "active"})).await.expect(200);

    for (question, status, code) in [
        ("explain?from=ci&to=none", 404, "node_not_found"),
        ("explain?from=ci&to=ci", 400, "node_same"),
        ("explain?from=ci&to=db&port=5432%2Ftcp", 400, "port_invalid"),
        ("who?from=ci&to=db", 400, "query_invalid"),
        ("who?to=db&cursor=x", 400, "cursor_invalid"),
    ] {
        admin.get(&format!("{POLICY}/{question}")).await.problem(status, code);
    }
}

/// The names of the peers and of the access rules.
fn peer_and_rule_names(
    own: Option<&v1::Self_>,
    peers: &[v1::Peer],
) -> (Vec<String>, Option<Vec<String>>) {
    let access = own.and_then(|own| own.access.as_ref());
    let rules = access.map(|access| access.rules.iter().map(|rule| rule.name.clone()).collect());
    (peers.iter().map(|peer| peer.name.clone()).collect(), rules)
}

#[tokio::test(flavor = "multi_thread")]
async fn machine_receives_its_rules_and_the_peers_that_they_allow() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(3).await;
    let machines = ["ci", "db", "web"].map(Machine::new);
    let mut given = Vec::new();
    for machine in &machines {
        given.push(machine.register(&controller, &token).await);
    }
    let open = async |n: usize, features: &[&str]| {
        let mut stream = machines[n].sync(&controller, &given[n].certificate).await.unwrap();
        stream.hello_with_features("", features).await;
        let map = stream.map().await;
        until_true("it is online", || controller.online(&given[n].node_id)).await;
        (stream, map)
    };
    let texts = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>();
    let (mut ci, map) = open(0, &["gateways", "policy"]).await;
    assert_eq!(peer_and_rule_names(map.self_.as_ref(), &map.peers), (texts(&["db", "web"]), None));
    assert!(map.peers.iter().all(|peer| peer.labels.is_none()), "as to every version");
    // Its agent does not support rules.
    let (mut db, _) = open(1, &["gateways"]).await;

    let rule = |to: &str, port: &str| {
        let (from, to) = (["node:ci"], [format!("node:{to}")]);
        json!({"name": format!("to-{}", &to[0][5..]), "allow": [port], "from": from, "to": to})
    };
    admin.put(POLICY, json!({"rules": [rule("web", "tcp/22")]})).await.expect(200);
    let map = ci.map().await;
    let only_web = (texts(&["web"]), Some(texts(&["to-web"])));
    assert_eq!(peer_and_rule_names(map.self_.as_ref(), &map.peers), only_web);
    let map = db.map().await;
    assert_eq!(peer_and_rule_names(map.self_.as_ref(), &map.peers), (vec![], None));

    // Adding or removing a rule needs only a delta.
    admin.patch(POLICY, json!({"setRules": [rule("db", "tcp/5432")]})).await.expect(200);
    let delta = ci.delta().await;
    let both = (texts(&["db"]), Some(texts(&["to-web", "to-db"])));
    assert_eq!(peer_and_rule_names(delta.self_.as_ref(), &delta.upserts), both);
    let delta = db.delta().await;
    assert_eq!(peer_and_rule_names(delta.self_.as_ref(), &delta.upserts), (texts(&["ci"]), None));
    admin.patch(POLICY, json!({"removeRules": ["to-db"]})).await.expect(200);
    assert_eq!(ci.delta().await.removed, [given[1].node_id.as_str()]);
    assert_eq!(db.delta().await.removed, [given[0].node_id.as_str()]);

    let named = async || {
        let policy = admin.get(POLICY).await.expect(200).json();
        let warning = policy["warnings"][0].as_str().unwrap_or_default().to_owned();
        if warning.contains("not enforced on db: ") { Ok(()) } else { Err(policy.to_string()) }
    };
    until("the policy names db", named).await;
    let question = |to: &str| format!("{POLICY}/explain?from=ci&to={to}");
    let warnings = async |to: &str| {
        let found = admin.get(&question(to)).await.expect(200).json();
        found["warnings"].as_array().unwrap().len()
    };
    assert_eq!((warnings("db").await, warnings("web").await), (1, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn policy_tests_must_pass_after_every_user_edit() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    devices(&admin, &["ci", "db", "web"]).await;
    admin.post("/tenants/acme/groups", json!({"name": "dba"})).await.expect(201);
    admin.put(POLICY, closed()).await.expect(200);
    let seq = controller.seq();
    let (group, tags) = ("/tenants/acme/groups/dba", "/tenants/acme/nodes/ci/tags");
    let joins = json!({"addNodes": ["ci"]});
    let node = json!({"cvlan": "prod", "name": "x", "wgPublicKey": wg_key(), "tags": ["ci"]});
    let refused = admin.patch(group, joins.clone()).await.problem(409, "policy_test_fails");
    let why = "test 1 of 1 would fail: rule within-cvlan allows ci to reach db on tcp/5432";
    assert!(refused.text.contains(why), "{}", refused.text);
    let mut open = closed();
    open["rules"].as_array_mut().unwrap().pop();
    admin.put(POLICY, open).await.problem(409, "policy_test_fails");
    assert_eq!(controller.seq(), seq, "nothing was written");
    admin.put(tags, json!({"tags": ["ci", "eu"]})).await.expect(200);
    admin.post("/tenants/acme/nodes", node).await.expect(201);

    // A registration is never rejected, and a test that it breaks does not block other edits.
    let mut wanted = closed();
    wanted["tests"][0]["from"] = json!(["tag:guest"]);
    wanted["rules"].as_array_mut().unwrap().pop();
    admin.put(POLICY, wanted).await.expect(200);
    let token = json!({"cvlan": "prod", "expiresInSeconds": "600", "tags": ["guest"]});
    let token = admin.post("/tenants/acme/tokens", token).await.expect(201).json();
    Machine::new("guest").register(&controller, token["secret"].as_str().unwrap()).await;
    let report = admin.get(&format!("{POLICY}/check")).await.expect(200).json();
    assert_eq!(report["tests"][0]["holds"], false);
    assert!(report["tests"][0]["detail"].as_str().unwrap().contains("allows guest to reach db"));
    admin.patch(group, joins).await.expect(200);

    // The failing test is reported, and still guards every other pair.
    let policy = admin.get(POLICY).await.expect(200).json();
    assert_eq!(policy["failingTests"], 1);
    assert!(policy["warnings"][0].as_str().unwrap().starts_with("test 1 fails: "), "{policy}");
    let cluster = admin.get("/cluster").await.expect(200).text;
    assert!(cluster.contains("tenant acme has 1 failing policy test"), "{cluster}");
    assert!(controller.metrics().contains("cvlan_policy_tests_failing{tenant=\"acme\"} 1\n"));
    let device = json!({"cvlan": "prod", "name": "y", "wgPublicKey": wg_key(), "tags": ["guest"]});
    let nodes = "/tenants/acme/nodes";
    for refused in [
        admin.put(tags, json!({"tags": ["guest"]})).await,
        admin.patch(nodes, json!({"nodes": ["web"], "addTags": ["db"]})).await,
        admin.post(nodes, device.clone()).await,
        admin.post(&format!("{nodes}:bulk"), json!({"items": [device]})).await,
    ] {
        refused.problem(409, "policy_test_fails");
    }
    admin.delete("/tenants/acme/nodes/guest").await.expect(204);
    assert!(admin.get(POLICY).await.json().get("failingTests").is_none());
    assert!(controller.metrics().contains("cvlan_policy_tests_failing{tenant=\"acme\"} 0\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_with_an_expiry_is_removed_automatically() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let rule = json!({"allow": ["tcp/22"], "from": ["any"], "to": ["any"]});
    let body = json!({"setRules": [rule], "expiresInSeconds": "3600"});
    let policy = admin.patch(POLICY, body).await.expect(200).json();
    assert_eq!(policy["rules"][1]["name"], "rule-2");
    assert!(policy["rules"][1]["until"].is_string(), "{policy}");
    // This rule may already have expired when the response is built.
    let rule = json!({"name": "brief", "allow": ["tcp/80"], "from": ["any"], "to": ["any"]});
    admin.patch(POLICY, json!({"setRules": [rule], "expiresInSeconds": "1"})).await.expect(200);
    until_true("the rule ends", || {
        let head = controller.running.app().log.head();
        head.state.tenants.values().all(|tenant| tenant.policy().rules.len() == 2)
    })
    .await;
    let events = admin.get("/log/events?noun=policy").await.expect(200).text;
    assert!(events.lines().last().unwrap().contains("it expired"), "{events}");
}

#[tokio::test(flavor = "multi_thread")]
async fn users_are_named_only_by_those_who_may_list_them() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    for (name, role) in [("ann", "tenantadmin"), ("bob", "member")] {
        let body = json!({"name": name, "role": role, "password": PASSWORD});
        admin.post("/tenants/acme/users", body).await.expect(201);
    }
    let mut wanted = rules(&["a"]);
    wanted["rules"][0]["from"] = json!(["user:ann"]);
    admin.put(POLICY, wanted.clone()).await.expect(200);
    let bob = controller.session("acme", "bob", PASSWORD).await;
    let mut shown = bob.get(POLICY).await.expect(200).json();
    assert!(!shown.to_string().contains("ann"), "{shown}");
    let refused = bob.put(POLICY, wanted).await.problem(400, "policy_invalid");
    assert!(refused.text.contains("your role cannot view users"), "{}", refused.text);
    // Existing references may stay.
    let mut kept = json!({"rules": shown["rules"].take()});
    kept["rules"][0]["name"] = json!("b");
    bob.put(POLICY, kept).await.expect(200);
    let shown = admin.get(POLICY).await.json();
    assert_eq!(shown["rules"][0]["from"], json!(["user:ann"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_concurrent_requests_adds_a_rule() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let add = |port: usize| {
        let allow = [format!("tcp/{port}")];
        let rule = json!({"name": "ssh", "allow": allow, "from": ["any"], "to": ["any"]});
        let request = admin.request(Method::PATCH, POLICY).header("idempotency-key", port);
        send(request.json(&json!({"addRules": [rule]})))
    };
    let responses = futures_util::future::join_all((1..=8).map(add)).await;
    let (added, refused): (Vec<_>, Vec<_>) =
        (1..).zip(responses).partition(|(_, response)| response.status == 200);
    assert_eq!(added.len(), 1);
    for (_, response) in refused {
        response.problem(409, "rule_exists");
    }
    let port = added[0].0;
    let policy = admin.get(POLICY).await.json();
    assert_eq!(policy["rules"][1]["allow"], json!([format!("tcp/{port}")]));
    assert_eq!(add(port).await.expect(200).header("idempotency-replayed"), "true");
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_edits_do_not_invalidate_each_others_test_runs() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    devices(&admin, &["ci", "db"]).await;
    admin.post("/tenants/acme/groups", json!({"name": "dba"})).await.expect(201);
    admin.put(POLICY, closed()).await.expect(200);

    let create = |n: usize| {
        let body = json!({"cvlan": "prod", "name": format!("n{n}"), "wgPublicKey": wg_key()});
        admin.post("/tenants/acme/nodes", body)
    };
    let rule = json!({"name": "stolen", "deny": ["all"], "from": ["tag:ci"], "to": ["any"]});
    let (created, denied) = tokio::join!(
        futures_util::future::join_all((0..48).map(create)),
        admin.patch(POLICY, json!({"addRules": [rule]})),
    );

    denied.expect(200);
    for response in created {
        response.expect(201);
    }
}
