//! Adds sentences to events, and looks up the names in them.

use cvlan_core::State;
use cvlan_core::id::{Seq, TenantId};
use cvlan_core::rules::tenant_of;
use cvlan_describe::sentence::Names;
use cvlan_projections::{ChangeFilter, Views};
use cvlan_proto::v1::{Event, Sentence};
use cvlan_raft::Head;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::App;
use serde::Serialize;
use std::sync::Arc;
use uuid::Uuid;

/// Maximum number of reads from the audit view and the log for one page. Further resources get their current name or id.
const READS_MAX: usize = 1_024;
/// Maximum number of policy changes that are searched for the previous values of a rule.
const POLICY_EVENTS_MAX: usize = 64;

/// An event as the API shows it. The sentence is no field of `Event`, whose bytes are hashed.
#[derive(Serialize)]
pub struct ShownEvent {
    #[serde(flatten)]
    pub event: Event,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sentence: Option<Sentence>,
}

/// Describes the events of one reader, in log order.
pub struct Describer {
    /// The reader's tenant, whose quota the lookups use.
    reader: TenantId,
    names: Names,
    /// A state from before the next events. It spares a stream the lookups of a bulk deletion.
    earlier: Option<Arc<Head<State>>>,
    reads_left: usize,
}

impl Describer {
    pub fn new(reader: TenantId) -> Self {
        Self { reader, names: Names::default(), earlier: None, reads_left: READS_MAX }
    }

    /// Begins another page of a stream. `caught_up` is the head, if the reader has received all events up to it.
    pub fn next_page(&mut self, caught_up: Option<Arc<Head<State>>>) {
        self.reads_left = READS_MAX;
        if caught_up.is_some() {
            (self.earlier, self.names) = (caught_up, Names::default());
        }
    }

    pub async fn describe(&mut self, app: &App, event: &Event) -> Sentence {
        let head = app.log.head();
        if let Err(problem) = self.look_up_rules(app, event).await {
            tracing::debug!(code = problem.code, "cannot look up a rule for an event");
            self.reads_left = 0;
        }
        while let Some(id) = self.names.missing(event) {
            let mut learn = |head: &Head<State>| self.names.learn_unchanged(&head.state, event, id);
            if self.earlier.as_deref().is_some_and(&mut learn) || learn(&head) {
                continue;
            }
            let found = self.look_up(app, id, Seq(event.seq)).await;
            // The events matter more than the names in them.
            if let Err(problem) = &found {
                tracing::debug!(code = problem.code, "cannot look up a name for an event");
                self.reads_left = 0;
            }
            let fallback = (!matches!(found, Ok(true))).then_some(&head.state);
            self.names.give_up(fallback, event, id);
        }
        self.names.describe(event)
    }

    /// Learns the last name of a resource before an event. Returns false if the log lacks it.
    async fn look_up(&mut self, app: &App, id: Uuid, before: Seq) -> Result<bool, Problem> {
        if !self.spend_read() {
            return Ok(false);
        }
        let seqs = app.read_view(self.reader, move |views| views.name_events(id, before)).await?;
        let (mut events, mut is_found) = (Vec::new(), false);
        for seq in seqs {
            if is_found || !self.spend_read() {
                break;
            }
            let Some(event) = app.retained_event(seq).await? else { break };
            is_found = Names::default().learn(&event) == Some(id);
            events.push(event);
        }
        // Oldest first, so that a route has its last router.
        for event in events.iter().rev() {
            self.names.learn(event);
        }
        Ok(is_found)
    }

    /// Learns the previous values of the rules that an event edits or removes.
    async fn look_up_rules(&mut self, app: &App, event: &Event) -> Result<(), Problem> {
        if !self.names.lacks_rules(event) || !self.spend_read() {
            return Ok(());
        }
        let id = Some(tenant_of(event).0);
        let filter = ChangeFilter { noun: Some("policy"), id, ..ChangeFilter::default() };
        let earlier = Seq(1)..=Seq(event.seq.saturating_sub(1));
        let read = move |views: &Views| views.changes(&filter, &earlier, POLICY_EVENTS_MAX);
        for seq in app.read_view(self.reader, read).await? {
            if !self.names.lacks_rules(event) || !self.spend_read() {
                break;
            }
            let Some(earlier) = app.retained_event(seq).await? else { break };
            self.names.learn_rules(&earlier);
        }
        Ok(())
    }

    fn spend_read(&mut self) -> bool {
        let has_budget = self.reads_left > 0;
        self.reads_left = self.reads_left.saturating_sub(1);
        has_budget
    }
}
