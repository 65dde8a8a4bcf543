//! The roles of users and API keys, and their permissions.

use crate::auth::permission::Permission;

/// The role of a user or an API key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Always global.
    Superadmin,
    Tenantadmin,
    Member,
    /// Requires feature level 11.
    Helpdesk,
    Readonly,
    /// Belongs to a tenant, or is global.
    Auditor,
    /// Not for API keys.
    Basic,
}

impl Role {
    pub const ALL: [Self; 7] = [
        Self::Superadmin,
        Self::Tenantadmin,
        Self::Member,
        Self::Helpdesk,
        Self::Readonly,
        Self::Auditor,
        Self::Basic,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Superadmin => "superadmin",
            Self::Tenantadmin => "tenantadmin",
            Self::Member => "member",
            Self::Helpdesk => "helpdesk",
            Self::Readonly => "readonly",
            Self::Auditor => "auditor",
            Self::Basic => "basic",
        }
    }

    /// Returns true if a global user or key, or else one of a tenant, can have this role.
    pub fn exists(self, is_global: bool) -> bool {
        self == Self::Auditor || is_global == (self == Self::Superadmin)
    }

    /// A global role has its permissions in every tenant.
    pub fn grants(self, permission: Permission, is_global: bool) -> bool {
        use Permission as P;
        let is_granted = match permission {
            _ if self == Self::Superadmin => true,
            P::ClusterWrite => false,
            P::ClusterRead => is_global,
            P::OwnNodes => !is_global,
            _ if self == Self::Tenantadmin => true,
            P::UsersWrite | P::DnsRedirect | P::Provision => false,
            P::UsersSupport => self == Self::Helpdesk,
            P::UsersRead => matches!(self, Self::Auditor | Self::Helpdesk),
            P::AuditRead | P::FlowsRead => self == Self::Auditor,
            P::NetworkWrite | P::PolicyWrite => self == Self::Member,
            P::NodesSupport => matches!(self, Self::Member | Self::Helpdesk),
            P::NetworkRead => self != Self::Basic,
        };
        is_granted && self.exists(is_global)
    }

    /// Orders the roles for role mappings and demotions. It decides no permission: a `member` cannot view users, for example.
    pub fn rank(self) -> u8 {
        match self {
            Self::Basic => 0,
            Self::Readonly => 1,
            Self::Auditor => 2,
            Self::Helpdesk => 3,
            Self::Member => 4,
            Self::Tenantadmin => 5,
            Self::Superadmin => 6,
        }
    }

    /// Returns true if this role exceeds what `other` grants. `member` and `helpdesk` each can change something that the
    /// other cannot, so each exceeds the other.
    pub fn exceeds(self, other: Self) -> bool {
        self.rank() > other.rank() || (self, other) == (Self::Helpdesk, Self::Member)
    }

    pub fn of(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|r| r.as_str() == text)
    }
}
