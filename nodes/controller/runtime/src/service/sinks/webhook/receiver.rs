//! Sends one message to a webhook's receiver, and decides what its response means.

use super::message::Message;
use super::settings::WebhookSettings;
use super::signature::Secrets;
use crate::base::blocking::blocking;
use crate::base::causes::request_causes;
use crate::base::clock::now_ms;
use crate::base::proxy;
use crate::security::address_guard::AddressGuard;
use crate::security::ca::certificates_read;
use cvlan_core::name::sanitize_text;
use cvlan_core::rules::timestamp;
use cvlan_proto::v1::WebhookDelivery;
use http::StatusCode;
use reqwest::{Certificate, Client, header, redirect};
use std::time::{Duration, SystemTime};
use tokio::time::{Instant, timeout, timeout_at};

/// The upper end of the range that Standard Webhooks recommends.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// A guarded client knows only the addresses that were checked, so it must be replaced to follow a change in DNS.
const CLIENT_AGE_MAX: Duration = Duration::from_secs(60);
/// A TLS error can quote the receiver's certificate.
const ERROR_CHARS_MAX: usize = 500;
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
    /// `None` without a response.
    status: Option<StatusCode>,
    retry: Retry,
}

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self { why, retry_after: Duration::ZERO, status: None, retry: Retry::Always }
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

pub(super) struct Attempt {
    pub result: Result<StatusCode, Failure>,
    started_ms: u64,
    duration: Duration,
}

impl Attempt {
    pub fn to_proto(&self, message: &Message, is_retried: bool) -> WebhookDelivery {
        let (result, status, error) = match &self.result {
            Ok(status) => ("delivered", Some(*status), ""),
            Err(failure) if is_retried => ("retrying", failure.status, &*failure.why),
            Err(failure) => ("failed", failure.status, &*failure.why),
        };
        WebhookDelivery {
            time: Some(timestamp(self.started_ms)),
            message_id: message.id.clone(),
            message_type: message.message_type(),
            result: result.to_owned(),
            status: status.map_or(0, |it| it.as_u16().into()),
            error: sanitize_text(error).chars().take(ERROR_CHARS_MAX).collect(),
            duration_ms: self.duration.as_millis() as u32,
        }
    }
}

pub(super) struct Receiver<'a> {
    settings: &'a WebhookSettings,
    /// Dropped after a failed connection, so that the next attempt reads the CA certificates again.
    client: Option<Client>,
    client_built_at: Instant,
}

impl<'a> Receiver<'a> {
    pub fn new(settings: &'a WebhookSettings) -> Self {
        Self { settings, client: None, client_built_at: Instant::now() }
    }

    /// Makes one attempt, with the current time and the current content of the secret file.
    pub async fn send(&mut self, message: &Message, limit: Duration) -> Attempt {
        let started_ms = now_ms();
        let started = Instant::now();
        let result = match timeout(limit, self.post(message)).await {
            Ok(Ok(response)) => read_response(response, started + limit).await,
            Ok(Err(why)) => Err(why.into()),
            Err(_) => Err(format!("no response within {} s", limit.as_secs()).into()),
        };
        Attempt { result, started_ms, duration: started.elapsed() }
    }

    async fn read_secrets(&self) -> Result<Option<Secrets>, String> {
        if let Some(resource) = &self.settings.resource {
            return Secrets::parse(&resource.secret).map(Some);
        }
        let file = self.settings.secret_file.clone();
        blocking(move || Ok(file.as_deref().map(Secrets::read).transpose())).await?
    }

    /// Every request of a tenant's webhook passes the address guard here.
    async fn take_client(&mut self) -> Result<Client, String> {
        if let Some(client) = self.client.take()
            && self.client_built_at.elapsed() < CLIENT_AGE_MAX
        {
            return Ok(client);
        }
        self.client_built_at = Instant::now();

        let Some(record) = self.settings.record() else {
            let settings = self.settings.clone();
            return blocking(move || Ok(build_client(&settings))).await?;
        };
        let guard = AddressGuard {
            ca_certificate: &record.settings.ca_certificate,
            allows_private_addresses: record.settings.allows_private_addresses,
        };
        guard.build_client(&self.settings.url).await.map_err(|error| error.to_string())
    }

    async fn post(&mut self, message: &Message) -> Result<reqwest::Response, String> {
        let secrets = self.read_secrets().await?;
        let client = self.take_client().await?;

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
        let response = request.body(message.body.clone()).send().await.map_err(request_causes)?;
        self.client = Some(client);
        Ok(response)
    }
}

/// The status counts even if the body does not end by the deadline.
async fn read_response(
    mut response: reqwest::Response,
    deadline: Instant,
) -> Result<StatusCode, Failure> {
    let mut bytes_read = 0;
    while bytes_read < RESPONSE_BYTES_MAX
        && let Ok(Ok(Some(chunk))) = timeout_at(deadline, response.chunk()).await
    {
        bytes_read += chunk.len();
    }
    let status = response.status();
    if status.is_success() {
        return Ok(status);
    }
    let retry_after = response.headers().get(header::RETRY_AFTER);
    let retry_after = retry_after.and_then(|it| it.to_str().ok()).unwrap_or_default();
    let hint = if status.is_redirection() { "; redirects are not followed" } else { "" };
    Err(Failure {
        why: format!("the receiver returned {status}{hint}"),
        retry_after: parse_retry_after(retry_after, SystemTime::now()),
        status: Some(status),
        retry: Retry::of(status),
    })
}

fn build_client(settings: &WebhookSettings) -> Result<Client, String> {
    let mut builder = proxy::client_builder()?.user_agent("cvlan-api");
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
    let attempt = Receiver::new(settings).send(&Message::test(now_ms()), REQUEST_TIMEOUT).await;
    attempt.result.map(drop).map_err(|failure| failure.why)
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
