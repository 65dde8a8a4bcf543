//! What the controller does, one file a noun, without a word of HTTP: `fn(&App, caller, input) ->
//! Result<Output, Problem>`.
//!
//! ```text
//!  write ─► command, complete with ids and secrets ─► log (decides) ─► answer from the state after it, never from a view
//!  read by id ─► the state                            list ─► the SQL view, once it is where the reader wants it
//! ```
//! The door has checked the route's permission; `decide` checks again, against the head.

pub mod acme;
mod acme_client;
pub mod api_key;
pub mod archive;
pub mod backup;
pub mod ca;
pub mod certificate;
pub mod chain;
mod chain_end;
mod chain_link;
mod chain_rules;
pub mod cluster_key;
pub mod consequence;
pub mod cvlan;
pub mod deleted_names;
pub mod device_config;
pub mod disk;
pub mod duplicate_identity;
pub mod event;
pub mod gateway;
pub mod group;
pub mod lineage;
pub mod list;
pub mod maker;
pub mod member;
pub mod node;
pub mod node_columns;
pub mod node_state;
pub mod partition;
pub mod parts;
pub mod policy;
pub mod policy_findings;
mod policy_query;
pub mod policy_separate;
pub mod policy_test;
pub mod presence;
pub mod proof;
pub mod read_consistency;
pub mod refusals;
pub mod register;
pub mod replay;
pub mod restored_ca;
pub mod rollout;
pub mod route;
pub mod sentence;
pub mod sinks;
pub mod site;
pub mod stats;
pub mod step_ca;
pub mod system;
pub mod takeover;
pub mod tenant;
pub mod token;
pub mod user;
pub mod vrouter;
pub mod warnings;

use crate::Log;
use crate::base::clock::now_ms;
use crate::base::counters::Metrics;
use crate::base::problem::Problem;
use crate::base::random::{RequestIds, uuid};
use crate::cluster::agent_streams::Streams;
use crate::cluster::views::ViewFeed;
use crate::security::auth::Session;
use crate::service::parts::{Copies, Lifecycle, Peers, Quotas, Security, Site};
use crate::service::policy_findings::FindingsCache;
use crate::service::refusals::Refusals;
use cvlan_core::id::{Checkpoint, CommandId, MemberId, Seq};
use cvlan_core::idempotency::Idempotency;
use cvlan_core::machine::{Context, Machine};
use cvlan_core::name::text_check;
use cvlan_core::rejection::{Kind, level_needed};
use cvlan_core::{Actor, Command, CommandEnvelope, Meta, Rejection, Rules, State};
use cvlan_raft::{Answer, Head, WriteError};
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::watch;

/// The controller of one member.
pub struct App {
    /// The log.
    pub log: Log,
    /// This member.
    pub member: MemberId,
    /// The SQL views.
    pub views: Arc<ViewFeed>,
    /// Machines that are connected.
    pub streams: Arc<Streams>,
    /// The last applied event: followers of the log wait here.
    pub applied: watch::Sender<u64>,
    /// Counters.
    pub metrics: Arc<Metrics>,
    /// Names the requests that come without a name.
    pub request_ids: RequestIds,
    /// Registrations that were refused.
    pub refusals: Refusals,
    /// The results of each tenant's policy tests.
    pub policy_findings: Arc<FindingsCache>,
    /// Proves people and machines.
    pub security: Security,
    /// The other members.
    pub peers: Peers,
    /// What each kind of request may take at once.
    pub quotas: Quotas,
    /// Where this process is between its start and its end.
    pub lifecycle: Lifecycle,
    /// Copies of the record that leave this member.
    pub copies: Copies,
    /// Where this member is.
    pub site: Site,
}

/// Who asks for something, and what comes along with the question.
#[derive(Clone, Debug)]
pub struct Caller {
    /// Proven.
    pub session: Session,
    /// The door's name for the request.
    pub request_id: String,
    /// Why, in the caller's words.
    pub reason: String,
    /// Where from.
    pub source: IpAddr,
    /// `If-Match`.
    pub if_revision: Option<u64>,
    /// `Idempotency-Key`, and what it is given for.
    pub idempotency: Option<Idempotency>,
}

impl Caller {
    /// As commands name them.
    pub fn actor(&self) -> Actor {
        self.session.principal.actor()
    }
}

/// What was done or found, and how fresh it is.
#[derive(Clone, Debug)]
pub struct Output<T> {
    /// The answer.
    pub body: T,
    /// Up to where it has seen everything.
    pub at: Checkpoint,
    /// Event time there, milliseconds since 1970.
    pub time_ms: u64,
    /// The thing's last change: its ETag.
    pub revision: Option<u64>,
    /// Things on all pages of a list.
    pub total: Option<u64>,
}

impl<T> Output<T> {
    /// Read from a head.
    pub fn read(head: &Head<State>, body: T) -> Self {
        Self { body, at: head.checkpoint(), time_ms: head.time_ms, revision: None, total: None }
    }

    /// The same about something made of it.
    pub fn map<U>(self, f: impl FnOnce(T) -> U) -> Output<U> {
        let Self { body, at, time_ms, revision, total } = self;
        Output { body: f(body), at, time_ms, revision, total }
    }

    /// With the thing's ETag.
    pub fn revision(self, revision: u64) -> Self {
        Self { revision: Some(revision), ..self }
    }
}

impl App {
    /// True where this member votes and has the cluster's keys: it carries out every request itself.
    pub fn is_keyed_voter(&self) -> bool {
        self.security.cluster_keys.need_voting(&self.log).is_ok()
    }

    /// Refuses what the members do not all know yet, before it comes to one that cannot read it.
    pub fn level_needed(&self, level: u32) -> Result<(), Problem> {
        Ok(level_needed(self.log.head().feature_level, level)?)
    }

    /// Carries out a person's command.
    pub async fn write(&self, caller: &Caller, command: Command) -> Result<Answer<Rules>, Problem> {
        self.command(Self::meta(caller)?, command).await
    }

    /// The state that a person's command would lead to from this one: nothing is written.
    pub fn dry_run(
        &self,
        head: &Head<State>,
        caller: &Caller,
        command: Command,
    ) -> Result<State, Problem> {
        Ok(Self::dry_run_head(head, caller, command)?.machine)
    }

    /// Like [`App::dry_run`], but returns a head on which the next dry run can build.
    pub fn dry_run_head(
        head: &Head<State>,
        caller: &Caller,
        command: Command,
    ) -> Result<Head<State>, Problem> {
        let context = Context {
            epoch: head.epoch,
            next_seq: Seq(head.seq.0 + 1),
            time_ms: now_ms().max(head.time_ms),
            clock_ms: now_ms(),
            level: head.feature_level,
            known_level: Rules::LEVEL,
        };
        let command = CommandEnvelope { meta: Self::meta(caller)?, command };
        let mut after = head.clone();
        let events = Rules::decide(&after.machine, &context, &command)?;
        events.iter().for_each(|event| Rules::apply(&mut after.machine, event));
        after.seq = Seq(head.seq.0 + events.len() as u64);
        Ok(after)
    }

    fn meta(caller: &Caller) -> Result<Meta, Problem> {
        text_check("the reason", &caller.reason)?;
        Ok(Meta {
            actor: caller.actor(),
            request_id: caller.request_id.clone(),
            reason: caller.reason.clone(),
            source: caller.source.to_string(),
            if_revision: caller.if_revision,
            idempotency: caller.idempotency.clone(),
            ..Meta::default()
        })
    }

    /// Carries out a command, through whoever leads; the command gets its random id here. Afterwards
    /// this member's own state has it.
    pub async fn command(&self, meta: Meta, command: Command) -> Result<Answer<Rules>, Problem> {
        let command = CommandEnvelope { meta: Meta { id: CommandId(uuid()), ..meta }, command };
        let result = self.log.write(command).await;
        self.metrics.write(&result);
        if let Err(WriteError::Rejected(Rejection { kind: Kind::Repeated(seq), .. })) = &result {
            // The door gives that answer again, from this member's own state.
            self.applied_here(Checkpoint { epoch: self.log.head().epoch, seq: *seq }).await?;
        }
        let answer = result?;
        self.applied_here(answer.checkpoint).await?;
        Ok(answer)
    }

    /// The answer to a write, with the thing as it is after it.
    pub fn written<T>(&self, answer: &Answer<Rules>, body: T) -> Output<T> {
        let time_ms = answer.events.last().map_or_else(|| self.log.head().time_ms, Rules::time_ms);
        Output { body, at: answer.checkpoint, time_ms, revision: None, total: None }
    }
}
