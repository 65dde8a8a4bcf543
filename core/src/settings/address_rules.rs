//! Finds the rules that name addresses, and that allow more after a change of addresses.
//!
//! A selector of a deny or an exception has to keep matching, and any other must not begin to match. That holds for each
//! node, and for the whole ranges, which stand for the nodes that join later. Every change passes one [`Search`]:
//!
//! - A change of ranges is refused.
//! - Any other move gets a warning. So does a deletion, which frees an address for the next node.
//! - A rollback cannot be refused. It leaves the addresses as they are, or adapts the rules that it restores.

use crate::id::NodeId;
use crate::policy::rule::{Effect, Policy, Rule, is_restricting};
use crate::policy::selector::{Pairs, Term};
use crate::rejection::Rejection;
use crate::settings::address_gains::{AddressRule, Gain, Search, Version};
use crate::settings::address_moves::{Move, kept_addresses, other_moves, range_moves, vacancies};
use crate::settings::fields::ResourceKind;
use crate::state::TenantState;
use cvlan_proto::v1::{ChangeNote, ResourceChange};
use std::collections::BTreeMap;

const OPENS_ACCESS: &str = "address_opens_access";

/// `restored` has the items of a revert or a rollback. An allow rule may match again what they name.
pub(crate) fn check_range_rules(
    before: &TenantState,
    after: &TenantState,
    now_ms: u64,
    restored: &[ResourceChange],
) -> Result<(), Rejection> {
    let moves = range_moves(before, after, restored);
    let gains = find_gains(before, after, &moves, now_ms)?;
    let Some(gain) = gains.iter().find(|it| it.is_unintended()) else { return Ok(()) };
    let detail = format!("rule {} {}; first {}", gain.rule, gain.effect(), gain.remedy());
    Err(Rejection::conflict("range_opens_access", detail))
}

/// Refuses a set that restores a rule without the addresses for which the rule was written.
pub(super) fn check_kept_addresses(
    before: &TenantState,
    after: &TenantState,
    now_ms: u64,
    items: &[ResourceChange],
) -> Result<(), Rejection> {
    let moves = kept_addresses(after, items);
    let gains = find_gains(before, after, &moves, now_ms)?;
    let Some(gain) = gains.iter().find(|it| it.version == Version::Edited) else { return Ok(()) };
    let detail = format!(
        "an earlier address or range cannot be restored. Without it, the earlier rule {} {}. \
         Restore the address or range first, or edit the rules",
        gain.rule,
        gain.effect()
    );
    Err(Rejection::conflict("range_opens_access", detail))
}

/// The warnings for the moves that [`check_range_rules`] does not cover.
pub fn address_notes(before: &TenantState, after: &TenantState, now_ms: u64) -> Vec<ChangeNote> {
    if address_rules(before, after, now_ms).is_empty() {
        return Vec::new();
    }
    let mut moves = other_moves(before, after);
    moves.extend(vacancies(before, after));
    let describe = |gain: &Gain<'_>| {
        let detail =
            format!("this rule {}; if that is not intended, {}", gain.effect(), gain.remedy());
        rule_note(gain.kind, &gain.rule, OPENS_ACCESS, detail)
    };
    match find_gains(before, after, &moves, now_ms) {
        Ok(gains) => gains.iter().filter(|it| it.is_unintended()).map(describe).collect(),
        Err(Rejection { code, detail, .. }) => {
            vec![rule_note(ResourceKind::Policy, "", code, detail)]
        }
    }
}

/// The nodes that a rollback would move out of a deny, each with its note.
pub(crate) fn escaping_nodes(
    before: &TenantState,
    after: &TenantState,
    now_ms: u64,
) -> BTreeMap<NodeId, ChangeNote> {
    let rules = address_rules(before, after, now_ms);
    let moves = if rules.is_empty() { Vec::new() } else { other_moves(before, after) };

    let mut escaping = BTreeMap::new();
    for gain in Search::new(&moves).gains(&rules).iter().filter(|it| it.restricts) {
        for (id, moved) in gain.moves.iter().filter_map(|it| Some((it.node?, it))) {
            let detail = format!(
                "the node keeps its current address, because its earlier address would let it \
                 bypass the restriction in rule {}",
                gain.rule
            );
            let note = rule_note(ResourceKind::Node, moved.name, OPENS_ACCESS, detail);
            escaping.insert(id, ChangeNote { id: id.text(), ..note });
        }
    }
    escaping
}

/// Edits the restored rules of a rollback, so that they allow no more with the addresses that stay. `items` are the rollback's.
pub(crate) fn adapt_to_kept_addresses(
    result: &TenantState,
    items: &[ResourceChange],
) -> Option<(Policy, Vec<ChangeNote>)> {
    let moves = Some(kept_addresses(result, items)).filter(|it| !it.is_empty())?;
    let mut search = Search::new(&moves);
    let mut notes = Vec::new();
    // Returns false if the rule no longer matches anything.
    let mut adapt = |kind: ResourceKind, name: &str, effect: Effect, pairs: &mut Pairs| {
        let restored = pairs.clone();
        for end in [&mut pairs.from, &mut pairs.to] {
            end.any_of = search.adapt(&end.any_of, is_restricting(effect, false));
            end.except = search.adapt(&end.except, is_restricting(effect, true));
        }
        let stays = !pairs.from.any_of.is_empty() && !pairs.to.any_of.is_empty();
        if *pairs != restored {
            let outcome = if stays { "was made stricter" } else { "was left out" };
            let detail = format!(
                "the restored rule {outcome}, because some nodes keep their current addresses, \
                 and the original rule would then allow more than before; review the policy"
            );
            notes.push(rule_note(kind, name, "rule_adapted", detail));
        }
        stays
    };

    let restored = result.policy();
    let mut policy = Policy::clone(&restored);
    for (number, rule) in restored.numbered_rules() {
        let mut rule = Rule::clone(rule);
        match adapt(ResourceKind::Rule, &rule.name, rule.effect, &mut rule.pairs) {
            true => policy.insert_rule(*number, rule),
            false => policy.remove_rule(*number),
        }
    }
    let mut ssh = Vec::from_iter(restored.all_ssh().cloned());
    ssh.retain_mut(|rule| adapt(ResourceKind::SshRule, &rule.name, Effect::Allow, &mut rule.pairs));
    policy.set_ssh(ssh.into_iter());
    (!notes.is_empty()).then_some((policy, notes))
}

fn rule_note(kind: ResourceKind, name: &str, code: &str, detail: String) -> ChangeNote {
    ChangeNote {
        kind: kind.as_str().to_owned(),
        id: name.to_owned(),
        name: name.to_owned(),
        field: String::new(),
        code: code.to_owned(),
        detail,
    }
}

/// The rules that name addresses. They include disabled ones, and those that a rollback may restore at any time.
fn address_rules(before: &TenantState, after: &TenantState, now_ms: u64) -> Vec<AddressRule> {
    let list = |policy: &Policy| {
        let has_address = |pairs: &Pairs| pairs.terms().any(|it| matches!(it, Term::Network(_)));
        let rules = policy.unexpired(now_ms).filter(|it| has_address(&it.pairs));
        let ssh = policy.unexpired_ssh(now_ms).filter(|it| has_address(&it.pairs));
        let rules = rules.map(|it| (ResourceKind::Rule, Rule::clone(it)));
        let all = rules.chain(ssh.map(|it| (ResourceKind::SshRule, Rule::from(it))));
        BTreeMap::from_iter(all.map(|(kind, rule)| ((kind, rule.name.clone()), rule)))
    };
    let policy = after.policy();
    let earlier = list(&before.policy());
    let current = list(&policy);
    let mut restorable = policy.pending.as_ref().map(|it| list(&it.before)).unwrap_or_default();
    restorable.retain(|key, rule| current.get(key) != Some(rule));

    let current = current.into_iter().map(|(key, rule)| AddressRule {
        kind: key.0,
        version: if earlier.get(&key) == Some(&rule) {
            Version::Unchanged
        } else {
            Version::Edited
        },
        rule,
    });
    let restorable = restorable.into_iter().map(|((kind, _), rule)| AddressRule {
        kind,
        rule,
        version: Version::Restorable,
    });
    current.chain(restorable).collect()
}

fn find_gains<'m>(
    before: &TenantState,
    after: &TenantState,
    moves: &'m [Move<'m>],
    now_ms: u64,
) -> Result<Vec<Gain<'m>>, Rejection> {
    if moves.is_empty() {
        return Ok(Vec::new());
    }
    let mut search = Search::new(moves);
    let gains = search.gains(&address_rules(before, after, now_ms));
    if search.is_exhausted() {
        let detail = "the change cannot be checked, because too many rules select the affected \
            nodes by address; replace the addresses in the rules with node:NAME or cvlan:NAME";
        return Err(Rejection::conflict("policy_too_complex", detail));
    }
    Ok(gains)
}
