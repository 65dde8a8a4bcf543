//! Sentences of every kind of event, and the names in them.

use super::*;
use cvlan_core::testing::{self, given};
use serde_json::{Value, from_value, json};

fn event(mut body: Value) -> Event {
    body["tenantId"] = testing::tenant(1).text().into();
    from_value(body).unwrap()
}

/// `proto/tests/golden.rs` proves that the file has every kind of event.
#[test]
fn every_kind_of_event_has_a_sentence() {
    let unknown = plain_text(&render(&Event::default()));
    let lines = include_str!("../../../../proto/golden/events.jsonl").lines();
    for line in lines.map(|line| serde_json::from_str::<Value>(line).unwrap()) {
        let sentence = Names::default().describe(&from_value(line["json"].clone()).unwrap());
        let text = plain_text(&sentence);
        assert!(text != unknown && text.contains(' '), "{}: {text}", line["kind"]);
    }
}

#[test]
fn a_sentence_has_the_names_from_before_its_event() {
    let [office, web, nas, route, group] = [1, 2, 3, 4, 5].map(|n| testing::node(n).text());
    let rule = |name: &str| json!({"rule": {"name": name}});
    let mut names = Names::default();
    for (body, expected) in [
        (
            json!({"cvlan": {"created": {"cvlanId": office, "name": "office", "ipv4Cidr": "10.0.0.0/24"}}}),
            "CVLAN office created with 10.0.0.0/24",
        ),
        (
            json!({"node": {"created": {"nodeId": web, "cvlanId": office, "name": "web", "ipv4": "10.0.0.2", "enrolment": {}}}}),
            "node web joined office as 10.0.0.2",
        ),
        (
            json!({"node": {"created": {"nodeId": nas, "cvlanId": office, "name": "nas", "ipv4": "10.0.0.3", "ipv6": "fd00::3"}}}),
            "node nas added to office as 10.0.0.3 and fd00::3",
        ),
        (
            json!({"node": {"updated": {"nodeId": web, "name": "www", "status": "active", "description": "rack 7", "exitId": nas}}}),
            "node web renamed to www, enabled, described as \"rack 7\", uses the exit node nas",
        ),
        (
            json!({"token": {"created": {"tokenId": "11112222-0000", "cvlanId": office, "maxUses": 3, "expiresAt": "2026-01-02T03:04:05Z"}}}),
            "token 11112222 created for 3 machines in office, until 2026-01-02 03:04:05Z",
        ),
        (
            json!({"token": {"created": {"tokenId": "11112222-0000", "cvlanId": office, "maxUses": 1, "expiresAt": "2026-01-02T03:04:05Z", "lifecycle": {"nodeName": "www", "replacesId": web, "address": "10.0.0.2", "ephemeral": true}}}}),
            "token 11112222 created for 1 machine in office, to replace node www, at 10.0.0.2, ephemeral, until 2026-01-02 03:04:05Z",
        ),
        (
            json!({"node": {"replaced": {"nodeId": web, "awaitsApproval": true}}}),
            "node www replaced by a new machine, awaiting approval",
        ),
        (
            json!({"route": {"created": {"routeId": route, "cvlanId": office, "nodeId": web, "prefix": "10.1.0.0/16", "offered": true}}}),
            "route 10.1.0.0/16 via www advertised in office, awaiting approval",
        ),
        (
            json!({"route": {"updated": {"routeId": route, "nodeId": nas, "masquerade": false}}}),
            "route 10.1.0.0/16 via www moved to nas, keeps source addresses",
        ),
        (json!({"route": {"deleted": {"routeId": route}}}), "route 10.1.0.0/16 via nas deleted"),
        (json!({"group": {"created": {"groupId": group, "name": "dbs"}}}), "group dbs created"),
        (
            json!({"group": {"updated": {"groupId": group, "addedNodeIds": [nas], "removedUserIds": ["u", "v"]}}}),
            "group dbs gained node nas, lost users u, v",
        ),
        (
            json!({"node": {"deleted": {"nodeId": web, "cvlanId": office}}}),
            "node www deleted from office",
        ),
        (
            json!({"policy": {"changed": {"added": [rule("dba"), rule("ssh")], "ended": [{"name": "ssh"}, {"name": "old"}], "tests": {}}}}),
            "access rules changed: dba added; ssh edited; old removed; tests edited",
        ),
        (
            json!({"policy": {"changed": {"trialEnd": "taken_back", "added": (["a", "b", "c", "d", "e", "f"].map(rule))}}}),
            "access rules rolled back: 6 added",
        ),
        (
            json!({"rollout": {"progressed": {"rolloutId": "33334444-0000", "nodes": [{"nodeId": nas, "state": "updated"}]}}}),
            "rollout 33334444: nas updated",
        ),
        (
            json!({"policy": {"changed": {"added": [{"number": 1, "rule": {"name": "within-cvlan"}}, rule("ssh")]}}}),
            "access rules changed: ssh added",
        ),
        (
            json!({"policy": {"changed": {"added": [{"number": 3, "rule": {"name": "within-cvlan"}}]}}}),
            "access rules changed: within-cvlan added",
        ),
        (
            json!({"policy": {"changed": {"added": [{"number": 4, "rule": {"name": "app", "allow": ["tcp/5432"], "from": [format!("group:{group}+tag:x")], "to": [format!("node:{nas}")]}}]}}}),
            "access rules changed: app added (allow tcp/5432 from group:dbs+tag:x to node:nas)",
        ),
        (
            json!({"policy": {"changed": {"added": [{"number": 5, "rule": {"name": "app", "allow": ["all"], "from": ["any"], "to": ["any"]}}], "ended": [{"number": 4, "name": "app"}]}}}),
            "access rules changed: app edited (allow tcp/5432 from group:dbs+tag:x to node:nas → allow all from any to any)",
        ),
        (json!({"policy": {"changed": {"trialEnd": "kept"}}}), "access rules confirmed"),
        (
            json!({"member": {"admitted": {"memberId": "7", "name": "m2"}}}),
            "cluster member m2 (7) may join until 1970-01-01 00:00:00Z",
        ),
        (
            json!({"system": {"caLearned": {"id": "00000000-0000-0000-0000-000000000007"}}}),
            "m2 trusts the new certificate authority",
        ),
    ] {
        assert_eq!(plain_text(&names.describe(&event(body))), expected);
    }
}

#[test]
fn a_state_gives_only_names_that_were_valid_at_the_event() {
    let world = given();
    let cvlan = testing::cvlan(1);
    let revision = world.state.tenants[&testing::tenant(1)].cvlans[&cvlan].record.revision.0;
    let unset = json!({"gateway": {"unset": {"cvlanId": cvlan.text()}}});
    let renamed = json!({"cvlan": {"updated": {"cvlanId": cvlan.text(), "name": "net"}}});
    for (body, seq, is_valid) in [
        (&unset, revision - 1, false),
        (&unset, revision, true),
        (&renamed, revision, false),
        (&renamed, revision + 1, true),
    ] {
        let event = Event { seq, ..event(body.clone()) };
        let mut names = Names::default();
        assert_eq!(names.missing(&event), Some(cvlan.0));
        assert_eq!(names.learn_unchanged(&world.state, &event, cvlan.0), is_valid, "{body} {seq}");
    }
}

#[test]
fn a_name_of_another_tenant_is_never_shown() {
    let (id, mut names) = (testing::node(1).text(), Names::default());
    let created = event(json!({"node": {"created": {"nodeId": id, "name": "secret"}}}));
    names.learn(&Event { tenant_id: testing::tenant(2).text(), ..created });
    let tagged = event(json!({"node": {"tagsChanged": {"nodeId": id}}}));
    assert_eq!(plain_text(&names.describe(&tagged)), "node 00000000 has no tags");
    let own = Event { tenant_id: testing::tenant(2).text(), ..tagged };
    assert_eq!(plain_text(&names.describe(&own)), "node secret has no tags");
}

#[test]
fn actors_are_named_with_their_kind() {
    for (actor, expected) in [
        (json!({"kind": "user", "id": "u", "name": "admin"}), "admin"),
        (json!({"kind": "node", "id": "n", "name": "web-1"}), "node web-1"),
        (json!({"kind": "token", "id": "11112222-0000"}), "token 11112222"),
        (json!({"kind": "api_key", "id": "k", "name": "ci"}), "API key ci"),
        (json!({"kind": "system"}), "system"),
    ] {
        assert_eq!(render(&event(json!({"actor": actor}))).actor.unwrap().text, expected);
    }
}

#[test]
fn a_command_is_one_sentence() {
    let tagged = event(json!({"node": {"tagsChanged": {"nodeId": testing::node(1).text()}}}));
    let ruled = event(json!({"policy": {"changed": {"ended": [{"name": "app"}]}}}));
    let reverted = event(json!({"change": {"reverted": {"revertedSeq": "12"}}}));
    let pending = event(json!({"change": {"pending": {}}}));
    let node = |name: &str| json!({"kind": "node", "name": name, "action": "update", "fields": [{"field": "tags", "after": ["db"], "isSet": true}]});
    let rule = json!({"kind": "rule", "name": "app", "action": "update", "fields": [{"field": "allow", "before": ["tcp/5432"], "after": ["all"]}]});
    let switched = |side: &str| json!([{"kind": "rule", "name": "app", "action": "update", "fields": [{"field": "disabled", side: ["true"]}]}]);
    for (events, changes, expected) in [
        (
            vec![&tagged; 5],
            json!(["a", "b", "c", "d", "e"].map(node)),
            "5 nodes tagged db: a, b, c and 2 more",
        ),
        (vec![&ruled, &pending], json!([rule]), "rule app: allow tcp/5432 → all"),
        (vec![&ruled, &pending], switched("after"), "rule app: disabled"),
        (vec![&ruled, &pending], switched("before"), "rule app: enabled"),
        (
            vec![&reverted, &tagged, &ruled],
            json!([node("a"), rule]),
            "change 12 reverted: node a: tags +db; rule app: allow tcp/5432 → all",
        ),
        (
            vec![&reverted, &tagged],
            json!([{"kind": "node", "name": "a", "action": "update", "fields": [{"field": "disabledBy", "before": ["12"], "isSet": true}]}]),
            "change 12 reverted: node a: revocation of event 12 undone",
        ),
        // The earlier state is unavailable.
        (vec![&ruled, &pending], json!([]), "access rules changed: app removed"),
        (vec![&tagged; 5], json!([]), "node 00000000 has no tags; 4 more events"),
    ] {
        let changes: Vec<_> = from_value(changes).unwrap();
        assert_eq!(plain_text(&describe_command(&events, &changes, &[], None)), expected);
    }
}

#[test]
fn a_bulk_command_names_its_subjects_and_the_focus_first() {
    let names = ["a", "b", "c", "d", "e"];
    let ids = [1, 2, 3, 4, 5].map(|n| testing::node(n).text());
    let mut world = given();
    for (n, name) in (1..).zip(names) {
        world.ok(testing::node_create(1, 1, n, name));
    }

    let none = || json!({});
    for (verb, fields, action, expected) in [
        ("approved", none(), None, "5 nodes approved"),
        ("keyExpired", none(), None, "key expired for 5 nodes"),
        ("updated", json!({"status": "disabled"}), None, "5 nodes updated (disabled)"),
        ("tagsChanged", none(), None, "tags changed for 5 nodes"),
        ("created", none(), None, "5 nodes created"),
        ("created", none(), Some("create"), "5 nodes added"),
        ("deleted", none(), Some("delete"), "5 nodes deleted"),
    ] {
        let events = ids.each_ref().map(|id| {
            let mut fields = fields.clone();
            fields["nodeId"] = json!(id);
            event(json!({"node": {verb: fields}}))
        });
        let changes = ids.iter().zip(names).filter_map(|(id, name)| {
            let change = json!({"kind": "node", "id": id, "name": name, "action": action?});
            Some(from_value(change).unwrap())
        });
        let changes = Vec::from_iter(changes);

        for (focus, listed) in [(None, "a, b, c"), (Some(&*ids[4]), "e, a, b")] {
            let sentence = describe_command(&events.each_ref(), &changes, &[&world.state], focus);
            assert_eq!(plain_text(&sentence), format!("{expected}: {listed} and 2 more"));
        }
    }
}

#[test]
fn an_expiring_key_names_its_owner() {
    let owner = testing::user(1).text();
    let mut names = Names::default();
    names.learn(&event(json!({"user": {"created": {"userId": owner, "name": "ann"}}})));

    let expiring = event(json!({"node": {"keyExpiring": {"nodeId": "phone", "ownerId": owner}}}));
    let text = plain_text(&names.describe(&expiring));
    assert!(text.starts_with("the key of node phone of user ann expires at "), "{text}");
}
