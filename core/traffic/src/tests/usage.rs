//! When a rule is used, unused or unknown.

use super::Company;
use crate::usage::{review, usage};
use cvlan_core::rules::timestamp;
use cvlan_proto::v1;

#[test]
fn a_rule_is_unused_only_if_its_traffic_would_have_been_recorded() {
    let db = "allow postgres from tag:web to tag:db";
    let own = "allow all from any to same-user";
    let print = "allow tcp/631 from tag:web to subnet:192.168.1.7";
    let closed = "deny tcp/22 from any to tag:db";
    for (rule, traffic, silent, expected) in [
        (db, "web db-1 tcp/5432", &[][..], "used: web to db-1 on tcp/5432"),
        (db, "web db-1 icmp", &[], "used: only pings"),
        (db, "web db-1 tcp/22, web db-1 tcp/5432 denied", &[], "unused"),
        (db, "web db-1 many", &[], "unknown: the rule may apply to web to db-1 on many ports"),
        (db, "", &["web", "web-2"], "unused"),
        (db, "", &["web", "db-1"], "unknown: records are missing between db-1, web"),
        (own, "", &["ann-1", "bob-1"], "unused"),
        (own, "", &["ann-1", "ann-2"], "unknown"),
        (print, "web 192.168.1.8 tcp/631", &["nas"], "unused"),
        (print, "", &["nas", "web"], "unknown"),
        ("allow udp/53 from any to subnet:9.9.9.9", "web internet udp/53", &[], "unknown"),
        ("allow udp/53 from any to internet", "web internet udp/53", &[], "used"),
        (closed, "web db-1 tcp/22 denied", &[], "used"),
        (closed, "web db-1 tcp/22", &[], "unused: no recorded attempt"),
    ] {
        let mut company = Company::new();
        company.set_rules(&[&format!("rule {rule}")]);
        company.record(traffic);
        company.silence(silent);
        let found = &usage(company.snapshot(), &company.recording, 0)[0];
        let text = format!("{}: {}", found.state, found.detail);
        assert!(text.starts_with(expected), "{rule}, {traffic}, {silent:?}: {text}");
    }
}

#[test]
fn totals_losses_and_cvlans_without_flow_logs() {
    let mut company = Company::new();
    company.add_lab();
    company.stop_logging_lab();
    company.recording.incomplete = ["ci-1", "nas"].map(|name| company.id(name)).into();
    company.set_rules(&[
        "db allow postgres from tag:web to tag:db",
        "deploy allow tcp/22 from tag:ci to tag:web",
        "backup allow tcp/22 from tag:ci to node:nas",
        "files allow tcp/445 from group:dba to node:nas",
    ]);
    company.record("web db-1 tcp/5432, web-2 db-1 tcp/5432");

    let found = usage(company.snapshot(), &company.recording, 0);
    let states = Vec::from_iter(found.iter().map(|rule| &rule.state));
    assert_eq!(states, ["used", "unknown", "unknown", "unused"]);
    assert_eq!((found[0].connections, found[0].last_used_at), (2, Some(timestamp(1000))));
    assert_eq!(found[1].detail, "flow logs are off in lab");
}

#[test]
fn only_an_allow_rule_without_traffic_for_a_week_needs_a_review() {
    const WEEK_MS: u64 = 7 * 24 * 3_600_000;
    let mut company = Company::new();
    company.add_lab();
    company.set_rules(&[
        "closed deny tcp/23 from any to node:nas",
        "db allow postgres from tag:web to node:db-1",
        "files allow tcp/445 from group:dba to node:nas",
        "lab allow tcp/22 from tag:web to node:db-lab",
        "planned allow tcp/22 from tag:web to tag:cache",
    ]);
    company.record("web db-1 tcp/5432");
    let cvlans = Vec::from_iter(company.tenant().cvlan_names.keys().map(ToString::to_string));
    let lab = ["lab".to_owned()];

    for (started, age_ms, expected) in [
        (&cvlans[..], WEEK_MS - 1, "early used early early early"),
        (&lab[..], WEEK_MS - 1, "unused used review early review"),
        (&cvlans[..], WEEK_MS, "unused used review review review"),
        (&[][..], 1, "unused used review review review"),
    ] {
        let start =
            |cvlan: &String| v1::FlowStart { cvlan: cvlan.clone(), since: Some(timestamp(0)) };
        let coverage = v1::FlowCoverage {
            until: Some(timestamp(age_ms)),
            cvlans_on: cvlans.clone(),
            starts: started.iter().map(start).collect(),
            ..Default::default()
        };
        let found = review(company.snapshot(), &company.recording, &coverage, 0);
        let states = found.iter().map(|it| match (it.needs_review(), it.too_early()) {
            (true, _) => "review",
            (_, true) => "early",
            _ => &*it.state,
        });
        assert_eq!(Vec::from_iter(states).join(" "), expected, "{started:?}, {age_ms}");
    }
}
