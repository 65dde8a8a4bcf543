//! The resource that a revert to a moment is limited to.

use crate::base::problem::Problem;
use crate::service::{cvlan, group, node, route, user};
use cvlan_core::State;
use cvlan_core::dns::{NameEntry, NameKind};
use cvlan_core::id::TenantId;
use cvlan_core::settings::{ResourceKind, select_resource};
use cvlan_core::state::TenantState;
use cvlan_proto::v1::ResourceChange;
use http::StatusCode;

pub(super) struct Target {
    kind: ResourceKind,
    /// A name or an id.
    name: String,
}

impl Target {
    /// `None` stands for the whole tenant.
    pub(super) fn parse(kind: &str, name: &str) -> Result<Option<Self>, Problem> {
        use ResourceKind as K;
        let detail = match K::parse(kind) {
            None if kind.is_empty() => return Ok(None),
            None | Some(K::Token | K::ApiKey | K::Test) => format!(
                "kind {kind:?} cannot be reverted; use tenant, cvlan, node, group, gateway, route, \
                 site, name, domain, user, policy, rule, service or subnet"
            ),
            Some(kind) if !name.is_empty() || matches!(kind, K::Policy | K::Tenant) => {
                return Ok(Some(Self { kind, name: name.to_owned() }));
            }
            Some(_) => format!("specify the name or id of the {kind}"),
        };
        Err(Problem::invalid("revert_invalid", detail))
    }

    /// Keeps the changes to this resource. The first of `states` that has the name decides what it means.
    pub(super) fn select(
        &self,
        changes: Vec<ResourceChange>,
        states: [&State; 2],
        tenant: TenantId,
    ) -> Result<Vec<ResourceChange>, Problem> {
        let kind = self.kind.as_str();
        if self.kind == ResourceKind::Policy {
            return Ok(select_resource(changes, self.kind, ""));
        }
        let found = states.iter().find_map(|state| self.find_id(state, tenant).transpose());
        let id = found.transpose()?.ok_or_else(|| {
            let detail = format!(
                "{kind} {:?} exists neither at that moment nor today; `cvlanctl history` shows when it did",
                self.name
            );
            Problem::not_found("resource_not_found", detail)
        })?;
        Ok(select_resource(changes, self.kind, &id))
    }

    /// Fails only if the name is ambiguous.
    fn find_id(&self, state: &State, id: TenantId) -> Result<Option<String>, Problem> {
        use ResourceKind as K;
        let Some(tenant) = state.tenants.get(&id) else { return Ok(None) };
        let (name, policy) = (self.name.as_str(), tenant.policy());
        let named = |exists: bool| Ok(exists.then(|| name.to_owned()));
        let found = match self.kind {
            K::Tenant => Ok(id.text()),
            K::Cvlan | K::Gateway => cvlan::find(tenant, name).map(|it| it.record.id.text()),
            K::Node => match name.split_once('/') {
                Some((cvlan, name)) => node::find(tenant, &format!("{name}.{cvlan}")),
                None => node::find(tenant, name),
            }
            .map(|node| node.id.text()),
            K::Group => group::find(tenant, name).map(|group| group.id.text()),
            K::Route => route::find(tenant, name).map(|route| route.id.text()),
            K::User => user::find(state, id, name).map(|user| user.id.text()),
            K::Site => return Ok(tenant.site_find(name).map(|site| site.id.text())),
            K::Name => return find_dns_name(tenant, NameKind::Record, name),
            K::Domain => return find_dns_name(tenant, NameKind::Domain, name),
            K::Rule => return named(policy.rules.values().any(|rule| *rule.name == *name)),
            K::Service => return named(policy.services.contains_key(name)),
            K::Subnet => return named(policy.subnets.contains_key(name)),
            K::Policy | K::TagOwners | K::Test | K::Token | K::ApiKey => return Ok(None),
        };
        match found {
            Err(problem) if problem.status == StatusCode::NOT_FOUND => Ok(None),
            found => found.map(Some),
        }
    }
}

/// Finds a record or a domain by id, `NAME` or `CVLAN/NAME`.
fn find_dns_name(
    tenant: &TenantState,
    kind: NameKind,
    text: &str,
) -> Result<Option<String>, Problem> {
    let (cvlan_name, name) = text.split_once('/').unwrap_or(("", text));
    let cvlans = tenant.cvlans.values().map(|cvlan| &cvlan.record);
    let cvlans = cvlans.filter(|cvlan| cvlan_name.is_empty() || *cvlan.name == *cvlan_name);
    let found = cvlans.flat_map(|cvlan| {
        let is_match = move |entry: &NameEntry| {
            let forms = [entry.id.text(), entry.name.short(cvlan), entry.name.absolute(cvlan)];
            entry.kind() == kind && forms.iter().any(|form| form == name)
        };
        tenant.names.in_cvlan(cvlan.id).filter(move |entry| is_match(entry))
    });
    let mut ids = found.map(|entry| entry.id.text());
    match (ids.next(), ids.next()) {
        (id, None) => Ok(id),
        (_, Some(_)) => {
            let detail = format!("several CVLANs have {name}; write CVLAN/{name}");
            Err(Problem::new(StatusCode::CONFLICT, "name_ambiguous", detail))
        }
    }
}
