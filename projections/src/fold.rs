//! Computes the row changes between two checkpoints, independently of the database.
//!
//! Rows come from the state, never from an event: each touched key's row is written from the state,
//! or deleted. [`nouns::all`] does the same for all keys. The database runs each of these in one
//! transaction that also advances `meta`.

use crate::error::Error;
use crate::table::Tables;
use crate::{audit, nouns};
use cvlan_core::id::{Checkpoint, Seq};
use cvlan_core::machine::StateMachine;
use cvlan_core::node::authorization::switched_nodes;
use cvlan_core::rules::{Key, tenant_of};
use cvlan_core::{Rules, State};
use cvlan_proto::v1::Event;
use std::collections::BTreeSet;

/// Folds the events that follow the previous checkpoint, and returns the new one. `state` is at or
/// after the last event.
pub(crate) fn fold(
    tables: &mut impl Tables,
    previous: Checkpoint,
    state: &State,
    events: &[&Event],
) -> Result<Checkpoint, Error> {
    let mut to = previous;
    let mut keys = BTreeSet::new();
    for event in events {
        if event.seq != to.seq.0 + 1 {
            return Err(Error::Gap { needed: Seq(to.seq.0 + 1), given: Seq(event.seq) });
        }
        to.seq = Seq(event.seq);
        let touched = Rules::touched(event);
        audit::insert(tables, event, touched.first())?;
        keys.extend(touched);
        if let Some(tenant) = state.tenants.get(&tenant_of(event)) {
            keys.extend(switched_nodes(tenant, event).map(|node| Key::Node(node.tenant, node.id)));
        }
    }
    keys.into_iter().try_for_each(|key| nouns::write(tables, state, key))?;
    Ok(to)
}

/// Adds the events that directly precede `from`, the audit table's first event. Returns the new
/// first event.
pub(crate) fn backfill(
    tables: &mut impl Tables,
    mut from: Seq,
    events: &[Event],
) -> Result<Seq, Error> {
    for event in events.iter().rev() {
        if event.seq + 1 != from.0 {
            return Err(Error::Gap {
                needed: Seq(from.0.saturating_sub(1)),
                given: Seq(event.seq),
            });
        }
        audit::insert(tables, event, Rules::touched(event).first())?;
        from = Seq(event.seq);
    }
    Ok(from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::Views;
    use crate::testing::{World, assert_views_match, dump};
    use proptest::prelude::*;

    fn folded(world: &World, path: &std::path::Path, mut sizes: impl FnMut() -> usize) -> Views {
        let views = Views::open(path).unwrap();
        let (empty, mut at) = world.at(0);
        views.rebuild(&empty, at).unwrap();
        while at.seq < world.checkpoint().seq {
            let end = (at.seq.0 as usize + 1 + sizes()).min(world.events.len());
            let events: Vec<&Event> = world.events[at.seq.0 as usize..end].iter().collect();
            at = views.fold(&world.at(end).0, &events).unwrap();
        }
        views
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn incremental_view_equals_rebuilt_view_in_soak(seed in any::<u64>(), sizes in any::<u64>()) {
            let mut world = World::new(seed, 150);
            let dir = tempfile::tempdir().unwrap();
            let (kept, rebuilt) = (dir.path().join("kept.db"), dir.path().join("rebuilt.db"));
            let mut dice = World::new(sizes, 0);
            let views = folded(&world, &kept, || dice.below(30) as usize);
            world.now_ms += world.below(600_000);
            assert_views_match(&views, &world.state, world.now_ms);

            let views = Views::open(&rebuilt).unwrap();
            views.rebuild(&world.state, world.checkpoint()).unwrap();
            views.audit_backfill(&world.events[world.events.len() / 2..]).unwrap();
            prop_assert_eq!(views.audit_from().unwrap().0, world.events.len() as u64 / 2 + 1);
            views.audit_backfill(&world.events[..world.events.len() / 2]).unwrap();
            prop_assert_eq!(dump(&kept), dump(&rebuilt));
        }
    }

    #[test]
    fn view_catches_up_with_state_ahead_of_events() {
        // Replaying the log folds old events against the newest state, with the same result.
        let world = World::new(5, 200);
        let dir = tempfile::tempdir().unwrap();
        let (early, ahead) = (dir.path().join("early.db"), dir.path().join("ahead.db"));
        folded(&world, &early, || 9);
        let views = Views::open(&ahead).unwrap();
        views.rebuild(&State::default(), world.at(0).1).unwrap();
        for events in world.events.chunks(9) {
            views.fold(&world.state, &events.iter().collect::<Vec<_>>()).unwrap();
        }
        assert_eq!(dump(&early), dump(&ahead));
    }

    #[test]
    fn deleting_a_tenant_removes_all_its_rows() {
        let mut world = World::new(1, 0);
        let tenant = *world.state.tenants.keys().next().unwrap();
        world.add_orphan_token(tenant);
        assert_eq!(world.state.tenants[&tenant].tokens.len(), 1);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("views.db");
        let views = folded(&world, &path, || 0);
        let tokens = || dump(&path).iter().filter(|row| row.starts_with("tokens")).count();
        assert_eq!(tokens(), 1);
        let before = world.events.len();
        assert!(world.run(cvlan_core::Command::Tenant(
            cvlan_core::tenant::TenantCommand::Delete { id: tenant }
        )));
        views.fold(&world.state, &world.events[before..].iter().collect::<Vec<_>>()).unwrap();
        assert_eq!(tokens(), 0);
    }

    #[test]
    fn event_gap_is_rejected_without_writing() {
        let world = World::new(1, 60);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("views.db");
        let views = Views::open(&path).unwrap();
        views.fold(&world.state, &world.events[..10].iter().collect::<Vec<_>>()).unwrap();
        let before = dump(&path);
        for bad in [
            &world.events[11..],
            &world.events[9..12],
            &[world.events[10].clone(), world.events[12].clone()],
        ] {
            let error = views.fold(&world.state, &bad.iter().collect::<Vec<_>>()).unwrap_err();
            assert_eq!(error.code(), "view_gap");
            assert_eq!(dump(&path), before);
        }
        assert_eq!(views.audit_backfill(&world.events[..1]).unwrap_err().code(), "view_gap");
        assert_eq!(dump(&path), before);
    }

    #[test]
    fn views_contain_no_secrets() {
        let world = World::new(3, 200);
        let dir = tempfile::tempdir().unwrap();
        folded(&world, &dir.path().join("views.db"), || 20);
        assert!(world.state.users.values().any(|u| u.password_hash.contains("argon2id")));
        assert!(!dump(&dir.path().join("views.db")).iter().any(|row| row.contains("argon2id")));
    }
}
