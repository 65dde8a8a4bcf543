//! Disabled rules and descriptions: their effect, their storage, and requests that omit them.

use crate::Command;
use crate::change::ChangeCommand;
use crate::event::{LEVEL_10, LEVEL_11, timestamp};
use crate::group::GroupCommand;
use crate::id::Seq;
use crate::policy::{Policy, PolicyCommand};
use crate::testing::policy::{
    DBA, changed, request, rule, set_disabled, set_rules, set_ssh_rules, ssh_section,
    update_command, world,
};
use crate::testing::{World, given_at, tenant};
use cvlan_proto::v1;
use serde_json::{Value, from_value, json};

const DB: &str = "db allow tcp/5432 from group:dba to tag:db";
const CI: &str = "ci deny all from tag:ci to any";
const SHELL: &str = "shell as root from tag:ci to tag:db";

fn update(w: &World, request: Value) -> Command {
    update_command(w, &from_value(request).unwrap()).unwrap()
}

fn all_disabled() -> World {
    let mut w = world();
    set_rules(&mut w, &[DB, CI]);
    set_ssh_rules(&mut w, &[SHELL]);
    for name in ["db", "ci", "shell"] {
        w.ok(set_disabled(&w, name, true));
    }
    w
}

fn enabled(policy: &Policy) -> String {
    let rules = policy.rules.values().map(|it| &*it.name);
    Vec::from_iter(rules.chain(policy.ssh.iter().map(|it| &*it.name))).join(" ")
}

#[test]
fn disabling_the_only_rule_closes_the_network() {
    let mut w = world();
    w.ok(set_disabled(&w, "within-cvlan", true));
    w.restart();
    assert_eq!(enabled(w.first_tenant().rules().unwrap()), "");
    assert!(w.ok(set_disabled(&w, "within-cvlan", true)).is_empty());
    w.ok(set_disabled(&w, "within-cvlan", false));
    assert_eq!(enabled(w.first_tenant().rules().unwrap()), "within-cvlan");
}

#[test]
fn a_whole_policy_without_the_field_keeps_only_allow_rules_of_the_same_name_disabled() {
    let w = all_disabled();
    let before = w.first_tenant().policy();
    for (rules, ssh, expected) in [
        ([DB, CI], None, "ci"),
        ([DB, CI], Some(SHELL), "ci"),
        (["db allow all from any to any", CI], Some("shell as x from any to any"), "ci"),
        ([DB, "ci deny tcp from any to any"], None, "ci"),
        (["db deny all from any to any", "ci allow all from any to any"], None, "db"),
        ([DB, "new deny all from tag:ci to any"], None, "new"),
        ([DB, "new allow tcp/5432 from group:dba to tag:db"], None, "new"),
        ([DB, CI], Some("new as root from tag:ci to tag:db"), "ci new"),
    ] {
        let mut request = request(&rules);
        request.ssh = ssh.and_then(|it| ssh_section(&[it]));
        assert_eq!(enabled(&changed(&w, &before, &request).unwrap()), expected, "{request:?}");
    }
}

#[test]
fn a_deny_rule_from_before_the_upgrade_stays_disabled_until_it_is_changed() {
    let mut w = given_at(LEVEL_11);
    set_rules(&mut w, &[CI]);
    w.ok(set_disabled(&w, "ci", true));
    w.raise_level();
    let enabled_by = |w: &World, text| {
        enabled(&changed(w, &w.first_tenant().policy(), &request(&[text, OTHER])).unwrap())
    };
    const OTHER: &str = "other allow tcp/22 from any to any";
    assert_eq!(enabled_by(&w, CI), "other");
    w.ok(update(&w, json!({"setRules": [rule(OTHER)]})));
    w.restart();
    assert_eq!(enabled_by(&w, CI), "other");
    assert_eq!(enabled_by(&w, "ci deny tcp from tag:ci to any"), "other ci");
    w.ok(set_disabled(&w, "ci", false));
    w.ok(set_disabled(&w, "ci", true));
    assert_eq!(enabled_by(&w, CI), "other ci");
}

#[test]
fn an_import_that_could_move_a_switch_is_refused() {
    // The entry for tag:b is disabled. `None` is a refusal.
    let rows = [
        ("a b c", Some("1 3")),
        ("a b c d", Some("1 3 4")),
        ("d b", Some("1")),
        ("a", Some("1")),
        ("d a b c", None),
        ("a d c", None),
        ("b c", None),
        ("b", None),
    ];
    for section in ["acl-", "grant-1-", "ssh-"] {
        let import = |tags: &str| {
            let effect = if section == "ssh-" { "as root" } else { "allow tcp/22" };
            let line = |(tag, number)| format!("{section}{number} {effect} from tag:{tag} to any");
            let lines = Vec::from_iter(tags.split(' ').zip(1..).map(line));
            let lines = Vec::from_iter(lines.iter().map(String::as_str));
            let (rules, ssh) = lines.split_at(if section == "ssh-" { 0 } else { lines.len() });
            v1::PolicySetRequest { ssh: ssh_section(ssh), ..request(rules) }
        };
        let w = world();
        let mut first = import("a b c");
        first.rules.iter_mut().skip(1).take(1).for_each(|it| it.disabled = Some(true));
        let ssh = first.ssh.iter_mut().flat_map(|it| &mut it.items);
        ssh.skip(1).take(1).for_each(|it| it.disabled = Some(true));
        let before = changed(&w, &Policy::default(), &first).unwrap();
        let before = Policy { revision: Seq(1), ..before };

        for (tags, expected) in rows {
            let after = changed(&w, &before, &import(tags));
            let found = after.as_ref().ok().map(|it| enabled(it).replace(section, ""));
            assert_eq!(found.as_deref(), expected, "{section} {tags}");
            assert!(after.err().is_none_or(|it| it.detail.contains(&format!("delete {section}2"))));
        }

        let mut stated = import("b");
        stated.rules.iter_mut().for_each(|it| it.disabled = Some(true));
        stated.ssh.iter_mut().flat_map(|it| &mut it.items).for_each(|it| it.disabled = Some(true));
        assert_eq!(enabled(&changed(&w, &before, &stated).unwrap()), "");
    }
}

#[test]
fn an_update_without_the_field_enables_a_deny_but_no_allow() {
    let wide = |name: &str| rule(&format!("{name} allow all from any to any"));
    let renamed = |is_disabled| v1::PolicyRule { disabled: Some(is_disabled), ..wide("new") };
    let mut stated = rule(DB);
    stated.disabled = Some(false);
    for (request, expected) in [
        (json!({"setRules": [wide("db")]}), ""),
        (json!({"setRules": [rule(&DB.replacen("db", "", 1))]}), ""),
        (json!({"removeRules": ["db"], "addRules": [wide("db")]}), ""),
        (json!({"removeRules": ["db"], "addRules": [renamed(true)]}), ""),
        (json!({"removeRules": ["db"], "addRules": [renamed(false)]}), "new"),
        (json!({"setRules": [rule(CI)]}), "ci"),
        (json!({"setRules": [rule(&CI.replacen("ci", "", 1))]}), "ci"),
        (json!({"removeRules": ["ci"], "addRules": [rule(&CI.replacen("ci", "new", 1))]}), "new"),
        (json!({"setSsh": ssh_section(&[&SHELL.replace("shell", "")])}), ""),
        (json!({"setSsh": ssh_section(&["shell as x from any to any"])}), ""),
        (json!({"editRules": [{"name": "db", "description": "x"}]}), ""),
        (json!({"addRules": [wide("new")]}), "new"),
        (json!({"setRules": [stated]}), "db"),
    ] {
        let mut w = all_disabled();
        w.ok(update(&w, request.clone()));
        assert_eq!(enabled(&w.first_tenant().policy()), expected, "{request}");
    }
}

#[test]
fn a_rejection_names_its_cause() {
    let w = all_disabled();
    for (request, cause) in [
        (
            json!({"removeRules": ["db"], "addRules": [rule("new allow all from any to any")]}),
            "policy enable db",
        ),
        (
            json!({"removeSsh": ["shell"], "setSsh": ssh_section(&["new as x from any to any"])}),
            "policy ssh enable shell",
        ),
        (json!({"addRules": [rule(DB)]}), "exists"),
        (json!({"editSsh": [{"name": "db"}]}), "not found"),
        (json!({"editRules": [{"name": "db", "description": "a\nb"}]}), "line break"),
        (json!({"editRules": [{"name": "db", "description": "a\u{202e}b"}]}), "U+202E"),
        (json!({"editSsh": [{"name": "shell", "description": "a".repeat(1025)}]}), "1024"),
    ] {
        let detail = update_command(&w, &from_value(request).unwrap()).unwrap_err().detail;
        assert!(detail.contains(cause), "{detail}");
    }
}

#[test]
fn a_description_stays_until_it_is_replaced_or_moves() {
    let mut w = world();
    set_rules(&mut w, &[DB]);
    w.ok(update(&w, json!({"editRules": [{"name": "db", "description": "why"}]})));
    for (stated, expected) in
        [([None, None], "why|"), ([Some(""), None], "|"), ([None, Some("why")], "|why")]
    {
        let mut request = request(&["db allow all from any to any", CI]);
        for (rule, text) in request.rules.iter_mut().zip(stated) {
            rule.description = text.map(str::to_owned);
        }
        let after = changed(&w, &w.first_tenant().policy(), &request).unwrap();
        assert_eq!(
            Vec::from_iter(after.all_rules().map(|it| &*it.description)).join("|"),
            expected
        );
    }
}

#[test]
fn a_rollback_disables_a_rule_again() {
    for name in ["db", "shell"] {
        let mut w = all_disabled();
        let command = set_disabled(&w, name, false).into();
        w.ok(Command::Change(ChangeCommand::Pending { within_s: 10, command }));
        w.restart();
        assert_eq!(enabled(&w.first_tenant().policy()), name);
        w.ok(Command::Policy(PolicyCommand::Confirm { tenant: tenant(1), take_back: true }));
        let policy = w.first_tenant().policy();
        assert_eq!((policy.disabled_rules.len(), policy.disabled_ssh.len()), (2, 1));
    }
}

#[test]
fn a_disabled_rule_holds_its_group_until_it_expires() {
    let mut w = all_disabled();
    let mut brief = rule(DB);
    brief.until = Some(timestamp(w.now_ms + 1000));
    w.ok(update(&w, json!({"setRules": [brief]})));
    let delete = || Command::Group(GroupCommand::Delete { tenant: tenant(1), id: DBA });
    assert_eq!(w.code(delete()), "group_in_use");

    w.now_ms = w.first_tenant().policy().next_due_ms().unwrap();
    w.ok(Command::Policy(PolicyCommand::Expire { tenant: tenant(1) }));
    w.ok(delete());
    assert_eq!(w.first_tenant().policy().disabled_ssh.len(), 1);
}

#[test]
fn both_fields_need_level_11() {
    let mut w = World { level: LEVEL_10, ..world() };
    set_ssh_rules(&mut w, &[SHELL]);
    for (list, name) in [("editRules", "within-cvlan"), ("editSsh", "shell")] {
        assert_eq!(w.code(set_disabled(&w, name, true)), "feature_level");
        let describe = update(&w, json!({list: [{"name": name, "description": "x"}]}));
        assert_eq!(w.code(describe), "feature_level");
    }
}
