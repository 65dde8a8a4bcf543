//! The JSON line of a login, a flow or a gap. Every controller gives a record the same id, which stays while its totals grow.

use super::syslog_message::{self, MessageHeader};
use cvlan_core::State;
use cvlan_core::id::TenantId;
use cvlan_observations::Store;
use cvlan_proto::v1::{self, observation};
use prost::Message as _;
use serde::Serialize;
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

/// Length of an id in hexadecimal digits.
const ID_LENGTH: usize = 32;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ObservationLine {
    id: String,
    tenant_id: String,
    tenant: String,
    #[serde(flatten)]
    body: LineBody,
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum LineBody {
    Login { login: v1::LoginRecord },
    Flow { reporter: v1::FlowEnd, flow: Box<v1::Flow> },
    Gap { reporter: v1::FlowEnd, gap: v1::FlowGap },
}

impl ObservationLine {
    pub fn all_of(store: &Store, state: &State, item: v1::Observation) -> Vec<Self> {
        let tenant = TenantId(Uuid::from_slice(&item.tenant_id).unwrap_or_default());
        match item.kind {
            Some(observation::Kind::Login(login)) => vec![Self {
                id: login.id.clone(),
                tenant_id: login.tenant_id.clone(),
                tenant: login.tenant.clone(),
                body: LineBody::Login { login },
            }],
            Some(observation::Kind::Flows(flows)) => Self::of_flows(store, state, tenant, &flows),
            Some(observation::Kind::Subject(_)) | None => Vec::new(),
        }
    }

    fn of_flows(
        store: &Store,
        state: &State,
        tenant: TenantId,
        observed: &v1::ObservedFlows,
    ) -> Vec<Self> {
        let Some(report) = &observed.report else { return Vec::new() };
        let described = store.describe(tenant, observed);
        let report_hash = Sha256::new()
            .chain_update(&observed.reporter)
            .chain_update(report.run.to_be_bytes())
            .chain_update(report.hour.to_be_bytes());
        let line = |key: Vec<u8>, body| Self {
            id: hex::encode(report_hash.clone().chain_update(key).finalize())
                .chars()
                .take(ID_LENGTH)
                .collect(),
            tenant_id: tenant.text(),
            tenant: state
                .tenants
                .get(&tenant)
                .map(|it| it.record.slug.to_string())
                .unwrap_or_default(),
            body,
        };

        let reporter = || described.reporter.clone();
        let mut lines = Vec::new();
        for (record, parts) in report.records.iter().zip(described.flows) {
            for (index, flow) in (0_u32..).zip(parts) {
                let Some(flow) = flow else { continue };
                // The first part has the id of the undivided record, whose line it replaces.
                let mut key = conversation_key(record);
                if index > 0 {
                    key.extend(index.to_be_bytes());
                }
                lines
                    .push(line(key, LineBody::Flow { reporter: reporter(), flow: Box::new(flow) }));
            }
        }
        let gaps = described.gaps.into_iter().map(|gap| {
            line(gap.cause.clone().into_bytes(), LineBody::Gap { reporter: reporter(), gap })
        });
        lines.extend(gaps);
        lines
    }

    /// Encodes it as NDJSON, or as syslog messages from `syslog_host`.
    pub fn encode(&self, syslog_host: Option<&str>) -> serde_json::Result<String> {
        let json = serde_json::to_string(self)?;
        let Some(host) = syslog_host else { return Ok(json + "\n") };

        let (kind, time) = match &self.body {
            LineBody::Login { login } => ("login", login.last_at),
            LineBody::Flow { flow, .. } => ("flow", flow.last_at),
            LineBody::Gap { gap, .. } => ("gap", gap.until),
        };
        let identity = format!("id=\"{}\"", self.id);
        Ok(syslog_message::frames_with(
            &MessageHeader { time, host, kind, identity, tenant_id: &self.tenant_id },
            &json,
        ))
    }
}

/// The record without its running totals.
fn conversation_key(record: &v1::FlowRecord) -> Vec<u8> {
    let v1::FlowRecord { initiator, responder, protocol, port, denied, rule, folded, .. } =
        record.clone();
    v1::FlowRecord {
        initiator,
        responder,
        protocol,
        port,
        denied,
        rule,
        folded,
        ..Default::default()
    }
    .encode_to_vec()
}
