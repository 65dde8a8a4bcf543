//! The flow reports of a simulated agent. Like a real one, it opens a connection for each, and resumes its TLS session.

use super::agent::Fleet;
use super::traffic::{add_traffic, conversations};
use crate::https::Connection;
use crate::lock;
use cvlan_core::flows::{CONTENT_TYPE, HOUR_MS, PATH};
use cvlan_core::id::NodeId;
use cvlan_core::rng::Rng;
use cvlan_proto::{Message, v1};
use cvlan_testkit::{TEST_TIMEOUT, poll};
use futures_util::{StreamExt, TryStreamExt, stream};
use rustls::client::Resumption;
use rustls::sign::SingleCertAndKey;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tokio::time::{Instant, interval_at};
use tokio_rustls::TlsConnector;

const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of a generator's first reports that await their responses.
const STARTING_MAX: usize = 192;

/// An agent's identity.
pub(super) struct Enrolled {
    pub(super) number: usize,
    pub(super) id: NodeId,
    pub(super) identity: Arc<SingleCertAndKey>,
}

/// Sends the first report of every agent at once, and then spreads the agents over the minute.
pub(super) async fn start_reports(
    fleet: &Arc<Fleet>,
    agents: &[Enrolled],
    servers: &[NodeId],
) -> anyhow::Result<()> {
    let first_reports = agents.iter().map(|agent| async move {
        let mut reporter = Reporter::new(fleet, agent, servers);
        let attempt = async || reporter.report().await.map_err(|error| format!("{error:#}"));
        poll("a first flow report is accepted", TEST_TIMEOUT, attempt).await?;
        anyhow::Ok(reporter)
    });
    let reporters: Vec<_> =
        stream::iter(first_reports).buffer_unordered(STARTING_MAX).try_collect().await?;
    for reporter in reporters {
        tokio::spawn(reporter.run());
    }
    Ok(())
}

struct Reporter {
    fleet: Arc<Fleet>,
    number: usize,
    tls: TlsConnector,
    rng: Rng,
    totals: Vec<v1::FlowRecord>,
}

impl Reporter {
    fn new(fleet: &Arc<Fleet>, agent: &Enrolled, servers: &[NodeId]) -> Self {
        let mut config = rustls::ClientConfig::clone(fleet.anonymous.config());
        config.client_auth_cert_resolver = agent.identity.clone();
        config.resumption = Resumption::in_memory_sessions(cvlan_link::URLS_MAX);
        let mut rng = Rng(agent.number as u64);
        let totals = conversations(agent.id, servers, &mut rng);
        Self {
            fleet: fleet.clone(),
            number: agent.number,
            tls: Arc::new(config).into(),
            rng,
            totals,
        }
    }

    /// Runs until the generator exits.
    async fn run(mut self) {
        let offset = Duration::from_millis(self.rng.below(REPORT_INTERVAL.as_millis() as u64));
        let mut interval = interval_at(Instant::now() + offset, REPORT_INTERVAL);
        loop {
            interval.tick().await;
            let result = self.report().await;
            let mut progress = lock(&self.fleet.progress);
            match result {
                Ok(()) => progress.reports += 1,
                Err(error) => {
                    progress.failed += 1;
                    progress.last_error = Some(format!("{error:#}"));
                }
            }
        }
    }

    async fn report(&mut self) -> anyhow::Result<()> {
        let sent_ms = UNIX_EPOCH.elapsed()?.as_millis() as u64;
        for record in &mut self.totals {
            add_traffic(record, &mut self.rng);
            record.last_s = (sent_ms % HOUR_MS / 1000) as u32;
        }
        let hour = (sent_ms / HOUR_MS) as u32;
        let report =
            v1::FlowReport { run: 1, hour, records: self.totals.clone(), losses: Vec::new() };
        let body = v1::FlowBatch { reports: vec![report], sent_ms }.encode_to_vec();

        let controller = self.number % self.fleet.setup.controllers.len();
        let stream = self.fleet.connect(self.number, controller, &self.tls).await?;
        let header = format!("Content-Type: {CONTENT_TYPE}\r\n");
        Connection::new(stream).exchange("POST", PATH, &header, &body).await?.success().map(drop)
    }
}
