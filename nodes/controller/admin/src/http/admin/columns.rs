//! Streams the full node list. It is built and compressed on a blocking thread, one list at a time,
//! so that it does not delay writes. Sending starts before the list is complete.

use crate::http::admin::reply;
use crate::http::negotiation::accepts_gzip;
use crate::service::call::Call;
use crate::service::resources::node::columns::node_columns;
use axum::response::Response;
use bytes::Bytes;
use cvlan_operations as op;
use cvlan_proto::v1::NodeColumns;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::task::{spawn, spawn_blocking};
use cvlan_runtime::http::streamed;
use cvlan_runtime::service::Output;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::{HeaderValue, StatusCode, header};
use std::io::{self, BufWriter, Write};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

/// GET /tenants/{t}/nodes:columns.
pub async fn list(Call { cx, .. }: Call<op::NodeColumnsGet>) -> Result<Response, Problem> {
    let (app, tenant) = (cx.app.clone(), cx.tenant()?);
    let (tenant, total) = (tenant.record.id, tenant.nodes.len() as u64);
    let top_count = cx.query.get("limit").map(|_| cx.query.limit()).transpose()?;
    let tenant_permit = app.quotas.node_columns.acquire(cx.caller()?.session.tenant()).await;
    let permit = app.quotas.node_columns_builds.clone().acquire_owned().await;
    let (head, time, is_gzip) = (cx.head.clone(), cx.read_time(), accepts_gzip(&cx.headers));
    // The queue holds at most one list, so a slow reader does not block other lists from being
    // built.
    let (queue, mut chunks) = unbounded_channel();
    let writing = spawn_blocking(move || {
        let _permits = (tenant_permit, permit);
        write(&node_columns(&app, &head.state, time, tenant, top_count), Queue(queue), is_gzip)
    });
    let (sender, body) = streamed::finite(None);
    spawn(async move {
        while let Some(chunk) = chunks.recv().await {
            sender.send(chunk).await?;
        }
        // Without the end marker, the reader detects that the list is truncated.
        match writing.await {
            Ok(Ok(())) => sender.end().await,
            Ok(Err(_)) | Err(_) => Ok(()),
        }
    });
    let output = Output { total: Some(total), ..cx.read(()) };
    let mut response = reply::bare(StatusCode::OK, &output, body)?;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(header::VARY, HeaderValue::from_static("accept-encoding"));
    if is_gzip {
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    }
    Ok(response)
}

/// The lowest level that uses dynamic Huffman codes, which halves the size of ids.
const LEVEL: Compression = Compression::new(2);
/// Bytes of JSON compressed or sent at a time.
const CHUNK_BYTES: usize = 64 << 10;

fn write(list: &NodeColumns, queue: Queue, is_gzip: bool) -> io::Result<()> {
    if is_gzip {
        let mut json = BufWriter::with_capacity(CHUNK_BYTES, GzEncoder::new(queue, LEVEL));
        serde_json::to_writer(&mut json, list)?;
        json.into_inner()?.finish()?;
    } else {
        let mut json = BufWriter::with_capacity(CHUNK_BYTES, queue);
        serde_json::to_writer(&mut json, list)?;
        json.flush()?;
    }
    Ok(())
}

/// Collects the output of a list. Writes fail once the reader has disconnected.
struct Queue(UnboundedSender<Bytes>);

impl Write for Queue {
    fn write(&mut self, chunk: &[u8]) -> io::Result<usize> {
        let sent = self.0.send(Bytes::copy_from_slice(chunk));
        sent.map(|()| chunk.len()).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
