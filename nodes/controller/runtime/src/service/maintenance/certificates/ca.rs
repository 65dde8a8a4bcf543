//! Rotates the cluster's certificate authority and retires the former one.
//!
//! ```text
//!  replace ─► new key, sealed in the log ─► every member installs it (http/peer/certificates.rs) and signs with it
//!  a machine or vrouter names the new CA in its renewal ─► CaLearned     all trust the new CA ─► retire
//! ```

use crate::base::problem::Problem;
use crate::security::ca::Ca;
use crate::security::cluster_keys::Secrets;
use crate::service::App;
use crate::service::maintenance::certificates::step_ca::Issued;
use crate::service::maintenance::tokens;
use cvlan_core::crypto::ca::CaLearner;
use cvlan_core::member::MemberCommand;
use cvlan_core::system::SystemCommand;
use cvlan_core::vrouter::VRouterCommand;
use cvlan_core::{Command, Meta, Rules};
use cvlan_proto::v1::{self, CaPins, CaRecord};
use cvlan_raft::CommandResponse;
use http::StatusCode;

/// Builds the log's record of a CA.
pub fn record(certificate: &[u8]) -> Result<CaRecord, Problem> {
    let fingerprint = Ca::read(certificate).map_err(Problem::internal)?.fingerprint();
    Ok(CaRecord { certificate: certificate.to_vec(), fingerprint })
}

/// Stops trusting the former CA, and deletes the tokens that pin it.
pub async fn retire_former(
    app: &App,
    meta: Meta,
    force: bool,
) -> Result<CommandResponse<Rules>, Problem> {
    let replaced_ms = app.log.head().state.system.ca.former.as_ref().map(|ca| ca.replaced_ms);
    let response =
        app.command(meta.clone(), Command::System(SystemCommand::CaRetire { force })).await?;
    // The authority is retired in any case, and no machine can join with these tokens.
    if let Some(replaced_ms) = replaced_ms
        && let Err(problem) = revoke_tokens(app, meta, replaced_ms).await
    {
        tracing::warn!(
            "some tokens of the former certificate authority no longer work, but could not be \
             deleted automatically: {}. Delete registration tokens with `cvlanctl token delete`. \
             For a vrouter or controller that never joined, run `cvlanctl vrouter remove` or \
             `cvlanctl cluster remove`",
            problem.detail
        );
    }
    Ok(response)
}

/// Deletes the unused tokens of machines, vrouters and controllers that pin the retired authority.
async fn revoke_tokens(app: &App, retirement: Meta, replaced_ms: u64) -> Result<(), Problem> {
    // The leader accepts these commands from another controller only on behalf of a user or an API key.
    let meta = Meta {
        actor: retirement.actor,
        request_id: retirement.request_id,
        source: retirement.source,
        reason: "its token pins the former certificate authority, which is retired".to_owned(),
        ..Meta::default()
    };
    let (state, mut removals) = (app.log.head().state.clone(), Vec::new());
    for vrouter in state.vrouters.values() {
        if vrouter.joined.is_none() && vrouter.admission.admitted_ms <= replaced_ms {
            let command = Command::Vrouter(VRouterCommand::Remove { id: vrouter.id });
            removals.push((command, vrouter.revision));
        }
    }
    for member in state.members.values().filter(|member| !member.has_joined()) {
        if member.admission.as_ref().is_some_and(|admission| admission.admitted_ms <= replaced_ms) {
            let command = Command::Member(MemberCommand::Remove { id: member.id });
            removals.push((command, member.revision));
        }
    }
    let mut result = tokens::delete_of_former_ca(app, replaced_ms, &meta).await;
    for (command, revision) in removals {
        // The revision check protects a program that joins in the meantime.
        let meta = Meta { if_revision: Some(revision.0), ..meta.clone() };
        result = result.and(app.command(meta, command).await.map(drop));
    }
    result
}

/// The response to a renewal. Call [`record_trust_on_renewal`] first: it brings the log up to date if the sender names another authority.
///
/// An authority that the log lacks was lost by a restore. The response retires it, because no administrator could.
pub fn renew_response(
    app: &App,
    secrets: &Secrets,
    body: &v1::RenewRequest,
    issued: Issued,
) -> v1::RenewResponse {
    let mut ca = app.log.head().state.system.ca.pins();
    if let Some(named) = &body.ca_fingerprint {
        let own = secrets.signer.ca().fingerprint();
        let pins =
            ca.get_or_insert_with(|| CaPins { trusted: vec![own.clone()], retired: Vec::new() });
        if *named != own && !pins.trusted.contains(named) && !pins.retired.contains(named) {
            pins.retired.push(named.clone());
        }
    }
    v1::RenewResponse { certificate: issued.certificate, ca_chain: issued.chain, ca }
}

/// Records that the sender trusts the new CA, if its renewal request says so.
pub async fn record_trust_on_renewal(
    app: &App,
    secrets: &Secrets,
    learner: CaLearner,
    body: &v1::RenewRequest,
) -> Result<(), Problem> {
    let Some(named) = &body.ca_fingerprint else { return Ok(()) };
    if *named == secrets.signer.ca().fingerprint() {
        return record_trust(app, learner).await;
    }
    // The sender may have learned of the new CA from a member that is ahead of this one.
    app.linearize().await?;
    if *named != app.log.head().state.system.ca.fingerprint {
        return Ok(());
    }
    let detail = "this controller is still loading the new certificate authority; try again";
    Err(Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "ca_not_ready", detail, 1))
}

/// Like [`record_trust_on_renewal`], for a machine or vrouter that joined with a token. The token pins the CA by
/// the SHA-256 of its SubjectPublicKeyInfo.
pub async fn record_trust_on_join(
    app: &App,
    secrets: &Secrets,
    learner: CaLearner,
    pin: &[u8],
) -> Result<(), Problem> {
    match secrets.signer.ca().spki_sha256() == *pin {
        true => record_trust(app, learner).await,
        false => Ok(()),
    }
}

/// Records in the log that `learner` no longer needs the former CA.
pub async fn record_trust(app: &App, learner: CaLearner) -> Result<(), Problem> {
    if app.log.head().state.system.ca.former.is_none() {
        return Ok(());
    }
    let command = Command::System(SystemCommand::CaLearn { learner });
    app.command(Meta::default(), command).await.map(drop)
}
