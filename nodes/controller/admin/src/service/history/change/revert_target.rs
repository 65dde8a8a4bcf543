//! The resource that a revert to a moment is limited to.

use cvlan_core::State;
use cvlan_core::id::TenantId;
use cvlan_core::settings::Lookup;
use cvlan_core::settings::{ResourceKind, select_resource};
use cvlan_proto::v1::ResourceChange;
use cvlan_runtime::base::problem::Problem;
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
        let detail = match K::parse(kind).filter(|it| it.resource().find.is_some()) {
            None if kind.is_empty() => return Ok(None),
            None => {
                let kinds =
                    K::ALL.iter().filter(|it| it.resource().find.is_some()).map(|it| it.as_str());
                format!(
                    "kind {kind:?} cannot be reverted; use one of {}",
                    kinds.collect::<Vec<_>>().join(", ")
                )
            }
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
                "{kind} {:?} exists neither today nor at the moment to restore; check the \
                     name and the time with `cvlanctl history`",
                self.name
            );
            Problem::not_found("resource_not_found", detail)
        })?;
        Ok(select_resource(changes, self.kind, &id))
    }

    /// Fails only if the name is ambiguous.
    fn find_id(&self, state: &State, id: TenantId) -> Result<Option<String>, Problem> {
        let Some((find, lookup)) = self.kind.resource().find.zip(Lookup::new(state, id).ok())
        else {
            return Ok(None);
        };
        find(lookup, &self.name).map_err(|_| {
            let detail = format!(
                "more than one {} is named {:?}; specify it by id",
                self.kind.resource().title,
                self.name
            );
            Problem::new(StatusCode::CONFLICT, "name_ambiguous", detail)
        })
    }
}
