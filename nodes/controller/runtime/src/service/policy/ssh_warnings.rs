//! Warns of the sources and servers at which an SSH rule does not work as it reads.

use cvlan_core::node::{Node, Reached, Status};
use cvlan_core::policy::analysis::warnings::general_warning;
use cvlan_core::policy::names::Names;
use cvlan_core::policy::rule::{Effect, Policy};
use cvlan_core::policy::ssh_rule::SshRule;
use cvlan_core::policy::subject::Subject;
use cvlan_core::ssh_state::{SshServerState, SshSource};
use cvlan_core::state::TenantState;
use cvlan_proto::v1;

/// Maximum number of sources, and of servers, that warnings name.
const NAMED_MAX: usize = 5;

/// The warnings about the two ends of logins.
pub fn login_warnings(names: &Names<'_>, sources: &[&Node], servers: &[&Node]) -> Vec<String> {
    // A refusal must not be lost among the sources that merely share their identity.
    let mut sources = sources.to_vec();
    sources.sort_by_cached_key(|node| names.tenant.has_ssh_identity(node));
    let trusting = servers.iter().copied().find(|it| names.tenant.trusts_ssh_address(it));
    let sources = sources.iter().filter_map(|node| source_warning(names, node, trusting));
    let servers = servers.iter().filter_map(|node| server_warning(names.tenant, node));
    sources.take(NAMED_MAX).chain(servers.take(NAMED_MAX)).collect()
}

/// `trusting` is one of the node's servers that does not ask it to vouch.
fn source_warning(names: &Names<'_>, node: &Node, trusting: Option<&Node>) -> Option<String> {
    let effect = match names.state.ssh_source(names.tenant, node) {
        SshSource::Vouches if names.tenant.lacks_ssh_rule(node.id) => &format!(
            "has not received its SSH rule yet, so {} refuses the logins that the rule allows; \
             check that the source machine is connected to a controller",
            trusting?.name
        ),
        SshSource::Vouches => return None,
        SshSource::Refused => {
            "cannot log in by identity (by SSH rules, without a key), because its agent is too \
             old to tell the machine's own connections from those of its containers; upgrade \
             CVLAN and restart cvland on that machine"
        }
        SshSource::Shared if node.runs_agent() => {
            "shares its identity until it is upgraded from 0.4: its containers can log in as the \
             machine while a new SSH rule has not yet reached its agent. Upgrade CVLAN and \
             restart cvland on that machine"
        }
        SshSource::Shared if node.reached == Reached::Directly => {
            "has no agent, so any host behind its NAT can log in by SSH as this node. If it \
             forwards traffic for untrusted hosts, exclude it from the SSH rules"
        }
        SshSource::Shared => {
            "is identified only by its address, so a node that later gets this address could log \
             in by SSH as this node; upgrade the vrouter that hosts its gateway"
        }
    };
    Some(format!("{} {effect}", node.name))
}

fn server_warning(tenant: &TenantState, node: &Node) -> Option<String> {
    let name = &node.name;
    Some(match tenant.ssh_server(node) {
        (SshServerState::On, _) => return offline_warning(tenant, node),
        _ if !node.has_client() => format!(
            "{name} has no agent, so it cannot apply SSH rules; install the agent on it, or log \
             in with SSH keys"
        ),
        (SshServerState::Unknown, cause) => format!("the SSH state of {name} is unknown: {cause}"),
        (state, cause) => format!("SSH is {} at {name}: {cause}", state.as_str()),
    })
}

/// A server without a controller keeps granting the logins of deleted rules.
pub fn offline_warning(tenant: &TenantState, node: &Node) -> Option<String> {
    let is_online = tenant.presence.get(&node.id).is_some_and(|it| it.online);
    (!is_online && tenant.ssh_server(node).0 == SshServerState::On).then(|| {
        format!(
            "{} is offline; if it still runs, it applies the SSH rules that it last received",
            node.name
        )
    })
}

/// Warns of the offline servers of each SSH rule that a change has edited or deleted.
pub(super) fn undelivered_revocations(names: &Names<'_>, before: &Policy) -> Vec<String> {
    let Names { tenant, policy, .. } = *names;
    let former = Vec::from_iter(before.ssh.iter().filter(|it| !policy.ssh.contains(it)));
    if former.is_empty() {
        return Vec::new();
    }
    let warnings = tenant.nodes.values().filter_map(|node| {
        let warning = offline_warning(tenant, node)?;
        let ends = [&Subject::new(tenant, node), &Subject::unknown(node.cvlan)];
        former.iter().any(|rule| is_server(before, rule, ends)).then_some(warning)
    });
    warnings.take(NAMED_MAX).collect()
}

/// Returns true if the rule has this server, for its owner's machines or for those of others.
fn is_server(policy: &Policy, rule: &SshRule, ends @ [server, _]: [&Subject<'_>; 2]) -> bool {
    ends.iter().any(|it| server.matched((policy, Effect::Allow), &rule.pairs.to, it).is_some())
}

/// Warns of each SSH rule that has servers, of which none reports that SSH is on. It skips the rules that `before` had too.
pub fn unserved_rules(
    names: &Names<'_>,
    before: Option<&Policy>,
    now_ms: u64,
) -> Vec<v1::PolicyWarning> {
    let Names { tenant, policy, .. } = *names;
    let is_new = |rule: &&SshRule| before.is_none_or(|it| !it.ssh.contains(rule));
    let rules = Vec::from_iter(policy.live_ssh(now_ms).filter(is_new));
    if rules.is_empty() {
        return Vec::new();
    }

    // The first match of a rule is then its best server.
    let mut nodes = Vec::from_iter(tenant.nodes.values().filter(|it| it.status == Status::Active));
    nodes.sort_by_cached_key(|node| {
        (tenant.ssh_server(node).0, offline_warning(tenant, node).is_some(), !node.has_client())
    });
    let servers = Vec::from_iter(
        nodes.into_iter().map(|it| (it, Subject::new(tenant, it), Subject::unknown(it.cvlan))),
    );
    let warning = |rule: &SshRule| {
        let (best, ..) = servers
            .iter()
            .find(|(_, server, stranger)| is_server(policy, rule, [server, stranger]))?;
        let example = server_warning(tenant, best)?;
        let detail =
            format!("SSH rule {} has no server that is known to work; {example}", rule.name);
        Some(v1::PolicyWarning { ssh_rule: Some(rule.name.to_string()), ..general_warning(detail) })
    };
    rules.into_iter().filter_map(warning).collect()
}
