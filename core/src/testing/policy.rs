//! Fixtures for access rules: a small tenant, and a compact rule syntax.

use crate::group::GroupCommand;
use crate::id::GroupId;
use crate::node::NodeCommand;
use crate::policy::PolicyCommand;
use crate::policy::draft::Draft;
use crate::policy::names::Names;
use crate::policy::rule::Policy;
use crate::state::{Node, TenantState};
use crate::testing::{World, cvlan_create, given, node, node_create, tenant};
use crate::{Command, Rejection};
use cvlan_proto::v1;
use uuid::Uuid;

pub const DBA: GroupId = GroupId(Uuid::from_u128(0x8001));

/// Tenant 1 has ann-1 and ann-2 of the group dba, ci with the tag ci and db with the tag db, all in its first
/// CVLAN, and far in another one.
pub fn world() -> World {
    let mut w = given();
    w.ok(cvlan_create(1, 11, "lab", "10.1.0.0/24", ""));
    for (n, name) in [(1, "ann-1"), (2, "ann-2"), (3, "ci"), (4, "db")] {
        w.ok(node_create(1, 1, n, name));
    }
    w.ok(node_create(1, 11, 5, "far"));
    for (n, tag) in [(3, "ci"), (4, "db")] {
        let (tenant, id, tags) = (tenant(1), node(n), vec![tag.to_owned()]);
        w.ok(Command::Node(NodeCommand::Tags { tenant, id, tags }));
    }
    let request = v1::GroupCreateRequest {
        name: "dba".into(),
        nodes: vec![node(1).text(), node(2).text()],
        ..v1::GroupCreateRequest::default()
    };
    w.ok(Command::Group(GroupCommand::Create { tenant: tenant(1), id: DBA, request }));
    w
}

pub fn tenant_state() -> TenantState {
    (*world().state.tenants[&tenant(1)]).clone()
}

pub fn node_named<'s>(tenant: &'s TenantState, name: &str) -> &'s Node {
    tenant.node_find(name).unwrap().unwrap()
}

pub fn names<'w>(w: &'w World, policy: &'w Policy) -> Names<'w> {
    Names { state: &w.state, tenant: &w.state.tenants[&tenant(1)], policy, shows_users: true }
}

/// Replaces the rules of tenant 1, and returns the event's number.
pub fn set_rules(w: &mut World, rules: &[&str]) -> u64 {
    let policy = w.first_tenant().policy();
    let draft = Draft::of(&names(w, &policy), &request(rules), w.now_ms);
    let change = draft.unwrap().change(&policy).unwrap();
    let tested = policy.edited;
    w.ok(Command::Policy(PolicyCommand::Change { tenant: tenant(1), tested, change }))[0].seq
}

/// `NAME allow|deny PORTS from A,B [except C] to D [except E]`
pub fn rule(text: &str) -> v1::PolicyRule {
    let mut words = text.split(' ');
    let name = words.next().unwrap().to_owned();
    let mut rule = v1::PolicyRule { name, ..v1::PolicyRule::default() };
    let mut end = "";
    while let (Some(word), Some(values)) = (words.next(), words.next()) {
        let list = match word {
            "allow" => &mut rule.allow,
            "deny" => &mut rule.deny,
            "from" => &mut rule.from,
            "to" => &mut rule.to,
            "except" if end == "from" => &mut rule.except,
            "except" if end == "to" => &mut rule.to_except,
            _ => panic!("{word:?} in {text:?}"),
        };
        *list = values.split(',').map(str::to_owned).collect();
        end = word;
    }
    rule
}

/// `NAME as ACCOUNTS from A,B [except C] to D [except E] [check PERIOD]`
pub fn ssh_rule(text: &str) -> v1::PolicySshRule {
    let mut parts = text.split(" check ");
    let v1::PolicyRule { name, allow, from, except, to, to_except, until, .. } =
        rule(&parts.next().unwrap().replace(" as ", " allow "));
    let check = parts.next().map(str::to_owned);
    v1::PolicySshRule {
        name,
        from,
        except,
        to,
        to_except,
        until,
        r#as: allow,
        check,
        ..Default::default()
    }
}

/// The value of a request's `ssh` or `set_ssh`.
pub fn ssh_section(rules: &[&str]) -> Option<v1::PolicySshRules> {
    Some(v1::PolicySshRules { items: rules.iter().map(|text| ssh_rule(text)).collect() })
}

/// Replaces the SSH rules of tenant 1, and returns the event's number.
pub fn set_ssh_rules(w: &mut World, rules: &[&str]) -> u64 {
    let policy = w.first_tenant().policy();
    let request = v1::PolicyUpdateRequest {
        remove_ssh: Some(Vec::from_iter(policy.ssh.iter().map(|it| it.name.to_string())).into()),
        set_ssh: ssh_section(rules),
        ..Default::default()
    };
    w.ok(update_command(w, &request).unwrap())[0].seq
}

/// The command for a request that updates the policy of tenant 1.
pub fn update_command(w: &World, request: &v1::PolicyUpdateRequest) -> Result<Command, Rejection> {
    let policy = w.first_tenant().policy();
    let draft = Draft::updated(&names(w, &policy), request, w.now_ms)?;
    let change = draft.change(&policy).unwrap_or_default();
    Ok(Command::Policy(PolicyCommand::Change { tenant: tenant(1), tested: policy.edited, change }))
}

/// Disables or enables the SSH rule of this name, or else the access rule.
pub fn set_disabled(w: &World, name: &str, is_disabled: bool) -> Command {
    let mut request = v1::PolicyUpdateRequest::default();
    let is_ssh = w.first_tenant().policy().all_ssh().any(|rule| *rule.name == *name);
    let edits = if is_ssh { &mut request.edit_ssh } else { &mut request.edit_rules };
    edits.push(v1::PolicyRuleEdit {
        name: name.to_owned(),
        disabled: Some(is_disabled),
        ..Default::default()
    });
    update_command(w, &request).unwrap()
}

/// Rules, and the service postgres.
pub fn request(rules: &[&str]) -> v1::PolicySetRequest {
    let postgres = v1::PolicyService { name: "postgres".into(), ports: vec!["tcp/5432".into()] };
    v1::PolicySetRequest {
        rules: rules.iter().map(|text| rule(text)).collect(),
        services: vec![postgres],
        tests: Vec::new(),
        ..v1::PolicySetRequest::default()
    }
}

/// Applies a request to a policy.
pub fn changed(
    w: &World,
    before: &Policy,
    request: &v1::PolicySetRequest,
) -> Result<Policy, Rejection> {
    let draft = Draft::of(&names(w, before), request, 0)?;
    Ok(draft.change(before).map_or_else(|| before.clone(), |change| before.with(&change)))
}

/// Applies a request to an empty policy.
pub fn policy_of(w: &World, request: &v1::PolicySetRequest) -> Result<Policy, Rejection> {
    changed(w, &Policy::empty(), request)
}

/// These rules for [`world`].
pub fn policy(rules: &[&str]) -> Policy {
    policy_of(&world(), &request(rules)).unwrap()
}
