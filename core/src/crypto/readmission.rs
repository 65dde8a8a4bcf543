//! Keeps out the machines, vrouters and cluster members that version 0.5 had already refused.
//!
//! Up to that version, a certificate could not be renewed once it had been expired for a week. An administrator may have
//! relied on that, and left a lost laptop enabled. The week therefore still applies to the time before feature level 12,
//! until an administrator readmits the certificate's holder.

use crate::event::LEVEL_12;
use crate::rejection::Rejection;
use crate::state::{Readmission, State, SystemState};
use cvlan_proto::v1;
use uuid::Uuid;

pub const RELEASED_GRACE_MS: u64 = 7 * 24 * 3_600_000;

/// A node, vrouter or cluster member that asks for a new certificate.
#[derive(Clone, Copy, Debug)]
pub struct Applicant {
    pub id: Uuid,
    pub created_ms: u64,
    /// The expiry of its last certificate; 0 if that cannot be verified.
    pub expiry_ms: u64,
}

impl Applicant {
    pub fn needs_readmission(&self, system: &SystemState, now_ms: u64) -> bool {
        let Readmission { cutoff_ms, readmitted } = &system.readmission;
        let cutoff_ms =
            if system.feature_level < LEVEL_12 { now_ms } else { now_ms.min(*cutoff_ms) };
        self.created_ms < cutoff_ms
            && self.expiry_ms.saturating_add(RELEASED_GRACE_MS) <= cutoff_ms
            && !readmitted.contains(&self.id)
    }
}

/// `name` is a name or an id, and `None` means all. Returns `None` if nothing changes.
pub(crate) fn decide(
    state: &State,
    name: Option<&str>,
) -> Result<Option<v1::Readmitted>, Rejection> {
    let Readmission { cutoff_ms, readmitted } = &state.system.readmission;
    let Some(name) = name else { return Ok((*cutoff_ms > 0).then(v1::Readmitted::default)) };
    let (id, created_ms) = find(state, name)?;
    let is_new = created_ms < *cutoff_ms && !readmitted.contains(&id);
    Ok(is_new.then(|| v1::Readmitted { id: id.to_string() }))
}

/// Returns the id and the creation time of the only certificate holder with this name or id.
fn find(state: &State, wanted: &str) -> Result<(Uuid, u64), Rejection> {
    let nodes = state.tenants.values().flat_map(|tenant| tenant.nodes.values());
    let machines = nodes.filter(|it| it.runs_agent()).map(|it| (it.id.0, &*it.name, it.created_ms));
    let vrouters = state.vrouters.values().map(|it| (it.id.0, &*it.name, it.admission.admitted_ms));
    let members = state
        .members
        .values()
        .filter_map(|it| Some((it.id.uuid(), &*it.name, it.joined.as_ref()?.joined_ms)));
    // A machine chooses its name, so a name must not match in place of an id.
    let wanted_id = Uuid::try_parse(wanted).ok();
    let all = machines.chain(vrouters).chain(members);
    let mut found = all.filter(|(id, name, _)| wanted_id.map_or(*name == wanted, |it| it == *id));
    match (found.next(), found.next()) {
        (Some((id, _, created_ms)), None) => Ok((id, created_ms)),
        (Some(_), Some(_)) => Err(Rejection::conflict(
            "name_ambiguous",
            format!("several machines, vrouters or controllers are named {wanted:?}; use the id"),
        )),
        (None, _) => Err(Rejection::not_found(
            "resource_not_found",
            format!("no machine, vrouter or controller has the name or id {wanted:?}"),
        )),
    }
}

pub(crate) fn apply(readmission: &mut Readmission, event: &v1::Readmitted) {
    if event.id.is_empty() {
        *readmission = Readmission::default();
    } else {
        readmission.readmitted.extend(Uuid::try_parse(&event.id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::machine::StateMachine as _;
    use crate::rules::Rules;
    use crate::system::SystemCommand;
    use crate::testing::{given, machine, node, vrouter_joined};
    use imbl::OrdSet;
    use std::sync::Arc;

    #[test]
    fn the_week_applies_only_before_level_12() {
        const DAY_MS: u64 = 24 * 3_600_000;
        for (what, feature_level, cutoff, created, expiry, is_refused) in [
            ("a new installation", 12, 0, 1, 2, false),
            ("refused before the upgrade", 12, 100, 1, 93, true),
            ("renewable at the upgrade", 12, 100, 1, 94, false),
            ("an unknown issuer", 12, 100, 1, 0, true),
            ("an unknown issuer, enrolled after the upgrade", 12, 100, 101, 0, false),
            ("mixed versions, after the week", 11, 0, 1, 993, true),
            ("mixed versions, within the week", 11, 0, 1, 994, false),
            ("the clock was ahead at the upgrade", 12, 9_000, 1, 1_001, false),
        ] {
            let readmission = Readmission { cutoff_ms: cutoff * DAY_MS, ..Default::default() };
            let system = SystemState { feature_level, readmission, ..Default::default() };
            let applicant = Applicant {
                id: Uuid::nil(),
                created_ms: created * DAY_MS,
                expiry_ms: expiry * DAY_MS,
            };
            assert_eq!(applicant.needs_readmission(&system, 1_000 * DAY_MS), is_refused, "{what}");
        }
    }

    #[test]
    fn a_readmission_names_one_holder_or_all() {
        let readmit = |name: Option<&str>| {
            Command::System(SystemCommand::Readmit { name: name.map(Into::into) })
        };
        let mut w = given();
        w.register(machine(1)).unwrap();
        vrouter_joined(&mut w, 1, "web");
        Arc::make_mut(&mut w.state.system).readmission.cutoff_ms = w.now_ms + 1;
        assert_eq!(w.code(readmit(Some("web"))), "name_ambiguous");
        assert_eq!(w.code(readmit(Some(""))), "resource_not_found");
        for events in [1, 0] {
            assert_eq!(w.ok(readmit(Some(&node(1).text()))).len(), events);
        }
        assert_eq!(w.state.system.readmission.readmitted, OrdSet::unit(node(1).0));

        let mut saved = Vec::new();
        Rules::save(&w.state, &mut |row| saved.extend_from_slice(row));
        assert_eq!(Rules::load(&saved).unwrap().system, w.state.system);
        for events in [1, 0] {
            assert_eq!(w.ok(readmit(None)).len(), events);
        }
        assert_eq!(w.state.system.readmission, Readmission::default());
    }
}
