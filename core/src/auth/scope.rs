//! Scopes limit an API key or a trust to a part of its role.

use crate::auth::permission::Permission;
use crate::rejection::Rejection;
use cvlan_proto::StringList;
use std::collections::BTreeSet;

const NETWORK: &str = "network";
const USERS: &str = "users";
pub(crate) const FLOWS: &str = "flows";
/// Followed by a provider's name.
const PROVISION: &str = "provision:";

/// Sorted. A key without scopes has its whole role, and an unknown scope grants nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scopes(Vec<String>);

impl Scopes {
    pub fn new(texts: impl Into<Vec<String>>) -> Self {
        Self(BTreeSet::from_iter(texts.into()).into_iter().collect())
    }

    /// Validates the scopes of a request.
    pub(crate) fn parse(
        texts: Vec<String>,
        is_provider: impl Fn(&str) -> bool,
    ) -> Result<Self, Rejection> {
        let is_known = |text: &str| {
            [NETWORK, USERS, FLOWS].contains(&text)
                || text.strip_prefix(PROVISION).is_some_and(&is_provider)
        };
        let detail = match texts.iter().find(|text| !is_known(text)) {
            Some(text) => format!(
                "unknown scope {text:?}; use network, users, flows, or provision:NAME with the name of an existing provider"
            ),
            None if texts.is_empty() => {
                "the list of scopes is empty; name one, or omit the list for the whole role"
                    .to_owned()
            }
            None => return Ok(Self::new(texts)),
        };
        Err(Rejection::invalid("scope_invalid", detail))
    }

    pub fn texts(&self) -> &[String] {
        &self.0
    }

    pub fn to_proto(&self) -> Option<StringList> {
        (!self.0.is_empty()).then(|| self.0.clone().into())
    }

    pub fn allows(&self, permission: Permission) -> bool {
        use Permission as P;
        let grants = |scope: &String| match permission {
            P::NetworkWrite | P::PolicyWrite | P::DnsRedirect | P::AuditRead => scope == NETWORK,
            // Flows, usage and suggestions show nodes and rules.
            P::NetworkRead => scope == NETWORK || scope == USERS || scope == FLOWS,
            P::FlowsRead => scope == FLOWS,
            // Rules and groups name users.
            P::UsersRead => scope == NETWORK || scope == USERS || scope.starts_with(PROVISION),
            P::NodesSupport => scope == NETWORK,
            P::UsersWrite | P::UsersSupport => scope == USERS,
            P::Provision => scope == USERS || scope.starts_with(PROVISION),
            P::ClusterWrite | P::ClusterRead | P::OwnNodes => false,
        };
        self.0.is_empty() || self.0.iter().any(grants)
    }

    pub(crate) fn check(&self, permission: Permission) -> Result<(), Rejection> {
        if self.allows(permission) { Ok(()) } else { Err(self.refusal()) }
    }

    /// Rejects a key that may only provision other providers.
    pub fn check_provider_read(&self, name: &str) -> Result<(), Rejection> {
        if self.allows(Permission::NetworkRead) { Ok(()) } else { self.check_provider(name) }
    }

    pub fn check_provider(&self, name: &str) -> Result<(), Rejection> {
        if self.0.iter().any(|it| it.strip_prefix(PROVISION) == Some(name)) {
            Ok(())
        } else {
            self.check(Permission::UsersWrite)
        }
    }

    fn refusal(&self) -> Rejection {
        Rejection::forbidden(
            "forbidden",
            format!("this key's scopes do not allow this; it is limited to {}", self.0.join(", ")),
        )
    }
}
