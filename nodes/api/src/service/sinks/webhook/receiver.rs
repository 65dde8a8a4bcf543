//! Sends one message to a webhook's receiver, and decides what its response means.

use super::message::Message;
use super::settings::WebhookSettings;
use super::signature::Secrets;
use crate::base::blocking::blocking;
use crate::base::causes::request_causes;
use crate::base::clock::now_ms;
use crate::base::proxy;
use crate::security::ca::certificates_read;
use http::StatusCode;
use reqwest::{Certificate, Client, header, redirect};
use std::time::{Duration, SystemTime};

/// The upper end of the range that Standard Webhooks recommends.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(600);
/// A longer response body is not read, and its connection is not reused.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// A response of [`Retry::ForAWhile`] is retried for this long.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(3600);

/// Whether a failed attempt is repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Retry {
    Always,
    /// The status usually concerns the endpoint, as during a deployment or a key rotation. A web application firewall also
    /// uses it for single messages, which must not block later ones forever.
    ForAWhile,
    Never,
}

impl Retry {
    fn of(status: StatusCode) -> Self {
        match status.as_u16() {
            408 | 425 | 429 => Self::Always,
            401 | 403 | 404 | 405 | 407 | 410 | 421 => Self::ForAWhile,
            400..500 => Self::Never,
            _ => Self::Always,
        }
    }
}

#[derive(Debug)]
pub(super) struct Failure {
    /// Contains neither the URL nor the response body.
    pub why: String,
    /// From `Retry-After`; otherwise zero.
    pub retry_after: Duration,
    retry: Retry,
}

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self { why, retry_after: Duration::ZERO, retry: Retry::Always }
    }
}

impl Failure {
    pub fn is_refusal(&self) -> bool {
        self.retry != Retry::Always
    }

    /// Returns true if the message is to be skipped, after it was refused without interruption for this long.
    pub fn is_final(&self, refused_for: Duration) -> bool {
        match self.retry {
            Retry::Always => false,
            Retry::ForAWhile => refused_for >= REFUSAL_TIMEOUT,
            Retry::Never => true,
        }
    }
}

pub(super) struct Receiver<'a> {
    settings: &'a WebhookSettings,
    /// Dropped after a failed connection, so that the next attempt reads the CA certificates again.
    client: Option<Client>,
}

impl<'a> Receiver<'a> {
    pub fn new(settings: &'a WebhookSettings) -> Self {
        Self { settings, client: None }
    }

    /// Makes one attempt, with the current time and the current content of the secret file.
    pub async fn send(&mut self, message: &Message) -> Result<(), Failure> {
        let (settings, client) = (self.settings.clone(), self.client.take());
        let read_files = move || -> Result<_, String> {
            let secrets = settings.secret_file.as_deref().map(Secrets::read).transpose()?;
            Ok((secrets, client.map_or_else(|| build_client(&settings), Ok)?))
        };
        let (secrets, client) = blocking(move || Ok(read_files())).await??;
        let timestamp = now_ms() / 1000;
        let mut request = client
            .post(self.settings.url.clone())
            .header(header::CONTENT_TYPE, "application/json")
            .header("webhook-id", &message.id)
            .header("webhook-timestamp", timestamp);
        if let Some(secrets) = secrets {
            let signature = secrets.sign(&message.id, timestamp, &message.body);
            request = request.header("webhook-signature", signature);
        }
        let mut response =
            request.body(message.body.clone()).send().await.map_err(request_causes)?;
        self.client = Some(client);
        let mut bytes_read = 0;
        while bytes_read < RESPONSE_BYTES_MAX
            && let Ok(Some(chunk)) = response.chunk().await
        {
            bytes_read += chunk.len();
        }
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        let retry_after = response.headers().get(header::RETRY_AFTER);
        let retry_after = retry_after.and_then(|it| it.to_str().ok()).unwrap_or_default();
        let hint = if status.is_redirection() { "; redirects are not followed" } else { "" };
        Err(Failure {
            why: format!("the receiver returned {status}{hint}"),
            retry_after: parse_retry_after(retry_after, SystemTime::now()),
            retry: Retry::of(status),
        })
    }
}

fn build_client(settings: &WebhookSettings) -> Result<Client, String> {
    let mut builder = proxy::client_builder()?.timeout(REQUEST_TIMEOUT).user_agent("cvlan-api");
    // Plain HTTP must also work on a system without CA certificates.
    if settings.ca_file.is_some() || settings.url.scheme() == "http" {
        builder = builder.tls_certs_only(read_ca_file(settings)?);
    }
    builder.redirect(redirect::Policy::none()).build().map_err(request_causes)
}

fn read_ca_file(settings: &WebhookSettings) -> Result<Vec<Certificate>, String> {
    let Some(file) = &settings.ca_file else { return Ok(Vec::new()) };
    let trusted = certificates_read(file).map_err(|error| format!("ca-file: {error}"))?;
    trusted.iter().map(|der| Certificate::from_der(der).map_err(request_causes)).collect()
}

/// Accepts seconds or a date (RFC 9110, section 10.2.3).
fn parse_retry_after(value: &str, now: SystemTime) -> Duration {
    let from_date = || httpdate::parse_http_date(value).ok()?.duration_since(now).ok();
    let delay = value.parse().ok().map(Duration::from_secs).or_else(from_date);
    delay.unwrap_or_default().min(RETRY_AFTER_MAX)
}

/// Reads the files that the settings refer to.
pub fn check_files(settings: &WebhookSettings) -> Result<(), String> {
    settings.secret_file.as_deref().map(Secrets::read).transpose()?;
    read_ca_file(settings).map(drop)
}

/// Sends one message of the type `webhook.test`, regardless of the filter.
pub async fn send_test(settings: &WebhookSettings) -> Result<(), String> {
    // A provider that is already installed stays.
    let _ = crate::base::tls::crypto_provider().install_default();
    Receiver::new(settings).send(&Message::test(now_ms())).await.map_err(|failure| failure.why)
}

#[cfg(test)]
mod tests {
    use crate::service::sinks::webhook::receiver::*;

    #[test]
    fn only_a_refusal_ends_the_retries() {
        for (statuses, is_final_at_once, is_final_later) in [
            (&[301, 307, 408, 429, 500, 503][..], false, false),
            (&[401, 403, 404, 410], false, true),
            (&[400, 409, 413, 422], true, true),
        ] {
            for status in statuses {
                let retry = Retry::of(StatusCode::from_u16(*status).unwrap());
                let failure = Failure { retry, ..String::new().into() };
                let found = [3599, 3600].map(|s| failure.is_final(Duration::from_secs(s)));
                assert_eq!(found, [is_final_at_once, is_final_later], "{status}");
            }
        }
    }

    #[test]
    fn retry_after_is_bounded() {
        let now = httpdate::parse_http_date("Fri, 15 Jan 2027 08:00:00 GMT").unwrap();
        for (value, seconds) in [
            ("7", 7),
            ("18446744073709551615", 600),
            ("Fri, 15 Jan 2027 08:01:30 GMT", 90),
            ("Fri, 15 Jan 2027 07:00:00 GMT", 0),
            ("-1", 0),
            ("", 0),
        ] {
            assert_eq!(parse_retry_after(value, now).as_secs(), seconds, "{value}");
        }
    }
}
