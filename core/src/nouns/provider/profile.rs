//! A user's display name, from an administrator, the directory or a login. No lookup or rule reads it.

use crate::event::{Fact, Stamp};
use crate::id::{TenantId, UserId};
use crate::name::{TEXT_MAX, hidden_characters, text_check};
use crate::nouns::provider::account::user_fact;
use crate::rejection::Rejection;
use crate::state::{State, User};
use cvlan_proto::v1::{self, user_event::Kind};
use std::sync::Arc;

/// Makes a provider's text a valid display name, because a bad name must not fail a login or a deactivation.
pub fn clean_display_name(text: &str) -> String {
    let mut name = String::new();
    for c in text.split_whitespace().flat_map(|word| word.chars().chain([' '])) {
        if name.len() + c.len_utf8() > TEXT_MAX {
            break;
        }
        name.push(c);
    }
    // A removal can leave a joiner without its letter, so each search starts again.
    let first_hidden = |name: &str| hidden_characters(name).next();
    while let Some((at, _)) = first_hidden(name.trim_start()) {
        name = name.trim_start().to_owned();
        name.remove(at);
    }
    name.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Validates a name that an administrator has typed.
pub(crate) fn check_display_name(name: &str) -> Result<&str, Rejection> {
    let name = name.trim();
    text_check("the display name", name).map(|()| name)
}

fn profile_fact(tenant: TenantId, id: UserId, profile: v1::UserProfile) -> Fact {
    let changed = v1::UserProfileChanged { user_id: id.text(), profile: Some(profile) };
    user_fact(tenant, Kind::ProfileChanged(changed))
}

/// Sets a valid name for an administrator or the directory. The same command may be creating the user.
pub(crate) fn assign_name(state: &State, tenant: TenantId, id: UserId, name: &str) -> Option<Fact> {
    let current = state.users.get(&id).map(|user| user.profile.clone()).unwrap_or_default();
    let profile = v1::UserProfile {
        display_name: name.to_owned(),
        is_name_assigned: !name.is_empty(),
        ..current.clone()
    };
    (profile != current).then(|| profile_fact(tenant, id, profile))
}

/// Records the claims of a login. An assigned name stays, or else each login and each sync would undo the other.
pub(crate) fn follow_login(user: &User, display_name: &str, email_hash: &str) -> Option<Fact> {
    let mut profile = v1::UserProfile { email_hash: email_hash.to_owned(), ..user.profile.clone() };
    let name = clean_display_name(display_name);
    if !name.is_empty() && !profile.is_name_assigned {
        profile.display_name = name;
    }
    (profile != user.profile).then(|| profile_fact(user.tenant, user.id, profile))
}

/// The user's revision stays, because a new revision ends the user's sessions.
pub(crate) fn apply(state: &mut State, stamp: Stamp, event: &v1::UserProfileChanged) {
    if let Some(user) = state.users.get_mut(&UserId::of(&event.user_id)).map(Arc::make_mut) {
        user.profile = event.profile.clone().unwrap_or_default();
        user.updated_ms = stamp.time_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn cleaning_keeps_the_visible_text() {
        for (text, expected) in [
            (" Ada\r\n\tLovelace ", "Ada Lovelace"),
            ("\u{202e}Ada \u{1b} L\0", "Ada L"),
            ("\u{639}\u{200c}\u{631}", "\u{639}\u{200c}\u{631}"),
            (&"李".repeat(500), &"李".repeat(85)),
        ] {
            assert_eq!(clean_display_name(text), expected);
        }
    }

    #[test]
    fn a_cleaned_name_is_valid_and_stable() {
        let alphabet = ['a', ' ', '\n', '李', '\u{a0}', '\u{200d}', '\u{fe0f}', '\u{202e}'];
        let mut rng = Rng(1);
        for length in 0..1000 {
            let text: String = (0..length % 150).map(|_| alphabet[rng.below(8) as usize]).collect();
            let name = clean_display_name(&text);
            assert!(check_display_name(&name).is_ok(), "{text:?}");
            assert_eq!(clean_display_name(&name), name, "{text:?}");
        }
    }
}
