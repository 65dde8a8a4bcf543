//! Applies `cvlancli down`, `up` and `set`.
//!
//! A machine that is down leaves its host as if the agent were not installed. It keeps its configuration current, so
//! that `up` needs no controller and restores no revoked peer.

use super::Daemon;
use super::fail_closed::read_proofs;
use super::preference_file::{Author, Variables};
use super::saved_names::has_names;
use crate::preferences::{HostChange, HostRequest};
use cvlan_base::sync::ROUTE_LIMITS_MAX;
use cvlan_link::local::{Reply, UserDown};
use cvlan_tunnel::Tunnel;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

/// Maximum duration of `cvlancli down --for`.
pub const DOWN_DURATION_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The end of `cvlancli down --for`. It is not saved, so a restart ends it too.
#[derive(Clone, Copy)]
pub(super) struct Deadline {
    /// Unaffected by a clock that is set back.
    monotonic: Instant,
    /// Unaffected by a suspend.
    wall: SystemTime,
}

impl Deadline {
    fn remaining(self, now: Instant) -> Duration {
        let wall = self.wall.duration_since(SystemTime::now()).unwrap_or_default();
        wall.min(self.monotonic.saturating_duration_since(now))
    }
}

impl<T: Tunnel> Daemon<T> {
    /// Call this before any task starts.
    pub fn load_preferences(&mut self, state_dir: &Path, variables: Variables) {
        // An upgrade keeps the behaviour that the machine had.
        if self.preference_file.saved.is_none() && self.config.is_some() {
            match read_proofs(state_dir) {
                Some(proofs) => self.preferences.values.known_networks = proofs,
                // Version 0.3 has saved the names too, and may have lost its block.
                None if has_names(&self.map.read()) => {}
                None => {
                    self.location.is_inherited = true;
                    self.preferences.values.docker_short_names = true;
                    self.preferences.has_inherited_short_names = true;
                }
            }
        }
        if self.config.is_none() && self.preferences.exemption_author.is_none() {
            self.preferences.prepare_enrolment();
        }
        // The loss of the settings must let no other host in, and divert no traffic from the tunnel.
        let consent = &self.routes.consent;
        let values = &mut self.preferences.values;
        values.offered_routes_only |= consent.offers.is_some();
        values.forward_trusted_only |= consent.forward_trusted_only;
        values.strict_routes |= consent.strict_routes;
        self.preferences.follow(variables);
    }

    /// Returns true after `cvlancli down`.
    pub fn is_down(&self) -> bool {
        self.preferences.is_down || self.down_until.is_some()
    }

    pub(super) fn down_status(&self, now: Instant) -> Option<UserDown> {
        let remaining_s = self.down_until.map(|deadline| deadline.remaining(now).as_secs());
        self.is_down().then_some(UserDown { remaining_s })
    }

    /// Ends a timed `down` that is over. Returns the time until then.
    pub(super) fn expire_down(&mut self, now: Instant) -> Duration {
        let Some(deadline) = self.down_until else { return Duration::MAX };
        let remaining = deadline.remaining(now);
        if !remaining.is_zero() {
            return remaining;
        }
        tracing::info!("the duration of `cvlancli down` is over");
        self.down_until = None;
        Duration::MAX
    }

    /// The change takes effect even if it cannot be saved, because it may be the way out of a block.
    pub(super) async fn handle_user_request(&mut self, json: &str, now: Instant) -> Reply {
        let Ok(request) = serde_json::from_str(json) else { return Reply::unknown() };
        let is_up_request = request == HostRequest::Up;
        match request {
            HostRequest::Up | HostRequest::Down { .. } if self.config.is_none() => {
                return Reply::error(
                    "not_enrolled",
                    "this machine has no tunnel; see `cvlancli status`",
                );
            }
            HostRequest::Up => self.bring_up(),
            HostRequest::Down { seconds } => self.take_down(seconds, now).await,
            HostRequest::Set(change) => {
                if let Err(detail) = self.change_preferences(change, now).await {
                    return Reply::error("preference_invalid", detail);
                }
            }
        }
        self.tick(now).await;

        if is_up_request && !self.up {
            let detail = "the tunnel has failed to come up, and private traffic stays blocked; see the log of cvland";
            return Reply::error("tunnel_down", detail);
        }
        match self.preference_file.save(&self.preferences) {
            Ok(()) => Reply::json_response(&self.preferences.values),
            Err(error) => {
                let detail = format!(
                    "the change is in effect, but cvland cannot save it yet, so a restart \
                         would undo it: {error}"
                );
                Reply::error(error.code(), detail)
            }
        }
    }

    pub(super) fn bring_up(&mut self) {
        self.preferences.is_down = false;
        self.down_until = None;
        self.retry_at = None;
    }

    async fn take_down(&mut self, seconds: Option<u64>, now: Instant) {
        let duration = seconds.map(|seconds| Duration::from_secs(seconds).min(DOWN_DURATION_MAX));
        tracing::info!(?duration, "a user takes the tunnel down");
        self.preferences.is_down = duration.is_none();
        self.down_until = duration.map(|duration| Deadline {
            monotonic: now + duration,
            wall: SystemTime::now() + duration,
        });
        self.release_host().await;
    }

    /// An error changes nothing.
    async fn change_preferences(&mut self, change: HostChange, now: Instant) -> Result<(), String> {
        let mut values = self.preferences.values.clone();
        if let Some(network) = &change.forget_network {
            values.forget_network(network)?;
        }
        if let Some(interface) = &change.trust_network {
            values.trust_network(self.identify_network(interface, now).await?)?;
        }
        if change.accepted_prefixes.len() > ROUTE_LIMITS_MAX {
            return Err(format!(
                "--accept-routes takes at most {ROUTE_LIMITS_MAX} prefixes; list shorter ones that contain them"
            ));
        }
        if let Some(accepts) = change.accept_routes {
            values.accept_routes = accepts;
            values.accepted_prefixes = if accepts { change.accepted_prefixes } else { Vec::new() };
        }
        values.strict_routes = change.strict_routes.unwrap_or(values.strict_routes);
        values.accept_dns = change.accept_dns.unwrap_or(values.accept_dns);
        values.offered_routes_only =
            change.offered_routes_only.unwrap_or(values.offered_routes_only);
        values.overlap = change.overlap.unwrap_or(values.overlap);
        values.relay_transport = change.relay_transport.unwrap_or(values.relay_transport);
        values.exit_lan_access = change.exit_lan_access.unwrap_or(values.exit_lan_access);
        values.docker_short_names = change.docker_short_names.unwrap_or(values.docker_short_names);
        values.trusted_interfaces = change.trusted_interfaces.unwrap_or(values.trusted_interfaces);
        values.forward_trusted_only =
            change.forward_trusted_only.unwrap_or(values.forward_trusted_only);

        self.preferences.has_inherited_short_names &= change.docker_short_names.is_none();
        if values != self.preferences.values {
            tracing::info!(?values, "a user has changed the settings");
            self.preferences.values = values;
            self.update_host_network();
        }
        if let Some(is_on) = change.tailscale_exemption {
            tracing::info!(is_on, "root has set the exemption from Tailscale's firewall");
            self.preferences.set_exemption(is_on, Author::Root);
        }
        let protections =
            [change.offered_routes_only, change.forward_trusted_only, change.strict_routes];
        if protections.iter().any(Option::is_some) {
            self.apply_consent(now).await;
        }
        if !self.preferences.values.accept_dns {
            self.release_names().await;
        }
        Ok(())
    }
}
