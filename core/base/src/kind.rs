//! The table of the kinds of resource. The controller and `cvlanctl` read it, and `make gen` writes it for the web UI.

use crate::id::{
    ApiKeyId, AuditId, CvlanId, GroupId, MemberId, NameId, NodeId, ProviderId, RelayId, RolloutId,
    RouteId, SiteId, TenantId, TokenId, UserId, VRouterId, WebhookId,
};
use uuid::Uuid;

/// The access that a resource gives to the holder of its key, password or secret. It outlives the resource's creator, so
/// offboarding lists it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grants {
    /// The resource is a setting, and has no holder.
    Nothing,
    /// A machine or a site can connect or join.
    Network,
    /// The holder can log in, call the API, or read the tenant's events.
    Account,
}

/// The first ID of a [`Key`].
trait Owner: Copy {
    fn tenant(self) -> TenantId {
        TenantId::default()
    }
}

impl Owner for TenantId {
    fn tenant(self) -> TenantId {
        self
    }
}

impl Owner for MemberId {}

impl Owner for VRouterId {}

impl Owner for RelayId {}

macro_rules! kinds {
    ($(
        $(#[$doc:meta])*
        $Kind:ident($Id:ident $(in $Tenant:ident)?): $code:literal, $title:literal, $path:literal, $grants:ident;
    )*) => {
        /// Identifies a resource that events affect. Views and deltas are keyed by it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Key {$(
            $(#[$doc])*
            $Kind($($Tenant,)? $Id),
        )*}

        /// A [`Key`] without its IDs.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum KeyKind {$( $Kind, )*}

        impl Key {
            pub fn kind(&self) -> KeyKind {
                match self {$( Self::$Kind(..) => KeyKind::$Kind, )*}
            }

            /// The resource's ID in the audit log.
            pub fn uuid(&self) -> Uuid {
                match self {$( Self::$Kind(.., id) => id.to_uuid(), )*}
            }

            /// The resource's tenant; nil = the cluster.
            pub fn tenant(&self) -> TenantId {
                match self {$( Self::$Kind(owner, ..) => owner.tenant(), )*}
            }
        }

        impl KeyKind {
            pub const ALL: &[Self] = &[$(Self::$Kind),*];

            /// The noun in the audit log and the API.
            pub fn code(self) -> &'static str {
                match self {$( Self::$Kind => $code, )*}
            }

            /// The name in messages.
            pub fn title(self) -> &'static str {
                match self {$( Self::$Kind => $title, )*}
            }

            /// The collection in the API's paths, below the tenant if the resource has one.
            pub fn path(self) -> &'static str {
                match self {$( Self::$Kind => $path, )*}
            }

            pub fn grants(self) -> Grants {
                match self {$( Self::$Kind => Grants::$grants, )*}
            }

            /// The key of a row in the audit log. Returns `None` if no resource of this kind can have the ID.
            pub fn key(self, tenant: TenantId, id: Uuid) -> Option<Key> {
                Some(match self {$(
                    Self::$Kind => Key::$Kind($($Tenant(tenant.0),)? $Id::from_uuid(id)?),
                )*})
            }
        }
    };
}

// A row is one line, which `ui/scripts/gen.sh` reads. Keys sort in this order, so a new row goes last.
kinds! {
    Tenant(TenantId): "tenant", "tenant", "tenants", Nothing;
    Cvlan(CvlanId in TenantId): "cvlan", "CVLAN", "cvlans", Nothing;
    Node(NodeId in TenantId): "node", "node", "nodes", Network;
    Token(TokenId in TenantId): "token", "token", "tokens", Network;
    /// A user of a tenant; nil = global.
    User(UserId in TenantId): "user", "user", "users", Account;
    Group(GroupId in TenantId): "group", "group", "groups", Nothing;
    Member(MemberId): "member", "member", "cluster/members", Network;
    Vrouter(VRouterId): "vrouter", "vrouter", "vrouters", Network;
    /// The gateway of a tenant's CVLAN.
    Gateway(CvlanId in TenantId): "gateway", "gateway", "gateways", Nothing;
    Route(RouteId in TenantId): "route", "route", "routes", Nothing;
    Site(SiteId in TenantId): "site", "site", "sites", Network;
    /// An API key or a trust of a tenant; nil = the cluster's.
    ApiKey(ApiKeyId in TenantId): "api_key", "API key", "api-keys", Account;
    /// An identity provider of a tenant; nil = a global one.
    Provider(ProviderId in TenantId): "provider", "provider", "providers", Account;
    /// The access rules of a tenant.
    Policy(TenantId): "policy", "policy", "policy", Nothing;
    Rollout(RolloutId in TenantId): "rollout", "rollout", "rollouts", Nothing;
    /// A custom DNS record or a split DNS domain.
    Name(NameId in TenantId): "name", "name", "names", Nothing;
    Webhook(WebhookId in TenantId): "webhook", "webhook", "webhooks", Account;
    /// A stand-alone relay. Its key gives access to no network.
    Relay(RelayId): "relay", "relay", "cluster/relays", Nothing;
}

impl Key {
    /// The resource's noun in the audit log.
    pub fn noun(&self) -> &'static str {
        self.kind().code()
    }
}

impl KeyKind {
    pub fn parse(code: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.code() == code)
    }

    pub fn grants_access(self) -> bool {
        self.grants() != Grants::Nothing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_rebuilt_from_its_row_in_the_audit_log() {
        let (tenant, id) = (TenantId(Uuid::from_u128(7)), Uuid::from_u128(9));
        for kind in KeyKind::ALL {
            let key = kind.key(tenant, id).unwrap();
            let owner = match kind {
                KeyKind::Tenant | KeyKind::Policy => TenantId(id),
                KeyKind::Member | KeyKind::Vrouter | KeyKind::Relay => TenantId::default(),
                _ => tenant,
            };
            let row = (KeyKind::parse(key.noun()), key.tenant(), key.uuid());
            assert_eq!(row, (Some(*kind), owner, id));
        }
        assert_eq!(KeyKind::Member.key(tenant, Uuid::max()), None);
    }
}
