//! Tracks `Idempotency-Key` values, so that a retried request takes effect only once.
//!
//! ```text
//! (actor, key) ─► unused, or older than `KEY_LIFETIME_MS`: decide │ same request: its event │ different request: refused
//! ```
//! The keys are replicated state, folded from the envelope of each command's first event. Rejected
//! and no-op requests write no event and are not recorded. A live key is never evicted; at the
//! limit, new keys are rejected. Keys expire by log time, and each event removes at most [`SWEEP_MAX`]
//! expired ones.

use crate::event::{Stamp, tenant_of};
use crate::id::{Seq, TenantId};
use crate::machine::Unreadable;
use crate::meta::Actor;
use crate::rejection::{Kind, Rejection};
use crate::state::saved_row::{Rows, array, id, raw, raw_tenant, tenant_id};
use cvlan_proto::v1::{self, Event, saved_row::Row};
use imbl::{OrdMap, OrdSet};
use std::sync::Arc;
use uuid::Uuid;

pub use crate::meta::Idempotency;

/// Maximum key length in bytes.
pub const KEY_MAX: usize = 255;
/// Lifetime of a key, in milliseconds of event time.
pub const KEY_LIFETIME_MS: u64 = 24 * 3_600_000;
/// Maximum number of live keys per tenant (the cluster counts as one), and in total.
pub const KEY_LIMITS: KeyLimits = KeyLimits { tenant: 10_000, all: 1_000_000 };
/// Maximum number of expired keys that one event removes, in addition to one of its own tenant.
const SWEEP_MAX: usize = 4;

/// Limits on the number of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyLimits {
    pub tenant: usize,
    pub all: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UsedKey {
    /// ID of the user, node or token that used the key; nil = the cluster itself.
    pub actor: Uuid,
    /// The key as sent by the caller.
    pub key: Arc<str>,
    /// Hash of the request that used the key.
    pub body_hash: [u8; 32],
    /// The tenant that was written to; nil = the cluster.
    pub tenant: TenantId,
    /// Event time.
    pub time_ms: u64,
}

impl UsedKey {
    fn is_expired(&self, now_ms: u64) -> bool {
        now_ms >= self.time_ms.saturating_add(KEY_LIFETIME_MS)
    }
}

/// All recorded keys, ordered by the first event of their request, and therefore by time.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct UsedKeys {
    by_seq: OrdMap<Seq, Arc<UsedKey>>,
    by_key: OrdMap<(Uuid, Arc<str>), Seq>,
    by_tenant: OrdMap<TenantId, OrdSet<Seq>>,
}

impl UsedKeys {
    /// Iterates over the keys with their events, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = (Seq, &UsedKey)> {
        self.by_seq.iter().map(|(seq, used)| (*seq, &**used))
    }

    /// Number of stored keys, including expired ones that have not been removed yet.
    pub fn len(&self) -> usize {
        self.by_seq.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_seq.is_empty()
    }

    /// Returns the first event of the earlier request with this key. Fails if that was a different
    /// request.
    pub fn find_earlier_use(
        &self,
        actor: &Actor,
        given: &Idempotency,
        now_ms: u64,
    ) -> Result<Option<Seq>, Rejection> {
        let Some(seq) = self.by_key.get(&(actor.uuid(), Arc::from(given.key.as_str()))) else {
            return Ok(None);
        };
        let used = self.by_seq.get(seq).filter(|used| !used.is_expired(now_ms));
        match used {
            None => Ok(None),
            Some(used) if used.body_hash == given.body_hash => Ok(Some(*seq)),
            Some(_) => Err(Rejection {
                kind: Kind::Unprocessable,
                code: "idempotency_key_reused",
                detail: format!(
                    "this Idempotency-Key was used for a different request (event {seq}); use a \
                     new key"
                ),
                location: None,
            }),
        }
    }

    /// Fails if another key for this tenant would exceed a limit.
    fn check_limit(
        &self,
        tenant: TenantId,
        now_ms: u64,
        limits: KeyLimits,
    ) -> Result<(), Rejection> {
        // An expired oldest key frees a slot.
        let is_expired = |seq: Option<&Seq>| {
            seq.and_then(|s| self.by_seq.get(s)).is_some_and(|used| used.is_expired(now_ms))
        };
        let own = self.by_tenant.get(&tenant);
        let full = |what: String| {
            let detail = format!(
                "{what} Idempotency-Keys are in use, each for 24 h; nothing was changed. Send \
                 the request without a key, or try again later"
            );
            Err(Rejection::new(Kind::Full, "idempotency_keys_full", detail))
        };
        let own_full = own.is_some_and(|own| own.len() >= limits.tenant);
        if own_full && !is_expired(own.and_then(OrdSet::get_min)) {
            return full(format!("{} of this tenant's", limits.tenant));
        }
        if !own_full
            && self.len() >= limits.all
            && !is_expired(self.by_seq.get_min().map(|(seq, _)| seq))
        {
            return full(limits.all.to_string());
        }
        Ok(())
    }

    /// Clamps to `now_ms` the timestamps recorded while the log's time was ahead.
    pub(crate) fn clamp_time(&mut self, now_ms: u64) {
        let late = self.by_seq.iter().filter(|(_, used)| used.time_ms > now_ms);
        let late: Vec<(Seq, Arc<UsedKey>)> = late.map(|(seq, used)| (*seq, used.clone())).collect();
        for (seq, used) in late {
            let used = UsedKey { time_ms: now_ms, ..UsedKey::clone(&used) };
            self.by_seq.insert(seq, Arc::new(used));
        }
    }

    fn sweep(&mut self, now_ms: u64) {
        for _ in 0..SWEEP_MAX {
            match self
                .by_seq
                .get_min()
                .filter(|(_, used)| used.is_expired(now_ms))
                .map(|(seq, _)| *seq)
            {
                Some(seq) => self.remove(seq),
                None => return,
            }
        }
    }

    fn record(&mut self, seq: Seq, used: UsedKey) {
        let oldest = self.by_tenant.get(&used.tenant).and_then(|own| own.get_min().copied());
        if let Some(oldest) = oldest
            && self.by_seq.get(&oldest).is_some_and(|other| other.is_expired(used.time_ms))
        {
            self.remove(oldest);
        }
        self.insert(seq, used);
    }

    /// Inserts a key and updates the indexes.
    pub(crate) fn insert(&mut self, seq: Seq, used: UsedKey) {
        if let Some(replaced) = self.by_key.insert((used.actor, used.key.clone()), seq) {
            self.remove_seq(replaced);
        }
        self.by_tenant.entry(used.tenant).or_default().insert(seq);
        self.by_seq.insert(seq, Arc::new(used));
    }

    fn remove(&mut self, seq: Seq) {
        if let Some(used) = self.remove_seq(seq) {
            self.by_key.remove(&(used.actor, used.key.clone()));
        }
    }

    fn remove_seq(&mut self, seq: Seq) -> Option<Arc<UsedKey>> {
        let used = self.by_seq.remove(&seq)?;
        if let Some(own) = self.by_tenant.get_mut(&used.tenant) {
            own.remove(&seq);
            if own.is_empty() {
                self.by_tenant.remove(&used.tenant);
            }
        }
        Some(used)
    }

    /// Checks the invariants. The error describes the first violation.
    #[cfg(feature = "test-support")]
    pub(crate) fn check(&self) -> Result<(), String> {
        let of_tenants: usize = self.by_tenant.values().map(OrdSet::len).sum();
        if self.by_key.len() != self.len()
            || of_tenants != self.len()
            || self.len() > KEY_LIMITS.all
        {
            return Err(format!(
                "{} used keys, {} by key, {of_tenants} by tenant",
                self.len(),
                self.by_key.len()
            ));
        }
        if let Some((tenant, own)) =
            self.by_tenant.iter().find(|(_, own)| own.len() > KEY_LIMITS.tenant)
        {
            return Err(format!("{} used keys of tenant {tenant}", own.len()));
        }
        let mut before = 0;
        for (seq, used) in self.iter() {
            let indexed = self.by_key.get(&(used.actor, used.key.clone())) == Some(&seq)
                && self.by_tenant.get(&used.tenant).is_some_and(|own| own.contains(&seq));
            if !indexed || used.time_ms < before {
                return Err(format!("the used key of event {seq}: {used:?}"));
            }
            before = used.time_ms;
        }
        Ok(())
    }
}

/// Writes a row for each key, oldest first.
pub(crate) fn save(used_keys: &UsedKeys, rows: &mut Rows<'_>) {
    used_keys.iter().for_each(|(seq, used)| rows.put(Row::UsedKey(used_key_row(seq, used))));
}

/// Loads a row from a snapshot.
pub(crate) fn load(used_keys: &mut UsedKeys, row: v1::SavedUsedKey) -> Result<(), Unreadable> {
    used_keys.insert(Seq(row.seq), used_key_of(row)?);
    Ok(())
}

fn used_key_row(seq: Seq, u: &UsedKey) -> v1::SavedUsedKey {
    v1::SavedUsedKey {
        seq: seq.0,
        actor_id: raw(u.actor),
        key: u.key.to_string(),
        body_hash: u.body_hash.to_vec(),
        tenant_id: raw_tenant(u.tenant),
        time_ms: u.time_ms,
    }
}

fn used_key_of(r: v1::SavedUsedKey) -> Result<UsedKey, Unreadable> {
    Ok(UsedKey {
        actor: id(&r.actor_id)?,
        key: r.key.into(),
        body_hash: array(&r.body_hash)?,
        tenant: tenant_id(&r.tenant_id)?,
        time_ms: r.time_ms,
    })
}

/// Validates a key: 1 to [`KEY_MAX`] visible ASCII characters.
pub fn validate_key(key: &str) -> Result<(), Rejection> {
    if (1..=KEY_MAX).contains(&key.len()) && key.bytes().all(|b| b.is_ascii_graphic()) {
        return Ok(());
    }
    let detail = format!(
        "an Idempotency-Key must be 1 to {KEY_MAX} visible ASCII characters, such as a random UUID"
    );
    Err(Rejection::invalid("idempotency_key_invalid", detail))
}

/// Runs before a command is decided. Rejects an invalid key, and a request that was already
/// executed, naming its event.
pub(crate) fn check_before_decide(
    used_keys: &UsedKeys,
    actor: &Actor,
    given: &Idempotency,
    now_ms: u64,
) -> Result<(), Rejection> {
    validate_key(&given.key)?;
    match used_keys.find_earlier_use(actor, given, now_ms)? {
        None => Ok(()),
        Some(seq) => Err(Rejection {
            kind: Kind::Repeated(seq),
            code: "idempotency_repeated",
            detail: format!("this request was already executed as event {seq}"),
            location: None,
        }),
    }
}

/// Runs after a command is decided. Checks that there is capacity for its key.
pub(crate) fn check_limit(
    used_keys: &UsedKeys,
    tenant: TenantId,
    now_ms: u64,
) -> Result<(), Rejection> {
    used_keys.check_limit(tenant, now_ms, KEY_LIMITS)
}

/// Records the key in an event's envelope, and removes some expired keys.
pub(crate) fn apply(used: &mut UsedKeys, stamp: Stamp, event: &Event) {
    used.sweep(stamp.time_ms);
    if event.idempotency_key.is_empty() {
        return;
    }
    let actor = event.actor.as_ref().and_then(|a| Uuid::parse_str(&a.id).ok()).unwrap_or_default();
    let key = UsedKey {
        actor,
        key: event.idempotency_key.as_str().into(),
        body_hash: event.body_hash.as_slice().try_into().unwrap_or_default(),
        tenant: tenant_of(event),
        time_ms: stamp.time_ms,
    };
    used.record(stamp.seq, key);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::State;
    use crate::tenant::TenantCommand;
    use crate::testing::{World, cvlan_create, given, user, user_create};
    use crate::{Command, Meta};

    fn meta(actor: &Actor, key: &str, body: u8) -> Meta {
        let idempotency = Some(Idempotency { key: key.to_owned(), body_hash: [body; 32] });
        Meta { actor: actor.clone(), idempotency, ..Meta::default() }
    }

    /// Admins 1 and 2 belong to tenants 1 and 2.
    fn world() -> (World, [Actor; 2]) {
        let mut w = given();
        for n in 1..=2 {
            w.ok(user_create(Some(n), n, "admin", "tenantadmin"));
        }
        (w, [1, 2].map(|n| Actor::User(user(n), "admin".into())))
    }

    fn create(t: u128, n: u128) -> Command {
        cvlan_create(t, n, &format!("net{n}"), "", "")
    }

    #[test]
    fn retried_request_takes_effect_once() {
        let (mut w, [one, two]) = world();
        let first = w.when_meta(meta(&one, "k", 1), create(1, 11)).unwrap();
        assert_eq!(
            (first[0].idempotency_key.as_str(), first[0].body_hash.as_slice()),
            ("k", [1; 32].as_slice())
        );
        let seq = Seq(first[0].seq);
        // A listener generates new IDs for a retried request.
        let again = w.when_meta(meta(&one, "k", 1), create(1, 12)).unwrap_err();
        assert_eq!((again.kind, again.code), (Kind::Repeated(seq), "idempotency_repeated"));
        let other = w.when_meta(meta(&one, "k", 2), create(1, 12)).unwrap_err();
        assert_eq!((other.kind, other.code), (Kind::Unprocessable, "idempotency_key_reused"));
        // A different key, and the same key from a different actor.
        assert_eq!(w.when_meta(meta(&one, "k2", 1), create(1, 12)).unwrap().len(), 1);
        assert_eq!(w.when_meta(meta(&two, "k", 1), create(2, 21)).unwrap().len(), 1);
        assert_eq!(w.when_meta(meta(&Actor::System, "k", 1), create(2, 22)).unwrap().len(), 1);
    }

    #[test]
    fn request_without_an_event_may_be_retried() {
        let (mut w, [one, _]) = world();
        assert_eq!(
            w.when_meta(meta(&one, "k", 1), create(2, 11)).unwrap_err().code,
            "tenant_not_found"
        );
        let name = |name: &str| {
            let id = crate::testing::tenant(1);
            Command::Tenant(TenantCommand::Update { id, name: Some(name.to_owned()) })
        };
        w.ok(name("a"));
        assert_eq!(w.when_meta(meta(&Actor::System, "k", 1), name("a")).unwrap().len(), 0);
        assert_eq!(w.when_meta(meta(&one, "k", 2), create(1, 11)).unwrap().len(), 1);
        assert_eq!(w.when_meta(meta(&Actor::System, "k", 2), name("b")).unwrap().len(), 1);
        assert_eq!(w.state.used_keys.len(), 2);
    }

    #[test]
    fn a_command_of_two_events_has_its_key_on_the_first() {
        let mut w = World {
            events: Default::default(),
            state: State::default(),
            seq: 0,
            now_ms: 1,
            clock_ms: None,
            level: crate::rules::LEVEL_8,
        };
        let boot = crate::generator::Generator::new(1).bootstrap().command;
        let events = w.when_meta(meta(&Actor::System, "k", 1), boot).unwrap();
        assert_eq!(
            events.iter().map(|e| e.idempotency_key.as_str()).collect::<Vec<_>>(),
            ["k", ""]
        );
        assert_eq!(events[1].body_hash, Vec::<u8>::new());
        assert_eq!(w.state.used_keys.iter().map(|(seq, _)| seq.0).collect::<Vec<_>>(), [1]);
    }

    #[test]
    fn key_expires_by_log_time() {
        let (mut w, [one, _]) = world();
        w.when_meta(meta(&one, "k", 1), create(1, 11)).unwrap();
        let used_ms = w.now_ms;
        w.now_ms = used_ms + KEY_LIFETIME_MS - 1;
        assert_eq!(
            w.when_meta(meta(&one, "k", 1), create(1, 12)).unwrap_err().code,
            "idempotency_repeated"
        );
        // Even before an event has removed it.
        w.now_ms = used_ms + KEY_LIFETIME_MS;
        assert_eq!(w.state.used_keys.len(), 1);
        assert_eq!(w.when_meta(meta(&one, "k", 2), create(1, 12)).unwrap().len(), 1);
        assert_eq!(w.state.used_keys.len(), 1);
        for n in 0..2 * SWEEP_MAX {
            w.when_meta(meta(&one, &format!("k{n}"), 1), create(1, 100 + n as u128)).unwrap();
        }
        w.now_ms += KEY_LIFETIME_MS;
        let before = w.state.used_keys.len();
        w.ok(create(2, 21));
        assert_eq!(
            w.state.used_keys.len(),
            before - SWEEP_MAX,
            "bounded work, also where much has ended"
        );
        w.state.used_keys.check().unwrap();
    }

    #[test]
    fn invalid_keys_are_rejected() {
        let (mut w, [one, _]) = world();
        for bad in ["", "a b", "ä", "a\u{7f}", &"k".repeat(KEY_MAX + 1)] {
            assert_eq!(
                w.when_meta(meta(&one, bad, 1), create(1, 11)).unwrap_err().code,
                "idempotency_key_invalid"
            );
        }
        assert!(w.when_meta(meta(&one, &"~".repeat(KEY_MAX), 1), create(1, 11)).is_ok());
    }

    #[test]
    fn tenant_is_limited_to_ten_thousand_keys() {
        let (mut w, [one, two]) = world();
        let id = crate::testing::tenant(1);
        let rename =
            |n: usize| Command::Tenant(TenantCommand::Update { id, name: Some(format!("t{n}")) });
        for n in 0..KEY_LIMITS.tenant {
            w.when_meta(meta(&Actor::System, &n.to_string(), 1), rename(n)).unwrap();
        }
        let full = w.when_meta(meta(&one, "k", 1), create(1, 11)).unwrap_err();
        assert_eq!((full.kind, full.code), (Kind::Full, "idempotency_keys_full"));
        assert_eq!(
            w.when_meta(meta(&Actor::System, "7", 1), rename(1)).unwrap_err().code,
            "idempotency_repeated"
        );
        // Requests succeed without a key, in another tenant, and once the oldest key has expired.
        assert!(w.when(one.clone(), create(1, 11)).is_ok());
        assert!(w.when_meta(meta(&two, "k", 1), create(2, 21)).is_ok());
        w.now_ms += KEY_LIFETIME_MS;
        assert!(w.when_meta(meta(&one, "k", 1), create(1, 12)).is_ok());
        w.state.used_keys.check().unwrap();
    }

    #[test]
    fn total_number_of_keys_is_limited() {
        let tenant = |n: u128| TenantId(Uuid::from_u128(n));
        let limits = KeyLimits { tenant: 2, all: 3 };
        let mut used = UsedKeys::default();
        for (seq, (t, time_ms)) in [(1, 10), (2, 20), (2, 30)].into_iter().enumerate() {
            assert_eq!(used.check_limit(tenant(t), time_ms, limits), Ok(()));
            let key: Arc<str> = format!("k{seq}").as_str().into();
            let (actor, body_hash, tenant) = (Uuid::nil(), [0; 32], tenant(t));
            used.insert(Seq(seq as u64 + 1), UsedKey { actor, key, body_hash, tenant, time_ms });
        }
        let code =
            |t: u128, now_ms: u64| used.check_limit(tenant(t), now_ms, limits).map_err(|r| r.code);
        assert_eq!(code(1, 30), Err("idempotency_keys_full"));
        assert_eq!(
            code(2, 10 + KEY_LIFETIME_MS),
            Err("idempotency_keys_full"),
            "its own oldest has not ended"
        );
        assert_eq!(
            (
                code(1, 10 + KEY_LIFETIME_MS),
                code(2, 20 + KEY_LIFETIME_MS),
                code(3, 10 + KEY_LIFETIME_MS)
            ),
            (Ok(()), Ok(()), Ok(()))
        );
    }
}
