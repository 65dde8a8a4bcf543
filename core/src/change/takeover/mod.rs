//! Takes over another control server's network in one command, so that no node exists without its access rules.
//!
//! Ids are derived from the request. A repeated takeover therefore recognises what an earlier one added, even after a rename
//! or a deletion. It adds new nodes, and changes nothing that exists.

mod nodes;
#[cfg(test)]
mod tests;
mod users;

use crate::auth::access::{Permission, permit};
use crate::event::LEVEL_9;
use crate::id::{CvlanId, Seq, TenantId, UserId};
use crate::nouns::Command;
use crate::nouns::cvlan::CvlanCommand;
use crate::nouns::policy::PolicyCommand;
use crate::policy::draft::Draft;
use crate::policy::names::Names;
use crate::rejection::{Rejection, level_needed};
use crate::settings::{CHANGES_MAX, Scratch};
use crate::state::TenantState;
use cvlan_proto::v1;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use uuid::Uuid;

/// Values of `TakeoverItem.action`.
pub const ADDED: &str = "added";
pub const KEPT: &str = "kept";
pub const SKIPPED: &str = "skipped";

/// The detail for a node that a repeated takeover does not restore.
pub const DELETED_HERE: &str = "it was deleted here, or its key was replaced";

/// One line of a takeover's report.
pub fn report_item(action: &str, kind: &str, name: &str, detail: &str) -> v1::TakeoverItem {
    let [action, kind, name, detail] = [action, kind, name, detail].map(str::to_owned);
    v1::TakeoverItem { kind, name, action, detail }
}

/// Applies the takeover to `scratch`, and returns its report. New users get `password_hash`. After an error, discard `scratch`.
pub fn execute(
    scratch: &mut Scratch,
    tenant: TenantId,
    network: &v1::TakeoverNetwork,
    password_hash: &str,
) -> Result<Vec<v1::TakeoverItem>, Rejection> {
    level_needed(scratch.context.level, LEVEL_9)?;
    permit(&scratch.state, &scratch.meta.actor, Permission::ClusterWrite, tenant)?;
    check_size(network)?;

    let cvlan = CvlanId(derive_id(tenant, "cvlan", &[]));
    let is_repeat = scratch.tenant(tenant)?.cvlans.contains_key(&cvlan);
    let mut takeover = Takeover {
        scratch,
        tenant,
        cvlan,
        network,
        is_repeat,
        users: BTreeMap::new(),
        refused_count: 0,
        report: Vec::new(),
    };
    takeover.add_cvlan()?;
    takeover.add_users(password_hash)?;
    takeover.add_groups()?;
    takeover.add_nodes()?;
    takeover.add_policy()?;
    Ok(takeover.report)
}

fn check_size(network: &v1::TakeoverNetwork) -> Result<(), Rejection> {
    let nodes: usize = network.nodes.iter().map(|node| 1 + node.routes.len()).sum();
    let count = nodes + network.users.len() + network.groups.len();
    if count <= CHANGES_MAX {
        return Ok(());
    }
    let detail = format!(
        "this network has {count} nodes, routes, users and groups, and the maximum is {CHANGES_MAX}; delete unused ones first"
    );
    Err(Rejection::invalid("changes_count", detail))
}

fn derive_id(tenant: TenantId, kind: &str, source: &[u8]) -> Uuid {
    let hash = Sha256::new().chain_update(tenant.0.as_bytes()).chain_update(kind).chain_update([0]);
    let digest = hash.chain_update(source).finalize();
    uuid::Builder::from_custom_bytes(digest.first_chunk().copied().unwrap_or_default()).into_uuid()
}

fn invalid(detail: impl Into<String>) -> Rejection {
    Rejection::invalid("body_invalid", detail)
}

struct Takeover<'t> {
    scratch: &'t mut Scratch,
    tenant: TenantId,
    cvlan: CvlanId,
    network: &'t v1::TakeoverNetwork,
    /// An earlier takeover created the CVLAN.
    is_repeat: bool,
    /// By their names in the request, without the skipped ones.
    users: BTreeMap<&'t str, UserId>,
    refused_count: usize,
    report: Vec<v1::TakeoverItem>,
}

impl Takeover<'_> {
    fn tenant_state(&self) -> Result<&TenantState, Rejection> {
        self.scratch.tenant(self.tenant)
    }

    fn note(&mut self, action: &str, kind: &str, name: &str, detail: &str) {
        self.report.push(report_item(action, kind, name, detail));
    }

    /// A policy covers its whole tenant, so the tenant must have no other network.
    fn add_cvlan(&mut self) -> Result<(), Rejection> {
        let network = self.network;
        let tenant = self.tenant_state()?;
        let is_available = match self.is_repeat {
            true => {
                tenant.nodes.is_empty() || network.nodes.iter().any(|node| self.was_imported(node))
            }
            false => tenant.nodes.is_empty() && tenant.rules().is_none(),
        };
        if !is_available {
            let detail = "this tenant has other nodes or access rules, and the imported policy \
                covers a whole tenant; import into a new tenant, which you create with `cvlanctl \
                tenant create`";
            return Err(Rejection::conflict("tenant_not_empty", detail));
        }
        if let Some(name) = tenant.cvlans.get(&self.cvlan).map(|cvlan| cvlan.record.name.clone()) {
            self.note(KEPT, "cvlan", &name, "");
            return Ok(());
        }

        let request = v1::CvlanCreateRequest {
            name: network.cvlan.clone(),
            ipv4_cidr: network.ipv4_cidr.clone(),
            ipv6_cidr: network.ipv6_cidr.clone(),
            apps: Some(true),
            // The clients already run with these addresses.
            any_range: Some(true),
        };
        let create = CvlanCommand::CreateForApps { tenant: self.tenant, id: self.cvlan, request };
        self.scratch.run(Command::Cvlan(create))?;
        let ranges = format!("{} {}", network.ipv4_cidr, network.ipv6_cidr);
        self.note(ADDED, "cvlan", &network.cvlan, ranges.trim());
        Ok(())
    }

    fn add_policy(&mut self) -> Result<(), Rejection> {
        let request =
            self.network.policy.clone().ok_or_else(|| invalid("network.policy is required"))?;
        let name = crate::name::plural(request.rules.len(), "rule");
        let change = self.policy_change(request);
        if self.is_repeat {
            let differs = "the imported policy differs from the tenant's policy, and only the \
                first takeover sets the policy; to change the tenant's policy, use `cvlanctl \
                policy apply`";
            match change {
                Ok(None) => self.note(KEPT, "policy", &name, ""),
                Ok(Some(_)) | Err(_) => self.note(SKIPPED, "policy", &name, differs),
            }
            return Ok(());
        }

        if let Some(change) = change? {
            // The caller has run the policy's tests on the result of the whole command.
            let command =
                PolicyCommand::Change { tenant: self.tenant, tested: Seq(u64::MAX), change };
            self.scratch.run(Command::Policy(command))?;
        }
        self.note(ADDED, "policy", &name, "");
        Ok(())
    }

    fn policy_change(
        &self,
        mut request: v1::PolicySetRequest,
    ) -> Result<Option<v1::PolicyChanged>, Rejection> {
        // A comment must neither stop a takeover, nor make a repeated one report a difference.
        if self.is_repeat || self.scratch.context.level < crate::event::LEVEL_11 {
            crate::policy::rule::omit_descriptions(&mut request);
        }
        let rules = request.rules.iter_mut();
        let rules =
            rules.flat_map(|it| [&mut it.from, &mut it.except, &mut it.to, &mut it.to_except]);
        let ssh = request.ssh.iter_mut().flat_map(|section| &mut section.items);
        let ssh = ssh.flat_map(|it| [&mut it.from, &mut it.except, &mut it.to, &mut it.to_except]);
        let tests = request.tests.iter_mut().flat_map(|test| [&mut test.from, &mut test.to]);
        let tags = request.tag_owners.iter_mut().flat_map(|section| &mut section.items);
        let routes = request.auto_approvers.iter_mut().flat_map(|section| &mut section.items);
        let delegates = tags.map(|tag| &mut tag.owners).chain(routes.map(|it| &mut it.approvers));
        for selector in rules.chain(ssh).chain(tests).chain(delegates).flatten() {
            *selector = self.with_user_ids(selector)?;
        }

        let tenant = self.tenant_state()?;
        let policy = tenant.policy();
        let names =
            Names { state: &self.scratch.state, tenant, policy: &policy, shows_users: true };
        Ok(Draft::of(&names, &request, self.scratch.context.present_ms())?.change(&policy))
    }

    /// A name in the request may be that of another user in the tenant.
    fn with_user_ids(&self, selector: &str) -> Result<String, Rejection> {
        let terms = selector.split('+').map(|term| match term.trim().strip_prefix("user:") {
            Some(name) => Ok(format!("user:{}", self.user_id(name)?)),
            None => Ok(term.to_owned()),
        });
        Ok(terms.collect::<Result<Vec<_>, Rejection>>()?.join("+"))
    }

    fn user_id(&self, name: &str) -> Result<UserId, Rejection> {
        self.users
            .get(name)
            .copied()
            .ok_or_else(|| invalid(format!("user {name:?} is not imported")))
    }
}
