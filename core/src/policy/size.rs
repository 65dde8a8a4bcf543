//! Bounds on the size of a whole policy, so that every accepted policy fits into the log and reaches the agents.

use crate::policy::auto_approver_map::{AutoApprovers, auto_approvers_proto};
use crate::policy::rule::{Policy, Rule, Services, Test, services_proto};
use crate::policy::selector::Term;
use crate::policy::ssh_rule::SshRule;
use crate::policy::subnet::{Subnets, subnets_proto};
use crate::policy::tag_owner_map::{TagOwners, tag_owners_proto};
use cvlan_proto::Message;
use std::sync::Arc;

/// Maximum size of the encoded policy. A command has at most 4 MiB of events, in earlier versions
/// too. A rollback needs this much for the restored policy, and up to 0.75 MiB for the names of the
/// rules that it removes.
pub const POLICY_BYTES_MAX: usize = 3 << 20;
/// Maximum size of the JSON body of a request with a whole policy, which has names where the log
/// has ids.
pub const REQUEST_BYTES_MAX: usize = 8 << 20;
/// Maximum number of ports and port ranges in all rules, with services expanded as agents receive
/// them. A map has at most 64 MiB as JSON.
pub const PORTS_TOTAL_MAX: usize = 500_000;
/// Upper bound for the tags, lengths and rule number around one item of an event.
const FRAMING_BYTES: usize = 16;
/// Maximum size of the SSH rules. A server receives all its grants in one sync frame.
pub const SSH_BYTES_MAX: usize = cvlan_base::sync::FRAME_MAX / 4;
/// Upper bound for the fixed fields of a grant.
const GRANT_BYTES: usize = 64;
/// Upper bound for a term's label, and the owner's label beside it.
const TERM_BYTES: usize = 20;

/// An upper bound for the rules in the log, and for their grants on any one server.
fn ssh_bytes(rules: &[SshRule]) -> usize {
    let bytes = |rule: &SshRule| {
        let grants = 1 + usize::from(rule.pairs.terms().any(|term| *term == Term::SameUser));
        let labels = rule.pairs.terms().count() * TERM_BYTES;
        grants * (rule.to_proto(Term::to_string).encoded_len() + labels + GRANT_BYTES)
    };
    rules.iter().map(bytes).sum()
}

pub(super) fn check_ssh_size(rules: &[SshRule]) -> Result<(), String> {
    match ssh_bytes(rules) {
        ..=SSH_BYTES_MAX => Ok(()),
        bytes => Err(format!(
            "the SSH rules would take {} KiB, and the limit is {} KiB; replace long lists with groups or tags",
            bytes.div_ceil(1024),
            SSH_BYTES_MAX >> 10
        )),
    }
}

/// The measures of a policy that have limits.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Size {
    bytes: usize,
    ports: usize,
}

impl Size {
    pub(crate) fn measure<'p>(
        rules: impl Iterator<Item = &'p Arc<Rule>>,
        services: &Services,
        subnets: &Subnets,
        tests: &[Test],
    ) -> Self {
        let tests = tests.iter().map(|test| test.to_proto(Term::to_string).encoded_len());
        let named = services_proto(services).into_iter().map(|service| service.encoded_len());
        let items: usize = tests.chain(named).map(|bytes| bytes + FRAMING_BYTES).sum();
        let mut size =
            Self { bytes: items + subnets_proto(subnets).encoded_len(), ..Self::default() };
        for rule in rules {
            let ports = rule.ports.iter().map(|name| services.get(name).map_or(1, Vec::len));
            size.bytes += rule.to_proto(Term::to_string).encoded_len() + FRAMING_BYTES;
            size.ports += ports.sum::<usize>();
        }
        size
    }

    pub(crate) fn with_delegations(
        self,
        tag_owners: &TagOwners,
        approvers: &AutoApprovers,
    ) -> Self {
        let bytes = self.bytes
            + tag_owners_proto(tag_owners, Term::to_string).encoded_len()
            + auto_approvers_proto(approvers, Term::to_string).encoded_len();
        Self { bytes, ..self }
    }

    pub(crate) fn with_ssh(self, rules: &[SshRule]) -> Self {
        Self { bytes: self.bytes + ssh_bytes(rules), ..self }
    }

    /// Rejects a policy above a limit. An earlier version may have stored a larger one, which may
    /// still shrink.
    pub(crate) fn check(&self, current: &Policy) -> Result<(), String> {
        let Policy { services, subnets, tag_owners, tests, .. } = current;
        let before = || {
            Size::measure(current.all_rules(), services, subnets, tests)
                .with_delegations(tag_owners, &current.auto_approvers)
                .with_ssh(&Vec::from_iter(current.all_ssh().cloned()))
        };
        let Self { bytes, ports } = *self;
        if bytes > POLICY_BYTES_MAX && bytes > before().bytes {
            return Err(format!(
                "the policy would take {} KiB, and the limit is {} KiB; replace long lists with groups, tags or named subnets",
                bytes.div_ceil(1024),
                POLICY_BYTES_MAX >> 10
            ));
        }
        if ports > PORTS_TOTAL_MAX && ports > before().ports {
            return Err(format!(
                "the rules would have {ports} ports in total, and the limit is \
                 {PORTS_TOTAL_MAX}; merge rules that use the same services"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::event::timestamp;
    use crate::id::Seq;
    use crate::policy::PolicyCommand;
    use crate::policy::draft::Draft;
    use crate::policy::rule::RULES_MAX;
    use crate::testing::policy::{changed, names, policy_of, request, rule, world};
    use crate::testing::tenant;
    use cvlan_proto::v1;

    /// Rules with names of maximum length, each with `tags` source tags of maximum length.
    fn long_rules(letter: char, count: usize, tags: usize) -> v1::PolicySetRequest {
        let from = vec![format!("tag:{}", "t".repeat(63)); tags].join(",");
        let rule = |n| rule(&format!("{letter}{n:062} allow tcp/22 from {from} to any"));
        v1::PolicySetRequest { rules: (0..count).map(rule).collect(), ..request(&[]) }
    }

    #[test]
    fn the_largest_policy_is_replaced_saved_and_rolled_back_in_soak() {
        let (mut w, tenant) = (world(), tenant(1));
        let fits = |events: &[v1::Event]| {
            assert!(
                events.iter().map(Message::encoded_len).sum::<usize>() < (4 << 20) - (64 << 10)
            );
        };
        for (letter, confirm_by) in [('a', None), ('b', Some(timestamp(w.now_ms + 1000)))] {
            let policy = w.state.tenants[&tenant].policy();
            let draft = Draft::of(&names(&w, &policy), &long_rules(letter, RULES_MAX, 3), 0);
            let change =
                v1::PolicyChanged { confirm_by, ..draft.unwrap().change(&policy).unwrap() };
            let tested = Seq(w.seq);
            fits(&w.ok(Command::Policy(PolicyCommand::Change { tenant, tested, change })));
        }
        let mut saved = Vec::new();
        crate::state::snapshot::save(&w.state, &mut |bytes| saved.extend_from_slice(bytes));
        let loaded = crate::state::snapshot::load(&saved).unwrap();
        assert!(loaded.tenants[&tenant].policy() == w.state.tenants[&tenant].policy());
        fits(&w.ok(Command::Policy(PolicyCommand::Confirm { tenant, take_back: true })));
    }

    #[test]
    fn rejection_names_the_limit() {
        let with_service = |count: usize| {
            let ports = (1..=100).map(|port| format!("tcp/{port}")).collect();
            let services = vec![v1::PolicyService { name: "wide".into(), ports }];
            let ports = ["wide"; 100].join(",");
            let rules = (0..count).map(|n| rule(&format!("r{n} allow {ports} from any to any")));
            v1::PolicySetRequest { rules: rules.collect(), services, ..request(&[]) }
        };
        let w = world();
        for (request, limit) in [
            (long_rules('a', 460, 100), "the limit is 3072 KiB"),
            (with_service(51), "510000 ports in total, and the limit is 500000"),
        ] {
            let refusal = policy_of(&w, &request).unwrap_err();
            assert!(refusal.detail.contains(limit), "{refusal}");
        }
        policy_of(&w, &with_service(50)).unwrap();
    }

    #[test]
    fn an_oversized_policy_of_an_earlier_version_may_shrink() {
        let (w, mut stored) = (world(), Policy::empty());
        let rules = long_rules('a', 470, 100).rules;
        stored.rules = (1u32..).zip(rules.iter().map(|rule| Arc::new(Rule::of(rule)))).collect();
        stored.last_number = 470;
        changed(&w, &stored, &long_rules('a', 465, 100)).unwrap();
        changed(&w, &stored, &long_rules('a', 475, 100)).unwrap_err();
    }
}
