//! The difference in a tenant's settings between two moments.

use super::origins::origins_of;
use super::{audit_permit, query_invalid};
use crate::service::call::{Call, Reply};
use crate::service::history::change::commit::compare_access;
use crate::service::history::past::{head_at, resolve_moment};
use cvlan_core::State;
use cvlan_core::id::{Seq, TenantId};
use cvlan_core::node::Node;
use cvlan_core::rules::timestamp;
use cvlan_core::settings::{ResourceKind, SettingNames, diff_first_nodes, is_read_only};
use cvlan_operations as op;
use cvlan_proto::v1::{self, ResourceChange};
use cvlan_raft::Head;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::task::spawn_blocking;
use cvlan_runtime::service::Output;
use cvlan_runtime::service::app::list::Params;
use std::sync::Arc;

/// The parameters `kind` and `id`.
struct DiffFilter {
    kind: Option<ResourceKind>,
    /// An id, a name from either moment, or CVLAN/NAME.
    target: Option<String>,
}

impl DiffFilter {
    fn parse(params: &Params) -> Result<Self, Problem> {
        let given = |name: &str| params.get(name).filter(|text| !text.is_empty());
        let kind = given("kind").map(|kind| {
            ResourceKind::parse(kind).ok_or_else(|| {
                let kinds: Vec<_> = ResourceKind::ALL.iter().map(|kind| kind.as_str()).collect();
                query_invalid(format!("kind must be one of {}", kinds.join(", ")))
            })
        });
        Ok(Self { kind: kind.transpose()?, target: given("id").map(str::to_owned) })
    }

    fn matches_kind(&self, change: &ResourceChange) -> bool {
        let kind = ResourceKind::parse(&change.kind);
        match self.kind {
            None => true,
            Some(ResourceKind::Policy) => kind.is_some_and(ResourceKind::is_policy),
            wanted => kind == wanted,
        }
    }

    /// Exact unless there is a target.
    fn may_match_node(&self, node: &Node) -> bool {
        self.kind.is_none_or(|kind| kind == ResourceKind::Node)
            && self
                .target
                .as_ref()
                .is_none_or(|it| it.ends_with(&*node.name) || *it == node.id.text())
    }

    /// `shown` is the change with names.
    fn matches_target(&self, shown: &ResourceChange) -> bool {
        let Some(target) = self.target.as_deref() else { return true };
        // The whole policy has the id of its tenant, but its parts do not.
        if self.kind == Some(ResourceKind::Policy) || target == shown.id {
            return true;
        }
        let in_cvlan =
            target.strip_prefix(shown.cvlan.as_str()).and_then(|it| it.strip_prefix('/'));
        let renamed = shown.fields.iter().filter(|field| field.field == "name");
        let mut names = renamed.flat_map(|field| &field.before).chain([&shown.name]);
        names.any(|name| name == target || Some(name.as_str()) == in_cvlan)
    }
}

/// GET /tenants/{t}/diff. The tenant is compared by id, so it is absent from states before its creation.
pub async fn get(Call { cx, .. }: Call<op::DiffGet>) -> Reply<v1::Diff> {
    let app = &cx.app;
    let head = &cx.head;
    let tenant = cx.tenant_id();
    let params = &cx.query;
    let reader = cx.caller()?.session.tenant();
    let (filter, limit, has_access) =
        (DiffFilter::parse(params)?, params.limit()?, params.flag("access")?);
    let from = match params.get("from") {
        Some(from) => resolve_moment(app, reader, "from", from).await?,
        None => Seq(0),
    };
    let to = match params.get("to") {
        Some(to) => Some(resolve_moment(app, reader, "to", to).await?),
        None => None,
    };
    if let Some(to) = to.filter(|to| *to < from) {
        return Err(query_invalid(format!(
            "from (event {from}) is after to (event {to}); swap them"
        )));
    }
    let permit = Arc::new(audit_permit(app, reader).await?);
    let before = match from {
        Seq(0) => {
            Arc::new(Head { seq: from, time_ms: 0, state: State::default(), ..Head::clone(head) })
        }
        from => head_at(app, reader, from).await?,
    };
    let after = match to {
        Some(to) => head_at(app, reader, to).await?,
        None if from > head.seq => before.clone(),
        None => head.clone(),
    };
    let compare = {
        let (before, after, permit) = (before.clone(), after.clone(), permit.clone());
        move || {
            let _permit = permit;
            compare_states(&before.state, &after.state, tenant, &filter, limit)
        }
    };
    let (changes, shown, omitted) = spawn_blocking(compare).await.map_err(Problem::internal)?;
    let origins = origins_of(app, reader, tenant, &changes, Seq(from.0 + 1)..=after.seq).await?;
    let items = shown.into_iter().zip(origins);
    let items =
        items.map(|(change, origins)| v1::DiffItem { change: Some(change), origins }).collect();
    let moment = |head: &Head<State>| v1::Moment {
        seq: head.seq.0,
        time: (head.seq.0 > 0).then(|| timestamp(head.time_ms)),
    };
    let (from, to) = (Some(moment(&before)), Some(moment(&after)));
    let exists = [&before, &after].iter().any(|head| head.state.tenants.contains_key(&tenant));
    let access = match has_access {
        true if !exists => {
            Some(v1::PolicyPreview { warnings: Some(Default::default()), ..Default::default() })
        }
        true => Some(compare_access(app, cx.caller()?, before, after, tenant).await?),
        false => None,
    };
    Ok(Output::read(head, v1::Diff { from, to, items, omitted, access }))
}

/// The first `limit` selected changes with ids, the same with names, and the number of further ones.
fn compare_states(
    before: &State,
    after: &State,
    tenant: TenantId,
    filter: &DiffFilter,
    limit: usize,
) -> (Vec<ResourceChange>, Vec<ResourceChange>, u32) {
    let names = SettingNames { states: &[after, before], tenant, shows_users: true };
    let count = if filter.target.is_some() { usize::MAX } else { limit };
    let (mut changes, further) =
        diff_first_nodes(before, after, tenant, |node| filter.may_match_node(node), count);
    changes.retain(|change| {
        filter.matches_kind(change)
            && (filter.target.is_none() || filter.matches_target(&names.display(change)))
    });
    // What a revert can restore comes first.
    changes.sort_by_key(is_read_only);
    let omitted = (changes.len().saturating_sub(limit) + further) as u32;
    changes.truncate(limit);
    let shown = changes.iter().map(|change| names.display(change)).collect();
    (changes, shown, omitted)
}
