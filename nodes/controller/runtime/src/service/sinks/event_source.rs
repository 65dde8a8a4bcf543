//! Reads the event log for a sink.

use super::source::{BATCH_MAX, Next, SinkBatch, SinkSource};
use super::{Sink, syslog_message};
use crate::service::App;
use cvlan_core::Rules;
use cvlan_core::id::{Checkpoint, Seq};
use cvlan_core::machine::StateMachine as _;
use cvlan_core::redact::prepare_for_output;
use cvlan_raft::HistoryError;
use std::sync::Arc;
use tokio::sync::watch;

/// Number of events per read.
const PAGE: usize = 512;

pub(super) struct EventSource {
    pub app: Arc<App>,
    pub sink: Arc<Sink>,
}

impl SinkSource for EventSource {
    fn subscribe(&self) -> watch::Receiver<u64> {
        self.app.applied.subscribe()
    }

    fn head(&self) -> Result<Checkpoint, String> {
        Ok(self.app.log.head().checkpoint())
    }

    async fn read(&self, sent: Checkpoint, is_settled: bool) -> Result<Next, String> {
        let from = Seq(sent.seq.0 + 1);
        let page = match self.app.log.history(from, PAGE).await {
            Ok(page) => page,
            Err(HistoryError::Trimmed { first }) => {
                return self.skip_trimmed(sent, first, is_settled);
            }
            Err(error) => return Err(error.to_string()),
        };

        let host = self.sink.target.is_syslog().then(syslog_message::host);
        let mut bytes = Vec::new();
        let mut next = sent;
        for (seq, raw) in page {
            let mut event = Rules::decode(&raw).map_err(|e| e.to_string())?;
            prepare_for_output(&mut event);
            let json = serde_json::to_string(&event).map_err(|e| e.to_string())?;
            let encoded = match &host {
                Some(host) => {
                    syslog_message::frames(&event, &json, Checkpoint { seq, ..sent }, host)
                }
                None => json + "\n",
            };
            if !bytes.is_empty() && bytes.len() + encoded.len() > BATCH_MAX {
                break;
            }
            bytes.extend_from_slice(encoded.as_bytes());
            next.seq = seq;
        }
        if bytes.is_empty() {
            return Err(format!("event {from} not found on this controller"));
        }

        let idempotency_key = format!("{}.{from}-{}", sent.epoch, next.seq);
        Ok(Next::Batches(vec![SinkBatch { idempotency_key, bytes }], next))
    }
}

impl EventSource {
    fn skip_trimmed(&self, sent: Checkpoint, first: Seq, is_settled: bool) -> Result<Next, String> {
        // Retained history that a snapshot replaced is fetched from other cluster members;
        // expired history is not. A new sink starts with the local history.
        let log = &self.app.log;
        if sent.seq.0 > 0
            && first > Rules::history_from(&log.head().state)
            && !log.has_no_older_history()
        {
            return Err(format!(
                "events {} to {} are being fetched from other cluster members",
                sent.seq.0 + 1,
                first.0 - 1
            ));
        }
        if !is_settled {
            return Err(format!("events before {first} are no longer on this controller"));
        }
        Ok(Next::Trimmed(self.sink.skip_trimmed(sent, first)))
    }
}
