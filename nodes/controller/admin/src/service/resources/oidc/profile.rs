//! Reads the display name and the e-mail address of a login, and records them after it.

use super::claims::{identifier_claim, text_claim};
use cvlan_core::id::UserId;
use cvlan_core::name::text_check;
use cvlan_core::provider::Provider;
use cvlan_core::provider::login::EmailClaim;
use cvlan_core::provider::profile::clean_display_name;
use cvlan_core::user::UserCommand;
use cvlan_core::{Command, CommandEnvelope, Meta};
use cvlan_runtime::security::auth::external_jwt::{ExternalClaims, claim_values};
use cvlan_runtime::service::App;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long a login waits for its profile to be stored.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default, Serialize, Deserialize)]
pub(super) struct ProfileClaims {
    /// Empty if the provider sent none.
    display_name: String,
    pub email: Option<EmailClaim>,
}

impl ProfileClaims {
    /// `sources` are the ID token, which takes precedence, and the userinfo response.
    pub fn read(provider: &Provider, sources: [&ExternalClaims; 2]) -> Self {
        let text =
            |name: &str| sources.iter().find_map(|it| text_claim(it, name)).unwrap_or_default();
        let mut display_name = clean_display_name(text("name"));
        if display_name.is_empty() {
            display_name = clean_display_name(&[text("given_name"), text("family_name")].join(" "));
        }
        // An administrator who has chosen another name claim may distrust `email`.
        let reads_email = ["", "preferred_username"].contains(&provider.name_claim.as_str());
        let email = read_email(sources).filter(|_| reads_email);
        Self { display_name, email }
    }

    /// A failure does not fail the login, which needs no leader. The next login tries again.
    pub async fn record(self, app: &App, meta: Meta, provider: &Provider, id: UserId) {
        let email = self.email.filter(|it| it.is_verified && !it.is_name_claim);
        let email_hash = email.map(|it| provider.name_hash(&it.address)).unwrap_or_default();
        let report = UserCommand::ReportProfile { id, display_name: self.display_name, email_hash };
        let envelope = CommandEnvelope { meta, command: Command::User(report) };
        let head = app.log.head();
        if !App::dry_run_envelope(&head, &envelope).is_ok_and(|after| after.seq != head.seq) {
            return;
        }
        let write = app.command(envelope.meta, envelope.command);
        if !tokio::time::timeout(RECORD_TIMEOUT, write).await.is_ok_and(|it| it.is_ok()) {
            tracing::debug!(user = id.text(), "cannot record a user's profile");
        }
    }
}

fn read_email(sources: [&ExternalClaims; 2]) -> Option<EmailClaim> {
    let address = sources.iter().find_map(|it| text_claim(it, "email"))?;
    text_check("the address", address).ok()?;
    // A source that has another address does not verify this one.
    let agreeing =
        sources.iter().filter(|it| text_claim(it, "email").is_none_or(|own| own == address));
    let verdicts: Vec<String> =
        agreeing.flat_map(|it| claim_values(it.get("email_verified"))).collect();
    let is_name_claim =
        sources.iter().find_map(|it| match identifier_claim(it, "preferred_username") {
            Some(_) => Some(false),
            None => text_claim(it, "email").map(|_| true),
        })?;
    Some(EmailClaim {
        address: address.to_owned(),
        is_verified: !verdicts.is_empty() && verdicts.iter().all(|it| it == "true"),
        is_name_claim,
    })
}
