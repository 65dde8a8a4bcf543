//! Takes over another control server's network: first its nodes and rules, then the Noise key that lets its clients connect.

use crate::service::call::{Call, Reply};
use crate::service::planning::planning_context;
use cvlan_core::Command;
use cvlan_core::change::ChangeCommand;
use cvlan_core::change::takeover::{ADDED, KEPT, execute, report_item};
use cvlan_core::rules::LEVEL_9;
use cvlan_core::settings::Scratch;
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_runtime::base::analysis_pool::Lane;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::security::auth::password;
use cvlan_runtime::service::agents::apps::{import_noise_key, noise_keys};
use cvlan_runtime::service::policy::write_checks::check_dry_run;
use cvlan_runtime::service::{App, Caller, Output};

fn parse_noise_key(bytes: &[u8]) -> Result<Option<[u8; 32]>, Problem> {
    if bytes.is_empty() {
        return Ok(None);
    }

    let invalid = |_| Problem::invalid("body_invalid", "noiseKey must have 32 bytes");
    Ok(Some(bytes.try_into().map_err(invalid)?))
}

pub async fn take_over(
    Call { cx, body: request, .. }: Call<op::NetworkTakeOver>,
) -> Reply<v1::TakeoverReport> {
    let app = &cx.app;
    let caller = cx.caller()?;
    let tenant = cx.tenant_id();
    let noise_key = parse_noise_key(&request.noise_key)?;

    let network =
        request.network.ok_or_else(|| Problem::invalid("body_invalid", "network is required"))?;
    // The password is discarded, so new users cannot log in until an administrator sets one.
    let password_hash = app.security.auth.passwords.hash(password::generate()).await?;
    let command = ChangeCommand::Takeover {
        tenant,
        network: Box::new(network.clone()),
        password_hash: password_hash.clone(),
    };

    let head = app.newest_head().await?;
    let mut scratch = Scratch::new(&head.state, &planning_context(app, &head), &App::meta(caller)?);
    let rehearsal = app.analyses.run(tenant, Lane::of_change(request.dry_run), move || {
        execute(&mut scratch, tenant, &network, &password_hash).map(|items| (items, scratch.state))
    });
    let (mut items, after) = rehearsal.await??;
    if let Some(key) = &noise_key {
        let action = if noise_keys(app)?.contains(key) { KEPT } else { ADDED };
        items.push(report_item(action, "noise_key", "", ""));
    }
    let report = v1::TakeoverReport { items };
    if request.dry_run {
        check_dry_run(app, head.clone(), after, tenant).await?;
        return Ok(Output::read(&head, report));
    }

    // A repeated request has to reach the second write, so neither uses the idempotency key.
    let caller = Caller { idempotency: None, if_revision: None, ..caller.clone() };
    app.require_level(LEVEL_9)?;
    let response = app.write(&caller, Command::Change(command)).await?;
    if let Some(key) = noise_key {
        import_noise_key(app, &caller, key).await?;
    }
    Ok(app.written(&response, report))
}
