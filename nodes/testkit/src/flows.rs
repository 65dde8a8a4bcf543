//! An enrolled machine that reports flow logs.

use crate::machine::{AgentListener, Machine, Sync, install_tls_provider};
use crate::wait::{TEST_TIMEOUT, until};
use cvlan_base::flows::{CONTENT_TYPE, End, HOUR_MS, PATH, TCP};
use cvlan_base::id::NodeId;
use cvlan_base::sync::SUPPORTED_FEATURES;
use cvlan_proto::{Message, v1};
use reqwest::{Certificate, Client, Identity};
use serde_json::Value;
use std::time::UNIX_EPOCH;

pub struct FlowReporter {
    pub machine: Machine,
    pub id: NodeId,
    pub certificate: String,
}

impl FlowReporter {
    pub async fn enrol(controller: &impl AgentListener, token: &str, name: &str) -> Self {
        let machine = Machine { version: env!("CARGO_PKG_VERSION"), ..Machine::new(name) };
        let given = machine.register(controller, token).await;
        Self { machine, id: NodeId::of(&given.node_id), certificate: given.certificate }
    }

    pub fn end(&self) -> End {
        End::Node(self.id)
    }

    /// Opens the stream of a current agent.
    pub async fn connect(&self, controller: &impl AgentListener) -> Sync {
        let mut stream = self.machine.sync(controller, &self.certificate).await.unwrap();
        stream.hello_with_features("", &SUPPORTED_FEATURES).await;
        stream
    }

    /// Posts any bytes once. Returns the status, and the problem document or null.
    pub async fn post(&self, controller: &impl AgentListener, body: Vec<u8>) -> (u16, Value) {
        self.post_to(controller, PATH, CONTENT_TYPE, body).await
    }

    /// Posts to another path of the agent listener.
    pub async fn post_json(
        &self,
        controller: &impl AgentListener,
        path: &str,
        body: &Value,
    ) -> (u16, Value) {
        self.post_to(controller, path, "application/json", body.to_string().into()).await
    }

    async fn post_to(
        &self,
        controller: &impl AgentListener,
        path: &str,
        content_type: &str,
        body: Vec<u8>,
    ) -> (u16, Value) {
        install_tls_provider();
        let ca = Certificate::from_pem(controller.ca_pem().as_bytes()).unwrap();
        let pem = format!("{}\n{}", self.machine.key.serialize_pem(), self.certificate);
        let identity = Identity::from_pem(pem.as_bytes()).unwrap();
        let client =
            Client::builder().tls_certs_only([ca]).identity(identity).timeout(TEST_TIMEOUT);

        let url = format!("https://{}{path}", controller.node_address());
        let request = client.build().unwrap().post(url).header("content-type", content_type);
        let response = request.body(body).send().await.unwrap();
        let status = response.status().as_u16();
        (status, serde_json::from_slice(&response.bytes().await.unwrap()).unwrap_or_default())
    }

    /// Posts a batch that must be accepted. Like an agent, it repeats the batch while the controller is busy.
    pub async fn send(&self, controller: &impl AgentListener, batch: &v1::FlowBatch) {
        let attempt = async || match self.post(controller, batch.encode_to_vec()).await {
            (429 | 503, problem) => Err(problem.to_string()),
            response => Ok(response),
        };
        let (status, problem) = until("the controller takes the flows", attempt).await;
        assert_eq!(status, 204, "{problem}");
    }

    /// Reports conversations of this second, which add to the earlier ones.
    pub async fn report(&self, controller: &impl AgentListener, records: Vec<v1::FlowRecord>) {
        self.send(controller, &flow_batch(records)).await;
    }
}

/// One allowed TCP connection, which sent 1,000 bytes and received 2,000.
pub fn flow_record(initiator: End, responder: End, port: u16) -> v1::FlowRecord {
    v1::FlowRecord {
        initiator: initiator.to_bytes(),
        responder: responder.to_bytes(),
        protocol: TCP.into(),
        port: port.into(),
        connections: 1,
        packets_sent: 10,
        bytes_sent: 1_000,
        packets_received: 20,
        bytes_received: 2_000,
        ..v1::FlowRecord::default()
    }
}

/// A batch of a new run, whose records get the present time.
pub fn flow_batch(mut records: Vec<v1::FlowRecord>) -> v1::FlowBatch {
    let sent_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    for record in &mut records {
        record.first_s = (sent_ms % HOUR_MS / 1000) as u32;
        record.last_s = record.first_s;
    }
    let run = u64::from_le_bytes(crate::machine::random());
    let hour = (sent_ms / HOUR_MS) as u32;
    let report = v1::FlowReport { run, hour, records, losses: Vec::new() };
    v1::FlowBatch { reports: vec![report], sent_ms }
}
