//! A tenant's access rules as stored in the log. [`crate::policy`] defines their semantics.
//!
//! ```text
//!  a user changes rules, a group or tags ─► the receiving controller runs the tests, on all machines ─► command
//!  ─► decide: has a user changed any of these since? ─ yes ─► refused, and the tests run again
//! ```
//! Registrations are never rejected by policy tests, because machines get their tags from their
//! token.
//!
//! Once a tenant has its own rules, they are sent to its machines and determine their peers: see
//! `sync/network_map.rs`.

use crate::Command;
use crate::auth::access::{Permission, permit, tenant_unknown};
use crate::auth::forward_policy::TrustedSender;
use crate::crypto::cluster_key::Secret;
use crate::effects::{Effects, EventOrigin};
#[cfg(feature = "test-support")]
use crate::event::timestamp;
use crate::event::{Fact, LEVEL_11, LEVEL_14, Stamp, check_revision};
use crate::id::{Key, NodeId, Seq, TenantId};
use crate::machine::{Context, Unreadable};
use crate::meta::Meta;
use crate::noun::{Noun, not_nestable};
use crate::nouns::node::NodeCommand;
use crate::policy::carry_over::carry_over;
#[cfg(feature = "test-support")]
use crate::policy::draft::Draft;
#[cfg(feature = "test-support")]
use crate::policy::names::Names;
use crate::policy::own_name;
use crate::policy::rollback::{depends_on_pending, policy_fact, roll_back_rules};
use crate::policy::rule::{
    PendingRules, Policy, RULES_MAX, SERVICES_MAX, TESTS_MAX, needs_level_11,
};
use crate::policy::selector::Term;
use crate::policy::ssh_rule::{SSH_RULES_MAX, ssh_change};
use crate::policy::tenant::relabel;
use crate::rejection::{Rejection, level_needed};
#[cfg(feature = "test-support")]
use crate::rng::Rng;
use crate::state::saved_row::{self, Rows};
use crate::state::{State, TenantState};
use cvlan_proto::v1::{self, Event, event::Body, saved_row::Row};
use cvlan_proto::v1::{node_event, policy_event::Kind};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The code of a rejection after which the tests must run again.
pub const EDITED: &str = "policy_edited";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "most policy commands are changes")]
pub enum PolicyCommand {
    /// Adds and removes rules, services and tests.
    Change {
        tenant: TenantId,
        /// The last event of the state that the tests ran on.
        tested: Seq,
        /// The event to write.
        #[serde(with = "crate::proto_serde")]
        change: v1::PolicyChanged,
    },
    /// A user's change of a group or of tags, checked against the policy tests.
    Tested {
        tenant: TenantId,
        /// The last event of the state that the tests ran on.
        tested: Seq,
        command: Box<Command>,
    },
    /// Issued by the leader: removes expired rules, and ends a rollback timer from below feature
    /// level 8.
    Expire { tenant: TenantId },
    /// A user confirms the change that is awaiting confirmation, or rolls it back immediately.
    Confirm {
        tenant: TenantId,
        /// True to roll back to the previous rules.
        take_back: bool,
    },
}

/// Rejects a change that was tested against a state older than the last edit.
pub(crate) fn check_tested(policy: &Policy, tested: Seq) -> Result<(), Rejection> {
    if policy.edited <= tested {
        return Ok(());
    }
    let detail =
        "rules, groups or tags changed while the tests ran; nothing was changed, so try again";
    Err(Rejection::conflict(EDITED, detail))
}

/// Checks a policy's invariants. The error describes the first violation.
fn check_invariants(tenant: &TenantState, policy: &Policy) -> Result<(), String> {
    let names: BTreeSet<_> = policy.all_rules().map(|rule| &rule.name).collect();
    if names.len() != policy.all_rules().count() || names.len() > RULES_MAX {
        return Err(format!("names of {} rules", policy.all_rules().count()));
    }
    let ssh_names = BTreeSet::from_iter(policy.all_ssh().map(|rule| &rule.name));
    if ssh_names.len() != policy.all_ssh().count() || ssh_names.len() > SSH_RULES_MAX {
        return Err(format!("names of {} SSH rules", policy.all_ssh().count()));
    }
    if policy.tests.len() > TESTS_MAX || policy.services.len() > SERVICES_MAX {
        return Err(format!("{} tests, {} services", policy.tests.len(), policy.services.len()));
    }
    if policy.numbered_rules().any(|(number, _)| *number > policy.last_number) {
        return Err(format!("numbers of rules beyond {}", policy.last_number));
    }
    let is_missing = |term: &&Term| match term {
        Term::Group(id) => !tenant.groups.contains_key(id),
        Term::Subnet(name) => !policy.subnets.contains_key(&**name),
        _ => false,
    };
    match policy.terms().find(is_missing) {
        Some(term) => Err(format!("{term} does not exist")),
        None => Ok(()),
    }
}

fn policy_row(policy: &Policy) -> v1::SavedPolicy {
    let v1::PolicyChanged {
        added,
        services,
        tests,
        subnets,
        routers,
        tag_owners,
        auto_approvers,
        ssh,
        ..
    } = policy.to_full_change();
    v1::SavedPolicy {
        rules: added,
        services: services.map(|services| services.items).unwrap_or_default(),
        tests: tests.map(|tests| tests.items).unwrap_or_default(),
        last_number: policy.last_number,
        updated_ms: policy.updated_ms,
        revision: policy.revision.0,
        edited: policy.edited.0,
        confirm_by_ms: policy.pending.as_ref().map(|pending| pending.until_ms).unwrap_or_default(),
        before_trial: policy.pending.as_ref().map(|pending| Box::new(policy_row(&pending.before))),
        subnets,
        routers,
        tag_owners: tag_owners.map(|section| *section),
        auto_approvers: auto_approvers.map(|section| *section),
        ssh: ssh.map(|section| *section),
    }
}

fn policy_from_row(row: v1::SavedPolicy) -> Policy {
    let mut policy = Policy::empty();
    policy.change(&v1::PolicyChanged {
        added: row.rules,
        services: Some(v1::PolicyServices { items: row.services }),
        tests: Some(v1::PolicyTests { items: row.tests }),
        subnets: row.subnets,
        routers: row.routers,
        tag_owners: row.tag_owners.map(Box::new),
        auto_approvers: row.auto_approvers.map(Box::new),
        ssh: row.ssh.map(Box::new),
        ..v1::PolicyChanged::default()
    });
    let pending = |before: Box<v1::SavedPolicy>| {
        Arc::new(PendingRules { until_ms: row.confirm_by_ms, before: policy_from_row(*before) })
    };
    Policy {
        last_number: row.last_number,
        updated_ms: row.updated_ms,
        revision: Seq(row.revision),
        edited: Seq(row.edited),
        pending: row.before_trial.map(pending),
        ..policy
    }
}

/// Builds the change that removes expired rules, or that ends a timer from below feature level 8.
fn expiry_change(tenant: &TenantState, now_ms: u64) -> Option<v1::PolicyChanged> {
    let policy = tenant.policy();
    let is_due = policy.pending.as_ref().is_some_and(|pending| pending.until_ms <= now_ms);
    if is_due && tenant.pending_rules_change().is_none() {
        return roll_back_rules(&policy, now_ms);
    }
    let expired_rules = policy.numbered_rules().filter(|(_, rule)| !rule.is_live(now_ms));
    let ended = expired_rules
        .map(|(number, rule)| v1::PolicyRuleEnded { number: *number, name: rule.name.to_string() });
    let ended: Vec<_> = ended.collect();
    let ssh = Vec::from_iter(policy.all_ssh().cloned());
    let remaining = Vec::from_iter(policy.unexpired_ssh(now_ms).cloned());
    let changed = v1::PolicyChanged { ended, ..ssh_change(&ssh, &remaining) };
    (changed != v1::PolicyChanged::default()).then_some(changed)
}

/// Sets an SSH rule with the selectors of `rule`, and sometimes removes one.
#[cfg(feature = "test-support")]
fn random_ssh_request(
    rng: &mut Rng,
    policy: &Policy,
    rule: v1::PolicyRule,
) -> v1::PolicyUpdateRequest {
    let accounts = ["root", "deploy", "non-root"].map(str::to_owned);
    let rule = v1::PolicySshRule {
        name: rule.name,
        from: rule.from,
        except: if rng.one_in(3) { rule.except } else { Vec::new() },
        to: rule.to,
        to_except: Vec::new(),
        until: rule.until,
        r#as: Vec::from_iter(rng.pick(accounts.iter()).cloned()),
        check: rng.one_in(3).then(|| format!("{}h", 1 + rng.below(2))),
        ..Default::default()
    };
    let removed = rng.pick(policy.ssh.iter()).filter(|_| rng.one_in(2));
    v1::PolicyUpdateRequest {
        set_ssh: Some(v1::PolicySshRules { items: vec![rule] }),
        remove_ssh: removed.map(|rule| vec![rule.name.to_string()].into()),
        ..Default::default()
    }
}

impl PolicyCommand {
    /// The command's tenant, if the actor may run the command there.
    pub(crate) fn permitted_tenant<'s>(
        &self,
        state: &'s State,
        meta: &Meta,
    ) -> Result<&'s TenantState, Rejection> {
        let (Self::Change { tenant, .. }
        | Self::Tested { tenant, .. }
        | Self::Expire { tenant }
        | Self::Confirm { tenant, .. }) = self;
        // A user's change of their own node checks its own permission.
        let is_self_service = matches!(self, Self::Tested { command, .. } if matches!(**command, Command::Node(NodeCommand::Own(_))));
        if !is_self_service {
            permit(state, &meta.actor, Permission::PolicyWrite, *tenant)?;
        }
        Ok(state.tenants.get(tenant).ok_or_else(tenant_unknown)?)
    }
}

impl Noun for PolicyCommand {
    type Event = v1::PolicyEvent;
    type Row = v1::SavedPolicy;

    fn decide(&self, state: &State, ctx: &Context, meta: &Meta) -> Result<Vec<Fact>, Rejection> {
        let tenant_state = self.permitted_tenant(state, meta)?;
        let policy = tenant_state.policy();
        let change = match self {
            Self::Change { tested, change, .. } => {
                check_revision(meta, policy.revision)?;
                check_tested(&policy, *tested)?;
                // A plan runs this too. An older leader would ignore `disabled` in the planned change set.
                if needs_level_11(change) {
                    level_needed(ctx.level, LEVEL_11)?;
                }
                // A group may have been deleted before there was a policy that could refer to it.
                check_invariants(tenant_state, &policy.with(change))
                    .map_err(|fault| Rejection::conflict(EDITED, format!("{fault}; try again")))?;
                let is_change = *change != v1::PolicyChanged::default();
                let pending =
                    policy.pending.as_ref().filter(|_| is_change && change.confirm_by.is_none());
                if let Some(pending) = pending {
                    if ctx.level < LEVEL_14 {
                        return Err(depends_on_pending("the rules"));
                    }
                    let carried = carry_over(&pending.before, &policy, &policy.with(change));
                    carried.dependency.map_or(Ok(()), |it| Err(depends_on_pending(&it)))?;
                }
                let outlasts_rollback = pending.map(|_| true);
                is_change.then(|| v1::PolicyChanged { outlasts_rollback, ..change.clone() })
            }
            Self::Expire { .. } => expiry_change(tenant_state, ctx.present_ms()),
            Self::Tested { .. } | Self::Confirm { .. } => return Err(not_nestable()),
        };
        Ok(Vec::from_iter(change.map(|change| policy_fact(tenant_state.record.id, change))))
    }

    fn weight(&self) -> usize {
        match self {
            Self::Tested { command, .. } => command.weight(),
            Self::Change { .. } | Self::Expire { .. } | Self::Confirm { .. } => 1,
        }
    }

    fn forward_policy(&self) -> (TrustedSender, &'static str) {
        match self {
            Self::Change { .. } => (TrustedSender::User, "policy.change"),
            Self::Tested { command, .. } => command.forward_policy(),
            Self::Expire { .. } => (TrustedSender::None, "policy.expire"),
            Self::Confirm { .. } => (TrustedSender::User, "policy.confirm"),
        }
    }

    fn apply(state: &mut State, stamp: Stamp, tenant: TenantId, event: &v1::PolicyEvent) {
        let Some(tenant) = state.tenant_mut(tenant) else { return };
        if let Some(Kind::Changed(change)) = &event.kind {
            let current = tenant.policy();
            let mut policy = current.with(change);
            if let Some(pending) = current.pending.as_ref().filter(|_| change.outlasts_rollback()) {
                let before = carry_over(&pending.before, &current, &policy).confirmed;
                policy.pending =
                    Some(Arc::new(PendingRules { before, until_ms: pending.until_ms }));
            }
            (policy.updated_ms, policy.revision, policy.edited) =
                (stamp.time_ms, stamp.seq, stamp.seq);
            let published_names = tenant.publishes_own_names();
            tenant.policy = Some(Arc::new(policy));
            if tenant.publishes_own_names() != published_names {
                own_name::republish(tenant, stamp.seq);
            }
        }
    }

    fn follow(state: &mut State, tenant: TenantId, event: &Event) {
        own_name::follow_user(state, tenant, event);

        let is_edit = match &event.body {
            Some(Body::Group(_)) => true,
            // Such a policy needs feature level 8, so earlier logs fold as before.
            Some(Body::Route(_)) => {
                let policy = state.tenants.get(&tenant).and_then(|tenant| tenant.policy.as_ref());
                policy.is_some_and(|policy| policy.tests_addresses())
            }
            Some(Body::Node(v1::NodeEvent { kind })) => match kind {
                Some(
                    node_event::Kind::TagsChanged(_)
                    | node_event::Kind::OwnerChanged(_)
                    | node_event::Kind::AddressChanged(_),
                ) => true,
                // Its tags come from a user, unless it is enrolling with a token.
                Some(node_event::Kind::Created(e)) => {
                    crate::nouns::node::token_of(e).is_none() || e.restored.is_some()
                }
                _ => false,
            },
            _ => false,
        };
        let has_policy = |tenant: &Arc<TenantState>| tenant.policy.is_some();
        if !is_edit || !state.tenants.get(&tenant).is_some_and(has_policy) {
            return;
        }
        let policy = state.tenant_mut(tenant).and_then(|tenant| tenant.policy.as_mut());
        if let Some(policy) = policy.map(Arc::make_mut) {
            policy.edited = Seq(event.seq);
        }
        if let Some(Body::Node(v1::NodeEvent { kind: Some(kind) })) = &event.body
            && let node_event::Kind::TagsChanged(v1::NodeTagsChanged { node_id, .. })
            | node_event::Kind::OwnerChanged(v1::NodeOwnerChanged { node_id, .. })
            | node_event::Kind::AddressChanged(v1::NodeAddressChanged { node_id, .. }) = kind
            && let Some(tenant) = state.tenant_mut(tenant)
        {
            relabel(tenant, &[NodeId::of(node_id)], Seq(event.seq));
        }
    }

    fn touched(tenant: TenantId, _: &v1::PolicyEvent) -> Vec<Key> {
        vec![Key::Policy(tenant)]
    }

    fn effects(_: EventOrigin, event: &v1::PolicyEvent) -> Effects {
        match &event.kind {
            Some(Kind::Changed(e)) if !e.trial_end.is_empty() => Effects::NONE
                .without_rollback("a confirmation or rollback is final, and cannot be rolled back"),
            Some(Kind::Changed(_)) | None => Effects::NONE,
        }
    }

    fn updated_tenant(&self) -> Option<TenantId> {
        // `carry_over` covers an edit of the rules.
        match self {
            Self::Change { .. }
            | Self::Tested { .. }
            | Self::Expire { .. }
            | Self::Confirm { .. } => None,
        }
    }

    fn secrets(_: &State) -> Vec<Secret<'_>> {
        Vec::new()
    }

    fn redact(_: &mut v1::PolicyEvent) -> bool {
        false
    }

    fn save_tenant(tenant: &TenantState, rows: &mut Rows<'_>) {
        if let Some(policy) = &tenant.policy {
            rows.put(Row::Policy(policy_row(policy)));
        }
    }

    fn load(state: &mut State, tenant: TenantId, row: v1::SavedPolicy) -> Result<(), Unreadable> {
        saved_row::tenant(state, tenant)?.policy = Some(Arc::new(policy_from_row(row)));
        Ok(())
    }

    #[cfg(feature = "test-support")]
    fn random(rng: &mut Rng, state: &State, tenant_state: &TenantState) -> Option<Self> {
        let tenant = tenant_state.record.id;
        let choice = rng.below(12);
        match choice {
            0 => return Some(Self::Expire { tenant }),
            1 if tenant_state.policy().pending.is_some() => {
                return Some(Self::Confirm { tenant, take_back: rng.one_in(2) });
            }
            // Rarely, so that histories contain as much of the other nouns.
            1..7 => return None,
            _ => {}
        }
        let mut selectors = ["any", "same-cvlan", "tag:db"].map(str::to_owned).to_vec();
        selectors.extend(tenant_state.groups.values().map(|group| format!("group:{}", group.id)));
        let mut some = || rng.pick(selectors.iter()).cloned().into_iter().collect();
        let (from, except, to) = (some(), some(), some());
        let ends = Some(timestamp(1_700_000_000_000 + rng.below(40) * 3_600_000));
        let rule = v1::PolicyRule {
            name: format!("r{}", rng.below(6)),
            deny: vec!["tcp/22".to_owned()],
            from,
            except,
            to,
            until: ends.filter(|_| rng.one_in(3)),
            ..v1::PolicyRule::default()
        };
        let policy = tenant_state.policy();
        let rules: Vec<_> = policy.rules.values().map(|rule| rule.name.to_string()).collect();
        let removed = rng.pick(rules.iter()).cloned().filter(|_| rng.one_in(3));
        let request = match choice {
            7 => random_ssh_request(rng, &policy, rule),
            _ => v1::PolicyUpdateRequest {
                set_rules: vec![rule],
                remove_rules: removed.into_iter().collect(),
                ..v1::PolicyUpdateRequest::default()
            },
        };
        let names = Names { state, tenant: tenant_state, policy: &policy, shows_users: true };
        let mut change = Draft::updated(&names, &request, 0).ok()?.change(&policy)?;
        change.confirm_by = ends.filter(|_| rng.one_in(3));
        // Occasionally the tests ran before the last edit.
        let tested = if rng.one_in(8) { Seq(0) } else { policy.edited };
        Some(Self::Change { tenant, tested, change })
    }

    #[cfg(feature = "test-support")]
    fn check(_: &State, tenant: &TenantState) -> Result<(), String> {
        match &tenant.policy {
            Some(policy) => check_invariants(tenant, policy)
                .map_err(|fault| format!("policy of tenant {}: {fault}", tenant.record.id)),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::{LEVEL_7, LEVEL_8};
    use crate::group::GroupCommand;
    use crate::node::NodeCommand;
    use crate::testing::policy::{DBA, request, world};
    use crate::testing::{World, machine, node, tenant};

    /// Builds the command that a controller would for this request, against the current state.
    fn change(w: &World, request: &v1::PolicySetRequest) -> Command {
        let tenant_state = &w.state.tenants[&tenant(1)];
        let policy = tenant_state.policy();
        let names =
            Names { state: &w.state, tenant: tenant_state, policy: &policy, shows_users: true };
        let change = Draft::of(&names, request, 0).unwrap().change(&policy).unwrap();
        Command::Policy(PolicyCommand::Change { tenant: tenant(1), tested: Seq(w.seq), change })
    }

    fn tags(w: &World, tag: &str) -> Command {
        let (tenant, tags) = (tenant(1), vec![tag.to_owned()]);
        let command = Box::new(Command::Node(NodeCommand::Tags { tenant, id: node(3), tags }));
        Command::Policy(PolicyCommand::Tested { tenant, tested: Seq(w.seq), command })
    }

    fn names(w: &World) -> Vec<String> {
        let policy = w.state.tenants[&tenant(1)].policy();
        policy.rules.values().map(|rule| rule.name.to_string()).collect()
    }

    #[test]
    fn tests_that_ran_before_an_edit_do_not_count() {
        let mut w = world();
        w.ok(change(&w, &request(&["a allow all from group:dba to any"])));
        let late = [change(&w, &request(&[])), tags(&w, "late")];
        assert_eq!(w.ok(tags(&w, "new")).len(), 1);
        for command in late {
            assert_eq!(w.code(command), EDITED);
        }
        // Registrations do not count as edits.
        let command = change(&w, &request(&[]));
        w.register(machine(7)).unwrap();
        w.ok(command);
        assert!(names(&w).is_empty(), "no rule: everything is closed");
        crate::generator::check_invariants(&w.state).unwrap();
    }

    #[test]
    fn every_tenant_has_a_rule_until_it_is_removed() {
        let mut w = world();
        assert_eq!(names(&w), ["within-cvlan"]);
        assert!(w.state.tenants[&tenant(1)].policy.is_none(), "the default rule needs no event");
        let first = "within-cvlan allow all from any to same-cvlan";
        w.ok(change(&w, &request(&[first, "b deny all from tag:ci to any"])));
        assert_eq!(names(&w), ["within-cvlan", "b"]);
        w.ok(change(&w, &request(&["b deny all from tag:ci to any"])));
        assert_eq!(names(&w), ["b"]);
    }

    #[test]
    fn rule_numbers_are_never_reused() {
        let mut w = world();
        for (rules, number) in [
            (&[][..], None),
            (&["a deny all from any to any"], Some(2)),
            (&["b deny all from any to any"], Some(3)),
        ] {
            w.ok(change(&w, &request(rules)));
            let policy = w.state.tenants[&tenant(1)].policy();
            assert_eq!(policy.rules.keys().max().copied(), number);
        }
    }

    #[test]
    fn group_used_by_rules_cannot_be_deleted() {
        let mut w = world();
        let delete = || Command::Group(GroupCommand::Delete { tenant: tenant(1), id: DBA });
        let rules = ["a allow all from group:dba to any", "b allow all from any to group:dba"];
        w.ok(change(&w, &request(&rules)));
        let refused = w.when(crate::Actor::System, delete()).unwrap_err();
        assert_eq!(refused.code, "group_in_use");
        assert!(
            refused.detail.contains("group dba is used by the access rules: rule a and 1 more"),
            "{}",
            refused.detail
        );
        w.ok(change(&w, &request(&[])));
        w.ok(delete());
    }

    #[test]
    fn rule_is_removed_when_it_expires() {
        let mut w = world();
        let mut wanted = request(&["a allow all from any to any", "b allow all from any to any"]);
        wanted.rules[0].until = Some(timestamp(w.now_ms + 1000));
        w.ok(change(&w, &wanted));
        let expire = || Command::Policy(PolicyCommand::Expire { tenant: tenant(1) });
        assert!(w.ok(expire()).is_empty());
        w.now_ms += 1000;
        assert_eq!(w.ok(expire()).len(), 1);
        assert_eq!(names(&w), ["b"]);
        assert!(w.ok(expire()).is_empty());
    }

    #[test]
    fn unconfirmed_change_is_rolled_back() {
        let awaiting_confirmation = |w: &World, rules: &[&str]| {
            let Command::Policy(PolicyCommand::Change { tenant, tested, mut change }) =
                change(w, &request(rules))
            else {
                unreachable!()
            };
            change.confirm_by = Some(timestamp(w.now_ms + 1000));
            Command::Policy(PolicyCommand::Change { tenant, tested, change })
        };
        let confirm =
            |take_back| Command::Policy(PolicyCommand::Confirm { tenant: tenant(1), take_back });
        let expire = || Command::Policy(PolicyCommand::Expire { tenant: tenant(1) });
        let [old, new, newer] = [
            "a allow all from group:dba to any",
            "b deny all from any to any",
            "c deny udp from any to any",
        ];
        for (end, kept) in [
            (Some(confirm(false)), vec!["b", "c"]),
            (Some(confirm(true)), vec!["a"]),
            (None, vec!["a"]),
        ] {
            let mut w = World { level: LEVEL_7, ..world() };
            assert_eq!(w.code(confirm(false)), "policy_not_on_trial");
            w.ok(change(&w, &request(&[old])));
            w.ok(awaiting_confirmation(&w, &[new]));
            w.ok(awaiting_confirmation(&w, &[new, newer]));
            let delete = Command::Group(GroupCommand::Delete { tenant: tenant(1), id: DBA });
            assert_eq!(w.code(delete), "group_in_use", "a rollback may restore its rule");
            assert!(w.ok(expire()).is_empty(), "there is time left");
            // The cluster is upgraded while the timer runs.
            w.level = LEVEL_8;
            let is_early = end.is_some();
            end.into_iter().for_each(|end| assert_eq!(w.ok(end).len(), 1));
            w.now_ms += 1000;
            assert_eq!(w.ok(expire()).len(), usize::from(!is_early));
            assert_eq!(names(&w), kept);
            assert!(w.ok(expire()).is_empty());
            crate::generator::check_invariants(&w.state).unwrap();
        }
        let mut w = World { level: LEVEL_7, ..world() };
        w.ok(awaiting_confirmation(&w, &[new]));
        assert_eq!(w.code(change(&w, &request(&[new, newer]))), "policy_on_trial");
        w.now_ms += 1000;
        assert_eq!(w.ok(expire()).len(), 1, "a change without a timer does not stop the rollback");
        w.ok(change(&w, &request(&[new, newer])));
    }

    /// Members of other versions identify a command by its position.
    #[test]
    fn tested_command_has_the_forward_policy_of_its_inner_command() {
        let w = world();
        let tested = |command: Command| {
            let (tenant, command) = (tenant(1), Box::new(command));
            PolicyCommand::Tested { tenant, tested: Seq(0), command }
        };
        let change = v1::PolicyChanged::default();
        let expire = PolicyCommand::Expire { tenant: tenant(1) };
        for (command, position, policy) in [
            (
                PolicyCommand::Change { tenant: tenant(1), tested: Seq(0), change },
                0,
                (TrustedSender::User, "policy.change"),
            ),
            (tested(tags(&w, "x")), 1, (TrustedSender::User, "node.tags")),
            (tested(Command::Policy(expire.clone())), 1, (TrustedSender::None, "policy.expire")),
            (expire, 2, (TrustedSender::None, "policy.expire")),
            (
                PolicyCommand::Confirm { tenant: tenant(1), take_back: false },
                3,
                (TrustedSender::User, "policy.confirm"),
            ),
        ] {
            let bytes = bincode::serde::encode_to_vec(&command, bincode::config::standard());
            assert_eq!((bytes.unwrap()[0], command.forward_policy()), (position, policy));
        }
    }
}
