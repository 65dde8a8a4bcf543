//! What a sink is fed from: the event log, or the store of observations.

use cvlan_core::id::Checkpoint;
use tokio::sync::watch;

/// Maximum size of a batch in bytes; a single record may exceed it.
pub(super) const BATCH_MAX: usize = 1 << 20;

pub(super) trait SinkSource {
    /// Changes whenever [`Self::head`] does.
    fn subscribe(&self) -> watch::Receiver<u64>;

    /// The position after the newest record. In a new epoch, the sink starts from the beginning.
    fn head(&self) -> Result<Checkpoint, String>;

    /// Returns false if a sink's stored position is meaningless here, although it may have the right epoch.
    fn can_resume(&self, _stored: Checkpoint) -> bool {
        true
    }

    /// Encodes the records after `sent`, which precedes the head. `is_settled`: the sink has acknowledged all up to there.
    async fn read(&self, sent: Checkpoint, is_settled: bool) -> Result<Next, String>;

    /// The sink has all records up to this position. It is called before the position is stored.
    async fn acknowledge(&self, _at: Checkpoint) -> Result<(), String> {
        Ok(())
    }
}

/// What follows the records already sent.
pub(super) enum Next {
    /// The batches, which may be none, and the position after them.
    Batches(Vec<SinkBatch>, Checkpoint),
    /// The records up to this position were trimmed.
    Trimmed(Checkpoint),
    /// The sink must first acknowledge the records already sent.
    Settle,
}

/// One request or one write.
pub(super) struct SinkBatch {
    pub idempotency_key: String,
    pub bytes: Vec<u8>,
}
