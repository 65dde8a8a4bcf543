//! Imports the apps of another control server with their keys and addresses, so that they need no new login.

use crate::auth::access::{Permission, permit};
use crate::crypto::public_key::{check_wg_key, masked};
use crate::event::timestamp;
use crate::id::{CvlanId, NodeId, UserId};
use crate::machine::Context;
use crate::meta::Actor;
use crate::name::name_check;
use crate::nouns::cvlan::cvlan_unknown;
use crate::nouns::device::{DEVICES_MAX, MachineInfo, NODES_MAX, TENANT_NODES_MAX, node_created};
use crate::nouns::node::address::Pools;
use crate::nouns::node::app::{DERIVED_NUMBER_MIN, apps_off};
use crate::nouns::node::authorization::OWNED_NODES_MAX;
use crate::rejection::{Rejection, check_limit};
use crate::state::app::MachineKey;
use crate::state::{Approval, CvlanState, Node, State, TenantState, WgKey};
use cvlan_proto::v1;
use cvlan_proto::v1::node_event::Kind;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ImportedApp {
    /// Chosen by the listener.
    pub id: NodeId,
    /// Its numeric id at the other server; 0 = derived from `id`.
    pub number: u64,
    pub name: String,
    pub machine_key: MachineKey,
    pub node_key: WgKey,
    /// `None` = the next free address, as for `ipv6`.
    pub ipv4: Option<Ipv4Addr>,
    pub ipv6: Option<Ipv6Addr>,
    pub tags: Vec<String>,
    pub owner: Option<UserId>,
    /// `None` = never. It may have passed.
    pub key_expires_ms: Option<u64>,
    pub is_ephemeral: bool,
    pub machine: MachineInfo,
}

/// One command, with the values that its earlier apps have claimed.
struct Import<'a> {
    state: &'a State,
    ctx: &'a Context,
    tenant: &'a TenantState,
    cvlan: &'a CvlanState,
    pools: Pools<'a>,
    ids: BTreeSet<NodeId>,
    names: BTreeSet<&'a str>,
    keys: BTreeSet<WgKey>,
    /// Includes those of the CVLAN's existing apps.
    numbers: BTreeSet<u64>,
    node_counts: BTreeMap<UserId, usize>,
}

/// Skips the apps that an earlier import created, also if they have logged in since.
pub(super) fn import(
    state: &State,
    ctx: &Context,
    actor: &Actor,
    tenant: &TenantState,
    cvlan: CvlanId,
    apps: &[ImportedApp],
) -> Result<Vec<Kind>, Rejection> {
    check_limit("apps", "request", apps.len(), DEVICES_MAX)?;
    // Nothing proves these keys, and every peer knows them. A tenant could otherwise capture another tenant's app.
    permit(state, actor, Permission::ClusterWrite, tenant.record.id)?;
    let cvlan = tenant.cvlans.get(&cvlan).ok_or_else(cvlan_unknown)?;
    if !cvlan.record.apps {
        return Err(apps_off());
    }

    let apps: Vec<_> =
        apps.iter().filter(|it| it.existing(state, cvlan.record.id).is_none()).collect();
    check_limit("nodes", "tenant", tenant.nodes.len() + apps.len(), TENANT_NODES_MAX)?;
    check_limit("nodes", "CVLAN", cvlan.names.len() + apps.len(), NODES_MAX)?;

    let members = cvlan.scope.nodes().filter_map(|id| tenant.nodes.get(&id));
    let mut import = Import {
        state,
        ctx,
        tenant,
        cvlan,
        pools: Pools::new(tenant, cvlan, ctx).with_free_gateway_addresses(),
        ids: BTreeSet::new(),
        names: BTreeSet::new(),
        keys: BTreeSet::new(),
        numbers: members.filter_map(|it| Some(it.app()?.number)).collect(),
        node_counts: BTreeMap::new(),
    };
    // Given addresses leave the pools first, so that no earlier app gets one of them.
    for app in &apps {
        import.claim(app).map_err(|it| app.locate(it))?;
    }
    apps.iter().map(|app| import.created(app).map_err(|it| app.locate(it))).collect()
}

impl ImportedApp {
    /// The node that an earlier import created for this app.
    pub fn existing<'s>(&self, state: &'s State, cvlan: CvlanId) -> Option<&'s Arc<Node>> {
        let mut nodes = state.apps_of_machine(&self.machine_key).filter(|it| it.cvlan == cvlan);
        nodes.find(|it| it.wg_key == self.node_key || it.number() == self.number)
    }

    fn locate(&self, rejection: Rejection) -> Rejection {
        Rejection { detail: format!("app {:?}: {}", self.name, rejection.detail), ..rejection }
    }
}

impl<'a> Import<'a> {
    fn claim(&mut self, app: &'a ImportedApp) -> Result<(), Rejection> {
        name_check("node", &app.name)?;
        if self.tenant.is_name_taken(self.cvlan, &app.name) || !self.names.insert(&app.name) {
            return Err(Rejection::conflict(
                "node_exists",
                "this name is already in use in the CVLAN",
            ));
        }

        let is_new = self.state.node_find(app.id).is_none() && self.ids.insert(app.id);
        let is_free =
            app.number == 0 || app.number < DERIVED_NUMBER_MIN && self.numbers.insert(app.number);
        if !is_new || !is_free {
            let detail =
                format!("the id {} is in use or too large; import into a new CVLAN", app.number);
            return Err(Rejection::conflict("node_exists", detail));
        }

        check_wg_key(&app.machine_key)?;
        if self.state.has_wg_key(&app.node_key) || !self.keys.insert(masked(&app.node_key)) {
            return Err(Rejection::conflict("wg_key_in_use", "its node key is already in use"));
        }

        let mut addresses = app.ipv4.map(IpAddr::V4).into_iter().chain(app.ipv6.map(IpAddr::V6));
        addresses.try_for_each(|address| self.pools.claim_address(self.ctx, address))?;
        app.owner.map_or(Ok(()), |owner| self.claim_owner(owner))
    }

    fn claim_owner(&mut self, owner: UserId) -> Result<(), Rejection> {
        if self.state.users.get(&owner).is_none_or(|it| it.tenant != self.tenant.record.id) {
            return Err(Rejection::not_found(
                "user_not_found",
                "its owner is not a user of this tenant",
            ));
        }
        let count = self
            .node_counts
            .entry(owner)
            .or_insert_with(|| self.tenant.nodes_owned_by(owner).count());
        *count += 1;
        check_limit("nodes", "user", *count, OWNED_NODES_MAX)
    }

    fn created(&mut self, app: &ImportedApp) -> Result<Kind, Rejection> {
        let addresses = || match (app.ipv4, app.ipv6) {
            (Some(ipv4), Some(ipv6)) => Ok((ipv4, Some(ipv6))),
            (ipv4, ipv6) => {
                self.pools.allocate(self.ctx, ipv4.map(IpAddr::V4).or(ipv6.map(IpAddr::V6)))
            }
        };
        let machine = MachineInfo { endpoints: Vec::new(), ..app.machine.clone() };
        let created = node_created(
            self.cvlan,
            addresses,
            (app.id, app.name.clone()),
            &app.node_key,
            &app.tags,
            machine,
        )?;

        let authorization = v1::NodeAuthorization {
            owner_id: app.owner.map(|it| it.text()).unwrap_or_default(),
            // A snapshot stores "never" as 0.
            key_expires_at: app.key_expires_ms.map(|ms| timestamp(ms.max(1))),
            awaits_approval: match self.cvlan.record.approval {
                Approval::Off => false,
                Approval::Users => app.owner.is_some(),
                Approval::All => true,
            },
            expired: app.key_expires_ms.is_some_and(|ms| ms <= self.ctx.present_ms()),
        };
        let identity = v1::AppIdentity {
            machine_key: app.machine_key.to_vec(),
            number: app.number,
            ..Default::default()
        };
        Ok(Kind::Created(Box::new(v1::NodeCreated {
            app: Some(identity),
            authorization: Some(authorization),
            ephemeral: app.is_ephemeral.then_some(true),
            ..created
        })))
    }
}
