//! The verdicts of a replay, for each kind of record and of change.

use super::{ALLOW_ALL, Company};
use crate::replay::{Replay, replay};
use cvlan_core::state::Status;

fn verdict(before: &Company, after: &Company) -> &'static str {
    match replay(before.snapshot(), after.snapshot(), &before.recording, 0) {
        Replay { blocked, .. } if blocked == [0] => "blocked",
        Replay { unblocked, .. } if unblocked == [0] => "unblocked",
        Replay { warnings, .. } if !warnings.is_empty() => "uncertain",
        _ => "unaffected",
    }
}

#[test]
fn a_change_of_rules_lists_only_its_own_effect() {
    let ssh = "ssh allow tcp/22 from any to any";
    let dns = "dns allow udp/53 from any to subnet:9.9.9.9";
    for (traffic, old, new, expected) in [
        ("web db-1 tcp/5432", ALLOW_ALL, ssh, "blocked"),
        ("web db-1 tcp/5432", dns, ssh, "unaffected"),
        ("web db-1 tcp/22 denied", dns, ssh, "unblocked"),
        ("web db-1 tcp/22 denied", ALLOW_ALL, ssh, "unaffected"),
        ("web db-1 icmp", ALLOW_ALL, ssh, "unaffected"),
        ("web db-1 icmp", ALLOW_ALL, dns, "blocked"),
        ("web db-1 gre", ALLOW_ALL, ssh, "blocked"),
        ("web db-1 many", ALLOW_ALL, ssh, "uncertain"),
        ("web db-1 many", ALLOW_ALL, dns, "blocked"),
        ("web db-1 many", ssh, ALLOW_ALL, "unaffected"),
        ("web db-1 many denied", dns, ssh, "uncertain"),
        ("web db-1 many denied", dns, ALLOW_ALL, "unblocked"),
        ("web internet udp/53", ALLOW_ALL, dns, "uncertain"),
        ("web internet udp/53", ALLOW_ALL, ssh, "blocked"),
        ("web internet udp/53", dns, dns, "unaffected"),
        ("web 9.9.9.9 udp/53", ALLOW_ALL, dns, "unaffected"),
        ("web 9.9.9.10 udp/53", ALLOW_ALL, dns, "blocked"),
    ] {
        let mut before = Company::new();
        before.set_rules(&[old]);
        before.record(traffic);
        let mut after = before.copy();
        after.set_rules(&[new]);
        assert_eq!(verdict(&before, &after), expected, "{traffic}: {old} becomes {new}");
    }
}

#[test]
fn changes_of_nodes_groups_and_routes_are_replayed() {
    type Change = fn(&mut Company);
    let changes: [(&str, Change); 5] = [
        ("ci-1 db-1 tcp/22", |it| it.edit("ci-1", |node| node.tags = [].into())),
        ("ci-1 db-1 tcp/22", |it| it.edit("db-1", |node| node.status = Status::Disabled)),
        ("ci-1 db-1 tcp/22", |it| it.delete("db-1")),
        ("ann-1 db-1 tcp/22", |it| it.tenant_mut().groups.clear()),
        ("ci-1 192.168.1.7 tcp/22", |it| it.tenant_mut().routes.clear()),
    ];
    for (index, (traffic, change)) in changes.into_iter().enumerate() {
        let mut before = Company::new();
        before.set_rules(&["ssh allow tcp/22 from tag:ci,group:dba to any"]);
        before.record(traffic);
        let mut after = before.copy();
        assert_eq!(verdict(&before, &after), "unaffected");
        change(&mut after);
        assert_eq!(verdict(&before, &after), "blocked", "change {index}");
    }
}

#[test]
fn a_deleted_or_expired_node_still_counts() {
    let mut before = Company::new();
    before.record("ci-1 ann-1 tcp/22");
    before.delete("ci-1");
    before.edit("ann-1", |node| node.status = Status::Expired);
    for (source, expected) in [("tag:ci", "unaffected"), ("tag:web", "blocked")] {
        let mut after = before.copy();
        after.set_rules(&[&format!("ssh allow tcp/22 from {source} to user:ann")]);
        assert_eq!(verdict(&before, &after), expected);
    }
}

#[test]
fn answered_conversations_come_first_and_probes_last() {
    let mut before = Company::new();
    before.record("web db-1 tcp/5432, web nas udp/514 unanswered");
    (1..=30).for_each(|port| before.record(&format!("eve-1 db-1 tcp/{port} unanswered")));
    let mut after = before.copy();
    after.set_rules(&[]);
    let found = replay(before.snapshot(), after.snapshot(), &before.recording, 0);
    assert_eq!(found.blocked[..2], [0, 1]);
    assert_eq!(found.probes, (2..32).collect());
}
