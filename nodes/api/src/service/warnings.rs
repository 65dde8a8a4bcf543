//! What an operator has to mend though all seems well: a clock that is wrong, the log's time that is
//! ahead, a certificate that ends. Lists of the cluster, metrics and this process's log say the same.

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

/// Between two looks.
const LOOK: Duration = Duration::from_secs(10);
/// What is still so is said again after this.
const AGAIN: Duration = Duration::from_secs(24 * 3600);

/// To the second, as 2026-12-22T03:00:00Z.
fn time(ms: u64) -> String {
    let text = crate::base::clock::rfc3339(ms);
    text.split_once('.').map_or(text.clone(), |(whole, _)| format!("{whole}Z"))
}

/// How far the log's time is ahead of the clock, ms; 0 where that is little. A log that is older than
/// the clock is as it should be.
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

/// A sentence for each, with a word that stays while the sentence changes.
fn found(app: &App) -> Vec<(&'static str, String)> {
    let (mut found, now_ms) = (Vec::new(), now_ms());
    let offset_ms = app.log.status().clock_offset_ms;
    if offset_ms != 0 {
        let theirs = time(now_ms.saturating_add_signed(offset_ms));
        found.push(("clock", format!(
            "this controller's clock says {}, and those of most controllers {theirs}: set it; until then this controller does not lead",
            time(now_ms)
        )));
    }
    if log_ahead_ms(app) > 0 {
        found.push(("log time", format!(
            "the log's time is {}, and the clock says {}: the clock was ahead while an event was written, or is behind now. \
             If the clock is right now, `cvlanctl log repair-time` sets the log's time back",
            time(app.log.head().time_ms),
            time(now_ms)
        )));
    }
    let browsers = app.security.certificates.get().into_iter().flatten();
    let is_missing = |one: &InUse| one.purpose == "browsers" && one.validity().is_none();
    if app.security.page.is_none() && browsers.into_iter().any(is_missing) {
        let sentence = "the files that --tls-cert and --tls-key name cannot be used, as this controller's log says: mend \
                        them; until then browsers warn of the page's certificate";
        found.push(("page certificate", sentence.to_owned()));
    }
    for (purpose, validity) in certificates(app) {
        if validity.ends_soon(now_ms) {
            let ends = if validity.to_ms <= now_ms { "has ended on" } else { "ends on" };
            let remedy = match purpose {
                "browsers" if app.security.page.is_none() => "renew the file that --tls-cert names",
                "ca" => "all others end with it",
                _ => {
                    "it renews itself, and the log of this controller says what keeps it from that"
                }
            };
            let to = time(validity.to_ms);
            found.push((purpose, format!("the certificate for {purpose} {ends} {to}: {remedy}")));
        }
    }
    found
}

/// A sentence for each thing that an operator has to mend, as this member knows it.
pub fn warnings(app: &App) -> Vec<String> {
    let found = found(app).into_iter().map(|(_, sentence)| sentence);
    // The log has these already.
    let page = app.security.page.iter().flat_map(|page| page.faults());
    let step_ca = app.security.step_ca.iter().flat_map(|step_ca| step_ca.faults());
    found.chain(page).chain(step_ca).map(|sentence| errno_strip(&sentence)).collect()
}

/// Until it is dropped: says what there is to mend, and says it again each day.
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
