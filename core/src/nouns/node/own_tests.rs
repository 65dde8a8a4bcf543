//! Tests of owners, approval, key expiry and self-service.

use super::authorization::expiring_nodes;
use super::own::{OWN_NODES_MAX, OWN_TOKEN_LIFETIME_MS, OWN_TOKENS_MAX, OwnAction, OwnCommand};
use super::{Node, NodeCommand, Register, Status};
use crate::auth::login_expiry::login_expiry_ms;
use crate::change::{ChangeCommand, Origin};
use crate::device::file::FileSource;
use crate::generator::check_invariants;
use crate::id::{Epoch, RouteId, Seq};
use crate::machine::{Context, StateMachine as _};
use crate::policy::PolicyCommand;
use crate::route::RouteCommand;
use crate::settings::{RevertScope, diff, plan_revert};
use crate::sync::network_map::scopes;
use crate::sync::{Output, Session, View};
use crate::testing::own::{
    ANN, BOB, DAY_MS, HOUR_MS, LAPTOP, add_gateway, add_phone, join, laptop, office, request_token,
    run_as, set_cvlan, set_node, set_user,
};
use crate::testing::{World, cvlan, machine, node, node_create, tenant, user, user_create};
use crate::user::UserCommand;
use crate::{Actor, Command, Rules, State};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_proto::v1::{self, sync_frame::Frame};
use serde_json::{Value, from_value, json};
use std::collections::BTreeSet;

const EPOCH: Epoch = Epoch([1; 16]);

fn set_policy(change: Value) -> Command {
    let (tested, change) = (Seq(u64::MAX), from_value(change).unwrap());
    Command::Policy(PolicyCommand::Change { tenant: tenant(1), tested, change })
}

fn approve(n: u128) -> Command {
    Command::Node(NodeCommand::Approve { tenant: tenant(1), id: node(n) })
}

fn expire(n: u128) -> Command {
    Command::Node(NodeCommand::Expire { tenant: tenant(1), ids: vec![node(n), node(n), node(1)] })
}

fn renew(w: &mut World, owner: u128, n: u128, life_ms: u64) -> Result<usize, &'static str> {
    let key_expires_ms = w.now_ms + life_ms;
    run_as(w, owner, OwnAction::Renew { id: node(n), key_expires_ms })
}

fn stored(w: &World, n: u128) -> Node {
    Node::clone(w.state.node_find(node(n)).unwrap().1)
}

fn reload(w: &mut World) {
    w.state = Rules::load(&crate::testing::saved(&w.state)).unwrap();
    check_invariants(&w.state).unwrap();
}

/// An agent that applies the frames of its stream.
struct Agent {
    session: Session,
    now_ms: u64,
    own: v1::Self_,
    peers: BTreeSet<String>,
    maps: usize,
}

impl Agent {
    fn connect(n: u128, features: &[&str]) -> Self {
        let features = features.iter().map(|it| (*it).to_owned()).collect();
        let hello = v1::Hello { features, agent_version: "1".into(), ..Default::default() };
        let mut session = Session::new(node(n), 0);
        session.handle(0, v1::SyncFrame { frame: Some(Frame::Hello(hello)) }).unwrap();
        Self { session, now_ms: 0, own: v1::Self_::default(), peers: BTreeSet::new(), maps: 0 }
    }

    /// Returns true if it received a map or a delta.
    fn sync(&mut self, w: &World) -> bool {
        self.session.wake();
        self.now_ms += 40;
        let view = View { epoch: EPOCH, seq: Seq(w.seq), state: &w.state };
        let (own, upserts) = match self.session.poll(self.now_ms, view) {
            None => return false,
            Some(Output::Send(v1::SyncFrame { frame: Some(Frame::Map(map)) })) => {
                (self.peers, self.maps) = (BTreeSet::new(), self.maps + 1);
                (map.self_, map.peers)
            }
            Some(Output::Send(v1::SyncFrame { frame: Some(Frame::Delta(mut delta)) })) => {
                let own = crate::testing::own_after(Some(self.own.clone()), &mut delta);
                self.peers.retain(|id| !delta.removed.contains(id));
                (own, delta.upserts)
            }
            other => panic!("{other:?}"),
        };
        self.own = own.unwrap_or_else(|| self.own.clone());
        self.peers.extend(upserts.into_iter().map(|peer| peer.node_id));
        true
    }

    fn has_peer(&mut self, w: &World, n: u128) -> bool {
        self.sync(w);
        self.peers.contains(&node(n).text())
    }
}

#[test]
fn a_renewal_changes_a_date_and_nothing_else() {
    let mut w = office("off");
    join(&mut w, ANN, LAPTOP);
    let before = stored(&w, LAPTOP);
    assert_eq!((before.owner, before.status), (Some(user(ANN)), Status::Active));
    w.now_ms += DAY_MS - 1;
    assert_eq!(w.ok(expire(LAPTOP)).len(), 0, "not due");
    assert_eq!(renew(&mut w, ANN, LAPTOP, 1), Ok(0), "an older session never shortens it");
    w.now_ms += 1;
    assert_eq!(w.ok(expire(LAPTOP)).len(), 1, "once, and never a node without an expiry");
    assert_eq!(w.state.tenants[&tenant(1)].keys_due(u64::MAX).count(), 0);
    assert_eq!(renew(&mut w, ANN, LAPTOP, 0), Ok(0), "a session that has ended");
    assert_eq!(renew(&mut w, BOB, LAPTOP, DAY_MS), Err("node_not_found"));
    assert_eq!(stored(&w, LAPTOP).status, Status::Expired);

    assert_eq!(renew(&mut w, ANN, LAPTOP, DAY_MS), Ok(1));
    assert_eq!(w.ok(expire(LAPTOP)).len(), 0, "the leader's list is older than the renewal");
    let after = stored(&w, LAPTOP);
    let identity =
        |it: &Node| (it.name.clone(), it.wg_key, it.ipv4, it.ipv6, it.enrolment.clone(), it.status);
    assert_eq!(identity(&after), identity(&before));
    assert_eq!(after.details.authorization().key_expires_ms, Some(w.now_ms + DAY_MS));

    w.ok(set_node(1, json!({"owner": "ann"})));
    assert_eq!(renew(&mut w, ANN, 1, DAY_MS), Ok(0), "a server gets no expiry");
}

/// Runs the leader's job, and returns the number of keys that expired.
fn run_expiry(w: &mut World) -> usize {
    let ids = expiring_nodes(&w.state, &w.state.tenants[&tenant(1)], w.now_ms, &BTreeSet::new());
    w.ok(Command::Node(NodeCommand::Expire { tenant: tenant(1), ids })).len()
}

#[test]
fn no_key_expires_between_6_am_and_8_pm_even_after_an_outage() {
    let mut w = office("off");
    join(&mut w, ANN, LAPTOP);
    w.now_ms += DAY_MS;
    assert_eq!(run_expiry(&mut w), 1);
    let mut hours = BTreeSet::new();
    for (round, offset) in (-12 * 60..=14 * 60).step_by(15).enumerate() {
        // Logins at all hours, and outages of the leader that end at all hours.
        w.now_ms += round as u64 % 24 * HOUR_MS + 7 * 60_000;
        let key_expires_ms = login_expiry_ms(w.now_ms, [1, 30, 180][round % 3], offset);
        run_as(&mut w, ANN, OwnAction::Renew { id: node(LAPTOP), key_expires_ms }).unwrap();
        let mut checks = (round as u64 % 48..=48).map(|n| key_expires_ms + n * HOUR_MS / 2);
        let expired_ms = checks.find(|now_ms| {
            w.now_ms = *now_ms;
            run_expiry(&mut w) == 1
        });
        let local_ms = expired_ms.expect("within a day") as i64 + i64::from(offset) * 60_000;
        hours.insert(local_ms as u64 % DAY_MS / HOUR_MS);
    }
    assert_eq!(Vec::from_iter(hours), [4]);
}

#[test]
fn ten_thousand_users_cause_at_most_2_000_events_a_day() {
    const DAYS: u64 = 180;
    let mut w = office("off");
    add_gateway(&mut w);
    let first_seq = w.seq;
    join(&mut w, ANN, LAPTOP);
    add_phone(&mut w, 20, "phone").unwrap();
    // The worst case: both keys expire before the user renews them. A returning user's login has no event.
    for _ in 0..DAYS * 2 {
        w.now_ms += DAY_MS / 2;
        if run_expiry(&mut w) > 0 {
            let key_expires_ms = login_expiry_ms(w.now_ms, 30, 0);
            for id in [LAPTOP, 20].map(node) {
                assert_eq!(run_as(&mut w, ANN, OwnAction::Renew { id, key_expires_ms }), Ok(1));
            }
        }
    }
    let events_per_day = (w.seq - first_seq) * 10_000 / DAYS;
    assert!((1_000..=2_000).contains(&events_per_day), "{events_per_day}");
}

#[test]
fn each_cause_of_a_cut_off_needs_its_own_remedy() {
    let remedies = ["enable", "enable user", "approve", "renew"];
    for last in remedies {
        let mut w = office("users");
        join(&mut w, ANN, LAPTOP);
        w.now_ms += DAY_MS;
        w.ok(expire(LAPTOP));
        w.ok(set_node(LAPTOP, json!({"status": "disabled"})));
        w.ok(set_cvlan(json!({"approval": "off"})));
        let apply = |w: &mut World, remedy| match remedy {
            "enable" => drop(w.ok(set_node(LAPTOP, json!({"status": "active"})))),
            "enable user" => drop(w.ok(set_user(ANN, true))),
            "approve" => drop(w.ok(approve(LAPTOP))),
            _ => assert_eq!(renew(w, ANN, LAPTOP, DAY_MS), Ok(1)),
        };
        // Only an enabled user can renew.
        if last != "renew" {
            apply(&mut w, "renew");
        }
        w.ok(set_user(ANN, false));
        for remedy in remedies.into_iter().filter(|it| *it != last && *it != "renew") {
            apply(&mut w, remedy);
            reload(&mut w);
        }
        let expected = match last {
            "enable" => Status::Disabled,
            "enable user" => Status::OwnerDisabled,
            "approve" => Status::PendingApproval,
            _ => Status::Expired,
        };
        assert_eq!(stored(&w, LAPTOP).status, expected);
        apply(&mut w, last);
        assert_eq!(stored(&w, LAPTOP).status, Status::Active, "{last}");
    }
}

#[test]
fn a_node_that_is_cut_off_keeps_its_stream_and_is_in_no_map() {
    let all =
        crate::sync::SUPPORTED_FEATURES.into_iter().filter(|it| *it != crate::net::relay::FEATURE);
    let all: Vec<&str> = all.collect();
    for (features, has_rules) in
        [(&[][..], false), (&[][..], true), (&all[..], false), (&all[..], true)]
    {
        let mut w = office("users");
        if has_rules {
            let rule = json!({"name": "open", "allow": ["all"], "from": ["any"], "to": ["any"]});
            w.ok(set_policy(json!({"added": [{"number": 2, "rule": rule}]})));
            assert!(w.state.tenants[&tenant(1)].rules().is_some());
        }
        add_gateway(&mut w);
        let request =
            from_value(json!({"prefix": "192.168.1.0/24", "via": node(1).text()})).unwrap();
        w.ok(Command::Route(RouteCommand::Create {
            tenant: tenant(1),
            id: RouteId(node(1).0),
            request,
        }));
        join(&mut w, ANN, LAPTOP);
        let mut agents = [LAPTOP, 1, 90].map(|n| Agent::connect(n, features));
        let mut check = |w: &World, status: &str| {
            let ([own, web, gateway], is_active) = (&mut agents, status == "active");
            let seen = [own.has_peer(w, 1), web.has_peer(w, LAPTOP), gateway.has_peer(w, LAPTOP)];
            assert_eq!((seen, own.own.status.as_str()), ([is_active; 3], status));
            assert_eq!(own.own.key_expires_at.is_some(), !features.is_empty());
            assert_eq!([web.maps, gateway.maps], [1, 1], "the peers get deltas");
            if !is_active {
                assert!(own.peers.is_empty() && own.own.prefixes.is_none());
                assert_eq!(own.own.access.clone().unwrap_or_default(), v1::AccessRules::default());
                assert!(!own.sync(w));
            }
        };
        check(&w, "pending_approval");
        w.ok(approve(LAPTOP));
        check(&w, "active");
        w.now_ms += DAY_MS;
        w.ok(expire(LAPTOP));
        check(&w, "expired");
        w.ok(node_create(1, 1, 50, "printer"));
        check(&w, "expired");
        renew(&mut w, ANN, LAPTOP, DAY_MS).unwrap();
        check(&w, "active");
        let disabled = w.ok(set_user(ANN, false));
        assert!(scopes(&w.state, &disabled[0]).any(|scope| scope == (tenant(1), cvlan(1))));
        check(&w, "owner_disabled");
        w.ok(set_user(ANN, true));
        check(&w, "active");
        w.ok(Command::User(UserCommand::Delete { tenant: tenant(1), id: user(ANN) }));
        check(&w, "owner_disabled");
        w.ok(user_create(Some(1), 7, "ann", "basic"));
        check(&w, "owner_disabled");
        w.ok(set_node(LAPTOP, json!({"owner": "bob"})));
        check(&w, "active");
    }
}

#[test]
fn a_node_that_is_cut_off_receives_the_first_access_rules() {
    let mut w = office("users");
    join(&mut w, ANN, LAPTOP);
    let mut own = Agent::connect(LAPTOP, &[crate::sync::network_map::POLICY]);
    assert!(own.sync(&w) && own.own.access.is_none());
    let rule = json!({"name": "open", "allow": ["all"], "from": ["any"], "to": ["any"]});
    w.ok(set_policy(json!({"added": [{"number": 2, "rule": rule}]})));
    assert!(own.sync(&w));
    assert_eq!(own.own.access, Some(v1::AccessRules::default()));
}

#[test]
fn a_router_that_is_cut_off_fails_over_and_leaves_device_files() {
    let mut w = office("off");
    join(&mut w, ANN, LAPTOP);
    w.ok(node_create(1, 1, 50, "printer"));
    let offers = vec![(RouteId(node(7).0), "192.168.7.0/24".to_owned())];
    let offer = RouteCommand::Offer { tenant: tenant(1), node: node(LAPTOP), offers };
    w.when(Actor::Node(node(LAPTOP), String::new()), Command::Route(offer)).unwrap();
    assert!(w.state.tenants[&tenant(1)].routes[&RouteId(node(7).0)].awaits_approval);
    for n in [LAPTOP, 1] {
        let request =
            from_value(json!({"prefix": "192.168.1.0/24", "via": node(n).text()})).unwrap();
        w.ok(Command::Route(RouteCommand::Create {
            tenant: tenant(1),
            id: RouteId(node(n).0),
            request,
        }));
    }
    for (is_enabled, router) in [(true, LAPTOP), (false, 1), (true, LAPTOP)] {
        w.ok(set_user(ANN, is_enabled));
        let tenant = &w.state.tenants[&tenant(1)];
        let route = tenant.route_for_address(cvlan(1), [192, 168, 1, 1].into()).unwrap();
        assert_eq!(route.via, node(router));
        let file =
            FileSource::of(&w.state, tenant, &stored(&w, 50)).unwrap().render(Default::default());
        assert_eq!(file.after_key.contains(&BASE64.encode([LAPTOP as u8; 32])), is_enabled);
    }
}

#[test]
fn a_token_is_for_one_key_and_is_judged_again_at_registration() {
    let tag_owners = |owner: u128| {
        let items = json!([{"name": "dev", "owners": [format!("user:{}", user(owner))]}]);
        set_policy(json!({"tagOwners": {"items": items}}))
    };
    let mut w = office("off");
    w.ok(tag_owners(ANN));
    assert_eq!(request_token(&mut w, BOB, LAPTOP, json!({"tags": ["dev"]})), Err("tag_not_owned"));
    request_token(&mut w, ANN, LAPTOP, json!({"tags": ["dev"], "name": "web"})).unwrap();
    assert_eq!(w.register(Register { wg_key: [77; 32], ..laptop(LAPTOP) }), Err("token_invalid"));
    for (withdraw, code, restore) in [
        (set_user(ANN, false), "token_invalid", set_user(ANN, true)),
        (tag_owners(BOB), "tag_not_owned", tag_owners(ANN)),
        (
            set_cvlan(json!({"selfService": false})),
            "self_service_off",
            set_cvlan(json!({"selfService": true})),
        ),
    ] {
        w.ok(withdraw);
        assert_eq!(w.register(laptop(LAPTOP)), Err(code));
        w.ok(restore);
    }
    reload(&mut w);
    assert_eq!(w.register(laptop(LAPTOP)), Ok(1));
    assert!(stored(&w, LAPTOP).name.starts_with("web-"), "the name web stays with its node");

    w.ok(set_node(LAPTOP, json!({"tags": ["dev", "quarantine"]})));
    for (request, expected) in [
        (json!({"tags": ["dev"]}), Err("tag_not_owned")),
        (json!({"tags": ["db", "dev", "quarantine"]}), Err("tag_not_owned")),
        (json!({"name": "web"}), Err("node_exists")),
        (json!({"tags": ["quarantine"]}), Ok(1)),
    ] {
        let action = OwnAction::Update { id: node(LAPTOP), request: from_value(request).unwrap() };
        assert_eq!(run_as(&mut w, ANN, action), expected);
    }
}

#[test]
fn only_an_owner_acts_as_the_owner_and_never_on_a_disabled_node() {
    let mut w = office("all");
    join(&mut w, ANN, LAPTOP);
    w.register(machine(2)).unwrap();
    assert_eq!([1, 2].map(|n| stored(&w, n).status), [Status::Active, Status::PendingApproval]);
    let delete = || OwnAction::Delete { id: node(LAPTOP) };
    let as_ann = OwnCommand { tenant: tenant(1), user: user(ANN), action: delete() };
    let as_ann = Command::Node(NodeCommand::Own(Box::new(as_ann)));
    for (n, command) in
        [(BOB, as_ann), (ANN, approve(LAPTOP)), (ANN, set_node(1, json!({"owner": "ann"})))]
    {
        assert_eq!(
            w.when(Actor::User(user(n), String::new()), command).unwrap_err().code,
            "forbidden"
        );
    }
    assert_eq!(run_as(&mut w, BOB, delete()), Err("node_not_found"));
    w.ok(user_create(Some(2), 3, "eve", "basic"));
    assert_eq!(w.code(set_node(1, json!({"owner": user(3).text()}))), "user_not_found");

    w.ok(set_node(LAPTOP, json!({"status": "disabled"})));
    assert_eq!(run_as(&mut w, ANN, delete()), Err("node_disabled"));
    w.ok(set_node(LAPTOP, json!({"status": "active"})));
    assert_eq!(run_as(&mut w, ANN, delete()), Ok(1));
}

#[test]
fn a_user_has_a_limited_number_of_tokens_and_nodes() {
    let mut w = office("off");
    let first = 100;
    for n in first..first + OWN_NODES_MAX as u128 {
        if n > first && (n - first) % OWN_TOKENS_MAX as u128 == 0 {
            assert_eq!(request_token(&mut w, ANN, n, json!({})), Err("limit_reached"));
            w.now_ms += OWN_TOKEN_LIFETIME_MS;
        }
        join(&mut w, ANN, n);
    }
    let tokens = w.state.tenants[&tenant(1)].tokens.values();
    assert_eq!(tokens.filter(|it| it.owner.is_some()).count(), OWN_NODES_MAX % OWN_TOKENS_MAX);
    assert_eq!(request_token(&mut w, ANN, 99, json!({})), Err("limit_reached"));
    join(&mut w, BOB, 99);
}

#[test]
fn a_phone_is_behind_the_gateway() {
    let mut w = office("off");
    assert_eq!(add_phone(&mut w, 20, "phone"), Err("gateway_required"));
    add_gateway(&mut w);
    assert_eq!(add_phone(&mut w, 20, "web"), Err("node_exists"));
    assert_eq!(add_phone(&mut w, 20, "phone"), Ok(2));
    let (tenant, phone) = (&w.state.tenants[&tenant(1)], stored(&w, 20));
    let file = FileSource::of(&w.state, tenant, &phone).unwrap().render(Default::default());
    assert!(file.peer_count == 1 && !file.after_key.contains("web"), "{file:?}");
    assert_eq!(w.code(set_node(90, json!({"owner": "ann"}))), "node_is_gateway");
}

/// Reverts the tenant to `then`, and returns the codes of the notes.
fn revert_to(w: &mut World, then: &State) -> Vec<String> {
    let (next_seq, time_ms, level) = (Seq(w.seq + 1), w.now_ms, Rules::LEVEL);
    let context = Context {
        epoch: EPOCH,
        next_seq,
        time_ms,
        clock_ms: time_ms,
        level,
        supported_level: level,
    };
    let (wanted, scope) = (diff(&w.state, then, tenant(1)), RevertScope::Tenant { prune: false });
    let plan = plan_revert(
        &w.state,
        &context,
        tenant(1),
        wanted,
        scope,
        &crate::settings::Intent::naming_all(),
    )
    .unwrap();
    let (origin, set) = (Origin::RevertTo(Seq(1)), plan.to_set());
    w.ok(Command::Change(ChangeCommand::Apply { tenant: tenant(1), origin, set }));
    reload(w);
    plan.notes.into_iter().map(|note| note.code).collect()
}

#[test]
fn a_restored_node_regains_no_access_that_it_would_have_lost() {
    let mut w = office("users");
    join(&mut w, ANN, LAPTOP);
    let then = w.state.clone();
    w.ok(Command::Node(NodeCommand::Delete { tenant: tenant(1), id: node(LAPTOP) }));
    w.ok(set_cvlan(json!({"selfService": false, "approval": "off"})));
    w.ok(set_user(ANN, false));
    w.now_ms += DAY_MS;
    revert_to(&mut w, &then);
    let restored = stored(&w, LAPTOP);
    let causes = restored.details.authorization();
    assert_eq!((restored.owner, causes.key_expires_ms), (Some(user(ANN)), Some(w.now_ms)));
    assert!(causes.is_owner_disabled && causes.awaits_approval && causes.is_expired);
    let record = w.state.tenants[&tenant(1)].cvlans[&cvlan(1)].to_proto();
    assert_eq!((record.self_service, record.approval.as_deref()), (Some(true), Some("users")));

    let then = w.state.clone();
    w.ok(set_node(1, json!({"owner": "ann"})));
    assert_eq!(revert_to(&mut w, &then), ["not_restorable"]);
    assert_eq!(stored(&w, 1).status, Status::OwnerDisabled);
    for command in
        [set_node(1, json!({"owner": ""})), approve(LAPTOP), set_cvlan(json!({"approval": "all"}))]
    {
        let timed = ChangeCommand::Pending { within_s: 60, command: Box::new(command) };
        assert_eq!(w.code(Command::Change(timed)), "rollback_impossible");
    }
}

#[test]
fn older_members_get_no_event_of_owners_or_approval() {
    let mut w = office("users");
    join(&mut w, ANN, LAPTOP);
    w.level = crate::rules::LEVEL_7;
    assert_eq!(request_token(&mut w, ANN, 11, json!({})), Err("feature_level"));
    for command in [
        set_node(1, json!({"owner": "ann"})),
        approve(LAPTOP),
        set_cvlan(json!({"approval": "all"})),
    ] {
        assert_eq!(w.code(command), "feature_level");
    }
}

#[test]
fn each_expiry_is_announced_once_also_by_another_leader() {
    let announce = |w: &mut World| {
        w.ok(Command::Node(NodeCommand::AnnounceExpiries { tenant: tenant(1) })).len()
    };
    let mut w = office("off");
    join(&mut w, ANN, LAPTOP);

    for _ in 0..2 {
        renew(&mut w, ANN, LAPTOP, 30 * DAY_MS).unwrap();
        w.now_ms += 26 * DAY_MS;
        assert_eq!(announce(&mut w), 0);
        w.now_ms += DAY_MS;
        assert_eq!(announce(&mut w), 1);
        reload(&mut w);
        assert_eq!(announce(&mut w), 0);
    }
}

#[test]
fn a_gateway_lists_only_waiting_and_expired_devices_for_dns() {
    let mut w = office("users");
    add_gateway(&mut w);
    let mut current = Agent::connect(90, &["gateways", "prefixes", "dns-only"]);
    let mut released = Agent::connect(90, &["gateways", "prefixes"]);
    current.sync(&w);
    add_phone(&mut w, 20, "phone").unwrap();
    w.now_ms += 2 * DAY_MS;

    for (command, is_dns_only, is_peer) in [
        (set_node(1, json!({"description": "web"})), true, false),
        (approve(20), false, true),
        (expire(20), true, false),
        (set_user(ANN, false), false, false),
        (set_user(ANN, true), true, false),
        (set_node(20, json!({"status": "disabled"})), false, false),
        (set_node(20, json!({"status": "active"})), true, false),
        (crate::testing::fleet::delete(20), false, false),
    ] {
        w.ok(command.clone());
        for (agent, is_listed) in [(&mut current, is_dns_only), (&mut released, false)] {
            agent.sync(&w);
            assert_eq!(agent.own.dns_only.is_some(), is_listed, "{command:?}");
            assert_eq!(agent.peers.contains(&node(20).text()), is_peer, "{command:?}");
        }
    }
}

#[test]
fn an_owner_revokes_the_key_of_a_lost_phone() {
    let id = node(20);
    for (action, is_revoked) in
        [(OwnAction::Delete { id }, false), (OwnAction::DeleteLost { id }, true)]
    {
        let mut w = office("off");
        add_gateway(&mut w);
        add_phone(&mut w, 20, "phone").unwrap();
        let key = stored(&w, 20).wg_key;
        assert_eq!(run_as(&mut w, BOB, action.clone()), Err("node_not_found"));
        assert_eq!(run_as(&mut w, ANN, action), Ok(1));

        let entry = w.state.tenants[&tenant(1)].ledger.of_wg_key(&key).unwrap();
        assert_eq!(entry.is_revocation(), is_revoked);
    }
}
