//! Turns events and the passing of time into the messages of one webhook. It has no I/O and reads no clock.
//!
//! It replays the state along with the events. Names, tags and timers are therefore those of the event's moment,
//! however late the message is sent.

use super::message::{EventSource, Message, NodeData, event_type};
use super::node_watch::{Alert, Change, NodeStatus};
use super::position::Position;
use super::settings::{Filter, PENDING_APPROVAL, WebhookSettings};
use cvlan_core::id::{Key, NodeId, Seq};
use cvlan_core::machine::StateMachine as _;
use cvlan_core::presence::{fault_changes, transitions};
use cvlan_core::rules::tenant_of;
use cvlan_core::state::Status;
use cvlan_core::{Rules, State};
use cvlan_describe::sentence::Names;
use cvlan_proto::v1::{Event, event::Body, node_event};
use std::collections::BTreeSet;

/// More changes of one kind in one window make a single message.
const SEPARATE_MESSAGES_MAX: usize = 20;
/// No further event is read once the outbox has this many messages, or bytes.
const OUTBOX_MESSAGES: usize = 32;
const OUTBOX_BYTES: usize = 64 << 10;

pub(super) struct Composer<'a> {
    settings: &'a WebhookSettings,
    /// The state after `position.read`.
    pub state: State,
    pub position: Position,
}

impl<'a> Composer<'a> {
    /// Call [`Self::resume`] before any other method.
    pub fn new(settings: &'a WebhookSettings, position: Position) -> Self {
        Self { settings, state: State::default(), position }
    }

    /// Sets the state after `position.read`, and rebuilds the timers from it.
    pub fn resume(&mut self, state: State) {
        let settings = self.settings;
        let tenants = state.tenants.values().filter(|tenant| settings.may_see(tenant.record.id));
        let nodes = tenants.flat_map(|tenant| tenant.nodes.keys());
        let status = |id: &NodeId| Some((*id, node_status(&state, &settings.filter, *id)?));
        self.position.watch.resume(nodes.filter_map(status));

        let own = settings.record().and_then(|it| state.tenants.get(&it.tenant));
        self.position.tenant_events = own.map_or(0, |tenant| tenant.events);
        self.state = state;
    }

    pub fn is_full(&self) -> bool {
        let outbox = &self.position.outbox;
        outbox.len() >= OUTBOX_MESSAGES
            || outbox.iter().map(|message| message.body.len()).sum::<usize>() >= OUTBOX_BYTES
    }

    pub fn has_due_timer(&self, now_ms: u64) -> bool {
        self.position.watch.due_ms(self.settings.offline_after_ms).is_some_and(|it| it <= now_ms)
    }

    /// Reports the timers that are due, until the outbox is full. All events before `now_ms` must have been read.
    pub fn advance_to(&mut self, now_ms: u64) {
        while !self.is_full()
            && let Some(due) = self.position.watch.next_due(self.settings.offline_after_ms, now_ms)
        {
            for alert in [Alert::Offline, Alert::Online, Alert::Faulty, Alert::Recovered] {
                self.add_alerts(alert, &due);
            }
        }
    }

    /// Reads the event after `position.read`. Returns false, and leaves it unread, if the outbox is full.
    pub fn read_event(&mut self, event: &Event) -> bool {
        let time_ms = Rules::time_ms(event);
        self.advance_to(time_ms);
        if self.is_full() {
            return false;
        }

        self.position.read.seq = Seq(event.seq);
        let tenant = tenant_of(event);
        if !self.settings.may_see(tenant) {
            // A tenant's messages need the cluster's names, such as those of vrouters.
            if tenant.is_nil() {
                Rules::apply(&mut self.state, event);
            }
            return true;
        }

        let before = self.state.clone();
        Rules::apply(&mut self.state, event);
        self.position.tenant_events = event.tenant_seq;
        let (nodes, filter) = (affected_nodes(event), &self.settings.filter);
        for node in &nodes {
            let earlier = node_status(&before, filter, *node).unwrap_or_default();
            let later = node_status(&self.state, filter, *node);
            self.position.watch.observe(*node, earlier, later, time_ms);
        }
        if transitions(event).is_none() {
            let is_about_node = matches!(event.body, Some(Body::Node(_)));
            self.add_event(event, &before, nodes.first().copied().filter(|_| is_about_node));
        }
        true
    }

    fn add_event(&mut self, event: &Event, before: &State, subject: Option<NodeId>) {
        let (filter, kind) = (&self.settings.filter, event_type(event));
        let sentence = Names::describe_in(&[before, &self.state], event);
        let [earlier, later] = [before, &self.state].map(|it| NodeData::find(it, subject?));
        let tags = Vec::from_iter(earlier.iter().chain(&later).flat_map(|it| it.tags.clone()));
        if !filter.accepts_tenant(&sentence.tenant) || !filter.accepts_tags(&tags) {
            return;
        }

        let epoch = self.position.read.epoch;
        let was_pending = earlier.as_ref().is_some_and(|it| it.is_pending);
        let node = later.or(earlier);
        let source = EventSource { epoch, event, sentence: &sentence, node: node.as_ref() };
        if filter.accepts_type(&kind, sentence.tone == "quiet") {
            self.position.outbox.push_back(source.to_message());
        }

        // It is the event's second message, which the receivers of the released setting get only by its full name.
        if let Some(node) = node.as_ref().filter(|it| it.is_pending)
            && (!was_pending || is_replacement(event))
            && filter.accepts_type(PENDING_APPROVAL, self.settings.resource.is_none())
        {
            let link = node.link(&self.state, tenant_of(event));
            self.position.outbox.push_back(source.to_approval_request(node, link));
        }
    }

    fn add_alerts(&mut self, alert: Alert, due: &[Change]) {
        if !self.settings.filter.accepts_type(alert.message_type(), false) {
            return;
        }
        let with_node =
            |change: &Change| Some((*change, NodeData::find(&self.state, change.node)?));
        let changes =
            Vec::from_iter(due.iter().filter(|it| it.alert == alert).filter_map(with_node));
        let per_message = if changes.len() > SEPARATE_MESSAGES_MAX { changes.len() } else { 1 };
        let epoch = self.position.read.epoch;
        let messages = changes.chunks(per_message).filter_map(|it| Message::of_changes(epoch, it));
        self.position.outbox.extend(messages);
    }
}

fn is_replacement(event: &Event) -> bool {
    let Some(Body::Node(node)) = &event.body else { return false };
    matches!(node.kind, Some(node_event::Kind::Replaced(_)))
}

fn affected_nodes(event: &Event) -> BTreeSet<NodeId> {
    let connected = transitions(event).unwrap_or_default().iter().map(|it| &it.node_id);
    let reported = connected.chain(fault_changes(event).iter().map(|it| &it.node_id));
    let changed = Rules::touched(event).into_iter().filter_map(|key| match key {
        Key::Node(_, id) => Some(id),
        _ => None,
    });
    reported.map(|id| NodeId::of(id)).chain(changed).collect()
}

/// Ephemeral and disabled nodes are expected to disconnect, so they are not watched.
fn node_status(state: &State, filter: &Filter, id: NodeId) -> Option<NodeStatus> {
    let (tenant, node) = state.node_find(id)?;
    let presence = tenant.presence.get(&id);
    Some(NodeStatus {
        is_watched: !tenant.ephemeral_nodes.contains(&id)
            && node.status != Status::Disabled
            && filter.accepts_tenant(&tenant.record.slug)
            && filter.accepts_tags(&node.tags),
        is_online: presence.is_some_and(|it| it.online),
        offline_since_ms: presence.filter(|it| !it.online).map(|it| it.since_ms),
        is_faulty: tenant.faults(id).iter().any(|fault| fault.is_critical()),
    })
}
