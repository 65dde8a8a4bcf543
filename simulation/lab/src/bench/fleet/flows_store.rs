//! `flows_store`: 30 days of 2,000 machines, which each have 30 conversations in every hour. Both ends report each one.
//!
//! ```text
//!  register, tags and owners ─► stop the controller ─► fill its store ─► start ─► one server's week ─► a week's replay
//!                                                      disk_mb                    value                replay_ms
//! ```

use super::traffic::{CONVERSATIONS, SERVERS, add_traffic, conversations};
use super::{Run, Size};
use crate::bench::growth::{varied_policy, vary_tenant};
use crate::bench::process::{Cluster, Controller, headers};
use crate::bench::{Bench, Sample, dir_bytes, on_tokio, once};
use anyhow::{Context, ensure};
use cvlan_core::flows::{End, HOUR_MS};
use cvlan_core::id::{NodeId, TenantId};
use cvlan_core::rng::Rng;
use cvlan_observations::{Store, Vantage};
use cvlan_proto::v1::{self, observation::Kind};
use cvlan_runtime::service::observations::shared_store::DIR;
use rustix::process::Signal;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::time::{Duration, Instant, UNIX_EPOCH};

/// The store has this many hours for each of `--seconds`: by default 30 days.
const HOURS_FACTOR: u32 = 240;
/// Each query is repeated, and its median counts.
const REPEATS: usize = 5;
const ALLOW_ALL: &str = r#"{"routers":"separate","rules":[
    {"name":"within-cvlan","allow":["all"],"from":["any"],"to":["same-cvlan"]}]}"#;

/// The time to list one server's flows of a week. All rounds share one run.
pub(in crate::bench) fn flows_store(bench: &Bench) -> anyhow::Result<Sample> {
    once(&bench.flows_store, || measure(bench, Size::for_flows(2_000)?)).cloned()
}

fn measure(bench: &Bench, size: Size) -> anyhow::Result<Sample> {
    let mut cluster = Cluster::start(bench, 1)?;
    let machines = on_tokio(set_up(bench, size, &cluster))?;
    let controller = cluster.members.first_mut().context("the cluster has no members")?;
    let dir = controller.data_dir().join(DIR);
    let hours = (bench.length() * HOURS_FACTOR).as_secs().max(1);

    controller.process.signal(Signal::KILL)?;
    let started = Instant::now();
    fill(&Store::open(&dir)?, &machines, hours)?;
    let keys = vec![
        ("agents", size.agents.to_string()),
        ("hours", hours.to_string()),
        ("fill_s", started.elapsed().as_secs().to_string()),
        ("disk_mb", (dir_bytes(&dir)? / 1_000_000).to_string()),
    ];
    controller.crash_and_restart()?;

    let sample = on_tokio(query(controller, &machines))?;
    Ok(Sample::new(sample.value, [keys, sample.keys].concat()))
}

/// The tenant has tags, owners and groups, but its policy still allows everything.
async fn set_up(bench: &Bench, size: Size, cluster: &Cluster) -> anyhow::Result<Vec<NodeId>> {
    let mut run = Run::start(size, cluster).await?;
    run.register_tenant(0, 0).await?;
    vary_tenant(cluster.first()?, bench.dir()?.path(), size.agents).await?;
    run.request("PUT", "policy", ALLOW_ALL).await?;
    run.enable_flow_logs().await?;
    // A query waits until the names are in the store.
    run.request("GET", "flows", "").await?;
    run.log("filling the store");
    run.generators.node_ids()
}

fn fill(store: &Store, machines: &[NodeId], hours: u64) -> anyhow::Result<()> {
    let tenant = store.tenants().pop().context("the store has no names")?;
    let now_ms = UNIX_EPOCH.elapsed()?.as_millis() as u64;
    let hours = now_ms / HOUR_MS - hours..now_ms / HOUR_MS;
    backdate_names(store, tenant, hours.start * HOUR_MS)?;

    let mut rng = Rng(1);
    let servers = machines.get(..SERVERS).unwrap_or(machines);
    let all = Vec::from_iter(machines.iter().flat_map(|id| conversations(*id, servers, &mut rng)));
    // One thread prepares an hour while the other writes the previous one.
    let (sender, prepared) = std::sync::mpsc::sync_channel(1);
    let producer = std::thread::spawn(move || {
        hours.into_iter().try_for_each(|hour| sender.send(reports(tenant, &all, hour, &mut rng)))
    });
    prepared.into_iter().try_for_each(|items| store.write(&items).map(drop))?;
    ensure!(producer.join().is_ok(), "preparing the reports failed");
    Ok(store.summarise(now_ms)?)
}

fn backdate_names(store: &Store, tenant: TenantId, since_ms: u64) -> anyhow::Result<()> {
    let timeline = store.timeline(tenant);
    let subjects = timeline.keys().filter_map(|key| timeline.entries(key).last()).map(|subject| {
        let subject = v1::FlowSubject { since_ms, ..v1::FlowSubject::clone(subject) };
        v1::Observation { tenant_id: tenant.0.into(), kind: Some(Kind::Subject(subject)) }
    });
    Ok(store.write(&Vec::from_iter(subjects)).map(drop)?)
}

/// Every machine's report of one hour.
fn reports(
    tenant: TenantId,
    conversations: &[v1::FlowRecord],
    hour: u64,
    rng: &mut Rng,
) -> Vec<v1::Observation> {
    let mut reporters = BTreeMap::<NodeId, Vec<v1::FlowRecord>>::new();
    for mut record in conversations.iter().cloned() {
        add_traffic(&mut record, rng);
        record.first_s = rng.below(1800) as u32;
        record.last_s = record.first_s + rng.below(1800) as u32;
        for (end, vantage) in
            [(&record.initiator, Vantage::Initiator), (&record.responder, Vantage::Responder)]
        {
            if let Some(End::Node(id)) = End::parse(end) {
                let record = v1::FlowRecord { vantage: vantage as u32, ..record.clone() };
                reporters.entry(id).or_default().push(record);
            }
        }
    }

    let observation = |(id, records): (NodeId, _)| {
        let report = v1::FlowReport { run: hour, hour: hour as u32, records, losses: Vec::new() };
        let flows = v1::ObservedFlows { reporter: id.0.into(), report: Some(report) };
        v1::Observation { tenant_id: tenant.0.into(), kind: Some(Kind::Flows(flows)) }
    };
    reporters.into_iter().map(observation).collect()
}

async fn query(controller: &Controller, machines: &[NodeId]) -> anyhow::Result<Sample> {
    let target = controller.target()?;
    let bearer = controller.login(&target).await?;
    let send = async |method: &str, resource: &str, body: &str| {
        let path = format!("/api/v1/tenants/acme/{resource}");
        target.once(method, &path, &headers(&bearer), body.as_bytes()).await
    };

    let week = format!("flows?since=7d&to={}", machines.first().context("no machines")?);
    let list = Timed::<v1::FlowList>::of(async || send("GET", &week, "").await).await?;
    ensure!(!list.response.items.is_empty(), "the server has no flows");

    let policy = varied_policy(machines.len()).to_string();
    let preview = async |replay: &str| {
        let resource = format!("policy/preview?replay={replay}");
        Timed::<v1::PolicyPreview>::of(async || send("POST", &resource, &policy).await).await
    };
    let without = preview("off").await?;
    let with = preview("7d").await?;
    let replay = with.response.replay.context("the preview has no replay")?;
    let replayed = replay.conversations as usize;
    ensure!(replayed == machines.len() * CONVERSATIONS, "{replayed} conversations were replayed");

    let keys = vec![
        ("slowest_ms", list.slowest.as_millis().to_string()),
        ("replay_ms", with.median.as_millis().to_string()),
        ("replay_slowest_ms", with.slowest.as_millis().to_string()),
        ("preview_without_ms", without.median.as_millis().to_string()),
        ("conversations", replayed.to_string()),
        ("blocked", replay.blocked_count.to_string()),
    ];
    Ok(Sample::new(list.median.as_secs_f64() * 1000.0, keys))
}

struct Timed<M> {
    response: M,
    median: Duration,
    slowest: Duration,
}

impl<M: DeserializeOwned> Timed<M> {
    async fn of(request: impl AsyncFn() -> anyhow::Result<Vec<u8>>) -> anyhow::Result<Self> {
        let mut times = [Duration::ZERO; REPEATS];
        let mut body = Vec::new();
        for time in &mut times {
            let started = Instant::now();
            body = request().await?;
            *time = started.elapsed();
        }
        times.sort();
        let response = serde_json::from_slice(&body)?;
        Ok(Self { response, median: times[REPEATS / 2], slowest: times[REPEATS - 1] })
    }
}
