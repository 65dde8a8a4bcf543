//! The health check after an installation: the machine stays connected, and still reaches a peer.

use super::status::AgentStatus;
use super::system::System;
use anyhow::{Result, bail};
use cvlan_link::local::UNREACHED;
use std::time::Duration;

const TIMEOUT_SECONDS: u64 = 45;
/// Consecutive polls, a second apart, at which the machine must be connected.
const STABLE_POLLS: u64 = 10;
/// Maximum number of peers that are pinged before the update.
const WITNESSES_MAX: usize = 5;

/// Returns `None` if the machine is connected and its data plane runs.
pub fn connection_problem(status: Option<&AgentStatus>) -> Option<&'static str> {
    match status.map(|status| (status.connected, status.data_plane.as_deref())) {
        Some((true, Some(checkpoint))) if !checkpoint.is_empty() => None,
        Some((_, None)) => Some("cvland did not run"),
        _ => Some("the machine was not connected"),
    }
}

/// The peers that reply to a ping; `None` if the machine has no path to any peer.
pub fn find_witnesses(system: &impl System) -> Option<Vec<String>> {
    let status = system.status()?;
    status.reachable_peers().next()?;
    let peers = status.reachable_peers().take(WITNESSES_MAX).map(|peer| peer.node_id.clone());
    Some(peers.filter(|node_id| system.ping(node_id)).collect())
}

fn reaches_peers(system: &impl System, witnesses: Option<&[String]>) -> bool {
    match witnesses {
        None => true,
        // Access rules or firewalls block pings, so a handshake counts instead. Offline peers prove nothing.
        Some([]) => system.status().is_some_and(|status| {
            status.reachable_peers().next().is_some()
                || status.peers.iter().all(|peer| peer.path != UNREACHED)
        }),
        Some(witnesses) => witnesses.iter().any(|node_id| system.ping(node_id)),
    }
}

pub fn check(system: &mut impl System, witnesses: Option<&[String]>) -> Result<()> {
    let unstable = |problem| {
        format!("{problem} for {STABLE_POLLS} consecutive seconds within {TIMEOUT_SECONDS} seconds")
    };
    let deadline = system.now() + Duration::from_secs(TIMEOUT_SECONDS);
    let (mut stable, mut reason) = (0, unstable("the machine was not connected"));
    while system.now() < deadline {
        system.sleep(Duration::from_secs(1));
        stable += 1;
        let status = system.status();
        // A rollback would undo the user's `cvlancli down`, and blame the package.
        if status.as_ref().is_some_and(|status| status.connected && status.down.is_some()) {
            if stable >= STABLE_POLLS {
                return Ok(());
            }
        } else if let Some(problem) = connection_problem(status.as_ref()) {
            (stable, reason) = (0, unstable(problem));
        } else if stable >= STABLE_POLLS {
            if reaches_peers(system, witnesses) {
                return Ok(());
            }
            reason = "the peers that were reachable before the update did not reply".to_owned();
        }
    }
    bail!(reason)
}
