//! An invitation is a link with which a local user chooses a password, once.
//!
//! It is a password reset that its inviter has signed in advance. The inviter is therefore the actor of the acceptance, and
//! every rule for a reset applies both when the link is issued and when it is used.
//!
//! A link ends with anything that ends all sessions of its user or its inviter, which includes the acceptance. It also ends
//! with the epoch, because a restore may have lost its use or its withdrawal.

use crate::event::{timestamp, timestamp_ms};
use crate::id::UserId;
use crate::rejection::Rejection;
use crate::state::{State, User};
use cvlan_proto::v1;
use sha2::{Digest, Sha256};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// From a minute to 30 days.
const LIFETIME_S: RangeInclusive<u64> = 60..=30 * 86_400;
pub const DEFAULT_LIFETIME_S: u64 = 7 * 86_400;

/// The hash of a link's secret, which the log stores.
pub fn secret_hash(secret: &str) -> String {
    hex::encode(Sha256::new().chain_update("cvlan invitation v1").chain_update(secret).finalize())
}

/// The only refusal that the holder of a link gets, so it reveals nothing about users.
pub fn invitation_invalid() -> Rejection {
    let detail = "this link was used, has expired or has ended; log in with your password, or ask \
                  your administrator for a new link";
    Rejection::not_found("invitation_invalid", detail)
}

impl User {
    /// The user's link and its inviter. The link may have expired.
    pub(crate) fn link<'s>(&self, state: &'s State) -> Option<(&v1::UserInvited, &'s User)> {
        let link = self.invitation.as_deref()?;
        let inviter = state.users.get(&UserId::of(&link.inviter_id))?;
        (inviter.revision.0 == link.inviter_revision).then_some((link, inviter))
    }

    /// The inviter, if the link with this hash is the user's, and has not expired.
    pub fn inviter<'s>(&self, state: &'s State, hash: &str, now_ms: u64) -> Option<&'s User> {
        let (link, inviter) = self.link(state).filter(|(it, _)| it.secret_hash == hash)?;
        (now_ms < link.expires_at.as_ref().map_or(0, timestamp_ms)).then_some(inviter)
    }

    /// Returns true for an invited user who has not chosen a password yet.
    pub fn awaits_password(&self) -> bool {
        self.identity.is_none() && self.password_hash.is_empty()
    }
}

/// The inviter may reset the password of the local `user`.
pub(crate) fn invite(
    user: &User,
    inviter: &User,
    secret_hash: &str,
    lifetime_s: u64,
    now_ms: u64,
) -> Result<v1::UserInvited, Rejection> {
    if inviter.id == user.id {
        let detail = "you cannot invite yourself; change your password with `cvlanctl passwd`";
        return Err(Rejection::forbidden("forbidden", detail));
    }
    check_enabled(user)?;
    check_lifetime(lifetime_s)?;
    Ok(v1::UserInvited {
        user_id: user.id.text(),
        inviter_id: inviter.id.text(),
        inviter_revision: inviter.revision.0,
        secret_hash: secret_hash.to_owned(),
        expires_at: Some(timestamp(now_ms + lifetime_s * 1000)),
    })
}

/// Fails without a link, because the caller would believe that the user is locked out.
pub(crate) fn withdraw(user: &User) -> Result<v1::UserInvitationWithdrawn, Rejection> {
    if user.invitation.is_some() {
        return Ok(v1::UserInvitationWithdrawn { user_id: user.id.text() });
    }
    let cause = match (&user.identity, user.awaits_password()) {
        (Some(_), _) => "logs in through an identity provider, which needs no link",
        (None, true) => "has no open link",
        (None, false) => "has no open link, and has a password already",
    };
    let detail = format!(
        "user {0} {cause}, so nothing was withdrawn; to end the user's access, run `cvlanctl user \
         disable {0}` or `cvlanctl user delete {0}`",
        user.name
    );
    Err(Rejection::conflict("invitation_missing", detail))
}

pub fn check_lifetime(lifetime_s: u64) -> Result<(), Rejection> {
    if LIFETIME_S.contains(&lifetime_s) {
        return Ok(());
    }
    let detail = format!("a link lasts from 60 seconds to 30 days, not {lifetime_s} seconds");
    Err(Rejection::invalid("body_invalid", detail))
}

pub fn check_enabled(user: &User) -> Result<(), Rejection> {
    if !user.disabled {
        return Ok(());
    }
    let detail = format!("user {0} is disabled; run `cvlanctl user enable {0}` first", user.name);
    Err(Rejection::conflict("invitation_refused", detail))
}

pub(crate) fn set(state: &mut State, user: UserId, invitation: Option<&v1::UserInvited>) {
    if let Some(user) = state.users.get_mut(&user) {
        Arc::make_mut(user).invitation = invitation.cloned().map(Arc::new);
    }
}

pub(crate) fn end_all(state: &mut State) {
    let invited = state.users.values().filter(|user| user.invitation.is_some());
    for user in Vec::from_iter(invited.map(|user| user.id)) {
        set(state, user, None);
    }
}
