//! The SSH rules for an app that runs Tailscale SSH. The app takes the first rule that matches, and ends the sessions that a
//! new policy no longer allows.

use crate::response::{SshAction, SshPolicy, SshPolicyRule, SshPrincipal, time_text};
use crate::status::AppStatus;
use cvlan_core::id::NodeId;
use cvlan_core::policy::rule::Effect;
use cvlan_core::policy::ssh_account::{NON_ROOT, is_account_name};
use cvlan_core::policy::ssh_rule::SshRule;
use cvlan_core::policy::subject::Subject;
use cvlan_core::state::{Node, Status, TenantState};
use imbl::ordmap::DiffItem;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// Maximum number of pairs of a rule and a source for one app.
const GRANTS_MAX: usize = 50_000;
/// The app fills in the variables, and sends the request over its Noise connection whatever the host is.
const CHECK_URL: &str = "https://controller.invalid/machine/ssh/check?source=$SRC_NODE_ID&address=$SRC_NODE_IP&account=$LOCAL_USER";
/// A parameter of [`CHECK_URL`]: the app has found that the account's uid is not 0.
pub const UNPRIVILEGED: &str = "unprivileged";

const NO_RULE: &str = "no SSH rule allows a login to this app, so port 22 refuses every login; to use sshd, run `tailscale set --ssh=false` on this app";
const TRUNCATED: &str = "the SSH rules for this app have too many sources, so some allowed logins to it are refused; \
     ask your administrator to simplify the rules";
const NON_ROOT_OMITTED: &str = "SSH rules for non-root need Tailscale 1.102.5 or later; update this app, or name the accounts in the rules";

/// Each condition changes only together with the node's record.
fn is_source(tenant: &TenantState, node: &Node) -> bool {
    node.status == Status::Active
        && tenant.has_ssh_identity(node)
        && !tenant.lacks_ssh_rule(node.id)
}

/// Returns true if the same SSH rules match the same nodes in both states. Its cost follows the size of the change.
fn has_same_logins(before: &TenantState, after: &TenantState) -> bool {
    let is_irrelevant = |item: DiffItem<'_, '_, NodeId, Arc<Node>>| {
        let DiffItem::Update { old: (_, old), new: (_, new) } = item else { return false };
        (is_source(before, old), old.owner, &old.tags, old.ipv4, old.ipv6)
            == (is_source(after, new), new.owner, &new.tags, new.ipv4, new.ipv6)
    };
    before.policy.as_ref().map(Arc::as_ptr) == after.policy.as_ref().map(Arc::as_ptr)
        && before.groups.ptr_eq(&after.groups)
        && before.nodes.diff(&after.nodes).all(is_irrelevant)
}

/// For each SSH rule, the nodes of one CVLAN that it has as sources towards a node of another owner.
struct RuleSources {
    tenant: Arc<TenantState>,
    by_rule: Vec<Vec<NodeId>>,
}

/// Spares each server of a CVLAN a pass over all nodes.
#[derive(Default)]
pub struct SshSourceCache(Mutex<Option<Arc<RuleSources>>>);

impl SshSourceCache {
    fn get(&self, tenant: &Arc<TenantState>, server: &Node) -> Arc<RuleSources> {
        let mut cached = self.0.lock();
        if let Some(sources) = cached.as_ref().filter(|it| has_same_logins(&it.tenant, tenant)) {
            return sources.clone();
        }

        let policy = tenant.policy();
        let stranger = Subject::unknown(server.cvlan);
        let mut by_rule = vec![Vec::new(); policy.ssh.len()];
        for node in tenant.nodes.values().filter(|it| it.cvlan == server.cvlan) {
            let source = Subject::new(tenant, node);
            for (rule, sources) in policy.ssh.iter().zip(&mut by_rule) {
                let matched = source.matched((&policy, Effect::Allow), &rule.pairs.from, &stranger);
                sources.extend(matched.map(|_| node.id));
            }
        }
        cached.insert(Arc::new(RuleSources { tenant: tenant.clone(), by_rule })).clone()
    }

    /// Includes every node that a rule lets log in to `server`.
    fn candidates(&self, tenant: &Arc<TenantState>, server: &Node) -> BTreeSet<NodeId> {
        let policy = tenant.policy();
        let to = Subject::new(tenant, server);
        let stranger = Subject::unknown(server.cvlan);
        let siblings = server.owner.into_iter().flat_map(|owner| tenant.nodes_owned_by(owner));
        let mut candidates: BTreeSet<_> = siblings.map(|node| node.id).collect();

        let mut shared = None;
        for (index, rule) in policy.ssh.iter().enumerate() {
            if to.matched((&policy, Effect::Allow), &rule.pairs.to, &stranger).is_some() {
                let sources = shared.get_or_insert_with(|| self.get(tenant, server));
                candidates.extend(sources.by_rule.get(index).into_iter().flatten());
            }
        }
        candidates
    }
}

/// An active app that runs Tailscale SSH.
pub(crate) struct SshServer<'a> {
    pub tenant: &'a Arc<TenantState>,
    pub node: &'a Node,
    pub status: &'a AppStatus,
    pub cache: &'a SshSourceCache,
    pub now_ms: u64,
}

/// What a map stream remembers of its last SSH policy. The default stands for none, which allows no login.
#[derive(Default)]
pub(crate) struct SentSsh {
    tenant: Option<Arc<TenantState>>,
    ssh_checks_uid: bool,
    pub has_rules: bool,
    /// The app ends no session when a rule expires, so it then needs a new policy.
    pub expires_ms: Option<u64>,
    pub warning: Option<&'static str>,
}

impl SentSsh {
    /// Returns the policy if it may have changed. An app that has never had a rule gets none.
    pub fn update(&mut self, server: Option<SshServer<'_>>) -> Option<SshPolicy> {
        if let Some(server) = server.as_ref().filter(|it| self.is_current(it)) {
            self.tenant = Some(server.tenant.clone());
            return None;
        }
        let had_rules = std::mem::take(self).has_rules;
        let rules = server.map(|server| self.compile(&server)).unwrap_or_default();
        self.has_rules = !rules.is_empty();
        (had_rules || self.has_rules).then_some(SshPolicy { rules })
    }

    fn is_current(&self, server: &SshServer<'_>) -> bool {
        self.ssh_checks_uid == server.status.ssh_checks_uid
            && self.expires_ms.is_none_or(|end_ms| end_ms > server.now_ms)
            && self.tenant.as_ref().is_some_and(|before| has_same_logins(before, server.tenant))
    }

    fn compile(&mut self, server: &SshServer<'_>) -> Vec<SshPolicyRule> {
        let SshServer { tenant, node, status, cache, now_ms } = *server;
        self.tenant = Some(tenant.clone());
        self.ssh_checks_uid = status.ssh_checks_uid;

        let policy = tenant.policy();
        let to = Subject::new(tenant, node);
        let sources =
            cache.candidates(tenant, node).into_iter().filter_map(|id| tenant.nodes.get(&id));
        let mut grants = sources.filter(|it| is_source(tenant, it)).flat_map(|source| {
            let from = Subject::new(tenant, source);
            let rules = policy.ssh_rules_between(&from, &to, now_ms);
            Vec::from_iter(rules.map(|rule| (rule.name.clone(), source)))
        });
        let mut by_name = BTreeMap::<Arc<str>, Vec<SshPrincipal>>::new();
        for (name, source) in grants.by_ref().take(GRANTS_MAX) {
            let addresses = [source.ipv4.into()].into_iter().chain(source.ipv6.map(IpAddr::V6));
            let principals = addresses.map(|node_ip| SshPrincipal { node_ip });
            by_name.entry(name).or_default().extend(principals);
        }
        self.warning = grants.next().map(|_| TRUNCATED);

        let url = format!("{CHECK_URL}&server={}", node.id);
        let mut rules = Vec::new();
        for rule in policy.ssh.iter() {
            let Some(principals) = by_name.get(&rule.name) else { continue };
            self.expires_ms = self.expires_ms.into_iter().chain(rule.until_ms).min();
            rules.extend(for_named_accounts(rule, principals, &url));
            match (rule.accounts.iter().any(|it| it == NON_ROOT), status.ssh_checks_uid) {
                (true, true) => rules.push(for_non_root(rule, principals, &url)),
                (true, false) => self.warning = Some(NON_ROOT_OMITTED),
                (false, _) => {}
            }
        }
        // A rule without check wins. Among the others, only those for non-root report that the uid is not 0.
        rules.sort_by_key(|it| (!it.action.accept, !it.ssh_users.contains_key("*")));
        self.warning = self.warning.or(rules.is_empty().then_some(NO_RULE));
        rules
    }
}

fn for_named_accounts(
    rule: &SshRule,
    principals: &[SshPrincipal],
    check_url: &str,
) -> Option<SshPolicyRule> {
    // This omits `own-name`, because an app cannot recognise system accounts.
    let names = rule.accounts.iter().filter(|it| *it != NON_ROOT && is_account_name(it));
    let ssh_users = BTreeMap::from_iter(names.map(|name| (name.clone(), name.clone())));
    (!ssh_users.is_empty())
        .then(|| SshPolicyRule { ssh_users, ..without_accounts(rule, principals, check_url) })
}

fn for_non_root(rule: &SshRule, principals: &[SshPrincipal], check_url: &str) -> SshPolicyRule {
    let ssh_users = [("*", "="), ("root", "")].map(|(name, local)| (name.into(), local.into()));
    let url = format!("{check_url}&{UNPRIVILEGED}=true");
    SshPolicyRule { ssh_users: ssh_users.into(), ..without_accounts(rule, principals, &url) }
}

fn without_accounts(rule: &SshRule, principals: &[SshPrincipal], check_url: &str) -> SshPolicyRule {
    SshPolicyRule {
        rule_expires: rule.until_ms.map(time_text),
        principals: principals.to_vec(),
        ssh_users: BTreeMap::new(),
        action: match rule.check_ms {
            None => SshAction::accept(),
            Some(_) => {
                SshAction { hold_and_delegate: check_url.to_owned(), ..SshAction::default() }
            }
        },
    }
}
