//! Zones, and who may publish which challenge in them.

use super::NameCommand;
use super::challenge::{CHALLENGE_LIFETIME_MS, HOURLY_MAX, VALUES_MAX, served_values};
use crate::change::{ChangeCommand, Origin};
use crate::id::{MemberId, NameId, NodeId, Seq, WgKey};
use crate::node::{Node, NodeCommand, Register};
use crate::rng::Rng;
use crate::settings::{Intent, LostRestrictions, RevertScope, diff, plan_revert};
use crate::state::Status;
use crate::sync::network_map::scopes;
use crate::system::SystemCommand;
use crate::tenant::TenantCommand;
use crate::testing::dns::{
    challenge, delete, delete_node, digest, edit, name_id, record, set_zone, words, world,
};
use crate::testing::fleet::{machine_with_token, token_with, update};
use crate::testing::own::set_user;
use crate::testing::{World, given_at, key, machine, node, tenant, token, user, user_create};
use crate::{Actor, Command, Rejection, State};
use cvlan_proto::v1;
use serde_json::json;

const ZONE: &str = "tls.example.net";
const WIKI: &str = "wiki.tls.example.net";

/// Tenant 1 has the zone, the machines web (1) and mail (4), and the device db (2). Tenant 2 has a machine web (5).
fn with_zone() -> World {
    let mut w = world();
    w.admit(4, json!({"node": "mail"}));
    w.register(Register { tenant: tenant(2), token: token(2), key: key(2), ..machine(5) }).unwrap();
    w.ok(set_zone(1, ZONE));
    w.ok(record(1, WIKI, "web db"));
    w
}

fn publish(w: &mut World, n: u128, name: &str, value: u64) -> Result<usize, Rejection> {
    let node_key = w.state.node_find(node(n)).map_or([0; 32], |(_, it)| it.wg_key);
    let events = w.when(Actor::Node(node(n), String::new()), challenge(node_key, name, value))?;
    Ok(events.len())
}

fn served(w: &World, name: &str) -> Vec<String> {
    let txt_name = format!("_acme-challenge.{name}");
    let Some((tenant, _)) = w.state.zone_containing(&txt_name) else { return Vec::new() };
    served_values(tenant, &txt_name, w.now_ms).into_iter().map(str::to_owned).collect()
}

fn create_record(t: u128, id: NameId, name: &str, to: Vec<String>) -> Command {
    let request = v1::DnsNameCreateRequest {
        cvlan: "net".into(),
        name: name.into(),
        to,
        ..Default::default()
    };
    Command::Name(NameCommand::CreateRecord { tenant: tenant(t), id, request })
}

#[test]
fn a_zone_needs_a_superadmin_and_names_that_can_work() {
    let set = |name: &str, servers: &str| {
        let request = v1::ZoneSetRequest { name: name.into(), name_servers: words(servers) };
        Command::Tenant(TenantCommand::SetZone { id: tenant(2), request })
    };
    let mut w = with_zone();
    for (name, servers, code) in [
        ("", "ns.example.org", "zone_invalid"),
        ("net", "ns.example.org", "zone_invalid"),
        ("*.b.example.net", "ns.example.org", "zone_invalid"),
        ("b.internal", "ns.example.org", "zone_invalid"),
        (&format!("{}example.net", "a.".repeat(90)), "ns.example.org", "zone_invalid"),
        ("b.example.net", "", "zone_invalid"),
        ("b.example.net", "192.0.2.1", "zone_invalid"),
        ("b.example.net", "https://ns.example.org", "zone_invalid"),
        ("b.example.net", "ns.b.example.net", "zone_conflict"),
        ("b.example.net", "ns.tls.example.net", "zone_conflict"),
        ("example.org", "ns.example.com", "zone_conflict"),
        ("TLS.example.net.", "ns.example.org", "zone_conflict"),
        ("b.tls.example.net", "ns.example.org", "zone_conflict"),
        ("example.net", "ns.example.org", "zone_conflict"),
        ("vpn.example", "ns.example.org", "zone_conflict"),
    ] {
        assert_eq!(w.code(set(name, servers)), code, "{name} {servers}");
    }

    let valid = set("xtls.example.net", "B.example.org. a.example.org b.example.org");
    w.ok(user_create(Some(2), 1, "ann", "tenantadmin"));
    assert_eq!(
        w.when(Actor::User(user(1), "ann".into()), valid.clone()).unwrap_err().code,
        "forbidden"
    );
    assert_eq!([w.ok(valid.clone()).len(), w.ok(valid).len()], [1, 0]);
    let (_, zone) = w.state.zone_containing("a.xtls.example.net").unwrap();
    assert_eq!(zone.name_servers, ["a.example.org", "b.example.org"]);
    assert_eq!(given_at(10).code(set_zone(1, ZONE)), "feature_level");
}

#[test]
fn only_a_target_of_the_record_publishes_its_challenge() {
    let mut w = with_zone();
    w.ok(record(2, "*.apps.tls.example.net", "mail"));
    w.ok(record(3, "wiki.example.org", "web"));
    w.ok(create_record(2, name_id(4), WIKI, words("web")));
    for (n, name, expected) in [
        (1, WIKI, Ok(1)),
        (1, "WIKI.tls.example.net.", Ok(0)),
        (4, "apps.tls.example.net", Ok(1)),
        (4, "a.apps.tls.example.net", Err("challenge_refused")),
        (4, "*.apps.tls.example.net", Err("challenge_invalid")),
        (4, WIKI, Err("challenge_refused")),
        (4, "mail.tls.example.net", Err("challenge_refused")),
        (2, WIKI, Err("challenge_refused")),
        (1, "wiki.example.org", Err("challenge_refused")),
        (1, ZONE, Err("challenge_refused")),
        (5, WIKI, Err("zone_not_found")),
        (9, WIKI, Err("challenge_refused")),
    ] {
        assert_eq!(publish(&mut w, n, name, 1).map_err(|it| it.code), expected, "{n} {name}");
    }

    for (n, has_wildcard) in [(4, true), (1, false)] {
        let refusal = publish(&mut w, n, "a.apps.tls.example.net", 1).unwrap_err();
        assert_eq!(refusal.detail.contains("order *.apps."), has_wildcard, "{refusal}");
    }

    let web = Actor::Node(node(1), String::new());
    for (name, value) in
        [(WIKI, digest(2)), ("_acme-challenge.wiki.tls.example.net", "v=spf1 -all".into())]
    {
        let request = v1::AcmeChallengeRequest { name: name.into(), value };
        let command = Command::Name(NameCommand::Challenge { node_key: [1; 32], request });
        assert_eq!(w.when(web.clone(), command).unwrap_err().code, "challenge_invalid");
    }
    assert_eq!(w.when(web, challenge([4; 32], WIKI, 2)).unwrap_err().code, "challenge_refused");
    assert_eq!(w.code(challenge([1; 32], WIKI, 2)), "challenge_refused");

    let (node_urls, api_urls) = (words("https://a.wiki.tls.example.net"), Vec::new());
    w.ok(Command::System(SystemCommand::Advertise {
        member: MemberId::FOUNDER,
        node_urls,
        api_urls,
    }));
    assert_eq!(publish(&mut w, 1, WIKI, 2).unwrap_err().code, "zone_conflict");
}

#[test]
fn a_machine_that_took_a_servers_name_gets_no_certificates_until_it_is_accepted() {
    let mut w = with_zone();
    w.ok(delete_node(1));
    w.admit(7, json!({"maxUses": 5}));
    for command in [edit(1, "web", None), record(2, "*.apps.tls.example.net", &node(7).text())] {
        assert_eq!(w.code(command), "name_unaccepted");
    }

    w.ok(record(3, "wiki.example.org", "web"));
    w.ok(Command::Node(NodeCommand::Approve { tenant: tenant(1), id: node(7) }));
    w.ok(edit(1, "web", None));
}

#[test]
fn a_challenge_changes_no_revision_and_wakes_no_agent() {
    let mut w = with_zone();
    let before = w.first_tenant().clone();
    publish(&mut w, 1, WIKI, 1).unwrap();
    w.restart();

    let after = w.first_tenant();
    assert!(
        after.names == before.names && after.nodes == before.nodes && after.record == before.record
    );
    assert_eq!(scopes(&w.state, w.events.last().unwrap()).count(), 0);
    let shown = after.names.get(name_id(1)).unwrap().certificates(after).unwrap();
    assert_eq!((shown.nodes, shown.last_challenge_node), (words("web"), "web".to_owned()));
    assert_eq!(served(&w, WIKI), [digest(1)]);
}

#[test]
fn a_challenge_ends_with_its_entitlement_or_its_lifetime() {
    let endings: [fn(&mut World); 8] = [
        |w| w.now_ms += CHALLENGE_LIFETIME_MS,
        |w| drop(w.ok(update(1, json!({"status": "disabled"})))),
        |w| drop(w.ok(delete_node(1))),
        |w| drop(w.ok(edit(1, "mail", None))),
        |w| drop(w.ok(delete(1))),
        |w| w.admit(6, json!({"node": "web"})),
        |w| drop([w.ok(set_zone(1, "b.example.net")), w.ok(set_zone(1, ZONE))]),
        |w| drop(w.ok(Command::Tenant(TenantCommand::RemoveZone { id: tenant(1) }))),
    ];
    for (n, end) in endings.into_iter().enumerate() {
        let mut w = with_zone();
        publish(&mut w, 1, WIKI, 1).unwrap();
        w.ok(edit(1, "web mail", Some("an edit keeps it")));
        assert_eq!(served(&w, WIKI), [digest(1)]);
        end(&mut w);
        w.restart();
        assert_eq!(served(&w, WIKI), [""; 0], "ending {n}");
    }
}

#[test]
fn a_challenge_does_not_return_with_its_entitlement() {
    let set_status = |status: &str| update(1, json!({"status": status}));
    let web = node(1).text();
    for [end, restore] in [
        [edit(1, "mail", None), edit(1, &web, None)],
        [delete(1), record(1, WIKI, &web)],
        [set_status("disabled"), set_status("active")],
        [set_user(1, false), set_user(1, true)],
    ] {
        let mut w = with_zone();
        w.ok(user_create(Some(1), 1, "ann", "member"));
        w.ok(update(1, json!({"owner": "ann"})));
        publish(&mut w, 1, WIKI, 1).unwrap();
        w.ok(end.clone());
        w.restart();
        w.ok(restore);
        publish(&mut w, 1, WIKI, 2).unwrap();
        assert_eq!(served(&w, WIKI), [digest(2)], "{end:?}");
    }
}

#[test]
fn a_busy_node_reaches_its_own_limit_and_displaces_no_other() {
    let mut w = with_zone();
    w.ok(edit(1, "web mail", None));
    publish(&mut w, 4, WIKI, 999).unwrap();
    for value in 0..HOURLY_MAX as u64 {
        w.now_ms += 1_000;
        publish(&mut w, 1, WIKI, value).unwrap();
    }
    w.restart();
    let values = served(&w, WIKI);
    assert!(
        values.len() == VALUES_MAX && values.contains(&digest(999)) && values.contains(&digest(59))
    );

    let refusal = publish(&mut w, 1, WIKI, 60).unwrap_err();
    assert!(
        refusal.code == "challenge_limit" && refusal.detail.ends_with("in 60 min"),
        "{refusal}"
    );
    publish(&mut w, 4, WIKI, 61).unwrap();
    w.now_ms += 3_600_000 - 59_000;
    publish(&mut w, 1, WIKI, 62).unwrap();
    assert_eq!(publish(&mut w, 1, WIKI, 63).unwrap_err().code, "challenge_limit");
}

#[test]
fn a_restore_lists_the_edit_that_took_certificates_from_a_node() {
    for (to, is_listed) in [("mail", true), ("web mail", false), ("web", false)] {
        let mut w = with_zone();
        let backup = w.state.clone();
        let events = w.ok(edit(1, to, None));
        let mut lost = LostRestrictions::new(&w.state, &backup);
        assert_eq!(lost.observe(&backup, &events[0], &w.state), is_listed, "{to}");
    }
}

const ZONES: [&str; 3] = [ZONE, "b.example.net", "a.tls.example.net"];
const NAMES: [&str; 4] = [WIKI, ZONE, "a.tls.example.net", "wiki.b.example.net"];

/// The guarantee, read from the API's forms.
fn is_entitled(state: &State, id: NodeId, node_key: WgKey, name: &str) -> bool {
    let Some((tenant, node)) = state.node_find(id) else { return false };
    let is_in_zone = tenant
        .zone
        .as_ref()
        .is_some_and(|zone| format!(".{name}").ends_with(&format!(".{}", zone.name)));
    let mut records = tenant.names.records().map(|it| it.to_record_proto(tenant));
    let is_target = records
        .any(|it| it.name.trim_start_matches("*.") == name && it.node_ids.contains(&id.text()));
    is_in_zone
        && is_target
        && node.status == Status::Active
        && !node.is_device()
        && node.wg_key == node_key
}

/// Runs a random command of an administrator, which may be refused.
fn administer(w: &mut World, rng: &mut Rng, step: u128, earlier: &[State]) {
    let t = 1 + u128::from(rng.one_in(4));
    let own = w.state.tenants[&tenant(t)].clone();
    let Some(target) = rng.pick(own.nodes.values()).map(|it| Node::clone(it)) else { return };
    let id = rng.pick(Vec::from_iter(own.names.iter()).iter()).map(|it| it.id).unwrap_or_default();
    let to = vec![target.id.text()];
    let change = |fields| {
        let request = serde_json::from_value(fields).unwrap();
        Command::Node(NodeCommand::Change { tenant: tenant(t), id: target.id, request })
    };
    let command = match rng.below(16) {
        0 => set_zone(t, rng.pick(ZONES.iter()).unwrap()),
        1..=5 => {
            let name = format!(
                "{}{}",
                if rng.one_in(3) { "*." } else { "" },
                rng.pick(NAMES.iter()).unwrap()
            );
            create_record(t, name_id(100 + step), &name, to)
        }
        6 | 7 => {
            let request = v1::DnsNameUpdateRequest { to, description: None };
            Command::Name(NameCommand::UpdateRecord { tenant: tenant(t), id, request })
        }
        8 => Command::Name(NameCommand::Delete { tenant: tenant(t), id }),
        9 | 10 => change(json!({"status": if rng.one_in(3) { "disabled" } else { "active" }})),
        11 => change(json!({"name": "wiki"})),
        12 if rng.one_in(3) => {
            Command::Node(NodeCommand::Delete { tenant: tenant(t), id: target.id })
        }
        12 => {
            let _ = w.when(Actor::System, token_with(10 + step, json!({"node": &*target.name})));
            let _ = w.register(machine_with_token(10 + step));
            return;
        }
        _ => {
            let wanted = diff(&w.state, rng.pick(earlier.iter()).unwrap(), tenant(t));
            let scope = RevertScope::Command { force: true };
            let plan = plan_revert(
                &w.state,
                &w.context(),
                tenant(t),
                wanted,
                scope,
                &Intent::naming_all(),
            );
            let Ok(plan) = plan else { return };
            let origin = Origin::RevertTo(Seq(1));
            Command::Change(ChangeCommand::Apply { tenant: tenant(t), origin, set: plan.to_set() })
        }
    };
    let _ = w.when(Actor::System, command);
}

#[test]
fn every_served_value_belongs_to_an_active_target_in_the_tenant_of_the_zone_in_soak() {
    let (mut accepted, mut ended_early) = (0, 0);
    for seed in 0..12 {
        let (mut w, mut rng) = (with_zone(), Rng(seed));
        let mut earlier = vec![w.state.clone()];
        let mut published = Vec::new();
        for step in 0..120 {
            w.now_ms += 60_000;
            administer(&mut w, &mut rng, step, &earlier);
            earlier.push(w.state.clone());
            if rng.one_in(20) {
                w.restart();
            }

            let caller = Node::clone(rng.pick(Vec::from_iter(w.state.nodes()).iter()).unwrap());
            let name = *rng.pick(NAMES.iter()).unwrap();
            let command = challenge(caller.wg_key, name, step as u64);
            let is_accepted = w.when(Actor::Node(caller.id, "web".into()), command).is_ok();
            assert_eq!(
                is_accepted,
                is_entitled(&w.state, caller.id, caller.wg_key, name),
                "{seed}.{step}"
            );
            assert_eq!(
                served(&w, name).contains(&digest(step as u64)),
                is_accepted,
                "{seed}.{step}"
            );
            accepted += usize::from(is_accepted);
            published.extend(is_accepted.then_some((digest(step as u64), name, caller, w.now_ms)));

            published.retain(|(.., time_ms)| w.now_ms - time_ms < CHALLENGE_LIFETIME_MS);
            published.iter().for_each(|(value, name, ..)| {
                ended_early += usize::from(!served(&w, name).contains(value))
            });
            for name in NAMES {
                for value in served(&w, name) {
                    let mut owners = published.iter().filter(|it| it.0 == value && it.1 == name);
                    let is_legitimate =
                        owners.any(|(_, _, it, _)| is_entitled(&w.state, it.id, it.wg_key, name));
                    assert!(is_legitimate, "{seed}.{step}: {value} for {name}");
                }
            }
        }
    }
    assert!(accepted > 40 && ended_early > 20, "{accepted} accepted, {ended_early} ended early");
}
