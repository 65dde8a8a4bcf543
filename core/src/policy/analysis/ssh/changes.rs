//! Finds the SSH logins that a change allows and ends.
//!
//! An account has a port for each check period. A rule opens that of its own period, and those of all shorter periods.

use crate::policy::analysis::compare::{TenantAt, compare_states};
use crate::policy::analysis::differences::{Difference, Machines};
use crate::policy::analysis::ssh::encoding::{Eligibility, ROOT, Slots, as_access_rules};
use crate::policy::analysis::ssh::own_names::{OTHER_USERS, exchanged_names, other_users, resolve};
use crate::policy::selector::Term;
use crate::policy::ssh_rule::{SshRule, check_text};
use crate::rejection::Rejection;
use crate::state::TenantState;
use cvlan_base::policy::port::{Port, Ports};
use cvlan_base::policy::ssh_account::{NON_ROOT, account_text};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum sum, over all rules, of the squared number of port ranges. Merging them takes quadratic time.
const MERGE_STEPS_MAX: u64 = 200_000_000;
/// The period of a rule without a check.
const UNCHECKED: u64 = u64::MAX;

/// The logins that all machines of one set gain or lose on all machines of another.
#[derive(Debug)]
pub struct LoginDifference {
    pub from: Machines,
    pub to: Machines,
    /// For display: `root (check 12h), deploy`.
    pub accounts: String,
}

/// The effect of a change on SSH logins. A longer check period is a gain, and a shorter one a loss.
#[derive(Debug, Default)]
pub struct LoginChanges {
    /// Largest first, truncated if there are many.
    pub gains: Vec<LoginDifference>,
    pub losses: Vec<LoginDifference>,
    pub pairs_gaining: u64,
    pub pairs_losing: u64,
    pub warnings: Vec<String>,
}

/// Compares the enabled nodes of two states. Fails with `policy_too_complex` beyond the analysis budget.
pub fn compare_logins(
    before: TenantAt<'_>,
    after: TenantAt<'_>,
) -> Result<LoginChanges, Rejection> {
    let policies = [before, after].map(|(tenant, now_ms)| (tenant.policy(), now_ms));
    let [old, new] =
        policies.each_ref().map(|(policy, now_ms)| Vec::from_iter(policy.live_ssh(*now_ms)));
    let has_same_nodes = before.0.nodes.ptr_eq(&after.0.nodes)
        && before.0.groups.ptr_eq(&after.0.groups)
        && before.0.own_names.ptr_eq(&after.0.own_names);
    if old == new && (new.is_empty() || has_same_nodes) {
        return Ok(LoginChanges::default());
    }

    let layout = Layout::new(&[&old[..], &new].concat(), [before.0, after.0])?;
    let eligibility = Eligibility::new(&[before.0, after.0]);
    let [earlier, later] = [before, after].map(|(tenant, now_ms)| {
        let encode = |rule: &SshRule| (eligibility.narrow(&rule.pairs), layout.ports(rule));
        let resolved = resolve(tenant, &tenant.policy(), &layout.slots);
        let policy = Some(Arc::new(as_access_rules(&resolved, now_ms, encode)));
        let groups = tenant.groups.update(OTHER_USERS, other_users(tenant, &layout.slots));
        TenantState { policy, groups, routes: Default::default(), ..tenant.clone() }
    });
    let found = compare_states((&earlier, 0), (&later, 0))?;

    let mut warnings = Vec::from_iter(found.omissions().iter().map(|it| format!("SSH: {it}")));
    if old != new && found.pairs_gaining + found.pairs_losing == 0 {
        warnings.push(
            "the SSH rules change, but no enabled node gains or loses a login yet; if you \
             expected a difference, check the rules' sources and destinations"
                .into(),
        );
    }
    let decode = |Difference { mut from, mut to, ports, .. }| {
        for machines in [&mut from, &mut to] {
            machines.terms.retain(|term| *term != Term::Group(OTHER_USERS));
        }
        LoginDifference { from, to, accounts: layout.describe(&ports) }
    };
    Ok(LoginChanges {
        gains: found.gains.into_iter().map(decode).collect(),
        losses: found.losses.into_iter().map(decode).collect(),
        pairs_gaining: found.pairs_gaining,
        pairs_losing: found.pairs_losing,
        warnings,
    })
}

fn period_ms(rule: &SshRule) -> u64 {
    rule.check_ms.unwrap_or(UNCHECKED)
}

/// A block of slots for each period.
struct Layout<'p> {
    slots: Slots<'p>,
    /// Ascending.
    periods_ms: Vec<u64>,
}

impl<'p> Layout<'p> {
    fn new(
        rules: &[&'p SshRule],
        [before, after]: [&'p TenantState; 2],
    ) -> Result<Self, Rejection> {
        let named = rules.iter().flat_map(|rule| &rule.accounts).map(String::as_str);
        let has_own_name = rules.iter().any(|rule| rule.has_own_name());
        let exchanged = has_own_name.then(|| exchanged_names(before, after));
        let slots = Slots::new(named.chain(exchanged.into_iter().flatten()));
        let periods_ms = Vec::from_iter(BTreeSet::from_iter(rules.iter().map(|it| period_ms(it))));
        let steps = rules.iter().map(|it| ((it.accounts.len() * periods_ms.len()) as u64).pow(2));
        if slots.count() * periods_ms.len() > u16::MAX.into()
            || steps.sum::<u64>() > MERGE_STEPS_MAX
        {
            let detail = "the SSH rules have too many different accounts and `check` periods to \
                 analyse; use fewer distinct periods";
            return Err(Rejection::conflict("policy_too_complex", detail));
        }
        Ok(Self { slots, periods_ms })
    }

    fn ports(&self, rule: &SshRule) -> Vec<String> {
        let blocks = 0..self.periods_ms.partition_point(|it| *it <= period_ms(rule));
        blocks
            .flat_map(|at| self.slots.ports(&rule.accounts, "tcp", at * self.slots.count()))
            .collect()
    }

    /// The text after an account's name; `None` if the difference omits the account.
    fn condition(&self, slot: usize, ports: &Ports) -> Option<String> {
        let is_open =
            |at: &usize| ports.contains(Port::Tcp((at * self.slots.count() + slot) as u16));
        let blocks = || (0..self.periods_ms.len()).filter(is_open);
        let own = *self.periods_ms.get(blocks().next_back()?)?;
        let other = blocks().next()?.checked_sub(1).and_then(|at| self.periods_ms.get(at));
        Some(match (own, other) {
            (UNCHECKED, None) => String::new(),
            (UNCHECKED, Some(_)) => " (without a check)".to_owned(),
            (own, None) => format!(" (check {})", check_text(own)),
            (own, Some(other)) => {
                format!(" (check {} instead of {})", check_text(own), check_text(*other))
            }
        })
    }

    fn describe(&self, ports: &Ports) -> String {
        let general = self.condition(Slots::UNNAMED, ports);
        let mut listed = Vec::new();
        let mut excepted = Vec::new();
        for (slot, name) in self.slots.iter() {
            let name = account_text(name);
            match self.condition(slot, ports) {
                condition if name != ROOT && condition == general => {}
                Some(condition) => listed.push(format!("{name}{condition}")),
                None => excepted.extend((name != ROOT).then_some(name)),
            }
        }
        listed.extend(general.map(|condition| match excepted.is_empty() {
            true => format!("{NON_ROOT}{condition}"),
            false => format!("{NON_ROOT}{condition} except {}", excepted.join(", ")),
        }));
        listed.join(", ")
    }
}
