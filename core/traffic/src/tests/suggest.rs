//! The rules that typical traffic leads to.

use super::{ALLOW_ALL, Company, policy_test, subnet};
use cvlan_core::policy::rule::{LIST_MAX, RULES_MAX};
use cvlan_core::policy::same_user::SAME_USER_RULES_MAX;
use cvlan_core::rules::timestamp;
use cvlan_core::testing::policy::{request, rule};
use cvlan_core::testing::{cvlan, user};
use cvlan_proto::v1;

/// Returns the warnings.
#[track_caller]
fn check(company: &Company, expected: &[&str]) -> String {
    let (suggestion, _) = company.suggest();
    let mut found = suggestion.policy.unwrap().rules;
    let mut expected = Vec::from_iter(expected.iter().map(|text| rule(text)));
    found.sort_by_key(|rule| rule.name.clone());
    expected.sort_by_key(|rule| rule.name.clone());
    assert_eq!(found, expected);
    suggestion.warnings.join("\n")
}

#[test]
fn allow_all_becomes_the_narrowest_selectors_that_cover_the_traffic() {
    let table: [(&str, &[&str]); 12] = [
        ("", &[ALLOW_ALL]),
        ("web db-1 tcp/5432", &["web-to-db allow postgres from node:web to tag:db"]),
        (
            "web db-1 tcp/5432, web-2 db-1 tcp/5432, web-3 db-1 icmp, eve-1 db-1 tcp/22 denied",
            &["web-to-db allow postgres from tag:web to tag:db"],
        ),
        (
            "ann-1 nas tcp/80, ann-2 nas tcp/81",
            &[
                "ann-to-nas allow tcp/80-81 from user:ann to node:nas except subnet:0.0.0.0/0,subnet:::/0",
            ],
        ),
        (
            "ann-1 db-1 tcp/5432, bob-1 db-1 tcp/5432, ci-1 db-1 tcp/5432",
            &["postgres-to-db allow postgres from group:dba,tag:ci to tag:db"],
        ),
        (
            "ci-1 web tcp/22, ci-1 web-2 tcp/22, eve-1 web-3 tcp/22",
            &[
                "ci-to-web allow tcp/22 from tag:ci to tag:web",
                "eve-to-web-3 allow tcp/22 from user:eve to node:web-3",
            ],
        ),
        ("ann-1 ann-2 tcp/22", &["ann-to-same-user allow tcp/22 from user:ann to same-user"]),
        ("ci-1 db-1 icmp", &["ci-pings-db allow tcp/7 from tag:ci to tag:db"]),
        ("ci-1 db-1 gre", &["ci-to-db allow all from tag:ci to tag:db"]),
        ("ci-1 internet tcp/443", &["ci-to-internet allow tcp/443 from tag:ci to internet"]),
        (
            "ci-1 192.168.1.7 tcp/631",
            &["ci-to-printer allow tcp/631 from tag:ci to subnet:printer"],
        ),
        (
            "ci-1 192.168.1.8 tcp/80",
            &["ci-to-192-168-1-8 allow tcp/80 from tag:ci to subnet:192.168.1.8/32"],
        ),
    ];
    for (traffic, expected) in table {
        let mut company = Company::new();
        let subnets = subnet("printer", "192.168.1.7");
        company.set_policy(&v1::PolicySetRequest { subnets, ..request(&[ALLOW_ALL]) });
        company.record(traffic);
        check(&company, expected);

        company.policy = company.suggest().1;
        assert_eq!(company.suggest().1, company.policy, "a second suggestion differs: {traffic}");
    }
}

#[test]
fn written_rules_keep_their_names_and_exceptions() {
    let closed = "closed deny tcp/23 from any to any";
    let mut company = Company::new();
    company.set_rules(&[
        ALLOW_ALL,
        closed,
        "admin allow tcp from group:dba except tag:ci to tag:db,tag:web",
        "old allow udp/69 from any to any",
    ]);
    company.record("ann-1 db-1 tcp/22");
    let admin = "admin allow tcp/22 from user:ann+group:dba except tag:ci to tag:db";
    let warnings = check(&company, &[closed, admin]);
    assert_eq!(warnings, "rules removed as unused or redundant: old, within-cvlan");
}

#[test]
fn an_expiring_allow_stays_as_it_is() {
    let mut policy = request(&["visit allow all from user:eve to any"]);
    policy.rules[0].until = Some(timestamp(5000));
    let mut company = Company::new();
    company.set_policy(&policy);
    company.record("eve-1 db-1 tcp/22");
    assert_eq!(company.suggest().1, company.policy);
}

#[test]
fn a_scan_gets_no_rule_but_the_scanners_real_traffic_does() {
    let mut company = Company::new();
    (1..=30).for_each(|port| company.record(&format!("eve-1 db-1 tcp/{port} unanswered")));
    company.record("eve-1 db-1 many unanswered, eve-1 db-1 tcp/443, ci-1 nas tcp/80 unanswered");
    let expected = [
        "eve-to-db allow tcp/443 from user:eve to tag:db",
        "ci-to-nas allow tcp/80 from tag:ci to node:nas except subnet:0.0.0.0/0,subnet:::/0",
    ];
    let warnings = check(&company, &expected);
    assert!(warnings.contains("30 conversations of a port scan: eve-1 to db-1"), "{warnings}");
    assert!(warnings.contains("1 conversation with too many ports"), "{warnings}");
    assert!(warnings.contains("like syslog: ci-1 to nas"), "{warnings}");
}

#[test]
fn a_port_that_may_change_each_time_has_a_warning() {
    let mut company = Company::new();
    company.record("eve-1 db-1 udp/46401");
    company.recording.exchanges[0].connections = 1;
    let warnings = check(&company, &["eve-to-db allow udp/46401 from user:eve to tag:db"]);
    assert!(warnings.contains("allow its whole port range: eve-1 to db-1"), "{warnings}");
}

#[test]
fn a_deleted_node_is_selected_by_its_tag() {
    let mut company = Company::new();
    company.add_node(1, "old");
    company.record("web-2 db-1 tcp/22, old db-1 tcp/80");
    company.delete("web-2");
    company.delete("old");
    let warnings = check(&company, &["web-to-db allow tcp/22 from tag:web to tag:db"]);
    assert!(warnings.contains("without a tag or an owner: old to db-1"), "{warnings}");
}

#[test]
fn unobserved_and_tested_access_is_kept() {
    let mut company = Company::new();
    company.add_lab();
    company.stop_logging_lab();
    company.silence(&["web-2", "web-3"]);
    let tests = vec![policy_test("group:dba node:nas tcp/22 allow")];
    company.set_policy(&v1::PolicySetRequest { tests, ..request(&[ALLOW_ALL]) });
    company.record("ci-1 db-1 tcp/22");
    let expected = [
        "ci-to-db allow tcp/22 from tag:ci+cvlan:net to tag:db+cvlan:net",
        "within-cvlan-unlogged allow all from cvlan:lab to same-cvlan",
        "within-cvlan-unobserved allow all from node:web-2,node:web-3 to node:web-2,node:web-3",
        "test-1 allow tcp/22 from group:dba to node:nas+same-cvlan",
    ];
    let warnings = check(&company, &expected);
    assert!(warnings.contains("do not report: within-cvlan-unobserved"), "{warnings}");
}

#[test]
fn long_lists_are_split_and_same_user_is_rationed() {
    let mut company = Company::new();
    for port in 1..=LIST_MAX * SAME_USER_RULES_MAX + 1 {
        company.record(&format!("ann-1 ann-2 udp/{}", 2 * port));
    }
    let rules = company.suggest().0.policy.unwrap().rules;
    assert_eq!(rules.len(), SAME_USER_RULES_MAX + 1);
    assert!(rules.iter().all(|rule| rule.to == ["user:ann"]));
}

#[test]
fn a_rule_stays_if_its_replacements_exceed_a_limit_in_soak() {
    let mut policy = request(&[ALLOW_ALL]);
    policy
        .rules
        .extend((1..RULES_MAX).map(|n| rule(&format!("d{n} deny udp from tag:x to tag:x"))));
    let mut company = Company::new();
    company.set_policy(&policy);
    company.record("ci-1 db-1 tcp/22, db-1 ci-1 tcp/80");
    let (suggestion, policy) = company.suggest();
    assert!(policy == company.policy);
    assert!(suggestion.warnings[0].starts_with("could not narrow within-cvlan"));
}

#[test]
fn a_change_after_the_traffic_neither_inherits_nor_loses_it() {
    type Change = fn(&mut Company);
    let oncall = "oncall allow postgres from group:dba to tag:db";
    let table: [(&str, &str, Change, &str); 4] = [
        (oncall, "ann-1", |it| it.set_dba(3), oncall),
        (
            ALLOW_ALL,
            "eve-1",
            |it| it.set_dba(3),
            "eve-to-db allow postgres from user:eve to tag:db",
        ),
        (
            ALLOW_ALL,
            "eve-1",
            |it| it.edit("eve-1", |node| node.owner = Some(user(1))),
            "eve-to-db allow postgres from user:eve to tag:db",
        ),
        (
            ALLOW_ALL,
            "nas",
            |it| it.edit("nas", |node| node.tags = ["files".into()].into()),
            "nas-to-db allow postgres from node:nas to tag:db",
        ),
    ];
    for (rule, from, change, expected) in table {
        let mut company = Company::new();
        company.set_rules(&[rule]);
        company.record(&format!("{from} db-1 tcp/5432"));
        let then = company.tenant().clone();
        change(&mut company);
        company.date(0, &then);
        check(&company, &[expected]);
    }
}

#[test]
fn a_rule_stays_if_it_has_decided_a_connection_or_its_records_are_lost() {
    let rules = [
        "oncall allow tcp/22 from group:dba to tag:db",
        "nightly allow tcp/873 from tag:ci to tag:db",
    ];
    let mut company = Company::new();
    company.set_rules(&rules);
    // A store of version 0.4 does not know that Eve was in the group.
    company.record("eve-1 db-1 tcp/22");
    company.recording.exchanges[0].rules = vec!["oncall".to_owned()];
    check(&company, &rules[..1]);

    company.recording.erased = vec![company.host("ci-1")];
    assert!(check(&company, &rules).contains("possibly in use: nightly"));

    company.recording.erased.clear();
    company.recording.lost.insert(cvlan(1));
    company.recording.unlogged.insert(cvlan(1));
    assert!(check(&company, &rules).contains("--since"));
}

#[test]
fn a_new_owner_needs_a_connection_of_their_own() {
    for (connections, reporters, from) in
        [(0, 1, "user:eve"), (1, 2, "user:eve"), (1, 1, "user:ann,user:eve")]
    {
        let mut company = Company::new();
        company.record("eve-1 db-1 tcp/22, eve-1 db-1 tcp/22");
        let then = company.tenant().clone();
        company.edit("eve-1", |node| node.owner = Some(user(1)));
        company.date(0, &then);
        company.recording.exchanges[1].connections = connections;
        company.recording.exchanges[1].reporters = reporters;
        assert_eq!(company.suggest().0.policy.unwrap().rules[0].from.join(","), from);
    }
}
