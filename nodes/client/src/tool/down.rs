//! `cvlancli down` and `cvlancli up`.

use super::format_duration;
use super::set::ask_host;
use crate::ctrl::status::DaemonLocation;
use crate::cvland::{DOWN_DURATION_MAX, release_service_block};
use crate::preferences::HostRequest;
use anyhow::{Context, Result, bail, ensure};
use jiff::SignedDuration;
use std::io::Write;
use std::process::Command;
use std::time::Duration;

pub fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let duration = text.parse::<SignedDuration>().ok().and_then(|it| Duration::try_from(it).ok());
    let is_in_range = |it: &Duration| (Duration::from_secs(1)..=DOWN_DURATION_MAX).contains(it);
    duration.filter(is_in_range).ok_or("write a duration from 1s to 24h, such as 90s, 10m or 1h30m")
}

pub async fn down(daemon: &DaemonLocation, duration: Option<Duration>) -> Result<()> {
    let seconds = duration.map(|duration| duration.as_secs());
    let until = match (ask_host(daemon, HostRequest::Down { seconds }).await?, seconds) {
        (Some(_), Some(seconds)) => format!("for {}", format_duration(seconds * 1_000)),
        (Some(_), None) => "until `cvlancli up`".to_owned(),
        (None, Some(_)) => {
            bail!(
                "cvland does not respond, so it could not bring the tunnel up again later; omit --for"
            )
        }
        (None, None) => {
            stop_failed_service(daemon).await?;
            "until you run `cvlancli up` or reboot. cvland did not respond, so it was stopped"
                .to_owned()
        }
    };
    let _ = writeln!(
        std::io::stderr(),
        "The tunnel is down {until}. All traffic uses the local network, unencrypted."
    );
    Ok(())
}

pub async fn up(daemon: &DaemonLocation) -> Result<()> {
    if ask_host(daemon, HostRequest::Up).await?.is_none() {
        ensure!(
            daemon.can_manage_service(),
            "the agent does not respond; start cvland and cvlan-ctrl, or run this command with sudo"
        );
        systemctl("start").context(
            "cannot start cvland, and private traffic is blocked again; see `journalctl -u \
                 cvland`",
        )?;
        ask_host(daemon, HostRequest::Up)
            .await?
            .context("cvland does not respond; see `journalctl -u cvland`")?;
    }
    Ok(())
}

/// Each start of the unit would install the block again.
async fn stop_failed_service(daemon: &DaemonLocation) -> Result<()> {
    ensure!(
        daemon.can_manage_service(),
        "the agent does not respond; run this command with sudo. Without systemd, `cvland \
         --clean-up` unblocks the traffic that a stopped cvland has left blocked"
    );
    systemctl("stop")?;
    release_service_block().await
}

fn systemctl(action: &str) -> Result<()> {
    let status =
        Command::new("systemctl").args([action, "cvland"]).status().context("systemctl")?;
    ensure!(status.success(), "cannot {action} cvland");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_needs_a_unit_and_is_bounded() {
        for (text, seconds) in [
            ("90s", Some(90)),
            ("1h30m", Some(5_400)),
            ("10 minutes", Some(600)),
            ("10", None),
            ("0s", None),
            ("-5m", None),
            ("25h", None),
        ] {
            assert_eq!(parse_duration(text).ok().map(|it| it.as_secs()), seconds, "{text}");
        }
    }
}
