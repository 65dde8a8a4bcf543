//! Inclusion and consistency proofs from the Merkle tree over the events. The tree catches up with
//! the log on demand.

use crate::disk::{Files, Lane, on_disk};
use crate::error::HistoryError;
use crate::member_state::MemberState;
use crate::reading::{begins, first_event, page};
use crate::store::history::Sought;
use crate::sync::lock;
use crate::tree::{BLOCK, LATE_MAX, TILE, TILE_LEVEL, Tree, View, base_read, base_write};
use crate::types::{Entry, index};
use cvlan_core::id::Seq;
use cvlan_core::log::merkle::{CompactRange, Hash};
use cvlan_core::log::proof::{self, Subtrees};
use cvlan_core::machine::Machine;
use openraft::{AsyncRuntime, EntryPayload};
use std::io;
use std::sync::Arc;

/// Proof that an event is in the tree of `size` events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inclusion {
    /// Hash of its leaf.
    pub leaf: Hash,
    /// RFC 9162 §2.1.3.
    pub path: Vec<Hash>,
}

/// Proof that the tree of `size` events extends an older one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consistency {
    /// Root of the older tree.
    pub root: Hash,
    /// RFC 9162 §2.1.4.
    pub path: Vec<Hash>,
}

/// A proof about the tree of `size` events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proof {
    /// Its root.
    pub root: Hash,
    /// For the requested event.
    pub inclusion: Option<Inclusion>,
    /// For the requested older size.
    pub consistency: Option<Consistency>,
}

/// Runs `job` on the tree of all applied events. If `job` returns `None`, a tree file is corrupt,
/// and the files are rebuilt once.
async fn with<M: Machine, RT: AsyncRuntime, T: Send + 'static>(
    shared: &Arc<MemberState<M, RT>>,
    job: impl Fn(&View<'_>) -> Result<Option<T>, HistoryError> + Send + Sync + 'static,
) -> Result<T, HistoryError> {
    use openraft::async_runtime::Mutex as _;
    let job = Arc::new(job);
    let mut kept = shared.tree.lock().await;
    for _ in 0..2 {
        let mut tree = std::mem::take(&mut *kept);
        // Older history may have been backfilled since.
        let from = shared.history_from();
        let grown = tree.begins >= from.0 && (from <= Seq(1) || base(shared).await?.is_some());
        if !tree.opened || grown {
            tree = disk(shared, |files| Tree::open(files)).await?;
        }
        let head = shared.head();
        let (caught_up, fits) = catch_up(shared, tree, head.seq).await?;
        let fits = fits && (caught_up.size() > head.seq.0 || caught_up.range.root() == head.root);
        // Tree files outlive history, so those that cannot be rebuilt are kept.
        let again = begins(shared, Seq(1)).is_ok();
        let job = job.clone();
        let (tree, found) = disk(shared, move |files| {
            let mut tree = caught_up;
            let found = match fits {
                true => (*job)(&View { tree: &tree, files }),
                false => Ok(None),
            };
            if matches!(found, Ok(None)) && again {
                tree.forget(files)?;
            }
            Ok((tree, found))
        })
        .await?;
        *kept = tree;
        match found {
            Ok(Some(made)) => return Ok(made),
            Ok(None) if again => {
                tracing::warn!(
                    "the Merkle tree files do not match the log's root; rebuilding them"
                );
            }
            Ok(None) => break,
            Err(error) => return Err(error),
        }
    }
    Err(HistoryError::Damaged("the Merkle tree does not match the log's root".to_owned()))
}

/// Runs a job on the disk's read lane.
async fn disk<M: Machine, RT: AsyncRuntime, T: Send + 'static>(
    shared: &Arc<MemberState<M, RT>>,
    job: impl FnOnce(&dyn Files) -> io::Result<T> + Send + 'static,
) -> Result<T, HistoryError> {
    let done =
        on_disk::<RT, _>(&shared.disk, Lane::Read, job).await.map_err(|_| HistoryError::Stopped)?;
    done.map_err(|error| HistoryError::Damaged(format!("Merkle tree: {error}")))
}

/// Adds the applied events up to `to`. Returns false if an entry does not continue the tree.
async fn catch_up<M: Machine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    mut tree: Tree,
    to: Seq,
) -> Result<(Tree, bool), HistoryError> {
    let mut fits = true;
    if tree.size() >= to.0 {
        return Ok((tree, fits));
    }
    let grown = tree.begins > 0 && tree.leaves.len() > LATE_MAX;
    if grown || begins(shared, Seq(tree.size() + 1)).is_err() {
        tree = match base(shared).await? {
            Some(base) if !grown && to.0.saturating_sub(base.size()) <= LATE_MAX as u64 => {
                Tree::late(&base)
            }
            _ => return Ok((Tree::late(&shared.head().tree), fits)),
        };
    }
    let mut from = shared.wal.locate(Sought::Seq(Seq(tree.size() + 1)));
    while fits && tree.size() < to.0 {
        let place = lock(&shared.place).clone();
        let entries = page(shared, from, index(&place.last).map_or(0, |last| last + 1)).await?;
        let Some(last) = entries.last() else { break };
        from = last.log_id.index + 1;
        let skipped = move |entry: &Entry| place.skipped.binary_search(&entry.log_id.index).is_ok();
        (tree, fits) = disk(shared, move |files| {
            for entry in entries.iter().filter(|entry| !skipped(entry)) {
                let EntryPayload::Normal(frame) = &entry.payload else { continue };
                if !tree.add(frame).map_err(io::Error::other)? {
                    return Ok((tree, false));
                }
            }
            // Leaves stay in memory if the disk is full.
            match tree.seal(files) {
                Err(error) if tree.leaves.len() > 8 * BLOCK => return Err(error),
                Err(error) => tracing::warn!(%error, "cannot write a part of the Merkle tree"),
                Ok(()) => {}
            }
            Ok((tree, true))
        })
        .await?;
    }
    Ok((tree, fits))
}

/// Persists enough of the tree that it no longer needs the first `size` events of history.
pub(crate) async fn secure<M: Machine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    size: Seq,
) -> Result<(), HistoryError> {
    with(shared, move |view| {
        if view.tree.begins > size.0 {
            return Ok(Some(()));
        }
        let subtrees = proof::subtrees(0, size.0).into_iter();
        let roots = subtrees
            .map(|(level, index)| view.subtree(level, index))
            .collect::<Result<Vec<_>, _>>();
        let base = CompactRange::new(size.0, roots?)
            .filter(|base| view.knows(size.0, &base.root()).unwrap_or(false));
        let Some(base) = base else { return Ok(None) };
        let written = match view.tree.begins {
            0 => view.tree.partial_write(view.files),
            _ => base_write(view.files, &base),
        };
        written.map_err(|error| HistoryError::Damaged(format!("Merkle tree: {error}")))?;
        Ok(Some(()))
    })
    .await
}

/// The tree at the start of history, if this member has it.
async fn base<M: Machine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
) -> Result<Option<CompactRange>, HistoryError> {
    let from = shared.history_from();
    let Some(base) =
        disk(shared, |files| base_read(files)).await?.filter(|base| base.size() + 1 == from.0)
    else {
        return Ok(None);
    };
    let root = match first_event(shared, shared.wal.oldest()).await? {
        Some((first, root)) if first == from => root,
        Some(_) => return Ok(None),
        None => shared.head().root,
    };
    Ok(Some(base).filter(|base| base.root() == root))
}

/// See [`crate::Member::prove`].
pub(crate) async fn prove<M: Machine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    size: Seq,
    event: Option<Seq>,
    old: Option<Seq>,
) -> Result<Proof, HistoryError> {
    with(shared, move |tree| {
        let root = proof::root(tree, size.0)?.unwrap_or_else(|| CompactRange::default().root());
        let inclusion = event.filter(|event| (1..=size.0).contains(&event.0)).map(|event| {
            let path = proof::inclusion(tree, event.0 - 1, size.0)?;
            Ok(Inclusion { leaf: tree.subtree(0, event.0 - 1)?, path })
        });
        let consistency = old.filter(|old| *old <= size).map(|old| {
            let was = proof::root(tree, old.0)?.unwrap_or_else(|| CompactRange::default().root());
            Ok(Consistency { root: was, path: proof::consistency(tree, old.0, size.0)? })
        });
        let (inclusion, consistency) = (inclusion.transpose()?, consistency.transpose()?);
        let included = inclusion.as_ref().zip(event);
        let good = included
            .is_none_or(|(i, event)| proof::included(i.leaf, event.0 - 1, size.0, &root, &i.path));
        let continued = consistency.as_ref().zip(old);
        let good = good
            && continued
                .is_none_or(|(c, old)| proof::continued(old.0, &c.root, size.0, &root, &c.path));
        let good = good && tree.knows(size.0, &root)?;
        Ok(good.then_some(Proof { root, inclusion, consistency }))
    })
    .await
}

/// See [`crate::Member::tile`].
pub(crate) async fn tile<M: Machine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    level: u32,
    index: u64,
    width: u32,
) -> Result<Option<Vec<Hash>>, HistoryError> {
    let below = level.saturating_mul(TILE_LEVEL);
    let first = index.checked_mul(TILE as u64);
    let end = first.and_then(|first| first.checked_add(width.into()));
    let leaves = end
        .filter(|_| (1..=TILE as u32).contains(&width))
        .and_then(|end| end.checked_mul(1u64.checked_shl(below)?));
    // Events that this member has not applied are not in the tree.
    let Some(leaves) = leaves.filter(|leaves| *leaves <= shared.head().seq.0) else {
        return Ok(None);
    };
    with(shared, move |view| {
        if leaves > view.tree.size() {
            return Ok(Some(None));
        }
        view.tile(level, index, width as usize).map(|tile| tile.map(Some))
    })
    .await
}

/// See [`crate::Member::hide`].
pub(crate) async fn hide<M: Machine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    to: Seq,
    since: Vec<Seq>,
) -> Result<Vec<(u32, Hash)>, HistoryError> {
    with(shared, move |tree| {
        let mut cuts: Vec<u64> =
            since.iter().map(|seq| seq.0).filter(|seq| *seq < to.0).chain([to.0]).collect();
        cuts.sort_unstable();
        let (mut at, mut found) = (0, Vec::new());
        for cut in cuts {
            for (level, index) in proof::subtrees(at, cut) {
                found.push((level, tree.subtree(level, index)?));
            }
            at = cut;
        }
        let mut range = CompactRange::default();
        let fits = found.iter().all(|(level, root)| range.push_subtree(*level, *root));
        Ok((fits && tree.knows(to.0, &range.root())?).then_some(found))
    })
    .await
}
