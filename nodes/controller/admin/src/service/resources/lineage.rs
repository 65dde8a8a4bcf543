//! All access that a user or an API key granted, directly or through the users, keys and tokens that
//! it created.
//!
//! ```text
//!  API key ─► user ─► API key ─► token ─► machine
//! ```
//! The audit view has the chain, including its deleted links. The state shows which grants are
//! still valid. A password that the user set for another user is a link too, but an uncertain one.

use crate::service::resources::webhook;
use cvlan_core::State;
use cvlan_core::auth::access::Role;
use cvlan_core::id::{Key, UserId};
use cvlan_describe::consequence::Consequences;
use cvlan_projections::{AuditQuery, Creation, Error, Grant, Views};
use cvlan_proto::v1;
use cvlan_raft::Head;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::app::creator;
use cvlan_runtime::service::{App, Caller, Output};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use uuid::Uuid;

/// Maximum number of audit rows that one request reads. Beyond it the list is marked incomplete.
const GRANTS_MAX: usize = 250_000;
/// The same for the passwords that one user has set, each of which takes a query.
const KNOWN_PASSWORDS_MAX: usize = 10_000;

struct Lineage {
    /// The flag is true if another user is in the grant's chain of creators.
    grants: Vec<(Grant, bool)>,
    /// The first creator, and every user and API key below it.
    creators: BTreeSet<Uuid>,
    /// The grants of other users while a creator knew their password.
    with_known_password: Vec<Grant>,
    incomplete: bool,
}

impl Lineage {
    /// Returns true for a webhook whose current URL another administrator has set.
    fn has_lost_webhook(&self, state: &State, key: Key) -> bool {
        let Key::Webhook(tenant, id) = key else { return false };
        let url_seq = state.webhooks.get(&(tenant, id)).map(|it| it.url_seq);
        self.grants.iter().all(|(grant, _)| Some(grant.creation.seq) != url_seq)
    }

    /// The resources that were added with a known password, and the machines that enrolled with a token among them.
    fn suspects(&self, state: &State) -> Vec<(Key, &Grant)> {
        let mut found = BTreeMap::from_iter(self.with_known_password.iter().map(|it| (it.key, it)));
        let tenants = BTreeSet::from_iter(found.keys().map(|key| key.tenant()));
        let tenants = tenants.iter().filter_map(|tenant| state.tenants.get(tenant));
        for node in tenants.flat_map(|tenant| tenant.nodes.values()) {
            let token = node.token().and_then(|id| found.get(&Key::Token(node.tenant, id)));
            if let Some(grant) = token.copied() {
                found.insert(Key::Node(node.tenant, node.id), grant);
            }
        }
        found.into_iter().collect()
    }
}

/// Returns `key` if the audit log has events about it, in its own tenant.
pub(in crate::service) async fn recorded(app: &App, key: Key) -> Result<Option<Key>, Problem> {
    if key.uuid().is_nil() {
        return Ok(None);
    }
    let query = AuditQuery {
        tenant: Some(key.tenant()),
        noun: key.noun().to_owned(),
        id: Some(key.uuid()),
        limit: 1,
        ..AuditQuery::default()
    };
    let page = app.read_view(key.tenant(), move |views| views.audit(&query)).await?;
    Ok((!page.seqs.is_empty()).then_some(key))
}

/// Adds to `found` all access that `creator` granted and that is still valid.
pub(in crate::service) async fn list(
    app: &App,
    caller: &Caller,
    head: &Head<State>,
    creator: Key,
    mut found: Consequences<'_>,
) -> Result<Output<v1::ConsequenceList>, Problem> {
    let (state, own_id) = (head.state.clone(), caller.actor().uuid());
    let read = move |views: &Views| walk(views, &state, creator.uuid(), own_id);
    let lineage = app.read_view(caller.session.tenant(), read).await?;
    // The view may name a creator that is newer than `head`.
    let latest = app.log.head();
    let (mut creator_names, mut tokens) =
        (creator::CreatorResolver::new(app, &latest.state), BTreeMap::new());
    let creations = lineage.grants.iter().filter(|(grant, _)| grant.verb == "created");
    let created: BTreeSet<Uuid> = creations.map(|(grant, _)| grant.creation.id).collect();
    let mut listed = BTreeSet::new();
    for (grant, through_user) in &lineage.grants {
        let key = grant.key;
        if let Key::Token(_, id) = key {
            tokens.insert(id, *through_user);
        }
        let effect = match grant.verb.as_str() {
            "created" | "admitted" => "outlives",
            _ if lineage.creators.contains(&key.uuid()) || created.contains(&key.uuid()) => {
                continue;
            }
            "updated" | "linked" if !listed.insert(key) => continue,
            "updated" | "linked" => "identity_set",
            "key_replaced" if matches!(key, Key::Webhook(..)) => "outlives",
            "key_replaced" => "key_set",
            "password_changed" => "password_set",
            _ => "role_set",
        };
        let Some(mut item) = found.access(key) else { continue };
        if matches!(effect, "password_set" | "role_set" | "identity_set")
            || lineage.has_lost_webhook(&head.state, key)
            || is_spared(&head.state, creator.uuid(), own_id, key.uuid())
        {
            (item.remedy, item.path) = Default::default();
        }
        let created_by = Some(creator_names.resolve(&grant.creation).await?);
        found.add(effect, v1::Consequence { created_by, through_user: *through_user, ..item });
    }
    let tenants: BTreeSet<_> = lineage.grants.iter().map(|(grant, _)| grant.key.tenant()).collect();
    let tenants = tenants.iter().filter_map(|tenant| head.state.tenants.get(tenant));
    for node in tenants.flat_map(|tenant| tenant.nodes.values()) {
        if let Some(through_user) = node.token().and_then(|id| tokens.get(&id))
            && let Some(item) = found.access(Key::Node(node.tenant, node.id))
        {
            found.add("outlives", v1::Consequence { through_user: *through_user, ..item });
        }
    }
    for (key, grant) in lineage.suspects(&head.state) {
        if let Some(item) = found.access(key) {
            // The user may have added it, so only an administrator can decide.
            let created_by = Some(creator_names.resolve(&grant.creation).await?);
            let item = v1::Consequence { remedy: String::new(), path: String::new(), ..item };
            found.add("password_known", v1::Consequence { created_by, ..item });
        }
    }
    for key in webhook::paused_with(app, &head.state, creator).await? {
        if let Some(item) = found.access(key) {
            // The item `outlives` has the remedy, which a client must apply only once.
            found.add(
                "paused",
                v1::Consequence { remedy: String::new(), path: String::new(), ..item },
            );
        }
    }
    found.pending_changes(&lineage.creators);
    let (incomplete, is_caller) = (lineage.incomplete, creator.uuid() == own_id);
    let mut body = v1::ConsequenceList { incomplete, is_caller, ..found.finish() };
    // A caller revokes before its own deletion, and that deletion is rejected for the last
    // superadmin.
    if is_caller && is_last_superadmin(&head.state, own_id) {
        for item in &mut body.items {
            item.remedy.clear();
            item.path.clear();
        }
    }
    Ok(Output::read(head, body))
}

/// Returns true if a cascade from `first` keeps the account `id`. Deleting the caller would lock it
/// out halfway through the list. A caller that deletes itself needs its successors to remain.
fn is_spared(state: &State, first: Uuid, caller: Uuid, id: Uuid) -> bool {
    id == caller || (first == caller && is_superadmin(state, id))
}

fn is_superadmin(state: &State, id: Uuid) -> bool {
    state.users.get(&UserId(id)).is_some_and(|user| user.role == Role::Superadmin)
}

fn is_last_superadmin(state: &State, id: Uuid) -> bool {
    let local = state.users.values().filter(|user| user.is_local_superadmin());
    local.map(|user| user.id.0).eq([id])
}

/// Breadth first, so that the limit cuts off the most distant grants.
fn walk(views: &Views, state: &State, first: Uuid, caller: Uuid) -> Result<Lineage, Error> {
    // Before the walk: a backfill that ends during it must not make a partial list look complete.
    let begins_later = views.audit_from()?.0 > 1 && views.creations(&[first])?.is_empty();
    let mut known_keys = api_keys_by_creator(state);
    let (mut grants, mut creators) = (Vec::new(), BTreeSet::from([first]));
    let mut queue = VecDeque::from([(first, false)]);
    while let Some((actor, through_user)) = queue.pop_front() {
        let mut found = views.grants(actor, GRANTS_MAX.saturating_sub(grants.len()))?;
        found.extend(known_keys.remove(&actor).unwrap_or_default());
        for grant in found {
            if grant.verb == "created" && matches!(grant.key, Key::User(..) | Key::ApiKey(..)) {
                if !creators.insert(grant.creation.id) {
                    continue;
                }
                // An account that is spared keeps everything that it created.
                if !is_spared(state, first, caller, grant.creation.id) {
                    let is_user = matches!(grant.key, Key::User(..));
                    queue.push_back((grant.creation.id, through_user || is_user));
                }
            }
            grants.push((grant, through_user));
        }
    }

    let mut with_known_password = Vec::new();
    let mut is_cut = false;
    for actor in
        creators.iter().filter(|it| **it == first || !is_spared(state, first, caller, **it))
    {
        let passwords = views.known_passwords(*actor, KNOWN_PASSWORDS_MAX)?;
        is_cut |= passwords.len() >= KNOWN_PASSWORDS_MAX;
        for password in passwords.iter().filter(|it| !creators.contains(&it.user)) {
            let limit = GRANTS_MAX.saturating_sub(grants.len() + with_known_password.len());
            let found = views.grants(password.user, limit)?;
            is_cut |= found.len() >= limit;
            with_known_password.extend(found.into_iter().filter(|it| {
                matches!(it.verb.as_str(), "created" | "key_replaced")
                    && password.seqs.contains(&it.creation.seq)
            }));
        }
    }
    let incomplete = begins_later || is_cut || grants.len() >= GRANTS_MAX;
    Ok(Lineage { grants, creators, with_known_password, incomplete })
}

/// The state records an API key's creator even after the event was trimmed from the log.
fn api_keys_by_creator(state: &State) -> BTreeMap<Uuid, Vec<Grant>> {
    let mut found: BTreeMap<Uuid, Vec<Grant>> = BTreeMap::new();
    for key in state.api_keys.values() {
        let creation = Creation { id: key.id.0, seq: key.revision, actor: key.creator.0 };
        let grant =
            Grant { creation, key: Key::ApiKey(key.tenant, key.id), verb: "created".to_owned() };
        found.entry(key.creator.0).or_default().push(grant);
    }
    found
}
