//! Warnings about latent problems that an operator must fix: a wrong clock, log time that is ahead,
//! or an expiring certificate. The cluster status, the metrics and the process log report the same
//! warnings.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::security::ca::{InUse, Validity};
use crate::service::{App, Caller, Output};
use cvlan_core::Command;
use cvlan_core::fault::errno_strip;
use cvlan_core::machine::CLOCK_FAR_MS;
use cvlan_core::system::SystemCommand;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const LOOK: Duration = Duration::from_secs(10);
/// Interval at which a persisting warning is logged again.
const AGAIN: Duration = Duration::from_secs(24 * 3600);

/// Formats a time to the second, as in 2026-12-22T03:00:00Z.
fn time(ms: u64) -> String {
    let text = crate::base::clock::rfc3339(ms);
    text.split_once('.').map_or(text.clone(), |(whole, _)| format!("{whole}Z"))
}

/// How far the log's time is ahead of the clock, in ms; 0 if negligible. Log time behind the clock
/// is normal.
pub fn log_ahead_ms(app: &App) -> u64 {
    let clock_ms = now_ms().saturating_add_signed(app.log.status().clock_offset_ms);
    let ahead_ms = app.log.head().time_ms.saturating_sub(clock_ms);
    if ahead_ms > CLOCK_FAR_MS { ahead_ms } else { 0 }
}

/// The certificates in use, by purpose.
pub fn certificates(app: &App) -> Vec<(&'static str, Validity)> {
    let in_use = app.security.certificates.get().into_iter().flatten();
    in_use.filter_map(|one: &InUse| Some((one.purpose, one.validity()?))).collect()
}

/// Returns each current warning with a stable key, because the message may change.
fn found(app: &App) -> Vec<(&'static str, String)> {
    let (mut found, now_ms) = (Vec::new(), now_ms());
    let offset_ms = app.log.status().clock_offset_ms;
    if offset_ms != 0 {
        let theirs = time(now_ms.saturating_add_signed(offset_ms));
        found.push(("clock", format!(
            "this controller's clock reads {}, but most controllers' clocks read {theirs}; \
             correct it. Until then this controller cannot be the leader",
            time(now_ms)
        )));
    }
    if log_ahead_ms(app) > 0 {
        found.push(("log time", format!(
            "the log's time is {}, but the clock reads {}: either the clock was ahead when an \
             event was written, or it is behind now. If the clock is correct, run `cvlanctl log \
             repair-time` to reset the log's time",
            time(app.log.head().time_ms),
            time(now_ms)
        )));
    }
    let browsers = app.security.certificates.get().into_iter().flatten();
    let is_missing = |one: &InUse| one.purpose == "browsers" && one.validity().is_none();
    if app.security.page.is_none() && browsers.into_iter().any(is_missing) {
        let sentence = "the --tls-cert and --tls-key files cannot be used; see this controller's log and \
             fix them. Until then browsers warn about the web UI's certificate";
        found.push(("page certificate", sentence.to_owned()));
    }
    for (purpose, validity) in certificates(app) {
        if validity.ends_soon(now_ms) {
            let ends = if validity.to_ms <= now_ms { "expired on" } else { "expires on" };
            let remedy = match purpose {
                "browsers" if app.security.page.is_none() => "renew the --tls-cert file",
                "ca" => "all other certificates expire with it",
                _ => {
                    "automatic renewal has not succeeded; see this controller's log for the cause"
                }
            };
            let to = time(validity.to_ms);
            found.push((purpose, format!("the certificate for {purpose} {ends} {to}: {remedy}")));
        }
    }
    found
}

/// Returns a message for each problem that an operator must fix, as seen by this member.
pub fn warnings(app: &App) -> Vec<String> {
    let found = found(app).into_iter().map(|(_, sentence)| sentence);
    // These are logged where they occur.
    let page = app.security.page.iter().flat_map(|page| page.faults());
    let step_ca = app.security.step_ca.iter().flat_map(|step_ca| step_ca.faults());
    found.chain(page).chain(step_ca).map(|sentence| errno_strip(&sentence)).collect()
}

/// Logs each warning when it appears, and again daily. Runs until dropped.
pub async fn watch(app: Arc<App>) {
    let mut said: Vec<(&'static str, Instant)> = Vec::new();
    loop {
        let found = found(&app);
        said.retain(|(what, at)| {
            at.elapsed() < AGAIN && found.iter().any(|(still, _)| still == what)
        });
        for (what, sentence) in found {
            if !said.iter().any(|(known, _)| *known == what) {
                tracing::error!("{sentence}");
                said.push((what, Instant::now()));
            }
        }
        sleep(LOOK).await;
    }
}

/// Sets the log's time back to the leader's clock.
pub async fn log_time_repair(app: &App, caller: &Caller) -> Result<Output<()>, Problem> {
    let answer = app.write(caller, Command::System(SystemCommand::RepairTime)).await?;
    Ok(app.written(&answer, ()))
}
