//! Keeps the store's timeline up to date: where a CVLAN with flow logs, one of its nodes or a rule differs from its entry, it
//! gets a new one. Other tenants have no timeline.

use crate::base::problem::Problem;
use crate::service::App;
use crate::service::observations::shared_store::unavailable;
use crate::service::observations::unsent::final_gap;
use cvlan_core::State;
use cvlan_core::id::{CvlanId, NodeId, RouteId, TenantId, VRouterId};
use cvlan_core::policy::rule::DEFAULT_RULE;
use cvlan_core::state::{Node, Reached, TenantState};
use cvlan_observations::{Store, SubjectKey, Timeline};
use cvlan_proto::v1::{self, FlowSubject, observation::Kind};
use cvlan_raft::Head;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The minimum time between two comparisons, and thus the precision of the timeline.
const INTERVAL: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const NAMING_TIMEOUT: Duration = Duration::from_secs(5);

pub const UNOBSERVED_APP: &str = "app";
pub const UNOBSERVED_NO_GATEWAY: &str = "no_gateway";
pub const UNOBSERVED_VPP: &str = "vpp";
pub(super) const UNOBSERVED_OLD_AGENT: &str = "old_agent";

pub(super) fn predates_observations(version: &str) -> bool {
    ["0.1.", "0.2.", "0.3."].iter().any(|old| version.starts_with(old))
}

/// Runs until dropped.
pub async fn run(app: Arc<App>) {
    let mut applied = app.applied.subscribe();
    let mut previous = None;
    loop {
        let head = app.log.head();
        if record(&app, previous.clone(), head.clone()).await.is_err() {
            sleep(RETRY_INTERVAL).await;
            continue;
        }
        let seq = head.seq.0;
        app.observations.named.send_replace(seq);
        previous = Some(head);

        sleep(INTERVAL).await;
        if applied.wait_for(|applied| *applied > seq).await.is_err() {
            return;
        }
    }
}

/// Returns once the timeline has this controller's present state.
pub async fn await_current(app: &App) -> Result<(), Problem> {
    let seq = app.log.head().seq.0;
    let mut named = app.observations.named.subscribe();
    let current = timeout(NAMING_TIMEOUT, named.wait_for(|named| *named >= seq)).await.map(drop);
    let detail = "this controller cannot store flows at present; try again";
    current.map_err(|_| unavailable(detail.to_owned()))
}

async fn record(
    app: &App,
    previous: Option<Arc<Head<State>>>,
    head: Arc<Head<State>>,
) -> Result<(), Problem> {
    let compare = move |store: &Store| {
        let mut tenants = BTreeSet::from_iter(store.tenants());
        tenants.extend(head.state.tenants.keys());
        let previous = previous.as_ref().map(|previous| &previous.state);
        let changes = |id| differences(id, store, previous, &head);
        Ok(Vec::from_iter(tenants.into_iter().flat_map(changes)))
    };
    let items = app.observations.with_store(compare).await?;
    if !items.is_empty() {
        app.observations.write(items).await?;
    }
    Ok(())
}

/// The entries that a tenant's timeline lacks, and the gaps of reporters that have ended. It was current for the `previous` state.
fn differences(
    id: TenantId,
    store: &Store,
    previous: Option<&State>,
    head: &Head<State>,
) -> Vec<v1::Observation> {
    let timeline = store.timeline(id);
    let view = Logged::of(&head.state, id);
    let previous = previous.map(|state| Logged::of(state, id));
    let keys = match (&view, &previous) {
        (None, Some(None)) => return Vec::new(),
        (Some(view), Some(Some(previous)))
            if view.cvlans == previous.cvlans
                && view.state.erasures.ptr_eq(&previous.state.erasures) =>
        {
            view.changed_keys(previous).chain(previous.changed_keys(view)).collect()
        }
        _ => BTreeSet::from_iter(timeline.keys().chain(view.iter().flat_map(Logged::keys))),
    };

    let difference = |key: SubjectKey| {
        let last = timeline.entries(key).iter().rfind(|entry| entry.since_ms <= head.time_ms);
        let described = view.as_ref().and_then(|view| view.describe(key));
        let mut subject = described.or_else(|| last.map(|_| FlowSubject::default()))?;
        subject.key = key.to_bytes();
        subject.since_ms = last.map_or(0, |last| last.since_ms);
        subject.lost_until_ms = last.map_or(0, |last| last.lost_until_ms);
        if last.is_some_and(|last| **last == subject) {
            return None;
        }
        let is_missed =
            view.as_ref().is_some_and(|it| it.has_missed(key, &timeline, store.began_ms()));
        subject.lost_until_ms = if is_missed { store.began_ms() } else { 0 };
        subject.since_ms = head.time_ms.max(subject.since_ms + 1);
        Some(v1::Observation { tenant_id: id.0.into(), kind: Some(Kind::Subject(subject)) })
    };
    let previous = previous.flatten();
    let gap = |key: SubjectKey| {
        let SubjectKey::Node(node) = key else { return None };
        let previous = previous.as_ref()?;
        let has_ended =
            Some(previous.reporter(node)?) != view.as_ref().and_then(|it| it.reporter(node));
        has_ended.then(|| final_gap(previous.tenant, node, head.time_ms))?
    };
    keys.into_iter().flat_map(|key| [difference(key), gap(key)]).flatten().collect()
}

/// A tenant that has flow logs.
struct Logged<'s> {
    state: &'s State,
    tenant: &'s TenantState,
    cvlans: BTreeMap<CvlanId, LoggedCvlan<'s>>,
}

#[derive(PartialEq)]
struct LoggedCvlan<'s> {
    name: &'s str,
    /// Why its gateway does not report; empty if it does.
    gateway_unobserved: &'static str,
    vrouter: Option<VRouterId>,
}

/// The host that holds a node's unsent flows.
#[derive(PartialEq)]
enum Reporter {
    /// The hash of its key, which a replacement changes.
    Machine([u8; 32]),
    VRouter(VRouterId),
}

impl<'s> Logged<'s> {
    fn of(state: &'s State, id: TenantId) -> Option<Self> {
        let tenant = state.tenants.get(&id)?;
        let logged = tenant.cvlans.values().filter(|cvlan| cvlan.record.flow_logs.is_on());
        let cvlans = BTreeMap::from_iter(logged.map(|cvlan| {
            let gateway = tenant.gateways.get(&cvlan.record.id);
            let active = gateway.and_then(|it| state.vrouters.get(it.vrouters.first()?));
            let gateway_unobserved = match active.and_then(|it| Some((it, it.joined.as_ref()?))) {
                None => UNOBSERVED_NO_GATEWAY,
                Some((vrouter, _)) if vrouter.uses_vpp() => UNOBSERVED_VPP,
                Some((_, joined)) if predates_observations(&joined.version) => UNOBSERVED_OLD_AGENT,
                Some(_) => "",
            };
            let vrouter = active.map(|vrouter| vrouter.id);
            (cvlan.record.id, LoggedCvlan { name: &cvlan.record.name, gateway_unobserved, vrouter })
        }));
        (!cvlans.is_empty()).then_some(Self { state, tenant, cvlans })
    }

    fn keys(&self) -> impl Iterator<Item = SubjectKey> {
        let cvlans = self.cvlans.keys().copied().map(SubjectKey::Cvlan);
        let nodes = self.tenant.nodes.keys().copied().map(SubjectKey::Node);
        cvlans.chain(nodes).chain(self.rule_keys())
    }

    /// Returns true for a CVLAN that had flow logs before the store began, if no store has seen them start.
    fn has_missed(&self, key: SubjectKey, timeline: &Timeline, began_ms: u64) -> bool {
        let SubjectKey::Cvlan(id) = key else { return false };
        let mut entries = timeline.entries(key).iter().filter(|entry| !entry.name.is_empty());
        self.tenant.cvlans.get(&id).is_some_and(|cvlan| cvlan.record.updated_ms < began_ms)
            && entries.all(|entry| entry.lost_until_ms > 0)
    }

    fn reporter(&self, id: NodeId) -> Option<Reporter> {
        let node = self.tenant.nodes.get(&id)?;
        let cvlan = self.cvlans.get(&node.cvlan)?;
        match node.reached {
            Reached::AsGateway => cvlan.vrouter.map(Reporter::VRouter),
            _ => node.enrolment.as_ref().map(|agent| Reporter::Machine(agent.csr_key_hash)),
        }
    }

    fn rule_keys(&self) -> Vec<SubjectKey> {
        self.tenant.policy().rules.keys().copied().chain([0]).map(SubjectKey::Rule).collect()
    }

    /// Its nodes and rules whose description may differ in the other state.
    fn changed_keys(&self, other: &Logged<'_>) -> impl Iterator<Item = SubjectKey> {
        let [own, other] = [self.tenant, other.tenant];
        let mut nodes = Vec::new();
        if !own.nodes.ptr_eq(&other.nodes) {
            let mut others = other.nodes.iter().peekable();
            for (id, node) in &own.nodes {
                while others.next_if(|(other, _)| *other < id).is_some() {}
                if others.peek().is_none_or(|(_, other)| !Arc::ptr_eq(node, other)) {
                    nodes.push(*id);
                }
            }
        }
        if !own.routes.ptr_eq(&other.routes) {
            nodes.extend(own.routes.values().map(|route| route.via));
        }
        for (id, group) in &own.groups {
            let twin = other.groups.get(id);
            if twin.is_none_or(|twin| !Arc::ptr_eq(group, twin)) {
                nodes.extend(
                    group.nodes.iter().filter(|id| twin.is_none_or(|it| !it.nodes.contains(*id))),
                );
                let users =
                    group.users.iter().filter(|id| twin.is_none_or(|it| !it.users.contains(*id)));
                nodes.extend(users.flat_map(|user| own.nodes_owned_by(*user)).map(|node| node.id));
            }
        }
        let rules = (own.policy().revision != other.policy().revision).then(|| self.rule_keys());
        nodes.into_iter().map(SubjectKey::Node).chain(rules.into_iter().flatten())
    }

    /// The result lacks its key and its time.
    fn describe(&self, key: SubjectKey) -> Option<FlowSubject> {
        let name = match key {
            SubjectKey::Node(id) => return self.describe_node(self.tenant.nodes.get(&id)?),
            SubjectKey::Cvlan(id) => self.cvlans.get(&id)?.name.to_owned(),
            SubjectKey::Rule(0) => DEFAULT_RULE.to_owned(),
            SubjectKey::Rule(number) => self.tenant.policy().rules.get(&number)?.name.to_string(),
        };
        Some(FlowSubject { name, ..Default::default() })
    }

    fn describe_node(&self, node: &Node) -> Option<FlowSubject> {
        let cvlan = self.cvlans.get(&node.cvlan)?;
        let unobserved = match &node.enrolment {
            _ if node.reached != Reached::Directly => cvlan.gateway_unobserved,
            Some(agent) if predates_observations(&agent.agent_version) => UNOBSERVED_OLD_AGENT,
            Some(_) => "",
            None if node.is_app() => UNOBSERVED_APP,
            None => UNOBSERVED_NO_GATEWAY,
        };
        let owner_id = node.owner.filter(|id| !self.state.is_erased(node.tenant, *id));
        let owner = owner_id.and_then(|id| self.state.users.get(&id));
        let routes = self.tenant.route_machines.range((node.id, RouteId::default())..);
        let routes = routes.take_while(|((via, _), _)| *via == node.id);
        let routes = routes.filter_map(|((_, id), _)| self.tenant.routes.get(id));
        let approved = routes.filter(|route| !route.awaits_approval);
        let groups = self.tenant.groups.values().filter(|group| group.contains(node));

        Some(FlowSubject {
            name: node.name.to_string(),
            cvlan_id: node.cvlan.text(),
            cvlan: cvlan.name.to_owned(),
            owner_id: owner_id.map(|id| id.text()).unwrap_or_default(),
            owner: owner.map(|user| user.name.to_string()).unwrap_or_default(),
            tags: node.tags.to_vec(),
            ipv4: node.ipv4.to_string(),
            ipv6: node.ipv6.map(|address| address.to_string()).unwrap_or_default(),
            behind_gateway: node.reached == Reached::ThroughGateway,
            unobserved: unobserved.to_owned(),
            routes: approved.map(|route| route.prefix.to_string()).collect(),
            groups: Some(v1::FlowGroups { ids: groups.map(|group| group.id.text()).collect() }),
            ..Default::default()
        })
    }
}
