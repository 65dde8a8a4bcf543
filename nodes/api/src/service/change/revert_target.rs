//! The resource that a revert to a moment is limited to.

use crate::base::problem::Problem;
use crate::service::{cvlan, dns, group, node, route, user};
use cvlan_core::State;
use cvlan_core::dns::NameKind;
use cvlan_core::id::TenantId;
use cvlan_core::settings::{ResourceKind, select_resource};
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
            K::Name => dns::find(tenant, NameKind::Record, name).map(|it| it.id.text()),
            K::Domain => dns::find(tenant, NameKind::Domain, name).map(|it| it.id.text()),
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
