//! The log without Raft, for benchmarks and power-loss tests.

use crate::clock::SystemClock;
use crate::disk::{Disk, Files, Lane};
use crate::error::OpenError;
use crate::fault_injection::FaultInjection;
use crate::options::Limits;
use crate::status::Stats;
use crate::store::open;
use crate::store::state::{OnDurable, WalSetup};
use crate::store::wal::Wal;
use crate::types::{Entry, Frame, LeaderId, LogId, index};
use bytes::Bytes;
use openraft::EntryPayload;
use std::io;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex};

/// The log in a directory. Its methods block, so they are not for async code.
pub struct BareLog {
    disk: Arc<dyn Disk>,
    wal: Arc<Wal>,
    next: Mutex<u64>,
}

impl BareLog {
    /// Opens the log in a directory, or creates one. Every record is read and verified.
    pub fn open(
        disk: Arc<dyn Disk>,
        limits: &Limits,
        faults: FaultInjection,
    ) -> Result<Self, OpenError> {
        let (segment_bytes, tail_bytes) = (limits.segment_bytes, limits.tail_bytes);
        let setup = WalSetup {
            member: Some(1),
            segment_bytes,
            tail_bytes,
            faults,
            probe: Arc::new(|_| None),
        };
        let scan = setup.clone();
        let state = on_lane(&disk, move |files| open::open(files, &scan))
            .map_err(OpenError::io("opening"))??;
        let wal = Wal::new(
            disk.clone(),
            Arc::new(SystemClock::default()),
            Arc::new(Stats::default()),
            setup,
            state,
        );
        wal.prepare();
        let next = index(&wal.marks().last).map_or(0, |last| last + 1);
        Ok(Self { disk, wal, next: Mutex::new(next) })
    }

    /// The number of entries.
    pub fn count(&self) -> u64 {
        *crate::sync::lock(&self.next)
    }

    /// Appends entries in one block with any other pending records. `done` is called once they are
    /// durable, or have failed.
    pub fn append(
        &self,
        entries: impl IntoIterator<Item = Bytes>,
        done: impl FnOnce(io::Result<()>) + Send + 'static,
    ) -> io::Result<()> {
        let mut next = crate::sync::lock(&self.next);
        let entry = |bytes| {
            let log_id = LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index: *next };
            *next += 1;
            Entry { log_id, payload: EntryPayload::Normal(Frame(bytes)) }
        };
        let entries: Vec<Entry> = entries.into_iter().map(entry).collect();
        self.wal.append(entries, Box::new(done))
    }

    /// Reads all entries, in order.
    pub fn read(&self, mut callback: impl FnMut(u64, Bytes) + Send + 'static) -> io::Result<()> {
        let wal = self.wal.clone();
        on_lane(&self.disk, move |_| {
            wal.visit(wal.oldest()..u64::MAX, &mut |entry| {
                if let EntryPayload::Normal(frame) = entry.payload {
                    callback(entry.log_id.index, frame.0);
                }
                true
            })
        })?
    }

    /// Waits until everything is written and the log's background disk jobs have finished.
    pub fn close(self) -> io::Result<()> {
        let (tx, rx) = sync_channel(1);
        let done: OnDurable = Box::new(move |result| drop(tx.send(result)));
        self.wal.close(done);
        rx.recv().map_err(|_| disk_closed())??;
        let (tx, rx) = sync_channel(1);
        self.disk.run(
            Lane::Work,
            Box::new(move |_| {
                let _ = tx.send(());
            }),
        );
        rx.recv().map_err(|_| disk_closed())
    }
}

fn on_lane<T: Send + 'static>(
    disk: &Arc<dyn Disk>,
    job: impl FnOnce(&dyn Files) -> T + Send + 'static,
) -> io::Result<T> {
    let (tx, rx) = sync_channel(1);
    disk.run(Lane::Log, Box::new(move |files| drop(tx.send(job(files)))));
    rx.recv().map_err(|_| disk_closed())
}

fn disk_closed() -> io::Error {
    io::Error::other("the disk is closed")
}
