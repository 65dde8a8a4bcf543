//! Requests that the `policy` commands share, and their fallbacks for controllers of earlier versions.

use crate::api::client::Client;
use crate::api::older_controller::is_unknown_request;
use crate::commands::policy::file::PolicyFile;
use crate::commands::token::parse_seconds;
use crate::failure::Failure;
use crate::output::print::number;
use clap::Args;
use cvlan_core::released_text::refuses_field;
use serde_json::{Value, json};

/// Options of every command that changes the policy.
#[derive(Args, Default)]
pub struct ChangeOptions {
    /// Roll the change back after this time, unless it is confirmed with `policy confirm`: 5m
    #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
    confirm_within: Option<u64>,
    /// Do not prompt; only deletions have a prompt
    #[arg(short, long)]
    pub yes: bool,
}

impl ChangeOptions {
    /// Adds the rollback timer to a request. Earlier controllers accept a request without a timer.
    pub fn with_rollback_timer(&self, mut request: Value) -> Value {
        if let (Some(seconds), Some(fields)) = (self.confirm_within, request.as_object_mut()) {
            fields.insert("confirmWithinSeconds".to_owned(), seconds.to_string().into());
        }
        request
    }
}

/// Replaces the error of a request that needs subnets, if the controller does not support them.
pub async fn explain_unsupported(client: &mut Client, path: &str, failure: Failure) -> Failure {
    if !failure.is_rejection() || failure.is_uncertain() {
        return failure;
    }
    // Builds with and without subnets can have the same version number. A newer one rejects the
    // value, not the field.
    match client.post(&format!("{path}/preview"), Some(json!({"routers": ""}))).await {
        Err(probe) if is_unknown_request(&probe) => {
            let detail = format!(
                "the controller at {} is too old for `subnets`, `routers`, `tagOwners`, and the selectors subnet: and internet",
                client.context.url
            );
            Failure { detail, ..failure }.hint("upgrade all controllers of the cluster")
        }
        _ => failure,
    }
}

/// Replaces the policy with a file's, and returns the new policy.
pub async fn put_file(
    client: &mut Client,
    path: &str,
    file: &PolicyFile,
    options: &ChangeOptions,
) -> Result<Value, Failure> {
    let mut result = client.put(path, options.with_rollback_timer(file.body.clone())).await;
    if result.as_ref().is_err_and(rejects_base) {
        let current = client.get(path).await?;
        if let Some(detail) = file.stale_reason(&current) {
            return Err(Failure::new("policy_stale", detail).hint(STALE_HINT));
        }
        client.expect_revision(number(&current, "revision"));
        result = client.put(path, options.with_rollback_timer(file.body_without_base())).await;
    }
    annotate_failure(client, path, file, result).await
}

/// Returns the effect that a file would have.
pub async fn preview_file(
    client: &mut Client,
    path: &str,
    file: &PolicyFile,
) -> Result<Value, Failure> {
    let preview = format!("{path}/preview");
    let mut result = client.post(&preview, Some(file.body.clone())).await;
    if result.as_ref().is_err_and(rejects_base) {
        result = client.post(&preview, Some(file.body_without_base())).await;
    }
    annotate_failure(client, path, file, result).await
}

const STALE_HINT: &str =
    "repeat your edit on the output of `cvlanctl policy show -o yaml`, or overwrite with --force";

/// Returns true if an older controller, which does not compare revisions, rejected the `base`
/// field.
fn rejects_base(failure: &Failure) -> bool {
    is_unknown_request(failure) && refuses_field(&failure.detail, "base")
}

/// Adds the line number, or another cause, to a failure.
async fn annotate_failure(
    client: &mut Client,
    path: &str,
    file: &PolicyFile,
    result: Result<Value, Failure>,
) -> Result<Value, Failure> {
    match result.map_err(|failure| file.with_line_number(failure)) {
        Err(failure) if failure.code == "policy_stale" => Err(failure.hint(STALE_HINT)),
        Err(failure) if file.needs_subnets() => {
            Err(explain_unsupported(client, path, failure).await)
        }
        result => result,
    }
}
