//! Decides whose rights a write has, as far as SSH is concerned.

use crate::auth::access::is_administrator;
use crate::id::{TenantId, UserId};
use crate::meta::Actor;
use crate::nouns::change::ChangeCommand;
use crate::nouns::node::NodeCommand;
use crate::nouns::policy::PolicyCommand;
use crate::nouns::user::UserCommand;
use crate::nouns::{Command, CommandEnvelope};
use crate::state::{Role, State};

/// An author who may not widen SSH access.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::change) enum Author {
    /// Self-service. The user may add and renew their nodes, replace those keys, and use the tags that `tagOwners` grants.
    Owner(UserId),
    /// A token whose creator was not an administrator then, or is none now.
    Token,
    Other,
}

impl Author {
    /// `None` for an administrator, an administrator's token and a provider's directory. Logins run as the cluster itself.
    pub(super) fn of(state: &State, tenant: TenantId, envelope: &CommandEnvelope) -> Option<Self> {
        let actor = &envelope.meta.actor;
        match (actor, innermost(&envelope.command)) {
            _ if is_administrator(state, actor, tenant) => None,
            (_, Command::User(UserCommand::Provision(_))) => None,
            (Actor::User(id, _), command) if is_self_service(command) => Some(Self::Owner(*id)),
            // `change/helpdesk/` lets it admit only the keys that their owners have added.
            _ if is_active_helpdesk(state, actor) => None,
            (Actor::Token(id), _) => {
                let token = state.tenants.get(&tenant).and_then(|it| it.tokens.get(id));
                let administers =
                    |user| is_administrator(state, &Actor::User(user, String::new()), tenant);
                let Some(owner) = token.and_then(|it| it.owner.as_ref()) else {
                    let creator = token.and_then(|it| it.administrator);
                    let is_exempt = creator.is_some_and(|user| user.is_nil() || administers(user));
                    return (!is_exempt).then_some(Self::Token);
                };
                let user = UserId::of(&owner.user_id);
                (!administers(user)).then_some(Self::Owner(user))
            }
            _ => Some(Self::Other),
        }
    }

    pub(super) fn remedy(self) -> &'static str {
        match self {
            Self::Owner(_) => "ask one to set the tags, or to grant them in tagOwners",
            Self::Token => "ask one for a new token",
            Self::Other => {
                "ask one to make this change (an API key with scopes needs both network and users)"
            }
        }
    }
}

/// Returns true for a command about the caller's own nodes, which every role may send.
pub(in crate::change) fn is_self_service(command: &Command) -> bool {
    matches!(innermost(command), Command::Node(NodeCommand::Own(_) | NodeCommand::AppLogin(_)))
}

fn is_active_helpdesk(state: &State, actor: &Actor) -> bool {
    match actor {
        Actor::User(id, _) => state.users.get(id).is_some_and(|it| it.role == Role::Helpdesk),
        Actor::ApiKey(id, _) => {
            let key = state.api_keys.get(*id);
            key.is_some_and(|it| it.role == Role::Helpdesk && !it.is_creator_offboarded(state))
        }
        _ => false,
    }
}

pub(in crate::change) fn innermost(command: &Command) -> &Command {
    match command {
        Command::Change(ChangeCommand::Pending { command, .. })
        | Command::Policy(PolicyCommand::Tested { command, .. }) => innermost(command),
        _ => command,
    }
}
