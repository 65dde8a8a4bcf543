//! Commands edit everything that access depends on, while a pipeline applies the last export. The oracle is the analysis of
//! pairs, which the check for drift does not use.

use super::history::History;
use super::{check_seeds, files, seeds};
use crate::document::tests::Documents as _;
use cvlan_core::change::{ChangeCommand, Origin};
use cvlan_core::group::GroupCommand;
use cvlan_core::id::{GroupId, NodeId, RouteId, Seq};
use cvlan_core::machine::StateMachine as _;
use cvlan_core::node::NodeCommand;
use cvlan_core::policy::PolicyCommand;
use cvlan_core::policy::analysis::compare::compare_states;
use cvlan_core::policy::draft::Draft;
use cvlan_core::rng::Rng;
use cvlan_core::route::RouteCommand;
use cvlan_core::rules::{LEVEL_8, LEVEL_9};
use cvlan_core::settings::{Intent, RevertScope, diff, plan_revert};
use cvlan_core::testing::fleet::{group_of, route_via};
use cvlan_core::testing::policy::names;
use cvlan_core::testing::{given_at, machine, node, node_create, tenant};
use cvlan_core::{Actor, Command, Rules, State};
use cvlan_proto::v1;
use serde_json::{Value, from_value, json};

const STEPS: usize = 80;
const ROUTER: u128 = 1;
const TAGS: [&str; 2] = ["ops", "held"];
const GROUPS: [&str; 2] = ["jobs", "staff"];
const PORTS: [&str; 3] = ["tcp/22", "tcp/80", "tcp/20-443"];
const PREFIXES: [&str; 3] = ["192.168.1.0/24", "192.168.1.0/25", "192.168.1.200/32"];

/// One or two different items.
pub fn some_of(rng: &mut Rng, items: &[&str]) -> Vec<String> {
    let mut picked: Vec<_> =
        (0..=rng.below(2)).map(|_| rng.pick(items.iter()).unwrap().to_string()).collect();
    picked.dedup();
    picked
}

fn run(history: &mut History, command: Command) {
    history.run_as(Actor::System, command);
}

fn pick_node(history: &mut History) -> NodeId {
    *history.rng.pick(history.world.first_tenant().nodes.keys()).unwrap()
}

/// Replaces one field, so that an edit may narrow and widen the rule at once.
fn edit_rule(history: &mut History, rule: &mut v1::PolicyRule) {
    let groups = history.world.first_tenant().groups.values();
    let groups: Vec<_> = groups.map(|it| format!("group:{}", it.name)).collect();
    let mut selectors = vec!["any", "tag:ops", "tag:held", "10.0.0.0/30"];
    selectors.extend(groups.iter().map(String::as_str));

    let rng = &mut history.rng;
    match rng.below(8) {
        0..3 => {
            let ports = some_of(rng, &[&PORTS[..], &["web"]].concat());
            *(if rule.deny.is_empty() { &mut rule.allow } else { &mut rule.deny }) = ports;
        }
        3 => rule.from = some_of(rng, &selectors),
        4 => rule.to = some_of(rng, &[&selectors[..], &["subnet:lan"]].concat()),
        5 if rule.except.is_empty() => rule.except = some_of(rng, &selectors[1..]),
        5 => rule.except.clear(),
        6 => {
            let until_ms = history.world.now_ms + 10_000 * (1 + rng.below(6));
            rule.until = Some(cvlan_core::rules::timestamp(until_ms));
        }
        _ => std::mem::swap(&mut rule.allow, &mut rule.deny),
    }
}

fn edit_policy(history: &mut History) -> Option<Command> {
    let mut request = history.world.exported().policy?;
    request.base = None;
    let name = format!("r{}", history.rng.below(4));
    let position = request.rules.iter().position(|it| it.name == name);
    match (position, history.rng.below(8)) {
        (_, 0) => request.services[0].ports = some_of(&mut history.rng, &PORTS),
        (_, 1) => {
            request.subnets.as_mut()?.items[0].prefixes = some_of(&mut history.rng, &PREFIXES)
        }
        (Some(position), 2) => drop(request.rules.remove(position)),
        (Some(position), 3) if history.world.level == Rules::LEVEL => {
            let rule = &mut request.rules[position];
            rule.disabled = Some(!rule.disabled());
        }
        (Some(position), _) => edit_rule(history, &mut request.rules[position]),
        (None, choice) => {
            let effect = if choice < 4 { "deny" } else { "allow" };
            let rule = json!({"name": name, effect: ["tcp/22"], "from": ["any"], "to": ["any"]});
            let mut rule = from_value(rule).unwrap();
            (0..3).for_each(|_| edit_rule(history, &mut rule));
            request.rules.push(rule);
        }
    }
    set_policy(history, &request)
}

pub fn set_policy(history: &History, request: &v1::PolicySetRequest) -> Option<Command> {
    let world = &history.world;
    let policy = world.first_tenant().policy();
    let change = Draft::of(&names(world, &policy), request, world.now_ms).ok()?.change(&policy)?;
    Some(Command::Policy(PolicyCommand::Change {
        tenant: tenant(1),
        tested: policy.edited,
        change,
    }))
}

fn edit_node(history: &mut History) -> Command {
    let id = pick_node(history);
    let rng = &mut history.rng;
    let request = match rng.below(10) {
        0 if id != node(ROUTER) => {
            return Command::Node(NodeCommand::Delete { tenant: tenant(1), id });
        }
        1 => json!({"status": if rng.one_in(2) { "active" } else { "disabled" }}),
        2 => json!({"address": format!("10.0.0.{}", 2 + rng.below(9))}),
        3 | 4 => json!({"tags": []}),
        _ => json!({"tags": some_of(rng, &TAGS)}),
    };
    Command::Node(NodeCommand::Change {
        tenant: tenant(1),
        id,
        request: from_value(request).unwrap(),
    })
}

fn edit_group(history: &mut History) -> Command {
    let tenant = tenant(1);
    let members = [pick_node(history).text()];
    let name = *history.rng.pick(GROUPS.iter()).unwrap();
    let Some(id) = history.world.first_tenant().group_find(name).map(|it| it.id) else {
        let request = from_value(json!({"name": name, "nodes": members})).unwrap();
        let id = GroupId(history.rng.uuid());
        return Command::Group(GroupCommand::Create { tenant, id, request });
    };
    let request = match history.rng.below(12) {
        0 => return Command::Group(GroupCommand::Delete { tenant, id }),
        1 => json!({"name": history.rng.pick(GROUPS.iter())}),
        2..7 => json!({"addNodes": members}),
        _ => json!({"removeNodes": members}),
    };
    Command::Group(GroupCommand::Update { tenant, id, request: from_value(request).unwrap() })
}

fn edit_route(history: &mut History) -> Command {
    let tenant = tenant(1);
    let current = history.world.first_tenant().routes.keys().next().copied();
    let inbound = history.rng.one_in(2);
    Command::Route(match current {
        Some(id) if history.rng.one_in(2) => RouteCommand::Delete { tenant, id },
        Some(id) => {
            let request = from_value(json!({"inbound": inbound})).unwrap();
            RouteCommand::Update { tenant, id, request }
        }
        None => {
            let request: Value =
                json!({"prefix": PREFIXES[0], "via": node(ROUTER).text(), "inbound": inbound});
            let id = RouteId(history.rng.uuid());
            RouteCommand::Create { tenant, id, request: from_value(request).unwrap() }
        }
    })
}

fn revert(history: &mut History) -> Option<Command> {
    let then = history.rng.pick(history.moments.iter())?;
    let now = history.world.planning_state(tenant(1));
    let wanted = diff(&now, then, tenant(1));
    let scope = RevertScope::Tenant { prune: false };
    let context = history.world.context();
    let plan = plan_revert(&now, &context, tenant(1), wanted, scope, &Intent::default()).ok()?;
    let origin = Origin::RevertTo(Seq(1));
    Some(Command::Change(ChangeCommand::Apply { tenant: tenant(1), origin, set: plan.to_set() }))
}

fn edit_by_hand(history: &mut History) {
    let command = match history.rng.below(20) {
        0 => revert(history),
        1 | 2 => Some(edit_route(history)),
        3..7 => Some(edit_group(history)),
        7..12 => Some(edit_node(history)),
        _ => edit_policy(history),
    };
    command.into_iter().for_each(|command| run(history, command));
}

fn start(seed: u64) -> History {
    let level = [LEVEL_8, LEVEL_9, Rules::LEVEL, Rules::LEVEL][seed as usize % 4];
    let mut history = History::of(given_at(level), seed);
    let world = &mut history.world;
    world.register(machine(ROUTER)).unwrap();
    (2..6).for_each(|n| drop(world.ok(node_create(1, 1, n, &format!("d{n}")))));
    world.ok(group_of(&[2, 3]));
    world.ok(route_via(ROUTER, PREFIXES[0]));

    let policy = json!({
        "rules": [{"name": "r0", "allow": ["web", "tcp/22"], "from": ["any"], "to": ["any"]}],
        "services": [{"name": "web", "ports": ["tcp/80"]}],
        "subnets": {"items": [{"name": "lan", "prefixes": [PREFIXES[0]]}]},
    });
    let command = set_policy(&history, &from_value(policy).unwrap()).unwrap();
    history.world.ok(command);
    (0..12).for_each(|_| edit_by_hand(&mut history));
    history
}

/// Returns 1 if edits have stopped the file.
fn run_pipeline(history: &mut History, file: &v1::Settings) -> Result<usize, String> {
    let request = files::pipeline(file.clone());
    let plan = match history.world.try_plan(tenant(1), &request, true) {
        Ok(plan) => plan,
        Err(error) => return Ok(error.drift.iter().count()),
    };
    let before = history.world.state.clone();
    let apply =
        ChangeCommand::Apply { tenant: tenant(1), origin: Origin::Apply, set: plan.to_set() };
    if !history.run_as(Actor::System, Command::Change(apply)) {
        return Err("the plan of a file was refused".to_owned());
    }

    // A longer `until` gains only later.
    for later_ms in [0, 15_000, 35_000, 65_000] {
        if gains(&before, &history.world.state, history.world.now_ms + later_ms) > 0 {
            let parts = plan.items.iter().map(|item| {
                let fields: Vec<_> = item.fields.iter().map(|it| it.field.as_str()).collect();
                format!("{} {} {fields:?}", item.action, item.kind)
            });
            let level = history.world.level;
            let parts = parts.collect::<Vec<_>>().join(", ");
            return Err(format!("at level {level}, pairs gained access by: {parts}"));
        }
    }
    Ok(0)
}

/// The number of pairs that can connect only in `after`.
pub fn gains(before: &State, after: &State, time_ms: u64) -> u64 {
    let [before, after] = [before, after].map(|state| (&*state.tenants[&tenant(1)], time_ms));
    compare_states(before, after).unwrap().pairs_gaining
}

#[test]
fn an_unedited_file_gives_back_no_access_in_soak() {
    let seeds_min = if std::env::var_os("CVLAN_SOAK").is_some() { 2 * seeds() } else { 12 };
    let mut kept = 0;
    check_seeds(2 * seeds(), |seed| {
        if seed >= seeds_min && kept > 10 * seeds() as usize {
            return Ok(());
        }
        let mut history = start(seed);
        let mut file = history.world.exported_with_seen();
        for _ in 0..STEPS {
            match history.rng.below(40) {
                0 => history.world.restart(),
                1 => history.upgrade(),
                2 | 3 => file = history.world.exported_with_seen(),
                4 => {
                    history.world.now_ms += 10_000;
                    run(&mut history, Command::Policy(PolicyCommand::Expire { tenant: tenant(1) }));
                }
                5..12 => {
                    let result = run_pipeline(&mut history, &file);
                    kept += result.map_err(|text| history.violation(text))?;
                }
                _ => edit_by_hand(&mut history),
            }
        }
        Ok(())
    });
    assert!(kept > 10 * seeds() as usize, "edits stopped only {kept} runs");
}

/// Once the pipeline has run with an export, that file owns its settings again.
#[test]
fn a_file_that_was_applied_with_the_edits_may_be_changed() {
    check_seeds(seeds(), |seed| {
        let mut history = start(seed);
        history.world.raise_level();
        history.world.complete_ledgers();
        let earlier = history.world.exported();
        (0..20).for_each(|_| edit_by_hand(&mut history));
        let file = history.world.exported();
        run_pipeline(&mut history, &file).map_err(|text| history.violation(text))?;

        let plan = history.world.try_plan(tenant(1), &files::pipeline(earlier), true);
        match plan.err().and_then(|it| it.drift) {
            Some(drift) => Err(history.violation(format!("edits remain: {:?}", drift.edits))),
            None => Ok(()),
        }
    });
}
