//! Turns a step of a change set into the commands of its noun.

use crate::auth::access::{Permission, permit};
use crate::dns::NameCommand;
use crate::event::Fact;
use crate::id::{
    ApiKeyId, CvlanId, GroupId, NameId, NodeId, RouteId, SiteId, TenantId, TokenId, UserId,
};
use crate::nouns::Command;
use crate::nouns::api_key::ApiKeyCommand;
use crate::nouns::cvlan::CvlanCommand;
use crate::nouns::gateway::GatewayCommand;
use crate::nouns::group::{GroupCommand, REQUEST_MEMBERS_MAX};
use crate::nouns::node::NodeCommand;
use crate::nouns::route::RouteCommand;
use crate::nouns::route::change::{ROUTES_MAX, machine};
use crate::nouns::site::SiteCommand;
use crate::nouns::tenant::TenantCommand;
use crate::nouns::token::TokenCommand;
use crate::nouns::user::UserCommand;
use crate::rejection::{Rejection, check_limit};
use crate::settings::dns::set_name;
use crate::settings::fields::{Action, Fields, ResourceKind};
use crate::settings::node::{create_node, update_node};
use crate::settings::read::read;
use crate::settings::scratch::Scratch;
use crate::settings::step::{OnConflict, Step, not_restorable, note};
use cvlan_proto::v1::{self, ChangeNote, event::Body, route_event};

/// Executes steps on a copy of the state.
pub(super) struct Writer {
    pub scratch: Scratch,
    pub tenant: TenantId,
    /// A member that no longer exists is left out of a group, instead of failing the step.
    pub is_lenient: bool,
    /// A node may get another address than the requested one.
    pub allows_fallback: bool,
    pub notes: Vec<ChangeNote>,
}

impl Writer {
    pub(super) fn new(scratch: Scratch, tenant: TenantId, on_conflict: OnConflict) -> Self {
        let is_lenient = on_conflict != OnConflict::Reject;
        Self { scratch, tenant, is_lenient, allows_fallback: false, notes: Vec::new() }
    }

    /// Executes the whole step, or nothing.
    pub(super) fn write(&mut self, step: &Step<'_>) -> Result<(), Rejection> {
        // A savepoint makes the next event copy parts of the state, so node steps, the numerous ones, do without it.
        let needs_savepoint = step.kind != ResourceKind::Node
            || step.action == Action::Update
                && ["key", "ipv4", "ipv6"].iter().any(|field| step.change(field).is_some());
        let savepoint = needs_savepoint.then(|| (self.scratch.clone(), self.notes.len()));
        let result = match step.action {
            Action::Delete => self.delete(step),
            Action::Create | Action::Update => self.create_or_update(step),
        };
        if let (Err(_), Some((scratch, notes))) = (&result, savepoint) {
            self.scratch = scratch;
            self.notes.truncate(notes);
        }
        result
    }

    fn exists(&self, kind: ResourceKind, id: &str) -> Result<bool, Rejection> {
        Ok(read(&self.scratch.state, self.scratch.tenant(self.tenant)?, kind, id).is_some())
    }

    fn delete(&mut self, step: &Step<'_>) -> Result<(), Rejection> {
        use ResourceKind as K;
        let (tenant, id) = (self.tenant, step.item.id.as_str());
        // An earlier deletion may have removed it.
        if !self.exists(step.kind, id)? {
            return Ok(());
        }
        // The next login would create the user again, even one that is disabled now.
        if step.kind == K::User && !step.current.text("provider").is_empty() {
            let detail = "a user of an identity provider stays; use `cvlanctl user disable`";
            return Err(Rejection::conflict("not_restorable", detail));
        }
        // The gateway would take along routes and sites that the change set does not list.
        let current = self.scratch.tenant(tenant)?;
        let gateway = current.gateways.get(&CvlanId::of(id)).filter(|_| step.kind == K::Gateway);
        if gateway.and_then(|it| it.node).is_some_and(|it| current.routes_via(it).next().is_some())
        {
            let detail = "routes or sites still use this gateway; delete them first";
            return Err(Rejection::conflict("change_conflict", detail));
        }
        // So would a CVLAN with its DNS names.
        if step.kind == K::Cvlan && current.names.in_cvlan(CvlanId::of(id)).next().is_some() {
            let detail = "this CVLAN still has DNS records or split DNS domains; delete them first";
            return Err(Rejection::conflict("change_conflict", detail));
        }
        self.scratch.run(match step.kind {
            K::Cvlan => Command::Cvlan(CvlanCommand::Delete { tenant, id: CvlanId::of(id) }),
            K::Gateway => {
                Command::Gateway(GatewayCommand::Unset { tenant, cvlan: CvlanId::of(id) })
            }
            K::Node => Command::Node(NodeCommand::Delete { tenant, id: NodeId::of(id) }),
            K::Group => Command::Group(GroupCommand::Delete { tenant, id: GroupId::of(id) }),
            K::Route => Command::Route(RouteCommand::Delete { tenant, id: RouteId::of(id) }),
            K::Site => Command::Site(SiteCommand::Delete { tenant, id: SiteId::of(id) }),
            K::Name | K::Domain => {
                Command::Name(NameCommand::Delete { tenant, id: NameId::of(id) })
            }
            K::User => Command::User(UserCommand::Delete { tenant, id: UserId::of(id) }),
            K::Token => Command::Token(TokenCommand::Delete { tenant, id: TokenId::of(id) }),
            K::ApiKey => Command::ApiKey(ApiKeyCommand::Delete { tenant, id: ApiKeyId::of(id) }),
            kind => return Err(not_restorable(kind)),
        })
    }

    pub(super) fn rename(
        &mut self,
        kind: ResourceKind,
        id: &str,
        name: String,
    ) -> Result<(), Rejection> {
        let (tenant, name) = (self.tenant, Some(name));
        self.scratch.run(match kind {
            ResourceKind::Tenant => Command::Tenant(TenantCommand::Update { id: tenant, name }),
            ResourceKind::Cvlan => {
                Command::Cvlan(CvlanCommand::Update { tenant, id: CvlanId::of(id), name })
            }
            ResourceKind::Node => {
                let id = NodeId::of(id);
                Command::Node(NodeCommand::Update { tenant, id, name, status: None })
            }
            ResourceKind::Group => {
                let request = v1::GroupUpdateRequest { name, ..Default::default() };
                Command::Group(GroupCommand::Update { tenant, id: GroupId::of(id), request })
            }
            kind => return Err(not_restorable(kind)),
        })
    }

    fn create_or_update(&mut self, step: &Step<'_>) -> Result<(), Rejection> {
        let (tenant, id, target) = (self.tenant, step.item.id.as_str(), step.target());
        let text = |field| target.text(field).to_owned();
        let command = match (step.kind, step.action) {
            (kind @ ResourceKind::Tenant, Action::Update) => {
                return self.rename(kind, id, text("name"));
            }
            (ResourceKind::Cvlan, action) => {
                let id = CvlanId::of(id);
                if action == Action::Create {
                    let [name, ipv4, ipv6] = ["name", "ipv4", "ipv6"].map(text);
                    let create =
                        CvlanCommand::Create { tenant, id, name, ipv4, ipv6, global_id: [0; 5] };
                    self.scratch.run(Command::Cvlan(create))?;
                }
                let approval = target.list("approval").first().map_or("off", String::as_str);
                let request = v1::CvlanUpdateRequest {
                    name: Some(text("name")),
                    self_service: Some(target.flag("selfService")),
                    approval: Some(approval.to_owned()),
                };
                Command::Cvlan(CvlanCommand::Change { tenant, id, request })
            }
            (ResourceKind::Gateway, _) => {
                let request = v1::GatewaySetRequest { vrouters: target.list("vrouters").to_vec() };
                Command::Gateway(GatewayCommand::Set { tenant, cvlan: CvlanId::of(id), request })
            }
            (ResourceKind::Node, Action::Create) => {
                let notes = create_node(&mut self.scratch, tenant, step, self.allows_fallback)?;
                self.notes.extend(notes);
                return Ok(());
            }
            (ResourceKind::Node, _) => return update_node(&mut self.scratch, tenant, step),
            (ResourceKind::Group, _) => return self.write_group(step, &target),
            (ResourceKind::Route, _) => return self.write_route(step, &target),
            (ResourceKind::Name | ResourceKind::Domain, _) => set_name(tenant, step),
            (ResourceKind::User, Action::Update) => {
                if step.changes.iter().any(|change| change.field != "role") {
                    let detail = "only a user's role is restored; use `cvlanctl user enable`, \
                                  `disable` or `link`";
                    return Err(Rejection::conflict("not_restorable", detail));
                }
                Command::User(UserCommand::Role { tenant, id: UserId::of(id), role: text("role") })
            }
            (kind, _) => return Err(not_restorable(kind)),
        };
        self.scratch.run(command)
    }

    fn write_group(&mut self, step: &Step<'_>, target: &Fields) -> Result<(), Rejection> {
        let (tenant, id) = (self.tenant, GroupId::of(&step.item.id));
        let [add_nodes, add_users] = [("nodes", ResourceKind::Node), ("users", ResourceKind::User)]
            .map(|(field, kind)| self.added_members(step, field, kind));
        let removed = |field| step.change(field).map(|it| it.before.clone()).unwrap_or_default();
        let mut lists = [removed("nodes"), removed("users"), add_nodes?, add_users?];
        let restored_source = step.new_text("source").filter(|source| !source.is_empty());
        if restored_source.is_some() {
            // The provider may have removed users since. The others return when they log in.
            let [.., add_users] = &mut lists;
            add_users.clear();
        }
        let mut is_first = true;
        while is_first || lists.iter().any(|list| !list.is_empty()) {
            let mut capacity = REQUEST_MEMBERS_MAX;
            let [remove_nodes, remove_users, add_nodes, add_users] = lists.each_mut().map(|list| {
                let chunk: Vec<_> = list.drain(..list.len().min(capacity)).collect();
                capacity -= chunk.len();
                chunk
            });
            let command = if is_first && step.action == Action::Create {
                let [name, description] =
                    ["name", "description"].map(|f| target.text(f).to_owned());
                let (nodes, users) = (add_nodes, add_users);
                let request = v1::GroupCreateRequest { name, description, nodes, users };
                GroupCommand::Create { tenant, id, request }
            } else {
                let request = v1::GroupUpdateRequest {
                    name: step.new_text("name"),
                    description: step.new_text("description"),
                    add_nodes,
                    remove_nodes,
                    add_users,
                    remove_users,
                    source: step.new_text("source").filter(|_| is_first),
                };
                GroupCommand::Update { tenant, id, request }
            };
            self.scratch.run(Command::Group(command))?;
            is_first = false;
        }
        if restored_source.is_some() && step.action == Action::Create {
            let request = v1::GroupUpdateRequest { source: restored_source, ..Default::default() };
            self.scratch.run(Command::Group(GroupCommand::Update { tenant, id, request }))?;
        }
        Ok(())
    }

    fn added_members(
        &mut self,
        step: &Step<'_>,
        field: &str,
        kind: ResourceKind,
    ) -> Result<Vec<String>, Rejection> {
        let mut added = step.change(field).map(|it| it.after.clone()).unwrap_or_default();
        let count = added.len();
        if self.is_lenient && self.allows_fallback {
            added.retain(|id| self.exists(kind, id).unwrap_or_default());
        }
        if added.len() < count {
            let detail = format!("{} of the {field} no longer exist", count - added.len());
            self.notes.push(note(step.item, field, "member_gone", &detail));
        }
        Ok(added)
    }

    fn write_route(&mut self, step: &Step<'_>, target: &Fields) -> Result<(), Rejection> {
        let (tenant, id) = (self.tenant, RouteId::of(&step.item.id));
        let text = |field| target.text(field).to_owned();
        // An approval cannot be revoked, so the route is advertised again instead.
        if step.action == Action::Update && step.new_flag("approved") == Some(false) {
            self.delete(step)?;
        }
        let mut request = v1::RouteUpdateRequest {
            via: step.new_text("via"),
            masquerade: Some(target.flag("masquerade")),
            description: Some(text("description")),
            approved: target.flag("approved").then_some(true),
            inbound: step.new_flag("inbound"),
        };
        if !self.exists(ResourceKind::Route, &step.item.id)? {
            request.inbound = target.flag("inbound").then_some(true);
            if target.list("approved").is_empty() {
                let v1::RouteUpdateRequest { masquerade, inbound, .. } = request;
                let (prefix, via, description) = (text("prefix"), text("via"), text("description"));
                let request =
                    v1::RouteCreateRequest { prefix, via, masquerade, description, inbound };
                return self.scratch.run(Command::Route(RouteCommand::Create {
                    tenant,
                    id,
                    request,
                }));
            }
            self.restore_advertisement(id, target)?;
        }
        self.scratch.run(Command::Route(RouteCommand::Update { tenant, id, request }))
    }

    /// Creates the route as its machine advertised it. It has no effect until it is approved.
    fn restore_advertisement(&mut self, id: RouteId, target: &Fields) -> Result<(), Rejection> {
        let Scratch { state, meta, .. } = &self.scratch;
        permit(state, &meta.actor, Permission::NetworkWrite, self.tenant)?;
        let (tenant, prefix) = (self.scratch.tenant(self.tenant)?, target.text("prefix"));
        let router = machine(tenant, target.text("via"))?;
        if tenant.routes_via(router.id).any(|(route, _)| route.prefix.to_string() == prefix) {
            let detail = format!("{} has another route to {prefix}; approve that one", router.name);
            return Err(Rejection::conflict("route_exists", detail));
        }
        check_limit("routes", "tenant", tenant.routes.len() + 1, ROUTES_MAX)?;
        let created = v1::RouteCreated {
            route_id: id.text(),
            cvlan_id: router.cvlan.text(),
            prefix: prefix.to_owned(),
            node_id: router.id.text(),
            masquerade: true,
            offered: true,
            ..v1::RouteCreated::default()
        };
        let body = Body::Route(v1::RouteEvent { kind: Some(route_event::Kind::Created(created)) });
        self.scratch.record(vec![Fact { tenant: self.tenant, body }]);
        Ok(())
    }
}
