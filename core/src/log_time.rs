//! Repairs the log's time after a leader whose clock was ahead.
//!
//! ```text
//!  event time   1 May ─► 2 May ─► a year later ─► unchanged until the clocks catch up, or until TimeSetBack ─► 4 May
//! ```
//! | expires by | what |
//! |---|---|
//! | event time | quarantined addresses, idempotency keys, revoked sessions: their periods restart at the repair |
//! | the leader's clock | anything with a user-set expiry, such as tokens and admissions: unchanged |
//!
//! Creation and modification times stay as recorded in the events.

use crate::id::{CvlanId, TenantId, UserId};
use crate::state::{State, TenantState, User};
use std::sync::Arc;

/// Treats everything recorded while the log's time was ahead as recorded at `now_ms`.
pub(crate) fn clamp_times(state: &mut State, now_ms: u64) {
    state.used_keys.clamp_time(now_ms);
    let affected_cvlans = |tenant: &TenantState| {
        let late = tenant.cvlans.iter().filter(|(_, cvlan)| {
            cvlan.pool4.has_overlong_quarantine(now_ms)
                || cvlan.pool6.has_overlong_quarantine(now_ms)
        });
        late.map(|(id, _)| *id).collect::<Vec<_>>()
    };
    let late: Vec<(TenantId, Vec<CvlanId>)> =
        state.tenants.iter().map(|(id, tenant)| (*id, affected_cvlans(tenant))).collect();
    for (tenant, cvlans) in late.into_iter().filter(|(_, cvlans)| !cvlans.is_empty()) {
        let Some(tenant) = state.tenant_mut(tenant) else { continue };
        for cvlan in cvlans {
            if let Some(cvlan) = tenant.cvlan_mut(cvlan) {
                cvlan.pool4.clamp_quarantine(now_ms);
                cvlan.pool6.clamp_quarantine(now_ms);
            }
        }
    }
    let latest = |user: &User| now_ms.saturating_add(user.revocation_retention_ms());
    let late = state
        .users
        .iter()
        .filter(|(_, user)| user.logged_out.iter().any(|end| end.1 > latest(user)));
    let late: Vec<UserId> = late.map(|(id, _)| *id).collect();
    for user in late {
        if let Some(user) = state.users.get_mut(&user).map(Arc::make_mut) {
            let latest = latest(user);
            user.logged_out =
                user.logged_out.iter().map(|(id, until)| (*id, latest.min(*until))).collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::generator::check_invariants;
    use crate::id::SessionId;
    use crate::idempotency::{Idempotency, KEY_LIFETIME_MS};
    use crate::machine::{CLOCK_SKEW_MAX_MS, StateMachine as _, SystemFact};
    use crate::net::address::QUARANTINE_MS;
    use crate::node::NodeCommand;
    use crate::system::SystemCommand;
    use crate::testing::{
        cvlan_create, given, node, node_create, tenant, token, token_create, user, user_create,
    };
    use crate::user::{REVOCATION_RETENTION_MS, UserCommand};
    use crate::{Actor, Command, Meta, Rules};

    const YEAR_MS: u64 = 365 * 24 * 3_600_000;
    const REPAIR: Command = Command::System(SystemCommand::RepairTime);

    #[test]
    fn periods_begun_while_time_was_ahead_restart_at_the_repair() {
        let mut w = given();
        w.ok(user_create(Some(1), 1, "ann", "tenantadmin"));
        w.ok(node_create(1, 1, 1, "a"));
        assert_eq!(w.code(REPAIR), "log_time_right");
        let now_ms = w.now_ms;
        w.now_ms += YEAR_MS;
        w.clock_ms = Some(now_ms);
        let given = Idempotency { key: "k".into(), body_hash: [1; 32] };
        let meta = Meta { idempotency: Some(given), ..Meta::default() };
        w.when_meta(meta.clone(), cvlan_create(1, 50, "late", "", "")).unwrap();
        let session = SessionId(uuid::Uuid::from_u128(7));
        w.when(
            Actor::User(user(1), "ann".into()),
            Command::User(UserCommand::EndSession { id: user(1), session }),
        )
        .unwrap();
        w.ok(Command::Node(NodeCommand::Delete { tenant: tenant(1), id: node(1) }));

        // A one-hour token expires an hour later by the clock.
        w.ok(token_create(1, 9, 1, 3_600_000));
        let ends_ms = w.state.tenants[&tenant(1)].tokens[&token(9)].expires_ms;
        assert_eq!(ends_ms, now_ms + 3_600_000);

        let repaired = w.ok(REPAIR);
        let fact = repaired.iter().find_map(Rules::event_fact);
        assert_eq!(fact, Some(SystemFact::TimeSetBack { to_ms: now_ms }));
        (w.now_ms, w.clock_ms) = (now_ms, None);
        check_invariants(&w.state).unwrap();
        let resting = |w: &crate::testing::World| {
            let cvlans = w.state.tenants.values().flat_map(|tenant| tenant.cvlans.values());
            cvlans.flat_map(|cvlan| cvlan.pool4.quarantined()).map(|(until, _)| until).max()
        };
        assert_eq!(resting(&w), Some(now_ms + QUARANTINE_MS));
        assert_eq!(
            w.state.users[&user(1)].logged_out[..],
            [(session, now_ms + REVOCATION_RETENTION_MS)]
        );
        w.now_ms += KEY_LIFETIME_MS - 1;
        let again = w.when_meta(meta.clone(), cvlan_create(1, 51, "late", "", ""));
        assert_eq!(again.unwrap_err().code, "idempotency_repeated");
        w.now_ms += 1;
        w.when_meta(meta, cvlan_create(1, 51, "later", "", "")).unwrap();
        assert_eq!(w.code(REPAIR), "log_time_right");
    }

    #[test]
    fn slightly_ahead_log_time_is_accepted() {
        let mut w = given();
        w.clock_ms = Some(w.now_ms - CLOCK_SKEW_MAX_MS);
        assert_eq!(w.code(REPAIR), "log_time_right");
        w.clock_ms = Some(w.now_ms - CLOCK_SKEW_MAX_MS - 1);
        assert_eq!(w.ok(REPAIR).len(), 1);
    }
}
