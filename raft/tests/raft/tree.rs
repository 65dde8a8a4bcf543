//! The Merkle tree's proofs stay valid after a restart and after any damage to its files.

use crate::common::{Counting, EPOCH, single};
use crate::disk::TestDisk;
use bytes::Bytes;
use cvlan_base::id::Seq;
use cvlan_base::log::merkle::{CompactRange, Hash, leaf_hash};
use cvlan_base::log::proof::{check_continuation, verify_inclusion};
use cvlan_raft::NoTransport;
use cvlan_raft::counter::Command;
use cvlan_testkit::TEST_TIMEOUT;
use std::path::Path;

/// Number of leaves in a full tile file.
const LEAVES_PER_FILE: u64 = 1 << 16;

async fn open(dir: &Path) -> Counting {
    let options = single(TestDisk::open(dir).await);
    let member = Counting::open(options, NoTransport).await.unwrap();
    assert!(member.writable(TEST_TIMEOUT).await);
    member
}

async fn closed(member: Counting) {
    member.shutdown().await;
}

/// The reference tree: each event's leaf, and the roots computed from the leaves alone.
struct ReferenceTree {
    leaves: Vec<Hash>,
    /// The tree after every 256 leaves, starting with the empty tree.
    trees: Vec<CompactRange>,
    /// The hashes of tile levels 1 and 2.
    upper: [Vec<Hash>; 2],
}

impl ReferenceTree {
    async fn of(member: &Counting) -> Self {
        let mut leaves = Vec::new();
        loop {
            let page = member.history(Seq(leaves.len() as u64 + 1), 4096).await.unwrap();
            if page.is_empty() {
                break;
            }
            leaves.extend(page.iter().map(|(_, bytes)| leaf_hash(bytes)));
        }
        let mut trees = vec![CompactRange::default()];
        for tile in leaves.chunks_exact(256) {
            trees.push(extend_tree(trees.last().unwrap().clone(), tile));
        }
        let level_above = |hashes: &[Hash]| -> Vec<Hash> {
            hashes
                .chunks_exact(256)
                .map(|tile| extend_tree(CompactRange::default(), tile).root())
                .collect()
        };
        let first = level_above(&leaves);
        let second = level_above(&first);
        Self { leaves, trees, upper: [first, second] }
    }

    /// Returns the root of the first `size` events.
    fn root(&self, size: u64) -> Hash {
        let (tiles, size) = (size as usize / 256, size as usize);
        extend_tree(self.trees[tiles].clone(), &self.leaves[tiles * 256..size]).root()
    }
}

fn extend_tree(mut tree: CompactRange, leaves: &[Hash]) -> CompactRange {
    leaves.iter().for_each(|leaf| tree.push_hash(*leaf));
    tree
}

async fn check_proofs(member: &Counting, reference: &ReferenceTree) {
    let ReferenceTree { leaves, upper, .. } = reference;
    let last = leaves.len() as u64;
    for (size, event, old) in [
        (last, 1, 0),
        (last, last, last),
        (last, LEAVES_PER_FILE, LEAVES_PER_FILE),
        (last, LEAVES_PER_FILE + 1, LEAVES_PER_FILE - 1),
        (last, 2 * LEAVES_PER_FILE, 2 * LEAVES_PER_FILE + 1),
        (last - 1, 3, 2 * LEAVES_PER_FILE),
        (2 * LEAVES_PER_FILE, 2 * LEAVES_PER_FILE, LEAVES_PER_FILE + 257),
        (2 * LEAVES_PER_FILE + 1, LEAVES_PER_FILE + 256, 511),
        (LEAVES_PER_FILE - 1, 77, 76),
        (300, 300, 255),
        (1, 1, 1),
    ] {
        let proof = member.prove(Seq(size), Some(Seq(event)), Some(Seq(old))).await.unwrap();
        let root = reference.root(size);
        assert_eq!(proof.root, root, "{size}");
        let inclusion = proof.inclusion.unwrap();
        assert_eq!(inclusion.leaf, leaves[event as usize - 1]);
        assert!(
            verify_inclusion(inclusion.leaf, event - 1, size, &root, &inclusion.path),
            "{event} in {size}"
        );
        let consistency = proof.consistency.unwrap();
        assert_eq!(consistency.root, reference.root(old));
        assert!(
            check_continuation(old, &consistency.root, size, &root, &consistency.path),
            "{old} → {size}"
        );
    }
    for (to, since) in [
        (last, vec![]),
        (last, vec![LEAVES_PER_FILE + 3, 5]),
        (2 * LEAVES_PER_FILE, vec![LEAVES_PER_FILE]),
        (1, vec![9]),
        (0, vec![]),
    ] {
        let mut tree = CompactRange::default();
        let found =
            member.subtree_roots(Seq(to), since.iter().copied().map(Seq).collect()).await.unwrap();
        for (level, root) in found {
            assert!(tree.push_subtree(level, root));
            assert_eq!(tree.root(), reference.root(tree.size()), "none across a cut");
        }
        assert_eq!(tree.size(), to);
    }
    // Sizes within the files, after them, across file boundaries and at higher levels.
    for (level, index, width) in [
        (0, 0, 256),
        (0, 255, 256),
        (0, 300, 9),
        (0, 512, 256),
        (0, last >> 8, last as u32 % 256),
        (1, 0, 256),
        (1, 1, 7),
        (1, 2, 3),
        (2, 0, 2),
    ] {
        let tile = member.tile(level, index, width).await.unwrap().unwrap();
        let hashes = [leaves, &upper[0], &upper[1]][level as usize];
        assert_eq!(
            tile,
            hashes[index as usize * 256..][..width as usize],
            "{level}/{index}, {width}"
        );
    }
    for (level, index, width) in [
        (0, last >> 8, last as u32 % 256 + 1),
        (0, 0, 0),
        (0, 0, 257),
        (2, 0, 3),
        (3, 0, 1),
        (8, 0, 1),
        (u32::MAX, 0, 1),
        (7, u64::MAX >> 8, 256),
        (0, u64::MAX, 1),
    ] {
        assert_eq!(
            member.tile(level, index, width).await.unwrap(),
            None,
            "{level}/{index}, {width}"
        );
    }
    let none = member.prove(Seq(5), Some(Seq(6)), Some(Seq(6))).await.unwrap();
    assert_eq!(
        (none.inclusion, none.consistency),
        (None, None),
        "beyond it there is nothing to prove"
    );
}

/// A named corruption of the first tile file.
type Corruption = (&'static str, fn(&Path));

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = std::fs::read(path).unwrap();
    change(&mut bytes);
    std::fs::write(path, bytes).unwrap();
}

#[tokio::test(start_paused = true)]
async fn proofs_are_valid_after_restart_with_unreadable_tile_file_in_soak() {
    check(&[
        ("nothing", |_| {}),
        ("gone", |path| std::fs::remove_file(path).unwrap()),
        ("short", |path| edit(path, |bytes| bytes.truncate(4096))),
        ("header", |path| edit(path, |bytes| bytes[9] ^= 1)),
    ])
    .await;
}

#[tokio::test(start_paused = true)]
async fn proofs_are_valid_despite_wrong_hash_in_tile_file_in_soak() {
    check(&[
        ("a leaf", |path| edit(path, |bytes| bytes[32 + 2 * 32] ^= 1)),
        ("a root of 256", |path| {
            edit(path, |bytes| bytes[32 + (LEAVES_PER_FILE as usize + 5) * 32] ^= 1)
        }),
        ("its root", |path| edit(path, |bytes| *bytes.last_mut().unwrap() ^= 1)),
    ])
    .await;
}

/// Fills two tile files, and rechecks all proofs after each corruption and a restart.
async fn check(corruptions: &[Corruption]) {
    let dir = tempfile::tempdir().unwrap();
    let member = open(dir.path()).await;
    member.bootstrap(EPOCH, Command::add(1)).await.unwrap();
    let few = ReferenceTree::of(&member).await;
    assert_eq!(member.prove(Seq(1), Some(Seq(1)), None).await.unwrap().root, few.root(1));
    // Write in batches that do not end on a file boundary.
    let many = Command::Add { by: 1, times: 13_000, note: Bytes::new(), once: None };
    for n in 0..11 {
        member.write(many.clone()).await.unwrap();
        if n % 4 == 0 {
            let (seq, root) = (member.head().seq, member.head().root);
            assert_eq!(member.prove(seq, None, None).await.unwrap().root, root);
        }
    }
    // An entry that starts after the last file and carries the preceding root.
    member.write(Command::add(1)).await.unwrap();
    let reference = ReferenceTree::of(&member).await;
    assert!(reference.leaves.len() as u64 > 2 * LEAVES_PER_FILE);
    check_proofs(&member, &reference).await;
    // This saves each restart below from replaying all events.
    member.snapshot().await.unwrap();
    closed(member).await;

    let tiles = dir.path().join("tiles");
    let file = |n: u64| tiles.join(format!("{n:010}.tile"));
    assert!(file(0).exists() && file(1).exists() && !file(2).exists());
    let whole = std::fs::read(file(0)).unwrap();
    for (what, harm) in corruptions {
        harm(&file(0));
        let member = open(dir.path()).await;
        check_proofs(&member, &reference).await;
        closed(member).await;
        assert!(file(1).exists(), "{what}");
    }
    assert_eq!(std::fs::read(file(0)).unwrap().len(), whole.len());
}
