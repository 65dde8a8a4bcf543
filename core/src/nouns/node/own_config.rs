//! An owner replaces the key and the WireGuard file of a device. Its addresses, approval and key expiry stay.
//!
//! The new key has the access of the old one, so this is refused wherever that access was taken away.

use crate::meta::Meta;
use crate::nouns::device::config::Configs;
use crate::nouns::device::issue::IssueConfig;
use crate::rejection::{Rejection, check_limit};
use crate::state::ledger::{EntryKind, PINNED_MAX};
use crate::state::{Node, Reached, State, Status, TenantState, WgKey};
use cvlan_proto::v1::node_event::Kind;

/// Maximum number of keys of one device that its owner replaces.
pub const REPLACED_KEYS_MAX: usize = 100;
/// Each replaced key is a revocation, and a full ledger drops its oldest. So owners may fill only this part of it.
const OWNERS_REVOCATIONS_MAX: usize = PINNED_MAX / 2;

pub(super) fn gateway_required() -> Rejection {
    let detail =
        "this CVLAN has no working gateway, which a phone needs; ask an administrator to add one";
    Rejection::conflict("gateway_required", detail)
}

/// Checks that the node's owner may replace its file.
pub fn check_replaceable(tenant: &TenantState, node: &Node) -> Result<(), Rejection> {
    let replaced_keys = || {
        tenant.ledger.of_subject(node.id.text()).filter(|it| it.key.kind == EntryKind::KeyReplaced)
    };
    let cause = match node.status {
        _ if !node.is_device() => "manages its own key, and has no WireGuard file",
        Status::Expired => "has an expired key; renew it first",
        Status::PendingApproval => {
            "awaits approval; wait until an administrator approves it, or remove it and add it \
             again"
        }
        Status::Disabled | Status::OwnerDisabled | Status::AppsOff => {
            "is disabled; ask an administrator"
        }
        // The file of a direct device lists every node.
        Status::Active if node.reached != Reached::ThroughGateway => {
            "does not use the gateway; ask an administrator for its file"
        }
        // A session must not yield a key that outlasts it for ever.
        Status::Active if node.details.authorization().key_expires_ms.is_none() => {
            "has a key that does not expire; ask an administrator for its file"
        }
        // The device may have been stolen together with its owner's session.
        Status::Active if replaced_keys().any(|it| it.values.is_empty()) => {
            "had its key revoked by an administrator; ask an administrator for a new WireGuard \
             file, or remove the device and add it again"
        }
        Status::Active => {
            check_limit("replaced keys", "device", replaced_keys().count() + 1, REPLACED_KEYS_MAX)?;
            return check_limit(
                "revocations",
                "tenant",
                tenant.ledger.pinned_count() + 1,
                OWNERS_REVOCATIONS_MAX,
            );
        }
    };

    Err(Rejection::conflict("config_not_replaceable", format!("{} {cause}", node.name)))
}

/// The new file omits what the last one omitted. The `Authorizer` refuses a revoked key.
pub(super) fn replace(
    state: &State,
    tenant: &TenantState,
    meta: &Meta,
    node: &Node,
    wg_key: WgKey,
) -> Result<Vec<Kind>, Rejection> {
    check_replaceable(tenant, node)?;

    let last = node.details.config().map(|issued| &issued.config);
    let no_dns = last.is_some_and(|it| it.no_dns);
    let ipv4_only = last.is_some_and(|it| it.ipv4_only);
    let config = Configs::new(state, tenant)
        .desired(node, no_dns, ipv4_only)
        .map_err(|_| gateway_required())?;

    let issue = IssueConfig { tenant: tenant.record.id, id: node.id, config, wg_key: Some(wg_key) };
    issue.decide(state, meta, node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::event::LEVEL_9;
    use crate::node::NodeCommand;
    use crate::node::own::OwnAction;
    use crate::nouns::node::own::owner_can_replace;
    use crate::testing::own::{
        ANN, BOB, DAY_MS, LAPTOP, add_gateway, add_phone, join, office, run_as, set_node, set_user,
    };
    use crate::testing::{World, node, tenant};
    use serde_json::json;

    const PHONE: u128 = 20;
    const REFUSED: &str = "config_not_replaceable";

    fn approved_phone() -> World {
        let mut w = office("users");
        add_gateway(&mut w);
        add_phone(&mut w, PHONE, "phone").unwrap();
        assert_eq!(replace_as(&mut w, ANN, 21), Err(REFUSED), "it awaits approval");

        w.ok(Command::Node(NodeCommand::Approve { tenant: tenant(1), id: node(PHONE) }));
        w
    }

    fn replace_as(w: &mut World, owner: u128, key: u8) -> Result<usize, &'static str> {
        let mut wg_key = [PHONE as u8; 32];
        wg_key[1] = key;
        run_as(w, owner, OwnAction::ReplaceConfig { id: node(PHONE), wg_key })
    }

    #[test]
    fn only_the_key_changes_and_the_old_one_stays_revoked() {
        let mut w = approved_phone();
        let before = w.first_tenant().nodes[&node(PHONE)].clone();
        assert_eq!(replace_as(&mut w, BOB, 21), Err("node_not_found"));
        assert_eq!(replace_as(&mut w, ANN, 21), Ok(1));
        assert_eq!(replace_as(&mut w, ANN, 21), Ok(0), "a retry");

        w.restart();
        let after = &w.first_tenant().nodes[&node(PHONE)];
        assert_eq!((after.wg_key[1], after.ipv4, after.status), (21, before.ipv4, Status::Active));
        assert_eq!(after.details.authorization(), before.details.authorization());
        assert_eq!(replace_as(&mut w, ANN, PHONE as u8), Err("wg_key_revoked"));

        let further = (22..=u8::MAX).take_while(|key| replace_as(&mut w, ANN, *key).is_ok());
        assert_eq!(further.count() + 1, REPLACED_KEYS_MAX);
    }

    #[test]
    fn a_new_file_undoes_no_revocation() {
        let expire = NodeCommand::Expire { tenant: tenant(1), ids: vec![node(PHONE)] };
        let revoke = IssueConfig {
            tenant: tenant(1),
            id: node(PHONE),
            config: Default::default(),
            wg_key: Some([30; 32]),
        };
        let set_owner = |name: &str| set_node(PHONE, json!({"owner": name}));
        for (commands, code) in [
            (vec![set_node(PHONE, json!({"status": "disabled"}))], "node_disabled"),
            (vec![set_user(ANN, false)], "user_disabled"),
            (vec![Command::Node(expire)], REFUSED),
            (vec![Command::Node(NodeCommand::IssueConfig(revoke.into()))], REFUSED),
            (vec![set_node(PHONE, json!({"throughGateway": false}))], REFUSED),
            (vec![set_owner(""), set_owner("ann")], REFUSED),
        ] {
            let mut w = approved_phone();
            w.now_ms += DAY_MS;
            let is_replaceable =
                |w: &World| owner_can_replace(&w.state, w.stored_node(PHONE), LEVEL_9);
            assert!(is_replaceable(&w));
            for command in &commands {
                w.ok(command.clone());
            }
            assert!(!is_replaceable(&w), "{commands:?}");
            assert_eq!(replace_as(&mut w, ANN, 21), Err(code), "{commands:?}");
        }
    }

    #[test]
    fn a_machine_has_no_file() {
        let mut w = office("off");
        join(&mut w, ANN, LAPTOP);
        let action = OwnAction::ReplaceConfig { id: node(LAPTOP), wg_key: [21; 32] };
        assert_eq!(run_as(&mut w, ANN, action), Err(REFUSED));
    }
}
