//! Describes a role from its permissions. `cvlanctl --help`, the manual, the web UI and warnings all show this text.

use crate::auth::permission::Permission;
use crate::auth::role::Role;

const MANAGES: &str = "Manages";
const ADMITS: &str = "Approves, disables and renews";
const RESETS: &str = "Disables basic users, and resets";
const VIEWS: &str = "Views";

/// How a description mentions a permission.
struct Mention {
    verb: &'static str,
    objects: &'static [&'static str],
    /// A wider permission, whose mention includes this one.
    covered_by: Option<Permission>,
}

impl Mention {
    fn of(permission: Permission) -> Self {
        use Permission as P;
        let mention =
            |verb, objects: &'static [&'static str], covered_by| Self { verb, objects, covered_by };
        match permission {
            P::ClusterWrite => mention(MANAGES, &["the cluster", "all tenants"], None),
            P::ClusterRead => {
                mention(VIEWS, &["the cluster", "all tenants"], Some(P::ClusterWrite))
            }
            P::UsersWrite => mention(MANAGES, &["users", "API keys"], None),
            P::UsersRead => mention(VIEWS, &["users"], Some(P::UsersWrite)),
            P::AuditRead => mention(VIEWS, &["events"], None),
            P::NetworkWrite => {
                mention(MANAGES, &["networks", "machines", "groups", "tokens"], None)
            }
            P::NetworkRead => {
                mention(VIEWS, &["networks", "machines", "access rules"], Some(P::NetworkWrite))
            }
            P::PolicyWrite => mention(MANAGES, &["access rules"], None),
            P::OwnNodes => {
                mention(MANAGES, &["only the user's own machines"], Some(P::NetworkRead))
            }
            P::DnsRedirect => mention(MANAGES, &["split DNS"], None),
            P::Provision => mention(MANAGES, &["provisioned users"], Some(P::UsersWrite)),
            P::FlowsRead => mention(VIEWS, &["traffic"], None),
            P::NodesSupport => {
                mention(ADMITS, &["the machines of basic users"], Some(P::NetworkWrite))
            }
            P::UsersSupport => {
                mention(RESETS, &["their passwords", "second factors"], Some(P::UsersWrite))
            }
        }
    }
}

/// Sentences without a subject: "Views networks, machines and access rules."
pub fn describe_role(role: Role, is_global: bool) -> String {
    let has = |permission| role.grants(permission, is_global);
    let sentence = |verb: &str| {
        let mentions = Permission::ALL.into_iter().filter(|it| has(*it)).map(Mention::of);
        let mentions = mentions.filter(|it| it.verb == verb && !it.covered_by.is_some_and(has));
        let objects = Vec::from_iter(mentions.flat_map(|it| it.objects).copied());
        Some(match objects.split_last()? {
            (only, []) => format!("{verb} {only}."),
            (last, others) => format!("{verb} {} and {last}.", others.join(", ")),
        })
    };
    Vec::from_iter([MANAGES, ADMITS, RESETS, VIEWS].into_iter().filter_map(sentence)).join(" ")
}
