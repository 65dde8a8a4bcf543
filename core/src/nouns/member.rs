//! Cluster members: the controllers of the cluster. The log decides who may be a member; Raft
//! decides who votes and who is the leader.
//!
//! ```text
//! Admit ─► MemberAdmitted (id = its seq) ─► join token ─► Join (secret) ─► MemberJoined ─► Remove ─► MemberRemoved
//! Bootstrapped ─► the founder, member 1, is admitted ─► Announce ─► MemberJoined
//! Rebuild ─► MemberRemoved (the old id), MemberAdmitted and MemberJoined (the same name and key, a new id)
//! ```
//! `cvlan_base::token::member` defines the token that a new member receives.

use crate::auth::access::{Permission, permit};
use crate::auth::forward_policy::TrustedSender;
use crate::crypto::cluster_key::Secret;
use crate::effects::{Effects, EventOrigin};
use crate::event::{Fact, Stamp, check_revision, timestamp, timestamp_ms};
use crate::id::{Key, MemberId, Seq, TenantId};
use crate::machine::{Context, Unreadable};
use crate::meta::{Actor, Meta};
use crate::name::{name_check, text_check};
use crate::noun::Noun;
use crate::rejection::Rejection;
use crate::state::State;
use crate::state::saved_row::{Rows, array};
use cvlan_proto::v1::{self, event::Body, member_event::Kind, saved_row::Row};
use imbl::OrdMap;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

pub use crate::state::{Admission, Joined, Member};
pub use cvlan_base::sync::urls_checksum;
pub use cvlan_base::token::member::URLS_TOTAL_MAX;
pub use cvlan_base::token::member::{
    JOIN_TOKEN_MAX, MEMBERS_MAX, PREFIX, address_check, join_token_encode, join_token_parse,
    secret_hash,
};

/// Maximum number of URLs of each kind that one member may advertise.
pub const URLS_MAX: usize = 16;

/// Maximum total size of those URLs in bytes: a registration token carries them all and must stay
/// below [`crate::token::TOKEN_MAX`].
pub const URLS_TOTAL_BYTES: usize = 3072;
/// Minimum and maximum lifetime of a join token in milliseconds.
pub const TOKEN_LIFETIME_MS: std::ops::RangeInclusive<u64> = 60_000..=7 * 24 * 3_600_000;
/// The name of the member that bootstrapped the log.
pub const FOUNDER_NAME: &str = "founder";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum MemberCommand {
    /// Admits a host as a cluster member. Its ID is the event's sequence number.
    Admit {
        /// DNS label.
        name: String,
        /// [`secret_hash`] of the join token's secret.
        secret_hash: [u8; 32],
        /// Counted from the event's time.
        life_ms: u64,
    },
    /// An admitted member joins with its token. Idempotent for the same key; a different key is
    /// rejected.
    Join {
        /// From the token.
        id: MemberId,
        /// [`secret_hash`] of the secret that it sent.
        secret_hash: [u8; 32],
        /// SHA-256 of its SubjectPublicKeyInfo.
        key_sha256: [u8; 32],
        /// HOST:PORT for other members.
        address: String,
        /// Its software version.
        version: String,
    },
    /// A joined member reports its own address and version at startup. The command carries no
    /// proof, so no listener may build it from a request.
    Announce {
        /// The sender's own ID.
        id: MemberId,
        /// SHA-256 of its SubjectPublicKeyInfo.
        key_sha256: [u8; 32],
        /// HOST:PORT for other members.
        address: String,
        /// Its software version.
        version: String,
        /// Ed25519 public key that it signs tree heads with.
        note_key: Option<[u8; 32]>,
    },
    /// Removes a member. Rejected for the last joined member.
    Remove { id: MemberId },
    /// A member that lost its log rejoins with its key. It keeps its name but gets a new ID,
    /// because a voter that forgot its votes must not vote again. Idempotent for the same secret.
    /// As with [`Self::Announce`], the listener authenticates the sender.
    Rebuild {
        /// The ID whose log was lost.
        id: MemberId,
        /// SHA-256 of its SubjectPublicKeyInfo.
        key_sha256: [u8; 32],
        /// [`secret_hash`] of the secret that it generated for this rebuild.
        secret_hash: [u8; 32],
        /// HOST:PORT for other members; empty = unchanged.
        address: String,
        /// Its software version.
        version: String,
    },
    /// Like [`Self::Admit`], for a permanent learner.
    AdmitLearner { name: String, secret_hash: [u8; 32], life_ms: u64 },
    /// Rules out or allows a promotion. Only Raft knows the voters, so the caller refuses a voter.
    Update { id: MemberId, is_permanent_learner: bool },
}

/// The progress of a rebuild.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rebuild {
    /// The member with this name must be removed and added again.
    Due(Arc<str>),
    /// Already rebuilt, with this new ID.
    Done(MemberId),
}

impl Member {
    /// The founding member, as implied by the bootstrap event.
    pub(crate) fn founder() -> Self {
        Self {
            id: MemberId::FOUNDER,
            name: FOUNDER_NAME.into(),
            admission: None,
            joined: None,
            node_urls: Arc::default(),
            api_urls: Arc::default(),
            is_permanent_learner: false,
            revision: Seq(1),
        }
    }

    /// Returns true if the member has joined. The founder always has.
    pub fn has_joined(&self) -> bool {
        self.admission.is_none() || self.joined.is_some()
    }

    /// HOST:PORT for other members; empty if it has not announced one.
    pub fn address(&self) -> &str {
        self.joined.as_ref().map_or("", |j| &j.address)
    }

    /// Converts to the API form.
    pub fn to_proto(&self) -> v1::Member {
        let (admission, joined) = (self.admission.as_ref(), self.joined.as_ref());
        v1::Member {
            id: self.id.0,
            name: self.name.to_string(),
            state: if self.has_joined() { "joined" } else { "admitted" }.to_owned(),
            address: self.address().to_owned(),
            version: joined.map(|j| j.version.to_string()).unwrap_or_default(),
            node_urls: self.node_urls.to_vec(),
            api_urls: self.api_urls.to_vec(),
            admitted_at: admission.map(|a| timestamp(a.admitted_ms)),
            joined_at: joined.map(|j| timestamp(j.joined_ms)),
            expires_at: admission.map(|a| timestamp(a.expires_ms)),
            revision: self.revision.0,
            permanent_learner: self.is_permanent_learner.then_some(true),
            // The caller adds the Raft status.
            ..v1::Member::default()
        }
    }
}

impl State {
    /// The agent listener URLs of all members, ordered by ID and deduplicated; at most
    /// [`crate::member::URLS_TOTAL_MAX`].
    pub fn node_urls(&self) -> Vec<String> {
        urls(&self.members, |m| &m.node_urls)
    }

    /// The IP addresses in those URLs. DNS names are skipped, so a CVLAN may cover the address of a
    /// controller advertised by name.
    pub fn node_hosts(&self) -> Vec<IpAddr> {
        let urls = self.members.values().flat_map(|m| m.node_urls.iter());
        let host = |url: &String| {
            let host = url.strip_prefix("https://")?.split('/').next()?;
            let with_port = host.parse().map(|at: SocketAddr| at.ip());
            with_port.or_else(|_| host.trim_matches(['[', ']']).parse()).ok()
        };
        urls.filter_map(host).collect()
    }

    /// The admin listener URLs of all members, ordered by ID and deduplicated; at most
    /// [`crate::member::URLS_TOTAL_MAX`].
    pub fn api_urls(&self) -> Vec<String> {
        urls(&self.members, |m| &m.api_urls)
    }
}

/// The rejection for a member that does not exist.
pub fn member_unknown() -> Rejection {
    Rejection::not_found(
        "member_not_found",
        "cluster member not found; `cvlanctl cluster status` shows the members",
    )
}

/// The rejection for making a voter a permanent learner.
pub fn member_is_voter(name: &str) -> Rejection {
    let detail = format!(
        "{name} is a voter, and already has the cluster's keys; remove it, and add it again with \
         `cvlanctl cluster add {name} --permanent-learner`"
    );
    Rejection::conflict("member_is_voter", detail)
}

impl Noun for MemberCommand {
    type Event = v1::MemberEvent;
    type Row = v1::SavedMember;

    fn decide(&self, state: &State, ctx: &Context, meta: &Meta) -> Result<Vec<Fact>, Rejection> {
        let kinds = match self {
            Self::Admit { name, secret_hash, life_ms } => {
                permit(state, &meta.actor, Permission::ClusterWrite, TenantId::default())?;
                vec![Kind::Admitted(admit(state, ctx, name, secret_hash, *life_ms)?)]
            }
            Self::AdmitLearner { name, secret_hash, life_ms } => {
                permit(state, &meta.actor, Permission::ClusterWrite, TenantId::default())?;
                let admitted = admit(state, ctx, name, secret_hash, *life_ms)?;
                let marked = updated(admitted.member_id, true);
                vec![Kind::Admitted(admitted), marked]
            }
            Self::Update { id, is_permanent_learner } => {
                permit(state, &meta.actor, Permission::ClusterWrite, TenantId::default())?;
                Vec::from_iter(update(state, meta, *id, *is_permanent_learner)?)
            }
            Self::Join { id, secret_hash, key_sha256, address, version } => {
                require_system_actor(meta)?;
                let member = authenticate(state, ctx, *id, secret_hash)?;
                let note_key = member.joined.as_ref().and_then(|j| j.note_key);
                decide_join(state, member, key_sha256, (address, version, note_key))?
                    .map(Kind::Joined)
                    .into_iter()
                    .collect()
            }
            Self::Announce { id, key_sha256, address, version, note_key } => {
                require_system_actor(meta)?;
                let member = joined_member(state, *id)?;
                decide_join(state, member, key_sha256, (address, version, *note_key))?
                    .map(Kind::Joined)
                    .into_iter()
                    .collect()
            }
            Self::Remove { id } => {
                permit(state, &meta.actor, Permission::ClusterWrite, TenantId::default())?;
                vec![Kind::Removed(remove(state, meta, *id)?)]
            }
            Self::Rebuild { id, key_sha256, secret_hash, address, version } => {
                require_system_actor(meta)?;
                match rebuild(state, *id, key_sha256, secret_hash)? {
                    Rebuild::Done(_) => Vec::new(),
                    Rebuild::Due(_) => readmit(
                        state,
                        ctx,
                        joined_member(state, *id)?,
                        (secret_hash, address, version),
                    )?,
                }
            }
        };
        let fact = |kind| Fact {
            tenant: TenantId::default(),
            body: Body::Member(v1::MemberEvent { kind: Some(kind) }),
        };
        Ok(kinds.into_iter().map(fact).collect())
    }

    fn forward_policy(&self) -> (TrustedSender, &'static str) {
        match self {
            Self::Admit { .. } => (TrustedSender::User, "member.admit"),
            Self::Join { .. } => (TrustedSender::Voter, "member.join"),
            Self::Announce { id, .. } => (TrustedSender::OwnOrVoter(id.0), "member.announce"),
            Self::Remove { .. } => (TrustedSender::User, "member.remove"),
            Self::Rebuild { .. } => (TrustedSender::Voter, "member.rebuild"),
            Self::AdmitLearner { .. } => (TrustedSender::User, "member.admit_learner"),
            Self::Update { .. } => (TrustedSender::User, "member.update"),
        }
    }

    fn apply(state: &mut State, stamp: Stamp, _: TenantId, event: &v1::MemberEvent) {
        match &event.kind {
            Some(Kind::Admitted(e)) => {
                let id = MemberId(e.member_id);
                let member = Member {
                    id,
                    name: e.name.as_str().into(),
                    admission: Some(Admission {
                        secret_hash: e.secret_hash.as_slice().try_into().unwrap_or_default(),
                        expires_ms: e.expires_at.as_ref().map(timestamp_ms).unwrap_or_default(),
                        admitted_ms: stamp.time_ms,
                    }),
                    joined: None,
                    node_urls: Arc::default(),
                    api_urls: Arc::default(),
                    is_permanent_learner: false,
                    revision: stamp.seq,
                };
                state.members.insert(id, Arc::new(member));
            }
            Some(Kind::Joined(e)) => {
                if let Some(member) =
                    state.members.get_mut(&MemberId(e.member_id)).map(Arc::make_mut)
                {
                    member.joined = Some(Joined {
                        key_sha256: e.key_sha256.as_slice().try_into().unwrap_or_default(),
                        address: e.address.as_str().into(),
                        version: e.version.as_str().into(),
                        note_key: e.note_key.as_slice().try_into().ok(),
                        joined_ms: member.joined.as_ref().map_or(stamp.time_ms, |j| j.joined_ms),
                    });
                    member.revision = stamp.seq;
                }
            }
            Some(Kind::Updated(e)) => {
                if let Some(member) =
                    state.members.get_mut(&MemberId(e.member_id)).map(Arc::make_mut)
                {
                    member.is_permanent_learner = e.permanent_learner;
                    member.revision = stamp.seq;
                }
            }
            Some(Kind::Removed(e)) => apply_removed(state, MemberId(e.member_id)),
            None => {}
        }
    }

    fn touched(_: TenantId, event: &v1::MemberEvent) -> Vec<Key> {
        let id = match &event.kind {
            Some(Kind::Admitted(e)) => e.member_id,
            Some(Kind::Joined(e)) => e.member_id,
            Some(Kind::Updated(e)) => e.member_id,
            Some(Kind::Removed(e)) => e.member_id,
            None => return Vec::new(),
        };
        vec![Key::Member(MemberId(id))]
    }

    fn effects(_: EventOrigin, event: &v1::MemberEvent) -> Effects {
        match &event.kind {
            Some(Kind::Removed(_)) => Effects::FINAL,
            Some(Kind::Admitted(_) | Kind::Joined(_) | Kind::Updated(_)) | None => Effects::NONE,
        }
    }

    fn updated_tenant(&self) -> Option<TenantId> {
        None
    }

    fn secrets(_: &State) -> Vec<Secret<'_>> {
        Vec::new()
    }

    fn redact(event: &mut v1::MemberEvent) -> bool {
        match &mut event.kind {
            Some(Kind::Admitted(a)) => {
                a.secret_hash.clear();
                true
            }
            Some(Kind::Joined(_) | Kind::Removed(_) | Kind::Updated(_)) | None => false,
        }
    }

    fn save_cluster(state: &State, rows: &mut Rows<'_>) {
        let own_row = state.members.values().filter(|member| !is_implied(member));
        own_row.for_each(|member| rows.put(Row::Member(member_row(member))));
    }

    fn load(state: &mut State, _: TenantId, row: v1::SavedMember) -> Result<(), Unreadable> {
        let member = member_of(row)?;
        state.members.insert(member.id, Arc::new(member));
        Ok(())
    }
}

/// Returns true for a founder that has only bootstrapped the log. It gets no snapshot row, so that
/// logs from before clustering keep their digests.
pub(crate) fn is_implied(member: &Member) -> bool {
    member.admission.is_none() && member.joined.is_none()
}

fn member_row(m: &Member) -> v1::SavedMember {
    let (admission, joined) = (m.admission.as_ref(), m.joined.as_ref());
    v1::SavedMember {
        id: m.id.0,
        name: m.name.to_string(),
        secret_hash: admission.map(|a| a.secret_hash.to_vec()).unwrap_or_default(),
        expires_ms: admission.map_or(0, |a| a.expires_ms),
        admitted_ms: admission.map_or(0, |a| a.admitted_ms),
        key_sha256: joined.map(|j| j.key_sha256.to_vec()).unwrap_or_default(),
        address: joined.map(|j| j.address.to_string()).unwrap_or_default(),
        version: joined.map(|j| j.version.to_string()).unwrap_or_default(),
        joined_ms: joined.map_or(0, |j| j.joined_ms),
        node_urls: m.node_urls.to_vec(),
        api_urls: m.api_urls.to_vec(),
        revision: m.revision.0,
        permanent_learner: m.is_permanent_learner.then_some(true),
        note_key: joined.and_then(|j| j.note_key).map(Vec::from).unwrap_or_default(),
    }
}

fn member_of(r: v1::SavedMember) -> Result<Member, Unreadable> {
    let admission = match r.secret_hash.as_slice() {
        [] => None,
        hash => Some(Admission {
            secret_hash: array(hash)?,
            expires_ms: r.expires_ms,
            admitted_ms: r.admitted_ms,
        }),
    };
    let joined = match r.key_sha256.as_slice() {
        [] => None,
        key => Some(Joined {
            key_sha256: array(key)?,
            address: r.address.into(),
            version: r.version.into(),
            note_key: if r.note_key.is_empty() { None } else { Some(array(&r.note_key)?) },
            joined_ms: r.joined_ms,
        }),
    };
    Ok(Member {
        id: MemberId(r.id),
        name: r.name.into(),
        admission,
        joined,
        node_urls: r.node_urls.into(),
        api_urls: r.api_urls.into(),
        is_permanent_learner: r.permanent_learner.unwrap_or_default(),
        revision: Seq(r.revision),
    })
}

/// Commands that members issue for themselves are not available to users of any role.
fn require_system_actor(meta: &Meta) -> Result<(), Rejection> {
    match meta.actor {
        Actor::System => Ok(()),
        Actor::User(..)
        | Actor::Node(..)
        | Actor::Token(_)
        | Actor::VRouter(..)
        | Actor::ApiKey(..) => Err(Rejection::forbidden(
            "forbidden",
            "only a cluster member itself may report its address",
        )),
    }
}

fn admit(
    state: &State,
    ctx: &Context,
    name: &str,
    secret_hash: &[u8; 32],
    life_ms: u64,
) -> Result<v1::MemberAdmitted, Rejection> {
    name_check("member", name)?;
    if name.bytes().all(|b| b.is_ascii_digit()) {
        return Err(Rejection::invalid(
            "name_invalid",
            format!("{name} is all digits and could be mistaken for an id; choose another name"),
        ));
    }
    if !TOKEN_LIFETIME_MS.contains(&life_ms) {
        let (min, max) = (TOKEN_LIFETIME_MS.start() / 1000, TOKEN_LIFETIME_MS.end() / 1000);
        let detail = format!(
            "a join token's lifetime must be between {min} s and {max} s (one minute to one \
             week)"
        );
        return Err(Rejection::invalid("expiry_invalid", detail));
    }
    if state.members.values().any(|m| *m.name == *name) {
        return Err(Rejection::conflict(
            "member_exists",
            format!(
                "cluster member {name:?} already exists; if it never joined or is lost, run \
                 `cvlanctl cluster remove {name}` first"
            ),
        ));
    }
    if state.members.len() >= MEMBERS_MAX {
        return Err(Rejection::conflict(
            "too_many_members",
            format!("a cluster can have at most {MEMBERS_MAX} members; remove one first"),
        ));
    }
    Ok(v1::MemberAdmitted {
        member_id: ctx.next_seq.0,
        name: name.to_owned(),
        secret_hash: secret_hash.to_vec(),
        expires_at: Some(timestamp(ctx.present_ms().saturating_add(life_ms))),
    })
}

/// Returns the member that this secret authenticates. An unknown member, a removed member and a
/// wrong secret are indistinguishable.
fn authenticate<'a>(
    state: &'a State,
    ctx: &Context,
    id: MemberId,
    secret_hash: &[u8; 32],
) -> Result<&'a Member, Rejection> {
    let member = state.members.get(&id);
    let known = member
        .and_then(|m| Some((m, m.admission.as_ref()?)))
        .filter(|(_, a)| a.secret_hash == *secret_hash);
    let Some((member, admission)) = known else {
        return Err(Rejection::unproven(
            "join_token_invalid",
            "this join token was altered, or its member was removed; create a new token with \
             `cvlanctl cluster add`",
        ));
    };
    if admission.expires_ms <= ctx.present_ms() {
        return Err(Rejection::unproven(
            "join_token_expired",
            "this join token has expired; run `cvlanctl cluster remove NAME`, and create a new \
             token with `cvlanctl cluster add`",
        ));
    }
    Ok(member)
}

/// Returns a member that has joined.
fn joined_member(state: &State, id: MemberId) -> Result<&Member, Rejection> {
    let member = state.members.get(&id).ok_or_else(member_unknown)?;
    if member.has_joined() {
        return Ok(member);
    }
    Err(Rejection::conflict(
        "member_not_joined",
        format!("member {id} has not joined yet; start it with its token"),
    ))
}

fn decide_join(
    state: &State,
    member: &Member,
    key_sha256: &[u8; 32],
    (address, version, note_key): (&str, &str, Option<[u8; 32]>),
) -> Result<Option<v1::MemberJoined>, Rejection> {
    address_check(address)?;
    text_check("version", version)?;
    if member.joined.as_ref().is_some_and(|j| j.key_sha256 != *key_sha256) {
        return Err(Rejection::conflict(
            "member_other_key",
            format!(
                "member {} presented a different key; a host without its data directory must \
                 join as a new member: run `cvlanctl cluster remove {}`, then `cvlanctl cluster \
                 add`",
                member.id, member.name
            ),
        ));
    }
    let owner = |m: &&Arc<Member>| m.joined.as_ref().is_some_and(|j| j.key_sha256 == *key_sha256);
    if let Some(other) = state.members.values().find(owner).filter(|m| m.id != member.id) {
        return Err(Rejection::conflict(
            "member_key_in_use",
            format!(
                "member {} already uses this key; every member must generate its own",
                other.id
            ),
        ));
    }
    let has_note_key = |m: &&Arc<Member>| {
        note_key.is_some() && m.joined.as_ref().is_some_and(|j| j.note_key == note_key)
    };
    if let Some(other) = state.members.values().find(|m| m.id != member.id && has_note_key(m)) {
        return Err(Rejection::conflict(
            "note_key_in_use",
            format!(
                "member {} already signs with this key; every member must generate its own",
                other.id
            ),
        ));
    }
    let is_unchanged =
        |j: &Joined| *j.address == *address && *j.version == *version && j.note_key == note_key;
    let same = member.joined.as_ref().is_some_and(is_unchanged);
    Ok((!same).then(|| v1::MemberJoined {
        member_id: member.id.0,
        address: address.to_owned(),
        key_sha256: key_sha256.to_vec(),
        version: version.to_owned(),
        note_key: note_key.map(Vec::from).unwrap_or_default(),
    }))
}

fn updated(member_id: u64, permanent_learner: bool) -> Kind {
    Kind::Updated(v1::MemberUpdated { member_id, permanent_learner })
}

fn update(
    state: &State,
    meta: &Meta,
    id: MemberId,
    is_permanent_learner: bool,
) -> Result<Option<Kind>, Rejection> {
    let member = state.members.get(&id).ok_or_else(member_unknown)?;
    check_revision(meta, member.revision)?;
    if is_permanent_learner && member.admission.is_none() {
        return Err(member_is_voter(&member.name));
    }
    let is_changed = member.is_permanent_learner != is_permanent_learner;
    Ok(is_changed.then(|| updated(id.0, is_permanent_learner)))
}

fn remove(state: &State, meta: &Meta, id: MemberId) -> Result<v1::MemberRemoved, Rejection> {
    let member = state.members.get(&id).ok_or_else(member_unknown)?;
    check_revision(meta, member.revision)?;
    if member.has_joined() && is_last(state, id) {
        return Err(Rejection::conflict(
            "last_member",
            "cannot remove the last joined cluster member; add another one first, or just stop it",
        ));
    }
    Ok(v1::MemberRemoved { member_id: id.0 })
}

fn is_last(state: &State, id: MemberId) -> bool {
    !state.members.values().any(|m| m.id != id && m.has_joined())
}

/// Checks whether the member that proved this key, and claims to have been `id`, may be rebuilt or
/// was already rebuilt with this secret.
pub fn rebuild(
    state: &State,
    id: MemberId,
    key_sha256: &[u8; 32],
    secret_hash: &[u8; 32],
) -> Result<Rebuild, Rejection> {
    let owner = |m: &&Arc<Member>| m.joined.as_ref().is_some_and(|j| j.key_sha256 == *key_sha256);
    let Some(member) = state.members.values().find(owner) else {
        return Err(Rejection::conflict(
            "member_gone",
            format!(
                "member {id} was removed from the cluster; to join again, run `cvlanctl cluster \
                 add` and start with an empty --data-dir"
            ),
        ));
    };
    if member.admission.as_ref().is_some_and(|a| a.secret_hash == *secret_hash) {
        return Ok(Rebuild::Done(member.id));
    }
    if member.id != id {
        let (now, name) = (member.id, &member.name);
        return Err(Rejection::conflict(
            "member_rebuilt",
            format!(
                "{name} is now member {now}, not {id}: this data directory is an outdated copy. \
                 If you have no newer copy, run `cvlanctl cluster remove {name}`, then `cvlanctl \
                 cluster add {name}`, and start with an empty --data-dir"
            ),
        ));
    }
    if is_last(state, id) {
        return Err(Rejection::conflict(
            "last_member",
            "this is the last joined cluster member, so its lost log cannot be copied from \
             another member; restore a backup",
        ));
    }
    Ok(Rebuild::Due(member.name.clone()))
}

/// Re-adds the member with the same name and key. Its new ID is the second event's sequence number.
fn readmit(
    state: &State,
    ctx: &Context,
    member: &Member,
    (secret_hash, address, version): (&[u8; 32], &str, &str),
) -> Result<Vec<Kind>, Rejection> {
    let address = if address.is_empty() { member.address() } else { address };
    address_check(address)?;
    text_check("version", version)?;
    let joined = member.joined.as_ref();
    let key_sha256 = joined.map(|j| j.key_sha256.to_vec()).unwrap_or_default();
    let note_key = joined.and_then(|j| j.note_key).map(Vec::from).unwrap_or_default();
    let new = ctx.next_seq.0 + 1;
    debug_assert!(!state.members.contains_key(&MemberId(new)), "member id reused");
    let admitted = v1::MemberAdmitted {
        member_id: new,
        name: member.name.to_string(),
        secret_hash: secret_hash.to_vec(),
        // Already expired, so that the secret cannot be used to join.
        expires_at: Some(timestamp(ctx.time_ms)),
    };
    let (address, version) = (address.to_owned(), version.to_owned());
    let joined = v1::MemberJoined { member_id: new, address, key_sha256, version, note_key };
    let removed = v1::MemberRemoved { member_id: member.id.0 };
    let mut kinds = vec![Kind::Removed(removed), Kind::Admitted(admitted), Kind::Joined(joined)];
    // The host requests its own rebuild, which therefore must not make it eligible for the keys.
    kinds.extend(member.is_permanent_learner.then(|| updated(new, true)));
    Ok(kinds)
}

/// Returns the event for a member's advertised URLs, if they changed.
pub(crate) fn advertise(
    state: &State,
    id: MemberId,
    node_urls: &[String],
    api_urls: &[String],
) -> Result<Option<v1::AdvertisementChanged>, Rejection> {
    let member = joined_member(state, id)?;
    if *member.node_urls == *node_urls && *member.api_urls == *api_urls {
        return Ok(None);
    }
    if node_urls.len().max(api_urls.len()) > URLS_MAX {
        return Err(Rejection::invalid(
            "too_many_urls",
            format!("a member may advertise at most {URLS_MAX} URLs"),
        ));
    }
    let mut after = state.members.clone();
    after.insert(
        id,
        Arc::new(Member {
            node_urls: node_urls.into(),
            api_urls: api_urls.into(),
            ..member.clone()
        }),
    );
    for all in [urls(&after, |m| &m.node_urls), urls(&after, |m| &m.api_urls)] {
        if all.len() > URLS_TOTAL_MAX
            || all.iter().map(String::len).sum::<usize>() > URLS_TOTAL_BYTES
        {
            return Err(Rejection::conflict(
                "too_many_urls",
                format!(
                    "all members together may advertise at most {URLS_TOTAL_MAX} URLs totalling \
                     {URLS_TOTAL_BYTES} bytes; let several members share a URL"
                ),
            ));
        }
    }
    let (node_urls, api_urls) = (node_urls.to_vec(), api_urls.to_vec());
    Ok(Some(v1::AdvertisementChanged { node_urls, api_urls, member_id: Some(id.0) }))
}

/// The URLs of all members, ordered by ID and deduplicated.
pub(crate) fn urls(
    members: &OrdMap<MemberId, Arc<Member>>,
    of: fn(&Member) -> &[String],
) -> Vec<String> {
    let mut all: Vec<String> = Vec::new();
    for url in members.values().flat_map(|m| of(m)) {
        if !all.contains(url) {
            all.push(url.clone());
        }
    }
    all
}

/// The member whose URLs the event carries. Old events name none, because there was only one
/// member.
pub(crate) fn advertiser(event: &v1::AdvertisementChanged) -> MemberId {
    event.member_id.map_or(MemberId::FOUNDER, MemberId)
}

pub(crate) fn apply_advertised(state: &mut State, event: &v1::AdvertisementChanged) {
    if let Some(member) = state.members.get_mut(&advertiser(event)).map(Arc::make_mut) {
        member.node_urls = event.node_urls.as_slice().into();
        member.api_urls = event.api_urls.as_slice().into();
    }
}

pub(crate) fn apply_removed(state: &mut State, id: MemberId) {
    if state.members.remove(&id).is_some() && id == MemberId::FOUNDER {
        Arc::make_mut(&mut state.system).founder_removed = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::system::SystemCommand;
    use crate::testing::{World, given, node, token, user, user_create};

    const HOUR: u64 = 3_600_000;

    fn admit(name: &str) -> Command {
        let secret_hash = secret_hash(name.as_bytes());
        Command::Member(MemberCommand::Admit { name: name.into(), secret_hash, life_ms: HOUR })
    }

    fn join(id: MemberId, secret: &str, key: u8) -> MemberCommand {
        MemberCommand::Join {
            id,
            secret_hash: secret_hash(secret.as_bytes()),
            key_sha256: [key; 32],
            address: format!("192.0.2.{key}:8445"),
            version: "0.1.0".into(),
        }
    }

    fn announce(id: MemberId, key: u8, address: &str) -> Command {
        let (address, version) = (address.to_owned(), "0.1.0".to_owned());
        Command::Member(MemberCommand::Announce {
            id,
            key_sha256: [key; 32],
            address,
            version,
            note_key: None,
        })
    }

    fn remove(id: MemberId) -> Command {
        Command::Member(MemberCommand::Remove { id })
    }

    fn advertise(member: MemberId, node: &[&str], api: &[&str]) -> Command {
        let own = |urls: &[&str]| urls.iter().map(|u| (*u).to_owned()).collect();
        Command::System(SystemCommand::Advertise {
            member,
            node_urls: own(node),
            api_urls: own(api),
        })
    }

    #[test]
    fn a_permanent_learner_stays_one_after_a_rebuild() {
        let mut world = given();
        let id = world.joined("m2", 2);
        world.joined("m3", 3);
        world.ok(Command::Member(MemberCommand::Update { id, is_permanent_learner: true }));
        world.ok(Command::Member(MemberCommand::Rebuild {
            id,
            key_sha256: [2; 32],
            secret_hash: [9; 32],
            address: String::new(),
            version: "0.6.0".into(),
        }));
        let rebuilt = world.state.member_find("m2").unwrap();
        assert!(rebuilt.id != id && rebuilt.is_permanent_learner);
    }

    impl World {
        fn admitted(&mut self, name: &str) -> MemberId {
            self.ok(admit(name));
            MemberId(self.seq)
        }

        fn joined(&mut self, name: &str, key: u8) -> MemberId {
            let id = self.admitted(name);
            assert_eq!(self.ok(Command::Member(join(id, name, key))).len(), 1);
            id
        }

        fn ids(&self) -> Vec<u64> {
            self.state.members.keys().map(|id| id.0).collect()
        }

        /// Returns the number of events, or the code of a rejection that appended nothing.
        fn try_join(&mut self, join: MemberCommand) -> Result<usize, &'static str> {
            let before = self.seq;
            let reported = self
                .when(Actor::System, Command::Member(join))
                .map(|e| e.len())
                .map_err(|r| r.code);
            assert!(reported.is_ok() || self.seq == before);
            reported
        }
    }

    #[test]
    fn a_log_begins_with_its_founder() {
        let mut w = given();
        let founder = &w.state.members[&MemberId::FOUNDER];
        assert_eq!((w.ids(), founder.has_joined(), founder.address()), (vec![1], true, ""));
        assert_eq!(
            w.try_join(join(MemberId::FOUNDER, "", 1)),
            Err("join_token_invalid"),
            "the founder has no join token"
        );
        let first = announce(MemberId::FOUNDER, 1, "a.example:8445");
        assert_eq!((w.ok(first.clone()).len(), w.ok(first).len()), (1, 0));
        assert_eq!(w.ok(announce(MemberId::FOUNDER, 1, "b.example:8445")).len(), 1, "it moved");
        assert_eq!(w.code(announce(MemberId::FOUNDER, 2, "b.example:8445")), "member_other_key");
        let reported = w.state.member_find("founder").unwrap().to_proto();
        assert_eq!(
            (reported.id, reported.state.as_str(), reported.address.as_str()),
            (1, "joined", "b.example:8445")
        );
        assert_eq!((reported.revision, reported.admitted_at), (w.seq, None));
    }

    #[test]
    fn member_is_admitted_joins_once_and_is_removed_permanently() {
        let mut w = given();
        let id = w.admitted("m2");
        assert_eq!((w.ids(), w.state.members[&id].has_joined()), (vec![1, w.seq], false));
        assert_eq!(w.code(announce(id, 2, "192.0.2.2:8445")), "member_not_joined");
        assert_eq!(w.code(advertise(id, &["https://x"], &[])), "member_not_joined");
        assert_eq!(w.try_join(join(id, "m2", 2)), Ok(1));
        let at_ms = w.now_ms;
        w.now_ms += 1000;
        assert_eq!(w.try_join(join(id, "m2", 2)), Ok(0), "the same again");
        assert_eq!(
            w.try_join(join(id, "m2", 3)),
            Err("member_other_key"),
            "a token admits one key"
        );
        assert_eq!(w.ok(announce(id, 2, "[2001:db8::2]:8445")).len(), 1);
        let member = w.state.member_find("m2").unwrap();
        assert_eq!((member.address(), member.revision), ("[2001:db8::2]:8445", Seq(w.seq)));
        assert_eq!(member.joined.as_ref().unwrap().joined_ms, at_ms, "it joined once");
        w.now_ms += HOUR;
        assert_eq!(w.try_join(join(id, "m2", 2)), Err("join_token_expired"));

        w.ok(remove(id));
        assert_eq!(w.ids(), [1]);
        let before = w.seq;
        for (command, code) in [
            (remove(id), "member_not_found"),
            (announce(id, 2, "192.0.2.2:8445"), "member_not_found"),
            (Command::Member(join(id, "m2", 2)), "join_token_invalid"),
            (advertise(id, &["https://x"], &[]), "member_not_found"),
        ] {
            assert_eq!(w.code(command.clone()), code, "{command:?}");
        }
        assert_eq!(w.seq, before);
        assert!(w.joined("m2", 2) > id, "its name and its key are free, its id is not");
    }

    #[test]
    fn member_that_lost_its_log_is_rebuilt_once() {
        let rebuild = |id: MemberId, key: u8, secret: u8, address: &str| {
            let (address, version) = (address.to_owned(), "0.2.0".to_owned());
            MemberCommand::Rebuild {
                id,
                key_sha256: [key; 32],
                secret_hash: [secret; 32],
                address,
                version,
            }
        };
        let mut w = given();
        w.ok(announce(MemberId::FOUNDER, 1, "a.example:8445"));
        assert_eq!(w.try_join(rebuild(MemberId::FOUNDER, 1, 7, "")), Err("last_member"));
        let id = w.joined("m2", 2);
        w.ok(advertise(id, &["https://b"], &[]));
        let before = w.seq;
        assert_eq!(w.try_join(rebuild(id, 2, 7, "")), Ok(3));
        let member = w.state.member_find("m2").unwrap().clone();
        assert_eq!(
            (member.id, w.ids()),
            (MemberId(before + 2), vec![1, before + 2]),
            "its id is its event's number"
        );
        let joined = member.joined.as_ref().unwrap();
        assert_eq!(
            (joined.key_sha256, member.address(), &*joined.version),
            ([2; 32], "192.0.2.2:8445", "0.2.0")
        );
        assert_eq!((member.has_joined(), w.state.node_urls()), (true, Vec::new()));
        assert_eq!(w.try_join(rebuild(id, 2, 7, "")), Ok(0), "the same rebuild again");
        assert_eq!(w.try_join(rebuild(member.id, 2, 7, "")), Ok(0), "and once it knows its new id");
        for (command, code) in [
            (rebuild(id, 2, 8, ""), "member_rebuilt"),
            (rebuild(member.id, 3, 8, ""), "member_gone"),
            (rebuild(member.id, 2, 8, "nowhere"), "address_invalid"),
            (join(member.id, "x", 2), "join_token_invalid"),
        ] {
            assert_eq!(w.try_join(command.clone()), Err(code), "{command:?}");
        }
        assert_eq!(w.try_join(rebuild(member.id, 2, 8, "c.example:1")), Ok(3), "another time");
        assert_eq!(w.state.member_find("m2").unwrap().address(), "c.example:1");
        // The founder too; it is no longer implied.
        assert_eq!(w.try_join(rebuild(MemberId::FOUNDER, 1, 9, "")), Ok(3));
        let mut bytes = Vec::new();
        crate::state::snapshot::save(&w.state, &mut |row| bytes.extend_from_slice(row));
        let loaded = crate::state::snapshot::load(&bytes).unwrap();
        assert_eq!(loaded.members, w.state.members);
        assert!(!loaded.members.contains_key(&MemberId::FOUNDER));
        w.ok(user_create(None, 1, "root2", "superadmin"));
        let root = Actor::User(user(1), "root2".into());
        let last = w.state.member_find("founder").unwrap().id;
        let command = Command::Member(rebuild(last, 1, 10, ""));
        assert_eq!(
            w.when(root, command).unwrap_err().code,
            "forbidden",
            "users cannot rebuild a member"
        );
    }

    #[test]
    fn a_founder_that_was_removed_is_not_implied_again() {
        let mut w = given();
        let other = w.joined("m2", 2);
        w.ok(announce(MemberId::FOUNDER, 1, "a.example:8445"));
        w.ok(remove(MemberId::FOUNDER));
        let mut bytes = Vec::new();
        crate::state::snapshot::save(&w.state, &mut |row| bytes.extend_from_slice(row));
        for state in [&w.state, &crate::state::snapshot::load(&bytes).unwrap()] {
            assert_eq!(state.members.keys().copied().collect::<Vec<_>>(), [other]);
        }
        assert_eq!(w.code(remove(other)), "last_member");
    }

    #[test]
    fn last_joined_member_cannot_be_removed() {
        let mut w = given();
        let waiting = w.admitted("m2");
        assert_eq!(
            w.code(remove(MemberId::FOUNDER)),
            "last_member",
            "an admitted member that has not joined does not count"
        );
        w.ok(remove(waiting));
        assert_eq!(w.code(remove(MemberId::FOUNDER)), "last_member");
        assert_eq!(w.code(remove(MemberId(77))), "member_not_found");
        assert_eq!(w.ids(), [1]);
    }

    #[test]
    fn rejections() {
        let life =
            |life_ms| MemberCommand::Admit { name: "m3".into(), secret_hash: [0; 32], life_ms };
        let mut w = given();
        let (two, three) = (w.joined("m2", 2), w.admitted("waiting"));
        let at = |address: &str| {
            let (address, version) = (address.to_owned(), String::new());
            let secret_hash = secret_hash(b"waiting");
            Command::Member(MemberCommand::Join {
                id: three,
                secret_hash,
                key_sha256: [3; 32],
                address,
                version,
            })
        };
        for (command, code) in [
            (admit("m2"), "member_exists"),
            (admit("founder"), "member_exists"),
            (admit("Bad Name"), "name_invalid"),
            (admit("12"), "name_invalid"),
            (Command::Member(life(59_999)), "expiry_invalid"),
            (Command::Member(life(TOKEN_LIFETIME_MS.end() + 1)), "expiry_invalid"),
            (Command::Member(join(three, "guess", 3)), "join_token_invalid"),
            (Command::Member(join(MemberId(99), "waiting", 3)), "join_token_invalid"),
            (Command::Member(join(two, "waiting", 3)), "join_token_invalid"),
            (Command::Member(join(three, "waiting", 2)), "member_key_in_use"),
            (announce(MemberId::FOUNDER, 2, "a.example:1"), "member_key_in_use"),
            (at("nowhere"), "address_invalid"),
        ] {
            let before = w.seq;
            assert_eq!(w.code(command.clone()), code, "{command:?}");
            assert_eq!(w.seq, before);
        }
        for n in w.state.members.len()..MEMBERS_MAX {
            w.admitted(&format!("n{n}"));
        }
        assert_eq!(w.code(admit("one-more")), "too_many_members");
    }

    #[test]
    fn only_cluster_admins_admit_and_only_members_join() {
        let mut w = given();
        w.ok(user_create(None, 1, "root2", "superadmin"));
        w.ok(user_create(Some(1), 2, "ann", "tenantadmin"));
        let waiting = w.admitted("m2");
        let (root, ann) =
            (Actor::User(user(1), "root2".into()), Actor::User(user(2), "ann".into()));
        let joins = Command::Member(join(waiting, "m2", 2));
        let speaks = announce(MemberId::FOUNDER, 1, "a.example:8445");
        for (actor, command, code) in [
            (ann.clone(), admit("m3"), Some("forbidden")),
            (ann, remove(waiting), Some("forbidden")),
            (Actor::Node(node(1), String::new()), admit("m3"), Some("forbidden")),
            (Actor::Token(token(1)), joins.clone(), Some("forbidden")),
            (root.clone(), joins, Some("forbidden")),
            (root.clone(), speaks, Some("forbidden")),
            (root.clone(), admit("m3"), None),
            (root, remove(waiting), None),
        ] {
            assert_eq!(
                w.when(actor.clone(), command.clone()).err().map(|r| r.code),
                code,
                "{actor:?} {command:?}"
            );
        }
        let stale = Meta { if_revision: Some(1), ..Meta::default() };
        let m3 = w.state.member_find("m3").unwrap().id;
        assert_eq!(w.when_meta(stale, remove(m3)).unwrap_err().code, "revision_mismatch");
    }

    #[test]
    fn every_member_advertises_its_own_urls() {
        let mut w = given();
        let (two, three) = (w.joined("m2", 2), w.joined("m3", 3));
        w.ok(advertise(three, &["https://c", "https://all"], &["https://api-c"]));
        w.ok(advertise(MemberId::FOUNDER, &["https://a", "https://all"], &["https://api-a"]));
        assert!(
            w.ok(advertise(three, &["https://c", "https://all"], &["https://api-c"])).is_empty(),
            "nothing new"
        );
        assert_eq!(w.state.node_urls(), ["https://a", "https://all", "https://c"]);
        assert_eq!(w.state.api_urls(), ["https://api-a", "https://api-c"]);
        w.ok(remove(three));
        assert_eq!(w.state.node_urls(), ["https://a", "https://all"]);

        let many =
            |n: usize, of: &str| (0..n).map(|i| format!("https://{of}{i}")).collect::<Vec<_>>();
        let list = |urls: &[String]| {
            advertise(two, &urls.iter().map(String::as_str).collect::<Vec<_>>(), &[])
        };
        assert_eq!(w.code(list(&many(URLS_MAX + 1, "x"))), "too_many_urls");
        assert_eq!(
            w.code(list(&["x".repeat(URLS_TOTAL_BYTES)])),
            "too_many_urls",
            "with the founder's"
        );
        w.ok(advertise(MemberId::FOUNDER, &[], &[]));
        w.ok(list(&["x".repeat(URLS_TOTAL_BYTES)]));
        w.ok(list(&[]));
        for n in 0..URLS_TOTAL_MAX / URLS_MAX {
            let id = w.joined(&format!("full{n}"), 100 + n as u8);
            let urls = many(URLS_MAX, &format!("n{n}-"));
            w.ok(Command::System(SystemCommand::Advertise {
                member: id,
                node_urls: urls,
                api_urls: Vec::new(),
            }));
        }
        assert_eq!(w.code(list(&many(1, "more"))), "too_many_urls");
        w.ok(list(&many(1, "n0-")));
        assert_eq!(w.state.node_urls().len(), URLS_TOTAL_MAX);
    }
}
