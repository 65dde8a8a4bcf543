//! Tests writing, previewing and querying access rules with `cvlanctl`.

use crate::common::{Controller, Shell, cells, wg_key};

const POLICY: &str = "\
services: {postgres: tcp/5432}
rules:
- {name: within-cvlan, allow: all, from: any, to: same-cvlan}
- {name: closed, deny: postgres, from: any, except: group:dba, to: tag:db}
tests:
- {from: tag:ci, to: tag:db, port: postgres, expect: deny}
";

#[test]
fn policy_is_previewed_before_it_is_applied_in_soak() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("cvlan create office --ipv4 10.20.0.0/24").ok();
    for (n, name) in [(1, "ann"), (2, "ci"), (3, "db")] {
        let key = wg_key(n);
        shell.args(&["node", "create", name, "--wg-public-key", &key, "--tag", name]).ok();
    }
    shell.run("group create dba --node ann").ok();

    let shown = shell.run("policy show").ok();
    let table = cells(&shown.out);
    assert_eq!(table[0], ["NAME", "EFFECT", "PORTS", "FROM", "TO", "UNTIL"]);
    assert_eq!(table[1][..5], ["within-cvlan", "allow", "all", "any", "same-cvlan"]);
    assert!(!shown.err.contains("warning"), "{}", shown.err);

    let file = shell.dir.path().join("policy.yaml");
    let file = file.to_str().unwrap();
    std::fs::write(file, POLICY).unwrap();
    let preview = shell.args(&["policy", "preview", "-f", file]).ok();
    assert_eq!(cells(&preview.out)[1], ["loses", "ci", "db", "tcp/5432"]);
    let change = "node pairs that gain access: 0; that lose access: 1";
    assert!(preview.err.contains(change), "{}", preview.err);
    shell.run("policy confirm").fails(1, "(policy_not_on_trial)");
    let tried = shell.args(&["policy", "apply", "-f", file, "--confirm-within", "5m"]).ok();
    assert!(tried.err.contains("unless you run `cvlanctl policy confirm`"), "{}", tried.err);
    shell.run("policy confirm --take-back").ok();
    assert_eq!(shell.run("policy show -o name").ok().out, "within-cvlan\n");
    shell.args(&["policy", "apply", "-f", file, "--confirm-within", "5m"]).ok();
    assert!(!shell.run("policy confirm").ok().err.contains("warning"));

    let explained = shell.run("policy explain ci db postgres").ok().out;
    assert!(explained.starts_with("ci may not reach db on tcp/5432\n"), "{explained}");
    assert_eq!(cells(&explained)[2][..3], ["closed", "deny", "tcp/5432"]);
    assert_eq!(shell.run("policy explain ann db tcp/5432 -o name").ok().out, "allow\n");
    let who = shell.run("policy who db postgres").ok().out;
    assert_eq!(cells(&who)[1..], [["ann", "office", "all"]]);
    assert_eq!(shell.run("policy who ci --outbound -o name").ok().out, "ann\ndb\n");

    let why = shell.run("why ci db postgres").ok().out;
    assert!(why.starts_with("ci cannot reach db on tcp/5432\n"), "{why}");
    assert_eq!(cells(&why)[3][..2], ["rules", "broken"]);
    assert!(why.contains("on the Access page"), "the remedy: {why}");
    assert_eq!(shell.run("why ann db postgres -o name").ok().out, "passes\n");

    shell.run("node update ci --status disabled").ok();
    let off = shell.run("policy explain ci ann").ok();
    assert!(off.out.starts_with("ci may not reach ann on any port\n"), "{}", off.out);
    assert!(off.err.contains("warning: ci is disabled"), "{}", off.err);
    assert_eq!(shell.run("policy who ann -o name").ok().out, "db\n");
    shell.run("node update ci --status active").ok();

    // Rules do not connect CVLANs.
    shell.run("cvlan create lab --ipv4 10.30.0.0/24").ok();
    let key = wg_key(4);
    shell.args(&["node", "create", "far", "--cvlan", "lab", "--wg-public-key", &key]).ok();
    shell.run("policy allow any any tcp/22 --name everywhere").ok();
    let far = shell.run("policy explain ci far tcp/22").ok();
    assert!(far.out.starts_with("ci may not reach far on tcp/22\n"), "{}", far.out);
    assert!(far.err.contains("warning: ci and far are in different CVLANs"), "{}", far.err);
    assert_eq!(shell.run("policy who far -o name").ok().out, "");
    shell.run("policy delete everywhere --yes").ok();

    // The printed policy can be applied again.
    std::fs::write(file, shell.run("policy show -o yaml").ok().out).unwrap();
    let again = shell.args(&["policy", "apply", "-f", file]).ok().err;
    assert!(again.starts_with("the policy has 2 rules and 1 test\n"), "{again}");
    std::fs::write(file, POLICY.replace("group:dba", "group:dbaa")).unwrap();
    let wrong = shell.args(&["policy", "apply", "-f", file]);
    let location = "policy.yaml, line 4: rule 2 of 2, \"closed\": except: ";
    wrong.fails(1, &format!("{location}group \"dbaa\" not found"));
    std::fs::write(file, POLICY.replace("expect: deny", "expect: allow")).unwrap();
    let broken = shell.args(&["policy", "apply", "-f", file]);
    broken.fails(1, "policy.yaml, line 6: test 1 of 1 would fail");
}

#[test]
fn individual_rules_are_added_and_deleted() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    let allowed = shell.run("policy allow tag:ops any tcp/22,udp/53 --for 8h").ok();
    let warned = "warning: rule rule-2 has no effect yet";
    assert!(allowed.err.contains(warned), "a tag may have a typing error: {}", allowed.err);
    let table = cells(&allowed.out);
    assert_eq!(table[1][..5], ["rule-2", "allow", "tcp/22,udp/53", "tag:ops", "any"]);
    assert!(table[1][5].ends_with('Z'), "its expiry: {table:?}");
    shell.run("policy deny any tag:db all --except tag:app --name closed").ok();
    let names = || shell.run("policy show -o name").ok().out;
    assert_eq!(names(), "within-cvlan\nrule-2\nclosed\n");
    let unset = shell.run("policy allow any any tcp/80 --except= --name web").ok();
    assert!(unset.err.contains("--except is empty"), "{}", unset.err);
    shell.run("policy delete web --yes").ok();
    shell.run("policy allow any any 22/tcp").fails(1, "use tcp/22");
    shell.run("policy delete rule-2").fails(2, "--yes");
    shell.run("policy delete rule-2 --yes").ok();
    shell.run("policy delete rule-2 --yes").fails(1, "(rule_not_found)");
    assert_eq!(names(), "within-cvlan\nclosed\n");
    let events = shell.run("events --columns what --no-headers").ok().out;
    assert!(
        events.contains("rule-2 added (allow tcp/22,udp/53 from tag:ops to any until "),
        "{events}"
    );
    assert!(
        events.contains("rule-2 removed (allow tcp/22,udp/53 from tag:ops to any until "),
        "{events}"
    );
    let tests = shell.run("policy check").ok().err;
    assert!(tests.starts_with("no tests\n"), "{tests}");
    assert!(tests.contains("warning: rule closed has no effect yet"), "{tests}");
}

const TAILSCALE: &str = "\
// Databases are for their administrators.
{
  \"groups\": {\"group:dba\": [\"ann@example.com\", \"o'neil@example.com\"]},
  \"acls\": [
    {\"action\": \"accept\", \"src\": [\"group:dba\", \"tag:ci\"], \"proto\": \"tcp\", \"dst\": [\"tag:db:5432\"]},
    {\"action\": \"accept\", \"src\": [\"*\"], \"dst\": [\"*:*\"], \"srcPosture\": [\"posture:new\"]},
  ],
  \"tests\": [{\"src\": \"tag:ci\", \"accept\": [\"tag:db:5432\"], \"deny\": [\"tag:db:22\"]}],
}
";

const CONVERTED: &str = "\
routers: separate
rules:
- {name: acl-1, allow: [tcp/5432], from: [group:dba, tag:ci], to: [tag:db]} # line 5
# - {name: acl-2, allow: [tcp, udp], from: [any], to: [any]} # line 6, omitted: srcPosture
tests:
- {from: [tag:ci], to: [tag:db], ports: [tcp/5432], expect: allow} # line 8
- {from: [tag:ci], to: [tag:db], ports: [tcp/22, udp/22], expect: deny} # line 8
";

#[test]
fn tailscale_policy_is_converted_to_rules() {
    // The conversion needs no controller.
    let shell = Shell::new();
    let file = shell.dir.path().join("acl.hujson");
    let path = file.to_str().unwrap();
    let windows = format!("\u{feff}{}", TAILSCALE.replace('\n', "\r\n"));
    let utf16 = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for text in [TAILSCALE.as_bytes().to_vec(), windows.into_bytes(), utf16] {
        std::fs::write(&file, text).unwrap();
        let output = shell.args(&["policy", "import", path]).ok();
        assert_eq!(output.out.split_once('\n').unwrap().1, CONVERTED);
        let note = "acl.hujson, line 6: rule acl-2 is omitted: srcPosture has no equivalent";
        assert!(output.err.contains(note), "{}", output.err);
        let group = r"group create dba --description 'ann@example.com, o'\''neil@example.com'";
        assert!(output.err.contains(group), "{}", output.err);
    }

    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("cvlan create office --ipv4 10.20.0.0/24").ok();
    for (n, name) in [(1, "ann"), (2, "ci"), (3, "db")] {
        let key = wg_key(n);
        shell.args(&["node", "create", name, "--wg-public-key", &key, "--tag", name]).ok();
    }
    let prompted = shell.args(&["policy", "import", path, "--apply"]);
    assert!(prompted.exit == 2 && prompted.err.contains("add --yes"), "{}", prompted.err);
    assert!(prompted.err.contains("that gain access: 0; that lose access: 6"), "{}", prompted.err);
    assert_eq!(shell.run("group list -o name").ok().out, "");
    let applied = shell.args(&["policy", "import", path, "--apply", "--yes"]).ok().err;
    assert!(applied.contains("created empty group dba; add the nodes of ann@"), "{applied}");
    assert!(applied.contains("the policy has 1 rule and 2 tests"), "{applied}");
    assert_eq!(shell.run("policy explain ci db tcp/5432 -o name").ok().out, "allow\n");
    assert_eq!(shell.run("policy explain ann db tcp/5432 -o name").ok().out, "deny\n");
    let same = shell.with_stdin(&["policy", "preview", "-f", "-"], CONVERTED).ok().err;
    assert!(same.starts_with("no node gains or loses access\n"), "{same}");
    shell.args(&["policy", "import", path, "--apply", "--yes"]).ok();
    shell.run("group update dba --description others").ok();
    let other = shell.args(&["policy", "import", path, "--apply", "--yes"]);
    let refused = "group dba already exists, and its description is not ann@example.com, o'neil@";
    assert!(other.exit == 2 && other.err.contains(refused), "{}", other.err);

    std::fs::write(&file, "{\"acls\": [}").unwrap();
    let wrong = shell.args(&["policy", "import", path]);
    wrong.fails(2, "acl.hujson: line 1, column 11: expected a value before }");
}

#[test]
fn a_repeated_import_keeps_disabled_rules_and_edited_groups() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("cvlan create office").ok();
    for (n, name) in [(1, "ci"), (2, "db")] {
        shell.args(&["node", "create", name, "--wg-public-key", &wg_key(n), "--tag", name]).ok();
    }
    let file = r#"{"groups": {"group:ops": []}, "acls": [
        {"src": ["tag:ci", "group:ops"], "dst": ["tag:db:22"]}, // Deploys: "nightly"
    ]}"#;
    let import =
        || shell.with_stdin(&["policy", "import", "-", "--users", "--apply", "--yes"], file).ok();
    import();
    shell.run("policy disable acl-1").ok();
    shell.run("group update ops --description edited").ok();
    assert!(import().err.contains("rule acl-1 will stay disabled"));

    let shown = shell.run("policy show").ok().out;
    assert!(shown.contains("disabled  Deploys: \"nightly\""), "{shown}");
    let explained = shell.run("policy explain ci db tcp/22 -o name").ok();
    assert_eq!(explained.out, "deny\n");
    assert!(explained.err.contains("rule acl-1 would allow tcp/22"), "{}", explained.err);

    shell.run("group add ops --node db,ci").ok();
    let groups = shell.run("group list --columns description,members --no-headers").ok().out;
    assert_eq!(groups, "edited  ci,db\n");
}
