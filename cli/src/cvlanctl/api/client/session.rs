//! Logins, and the tokens of a session.

use super::Client;
use super::send::wait_for_retry;
use crate::api::context_store::Context;
use crate::api::parsed::Parsed;
use crate::clock::now_s;
use crate::failure::Failure;
use crate::output::print::print_message;
use cvlan_operations::{AccountGet, AuthLogout, AuthRefresh, Operation};
use cvlan_proto::v1::{LoginResponse, RefreshRequest};
use reqwest::StatusCode;

/// An access token that expires within this margin is refreshed.
const ACCESS_MARGIN_S: u64 = 30;

impl Client {
    /// Sends credentials, and saves the session.
    pub async fn start_session<O: Operation<Response = LoginResponse>>(
        &mut self,
        operation: O,
        request: &O::Request,
    ) -> Result<Parsed<LoginResponse>, Failure> {
        self.context.clear_session();
        let session = self.call_once(operation, request).await?;
        self.check_session(&session)?;
        self.update_context(|c| save_session(&session, c))?;
        Ok(session)
    }

    /// Returns the bearer token for requests; empty if there is none yet.
    pub(super) fn credential(&self) -> &str {
        if self.api_key.is_empty() { &self.context.access_token } else { &self.api_key }
    }

    pub(super) async fn ensure_access_token(&mut self) -> Result<(), Failure> {
        if !self.api_key.is_empty() {
            return Ok(());
        }
        if self.context.refresh_token.is_empty() {
            // A trust's session has only an access token.
            if !self.context.access_token.is_empty() && self.context.access_expires_s > now_s() {
                return Ok(());
            }
            return Err(self.origin.credentials_missing());
        }
        if self.context.access_expires_s > now_s() + ACCESS_MARGIN_S {
            return Ok(());
        }
        self.refresh().await
    }

    /// Connects before the password prompt, so that a closed port or a wrong CA is reported early.
    pub async fn check_connection(&mut self) -> Result<(), Failure> {
        match self.call_once(AccountGet, &()).await {
            Err(failure) if !failure.is_rejection() => Err(failure),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Exchanges the refresh token for a new access token.
    pub async fn refresh(&mut self) -> Result<(), Failure> {
        self.context.access_token.clear();
        let request = self.refresh_request();
        let mut retries = 0;
        // A refresh changes nothing at the controller, so it needs no idempotency key.
        let session = loop {
            match self.call_once(AuthRefresh, &request).await {
                Err(failure) if wait_for_retry(&failure, &mut retries).await => {}
                result => break result?,
            }
        };
        self.check_session(&session)?;
        // Another command may have logged in to this context meanwhile.
        self.try_update_context(|c| {
            if c.refresh_token == request.refresh_token {
                save_session(&session, c);
            }
        });
        Ok(())
    }

    /// Ends the session on the controller and locally.
    pub async fn logout(&mut self) -> Result<(), Failure> {
        if !self.context.refresh_token.is_empty() {
            match self.call_once(AuthLogout, &self.refresh_request()).await {
                Ok(_) => {}
                Err(failure) if failure.code == "session_invalid" => {}
                Err(failure) if failure.code == "no_leader" => {
                    print_message(
                        "warning: the cluster has no leader, so the logout is not recorded, and \
                         controllers may accept this session until it expires; if it may be \
                         stolen, run `cvlanctl user logout NAME` once a leader is elected",
                    );
                }
                Err(failure) => return Err(failure),
            }
        }
        self.update_context(Context::clear_session)
    }

    fn refresh_request(&self) -> RefreshRequest {
        RefreshRequest { refresh_token: self.context.refresh_token.clone() }
    }

    fn check_session(&self, session: &LoginResponse) -> Result<(), Failure> {
        if session.access_token.is_empty() || session.refresh_token.is_empty() {
            return Err(Failure::from_response(&self.context.url, StatusCode::OK, b"", None));
        }
        Ok(())
    }
}

fn save_session(session: &LoginResponse, context: &mut Context) {
    context.access_token.clone_from(&session.access_token);
    context.refresh_token.clone_from(&session.refresh_token);
    context.access_expires_s = now_s() + session.expires_in_seconds;
    // The active CA may have changed since the first login.
    if let Some(pin) = session.ca_fingerprint.clone().filter(|pin| !pin.is_empty()) {
        context.ca_pin = pin;
    }
}
