//! The account that `own-name` stands for: the user name of a node's owner, unless the owner could have chosen it.
//!
//! A user name is unique in its tenant and never changes, so two users never share an account. A first login derives the name
//! from a claim, which users can edit at many providers. Such a name counts only while the directory or an administrator
//! confirms it for the login's subject. A match by name proves nothing, because it rests on the same claim.

use crate::id::{CvlanId, Seq, TenantId, UserId};
use crate::nouns::route::choice::record_peer_change;
use crate::policy::ssh_rule::SshRule;
use crate::ssh_state::SshSource;
use crate::state::{Node, State, TenantState, User};
use cvlan_base::policy::ssh_account::{Account, NON_ROOT, OWN_NAME, is_account_name};
use cvlan_proto::v1::{self, event::Body, user_event::Kind};
use std::sync::Arc;

/// Why a user's name stands for no account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnusableName {
    /// It is `root`, a keyword, or no valid account name.
    Invalid,
    /// Only a login has claimed it.
    Unconfirmed,
    /// The external name differs, as after a rename, or for `ann-2`.
    Mismatched,
}

impl User {
    pub fn own_name(&self) -> Result<&Arc<str>, UnusableName> {
        let name = &*self.name;
        let is_keyword = [NON_ROOT, OWN_NAME].contains(&name);
        if is_keyword || !is_account_name(name) || Account::named(name).is_reserved {
            return Err(UnusableName::Invalid);
        }
        let Some(identity) = &self.identity else { return Ok(&self.name) };
        if !identity.is_provisioned() || identity.is_matched_by_name() {
            return Err(UnusableName::Unconfirmed);
        }

        let external = &*identity.external_name;
        let local_part = external.rsplit_once('@').map_or(external, |(local, _)| local);
        local_part.eq_ignore_ascii_case(name).then_some(&self.name).ok_or(UnusableName::Mismatched)
    }
}

impl TenantState {
    /// The account that `own-name` stands for if this node is the source.
    pub fn own_name(&self, source: &Node) -> Option<&str> {
        self.own_names.get(&source.owner?).map(|name| &**name)
    }

    /// Returns true if the node applies `own-name` as a server. Every agent that vouches does.
    pub fn applies_own_name(&self, server: &Node) -> bool {
        server.runs_agent() && self.direct_ssh_source(server) == SshSource::Vouches
    }

    /// Returns true if network maps have the names.
    pub(crate) fn publishes_own_names(&self) -> bool {
        self.policy.as_ref().is_some_and(|policy| policy.ssh.iter().any(SshRule::has_own_name))
    }
}

/// The user whose name this event may make usable or unusable.
fn named_user(event: &v1::Event) -> Option<UserId> {
    let Some(Body::User(v1::UserEvent { kind: Some(kind) })) = &event.body else { return None };
    match kind {
        Kind::Created(e) => Some(UserId::of(&e.user_id)),
        Kind::Linked(e) => Some(UserId::of(&e.user_id)),
        Kind::Provisioned(e) => Some(UserId::of(&e.user_id)),
        Kind::Deleted(e) => Some(UserId::of(&e.user_id)),
        _ => None,
    }
}

/// Updates [`TenantState::own_names`] after an event, and the entries of the user's nodes in network maps.
pub(crate) fn follow_user(state: &mut State, tenant: TenantId, event: &v1::Event) {
    let Some(user) = named_user(event) else { return };
    let name = state.users.get(&user).and_then(|it| it.own_name().ok()).cloned();
    let Some(tenant) = state.tenant_mut(tenant) else { return };
    if tenant.own_names.get(&user) == name.as_ref() {
        return;
    }
    match name {
        Some(name) => tenant.own_names.insert(user, name),
        None => tenant.own_names.remove(&user),
    };

    if tenant.publishes_own_names() {
        for id in Vec::from_iter(tenant.nodes_owned_by(user).map(|node| node.id)) {
            record_peer_change(tenant, id, Seq(event.seq));
        }
    }
}

/// Sends each node with a name to its peers again, after the first rule with `own-name` was added or the last was removed.
pub(crate) fn republish(tenant: &mut TenantState, now: Seq) {
    for (owner, id) in tenant.owned_nodes.clone() {
        if tenant.own_names.contains_key(&owner) {
            record_peer_change(tenant, id, now);
        }
    }
}

/// The CVLANs whose maps may have other names after this event.
pub(crate) fn renamed_scopes(tenant: &TenantState, event: &v1::Event) -> Vec<CvlanId> {
    let user = named_user(event).filter(|_| tenant.publishes_own_names());
    user.into_iter().flat_map(|it| tenant.nodes_owned_by(it)).map(|node| node.cvlan).collect()
}
