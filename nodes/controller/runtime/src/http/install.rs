//! `GET /install/NAME`: serves the files that a new machine fetches before it enrols. The
//! controller's package installs them, and they contain no secrets. Both the admin and the agent
//! listener serve them.

use crate::base::problem::Problem;
use crate::http::body::CHUNK_BYTES;
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::stream;
use http::{HeaderValue, Method, header};
use std::path::{Path, PathBuf};
use tokio::fs::File;
use tokio::io::{AsyncReadExt, Take};

pub const PATH: &str = "/install/";

/// Returns the files' directory for a program in `bin/`: /usr/share/cvlan/install for
/// /usr/bin/cvlan-api.
pub fn install_dir(program: &Path) -> PathBuf {
    let prefix = program.parent().and_then(Path::parent).unwrap_or(Path::new("/usr"));
    prefix.join("share/cvlan/install")
}

/// Serves one file from the directory.
pub async fn serve(dir: &Path, method: &Method, name: &str) -> Result<Response, Problem> {
    if !matches!(*method, Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed(PATH, "GET, HEAD".to_owned()));
    }
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._+~-".contains(c);
    let is_name = !name.starts_with('.') && name.chars().all(is_plain);
    let opened = if is_name { open(&dir.join(name)).await } else { None };
    let Some((file, length)) = opened else {
        let detail = format!("install file {name:?} not found on this controller");
        return Err(Problem::not_found("file_not_found", detail));
    };
    let body = match *method {
        Method::HEAD => Body::empty(),
        _ => Body::from_stream(stream::try_unfold(file, next_chunk)),
    };
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_LENGTH, length.into());
    let kind = HeaderValue::from_static("application/octet-stream");
    headers.insert(header::CONTENT_TYPE, kind);
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    Ok(response)
}

/// Opens a regular file, and returns it with its current length.
async fn open(path: &Path) -> Option<(Take<File>, u64)> {
    let file = File::open(path).await.ok()?;
    let metadata = file.metadata().await.ok()?;
    metadata.is_file().then(|| (file.take(metadata.len()), metadata.len()))
}

/// Reads the next chunk of the file, and returns it with the remainder.
async fn next_chunk(mut file: Take<File>) -> std::io::Result<Option<(Bytes, Take<File>)>> {
    let mut next_chunk = Vec::with_capacity(CHUNK_BYTES);
    let is_end = file.read_buf(&mut next_chunk).await? == 0;
    Ok((!is_end).then(|| (next_chunk.into(), file)))
}
