//! Compares converted SSH rules and tests with a model of Tailscale's and Headscale's evaluation.

use crate::tailscale::users::{Identity, TenantUser};
use crate::tailscale::{ConversionLimits, Converted, SshRule, convert, convert_bounded};
use cvlan_core::policy::ssh_account::{Account, OWN_NAME};
use cvlan_core::policy::ssh_rule::check_text;
use cvlan_core::rng::Rng;
use serde_json::{Value, json};

/// The owner and the tags. The user eve joins the tenant after the import, and ann has the role admin.
/// Only bob has no address at example.com.
type Node = (&'static str, &'static str);
const NODES: [Node; 8] = [
    ("ann", ""),
    ("ann", ""),
    ("bob", ""),
    ("eve", ""),
    ("ann", "a"),
    ("", "a"),
    ("", "b"),
    ("", "ab"),
];
const SOURCES: &str = "ann@ bob@ eve@ group:dev group:ops autogroup:member autogroup:member autogroup:admin tag:a tag:b autogroup:tagged user:*@example.com";
const DESTINATIONS: &str =
    "tag:a tag:a tag:b tag:b autogroup:self autogroup:tagged autogroup:member ann@ *";
const ACCOUNTS: &str = "root git ann bob";
/// A login is measured by its check period in minutes.
const UNCHECKED: u64 = u64::MAX;

fn import(ssh: &Value, tests: &Value) -> Converted {
    let users = [("ann", "ann@example.com"), ("bob", "bob@b.example")].map(|(name, address)| {
        TenantUser { name: name.into(), identity: Identity { external_name: address.into() } }
    });
    let groups = json!({"group:dev": ["ann@", "bob@"], "group:ops": ["bob@", "eve@"]});
    let file = json!({"acls": [], "groups": groups, "ssh": ssh, "sshTests": tests});
    let text = file.to_string().replace("ann@", "ann@example.com").replace("bob@", "bob@b.example");
    convert(&text, Some(&users)).unwrap()
}

fn any_word(list: &Value, is_match: impl Fn(&str) -> bool) -> bool {
    list.as_array().unwrap().iter().any(|word| is_match(word.as_str().unwrap()))
}

fn has_pair(entry: &Value, [from, to]: [Node; 2]) -> bool {
    let is_match = |word: &str, (owner, tags): Node| match word {
        "*" => true,
        "autogroup:tagged" => !tags.is_empty(),
        _ if word.starts_with("tag:") => tags.contains(&word[4..]),
        _ if !tags.is_empty() => false,
        "autogroup:self" => from == to,
        "autogroup:member" => true,
        "autogroup:admin" => owner == "ann",
        "user:*@example.com" => owner != "bob",
        "group:dev" => owner != "eve",
        "group:ops" => owner != "ann",
        _ => word == format!("{owner}@"),
    };
    any_word(&entry["src"], |it| is_match(it, from))
        && any_word(&entry["dst"], |it| is_match(it, to))
}

/// The strictest reading: no recorder is available, and Headscale chooses the period.
fn original(entries: &[Value], pair: [Node; 2], account: &str, has_posture: bool) -> Option<u64> {
    let has_account = |word: &str| match word {
        "autogroup:nonroot" => account != "root",
        "localpart:*@example.com" => (account, "") == pair[0] && account != "bob",
        _ => word == account,
    };
    let period = |entry: &Value| match entry["checkPeriod"].as_str() {
        _ if entry["action"] == "accept" => UNCHECKED,
        Some("always") => 0,
        Some(_) => 90,
        None => 720,
    };
    let matching = entries.iter().filter(|it| has_pair(it, pair));
    let mut matching =
        Vec::from_iter(matching.filter(|it| has_posture || it["srcPosture"].is_null()));
    matching.sort_by_key(|it| it["action"] == "accept");
    let deciding = matching.iter().find(|it| any_word(&it["users"], has_account))?;
    deciding["enforceRecorder"].is_null().then(|| match period(deciding) {
        UNCHECKED => UNCHECKED,
        own => own.min(period(matching[0])),
    })
}

fn selects(converted: &Converted, selectors: &[String], (owner, tags): Node, other: Node) -> bool {
    let is_met = |term: &str| match term.split_once(':').unwrap_or((term, "")) {
        ("any", _) => true,
        ("same-user", _) => !owner.is_empty() && owner == other.0,
        ("is", "personal") => !owner.is_empty() && tags.is_empty(),
        ("tag", tag) => tags.contains(tag),
        ("user", user) => user == owner,
        ("group", group) => converted.members.get(group).is_some_and(|it| it.contains(owner)),
        _ => panic!("{term}"),
    };
    selectors.iter().any(|selector| selector.split('+').all(is_met))
}

fn imported(converted: &Converted, [from, to]: [Node; 2], account: &str) -> Option<u64> {
    let rules = converted.ssh.iter().flatten().filter(|rule| {
        selects(converted, &rule.from, from, to)
            && !selects(converted, &rule.except, from, to)
            && selects(converted, &rule.to, to, from)
            && !selects(converted, &rule.to_except, to, from)
            && (Account::named(account).is_in(&rule.accounts)
                || account == from.0 && rule.accounts.iter().any(|it| it == OWN_NAME))
    });
    let minutes =
        |text: &str| [90, 720].into_iter().find(|it| check_text(it * 60_000) == text).unwrap();
    rules.map(|rule| rule.check.as_deref().map_or(UNCHECKED, minutes)).max()
}

fn pick(rng: &mut Rng, words: &'static str) -> &'static str {
    words.split(' ').nth(rng.below(words.split(' ').count() as u64) as usize).unwrap()
}

fn random_entry(rng: &mut Rng) -> Value {
    let users = "root root git autogroup:nonroot autogroup:nonroot non-root own-name ann localpart:*@example.com";
    let [src, dst, users] = [SOURCES, DESTINATIONS, users]
        .map(|all| Vec::from_iter((0..=rng.below(2)).map(|_| pick(rng, all))));
    let action = pick(rng, "accept check");
    json!({
        "action": action, "src": src, "dst": dst, "users": users,
        "checkPeriod": (action == "check" && rng.one_in(2)).then(|| pick(rng, "1h30m 1.5h always")),
        "enforceRecorder": rng.one_in(12).then_some(true),
        "srcPosture": rng.one_in(12).then_some(["posture:new"]),
    })
}

fn pairs() -> impl Iterator<Item = [Node; 2]> {
    let others = |from| (0..NODES.len()).filter(move |to| *to != from);
    (0..NODES.len()).flat_map(move |from| others(from).map(move |to| [NODES[from], NODES[to]]))
}

/// A test about the nodes of an entry, if it passes in the original.
fn passing_test(rng: &mut Rng, entries: &[Value], entry: &Value) -> Option<Value> {
    let field = pick(rng, "accept accept check deny");
    let account = pick(rng, ACCOUNTS);
    let src = if rng.one_in(2) { json!(pick(rng, SOURCES)) } else { entry["src"][0].clone() };
    let test = json!({"src": [src], "dst": [entry["dst"][0]], field: [account]});
    let tested = pairs().filter(|pair| has_pair(&test, *pair));
    let logins = Vec::from_iter(tested.map(|pair| original(entries, pair, account, true)));
    let passes = logins.iter().all(|login| match field {
        "accept" => login.is_some(),
        "check" => login.is_some_and(|it| it != UNCHECKED),
        _ => login.is_none(),
    });
    (passes && !logins.is_empty()).then_some(test)
}

fn check_tests_hold(seed: u64, converted: &Converted) {
    for test in &converted.tests {
        let is_tested = |[from, to]: &[Node; 2]| {
            selects(converted, &test.from, *from, *to) && selects(converted, &test.to, *to, *from)
        };
        for pair in pairs().filter(is_tested) {
            let login = imported(converted, pair, test.ssh.as_ref().unwrap());
            let verdict =
                login.map_or("deny", |it| if it == UNCHECKED { "allow" } else { "check" });
            assert_eq!(verdict, test.expect, "seed {seed}: {pair:?} {converted:?}");
        }
    }
}

#[test]
fn no_ssh_login_is_easier_than_in_the_original_at_scale() {
    let rounds = if std::env::var_os("CVLAN_SOAK").is_some() { 5_000 } else { 500 };
    let mut equal_logins = 0;
    let mut positive_tests = 0;
    for seed in 0..rounds {
        let rng = &mut Rng(seed);
        let entries = Vec::from_iter((0..=rng.below(5)).map(|_| random_entry(rng)));
        let tests = Vec::from_iter(entries.iter().filter_map(|it| passing_test(rng, &entries, it)));
        let converted = import(&json!(entries), &json!(tests));
        let is_reported = converted.groups.len() > converted.members.len()
            || converted.notes.iter().any(|(_, note)| !note.contains("no rule or test uses"));

        for (pair, account) in
            pairs().flat_map(|pair| ACCOUNTS.split(' ').map(move |it| (pair, it)))
        {
            let ours = imported(&converted, pair, account);
            let theirs = original(&entries, pair, account, true)
                .min(original(&entries, pair, account, false));
            assert!(
                ours == theirs || (ours < theirs && is_reported),
                "seed {seed}: {pair:?} as {account}: {ours:?}, not {theirs:?}: {} {converted:?}",
                json!(entries)
            );
            equal_logins += u64::from(ours.is_some() && ours == theirs);
        }
        check_tests_hold(seed, &converted);
        positive_tests += converted.tests.iter().filter(|it| it.expect != "deny").count() as u64;
    }
    assert!(
        equal_logins > 5 * rounds && positive_tests > rounds / 50,
        "{equal_logins} {positive_tests}"
    );
}

/// `ACTION SOURCES DESTINATIONS USERS [FIELD=VALUE]`
fn entry(text: &str) -> Value {
    let words = Vec::from_iter(text.split(' '));
    let list = |at: usize| Vec::from_iter(words[at].split(','));
    let mut entry = json!({"action": words[0], "src": list(1), "dst": list(2), "users": list(3)});
    if let Some((field, value)) = words.get(4).and_then(|it| it.split_once('=')) {
        entry[field] = json!(value);
    }
    entry
}

fn render(rule: &SshRule) -> String {
    let [from, to] = [(&rule.from, &rule.except), (&rule.to, &rule.to_except)]
        .map(|(all, except)| [&[all.join(",")], &except[..]].concat().join(" -"));
    let text = format!(
        "{from} > {to} {} {}",
        rule.accounts.join(","),
        rule.check.as_deref().unwrap_or("")
    );
    text.trim_end().replace("+is:personal", "")
}

#[test]
fn ssh_entries_become_few_rules_and_each_difference_has_a_note() {
    let cases: [(&[&str], &[&str], &str); 13] = [
        (
            &[
                "check autogroup:member autogroup:self autogroup:nonroot,root",
                "accept tag:a,ann@ tag:a,tag:b git",
            ],
            &["is:personal > same-user non-root,root 12h", "tag:a,user:ann > tag:a,tag:b git"],
            "",
        ),
        (
            &["accept group:dev tag:a root", "check group:dev tag:b root"],
            &["group:dev > tag:a -tag:b root", "group:dev > tag:b root 12h"],
            "ssh-1 is narrowed, because in Tailscale the stricter rule ssh-2",
        ),
        (
            &["accept ann@ tag:a root,git", "check autogroup:admin tag:a root"],
            &[
                "user:ann > tag:a git",
                "user:ann > tag:a root 12h",
                "group:autogroup-admin > tag:a root 12h",
            ],
            "ssh-1 is narrowed",
        ),
        (&["check ann@ tag:a root checkPeriod=119s"], &["user:ann > tag:a root 1m"], ""),
        (&["check ann@ tag:a root checkPeriod=always"], &[], "the shortest period is 1m"),
        (&["check ann@ tag:a root checkPeriod=500ms"], &[], "the shortest period is 1m"),
        (
            &["accept user:*@example.com,group:dev,tag:b tag:a localpart:*@example.com"],
            &["group:users-of-example-com+group:dev,group:users-of-example-com > tag:a own-name"],
            "becomes group users-of-example-com",
        ),
        (&["accept ann@ tag:a *,non-root,own-name"], &[], "the SSH user \"*\""),
        (&["accept tag:a,bob@ ann@ root"], &[], "to ann@example.com is skipped"),
        (&["accept *,10.0.0.0/8 tag:a root"], &[], "10.0.0.0/8 is skipped for SSH"),
        (&["accept tag:a tag:b git acceptEnv=A"], &["tag:a > tag:b git"], "acceptEnv has no"),
        (&["accept tag:a tag:b git recorder=tag:r"], &["tag:a > tag:b git"], "not recorded"),
        (
            &["accept tag:a tag:b git enforceRecorder=1", "accept tag:a tag:b git"],
            &[],
            "enforceRecorder has no",
        ),
    ];
    for (entries, rules, note) in cases {
        let converted = import(&entries.iter().map(|it| entry(it)).collect(), &json!([]));
        assert_eq!(Vec::from_iter(converted.ssh.iter().flatten().map(render)), rules);
        let notes = converted.notes.iter().map(|it| &*it.1);
        let notes = String::from_iter(notes.filter(|it| !it.contains("no rule or test uses")));
        assert!(
            notes.contains(note) && notes.is_empty() == note.is_empty(),
            "{entries:?}: {notes}"
        );
    }
}

#[test]
fn localpart_gives_own_name_to_the_users_of_its_domain() {
    let entries = json!([entry("accept group:dev tag:a localpart:*@example.com")]);
    let converted = import(&entries, &json!([]));
    let logins = ["ann", "bob"].map(|user| imported(&converted, [(user, ""), ("", "a")], user));
    assert_eq!(logins, [Some(UNCHECKED), None]);
}

#[test]
fn a_small_ssh_section_cannot_expand_without_bound() {
    let tags = vec!["tag:a"; 999];
    let file = json!({"ssh": [{"action": "accept", "src": tags, "dst": tags, "users": tags}]});
    let error = convert_bounded(&file.to_string(), None, ConversionLimits::TENANT).unwrap_err();
    assert!(error.contains("expands"));
}
