//! Applies the policy's steps of a change set as one change of the access rules.

use crate::id::Seq;
use crate::nouns::Command;
use crate::nouns::policy::{EDITED, PolicyCommand};
use crate::policy::draft::Draft;
use crate::policy::rule::{Policy, Rule, Test};
use crate::policy::selector::{Pairs, Selector, Term};
use crate::policy::ssh_rule::{SshRule, parse_check};
use crate::policy::subnet::Routers;
use crate::rejection::Rejection;
use crate::settings::fields::{Action, Fields, ResourceKind};
use crate::settings::policy_parts::{test_fields, test_text};
use crate::settings::step::{Step, note};
use crate::settings::write::Writer;
use cvlan_base::policy::port::Ports;
use cvlan_proto::Timestamp;
use cvlan_proto::v1::{self, ChangeNote};
use serde::Deserialize as _;
use serde::de::value::{Error, StrDeserializer};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(super) fn write_policy(writer: &mut Writer, steps: &[Step<'_>]) -> Result<(), Rejection> {
    let (tenant, now_ms) = (writer.tenant, writer.scratch.context.present_ms());
    let current = writer.scratch.tenant(tenant)?.policy();
    let (mut policy, mut notes) = ((*current).clone(), Vec::new());
    edit_rules(&mut policy, steps, now_ms, &mut notes);
    edit_ssh_rules(&mut policy, steps, now_ms, &mut notes);
    edit_tests(&mut policy, steps);
    edit_definitions(&mut policy, steps, &mut notes)?;
    if !writer.is_lenient
        && let Some(in_use) = notes.iter().find(|note| note.code == IN_USE)
    {
        return Err(conflict(format!("{} {}: {}", in_use.kind, in_use.name, in_use.detail)));
    }
    check_services(&policy, now_ms)?;
    let draft = Draft::restore(&policy, now_ms);
    draft.check_size(&current)?;
    if let Some(change) = draft.change(&current) {
        // The caller has run the policy's tests on the result of the whole change set.
        let command = PolicyCommand::Change { tenant, tested: Seq(u64::MAX), change };
        writer.scratch.run(Command::Policy(command)).map_err(|rejection| match rejection.code {
            EDITED => conflict(
                "the resulting policy refers to a group or subnet that does not exist; create or \
                 restore that group or subnet first",
            ),
            _ => rejection,
        })?;
    }
    writer.notes.append(&mut notes);
    Ok(())
}

const IN_USE: &str = "in_use";

fn conflict(detail: impl Into<String>) -> Rejection {
    Rejection::conflict("change_conflict", detail)
}

fn of_kind<'s>(steps: &'s [Step<'s>], kind: ResourceKind) -> impl Iterator<Item = &'s Step<'s>> {
    steps.iter().filter(move |step| step.kind == kind)
}

/// New rules get provisional numbers. [`Draft::change`] assigns the real ones.
fn edit_rules(policy: &mut Policy, steps: &[Step<'_>], now_ms: u64, notes: &mut Vec<ChangeNote>) {
    let numbers: BTreeMap<Arc<str>, u32> =
        policy.numbered_rules().map(|(number, rule)| (rule.name.clone(), *number)).collect();
    for (step, unused) in of_kind(steps, ResourceKind::Rule).zip(policy.last_number + 1..) {
        let number = numbers.get(step.item.id.as_str()).copied().unwrap_or(unused);
        if step.action == Action::Delete {
            policy.remove_rule(number);
            continue;
        }
        let rule = rule_of(&step.item.id, &step.target());
        if !rule.is_live(now_ms) {
            notes.push(expiry_note(step));
        }
        policy.insert_rule(number, rule);
    }
}

pub(super) fn rule_of(name: &str, fields: &Fields) -> Rule {
    let list = |field| fields.list(field).to_vec();
    // A time that cannot be read has passed, so that the rule does not become permanent.
    let time = |text: &String| {
        Timestamp::deserialize(StrDeserializer::<Error>::new(text)).unwrap_or_default()
    };
    Rule::of(&v1::PolicyRule {
        name: name.to_owned(),
        allow: list("allow"),
        deny: list("deny"),
        from: list("from"),
        except: list("except"),
        to: list("to"),
        to_except: list("toExcept"),
        until: fields.list("until").first().map(time),
        description: fields.list("description").first().cloned(),
        disabled: Some(fields.flag("disabled")),
    })
}

fn expiry_note(step: &Step<'_>) -> ChangeNote {
    note(
        step.item,
        "until",
        "rule_expired",
        "the rule has expired in the meantime, so it has no effect; add it again with a later \
         `until` if it is still needed",
    )
}

fn edit_ssh_rules(
    policy: &mut Policy,
    steps: &[Step<'_>],
    now_ms: u64,
    notes: &mut Vec<ChangeNote>,
) {
    let mut rules = BTreeMap::from_iter(policy.all_ssh().map(|it| (it.name.clone(), it.clone())));
    for step in of_kind(steps, ResourceKind::SshRule) {
        if step.action == Action::Delete {
            rules.remove(step.item.id.as_str());
            continue;
        }
        let rule = ssh_rule_of(&step.item.id, &step.target());
        if !rule.is_live(now_ms) {
            notes.push(expiry_note(step));
        }
        rules.insert(rule.name.clone(), rule);
    }
    policy.set_ssh(rules.into_values());
}

pub(super) fn ssh_rule_of(name: &str, fields: &Fields) -> SshRule {
    let Rule { name, pairs, until_ms, description, is_disabled, .. } = rule_of(name, fields);
    let check_ms = fields.list("check").first().map(|text| parse_check(text).unwrap_or_default());
    SshRule {
        name,
        pairs,
        accounts: fields.list("as").to_vec(),
        check_ms,
        until_ms,
        description,
        is_disabled,
    }
}

fn edit_tests(policy: &mut Policy, steps: &[Step<'_>]) {
    let (deleted, created): (Vec<_>, Vec<_>) =
        of_kind(steps, ResourceKind::Test).partition(|step| step.action == Action::Delete);
    let deleted: BTreeSet<&String> = deleted.iter().map(|step| &step.item.id).collect();
    let kept = policy.tests.iter().filter(|test| !deleted.contains(&test_text(&test_fields(test))));
    let created = created.iter().map(|step| {
        let fields = step.target();
        let [from, to, ports] = ["from", "to", "ports"].map(|field| fields.list(field).to_vec());
        let expect = fields.text("expect").to_owned();
        let ssh = fields.list("ssh").first().cloned();
        Test::of(&v1::PolicyTest { from, to, ports, expect, ssh })
    });
    policy.tests = kept.cloned().chain(created).collect();
}

/// The ports and the selectors of each rule and test.
fn references(policy: &Policy) -> impl Iterator<Item = (&[String], &Pairs)> {
    let rules = policy.all_rules().map(|rule| (&*rule.ports, &rule.pairs));
    rules.chain(policy.tests.iter().map(|test| (&*test.ports, &test.pairs)))
}

/// Edits the services, the subnets, the tag owners, the approvers and the mode. A definition that is still in use stays.
fn edit_definitions(
    policy: &mut Policy,
    steps: &[Step<'_>],
    notes: &mut Vec<ChangeNote>,
) -> Result<(), Rejection> {
    let mut used = BTreeSet::new();
    for (ports, pairs) in references(policy) {
        used.extend(ports.iter().map(|name| (ResourceKind::Service, name.clone())));
        used.extend(pairs.terms().filter_map(|term| match term {
            Term::Subnet(name) => Some((ResourceKind::Subnet, name.to_string())),
            _ => None,
        }));
    }
    for step in steps {
        let (name, target) = (step.item.id.clone(), step.target());
        match (step.kind, step.action) {
            (kind, Action::Delete) if used.contains(&(kind, name.clone())) => {
                notes.push(note(
                    step.item,
                    "",
                    IN_USE,
                    "this resource is not deleted, because a newer rule or test refers to it; \
                     to delete it, first remove that reference",
                ));
            }
            (ResourceKind::Service, Action::Delete) => {
                Arc::make_mut(&mut policy.services).remove(&name);
            }
            (ResourceKind::Service, _) => {
                Arc::make_mut(&mut policy.services).insert(name, target.list("ports").to_vec());
            }
            (ResourceKind::Subnet, Action::Delete) => {
                Arc::make_mut(&mut policy.subnets).remove(&name);
            }
            (ResourceKind::Subnet, _) => {
                let prefixes = target.list("prefixes").iter().filter_map(|text| text.parse().ok());
                Arc::make_mut(&mut policy.subnets).insert(name, prefixes.collect());
            }
            (ResourceKind::TagOwners, Action::Delete) => {
                Arc::make_mut(&mut policy.tag_owners).remove(&name);
            }
            (ResourceKind::TagOwners, _) => {
                let owners = target.list("owners").iter().filter_map(|text| text.parse().ok());
                Arc::make_mut(&mut policy.tag_owners).insert(name, owners.collect());
            }
            (ResourceKind::AutoApprovers, Action::Delete) => {
                Arc::make_mut(&mut policy.auto_approvers).remove(&name);
            }
            (ResourceKind::AutoApprovers, _) => {
                let approvers = target.list("approvers").iter().map(|text| Selector::of(text));
                Arc::make_mut(&mut policy.auto_approvers).insert(name, approvers.collect());
            }
            (ResourceKind::Policy, Action::Update) => {
                policy.routers = Routers::parse(target.text("routers")).map_err(conflict)?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// A rule whose service is missing would match no port, and a deny would silently stop blocking.
fn check_services(policy: &Policy, now_ms: u64) -> Result<(), Rejection> {
    let rules = policy.unexpired(now_ms).flat_map(|rule| &rule.ports);
    let mut ports = rules.chain(policy.tests.iter().flat_map(|test| &test.ports));
    match ports.find(|name| !policy.services.contains_key(*name) && Ports::parse(name).is_err()) {
        Some(name) => Err(conflict(format!(
            "service {name} does not exist, but a rule or test uses it; add the service to the \
             policy first"
        ))),
        None => Ok(()),
    }
}
