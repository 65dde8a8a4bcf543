//! The tokens that a login or a refresh returns.

use crate::api::context_store::Context;
use crate::clock::now_s;
use crate::failure::Failure;
use reqwest::StatusCode;
use serde_json::Value;

pub(super) struct Session {
    access: String,
    refresh: String,
    expires_s: u64,
    /// The pin of the active CA, if it has changed since the first login.
    ca_pin: Option<String>,
}

impl Session {
    /// Parses the LoginResponse of the controller at `url`.
    pub(super) fn parse(url: &str, body: &Value) -> Result<Self, Failure> {
        let text =
            |name: &str| body.get(name).and_then(Value::as_str).unwrap_or_default().to_owned();
        let life_s = text("expiresInSeconds").parse::<u64>().unwrap_or_default();
        let (access, refresh, expires_s) =
            (text("accessToken"), text("refreshToken"), now_s() + life_s);
        if access.is_empty() || refresh.is_empty() {
            return Err(Failure::from_response(url, StatusCode::OK, b"", None));
        }
        let ca_pin = Some(text("caFingerprint")).filter(|pin| !pin.is_empty());
        Ok(Self { access, refresh, expires_s, ca_pin })
    }

    pub(super) fn save_to(&self, context: &mut Context) {
        context.access_token.clone_from(&self.access);
        context.refresh_token.clone_from(&self.refresh);
        context.access_expires_s = self.expires_s;
        context.ca_pin = self.ca_pin.clone().unwrap_or_else(|| context.ca_pin.clone());
    }
}
