//! The saved form of a route, in a snapshot and in the ledger.

use crate::id::{CvlanId, NodeId, RouteId, Seq, TenantId};
use crate::machine::Unreadable;
use crate::state::Route;
use crate::state::saved_row::{corrupt, id, raw};
use cvlan_proto::v1;

impl Route {
    pub(crate) fn to_row(&self) -> v1::SavedRoute {
        v1::SavedRoute {
            id: raw(self.id.0),
            cvlan_id: raw(self.cvlan.0),
            prefix: self.prefix.to_string(),
            node_id: raw(self.via.0),
            masquerade: self.masquerade,
            description: self.description.to_string(),
            created: self.created.0,
            created_ms: self.created_ms,
            updated_ms: self.updated_ms,
            revision: self.revision.0,
            offered: self.offered,
            waits: self.awaits_approval,
            local_prefix: self.local_prefix.map(|it| it.to_string()),
            inbound: self.inbound,
        }
    }

    pub(crate) fn from_row(tenant: TenantId, row: v1::SavedRoute) -> Result<Self, Unreadable> {
        Ok(Self {
            id: RouteId(id(&row.id)?),
            tenant,
            cvlan: CvlanId(id(&row.cvlan_id)?),
            prefix: row.prefix.parse().map_err(|_| corrupt(row.prefix.clone()))?,
            local_prefix: row
                .local_prefix
                .map(|it| it.parse().map_err(|_| corrupt(it)))
                .transpose()?,
            via: NodeId(id(&row.node_id)?),
            masquerade: row.masquerade,
            inbound: row.inbound,
            offered: row.offered,
            awaits_approval: row.waits,
            description: row.description.into(),
            created: Seq(row.created),
            created_ms: row.created_ms,
            updated_ms: row.updated_ms,
            revision: Seq(row.revision),
        })
    }
}
