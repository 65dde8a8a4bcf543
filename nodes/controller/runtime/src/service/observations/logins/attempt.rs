//! One attempt to log in. Its names come from the state, never from the request, where a name could be a password.

use cvlan_core::State;
use cvlan_core::api_key::ApiKey;
use cvlan_core::id::TenantId;
use cvlan_core::node::Node;
use cvlan_core::provider::Provider;
use cvlan_core::user::User;
use std::net::IpAddr;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LoginMethod {
    Password,
    Sso,
    Trust,
    App,
    Ssh,
}

impl LoginMethod {
    pub const ALL: [Self; 5] = [Self::Password, Self::Sso, Self::Trust, Self::App, Self::Ssh];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Password => "password",
            Self::Sso => "sso",
            Self::Trust => "trust",
            Self::App => "app",
            Self::Ssh => "ssh",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LoginResult {
    Success,
    Refused,
    /// The attempt started a lockout, or came during one.
    Locked,
}

impl LoginResult {
    pub const ALL: [Self; 3] = [Self::Success, Self::Refused, Self::Locked];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Success => "success",
            Self::Refused => "refused",
            Self::Locked => "locked",
        }
    }
}

/// The user or trust of an attempt, as far as it exists.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Account {
    pub(super) tenant: TenantId,
    pub(super) tenant_name: String,
    pub(super) id: String,
    pub(super) name: String,
}

impl Account {
    pub fn unknown_in(state: &State, tenant: TenantId) -> Self {
        let Some(found) = state.tenants.get(&tenant) else { return Self::default() };
        Self { tenant, tenant_name: found.record.slug.to_string(), ..Self::default() }
    }

    pub fn of_user(state: &State, user: &User) -> Self {
        Self {
            id: user.id.text(),
            name: user.name.to_string(),
            ..Self::unknown_in(state, user.tenant)
        }
    }

    pub fn of_trust(state: &State, trust: &ApiKey) -> Self {
        Self {
            id: trust.id.text(),
            name: trust.name.to_string(),
            ..Self::unknown_in(state, trust.tenant)
        }
    }

    /// Looks up the names that a client sent with a password. An empty tenant selects the global users.
    pub fn find(state: &State, tenant: &str, name: &str) -> Self {
        let tenant = match state.tenant_find(tenant) {
            Some(found) => found.record.id,
            None if tenant.is_empty() => TenantId::default(),
            None => return Self::default(),
        };
        match state.user_find(tenant, name) {
            Some(user) => Self::of_user(state, user),
            None => Self::unknown_in(state, tenant),
        }
    }
}

/// A route fills it in as it learns who is logging in.
#[derive(Clone, Debug)]
pub struct LoginAttempt {
    pub(super) method: LoginMethod,
    pub address: IpAddr,
    pub account: Account,
    /// The name of the identity provider, or of the app's node.
    pub via: String,
    /// The cause of a refusal, if the response conceals it.
    pub concealed_reason: Option<&'static str>,
    /// A lockout is in force after this attempt.
    pub is_locked: bool,
    /// Untrusted text, only for the process log.
    pub detail: String,
}

impl LoginAttempt {
    pub fn new(method: LoginMethod, address: IpAddr) -> Self {
        Self {
            method,
            address: address.to_canonical(),
            account: Account::default(),
            via: String::new(),
            concealed_reason: None,
            is_locked: false,
            detail: String::new(),
        }
    }

    /// Names the provider, and the user whose `subject` it has verified.
    pub fn set_identity(&mut self, state: &State, provider: &Provider, subject: Option<&str>) {
        self.via = provider.name.to_string();
        self.account =
            match subject.and_then(|subject| state.user_by_identity(provider.id, subject)) {
                Some(user) => Account::of_user(state, user),
                None => Account::unknown_in(state, provider.tenant),
            };
    }

    /// Names an app's node, and its owner.
    pub fn set_node(&mut self, state: &State, node: &Node) {
        self.via = node.name.to_string();
        self.account = match node.owner.and_then(|owner| state.users.get(&owner)) {
            Some(user) => Account::of_user(state, user),
            None => Account::unknown_in(state, node.tenant),
        };
    }

    /// `refusal` is the code of the response, unless the login succeeded.
    pub(super) fn series(&self, refusal: Option<&'static str>) -> Series {
        Series {
            account: self.account.clone(),
            address: Some(self.address),
            method: self.method,
            result: match refusal {
                None => LoginResult::Success,
                Some(_) if self.is_locked => LoginResult::Locked,
                Some(_) => LoginResult::Refused,
            },
            reason: refusal.map_or("", |code| self.concealed_reason.unwrap_or(code)),
            via: self.via.clone(),
        }
    }
}

/// What the attempts of one record have in common.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Series {
    pub account: Account,
    pub address: Option<IpAddr>,
    pub method: LoginMethod,
    pub result: LoginResult,
    pub reason: &'static str,
    pub via: String,
}

impl Series {
    pub fn share(&self) -> Share {
        Share { tenant: self.account.tenant, is_success: self.result == LoginResult::Success }
    }
}

/// Limits apply to each share, so that a flood displaces neither successes nor another tenant's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Share {
    pub tenant: TenantId,
    pub is_success: bool,
}
