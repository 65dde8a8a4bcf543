//! SSH rules and SSH tests as part of the policy: validation, edits, timers and snapshots.

use crate::Command;
use crate::event::{LEVEL_9, timestamp};
use crate::group::GroupCommand;
use crate::policy::PolicyCommand;
use crate::policy::draft::Draft;
use crate::policy::replace::Replacement;
use crate::policy::rule::Policy;
use crate::policy::selector::Term;
use crate::policy::ssh_rule::{SSH_RULES_MAX, check_text, parse_check};
use crate::policy::subject::Subject;
use crate::state::{Node, Reached, snapshot};
use crate::testing::fleet::update;
use crate::testing::policy::{
    DBA, changed, names, node_named, policy_of, request, set_ssh_rules, ssh_rule, ssh_section,
    world,
};
use crate::testing::{World, saved, tenant, user_create};
use cvlan_proto::v1;
use serde_json::json;

const OPS: &str = "ops as root,deploy from group:dba to tag:db check 12h";

fn with_ssh(rules: &[&str]) -> v1::PolicySetRequest {
    v1::PolicySetRequest { ssh: ssh_section(rules), ..request(&[]) }
}

fn with_test(account: &str, to: &str, expect: &str) -> v1::PolicySetRequest {
    let test = json!([{"from": ["tag:ci"], "to": [to], "ssh": account, "expect": expect}]);
    v1::PolicySetRequest { tests: serde_json::from_value(test).unwrap(), ..request(&[]) }
}

fn command(w: &World, request: &v1::PolicySetRequest, confirm_by_ms: Option<u64>) -> Command {
    let policy = w.first_tenant().policy();
    let mut change = Draft::of(&names(w, &policy), request, 0).unwrap().change(&policy).unwrap();
    change.confirm_by = confirm_by_ms.map(timestamp);
    Command::Policy(PolicyCommand::Change { tenant: tenant(1), tested: policy.edited, change })
}

fn rule_names(policy: &Policy) -> String {
    Vec::from_iter(policy.ssh.iter().map(|rule| &*rule.name)).join(" ")
}

#[test]
fn an_error_names_the_field_and_the_remedy() {
    let w = world();
    let rule = |text: &str| with_ssh(&[OPS, &format!("a {text}")]);
    let mut with_ports = with_test("root", "any", "deny");
    with_ports.tests[0].ports = vec!["22".into()];
    for (request, field, part) in [
        (rule("from any to any"), "as", "SSH rule 2 of 2, \"a\": as is empty"),
        (rule("as * from any to any"), "as", "list non-root"),
        (rule("as autogroup:nonroot from any to any"), "as", "use non-root"),
        (rule("as root,-oX from any to any"), "as", "\"-oX\" is not a valid account"),
        (rule("as root from group:x to any"), "from", "group \"x\" not found"),
        (rule("as root from subnet:10.9.0.0/16 to any"), "from", "only to nodes"),
        (rule("as root from any to any except internet"), "toExcept", "only to nodes"),
        (rule("as root from any to any check 59s"), "check", "from 1m to 7d"),
        (rule("as root from any to any check 7d1s"), "check", "from 1m to 7d"),
        (rule("as root from any to any check "), "check", "check is \"\""),
        (with_ssh(&[OPS, OPS]), "name", "the same name"),
        (with_test("non-root", "any", "deny"), "ssh", "one account"),
        (with_test("own-name", "any", "deny"), "ssh", "one account"),
        (with_test("", "any", "deny"), "ssh", "not a valid account"),
        (with_test("root", "internet", "deny"), "to", "only to nodes"),
        (with_test("root", "any", "accept"), "expect", "allow, check or deny"),
        (with_ports, "ports", "both ports and ssh"),
    ] {
        let error = policy_of(&w, &request).unwrap_err();
        assert!(error.detail.contains(part), "{error}");
        assert_eq!(error.location.unwrap().field, field, "{part}");
    }
}

#[test]
fn a_check_period_has_one_spelling() {
    for (text, shown) in [("60s", "1m"), ("90s", "90s"), ("1h30m", "90m"), ("168h", "7d")] {
        assert_eq!(check_text(parse_check(text).unwrap()), shown);
    }
}

#[test]
fn count_and_size_are_limited() {
    let w = world();
    let check = |count: usize, from: &str| {
        let items = (0..count).map(|n| ssh_rule(&format!("r{n} as deploy from {from} to node:db")));
        let ssh = Some(v1::PolicySshRules { items: items.collect() });
        policy_of(&w, &v1::PolicySetRequest { ssh, ..request(&[]) }).map_err(|it| it.detail)
    };
    check(SSH_RULES_MAX, "group:dba").unwrap();
    assert!(check(SSH_RULES_MAX + 1, "any").unwrap_err().contains("1001 SSH rules"));
    assert!(check(100, &["tag:a"; 100].join(",")).unwrap_err().contains("the limit is 256 KiB"));
}

#[test]
fn rules_match_only_distinct_nodes_of_one_cvlan() {
    let w = world();
    let mut wanted = with_ssh(&[OPS, "all as deploy from any except tag:ci to any"]);
    wanted.ssh.as_mut().unwrap().items[0].until = Some(timestamp(1000));
    let policy = policy_of(&w, &wanted).unwrap();
    let tenant = w.first_tenant();
    let node = |name| node_named(tenant, name);
    let gateway = Node { reached: Reached::AsGateway, ..node("ann-1").clone() };
    let server = Subject::new(tenant, node("db"));
    for (source, now_ms, expected) in [
        (node("ann-1"), 999, "all ops"),
        (node("ann-1"), 1000, "all"),
        (node("ci"), 0, ""),
        (node("db"), 0, ""),
        (node("far"), 0, ""),
        (&gateway, 0, ""),
    ] {
        let from = Subject::new(tenant, source);
        let found = policy.ssh_rules_between(&from, &server, now_ms).map(|rule| &*rule.name);
        assert_eq!(Vec::from_iter(found).join(" "), expected, "{}", source.name);
    }
}

#[test]
fn a_request_without_ssh_keeps_the_rules_and_their_tests() {
    let w = world();
    let mut first =
        v1::PolicySetRequest { ssh: ssh_section(&[OPS]), ..with_test("root", "any", "check") };
    let port_test = v1::PolicyTest {
        ssh: None,
        ports: vec!["22".into()],
        expect: "deny".into(),
        ..first.tests[0].clone()
    };
    first.tests.push(port_test.clone());
    let before = policy_of(&w, &first).unwrap();
    let before = Policy { revision: crate::id::Seq(1), ..before };
    for (request, rules, tests) in [
        (v1::PolicySetRequest { tests: vec![port_test], ..request(&[]) }, "ops", "check deny"),
        (request(&[]), "ops", "check"),
        (with_test("root", "any", "allow"), "ops", "allow"),
        (with_ssh(&[]), "", ""),
    ] {
        let after = changed(&w, &before, &request).unwrap();
        assert_eq!(rule_names(&after), rules);
        assert_eq!(Vec::from_iter(after.tests.iter().map(|it| it.expect_text())).join(" "), tests);
    }
}

#[test]
fn a_stale_file_cannot_restore_a_rule() {
    let mut w = world();
    let revision = set_ssh_rules(&mut w, &[OPS]);
    set_ssh_rules(&mut w, &["new as deploy from any to any"]);
    let base = Some(v1::PolicyBase { tenant_id: String::new(), revision });
    let request = &v1::PolicySetRequest { base, ..with_ssh(&[OPS]) };
    let before = &w.first_tenant().policy();
    let after = &changed(&w, before, request).unwrap();
    let error = Replacement { tenant: tenant(1), request, before, after, now_ms: 0 }
        .check_base()
        .unwrap_err();
    assert!(error.detail.contains("delete SSH rule new; add or overwrite SSH rule ops"), "{error}");
}

#[test]
fn a_rollback_after_a_restart_restores_only_live_rules() {
    let mut w = world();
    let mut first = with_ssh(&[OPS, "a as x from any to any", "b as x from any to any"]);
    for (rule, after_ms) in first.ssh.as_mut().unwrap().items[1..].iter_mut().zip([1000, 2000]) {
        rule.until = Some(timestamp(w.now_ms + after_ms));
    }
    w.ok(command(&w, &first, None));
    w.now_ms = w.first_tenant().policy().next_due_ms().unwrap();
    w.ok(Command::Policy(PolicyCommand::Expire { tenant: tenant(1) }));
    assert_eq!(rule_names(&w.first_tenant().policy()), "b ops");

    w.ok(command(&w, &with_ssh(&["c as root from any to any"]), Some(w.now_ms + 60_000)));
    let pending = w.first_tenant().policy();
    w.state = snapshot::load(&saved(&w.state)).unwrap();
    assert_eq!(w.first_tenant().policy(), pending);
    let delete = Command::Group(GroupCommand::Delete { tenant: tenant(1), id: DBA });
    assert_eq!(w.code(delete), "group_in_use");

    w.now_ms += 1000;
    w.ok(Command::Policy(PolicyCommand::Confirm { tenant: tenant(1), take_back: true }));
    assert_eq!(rule_names(&w.first_tenant().policy()), "ops");
}

#[test]
fn the_first_rule_ends_the_default_policy_for_good() {
    let mut w = world();
    set_ssh_rules(&mut w, &["a as root from any except group:dba to any"]);
    assert!(w.first_tenant().restricts(&Term::Group(DBA)));
    set_ssh_rules(&mut w, &[]);
    w.state = snapshot::load(&saved(&w.state)).unwrap();
    assert_eq!(w.first_tenant().rules().unwrap().rules, Policy::default().rules);
}

#[test]
fn rules_and_tests_need_level_10() {
    let mut w = World { level: LEVEL_9, ..world() };
    for request in [with_ssh(&[OPS]), with_test("root", "any", "deny")] {
        let error = w.when(crate::Actor::System, command(&w, &request, None)).unwrap_err();
        assert!(error.detail.contains("upgrade all members"), "{error}");
    }
    w.ok(command(&w, &with_ssh(&[]), None));
}

#[test]
fn a_users_node_enters_a_rule_only_by_id() {
    let mut w = world();
    let known = "a as root from node:ann-1 to any";
    let policy = policy_of(&w, &with_ssh(&[known])).unwrap();
    w.ok(user_create(Some(1), 1, "ann", "basic"));
    w.ok(update(1, json!({"owner": "ann"})));
    let check = |rule| names(&w, &policy).check_owned_ssh_names(&ssh_section(&[rule]).unwrap());
    check(known).unwrap();
    check("b as root from ann-1 to any").unwrap_err();
}
