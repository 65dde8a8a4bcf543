//! TOTP of local users, and the roles that require it. The listener verifies codes; the log makes
//! each one single-use.
//!
//! Only a removal changes the user's revision, which ends all of the user's sessions.

use crate::auth::access::{Permission, permit, tenant_unknown};
use crate::auth::forward_policy::TrustedSender;
use crate::crypto::cluster_key::{Secret, SecretOf, seal_check};
use crate::crypto::seal;
use crate::effects::{Effects, EventOrigin};
use crate::event::{Fact, Stamp, check_revision};
use crate::id::{Key, Seq, SessionId, TenantId, UserId};
use crate::machine::{Context, Unreadable};
use crate::meta::{Actor, Meta};
use crate::noun::Noun;
use crate::rejection::Rejection;
#[cfg(feature = "test-support")]
use crate::rng::Rng;
#[cfg(feature = "test-support")]
use crate::state::TenantState;
use crate::state::saved_row::{Rows, corrupt, id, raw, raw_tenant, tenant_id};
use crate::state::{Role, State, User};
use crate::user::{check_local, revoke_all_sessions, role_check, self_or_managed_user};
use cvlan_proto::v1::{
    self, Event, Sealed, event::Body, saved_row::Row, tenant_event, totp_event::Kind, user_event,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

pub use crate::state::totp::Totp;

/// Number of recovery codes of one enrolment.
pub const RECOVERY_CODES: usize = 8;

/// A code that the listener has verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VerifiedCode {
    /// The time step of a TOTP code.
    Step(u64),
    /// The index of a recovery code, from 0.
    Recovery(u8),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum TotpCommand {
    /// Enrols the caller.
    Enable {
        user: UserId,
        #[serde(with = "crate::proto_serde")]
        secret: Sealed,
        recovery_hashes: Vec<[u8; 32]>,
        /// The time step of the confirming code.
        step: u64,
        session: SessionId,
    },
    /// Removes the caller's factor, or that of a user whom the caller manages.
    Disable { user: UserId },
    /// Consumes one of the caller's codes.
    Use { user: UserId, enabled_seq: Seq, code: VerifiedCode },
    /// Replaces the roles that require TOTP.
    Require {
        /// Nil = global users.
        tenant: TenantId,
        roles: Vec<String>,
    },
}

fn recovery_bit(index: u32) -> u32 {
    1_u32.checked_shl(index).unwrap_or_default()
}

impl Totp {
    /// Returns true if the log has no use of this code.
    pub fn is_unused(&self, code: VerifiedCode) -> bool {
        match code {
            VerifiedCode::Step(step) => step > self.step,
            VerifiedCode::Recovery(index) => {
                usize::from(index) < RECOVERY_CODES
                    && self.recovery_used & recovery_bit(index.into()) == 0
            }
        }
    }

    pub fn recovery_codes_left(&self) -> u32 {
        (RECOVERY_CODES as u32).saturating_sub(self.recovery_used.count_ones())
    }
}

impl State {
    /// Returns true if the user is local and has a role that requires TOTP.
    pub fn requires_totp(&self, user: &User) -> bool {
        user.identity.is_none()
            && self.totp_roles.get(&user.tenant).is_some_and(|roles| roles.contains(&user.role))
    }
}

/// The rejection of a wrong or used code. The two are not distinguished.
pub fn code_invalid() -> Rejection {
    let detail = "the code is wrong or was already used; wait for the next code, and check the \
                  clock of the authenticator";
    Rejection::unproven("totp_code_invalid", detail)
}

pub fn not_enabled(user: &User) -> Rejection {
    Rejection::conflict("totp_not_enabled", format!("user {} has no second factor", user.name))
}

/// Checks that the user can enrol.
pub fn check_enrolment(user: &User) -> Result<(), Rejection> {
    check_local(user)?;
    if user.totp.is_none() {
        return Ok(());
    }
    let detail = "TOTP is already enabled; to replace the authenticator, disable TOTP first";
    Err(Rejection::conflict("totp_already_enabled", detail))
}

fn acting_user<'s>(state: &'s State, meta: &Meta, id: UserId) -> Result<&'s User, Rejection> {
    let user = self_or_managed_user(state, meta, id)?;
    match &meta.actor {
        Actor::User(own, _) if *own != id => Err(Rejection::forbidden(
            "forbidden",
            "users can enrol and use only their own second factor",
        )),
        _ => Ok(user),
    }
}

fn factor_mut<'s>(state: &'s mut State, user_id: &str) -> Option<&'s mut Option<Arc<Totp>>> {
    state.users.get_mut(&UserId::of(user_id)).map(|user| &mut Arc::make_mut(user).totp)
}

fn parse_roles(names: &[String]) -> BTreeSet<Role> {
    names.iter().filter_map(|name| Role::of(name)).collect()
}

/// The names of the roles that require TOTP in a tenant (nil = global), sorted.
pub fn required_roles(state: &State, tenant: TenantId) -> Vec<String> {
    let roles = state.totp_roles.get(&tenant).into_iter().flatten();
    roles.map(|role| role.as_str().to_owned()).collect::<BTreeSet<_>>().into_iter().collect()
}

impl Noun for TotpCommand {
    type Event = v1::TotpEvent;
    type Row = v1::SavedTotp;

    fn decide(&self, state: &State, _: &Context, meta: &Meta) -> Result<Vec<Fact>, Rejection> {
        let (tenant, kind) = match self {
            Self::Enable { user, secret, recovery_hashes, step, session } => {
                let user = acting_user(state, meta, *user)?;
                check_revision(meta, user.revision)?;
                check_enrolment(user)?;
                seal_check(state, Some(secret))?;
                let enabled = v1::TotpEnabled {
                    user_id: user.id.text(),
                    secret: Some(secret.clone()),
                    recovery_hashes: recovery_hashes.iter().map(|hash| hash.to_vec()).collect(),
                    step: *step,
                    session_id: session.text(),
                };
                (user.tenant, Kind::Enabled(enabled.into()))
            }
            Self::Disable { user } => {
                let user = self_or_managed_user(state, meta, *user)?;
                check_revision(meta, user.revision)?;
                user.totp.as_ref().ok_or_else(|| not_enabled(user))?;
                (user.tenant, Kind::Disabled(v1::TotpDisabled { user_id: user.id.text() }))
            }
            Self::Use { user, enabled_seq, code } => {
                let user = acting_user(state, meta, *user)?;
                let factor = user.totp.as_ref().filter(|it| it.enabled_seq == *enabled_seq);
                factor.filter(|it| it.is_unused(*code)).ok_or_else(code_invalid)?;
                let (step, recovery_code) = match *code {
                    VerifiedCode::Step(step) => (step, 0),
                    VerifiedCode::Recovery(index) => (0, u32::from(index) + 1),
                };
                let used = v1::TotpUsed { user_id: user.id.text(), step, recovery_code };
                (user.tenant, Kind::Used(used))
            }
            Self::Require { tenant, roles } => {
                permit(state, &meta.actor, Permission::UsersWrite, *tenant)?;
                if !tenant.is_nil() && !state.tenants.contains_key(tenant) {
                    return Err(tenant_unknown());
                }
                roles.iter().try_for_each(|role| role_check(role, *tenant))?;
                let roles: Vec<_> = BTreeSet::from_iter(roles).into_iter().cloned().collect();
                if roles == required_roles(state, *tenant) {
                    return Ok(Vec::new());
                }
                (*tenant, Kind::RequirementChanged(v1::TotpRequirementChanged { roles }))
            }
        };
        Ok(vec![Fact { tenant, body: Body::Totp(v1::TotpEvent { kind: Some(kind) }) }])
    }

    fn forward_policy(&self) -> (TrustedSender, &'static str) {
        match self {
            Self::Enable { .. } => (TrustedSender::User, "totp.enable"),
            // `cvlan-api admin reset-password` runs without a user as its actor.
            Self::Disable { .. } => (TrustedSender::UserOrLocalAdmin, "totp.disable"),
            Self::Use { .. } => (TrustedSender::User, "totp.use"),
            Self::Require { .. } => (TrustedSender::User, "totp.require"),
        }
    }

    fn apply(state: &mut State, stamp: Stamp, tenant: TenantId, event: &v1::TotpEvent) {
        match &event.kind {
            Some(Kind::Enabled(e)) => {
                let Some(factor) = factor_mut(state, &e.user_id) else { return };
                *factor = Some(Arc::new(Totp {
                    secret: e.secret.clone().unwrap_or_default(),
                    recovery_hashes: e.recovery_hashes.clone(),
                    recovery_used: 0,
                    step: e.step,
                    session: SessionId::of(&e.session_id),
                    enabled_ms: stamp.time_ms,
                    enabled_seq: stamp.seq,
                }));
            }
            Some(Kind::Disabled(e)) => {
                let user = state.users.get_mut(&UserId::of(&e.user_id)).map(Arc::make_mut);
                let Some(user) = user else { return };
                user.totp = None;
                // Without the factor, the sessions that its enrolment ended would be valid again.
                revoke_all_sessions(user, stamp);
            }
            Some(Kind::Used(e)) => {
                let Some(Some(factor)) = factor_mut(state, &e.user_id) else { return };
                let factor = Arc::make_mut(factor);
                factor.step = factor.step.max(e.step);
                factor.recovery_used |= e.recovery_code.checked_sub(1).map_or(0, recovery_bit);
            }
            Some(Kind::RequirementChanged(e)) if e.roles.is_empty() => {
                state.totp_roles.remove(&tenant);
            }
            Some(Kind::RequirementChanged(e)) => {
                state.totp_roles.insert(tenant, parse_roles(&e.roles));
            }
            None => {}
        }
    }

    fn follow(state: &mut State, _: TenantId, event: &Event) {
        match &event.body {
            // The provider authenticates a linked user.
            Some(Body::User(v1::UserEvent { kind: Some(user_event::Kind::Linked(e)) })) => {
                factor_mut(state, &e.user_id).map(Option::take);
            }
            Some(Body::Tenant(v1::TenantEvent { kind: Some(tenant_event::Kind::Deleted(e)) })) => {
                state.totp_roles.remove(&TenantId::of(&e.tenant_id));
            }
            _ => {}
        }
    }

    fn touched(tenant: TenantId, event: &v1::TotpEvent) -> Vec<Key> {
        let user_id = match &event.kind {
            Some(Kind::Enabled(e)) => &e.user_id,
            Some(Kind::Disabled(e)) => &e.user_id,
            Some(Kind::Used(e)) => &e.user_id,
            Some(Kind::RequirementChanged(_)) if !tenant.is_nil() => {
                return vec![Key::Tenant(tenant)];
            }
            Some(Kind::RequirementChanged(_)) | None => return Vec::new(),
        };
        vec![Key::User(tenant, UserId::of(user_id))]
    }

    fn effects(_: EventOrigin, event: &v1::TotpEvent) -> Effects {
        let effects = match &event.kind {
            // With a factor, the password alone gives no access.
            Some(Kind::Enabled(_) | Kind::Disabled(_) | Kind::RequirementChanged(_)) => {
                Effects::FINAL
            }
            Some(Kind::Used(e)) => Effects::final_if(e.recovery_code != 0),
            None => Effects::NONE,
        };
        effects.without_rollback("a rollback cannot undo a change of second factors")
    }

    fn updated_tenant(&self) -> Option<TenantId> {
        None
    }

    fn secrets(state: &State) -> Vec<Secret<'_>> {
        let factors = state.users.values().filter_map(|user| Some((user, user.totp.as_ref()?)));
        let secrets = factors.map(|(user, factor)| Secret {
            of: SecretOf::Totp,
            tenant: user.tenant,
            id: user.id.0,
            sealed: &factor.secret,
            changed_seq: Some(factor.enabled_seq),
            store: |state, _, id, sealed| {
                let Some(user) = state.users.get_mut(&UserId(id)) else { return };
                if let Some(factor) = &mut Arc::make_mut(user).totp {
                    Arc::make_mut(factor).secret = sealed.cloned().unwrap_or_default();
                }
            },
        });
        secrets.collect()
    }

    fn redact(event: &mut v1::TotpEvent) -> bool {
        let Some(Kind::Enabled(enabled)) = &mut event.kind else { return false };
        seal::clear(&mut enabled.secret);
        enabled.recovery_hashes.clear();
        true
    }

    fn save_cluster(state: &State, rows: &mut Rows<'_>) {
        for user in state.users.values() {
            let Some(factor) = &user.totp else { continue };
            rows.put(Row::Totp(v1::SavedTotp {
                user_id: raw(user.id.0),
                secret: Some(factor.secret.clone()),
                recovery_hashes: factor.recovery_hashes.clone(),
                recovery_used: factor.recovery_used,
                step: factor.step,
                session_id: raw(factor.session.0),
                enabled_ms: factor.enabled_ms,
                enabled_seq: factor.enabled_seq.0,
                ..v1::SavedTotp::default()
            }));
        }
        for tenant in state.totp_roles.keys() {
            rows.put(Row::Totp(v1::SavedTotp {
                tenant_id: raw_tenant(*tenant),
                required_roles: required_roles(state, *tenant),
                ..v1::SavedTotp::default()
            }));
        }
    }

    fn load(state: &mut State, _: TenantId, row: v1::SavedTotp) -> Result<(), Unreadable> {
        if row.user_id.is_empty() {
            state.totp_roles.insert(tenant_id(&row.tenant_id)?, parse_roles(&row.required_roles));
            return Ok(());
        }
        let user = state.users.get_mut(&UserId(id(&row.user_id)?));
        let user = user.ok_or_else(|| corrupt("a second factor has no user"))?;
        Arc::make_mut(user).totp = Some(Arc::new(Totp {
            secret: row.secret.unwrap_or_default(),
            recovery_hashes: row.recovery_hashes,
            recovery_used: row.recovery_used,
            step: row.step,
            session: SessionId(id(&row.session_id)?),
            enabled_ms: row.enabled_ms,
            enabled_seq: Seq(row.enabled_seq),
        }));
        Ok(())
    }

    #[cfg(feature = "test-support")]
    fn random(rng: &mut Rng, state: &State, tenant: &TenantState) -> Option<Self> {
        // Rarely, because the other nouns have more cases to cover.
        if !rng.one_in(4) {
            return None;
        }
        let (first, choice) = (state.users.values().next()?, rng.below(5));
        let user = first.id;
        Some(match (&first.totp, choice) {
            (_, 0) => {
                let roles = vec!["member".to_owned(); rng.below(3) as usize];
                Self::Require { tenant: tenant.record.id, roles }
            }
            (None, _) => Self::Enable {
                user,
                secret: Sealed { ciphertext: rng.bytes::<36>().into(), ..Sealed::default() },
                recovery_hashes: vec![rng.bytes(); RECOVERY_CODES],
                step: 1,
                session: SessionId(rng.uuid()),
            },
            (Some(_), 1 | 2) => Self::Disable { user },
            (Some(factor), _) => {
                let code = match choice {
                    3 => VerifiedCode::Step(factor.step + rng.below(3)),
                    _ => VerifiedCode::Recovery(rng.below(3) as u8),
                };
                Self::Use { user, enabled_seq: factor.enabled_seq, code }
            }
        })
    }

    #[cfg(feature = "test-support")]
    fn check(state: &State, _: &TenantState) -> Result<(), String> {
        let is_known = |tenant: &TenantId| tenant.is_nil() || state.tenants.contains_key(tenant);
        match state.totp_roles.keys().find(|tenant| !is_known(tenant)) {
            Some(tenant) => Err(format!("the deleted tenant {tenant} requires TOTP")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::crypto::cluster_key::KeyReplacement;
    use crate::system::SystemCommand;
    use crate::testing::{World, given, tenant, user, user_create};

    fn world() -> World {
        let mut w = given();
        w.ok(user_create(Some(1), 2, "ann", "member"));
        w.ok(user_create(Some(1), 3, "bob", "tenantadmin"));
        w.ok(user_create(Some(2), 4, "cyd", "tenantadmin"));
        w
    }

    fn run(w: &mut World, actor: u128, command: TotpCommand) -> Result<Vec<Event>, &'static str> {
        w.when(Actor::User(user(actor), "u".into()), Command::Totp(command)).map_err(|r| r.code)
    }

    fn enable() -> TotpCommand {
        TotpCommand::Enable {
            user: user(2),
            secret: Sealed { ciphertext: vec![7; 36], ..Sealed::default() },
            recovery_hashes: vec![[7; 32]; RECOVERY_CODES],
            step: 10,
            session: SessionId::default(),
        }
    }

    #[test]
    fn only_the_user_enrols_and_an_administrator_of_the_tenant_can_remove() {
        let mut w = world();
        let (revision, disable) =
            (w.state.users[&user(2)].revision, TotpCommand::Disable { user: user(2) });
        assert_eq!(run(&mut w, 3, enable()), Err("forbidden"));
        let mut event = run(&mut w, 2, enable()).unwrap().remove(0);
        assert!(crate::redact::redact(&mut event) && !format!("{event:?}").contains("7, 7"));
        assert_eq!(run(&mut w, 2, enable()), Err("totp_already_enabled"));
        assert_eq!(run(&mut w, 4, disable.clone()), Err("user_not_found"));
        assert_eq!(w.state.users[&user(2)].revision, revision, "her session goes on");
        run(&mut w, 3, disable.clone()).unwrap();
        assert_eq!(run(&mut w, 3, disable), Err("totp_not_enabled"));
        assert_ne!(w.state.users[&user(2)].revision, revision, "her sessions end");
    }

    #[test]
    fn the_log_accepts_each_code_once_and_only_for_its_enrolment() {
        use VerifiedCode::{Recovery, Step};
        let mut w = world();
        let enabled_seq = Seq(run(&mut w, 2, enable()).unwrap()[0].seq);
        let consume = |w: &mut World, code| {
            run(w, 2, TotpCommand::Use { user: user(2), enabled_seq, code }).is_ok()
        };
        let steps = [10, 12, 12, 11, 13].map(|step| consume(&mut w, Step(step)));
        assert_eq!(steps, [false, true, false, false, true]);
        let recovery = [0, 0, 7, 8, 255].map(|index| consume(&mut w, Recovery(index)));
        assert_eq!(recovery, [true, false, true, false, false]);
        assert_eq!(w.state.users[&user(2)].totp.as_ref().unwrap().recovery_codes_left(), 6);
        run(&mut w, 2, TotpCommand::Disable { user: user(2) }).unwrap();
        run(&mut w, 2, enable()).unwrap();
        assert!(!consume(&mut w, Recovery(1)));
    }

    #[test]
    fn a_key_rotation_never_restores_the_secret_of_an_earlier_enrolment() {
        let mut w = world();
        let rotation = |w: &World| {
            let sealed = || Some(Sealed { key_id: "new".into(), ..Sealed::default() });
            let secrets = w.state.tenant_secrets().map(|it| v1::TenantSecret {
                tenant_id: it.tenant.text(),
                id: it.id.to_string(),
                secret: sealed(),
            });
            let event = v1::ClusterKeyReplaced {
                former_key_id: w.state.system.challenge_key.key_id.clone(),
                challenge_key: sealed(),
                jwt_key: Some(v1::JwtKey { kid: "k".into(), secret: sealed() }),
                ca_key: None,
                secrets: secrets.collect(),
                newest_secret_seq: w.state.newest_secret_seq(),
            };
            Command::System(SystemCommand::KeyReplace(Box::new(KeyReplacement { event })))
        };
        run(&mut w, 2, enable()).unwrap();
        let stale = rotation(&w);
        run(&mut w, 2, TotpCommand::Disable { user: user(2) }).unwrap();
        run(&mut w, 2, enable()).unwrap();
        assert_eq!(w.code(stale), "cluster_key_changed");
        w.ok(rotation(&w));
        assert_eq!(w.state.users[&user(2)].totp.as_ref().unwrap().secret.key_id, "new");
    }

    #[test]
    fn a_requirement_covers_its_roles_in_its_tenant() {
        let mut w = world();
        let require =
            |role: &str| TotpCommand::Require { tenant: tenant(1), roles: vec![role.into()] };
        assert_eq!(run(&mut w, 2, require("member")), Err("forbidden"));
        assert_eq!(run(&mut w, 4, require("member")), Err("tenant_not_found"));
        assert_eq!(run(&mut w, 3, require("superadmin")), Err("role_place"));
        assert_eq!([(); 2].map(|()| run(&mut w, 3, require("tenantadmin")).unwrap().len()), [1, 0]);
        let required = [2, 3, 4].map(|n| w.state.requires_totp(&w.state.users[&user(n)]));
        assert_eq!(required, [false, true, false]);
        w.level = crate::event::LEVEL_7;
        assert_eq!(run(&mut w, 2, enable()), Err("feature_level"));
    }
}
