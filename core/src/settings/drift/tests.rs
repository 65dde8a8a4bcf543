//! What the ledger stores. `cvlan-describe` tests what a plan makes of it.

use super::{DriftEntry, Slot, adopt_new_devices};
use crate::Command;
use crate::event::LEVEL_12;
use crate::nouns::user::UserCommand;
use crate::testing::fleet::{delete, group_of, update};
use crate::testing::{World, cvlan, given, given_at, node_create, tenant, user, user_create};
use serde_json::json;

fn edits(w: &World) -> Vec<DriftEntry> {
    DriftEntry::all(&w.first_tenant().ledger).collect()
}

#[test]
fn a_released_subject_keeps_its_text() {
    let id = cvlan(1);
    for subject in [
        "drift:group/ops#".to_owned(),
        format!("drift:group/ops#nodes/{id}"),
        format!("drift:node/{id}/web#tags/db"),
        format!("drift:node/{id}/web#name"),
        format!("drift:name/{id}/*.apps#to"),
        format!("drift:domain/{id}/.#servers"),
        format!("drift:route/{id}/fd00::/64#masquerade"),
        format!("drift:gateway/{id}#vrouters"),
        format!("drift:user/{id}#role"),
        "drift:auto_approvers/10.0.0.0/8#approvers".to_owned(),
        "drift:rule/forgotten#allow".to_owned(),
    ] {
        let (slot, part) = Slot::parse_subject(&subject).unwrap();
        assert_eq!(slot.subject(&part), subject);
    }
}

#[test]
fn level_12_records_each_creation_and_neither_owners_nor_departures() {
    let mut w = given_at(LEVEL_12);
    w.ok(user_create(Some(1), 1, "ann", "member"));
    w.ok(node_create(1, 1, 2, "printer"));
    w.ok(node_create(1, 1, 3, "tv"));
    w.ok(group_of(&[]));
    w.ok(update(2, json!({"owner": "ann"})));
    w.ok(delete(3));
    w.ok(Command::User(UserCommand::Delete { tenant: tenant(1), id: user(1) }));
    let subjects = Vec::from_iter(edits(&w).iter().map(|it| it.entry.key.subject.clone()));
    let printer = format!("drift:node/{}/printer#", cvlan(1));
    assert_eq!(subjects, ["drift:cvlan/net#", "drift:group/jobs#", &printer]);
}

#[test]
fn devices_share_one_edit_until_a_document_manages_nodes() {
    let mut w = given();
    let before = edits(&w).len();
    (1..=20).for_each(|n| drop(w.ok(node_create(1, 1, n, &format!("d{n}")))));
    (1..=5).for_each(|n| drop(w.ok(delete(n))));
    assert_eq!(edits(&w).len(), before + 1);
    w.restart();
    assert!(adopt_new_devices(&mut w.state, tenant(1)).is_some());
    assert_eq!(edits(&w).len(), before + 15);
}
