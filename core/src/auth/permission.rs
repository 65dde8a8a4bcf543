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
}

impl Permission {
    pub const ALL: [Self; 12] = [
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
    ];
}
