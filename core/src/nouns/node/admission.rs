//! Admits a new node that enrols itself: decides its CVLAN, name, addresses, tags, owner and approval.
//!
//! Each protocol proves the client's identity first, and adds that identity to the event afterwards.

use crate::event::timestamp_ms;
use crate::id::{NodeId, UserId};
use crate::machine::Context;
use crate::name::{NAME_MAX, name_check, name_from_hostname, plural};
use crate::nouns::device::{MachineInfo, NODES_MAX, TENANT_NODES_MAX, node_created};
use crate::nouns::node::address::Pools;
use crate::nouns::node::own::Owner;
use crate::rejection::{Rejection, check_limit};
use crate::state::{Approval, Cvlan, CvlanState, State, TenantState, Token, WgKey};
use cvlan_proto::v1;

/// A client that asks to become a node.
pub(super) struct Applicant<'a> {
    pub id: NodeId,
    pub wg_key: &'a WgKey,
    pub machine: &'a MachineInfo,
}

/// The node that a token or a user's confirmation allows.
pub(super) struct Grant<'a> {
    cvlan: &'a CvlanState,
    /// `None` for a user's confirmation.
    token: Option<&'a Token>,
    /// Empty = the host name.
    name: &'a str,
    tags: &'a [String],
    authorization: Option<v1::NodeAuthorization>,
}

pub(super) fn cvlan_of<'t>(
    tenant: &'t TenantState,
    token: &Token,
) -> Result<&'t CvlanState, Rejection> {
    let detail = "this token's CVLAN was deleted; ask for a new token";
    Ok(tenant
        .cvlans
        .get(&token.cvlan)
        .ok_or_else(|| Rejection::conflict("token_cvlan_gone", detail))?)
}

pub(super) fn check_uses(token: &Token) -> Result<(), Rejection> {
    if token.uses < token.max_uses {
        return Ok(());
    }
    let machines = plural(token.max_uses as usize, "machine");
    let detail = format!("this token was valid for {machines} and is used up; ask for a new one");
    Err(Rejection::conflict("token_used_up", detail))
}

impl<'a> Grant<'a> {
    pub(super) fn of_token(
        state: &State,
        ctx: &Context,
        tenant: &'a TenantState,
        token: &'a Token,
        wg_key: &WgKey,
    ) -> Result<Self, Rejection> {
        let cvlan = cvlan_of(tenant, token)?;
        let authorization = authorization_of(state, ctx, tenant, &cvlan.record, token, wg_key)?;
        token.node_name().map(|name| tenant.check_no_record(token.cvlan, name)).transpose()?;

        let by_owner = token.owner.as_ref().map(|it| &*it.node_name);
        let name = token.node_name().or(by_owner).unwrap_or_default();
        Ok(Self { cvlan, token: Some(token), name, tags: &token.tags, authorization })
    }

    pub(super) fn of_user(
        ctx: &Context,
        owner: Owner<'_>,
        cvlan: &'a CvlanState,
        request: &'a v1::OwnAppLoginRequest,
        key_expires_ms: u64,
    ) -> Result<Self, Rejection> {
        let v1::OwnAppLoginRequest { name, tags, .. } = request;
        if !name.is_empty() {
            name_check("node", name)?;
        }
        let (_, authorization) =
            owner.admit(ctx, (&cvlan.record.id.text(), tags), key_expires_ms)?;
        Ok(Self { cvlan, token: None, name, tags, authorization: Some(authorization) })
    }
}

/// The caller has checked that the WireGuard key is free, and that a token has a use left.
pub(super) fn admit(
    ctx: &Context,
    tenant: &TenantState,
    grant: Grant<'_>,
    applicant: &Applicant<'_>,
) -> Result<v1::NodeCreated, Rejection> {
    let Grant { cvlan, token, tags, .. } = grant;
    check_limit("nodes", "tenant", tenant.nodes.len() + 1, TENANT_NODES_MAX)?;
    check_limit("nodes", "CVLAN", cvlan.names.len() + 1, NODES_MAX)?;

    let name = choose_name(tenant, &grant, applicant, ctx.present_ms())?;
    let pools = match token {
        Some(token) => Pools::for_token(tenant, cvlan, ctx, token)?,
        None => Pools::new(tenant, cvlan, ctx),
    };
    let addresses = || pools.next(ctx, token.and_then(Token::address));

    let Applicant { id, wg_key, machine } = *applicant;
    Ok(v1::NodeCreated {
        authorization: grant.authorization,
        ephemeral: token.is_some_and(Token::is_ephemeral).then_some(true),
        ..node_created(cvlan, addresses, (id, name), wg_key, tags, machine.clone())?
    })
}

fn choose_name(
    tenant: &TenantState,
    grant: &Grant<'_>,
    applicant: &Applicant<'_>,
    now_ms: u64,
) -> Result<String, Rejection> {
    let host = match grant.name {
        "" => name_from_hostname(&applicant.machine.hostname),
        name => name.to_owned(),
    };
    let taken = |name: &str| {
        tenant.is_name_taken(grant.cvlan, name)
            || tenant.withholds_name(grant.cvlan.record.id, grant.token, name, now_ms)
    };

    // The suffix is short and deterministic. Among tens of thousands of machines with one host
    // name, two suffixes may collide.
    let suffix =
        |length| applicant.id.0.simple().to_string().chars().rev().take(length).collect::<String>();
    let with_suffix = |length| {
        let host = host.get(..NAME_MAX - 1 - length).unwrap_or(&host).trim_end_matches('-');
        format!("{host}-{}", suffix(length))
    };
    let mut names = std::iter::once(host.clone()).chain([8, 14].map(with_suffix));
    names.find(|name| !taken(name)).ok_or_else(|| {
        Rejection::conflict(
            "node_exists",
            format!(
                "nodes with names like {host:?} already exist in this CVLAN; give this \
                 machine another host name"
            ),
        )
    })
}

/// A user's token is judged again, because the user, the CVLAN or the tag owners may have changed since it was created.
fn authorization_of(
    state: &State,
    ctx: &Context,
    tenant: &TenantState,
    cvlan: &Cvlan,
    token: &Token,
    wg_key: &WgKey,
) -> Result<Option<v1::NodeAuthorization>, Rejection> {
    let Some(bound) = &token.owner else {
        let pending = v1::NodeAuthorization { awaits_approval: true, ..Default::default() };
        return Ok((cvlan.approval == Approval::All).then_some(pending));
    };
    let invalid = |detail| Rejection::unproven("token_invalid", detail);
    if bound.wg_public_key != wg_key {
        return Err(invalid("this token is for another machine; run `cvlancli join` on this one"));
    }
    let owner = Owner::new(state, tenant, UserId::of(&bound.user_id)).map_err(|_| {
        invalid(
            "the user for whom this token was issued may no longer add nodes; ask an \
             administrator",
        )
    })?;
    let key_expires_ms = bound.key_expires_at.as_ref().map_or(0, timestamp_ms);
    Ok(Some(owner.admit(ctx, (&cvlan.id.text(), &token.tags), key_expires_ms)?.1))
}
