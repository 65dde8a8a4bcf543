//! Streams the log as a self-verifying export (`cvlan_core::log::export`), in NDJSON or binary
//! form.
//!
//! ```text
//!  signed tree head at `to` ─► header ─► subtree roots for the events before `from` ─► page by page: events that the
//!  caller may audit, without secrets; hashes for the others ─► end, where the root is the one that was signed
//! ```
//! If an error occurs midway, the body is aborted without its end record, which the recipient
//! detects.

use crate::http::admin::reply;
use crate::http::negotiation::event_level_max;
use crate::service::call::{Call, CallContext};
use crate::service::delivery::backup::Backup;
use crate::service::delivery::backup_deadline;
use crate::service::history::event::{has_permission, is_visible};
use crate::service::history::proof::seq_out_of_range;
use axum::response::Response;
use bytes::Bytes;
use cvlan_core::Rules;
use cvlan_core::auth::access::{Permission, tenant_unknown};
use cvlan_core::id::{Seq, TenantId};
use cvlan_core::log::export::{Exporter, FORMAT, MAGIC, record};
use cvlan_core::log::merkle::{CompactRange, Hash, leaf_hash};
use cvlan_core::log::note::TreeHead;
use cvlan_core::log::records::write_record;
use cvlan_core::machine::StateMachine;
use cvlan_core::redact::redact;
use cvlan_core::rules::{event_level_min, tenant_of};
use cvlan_operations as op;
use cvlan_operations::success::{BINARY_BACKUP, BINARY_EXPORT, NDJSON};
use cvlan_proto::Message;
use cvlan_proto::v1::export_record::Kind;
use cvlan_proto::v1::{ExportEvent, ExportHeader, ExportRecord};
use cvlan_raft::HistoryPin;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::task::spawn;
use cvlan_runtime::http::body::CHUNK_BYTES;
use cvlan_runtime::http::headers::UNSIGNED;
use cvlan_runtime::http::streamed::{self, BodySender};
use cvlan_runtime::security::auth::Session;
use cvlan_runtime::service::{App, Output};
use http::{HeaderValue, StatusCode, header};
use std::sync::Arc;
use tokio::sync::watch;

/// Maximum number of concurrent exports.
pub const EXPORTS_MAX: usize = 8;
/// Maximum number of concurrent exports per tenant.
pub const EXPORTS_SHARE: usize = 2;
/// Maximum number of concurrent backups. This is separate from exports, so that they can never
/// block a backup.
pub const BACKUPS_MAX: usize = 4;
/// Events per read.
const PAGE: usize = 1024;
/// Records buffered before they are sent to the reader.
const RECORDS: usize = 64;
/// Maximum number of earlier tree sizes in `since`.
const SINCE_MAX: usize = 64;

#[derive(Clone, Copy, PartialEq)]
enum ExportFormat {
    Ndjson,
    Binary,
}

/// GET /log/export.
pub async fn handle_export(cx: CallContext) -> Result<Response, Problem> {
    let (app, head, session) = (cx.app.clone(), cx.head.clone(), cx.caller()?.session.clone());
    let form = match cx.query.get("form") {
        None | Some("ndjson") => ExportFormat::Ndjson,
        Some("binary") => ExportFormat::Binary,
        Some(_) => return Err(Problem::invalid("query_invalid", "form must be ndjson or binary")),
    };
    let from = cx.query.number("from", 1)?;
    let to = cx.query.number("to", head.seq.0)?;
    if to == 0 || to > head.seq.0 {
        return Err(seq_out_of_range("to", to, head.seq));
    }
    if from == 0 || from > to {
        return Err(seq_out_of_range("from", from, Seq(to)));
    }
    let since = since(cx.query.get("since").unwrap_or_default())?;
    let tenant_state = session.tenant();
    let tenant = match cx.query.get("tenant").filter(|name| !name.is_empty()) {
        Some(name) => {
            head.state.tenant_find(name).map(|t| t.record.id).ok_or_else(tenant_unknown)?
        }
        None => tenant_state,
    };
    if !tenant_state.is_nil() && tenant != tenant_state {
        return Err(tenant_unknown().into());
    }
    let permit = app.quotas.exports.try_acquire(tenant_state).ok_or_else(|| {
        busy(format!(
            "too many concurrent exports on this controller (at most {EXPORTS_SHARE} per tenant \
             and {EXPORTS_MAX} in total); try again"
        ))
    })?;
    // A tenant's caller must not pin the shared history.
    let reading = tenant_state.is_nil().then(|| app.log.pin_history(Seq(from)));
    // Check before the first byte, so that compacted history yields a proper error response.
    app.log.history(Seq(from), 1).await?;
    let signed = app.peers.tree_head_signer.collect(&app.peers.voters, Seq(to)).await?;
    let root = TreeHead::parse(signed.note.text()).map_err(Problem::internal)?.root;
    let hidden =
        app.log.subtree_roots(Seq(from - 1), since.iter().copied().map(Seq).collect()).await?;
    let tenant_id = if tenant.is_nil() { String::new() } else { tenant.to_string() };
    let note = signed.note.to_string();
    let header =
        ExportHeader { epoch: head.epoch.to_string(), tenant_id, from_seq: from, to_seq: to, note };
    let (sender, body) = streamed::finite(Some(permit));
    let writer = Writer {
        app,
        session,
        tenant,
        form,
        level_max: event_level_max(&cx.headers),
        since,
        next: from,
        to,
        root,
        tree: CompactRange::default(),
        reading,
        sender,
    };
    spawn(async move {
        if let Err(why) = writer.run(header, hidden).await {
            tracing::warn!(
                why,
                "aborted an export of the audit log, so the client's file is incomplete; repeat \
                 the export"
            );
        }
    });
    let mut response = reply::bare(StatusCode::OK, &Output::read(&head, ()), body)?;
    let kind = match form {
        ExportFormat::Ndjson => NDJSON,
        ExportFormat::Binary => BINARY_EXPORT,
    };
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    Ok(if signed.valid { response } else { mark_unsigned(response) })
}

/// GET /cluster/backup: all retained history, including its hashes but no plaintext secrets.
pub async fn backup(Call { cx, .. }: Call<op::BackupGet>) -> Result<Response, Problem> {
    let (app, head) = (cx.app.clone(), cx.head.clone());
    let from = cx.query.number("from", 1)?;
    let to = cx.query.get("to").map(|_| cx.query.number("to", 0)).transpose()?;
    let (session, draining) = (cx.caller()?.session.clone(), app.lifecycle.draining.subscribe());
    let permit = app.quotas.backups.try_acquire(session.tenant());
    let permit = permit.ok_or_else(|| {
        busy(format!(
            "{BACKUPS_MAX} backups are already being downloaded from this controller; try again"
        ))
    })?;
    let mut backup = Backup::begin(app.clone(), from, to).await?;
    let signed = backup.signed;
    let (sender, body) = streamed::finite(Some(permit));
    spawn(async move {
        loop {
            // A backup contains all tenants' data, so stop as soon as the caller loses the
            // permission.
            if let Some(why) = abort_reason(&app, &session, &draining, Permission::ClusterWrite) {
                break tracing::warn!(
                    why,
                    "aborted a backup download, so the client has no complete backup; download it \
                     again"
                );
            }
            match backup.chunk().await {
                Ok(Some(chunk)) => {
                    if let Err(why) = sender.send(chunk).await {
                        break tracing::warn!(
                            %why,
                            "aborted a backup download, so the client has no complete backup; \
                             download it again"
                        );
                    }
                }
                Ok(None) => {
                    let to = backup.to();
                    // Release the history; the data in the response queue does not need it.
                    drop(backup);
                    if let Err(why) = sender.consumed().await {
                        break tracing::warn!(
                            %why,
                            "aborted a backup download, so the client has no complete backup; \
                             download it again"
                        );
                    }
                    // Record it before the reader sees the end, so that a subsequent query reports
                    // this backup.
                    app.copies.backups.record_sent(to);
                    backup_deadline::record_download(&app).await;
                    let _ = sender.end().await;
                    break;
                }
                Err(problem) => {
                    break tracing::warn!(
                        detail = %problem.detail,
                        "aborted a backup download, so the client has no complete backup; \
                         download it again"
                    );
                }
            }
        }
    });
    let mut response = reply::bare(StatusCode::OK, &Output::read(&head, ()), body)?;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(BINARY_BACKUP));
    Ok(if signed { response } else { mark_unsigned(response) })
}

/// Marks the response as signed by less than a majority of the voters.
pub fn mark_unsigned(mut response: Response) -> Response {
    response.headers_mut().insert(UNSIGNED, HeaderValue::from_static("true"));
    response
}

fn busy(detail: String) -> Problem {
    Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "busy", detail, 5)
}

/// Returns the reason to abort a running download, if there is one.
fn abort_reason(
    app: &App,
    session: &Session,
    draining: &watch::Receiver<bool>,
    permission: Permission,
) -> Option<&'static str> {
    if *draining.borrow() {
        return Some("the controller is shutting down");
    }
    (!has_permission(app, session, permission)).then_some("the caller no longer has permission")
}

fn since(text: &str) -> Result<Vec<u64>, Problem> {
    let invalid = || {
        Problem::invalid(
            "query_invalid",
            format!("since must be a list of up to {SINCE_MAX} event numbers, such as 100,2000"),
        )
    };
    let sizes: Result<Vec<u64>, _> =
        text.split(',').filter(|part| !part.is_empty()).map(str::parse).collect();
    sizes.ok().filter(|sizes| sizes.len() <= SINCE_MAX).ok_or_else(invalid)
}

struct Writer {
    app: Arc<App>,
    session: Session,
    tenant: TenantId,
    form: ExportFormat,
    /// Events of a higher feature level are included only as bytes.
    level_max: u32,
    since: Vec<u64>,
    next: u64,
    to: u64,
    root: Hash,
    tree: CompactRange,
    reading: Option<HistoryPin>,
    sender: BodySender,
}

impl Writer {
    async fn run(mut self, header: ExportHeader, hidden: Vec<(u32, Hash)>) -> Result<(), String> {
        let mut exporter = Exporter::new(std::mem::take(&mut self.since));
        let mut records = vec![record(Kind::Header(header))];
        for (level, root) in hidden {
            self.tree.push_subtree(level, root);
            records.push(exporter.hide_subtree(level, root));
        }
        let begin = if self.form == ExportFormat::Binary {
            [MAGIC.as_slice(), &[FORMAT]].concat()
        } else {
            Vec::new()
        };
        self.send(begin, &mut records).await?;
        let draining = self.app.lifecycle.draining.subscribe();
        while self.next <= self.to {
            if let Some(why) =
                abort_reason(&self.app, &self.session, &draining, Permission::AuditRead)
            {
                return Err(why.to_owned());
            }
            if let Some(reading) = &self.reading {
                reading.advance(Seq(self.next));
            }
            let page = self
                .app
                .log
                .history(Seq(self.next), PAGE.min((self.to - self.next + 1) as usize))
                .await;
            let page = page.map_err(|e| e.to_string())?;
            if page.is_empty() {
                return Err(format!("event {} is not available on this controller", self.next));
            }
            for (seq, bytes) in page {
                self.event(&mut exporter, seq, bytes, &mut records)?;
                if records.len() >= RECORDS {
                    self.send(Vec::new(), &mut records).await?;
                }
            }
        }
        if self.tree.root() != self.root {
            return Err(
                "the events do not hash to the signed root, so this controller's log may be \
                 corrupt; check it with `cvlan-api log verify` while this controller is stopped"
                    .to_owned(),
            );
        }
        exporter.end(&mut records);
        self.send(Vec::new(), &mut records).await?;
        let Self { reading, sender, .. } = self;
        // Release the history; the data in the response queue does not need it.
        drop(reading);
        sender.end().await.map_err(|why| why.to_string())
    }

    fn event(
        &mut self,
        exporter: &mut Exporter,
        seq: Seq,
        bytes: Bytes,
        records: &mut Vec<ExportRecord>,
    ) -> Result<(), String> {
        let leaf = leaf_hash(&bytes);
        self.tree.push_hash(leaf);
        self.next = seq.0 + 1;
        let event = Rules::decode(&bytes).map_err(|e| e.to_string())?;
        let wanted = self.tenant.is_nil() || tenant_of(&event) == self.tenant;
        if !wanted || !is_visible(self.session.tenant(), &event) {
            exporter.hide(seq, leaf, records);
            return Ok(());
        }
        let mut shown = event;
        let redacted = redact(&mut shown);
        let event = if redacted { shown.encode_to_vec().into() } else { bytes };
        let level = shown.body.as_ref().map_or(0, event_level_min);
        let is_readable = self.form == ExportFormat::Ndjson && level <= self.level_max;
        let decoded = is_readable.then_some(shown);
        let leaf = Bytes::copy_from_slice(&leaf);
        exporter.show(ExportEvent { event, leaf, redacted, decoded }, records);
        Ok(())
    }

    async fn send(&self, mut out: Vec<u8>, records: &mut Vec<ExportRecord>) -> Result<(), String> {
        for record in records.drain(..) {
            match self.form {
                ExportFormat::Binary => write_record(&record, &mut out),
                ExportFormat::Ndjson => {
                    serde_json::to_writer(&mut out, &record).map_err(|e| e.to_string())?;
                    out.push(b'\n');
                }
            }
            if out.len() >= CHUNK_BYTES {
                let chunk = std::mem::take(&mut out).into();
                self.sender.send(chunk).await.map_err(|why| why.to_string())?;
            }
        }
        self.sender.send(out.into()).await.map_err(|why| why.to_string())
    }
}
