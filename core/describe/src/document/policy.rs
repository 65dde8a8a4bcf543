//! Plans the section `policy`, which replaces all access rules.

use crate::document::access::widens_access;
use crate::document::export::{node_name, policy_settings};
use crate::document::path::invalid;
use crate::document::planner::Planner;
use cvlan_core::Command;
use cvlan_core::id::NodeId;
use cvlan_core::policy::PolicyCommand;
use cvlan_core::policy::draft::Draft;
use cvlan_core::policy::names::Names;
use cvlan_core::policy::replace::{Replacement, is_expired};
use cvlan_core::policy::rollback::policy_fact;
use cvlan_core::policy::rule::Policy;
use cvlan_core::policy::selector::Term;
use cvlan_core::policy::ssh_rule::{SshRule, access_rule_proto};
use cvlan_core::rejection::Rejection;
use cvlan_core::settings::ResourceKind;
use cvlan_core::state::ledger::Setting;
use cvlan_proto::v1;
use std::collections::BTreeSet;
use uuid::Uuid;

pub(super) fn plan_policy(
    planner: &mut Planner,
    request: &v1::PolicySetRequest,
) -> Result<(), Rejection> {
    note_kept_sections(planner, request);
    replace_policy(planner, request).map_err(with_path)
}

/// An older cvlanctl does not export these sections. Their access must not stay unnoticed.
fn note_kept_sections(planner: &mut Planner, request: &v1::PolicySetRequest) {
    let tenant = planner.original.clone();
    let policy = tenant.policy();
    let keeps_ssh = request.ssh.is_none() && policy.all_ssh().next().is_some();
    let keeps_approvers = request.auto_approvers.is_none() && !policy.auto_approvers.is_empty();
    for (section, is_kept) in [("ssh", keeps_ssh), ("autoApprovers", keeps_approvers)] {
        if is_kept {
            let detail = "this section of the policy stays unchanged, because the file lacks it; \
                to manage it in the file, export the settings again with a current cvlanctl";
            planner.note_about(
                ResourceKind::Tenant,
                &tenant.record.slug,
                section,
                "kept",
                detail.to_owned(),
            );
        }
    }
}

fn replace_policy(planner: &mut Planner, request: &v1::PolicySetRequest) -> Result<(), Rejection> {
    if request.confirm_within_seconds > 0 {
        return Err(invalid("remove confirmWithinSeconds, and use the parameter confirmWithin"));
    }
    if request.seen.is_some() || request.overwrite.is_some() {
        return Err(invalid("move `seen` to the settings, and `overwrite` to the request"));
    }
    let (state, tenant) = (planner.scratch.state.clone(), planner.tenant().clone());
    let (policy, now_ms) = (tenant.policy(), planner.scratch.context.present_ms());
    let names =
        Names { state: &state, tenant: &tenant, policy: &policy, shows_users: planner.shows_users };
    // An older version may have stored rules that fail today's validation.
    if *request == policy_settings(&names) {
        return Ok(());
    }
    check_node_names(planner, &names, request)?;
    let reduced = Reduced::new(planner, &names, request)?;
    let draft = Draft::of(&names, &reduced.request, now_ms);
    let draft = draft.map_err(|rejection| reduced.restore_position(rejection))?;
    let change = draft.change(&policy);
    note_disabled_rules(planner, &draft);
    let Some(change) = change.filter(|change| !is_only_expiry(&policy, change, now_ms)) else {
        return Ok(());
    };
    let (tenant, after) = (planner.tenant_id, policy.with(&change));
    Replacement { tenant, request, before: &policy, after: &after, now_ms }.check_base()?;
    let command = PolicyCommand::Change { tenant, tested: policy.edited, change };
    planner.scratch.run(Command::Policy(command))
}

/// Gives the planner's tenant a policy that the caller has validated.
pub(super) fn record_draft(planner: &mut Planner, draft: &Draft) {
    note_disabled_rules(planner, draft);
    let change = draft.change(&planner.tenant().policy());
    let fact = change.map(|it| policy_fact(planner.tenant_id, it));
    planner.scratch.record(Vec::from_iter(fact));
}

/// A rule that stays disabled is a difference between the document and the tenant.
fn note_disabled_rules(planner: &mut Planner, draft: &Draft) {
    let kinds = [
        (ResourceKind::Rule, &draft.kept_disabled),
        (ResourceKind::SshRule, &draft.kept_disabled_ssh),
    ];
    for (kind, names) in kinds {
        for name in names {
            let detail = "the rule will stay disabled, because the file omits `disabled`; write \
                `disabled: true` to agree, or `disabled: false` to enable the rule";
            planner.note_about(kind, name, "disabled", "rule_disabled", detail.to_owned());
            planner.kept_disabled.insert(Setting::new(kind.as_str(), name).field("disabled"));
        }
    }
}

/// Rejects `node:web` if it resolves to one machine while the document has another of that name that has yet to enrol.
/// Also rejects the name of a node whose owner the document does not name.
fn check_node_names(
    planner: &Planner,
    names: &Names<'_>,
    request: &v1::PolicySetRequest,
) -> Result<(), Rejection> {
    let ssh = Vec::from_iter(request.ssh.iter().flat_map(|it| &it.items).map(access_rule_proto));
    let rules = || request.rules.iter().chain(&ssh);
    // A name that a machine chose may restrict it.
    let named = rules().flat_map(|rule| {
        let grants = move |field| rule.deny.is_empty() == ["from", "to"].contains(&field);
        names
            .named_nodes(rule)
            .into_iter()
            .filter(move |(field, node)| node.owner.is_some() || grants(*field))
    });
    // The selectors of a listed machine are left out instead.
    let mut named = named.filter(|(_, node)| {
        node.owner.is_some() || !planner.absent_machines.contains(&node_name(names.tenant, node))
    });
    if let Some(detail) = named.find_map(|(_, node)| planner.mismatch(node)) {
        return Err(invalid(detail));
    }
    let listed = Absent::new(planner, names);
    let absent: BTreeSet<&str> =
        planner.absent_machines.iter().filter_map(|it| Some(it.split_once('/')?.1)).collect();
    let lists = rules().flat_map(|it| [&it.from, &it.except, &it.to, &it.to_except]);
    for term in lists.flatten().flat_map(|selector| selector.split('+')).map(str::trim) {
        let is_absent = term.strip_prefix("node:").is_some_and(|name| absent.contains(name));
        if is_absent && !listed.is_impostor(term) && names.selector(term).is_ok() {
            let detail =
                format!("{term} also names a machine that has yet to enrol; write {term}.CVLAN");
            return Err(invalid(detail));
        }
    }
    Ok(())
}

/// Returns true if the change only removes expired rules, as the leader is about to.
fn is_only_expiry(policy: &Policy, change: &v1::PolicyChanged, now_ms: u64) -> bool {
    let has_expired = |ended: &v1::PolicyRuleEnded| {
        policy.find_rule(ended.number).is_some_and(|rule| !rule.is_live(now_ms))
    };
    let keeps_live_ssh = change.ssh.as_ref().is_none_or(|section| {
        section.items.iter().map(SshRule::of).eq(policy.unexpired_ssh(now_ms).cloned())
    });
    let rest =
        v1::PolicyChanged { ended: Vec::new(), ssh: None, ssh_edits: None, ..change.clone() };
    keeps_live_ssh && rest == v1::PolicyChanged::default() && change.ended.iter().all(has_expired)
}

/// Starts the detail with the path of the item at fault. A test has its position instead of a name.
fn with_path(rejection: Rejection) -> Rejection {
    let Some(location) = &rejection.location else {
        let detail = format!("policy: {}", rejection.detail);
        let (kind, message) = ("policy".to_owned(), rejection.detail);
        let location = v1::ProblemLocation { kind, message, ..Default::default() };
        return Rejection { detail, location: Some(Box::new(location)), ..rejection };
    };
    let v1::ProblemLocation { kind, position, name, field, message } = &**location;
    let item = if name.is_empty() { position.to_string() } else { name.clone() };
    let separator = if field.is_empty() { "" } else { "." };
    let section = match kind.as_str() {
        "tag" => "tagOwners".to_owned(),
        "ssh_rule" => "ssh".to_owned(),
        _ => format!("{kind}s"),
    };
    Rejection {
        detail: format!("policy.{section}.{item}{separator}{field}: {message}"),
        ..rejection
    }
}

/// A policy without the selectors that name absent machines and users.
struct Reduced {
    request: v1::PolicySetRequest,
    /// The position in the document of each remaining rule.
    rule_positions: Vec<u32>,
    ssh_positions: Vec<u32>,
    test_positions: Vec<u32>,
}

impl Reduced {
    fn new(
        planner: &mut Planner,
        names: &Names<'_>,
        request: &v1::PolicySetRequest,
    ) -> Result<Self, Rejection> {
        let absent = Absent::new(planner, names);
        let mut reduced = Self {
            request: v1::PolicySetRequest {
                rules: Vec::new(),
                tests: Vec::new(),
                ..request.clone()
            },
            rule_positions: Vec::new(),
            ssh_positions: Vec::new(),
            test_positions: Vec::new(),
        };
        let disabled =
            BTreeSet::from_iter(names.policy.disabled_rules.values().map(|it| &*it.name));
        for (rule, position) in request.rules.iter().zip(1..) {
            if let Some(mut rule) =
                absent.reduce_rule(planner, ResourceKind::Rule, rule, position)?
            {
                // Unlike a policy file, a document also enables a deny rule that version 0.5 has disabled.
                if !rule.deny.is_empty() && disabled.contains(rule.name.as_str()) {
                    rule.disabled.get_or_insert(false);
                }
                reduced.request.rules.push(rule);
                reduced.rule_positions.push(position);
            }
        }
        reduced.reduce_ssh_rules(planner, &absent)?;
        for (mut test, position) in request.tests.iter().cloned().zip(1_u32..) {
            let (name, mut is_emptied) = (position.to_string(), false);
            for (field, list) in [("from", &mut test.from), ("to", &mut test.to)] {
                is_emptied |= absent.remove(planner, (ResourceKind::Test, &name, field), list);
            }
            if !is_emptied {
                reduced.request.tests.push(test);
                reduced.test_positions.push(position);
            }
        }
        for tag in reduced.request.tag_owners.iter_mut().flat_map(|section| &mut section.items) {
            absent.remove(planner, (ResourceKind::TagOwners, &tag.name, "owners"), &mut tag.owners);
        }
        for entry in
            reduced.request.auto_approvers.iter_mut().flat_map(|section| &mut section.items)
        {
            absent.remove(
                planner,
                (ResourceKind::AutoApprovers, &entry.name, "approvers"),
                &mut entry.approvers,
            );
        }
        Ok(reduced)
    }

    fn reduce_ssh_rules(
        &mut self,
        planner: &mut Planner,
        absent: &Absent<'_>,
    ) -> Result<(), Rejection> {
        let Some(section) = &mut self.request.ssh else { return Ok(()) };
        for (rule, position) in std::mem::take(&mut section.items).into_iter().zip(1..) {
            let reduced = absent.reduce_rule(
                planner,
                ResourceKind::SshRule,
                &access_rule_proto(&rule),
                position,
            )?;
            if let Some(v1::PolicyRule { from, to, .. }) = reduced {
                section.items.push(v1::PolicySshRule { from, to, ..rule });
                self.ssh_positions.push(position);
            }
        }
        Ok(())
    }

    fn restore_position(&self, mut rejection: Rejection) -> Rejection {
        if let Some(location) = &mut rejection.location {
            let positions = match ResourceKind::parse(&location.kind) {
                Some(ResourceKind::Test) => &self.test_positions,
                Some(ResourceKind::SshRule) => &self.ssh_positions,
                _ => &self.rule_positions,
            };
            let index = (location.position as usize).checked_sub(1);
            location.position = index.and_then(|at| positions.get(at)).copied().unwrap_or_default();
        }
        rejection
    }
}

/// Recognizes selectors that name a listed machine or user that does not exist, or a deleted resource by its id.
struct Absent<'n> {
    names: &'n Names<'n>,
    terms: BTreeSet<String>,
    /// The nodes that have a listed machine's name without being that machine.
    impostors: BTreeSet<NodeId>,
}

impl<'n> Absent<'n> {
    fn new(planner: &Planner, names: &'n Names<'n>) -> Self {
        let impostors = planner
            .absent_machines
            .iter()
            .filter_map(|it| Some(planner.any_node_named(it)?.id))
            .collect();
        Self { names, terms: planner.absent_terms(), impostors }
    }

    fn is_impostor(&self, term: &str) -> bool {
        let is_named = |id: &NodeId| self.impostors.contains(id) && !term.ends_with(&id.text());
        !self.impostors.is_empty()
            && self.names.selector(term).is_ok_and(|it| {
                it.0.iter().any(|term| matches!(term, Term::Node(id) if is_named(id)))
            })
    }

    fn matches(&self, selector: &str) -> bool {
        selector.split('+').map(str::trim).any(|term| {
            let (kind, name) = term.split_once(':').unwrap_or_default();
            let is_id = ["node", "user", "cvlan"].contains(&kind) && name.parse::<Uuid>().is_ok();
            let is_ambiguous = || kind == "node" && self.names.tenant.node_find(name).is_err();
            (is_id || self.terms.contains(term))
                && self.names.selector(term).is_err()
                && !is_ambiguous()
                || self.is_impostor(term)
        })
    }

    /// Removes the absent selectors from a list, with a note for each. Returns true if that removed the last one.
    fn remove(
        &self,
        planner: &mut Planner,
        (kind, name, field): (ResourceKind, &str, &str),
        list: &mut Vec<String>,
    ) -> bool {
        let was_empty = list.is_empty();
        for selector in list.extract_if(.., |selector| self.matches(selector)) {
            let detail =
                format!("{selector} does not exist, so it is left out; apply again once it exists");
            planner.note_about(kind, name, field, "reference_missing", detail);
        }
        list.is_empty() && !was_empty
    }

    /// The rule without its absent selectors; `None` if it has expired, or would then match nothing.
    fn reduce_rule(
        &self,
        planner: &mut Planner,
        kind: ResourceKind,
        rule: &v1::PolicyRule,
        position: u32,
    ) -> Result<Option<v1::PolicyRule>, Rejection> {
        if is_expired(rule, planner.scratch.context.present_ms()) {
            planner.note_about(
                kind,
                &rule.name,
                "",
                "rule_expired",
                "`until` is in the past, so the rule is skipped; remove it, or set a later \
                     time"
                    .to_owned(),
            );
            return Ok(None);
        }
        let (mut reduced, is_deny, mut is_emptied) = (rule.clone(), !rule.deny.is_empty(), false);
        for (field, is_exception, list) in [
            ("from", false, &mut reduced.from),
            ("except", true, &mut reduced.except),
            ("to", false, &mut reduced.to),
            ("toExcept", true, &mut reduced.to_except),
        ] {
            let restricts = is_deny != is_exception;
            if let Some(selector) = list.iter().find(|it| restricts && self.matches(it)) {
                let rejection = widens_access(selector, &rule.name);
                let location = v1::ProblemLocation {
                    kind: kind.as_str().to_owned(),
                    position,
                    name: rule.name.clone(),
                    field: field.to_owned(),
                    message: rejection.detail.clone(),
                };
                return Err(Rejection { location: Some(Box::new(location)), ..rejection });
            }
            let item = (kind, rule.name.as_str(), field);
            is_emptied |= self.remove(planner, item, list) && !is_exception;
        }
        planner.skipped.extend(is_emptied.then(|| (kind, rule.name.clone())));
        Ok((!is_emptied).then_some(reduced))
    }
}
