//! Subnets and the internet in queries and tests, and the switch to `routers: separate`.

use crate::common::{Controller, Machine, Session};
use serde_json::{Value, json};

const POLICY: &str = "/tenants/acme/policy";
const ROUTES: &str = "/tenants/acme/routes";
const LAN: &str = "192.168.1.0/24";

/// The machines dev, nas, nas-2 and gw. nas routes [`LAN`], and gw is an exit node.
async fn office(controller: &Controller, admin: &Session<'_>) {
    admin.acme().await;
    let token = admin.token(4).await;
    for name in ["dev", "nas", "nas-2", "gw"] {
        Machine::new(name).register(controller, &token).await;
    }
    for (prefix, via) in [(LAN, "nas"), ("0.0.0.0/0", "gw")] {
        admin.post(ROUTES, json!({"prefix": prefix, "via": via})).await.expect(201);
    }
}

fn allow(name: &str, port: &str, to: &str) -> Value {
    json!({"name": name, "allow": [port], "from": ["node:dev"], "to": [to]})
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_accept_addresses_subnets_and_the_internet() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    office(&controller, &admin).await;
    let policy = json!({
        "routers": "separate",
        "subnets": {"items": [{"name": "printer", "prefixes": ["192.168.1.77", "192.168.7.77"]}]},
        "rules": [allow("print", "tcp/631", "subnet:printer"), allow("browse", "tcp/443", "internet")],
    });
    let gap = "rule print: to: no route covers 192.168.7.77/32 of subnet:printer";
    let preview = admin.post(&format!("{POLICY}/preview"), policy.clone()).await.expect(200).json();
    assert!(preview["warnings"].to_string().contains(gap), "{preview}");
    assert!(
        preview["losses"].to_string().contains("192.168.1.0/24 except 192.168.1.77/32"),
        "{preview}"
    );
    assert!(admin.put(POLICY, policy).await.expect(200).text.contains(gap));

    let get = async |query: &str| admin.get(&format!("{POLICY}/{query}")).await;
    for (query, verdict, warning) in [
        ("from=dev&to=192.168.1.77&port=tcp/631", "allow", ""),
        ("from=dev&to=192.168.1.78&port=tcp/631", "deny", ""),
        ("from=dev&to=nas&port=tcp/631", "deny", ""),
        (
            "from=dev&to=subnet:192.168.1.0/24&port=tcp/631",
            "partly",
            "open for 192.168.1.77/32 (via nas): tcp/631",
        ),
        (
            "from=dev&to=subnet:printer&port=tcp/631",
            "allow",
            "no route or exit node covers 192.168.7.77/32",
        ),
        ("from=dev&to=internet&port=tcp/443", "allow", ""),
        ("from=dev&to=203.0.113.9&port=tcp/443", "allow", ""),
        (
            "from=dev&to=subnet:172.16.0.0/24",
            "deny",
            "no route or exit node covers subnet:172.16.0.0/24",
        ),
        ("from=192.168.1.77&to=dev", "deny", "no inbound route covers 192.168.1.77"),
    ] {
        let found = get(&format!("explain?{query}")).await.expect(200).json();
        assert_eq!(found["verdict"], verdict, "{query}: {found}");
        let warnings = found["warnings"].to_string();
        assert!(
            warnings.contains(warning) && (warnings == "[]") == warning.is_empty(),
            "{query}: {found}"
        );
    }
    for (query, status, code) in [
        ("explain?from=dev&to=172.16.0.1", 404, "node_not_found"),
        ("explain?from=dev&to=subnet:scanner", 404, "subnet_not_found"),
        ("explain?from=dev&to=subnet:192.168.1.7/24", 400, "query_invalid"),
        ("explain?from=nas&to=192.168.1.77", 400, "node_same"),
        ("who?from=internet", 400, "query_invalid"),
    ] {
        get(query).await.problem(status, code);
    }

    let to = get("explain?from=dev&to=192.168.1.77").await.expect(200).json()["to"].clone();
    let nas = admin.get("/tenants/acme/nodes/nas").await.expect(200).json();
    assert_eq!((&to["id"], &to["name"]), (&nas["id"], &nas["name"]));
    assert_eq!(to["external"], "subnet:192.168.1.77/32");

    let outbound = get("who?from=dev").await.expect(200).json();
    let items = outbound["external"]["items"].as_array().unwrap().iter();
    let items: Value =
        items.map(|it| json!([it["node"]["external"], it["node"]["via"], it["open"]])).collect();
    let expected =
        json!([["subnet:192.168.1.77/32", ["nas"], "tcp/631"], ["internet", ["gw"], "tcp/443"]]);
    assert_eq!((&items, &outbound["items"]), (&expected, &json!([])));
    let inbound = get("who?to=subnet:192.168.1.0/24").await.expect(200).json();
    let dev = &inbound["items"][0];
    assert_eq!((&dev["node"]["name"], &dev["partly"]), (&json!("dev"), &json!(true)), "{inbound}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_test_about_a_subnet_survives_route_changes_and_the_switch_to_separate() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    office(&controller, &admin).await;
    let test = json!({"from": ["node:dev"], "to": [format!("subnet:{LAN}")], "ports": ["tcp/22"], "expect": "deny"});
    let rules = [allow("ssh", "tcp/22", "node:nas-2"), allow("files", "tcp/445", "node:nas")];
    let policy =
        admin.put(POLICY, json!({"rules": rules, "tests": [test]})).await.expect(200).json();
    assert_eq!(policy["routersNamed"], json!(["files"]));

    // Each would let nas-2 route the subnet, at once or after a failover.
    let route = format!("{ROUTES}/{}", LAN.replace('/', "%2F"));
    admin.post(ROUTES, json!({"prefix": "192.168.0.0/16", "via": "nas-2"})).await.expect(201);
    for refused in [
        admin.post(ROUTES, json!({"prefix": LAN, "via": "nas-2"})).await,
        admin.patch(&route, json!({"via": "nas-2"})).await,
        admin.delete(&route).await,
        admin.delete("/tenants/acme/nodes/nas").await,
    ] {
        let refused = refused.problem(409, "policy_test_fails");
        assert!(
            refused.text.contains("reach 192.168.1.0/24 (via nas-2) on tcp/22"),
            "{}",
            refused.text
        );
    }

    admin.post(ROUTES, json!({"prefix": LAN, "via": "gw"})).await.expect(201);
    let separate = async |body: Value| {
        admin.post(&format!("{POLICY}/separate-routers"), body).await.expect(200).json()
    };
    let lossy = separate(json!({"dryRun": true})).await;
    let preview = &lossy["preview"];
    assert_eq!(
        (&preview["gains"], &preview["losses"][0]["to"]["names"]),
        (&json!([]), &json!([LAN]))
    );
    assert!(preview["warnings"][0].as_str().unwrap().starts_with("rule files matches only some"));
    assert_eq!(lossy["policy"]["routers"], "separate");
    assert_eq!(admin.get(POLICY).await.json()["routersNamed"], json!(["ssh", "files"]));

    admin.delete("/tenants/acme/nodes/gw").await.expect(204);
    let done = separate(json!({"confirmWithinSeconds": "300"})).await;
    assert_eq!((&done["preview"]["gains"], &done["preview"]["losses"]), (&json!([]), &json!([])));
    assert_eq!(done["changedRules"], json!(["ssh", "files"]));
    assert_eq!(done["policy"]["rules"][1]["to"], json!(["node:nas", format!("subnet:{LAN}")]));
    assert_eq!(
        separate(json!({})).await["changedRules"],
        json!([]),
        "a repetition changes nothing"
    );
    let back = admin.post(&format!("{POLICY}/confirm"), json!({"takeBack": true})).await;
    assert!(back.expect(200).json().get("routers").is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_test_that_depends_on_an_expiring_deny_gets_a_warning() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    office(&controller, &admin).await;
    let (from, until) = (["node:dev"], "2099-01-01T00:00:00Z");
    let deny = json!({"name": "b", "deny": ["all"], "from": from, "to": ["any"], "until": until});
    let test = json!({"from": from, "to": ["any"], "ports": ["tcp/22"], "expect": "deny"});
    let policy = json!({"rules": [allow("a", "all", "internet"), deny], "tests": [test]});
    for response in [
        admin.post(&format!("{POLICY}/preview"), policy.clone()).await,
        admin.put(POLICY, policy).await,
        admin.get(&format!("{POLICY}/check")).await,
    ] {
        let text = response.expect(200).text;
        assert!(text.contains("test 1 passes only until deny rule b expires"), "{text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_switch_to_separate_that_loses_access_needs_force() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    office(&controller, &admin).await;
    admin.post(ROUTES, json!({"prefix": "0.0.0.0/0", "via": "nas-2"})).await.expect(201);
    admin.put(POLICY, json!({"rules": [allow("browse", "tcp/443", "node:gw")]})).await.expect(200);
    let path = format!("{POLICY}/separate-routers");
    let refused = admin.post(&path, json!({})).await.problem(409, "policy_loses_access").text;
    assert!(refused.contains("dev to internet (IPv4) on tcp/443"), "{refused}");
    assert!(admin.get(POLICY).await.json().get("routers").is_none());
    let forced = admin.post(&path, json!({"force": true})).await.expect(200).json();
    assert_eq!(forced["policy"]["routers"], "separate");
}

#[tokio::test(flavor = "multi_thread")]
async fn tests_guard_each_deletion_of_a_gateway_but_no_revocation() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    office(&controller, &admin).await;
    let edge = admin.vrouter("edge").await;
    let about = r#"{"version": "1", "connectsSites": true}"#;
    assert_eq!(edge.request(&controller, "POST /vrouter/about HTTP/1.1", about).await.0, 200);
    let gateway = "/tenants/acme/cvlans/prod/gateway";
    admin.put(gateway, json!({"vrouters": ["edge"]})).await.expect(200);
    let cvlan = admin.get("/tenants/acme/cvlans/prod").await.expect(200).json();
    let key = x25519_dalek::StaticSecret::from(crate::common::random::<32>());
    assert_eq!(edge.offer(&controller, cvlan["id"].as_str().unwrap(), &key).await.0, 200);

    // Without the site, nas-2 would route its subnet.
    admin.post("/tenants/acme/sites", crate::site::berlin("prod")).await.expect(201);
    admin.post(ROUTES, json!({"prefix": "10.77.0.0/16", "via": "nas-2"})).await.expect(201);
    let test = json!({"from": ["node:dev"], "to": ["subnet:10.77.0.0/24"], "ports": ["tcp/22"], "expect": "deny"});
    let rules = [allow("ssh", "tcp/22", "node:nas-2")];
    admin.put(POLICY, json!({"rules": rules, "tests": [test]})).await.expect(200);

    admin.delete(gateway).await.problem(409, "policy_test_fails");
    let refused = admin.delete("/vrouters/edge").await.problem(409, "policy_test_fails");
    assert!(refused.text.contains("tenant acme: "), "{}", refused.text);

    admin.patch("/tenants/acme/nodes/nas-2", json!({"status": "disabled"})).await.expect(200);
    admin.delete("/tenants/acme/nodes/dev").await.expect(204);
    admin.delete("/vrouters/edge").await.expect(204);
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_accept_a_dns_record_with_one_target() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    office(&controller, &admin).await;
    for (name, to) in
        [("wiki", &["gw"][..]), ("*.lan", &["192.168.1.7"]), ("files", &["nas", "nas-2"])]
    {
        let record = json!({"cvlan": "prod", "name": name, "to": to});
        admin.post("/tenants/acme/names", record).await.expect(201);
    }

    for (to, status, expected) in [
        ("wiki", 200, "reach gw"),
        ("tv.lan.prod.internal", 200, "reach 192.168.1.7"),
        ("files", 409, "nas-2"),
        ("user:admin", 404, "node_not_found"),
    ] {
        let text =
            admin.get(&format!("/tenants/acme/chain?from=dev&to={to}")).await.expect(status).text;
        assert!(text.contains(expected), "{to}: {text}");
    }
}
