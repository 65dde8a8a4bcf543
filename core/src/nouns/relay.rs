//! Stand-alone relays. Such a relay never connects to a controller, so the log has only what machines need to use it.

use crate::auth::access::{Permission, permit};
use crate::auth::forward_policy::TrustedSender;
use crate::crypto::cluster_key::{Secret, SecretOf, seal_check};
use crate::crypto::seal;
use crate::effects::{Effects, EventOrigin};
use crate::event::{Fact, Stamp, check_revision};
use crate::id::{Key, RelayId, Seq, TenantId};
use crate::machine::{Context, Unreadable};
use crate::meta::Meta;
use crate::name::name_check;
use crate::noun::Noun;
use crate::rejection::{Rejection, check_limit};
#[cfg(feature = "test-support")]
use crate::rng::Rng;
use crate::state::State;
#[cfg(feature = "test-support")]
use crate::state::TenantState;
use crate::state::saved_row::Rows;
use cvlan_base::net::udp_relay::ENDPOINTS_MAX;
use cvlan_base::token::member::address_check;
use cvlan_proto::v1::{self, Sealed, event::Body, relay_event::Kind, saved_row::Row};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use uuid::Uuid;

pub use crate::state::relay::StandaloneRelay;

/// Maximum number of stand-alone relays. Every machine probes each of them.
pub const RELAYS_MAX: usize = 16;
/// The UDP port on which `cvlan-api relay` listens by default.
pub const DEFAULT_PORT: u16 = 8444;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum RelayCommand {
    /// The relay's ID is the event's sequence number.
    Add {
        name: String,
        endpoints: Vec<String>,
        #[serde(with = "crate::proto_serde")]
        key: Sealed,
    },
    Remove {
        id: RelayId,
    },
}

pub fn relay_unknown() -> Rejection {
    let detail = "relay not found; `cvlanctl cluster relay list` shows the stand-alone relays";
    Rejection::not_found("relay_not_found", detail)
}

/// Appends the default port to an endpoint that has none. A bare IPv6 address gets its brackets.
pub fn with_default_port(endpoint: &str) -> String {
    if endpoint.parse::<std::net::Ipv6Addr>().is_ok() {
        format!("[{endpoint}]:{DEFAULT_PORT}")
    } else if endpoint.ends_with(']') || !endpoint.contains(':') {
        format!("{endpoint}:{DEFAULT_PORT}")
    } else {
        endpoint.to_owned()
    }
}

impl State {
    /// Finds a stand-alone relay by id or exact name.
    pub fn relay_find(&self, text: &str) -> Option<&Arc<StandaloneRelay>> {
        let by_id = text.parse().ok().and_then(|id: RelayId| self.relays.get(&id));
        by_id.or_else(|| self.relays.values().find(|relay| relay.name == text))
    }
}

fn check_name(state: &State, name: &str) -> Result<(), Rejection> {
    name_check("relay", name)?;
    if name.bytes().all(|byte| byte.is_ascii_digit()) {
        let detail =
            format!("{name} is all digits and could be mistaken for an id; choose another name");
        return Err(Rejection::invalid("name_invalid", detail));
    }
    if state.relay_find(name).is_some() {
        let detail = format!("relay {name} already exists; choose another name, or remove it");
        return Err(Rejection::conflict("relay_exists", detail));
    }
    Ok(())
}

/// No top-level domain is a number, so `10.0.0.300` is not a name.
fn is_mistyped_ipv4(endpoint: &str) -> bool {
    let host = endpoint.rsplit_once(':').map_or(endpoint, |(host, _)| host);
    let last_label = host.rsplit('.').next().unwrap_or_default();
    last_label.parse::<u64>().is_ok() && host.parse::<std::net::Ipv4Addr>().is_err()
}

fn check_endpoints(state: &State, endpoints: &[String]) -> Result<(), Rejection> {
    let invalid = |detail: String| Err(Rejection::invalid("address_invalid", detail));
    if !(1..=ENDPOINTS_MAX).contains(&endpoints.len()) {
        let count = endpoints.len();
        return invalid(format!("a relay needs 1 to {ENDPOINTS_MAX} endpoints, not {count}"));
    }
    for (index, endpoint) in endpoints.iter().enumerate() {
        let is_same = |other: &String| other.eq_ignore_ascii_case(endpoint);
        if address_check(endpoint).is_err() || is_mistyped_ipv4(endpoint) {
            return invalid(format!(
                "{endpoint:?} is not a HOST:PORT to which machines can send; use a DNS name or an \
                 IP address, and put an IPv6 address in brackets"
            ));
        }
        if endpoints.iter().take(index).any(is_same) {
            return invalid(format!("the endpoint {endpoint} is given twice; remove one"));
        }
        // A relay has one key, so it would refuse the tickets of the second record.
        if let Some(other) = state.relays.values().find(|it| it.endpoints.iter().any(is_same)) {
            let detail = format!(
                "relay {} already has the endpoint {endpoint}; remove it, or use another port",
                other.name
            );
            return Err(Rejection::conflict("relay_exists", detail));
        }
    }
    Ok(())
}

impl Noun for RelayCommand {
    type Event = v1::RelayEvent;
    type Row = v1::SavedRelay;

    fn decide(&self, state: &State, ctx: &Context, meta: &Meta) -> Result<Vec<Fact>, Rejection> {
        let tenant = TenantId::default();
        permit(state, &meta.actor, Permission::ClusterWrite, tenant)?;
        let kind = match self {
            Self::Add { name, endpoints, key } => {
                check_name(state, name)?;
                check_endpoints(state, endpoints)?;
                check_limit("stand-alone relays", "cluster", state.relays.len() + 1, RELAYS_MAX)?;
                seal_check(state, Some(key))?;
                Kind::Added(v1::RelayAdded {
                    relay_id: ctx.next_seq.0,
                    name: name.clone(),
                    endpoints: endpoints.clone(),
                    key: Some(key.clone()),
                })
            }
            Self::Remove { id } => {
                let relay = state.relays.get(id).ok_or_else(relay_unknown)?;
                check_revision(meta, Seq(relay.id))?;
                Kind::Removed(v1::RelayRemoved { relay_id: relay.id, name: relay.name.clone() })
            }
        };
        Ok(vec![Fact { tenant, body: Body::Relay(v1::RelayEvent { kind: Some(kind) }) }])
    }

    fn forward_policy(&self) -> (TrustedSender, &'static str) {
        match self {
            Self::Add { .. } => (TrustedSender::User, "relay.add"),
            Self::Remove { .. } => (TrustedSender::User, "relay.remove"),
        }
    }

    fn apply(state: &mut State, stamp: Stamp, _: TenantId, event: &v1::RelayEvent) {
        match &event.kind {
            Some(Kind::Added(e)) => {
                let relay = StandaloneRelay {
                    id: e.relay_id,
                    name: e.name.clone(),
                    endpoints: e.endpoints.clone(),
                    key: e.key.clone().unwrap_or_default(),
                    created_ms: stamp.time_ms,
                };
                state.relays.insert(relay.id, Arc::new(relay));
            }
            Some(Kind::Removed(e)) => {
                state.relays.remove(&e.relay_id);
            }
            None => {}
        }
    }

    fn touched(_: TenantId, event: &v1::RelayEvent) -> Vec<Key> {
        match &event.kind {
            Some(Kind::Added(e)) => vec![Key::Relay(e.relay_id)],
            Some(Kind::Removed(e)) => vec![Key::Relay(e.relay_id)],
            None => Vec::new(),
        }
    }

    fn effects(_: EventOrigin, event: &v1::RelayEvent) -> Effects {
        match &event.kind {
            // After a restore, machines would send to a host that may have another owner.
            Some(Kind::Removed(_)) => Effects::FINAL,
            Some(Kind::Added(_)) | None => Effects::NONE,
        }
    }

    fn updated_tenant(&self) -> Option<TenantId> {
        None
    }

    fn secrets(state: &State) -> Vec<Secret<'_>> {
        let secrets = state.relays.values().map(|relay| Secret {
            of: SecretOf::Relay,
            tenant: TenantId::default(),
            id: Uuid::from_u64_pair(0, relay.id),
            sealed: &relay.key,
            changed_seq: None,
            store: |state, _, id, sealed| {
                if let Some(relay) = state.relays.get_mut(&id.as_u64_pair().1) {
                    Arc::make_mut(relay).key = sealed.cloned().unwrap_or_default();
                }
            },
        });
        secrets.collect()
    }

    fn redact(event: &mut v1::RelayEvent) -> bool {
        let Some(Kind::Added(added)) = &mut event.kind else { return false };
        seal::clear(&mut added.key);
        true
    }

    fn save_cluster(state: &State, rows: &mut Rows<'_>) {
        for relay in state.relays.values() {
            rows.put(Row::Relay(v1::SavedRelay {
                id: relay.id,
                name: relay.name.clone(),
                endpoints: relay.endpoints.clone(),
                key: Some(relay.key.clone()),
                created_ms: relay.created_ms,
            }));
        }
    }

    fn load(state: &mut State, _: TenantId, row: v1::SavedRelay) -> Result<(), Unreadable> {
        let v1::SavedRelay { id, name, endpoints, key, created_ms } = row;
        let key = key.unwrap_or_default();
        state.relays.insert(id, Arc::new(StandaloneRelay { id, name, endpoints, key, created_ms }));
        Ok(())
    }

    #[cfg(feature = "test-support")]
    fn random(rng: &mut Rng, state: &State, _: &TenantState) -> Option<Self> {
        // Rarely, because the other nouns have more cases to cover. A copy of the generator keeps their draws.
        let rng = &mut Rng(rng.0 ^ 0x72_656c_6179);
        if state.system.feature_level < crate::event::LEVEL_12 || !rng.one_in(6) {
            return None;
        }
        let name = format!("r{}", rng.below(3));
        Some(match state.relay_find(&name) {
            Some(relay) => Self::Remove { id: relay.id },
            None => Self::Add {
                endpoints: vec![format!("{name}.example:{DEFAULT_PORT}")],
                name,
                key: Sealed { ciphertext: rng.bytes::<48>().into(), ..Sealed::default() },
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{given, user, user_create};
    use crate::{Actor, Command};

    fn add(name: &str, endpoints: &[&str]) -> Command {
        let endpoints = endpoints.iter().map(|it| (*it).to_owned()).collect();
        let key = Sealed { ciphertext: vec![7; 48], ..Sealed::default() };
        Command::Relay(RelayCommand::Add { name: name.to_owned(), endpoints, key })
    }

    fn remove(id: RelayId) -> Command {
        Command::Relay(RelayCommand::Remove { id })
    }

    #[test]
    fn a_removed_relay_frees_its_name_but_not_its_id() {
        let mut w = given();
        let mut events = w.ok(add("fra", &["fra.example:8444", "[2001:db8::1]:443"]));
        let id = w.seq;
        assert_eq!(w.state.relay_find("fra").unwrap().id, id);
        assert!(
            crate::nouns::redact(&mut events[0]) && !format!("{events:?}").contains("[7, 7"),
            "readers of the log do not get the sealed key"
        );
        w.ok(remove(id));
        assert_eq!(w.code(remove(id)), "relay_not_found");
        w.ok(add("fra", &["fra.example:8444"]));
        assert!(w.state.relay_find("fra").unwrap().id > id);
    }

    #[test]
    fn rejections() {
        let mut w = given();
        w.ok(add("fra", &["fra.example:8444"]));
        for (command, code) in [
            (add("fra", &["a:1"]), "relay_exists"),
            (add("ams", &["a:1", "FRA.example:8444"]), "relay_exists"),
            (add("Bad Name", &["a:1"]), "name_invalid"),
            (add("12", &["a:1"]), "name_invalid"),
            (add("ams", &[]), "address_invalid"),
            (add("ams", &["a:1", "a:2", "a:3", "a:4", "a:5"]), "address_invalid"),
            (add("ams", &["a:1", "a:1"]), "address_invalid"),
            (add("ams", &["a"]), "address_invalid"),
            (add("ams", &["a:0"]), "address_invalid"),
            (add("ams", &["192.0.2.300:8444"]), "address_invalid"),
            (add("ams", &["0.0.0.0:8444"]), "address_invalid"),
            (add("ams", &["https://a:8444"]), "address_invalid"),
        ] {
            assert_eq!(w.code(command.clone()), code, "{command:?}");
        }
        for n in 1..RELAYS_MAX {
            w.ok(add(&format!("r{n}"), &[&format!("a:{n}")]));
        }
        assert_eq!(w.code(add("one-more", &["b:1"])), "limit_reached");
    }

    #[test]
    fn a_tenant_admin_neither_adds_nor_removes_a_relay() {
        let mut w = given();
        w.ok(user_create(Some(1), 2, "ann", "tenantadmin"));
        w.ok(add("fra", &["a:1"]));
        for command in [add("ams", &["b:1"]), remove(w.seq)] {
            let ann = Actor::User(user(2), "ann".into());
            assert_eq!(w.when(ann, command).unwrap_err().code, "forbidden");
        }
    }

    #[test]
    fn an_endpoint_without_a_port_gets_the_default() {
        for (typed, endpoint) in [
            ("fra.example", "fra.example:8444"),
            ("192.0.2.1:443", "192.0.2.1:443"),
            ("2001:db8::1", "[2001:db8::1]:8444"),
            ("[2001:db8::1]", "[2001:db8::1]:8444"),
            ("[2001:db8::1]:443", "[2001:db8::1]:443"),
        ] {
            assert_eq!(with_default_port(typed), endpoint);
        }
    }
}
