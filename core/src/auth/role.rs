//! The roles of users and API keys. `auth/access.rs` defines each role's permissions.

/// The role of a user or an API key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// All permissions, across all tenants.
    Superadmin,
    /// All permissions within its tenant.
    Tenantadmin,
    /// Manages the networks, nodes and tokens of its tenant.
    Member,
    /// Read-only, without access to the audit log or keys.
    Readonly,
    /// Reads everything, including the audit log, and writes nothing. Scoped to a tenant or global.
    Auditor,
    /// Adds, sees and removes only the user's own nodes. Not for API keys.
    Basic,
}

impl Role {
    pub const ALL: [Self; 6] = [
        Self::Superadmin,
        Self::Tenantadmin,
        Self::Member,
        Self::Readonly,
        Self::Auditor,
        Self::Basic,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Superadmin => "superadmin",
            Self::Tenantadmin => "tenantadmin",
            Self::Member => "member",
            Self::Readonly => "readonly",
            Self::Auditor => "auditor",
            Self::Basic => "basic",
        }
    }

    /// Orders the roles for role mappings and demotions.
    pub fn rank(self) -> u8 {
        match self {
            Self::Basic => 0,
            Self::Readonly => 1,
            Self::Auditor => 2,
            Self::Member => 3,
            Self::Tenantadmin => 4,
            Self::Superadmin => 5,
        }
    }

    pub fn of(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|r| r.as_str() == text)
    }
}
