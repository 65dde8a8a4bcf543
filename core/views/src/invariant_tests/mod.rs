//! Random histories of all actors, checked after each step against a model that knows only what each command names.
//!
//! 1. Only a command that names a revocation undoes it (`nodes.rs`, `apps.rs`, `users.rs`).
//! 2. A user is one record, whose role and admission follow the stored groups (`users.rs`).
//! 3. A name that a machine or a user chooses grants nothing (`names.rs`).

mod apps;
mod history;
mod names;
mod nodes;
mod users;

use crate::document::tests::Documents as _;
use cvlan_core::Command;
use cvlan_core::change::{ChangeCommand, Origin};
use cvlan_core::id::Seq;
use cvlan_core::settings::{Intent, Plan, RevertScope, diff, plan_revert};
use cvlan_core::state::State;
use cvlan_core::testing::tenant;
use cvlan_proto::v1;
use history::History;

const SEEDS: u64 = 60;
const STEPS: usize = 150;

struct Run {
    history: History,
    nodes: nodes::Model,
    apps: apps::Model,
    users: users::Model,
    /// Each export, with the last event before it.
    exports: Vec<(v1::Settings, u64)>,
    saved_revert: Option<Plan>,
    /// The target of the last step, if that was a revert.
    reverted_to: Option<State>,
    /// Number of revocations that a file or a revert would have undone.
    kept: usize,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut history = History::new(seed);
        let nodes = nodes::Model::new(&mut history);
        let users = users::Model::new(&mut history);
        names::apply_listing(&mut history);
        history.moments.clear();
        let exports = vec![(history.world.exported(), history.world.seq)];
        Self {
            history,
            nodes,
            apps: apps::Model::default(),
            users,
            exports,
            saved_revert: None,
            reverted_to: None,
            kept: 0,
        }
    }

    fn step(&mut self) {
        self.reverted_to = None;
        let history = &mut self.history;
        match history.rng.below(30) {
            0 => history.world.restart(),
            1 => self.exports.push((history.world.exported(), history.world.seq)),
            2 | 3 => self.apply_stale_export(),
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

    fn apply_stale_export(&mut self) {
        let (settings, exported_at) = self.history.rng.pick(self.exports.iter()).unwrap().clone();
        let request = v1::ApplyRequest { settings: Some(settings.clone()), ..Default::default() };
        let Ok(plan) = self.history.world.plan(tenant(1), &request, true) else { return };
        if self.apply(&plan, Origin::Apply) {
            self.nodes.follow_file(&self.history, &settings, exported_at);
            self.apps.follow_file(&self.history, &settings, exported_at);
            self.users.follow_file(&settings, exported_at);
        }
    }

    /// Half of the plans are applied only at the next revert.
    fn revert_tenant(&mut self) {
        if let Some(saved) = self.saved_revert.take() {
            self.apply(&saved, Origin::RevertTo(Seq(1)));
        }
        let history = &mut self.history;
        let Some(then) = history.rng.pick(history.moments.iter()).cloned() else { return };
        let now = &history.world.state;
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

#[test]
fn revoked_access_stays_revoked() {
    let mut kept = 0;
    let mut own_files = 0;
    for seed in 0..SEEDS {
        let mut run = Run::new(seed);
        for _ in 0..STEPS {
            run.step();
            if let Err(violation) = run.check() {
                panic!("seed {seed}: {violation}, after:\n{}", run.history.story());
            }
        }
        kept += run.kept;
        own_files += run.nodes.own_files;
    }
    assert!(kept > SEEDS as usize, "only {kept} revocations were at stake");
    assert!(own_files > SEEDS as usize / 2, "owners replaced only {own_files} files");
}

#[test]
fn revoked_apps_stay_revoked() {
    let mut revoked_logins = 0;
    for seed in 0..SEEDS {
        let mut run = Run::new(seed);
        run.apps = apps::Model::new(&mut run.history);
        for _ in 0..STEPS {
            run.apps.step(&mut run.history);
            run.step();
            if let Err(violation) =
                run.apps.check(&run.history).and_then(|()| names::check(&run.history))
            {
                panic!("seed {seed}: {violation}, after:\n{}", run.history.story());
            }
        }
        cvlan_core::generator::check_invariants(&run.history.world.state).unwrap();
        revoked_logins += run.apps.revoked_logins;
    }
    assert!(revoked_logins > SEEDS as usize, "only {revoked_logins} logins met a revocation");
}
