//! Prints the SSH parts of `policy explain`, `policy who` and previews.

use crate::commands::policy::output::{DifferenceRow, PEER};
use crate::failure::Failure;
use crate::output::cell::Cell;
use crate::output::noun::{Noun, columns};
use clap::Args;
use cvlan_proto::v1;

/// The controller knows no uids, so its verdicts cannot reflect this.
pub const NON_ROOT_HINT: &str = "hint: on a machine, non-root omits system accounts such as postgres; to allow such an \
     account, name it in an SSH rule";
pub const OWN_NAME_HINT: &str = "hint: own-name works only if the server has an account with the user's name; system \
     accounts do not count";

/// The ports or the login that a query is about.
#[derive(Args)]
pub struct QueriedAccess {
    /// Port or service: tcp/5432 [default: all]
    port: Option<String>,
    /// Check SSH logins to this account, such as root, instead of connections to a port
    #[arg(long, value_name = "ACCOUNT", conflicts_with = "port")]
    ssh: Option<String>,
}

impl QueriedAccess {
    pub fn port(&self) -> &str {
        self.port.as_deref().unwrap_or_default()
    }

    pub fn account(&self) -> Option<&str> {
        self.ssh.as_deref()
    }

    /// The table of `policy who`.
    pub fn peer_layout(&self) -> Noun<v1::PolicyReach> {
        if self.ssh.is_some() { SSH_PEER } else { PEER }
    }

    /// An older controller ignores the account, and its verdict would be about ports.
    pub fn check_response(&self, access: Option<&v1::PolicySshAccess>) -> Result<(), Failure> {
        if self.ssh.is_none() || access.is_some() {
            return Ok(());
        }
        let failure = Failure::new("feature_level", "the controller is too old for SSH rules");
        Err(failure.hint("upgrade all controllers of the cluster"))
    }
}

const SSH_PEER: Noun<v1::PolicyReach> = Noun {
    plural: "nodes",
    key: |peer| peer.node.as_ref().map(|node| &node.name).cell(),
    columns: columns! { |peer|
        "name": peer.node.as_ref().map(|node| &node.name),
        "cvlan": peer.node.as_ref().map(|node| &node.cvlan),
        "tcp/22": peer.ssh.as_ref().map(|ssh| if ssh.port_open { "open" } else { "closed" }),
        "rules": peer.ssh.as_ref().map(describe_rules),
        "id" wide: peer.node.as_ref().map(|node| &node.id),
        "ssh-server" wide: ssh_state(peer.ssh.as_ref()).map(|it| &it.server),
        "ssh-source" wide: ssh_state(peer.ssh.as_ref()).map(|it| &it.source),
    },
};

fn ssh_state(access: Option<&v1::PolicySshAccess>) -> Option<&v1::SshState> {
    access?.state.as_ref()
}

/// `ops, prod (check 12h)`
fn describe_rules(access: &v1::PolicySshAccess) -> String {
    let rules = access.rules.iter().map(|rule| match &rule.check {
        Some(period) => format!("{} (check {period})", rule.name),
        None => rule.name.clone(),
    });
    Vec::from_iter(rules).join(", ")
}

/// Formats the result of `policy explain --ssh` as a sentence.
pub fn format_login(found: &v1::PolicyExplanation, account: &str) -> String {
    let [from, to] = [&found.from, &found.to].map(|end| end.as_ref().map_or("", |it| &it.name));
    let server = ssh_state(found.ssh.as_ref()).map_or("", |it| &it.server);
    let condition = if server == "unknown" { ", if SSH is on there" } else { "" };
    match found.verdict.as_str() {
        "allow" | "check" if matches!(server, "off" | "broken") => {
            format!(
                "{from} cannot log in to {to} as {account}: a rule allows it, but SSH is {server} there"
            )
        }
        "allow" => format!("{from} may log in to {to} as {account}{condition}"),
        "check" => {
            format!(
                "{from} may log in to {to} as {account} after a recent login of its owner{condition}"
            )
        }
        _ => format!("{from} may not log in to {to} as {account}"),
    }
}

/// Gained and lost logins, for the table of a preview.
pub fn login_rows(preview: &v1::PolicySshPreview) -> Vec<DifferenceRow> {
    let mut rows = Vec::new();
    for (list, change) in [(&preview.gains, "gains"), (&preview.losses, "loses")] {
        for v1::PolicySshDifference { from, to, accounts } in list.iter().cloned() {
            let access = v1::PolicyDifference { from, to, ports: format!("SSH as {accounts}") };
            rows.push(DifferenceRow { change, access });
        }
    }
    rows
}
