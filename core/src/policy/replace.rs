//! Safeguards for a request that replaces the whole policy, such as a file that was saved, edited and applied.

use crate::event::timestamp_ms;
use crate::id::TenantId;
use crate::name::name_some;
use crate::policy::rule::{Effect, Policy, Rule};
use crate::policy::ssh_rule::{access_rule_proto, unmatched_rules};
use crate::rejection::Rejection;
use cvlan_proto::v1;
use std::collections::BTreeMap;

/// Maximum number of rules in one list of a message.
const LISTED_MAX: usize = 50;

/// Returns true if the rule's `until` has passed. A whole policy is applied without such rules.
pub fn is_expired(rule: &v1::PolicyRule, now_ms: u64) -> bool {
    rule.until.as_ref().is_some_and(|until| timestamp_ms(until) <= now_ms)
}

/// Rejects an edit that would undo a deny which was set while the edit waited. Its author cannot have seen that deny.
pub fn check_later_denies(
    on_arrival: &Policy,
    before: &Policy,
    after: &Policy,
) -> Result<(), Rejection> {
    let later =
        before.rules.iter().filter(|(number, rule)| on_arrival.rules.get(*number) != Some(*rule));
    let undone = later.filter(|(_, rule)| {
        rule.effect == Effect::Deny && !after.rules.values().any(|it| it == *rule)
    });
    let undone = Vec::from_iter(undone.map(|(_, rule)| &**rule));
    let Some(rules) = list_rules(Effect::Deny, &undone) else { return Ok(()) };

    let detail = format!(
        "another request added or changed {rules} in the meantime, and this change would undo \
         that; review the policy, and try again"
    );
    Err(Rejection::conflict("policy_stale", detail))
}

/// A request for the whole policy, and its effect.
#[derive(Clone, Copy)]
pub struct Replacement<'r> {
    /// The tenant that owns the policy.
    pub tenant: TenantId,
    /// As the client sent it.
    pub request: &'r v1::PolicySetRequest,
    /// The current policy.
    pub before: &'r Policy,
    /// The policy that the request results in.
    pub after: &'r Policy,
    /// Milliseconds since 1970.
    pub now_ms: u64,
}

/// The unexpired rules of one policy that another policy lacks, or defines differently.
#[derive(Default)]
struct Unmatched<'p> {
    missing: Vec<&'p Rule>,
    different: Vec<&'p Rule>,
    /// The other policy has disabled these.
    disabled: Vec<&'p Rule>,
}

impl<'r> Replacement<'r> {
    /// The revision that the request is an edit of. That of another tenant is ignored.
    pub fn base(&self) -> Option<&'r v1::PolicyBase> {
        let base = self.request.base.as_ref();
        base.filter(|it| it.tenant_id.is_empty() || it.tenant_id == self.tenant.text())
    }

    /// Rejects an edit of an earlier revision, unless it equals the current policy.
    pub fn check_base(&self) -> Result<(), Rejection> {
        let Self { before, after, .. } = *self;
        let Some(base) = self.base() else { return Ok(()) };
        if base.revision == before.revision.0 {
            return Ok(());
        }
        let (lost, new) = (self.unmatched(before, after), self.unmatched(after, before));
        let mut effects = Vec::new();
        for (verb, rules) in [
            ("delete", lost.missing),
            ("disable", lost.disabled),
            ("overwrite", lost.different),
            ("add", new.missing),
        ] {
            for effect in [Effect::Deny, Effect::Allow] {
                effects.extend(list_rules(effect, &rules).map(|rules| format!("{verb} {rules}")));
            }
        }
        effects.extend(self.deleted_ssh_rules().map(|rules| format!("delete {rules}")));
        let written = unmatched_rules(after.all_ssh(), before.all_ssh());
        let written = Vec::from_iter(written.iter().map(|rule| &*rule.name));
        effects.extend(
            list_names("SSH rule", &written).map(|rules| format!("add or overwrite {rules}")),
        );
        let sections = [
            ("overwrite the services", before.services != after.services),
            ("overwrite the subnets", before.subnets != after.subnets),
            ("overwrite the tag owners", before.tag_owners != after.tag_owners),
            ("overwrite autoApprovers", before.auto_approvers != after.auto_approvers),
            ("overwrite the tests", before.tests != after.tests),
            ("switch the routers mode", before.routers != after.routers),
        ];
        effects.extend(self.deleted_subnets().map(|subnets| format!("delete {subnets}")));
        effects.extend(sections.iter().filter(|(_, differs)| *differs).map(|s| s.0.to_owned()));
        if effects.is_empty() {
            return Ok(());
        }
        let detail = format!(
            "the file is based on revision {}, but the policy is at revision {}; applying it would {}",
            base.revision,
            before.revision,
            effects.join("; ")
        );
        Err(Rejection::conflict("policy_stale", detail))
    }

    /// Warnings for the response: the expired rules, the denies that the request removes or edits, and the subnets and SSH
    /// rules that it removes.
    pub fn warnings(&self) -> Vec<String> {
        let lost = self.unmatched(self.before, self.after);
        let denies =
            [("deleted", lost.missing), ("disabled", lost.disabled), ("edited", lost.different)]
                .map(|(verb, rules)| {
                    list_rules(Effect::Deny, &rules)
                        .map(|rules| format!("this change {verb} {rules}"))
                });
        let deleted = self.deleted_subnets().into_iter().chain(self.deleted_ssh_rules());
        let deleted = deleted.map(|items| format!("this change deleted {items}"));
        self.skipped().into_iter().chain(denies.into_iter().flatten()).chain(deleted).collect()
    }

    fn deleted_ssh_rules(&self) -> Option<String> {
        let names = self.before.unexpired_ssh(self.now_ms).map(|rule| &*rule.name);
        let deleted = names.filter(|name| self.after.all_ssh().all(|rule| *rule.name != **name));
        list_names("SSH rule", &Vec::from_iter(deleted))
    }

    fn deleted_subnets(&self) -> Option<String> {
        let names =
            self.before.subnets.keys().filter(|name| !self.after.subnets.contains_key(*name));
        list_names("subnet", &names.map(String::as_str).collect::<Vec<_>>())
    }

    /// Warnings for a preview: the expired rules, and an outdated revision.
    pub fn preview_warnings(&self) -> Vec<String> {
        let stale = self.check_base().err().map(|rejection| rejection.detail);
        [self.skipped(), stale].into_iter().flatten().collect()
    }

    fn skipped(&self) -> Option<String> {
        let ssh =
            Vec::from_iter(self.request.ssh.iter().flat_map(|it| &it.items).map(access_rule_proto));
        let expired =
            self.request.rules.iter().chain(&ssh).filter(|rule| is_expired(rule, self.now_ms));
        let names: Vec<&str> = expired.map(|rule| rule.name.as_str()).collect();
        list_names("rule", &names).map(|rules| format!("skipped {rules}: `until` is in the past"))
    }

    fn unmatched(&self, policy: &'r Policy, other: &Policy) -> Unmatched<'r> {
        let others: BTreeMap<&str, &Rule> =
            other.unexpired(self.now_ms).map(|rule| (&*rule.name, &**rule)).collect();
        let mut found = Unmatched::default();
        for rule in policy.unexpired(self.now_ms).map(|rule| &**rule) {
            let has_same_services =
                rule.ports.iter().all(|name| policy.services.get(name) == other.services.get(name));
            let has_same_subnets =
                rule.pairs.terms().all(|term| policy.prefixes(term) == other.prefixes(term));
            match others.get(&*rule.name) {
                Some(same) if *same == rule && has_same_services && has_same_subnets => {}
                Some(edited) if edited.is_disabled && !rule.is_disabled => {
                    found.disabled.push(rule)
                }
                Some(edited) if edited.effect == rule.effect => found.different.push(rule),
                _ => found.missing.push(rule),
            }
        }
        found
    }
}

/// `deny rules a, b` for the rules with this effect; `None` if there are none.
fn list_rules(effect: Effect, rules: &[&Rule]) -> Option<String> {
    let rules = rules.iter().filter(|rule| rule.effect == effect);
    let names: Vec<&str> = rules.map(|rule| &*rule.name).collect();
    list_names("rule", &names).map(|rules| format!("{} {rules}", effect.as_str()))
}

pub(super) fn list_names(noun: &str, names: &[&str]) -> Option<String> {
    let ending = if names.len() == 1 { "" } else { "s" };
    (!names.is_empty()).then(|| format!("{noun}{ending} {}", name_some(names, LISTED_MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::timestamp;
    use crate::id::Seq;
    use crate::policy::draft::Draft;
    use crate::testing::policy::{names, policy, request, world};
    use crate::testing::tenant;

    const SSH: &str = "ssh allow tcp/22 from any to any";
    const STOLEN: &str = "stolen deny postgres from tag:ci to any";

    /// Applies a request to SSH and STOLEN at revision 9, and returns the rejection or the
    /// warnings.
    fn apply(request: &v1::PolicySetRequest) -> String {
        let (w, now_ms) = (world(), 2000);
        let before = Policy { revision: Seq(9), ..policy(&[SSH, STOLEN]) };
        let change = Draft::of(&names(&w, &before), request, now_ms).unwrap().change(&before);
        let after = before.with(&change.unwrap_or_default());
        let replacement =
            Replacement { tenant: tenant(1), request, before: &before, after: &after, now_ms };
        match replacement.check_base() {
            Ok(()) => replacement.warnings().join("; "),
            Err(rejection) => {
                assert!(replacement.preview_warnings().contains(&rejection.detail));
                format!("refused: {}", rejection.detail.split_once("would ").unwrap().1)
            }
        }
    }

    fn based(tenant_id: &str, revision: u64, rules: &[&str]) -> v1::PolicySetRequest {
        let base = Some(v1::PolicyBase { tenant_id: tenant_id.to_owned(), revision });
        v1::PolicySetRequest { base, ..request(rules) }
    }

    #[test]
    fn an_overtaken_edit_cannot_undo_the_deny() {
        const OVERWRITTEN: &str = "stolen allow postgres from tag:ci to any";
        let table: [(&[&str], &[&str], bool); 4] = [
            (&[SSH], &[SSH], false),
            (&[SSH], &[SSH, OVERWRITTEN], false),
            (&[SSH], &[STOLEN], true),
            (&[SSH, STOLEN], &[SSH], true),
        ];
        for (on_arrival, after, is_accepted) in table {
            let checked =
                check_later_denies(&policy(on_arrival), &policy(&[SSH, STOLEN]), &policy(after));
            assert_eq!(checked.is_ok(), is_accepted, "{on_arrival:?} {after:?}");
        }
    }

    #[test]
    fn stale_file_is_rejected_and_removed_denies_are_listed() {
        let (own, other) = (tenant(1).text(), tenant(2).text());
        let deleted = "this change deleted deny rule stolen";
        let mut other_port = request(&[SSH, STOLEN]);
        other_port.services[0].ports = vec!["tcp/1".into()];
        let separate = Some("separate".to_owned());
        for (request, wanted) in [
            (based(&own, 7, &[SSH]), "refused: delete deny rule stolen"),
            (based("", 0, &[]), "refused: delete deny rule stolen; delete allow rule ssh"),
            (
                based("", 7, &["ssh allow all from any to any", STOLEN]),
                "refused: overwrite allow rule ssh",
            ),
            // The file would restore an allow that was revoked since.
            (
                based("", 7, &[SSH, STOLEN, "old allow all from any to any"]),
                "refused: add allow rule old",
            ),
            (
                v1::PolicySetRequest { routers: separate, ..based("", 7, &[SSH, STOLEN]) },
                "refused: switch the routers mode",
            ),
            (based("", 7, &[STOLEN, SSH]), ""),
            (based(&own, 9, &[SSH]), deleted),
            (based(&other, 7, &[SSH]), deleted),
            (request(&[SSH]), deleted),
            (request(&[SSH, "stolen allow postgres from tag:ci to any"]), deleted),
            (other_port, "this change edited deny rule stolen"),
            (request(&[STOLEN]), ""),
        ] {
            assert_eq!(apply(&request), wanted, "{request:?}");
        }
    }

    #[test]
    fn an_expired_rule_is_skipped_even_in_a_stale_file_and_for_a_deleted_node() {
        let mut request = based("", 7, &[SSH, "visit allow all from node:gone to any", STOLEN]);
        request.rules[1].until = Some(timestamp(1000));
        assert_eq!(apply(&request), "skipped rule visit: `until` is in the past");
    }
}
