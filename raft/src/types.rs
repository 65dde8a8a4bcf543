//! openraft's type configuration, generic only over the async runtime. Entries, log ids and votes
//! are the same Rust types under every runtime.

use bytes::Bytes;
use openraft::impls::{BoxedErrorSource, InlineBatch, leader_id_adv};
use openraft::raft::responder::Responder;
use openraft::type_config::alias::{MpscReceiverOf, MpscSenderOf, OneshotSenderOf};
use openraft::vote::RaftLeaderId;
use openraft::{
    AsyncRuntime, BasicNode, ChangeMembers, EntryPayload, OptionalSend, RaftTypeConfig,
};
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use std::fmt;
use std::marker::PhantomData;

pub struct Cfg<RT>(PhantomData<fn() -> RT>);

// Implemented by hand, because a derive would require the same traits of RT.
impl<RT> Clone for Cfg<RT> {
    fn clone(&self) -> Self {
        *self
    }
}
impl<RT> Copy for Cfg<RT> {}
impl<RT> Default for Cfg<RT> {
    fn default() -> Self {
        Cfg(PhantomData)
    }
}
impl<RT> fmt::Debug for Cfg<RT> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Cfg")
    }
}
impl<RT> PartialEq for Cfg<RT> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}
impl<RT> Eq for Cfg<RT> {}
impl<RT> PartialOrd for Cfg<RT> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl<RT> Ord for Cfg<RT> {
    fn cmp(&self, _: &Self) -> Ordering {
        Ordering::Equal
    }
}

impl<RT: AsyncRuntime> RaftTypeConfig for Cfg<RT> {
    type D = Frame;
    type R = ();
    type NodeId = u64;
    type Node = BasicNode;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = Vote;
    type Membership = Configuration;
    type MembershipEdit = ChangeMembers<u64, BasicNode>;
    type Payload = Payload;
    type Entry = Entry;
    type AsyncRuntime = RT;
    type Responder<T>
        = Hook<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

/// The leader of a term.
pub type LeaderId = leader_id_adv::LeaderId<u64, u64>;
/// The leader of a term, once a quorum has granted its vote.
pub(crate) type Leader = <LeaderId as RaftLeaderId>::Committed;
/// The position of an entry in the Raft log: term, leader and index.
pub type LogId = openraft::LogId<Leader>;
pub type Vote = openraft::Vote<LeaderId>;
/// The voters and learners.
pub type Configuration = openraft::Membership<u64, BasicNode>;
pub type Payload = EntryPayload<Frame, Configuration>;
pub type Entry = openraft::Entry<Leader, Payload>;
/// The membership and the id of the entry that set it.
pub type Membership = openraft::StoredMembership<Leader, Configuration>;
/// openraft's description of a snapshot.
pub type SnapshotMeta = openraft::storage::SnapshotMeta<Leader, Configuration>;
pub(crate) type Snap<S> = openraft::storage::Snapshot<Leader, Configuration, S>;
/// Sender of a runtime's bounded channel.
pub type Tx<RT, T> = MpscSenderOf<Cfg<RT>, T>;
/// Receiver of a runtime's bounded channel.
pub type Rx<RT, T> = MpscReceiverOf<Cfg<RT>, T>;
pub(crate) type Oneshot<RT, T> = OneshotSenderOf<Cfg<RT>, T>;

/// One entry's bytes, framed by [`cvlan_base::log`]; stored, sent and served verbatim.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frame(pub Bytes);

impl fmt::Debug for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Frame({} bytes)", self.0.len())
    }
}

impl fmt::Display for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// Receives openraft's response to a write inline, without a channel or a waiting task.
pub struct Hook<T>(pub(crate) Box<dyn FnOnce(T) + Send>);

impl<RT: AsyncRuntime, T: OptionalSend + 'static> Responder<Cfg<RT>, T> for Hook<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}

pub(crate) fn index(id: &Option<LogId>) -> Option<u64> {
    id.as_ref().map(|id| id.index)
}

/// Returns the approximate size of an entry.
pub(crate) fn entry_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(frame) => frame.0.len() + 16,
        EntryPayload::Blank | EntryPayload::Membership(_) => 16,
    }
}
