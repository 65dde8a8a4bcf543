//! Inclusion and consistency proofs from the Merkle tree over the events. The tree catches up with
//! the log on demand.

use crate::disk::{Files, Lane, on_disk};
use crate::error::HistoryError;
use crate::member_state::MemberState;
use crate::reading::{check_history_from, first_event, page};
use crate::store::history::SeekTarget;
use crate::sync::lock;
use crate::tree::{
    BLOCK, MAX_LEAVES_AFTER_BASE, TILE, TILE_LEVEL, Tree, View, read_base, write_base,
};
use crate::types::{Entry, index};
use cvlan_base::id::Seq;
use cvlan_base::log::merkle::{CompactRange, Hash};
use cvlan_base::log::proof::{self, Subtrees};
use cvlan_base::machine::StateMachine;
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
async fn with_tree<M: StateMachine, RT: AsyncRuntime, T: Send + 'static>(
    shared: &Arc<MemberState<M, RT>>,
    job: impl Fn(&View<'_>) -> Result<Option<T>, HistoryError> + Send + Sync + 'static,
) -> Result<T, HistoryError> {
    use openraft::async_runtime::Mutex as _;
    let job = Arc::new(job);
    let mut cached = shared.tree.lock().await;
    for _ in 0..2 {
        let mut tree = std::mem::take(&mut *cached);
        // Older history may have been backfilled since.
        let from = shared.history_from();
        let grown = tree.base_size >= from.0 && (from <= Seq(1) || base(shared).await?.is_some());
        if !tree.opened || grown {
            tree = read_on_disk(shared, |files| Tree::open(files)).await?;
        }
        let head = shared.head();
        let (caught_up, is_consistent) = catch_up(shared, tree, head.seq).await?;
        let is_consistent =
            is_consistent && (caught_up.size() > head.seq.0 || caught_up.range.root() == head.root);
        // Tree files outlive history, so those that cannot be rebuilt are kept.
        let can_rebuild = check_history_from(shared, Seq(1)).is_ok();
        let job = job.clone();
        let (tree, found) = read_on_disk(shared, move |files| {
            let mut tree = caught_up;
            let found = match is_consistent {
                true => (*job)(&View { tree: &tree, files }),
                false => Ok(None),
            };
            if matches!(found, Ok(None)) && can_rebuild {
                tree.remove_files(files)?;
            }
            Ok((tree, found))
        })
        .await?;
        *cached = tree;
        match found {
            Ok(Some(result)) => return Ok(result),
            Ok(None) if can_rebuild => {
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
async fn read_on_disk<M: StateMachine, RT: AsyncRuntime, T: Send + 'static>(
    shared: &Arc<MemberState<M, RT>>,
    job: impl FnOnce(&dyn Files) -> io::Result<T> + Send + 'static,
) -> Result<T, HistoryError> {
    let done =
        on_disk::<RT, _>(&shared.disk, Lane::Read, job).await.map_err(|_| HistoryError::Stopped)?;
    done.map_err(|error| HistoryError::Damaged(format!("Merkle tree: {error}")))
}

/// Adds the applied events up to `to`. Returns false if an entry does not continue the tree.
async fn catch_up<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    mut tree: Tree,
    to: Seq,
) -> Result<(Tree, bool), HistoryError> {
    let mut is_consistent = true;
    if tree.size() >= to.0 {
        return Ok((tree, is_consistent));
    }
    let grown = tree.base_size > 0 && tree.leaves.len() > MAX_LEAVES_AFTER_BASE;
    if grown || check_history_from(shared, Seq(tree.size() + 1)).is_err() {
        tree = match base(shared).await? {
            Some(base)
                if !grown && to.0.saturating_sub(base.size()) <= MAX_LEAVES_AFTER_BASE as u64 =>
            {
                Tree::from_base(&base)
            }
            _ => return Ok((Tree::from_base(&shared.head().tree), is_consistent)),
        };
    }
    let mut from = shared.wal.locate(SeekTarget::Seq(Seq(tree.size() + 1)));
    while is_consistent && tree.size() < to.0 {
        let position = lock(&shared.position).clone();
        let entries = page(shared, from, index(&position.last).map_or(0, |last| last + 1)).await?;
        let Some(last) = entries.last() else { break };
        from = last.log_id.index + 1;
        let skipped =
            move |entry: &Entry| position.skipped.binary_search(&entry.log_id.index).is_ok();
        (tree, is_consistent) = read_on_disk(shared, move |files| {
            for entry in entries.iter().filter(|entry| !skipped(entry)) {
                let EntryPayload::Normal(frame) = &entry.payload else { continue };
                if !tree.add(frame).map_err(io::Error::other)? {
                    return Ok((tree, false));
                }
            }
            // Leaves stay in memory if the disk is full.
            match tree.seal(files) {
                Err(error) if tree.leaves.len() > 8 * BLOCK => return Err(error),
                Err(error) => tracing::warn!(
                    %error,
                    "cannot write a part of the Merkle tree for audit proofs, so it stays in \
                     memory; check the disk"
                ),
                Ok(()) => {}
            }
            Ok((tree, true))
        })
        .await?;
    }
    Ok((tree, is_consistent))
}

/// Persists enough of the tree that it no longer needs the first `size` events of history.
pub(crate) async fn prepare_for_trim<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    size: Seq,
) -> Result<(), HistoryError> {
    with_tree(shared, move |view| {
        if view.tree.base_size > size.0 {
            return Ok(Some(()));
        }
        let subtrees = proof::subtrees(0, size.0).into_iter();
        let roots = subtrees
            .map(|(level, index)| view.subtree(level, index))
            .collect::<Result<Vec<_>, _>>();
        let base = CompactRange::new(size.0, roots?)
            .filter(|base| view.has_root(size.0, &base.root()).unwrap_or(false));
        let Some(base) = base else { return Ok(None) };
        let written = match view.tree.base_size {
            0 => view.tree.write_partial(view.files),
            _ => write_base(view.files, &base),
        };
        written.map_err(|error| HistoryError::Damaged(format!("Merkle tree: {error}")))?;
        Ok(Some(()))
    })
    .await
}

/// The tree at the start of history, if this member has it.
async fn base<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
) -> Result<Option<CompactRange>, HistoryError> {
    let from = shared.history_from();
    let Some(base) = read_on_disk(shared, |files| read_base(files))
        .await?
        .filter(|base| base.size() + 1 == from.0)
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
pub(crate) async fn prove<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    size: Seq,
    event: Option<Seq>,
    old: Option<Seq>,
) -> Result<Proof, HistoryError> {
    with_tree(shared, move |tree| {
        let root = proof::root(tree, size.0)?.unwrap_or_else(|| CompactRange::default().root());
        let inclusion = event.filter(|event| (1..=size.0).contains(&event.0)).map(|event| {
            let path = proof::inclusion_proof(tree, event.0 - 1, size.0)?;
            Ok(Inclusion { leaf: tree.subtree(0, event.0 - 1)?, path })
        });
        let consistency = old.filter(|old| *old <= size).map(|old| {
            let old_root =
                proof::root(tree, old.0)?.unwrap_or_else(|| CompactRange::default().root());
            Ok(Consistency { root: old_root, path: proof::consistency_proof(tree, old.0, size.0)? })
        });
        let (inclusion, consistency) = (inclusion.transpose()?, consistency.transpose()?);
        let included = inclusion.as_ref().zip(event);
        let is_valid = included.is_none_or(|(i, event)| {
            proof::verify_inclusion(i.leaf, event.0 - 1, size.0, &root, &i.path)
        });
        let continued = consistency.as_ref().zip(old);
        let is_valid = is_valid
            && continued.is_none_or(|(c, old)| {
                proof::check_continuation(old.0, &c.root, size.0, &root, &c.path)
            });
        let is_valid = is_valid && tree.has_root(size.0, &root)?;
        Ok(is_valid.then_some(Proof { root, inclusion, consistency }))
    })
    .await
}

/// See [`crate::Member::tile`].
pub(crate) async fn tile<M: StateMachine, RT: AsyncRuntime>(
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
    with_tree(shared, move |view| {
        if leaves > view.tree.size() {
            return Ok(Some(None));
        }
        view.tile(level, index, width as usize).map(|tile| tile.map(Some))
    })
    .await
}

/// See [`crate::Member::subtree_roots`].
pub(crate) async fn subtree_roots<M: StateMachine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    to: Seq,
    since: Vec<Seq>,
) -> Result<Vec<(u32, Hash)>, HistoryError> {
    with_tree(shared, move |tree| {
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
        let is_consistent = found.iter().all(|(level, root)| range.push_subtree(*level, *root));
        Ok((is_consistent && tree.has_root(to.0, &range.root())?).then_some(found))
    })
    .await
}
