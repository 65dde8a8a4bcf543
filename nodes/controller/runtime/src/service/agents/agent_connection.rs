//! A node's connection to this controller, whichever protocol carries it: clones, replacement, presence and draining.
//!
//! ```text
//!  open ─► contested? ─ yes ─► admit ─► update_role ─┐
//!               └─ no ───────────────────────────────┴─► next_signal, is_replaced … ─► drop: the node is offline
//! ```
//! Listeners only encode.

use crate::cluster::agent_liveness::Liveness;
use crate::cluster::agent_streams::StreamGuard;
use crate::cluster::fanout::Turn;
use crate::service::App;
use crate::service::agents::duplicate_identity::{self, Admission, Newcomer};
use crate::service::agents::partition::until_redirected;
use crate::service::maintenance::certificates::node::enrolled_key;
use cvlan_core::State;
use cvlan_core::gateway::may_act_for;
use cvlan_core::id::{NodeId, VRouterId};
use cvlan_core::node::Node;
use cvlan_core::sync::{Preparation, SharedPeers, View};
use cvlan_raft::Head;
use futures_util::{Stream, StreamExt as _, stream};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

/// Why a connection's task was woken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// The CVLAN has changed, or the connection was superseded or displaced.
    Changed,
    /// A check for clones needs the agent to acknowledge the newest checkpoint.
    Probed,
    /// This controller is stopping, or is cut off from the cluster.
    Redirect,
}

/// The connection of an authenticated node.
pub struct AgentConnection {
    app: Arc<App>,
    pub stream: StreamGuard,
    /// The vrouter, if the node is a gateway.
    pub vrouter: Option<VRouterId>,
    /// The key that authenticated the connection; `None` for a gateway.
    pub key: Option<[u8; 32]>,
    pub source: IpAddr,
    is_primary: bool,
    is_contested: bool,
    /// Redirects and probes. They are polled only after they have woken the stream, so a delivery touches none of their memory.
    rare_signals: Signals,
}

type Signals = Pin<Box<dyn Stream<Item = Signal> + Send + Sync>>;

fn rare_signals(
    app: &App,
    node: &Node,
    vrouter: Option<VRouterId>,
    liveness: Arc<Liveness>,
) -> Signals {
    let mut draining = app.lifecycle.draining.subscribe();
    let rounds = app.lifecycle.redirects.subscribe();
    let (agent, is_app) = ((node.id, vrouter), node.is_app());
    let redirect = stream::once(async move {
        tokio::select! {
            _ = draining.wait_for(|is_draining| *is_draining) => Signal::Redirect,
            () = until_redirected(rounds, agent, is_app) => Signal::Redirect,
        }
    });
    let probes = stream::unfold(liveness, |liveness| async move {
        liveness.probed.notified().await;
        Some((Signal::Probed, liveness))
    });
    Box::pin(stream::select(redirect, probes))
}

/// The state that sessions read from.
pub fn view_of(head: &Head<State>) -> View<'_> {
    View { epoch: head.epoch, seq: head.seq, state: &head.state }
}

/// A standby vrouter only follows the gateway's node.
fn represents_node(app: &App, vrouter: Option<VRouterId>, node: NodeId) -> bool {
    vrouter.is_none_or(|vrouter| may_act_for(&app.log.head().state, vrouter, node))
}

impl AgentConnection {
    /// Registers the connection. A contested one supersedes no other before [`Self::update_role`].
    pub fn open(app: &Arc<App>, node: &Node, vrouter: Option<VRouterId>, source: IpAddr) -> Self {
        let represents_node = represents_node(app, vrouter, node.id);
        let is_contested = represents_node && duplicate_identity::is_contested(app, node.id);
        let is_primary = represents_node && !is_contested;
        let stream = app.streams.open_as((node.tenant, node.cvlan), node.id, is_primary);

        Self {
            app: app.clone(),
            rare_signals: rare_signals(app, node, vrouter, stream.liveness.clone()),
            stream,
            vrouter,
            key: enrolled_key(node),
            source,
            is_primary,
            is_contested,
        }
    }

    pub fn node(&self) -> NodeId {
        self.stream.node()
    }

    /// Returns true if the node had another connection, so this one may be a clone's.
    pub fn is_contested(&self) -> bool {
        self.is_contested
    }

    /// Returns true if the connection makes its node online.
    pub fn is_primary(&self) -> bool {
        self.is_primary
    }

    /// Decides whether a contested connection may sync. The arguments are those of [`Newcomer`].
    pub async fn admit(&self, age: Duration, has_map: bool) -> Admission {
        let newcomer = Newcomer {
            node: self.node(),
            vrouter: self.vrouter,
            source: self.source,
            age,
            has_map,
        };
        // Boxed, or every stream's task would reserve space for a TLS connection to another member.
        Box::pin(duplicate_identity::decide(&self.app, &newcomer)).await
    }

    /// Makes the connection primary unless it is a standby vrouter's, which may change at any time. Returns true if the
    /// role changed; a wake-up may then have been missed.
    pub fn update_role(&mut self) -> bool {
        self.set_primary(represents_node(&self.app, self.vrouter, self.node()))
    }

    /// Like [`Self::update_role`], with the role given.
    pub fn set_primary(&mut self, is_primary: bool) -> bool {
        let has_changed = is_primary != std::mem::replace(&mut self.is_primary, is_primary);
        if has_changed {
            self.stream = self.app.streams.reopen(&self.stream, is_primary);
        }
        has_changed
    }

    /// Returns true if the node is enrolled with another key than the one that authenticated the connection.
    pub fn is_replaced(&self, state: &State) -> bool {
        state.node_find(self.node()).is_some_and(|(_, node)| enrolled_key(node) != self.key)
    }

    /// As [`Turn::wait`], with the newest state.
    pub async fn wait_turn(
        &self,
        turn: &mut Turn,
        preparation: impl Fn(View<'_>, &SharedPeers) -> Option<Preparation>,
    ) -> bool {
        turn.wait(|peers| preparation(view_of(&self.app.log.head()), peers)).await
    }

    /// Waits for the next signal. Cancelling it loses none.
    pub async fn next_signal(&mut self) -> Signal {
        if let Some(signal) = self.take_rare_signal() {
            return signal;
        }
        self.stream.wake.notified().await;
        self.take_rare_signal().unwrap_or(Signal::Changed)
    }

    fn take_rare_signal(&mut self) -> Option<Signal> {
        let waker = self.stream.take_signal_waker()?;
        let polled = self.rare_signals.poll_next_unpin(&mut Context::from_waker(&waker));
        let Poll::Ready(signal) = polled else { return None };
        // Another signal may follow, and the same wake-up may have reported a change.
        waker.wake();
        signal
    }
}
