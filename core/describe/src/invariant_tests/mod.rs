//! Random histories of all actors, checked after each step. The oracles read only results: which keys and identities are
//! active, and which pairs can connect.
//!
//! 1. Only a command that names a revocation undoes it (`nodes.rs`, `apps.rs`, `users.rs`).
//! 2. A user is one record, whose role and admission follow the stored groups (`users.rs`).
//! 3. A name that a machine or a user chooses grants nothing (`names.rs`).
//! 4. An unedited export gives no pair access (`pairs.rs`).
//! 5. A missing groups claim gives no pair access (`claims.rs`).
//! 6. A route that an administrator deleted never approves itself again (`routes.rs`).
//! 7. Only an administrator gives a key an SSH login (`ssh.rs`).
//! 8. A node or user is cut off exactly while one of its revocations is in force (`repeats.rs`).
//! 9. A help desk changes only the standing of basic users and their machines, gives no access to a server, and undoes only its own revocations (`helpdesk.rs`).

mod apps;
mod claims;
mod files;
mod helpdesk;
mod history;
mod names;
mod nodes;
mod pairs;
mod repeats;
mod routes;
mod ssh;
mod users;

use crate::document::tests::Documents as _;
use cvlan_core::change::{ChangeCommand, Origin};
use cvlan_core::id::Seq;
use cvlan_core::machine::StateMachine as _;
use cvlan_core::rules::LEVEL_9;
use cvlan_core::settings::{Intent, Plan, RevertScope, diff, plan_revert};
use cvlan_core::state::State;
use cvlan_core::testing::{cvlan_create, tenant};
use cvlan_core::{Command, Rules};
use cvlan_proto::v1;
use history::{History, Violation};

const STEPS: usize = 150;

fn seeds() -> u64 {
    if std::env::var_os("CVLAN_SOAK").is_some() { 90 } else { 15 }
}

struct Run {
    history: History,
    nodes: nodes::Model,
    apps: apps::Model,
    users: users::Model,
    /// Exports, and edits of them that name no revocation.
    files: Vec<v1::Settings>,
    saved_revert: Option<Plan>,
    /// The target of the last step, if that was a revert.
    reverted_to: Option<State>,
    /// Number of revocations that a file or a revert would have undone.
    kept: usize,
}

impl Run {
    fn new(seed: u64, new_apps: fn(&mut History) -> apps::Model) -> Self {
        let level = if seed.is_multiple_of(3) { LEVEL_9 } else { Rules::LEVEL };
        let mut history = History::new(seed, level);
        let apps = new_apps(&mut history);
        history.world.ok(cvlan_create(1, 11, "lab", "10.1.0.0/24", ""));
        let nodes = nodes::Model::new(&mut history);
        let users = users::Model::new(&mut history);
        names::apply_listing(&mut history);
        history.moments.clear();
        let files = vec![history.world.exported()];
        Self { history, nodes, apps, users, files, saved_revert: None, reverted_to: None, kept: 0 }
    }

    fn step(&mut self) {
        self.reverted_to = None;
        let history = &mut self.history;
        match history.rng.below(35) {
            0 => history.world.restart(),
            1 => self.files.push(history.world.exported()),
            2 | 3 | 30 => self.apply_older_file(),
            31..34 => self.apply_edited_file(),
            34 => history.upgrade(),
            4 | 5 => self.revert_tenant(),
            6 => {
                history.world.now_ms += 11_000;
                history.run_as(
                    cvlan_core::Actor::System,
                    Command::Change(ChangeCommand::Expire { tenant: tenant(1) }),
                );
            }
            7..10 => names::step(history),
            10..20 => self.nodes.step(history),
            _ => self.users.step(history),
        }
    }

    fn apply_older_file(&mut self) {
        let settings = self.history.rng.pick(self.files.iter()).unwrap().clone();
        self.apply_file(settings);
    }

    fn apply_edited_file(&mut self) {
        let mut settings = self.history.rng.pick(self.files.iter()).unwrap().clone();
        files::edit(&mut self.history, &mut settings);
        self.files.push(settings.clone());
        self.apply_file(settings);
    }

    fn apply_file(&mut self, settings: v1::Settings) {
        let mut request = files::pipeline(settings);
        let overwrites = self.history.rng.one_in(2);
        if self.history.rng.one_in(3) {
            request.prune.clear();
        }
        let world = &self.history.world;
        let plan = match overwrites {
            true => world.plan(tenant(1), &request, true).ok(),
            false => world.try_plan(tenant(1), &request, true).ok(),
        };
        let Some(plan) = plan else { return };
        let before = self.history.world.state.clone();
        if self.apply(&plan, Origin::Apply) {
            self.nodes.note_pruned(&self.history, &before);
        }
    }

    /// Half of the plans are applied only at the next revert.
    fn revert_tenant(&mut self) {
        if let Some(saved) = self.saved_revert.take() {
            self.apply(&saved, Origin::RevertTo(Seq(1)));
        }
        let history = &mut self.history;
        let Some(then) = history.rng.pick(history.moments.iter()).cloned() else { return };
        let now = &history.world.planning_state(tenant(1));
        let scope = RevertScope::Tenant { prune: false };
        let plan = plan_revert(
            now,
            &history.world.context(),
            tenant(1),
            diff(now, &then, tenant(1)),
            scope,
            &Intent::default(),
        )
        .unwrap();
        if history.rng.one_in(2) {
            self.saved_revert = Some(plan);
        } else if self.apply(&plan, Origin::RevertTo(Seq(1))) {
            self.reverted_to = Some(then);
        }
    }

    fn apply(&mut self, plan: &Plan, origin: Origin) -> bool {
        let is_applied = self.history.run(Command::Change(ChangeCommand::Apply {
            tenant: tenant(1),
            origin,
            set: plan.to_set(),
        }));
        self.kept +=
            plan.notes.iter().filter(|it| is_applied && it.code == "revocation_kept").count();
        is_applied
    }

    fn check(&self) -> Result<(), String> {
        self.nodes.check(&self.history)?;
        self.reverted_to
            .iter()
            .try_for_each(|then| self.nodes.check_restored(&self.history, then))?;
        self.users.check(&self.history)?;
        names::check(&self.history)
    }
}

/// Runs every seed, so that a failure lists all violations, with the history of the first.
#[track_caller]
fn check_seeds(seeds: u64, mut run: impl FnMut(u64) -> Result<(), Violation>) {
    let failures: Vec<_> = (0..seeds).filter_map(|seed| Some((seed, run(seed).err()?))).collect();
    let lines: Vec<_> =
        failures.iter().map(|(seed, it)| format!("seed {seed}: {}", it.text)).collect();
    if let Some((seed, first)) = failures.first() {
        panic!("{}\n\nseed {seed}:\n{}", lines.join("\n"), first.story);
    }
}

#[test]
fn revoked_access_stays_revoked_at_scale() {
    let mut kept = 0;
    let mut own_files = 0;
    check_seeds(seeds(), |seed| {
        let mut run = Run::new(seed, |_| apps::Model::default());
        for _ in 0..STEPS {
            run.step();
            run.check().map_err(|text| run.history.violation(text))?;
        }
        kept += run.kept;
        own_files += run.nodes.own_files;
        Ok(())
    });
    assert!(kept > seeds() as usize, "only {kept} revocations were at stake");
    assert!(own_files > seeds() as usize / 2, "owners replaced only {own_files} files");
}

#[test]
fn deleted_routes_stay_deleted_at_scale() {
    let mut approved = 0;
    let mut refused = 0;
    check_seeds(seeds() / 2, |seed| {
        let mut run = Run::new(seed, |_| apps::Model::default());
        let mut routes = routes::Model::new(&mut run.history);
        for _ in 0..STEPS / 2 {
            routes.step(&mut run.history).map_err(|text| run.history.violation(text))?;
            run.step();
        }
        approved += routes.approved;
        refused += routes.refused;
        Ok(())
    });
    assert!(
        approved.min(refused) > seeds() as usize / 2,
        "only {approved} approvals and {refused} refusals"
    );
}

#[test]
fn revoked_apps_stay_revoked_in_soak() {
    let mut revoked_logins = 0;
    let mut imported = 0;
    check_seeds(seeds() / 2, |seed| {
        let mut run = Run::new(seed, apps::Model::new);
        for _ in 0..STEPS * 2 / 3 {
            run.apps.step(&mut run.history);
            run.step();
            let checked = run.apps.check(&run.history).and_then(|()| names::check(&run.history));
            checked.map_err(|text| run.history.violation(text))?;
        }
        cvlan_core::generator::check_invariants(&run.history.world.state).unwrap();
        revoked_logins += run.apps.revoked_logins;
        imported += run.apps.imported;
        Ok(())
    });
    assert!(revoked_logins > seeds() as usize, "only {revoked_logins} logins met a revocation");
    assert!(imported > seeds() as usize, "takeovers imported only {imported} apps");
}

#[test]
fn only_administrators_widen_ssh_access_in_soak() {
    let seeds_min = if std::env::var_os("CVLAN_SOAK").is_some() { seeds() } else { 6 };
    let mut narrowed = 0;
    let mut refused = 0;
    check_seeds(seeds(), |seed| {
        if seed >= seeds_min && usize::min(narrowed, refused) > 2 * seeds() as usize {
            return Ok(());
        }
        let mut run = Run::new(seed, |_| apps::Model::default());
        let mut ssh = ssh::Model::new(&mut run.history);
        for _ in 0..STEPS / 3 {
            (0..4).for_each(|_| ssh::step(&mut run.history));
            run.step();
            ssh.check(&mut run.history).map_err(|text| run.history.violation(text))?;
        }
        narrowed += ssh.narrowed;
        refused += run.history.refusals.iter().filter(|it| **it == "ssh_admin_required").count();
        Ok(())
    });
    assert!(
        narrowed.min(refused) > 2 * seeds() as usize,
        "only {narrowed} narrowings and {refused} refusals"
    );
}

#[test]
fn a_help_desk_stays_within_its_role_at_scale() {
    let mut outcomes = std::collections::BTreeSet::new();
    let seeds_min = if std::env::var_os("CVLAN_SOAK").is_some() { seeds() / 2 } else { 2 };
    check_seeds(seeds() / 2, |seed| {
        if seed >= seeds_min && helpdesk::OUTCOMES.iter().all(|it| outcomes.contains(*it)) {
            return Ok(());
        }
        let mut run = Run::new(seed, |_| apps::Model::default());
        let mut desk = helpdesk::Model::new(&mut run.history);
        for _ in 0..STEPS / 3 {
            run.step();
            ssh::step(&mut run.history);
            for _ in 0..8 {
                desk.step(&mut run.history).map_err(|text| run.history.violation(text))?;
            }
        }
        outcomes.append(&mut desk.outcomes);
        Ok(())
    });
    for outcome in helpdesk::OUTCOMES {
        assert!(outcomes.contains(outcome), "no history has {outcome}: {outcomes:?}");
    }
}
