//! Finds the creators of registration tokens and of the join tokens of vrouters and controllers.
//!
//! The state does not record creators. The audit view has the event that created a resource, and
//! its actor.

use crate::base::problem::Problem;
use crate::cluster::views::WAIT_TIMEOUT;
use crate::service::App;
use cvlan_core::id::{ApiKeyId, Seq, TenantId, UserId};
use cvlan_core::{Actor, State};
use cvlan_projections::{Creation, Views};
use cvlan_proto::v1;
use http::StatusCode;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use uuid::Uuid;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Converts an actor to a creator; `None` unless it is a user or an API key.
pub fn from_actor(actor: &Actor) -> Option<v1::Maker> {
    match actor {
        Actor::User(..) | Actor::ApiKey(..) => {
            let v1::Actor { kind, id, name } = actor.to_proto();
            Some(v1::Maker { id, name, deleted: false, kind })
        }
        Actor::System | Actor::Node(..) | Actor::Token(_) | Actor::VRouter(..) => None,
    }
}

/// Returns the creators of these resources by resource id, as far back as the audit log goes. Takes
/// the caller's tenant. A creator that `state` lacks is marked as deleted.
pub async fn of(
    app: &App,
    state: &State,
    tenant: TenantId,
    ids: impl Iterator<Item = Uuid>,
) -> Result<BTreeMap<Uuid, v1::Maker>, Problem> {
    let (ids, mut found): (Vec<Uuid>, _) = (ids.collect(), BTreeMap::new());
    if ids.is_empty() {
        return Ok(found);
    }
    let mut creators = CreatorResolver::new(app, state);
    for creation in creation_events(app, tenant, ids).await? {
        found.insert(creation.id, creators.resolve(&creation).await?);
    }
    Ok(found)
}

/// The creator of one resource, or `None` if the view fails. Clients read a resource before they
/// revoke it, so that read must not depend on the view.
pub async fn of_one(
    app: &App,
    state: &State,
    tenant: TenantId,
    id: Option<Uuid>,
) -> Option<v1::Maker> {
    let id = id?;
    match of(app, state, tenant, std::iter::once(id)).await {
        Ok(mut creators) => creators.remove(&id),
        Err(problem) => {
            tracing::warn!(
                "cannot look up the creator of {id}, so the response omits the creator: {}",
                problem.detail
            );
            None
        }
    }
}

/// A rebuilt audit view grows backwards. Waits for it while the log has older events than the view.
async fn creation_events(
    app: &App,
    tenant: TenantId,
    ids: Vec<Uuid>,
) -> Result<Vec<Creation>, Problem> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let wanted = ids.clone();
        let read = move |views: &Views| Ok((views.audit_from()?, views.creations(&wanted)?));
        let (first, found) = app.read_view(tenant, read).await?;
        if found.len() == ids.len()
            || first.0 <= 1
            || app.retained_event(Seq(first.0 - 1)).await?.is_none()
        {
            return Ok(found);
        }
        if Instant::now() > deadline {
            let detail = "this controller is rebuilding its audit view; try again, or use another controller";
            return Err(Problem::retry_later(
                StatusCode::SERVICE_UNAVAILABLE,
                "view_behind",
                detail,
                1,
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Finds the names of actors. A deleted actor costs one read of the log.
pub struct CreatorResolver<'a> {
    app: &'a App,
    state: &'a State,
    cached: BTreeMap<Uuid, v1::Maker>,
}

impl<'a> CreatorResolver<'a> {
    pub fn new(app: &'a App, state: &'a State) -> Self {
        Self { app, state, cached: BTreeMap::new() }
    }

    pub async fn resolve(&mut self, creation: &Creation) -> Result<v1::Maker, Problem> {
        let cached = self.cached.get(&creation.actor).cloned();
        let found = cached.or_else(|| existing_creator(self.state, creation));
        let creator = match found {
            Some(creator) => creator,
            None => deleted_creator(self.app, creation).await?,
        };
        self.cached.insert(creation.actor, creator.clone());
        Ok(creator)
    }
}

/// Looks up a creator that still exists in the state.
fn existing_creator(state: &State, creation: &Creation) -> Option<v1::Maker> {
    let (user, key) = (UserId(creation.actor), ApiKeyId(creation.actor));
    let user = state.users.get(&user).map(|user| Actor::User(user.id, user.name.to_string()));
    let key = || state.api_keys.get(key).map(|key| Actor::ApiKey(key.id, key.name.to_string()));
    from_actor(&user.or_else(key)?)
}

/// Looks up a deleted creator in the event. The name is empty if the event was trimmed from the
/// log.
async fn deleted_creator(app: &App, creation: &Creation) -> Result<v1::Maker, Problem> {
    let event = app.retained_event(creation.seq).await?;
    let v1::Actor { kind, name, .. } = event.and_then(|event| event.actor).unwrap_or_default();
    Ok(v1::Maker { id: creation.actor.to_string(), name, deleted: true, kind })
}
