//! A file is applied, commands edit the tenant, and a commit edits the file. The result must respect both sides.

mod upgrade;

use super::tests::{Documents as _, add_office, request};
use cvlan_core::change::{ChangeCommand, Origin};
use cvlan_core::group::GroupCommand;
use cvlan_core::id::Seq;
use cvlan_core::policy::analysis::merge::check_merge;
use cvlan_core::rng::Rng;
use cvlan_core::rules::{LEVEL_10, LEVEL_11};
use cvlan_core::settings::{Doubt, Lookup, RESTRICTION_REMEDY, Surplus};
use cvlan_core::testing::{World, given_at, policy, tenant};
use cvlan_core::{Command, State};
use cvlan_proto::v1;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const NODES: [&str; 3] = ["web", "printer", "tv"];

/// Statements, separated by `; `: a rule, an SSH rule, `service NAME PORTS`, `subnet NAME PREFIX`, `group NAME NODES`,
/// `tags NODE TAGS`, `owners TAG SELECTORS`, `routers MODE`, or `route PREFIX in|out`. A rule that ends in ` briefly` expires.
/// `unpruned` leaves the routes alone that the file lacks.
fn file(text: &str) -> v1::ApplyRequest {
    let mut settings = json!({"groups": {}, "routes": [], "policy": {"rules": [], "services": [], "ssh": {"items": []}, "subnets": {"items": []}}});
    NODES.iter().for_each(|it| settings["nodes"][format!("net/{it}")] = json!({"tags": []}));
    let mut pruned: &[&str] = &["routes", "groups"];
    let list = |text: &str| Vec::from_iter(text.split_terminator(',').map(str::to_owned));
    for line in text.split("; ").filter(|it| !it.is_empty()) {
        let mut push = |path, value: Value| {
            settings.pointer_mut(path).unwrap().as_array_mut().unwrap().push(value)
        };
        match Vec::from_iter(line.split(' '))[..] {
            ["service", name, ports] => {
                push("/policy/services", json!({"name": name, "ports": list(ports)}))
            }
            ["subnet", name, prefix] => {
                push("/policy/subnets/items", json!({"name": name, "prefixes": [prefix]}))
            }
            ["route", prefix, mode] => push(
                "/routes",
                json!({"prefix": prefix, "via": "net/web", "masquerade": false, "inbound": mode == "in"}),
            ),
            ["group", name, nodes] => {
                settings["groups"][name] = json!({"nodes": Vec::from_iter(nodes.split_terminator(',').map(|it| format!("net/{it}")))})
            }
            ["tags", node, tags] => {
                settings["nodes"][format!("net/{node}")] = json!({"tags": list(tags)})
            }
            ["owners", tag, owners] => {
                settings["policy"]["tagOwners"] =
                    json!({"items": [{"name": tag, "owners": list(owners)}]})
            }
            ["unpruned"] => pruned = &["groups"],
            ["routers", mode] => settings["policy"]["routers"] = json!(mode),
            [_, "as", ..] => push("/policy/ssh/items", json!(policy::ssh_rule(line))),
            _ => {
                let mut rule = json!(policy::rule(line));
                if line.ends_with(" briefly") {
                    rule["until"] = json!("2100-01-01T00:00:00Z");
                }
                push("/policy/rules", rule);
            }
        }
    }
    request(settings, pruned)
}

/// What shows the versions that the commands have replaced.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Evidence {
    Log,
    /// The log is trimmed.
    Ledger,
    /// The log was trimmed after the upgrade to level 11, which followed the commands.
    Replay,
    /// It was trimmed before that upgrade.
    None,
}

struct Pipeline {
    world: World,
    evidence: Evidence,
    /// The state before each command, by its first event.
    history: BTreeMap<Seq, State>,
    refuses_unchecked: bool,
    /// The notes `restriction_unchecked` of the last commit.
    unchecked: Vec<v1::ChangeNote>,
}

impl Pipeline {
    fn new(first: &str) -> Self {
        Self::with(Evidence::Log, first)
    }

    fn with(evidence: Evidence, first: &str) -> Self {
        let level =
            if matches!(evidence, Evidence::Replay | Evidence::None) { LEVEL_10 } else { LEVEL_11 };
        Self::at(level, evidence, first)
    }

    fn at(level: u32, evidence: Evidence, first: &str) -> Self {
        let mut world = add_office(given_at(level));
        world.apply_document(&file(first));
        Self {
            world,
            history: BTreeMap::new(),
            evidence,
            refuses_unchecked: true,
            unchecked: Vec::new(),
        }
    }

    fn command(&mut self, text: &str) {
        let items = self.world.plan(tenant(1), &file(text), true).unwrap().items;
        if self.evidence == Evidence::Log {
            self.history.insert(Seq(self.world.seq + 1), self.world.state.clone());
        }
        let set = v1::ChangeSet { items, basis: None };
        let origin = Origin::RevertTo(Default::default());
        self.world.ok(Command::Change(ChangeCommand::Apply { tenant: tenant(1), origin, set }));
    }

    fn upgrade(&mut self) {
        self.world.raise_level();
        if self.evidence == Evidence::Replay {
            self.world.complete_ledgers();
        }
    }

    /// Runs the controller's checks, and applies the file.
    fn commit(&mut self, text: &str) -> Result<(), String> {
        if self.world.state.system.feature_level < LEVEL_11 {
            self.upgrade();
        }
        let file = v1::ApplyRequest { keep_restrictions: Some(true), ..file(text) };
        let mut plan = self.world.plan(tenant(1), &file, true).map_err(|it| it.detail)?;
        let before = |edit: Seq| {
            Some((
                edit,
                Lookup::new(self.history.range(..=edit).next_back()?.1, tenant(1)).unwrap(),
            ))
        };
        for (edit, earlier) in (1..=self.world.seq).rev().map(Seq).filter_map(before) {
            plan.surpluses.retain_mut(|it| !it.is_explained_before(edit, earlier));
        }
        let mut doubts = Vec::from_iter(plan.surpluses.iter().map(Surplus::conclude));
        if let Some(mut merge) = plan.merge.take() {
            while let Some((edit, earlier)) = merge.next_edit().and_then(before) {
                merge.rewind(edit, earlier.tenant);
            }
            doubts.extend(check_merge(merge).transpose());
        }
        let doubts: Result<_, _> = doubts.into_iter().collect();
        let notes = doubts.and_then(|it| Doubt::into_notes(it, self.refuses_unchecked));
        self.unchecked = notes.map_err(|it| it.detail)?;
        let apply =
            ChangeCommand::Apply { tenant: tenant(1), origin: Origin::Apply, set: plan.to_set() };
        self.world.ok(Command::Change(apply));
        Ok(())
    }
}

/// `OLD>NEW` replaces text, and `+LINE` appends a statement. ` & ` separates edits.
fn edited(text: &str, edits: &str) -> String {
    edits.split(" & ").fold(text.to_owned(), |text, edit| match edit.split_once('>') {
        Some((old, new)) => {
            assert!(text.contains(old), "{old} in {text}");
            text.replace(old, new)
        }
        None => format!("{text}; {}", edit.trim_start_matches('+')),
    })
}

/// The commands edit the first file one after the other. The commit edits the first file too.
fn refusal(evidence: Evidence, first: &str, commands: &[&str], commit: &str) -> Option<String> {
    let mut pipeline = Pipeline::with(evidence, first);
    let mut text = first.to_owned();
    for command in commands {
        text = edited(&text, command);
        pipeline.command(&text);
    }
    pipeline.commit(&edited(first, commit)).err()
}

const RULE: &str = "old allow 22,80 from tag:a to any";
const UNRELATED: &str = "+dns allow udp/53 from node:tv to node:web";

#[test]
fn an_indirect_edit_undoes_the_restriction_of_neither_side_in_soak() {
    const OPEN: &str = "r allow tcp from any to any; service admin 22,3389; subnet lab 192.168.7.0/24; route 192.168.7.0/24 in";
    const DENY: &str = "+no deny admin from node:tv to node:web";
    const MEMBERS: &str =
        "r allow 22 from group:ops,tag:a to node:web; group ops tv,web; tags printer a";
    const SSH: &str = "old as root,deploy from node:tv to node:web";
    const SERVICE: &str = "r allow db,22 from tag:a to any; service db 5432";
    const GROUP: &str = "old allow 22 from group:ops to node:web; group ops tv";
    const DENIED: &str =
        "r allow tcp from any to any; service admin 22,3389; no deny admin from node:tv to any";
    const TWO: &str = "one allow 1 from tag:a to any; two allow 2 from tag:a to any";
    // The first file, the commands, the commit, and the refused access.
    let rows: [(&str, &[&str], &str, &str); 37] = [
        (OPEN, &[DENY, "no deny admin from node:tv to node:web>", DENY], "22,3389>22", "tcp/3389"),
        (
            GROUP,
            &["ops tv>ops printer", "old allow 22 from group:ops to node:web; group ops printer>"],
            "+new allow 22 from node:tv to node:web",
            "tcp/22",
        ),
        (
            GROUP,
            &["old allow 22 from group:ops to node:web; group ops tv>"],
            "+new allow 22 from node:tv to node:web",
            "tcp/22",
        ),
        (DENIED, &["deny admin>deny admin,23"], "deny admin>deny admin,23 & 22,3389>22", ""),
        (
            TWO,
            &["one allow 1 from tag:a to any>", "two allow 2 from tag:a to any>"],
            "+new allow 2 from tag:a to any",
            "tcp/2",
        ),
        (OPEN, &[" in> out"], "/24 in>/25 in", "tcp from addresses in 192.168.7.0/25"),
        (OPEN, &[" in> out"], "/24 in>/25 out", ""),
        (OPEN, &[" in> out"], "+route 192.168.8.0/24 in", ""),
        (
            OPEN,
            &["route 192.168.7.0/24 in>"],
            "7.0/24 in>0.0/16 out & +unpruned",
            "to addresses in 192.168.7.0/24",
        ),
        (OPEN, &[DENY], "22,3389>22", "tcp/3389 from node:tv to node:web. An earlier command"),
        (OPEN, &[DENY], "22,3389>22,23,3389", ""),
        (
            OPEN,
            &["+no deny 22 from any to subnet:lab"],
            "lab 192.168.7.0/24>lab 192.168.7.0/25",
            "tcp/22",
        ),
        ("service admin 22,3389", &[DENY], "22,3389>22 & +r allow tcp from any to any", "tcp/3389"),
        (RULE, &["22,80>80"], "old>new", "tcp/22 from a future node that matches tag:a"),
        (RULE, &["22,80>80"], "old allow 22,80>new allow 80", ""),
        (RULE, &["22,80>80"], "old allow 22,80 from tag:a>other allow 22 from tag:b", ""),
        (RULE, &["22,80>80"], "+split allow 22 from tag:a to any", "tcp/22"),
        (RULE, &["22,80>80"], "22,80>80,443 & +split allow 22 from tag:a to any", "tcp/22"),
        (RULE, &["22,80>80"], "22,80>80 & :a>:a,tag:b & +new allow 22 from tag:a to any", ""),
        (RULE, &["22,80>80"], "22,80>80 & :a>:a,tag:b", ""),
        (RULE, &["22,80>80"], "+tls allow 443 from tag:a to any", ""),
        (RULE, &["22,80>80,443"], "+", ""),
        (RULE, &["22,80>80", "80>81"], "old allow 22,80>new allow 22", "tcp/22"),
        (RULE, &["any>any briefly"], "old>new", "tcp/22, tcp/80"),
        (
            RULE,
            &["old allow 22,80 from tag:a to any>"],
            "+new allow 22,80 from tag:a to any",
            "tcp/22, tcp/80",
        ),
        (RULE, &["+sos allow all from any to any", "sos allow all from any to any>"], "80>81", ""),
        ("", &[RULE, "22,80>80"], "+new allow 22,80 from tag:a to any", "tcp/22"),
        (RULE, &["22,80>80", "+freeze deny tcp from any to any"], "old>new", "tcp/22"),
        ("", &[RULE, "old allow 22,80 from tag:a to any>"], "+new allow 80 from tag:a to any", ""),
        ("old as own-name,git from any to node:web", &["own-name,>"], "old>new", "own-name"),
        (SERVICE, &["db,22>5432"], "5432>6432", "alone would block"),
        (MEMBERS, &["tv,web>web"], "ops>sre", "tcp/22 from node:tv"),
        (MEMBERS, &["tags printer a>"], "tag:a>tag:b & printer a>printer a,b", "from node:printer"),
        (
            MEMBERS,
            &["+no deny 22 from group:ops to any"],
            "tv,web>web & +tags tv a",
            "from node:tv",
        ),
        (SSH, &["root,>"], "old>new", "SSH logins as root"),
        (SSH, &["root,>"], "old as root,>new as ", ""),
        (SSH, &["web>web check 1h"], "old>new", "(without `check`)"),
    ];
    for (first, commands, commit, refused) in rows {
        for (commit, refused) in [(commit, refused), ("+", ""), (UNRELATED, "")] {
            for evidence in [Evidence::Log, Evidence::Ledger, Evidence::Replay] {
                // That account needs level 11.
                if evidence == Evidence::Replay && first.contains("own-name") {
                    continue;
                }
                let detail = refusal(evidence, first, commands, commit).unwrap_or_default();
                let is_expected =
                    detail.contains(refused) && detail.is_empty() == refused.is_empty();
                assert!(detail.is_empty() || detail.ends_with(RESTRICTION_REMEDY), "{detail}");
                assert!(is_expected, "{evidence:?} | {first} | {commands:?} | {commit}: {detail}");
            }
        }
    }
}

#[test]
fn a_file_may_remove_what_a_command_has_removed_too() {
    const ALLOW: &str = "r allow 22,80,443 from tag:a,tag:b to any; service tls 443";
    const DENY: &str = "r deny 22,80 from tag:a to any";
    const SSH: &str = "r as root,deploy from tag:a to node:web";
    // The first file, the command, the commit, and whether it is refused.
    let rows = [
        (ALLOW, "22,80,443>80,8080", ",443>", false),
        (ALLOW, "22,80,443>80,8080 & ,tag:b>", ",tag:b>", false),
        (SSH, "root,> & tag:a>tag:b", "root,>", false),
        (ALLOW, "22,80,443>80,8080", ",80,443>", true),
        (ALLOW, "22,80,443>80,400-500", ",443>", true),
        (ALLOW, "22,80,443>80,tls", ",443>", true),
        (ALLOW, "22,> & tag:b>node:tv", ",tag:b>", true),
        (DENY, "22,80>22,23 & tag:a>tag:a,tag:b", "tag:a>tag:a,tag:b", true),
    ];
    for (first, command, commit, is_refused) in rows {
        let mut pipeline = Pipeline::new(first);
        pipeline.command(&edited(first, command));
        let kept = pipeline.world.exported().policy;
        let result = pipeline.commit(&edited(first, commit));
        assert_eq!(result.is_err(), is_refused, "{command} | {commit}: {result:?}");
        assert_eq!(pipeline.world.exported().policy, kept, "{command} | {commit}");
    }
}

#[test]
fn one_commit_that_has_the_edits_gives_the_result_of_two() {
    const MEMBERS: &str = "r allow 22 from group:ops,tag:a to node:web; group ops web";
    const TRIED: &str = "+try allow 8080 from any to node:web";
    const GRANT: &str = "+new allow 22,8080 from any to node:web";
    // The first file, the commands, and what the commit changes beyond them.
    let rows: [(&str, &[&str], &str); 11] = [
        (RULE, &[TRIED, "; try allow 8080 from any to node:web>"], GRANT),
        (RULE, &[TRIED, "8080>22", "; try allow 22 from any to node:web>"], GRANT),
        (RULE, &["old allow 22,80 from tag:a to any>"], GRANT),
        (RULE, &["22,80>80"], GRANT),
        (RULE, &["tag:a>tag:b"], "22,80>22,80,443 & +new allow 22 from tag:a to any"),
        ("old allow all from any to any", &["old allow all from any to any>"], GRANT),
        ("old as root,git from any to node:web", &["root,>"], "+new as root from any to node:web"),
        (MEMBERS, &["ops web>ops web,tv", "web,tv>web"], "22 from group:ops,tag:a>22,23 from any"),
        (MEMBERS, &["+tags tv a", "; tags tv a>"], GRANT),
        ("r allow 22 from group:ops to node:web; group ops tv,web", &["tv,>"], GRANT),
        ("r allow db from any to node:web; service db 22,80", &["22,>"], GRANT),
    ];
    for (first, commands, commit) in rows {
        for evidence in [Evidence::Log, Evidence::Ledger, Evidence::Replay, Evidence::None] {
            let mut pipeline = Pipeline::with(evidence, first);
            let mut text = first.to_owned();
            for command in commands {
                text = edited(&text, command);
                pipeline.command(&text);
            }
            let text = edited(&text, commit);
            assert_eq!(pipeline.commit(&text), Ok(()), "{evidence:?} | {commands:?}");
            assert_eq!(pipeline.world.plan(tenant(1), &file(&text), true).unwrap().items, []);
        }
    }
}

/// A commit that adds a tried rule under its name equals an export from before the rule's deletion.
#[test]
fn a_deleted_rule_returns_under_its_name_only_after_the_remedy() {
    let with_rule = edited(RULE, "+try allow 8080 from any to node:web");
    let mut pipeline = Pipeline::new(RULE);
    pipeline.command(&with_rule);
    pipeline.command(RULE);
    for (text, rules) in [(&*with_rule, 1), (RULE, 1), (&*with_rule, 2)] {
        assert_eq!(pipeline.commit(text), Ok(()));
        assert_eq!(pipeline.world.first_tenant().policy().rules.len(), rules);
    }
}

#[test]
fn a_refusal_names_the_rename_of_a_group() {
    let first = "r allow 22 from group:ops to node:web; group ops tv";
    let mut pipeline = Pipeline::with(Evidence::Ledger, first);
    let id = pipeline.world.first_tenant().group_find("ops").unwrap().id;
    let request = v1::GroupUpdateRequest { name: Some("sre".to_owned()), ..Default::default() };
    pipeline.world.ok(Command::Group(GroupCommand::Update { tenant: tenant(1), id, request }));
    let detail = pipeline.commit(first).unwrap_err();
    assert!(detail.contains("renamed a group of this rule to sre"), "{detail}");
}

#[test]
fn trimmed_history_refuses_a_rename_but_no_unrelated_grant() {
    let mut pipeline = Pipeline::with(Evidence::None, RULE);
    pipeline.command(&edited(RULE, "22,80>80"));
    assert!(pipeline.commit(&edited(RULE, "old>new")).unwrap_err().contains("too old"));
    assert!(pipeline.commit(&edited(RULE, "+copy allow 22 from tag:a to any")).is_err());
    assert_eq!(pipeline.commit(&edited(RULE, UNRELATED)), Ok(()));
}

#[test]
fn an_unrecorded_edit_refuses_its_access_until_the_file_has_the_edit() {
    const SERVICE: &str = "r allow db from tag:a to any; service db 22,80";
    const SUBNET: &str = "r allow 22 from tag:a to subnet:lab; subnet lab 192.168.7.0/24";
    const ROUTE: &str = "r allow 22 from any to any; route 192.168.7.0/24 in";
    const SSH: &str = "old as root,deploy from node:tv to node:web";
    const GRANT: &str = "+new allow 22 from tag:a to any";
    // The first file, the command, and the grant of the removed access.
    let rows = [
        (RULE, "22,80>80", GRANT),
        (RULE, "tag:a>tag:b", GRANT),
        (RULE, "any>node:web", GRANT),
        (RULE, "any>any except tag:b", GRANT),
        (RULE, "any>any briefly", GRANT),
        (SERVICE, "22,80>80", GRANT),
        (SUBNET, "/24>/25", GRANT),
        (ROUTE, " in> out", "+route 192.168.7.0/25 in"),
        (SSH, "root,>", "+new as root from node:tv to node:web"),
        (SSH, "web>web check 1h", "+new as root from node:tv to node:web"),
    ];
    for (first, command, grant) in rows {
        let copied = edited(first, command);
        let mut pipeline = Pipeline::with(Evidence::None, first);
        pipeline.command(&copied);
        let detail = pipeline.commit(&edited(first, grant)).expect_err(command);
        assert!(detail.contains("too old"), "{command}: {detail}");
        assert_eq!(pipeline.commit(&edited(&copied, grant)), Ok(()), "{command}");
    }
}

#[test]
fn a_file_that_still_has_an_expired_rule_does_not_copy_it() {
    for evidence in [Evidence::Log, Evidence::Ledger, Evidence::None] {
        let mut pipeline = Pipeline::with(evidence, RULE);
        pipeline.command(&edited(RULE, "any>any briefly"));
        pipeline.world.now_ms = 4_200_000_000_000;
        pipeline.command("other deny 23 from node:tv to node:web");
        let detail = pipeline.commit(&edited(RULE, "+new allow 22 from tag:a to any")).unwrap_err();
        assert!(detail.contains("tcp/22"), "{evidence:?}: {detail}");
    }
}

#[test]
fn many_stored_edits_refuse_only_the_access_that_they_removed() {
    let rules = |ports: std::ops::Range<u16>| {
        Vec::from_iter(ports.map(|it| format!("r{it} allow {it} from tag:a to any"))).join("; ")
    };
    let first = rules(1..120);
    let mut pipeline = Pipeline::with(Evidence::Ledger, &first);
    (2..120).for_each(|port| pipeline.command(&rules(port..120)));
    for (port, is_refused) in [(1, true), (20, true), (118, true), (443, false)] {
        let result = pipeline.commit(&format!("{first}; new allow {port} from tag:a to any"));
        assert_eq!(result.is_err(), is_refused, "{port}: {result:?}");
    }
}

#[test]
fn versions_beyond_the_limit_of_the_ledger_count_as_the_widest() {
    let mut pipeline = Pipeline::with(Evidence::Ledger, RULE);
    pipeline.refuses_unchecked = false;
    for port in 1_000..1_300 {
        pipeline.command(&edited(RULE, &format!("22>{port}")));
    }
    pipeline.command(&edited(RULE, "22,>"));
    let detail = pipeline.commit(&edited(RULE, "+new allow 1299 from tag:a to any")).unwrap_err();
    assert!(detail.contains("too old"), "{detail}");
    assert_eq!(pipeline.commit(&edited(RULE, UNRELATED)), Ok(()));
}

#[test]
fn the_ledger_explains_some_edits_without_history() {
    const OPEN: &str = "r allow tcp from any to any; service admin 22,3389";
    const DENY: &[&str] = &["+no deny 23 from node:tv to node:web", "deny 23>deny admin"];
    const EXTENDED: &[&str] = &["22,80>80 & tag:a>tag:a,tag:b"];
    const SSH: &str = "old as root,deploy from node:tv to node:web";
    // The first file, the commands, the commit, and whether `--refuse-unchecked` refuses it.
    let rows: [(&str, &[&str], &str, bool); 14] = [
        (
            "r allow 22,80 from tag:a,tag:b to any",
            &["22,>", ",tag:b>"],
            "+split allow 22 from tag:a to any",
            true,
        ),
        (RULE, &["old allow 22,80 from tag:a to any>"], UNRELATED, true),
        (RULE, &["22,80>80"], "+tls allow 443 from tag:a to any", true),
        (OPEN, DENY, UNRELATED, false),
        (OPEN, DENY, "22,3389>22", true),
        (RULE, &["allow 22,80>deny 23"], "old>new", true),
        (RULE, EXTENDED, "+", false),
        (RULE, EXTENDED, UNRELATED, false),
        (RULE, EXTENDED, "22,80>22", true),
        (RULE, EXTENDED, "tag:a>tag:c", true),
        (RULE, &["22,80>22,80,443"], "old allow 22,80>new allow 53", false),
        (RULE, &["22,80>80"], "old allow 22,80>new as deploy", false),
        (SSH, &["root,>"], "old as root,deploy>new allow 53", false),
        (SSH, &["root,>"], "old>new", true),
    ];
    for (first, commands, commit, is_refused) in rows {
        let refusal = refusal(Evidence::None, first, commands, commit);
        assert_eq!(refusal.is_some(), is_refused, "{first} | {commands:?} | {commit}: {refusal:?}");
    }
}

/// Both stories end with the same rule, ledger and file. Only in the second is the file meant to close port 443.
#[test]
fn an_outdated_file_looks_like_a_restriction_without_history() {
    let outdated = refusal(Evidence::None, RULE, &["22,80>80,443"], "+");
    let restricting = refusal(Evidence::None, &edited(RULE, "80>80,443"), &["22,>"], ",443>");
    for refusal in [outdated, restricting] {
        assert!(refusal.unwrap().contains("too old"));
    }
}

/// The alternatives for each statement of a random file.
fn random_line(rng: &mut Rng, slot: usize) -> String {
    let mut pick =
        |all: &str| (*rng.pick(Vec::from_iter(all.split('|')).iter()).unwrap()).to_owned();
    let ends = "any|any|tag:a|tag:b|group:g|node:tv|tag:a,group:g|any except tag:b";
    let ports = "1|2|s|1,2,3|s,3";
    let pairs = format!("from {} to {}", pick(ends), pick(ends));
    match slot {
        0 | 1 => format!("r{slot} allow {} {pairs}", pick(ports)),
        2 => format!("r2 deny {} {pairs}", pick(ports)),
        3 => format!("r3 as {} {pairs}", pick("root|deploy|root,deploy")),
        4 => {
            format!("r4 {} s from {}", pick("allow|deny"), pick("subnet:n to any|any to subnet:n"))
        }
        5 => format!("service s {}", pick("1|2|1,2|1,2,3")),
        6 => format!("group g {}", pick("tv|tv,web|printer|tv,printer")),
        7 => format!("subnet n 192.168.7.{}", pick("0/24|0/25|128/25")),
        8 => format!("route 192.168.7.{} {}", pick("0/24|0/24|0/25"), pick("in|out")),
        _ => format!("tags {} {}", NODES[slot - 9], pick("a|b|a,b|c")),
    }
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Evaluates an export without the product's matching: each open port and login, as text.
fn access(world: &World) -> BTreeSet<String> {
    let settings = json!(world.exported());
    let texts = |value: &Value| {
        Vec::from_iter(items(value).iter().map(|it| it.as_str().unwrap().to_owned()))
    };
    let prefix = |value: &Value| value.as_str().unwrap().parse::<ipnet::IpNet>().unwrap();
    let has = |net: &Value, end: &str| {
        end.parse::<std::net::IpAddr>().is_ok_and(|it| prefix(net).contains(&it))
    };
    let policy = &settings["policy"];
    let selects = |list: &Value, end: &str| {
        let node = if NODES.contains(&end) { end } else { "web" };
        let key = format!("net/{node}");
        texts(list).iter().any(|selector| match selector.split_once(':') {
            Some(("tag", tag)) => {
                texts(&settings["nodes"][&key]["tags"]).iter().any(|it| it == tag)
            }
            Some(("group", name)) => texts(&settings["groups"][name]["nodes"]).contains(&key),
            Some(("node", name)) => name.contains(node),
            Some(_) => has(&policy["subnets"]["items"][0]["prefixes"][0], end),
            None => true,
        })
    };
    let route = |end: &str| {
        items(&settings["routes"])
            .iter()
            .filter(|it| has(&it["prefix"], end))
            .max_by_key(|it| prefix(&it["prefix"]).prefix_len())
    };

    let ends = || NODES.into_iter().chain(["192.168.7.1", "192.168.7.200"]);
    let mut open = BTreeSet::new();
    for (from, to) in ends().flat_map(|from| ends().map(move |to| (from, to))) {
        let listed = |rules: &Value, field: &str| {
            let rules = items(rules).iter().filter(|it| {
                selects(&it["from"], from)
                    && !selects(&it["except"], from)
                    && selects(&it["to"], to)
                    && !selects(&it["toExcept"], to)
            });
            let resolve = |name: String| {
                if name == "s" { texts(&policy["services"][0]["ports"]) } else { vec![name] }
            };
            BTreeSet::from_iter(rules.flat_map(|it| texts(&it[field])).flat_map(resolve))
        };
        let mut allowed = &listed(&policy["rules"], "allow") - &listed(&policy["rules"], "deny");
        match [from, to].map(|it| NODES.contains(&it)) {
            [true, true] if from != to => allowed.extend(listed(&policy["ssh"]["items"], "as")),
            [true, false] if route(to).is_some() => {}
            [false, true] if route(from).is_some_and(|it| it["inbound"] == true) => {}
            _ => continue,
        }
        open.extend(allowed.iter().map(|it| format!("{from} {to} {it}")));
    }
    open
}

#[test]
fn a_random_merge_fails_or_keeps_what_either_side_took_away() {
    check_random_merges(Evidence::Log);
}

#[test]
fn a_random_merge_is_as_safe_after_the_log_is_trimmed_in_soak() {
    check_random_merges(Evidence::Ledger);
}

/// The commands' statements without the edits that the commit lacks. Only those edits are protected.
fn without_lacked_edits(first: &[String], commands: &[String], commit: &[String]) -> String {
    let statement = |((first, command), commit): ((&String, &String), &String)| {
        let [old, new, wanted] = [first, command, commit].map(|it| Vec::from_iter(it.split(' ')));
        match old[0] {
            // Each entry of these lists is an edit.
            "tags" | "group" => {
                let [was, is, stated] =
                    [&old, &new, &wanted].map(|it| BTreeSet::from_iter(it[2].split(',')));
                let lacked = &(&was ^ &is) & &(&stated ^ &is);
                format!("{} {} {}", old[0], old[1], Vec::from_iter(&is ^ &lacked).join(","))
            }
            _ if commit == command => command.clone(),
            _ => first.clone(),
        }
    };
    Vec::from_iter(first.iter().zip(commands).zip(commit).map(statement)).join("; ")
}

fn check_random_merges(evidence: Evidence) {
    const SLOTS: usize = 12;
    let seeds = if std::env::var_os("CVLAN_SOAK").is_some() { 1_500 } else { 80 };
    let mut refused = 0;
    let mut failures = Vec::new();
    // In 192 and 296, a subnet loses its route. In 515, an edit that the commit has makes another edit a grant.
    for seed in (0..seeds).chain([192, 296, 515]) {
        let mut rng = Rng(seed);
        let first = Vec::from_iter((0..SLOTS).map(|slot| random_line(&mut rng, slot)));
        let mut pipeline = Pipeline::with(evidence, &first.join("; "));
        let mut untouched = access(&pipeline.world);
        let mut commands = first.clone();
        let mut commit = first.clone();
        for _ in 0..=rng.below(3) {
            for lines in [&mut commands, &mut commit] {
                let slot = rng.below(SLOTS as u64) as usize;
                lines[slot] = random_line(&mut rng, slot);
            }
            pipeline.command(&commands.join("; "));
            untouched = &untouched & &access(&pipeline.world);
        }
        let current = access(&pipeline.world);
        if seed % 4 == 1 {
            // The commit has the commands' edits, and a new rule.
            commit = [commands.clone(), vec![format!("new-{}", random_line(&mut rng, 0))]].concat();
        }
        let renamed = rng.below(5) as usize;
        commit[renamed].insert_str(0, "renamed-");
        let is_unrelated = seed % 4 == 0;
        let base =
            without_lacked_edits(&first, &commands, if is_unrelated { &first } else { &commit });
        let base = access(&Pipeline::new(&base).world);
        commit.rotate_left(rng.below(5) as usize);
        let commit =
            if is_unrelated { edited(&first.join("; "), UNRELATED) } else { commit.join("; ") };

        let story = format!("seed {seed}\n{}\n{}\n{commit}", first.join("; "), commands.join("; "));
        match pipeline.commit(&commit) {
            Err(detail) if is_unrelated => failures.push(format!("{story}\n{detail}")),
            Err(_) => refused += 1,
            Ok(()) => {
                // Access that one command removed and another gave again is that command's grant. So is access that
                // exists only with the edits that the commit lacks.
                let by_file = &(&untouched & &base) - &access(&Pipeline::new(&commit).world);
                let taken = &(&base - &current) | &by_file;
                let returned = &taken & &access(&pipeline.world);
                failures.extend(returned.first().map(|it| format!("{story}\nallows {it}")));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    assert!((seeds / 20..seeds / 2).contains(&refused), "{refused} of {seeds} were refused");
}
