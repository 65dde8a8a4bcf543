//! Signed tree heads. Each member has a signing key, and voters sign the root of their own log.
//!
//! ```text
//!  size ─► root from the own tree ─► note, signed with keys/note.key ─► the other voters' signatures ─► majority? ─► notes/
//! ```
//! A voter that is asked over `cvlan-voter/1` signs only what it has applied itself, never a root
//! that it receives. The public keys are in the log (`MemberJoined.note_key`). Notes use the C2SP
//! `tlog-checkpoint` format, and can be regenerated for any size.

use crate::Log;
use crate::base::problem::Problem;
use crate::base::quota::{Permit, Slots};
use crate::base::random::bytes;
use crate::base::task::spawn_blocking;
use crate::cluster::voter_client::VoterClient;
use crate::security::key_files::{Keys, KeysError, file_write};
use cvlan_core::State;
use cvlan_core::id::{Epoch, MemberId, Seq, TenantId};
use cvlan_core::log::export::{origin, signer};
use cvlan_core::log::note::{Note, TreeHead, Verifier};
use cvlan_proto::v1::{LogKey, LogKeyList, TreeHeadRequest};
use cvlan_raft::Head;
use ed25519_dalek::SigningKey;
use http::StatusCode;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

/// Maximum number of stored notes, for the newest checkpoints. Older ones can be regenerated while
/// voters have the tree.
const NOTES_MAX: usize = 1_024;
/// Concurrency limits: proof requests in total and per tenant, and signature requests from other
/// members.
const PROOF_REQUESTS_MAX: usize = 32;
const PROOF_REQUESTS_PER_TENANT: usize = 8;
const SIGN_REQUESTS_MAX: usize = 16;
/// A voter does not sign unless it has applied the event within this time.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Polling intervals for that wait, and for new checkpoints.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const CHECKPOINT_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Signs a member's tree heads and stores the signed notes.
pub struct TreeHeadSigner {
    key: SigningKey,
    member: u64,
    log: Log,
    dir: PathBuf,
    proof_slots: Slots,
    sign_permits: Semaphore,
}

/// A tree head with all signatures that could be collected.
pub struct SignedTreeHead {
    /// The signed note.
    pub note: Note,
    /// The voters that signed.
    pub signers: Vec<String>,
    /// The total number of voters.
    pub voters: usize,
    /// A majority of the voters signed.
    pub valid: bool,
}

impl TreeHeadSigner {
    /// Opens the signer for this data directory, generating its key if necessary.
    pub fn open(keys: &Keys, data: &Path, log: Log) -> Result<Arc<Self>, KeysError> {
        let seed = match keys.note_key()? {
            Some(seed) => seed,
            None => {
                let seed = bytes();
                keys.note_key_write(&seed)?;
                seed
            }
        };
        let (key, member) = (SigningKey::from_bytes(&seed), log.status().member);
        let (proof_slots, sign_permits) = (
            Slots::new(PROOF_REQUESTS_MAX, PROOF_REQUESTS_PER_TENANT),
            Semaphore::new(SIGN_REQUESTS_MAX),
        );
        Ok(Arc::new(Self { key, member, log, dir: data.join("notes"), proof_slots, sign_permits }))
    }

    /// Returns the public key.
    pub fn public(&self) -> [u8; 32] {
        self.key.verifying_key().to_bytes()
    }

    /// Returns the unsigned tree head at `size`, from this member's own log.
    async fn head(&self, size: Seq) -> Result<TreeHead, Problem> {
        let deadline = Instant::now() + APPLY_TIMEOUT;
        while self.log.head().seq < size {
            if Instant::now() >= deadline {
                let detail =
                    format!("event {size} has not been applied on this controller yet; try again");
                return Err(Problem::retry_later(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "behind",
                    detail,
                    1,
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
        if self.log.status().diverged.is_some() {
            return Err(Problem::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "diverged",
                crate::cluster::membership_reconciler::DIVERGED,
            ));
        }
        let root = self.log.prove(size, None, None).await?.root;
        Ok(TreeHead { origin: origin(self.log.head().epoch), size: size.0, root })
    }

    /// Returns this member's own note, signed if it is a voter.
    pub async fn sign(&self, size: Seq) -> Result<Note, Problem> {
        let head = self.head(size).await?;
        let mut note = Note::new(head.text());
        if self.log.votes() {
            note.sign(&signer(self.log.head().epoch, self.member), &self.key);
        }
        Ok(note)
    }

    /// Handles another member's signature request.
    pub async fn handle_sign_request(&self, request: &TreeHeadRequest) -> Result<Note, Problem> {
        let epoch = self.log.head().epoch;
        if !self.log.votes() || request.epoch != epoch.to_string() {
            let detail = "this member is not a voter in the requested epoch, so its signature would not \
                 count";
            return Err(Problem::new(StatusCode::CONFLICT, "not_a_voter", detail));
        }
        let busy = || {
            Problem::retry_later(
                StatusCode::SERVICE_UNAVAILABLE,
                "busy",
                "too many concurrent signature requests; try again",
                1,
            )
        };
        let _permit = self.sign_permits.try_acquire().map_err(|_| busy())?;
        self.sign(Seq(request.size)).await
    }

    /// Acquires one of the slots for standalone proof requests. Operations with their own
    /// concurrency limit need none.
    pub fn acquire_slot(&self, tenant: TenantId) -> Result<Permit, Problem> {
        let busy = || {
            Problem::retry_later(
                StatusCode::SERVICE_UNAVAILABLE,
                "busy",
                "too many concurrent proof requests; try again",
                1,
            )
        };
        self.proof_slots.try_acquire(tenant).ok_or_else(busy)
    }

    /// Returns the tree head at the locally applied `size`, with as many voters' signatures as can
    /// be collected.
    pub async fn collect(
        &self,
        others: &VoterClient,
        size: Seq,
    ) -> Result<SignedTreeHead, Problem> {
        let head = self.log.head();
        let voter_keys = verifiers(&head);
        if let Some(note) = self.stored_note(size).await {
            let signed = signed(note, &voter_keys, &head);
            if signed.valid {
                return Ok(signed);
            }
        }
        let mut note = self.sign(size).await?;
        let request = TreeHeadRequest { epoch: head.epoch.to_string(), size: size.0 };
        if let Some(stored_note) = self.stored_note(size).await {
            note.merge(&stored_note);
        }
        for (member, theirs) in others.tree_heads(request).await {
            match theirs {
                // Accept only that member's own signature, and ignore any others that it sends.
                Ok(theirs) if theirs.text() == note.text() => {
                    let key = key(&head.state, head.epoch, member);
                    match key.and_then(|key| theirs.with_only_signer(&key)) {
                        Some(own) => note.merge(&own),
                        None => tracing::warn!(
                            member,
                            "a voter did not sign the checkpoint with its registered key, so its \
                             signature does not count; check that its keys/ directory is its own"
                        ),
                    }
                }
                Ok(theirs) => {
                    let (theirs, ours) = (theirs.text().to_owned(), note.text().to_owned());
                    tracing::error!(
                        member,
                        theirs,
                        ours,
                        "another voter's log has a different root hash, so its log or this \
                         controller's is corrupt or altered; check each with `cvlan-api log \
                         verify` while it is stopped, one at a time to keep the quorum"
                    );
                }
                Err(why) => {
                    tracing::info!(member, %size, why, "the member did not sign the tree head")
                }
            }
        }
        let signed = signed(note, &voter_keys, &head);
        if signed.valid && head.state.system.checkpoints.iter().any(|c| c.seq == size.0) {
            self.store_note(size, &signed.note).await;
        }
        Ok(signed)
    }

    fn file(size: Seq) -> String {
        format!("{:020}.note", size.0)
    }

    /// Returns the stored majority-signed note for this size, if any.
    pub async fn stored_note(&self, size: Seq) -> Option<Note> {
        let path = self.dir.join(Self::file(size));
        let read = spawn_blocking(move || std::fs::read(path)).await;
        Note::parse(&read.ok()?.ok()?).ok()
    }

    /// Stores a note. A failure is harmless, because the note can be regenerated.
    async fn store_note(&self, size: Seq, note: &Note) {
        let (dir, name, text) = (self.dir.clone(), Self::file(size), note.to_string());
        let write = move || -> std::io::Result<()> {
            std::fs::create_dir_all(&dir)?;
            file_write(&dir, &name, text.as_bytes(), 0o644)?;
            let mut all: Vec<PathBuf> = std::fs::read_dir(&dir)?
                .map(|entry| Ok(entry?.path()))
                .collect::<std::io::Result<_>>()?;
            all.sort();
            let old = all.len().saturating_sub(NOTES_MAX);
            all.iter().take(old).try_for_each(std::fs::remove_file)
        };
        match spawn_blocking(write).await {
            Ok(Ok(())) => {}
            failed => tracing::warn!(
                ?failed,
                "cannot store a checkpoint's signatures, so the voters must sign it again on \
                 request; check the disk"
            ),
        }
    }
}

/// Checks for a majority. A voter without a registered key counts as not having signed.
fn signed(note: Note, voter_keys: &[Verifier], head: &Head<State>) -> SignedTreeHead {
    let names = note.signers(voter_keys).unwrap_or_default();
    let signers: Vec<String> = names.iter().map(|v| v.name().to_owned()).collect();
    // During a membership change there are two voter sets, and each needs a majority.
    let signed = |id: &&u64| signers.contains(&signer(head.epoch, **id));
    let sets = &head.members.voters;
    let valid = !sets.is_empty()
        && sets.iter().all(|set| set.iter().filter(signed).count() * 2 > set.len());
    SignedTreeHead { valid, voters: voters(head).len(), note, signers }
}

fn voters(head: &Head<State>) -> BTreeSet<u64> {
    head.members.voters.iter().flatten().copied().collect()
}

/// Returns a member's verifier, if it has registered a key.
fn key(state: &State, epoch: Epoch, id: u64) -> Option<Verifier> {
    let key = state.members.get(&MemberId(id))?.joined.as_ref()?.note_key?;
    Verifier::new(&signer(epoch, id), &key)
}

/// Returns the voters' verifiers.
fn verifiers(head: &Head<State>) -> Vec<Verifier> {
    voters(head).into_iter().filter_map(|id| key(&head.state, head.epoch, id)).collect()
}

/// Lists all members' keys. Member names are included only if the caller may see the cluster.
pub fn keys(head: &Head<State>, with_names: bool) -> LogKeyList {
    let voters = voters(head);
    let items = head.state.members.values().filter_map(|member| {
        let verifier = key(&head.state, head.epoch, member.id.0)?.to_string();
        let member_name = if with_names { member.name.to_string() } else { String::new() };
        let voter = voters.contains(&member.id.0);
        Some(LogKey { member_id: member.id.0, member_name, voter, verifier })
    });
    LogKeyList { origin: origin(head.epoch), items: items.collect() }
}

/// On a voter, collects signatures for the newest attested checkpoint. This also keeps the tree up
/// to date with the log.
pub async fn run_checkpoint_signing(
    tree_head_signer: Arc<TreeHeadSigner>,
    others: Arc<VoterClient>,
) {
    let mut signed_up_to = 0;
    loop {
        sleep(CHECKPOINT_POLL_INTERVAL).await;
        let head = tree_head_signer.log.head();
        let newest = head.state.system.checkpoints.last().map_or(0, |c| c.seq);
        if newest <= signed_up_to || !tree_head_signer.log.votes() || head.seq.0 < newest {
            continue;
        }
        match tree_head_signer.collect(&others, Seq(newest)).await {
            // Retry on the next tick, or at the next checkpoint.
            Ok(signed) if !signed.valid => {
                tracing::info!(newest, "no majority has signed this checkpoint yet")
            }
            Ok(_) => signed_up_to = newest,
            // The local tree starts after that checkpoint, so wait for the next one.
            Err(problem) if problem.code == "history_gone" => signed_up_to = newest,
            Err(problem) => {
                tracing::warn!(
                    newest,
                    code = problem.code,
                    detail = %problem.detail,
                    "cannot sign a checkpoint; retrying"
                );
            }
        }
    }
}
