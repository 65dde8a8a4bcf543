//! Checks the nouns' declarations against what their events do to the state.

use super::Run;
use crate::generator::KINDS;
use crate::id::{Key, TenantId};
use crate::kind::KeyKind;
use crate::machine::StateMachine;
use crate::rules::{effects, kind_of, tenant_of};
use crate::settings::{Action, diff, is_revertible};
use crate::state::Reached;
use crate::testing::{saved, tenant};
use crate::{Rules, State};
use cvlan_proto::v1::{self, Event, Sealed};
use serde_json::json;
use std::collections::BTreeSet;

fn history(seed: u64) -> Run {
    let mut run = Run::new(seed);
    run.grammar.set_weight("lifecycle", 20);
    run.grammar.set_weight("user", 20);
    run.grammar.weights[KINDS.len() - 1] = 160;
    (0..400).for_each(|_| run.step());
    run
}

/// The resources of a kind that grants access.
fn keys(state: &State, kind: KeyKind) -> Vec<Key> {
    let tenants = state.tenants.values();
    match kind {
        // An ephemeral node is removed soon after a restore, and a gateway's node exists only with its gateway.
        KeyKind::Node => {
            let nodes =
                state.nodes().filter(|it| !it.is_ephemeral() && it.reached != Reached::AsGateway);
            nodes.map(|it| Key::Node(it.tenant, it.id)).collect()
        }
        KeyKind::Token => tenants
            .flat_map(|it| it.tokens.keys().map(|id| Key::Token(it.record.id, *id)))
            .collect(),
        KeyKind::Site => {
            tenants.flat_map(|it| it.sites.keys().map(|id| Key::Site(it.record.id, *id))).collect()
        }
        KeyKind::User => state.users.values().map(|it| Key::User(it.tenant, it.id)).collect(),
        KeyKind::Member => state.members.keys().map(|id| Key::Member(*id)).collect(),
        KeyKind::Vrouter => state.vrouters.keys().map(|id| Key::Vrouter(*id)).collect(),
        KeyKind::ApiKey => {
            state.api_keys.values().map(|it| Key::ApiKey(it.tenant, it.id)).collect()
        }
        KeyKind::Provider => {
            state.providers.values().map(|it| Key::Provider(it.tenant, it.id)).collect()
        }
        KeyKind::Webhook => {
            state.webhooks.values().map(|it| Key::Webhook(it.tenant, it.id)).collect()
        }
        other => panic!("list the resources of {other:?} here"),
    }
}

fn granting_kinds() -> impl Iterator<Item = KeyKind> {
    KeyKind::ALL.iter().copied().filter(|kind| kind.grants_access())
}

#[test]
fn the_deletion_of_a_resource_that_grants_access_is_final_or_a_revertible_setting_in_soak() {
    let seeds_min = if std::env::var_os("CVLAN_SOAK").is_some() { 40 } else { 12 };
    let (mut deleted_kinds, mut unreported) = (BTreeSet::new(), BTreeSet::new());
    for seed in 0..40 {
        let (mut state, mut existing) = (State::default(), BTreeSet::new());
        for events in history(seed).events.chunk_by(|a, b| a.command_id == b.command_id) {
            let before = state.clone();
            events.iter().for_each(|event| Rules::apply(&mut state, event));
            let remaining: BTreeSet<Key> =
                granting_kinds().flat_map(|kind| keys(&state, kind)).collect();
            // A resource may go with another one, as a token does with its CVLAN.
            let is_shown = || {
                let changes = diff(&before, &state, tenant_of(&events[0]));
                changes.iter().any(|it| it.action == Action::Delete.as_str() && is_revertible(it))
            };
            for key in existing.difference(&remaining) {
                let kinds: BTreeSet<_> = events.iter().map(kind_of).collect();
                if kinds.iter().any(|(noun, _)| *noun == key.noun()) {
                    deleted_kinds.insert(key.kind());
                }
                if !events.iter().any(|it| effects(it).is_final_revocation) && !is_shown() {
                    unreported.insert((key.kind(), kinds, seed));
                }
            }
            existing = remaining;
        }
        if seed + 1 >= seeds_min && granting_kinds().all(|it| deleted_kinds.contains(&it)) {
            break;
        }
    }
    let missed: Vec<_> = granting_kinds().filter(|it| !deleted_kinds.contains(it)).collect();
    assert!(
        unreported.is_empty() && missed.is_empty(),
        "unreported: {unreported:?}; never deleted: {missed:?}"
    );
}

/// Finds an undeclared secret by its key ID in the snapshot.
#[test]
fn a_key_rotation_leaves_no_secret_under_another_key_in_soak() {
    const MARK: &str = "the-former-key";
    let mut owners = BTreeSet::new();
    for seed in 0..24 {
        let mut state = State::default();
        for event in &history(seed).events {
            let mut json = serde_json::to_value(event).unwrap();
            mark_secrets(&mut json, MARK);
            Rules::apply(&mut state, &serde_json::from_value(json).unwrap());
        }
        let has_mark =
            |state: &State| saved(state).windows(MARK.len()).any(|it| it == MARK.as_bytes());
        assert!(has_mark(&state));

        owners.extend(state.tenant_secrets().map(|it| format!("{:?}", it.of)));
        let secrets = state.tenant_secrets().map(|it| v1::TenantSecret {
            tenant_id: it.tenant.text(),
            id: it.id.to_string(),
            secret: Some(Sealed::default()),
        });
        let ca_key = Some(Sealed::default());
        let event =
            v1::ClusterKeyReplaced { secrets: secrets.collect(), ca_key, ..Default::default() };
        crate::crypto::cluster_key::apply_replaced(&mut state, &event);
        assert!(!has_mark(&state), "seed {seed}: a secret was not sealed again");
    }
    for owner in ["Provider", "Relay", "SigningKey", "Site", "Totp", "Webhook"] {
        assert!(owners.contains(owner), "no history ends with a secret of {owner}");
    }
}

fn mark_secrets(value: &mut serde_json::Value, key_id: &str) {
    if let Some(object) = value.as_object_mut() {
        if object.contains_key("ciphertext") {
            object.insert("keyId".to_owned(), key_id.into());
        }
        object.values_mut().for_each(|it| mark_secrets(it, key_id));
    }
    value.as_array_mut().into_iter().flatten().for_each(|it| mark_secrets(it, key_id));
}

#[test]
fn a_revocation_that_deletes_nothing_is_final_if_no_revertible_setting_shows_it() {
    let (acme, cluster) = (tenant(1), TenantId::default());
    for (tenant, actor, mut body, is_final) in [
        (acme, "user", json!({"webhook": {"updated": {"url": {}}}}), true),
        (acme, "user", json!({"webhook": {"updated": {"secret": {}}}}), true),
        (acme, "user", json!({"webhook": {"created": {"url": {}}}}), false),
        (acme, "user", json!({"totp": {"enabled": {}}}), true),
        (acme, "user", json!({"totp": {"used": {"recoveryCode": 1}}}), true),
        (acme, "user", json!({"totp": {"used": {"step": "1"}}}), false),
        (acme, "user", json!({"user": {"linked": {}}}), true),
        (acme, "system", json!({"user": {"linked": {}}}), false),
        (acme, "user", json!({"user": {"disabled": {}}}), false),
        (cluster, "user", json!({"user": {"disabled": {}}}), true),
        (acme, "node", json!({"node": {"loggedOut": {}}}), true),
        (acme, "system", json!({"node": {"keyExpired": {}}}), false),
        (cluster, "user", json!({"system": {"caRetired": {}}}), true),
        (cluster, "user", json!({"system": {"clusterKeyReplaced": {}}}), true),
    ] {
        body["tenantId"] = tenant.text().into();
        body["actor"] = json!({"kind": actor});
        let event: Event = serde_json::from_value(body.clone()).unwrap();
        assert_eq!(effects(&event).is_final_revocation, is_final, "{body}");
    }
}
