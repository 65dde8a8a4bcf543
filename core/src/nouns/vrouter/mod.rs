//! Vrouters: the programs that host the gateways of CVLANs.
//!
//! ```text
//! Admit ─► VRouterAdmitted ─► join token ─► Join (secret) ─► VRouterJoined ─► About ─► VRouterUpdated
//! Drain ─► VRouterDrained, and its gateways fail over: see `gateway/failover.rs`
//! Remove ─► VRouterRemoved; its gateways fail over to their standby vrouters, or are deleted
//! ```
//! `core/base/src/token/vrouter.rs` defines the token that a new vrouter receives.

pub mod memory;

use crate::auth::access::{Permission, permit, require_same_vrouter};
use crate::auth::forward_policy::TrustedSender;
use crate::crypto::cluster_key::Secret;
use crate::crypto::public_key::is_weak_x25519;
use crate::effects::{Effects, EventOrigin};
use crate::event::{Fact, Stamp, check_revision, timestamp, timestamp_ms};
use crate::id::{Key, Seq, TenantId, VRouterId};
use crate::machine::{Context, Unreadable};
use crate::member::{TOKEN_LIFETIME_MS, address_check};
use crate::meta::Meta;
use crate::name::{name_check, text_check};
use crate::noun::Noun;
use crate::nouns::gateway;
use crate::nouns::gateway::failover::remove_vrouter;
use crate::rejection::{Rejection, check_limit};
#[cfg(feature = "test-support")]
use crate::rng::Rng;
#[cfg(feature = "test-support")]
use crate::state::TenantState;
use crate::state::saved_row::{Rows, array, id, raw};
use crate::state::{Admission, State};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_proto::v1::{self, event::Body, saved_row::Row, v_router_event::Kind};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

pub use crate::state::{VRouter, VRouterJoined};
pub use cvlan_base::token::vrouter::{
    PREFIX, VROUTER_TOKEN_MAX, key_proof_check, key_proof_make, secret_hash, vrouter_token_make,
    vrouter_token_parse,
};

/// Maximum number of vrouters, including those that have not joined yet.
pub const VROUTERS_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum VRouterCommand {
    /// Admits a new vrouter.
    Admit {
        id: VRouterId,
        /// DNS label.
        name: String,
        /// [`secret_hash`] of the join token's secret.
        secret_hash: [u8; 32],
        /// Counted from the event's time.
        life_ms: u64,
    },
    /// An admitted vrouter joins with its token. Idempotent for the same key; a different key is
    /// rejected.
    Join {
        /// From the token.
        id: VRouterId,
        /// [`secret_hash`] of the secret that it sent.
        secret_hash: [u8; 32],
        /// SHA-256 of its SubjectPublicKeyInfo.
        key_sha256: [u8; 32],
        /// HOST:PORT of its first gateway.
        endpoint: String,
        /// Its software version.
        version: String,
    },
    /// A vrouter reports its endpoint, version and box key.
    About {
        /// The sender's own ID.
        id: VRouterId,
        /// The request as the listener received it. An empty endpoint means unchanged.
        #[serde(with = "crate::proto_serde")]
        request: v1::VRouterAboutRequest,
    },
    /// Removes a vrouter, and every gateway that no other vrouter can host.
    Remove { id: VRouterId },
    /// Starts or stops draining. A draining vrouter's gateways move to their standbys, and it gets
    /// no new ones.
    Drain { id: VRouterId, is_draining: bool },
}

impl VRouter {
    /// HOST:PORT of the gateway with this number; empty until the vrouter joined.
    pub fn endpoint(&self, number: u32) -> String {
        let first = self.joined.as_ref().and_then(|joined| joined.endpoint.rsplit_once(':'));
        let endpoint = first.and_then(|(host, port)| {
            let port = port.parse::<u32>().ok()?.checked_add(number)?;
            Some(format!("{host}:{port}"))
        });
        endpoint.unwrap_or_default()
    }

    /// The highest gateway number that has a valid port.
    pub(crate) fn number_max(&self) -> u32 {
        let first = self.joined.as_ref().and_then(|joined| joined.endpoint.rsplit_once(':'));
        let port = first.and_then(|(_, port)| port.parse::<u16>().ok()).unwrap_or(u16::MAX);
        u32::from(u16::MAX - port)
    }
}

impl State {
    /// A vrouter by id or exact name.
    pub fn vrouter_find(&self, text: &str) -> Option<&Arc<VRouter>> {
        let by_id = text.parse().ok().and_then(|id: VRouterId| self.vrouters.get(&id));
        by_id.or_else(|| self.vrouters.values().find(|vrouter| *vrouter.name == *text))
    }

    /// Converts to the API form.
    pub fn vrouter_proto(&self, vrouter: &VRouter) -> v1::VRouter {
        let joined = vrouter.joined.as_ref();
        let seen = joined.and_then(|_| self.vrouter_seen(vrouter.id));
        v1::VRouter {
            id: vrouter.id.text(),
            name: vrouter.name.to_string(),
            state: if joined.is_some() { "joined" } else { "admitted" }.to_owned(),
            endpoint: joined.map(|j| j.endpoint.to_string()).unwrap_or_default(),
            version: joined.map(|j| j.version.to_string()).unwrap_or_default(),
            created_at: Some(timestamp(vrouter.admission.admitted_ms)),
            joined_at: joined.map(|j| timestamp(j.joined_ms)),
            expires_at: Some(timestamp(vrouter.admission.expires_ms)),
            revision: vrouter.revision.0,
            gateways: gateway::hosted_gateways(self, vrouter.id).count() as u32,
            draining: vrouter.is_draining,
            answers_names: joined.is_some_and(|j| j.serves_dns),
            connects_sites: joined.is_some_and(|j| j.connects_sites),
            // The audit log has it, not the state.
            created_by: None,
            online: seen.map(|(is_online, _)| is_online),
            last_seen_at: seen
                .filter(|(is_online, _)| !is_online)
                .and_then(|(_, since_ms)| since_ms)
                .map(timestamp),
        }
    }
}

/// The rejection for a vrouter that does not exist.
pub fn vrouter_unknown() -> Rejection {
    Rejection::not_found(
        "vrouter_not_found",
        "vrouter not found; `cvlanctl vrouter list` shows the vrouters",
    )
}

impl Noun for VRouterCommand {
    type Event = v1::VRouterEvent;
    type Row = v1::SavedVRouter;

    fn decide(&self, state: &State, ctx: &Context, meta: &Meta) -> Result<Vec<Fact>, Rejection> {
        let require_admin =
            || permit(state, &meta.actor, Permission::ClusterWrite, TenantId::default());
        let kind = match self {
            Self::Admit { id, name, secret_hash, life_ms } => {
                require_admin()?;
                Some(Kind::Admitted(admit(state, ctx, *id, name, secret_hash, *life_ms)?))
            }
            Self::Join { id, secret_hash, key_sha256, endpoint, version } => {
                require_same_vrouter(meta, *id)?;
                let vrouter = authenticate(state, ctx, *id, secret_hash, key_sha256)?;
                join(state, vrouter, key_sha256, (endpoint, version))?
            }
            Self::About { id, request } => {
                require_same_vrouter(meta, *id)?;
                about(state.vrouters.get(id).ok_or_else(vrouter_unknown)?, request)?
            }
            Self::Remove { id } => {
                require_admin()?;
                let vrouter = state.vrouters.get(id).ok_or_else(vrouter_unknown)?;
                check_revision(meta, vrouter.revision)?;
                let gateways = gateway::hosted_gateways(state, *id);
                let left = gateways
                    .flat_map(|(tenant, gateway)| remove_vrouter(state, tenant, gateway, *id));
                let removed = Kind::Removed(v1::VRouterRemoved { vrouter_id: id.text() });
                return Ok(left.chain([fact(removed)]).collect());
            }
            Self::Drain { id, is_draining } => {
                require_admin()?;
                let vrouter = state.vrouters.get(id).ok_or_else(vrouter_unknown)?;
                check_revision(meta, vrouter.revision)?;
                let drained = v1::VRouterDrained { vrouter_id: id.text(), draining: *is_draining };
                (vrouter.is_draining != *is_draining).then_some(Kind::Drained(drained))
            }
        };
        Ok(kind.map(fact).into_iter().collect())
    }

    fn forward_policy(&self) -> (TrustedSender, &'static str) {
        match self {
            Self::Admit { .. } => (TrustedSender::User, "vrouter.admit"),
            Self::Join { .. } => (TrustedSender::VRouter, "vrouter.join"),
            Self::About { .. } => (TrustedSender::VRouter, "vrouter.about"),
            Self::Remove { .. } => (TrustedSender::User, "vrouter.remove"),
            Self::Drain { .. } => (TrustedSender::User, "vrouter.drain"),
        }
    }

    fn apply(state: &mut State, stamp: Stamp, _: TenantId, event: &v1::VRouterEvent) {
        let parse_id = |id: &str| VRouterId::of(id);
        match &event.kind {
            Some(Kind::Admitted(e)) => {
                let id = parse_id(&e.vrouter_id);
                let admission = Admission {
                    secret_hash: e.secret_hash.as_slice().try_into().unwrap_or_default(),
                    expires_ms: e.expires_at.as_ref().map(timestamp_ms).unwrap_or_default(),
                    admitted_ms: stamp.time_ms,
                };
                let (name, revision) = (e.name.as_str().into(), stamp.seq);
                let (joined, box_key, is_draining) = Default::default();
                let vrouter =
                    VRouter { id, name, admission, joined, box_key, is_draining, revision };
                state.vrouters.insert(id, Arc::new(vrouter));
            }
            Some(Kind::Joined(e)) => {
                let vrouter = state.vrouters.get_mut(&parse_id(&e.vrouter_id)).map(Arc::make_mut);
                let Some(vrouter) = vrouter else { return };
                vrouter.joined = Some(VRouterJoined {
                    key_sha256: e.key_sha256.as_slice().try_into().unwrap_or_default(),
                    endpoint: e.endpoint.as_str().into(),
                    version: e.version.as_str().into(),
                    // It reports these with its first `About`.
                    serves_dns: false,
                    connects_sites: false,
                    reports_devices: false,
                    joined_ms: stamp.time_ms,
                });
                vrouter.revision = stamp.seq;
            }
            Some(Kind::Updated(e)) => {
                let vrouter = state.vrouters.get_mut(&parse_id(&e.vrouter_id)).map(Arc::make_mut);
                let Some(vrouter) = vrouter else { return };
                if let Some(joined) = &mut vrouter.joined {
                    joined.endpoint = e.endpoint.as_str().into();
                    joined.reports_devices &= *joined.version == *e.version;
                    joined.version = e.version.as_str().into();
                    joined.serves_dns = e.answers_names;
                    joined.connects_sites = e.connects_sites;
                }
                vrouter.box_key = e.box_key.as_slice().try_into().ok();
                vrouter.revision = stamp.seq;
            }
            Some(Kind::Removed(e)) => {
                state.vrouters.remove(&parse_id(&e.vrouter_id));
            }
            Some(Kind::Drained(e)) => {
                let vrouter = state.vrouters.get_mut(&parse_id(&e.vrouter_id)).map(Arc::make_mut);
                let Some(vrouter) = vrouter else { return };
                vrouter.is_draining = e.draining;
                vrouter.revision = stamp.seq;
            }
            None => {}
        }
    }

    fn touched(_: TenantId, event: &v1::VRouterEvent) -> Vec<Key> {
        let id = match &event.kind {
            Some(Kind::Admitted(e)) => &e.vrouter_id,
            Some(Kind::Joined(e)) => &e.vrouter_id,
            Some(Kind::Updated(e)) => &e.vrouter_id,
            Some(Kind::Removed(e)) => &e.vrouter_id,
            Some(Kind::Drained(e)) => &e.vrouter_id,
            None => return Vec::new(),
        };
        vec![Key::Vrouter(VRouterId::of(id))]
    }

    fn effects(_: EventOrigin, event: &v1::VRouterEvent) -> Effects {
        match &event.kind {
            Some(Kind::Removed(_)) => Effects::FINAL,
            Some(Kind::Admitted(_) | Kind::Joined(_) | Kind::Updated(_) | Kind::Drained(_))
            | None => Effects::NONE,
        }
    }

    fn updated_tenant(&self) -> Option<TenantId> {
        None
    }

    fn secrets(_: &State) -> Vec<Secret<'_>> {
        Vec::new()
    }

    fn redact(event: &mut v1::VRouterEvent) -> bool {
        match &mut event.kind {
            Some(Kind::Admitted(admitted)) => {
                admitted.secret_hash.clear();
                true
            }
            Some(Kind::Joined(_) | Kind::Updated(_) | Kind::Removed(_) | Kind::Drained(_))
            | None => false,
        }
    }

    fn save_cluster(state: &State, rows: &mut Rows<'_>) {
        state.vrouters.values().for_each(|vrouter| rows.put(Row::Vrouter(vrouter_row(vrouter))));
    }

    fn load(state: &mut State, _: TenantId, row: v1::SavedVRouter) -> Result<(), Unreadable> {
        let vrouter = vrouter_of(row)?;
        state.vrouters.insert(vrouter.id, Arc::new(vrouter));
        Ok(())
    }

    #[cfg(feature = "test-support")]
    fn random(rng: &mut Rng, state: &State, _: &TenantState) -> Option<Self> {
        let known = rng.pick(state.vrouters.values().collect::<Vec<_>>().iter()).copied();
        let Some(vrouter) = known.filter(|_| !rng.one_in(4)) else {
            return Some(Self::Admit {
                id: VRouterId(rng.uuid()),
                name: format!("v{}", rng.below(8)),
                secret_hash: rng.bytes(),
                life_ms: 60_000 + rng.below(3_600_000),
            });
        };
        let (id, endpoint) = (vrouter.id, format!("192.0.2.{}:51820", 1 + rng.below(9)));
        let has_joined = vrouter.joined.is_some();
        Some(match rng.below(8) {
            0 => Self::Remove { id },
            1 if has_joined => Self::Drain { id, is_draining: rng.one_in(2) },
            n if has_joined && (n < 4 || vrouter.box_key.is_none()) => {
                let minor = rng.below(3);
                let request = v1::VRouterAboutRequest {
                    endpoint,
                    version: format!("0.{minor}.0"),
                    box_key: BASE64.encode(rng.bytes::<32>()),
                    answers_names: minor > 0,
                    connects_sites: minor > 0,
                };
                Self::About { id, request }
            }
            _ => Self::Join {
                id,
                secret_hash: vrouter.admission.secret_hash,
                // A small key space, so that some keys belong to another vrouter.
                key_sha256: [rng.below(8) as u8; 32],
                endpoint,
                version: "0.1.0".to_owned(),
            },
        })
    }
}

fn fact(kind: Kind) -> Fact {
    let body = Body::Vrouter(v1::VRouterEvent { kind: Some(kind) });
    Fact { tenant: TenantId::default(), body }
}

fn vrouter_row(vrouter: &VRouter) -> v1::SavedVRouter {
    let (admission, joined) = (&vrouter.admission, vrouter.joined.as_ref());
    v1::SavedVRouter {
        id: raw(vrouter.id.0),
        name: vrouter.name.to_string(),
        secret_hash: admission.secret_hash.to_vec(),
        expires_ms: admission.expires_ms,
        admitted_ms: admission.admitted_ms,
        key_sha256: joined.map(|j| j.key_sha256.to_vec()).unwrap_or_default(),
        endpoint: joined.map(|j| j.endpoint.to_string()).unwrap_or_default(),
        version: joined.map(|j| j.version.to_string()).unwrap_or_default(),
        answers_names: joined.is_some_and(|j| j.serves_dns),
        connects_sites: joined.is_some_and(|j| j.connects_sites),
        reports_devices: joined.is_some_and(|j| j.reports_devices),
        joined_ms: joined.map_or(0, |j| j.joined_ms),
        revision: vrouter.revision.0,
        box_key: vrouter.box_key.map(|key| key.to_vec()).unwrap_or_default(),
        draining: vrouter.is_draining,
    }
}

fn vrouter_of(r: v1::SavedVRouter) -> Result<VRouter, Unreadable> {
    let joined = match r.key_sha256.as_slice() {
        [] => None,
        key => Some(VRouterJoined {
            key_sha256: array(key)?,
            endpoint: r.endpoint.into(),
            version: r.version.into(),
            serves_dns: r.answers_names,
            connects_sites: r.connects_sites,
            reports_devices: r.reports_devices,
            joined_ms: r.joined_ms,
        }),
    };
    Ok(VRouter {
        id: VRouterId(id(&r.id)?),
        name: r.name.into(),
        admission: Admission {
            secret_hash: array(&r.secret_hash)?,
            expires_ms: r.expires_ms,
            admitted_ms: r.admitted_ms,
        },
        joined,
        box_key: if r.box_key.is_empty() { None } else { Some(array(&r.box_key)?) },
        is_draining: r.draining,
        revision: Seq(r.revision),
    })
}

fn admit(
    state: &State,
    ctx: &Context,
    id: VRouterId,
    name: &str,
    secret_hash: &[u8; 32],
    life_ms: u64,
) -> Result<v1::VRouterAdmitted, Rejection> {
    name_check("vrouter", name)?;
    if !TOKEN_LIFETIME_MS.contains(&life_ms) {
        let (min, max) = (TOKEN_LIFETIME_MS.start() / 1000, TOKEN_LIFETIME_MS.end() / 1000);
        let detail = format!(
            "a join token's lifetime must be between {min} s and {max} s (one minute to one \
             week)"
        );
        return Err(Rejection::invalid("expiry_invalid", detail));
    }
    if state.vrouter_find(name).is_some() || state.vrouters.contains_key(&id) {
        let detail = format!(
            "vrouter {name:?} already exists; if it never joined or is lost, run `cvlanctl vrouter remove {name}` first"
        );
        return Err(Rejection::conflict("vrouter_exists", detail));
    }
    check_limit("vrouters", "cluster", state.vrouters.len() + 1, VROUTERS_MAX)?;
    Ok(v1::VRouterAdmitted {
        vrouter_id: id.text(),
        name: name.to_owned(),
        secret_hash: secret_hash.to_vec(),
        expires_at: Some(timestamp(ctx.present_ms().saturating_add(life_ms))),
    })
}

/// Returns the vrouter that this secret authenticates. An unknown vrouter, a removed one and a
/// wrong secret are indistinguishable. A joined vrouter may retry after the token has expired.
fn authenticate<'a>(
    state: &'a State,
    ctx: &Context,
    id: VRouterId,
    secret_hash: &[u8; 32],
    key_sha256: &[u8; 32],
) -> Result<&'a VRouter, Rejection> {
    let known = state.vrouters.get(&id).filter(|v| v.admission.secret_hash == *secret_hash);
    let Some(vrouter) = known else {
        return Err(Rejection::unproven(
            "vrouter_token_invalid",
            "this join token was altered, or its vrouter was removed; create a new token with \
             `cvlanctl vrouter add`",
        ));
    };
    let is_retry = vrouter.joined.as_ref().is_some_and(|joined| joined.key_sha256 == *key_sha256);
    if vrouter.admission.expires_ms <= ctx.present_ms() && !is_retry {
        return Err(Rejection::unproven(
            "vrouter_token_expired",
            "this join token has expired; run `cvlanctl vrouter remove NAME`, and create a new \
             token with `cvlanctl vrouter add`",
        ));
    }
    Ok(vrouter)
}

fn join(
    state: &State,
    vrouter: &VRouter,
    key_sha256: &[u8; 32],
    (endpoint, version): (&str, &str),
) -> Result<Option<Kind>, Rejection> {
    let (vrouter_id, name) = (vrouter.id.text(), &vrouter.name);
    match &vrouter.joined {
        Some(joined) if joined.key_sha256 != *key_sha256 => {
            let detail = format!(
                "vrouter {name} joined with a different key; without its state directory it must \
                 join as a new vrouter: run `cvlanctl vrouter remove {name}`, then `cvlanctl \
                 vrouter add {name}`"
            );
            return Err(Rejection::conflict("vrouter_other_key", detail));
        }
        Some(joined) => {
            let request = v1::VRouterAboutRequest {
                endpoint: endpoint.to_owned(),
                version: version.to_owned(),
                box_key: String::new(),
                answers_names: joined.serves_dns,
                connects_sites: joined.connects_sites,
            };
            return about(vrouter, &request);
        }
        None => {}
    }
    let has_key =
        |v: &&Arc<VRouter>| v.joined.as_ref().is_some_and(|j| j.key_sha256 == *key_sha256);
    if let Some(other) = state.vrouters.values().find(has_key) {
        let detail = format!(
            "vrouter {} already uses this key; every vrouter must generate its own",
            other.name
        );
        return Err(Rejection::conflict("vrouter_key_in_use", detail));
    }
    endpoint_check(endpoint)?;
    text_check("version", version)?;
    Ok(Some(Kind::Joined(v1::VRouterJoined {
        vrouter_id,
        key_sha256: key_sha256.to_vec(),
        endpoint: endpoint.to_owned(),
        version: version.to_owned(),
    })))
}

/// Returns the event for a vrouter's report about itself, if anything changed.
fn about(vrouter: &VRouter, request: &v1::VRouterAboutRequest) -> Result<Option<Kind>, Rejection> {
    let Some(joined) = &vrouter.joined else {
        let detail = format!(
            "vrouter {} has not joined yet; start vrouterd with its join token",
            vrouter.name
        );
        return Err(Rejection::conflict("vrouter_not_joined", detail));
    };
    let endpoint = match request.endpoint.as_str() {
        "" => &*joined.endpoint,
        endpoint => endpoint,
    };
    let box_key = match request.box_key.as_str() {
        "" => vrouter.box_key,
        text => Some(parse_box_key(text)?),
    };
    let (reported_features, recorded_features) = (
        (request.answers_names, request.connects_sites),
        (joined.serves_dns, joined.connects_sites),
    );
    let current = (&*joined.endpoint, &*joined.version, recorded_features, vrouter.box_key);
    if (endpoint, request.version.as_str(), reported_features, box_key) == current {
        return Ok(None);
    }
    endpoint_check(endpoint)?;
    text_check("version", &request.version)?;
    Ok(Some(Kind::Updated(v1::VRouterUpdated {
        vrouter_id: vrouter.id.text(),
        endpoint: endpoint.to_owned(),
        version: request.version.clone(),
        box_key: box_key.map(|key| key.to_vec()).unwrap_or_default(),
        answers_names: request.answers_names,
        connects_sites: request.connects_sites,
    })))
}

fn parse_box_key(text: &str) -> Result<[u8; 32], Rejection> {
    let key: Option<[u8; 32]> = BASE64.decode(text).ok().and_then(|key| key.try_into().ok());
    key.filter(|key| !is_weak_x25519(key)).ok_or_else(|| {
        Rejection::invalid(
            "box_key_invalid",
            "a vrouter's encryption key (box key) must be an X25519 public key: 32 bytes in \
             base64, and not a low-order point",
        )
    })
}

fn endpoint_check(endpoint: &str) -> Result<(), Rejection> {
    address_check(endpoint).map_err(|_| {
        let detail = format!(
            "{endpoint:?} is not a valid HOST:PORT that machines and phones can send to (put an \
             IPv6 address in brackets); start vrouterd with --endpoint"
        );
        Rejection::invalid("endpoint_invalid", detail)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::meta::Actor;
    use crate::testing::{World, given, user, user_create, vrouter, vrouter_joined};

    fn admit(n: u128, name: &str) -> Command {
        let (id, name, secret_hash) = (vrouter(n), name.to_owned(), [n as u8; 32]);
        Command::Vrouter(VRouterCommand::Admit { id, name, secret_hash, life_ms: 3_600_000 })
    }

    fn join(n: u128, secret: u8, key: u8, endpoint: &str) -> Command {
        let (id, endpoint, version) = (vrouter(n), endpoint.to_owned(), "0.1.0".to_owned());
        let (secret_hash, key_sha256) = ([secret; 32], [key; 32]);
        Command::Vrouter(VRouterCommand::Join { id, secret_hash, key_sha256, endpoint, version })
    }

    fn endpoint(w: &World, n: u128) -> String {
        w.state.vrouter_proto(&w.state.vrouters[&vrouter(n)]).endpoint
    }

    #[test]
    fn token_admits_only_one_key() {
        let mut w = given();
        w.ok(admit(1, "edge1"));
        w.ok(admit(2, "edge2"));
        for (command, code) in [
            (join(1, 2, 7, "a.example:1"), "vrouter_token_invalid"),
            (join(3, 3, 7, "a.example:1"), "vrouter_token_invalid"),
            (join(1, 1, 7, "nowhere"), "endpoint_invalid"),
            (admit(4, "edge1"), "vrouter_exists"),
            (admit(4, "Edge"), "name_invalid"),
        ] {
            assert_eq!(w.code(command.clone()), code, "{command:?}");
        }
        assert_eq!(w.ok(join(1, 1, 7, "a.example:1")).len(), 1);
        assert_eq!(w.code(join(2, 2, 7, "b.example:1")), "vrouter_key_in_use");
        w.now_ms += 3_600_000;
        assert_eq!(w.code(join(2, 2, 8, "b.example:1")), "vrouter_token_expired");
        // The response was lost, and the vrouter retries.
        assert!(w.ok(join(1, 1, 7, "a.example:1")).is_empty());
        assert_eq!(w.ok(join(1, 1, 7, "a.example:2")).len(), 1);
        assert_eq!(w.code(join(1, 1, 8, "a.example:1")), "vrouter_token_expired");
        assert_eq!(endpoint(&w, 1), "a.example:2");
    }

    #[test]
    fn vrouter_acts_only_on_its_own_behalf() {
        let mut w = given();
        vrouter_joined(&mut w, 1, "edge1");
        vrouter_joined(&mut w, 2, "edge2");
        w.ok(user_create(Some(1), 1, "ann", "tenantadmin"));
        let about_with = |endpoint: &str, box_key: &str| {
            let (endpoint, version) = (endpoint.to_owned(), "2".to_owned());
            let request = v1::VRouterAboutRequest {
                endpoint,
                version,
                box_key: box_key.to_owned(),
                answers_names: true,
                connects_sites: true,
            };
            Command::Vrouter(VRouterCommand::About { id: vrouter(1), request })
        };
        let about = |endpoint: &str| about_with(endpoint, "");
        let drain =
            |is_draining| Command::Vrouter(VRouterCommand::Drain { id: vrouter(1), is_draining });
        let key = BASE64.encode([7; 32]);
        let remove = || Command::Vrouter(VRouterCommand::Remove { id: vrouter(1) });
        let edge = |n| Actor::VRouter(vrouter(n), String::new());
        let ann = || Actor::User(user(1), "ann".into());
        for (actor, command, wanted) in [
            (edge(2), about(""), Err("forbidden")),
            (ann(), about(""), Err("forbidden")),
            (ann(), remove(), Err("forbidden")),
            (edge(1), remove(), Err("forbidden")),
            (edge(1), about(""), Ok(1)),
            (edge(1), about(""), Ok(0)),
            (edge(1), about("[2001:db8::1]:9"), Ok(1)),
            (edge(1), about_with("", "abc"), Err("box_key_invalid")),
            (edge(1), about_with("", &key), Ok(1)),
            (edge(1), about_with("", &key), Ok(0)),
            (edge(1), about(""), Ok(0)),
            (edge(1), drain(true), Err("forbidden")),
            (ann(), drain(true), Err("forbidden")),
            (Actor::System, drain(true), Ok(1)),
            (Actor::System, drain(true), Ok(0)),
            (Actor::System, drain(false), Ok(1)),
        ] {
            let got = w.when(actor.clone(), command.clone());
            let got = got.map(|events| events.len()).map_err(|refused| refused.code);
            assert_eq!(got, wanted, "{actor:?} {command:?}");
        }
        let changed = &w.state.vrouters[&vrouter(1)];
        assert_eq!(
            (changed.endpoint(2), changed.box_key),
            ("[2001:db8::1]:11".into(), Some([7; 32]))
        );
    }
}
