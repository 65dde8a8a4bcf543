//! Responses that are not one JSON document: event streams, exports and files.

use super::{Client, RESPONSE_TIMEOUT};
use crate::api::past::at_refused;
use crate::api::path::path_of;
use crate::failure::Failure;
use cvlan_operations::{BASE, Operation};
use reqwest::{Method, Response, StatusCode, header};
use std::time::Duration;

/// A stream that is idle for this long is dead. A controller may have to read its log before it
/// sends the first byte.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(300);

impl Client {
    /// Fetches a small public file outside the API. Returns `None` if it does not exist.
    pub async fn file(&mut self, path: &str) -> Result<Option<String>, Failure> {
        let build_request = |client: &Self| {
            let url = format!("{}{path}", client.context.url);
            client.https.request(Method::GET, url).timeout(RESPONSE_TIMEOUT)
        };
        let response = self.send_with_failover(build_request, true, None).await?;
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        if !response.status().is_success() {
            return self.read_response(response).await.map(|_| None);
        }
        let body = response.text().await;
        body.map(Some).map_err(|e| Failure::new("answer_broken", format!("{path}: {e}")))
    }

    /// Sends a GET whose response is read in chunks.
    pub async fn stream(
        &mut self,
        operation: impl Operation<Request = ()>,
        accept: &str,
    ) -> Result<Response, Failure> {
        let path = path_of(&operation)?;
        if self.at.is_some() {
            return Err(at_refused());
        }
        self.ensure_access_token().await?;
        self.ensure_checkpoint().await;
        let build_request = |client: &Self| {
            let request =
                client.https.request(Method::GET, format!("{}{BASE}{path}", client.context.url));
            request.header(header::ACCEPT, accept).bearer_auth(client.credential())
        };
        let mut response =
            self.send_with_failover(build_request, true, Some(STREAM_IDLE_TIMEOUT)).await?;
        if response.status() == StatusCode::UNAUTHORIZED && self.api_key.is_empty() {
            self.refresh().await?;
            response =
                self.send_with_failover(build_request, true, Some(STREAM_IDLE_TIMEOUT)).await?;
        }
        if response.status().is_success() {
            return Ok(response);
        }
        match self.read_response(response).await {
            Err(failure) => Err(self.explain_failure(failure).await),
            Ok(_) => Err(Failure::from_response(&self.context.url, StatusCode::OK, b"", None)),
        }
    }
}

/// Returns the next chunk of a stream, or `None` at its end.
pub async fn next_chunk(stream: &mut Response) -> Result<Option<impl AsRef<[u8]> + use<>>, String> {
    match tokio::time::timeout(STREAM_IDLE_TIMEOUT, stream.chunk()).await {
        Ok(chunk_result) => chunk_result.map_err(|e| e.to_string()),
        Err(_) => Err(format!("no data received for {} s", STREAM_IDLE_TIMEOUT.as_secs())),
    }
}
