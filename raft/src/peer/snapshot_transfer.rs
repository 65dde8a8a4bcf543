//! Snapshot transfer: the state is serialized, compressed, sent in chunks with a small window, and
//! verified as a whole.
//!
//! ```text
//! sender:   head ─► saved ─► zstd = parcel (kept while it is being sent) ──► Snapshot ─► Chunk … ─► Install
//! receiver:           how much is there? ◄───────────────────────────────────┘  │ in order     │ SHA-256, unpacked
//!                     a parcel is known by its digest, over any connection      └─► memory ────┴─► openraft
//! ```
//! The receiver holds one transfer at a time, of at most [`SNAPSHOT_COMPRESSED_MAX`] bytes. An interrupted
//! transfer resumes where it stopped.

use crate::disk::{Disk, Lane, on_disk};
use crate::head::Head;
use crate::peer::codec::{FrameError, Request, Response, SnapshotManifest};
use crate::peer::limits::{
    CHUNK_BYTES, CHUNK_TIMEOUT, CHUNK_WINDOW, INSTALL_TIMEOUT, SNAPSHOT_COMPRESSED_MAX,
    SNAPSHOT_UNCOMPRESSED_MAX,
};
use crate::peer::link::{CallError, Link, Pending};
use crate::store::snapshot::{self, Saved};
use crate::sync::lock;
use crate::types::{Membership, Snap, SnapshotMeta, Vote};
use bytes::Bytes;
use cvlan_base::machine::StateMachine;
use openraft::{AsyncRuntime, StoredMembership};
use sha2::{Digest, Sha256};
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, Weak};

/// The snapshot data type for openraft.
pub(crate) type Data<M> = Arc<Head<<M as StateMachine>::State>>;

/// The compressed snapshot that is currently being sent.
#[derive(Default)]
pub(crate) struct OutgoingSnapshot(Mutex<Weak<(SnapshotManifest, Vec<u8>)>>);

/// Why a snapshot was not installed.
pub(crate) enum SendError {
    Call(CallError),
    Other(String),
}

impl From<CallError> for SendError {
    fn from(error: CallError) -> Self {
        Self::Call(error)
    }
}

fn pack<M: StateMachine>(
    meta: &SnapshotMeta,
    head: &Head<M::State>,
    yield_cpu: &mut dyn FnMut(),
) -> io::Result<(SnapshotManifest, Vec<u8>)> {
    let Saved { length: saved, packed, .. } = snapshot::pack::<M>(head, yield_cpu)?;
    let membership = &meta.last_membership;
    let parcel = SnapshotManifest {
        last: meta.last_log_id.as_ref().map(Into::into),
        members_at: membership.log_id().as_ref().map(Into::into),
        members: membership.membership().into(),
        saved,
        length: packed.len() as u64,
        digest: Sha256::digest(&packed).into(),
    };
    Ok((parcel, packed))
}

/// Sends a snapshot; returns the receiver's vote.
pub(crate) async fn send<M: StateMachine, RT: AsyncRuntime>(
    link: &Arc<Link<RT>>,
    disk: &Arc<dyn Disk>,
    packed: &OutgoingSnapshot,
    vote: Vote,
    snapshot: Snap<Data<M>>,
) -> Result<Vote, SendError> {
    let last = snapshot.meta.last_log_id.as_ref().map(Into::into);
    let existing = lock(&packed.0).upgrade().filter(|existing| existing.0.last == last);
    let parcel = match existing {
        Some(existing) => existing,
        None => {
            let Snap { meta, snapshot: head } = snapshot;
            let compressed = on_disk::<RT, _>(disk, Lane::Work, move |files| {
                pack::<M>(&meta, &head, &mut || files.yield_cpu())
            })
            .await;
            let compressed = compressed
                .and_then(|compressed| compressed)
                .map_err(|error| SendError::Other(error.to_string()))?;
            let compressed = Arc::new(compressed);
            *lock(&packed.0) = Arc::downgrade(&compressed);
            compressed
        }
    };
    let (metadata, bytes) = &*parcel;
    let digest = metadata.digest;
    let (response, _) =
        link.call(Request::Snapshot(Box::new(metadata.clone())), &[], CHUNK_TIMEOUT).await?;
    let mut offset = received_bytes(response, metadata.length)?;
    let conn = link.connected(CHUNK_TIMEOUT).await?;
    let mut in_flight: VecDeque<Pending<RT>> = VecDeque::new();
    loop {
        let data = bytes.get(offset..(offset + CHUNK_BYTES).min(bytes.len())).unwrap_or_default();
        if data.is_empty() || in_flight.len() >= CHUNK_WINDOW {
            let Some(oldest) = in_flight.pop_front() else { break };
            let (response, _) = oldest.wait_response(CHUNK_TIMEOUT).await?;
            received_bytes(response, metadata.length)?;
            continue;
        }
        let chunk = Request::Chunk { digest, offset: offset as u64 };
        in_flight.push_back(conn.send_within(chunk, data, CHUNK_TIMEOUT).await?);
        offset += data.len();
    }
    let install = Request::Install { vote: (&vote).into(), digest };
    match link.call(install, &[], INSTALL_TIMEOUT).await? {
        (Response::Installed { vote }, _) => Ok(vote.into()),
        (other, _) => Err(SendError::Other(format!("unexpected response {other:?}"))),
    }
}

fn received_bytes(response: Response, length: u64) -> Result<usize, SendError> {
    match response {
        Response::Have { offset } if offset <= length => Ok(offset as usize),
        other => Err(SendError::Other(format!("unexpected response {other:?}"))),
    }
}

/// The snapshot that is being received.
#[derive(Default)]
pub(crate) struct IncomingSnapshot(Mutex<Option<(SnapshotManifest, Vec<u8>)>>);

impl IncomingSnapshot {
    /// Starts or resumes a transfer, and returns how many bytes have arrived. Any other transfer in
    /// progress is dropped.
    pub(crate) fn begin(&self, parcel: SnapshotManifest) -> Response {
        if parcel.length > SNAPSHOT_COMPRESSED_MAX || parcel.saved > SNAPSHOT_UNCOMPRESSED_MAX {
            return Response::Unable(format!(
                "snapshot too large: {} bytes, {} uncompressed",
                parcel.length, parcel.saved
            ));
        }
        let mut current = lock(&self.0);
        match &*current {
            Some((existing_metadata, bytes)) if *existing_metadata == parcel => {
                Response::Have { offset: bytes.len() as u64 }
            }
            Some(_) | None => {
                *current = Some((parcel, Vec::new()));
                Response::Have { offset: 0 }
            }
        }
    }

    /// Appends the next chunk.
    pub(crate) fn chunk(
        &self,
        digest: &[u8; 32],
        offset: u64,
        data: &Bytes,
    ) -> Result<Response, FrameError> {
        if data.len() > CHUNK_BYTES {
            return Err(FrameError::Unexpected("an oversized snapshot chunk"));
        }
        let mut current = lock(&self.0);
        let Some((parcel, bytes)) = current.as_mut().filter(|(parcel, _)| parcel.digest == *digest)
        else {
            return Ok(Response::Unable("no transfer of this snapshot is in progress".into()));
        };
        if offset != bytes.len() as u64 || offset + data.len() as u64 > parcel.length {
            return Ok(Response::Unable(format!(
                "received a chunk at offset {offset}, expected offset {}",
                bytes.len()
            )));
        }
        bytes.extend_from_slice(data);
        Ok(Response::Have { offset: bytes.len() as u64 })
    }

    /// Removes and returns the snapshot if it is complete.
    pub(crate) fn take_complete(&self, digest: &[u8; 32]) -> Option<(SnapshotManifest, Vec<u8>)> {
        let is_complete = |(parcel, bytes): &mut (SnapshotManifest, Vec<u8>)| {
            parcel.digest == *digest && bytes.len() as u64 == parcel.length
        };
        lock(&self.0).take_if(is_complete)
    }
}

/// Verifies and decodes a received snapshot.
pub(crate) fn unpack<M: StateMachine>(
    (parcel, bytes): (SnapshotManifest, Vec<u8>),
) -> Result<Snap<Data<M>>, String> {
    if <[u8; 32]>::from(Sha256::digest(&bytes)) != parcel.digest {
        return Err("digest mismatch".into());
    }
    let saved =
        zstd::bulk::decompress(&bytes, parcel.saved as usize).map_err(|error| error.to_string())?;
    drop(bytes);
    let head = Head::load::<M>(&saved).map_err(|error| error.to_string())?;
    let members = parcel
        .members
        .try_into()
        .map_err(|error: crate::store::codec::CodecError| error.to_string())?;
    let last_membership: Membership =
        StoredMembership::new(parcel.members_at.map(Into::into), members);
    let meta = SnapshotMeta { last_log_id: parcel.last.map(Into::into), last_membership };
    Ok(Snap { meta, snapshot: Arc::new(head) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::counter::{Count, Counter};
    use crate::types::{LeaderId, LogId};

    fn parcel(notes: u64) -> (SnapshotManifest, Vec<u8>) {
        let mut head =
            Head { state: Count { count: notes, sum: 7, history_from: 0 }, ..Head::default() };
        for n in 0..notes {
            head.sessions.record(
                cvlan_base::machine::DedupId {
                    session: n + 1,
                    n: n.wrapping_mul(0x9e37_79b9_7f4a_7c15),
                },
                cvlan_base::id::Seq(n),
            );
        }
        let last = LogId { leader_id: LeaderId { term: 3, node_id: 1 }, index: 9 };
        pack::<Counter>(
            &SnapshotMeta { last_log_id: Some(last), last_membership: Membership::default() },
            &head,
            &mut || (),
        )
        .unwrap()
    }

    fn offset(response: Response) -> u64 {
        received_bytes(response, u64::MAX).map_err(|_| ()).unwrap() as u64
    }

    #[test]
    fn interrupted_transfer_resumes_and_matches_original() {
        let (metadata, bytes) = parcel(500);
        let incoming = IncomingSnapshot::default();
        assert_eq!(offset(incoming.begin(metadata.clone())), 0);
        let half = bytes.len() / 2;
        let first = Bytes::copy_from_slice(&bytes[..half]);
        assert_eq!(offset(incoming.chunk(&metadata.digest, 0, &first).unwrap()), half as u64);
        assert!(incoming.take_complete(&metadata.digest).is_none(), "half of it is not all");
        // The connection is lost, and the snapshot is announced again over a new one.
        assert_eq!(offset(incoming.begin(metadata.clone())), half as u64);
        assert!(
            matches!(incoming.chunk(&metadata.digest, 0, &first), Ok(Response::Unable(_))),
            "a duplicate chunk"
        );
        let rest = Bytes::copy_from_slice(&bytes[half..]);
        assert!(
            matches!(incoming.chunk(&[0; 32], half as u64, &rest), Ok(Response::Unable(_))),
            "a chunk of another snapshot"
        );
        assert_eq!(
            offset(incoming.chunk(&metadata.digest, half as u64, &rest).unwrap()),
            bytes.len() as u64
        );
        let snap = unpack::<Counter>(incoming.take_complete(&metadata.digest).unwrap()).unwrap();
        assert_eq!(snap.snapshot.state, Count { count: 500, sum: 7, history_from: 0 });
        assert_eq!(snap.meta.last_log_id.map(|id| id.index), Some(9));
        assert!(incoming.take_complete(&metadata.digest).is_none(), "it was taken");
    }

    #[test]
    fn corrupt_oversized_or_wrong_length_snapshot_is_rejected() {
        let (metadata, bytes) = parcel(3);
        let mut flipped = bytes.clone();
        flipped[5] ^= 1;
        assert_eq!(
            unpack::<Counter>((metadata.clone(), flipped)).err().unwrap(),
            "digest mismatch"
        );
        let incoming = IncomingSnapshot::default();
        let huge = SnapshotManifest { length: SNAPSHOT_COMPRESSED_MAX + 1, ..metadata.clone() };
        assert!(matches!(incoming.begin(huge), Response::Unable(_)));
        incoming.begin(metadata.clone());
        let long = Bytes::from(vec![0; CHUNK_BYTES + 1]);
        assert!(incoming.chunk(&metadata.digest, 0, &long).is_err());
        let mut more = bytes;
        more.push(0);
        assert!(matches!(
            incoming.chunk(&metadata.digest, 0, &more.into()),
            Ok(Response::Unable(_))
        ));
    }
}
