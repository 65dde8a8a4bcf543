//! Apps: nodes that run a stock Tailscale client. This module finds them, and extends revocations to their machine key.
//!
//! An app has a new node key after each login, so a revoked WireGuard key alone would not keep it out.

use crate::id::NodeId;
use crate::rejection::Rejection;
use crate::state::app::{AppIdentity, MachineKey};
use crate::state::ledger::{Entry, EntryKey, EntryKind};
use crate::state::{Node, State, Status, TenantState, WgKey};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_proto::v1;
use std::sync::Arc;
use uuid::Uuid;

/// Imported numeric ids are below this value, and derived ones are not. All fit the 53 bits of a JSON number.
pub const DERIVED_NUMBER_MIN: u64 = 1 << 52;
/// The value of a deletion's ledger entry if the app had logged out.
pub(crate) const LOGGED_OUT: &str = "logged_out";

/// The numeric id by which apps know a node or a user. It has 52 of the UUID's random bits.
pub fn number_of(id: Uuid) -> u64 {
    DERIVED_NUMBER_MIN | (id.as_u64_pair().1 % DERIVED_NUMBER_MIN)
}

impl Node {
    pub fn app(&self) -> Option<&AppIdentity> {
        self.details.app()
    }

    /// The numeric id by which apps know this node, whatever its kind.
    pub fn number(&self) -> u64 {
        let imported = self.app().map(|app| app.number).filter(|number| *number != 0);
        imported.unwrap_or_else(|| number_of(self.id.0))
    }

    pub fn is_logged_out(&self) -> bool {
        self.details.authorization().is_logged_out
    }

    /// As [`Status::explain`], with the remedy that an app needs.
    pub fn explain_status(&self) -> Option<(&'static str, String)> {
        let login = || format!("log in again in the Tailscale app on {}", self.name);
        match self.status {
            Status::Expired if self.is_logged_out() => Some(("has logged out", login())),
            Status::Expired if self.is_app() => Some(("has an expired key", login())),
            status => status.explain(&self.name),
        }
    }
}

impl State {
    /// Returns true if controllers serve the apps' protocol. An app that was cut off still has to learn of that.
    pub fn has_apps(&self) -> bool {
        !self.apps.is_empty() || self.tenants.values().any(|it| !it.app_cvlans.is_empty())
    }

    /// The apps of one installation in all tenants, oldest first.
    pub fn apps_of_machine(&self, key: &MachineKey) -> impl Iterator<Item = &Arc<Node>> + use<'_> {
        let all = (*key, NodeId(Uuid::nil()))..=(*key, NodeId(Uuid::max()));
        self.apps.range(all).filter_map(|(_, id)| Some(self.node_find(*id)?.1))
    }

    /// A node key is public, so it identifies a caller only together with the machine key of the Noise session.
    pub fn app_by_keys(&self, machine_key: &MachineKey, node_key: &WgKey) -> Option<&Arc<Node>> {
        let (_, node) = self.node_by_key(node_key)?;
        (node.app()?.machine_key == *machine_key).then_some(node)
    }
}

pub fn app_disabled() -> Rejection {
    let detail = "an administrator disabled this machine; ask them to enable it";
    Rejection::forbidden("node_disabled", detail)
}

pub fn apps_off() -> Rejection {
    let detail = "this CVLAN accepts no Tailscale apps; an administrator can run `cvlanctl cvlan update NAME --apps on`";
    Rejection::forbidden("apps_off", detail)
}

/// The key of the ledger entry that leads from an installation to its deleted node.
pub(crate) fn machine_entry(key: &MachineKey, node: NodeId) -> EntryKey {
    EntryKind::AppMachine.key(BASE64.encode(key), node)
}

/// Rejects an installation of which the tenant has disabled or lost a node, other than `except`.
pub(crate) fn check_machine_key(
    state: &State,
    tenant: &TenantState,
    key: &MachineKey,
    except: Option<NodeId>,
) -> Result<(), Rejection> {
    let mut nodes = state.apps_of_machine(key).filter(|it| it.tenant == tenant.record.id);
    if nodes.any(|it| it.status == Status::Disabled) {
        return Err(app_disabled());
    }

    let is_revocation =
        |it: &Arc<Entry>| matches!(it.key.kind, EntryKind::Lost | EntryKind::Disabled);
    let is_revoked = |deletion: &&Arc<Entry>| {
        let node = &deletion.key.detail;
        Some(NodeId::of(node)) != except
            && tenant.ledger.of_subject(node.clone()).any(is_revocation)
    };
    let Some(deletion) = tenant.ledger.of_subject(BASE64.encode(key)).find(is_revoked) else {
        return Ok(());
    };
    let detail = format!(
        "this machine was reported lost, or was disabled and then deleted; an administrator can run `cvlanctl revert {}`",
        deletion.seq
    );
    Err(Rejection::forbidden("machine_revoked", detail))
}

/// The identity with which a revert restores an app. It is logged out, unless the record has the key that was valid at its
/// deletion and the installation has no revocation under another node.
pub(crate) fn restored_identity(
    state: &State,
    tenant: &TenantState,
    id: NodeId,
    record: &v1::NodeRecord,
) -> Option<v1::AppIdentity> {
    let app = record.app.clone()?;
    let machine_key = app.machine_key.as_slice().try_into().unwrap_or_default();
    let deletion = tenant.ledger.of_wg_key(&record.wg_public_key);

    let is_valid = deletion.is_some_and(|it| {
        it.key.subject == id.text() && !it.values.iter().any(|it| it == LOGGED_OUT)
    }) && check_machine_key(state, tenant, &machine_key, Some(id)).is_ok();
    Some(v1::AppIdentity { logged_out: app.logged_out || !is_valid, ..app })
}

#[cfg(feature = "test-support")]
pub(super) fn check_invariants(state: &State, tenant: &TenantState) -> Result<(), String> {
    let accepting = tenant.cvlans.values().filter(|it| it.record.apps).map(|it| &it.record.id);
    if !accepting.eq(&tenant.app_cvlans) {
        return Err(format!("the index of CVLANs with apps is {:?}", tenant.app_cvlans));
    }

    for node in tenant.nodes.values() {
        let Some(app) = node.app() else { continue };
        let authorization = node.details.authorization();
        let is_consistent = state.apps.contains(&(app.machine_key, node.id))
            && authorization.are_apps_off != tenant.app_cvlans.contains(&node.cvlan)
            && node.status == authorization.status(node.status == Status::Disabled);
        if !is_consistent {
            return Err(format!("app {} does not match its index or its CVLAN", node.id));
        }
    }
    Ok(())
}
