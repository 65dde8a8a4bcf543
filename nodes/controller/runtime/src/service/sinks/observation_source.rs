//! Reads the changed logins, flows and gaps for a sink. A checkpoint's `seq` is a position of this controller's store here.

use super::observation_line::ObservationLine;
use super::source::{BATCH_MAX, Next, SinkBatch, SinkSource};
use super::syslog_message;
use super::target::SinkContent;
use crate::base::blocking::blocking;
use crate::service::App;
use cvlan_core::id::{Checkpoint, Seq};
use cvlan_observations::Kinds;
use sha2::{Digest as _, Sha256};
use std::io;
use std::sync::Arc;
use tokio::sync::watch;

#[derive(Clone)]
pub(super) struct ObservationSource {
    pub app: Arc<App>,
    pub content: SinkContent,
    pub is_syslog: bool,
}

impl SinkSource for ObservationSource {
    fn subscribe(&self) -> watch::Receiver<u64> {
        self.app.observations.position.subscribe()
    }

    fn head(&self) -> Result<Checkpoint, String> {
        if !self.app.is_keyed_voter() {
            return Err("only voters have logins and flows; move this sink to a voter".to_owned());
        }
        self.app.observations.store().map_err(|problem| problem.detail)?;
        let seq = Seq(*self.app.observations.position.borrow());
        Ok(Checkpoint { epoch: self.app.log.head().epoch, seq })
    }

    /// A position beyond the head is from a store that was replaced.
    fn can_resume(&self, stored: Checkpoint) -> bool {
        self.app.observations.store().is_err()
            || stored.seq.0 <= *self.app.observations.position.borrow()
    }

    async fn read(&self, sent: Checkpoint, _: bool) -> Result<Next, String> {
        let source = self.clone();
        blocking(move || source.read_page(sent)).await
    }
}

impl ObservationSource {
    fn read_page(&self, sent: Checkpoint) -> io::Result<Next> {
        let store =
            self.app.observations.store().map_err(|problem| io::Error::other(problem.detail))?;
        let SinkContent { logins, flows, .. } = self.content;
        let page = store
            .changes(sent.seq.0, Kinds { flows, logins, subjects: false })
            .map_err(io::Error::other)?;

        let head = self.app.log.head();
        let host = self.is_syslog.then(syslog_message::host);
        let lines = page
            .items
            .into_iter()
            .flat_map(|item| ObservationLine::all_of(&store, &head.state, item))
            .map(|line| line.encode(host.as_deref()))
            .collect::<Result<Vec<_>, _>>()?;
        Ok(Next::Batches(into_batches(lines), Checkpoint { seq: Seq(page.position), ..sent }))
    }
}

pub(super) fn into_batches(lines: Vec<String>) -> Vec<SinkBatch> {
    let mut bodies: Vec<String> = Vec::new();
    for line in lines {
        match bodies.last_mut() {
            Some(body) if body.len() + line.len() <= BATCH_MAX => body.push_str(&line),
            Some(_) | None => bodies.push(line),
        }
    }

    // The records between two positions change, so only its content identifies a request.
    let batches = bodies.into_iter().map(|body| SinkBatch {
        idempotency_key: hex::encode(Sha256::digest(&body)),
        bytes: body.into_bytes(),
    });
    batches.collect()
}
