//! A stale file meets the commands that took certificates from a record's targets.

use super::tests::{Documents as _, request};
use cvlan_core::settings::{Intent, Lookup, Review, Reviewer, check_later_target_removals, diff};
use cvlan_core::testing::dns::{delete, edit, record, set_zone, words, world};
use cvlan_core::testing::fleet::update;
use cvlan_core::testing::{World, tenant};
use cvlan_proto::v1;
use serde_json::json;

const WIKI: &str = "wiki.tls.example.net";
const KEY: &str = "net/wiki.tls.example.net";

/// The machines web, mail and git, the device db, and the record.
fn with_record(zone: &str, to: &str) -> World {
    let mut world = world();
    world.admit(4, json!({"node": "mail"}));
    world.admit(5, json!({"node": "git"}));
    world.ok(set_zone(1, zone));
    world.ok(record(1, WIKI, to));
    world
}

fn file(to: &str) -> v1::ApplyRequest {
    let settings = json!({"names": {KEY: {"to": words(to)}}});
    v1::ApplyRequest { keep_restrictions: Some(true), ..request(settings, &[]) }
}

fn targets(world: &World) -> String {
    let mut targets = Vec::<String>::from(world.exported().names[KEY].to.clone().unwrap());
    targets.sort();
    targets.join(" ")
}

#[test]
fn a_removed_target_stays_out_and_the_files_own_edits_apply() {
    for (first, commands, listed, expected) in [
        ("web mail", vec![edit(1, "mail", None)], "web mail", "mail"),
        ("web mail", vec![edit(1, "mail", None)], "web git", "git"),
        ("web mail", vec![edit(1, "mail", None)], "web", ""),
        ("web", vec![edit(1, "mail", None)], "web git", "git mail"),
        ("web", vec![edit(1, "web mail", None), edit(1, "mail", None)], "web", "mail"),
        ("web", vec![edit(1, "192.168.1.40", None)], "web", "192.168.1.40"),
        ("web", vec![delete(1), record(2, WIKI, "mail")], "web", "mail"),
        // These commands take no certificates away.
        ("web", vec![edit(1, "web mail", None)], "web", "web"),
        ("web db", vec![edit(1, "web", None)], "web db", "db web"),
    ] {
        let mut world = with_record("tls.example.net", first);
        for command in commands {
            world.ok(command);
        }
        for run in 0..2 {
            world.apply_document(&file(listed));
            world.restart();
            assert_eq!(targets(&world), expected, "{first}, then {listed}, run {run}");
        }
    }
}

#[test]
fn a_file_does_not_agree_with_the_removal_of_a_target_that_it_cannot_find() {
    for (command, listed) in [(edit(1, "mail", None), "web mail"), (delete(1), "web")] {
        let mut world = with_record("tls.example.net", listed);
        world.ok(command);
        let expected = world.exported().names;
        let settings = json!({"nodes": {"net/web": {}}, "names": {KEY: {"to": words(listed)}}});
        let stale =
            v1::ApplyRequest { keep_restrictions: Some(true), ..request(settings, &["names"]) };
        for name in ["quarantined", "web"] {
            world.ok(update(1, json!({"name": name})));
            world.apply_document(&stale);
            assert_eq!(world.exported().names, expected, "{listed}, as {name}");
        }
    }
}

#[test]
fn an_earlier_removal_of_a_target_does_not_block_the_revert_of_a_deletion() {
    let mut world = with_record("tls.example.net", "web mail");
    world.ok(edit(1, "mail", None));
    let before = world.state.clone();
    let events = world.seq + 1..u64::MAX;
    world.ok(delete(1));

    let intent = Intent { events, keeps_restrictions: true, ..Intent::default() };
    let reviewer = Reviewer { verdict: &|it| intent.verdict(it), shows_authors: true };
    let items = diff(&world.state, &before, tenant(1));
    let lookup = Lookup::new(&world.state, tenant(1)).unwrap();
    let plan = Review::of(lookup, items.clone(), reviewer).plan;
    assert_eq!(plan.items, items);
    assert!(plan.notes.is_empty(), "{:?}", plan.notes);
}

#[test]
fn the_restriction_ends_only_with_a_file_that_agrees_or_overwrites_it() {
    let removed = |zone| {
        let mut world = with_record(zone, "web mail");
        world.ok(edit(1, "mail", None));
        world
    };
    let updated = format!("update name {WIKI}");

    let mut world = removed("tls.example.net");
    world.apply_document(&request(json!({"names": {KEY: {"description": "Wiki"}}}), &["names"]));
    assert_eq!(world.apply_document(&file("web mail")), [format!("restriction_kept name {WIKI}")]);
    world.apply_document(&file("mail"));
    assert_eq!(world.apply_document(&file("web mail")), [updated.as_str()]);

    assert_eq!(removed("b.example.net").apply_document(&file("web mail")), [updated.as_str()]);
    let overwriting = v1::ApplyRequest { keep_restrictions: None, ..file("web mail") };
    assert_eq!(
        removed("tls.example.net").apply_document(&overwriting),
        [format!("restriction_undone name {WIKI}"), updated]
    );
}

#[test]
fn a_removed_target_does_not_return_through_the_wildcard() {
    let mut world = with_record("tls.example.net", "web mail");
    world.ok(edit(1, "mail", None));
    let wildcard = format!("net/*.{WIKI}");
    let settings = json!({"names": {&wildcard: {"to": ["web", "mail"]}}});
    let renamed =
        v1::ApplyRequest { keep_restrictions: Some(true), ..request(settings, &["names"]) };
    for _ in 0..2 {
        world.apply_document(&renamed);
        assert_eq!(json!(world.exported().names[&wildcard].to), json!(["mail"]));
    }
}

#[test]
fn a_saved_plan_does_not_add_a_target_that_was_removed_since() {
    let mut world = with_record("tls.example.net", "web");
    let planned = world.first_tenant().clone();
    world.ok(edit(1, "web git", None));
    let result = world.first_tenant().clone();
    check_later_target_removals(&planned, &planned, &result).unwrap();
    check_later_target_removals(&planned, &result, &result).unwrap();

    world.ok(edit(1, "web", None));
    let refusal = check_later_target_removals(&planned, world.first_tenant(), &result).unwrap_err();
    assert_eq!(refusal.code, "change_conflict");
}
