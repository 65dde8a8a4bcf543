//! Users, their roles and their credentials. The listener hashes passwords (argon2id, RFC 9106).

use crate::auth::access::{Permission, permit, permit_event, tenant_unknown, user_disabled};
use crate::auth::forward_policy::TrustedSender;
use crate::crypto::cluster_key::Secret;
use crate::effects::{Effects, EventOrigin};
use crate::event::{
    EDITS_LEVEL, Fact, LEVEL_11, LEVEL_13, SESSIONS_LEVEL, Stamp, check_revision, timestamp,
    timestamp_ms,
};
use crate::id::{Key, ProviderId, Seq, SessionId, TenantId, TokenId, UserId};
use crate::machine::{Context, Unreadable};
use crate::meta::{Actor, Meta};
use crate::name::login_check;
use crate::noun::Noun;
use crate::nouns::invitation::{self, invitation_invalid};
use crate::nouns::provider::account::{
    self, check_not_last_superadmin, check_user_limit, user_fact as fact,
};
use crate::nouns::provider::disabling::{
    enable_unrevoked, keeps_deletion, strongest_cause, suspend,
};
use crate::nouns::provider::duplicate;
use crate::nouns::provider::login::{self, EmailClaim, VerifiedLogin};
use crate::nouns::provider::new_user::NewUser;
use crate::nouns::provider::profile;
use crate::nouns::provider::provisioning::{self, Provision};
use crate::nouns::provider::standing;
use crate::rejection::{Rejection, check_limit, level_needed};
use crate::state::ledger::EntryKind;
use crate::state::pending_change::check_not_provisional;
use crate::state::provider::Identity;
use crate::state::saved_row::{Rows, corrupt, id, raw, raw_tenant, tenant_id};
use crate::state::{Role, State, erasure};
use cvlan_proto::v1::{self, saved_row::Row, user_event::Kind};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

pub use crate::nouns::provider::account::USERS_MAX;
pub use crate::state::User;

/// Replaces the password hash in a redacted event.
const REDACTED: &str = "redacted";

/// Minimum password length in characters.
pub const PASSWORD_MIN: usize = 12;
/// Maximum password length in bytes.
pub const PASSWORD_MAX: usize = 1024;

/// Maximum number of logged-out sessions remembered per user. One more revokes all the user's
/// sessions.
pub const REVOKED_SESSIONS_MAX: usize = 1024;
/// How long a logged-out session is remembered, in log time. Twice a session's lifetime, because
/// log time may be ahead.
pub const REVOCATION_RETENTION_MS: u64 = 14 * 24 * 3_600_000;
/// The same for a user of an identity provider, whose sessions last up to 180 days.
pub const PROVIDER_REVOCATION_RETENTION_MS: u64 = 180 * 24 * 3_600_000 + REVOCATION_RETENTION_MS;

/// Maximum number of logins in one report.
pub const REPORTED_LOGINS_MAX: usize = 500;
const DAY_MS: u64 = 24 * 3_600_000;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum UserCommand {
    Create {
        /// Nil = global.
        tenant: TenantId,
        id: UserId,
        /// Login name.
        name: String,
        /// The name of a [`Role`].
        role: String,
        /// PHC string.
        password_hash: String,
    },
    /// Changes the caller's own password, or another user's if the caller may manage users.
    Password {
        id: UserId,
        /// PHC string.
        password_hash: String,
    },
    /// Deletes a user and revokes all their sessions.
    Delete {
        /// Nil = global.
        tenant: TenantId,
        id: UserId,
    },
    /// Logs a session out on every cluster member.
    EndSession {
        id: UserId,
        session: SessionId,
    },
    /// Changes the role and revokes all the user's sessions.
    Role {
        /// Nil = global.
        tenant: TenantId,
        id: UserId,
        /// The name of a [`Role`].
        role: String,
    },
    /// Creates or updates the user of a login at a provider, with the user's role and groups.
    Login {
        /// Used only if the login creates a user.
        new_id: UserId,
        login: VerifiedLogin,
    },
    /// Replaces the user's password or identity with an identity at a provider.
    Link {
        /// Nil = global.
        tenant: TenantId,
        id: UserId,
        #[serde(with = "crate::proto_serde")]
        request: v1::UserLinkRequest,
    },
    /// Revokes all the user's sessions, and refuses further logins.
    Disable {
        /// Nil = global.
        tenant: TenantId,
        id: UserId,
        /// The registration tokens that the user created, which are deleted. Only the audit log
        /// knows their creator.
        tokens: Vec<(TenantId, TokenId)>,
    },
    Enable {
        /// Nil = global.
        tenant: TenantId,
        id: UserId,
    },
    /// A change from a provider's directory.
    Provision(Box<Provision>),
    /// Revokes all the user's sessions. This variant and the next require feature level 9.
    EndSessions {
        tenant: TenantId,
        id: UserId,
    },
    /// Cuts off a user whose login the provider's settings have refused. `tokens` is as in [`Self::Disable`].
    RefuseLogin {
        id: UserId,
        tokens: Vec<(TenantId, TokenId)>,
    },
    /// Records logins that have happened, each with its time. Requires feature level 9.
    ReportLogins {
        logins: Vec<(UserId, u64)>,
    },
    /// Erases the flows and logins of a deleted user. Requires feature level 11.
    Erase {
        tenant: TenantId,
        id: UserId,
    },
    /// Creates a user with an identity, groups or a display name. This variant and the following require feature level 11.
    Add {
        /// Nil = global.
        tenant: TenantId,
        id: UserId,
        /// Without its password.
        #[serde(with = "crate::proto_serde")]
        request: v1::UserCreateRequest,
        /// PHC string; empty for a user of a provider.
        password_hash: String,
    },
    /// An empty name removes the display name.
    SetDisplayName {
        tenant: TenantId,
        id: UserId,
        name: String,
    },
    /// A [`Self::Login`] that has an `email` claim.
    LoginWithEmail {
        new_id: UserId,
        login: VerifiedLogin,
        email: EmailClaim,
    },
    /// Records the claims of a login that has succeeded.
    ReportProfile {
        id: UserId,
        display_name: String,
        email_hash: String,
    },
    /// Replaces the user's link. This variant and the following require feature level 13.
    Invite {
        tenant: TenantId,
        id: UserId,
        secret_hash: String,
        lifetime_s: u64,
    },
    WithdrawInvitation {
        tenant: TenantId,
        id: UserId,
    },
    /// Its actor is the inviter.
    AcceptInvitation {
        id: UserId,
        secret_hash: String,
        password_hash: String,
    },
}

impl User {
    /// Returns true if this session was logged out.
    pub fn is_logged_out(&self, session: SessionId) -> bool {
        self.logged_out.binary_search_by_key(&session, |ended| ended.0).is_ok()
    }

    /// Returns true if the log has no login of this user on that day (UTC) or a later one.
    pub fn is_login_unrecorded(&self, at_ms: u64) -> bool {
        at_ms / DAY_MS > self.last_login_ms / DAY_MS
    }

    /// How long a logout of this user is remembered.
    pub fn revocation_retention_ms(&self) -> u64 {
        match self.identity {
            Some(_) => PROVIDER_REVOCATION_RETENTION_MS,
            None => REVOCATION_RETENTION_MS,
        }
    }

    /// Converts to the API form, with the name of the user's provider, and the state of the invitation.
    pub fn to_proto_in(&self, state: &State) -> v1::User {
        let provider = self.provider().and_then(|id| state.providers.get(&id));
        v1::User {
            provider: provider.map(|it| it.name.to_string()),
            awaits_password: self.awaits_password().then_some(true),
            invitation_expires_at: self.link(state).and_then(|(link, _)| link.expires_at),
            ..self.to_proto()
        }
    }

    /// Converts to the API form.
    pub fn to_proto(&self) -> v1::User {
        v1::User {
            id: self.id.to_string(),
            tenant_id: if self.tenant.is_nil() { String::new() } else { self.tenant.to_string() },
            name: self.name.to_string(),
            role: self.role.as_str().to_owned(),
            created_at: Some(timestamp(self.created_ms)),
            updated_at: Some(timestamp(self.updated_ms)),
            revision: self.revision.0,
            api_key: None,
            totp: self.totp.is_some().then_some(true),
            identity: self.identity.as_ref().map(Identity::to_proto),
            provider: None,
            disabled: self.disabled.then_some(true),
            groups: None,
            last_login_at: None,
            awaits_password: None,
            invitation_expires_at: None,
            display_name: Some(self.profile.display_name.clone()).filter(|it| !it.is_empty()),
        }
    }
}

/// Validates the length of a new password.
pub fn password_check(password: &str) -> Result<(), Rejection> {
    if password.chars().count() >= PASSWORD_MIN && password.len() <= PASSWORD_MAX {
        return Ok(());
    }
    Err(Rejection::invalid(
        "password_weak",
        format!(
            "a password must have at least {PASSWORD_MIN} characters and at most {PASSWORD_MAX} \
             bytes"
        ),
    ))
}

pub(crate) fn created_superadmin(id: UserId, name: &str, password_hash: &str) -> Fact {
    let created = v1::UserCreated {
        user_id: id.to_string(),
        name: name.to_owned(),
        role: Role::Superadmin.as_str().to_owned(),
        password_hash: password_hash.to_owned(),
        identity: None,
    };
    fact(TenantId::default(), Kind::Created(created.into()))
}

fn user_unknown() -> Rejection {
    Rejection::not_found("user_not_found", "user not found; `cvlanctl user list` shows the users")
}

/// Returns the user if it is the actor or the actor may manage it. Another tenant's user is
/// reported as not found.
pub(crate) fn self_or_managed_user<'s>(
    state: &'s State,
    meta: &Meta,
    id: UserId,
) -> Result<&'s User, Rejection> {
    let user = state.users.get(&id).ok_or_else(user_unknown)?;
    if !matches!(&meta.actor, Actor::User(own, _) if *own == id) {
        permit(state, &meta.actor, Permission::UsersSupport, user.tenant).map_err(|r| {
            match r.kind {
                crate::rejection::Kind::NotFound => user_unknown(),
                _ => r,
            }
        })?;
    } else if user.disabled {
        return Err(user_disabled());
    }
    Ok(user)
}

/// Returns the user if the actor may manage the tenant's users, and has seen this revision.
fn managed_user<'s>(
    state: &'s State,
    meta: &Meta,
    tenant: TenantId,
    id: UserId,
) -> Result<&'s User, Rejection> {
    permit(state, &meta.actor, Permission::UsersWrite, tenant)?;
    supported_user(state, meta, tenant, id)
}

/// Like [`managed_user`], for the commands that a help desk may send too.
fn supported_user<'s>(
    state: &'s State,
    meta: &Meta,
    tenant: TenantId,
    id: UserId,
) -> Result<&'s User, Rejection> {
    permit(state, &meta.actor, Permission::UsersSupport, tenant)?;
    let user = state.users.get(&id).filter(|u| u.tenant == tenant).ok_or_else(user_unknown)?;
    check_revision(meta, user.revision)?;
    Ok(user)
}

/// Rejects a password operation for a user of an identity provider.
pub fn check_local(user: &User) -> Result<(), Rejection> {
    if user.identity.is_none() {
        return Ok(());
    }
    let detail = format!("user {} logs in at an identity provider, and has no password", user.name);
    Err(Rejection::conflict("user_not_local", detail))
}

fn create(new: &NewUser<'_>, meta: &Meta, password_hash: &str) -> Result<Vec<Fact>, Rejection> {
    let NewUser { state, tenant, id, request } = *new;
    permit(state, &meta.actor, Permission::UsersWrite, tenant)?;
    if !tenant.is_nil() && !state.tenants.contains_key(&tenant) {
        return Err(tenant_unknown());
    }
    let name = match &request.external_name {
        Some(external) if request.name.is_empty() => account::new_user_name(external, |_| false),
        Some(_) | None => request.name.clone(),
    };
    login_check(&name)?;
    role_check(&request.role, tenant)?;
    let identity = new.identity()?;
    if identity.is_some() && !password_hash.is_empty() {
        let detail = "a user of an identity provider has no password; omit it";
        return Err(Rejection::invalid("link_invalid", detail));
    }
    if state.user_find(tenant, &name).is_some() || state.users.contains_key(&id) {
        let remedy = if identity.is_some() {
            "; specify another login name, or link that user if it is the same person"
        } else {
            ""
        };
        return Err(Rejection::conflict(
            "user_exists",
            format!("user {name:?} already exists{remedy}"),
        ));
    }
    check_user_limit(state, tenant, 1)?;

    let created = v1::UserCreated {
        user_id: id.text(),
        name,
        role: request.role.clone(),
        password_hash: password_hash.to_owned(),
        identity: identity.as_ref().map(Identity::to_proto),
    };
    let mut facts = vec![fact(tenant, Kind::Created(created.into()))];
    facts.extend(new.further_facts(&meta.actor, identity.as_ref())?);
    Ok(facts)
}

fn change_password(
    user: &User,
    password_hash: &str,
    by_invitation: Option<bool>,
) -> Result<Vec<Fact>, Rejection> {
    check_local(user)?;
    let password_hash = password_hash.to_owned();
    let changed = v1::UserPasswordChanged { user_id: user.id.text(), password_hash, by_invitation };
    Ok(vec![fact(user.tenant, Kind::PasswordChanged(changed))])
}

fn record_logins(
    state: &State,
    context: &Context,
    logins: &[(UserId, u64)],
) -> Result<Vec<Fact>, Rejection> {
    check_limit("logins", "report", logins.len(), REPORTED_LOGINS_MAX)?;

    let record = |(id, at_ms): &(UserId, u64)| {
        // The reporter's clock may be ahead, and a login in the future would hide the real ones.
        let at_ms = context.present_ms().min(*at_ms);
        let user = state.users.get(id).filter(|it| it.is_login_unrecorded(at_ms))?;
        let login = v1::UserLoggedIn { user_id: id.text(), at: Some(timestamp(at_ms)) };
        Some(fact(user.tenant, Kind::LoggedIn(login)))
    };
    Ok(logins.iter().filter_map(record).collect())
}

/// The refusal to erase a user who exists.
pub fn user_not_deleted(user: &User) -> Rejection {
    let name = &user.name;
    let detail = format!(
        "user {name} exists, and only a deleted user can be erased; run `cvlanctl user delete {name}` first"
    );
    Rejection::conflict("user_not_deleted", detail)
}

/// The state has no deleted users, so the listener checks that the tenant had this one.
fn erase(state: &State, meta: &Meta, tenant: TenantId, id: UserId) -> Result<Vec<Fact>, Rejection> {
    permit(state, &meta.actor, Permission::UsersWrite, tenant)?;
    permit(state, &meta.actor, Permission::FlowsRead, tenant)?;
    if !tenant.is_nil() && !state.tenants.contains_key(&tenant) {
        return Err(tenant_unknown());
    }
    match state.users.get(&id) {
        Some(user) if user.tenant == tenant => Err(user_not_deleted(user)),
        Some(_) => Err(user_unknown()),
        // The nil id would erase the whole tenant.
        None if id.is_nil() => Err(user_unknown()),
        None if state.is_erased(tenant, id) => Ok(Vec::new()),
        None => Ok(vec![fact(tenant, Kind::Erased(v1::UserErased { user_id: id.text() }))]),
    }
}

impl Noun for UserCommand {
    type Event = v1::UserEvent;
    type Row = v1::SavedUser;

    fn decide(
        &self,
        state: &State,
        context: &Context,
        meta: &Meta,
    ) -> Result<Vec<Fact>, Rejection> {
        match self {
            Self::Create { tenant, id, name, role, password_hash } => {
                let request = &v1::UserCreateRequest {
                    name: name.clone(),
                    role: role.clone(),
                    ..Default::default()
                };
                create(&NewUser { state, tenant: *tenant, id: *id, request }, meta, password_hash)
            }
            Self::Add { tenant, id, request, password_hash } => {
                level_needed(context.level, LEVEL_11)?;
                create(&NewUser { state, tenant: *tenant, id: *id, request }, meta, password_hash)
            }
            Self::SetDisplayName { tenant, id, name } => {
                permit(state, &meta.actor, Permission::UsersWrite, *tenant)?;
                managed_user(state, meta, *tenant, *id)?;
                let name = profile::check_display_name(name)?;
                Ok(Vec::from_iter(profile::assign_name(state, *tenant, *id, name)))
            }
            Self::Password { id, password_hash } => {
                let user = self_or_managed_user(state, meta, *id)?;
                check_revision(meta, user.revision)?;
                change_password(user, password_hash, None)
            }
            Self::Invite { tenant, id, secret_hash, lifetime_s } => {
                let user = supported_user(state, meta, *tenant, *id)?;
                check_local(user)?;
                permit_event(&meta.actor, "user.invited")?;
                let inviter =
                    state.users.get(&UserId(meta.actor.uuid())).ok_or_else(user_unknown)?;
                let now_ms = context.present_ms();
                let invited = invitation::invite(user, inviter, secret_hash, *lifetime_s, now_ms)?;
                Ok(vec![fact(*tenant, Kind::Invited(invited))])
            }
            Self::WithdrawInvitation { tenant, id } => {
                let user = supported_user(state, meta, *tenant, *id)?;
                Ok(vec![fact(*tenant, Kind::InvitationWithdrawn(invitation::withdraw(user)?))])
            }
            Self::AcceptInvitation { id, secret_hash, password_hash } => {
                let user = self_or_managed_user(state, meta, *id)?;
                let inviter = user.inviter(state, secret_hash, context.present_ms());
                inviter.filter(|it| it.id.0 == meta.actor.uuid()).ok_or_else(invitation_invalid)?;
                change_password(user, password_hash, Some(true))
            }
            Self::Delete { tenant, id } => {
                let user = managed_user(state, meta, *tenant, *id)?;
                check_not_last_superadmin(state, user)?;
                Ok(vec![fact(*tenant, Kind::Deleted(v1::UserDeleted { user_id: id.to_string() }))])
            }
            Self::Role { tenant, id, role } => {
                let user = managed_user(state, meta, *tenant, *id)?;
                role_check(role, *tenant)?;
                if let Some(tenant) = state.tenants.get(tenant) {
                    check_not_provisional(
                        &tenant.pending_changes,
                        &meta.actor,
                        id,
                        ("role", role),
                    )?;
                }
                let changed = v1::UserRoleChanged {
                    user_id: id.to_string(),
                    role: role.clone(),
                    cause: None,
                };
                if user.role.as_str() == role {
                    let demotions =
                        state.revocations_of(*tenant, &changed.user_id, EntryKind::Demoted);
                    let is_revocation = meta.actor != Actor::System && !demotions.is_empty();
                    return Ok(Vec::from_iter(
                        is_revocation.then(|| fact(*tenant, Kind::RoleChanged(changed))),
                    ));
                }
                let lifts_demotion =
                    Role::of(role).is_some_and(|it| standing::may_lift_demotion(state, user, it));
                let is_demotion = Role::of(role).is_some_and(|it| it.rank() < user.role.rank());
                if let Some(provider) =
                    account::role_provider(state, user).filter(|_| !is_demotion && !lifts_demotion)
                {
                    let detail = format!(
                        "provider {} sets this user's role at every login; change the user's \
                         groups at the provider",
                        provider.name
                    );
                    return Err(Rejection::conflict("set_by_provider", detail));
                }
                check_not_last_superadmin(state, user)?;
                level_needed(context.level, EDITS_LEVEL)?;
                Ok(vec![fact(*tenant, Kind::RoleChanged(changed))])
            }
            Self::EndSession { id, session } => {
                let user = self_or_managed_user(state, meta, *id)?;
                level_needed(context.level, SESSIONS_LEVEL)?;
                if user.is_logged_out(*session) {
                    return Ok(Vec::new());
                }
                let remembered =
                    user.logged_out.iter().filter(|ended| ended.1 > context.time_ms).count();
                let ended = v1::UserSessionEnded {
                    user_id: id.to_string(),
                    session_id: if remembered < REVOKED_SESSIONS_MAX {
                        session.to_string()
                    } else {
                        String::new()
                    },
                    until: Some(timestamp(context.time_ms + user.revocation_retention_ms())),
                };
                Ok(vec![fact(user.tenant, Kind::SessionEnded(ended))])
            }
            Self::Login { .. }
            | Self::RefuseLogin { .. }
            | Self::LoginWithEmail { .. }
            | Self::ReportProfile { .. }
            | Self::ReportLogins { .. }
                if meta.actor != Actor::System =>
            {
                Err(Rejection::forbidden("forbidden", "only a controller may report a login"))
            }
            Self::Login { new_id, login } => Ok(enable_unrevoked(
                state,
                false,
                login::decide(state, context.level, *new_id, login, None)?,
            )),
            Self::LoginWithEmail { new_id, login, email } => {
                let facts = login::decide(state, context.level, *new_id, login, Some(email))?;
                Ok(enable_unrevoked(state, false, facts))
            }
            Self::ReportProfile { id, display_name, email_hash } => {
                let user = state.users.get(id).ok_or_else(user_unknown)?;
                Ok(Vec::from_iter(profile::follow_login(user, display_name, email_hash)))
            }
            Self::RefuseLogin { id, tokens } => {
                let user = state
                    .users
                    .get(id)
                    .filter(|it| it.identity.is_some())
                    .ok_or_else(user_unknown)?;
                Ok(suspend(state, user)
                    .into_iter()
                    .chain(account::delete_tokens(state, user, tokens))
                    .collect())
            }
            Self::EndSessions { tenant, id } => {
                Ok(vec![standing::end_sessions(supported_user(state, meta, *tenant, *id)?)])
            }
            Self::Link { tenant, id, request } => {
                let user = managed_user(state, meta, *tenant, *id)?;
                match request.replace {
                    Some(_) => duplicate::replace(state, user, request, context.level),
                    None => account::link(state, user, request, context.level),
                }
            }
            Self::Disable { tenant, id, tokens } => {
                account::disable(state, supported_user(state, meta, *tenant, *id)?, tokens)
            }
            Self::Enable { tenant, id } => {
                let user = supported_user(state, meta, *tenant, *id)?;
                let enabled =
                    Kind::Enabled(v1::UserEnabled { user_id: id.text(), by_provisioning: None });
                Ok(Vec::from_iter(user.disabled.then(|| fact(*tenant, enabled))))
            }
            Self::Provision(provision) => {
                let facts = provision.decide(state, context, meta)?;
                Ok(enable_unrevoked(state, context.level >= LEVEL_13, facts))
            }
            Self::ReportLogins { logins } => record_logins(state, context, logins),
            Self::Erase { tenant, id } => erase(state, meta, *tenant, *id),
        }
    }

    fn weight(&self) -> usize {
        match self {
            Self::Provision(provision) => provision.weight(),
            Self::ReportLogins { logins } => logins.len().max(1),
            _ => 1,
        }
    }

    fn forward_policy(&self) -> (TrustedSender, &'static str) {
        match self {
            Self::Create { .. } => (TrustedSender::User, "user.create"),
            Self::Add { .. } => (TrustedSender::User, "user.add"),
            Self::SetDisplayName { .. } => (TrustedSender::User, "user.set_display_name"),
            // `cvlan-api admin reset-password` runs without a user as its actor.
            Self::Password { .. } => (TrustedSender::UserOrLocalAdmin, "user.password"),
            Self::Role { .. } => (TrustedSender::User, "user.role"),
            Self::Delete { .. } => (TrustedSender::User, "user.delete"),
            Self::Erase { .. } => (TrustedSender::User, "user.erase"),
            Self::EndSession { .. } => (TrustedSender::User, "user.end_session"),
            Self::Login { .. } => (TrustedSender::Voter, "user.login"),
            Self::LoginWithEmail { .. } => (TrustedSender::Voter, "user.login_with_email"),
            Self::ReportProfile { .. } => (TrustedSender::Voter, "user.report_profile"),
            Self::RefuseLogin { .. } => (TrustedSender::Voter, "user.refuse_login"),
            Self::ReportLogins { .. } => (TrustedSender::Voter, "user.report_logins"),
            Self::EndSessions { .. } => (TrustedSender::User, "user.end_sessions"),
            Self::Link { .. } => (TrustedSender::User, "user.link"),
            Self::Disable { .. } => (TrustedSender::User, "user.disable"),
            Self::Enable { .. } => (TrustedSender::User, "user.enable"),
            Self::Provision(_) => (TrustedSender::User, "user.provision"),
            Self::Invite { .. } => (TrustedSender::User, "user.invite"),
            Self::WithdrawInvitation { .. } => (TrustedSender::User, "user.withdraw_invitation"),
            Self::AcceptInvitation { .. } => (TrustedSender::User, "user.accept_invitation"),
        }
    }

    fn apply(state: &mut State, stamp: Stamp, tenant: TenantId, event: &v1::UserEvent) {
        match &event.kind {
            Some(Kind::Invited(e)) => invitation::set(state, UserId::of(&e.user_id), Some(e)),
            Some(Kind::InvitationWithdrawn(e)) => {
                invitation::set(state, UserId::of(&e.user_id), None);
            }
            Some(Kind::Created(e)) => {
                let Some(role) = Role::of(&e.role) else { return };
                insert(
                    state,
                    User {
                        id: UserId::of(&e.user_id),
                        tenant,
                        name: e.name.as_str().into(),
                        role,
                        password_hash: e.password_hash.as_str().into(),
                        invitation: None,
                        identity: e.identity.as_ref().map(Identity::from_proto),
                        profile: v1::UserProfile::default(),
                        disabled: false,
                        sessions_valid_from_ms: stamp.time_ms,
                        logged_out: Arc::default(),
                        totp: None,
                        last_login_ms: 0,
                        created_ms: stamp.time_ms,
                        updated_ms: stamp.time_ms,
                        revision: stamp.seq,
                    },
                );
            }
            Some(Kind::PasswordChanged(e)) => {
                if let Some(user) = state.users.get_mut(&UserId::of(&e.user_id)).map(Arc::make_mut)
                {
                    user.password_hash = e.password_hash.as_str().into();
                    revoke_all_sessions(user, stamp);
                }
            }
            Some(Kind::SessionEnded(e)) => {
                if let Some(user) = state.users.get_mut(&UserId::of(&e.user_id)).map(Arc::make_mut)
                {
                    if e.session_id.is_empty() {
                        return revoke_all_sessions(user, stamp);
                    }
                    let alive =
                        user.logged_out.iter().copied().filter(|ended| ended.1 > stamp.time_ms);
                    let until_ms = e.until.as_ref().map_or(0, timestamp_ms);
                    let mut ended: Vec<_> =
                        alive.chain([(SessionId::of(&e.session_id), until_ms)]).collect();
                    ended.sort();
                    user.logged_out = ended.into();
                }
            }
            Some(Kind::RoleChanged(e)) => {
                // A repeated demotion changes only the ledger, so the user stays logged in.
                let ignores_repeat = state.keeps_each_revocation(tenant);
                let user = state.users.get_mut(&UserId::of(&e.user_id)).map(Arc::make_mut);
                if let (Some(user), Some(role)) = (user, Role::of(&e.role))
                    && !(ignores_repeat && role == user.role)
                {
                    user.role = role;
                    revoke_all_sessions(user, stamp);
                }
            }
            Some(Kind::Deleted(e)) => drop(remove(state, UserId::of(&e.user_id))),
            Some(Kind::Erased(e)) => {
                state.erasures.insert((tenant, UserId::of(&e.user_id)));
            }
            Some(Kind::Linked(e)) => {
                let Some(mut user) = remove(state, UserId::of(&e.user_id)) else { return };
                let (was_local, former_key) = (user.identity.is_none(), identity_key(&user));
                user.identity = e.identity.as_ref().map(Identity::from_proto);
                if was_local || former_key != identity_key(&user) {
                    revoke_all_sessions(&mut user, stamp);
                    user.profile.email_hash.clear();
                }
                user.password_hash = "".into();
                insert(state, user);
            }
            Some(Kind::Disabled(e)) => {
                let cause = strongest_cause(state, &e.user_id);
                set_disabled(state, stamp, &e.user_id, cause.as_ref().or(Some(e)));
            }
            Some(Kind::RevocationLifted(e)) => {
                if let Some(cause) = strongest_cause(state, &e.user_id) {
                    set_disabled(state, stamp, &e.user_id, Some(&cause));
                }
            }
            Some(Kind::Enabled(e)) => {
                set_disabled(state, stamp, &e.user_id, None);
                let user = state.users.get_mut(&UserId::of(&e.user_id)).map(Arc::make_mut);
                if let Some(User { identity: Some(identity), .. }) = user {
                    identity.is_return_unconfirmed = e.by_provisioning();
                }
            }
            Some(Kind::ProfileChanged(e)) => profile::apply(state, stamp, e),
            Some(Kind::Provisioned(e)) => provisioning::apply(state, stamp, e),
            Some(Kind::LoggedIn(e)) => {
                // The revision stays, because sessions are bound to it.
                if let Some(user) = state.users.get_mut(&UserId::of(&e.user_id)) {
                    Arc::make_mut(user).last_login_ms = e.at.as_ref().map_or(0, timestamp_ms);
                }
            }
            None => {}
        }
    }

    fn touched(tenant: TenantId, event: &v1::UserEvent) -> Vec<Key> {
        let id = match &event.kind {
            Some(Kind::Created(e)) => &e.user_id,
            Some(Kind::PasswordChanged(e)) => &e.user_id,
            Some(Kind::Deleted(e)) => &e.user_id,
            Some(Kind::Erased(e)) => &e.user_id,
            Some(Kind::SessionEnded(e)) => &e.user_id,
            Some(Kind::RoleChanged(e)) => &e.user_id,
            Some(Kind::Linked(e)) => &e.user_id,
            Some(Kind::Disabled(e)) => &e.user_id,
            Some(Kind::Enabled(e)) => &e.user_id,
            Some(Kind::RevocationLifted(e)) => &e.user_id,
            Some(Kind::Provisioned(e)) => &e.user_id,
            Some(Kind::LoggedIn(e)) => &e.user_id,
            Some(Kind::ProfileChanged(e)) => &e.user_id,
            Some(Kind::Invited(e)) => &e.user_id,
            Some(Kind::InvitationWithdrawn(e)) => &e.user_id,
            None => return Vec::new(),
        };
        vec![Key::User(tenant, UserId::of(id))]
    }

    fn effects(origin: EventOrigin, event: &v1::UserEvent) -> Effects {
        let account = "a rollback never links, enables or disables a user";
        match &event.kind {
            Some(Kind::Deleted(_)) => Effects::FINAL,
            Some(Kind::Erased(_)) => {
                Effects::FINAL.without_rollback("a rollback cannot restore erased flows and logins")
            }
            Some(Kind::PasswordChanged(_)) => {
                Effects::FINAL.without_rollback("a rollback cannot restore a password")
            }
            Some(Kind::SessionEnded(_)) => {
                Effects::FINAL.without_rollback("a rollback cannot restore a session")
            }
            Some(Kind::RoleChanged(_)) => Effects::final_if(origin.tenant.is_nil()),
            Some(Kind::Disabled(_)) => {
                Effects::final_if(origin.tenant.is_nil()).without_rollback(account)
            }
            // A caller's link ends the password or the former identity. A login only completes the identity.
            Some(Kind::Linked(_)) => Effects::final_if(!origin.is_system).without_rollback(account),
            Some(Kind::Provisioned(e)) => Effects::final_if(e.deleted).without_rollback(account),
            Some(Kind::RevocationLifted(_)) => Effects::NONE
                .without_rollback("a rollback cannot restore one of a user's revocations"),
            Some(Kind::Enabled(_)) => Effects::NONE.without_rollback(account),
            Some(Kind::Invited(_) | Kind::InvitationWithdrawn(_)) => {
                Effects::NONE.without_rollback("a rollback neither ends nor restores a link")
            }
            Some(Kind::ProfileChanged(_)) => {
                Effects::NONE.without_rollback("a rollback does not restore a display name")
            }
            Some(Kind::Created(e)) if e.identity.is_some() => Effects::NONE
                .without_rollback("a rollback never deletes a user of an identity provider"),
            Some(Kind::Created(_) | Kind::LoggedIn(_)) | None => Effects::NONE,
        }
    }

    fn updated_tenant(&self) -> Option<TenantId> {
        match self {
            Self::Create { .. }
            | Self::Password { .. }
            | Self::Delete { .. }
            | Self::Erase { .. }
            | Self::Add { .. }
            | Self::SetDisplayName { .. }
            | Self::LoginWithEmail { .. }
            | Self::ReportProfile { .. }
            | Self::EndSession { .. }
            | Self::Role { .. }
            | Self::Login { .. }
            | Self::Link { .. }
            | Self::Disable { .. }
            | Self::Enable { .. }
            | Self::Provision(_)
            | Self::EndSessions { .. }
            | Self::RefuseLogin { .. }
            | Self::Invite { .. }
            | Self::WithdrawInvitation { .. }
            | Self::AcceptInvitation { .. }
            | Self::ReportLogins { .. } => None,
        }
    }

    fn secrets(_: &State) -> Vec<Secret<'_>> {
        Vec::new()
    }

    fn redact(event: &mut v1::UserEvent) -> bool {
        let hash = match &mut event.kind {
            Some(Kind::Created(c)) => &mut c.password_hash,
            Some(Kind::PasswordChanged(c)) => &mut c.password_hash,
            Some(Kind::Invited(c)) => &mut c.secret_hash,
            Some(
                Kind::Deleted(_)
                | Kind::InvitationWithdrawn(_)
                | Kind::Erased(_)
                | Kind::ProfileChanged(_)
                | Kind::SessionEnded(_)
                | Kind::RoleChanged(_)
                | Kind::Linked(_)
                | Kind::Provisioned(_)
                | Kind::LoggedIn(_)
                | Kind::Disabled(_)
                | Kind::RevocationLifted(_)
                | Kind::Enabled(_),
            )
            | None => {
                return false;
            }
        };
        REDACTED.clone_into(hash);
        true
    }

    fn save_cluster(state: &State, rows: &mut Rows<'_>) {
        state.users.values().for_each(|user| rows.put(Row::User(user_row(user))));
        erasure::save(state, rows);
    }

    fn load(state: &mut State, _: TenantId, row: v1::SavedUser) -> Result<(), Unreadable> {
        let user = user_of(row)?;
        if let (Ok(name), Some(tenant)) = (user.own_name(), state.tenant_mut(user.tenant)) {
            tenant.own_names.insert(user.id, name.clone());
        }
        insert(state, user);
        Ok(())
    }
}

fn user_row(u: &User) -> v1::SavedUser {
    v1::SavedUser {
        id: raw(u.id.0),
        tenant_id: raw_tenant(u.tenant),
        name: u.name.to_string(),
        role: u.role.as_str().to_owned(),
        password_hash: u.password_hash.to_string(),
        invitation: u.invitation.as_deref().cloned(),
        identity: u.identity.as_ref().map(Identity::to_proto),
        profile: Some(u.profile.clone()).filter(|it| *it != v1::UserProfile::default()),
        disabled: u.disabled,
        last_login_ms: u.last_login_ms,
        sessions_valid_from_ms: u.sessions_valid_from_ms,
        created_ms: u.created_ms,
        updated_ms: u.updated_ms,
        revision: u.revision.0,
        ended: u
            .logged_out
            .iter()
            .map(|(id, until_ms)| v1::SavedSession { id: raw(id.0), until_ms: *until_ms })
            .collect(),
    }
}

fn user_of(r: v1::SavedUser) -> Result<User, Unreadable> {
    let ended = r
        .ended
        .iter()
        .map(|s| Ok((SessionId(id(&s.id)?), s.until_ms)))
        .collect::<Result<Arc<_>, Unreadable>>()?;
    Ok(User {
        id: UserId(id(&r.id)?),
        tenant: tenant_id(&r.tenant_id)?,
        name: r.name.into(),
        role: Role::of(&r.role).ok_or_else(|| corrupt(format!("role {}", r.role)))?,
        password_hash: r.password_hash.into(),
        invitation: r.invitation.map(Arc::new),
        identity: r.identity.as_ref().map(Identity::from_proto),
        profile: r.profile.unwrap_or_default(),
        disabled: r.disabled,
        sessions_valid_from_ms: r.sessions_valid_from_ms,
        logged_out: ended,
        last_login_ms: r.last_login_ms,
        totp: None,
        created_ms: r.created_ms,
        updated_ms: r.updated_ms,
        revision: Seq(r.revision),
    })
}

/// Validates a role name for a user or API key in this tenant (nil = global).
pub fn role_check(role: &str, tenant: TenantId) -> Result<(), Rejection> {
    let role_names = || Role::ALL.map(Role::as_str).join(", ");
    let role = Role::of(role).ok_or_else(|| {
        Rejection::invalid(
            "role_invalid",
            format!("unknown role {role:?}; use one of {}", role_names()),
        )
    })?;
    if role.exists(tenant.is_nil()) {
        return Ok(());
    }
    let scope_hint =
        if tenant.is_nil() { "must belong to a tenant" } else { "is global; omit the tenant" };
    Err(Rejection::invalid("role_place", format!("a {} {scope_hint}", role.as_str())))
}

/// Revokes all sessions, which are bound to the user's revision, and the user's link.
pub(crate) fn revoke_all_sessions(user: &mut User, stamp: Stamp) {
    user.invitation = None;
    user.sessions_valid_from_ms = stamp.time_ms;
    user.logged_out = Arc::default();
    user.updated_ms = stamp.time_ms;
    user.revision = stamp.seq;
}

/// Inserts a user into the state and updates the indexes.
pub(crate) fn insert(state: &mut State, user: User) {
    state.user_names.insert((user.tenant, user.name.clone()), user.id);
    state.identities.extend(identity_key(&user).map(|key| (key, user.id)));
    state.users.insert(user.id, Arc::new(user));
}

/// Removes a user from the state and the indexes.
pub(crate) fn remove(state: &mut State, id: UserId) -> Option<User> {
    let user = state.users.remove(&id)?;
    state.user_names.remove(&(user.tenant, user.name.clone()));
    if let Some(key) = identity_key(&user) {
        state.identities.remove(&key);
    }
    Some(Arc::unwrap_or_clone(user))
}

fn identity_key(user: &User) -> Option<(ProviderId, Arc<str>)> {
    let identity = user.identity.as_ref().filter(|identity| !identity.subject.is_empty())?;
    Some((identity.provider, identity.subject.clone()))
}

fn set_disabled(state: &mut State, stamp: Stamp, id: &str, disabled: Option<&v1::UserDisabled>) {
    let keeps_deletion = keeps_deletion(state, id);
    if let Some(user) = state.users.get_mut(&UserId::of(id)).map(Arc::make_mut) {
        user.disabled = disabled.is_some();
        if let Some(identity) = &mut user.identity {
            identity.is_disabled_by_provisioning = disabled.is_some_and(|e| e.by_provisioning());
            identity.is_not_admitted = disabled.is_some_and(|e| e.not_admitted());
            identity.is_active_removed = disabled.is_some_and(|e| e.active_removed());
            identity.is_unlisted = disabled.is_some_and(|e| e.unlisted());
            identity.is_deleted &= user.disabled && keeps_deletion;
        }
        revoke_all_sessions(user, stamp);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::testing::{given, tenant, user, user_create};

    #[test]
    fn rejections() {
        for (command, code) in [
            (user_create(Some(1), 1, "Ann!", "member"), "name_invalid"),
            (user_create(Some(1), 1, "ann", "emperor"), "role_invalid"),
            (user_create(Some(1), 1, "ann", "superadmin"), "role_place"),
            (user_create(None, 1, "ann", "member"), "role_place"),
            (user_create(Some(9), 1, "ann", "member"), "tenant_not_found"),
            (user_create(None, 1, "admin", "superadmin"), "user_exists"),
            (
                Command::User(UserCommand::Delete { tenant: tenant(1), id: user(1) }),
                "user_not_found",
            ),
        ] {
            assert_eq!(given().code(command.clone()), code, "{command:?}");
        }
        for (password, ok) in [("short", false), ("long enough!", true), (&"x".repeat(1025), false)]
        {
            assert_eq!(password_check(password).is_ok(), ok);
        }
    }

    #[test]
    fn last_superadmin_is_kept_and_names_are_per_tenant() {
        let mut w = given();
        let (id, tenant) = w.state.users.values().map(|u| (u.id, u.tenant)).next().unwrap();
        let delete = Command::User(UserCommand::Delete { tenant, id });
        assert_eq!(w.code(delete.clone()), "last_superadmin");
        w.ok(user_create(None, 1, "root2", "superadmin"));
        w.ok(delete);
        w.ok(user_create(Some(1), 2, "ann", "member"));
        w.ok(user_create(Some(2), 3, "ann", "tenantadmin"));
        let own = Actor::User(user(2), "ann".into());
        let password =
            |id| Command::User(UserCommand::Password { id, password_hash: "$new".into() });
        assert!(w.when(own.clone(), password(user(2))).is_ok(), "one's own");
        assert_eq!(
            w.when(own, password(user(3))).unwrap_err().code,
            "user_not_found",
            "another tenant's"
        );
    }

    #[test]
    fn role_change_applies_immediately_and_revokes_sessions() {
        let mut w = given();
        w.ok(user_create(Some(1), 2, "ann", "member"));
        w.ok(user_create(Some(1), 3, "bob", "tenantadmin"));
        let role = |tenant, id, role: &str| {
            Command::User(UserCommand::Role { tenant, id: user(id), role: role.to_owned() })
        };
        let bob = || Actor::User(user(3), "bob".into());
        let before = w.state.users[&user(2)].clone();
        for (command, code) in [
            (role(tenant(1), 2, "superadmin"), "role_place"),
            (role(tenant(1), 2, "emperor"), "role_invalid"),
            (role(tenant(2), 2, "member"), "tenant_not_found"),
            (role(tenant(1), 9, "member"), "user_not_found"),
        ] {
            assert_eq!(w.when(bob(), command.clone()).unwrap_err().code, code, "{command:?}");
        }
        assert!(w.when(bob(), role(tenant(1), 2, "member")).unwrap().is_empty(), "unchanged");
        w.when(bob(), role(tenant(1), 2, "readonly")).unwrap();
        let ann = w.state.users[&user(2)].clone();
        assert_eq!(ann.role, Role::Readonly);
        assert!(ann.revision > before.revision);
        assert_eq!(
            w.when(Actor::User(user(2), "ann".into()), role(tenant(1), 2, "member"))
                .unwrap_err()
                .code,
            "forbidden"
        );

        let admin = w.state.users.values().find(|u| u.role == Role::Superadmin).unwrap().id;
        let step_down = Command::User(UserCommand::Role {
            tenant: TenantId::default(),
            id: admin,
            role: "auditor".into(),
        });
        assert_eq!(w.code(step_down.clone()), "last_superadmin");
        w.ok(user_create(None, 1, "root2", "superadmin"));
        w.ok(step_down);
    }

    #[test]
    fn logout_is_remembered_and_overflow_revokes_all_sessions() {
        let mut w = given();
        w.ok(user_create(Some(1), 2, "ann", "member"));
        w.ok(user_create(Some(2), 3, "ann", "tenantadmin"));
        let session = |n: u128| SessionId(uuid::Uuid::from_u128(n));
        let end = |of: u128, n: u128| {
            Command::User(UserCommand::EndSession { id: user(of), session: session(n) })
        };
        let own = Actor::User(user(2), "ann".into());
        assert_eq!(
            w.when(own.clone(), end(3, 1)).unwrap_err().code,
            "user_not_found",
            "another tenant's"
        );
        let before = w.state.users[&user(2)].clone();
        for n in [7, 3, 5] {
            assert_eq!(w.when(own.clone(), end(2, n)).unwrap().len(), 1);
            assert!(w.when(own.clone(), end(2, n)).unwrap().is_empty(), "twice");
        }
        let ann = w.state.users[&user(2)].clone();
        assert_eq!([3, 4, 5, 7].map(|n| ann.is_logged_out(session(n))), [true, false, true, true]);
        assert_eq!(ann.revision, before.revision, "her other sessions go on");

        w.now_ms += REVOCATION_RETENTION_MS + 1;
        w.when(own.clone(), end(2, 8)).unwrap();
        assert_eq!(
            w.state.users[&user(2)].logged_out.len(),
            1,
            "the others are over by themselves"
        );
        for n in 0..REVOKED_SESSIONS_MAX as u128 - 1 {
            w.when(own.clone(), end(2, 100 + n)).unwrap();
        }
        let ann = w.state.users[&user(2)].clone();
        assert_eq!((ann.logged_out.len(), ann.revision), (REVOKED_SESSIONS_MAX, before.revision));
        w.when(own, end(2, 9)).unwrap();
        let ann = w.state.users[&user(2)].clone();
        assert!(
            ann.logged_out.is_empty() && ann.revision > before.revision,
            "all earlier sessions are revoked"
        );
    }

    #[test]
    fn only_a_deleted_user_is_erased_and_only_once() {
        let mut w = given();
        w.ok(user_create(Some(1), 1, "ann", "member"));
        let command = |n, id| Command::User(UserCommand::Erase { tenant: tenant(n), id });
        assert_eq!(w.code(command(1, user(1))), "user_not_deleted");
        assert_eq!(w.code(command(2, user(1))), "user_not_found");
        assert_eq!(w.code(command(1, UserId::default())), "user_not_found");

        w.ok(Command::User(UserCommand::Delete { tenant: tenant(1), id: user(1) }));
        for events in [1, 0] {
            assert_eq!(w.when(Actor::System, command(1, user(1))).unwrap().len(), events);
        }
    }

    #[test]
    fn users_per_tenant_are_limited() {
        let mut w = given();
        for n in 0..USERS_MAX as u128 {
            w.state.user_names.insert((tenant(1), format!("u{n}").into()), user(1000 + n));
        }
        assert_eq!(w.code(user_create(Some(1), 2, "ann", "member")), "limit_reached");
        w.ok(user_create(Some(2), 2, "ann", "member"));
    }
}
