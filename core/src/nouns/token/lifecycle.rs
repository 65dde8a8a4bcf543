//! The fields of a token that determine its nodes' name, address and lifetime.

use crate::id::{NodeId, TokenId};
use crate::machine::Context;
use crate::name::name_check;
use crate::nouns::node::address::{Pools, RESERVATIONS_MAX, parse_address};
use crate::nouns::node::replacement::{check_replaceable, not_replaceable};
use crate::rejection::{Rejection, check_limit};
use crate::state::{CvlanState, Node, TenantState, Token};
use cvlan_proto::v1::{TokenCreateRequest, TokenLifecycle};
use std::net::IpAddr;

impl Token {
    pub fn is_ephemeral(&self) -> bool {
        self.lifecycle.as_ref().is_some_and(|it| it.ephemeral)
    }

    /// The exact name of the token's node.
    pub fn node_name(&self) -> Option<&str> {
        self.lifecycle.as_ref().map(|it| &*it.node_name).filter(|name| !name.is_empty())
    }

    pub fn address(&self) -> Option<IpAddr> {
        self.lifecycle.as_ref()?.address.parse().ok()
    }

    /// The node to replace, and the token that had admitted its machine when this one was created.
    pub(crate) fn replaced_machine(&self) -> Option<(NodeId, TokenId)> {
        let lifecycle = self.lifecycle.as_ref()?;
        lifecycle.replaces_id.parse().ok().zip(lifecycle.replaces_token_id.parse().ok())
    }
}

pub(super) fn is_requested(request: &TokenCreateRequest) -> bool {
    request.ephemeral() || request.node.is_some() || request.address.is_some()
}

pub(super) fn decide(
    tenant: &TenantState,
    cvlan: &CvlanState,
    ctx: &Context,
    request: &TokenCreateRequest,
) -> Result<Option<TokenLifecycle>, Rejection> {
    if (request.node.is_some() || request.address.is_some()) && request.max_uses != 1 {
        let detail = format!(
            "a token with a node name or an address admits one machine, not {}; limit the token \
             to a single use",
            request.max_uses
        );
        return Err(Rejection::invalid("max_uses_invalid", detail));
    }
    if let Some(name) = &request.node {
        name_check("node", name)?;
        tenant.check_no_record(cvlan.record.id, name)?;
    }
    let address = request.address.as_deref().map(parse_address).transpose()?;
    let mut lifecycle = TokenLifecycle {
        ephemeral: request.ephemeral(),
        node_name: request.node().to_owned(),
        address: address.map(|address| address.to_string()).unwrap_or_default(),
        ..TokenLifecycle::default()
    };
    if let Some(node) = request.node.as_deref().and_then(|name| tenant.node_named(cvlan, name)) {
        lifecycle.replaces_token_id = check_replaceable(node, request.ephemeral())?.token.text();
        lifecycle.replaces_id = node.id.text();
        check_unchanged(node, &request.tags, address)?;
    } else if let Some(address) = address {
        Pools::new(tenant, cvlan, ctx).claim_address(ctx, address)?;
    }
    if address.is_some() {
        let count = tenant.reservations(ctx).count() + 1;
        check_limit("active tokens with an address", "tenant", count, RESERVATIONS_MAX)?;
    }
    Ok(is_requested(request).then_some(lifecycle))
}

/// A registration bypasses the tests of the access rules, so a replacement changes nothing that a rule can match.
fn check_unchanged(node: &Node, tags: &[String], address: Option<IpAddr>) -> Result<(), Rejection> {
    if let Some(tag) = tags.iter().find(|tag| !node.tags.contains(tag)) {
        let cause = format!(
            "it lacks the tag {tag}, and a replacement keeps its tags; omit the tag, or add it to the node first"
        );
        return Err(not_replaceable(node, &cause));
    }
    if let Some(address) = address.filter(|address| !node.has_address(*address)) {
        let cause = format!(
            "its address is not {address}, and a replacement keeps its addresses; omit the \
             address, or change the node's address first"
        );
        return Err(not_replaceable(node, &cause));
    }
    Ok(())
}
