//! A route that an administrator deleted never approves itself again, whatever its machine advertises.

use super::history::History;
use cvlan_core::id::{NodeId, RouteId};
use cvlan_core::net::address::overlap;
use cvlan_core::node::NodeCommand;
use cvlan_core::policy::PolicyCommand;
use cvlan_core::route::RouteCommand;
use cvlan_core::route::auto_approval::offers_to_approve;
use cvlan_core::state::Route;
use cvlan_core::testing::fleet::token_with;
use cvlan_core::testing::{cvlan, machine, node, tenant, token};
use cvlan_core::{Actor, Command};
use cvlan_proto::v1;
use ipnet::IpNet;
use serde_json::json;
use std::collections::BTreeSet;

const TOKEN: u128 = 8;
const ROUTERS: [u128; 2] = [201, 202];
const PREFIXES: [&str; 4] =
    ["192.168.2.0/24", "192.168.2.0/25", "192.168.2.0/23", "192.168.9.0/24"];

#[derive(Default)]
pub struct Model {
    /// The routes that an administrator deleted, and has not brought back.
    deleted: BTreeSet<(NodeId, IpNet)>,
    /// Number of automatic approvals.
    pub approved: usize,
    /// Number of offers that a deletion had to keep waiting.
    pub refused: usize,
}

impl Model {
    pub fn new(history: &mut History) -> Self {
        history.world.ok(token_with(TOKEN, json!({"maxUses": 9})));
        for n in ROUTERS {
            let register = cvlan_core::node::Register { token: token(TOKEN), ..machine(n) };
            history.world.ok(Command::Node(NodeCommand::Register(register.into())));
        }
        Self::default()
    }

    pub fn step(&mut self, history: &mut History) -> Result<(), String> {
        // A file or a revert may have brought a route back.
        self.forget_approved(history);
        let routes: Vec<Route> =
            history.world.first_tenant().routes.values().map(|it| Route::clone(it)).collect();
        let tenant = tenant(1);
        match (history.rng.pick(routes.iter()), history.rng.below(8)) {
            (Some(route), 0 | 1) => {
                if history.run(Command::Route(RouteCommand::Delete { tenant, id: route.id })) {
                    self.deleted.insert((route.via, route.prefix));
                }
            }
            (Some(route), 2) => {
                let request = v1::RouteUpdateRequest { approved: Some(true), ..Default::default() };
                history.run(Command::Route(RouteCommand::Update { tenant, id: route.id, request }));
            }
            (_, 3) => set_approvers(history),
            _ => advertise(history),
        }
        self.forget_approved(history);
        self.approve_automatically(history)
    }

    fn forget_approved(&mut self, history: &History) {
        for route in history.world.first_tenant().routes.values().filter(|it| !it.awaits_approval) {
            self.deleted.remove(&(route.via, route.prefix));
        }
    }

    fn approve_automatically(&mut self, history: &mut History) -> Result<(), String> {
        let offers = history.world.first_tenant().routes.values().filter(|it| it.awaits_approval);
        let offers: Vec<Route> = offers.map(|it| Route::clone(it)).collect();
        for id in offers_to_approve(&history.world.state, history.world.first_tenant()) {
            history.run_as(
                Actor::System,
                Command::Route(RouteCommand::AutoApprove { tenant: tenant(1), id }),
            );
        }

        for offer in offers {
            let is_approved = !history.world.first_tenant().routes[&offer.id].awaits_approval;
            let was_deleted = self
                .deleted
                .iter()
                .any(|(via, prefix)| *via == offer.via && overlap(prefix, &offer.prefix));
            if is_approved && was_deleted {
                return Err(format!("the deleted route {} approved itself", offer.prefix));
            }
            self.approved += usize::from(is_approved);
            self.refused += usize::from(was_deleted);
        }
        Ok(())
    }
}

fn set_approvers(history: &mut History) {
    let entry = v1::PolicyAutoApprover {
        name: "192.168.0.0/16".into(),
        approvers: vec![format!("cvlan:{}", cvlan(1))],
    };
    let policy = history.world.first_tenant().policy();
    let auto_approvers = Some(Box::new(v1::PolicyAutoApprovers { items: vec![entry] }));
    let change = v1::PolicyChanged { auto_approvers, ..Default::default() };
    history.run(Command::Policy(PolicyCommand::Change {
        tenant: tenant(1),
        tested: policy.edited,
        change,
    }));
}

fn advertise(history: &mut History) {
    history.world.now_ms += 10_000;
    let router = node(*history.rng.pick(ROUTERS.iter()).unwrap());
    let prefix = (*history.rng.pick(PREFIXES.iter()).unwrap()).to_owned();
    let offers = vec![(RouteId(history.rng.uuid()), prefix)];
    history.run_as(
        Actor::Node(router, String::new()),
        Command::Route(RouteCommand::Offer { tenant: tenant(1), node: router, offers }),
    );
}
