//! Reports this machine's faults and a summary of its peer paths to the controller.

use super::Shared;
use super::gateway_reach::GatewayReach;
use cvlan_core::fault::{
    CONNECTIONS_EXHAUSTED, FORWARDING_BLOCKED, IPV6_OFF, NETWORK_DOWN, TUNNEL_DOWN, new_fault,
    rules_unenforced,
};
use cvlan_link::controller::ControllerClient;
use cvlan_link::local::{self, DIRECT, PeerState, RELAYED, StatusQuestion, UNREACHED, Warning};
use cvlan_link::store::StoreError;
use cvlan_proto::v1;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

/// Interval between fault checks.
const LOOK: Duration = Duration::from_secs(1);
/// Number of polls between path summaries.
const PATHS: u32 = 20;
/// A data daemon that merely restarts is back within this time.
const RESTART_MAX: Duration = Duration::from_secs(2);
/// Consecutive status timeouts after which the data daemon counts as hung. A single one may be
/// caused by a large change.
const UNANSWERED: u32 = 2;
/// Flap damping: a cleared fault is still reported for this long. The hold time doubles on each
/// recurrence, so a flapping link causes no repeated failover.
const HOLD_FIRST: Duration = Duration::from_secs(3);
const HOLD_MAX: Duration = Duration::from_secs(30);
/// A fault that was absent for this long counts as new.
const FORGET: Duration = Duration::from_secs(30);
/// Maximum number of tracked faults.
const KNOWN_MAX: usize = 32;
/// Maximum numbers of peer names, warnings and faults in a report.
const UNREACHED_MAX: usize = 16;
const WARNINGS_MAX: usize = 8;
const FAULTS_MAX: usize = 8;
/// Code of a warning that is only shown locally.
const NETWORK_IS_OWN: &str = "network_is_own";

/// Keeps `health` up to date. Returns only if the local state cannot be read.
pub(crate) async fn watch(
    shared: &Shared,
    controller: &ControllerClient,
    health: &watch::Sender<v1::Health>,
) -> StoreError {
    let (mut looks, mut unanswered, mut faults) = (0, 0, Faults::default());
    let mut gateway = GatewayReach::default();
    loop {
        sleep(LOOK).await;
        looks += 1;
        let trouble = shared.cvland_trouble.borrow().clone();
        let mut now = health.borrow().clone();
        if let Some((fault, since)) = trouble {
            if since.elapsed() >= RESTART_MAX {
                now.faults = faults.update(vec![fault], Instant::now());
            }
        } else if let Some(status) =
            shared.cvland_status(StatusQuestion { without_peers: looks < PATHS }).await
        {
            unanswered = 0;
            let own = || shared.store.borrow().position().ok()?.own;
            let found = status.warnings.iter().filter_map(fault_of).take(FAULTS_MAX);
            let found = found.chain(rules_fault(&status, own));
            let mut found: Vec<v1::Fault> = found.collect();
            // An older data daemon reports the gateway's state only with the full peer list.
            found.extend(match looks < PATHS && status.gateway.is_empty() {
                true => gateway.fault.clone(),
                false => gateway.check(shared, controller, &status).await,
            });
            let is_ipv6_off = status.warnings.iter().any(|warning| warning.code == IPV6_OFF);
            if shared.is_ipv6_off.replace(is_ipv6_off) != is_ipv6_off {
                shared.altered.send_replace(());
            }
            if looks >= PATHS {
                looks = 0;
                now = match summary(shared, status) {
                    Ok(now) => now,
                    Err(error) => return error,
                };
            }
            now.ipv6_off = is_ipv6_off.then_some(true);
            found.extend(shared.upgrade.faults());
            now.faults = faults.update(found, Instant::now());
        } else {
            unanswered += 1;
            if unanswered >= UNANSWERED {
                let detail =
                    "cvland (the data plane) is not responding: restart it".to_owned();
                let fault = new_fault(TUNNEL_DOWN, detail);
                now.faults = faults.update(vec![fault], Instant::now());
            }
        }
        health.send_if_modified(|known| {
            let changed = *known != now;
            *known = now;
            changed
        });
    }
}

/// The fault for a warning about networks behind this machine, or about a full connection table.
fn fault_of(warning: &Warning) -> Option<v1::Fault> {
    let code = match warning.code.as_str() {
        CONNECTIONS_EXHAUSTED => CONNECTIONS_EXHAUSTED,
        _ if warning.networks.is_empty() => return None,
        "network_down" | "network_unreachable" => NETWORK_DOWN,
        _ => FORWARDING_BLOCKED,
    };
    let (detail, networks) = (warning.detail.clone(), warning.networks.clone());
    Some(v1::Fault { networks, ..new_fault(code, detail) })
}

/// Returns a fault if access rules exist but the data daemon cannot enforce them, because it was
/// not restarted after an upgrade.
fn rules_fault(
    status: &local::Status,
    own: impl FnOnce() -> Option<v1::Self_>,
) -> Option<v1::Fault> {
    if status.keeps_rules {
        return None;
    }
    own()?.access.map(|_| rules_unenforced("cvland is running an older version; restart it on that machine"))
}

/// Recent faults, for flap damping.
#[derive(Default)]
struct Faults(Vec<KnownFault>);

struct KnownFault {
    fault: v1::Fault,
    /// Whether it was present at the last poll.
    is_there: bool,
    /// When it was last present.
    at: Instant,
    /// How long it is still reported after that.
    hold: Duration,
}

impl Faults {
    /// Returns the faults to report: `found`, plus recently cleared ones that are still held.
    fn update(&mut self, found: Vec<v1::Fault>, now: Instant) -> Vec<v1::Fault> {
        self.0.retain(|known| now - known.at < FORGET);
        for known in &mut self.0 {
            let is_there = found.contains(&known.fault);
            if is_there {
                if !known.is_there {
                    known.hold = (known.hold * 2).min(HOLD_MAX);
                }
                known.at = now;
            }
            known.is_there = is_there;
        }
        for fault in found {
            if !self.0.iter().any(|known| known.fault == fault) && self.0.len() < KNOWN_MAX {
                self.0.push(KnownFault { fault, is_there: true, at: now, hold: HOLD_FIRST });
            }
        }
        self.0.sort_by_cached_key(|known| (known.fault.code.clone(), known.fault.detail.clone()));
        let told = self.0.iter().filter(|known| known.is_there || now - known.at < known.hold);
        told.map(|known| known.fault.clone()).take(FAULTS_MAX).collect()
    }
}

fn summary(shared: &Shared, status: local::Status) -> Result<v1::Health, StoreError> {
    let local::Status { peers, mut warnings, .. } = status;
    let of = |path| peers.iter().filter(move |peer| peer.path == path);
    // Without a session nothing is relayed: both sides are idle.
    let speaks = |peer: &&PeerState| peer.path != RELAYED || peer.handshake_age_ms.is_some();
    let count = |path| u32::try_from(of(path).filter(speaks).count()).unwrap_or(u32::MAX);
    let silent = of(UNREACHED).take(UNREACHED_MAX).filter_map(|peer| peer.node_id.parse().ok());
    let silent: Vec<Uuid> = silent.collect();
    // Being attached to a subnet that another machine routes is not a problem.
    warnings.retain(|warning| warning.code != NETWORK_IS_OWN);
    warnings.extend(shared.names_trouble.borrow().clone());
    warnings.extend(shared.offers_trouble.borrow().clone());
    Ok(v1::Health {
        direct: count(DIRECT),
        relayed: count(RELAYED),
        unreached: shared.store.borrow().peer_names(&silent)?,
        warnings: warnings.into_iter().take(WARNINGS_MAX).map(|warning| warning.detail).collect(),
        ..v1::Health::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_data_daemon_that_knows_no_access_rules_is_a_fault_where_there_are_some() {
        for (keeps_rules, has_rules, is_fault) in
            [(true, true, false), (false, false, false), (false, true, true)]
        {
            let status = local::Status { keeps_rules, ..local::Status::default() };
            let access = has_rules.then(v1::AccessRules::default);
            let own = || Some(v1::Self_ { access, ..v1::Self_::default() });
            assert_eq!(rules_fault(&status, own).is_some(), is_fault, "{keeps_rules} {has_rules}");
        }
    }

    #[test]
    fn a_fault_is_told_at_once_and_until_it_has_been_over_for_a_while() {
        let warning = |code: &str, network: &str| Warning {
            code: code.into(),
            detail: "eth1".into(),
            networks: network.split_whitespace().map(str::to_owned).collect(),
            ..Warning::default()
        };
        assert_eq!(fault_of(&warning("network_is_own", "")), None);
        let down = fault_of(&warning("network_unreachable", "10.1.0.0/24")).unwrap();
        let blocked = fault_of(&warning("firewall_drops", "10.1.0.0/24")).unwrap();
        assert_eq!([&*down.code, &*blocked.code], ["network_down", "forwarding_blocked"]);
        let (mut faults, start) = (Faults::default(), Instant::now());
        for (after, found, told) in [
            (0, vec![], vec![]),
            (1, vec![&down], vec![&down]),
            (2, vec![], vec![&down]),
            (4, vec![], vec![]),
            // The link flaps.
            (9, vec![&down], vec![&down]),
            (14, vec![], vec![&down]),
            (15, vec![&blocked], vec![&blocked]),
            (16, vec![&down], vec![&blocked, &down]),
            (27, vec![&blocked], vec![&blocked, &down]),
            (28, vec![], vec![&blocked]),
            (40, vec![], vec![]),
            // It was stable for half a minute.
            (90, vec![&down], vec![&down]),
            (93, vec![], vec![]),
        ] {
            let found = found.into_iter().cloned().collect();
            let now = faults.update(found, start + Duration::from_secs(after));
            assert_eq!(now.iter().collect::<Vec<_>>(), told, "after {after} s");
        }
    }
}
