//! Registers a generator's share of a tenant's machines. Several share a connection, because this phase is not measured.

use super::agent::{AGENT_VERSION, Agent, Fleet};
use super::generator::GENERATORS;
use crate::bench::machines::Registered;
use crate::https::Connection;
use anyhow::anyhow;
use cvlan_core::id::NodeId;
use cvlan_proto::v1;
use cvlan_testkit::{Machine, TEST_TIMEOUT, poll};
use futures_util::{StreamExt, TryStreamExt, stream};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use serde::{Deserialize, Serialize};

/// Below the burst that the rate limit allows an address.
const MACHINES_PER_CONNECTION: usize = 10;
const CONNECTIONS_MAX: usize = 32;

#[derive(Serialize, Deserialize)]
pub(super) struct Registration {
    pub(super) tenant: usize,
    pub(super) token: String,
    /// The number of the tenant's first machine in the fleet.
    pub(super) first_agent: usize,
    pub(super) machines: usize,
}

impl Registration {
    pub(super) async fn run(&self, fleet: &Fleet) -> anyhow::Result<Vec<Agent>> {
        let all = self.first_agent..self.first_agent + self.machines;
        let own = Vec::from_iter(all.filter(|number| number % GENERATORS == fleet.setup.generator));
        let batches =
            own.chunks(MACHINES_PER_CONNECTION).map(|numbers| self.register_batch(fleet, numbers));
        stream::iter(batches).buffer_unordered(CONNECTIONS_MAX).try_concat().await
    }

    /// Retries after an election, as agents do.
    async fn register_batch(&self, fleet: &Fleet, numbers: &[usize]) -> anyhow::Result<Vec<Agent>> {
        let machine = |number: &usize| {
            let mut machine = Machine::new(&format!("machine-{}", number - self.first_agent));
            machine.version = AGENT_VERSION;
            (*number, machine)
        };
        let mut pending = Vec::from_iter(numbers.iter().map(machine));
        let mut agents = Vec::new();
        let attempt = async || {
            self.register_pending(fleet, &mut pending, &mut agents)
                .await
                .map_err(|error| format!("{error:#}"))
        };
        poll("machines register", TEST_TIMEOUT, attempt).await?;
        Ok(agents)
    }

    async fn register_pending(
        &self,
        fleet: &Fleet,
        pending: &mut Vec<(usize, Machine)>,
        agents: &mut Vec<Agent>,
    ) -> anyhow::Result<()> {
        let Some((source, _)) = pending.last() else { return Ok(()) };
        let mut connection = Connection::new(fleet.connect(*source, 0, &fleet.anonymous).await?);
        let discovered =
            connection.request("GET", "/client/discover?tenant=acme", "", b"").await?.success()?;
        let discovered: v1::DiscoverResponse = serde_json::from_slice(&discovered)?;

        while let Some((number, machine)) = pending.last() {
            let body = machine.request_for(&self.token, &discovered.challenge_key).to_string();
            let response =
                connection.request("POST", "/client/register", "", body.as_bytes()).await?;
            let registered: Registered = serde_json::from_slice(&response.success()?)?;

            let chain = vec![CertificateDer::from_pem_slice(registered.certificate.as_bytes())?];
            let key = PrivateKeyDer::try_from(machine.key.serialize_der())
                .map_err(|error| anyhow!(error))?;
            let identity =
                CertifiedKey::from_der(chain, key, fleet.anonymous.config().crypto_provider())?;
            agents.push(Agent::new(
                *number,
                self.tenant,
                NodeId::of(&registered.node_id),
                identity,
            ));
            pending.pop();
        }
        Ok(())
    }
}
