//! Compiles the SSH rules of a CVLAN once, and selects each machine's share of them.
//!
//! A rule with `same-user` has two forms: for the pairs with a common owner, and for all others. A machine is one end of its
//! pairs, so its owner's label tells the two apart at the other end.

use super::RuleSet;
use crate::id::{CvlanId, NodeId};
use crate::policy::access::{Endpoints, compile_rule, has_both_ends, label, owner_label};
use crate::policy::rule::{Policy, Rule};
use crate::policy::same_user::{excepting, requiring};
use crate::policy::selector::Term;
use crate::policy::ssh_rule::SshRule;
use crate::state::{Node, Reached, TenantState};
use cvlan_base::policy::ssh_grant::shared_identity_label;
use cvlan_proto::v1::{self, AccessEnd, AccessRule};
use ipnet::Ipv4Net;
use std::sync::Arc;

/// The pairs for which a form of a rule holds.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Owners {
    Any,
    Same,
    Different,
}

#[derive(Debug)]
struct Form {
    /// Its index in [`SshRules::written`].
    rule: usize,
    owners: Owners,
}

/// The SSH rules of one CVLAN.
#[derive(Debug)]
pub(crate) struct SshRules {
    written: Arc<[SshRule]>,
    compiled: RuleSet,
    /// In the order of `compiled`.
    forms: Vec<Form>,
}

impl SshRules {
    pub(super) fn of(tenant: &TenantState, cvlan: CvlanId, policy: &Policy) -> Self {
        let mut compiled = Vec::new();
        let mut forms = Vec::new();
        for (index, written) in policy.ssh.iter().enumerate() {
            let rule = Rule::from(written);
            let all: &[Owners] = match rule.compares_owners() {
                true => &[Owners::Same, Owners::Different],
                false => &[Owners::Any],
            };
            for &owners in all {
                let is_same = owners == Owners::Same;
                let form =
                    compile_rule(tenant, policy, cvlan, (0, &rule), Endpoints::Machines, is_same);
                if has_both_ends(&form) {
                    compiled.push(form);
                    forms.push(Form { rule: index, owners });
                }
            }
        }
        Self { written: policy.ssh.clone(), compiled: RuleSet::new(compiled), forms }
    }

    /// The value of `Self.ssh`.
    pub(crate) fn access_of(&self, tenant: &TenantState, node: &Node) -> Option<v1::SshAccess> {
        if self.forms.is_empty() || node.reached == Reached::AsGateway {
            return None;
        }
        let sides = self.compiled.sides(&self.compiled.class(tenant, node));
        let gateway = tenant.gateways.get(&node.cvlan).and_then(|gateway| gateway.node);
        let access = v1::SshAccess {
            grants: sides.to.iter().filter_map(|at| self.grant(at, node, gateway)).collect(),
            targets: sides.from.iter().filter_map(|at| self.target(at, node)).collect(),
        };
        (access != v1::SshAccess::default()).then_some(access)
    }

    fn grant(&self, at: usize, server: &Node, gateway: Option<NodeId>) -> Option<v1::SshGrant> {
        let form = self.forms.get(at)?;
        let written = self.written.get(form.rule)?;
        let rule = self.rule_for(at, server)?;
        let excluded = gateway.into_iter().chain([server.id]);
        let excluded = excluded.map(|id| label(&Term::Node(id).to_string()));
        let excluded = Vec::from_iter(excluded.chain([shared_identity_label()]));
        let from = excepting(form.owners.other_end(rule.from?, server)?, &excluded);
        Some(v1::SshGrant {
            rule: Some(AccessRule { from: Some(from), to: Some(any_machine()), ..rule }),
            accounts: written.accounts.clone(),
            check: written.check_ms.is_some(),
        })
    }

    fn target(&self, at: usize, source: &Node) -> Option<AccessRule> {
        let rule = self.rule_for(at, source)?;
        let to = self.forms.get(at)?.owners.other_end(rule.to?, source)?;
        Some(AccessRule { from: Some(any_machine()), to: Some(to), ..rule })
    }

    /// Omits the IPv6 networks in a CVLAN without IPv6. The agent would assume that its peers have unpublished addresses in them.
    fn rule_for(&self, at: usize, node: &Node) -> Option<AccessRule> {
        let mut rule = self.compiled.rules.get(at)?.clone();
        rule.networks.retain(|text| node.ipv6.is_some() || text.parse::<Ipv4Net>().is_ok());
        Some(rule)
    }
}

impl Owners {
    /// The machines of `end` that form such a pair with the node; `None` if there can be none.
    fn other_end(self, end: AccessEnd, node: &Node) -> Option<AccessEnd> {
        match (self, node.owner.map(owner_label)) {
            (Self::Any, _) | (Self::Different, None) => Some(end),
            (Self::Different, Some(owner)) => Some(excepting(end, &[owner])),
            (Self::Same, owner) => Some(requiring(end, owner?)),
        }
    }
}

fn any_machine() -> AccessEnd {
    AccessEnd { any_of: vec![Vec::new()], except: Vec::new() }
}
