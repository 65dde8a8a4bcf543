//! A policy as the API returns it: with names, and with warnings about its enforcement.

use crate::event::timestamp;
use crate::id::Seq;
use crate::net::address::overlap;
use crate::policy::analysis::enforcement;
use crate::policy::auto_approver_map::auto_approvers_proto;
use crate::policy::names::Names;
use crate::policy::rule::services_proto;
use crate::policy::selector::Term;
use crate::policy::subnet::subnets_proto;
use crate::policy::tag_owner_map::tag_owners_proto;
use cvlan_proto::v1;
use ipnet::IpNet;

/// Maximum number of warnings about networks that are outside every CVLAN.
const NETWORK_WARNINGS_MAX: usize = 10;

impl Names<'_> {
    /// Warnings about all machines, gateways and sites that do not enforce the policy.
    pub fn unenforced(&self) -> Vec<String> {
        enforcement::warnings(self.state, self.tenant, self.policy, |_| true)
    }

    /// [`Self::unenforced`], with the node of each warning.
    pub fn unenforced_findings(&self) -> Vec<v1::PolicyWarning> {
        enforcement::findings(self.state, self.tenant, self.policy, |_| true)
    }

    /// Converts the policy to its API form.
    pub fn policy_proto(&self) -> v1::Policy {
        let mut body = self.policy_proto_without_rule_warnings();
        body.warnings.extend(self.unknown_network_warnings());
        body
    }

    /// For the response to a change, which warns only about the rules that it touches.
    pub fn policy_proto_without_rule_warnings(&self) -> v1::Policy {
        let policy = self.policy;
        let term = |term: &Term| self.text(term);
        v1::Policy {
            tenant_id: self.tenant.record.id.text(),
            rules: policy.all_rules().map(|rule| rule.to_proto(term)).collect(),
            services: services_proto(&policy.services),
            tests: policy.tests.iter().map(|test| test.to_proto(term)).collect(),
            updated_at: (policy.revision > Seq(0)).then(|| timestamp(policy.updated_ms)),
            revision: policy.revision.0,
            enforced: true,
            warnings: self.unenforced(),
            confirm_by: policy.pending.as_ref().map(|unconfirmed| timestamp(unconfirmed.until_ms)),
            subnets: (!policy.subnets.is_empty()).then(|| subnets_proto(&policy.subnets)),
            routers: policy.routers.unless_default(),
            tag_owners: (!policy.tag_owners.is_empty())
                .then(|| tag_owners_proto(&policy.tag_owners, term)),
            auto_approvers: (!policy.auto_approvers.is_empty())
                .then(|| auto_approvers_proto(&policy.auto_approvers, term)),
            ssh: policy.ssh_response(term),
            ..v1::Policy::default()
        }
    }

    /// One warning for each rule with a network that overlaps no CVLAN.
    fn unknown_network_warnings(&self) -> Vec<String> {
        let warnings = self.policy.rules.values().filter_map(|rule| {
            let causes = rule.pairs.terms().filter_map(|term| self.explain_unknown_network(term));
            let causes = Vec::from_iter(causes.take(NETWORK_WARNINGS_MAX)).join("; ");
            (!causes.is_empty()).then(|| format!("rule {}: {causes}", rule.name))
        });
        warnings.take(NETWORK_WARNINGS_MAX).collect()
    }

    /// `None` unless the term is a network that overlaps no CVLAN.
    pub fn explain_unknown_network(&self, term: &Term) -> Option<String> {
        let Term::Network(network) = term else { return None };
        let mut ranges = self.tenant.cvlans.values().flat_map(|cvlan| {
            let ipv6 = cvlan.record.ipv6.map(IpNet::V6);
            [Some(IpNet::V4(cvlan.record.ipv4)), ipv6].into_iter().flatten()
        });
        ranges.all(|range| !overlap(&range, network)).then(|| {
            format!(
                "no CVLAN has addresses in {network}; for addresses behind a subnet router, use \
                 subnet:{network}"
            )
        })
    }
}
