//! The settings of gateways. A failover reorders their vrouters, which changes no setting.

use crate::auth::access::Permission;
use crate::id::{CvlanId, Key};
use crate::nouns::Command;
use crate::nouns::gateway::GatewayCommand;
use crate::rejection::Rejection;
use crate::settings::fields::{Action, Fields};
use crate::settings::grants::Grants;
use crate::settings::resource::{Field, Lookup, Record, Reference, Resource, TenantRevert};
use crate::settings::step::Step;
use crate::settings::write::Writer;
use crate::state::TenantState;
use cvlan_proto::v1;

pub(super) const RESOURCE: Resource = Resource {
    title: "gateway",
    noun: "gateway",
    fields: &[Field {
        is_unordered: true,
        ..Field::value("vrouters").referring_to(Reference::VRouter)
    }],
    permission: Permission::NetworkWrite,
    is_read_only: false,
    has_secret: false,
    tenant_revert: TenantRevert::Restore,
    find: Some(|lookup, name| Ok(lookup.tenant.cvlan_find(name).map(|it| it.record.id.text()))),
    key: |tenant, id| Key::Gateway(tenant, CvlanId::of(id)),
    candidates: |sides| sides.differing(|tenant| &tenant.gateways, |a, b| a.vrouters == b.vrouters),
    read,
    write,
    delete,
    rename: None,
    grants: |_, change| Grants::whole_if(change, change.action == Action::Create.as_str()),
};

fn read(lookup: Lookup<'_>, id: &str) -> Option<Record> {
    let gateway = lookup.tenant.gateways.get(&CvlanId::of(id))?;
    let fields = Fields::default().with_list("vrouters", &*gateway.vrouters);
    Some(Record::new(lookup.cvlan_name(gateway.cvlan), fields))
}

fn write(writer: &mut Writer, step: &Step<'_>) -> Result<(), Rejection> {
    let cvlan = CvlanId::of(&step.item.id);
    let request = v1::GatewaySetRequest { vrouters: step.target().list("vrouters").to_vec() };
    writer.scratch.run(Command::Gateway(GatewayCommand::Set {
        tenant: writer.tenant,
        cvlan,
        request,
    }))
}

fn delete(tenant: &TenantState, step: &Step<'_>) -> Result<Command, Rejection> {
    let cvlan = CvlanId::of(&step.item.id);
    // The gateway would take along routes and sites that the change set does not list.
    let node = tenant.gateways.get(&cvlan).and_then(|it| it.node);
    if node.is_some_and(|it| tenant.routes_via(it).next().is_some()) {
        let detail = "routes or sites still use this gateway; delete them first";
        return Err(Rejection::conflict("change_conflict", detail));
    }
    Ok(Command::Gateway(GatewayCommand::Unset { tenant: tenant.record.id, cvlan }))
}
