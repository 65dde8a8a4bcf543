//! The permissions that roles and scopes grant.

/// A permission that an operation requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Permission {
    /// Create, update and delete tenants and the cluster.
    ClusterWrite,
    /// Read all tenants and the cluster's status.
    ClusterRead,
    /// Create, update and delete a tenant's users and API keys.
    UsersWrite,
    /// Read a tenant's users.
    UsersRead,
    /// Read the audit log, history and exports.
    AuditRead,
    /// Create, update and delete CVLANs, nodes and tokens.
    NetworkWrite,
    /// Read CVLANs, nodes and tokens.
    NetworkRead,
    /// Change the access rules. Rules name groups and tags, which [`Self::NetworkWrite`] changes.
    PolicyWrite,
    /// Add, read and remove the caller's own nodes.
    OwnNodes,
    /// Change DNS names outside the CVLAN's zone, which redirects the traffic of all users.
    DnsRedirect,
    /// Write a provider's users and groups, by SCIM or from a file.
    Provision,
    /// Read the recorded traffic. Turning flow logs on or off needs it too.
    FlowsRead,
    /// Approve and update nodes. Without [`Self::NetworkWrite`], `change/helpdesk/` limits the result.
    NodesSupport,
    /// Disable users, reset their credentials and renew their keys. Without [`Self::UsersWrite`], the same limits apply.
    UsersSupport,
}

impl Permission {
    pub const ALL: [Self; 14] = [
        Self::ClusterWrite,
        Self::ClusterRead,
        Self::UsersWrite,
        Self::UsersRead,
        Self::AuditRead,
        Self::NetworkWrite,
        Self::NetworkRead,
        Self::PolicyWrite,
        Self::OwnNodes,
        Self::DnsRedirect,
        Self::Provision,
        Self::FlowsRead,
        Self::NodesSupport,
        Self::UsersSupport,
    ];

    /// Completes "the role can …".
    pub fn ability(self) -> &'static str {
        match self {
            Self::ClusterWrite => "manage tenants and the cluster",
            Self::ClusterRead => "view all tenants and the cluster",
            Self::UsersWrite => "manage users, providers, API keys and webhooks",
            Self::UsersRead => "view users, providers and API keys",
            Self::AuditRead => "view events, logins and webhooks",
            Self::NetworkWrite => "manage networks, machines, groups and tokens",
            Self::NetworkRead => "view networks, machines and access rules",
            Self::PolicyWrite => "change access rules",
            Self::OwnNodes => "add machines of its own",
            Self::DnsRedirect => "change DNS names outside a CVLAN's zone",
            Self::Provision => "provision users",
            Self::FlowsRead => "view recorded traffic",
            Self::NodesSupport => "approve, disable or edit machines",
            Self::UsersSupport => {
                "edit or log out users, reset their credentials or extend their machines' keys"
            }
        }
    }
}
