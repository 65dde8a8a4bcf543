//! The [`Noun`] trait, which every kind of resource in the log implements. [`crate::nouns`] lists
//! them.

use crate::auth::forward_policy::TrustedSender;
use crate::crypto::cluster_key::Secret;
use crate::effects::{Effects, EventOrigin};
use crate::event::{Fact, Stamp};
use crate::id::{CvlanId, Key, TenantId};
use crate::machine::{Context, Unreadable};
use crate::meta::Meta;
use crate::rejection::Rejection;
#[cfg(feature = "test-support")]
use crate::rng::Rng;
use crate::state::saved_row::Rows;
use crate::state::{State, TenantState};
use cvlan_proto::v1::Event;

/// A kind of resource, implemented by the enum of its commands.
pub(crate) trait Noun: Sized {
    /// Its events in the log.
    type Event;
    /// Its row in a snapshot.
    type Row;

    /// Returns the facts that execute the command against this state; empty if it changes nothing.
    fn decide(&self, state: &State, context: &Context, meta: &Meta)
    -> Result<Vec<Fact>, Rejection>;

    /// Estimated number of events that the command produces.
    fn weight(&self) -> usize {
        1
    }

    /// Which members may forward the command to the leader, and the command's name.
    fn forward_policy(&self) -> (TrustedSender, &'static str);

    /// Folds an event into the state.
    fn apply(state: &mut State, stamp: Stamp, tenant: TenantId, event: &Self::Event);

    /// Observes the events of every noun, to maintain references. For example, a deleted node
    /// leaves its groups.
    fn follow(_state: &mut State, _tenant: TenantId, _event: &Event) {}

    /// The resources that the event affects, starting with its subject.
    fn touched(tenant: TenantId, event: &Self::Event) -> Vec<Key>;

    /// What the event means for restores, rollback timers and offboarding. Use no wildcard arm, so that a new event does
    /// not compile without a decision.
    fn effects(origin: EventOrigin, event: &Self::Event) -> Effects;

    /// The tenant of a command that succeeds without an event if its resource already has the requested settings. Such a
    /// command is rejected if a rollback timer would then undo it.
    fn updated_tenant(&self) -> Option<TenantId>;

    /// The noun's secrets that are sealed under the cluster key. A key rotation seals them again.
    fn secrets(state: &State) -> Vec<Secret<'_>>;

    /// Removes every secret and every brute-forceable hash from the event. Returns true if this
    /// kind of event has any.
    fn redact(event: &mut Self::Event) -> bool;

    /// The CVLAN whose agents the event concerns, given its tenant's state after the event, or
    /// `None` if the tenant was deleted.
    fn scope(_tenant: Option<&TenantState>, _event: &Self::Event) -> Option<CvlanId> {
        None
    }

    /// Writes the rows that belong to one tenant, in the order of their ids.
    fn save_tenant(_tenant: &TenantState, _rows: &mut Rows<'_>) {}

    /// Writes the rows that belong to no single tenant, in the order of their ids.
    fn save_cluster(_state: &State, _rows: &mut Rows<'_>) {}

    /// Loads a row. `tenant` is the most recently loaded tenant.
    fn load(state: &mut State, tenant: TenantId, row: Self::Row) -> Result<(), Unreadable>;

    /// Generates a random, usually valid, command for the tenant's resources.
    #[cfg(feature = "test-support")]
    fn random(_rng: &mut Rng, _state: &State, _tenant: &TenantState) -> Option<Self> {
        None
    }

    /// Checks the invariants of the tenant's resources. The error describes the first violation.
    #[cfg(feature = "test-support")]
    fn check(_state: &State, _tenant: &TenantState) -> Result<(), String> {
        Ok(())
    }
}

/// The rejection of a command that runs other commands, as a step of a change set. Only [`crate::change`] decides those.
pub(crate) fn not_nestable() -> Rejection {
    Rejection::invalid(
        "change_invalid",
        "this command cannot be combined with other changes; send it as a separate request",
    )
}
