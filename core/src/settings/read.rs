//! Reads the settings of each kind of resource from a state.

use crate::event::timestamp;
use crate::id::{
    ApiKeyId, CvlanId, GroupId, Key, NameId, NodeId, RouteId, SiteId, TenantId, TokenId, UserId,
};
use crate::policy::rule::{Policy, Rule, Test};
use crate::policy::selector::Term;
use crate::settings::dns::name_fields;
use crate::settings::fields::{Fields, ResourceKind};
use crate::state::{Node, Reached, Route, State, TenantState};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_proto::v1;
use std::collections::BTreeMap;

/// A resource's settings, and the labels under which a change lists it.
#[derive(Clone, Debug)]
pub(super) struct Resource {
    pub name: String,
    /// The name of its CVLAN.
    pub cvlan: String,
    pub fields: Fields,
}

fn named(name: impl ToString, fields: Fields) -> Resource {
    Resource { name: name.to_string(), cvlan: String::new(), fields }
}

/// RFC 3339, without loss.
fn time_text(ms: u64) -> String {
    let fraction = if ms.is_multiple_of(1000) { "Z".into() } else { format!(".{:03}Z", ms % 1000) };
    timestamp(ms).to_utc_text().replace(' ', "T").replace('Z', &fraction)
}

/// Reads any resource except the parts of the policy: see [`policy_parts`].
pub(super) fn read(
    state: &State,
    tenant: &TenantState,
    kind: ResourceKind,
    id: &str,
) -> Option<Resource> {
    let fields = Fields::default();
    let cvlan_name = |id| tenant.cvlans.get(&id).map_or("", |cvlan| &cvlan.record.name);
    let within = |cvlan, resource| Resource { cvlan: cvlan_name(cvlan).to_owned(), ..resource };
    Some(match kind {
        ResourceKind::Tenant => {
            named(&tenant.record.slug, fields.with("name", &tenant.record.name))
        }
        ResourceKind::Cvlan => {
            let cvlan = &tenant.cvlans.get(&CvlanId::of(id))?.record;
            let fields = fields.with("name", &cvlan.name).with("ipv4", cvlan.ipv4);
            let fields = fields
                .with_list("ipv6", cvlan.ipv6)
                .with_list("selfService", cvlan.self_service.then_some(true));
            named(&cvlan.name, fields.with_list("approval", cvlan.approval.if_on()))
        }
        ResourceKind::Gateway => {
            let gateway = tenant.gateways.get(&CvlanId::of(id))?;
            named(cvlan_name(gateway.cvlan), fields.with_list("vrouters", &*gateway.vrouters))
        }
        ResourceKind::Node => {
            let node = tenant.nodes.get(&NodeId::of(id))?;
            let token = tenant.replacements.get(&node.id);
            within(
                node.cvlan,
                named(&node.name, node_fields(node).with_list("replacedByToken", token)),
            )
        }
        ResourceKind::Group => {
            let group = tenant.groups.get(&GroupId::of(id))?;
            let fields = fields.with("name", &group.name).with("description", &group.description);
            let fields = fields.with_list("nodes", &group.nodes).with_list("users", &group.users);
            named(&group.name, fields.with_list("source", group.source_text(state)))
        }
        ResourceKind::Route => {
            let route = tenant.routes.get(&RouteId::of(id))?;
            within(route.cvlan, named(route.prefix, route_fields(route)))
        }
        ResourceKind::Site => {
            let site = tenant.sites.get(&SiteId::of(id))?;
            let network = tenant.routes.get(&site.route).map(|route| route.prefix);
            let fields = fields.with("name", &site.name).with("cvlan", site.cvlan);
            let fields = fields.with("remote", site.remote).with_list("network", network);
            within(site.cvlan, named(&site.name, fields))
        }
        ResourceKind::Name | ResourceKind::Domain => {
            let entry = tenant.names.get(NameId::of(id)).filter(|it| kind == it.kind().into())?;
            let name = entry.name.absolute(&tenant.cvlans.get(&entry.cvlan)?.record);
            within(entry.cvlan, named(name, name_fields(entry)))
        }
        ResourceKind::User => {
            let user = state.users.get(&UserId::of(id));
            let user = user.filter(|user| user.tenant == tenant.record.id)?;
            let provider = user.provider().and_then(|id| state.providers.get(&id));
            let fields = fields.with("name", &user.name).with("role", user.role.as_str());
            let fields = fields.with_list("provider", provider.map(|provider| &provider.name));
            named(&user.name, fields.with_list("disabled", user.disabled.then_some(true)))
        }
        ResourceKind::Token => {
            let token = tenant.tokens.get(&TokenId::of(id))?;
            let fields = fields.with("cvlan", token.cvlan).with_list("tags", &*token.tags);
            let fields = fields.with("maxUses", token.max_uses).with("note", &token.note);
            let fields = fields.with("expires", time_text(token.expires_ms));
            let fields = fields
                .with_list("ephemeral", token.is_ephemeral().then_some(true))
                .with_list("node", token.node_name())
                .with_list("address", token.address());
            within(token.cvlan, named(id.get(..8).unwrap_or(id), fields))
        }
        ResourceKind::ApiKey => {
            let key = state.api_keys.get(ApiKeyId::of(id));
            let key = key.filter(|key| key.tenant == tenant.record.id)?;
            let fields = fields.with("name", &key.name).with("role", key.role.as_str());
            named(&key.name, fields.with("expires", time_text(key.expires_ms)))
        }
        ResourceKind::Policy
        | ResourceKind::Service
        | ResourceKind::Subnet
        | ResourceKind::TagOwners
        | ResourceKind::Rule
        | ResourceKind::Test => return None,
    })
}

fn node_fields(node: &Node) -> Fields {
    let fields = Fields::default()
        .with("name", &node.name)
        .with("cvlan", node.cvlan)
        .with("ipv4", node.ipv4)
        .with_list("ipv6", node.ipv6)
        .with("status", node.status.setting().as_str())
        .with_list("owner", node.owner)
        .with_list("ephemeral", node.is_ephemeral().then_some(true))
        .with("description", node.details.description())
        .with_list("tags", &*node.tags);
    // A machine reports its own key and endpoints, and a vrouter those of a gateway.
    if node.enrolment.is_some() || node.reached == Reached::AsGateway {
        return fields;
    }
    fields
        .with("key", BASE64.encode(node.wg_key))
        .with_list("endpoints", &*node.endpoints)
        .with("throughGateway", node.reached == Reached::ThroughGateway)
        .with_list("exit", node.details.exit())
}

/// Only an advertised route has the field `approved`.
fn route_fields(route: &Route) -> Fields {
    Fields::default()
        .with("prefix", route.prefix)
        .with("via", route.via)
        .with("masquerade", route.masquerade)
        .with("inbound", route.inbound)
        .with_list("approved", route.offered.then_some(!route.awaits_approval))
        .with("description", &route.description)
}

/// The parts of a policy, by kind and id.
pub(super) type PolicyParts = BTreeMap<(ResourceKind, String), Fields>;

/// The id of the part that has the policy's own fields.
const POLICY_ID: &str = "policy";

/// Reads the policy's parts. `is_wanted` selects among the rules, of which there may be thousands.
pub(super) fn policy_parts(policy: &Policy, is_wanted: impl Fn(u32, &Rule) -> bool) -> PolicyParts {
    let mut parts = PolicyParts::new();
    let mut put = |kind, id: &str, fields| drop(parts.insert((kind, id.to_owned()), fields));
    let none = Fields::default;
    put(ResourceKind::Policy, POLICY_ID, none().with("routers", policy.routers.as_str()));
    for (name, ports) in &*policy.services {
        put(ResourceKind::Service, name, none().with_list("ports", ports));
    }
    for (name, prefixes) in &*policy.subnets {
        put(ResourceKind::Subnet, name, none().with_list("prefixes", prefixes));
    }
    for (tag, owners) in &*policy.tag_owners {
        put(ResourceKind::TagOwners, tag, none().with_list("owners", owners));
    }
    for (_, rule) in policy.rules.iter().filter(|(number, rule)| is_wanted(**number, rule)) {
        put(ResourceKind::Rule, &rule.name, rule_fields(rule));
    }
    for fields in policy.tests.iter().map(test_fields) {
        put(ResourceKind::Test, &test_text(&fields), fields);
    }
    parts
}

fn rule_fields(rule: &Rule) -> Fields {
    let v1::PolicyRule { name: _, allow, deny, from, except, to, to_except, until: _ } =
        rule.to_proto(Term::to_string);
    Fields::default()
        .with_list("allow", allow)
        .with_list("deny", deny)
        .with_list("from", from)
        .with_list("except", except)
        .with_list("to", to)
        .with_list("toExcept", to_except)
        .with_list("until", rule.until_ms.map(time_text))
}

pub(super) fn test_fields(test: &Test) -> Fields {
    let v1::PolicyTest { from, to, ports, expect } = test.to_proto(Term::to_string);
    let fields = Fields::default().with("expect", expect).with_list("ports", ports);
    fields.with_list("from", from).with_list("to", to)
}

/// A test has no name, so its text identifies it.
pub(super) fn test_text(fields: &Fields) -> String {
    let [expect, ports, from, to] =
        ["expect", "ports", "from", "to"].map(|field| fields.list(field).join(","));
    format!("{expect} {ports} from {from} to {to}")
}

/// The key under which the log tracks a resource's revision.
pub(super) fn key_of(tenant: TenantId, kind: ResourceKind, id: &str) -> Key {
    match kind {
        ResourceKind::Tenant => Key::Tenant(tenant),
        ResourceKind::Cvlan => Key::Cvlan(tenant, CvlanId::of(id)),
        ResourceKind::Gateway => Key::Gateway(tenant, CvlanId::of(id)),
        ResourceKind::Node => Key::Node(tenant, NodeId::of(id)),
        ResourceKind::Group => Key::Group(tenant, GroupId::of(id)),
        ResourceKind::Route => Key::Route(tenant, RouteId::of(id)),
        ResourceKind::Site => Key::Site(tenant, SiteId::of(id)),
        ResourceKind::Name | ResourceKind::Domain => Key::Name(tenant, NameId::of(id)),
        ResourceKind::User => Key::User(tenant, UserId::of(id)),
        ResourceKind::Token => Key::Token(tenant, TokenId::of(id)),
        ResourceKind::ApiKey => Key::ApiKey(tenant, ApiKeyId::of(id)),
        ResourceKind::Policy
        | ResourceKind::Service
        | ResourceKind::Subnet
        | ResourceKind::TagOwners
        | ResourceKind::Rule
        | ResourceKind::Test => Key::Policy(tenant),
    }
}

/// The parts of a node that a restore needs besides its settings.
pub(super) fn node_record(node: &Node) -> v1::NodeRecord {
    let [hostname, os, agent_version] = node.about().map(str::to_owned);
    let current = node.details.authorization();
    let authorization = v1::NodeAuthorization {
        owner_id: node.owner.map(|owner| owner.text()).unwrap_or_default(),
        key_expires_at: current.key_expires_ms.map(timestamp),
        awaits_approval: current.awaits_approval,
        expired: current.is_expired,
    };
    v1::NodeRecord {
        restored: Some(v1::NodeRestored {
            created_at: Some(timestamp(node.created_ms)),
            certs_valid_from: Some(timestamp(node.certs_valid_from_ms)),
        }),
        wg_public_key: node.wg_key.to_vec(),
        endpoints: node.endpoints.to_vec(),
        enrolment: node.enrolment.as_ref().map(|enrolment| v1::Enrolment {
            token_id: enrolment.token.text(),
            csr_key_hash: enrolment.csr_key_hash.to_vec(),
            nonce: Vec::new(),
            device_binding: enrolment.device_binding.to_vec(),
        }),
        about: Some(v1::NodeAbout { hostname, os, agent_version }),
        config: node.details.config().map(|issued| issued.config.clone()),
        authorization: Some(authorization).filter(|it| *it != v1::NodeAuthorization::default()),
    }
}
