//! Refuses a merge whose result allows more than the commands or the change set asked for.
//!
//! It compares the ports and the SSH logins of each pair, so names and kinds of edits do not matter. Access in the result is
//! refused in two cases:
//!
//! - The current tenant lacks it because of a command: a baseline allows it, or does not deny it.
//! - The set's own version lacks it, and no command gave it: the current tenant lacks it too, or every baseline has it.

mod endpoints;
mod excess;
mod version;

use crate::policy::analysis::merge::endpoints::Endpoint;
use crate::policy::analysis::merge::excess::Excess;
use crate::policy::analysis::merge::version::{Frame, Pair, Version};
use crate::policy::interrupt::yield_point;
use crate::policy::names::Names;
use crate::policy::rule::{Effect, Policy, Rule};
use crate::policy::segments::{Space, routed, topologies};
use crate::policy::ssh_rule::{SshRule, check_text};
use crate::rejection::Rejection;
use crate::settings::{Certainty, Doubt, Merge, RESTRICTION_REMEDY, Suspect};
use crate::state::TenantState;
use cvlan_base::policy::port::{Port, Ports};
use cvlan_base::policy::ssh_account::Account;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum of [`Frame::steps`].
const STEPS_MAX: usize = 1_000_000_000;
/// Maximum product of the accounts and the check periods of the SSH rules.
const LOGINS_MAX: usize = 10_000;

/// Returns the most serious doubt, if nothing is wrong for certain.
pub fn check_merge(mut merge: Box<Merge>) -> Result<Option<Doubt>, Rejection> {
    let unknown_route = merge.finish();
    let sides = [&merge.result, &merge.current, &merge.wanted];
    let tenants =
        Vec::from_iter(sides.into_iter().chain(merge.baselines.iter().map(|it| &it.tenant)));
    let policies = Vec::from_iter(tenants.iter().map(|it| it.policy()));
    let check = MergeCheck {
        merge: &merge,
        tenants,
        unknown_route,
        steps: Cell::new(0),
        doubt: RefCell::default(),
    };
    check.compare(&policies, true, &|ports| match *ports == Ports::all() {
        true => "all ports".to_owned(),
        false => ports.to_string(),
    })?;

    let logins = Logins::of(&policies)?;
    let encoded = Vec::from_iter(policies.iter().map(|it| Arc::new(logins.encode(it))));
    check.compare(&encoded, false, &|ports| logins.describe(ports))?;
    Ok(check.doubt.take())
}

fn too_complex() -> Rejection {
    let detail = format!(
        "the policy is too complex for --keep-restrictions to compare this change with the edits \
         of earlier commands. Nothing was applied. {RESTRICTION_REMEDY}"
    );
    Rejection::conflict("policy_too_complex", detail)
}

struct MergeCheck<'c> {
    merge: &'c Merge,
    /// The result, the current tenant, the set's version, and the baselines.
    tenants: Vec<&'c TenantState>,
    unknown_route: Option<Suspect>,
    steps: Cell<usize>,
    doubt: RefCell<Option<Doubt>>,
}

impl MergeCheck<'_> {
    /// `policies` are in the order of [`Self::tenants`].
    fn compare(
        &self,
        policies: &[Arc<Policy>],
        has_routes: bool,
        describe: &dyn Fn(&Ports) -> String,
    ) -> Result<(), Rejection> {
        let Merge { state, result, shows_authors, .. } = self.merge;
        let names =
            Names { state, tenant: result, policy: &result.policy(), shows_users: *shows_authors };
        let rules = policies.iter().flat_map(|it| it.rules.values());
        let ends = rules.flat_map(|it| [&it.pairs.from, &it.pairs.to]);
        let selectors = BTreeSet::from_iter(ends.flat_map(|it| it.any_of.iter().chain(&it.except)));
        let named = policies
            .iter()
            .flat_map(|policy| policy.rule_terms().flat_map(|it| policy.prefixes(it)));
        let named = BTreeSet::from_iter(named.copied());
        let routes = Vec::from_iter(self.tenants.iter().flat_map(|it| topologies(it)));
        let space = &Space::cut(routed(&routes).chain(named.iter().copied()));
        let segments = space.segments(result, &topologies(result));
        let named_blocks = BTreeSet::from_iter(named.iter().flat_map(|it| space.within(it)));

        for cvlan in result.cvlans.keys().copied() {
            let mut endpoints = Endpoint::of_nodes(&self.tenants, cvlan, &selectors);
            let routed = segments.iter().filter(|it| has_routes && it.cvlan == cvlan);
            endpoints.extend(routed.map(|it| Endpoint::Routed(it.block)));
            endpoints.extend(selectors.iter().filter_map(|it| Endpoint::later(it, cvlan)));
            endpoints.extend(named_blocks.iter().copied().map(Endpoint::Named));
            let frame = Frame { cvlan, space, endpoints, steps: &self.steps };
            self.check_pairs(&frame, policies, |ports, from, to| {
                let from = from.describe(&names, space, true);
                format!("{} from {from} to {}", describe(ports), to.describe(&names, space, false))
            })?;
        }
        Ok(())
    }

    fn check_pairs(
        &self,
        frame: &Frame<'_>,
        policies: &[Arc<Policy>],
        describe: impl Fn(&Ports, &Endpoint<'_>, &Endpoint<'_>) -> String,
    ) -> Result<(), Rejection> {
        let versions = self.tenants.iter().zip(policies);
        let versions =
            Vec::from_iter(versions.map(|(tenant, policy)| Version::new(frame, tenant, policy)));
        let endpoints = || frame.endpoints.iter().enumerate();
        let all = Vec::from_iter(endpoints());
        let disputed =
            Vec::from_iter(endpoints().filter(|it| self.is_disputed(&versions, *it, false)));
        for (from, source) in endpoints() {
            yield_point();
            let destinations =
                if self.is_disputed(&versions, (from, source), true) { &all } else { &disputed };
            for (to, destination) in destinations.iter().copied() {
                if self.steps.get() > STEPS_MAX {
                    return Err(too_complex());
                }
                let is_one_node =
                    from == to && matches!(source, Endpoint::Nodes { second: None, .. });
                if is_one_node || source.is_external() && destination.is_external() {
                    continue;
                }
                let relations =
                    [false].into_iter().chain(source.may_share_owner(destination).then_some(true));
                let is_routed = source.is_routed() || destination.is_routed();
                let excesses = relations.flat_map(|is_same_user| {
                    self.find_excesses(&versions, Pair { from, to, is_same_user, is_routed })
                });
                for (ports, excess) in excesses {
                    excess.report(&mut self.doubt.borrow_mut(), || {
                        describe(&ports, source, destination)
                    })?;
                }
            }
        }
        Ok(())
    }

    /// Returns false if no edit affects the endpoint in this role. A pair of two such endpoints has no excess.
    fn is_disputed(
        &self,
        versions: &[Version<'_>],
        (at, endpoint): (usize, &Endpoint<'_>),
        is_source: bool,
    ) -> bool {
        let [result, current, wanted, baselines @ ..] = versions else { return true };
        let differ = |one: &Version<'_>, other: &Version<'_>| {
            [false, endpoint.may_share_owner(endpoint)].into_iter().any(|is_same_user| {
                one.rules_at(at, is_source, is_same_user).ne(other.rules_at(
                    at,
                    is_source,
                    is_same_user,
                ))
            })
        };
        self.unknown_route.is_some() && endpoint.is_routed()
            || self.steps.get() > STEPS_MAX
            || differ(result, wanted)
            || baselines.iter().zip(&self.merge.baselines).any(|(version, baseline)| {
                baseline.certainty != Certainty::WithoutLegacy && differ(version, current)
            })
    }

    /// Checks the present, and the time after each expiry of a rule.
    fn find_excesses(&self, versions: &[Version<'_>], pair: Pair) -> Vec<(Ports, Excess)> {
        let [result, current, wanted, ..] = versions else { return Vec::new() };
        if result.outcomes(pair).next().is_none()
            || [current, wanted].iter().all(|it| it.outcomes(pair).eq(result.outcomes(pair)))
        {
            return Vec::new();
        }
        let now_ms = self.merge.now_ms;
        let expiries = [result, current, wanted]
            .into_iter()
            .flat_map(|it| it.outcomes(pair))
            .map(|it| it.until_ms);
        let times = BTreeSet::from_iter(
            expiries.filter(|it| (now_ms..u64::MAX).contains(it)).chain([now_ms]),
        );
        times
            .into_iter()
            .flat_map(|time_ms| self.find_excesses_at(versions, pair, time_ms))
            .collect()
    }

    fn find_excesses_at(
        &self,
        versions: &[Version<'_>],
        pair: Pair,
        time_ms: u64,
    ) -> Vec<(Ports, Excess)> {
        let [result, current, wanted, baselines @ ..] = versions else { return Vec::new() };
        let common = |one: &Ports, other: &Ports| one.without(&one.without(other));
        let open = result.open(pair, time_ms);
        let gained = open.without(&current.open(pair, time_ms));
        let allowed = |it: &Version<'_>| it.ports(pair, Effect::Allow, time_ms);
        let denied = |it: &Version<'_>| it.ports(pair, Effect::Deny, time_ms);
        // A command's deny, such as a freeze, may hide an allow that returns. The port would open with the end of that deny.
        let hidden = allowed(result).without(&allowed(current)).without(&denied(wanted));
        let mut found = Vec::new();
        if !gained.is_empty() || !hidden.is_empty() {
            for (version, baseline) in baselines.iter().zip(&self.merge.baselines) {
                let mut taken = allowed(version).without(&allowed(current));
                let mut returned = common(&hidden, &taken);
                taken.add(&denied(current).without(&denied(version)));
                returned.add(&common(&gained, &taken));
                let origin = &baseline.origin;
                let excess = match baseline.certainty {
                    _ if returned.is_empty() => continue,
                    Certainty::StandIn | Certainty::WithoutLegacy => continue,
                    Certainty::Known => Excess::Returned { origin: origin.clone() },
                    Certainty::Widest { is_legacy } => {
                        Excess::MayBeReturned(Suspect { origin: origin.clone(), is_legacy })
                    }
                };
                found.push((returned, excess));
            }
            let route =
                self.unknown_route.as_ref().filter(|_| pair.is_routed && !gained.is_empty());
            found.extend(route.map(|it| (gained.clone(), Excess::MayBeReturned(it.clone()))));
        }

        let mut unwanted = open.without(&wanted.open(pair, time_ms));
        let unasked = common(&unwanted, &gained);
        for (version, baseline) in baselines.iter().zip(&self.merge.baselines) {
            if !unwanted.is_empty()
                && matches!(baseline.certainty, Certainty::Known | Certainty::StandIn)
            {
                unwanted = common(&unwanted, &version.open(pair, time_ms));
            }
        }
        unwanted.add(&unasked);
        if !unwanted.is_empty() {
            let cause = baselines.iter().zip(&self.merge.baselines).find(|(version, baseline)| {
                baseline.certainty == Certainty::WithoutLegacy
                    && unasked.is_empty()
                    && !unwanted.overlaps(&version.open(pair, time_ms))
            });
            let suspect =
                cause.map(|(_, it)| Suspect { origin: it.origin.clone(), is_legacy: true });
            found.push((unwanted, suspect.map_or(Excess::Unwanted, Excess::MayBeUnwanted)));
        }
        found
    }
}

/// Numbers each account and check period from 1, so that SSH rules can be compared as rules for TCP ports.
struct Logins<'p>(Vec<(&'p str, Option<u64>)>);

impl<'p> Logins<'p> {
    fn of(policies: &'p [Arc<Policy>]) -> Result<Self, Rejection> {
        let rules = || policies.iter().flat_map(|it| it.ssh.iter());
        let accounts = BTreeSet::from_iter(rules().flat_map(|it| &it.accounts));
        let periods = BTreeSet::from_iter(rules().map(|it| it.check_ms));
        if accounts.len() * periods.len() > LOGINS_MAX {
            return Err(too_complex());
        }
        let logins = accounts
            .into_iter()
            .flat_map(|name| periods.iter().map(move |it| (name.as_str(), *it)));
        Ok(Self(logins.collect()))
    }

    fn encode(&self, policy: &Policy) -> Policy {
        let encode = |rule: &SshRule| {
            let allowed = (1_u16..).zip(&self.0).filter(|(_, (name, check_ms))| {
                (Account::named(name).is_in(&rule.accounts)
                    || rule.accounts.iter().any(|it| it == name))
                    && check_ms.unwrap_or(u64::MAX) <= rule.check_ms.unwrap_or(u64::MAX)
            });
            Arc::new(Rule {
                ports: allowed.map(|(port, _)| port.to_string()).collect(),
                ..Rule::from(rule)
            })
        };
        Policy { rules: (1_u32..).zip(policy.ssh.iter().map(encode)).collect(), ..Policy::empty() }
    }

    fn describe(&self, ports: &Ports) -> String {
        let first = (1_u16..).zip(&self.0).find(|(port, _)| ports.contains(Port::Tcp(*port)));
        let (name, check_ms) = first.map(|(_, login)| *login).unwrap_or_default();
        let check = check_ms
            .map_or("without `check`".to_owned(), |it| format!("with `check: {}`", check_text(it)));
        format!("SSH logins as {name} ({check})")
    }
}
