//! Tests the list of changes, the diff between two moments, and the activity histogram.

use crate::common::{Controller, Machine, PASSWORD, Session, send, wg_key};
use cvlan_describe::sentence::plain_text;
use reqwest::Method;
use serde_json::{Value, from_value, json};

const NODES: &str = "/tenants/acme/nodes";
const POLICY: &str = "/tenants/acme/policy";

async fn add_nodes(session: &Session<'_>, names: impl IntoIterator<Item = impl ToString>) {
    let device = |name: String| json!({"cvlan": "prod", "name": name, "wgPublicKey": wg_key()});
    let items: Vec<_> = names.into_iter().map(|name| device(name.to_string())).collect();
    session.post(&format!("{NODES}:bulk"), json!({"items": items})).await.expect(201);
}

async fn set_rule(session: &Session<'_>, ports: &str, reason: &str) {
    let rule = json!({"name": "app", "allow": [ports], "from": ["node:web"], "to": ["node:db"]});
    let request = session.request(Method::PATCH, POLICY).header("cvlan-reason", reason);
    send(request.json(&json!({"setRules": [rule]}))).await.expect(200);
}

/// All pages, newest first.
async fn changes(session: &Session<'_>, query: &str) -> Vec<Value> {
    let (mut items, mut cursor) = (Vec::new(), String::new());
    for _ in 0..100 {
        let page = session.get(&format!("/log/changes?{query}{cursor}")).await.expect(200).json();
        items.extend(page["items"].as_array().unwrap().iter().cloned());
        match page["nextCursor"].as_str().unwrap() {
            "" => return items,
            next => cursor = format!("&cursor={next}"),
        }
    }
    panic!("the list of {query} does not end");
}

fn sentence(item: &Value) -> String {
    plain_text(&from_value(item["sentence"].clone()).unwrap())
}

async fn sentences(session: &Session<'_>, query: &str) -> Vec<String> {
    changes(session, query).await.iter().map(sentence).collect()
}

/// One line for each item: action, kind, name, and the reason of each origin.
pub async fn diff(session: &Session<'_>, query: &str) -> Vec<String> {
    let diff = session.get(&format!("/tenants/acme/diff?{query}")).await.expect(200).json();
    let line = |item: &Value| {
        let words = ["action", "kind", "name"].map(|field| item["change"][field].as_str().unwrap());
        let origins = item["origins"].as_array().unwrap().iter();
        let reasons: Vec<_> = origins.map(|origin| origin["reason"].as_str().unwrap()).collect();
        format!("{} {reasons:?}", words.join(" "))
    };
    diff["items"].as_array().unwrap().iter().map(line).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_of_access_shows_before_and_after_with_names() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    add_nodes(&admin, ["db", "web"]).await;
    set_rule(&admin, "tcp/5432", "first").await;
    let narrow = controller.seq();
    set_rule(&admin, "all", "widened").await;
    let group = json!({"name": "dev", "nodes": ["db", "web"]});
    admin.post("/tenants/acme/groups", group).await.expect(201);
    let with_group = controller.seq();
    let delete = admin.request(Method::DELETE, &format!("{NODES}/web"));
    send(delete.header("cvlan-reason", "stolen")).await.expect(204);

    let rule = changes(&admin, "tenant=acme&kind=rule&id=app").await;
    assert_eq!(rule.len(), 2);
    assert_eq!(sentence(&rule[0]), "rule app: allow tcp/5432 → all");
    let allow = json!({"field": "allow", "before": ["tcp/5432"], "after": ["all"], "isSet": false});
    assert_eq!(rule[0]["resources"][0]["fields"], json!([allow]));
    assert_eq!((&rule[0]["reason"], &rule[0]["revertible"]), (&json!("widened"), &json!(true)));
    assert_eq!(changes(&admin, "tenant=acme&kind=rule&id=other").await.len(), 0);
    let group = changes(&admin, "kind=group").await;
    let fields = group[0]["resources"][0]["fields"].as_array().unwrap();
    assert!(fields.iter().any(|field| field["after"] == json!(["db", "web"])), "{fields:?}");
    let period = format!("since={narrow}&until={}", narrow + 1);
    assert_eq!(sentences(&admin, &period).await, [sentence(&rule[0])]);

    // The rule's previous values precede the page, and its node is deleted.
    let path = format!("/log/events?display=true&noun=policy&from={}", narrow + 1);
    let event = sentence(&admin.get(&path).await.expect(200).json());
    let values = "allow tcp/5432 from node:web to node:db → allow all from node:web to node:db";
    assert!(event.contains(values), "{event}");

    let up_to_group = format!("from={narrow}&to={with_group}");
    let widened = r#"update rule app ["widened"]"#;
    assert_eq!(diff(&admin, &up_to_group).await, [r#"create group dev [""]"#, widened]);
    assert_eq!(diff(&admin, &format!("{up_to_group}&kind=policy")).await, [widened]);
    let deleted = r#"delete node web ["stolen"]"#;
    let since_group = diff(&admin, &format!("from={with_group}")).await;
    assert_eq!(since_group, [deleted, r#"update group dev ["stolen"]"#]);
    assert_eq!(diff(&admin, &format!("from={narrow}&kind=node&id=prod/web")).await, [deleted]);
    let limited = admin.get(&format!("/tenants/acme/diff?{up_to_group}&limit=1")).await.json();
    assert_eq!(limited["omitted"], 1);
    for (query, code) in [
        ("/tenants/acme/diff?from=5&to=4", "query_invalid"),
        ("/tenants/acme/diff?from=1&kind=nodes", "query_invalid"),
        ("/tenants/acme/diff?from=soon", "moment_invalid"),
        ("/tenants/acme/activity?buckets=0", "query_invalid"),
        ("/log/changes?until=99999", "moment_in_future"),
        ("/log/changes?kind=node&id=web", "query_invalid"),
        ("/log/changes?cursor=x", "cursor_invalid"),
    ] {
        admin.get(query).await.problem(400, code);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bulk_command_is_one_item_and_a_search_covers_the_whole_log_in_soak() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.post("/tenants", json!({"slug": "acme"})).await.expect(201);
    let cvlan = json!({"name": "prod", "ipv4Cidr": "10.64.0.0/22"});
    admin.post("/tenants/acme/cvlans", cvlan).await.expect(201);
    add_nodes(&admin, ["laptop", "printer"]).await;
    admin.put(&format!("{NODES}/printer/tags"), json!({"tags": ["floor-2"]})).await.expect(200);
    admin.patch(&format!("{NODES}/printer"), json!({"name": "plotter"})).await.expect(200);
    let delete = admin.request(Method::DELETE, &format!("{NODES}/laptop"));
    send(delete.header("cvlan-reason", "Stolen")).await.expect(204);
    // Together with the tags, these are more events than one read returns.
    let tills: Vec<_> = (0..600).map(|number| format!("till-{number:03}")).collect();
    add_nodes(&admin, &tills).await;
    admin.patch(NODES, json!({"nodes": tills, "addTags": ["pos"]})).await.expect(204);

    let all = changes(&admin, "tenant=acme").await;
    let tagged = "600 nodes tagged pos: till-000, till-001, till-002 and 597 more";
    assert_eq!((all.len(), sentence(&all[0]).as_str()), (8, tagged));
    assert_eq!(
        (all[0]["resources"].as_array().unwrap().len(), &all[0]["omitted"]),
        (20, &json!(580))
    );
    assert_eq!(changes(&admin, "tenant=acme&limit=3").await, all);

    // Each case lists indexes into `all`.
    for (words, expected) in [
        ("laptop+deleted", &[2][..]),
        ("stolen+ADMIN", &[2]),
        ("laptop", &[2, 5]),
        ("till-599", &[0, 1]),
        ("floor-2", &[4]),
        ("plotter", &[3, 4, 5]),
        ("laptop+pos", &[]),
    ] {
        let expected: Vec<_> = expected.iter().map(|index| sentence(&all[*index])).collect();
        assert_eq!(sentences(&admin, &format!("limit=2&q={words}")).await, expected, "{words}");
    }

    let id =
        admin.get(&format!("{NODES}/till-300")).await.json()["id"].as_str().unwrap().to_owned();
    let own = changes(&admin, &format!("kind=node&id={id}&limit=1")).await;
    assert_eq!((own.len(), &own[0]["lastSeq"]), (2, &all[0]["lastSeq"]));
    assert_eq!(own[0]["resources"][0]["name"], "till-300");
    let own_first = "600 nodes tagged pos: till-300, till-000, till-001 and 597 more";
    assert_eq!(sentence(&own[0]), own_first);

    let activity = admin.get("/tenants/acme/activity?since=1h&buckets=4").await.expect(200).json();
    assert_eq!(activity["counts"], json!([0, 0, 0, 1207]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_sees_nothing_of_its_predecessor_and_no_secret() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.post("/tenants", json!({"slug": "acme"})).await.expect(201);
    let former = admin.get("/tenants/acme").await.json()["id"].as_str().unwrap().to_owned();
    admin.post("/tenants/acme/cvlans", json!({"name": "merger"})).await.expect(201);
    let with_former = controller.seq();
    admin.delete("/tenants/acme/cvlans/merger").await.expect(204);
    admin.delete("/tenants/acme").await.expect(204);
    admin.acme().await;
    for role in ["auditor", "member"] {
        let user = json!({"name": role, "role": role, "password": PASSWORD});
        admin.post("/tenants/acme/users", user).await.expect(201);
    }
    Machine::new("web").register(&controller, &admin.token(1).await).await;
    let auditor = controller.session("acme", "auditor", PASSWORD).await;

    let own = changes(&auditor, "").await;
    assert_eq!(own, changes(&admin, "tenant=acme").await);
    assert_eq!(own.len(), 6);
    assert_eq!(changes(&auditor, "q=merger").await.len(), 0);
    assert_eq!(changes(&auditor, &format!("id={former}")).await.len(), 0);
    assert_eq!(changes(&admin, &format!("tenant={former}&q=merger")).await.len(), 2);
    // The tenant's deletion, the CVLAN's deletion and creation, and the tenant's creation.
    let lifetime = changes(&admin, &format!("tenant={former}")).await;
    let revertible: Vec<_> = lifetime.iter().map(|item| item["revertible"] == true).collect();
    assert_eq!(revertible, [false, true, true, false]);
    auditor.get(&format!("/log/changes?tenant={former}")).await.problem(404, "tenant_not_found");

    let path = format!("/tenants/acme/diff?from={with_former}&access=true");
    let shown = auditor.get(&path).await.expect(200);
    let items = shown.json()["items"].as_array().unwrap().clone();
    assert!(items.len() >= 6 && items.iter().all(|item| item["change"]["action"] == "create"));
    for text in [shown.text, json!(own).to_string()] {
        for hidden in ["merger", &former, "argon2", "enrolment", "Hash"] {
            assert!(!text.contains(hidden), "{hidden}: {text}");
        }
    }
    let before_creation = format!("from=1&to={with_former}&access=true");
    assert_eq!(diff(&auditor, &before_creation).await.len(), 0);

    let member = controller.session("acme", "member", PASSWORD).await;
    for path in ["/log/changes", "/tenants/acme/diff?from=1", "/tenants/acme/activity"] {
        member.get(path).await.problem(403, "forbidden");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pending_change_has_its_deadline_until_it_is_rolled_back() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    add_nodes(&admin, ["db"]).await;
    let tags = json!({"tags": ["open"]});
    admin.put(&format!("{NODES}/db/tags?confirmWithin=600"), tags).await.expect(200);

    let pending = changes(&admin, "q=open+db").await.remove(0);
    assert_eq!(sentence(&pending), "node db: tags +open");
    assert!(pending["confirmBy"].is_string(), "{pending}");
    let id = pending["firstSeq"].as_str().unwrap();
    let rollback = format!("/tenants/acme/pending-changes/{id}/rollback");
    send(admin.request(Method::POST, &rollback)).await.expect(200);

    let both = changes(&admin, "q=open+db").await;
    assert_eq!(sentence(&both[0]), format!("change {id} rolled back: node db: tags -open"));
    assert_eq!((&both[1]["firstSeq"], &both[1]["confirmBy"]), (&json!(id), &Value::Null));
    let events = admin.get("/log/events?noun=change").await.expect(200).text;
    assert_eq!(events.lines().count(), 2, "{events}");
}
