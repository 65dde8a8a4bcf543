//! Rollouts through `decide` and `apply`, with a simulated clock.

use crate::event::LEVEL_10;
use crate::fault::{NOT_PACKAGED, UPGRADE_LOCKED, USER_DOWN, locked, new_fault, upgrade_failed};
use crate::id::{MemberId, NodeId, RolloutId};
use crate::machine::StateMachine as _;
use crate::node::NodeCommand;
use crate::presence::{PresenceCommand, Transition as Session};
use crate::rollout::*;
use crate::testing::saved;
use crate::testing::{World, given, machine, node, tenant, token, token_create, user, user_create};
use crate::{Actor, Command, Rules};
use cvlan_proto::v1::{self, event::Body, node_event};
use uuid::Uuid;

const MEMBER: MemberId = MemberId::FOUNDER;
const FAILURE: &str = "the upgrade to 2 failed: rolled back";

/// What happens to node N, or to the cluster.
#[derive(Clone, Copy, Debug)]
enum Input {
    Runs(u128, &'static str),
    Online(u128, bool),
    /// The empty text clears the fault.
    Reports(u128, &'static str),
    Desire(u128, &'static str),
    Disable(u128),
    Down(u128),
    Lock(u128),
    /// The updater has found a lock.
    Refuses(u128),
    Delete(u128),
    /// Lets the step time out, under a leader that has been in office for this many milliseconds.
    Timeout(u64),
    /// The leader's job runs until nothing is due.
    Tick,
    Cancel,
}
use Input::*;

fn rollout_id(n: u128) -> RolloutId {
    RolloutId(Uuid::from_u128(0x8000 + n))
}

fn create(n: u128, nodes: Vec<NodeId>, request: v1::RolloutCreateRequest) -> Command {
    Command::Rollout(RolloutCommand::Create {
        tenant: tenant(1),
        id: rollout_id(n),
        nodes,
        request,
    })
}

fn cancel(n: u128) -> Command {
    Command::Rollout(RolloutCommand::Cancel { tenant: tenant(1), id: rollout_id(n) })
}

fn to_version_2() -> v1::RolloutCreateRequest {
    v1::RolloutCreateRequest { version: "2".into(), ..Default::default() }
}

/// Machines 1 to `count` of tenant 1, online with version 1.
fn fleet(count: u128) -> World {
    let mut w = given();
    w.ok(token_create(1, 9, 100, 3_600_000));
    for n in 1..=count {
        let mut register = machine(n);
        (register.token, register.machine.agent_version) = (token(9), "1".into());
        w.register(register).unwrap();
        feed(&mut w, Online(n, true));
    }
    w
}

/// Returns the nodes that the leader asked to update.
fn feed(w: &mut World, input: Input) -> Vec<NodeId> {
    let tenant = tenant(1);
    let change = |n, request| Command::Node(NodeCommand::Change { tenant, id: node(n), request });
    let report = |n, faults| {
        let faults = v1::NodeFaults { node_id: node(n).text(), faults, peer_changed: None };
        let nodes = v1::PresenceFaultsChanged { nodes: vec![faults] };
        Command::Presence(PresenceCommand::Faults { tenant, member: MEMBER, nodes })
    };
    let command = match input {
        Runs(n, version) => {
            let about = v1::NodeAbout { agent_version: version.into(), ..Default::default() };
            Command::Node(NodeCommand::About { tenant, id: node(n), about })
        }
        Online(n, online) => {
            let transitions = vec![Session { node: node(n), session: n as u64, online }];
            Command::Presence(PresenceCommand::Report { tenant, member: MEMBER, transitions })
        }
        Reports(n, detail) => {
            report(n, (!detail.is_empty()).then(|| upgrade_failed(detail)).into_iter().collect())
        }
        Down(n) => report(n, vec![new_fault(USER_DOWN, "down")]),
        Lock(n) => report(n, vec![locked()]),
        Refuses(n) => report(n, vec![upgrade_failed(FAILURE), new_fault(UPGRADE_LOCKED, "")]),
        Desire(n, version) => {
            let upgrade_to = Some(version.into());
            change(n, v1::NodeUpdateRequest { upgrade_to, ..Default::default() })
        }
        Disable(n) => {
            let status = Some("disabled".into());
            change(n, v1::NodeUpdateRequest { status, ..Default::default() })
        }
        Delete(n) => Command::Node(NodeCommand::Delete { tenant, id: node(n) }),
        Cancel => cancel(1),
        Tick => return advance(w, STEP_TIMEOUT_MS),
        Timeout(leading_ms) => {
            w.now_ms += STEP_TIMEOUT_MS;
            return advance(w, leading_ms);
        }
    };
    assert!(!w.ok(command).is_empty(), "{input:?} changed nothing");
    Vec::new()
}

/// Every move starts from a restored snapshot, as on a new leader.
fn advance(w: &mut World, leading_ms: u64) -> Vec<NodeId> {
    let mut asked = Vec::new();
    for _ in 0..100 {
        let restored = Rules::load(&saved(&w.state)).unwrap();
        assert_eq!(restored.tenants[&tenant(1)].rollouts, w.state.tenants[&tenant(1)].rollouts);
        w.state = restored;
        let events =
            w.ok(Command::Rollout(RolloutCommand::Advance { tenant: tenant(1), leading_ms }));
        if events.is_empty() {
            return asked;
        }
        asked.extend(events.into_iter().filter_map(|event| match event.body? {
            Body::Node(v1::NodeEvent { kind: Some(node_event::Kind::Updated(e)) }) => {
                (e.upgrade_to() == "2").then(|| NodeId::of(&e.node_id))
            }
            _ => None,
        }));
    }
    panic!("the rollout does not come to rest");
}

/// Runs a rollout of three machines. `expected` is `STATE: NODE NODE NODE`, each node as its reason or else its state;
/// `*` marks a node that has a desired version.
#[track_caller]
fn check(before: &[Input], retry_failed: bool, during: &[Input], asked: &[u128], expected: &str) {
    let mut w = fleet(3);
    for input in before {
        feed(&mut w, *input);
    }
    let request = v1::RolloutCreateRequest { retry_failed, ..to_version_2() };
    w.ok(create(1, [1, 2, 3, 1].map(node).into(), request));
    let inputs = [Tick].iter().chain(during).chain(&[Tick]);
    let requests: Vec<_> = inputs.flat_map(|input| feed(&mut w, *input)).collect();
    let tenant = &w.state.tenants[&tenant(1)];
    let shown = tenant.rollout(rollout_id(1)).unwrap().to_proto(&w.state, tenant);
    let nodes = shown.nodes.iter().map(|shown| {
        let node = tenant.nodes.get(&NodeId::of(&shown.node_id));
        let mark = if node.is_some_and(|node| node.details.upgrade().is_some()) { "*" } else { "" };
        format!(" {}{mark}", if shown.reason.is_empty() { &shown.state } else { &shown.reason })
    });
    assert_eq!(format!("{}:{}", shown.state, nodes.collect::<String>()), expected);
    assert_eq!(requests, asked.iter().copied().map(node).collect::<Vec<_>>());
}

#[test]
#[rustfmt::skip]
fn results_decide_how_a_rollout_continues() {
    let (old, new) = (STEP_TIMEOUT_MS, STEP_TIMEOUT_MS - 1);
    let check = |during: &[Input], asked: &[u128], expected| check(&[], false, during, asked, expected);
    check(&[], &[1], "running: updating* pending pending");
    check(&[Runs(1, "2"), Tick, Runs(2, "2"), Tick, Runs(3, "2")], &[1, 2, 3], "completed: updated updated updated");
    check(&[Runs(1, "2"), Online(1, false)], &[1], "running: updating pending pending");
    check(&[Reports(1, FAILURE), Tick, Reports(2, FAILURE)], &[1, 2], "failed: upgrade_failed* upgrade_failed* pending");
    check(&[Reports(1, FAILURE), Tick, Runs(2, "2"), Tick, Runs(3, "2")], &[1, 2, 3], "completed: upgrade_failed* updated updated");
    check(&[Timeout(old), Timeout(old)], &[1, 2], "failed: timeout timeout pending");
    check(&[Timeout(new), Runs(1, "2")], &[1, 2], "running: updated updating* pending");
    // A machine that ran the version briefly and rolled back is a failure.
    check(&[Runs(1, "2"), Runs(1, "1"), Tick, Timeout(old)], &[1, 2], "running: timeout updating* pending");
    check(&[Reports(1, NOT_PACKAGED)], &[1, 2], "running: not_packaged updating* pending");
    check(&[Delete(1), Delete(2)], &[1, 3], "running: deleted deleted updating*");
    check(&[Disable(1), Disable(2)], &[1, 3], "running: disabled disabled updating*");
    check(&[Desire(1, ""), Desire(2, "3")], &[1, 3], "running: overridden overridden* updating*");
    check(&[Desire(1, "2")], &[1], "running: updating* pending pending");
    check(&[Runs(2, "2"), Runs(1, "2")], &[1, 3], "running: updated up_to_date updating*");
    check(&[Online(2, false), Runs(1, "2"), Tick, Runs(3, "2")], &[1, 3], "running: updated pending updated");
    check(&[Online(2, false), Runs(1, "2"), Tick, Runs(3, "2"), Timeout(old)], &[1, 3], "completed: updated offline updated");
    check(&[Down(2), Runs(1, "2"), Tick, Runs(3, "2"), Timeout(old)], &[1, 3], "completed: updated offline updated");
    check(&[Runs(1, "2"), Disable(1)], &[1, 2], "running: disabled updating* pending");
    check(&[Cancel], &[1], "cancelled: cancelled pending pending");
    check(&[Runs(1, "2"), Cancel], &[1], "cancelled: updated pending pending");
    check(&[Reports(1, FAILURE), Cancel], &[1], "cancelled: upgrade_failed* pending pending");
    check(&[Desire(1, "3"), Cancel], &[1], "cancelled: overridden* pending pending");
}

#[test]
#[rustfmt::skip]
fn only_machines_that_can_update_are_asked() {
    check(&[Runs(1, ""), Runs(2, "0.1.0+c0c0e04"), Online(3, false)], false, &[], &[], "completed: no_agent agent_too_old offline");
    check(&[Desire(1, "3"), Runs(1, "2"), Desire(2, "3"), Disable(2)], false, &[], &[3], "running: up_to_date disabled* updating*");
    let newer = [Runs(1, "10.0+c0ffee12"), Runs(2, "2.0+c0ffee12"), Runs(3, "2.0.1")];
    check(&newer, false, &[], &[2], "running: newer updating* newer");
    check(&newer, true, &[], &[2], "running: newer updating* newer");
    let not_packaged = Observation::new("1", true, false, &[upgrade_failed(&format!("{FAILURE}: {NOT_PACKAGED}"))]);
    let rollout = Rollout::new(&v1::RolloutCreated { version: "2".into(), ..Default::default() });
    assert_eq!(rollout.skip_reason(&not_packaged), Some(Reason::NotPackaged));
    let admitted = |downgrade| rollout.admit(node(1), &Observation::new("3", true, false, &[]), downgrade).reason;
    assert_eq!([false, true].map(admitted), [Some(Reason::Newer), None]);
    let failed = [Reports(1, FAILURE)];
    check(&failed, false, &[], &[2], "running: failed_before updating* pending");
    // The report of an earlier attempt is no result, until the agent has withdrawn and repeated it.
    check(&failed, true, &[], &[1], "running: updating* pending pending");
    check(&failed, true, &[Reports(1, ""), Tick, Reports(1, FAILURE)], &[1, 2], "running: upgrade_failed* updating* pending");
}

/// The sizes of the steps, if the first `failures` machines after the canary fail.
fn steps(count: u128, step_size: u32, failures: u128) -> Vec<usize> {
    let created = v1::RolloutCreated { step_size, max_failures: 1, ..Default::default() };
    let mut rollout = Rollout::new(&v1::RolloutCreated { version: "2".into(), ..created });
    let (mut sizes, outdated) = (Vec::new(), Observation::new("1", true, false, &[]));
    (0..count).for_each(|n| rollout.record(&rollout.admit(node(n), &outdated, false), 0));
    while let Plan::Step(step) = rollout.plan(|_| Some(outdated.clone()), false) {
        sizes.push(step.len());
        for asked in step {
            let has_failed = (1..=failures).any(|n| node(n) == asked.node);
            let state = if has_failed { UpdateState::Failed } else { UpdateState::Updated };
            rollout.record(&Transition { state, ..asked }, 0);
        }
    }
    sizes
}

#[test]
fn steps_grow_and_a_failure_makes_them_small() {
    assert_eq!(steps(10_000, 0, 0), [1, 500, 2_500, 2_500, 2_500, 1_999]);
    assert_eq!(steps(2, 0, 0), [1, 1]);
    assert_eq!(steps(10, 4, 0), [1, 4, 4, 1]);
    assert_eq!(steps(8, 4, 1), [1, 4, 1, 1, 1]);
    assert_eq!(steps(100, 0, 2), [1, 5]);
}

#[test]
fn invalid_requests_are_refused_and_old_rollouts_are_evicted() {
    let mut w = fleet(1);
    let one = || vec![node(1)];
    let version = |text: &str| v1::RolloutCreateRequest { version: text.into(), ..to_version_2() };
    let huge_steps = v1::RolloutCreateRequest { step_size: 2_501, ..to_version_2() };
    for (command, code) in [
        (create(1, vec![], to_version_2()), "nodes_count"),
        (create(1, vec![node(1); ROLLOUT_NODES_MAX + 1], to_version_2()), "nodes_count"),
        (create(1, vec![node(2)], to_version_2()), "node_not_found"),
        (create(1, one(), version("")), "version_invalid"),
        (create(1, one(), version("2; reboot")), "version_invalid"),
        (create(1, one(), huge_steps), "step_size_invalid"),
        (cancel(1), "rollout_not_found"),
    ] {
        assert_eq!(w.code(command), code);
    }
    w.ok(user_create(Some(1), 1, "ann", "member"));
    let advance = Command::Rollout(RolloutCommand::Advance { tenant: tenant(1), leading_ms: 0 });
    assert_eq!(w.when(Actor::User(user(1), "ann".into()), advance).unwrap_err().code, "forbidden");
    for n in 0..=ROLLOUTS_RETAINED_MAX as u128 {
        w.ok(create(n, one(), to_version_2()));
        let overlap = w.when(Actor::System, create(99, one(), to_version_2())).unwrap_err();
        assert_eq!(overlap.code, "rollout_running");
        assert!(overlap.detail.contains(&rollout_id(n).text()));
        w.ok(cancel(n));
    }
    assert_eq!([w.code(cancel(0)), w.code(cancel(1))], ["rollout_not_found", "rollout_finished"]);
}

#[test]
fn locked_machines_are_skipped() {
    check(&[Lock(1)], true, &[], &[2], "running: locked updating* pending");
    check(&[], false, &[Refuses(1), Lock(2)], &[1, 3], "running: locked locked updating*");
    // Root has removed the lock since that refusal.
    check(&[Refuses(1)], true, &[], &[1], "running: updating* pending pending");

    let mut w = fleet(1);
    w.level = LEVEL_10;
    w.ok(create(1, vec![node(1)], to_version_2()));
    for input in [Tick, Refuses(1), Tick] {
        feed(&mut w, input);
    }
    let progress = &w.first_tenant().rollout(rollout_id(1)).unwrap().nodes[&node(1)];
    assert_eq!((progress.state, progress.reason), (UpdateState::Skipped, None));
}
