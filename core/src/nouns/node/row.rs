//! Converts a node to and from its snapshot row.

use crate::id::{CvlanId, NodeId, Seq, TenantId, TokenId, UserId};
use crate::machine::Unreadable;
use crate::nouns::node::details::NodeDetails;
use crate::nouns::node::index::list;
use crate::state::saved_row::{array, corrupt, id};
use crate::state::{Enrolment, Node, Reached, Status};
use cvlan_proto::v1;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

/// Overwrites every field of the row, so that the row can be reused.
pub(crate) fn fill_row(row: &mut v1::SavedNode, n: &Node) {
    n.details.save(row);
    let v1::SavedNode {
        id,
        cvlan_id,
        name,
        wg_key,
        ipv4,
        ipv6,
        endpoints,
        tags,
        owner_id,
        status,
        hostname,
        os,
        agent_version,
        token_id,
        csr_key_hash,
        device_binding,
        created_ms,
        updated_ms,
        revision,
        home_since: tenant_since,
        certs_valid_from_ms,
        through_gateway,
        gateway,
        peer_revision,
        described_revision,
        ..
    } = row;
    let fill = |field: &mut Vec<u8>, bytes: &[u8]| bytes.clone_into(field);
    let text = |field: &mut String, text: &str| text.clone_into(field);
    let enrolment = n.enrolment.as_ref();
    fill(id, n.id.0.as_bytes());
    fill(cvlan_id, n.cvlan.0.as_bytes());
    text(name, &n.name);
    fill(wg_key, &n.wg_key);
    fill(ipv4, &n.ipv4.octets());
    fill(ipv6, n.ipv6.map(|a| a.octets()).as_ref().map_or(&[], |a| a));
    (*n.endpoints).clone_into(endpoints);
    (*n.tags).clone_into(tags);
    fill(owner_id, n.owner.as_ref().map_or(&[], |o| o.0.as_bytes()));
    text(status, n.status.setting().as_str());
    for (field, value) in [hostname, os, agent_version].into_iter().zip(n.about()) {
        text(field, value);
    }
    fill(token_id, enrolment.map_or(&[], |e| e.token.0.as_bytes()));
    fill(csr_key_hash, enrolment.map_or(&[], |e| &e.csr_key_hash));
    fill(device_binding, enrolment.map_or(&[], |e| &e.device_binding));
    *created_ms = n.created_ms;
    *updated_ms = n.updated_ms;
    *revision = n.revision.0;
    *peer_revision = if n.peer_revision == n.revision { 0 } else { n.peer_revision.0 };
    *described_revision =
        if n.described_revision == n.peer_revision { 0 } else { n.described_revision.0 };
    *tenant_since = n.full_map_before.0;
    *certs_valid_from_ms = n.certs_valid_from_ms;
    *through_gateway = n.reached == Reached::ThroughGateway;
    *gateway = n.reached == Reached::AsGateway;
}

pub(crate) fn node_from_row(tenant: TenantId, r: v1::SavedNode) -> Result<Node, Unreadable> {
    let exit = if r.exit_id.is_empty() { None } else { Some(NodeId(id(&r.exit_id)?)) };
    let details = NodeDetails::load(&r, exit);
    let enrolment = if r.token_id.is_empty() {
        None
    } else {
        let (csr_key_hash, device_binding) = (array(&r.csr_key_hash)?, array(&r.device_binding)?);
        let token = TokenId(id(&r.token_id)?);
        let (hostname, os, agent_version) =
            (r.hostname.into(), r.os.into(), r.agent_version.into());
        Some(Arc::new(Enrolment {
            token,
            csr_key_hash,
            device_binding,
            hostname,
            os,
            agent_version,
        }))
    };
    let or = |revision: u64, other: u64| if revision == 0 { other } else { revision };
    let peer_revision = or(r.peer_revision, r.revision);
    let setting = Status::of(&r.status).ok_or_else(|| corrupt(format!("status {}", r.status)))?;
    Ok(Node {
        id: NodeId(id(&r.id)?),
        tenant,
        cvlan: CvlanId(id(&r.cvlan_id)?),
        name: r.name.into(),
        wg_key: array(&r.wg_key)?,
        ipv4: Ipv4Addr::from(array::<4>(&r.ipv4)?),
        ipv6: if r.ipv6.is_empty() { None } else { Some(Ipv6Addr::from(array::<16>(&r.ipv6)?)) },
        endpoints: list(r.endpoints),
        tags: list(r.tags),
        owner: if r.owner_id.is_empty() { None } else { Some(UserId(id(&r.owner_id)?)) },
        status: details.authorization().status(setting == Status::Disabled),
        enrolment,
        reached: Reached::of(r.through_gateway, r.gateway),
        details,
        created_ms: r.created_ms,
        updated_ms: r.updated_ms,
        revision: Seq(r.revision),
        peer_revision: Seq(peer_revision),
        described_revision: Seq(or(r.described_revision, peer_revision)),
        full_map_before: Seq(r.home_since),
        certs_valid_from_ms: r.certs_valid_from_ms,
    })
}
