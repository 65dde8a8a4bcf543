//! Finds the creators of registration tokens and of the join tokens of vrouters and controllers.
//!
//! The state does not record creators. The audit view has the event that created a resource, and
//! its actor.

use crate::base::problem::Problem;
use crate::cluster::views::WAIT;
use crate::service::App;
use cvlan_core::id::{ApiKeyId, Seq, TenantId, UserId};
use cvlan_core::{Actor, State};
use cvlan_projections::{Making, Views};
use cvlan_proto::v1;
use http::StatusCode;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use uuid::Uuid;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Converts an actor to a creator; `None` unless it is a user or an API key.
pub fn by(actor: &Actor) -> Option<v1::Maker> {
    match actor {
        Actor::User(..) | Actor::ApiKey(..) => {
            let v1::Actor { kind, id, name } = actor.to_proto();
            Some(v1::Maker { id, name, deleted: false, kind })
        }
        Actor::System | Actor::Node(..) | Actor::Token(_) | Actor::VRouter(..) => None,
    }
}

/// Returns the creators of these resources by resource id, as far back as the audit log goes. Takes
/// the caller's tenant.
pub async fn of(
    app: &App,
    home: TenantId,
    ids: impl Iterator<Item = Uuid>,
) -> Result<BTreeMap<Uuid, v1::Maker>, Problem> {
    let (ids, mut found): (Vec<Uuid>, _) = (ids.collect(), BTreeMap::new());
    if ids.is_empty() {
        return Ok(found);
    }
    let mut makers = Makers::new(app);
    for making in makings(app, home, ids).await? {
        found.insert(making.id, makers.resolve(&making).await?);
    }
    Ok(found)
}

/// The creator of one resource, or `None` if the view fails. Clients read a resource before they
/// revoke it, so that read must not depend on the view.
pub async fn of_one(app: &App, home: TenantId, id: Option<Uuid>) -> Option<v1::Maker> {
    let id = id?;
    match of(app, home, std::iter::once(id)).await {
        Ok(mut makers) => makers.remove(&id),
        Err(problem) => {
            tracing::warn!("cannot show the creator of {id}: {}", problem.detail);
            None
        }
    }
}

/// A rebuilt audit view grows backwards. Waits for it while the log has older events than the view.
async fn makings(app: &App, home: TenantId, ids: Vec<Uuid>) -> Result<Vec<Making>, Problem> {
    let deadline = Instant::now() + WAIT;
    loop {
        let wanted = ids.clone();
        let read = move |views: &Views| Ok((views.audit_from()?, views.makings(&wanted)?));
        let (first, found) = app.read_view(home, read).await?;
        if found.len() == ids.len()
            || first.0 <= 1
            || app.kept_event(Seq(first.0 - 1)).await?.is_none()
        {
            return Ok(found);
        }
        if Instant::now() > deadline {
            let detail = "this controller is rebuilding its audit view; try again, or use another controller";
            return Err(Problem::later(StatusCode::SERVICE_UNAVAILABLE, "view_behind", detail, 1));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Finds the names of actors. A deleted actor costs one read of the log.
pub(super) struct Makers<'a> {
    app: &'a App,
    known: BTreeMap<Uuid, v1::Maker>,
}

impl<'a> Makers<'a> {
    pub(super) fn new(app: &'a App) -> Self {
        Self { app, known: BTreeMap::new() }
    }

    pub(super) async fn resolve(&mut self, making: &Making) -> Result<v1::Maker, Problem> {
        let known = self.known.get(&making.actor).cloned();
        let found = known.or_else(|| there(&self.app.log.head().machine, making));
        let maker = match found {
            Some(maker) => maker,
            None => gone(self.app, making).await?,
        };
        self.known.insert(making.actor, maker.clone());
        Ok(maker)
    }
}

/// Looks up a creator that still exists in the state.
fn there(state: &State, making: &Making) -> Option<v1::Maker> {
    let (user, key) = (UserId(making.actor), ApiKeyId(making.actor));
    let user = state.users.get(&user).map(|user| Actor::User(user.id, user.name.to_string()));
    let key = || state.api_keys.get(key).map(|key| Actor::ApiKey(key.id, key.name.to_string()));
    by(&user.or_else(key)?)
}

/// Looks up a deleted creator in the event. The name is empty if the event was trimmed from the
/// log.
async fn gone(app: &App, making: &Making) -> Result<v1::Maker, Problem> {
    let event = app.kept_event(making.seq).await?;
    let v1::Actor { kind, name, .. } = event.and_then(|event| event.actor).unwrap_or_default();
    Ok(v1::Maker { id: making.actor.to_string(), name, deleted: true, kind })
}
