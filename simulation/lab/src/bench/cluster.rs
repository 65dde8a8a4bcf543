//! An in-process cluster whose members use real files and connect over channels.

use super::write::{RealMember, START_TIMEOUT};
use anyhow::{Context, anyhow, ensure};
use cvlan_core::machine::StateMachine;
use cvlan_raft::types::Cfg;
use cvlan_raft::{FileDisk, Member, Options, Pipe, Transport};
use openraft::type_config::TypeConfigExt;
use openraft_rt_tokio::TokioRuntime;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Number of frames that a connection buffers in each direction.
const CHANNEL_CAPACITY: usize = 64;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A transport that connects members by id.
struct ChannelTransport<M: StateMachine> {
    me: u64,
    members: Arc<Mutex<BTreeMap<u64, RealMember<M>>>>,
}

impl<M: StateMachine> Clone for ChannelTransport<M> {
    fn clone(&self) -> Self {
        Self { me: self.me, members: self.members.clone() }
    }
}

impl<M: StateMachine> Transport<TokioRuntime> for ChannelTransport<M> {
    async fn connect(&self, to: u64, _address: &str) -> io::Result<Pipe<TokioRuntime>> {
        let member = self.members.lock().unwrap_or_else(PoisonError::into_inner).get(&to).cloned();
        let member = member.ok_or(io::ErrorKind::ConnectionRefused)?;
        let (outbound, inbound) = (
            Cfg::<TokioRuntime>::mpsc(CHANNEL_CAPACITY),
            Cfg::<TokioRuntime>::mpsc(CHANNEL_CAPACITY),
        );
        let theirs = Pipe { tx: inbound.0, rx: outbound.1 };
        let me = self.me;
        tokio::spawn(async move { member.accept(Some(me), true, theirs).await });
        Ok(Pipe { tx: outbound.0, rx: inbound.1 })
    }
}

/// Members 1, 2, …, all voters. The first is the leader.
pub(super) struct Cluster<M: StateMachine> {
    members: Arc<Mutex<BTreeMap<u64, RealMember<M>>>>,
    pub(super) first: RealMember<M>,
}

impl<M: StateMachine> Cluster<M> {
    /// Opens the members in empty directories under `path`. `bootstrap` bootstraps the log through the
    /// first.
    pub(super) async fn open<T>(
        path: &Path,
        voters: u64,
        bootstrap: impl AsyncFnOnce(&RealMember<M>) -> anyhow::Result<T>,
    ) -> anyhow::Result<(Self, T)> {
        let members = Arc::default();
        let first = Self::member(path, 1, &members).await?;
        ensure!(first.writable(START_TIMEOUT).await, "the first member is not the leader");
        let bootstrapped = bootstrap(&first).await?;
        let refused = |error| anyhow!("{error}");
        for id in 2..=voters {
            let member = Self::member(path, id, &members).await?;
            first.learner_add(id, id.to_string()).await.map_err(refused)?;
            let end = Instant::now() + START_TIMEOUT;
            while first.promote(id).await.is_err() || member.status().leader.is_none() {
                ensure!(
                    Instant::now() < end,
                    "failed to promote member {id} to voter: {:?}",
                    first.status()
                );
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok((Self { members, first }, bootstrapped))
    }

    async fn member(
        path: &Path,
        id: u64,
        members: &Arc<Mutex<BTreeMap<u64, RealMember<M>>>>,
    ) -> anyhow::Result<RealMember<M>> {
        let dir = path.join(id.to_string());
        std::fs::create_dir_all(&dir)?;
        let mut options = Options::<M>::single(FileDisk::open(&dir)?);
        (options.member, options.address, options.initialize) = (id, id.to_string(), id == 1);
        let member =
            Member::open(options, ChannelTransport { me: id, members: members.clone() }).await?;
        members.lock().unwrap_or_else(PoisonError::into_inner).insert(id, member.clone());
        Ok(member)
    }

    /// Stops the members, the leader last.
    pub(super) async fn shutdown(self) -> anyhow::Result<()> {
        let members =
            std::mem::take(&mut *self.members.lock().unwrap_or_else(PoisonError::into_inner));
        members.get(&1).context("the first member")?;
        for member in members.values().rev() {
            member.shutdown().await;
        }
        Ok(())
    }
}
