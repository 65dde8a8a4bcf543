//! The parts of `explain`, `who`, `why` and previews that concern SSH rules.

use crate::service::policy::View;
use crate::service::policy::ssh_own_name::own_name_warnings;
use cvlan_core::node::Node;
use cvlan_core::policy::port::{Port, Ports};
use cvlan_core::policy::ssh_account::{Account, NON_ROOT, OWN_NAME, is_account_name};
use cvlan_core::policy::ssh_grant::SSH_PORT;
use cvlan_core::policy::ssh_rule::SshRule;
use cvlan_core::policy::subject::Subject;
use cvlan_proto::v1;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::app::list::Params;
use cvlan_runtime::service::policy::ssh_warnings::{login_warnings, offline_warning};

/// Maximum number of SSH rules that warnings name.
const NAMED_MAX: usize = 5;
const PORT: Port = Port::Tcp(SSH_PORT);

/// The ports that a query is about, and the account if it is about a login.
pub(super) struct Requested {
    pub(super) ports: Ports,
    pub(super) account: Option<String>,
}

impl Requested {
    /// Reads `?ssh=`; `None` if it is absent.
    pub(super) fn login(params: &Params, has_only_nodes: bool) -> Result<Option<Self>, Problem> {
        let Some(account) = params.get("ssh") else { return Ok(None) };
        let detail = if account == NON_ROOT || !is_account_name(account) {
            format!("ssh is {account:?}; specify the name of one account, such as root")
        } else if params.get("port").is_some_and(|port| !port.is_empty()) {
            "specify either port or ssh, not both".to_owned()
        } else if !has_only_nodes {
            "SSH rules apply only between nodes; specify a node instead of a subnet or the internet"
                .to_owned()
        } else {
            let ports = Ports::parse(&PORT.to_string()).unwrap_or_default();
            return Ok(Some(Self { ports, account: Some(account.to_owned()) }));
        };
        Err(Problem::invalid("query_invalid", detail))
    }

    /// The SSH rules from one node to another that cover the account, if there is one.
    pub(super) fn ssh_rules<'v>(&self, view: &'v View, nodes: [&Node; 2]) -> Vec<&'v SshRule> {
        if view.policy.ssh.is_empty() {
            return Vec::new();
        }
        let [from, to] = nodes.map(|node| Subject::new(&view.tenant, node));
        let rules = view.policy.ssh_rules_between(&from, &to, view.now_ms);
        rules.filter(|rule| self.is_covered(view, rule, nodes)).collect()
    }

    pub(super) fn is_covered(&self, view: &View, rule: &SshRule, [from, to]: [&Node; 2]) -> bool {
        let own_name = view.tenant.own_name(from);
        let account = match self.account.as_deref() {
            None => return true,
            Some(OWN_NAME) if !rule.has_literal_own_name() => own_name,
            named => named,
        };
        let applied = own_name.filter(|_| view.tenant.applies_own_name(to));
        account.is_some_and(|it| Account::named(it).is_granted(&rule.accounts, applied))
    }

    /// `None` if no rule matches, and the query is not about a login.
    pub(super) fn ssh_access(
        &self,
        view: &View,
        nodes: [&Node; 2],
        rules: &[&SshRule],
        open: &Ports,
    ) -> Option<v1::PolicySshAccess> {
        let names = view.names();
        (self.account.is_some() || !rules.is_empty()).then(|| v1::PolicySshAccess {
            rules: rules.iter().map(|rule| rule.to_response(|term| names.text(term))).collect(),
            port_open: open.contains(PORT),
            state: Some(names.state.ssh_state(&view.tenant, nodes)),
        })
    }

    /// Warns of the causes that keep the explanation's SSH rules from giving a login, and sets the verdict of a login.
    pub(super) fn conclude(
        &self,
        view: &View,
        found: &mut v1::PolicyExplanation,
        [from, to]: [&Node; 2],
    ) {
        let Some(v1::PolicySshAccess { rules, port_open, .. }) = &found.ssh else { return };
        if !port_open && self.ports.contains(PORT) {
            found.warnings.extend(rules.iter().take(NAMED_MAX).map(|rule| {
                format!(
                    "SSH rule {} needs an open port: the access rules do not allow {} to reach \
                     {} on {PORT}. Allow that port in the access rules",
                    rule.name, from.name, to.name
                )
            }));
        }
        if self.ports.contains(PORT) && !rules.is_empty() {
            found.warnings.extend(login_warnings(&view.names(), &[from], &[to]));
        } else if self.account.is_some() {
            found.warnings.extend(offline_warning(&view.tenant, to));
        }
        if self.account.is_none() {
            return;
        }

        let verdict = if !port_open || !view.tenant.has_ssh_identity(from) || rules.is_empty() {
            "deny"
        } else if rules.iter().any(|rule| rule.check.is_none()) {
            "allow"
        } else {
            "check"
        };
        if verdict == "check" && from.owner.is_none() {
            found.warnings.push(format!(
                "{} has no owner, so it cannot pass a check: the SSH rule requires a recent login \
                 of the node's owner. Give the node an owner, or add an SSH rule without a check",
                from.name
            ));
        }
        if verdict != "allow" {
            found.warnings.extend(own_name_warnings(view, [from, to]));
        }
        found.verdict = verdict.to_owned();
    }
}
