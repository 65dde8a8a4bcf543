//! Custom DNS records and split DNS domains. Their noun in the log is `name`.
//!
//! ```text
//! CreateRecord, UpdateRecord, CreateDomain, UpdateDomain, Set ─► Decision::set ─► NameSet
//! Delete ─► NameDeleted
//! Challenge ─► challenge::decide ─► NameChallenged
//! ```
//! The role `member` manages records in the CVLAN's own zone. Any other name redirects the internet traffic of every
//! machine, so it needs `tenantadmin`. Deleting a CVLAN deletes its entries without separate events.

pub mod challenge;
#[cfg(test)]
mod challenge_tests;
mod conflict;
mod data;
mod entitlement;
pub(crate) mod permission;
#[cfg(feature = "test-support")]
pub(crate) mod random;
mod syntax;
mod targets;
#[cfg(test)]
pub(crate) mod tests;
mod view;
pub mod zone;
mod zone_row;

pub use crate::state::name_table::{DnsName, NameData, NameEntry, NameKind, NameTable};
pub use data::{SERVERS_MAX, TARGETS_MAX, parse_servers};
pub use syntax::covering_names;
pub use view::name_unknown;

use crate::auth::access::{Permission, permit, tenant_unknown};
use crate::auth::forward_policy::TrustedSender;
use crate::crypto::cluster_key::Secret;
use crate::cvlan::cvlan_unknown;
use crate::effects::{Effects, EventOrigin};
use crate::event::{Fact, Stamp, check_revision};
use crate::id::{CvlanId, Key, NameId, NodeId, Seq, TenantId, WgKey};
use crate::machine::{Context, Unreadable};
use crate::meta::Meta;
use crate::name::description_check;
use crate::noun::Noun;
use crate::rejection::{Rejection, check_limit};
use crate::state::saved_row::{self, Rows, id, raw};
use crate::state::{CvlanState, State, TenantState};
use cvlan_proto::v1::{self, Event, event::Body, name_event::Kind, saved_row::Row};
use data::parse_targets;
use permission::permit_name;
use serde::{Deserialize, Serialize};
use targets::live_targets;
use view::texts;

/// Maximum number of records per tenant.
pub const RECORDS_MAX: usize = 1_000;
/// Maximum number of domains per tenant.
pub const DOMAINS_MAX: usize = 100;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum NameCommand {
    CreateRecord {
        tenant: TenantId,
        id: NameId,
        #[serde(with = "crate::proto_serde")]
        request: v1::DnsNameCreateRequest,
    },
    UpdateRecord {
        tenant: TenantId,
        id: NameId,
        #[serde(with = "crate::proto_serde")]
        request: v1::DnsNameUpdateRequest,
    },
    CreateDomain {
        tenant: TenantId,
        id: NameId,
        #[serde(with = "crate::proto_serde")]
        request: v1::DnsDomainCreateRequest,
    },
    UpdateDomain {
        tenant: TenantId,
        id: NameId,
        #[serde(with = "crate::proto_serde")]
        request: v1::DnsDomainUpdateRequest,
    },
    /// Deletes a record or a domain.
    Delete { tenant: TenantId, id: NameId },
    /// Creates or replaces an entry for `apply` and `revert`. A record may have no targets, or deleted ones.
    Set {
        tenant: TenantId,
        id: NameId,
        cvlan: CvlanId,
        name: DnsName,
        data: NameData,
        description: String,
    },
    /// Publishes an ACME challenge of the node that is the command's actor.
    Challenge {
        /// The node's key when a controller authenticated it. That controller may not yet know of a replacement.
        node_key: WgKey,
        #[serde(with = "crate::proto_serde")]
        request: v1::AcmeChallengeRequest,
    },
}

/// The inputs that every step of one decision needs.
struct Decision<'d> {
    state: &'d State,
    tenant: &'d TenantState,
    meta: &'d Meta,
    now_ms: u64,
    id: NameId,
}

impl Decision<'_> {
    fn cvlan(&self, id: CvlanId) -> Result<&CvlanState, Rejection> {
        Ok(self.tenant.cvlans.get(&id).ok_or_else(cvlan_unknown)?)
    }

    /// The CVLAN of a new entry.
    fn cvlan_for_new(&self, text: &str) -> Result<&CvlanState, Rejection> {
        if self.tenant.names.get(self.id).is_some() {
            return Err(id_in_use());
        }
        Ok(self.tenant.cvlan_find(text).ok_or_else(cvlan_unknown)?)
    }

    fn permit_name(&self, name: &DnsName) -> Result<(), Rejection> {
        permit_name(self.state, self.meta, self.tenant, name).map_err(|it| it.at_field("name"))
    }

    fn check_new(
        &self,
        cvlan: &CvlanState,
        kind: NameKind,
        name: &DnsName,
    ) -> Result<(), Rejection> {
        let (tenant, names, text) = (self.tenant, &self.tenant.names, name.absolute(&cvlan.record));
        // The trailing dot keeps a single label absolute.
        let text = if text == "." { text } else { format!("{text}.") };
        let parsed = match kind {
            NameKind::Record => DnsName::parse_record(&text, tenant, &cvlan.record)?,
            NameKind::Domain => DnsName::parse_domain(&text, tenant, &cvlan.record)?,
        };
        // A revert may restore an absolute name after the CVLAN was renamed to its zone.
        if parsed != *name {
            return Err(syntax::reserved(format!(
                "{text} cannot be restored, because it now is in the CVLAN's own zone; add \
                 a record with `cvlanctl name add`"
            )));
        }
        conflict::check_available(self.state, (tenant, cvlan), kind, name)?;
        conflict::check_no_token(tenant, cvlan, name, self.now_ms)?;
        match kind {
            NameKind::Record => {
                check_limit("DNS records", "tenant", names.records().count() + 1, RECORDS_MAX)
            }
            NameKind::Domain => {
                check_limit("DNS domains", "tenant", names.domains().count() + 1, DOMAINS_MAX)
            }
        }
    }

    /// Every creation and change ends here, so all routes have the same rules.
    fn set(
        &self,
        cvlan: &CvlanState,
        name: &DnsName,
        data: &NameData,
        description: &str,
    ) -> Result<Option<Kind>, Rejection> {
        self.permit_name(name)?;
        let (data, current) = (data::canonical(data), self.tenant.names.get(self.id));
        if let Some(current) = current {
            if (current.cvlan, &current.name, current.kind())
                != (cvlan.record.id, name, data.kind())
            {
                return Err(id_in_use());
            }
            check_revision(self.meta, current.revision)?;
            if current.data == data && *current.description == *description {
                return Ok(None);
            }
        } else {
            self.check_new(cvlan, data.kind(), name)?;
        }
        if current.is_none_or(|current| current.data != data) {
            data::check(self.tenant, cvlan, &data)?;
        }
        description_check(description).map_err(|error| error.at_field("description"))?;
        Ok(Some(Kind::Set(Box::new(v1::NameSet {
            name_id: self.id.text(),
            cvlan_id: cvlan.record.id.text(),
            name: name.labels().to_owned(),
            relative: name.is_relative(),
            node_ids: texts(data.nodes()),
            addresses: texts(data.addresses()),
            servers: texts(data.servers()),
            description: description.to_owned(),
            created: current.is_none(),
        }))))
    }

    fn create_record(&self, request: &v1::DnsNameCreateRequest) -> Result<Option<Kind>, Rejection> {
        let cvlan = self.cvlan_for_new(&request.cvlan)?;
        let name = DnsName::parse_record(&request.name, self.tenant, &cvlan.record)?;
        let data = parse_targets(self.state, self.tenant, cvlan, &name, &request.to)?;
        self.set(cvlan, &name, &data, &request.description)
    }

    fn create_domain(
        &self,
        request: &v1::DnsDomainCreateRequest,
    ) -> Result<Option<Kind>, Rejection> {
        let cvlan = self.cvlan_for_new(&request.cvlan)?;
        let name = DnsName::parse_domain(&request.name, self.tenant, &cvlan.record)?;
        self.set(cvlan, &name, &parse_servers(&request.servers)?, &request.description)
    }

    /// `texts` are the new targets or servers; empty = unchanged.
    fn update(
        &self,
        kind: NameKind,
        texts: &[String],
        description: Option<&str>,
    ) -> Result<Option<Kind>, Rejection> {
        let current = self.tenant.names.get(self.id).filter(|entry| entry.kind() == kind);
        let current = current.ok_or_else(|| name_unknown(kind))?;
        let cvlan = self.cvlan(current.cvlan)?;
        let data = match kind {
            _ if texts.is_empty() => current.data.clone(),
            NameKind::Record => {
                parse_targets(self.state, self.tenant, cvlan, &current.name, texts)?
            }
            NameKind::Domain => parse_servers(texts)?,
        };
        self.set(cvlan, &current.name, &data, description.unwrap_or(&current.description))
    }

    fn delete(&self) -> Result<Option<Kind>, Rejection> {
        let entry = self.tenant.names.get(self.id).ok_or_else(|| name_unknown(NameKind::Record))?;
        self.permit_name(&entry.name)?;
        check_revision(self.meta, entry.revision)?;
        Ok(Some(Kind::Deleted(v1::NameDeleted {
            name_id: self.id.text(),
            cvlan_id: entry.cvlan.text(),
            name: entry.name.labels().to_owned(),
            domain: entry.kind() == NameKind::Domain,
        })))
    }
}

fn fact(tenant: TenantId, kind: Kind) -> Fact {
    Fact { tenant, body: Body::Name(v1::NameEvent { kind: Some(kind) }) }
}

fn id_in_use() -> Rejection {
    Rejection::conflict("dns_name_taken", "another DNS record or domain has this id")
}

/// Builds the data of an event or a snapshot row.
fn data_of(nodes: Vec<NodeId>, addresses: &[String], servers: &[String]) -> NameData {
    let parse = |texts: &[String]| texts.iter().filter_map(|text| text.parse().ok()).collect();
    if servers.is_empty() {
        NameData::Record { nodes, addresses: parse(addresses) }
    } else {
        NameData::Domain { servers: parse(servers) }
    }
}

fn apply_set(tenant: &mut TenantState, stamp: Stamp, e: &v1::NameSet) {
    let (id, cvlan) = (NameId::of(&e.name_id), CvlanId::of(&e.cvlan_id));
    let nodes = e.node_ids.iter().map(|node| NodeId::of(node)).collect();
    let data = data_of(nodes, &e.addresses, &e.servers);
    let before = tenant.names.get(id);
    let entry = NameEntry {
        id,
        tenant: tenant.record.id,
        cvlan,
        name: DnsName::new(&e.name, e.relative),
        description: e.description.as_str().into(),
        created_ms: before.map_or(stamp.time_ms, |before| before.created_ms),
        updated_ms: stamp.time_ms,
        revision: stamp.seq,
        row_revision: before.filter(|it| it.data == data).map_or(stamp.seq, |it| it.row_revision),
        live: live_targets(tenant, cvlan, &data),
        data,
    };
    tenant.names.insert(entry);
}

impl Noun for NameCommand {
    type Event = v1::NameEvent;
    type Row = v1::SavedName;

    fn decide(&self, state: &State, ctx: &Context, meta: &Meta) -> Result<Vec<Fact>, Rejection> {
        let decision = |tenant: &TenantId, id: &NameId| {
            permit(state, &meta.actor, Permission::NetworkWrite, *tenant)?;
            let tenant = state.tenants.get(tenant).ok_or_else(tenant_unknown)?;
            Ok::<_, Rejection>(Decision { state, tenant, meta, now_ms: ctx.present_ms(), id: *id })
        };
        let (tenant, kind) = match self {
            Self::CreateRecord { tenant, id, request } => {
                (tenant, decision(tenant, id)?.create_record(request)?)
            }
            Self::CreateDomain { tenant, id, request } => {
                (tenant, decision(tenant, id)?.create_domain(request)?)
            }
            Self::UpdateRecord { tenant, id, request } => {
                let description = request.description.as_deref();
                (tenant, decision(tenant, id)?.update(NameKind::Record, &request.to, description)?)
            }
            Self::UpdateDomain { tenant, id, request } => {
                let description = request.description.as_deref();
                (
                    tenant,
                    decision(tenant, id)?.update(
                        NameKind::Domain,
                        &request.servers,
                        description,
                    )?,
                )
            }
            Self::Delete { tenant, id } => (tenant, decision(tenant, id)?.delete()?),
            Self::Set { tenant, id, cvlan, name, data, description } => {
                let decision = decision(tenant, id)?;
                (tenant, decision.set(decision.cvlan(*cvlan)?, name, data, description)?)
            }
            Self::Challenge { node_key, request } => {
                let decided =
                    challenge::decide(state, &meta.actor, node_key, ctx.time_ms, request)?;
                return Ok(Vec::from_iter(
                    decided.map(|(tenant, e)| fact(tenant, Kind::Challenged(e))),
                ));
            }
        };
        Ok(Vec::from_iter(kind.map(|kind| fact(*tenant, kind))))
    }

    fn forward_policy(&self) -> (TrustedSender, &'static str) {
        let name = match self {
            Self::CreateRecord { .. } => "name.create_record",
            Self::UpdateRecord { .. } => "name.update_record",
            Self::CreateDomain { .. } => "name.create_domain",
            Self::UpdateDomain { .. } => "name.update_domain",
            Self::Delete { .. } => "name.delete",
            Self::Set { .. } => "name.set",
            Self::Challenge { .. } => return (TrustedSender::Node, "name.challenge"),
        };
        (TrustedSender::User, name)
    }

    fn apply(state: &mut State, stamp: Stamp, tenant: TenantId, event: &v1::NameEvent) {
        let Some(tenant) = state.tenant_mut(tenant) else { return };
        match &event.kind {
            Some(Kind::Set(e)) => apply_set(tenant, stamp, e),
            Some(Kind::Deleted(e)) => tenant.names.remove(NameId::of(&e.name_id), stamp.seq),
            Some(Kind::Challenged(e)) => challenge::apply(tenant, stamp, e),
            None => {}
        }
    }

    fn follow(state: &mut State, tenant: TenantId, event: &Event) {
        let Some(tenant) = state.tenant_mut(tenant) else { return };
        if !tenant.names.is_empty() {
            targets::follow(tenant, event);
        }
        challenge::follow(tenant, event);
    }

    fn touched(tenant: TenantId, event: &v1::NameEvent) -> Vec<Key> {
        let id = match &event.kind {
            Some(Kind::Set(e)) => &e.name_id,
            Some(Kind::Deleted(e)) => &e.name_id,
            Some(Kind::Challenged(e)) => &e.name_id,
            None => return Vec::new(),
        };
        vec![Key::Name(tenant, NameId::of(id))]
    }

    fn effects(_: EventOrigin, event: &v1::NameEvent) -> Effects {
        match &event.kind {
            Some(Kind::Set(_) | Kind::Deleted(_) | Kind::Challenged(_)) | None => Effects::NONE,
        }
    }

    fn updated_tenant(&self) -> Option<TenantId> {
        match self {
            Self::UpdateRecord { tenant, .. } | Self::UpdateDomain { tenant, .. } => Some(*tenant),
            Self::CreateRecord { .. }
            | Self::CreateDomain { .. }
            | Self::Set { .. }
            | Self::Delete { .. }
            | Self::Challenge { .. } => None,
        }
    }

    fn secrets(_: &State) -> Vec<Secret<'_>> {
        Vec::new()
    }

    fn redact(_: &mut v1::NameEvent) -> bool {
        false
    }

    fn save_tenant(tenant: &TenantState, rows: &mut Rows<'_>) {
        for entry in tenant.names.iter() {
            rows.put(Row::Name(v1::SavedName {
                id: raw(entry.id.0),
                cvlan_id: raw(entry.cvlan.0),
                name: entry.name.labels().to_owned(),
                relative: entry.name.is_relative(),
                node_ids: entry.data.nodes().iter().map(|node| raw(node.0)).collect(),
                addresses: texts(entry.data.addresses()),
                servers: texts(entry.data.servers()),
                description: entry.description.to_string(),
                created_ms: entry.created_ms,
                updated_ms: entry.updated_ms,
                revision: entry.revision.0,
                row_revision: entry.row_revision.0,
            }));
        }
        for (seq, cvlan, id) in tenant.names.tombstones() {
            let (id, cvlan_id, row_revision) = (raw(id.0), raw(cvlan.0), seq.0);
            rows.put(Row::Name(v1::SavedName { id, cvlan_id, row_revision, ..Default::default() }));
        }
    }

    fn load(state: &mut State, tenant: TenantId, row: v1::SavedName) -> Result<(), Unreadable> {
        let tenant = saved_row::tenant(state, tenant)?;
        let (name_id, cvlan) = (NameId(id(&row.id)?), CvlanId(id(&row.cvlan_id)?));
        if row.name.is_empty() {
            tenant.names.add_tombstone((Seq(row.row_revision), cvlan, name_id));
            return Ok(());
        }
        let nodes = row.node_ids.iter().map(|node| id(node).map(NodeId));
        let data = data_of(nodes.collect::<Result<_, _>>()?, &row.addresses, &row.servers);
        let entry = NameEntry {
            id: name_id,
            tenant: tenant.record.id,
            cvlan,
            name: DnsName::new(&row.name, row.relative),
            description: row.description.into(),
            created_ms: row.created_ms,
            updated_ms: row.updated_ms,
            revision: Seq(row.revision),
            row_revision: Seq(row.row_revision),
            live: live_targets(tenant, cvlan, &data),
            data,
        };
        tenant.names.insert(entry);
        Ok(())
    }

    #[cfg(feature = "test-support")]
    fn check(_: &State, tenant: &TenantState) -> Result<(), String> {
        for entry in tenant.names.iter() {
            let is_unique =
                tenant.names.find(entry.cvlan, entry.kind(), &entry.name) == Some(entry);
            let is_free = tenant.cvlans.get(&entry.cvlan).is_some_and(|cvlan| {
                let node = tenant.node_named(cvlan, entry.name.labels());
                node.is_none() || !entry.name.is_relative()
            });
            if !is_unique
                || !is_free
                || entry.live != live_targets(tenant, entry.cvlan, &entry.data)
            {
                return Err(format!("DNS name is duplicated, orphaned or outdated: {entry:?}"));
            }
        }
        Ok(())
    }
}
