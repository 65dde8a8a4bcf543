//! The processes that run the agents. Each reads one JSON request from a line of its standard input, and writes one response.
//! It exits when that input closes.

use super::agent::{Agent, Fleet};
use super::changes::Change;
use super::frames::Subject;
use super::registration::Registration;
use super::reporter::start_reports;
use crate::bench::process::{Cluster, Controller};
use anyhow::Context;
use cvlan_core::id::NodeId;
use cvlan_testkit::{Process, program};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::fmt;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::time::SystemTime;

/// Coprime with the number of controllers, so that every generator has agents on each.
pub(super) const GENERATORS: usize = 6;

/// The first line that a generator reads.
#[derive(Serialize, Deserialize)]
pub(super) struct Setup {
    pub(super) generator: usize,
    pub(super) ca: PathBuf,
    pub(super) controllers: Vec<SocketAddr>,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    Register(Registration),
    /// Starts all registered agents.
    Connect,
    NodeIds,
    /// Starts the flow reports of all agents, about conversations with these servers.
    Report(Vec<NodeId>),
    Progress,
    /// Asks for the [`Arrival`] of each tenant's event.
    Arrivals(Vec<(usize, u64, Subject)>),
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Progress {
    /// Agents with a map and a stream on which the controller has sent a frame.
    pub(super) connected: usize,
    pub(super) last_connected: Option<SystemTime>,
    /// Such streams that have ended.
    pub(super) broken: usize,
    /// Attempts that ended earlier.
    pub(super) failed: usize,
    pub(super) last_error: Option<String>,
    /// Full maps received.
    pub(super) maps: usize,
    pub(super) bytes: usize,
    /// Accepted flow reports.
    pub(super) reports: usize,
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} connected, {} broken streams, {} failed attempts",
            self.connected, self.broken, self.failed
        )?;
        self.last_error.iter().try_for_each(|error| write!(f, " ({error})"))
    }
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Arrival {
    /// The machines whose checkpoint has passed an event.
    pub(super) machines: usize,
    /// Those whose maps it changed.
    pub(super) affected: usize,
    /// When the last of those received it.
    pub(super) last: Option<SystemTime>,
}

impl Arrival {
    pub(super) fn with(self, other: Self) -> Self {
        Self {
            machines: self.machines + other.machines,
            affected: self.affected + other.affected,
            last: self.last.max(other.last),
        }
    }
}

/// The main function of a generator.
pub fn run_generator() -> anyhow::Result<()> {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })?;
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;

    let mut lines = std::io::stdin().lines();
    let fleet = Arc::new(Fleet::new(serde_json::from_str(&lines.next().context("no setup")??)?)?);
    let mut agents: Vec<Agent> = Vec::new();
    let mut enrolled = Vec::new();
    for line in lines {
        let response = match serde_json::from_str(&line?)? {
            Request::Register(registration) => {
                let new = runtime.block_on(registration.run(&fleet))?;
                enrolled.extend(new.iter().map(Agent::enrolled));
                agents.extend(new);
                json!(null)
            }
            Request::Connect => {
                runtime.spawn(fleet.clone().start_agents(std::mem::take(&mut agents)));
                json!(null)
            }
            Request::NodeIds => enrolled.iter().map(|agent| json!(agent.id)).collect(),
            Request::Report(servers) => {
                runtime.block_on(start_reports(&fleet, &enrolled, &servers))?;
                json!(null)
            }
            Request::Progress => json!(fleet.progress()),
            Request::Arrivals(events) => events
                .into_iter()
                .map(|(tenant, seq, subject)| json!(fleet.arrival(tenant, seq, subject)))
                .collect(),
        };
        println!("{response}");
    }
    Ok(())
}

struct Generator {
    process: Process,
    responses: BufReader<ChildStdout>,
}

impl Generator {
    fn send(&mut self, message: &impl Serialize) -> anyhow::Result<()> {
        let input = self.process.0.stdin.as_mut().context("the generator has no input")?;
        Ok(writeln!(input, "{}", serde_json::to_string(message)?)?)
    }

    fn receive<T: DeserializeOwned>(&mut self) -> anyhow::Result<T> {
        let mut line = String::new();
        self.responses.read_line(&mut line)?;
        serde_json::from_str(&line).context("a generator has failed")
    }
}

/// The benchmark's end of all generators.
pub(super) struct Generators(Vec<Generator>);

impl Generators {
    pub(super) fn start(cluster: &Cluster) -> anyhow::Result<Self> {
        let start = |index| -> anyhow::Result<Generator> {
            let mut command = Command::new(program("cvlan-lab")?);
            command.arg("fleet-generator").stdin(Stdio::piped()).stdout(Stdio::piped());
            // Every broken stream is an error, whose backtrace would cost more than the next handshake.
            let mut process = Process(command.env("RUST_LIB_BACKTRACE", "0").spawn()?);
            let responses =
                BufReader::new(process.0.stdout.take().context("the generator has no output")?);

            let mut generator = Generator { process, responses };
            let controllers = cluster.members.iter().map(Controller::node_address).collect();
            generator.send(&Setup { generator: index, ca: cluster.first()?.ca(), controllers })?;
            Ok(generator)
        };
        (0..GENERATORS).map(start).collect::<anyhow::Result<_>>().map(Self)
    }

    /// All generators work on the request at the same time.
    pub(super) fn request<T: DeserializeOwned>(
        &mut self,
        request: &Request,
    ) -> anyhow::Result<Vec<T>> {
        self.0.iter_mut().try_for_each(|generator| generator.send(request))?;
        self.0.iter_mut().map(Generator::receive).collect()
    }

    pub(super) fn node_ids(&mut self) -> anyhow::Result<Vec<NodeId>> {
        Ok(self.request::<Vec<NodeId>>(&Request::NodeIds)?.concat())
    }

    pub(super) fn progress(&mut self) -> anyhow::Result<Progress> {
        let parts = self.request::<Progress>(&Request::Progress)?;
        Ok(parts.into_iter().fold(Progress::default(), |sum, part| Progress {
            connected: sum.connected + part.connected,
            last_connected: sum.last_connected.max(part.last_connected),
            broken: sum.broken + part.broken,
            failed: sum.failed + part.failed,
            last_error: sum.last_error.or(part.last_error),
            maps: sum.maps + part.maps,
            bytes: sum.bytes + part.bytes,
            reports: sum.reports + part.reports,
        }))
    }

    pub(super) fn arrivals(&mut self, changes: &[Change]) -> anyhow::Result<Vec<Arrival>> {
        let request =
            Request::Arrivals(changes.iter().map(|it| (it.tenant, it.seq, it.subject)).collect());
        let mut sums = vec![Arrival::default(); changes.len()];
        for parts in self.request::<Vec<Arrival>>(&request)? {
            for (sum, part) in sums.iter_mut().zip(parts) {
                *sum = sum.with(part);
            }
        }
        Ok(sums)
    }

    pub(super) fn processes(&self) -> impl Iterator<Item = &Process> {
        self.0.iter().map(|generator| &generator.process)
    }
}
