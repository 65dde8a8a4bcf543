//! The feature level that introduced each kind of event and each later field. An older cluster
//! member would halt on such an event or compute a different state. [`crate::Rules`] therefore
//! rejects a command whose events exceed the log's level.
//!
//! The list of nouns gives each noun's level. This file covers later additions.

use crate::auth::role::Role;
use crate::auth::scope::FLOWS;
use crate::event::{
    DETAILS_LEVEL, EDITS_LEVEL, FIRST_LEVEL, GATEWAYS_LEVEL, HISTORY_LEVEL, LEVEL_7, LEVEL_8,
    LEVEL_9, LEVEL_10, LEVEL_11, LEVEL_12, LEVEL_13, LEVEL_14, SESSIONS_LEVEL,
};
use crate::nouns::noun_level;
use crate::policy::rule::needs_level_8;
use cvlan_proto::v1::{self, event::Body};
use cvlan_proto::v1::{gateway_event, policy_event};
use cvlan_proto::v1::{node_event, presence_event, route_event, system_event, user_event};

/// The lowest log level that may contain this event.
pub fn event_level_min(body: &Body) -> u32 {
    match body {
        Body::Change(v1::ChangeEvent { kind: Some(v1::change_event::Kind::Applied(e)) })
            if e.acknowledged.as_ref().is_some_and(|it| it.by_api_key.is_some()) =>
        {
            return LEVEL_14;
        }
        Body::Policy(v1::PolicyEvent { kind: Some(policy_event::Kind::Changed(e)) })
            if e.acknowledged.is_some() || e.outlasts_rollback.is_some() =>
        {
            return LEVEL_14;
        }
        Body::Group(v1::GroupEvent { kind: Some(v1::group_event::Kind::Updated(e)) })
            if e.claimed.is_some() =>
        {
            return LEVEL_13;
        }
        Body::Provider(v1::ProviderEvent {
            kind: Some(v1::provider_event::Kind::Created(e) | v1::provider_event::Kind::Updated(e)),
        }) if repeats_claim(&e.required_claims)
            || e.missing_groups.is_some()
            || e.manual_reactivation.is_some() =>
        {
            return LEVEL_13;
        }
        Body::Change(v1::ChangeEvent { kind: Some(v1::change_event::Kind::Applied(e)) })
            if e.acknowledged.as_ref().is_some_and(|it| it.checked_drift.is_some()) =>
        {
            return LEVEL_12;
        }
        Body::Provider(v1::ProviderEvent {
            kind: Some(v1::provider_event::Kind::Created(e) | v1::provider_event::Kind::Updated(e)),
        }) if e.manual_provisioning.is_some() => return LEVEL_12,
        Body::Member(v1::MemberEvent { kind: Some(v1::member_event::Kind::Updated(_)) }) => {
            return LEVEL_12;
        }
        Body::Tenant(v1::TenantEvent { kind: Some(v1::tenant_event::Kind::ServersChanged(_)) }) => {
            return LEVEL_13;
        }
        Body::User(v1::UserEvent {
            kind:
                Some(
                    user_event::Kind::Invited(_)
                    | user_event::Kind::InvitationWithdrawn(_)
                    | user_event::Kind::Enabled(v1::UserEnabled { by_provisioning: Some(_), .. })
                    | user_event::Kind::PasswordChanged(v1::UserPasswordChanged {
                        by_invitation: Some(_),
                        ..
                    }),
                ),
        }) => return LEVEL_13,
        Body::Cvlan(v1::CvlanEvent { kind: Some(v1::cvlan_event::Kind::Updated(e)) })
            if e.device_ranges.is_some() =>
        {
            return LEVEL_13;
        }
        Body::Policy(v1::PolicyEvent { kind: Some(policy_event::Kind::Changed(e)) })
            if crate::policy::rule::needs_level_11(e) =>
        {
            return LEVEL_11;
        }
        Body::Webhook(v1::WebhookEvent { kind: Some(v1::webhook_event::Kind::KeyRecorded(_)) })
        | Body::Name(v1::NameEvent { kind: Some(v1::name_event::Kind::Challenged(_)) })
        | Body::Tenant(v1::TenantEvent {
            kind: Some(v1::tenant_event::Kind::ZoneSet(_) | v1::tenant_event::Kind::ZoneRemoved(_)),
        }) => {
            return LEVEL_11;
        }
        Body::User(v1::UserEvent { kind: Some(user_event::Kind::Disabled(e)) })
            if e.by_sync.is_some() =>
        {
            return LEVEL_11;
        }
        _ => {}
    }
    if names_helpdesk(body) {
        return LEVEL_11;
    }
    if needs_level_10(body) {
        return LEVEL_10;
    }
    if needs_level_9(body) {
        return LEVEL_9;
    }
    noun_level(body).max(later_level(body))
}

/// An older cluster member would require all values of the claim, and disable each user who logs in.
fn repeats_claim(required: &[String]) -> bool {
    let claims =
        std::collections::BTreeSet::from_iter(required.iter().map(|it| it.split('=').next()));
    claims.len() < required.len()
}

/// An older cluster member would skip a user, key or mapping with this role.
fn names_helpdesk(body: &Body) -> bool {
    // A provider's mapping is ROLE=GROUP.
    let is_named =
        |text: &String| text.split('=').next().map(str::trim) == Some(Role::Helpdesk.as_str());
    match body {
        Body::User(v1::UserEvent { kind: Some(user_event::Kind::Created(e)) }) => is_named(&e.role),
        Body::User(v1::UserEvent { kind: Some(user_event::Kind::RoleChanged(e)) }) => {
            is_named(&e.role)
        }
        Body::ApiKey(v1::ApiKeyEvent { kind: Some(v1::api_key_event::Kind::Created(e)) }) => {
            is_named(&e.role)
        }
        Body::Provider(v1::ProviderEvent {
            kind: Some(v1::provider_event::Kind::Created(e) | v1::provider_event::Kind::Updated(e)),
        }) => is_named(&e.default_role) || e.roles.iter().any(is_named),
        Body::Totp(v1::TotpEvent { kind: Some(v1::totp_event::Kind::RequirementChanged(e)) }) => {
            e.roles.iter().any(is_named)
        }
        _ => false,
    }
}

fn needs_level_10(body: &Body) -> bool {
    match body {
        Body::User(v1::UserEvent { kind: Some(user_event::Kind::Disabled(e)) }) => {
            e.unlisted.is_some()
        }
        Body::User(v1::UserEvent { kind: Some(user_event::Kind::Provisioned(e)) }) => {
            e.role_groups.is_some()
        }
        Body::Group(v1::GroupEvent { kind: Some(v1::group_event::Kind::Updated(e)) }) => {
            e.unconfirmed_user_id.is_some()
                || e.source.as_ref().is_some_and(|it| it.provider_id.is_empty() && it.provisioned())
        }
        Body::Webhook(v1::WebhookEvent {
            kind: Some(v1::webhook_event::Kind::Created(e) | v1::webhook_event::Kind::Updated(e)),
        }) => e.settings.as_ref().is_some_and(|it| it.url_set_with_id.is_some()),
        Body::Cvlan(v1::CvlanEvent { kind: Some(v1::cvlan_event::Kind::Updated(e)) }) => {
            e.taildrop.is_some()
                || e.flow_logs.is_some()
                || e.ipv4_cidr.is_some()
                || e.ipv6_cidr.is_some()
        }
        Body::ApiKey(v1::ApiKeyEvent { kind: Some(v1::api_key_event::Kind::Created(e)) }) => {
            e.scopes.clone().into_iter().flat_map(Vec::<String>::from).any(|scope| scope == FLOWS)
        }
        Body::Node(v1::NodeEvent { kind: Some(node_event::Kind::KeyExpired(e)) }) => {
            e.early.is_some()
        }
        Body::Policy(v1::PolicyEvent { kind: Some(policy_event::Kind::Changed(e)) }) => {
            crate::policy::rule::needs_level_10(e)
        }
        _ => false,
    }
}

fn needs_level_9(body: &Body) -> bool {
    match body {
        Body::Route(v1::RouteEvent { kind: Some(route_event::Kind::Created(e)) }) => {
            e.local_prefix.is_some()
        }
        Body::Route(v1::RouteEvent { kind: Some(route_event::Kind::Updated(e)) }) => {
            e.prefix.is_some()
        }
        Body::Presence(v1::PresenceEvent {
            kind: Some(presence_event::Kind::FaultsChanged(e)),
        }) => e
            .nodes
            .iter()
            .flat_map(|node| &node.faults)
            .any(|fault| fault.shadowed_prefix.is_some()),
        Body::Node(v1::NodeEvent { kind: Some(node_event::Kind::Deleted(e)) }) => e.lost.is_some(),
        Body::Node(v1::NodeEvent { kind: Some(node_event::Kind::Created(e)) }) => e.app.is_some(),
        Body::Cvlan(v1::CvlanEvent { kind: Some(v1::cvlan_event::Kind::Created(e)) }) => {
            e.apps.is_some()
        }
        Body::Cvlan(v1::CvlanEvent { kind: Some(v1::cvlan_event::Kind::Updated(e)) }) => {
            e.apps.is_some()
        }
        Body::User(v1::UserEvent { kind: Some(user_event::Kind::RoleChanged(e)) }) => {
            e.cause.is_some()
        }
        Body::User(v1::UserEvent { kind: Some(user_event::Kind::Disabled(e)) }) => {
            e.not_admitted.is_some() || e.active_removed.is_some()
        }
        Body::Group(v1::GroupEvent { kind: Some(v1::group_event::Kind::Updated(e)) }) => {
            e.source.as_ref().is_some_and(|it| it.provisioned.is_some() || it.external_id.is_some())
        }
        Body::ApiKey(v1::ApiKeyEvent { kind: Some(v1::api_key_event::Kind::Created(e)) }) => {
            e.scopes.is_some()
        }
        Body::Change(v1::ChangeEvent { kind: Some(v1::change_event::Kind::Applied(e)) }) => {
            e.acknowledged.is_some()
        }
        _ => false,
    }
}

/// The level of an event kind or field that was added after its noun.
fn later_level(body: &Body) -> u32 {
    match body {
        Body::System(e) => match &e.kind {
            Some(system_event::Kind::HistoryTrimmed(_)) => HISTORY_LEVEL,
            Some(system_event::Kind::NoiseKeyImported(_)) => LEVEL_9,
            Some(system_event::Kind::LedgerCompleted(_)) => LEVEL_10,
            Some(system_event::Kind::Readmitted(_)) => LEVEL_12,
            Some(
                system_event::Kind::TimeSetBack(_)
                | system_event::Kind::CaReplaced(_)
                | system_event::Kind::CaLearned(_)
                | system_event::Kind::CaRetired(_)
                | system_event::Kind::ClusterKeyReplaced(_),
            ) => LEVEL_7,
            _ => FIRST_LEVEL,
        },
        Body::User(e) => match &e.kind {
            Some(
                user_event::Kind::Linked(_)
                | user_event::Kind::Provisioned(_)
                | user_event::Kind::Disabled(_)
                | user_event::Kind::Enabled(_),
            ) => LEVEL_8,
            Some(user_event::Kind::Created(e)) if e.identity.is_some() || is_basic(&e.role) => {
                LEVEL_8
            }
            Some(user_event::Kind::RoleChanged(e)) if is_basic(&e.role) => LEVEL_8,
            Some(user_event::Kind::SessionEnded(_)) => SESSIONS_LEVEL,
            Some(
                user_event::Kind::RevocationLifted(_)
                | user_event::Kind::Erased(_)
                | user_event::Kind::ProfileChanged(_),
            ) => LEVEL_11,
            Some(user_event::Kind::LoggedIn(_)) => LEVEL_9,
            Some(user_event::Kind::RoleChanged(_)) => EDITS_LEVEL,
            _ => FIRST_LEVEL,
        },
        Body::Group(v1::GroupEvent { kind: Some(v1::group_event::Kind::Updated(e)) })
            if e.source.is_some() =>
        {
            LEVEL_8
        }
        Body::ApiKey(e) => match &e.kind {
            Some(v1::api_key_event::Kind::Created(e)) if e.trust.is_some() => LEVEL_8,
            _ => FIRST_LEVEL,
        },
        Body::Node(e) => node_level_min(e),
        Body::Cvlan(v1::CvlanEvent { kind: Some(v1::cvlan_event::Kind::Updated(e)) })
            if e.self_service.is_some() || e.approval.is_some() =>
        {
            LEVEL_8
        }
        Body::Token(v1::TokenEvent { kind: Some(v1::token_event::Kind::Created(e)) })
            if e.owner.is_some() || e.lifecycle.is_some() =>
        {
            LEVEL_8
        }
        Body::Presence(e) => match &e.kind {
            Some(presence_event::Kind::FaultsChanged(e))
                if e.nodes.iter().any(|node| node.peer_changed.is_some()) =>
            {
                LEVEL_8
            }
            Some(
                presence_event::Kind::FaultsChanged(_) | presence_event::Kind::DevicesHeard(_),
            ) => LEVEL_7,
            Some(presence_event::Kind::DnsChanged(_)) => LEVEL_8,
            Some(presence_event::Kind::SshChanged(_)) => LEVEL_11,
            _ => FIRST_LEVEL,
        },
        Body::Gateway(e) => match &e.kind {
            Some(gateway_event::Kind::BackupDnsReported(_)) => LEVEL_8,
            Some(gateway_event::Kind::StandbyChanged(_)) => LEVEL_7,
            _ => FIRST_LEVEL,
        },
        Body::Policy(e) => match &e.kind {
            Some(policy_event::Kind::Changed(change)) if needs_level_8(change) => LEVEL_8,
            _ => FIRST_LEVEL,
        },
        Body::Route(e) => {
            let inbound = match &e.kind {
                Some(route_event::Kind::Created(e)) => e.inbound,
                Some(route_event::Kind::Updated(e)) => e.inbound,
                Some(route_event::Kind::Deleted(_)) | None => None,
            };
            if inbound.is_some() { LEVEL_7 } else { FIRST_LEVEL }
        }
        _ => FIRST_LEVEL,
    }
}

fn is_basic(role: &str) -> bool {
    role == Role::Basic.as_str()
}

fn node_level_min(event: &v1::NodeEvent) -> u32 {
    match &event.kind {
        Some(node_event::Kind::Created(e))
            if e.restored.is_some() || e.authorization.is_some() || e.ephemeral.is_some() =>
        {
            LEVEL_8
        }
        Some(node_event::Kind::Updated(e)) if e.lifted_revocation.is_some() => LEVEL_11,
        Some(node_event::Kind::Deleted(e)) if e.cause.is_some() => LEVEL_8,
        Some(node_event::Kind::Created(e)) if e.exit_id.is_some() => LEVEL_7,
        Some(node_event::Kind::Updated(e)) if e.exit_id.is_some() || e.upgrade_to.is_some() => {
            LEVEL_7
        }
        Some(node_event::Kind::Created(e)) => {
            match (e.through_gateway.or(e.gateway), e.description()) {
                (Some(_), _) => GATEWAYS_LEVEL,
                (None, "") => FIRST_LEVEL,
                (None, _) => DETAILS_LEVEL,
            }
        }
        Some(node_event::Kind::Updated(e)) => {
            match (e.through_gateway, e.description.is_some() || e.about.is_some()) {
                (Some(_), _) => GATEWAYS_LEVEL,
                (None, true) => DETAILS_LEVEL,
                (None, false) => FIRST_LEVEL,
            }
        }
        Some(node_event::Kind::KeyExpiring(_)) => LEVEL_9,
        Some(node_event::Kind::Verified(_)) => LEVEL_10,
        Some(node_event::Kind::TagsChanged(_)) => EDITS_LEVEL,
        Some(node_event::Kind::LoggedIn(_) | node_event::Kind::LoggedOut(_)) => LEVEL_9,
        Some(
            node_event::Kind::ConfigIssued(_)
            | node_event::Kind::OwnerChanged(_)
            | node_event::Kind::Approved(_)
            | node_event::Kind::KeyRenewed(_)
            | node_event::Kind::KeyExpired(_)
            | node_event::Kind::Replaced(_)
            | node_event::Kind::AddressChanged(_),
        ) => LEVEL_8,
        Some(node_event::Kind::Deleted(_) | node_event::Kind::EndpointsChanged(_)) | None => {
            FIRST_LEVEL
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::event::{DETAILS_LEVEL, GATEWAYS_LEVEL};
    use crate::gateway::GatewayCommand;
    use crate::group::GroupCommand;
    use crate::id::{Epoch, GroupId, RouteId, Seq, SiteId};
    use crate::machine::{Context, StateMachine as _};
    use crate::route::RouteCommand;
    use crate::site::SiteCommand;
    use crate::testing::{cvlan, given, tenant, vrouter};
    use crate::vrouter::VRouterCommand;
    use crate::{Command, CommandEnvelope, Meta, Rules};

    #[test]
    fn commands_wait_for_the_level_of_their_noun() {
        let (w, tenant, cvlan) = (given(), tenant(1), cvlan(1));
        let (group, route, site) = (GroupId::default(), RouteId::default(), SiteId::default());
        let check = |command: Command, level: u32, wanted: &str| {
            let codes = [level - 1, level].map(|level| {
                let (next_seq, time_ms) = (Seq(w.seq + 1), w.now_ms);
                let (epoch, clock_ms, known_level) = (Epoch([1; 16]), time_ms, Rules::LEVEL);
                let context = Context {
                    epoch,
                    next_seq,
                    time_ms,
                    clock_ms,
                    level,
                    supported_level: known_level,
                };
                let command = CommandEnvelope { meta: Meta::default(), command: command.clone() };
                Rules::decide(&w.state, &context, &command).unwrap_err().code
            });
            assert_eq!(codes, ["feature_level", wanted], "{command:?}");
        };
        let group = GroupCommand::Delete { tenant, id: group };
        check(Command::Group(group), DETAILS_LEVEL, "group_not_found");
        let vrouter = VRouterCommand::Remove { id: vrouter(1) };
        check(Command::Vrouter(vrouter), GATEWAYS_LEVEL, "vrouter_not_found");
        let gateway = GatewayCommand::Unset { tenant, cvlan };
        check(Command::Gateway(gateway), GATEWAYS_LEVEL, "gateway_not_found");
        let route = RouteCommand::Delete { tenant, id: route };
        check(Command::Route(route), GATEWAYS_LEVEL, "route_not_found");
        let site = SiteCommand::Delete { tenant, id: site };
        check(Command::Site(site), GATEWAYS_LEVEL, "site_not_found");
    }
}
