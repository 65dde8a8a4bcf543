//! Explains why `own-name` gives no login. The texts omit user names, which the caller may not be allowed to read.

use crate::service::policy::View;
use cvlan_core::node::Node;
use cvlan_core::policy::own_name::UnusableName;
use cvlan_core::policy::subject::Subject;

const NAME_ACCOUNT: &str = "name the account in an SSH rule";

pub(super) fn own_name_warnings(view: &View, [from, to]: [&Node; 2]) -> Vec<String> {
    let [source, server] = [from, to].map(|node| Subject::new(&view.tenant, node));
    let rules = Vec::from_iter(view.policy.ssh_rules_between(&source, &server, view.now_ms));
    let mut warnings =
        Vec::from_iter(rules.iter().find(|it| it.has_literal_own_name()).map(|rule| {
            format!(
                "SSH rule {} is from version 0.4, so it treats own-name as an account that is \
                 literally called own-name. To let users log in under their own user names \
                 instead, rename the rule",
                rule.name
            )
        }));
    if rules.iter().any(|rule| rule.has_own_name()) {
        warnings.extend(source_warning(view, from));
        warnings.extend((!view.tenant.applies_own_name(to)).then(|| server_warning(to)));
    }
    warnings
}

fn source_warning(view: &View, source: &Node) -> Option<String> {
    let owner = source.owner.and_then(|id| view.head.state.users.get(&id));
    let (cause, remedy) = match owner.map(|user| user.own_name()) {
        Some(Ok(_)) => return None,
        None => ("it has no owner", "set one with `cvlanctl node update --owner`"),
        Some(Err(UnusableName::Invalid)) => {
            ("its owner's user name is reserved, or is no valid account name", NAME_ACCOUNT)
        }
        Some(Err(UnusableName::Unconfirmed)) => (
            "its owner's user name is unconfirmed (users may be able to choose their own)",
            "confirm the name with `cvlanctl user link --subject`, or provision the user with the \
             OIDC subject as the ID",
        ),
        Some(Err(UnusableName::Mismatched)) => {
            ("its owner's user name differs from the name in the directory", NAME_ACCOUNT)
        }
    };
    Some(format!("own-name gives {} no account, because {cause}; {remedy}", source.name))
}

fn server_warning(server: &Node) -> String {
    let (cause, remedy) = match server.runs_agent() {
        true => ("own-name needs an agent of 0.5 or later", "upgrade CVLAN on that machine"),
        false => ("only an agent can recognise system accounts", NAME_ACCOUNT),
    };
    format!("{} refuses logins with `as: [own-name]`, because {cause}; {remedy}", server.name)
}
