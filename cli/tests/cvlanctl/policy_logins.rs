//! SSH logins in `policy explain`, `who`, `check`, `preview`, `why`, plans and imports.

use crate::common::{CommandOutput, Controller, Shell, wg_key};
use serde_json::json;

const POLICY: &str = "\
rules: [{name: all, allow: all, from: any, to: any}]
ssh:
- {name: deploy, from: tag:ci, to: tag:db, as: [non-root]}
- {name: ops, from: tag:ops, to: tag:db, as: [root], check: 12h}
- {name: typo, from: tag:opps, to: tag:db, as: [root]}
tests:
- {from: tag:ci, to: tag:db, ssh: root, expect: deny}
- {from: tag:ops, to: tag:db, ssh: root, expect: check}
- {from: tag:ci, to: tag:db, ssh: deploy, expect: allow}
";

/// Three nodes, each with its name as a tag.
fn office(controller: &Controller) -> Shell {
    let shell = Shell::admin(controller);
    shell.run("tenant create acme").ok();
    shell.run("cvlan create office --ipv4 10.20.0.0/24").ok();
    for (key, name) in [(1, "ci"), (2, "db"), (3, "ops")] {
        shell.args(&["node", "create", name, "--wg-public-key", &wg_key(key)]).ok();
        shell.run(&format!("node tag {name} {name}")).ok();
    }
    shell
}

fn with_file(shell: &Shell, command: &str, file: &str) -> CommandOutput {
    shell.with_stdin(&Vec::from_iter(command.split(' ')), file)
}

#[track_caller]
fn assert_prints(output: CommandOutput, expected: &[&str]) {
    let text =
        Vec::from_iter(format!("{} {}", output.out, output.err).split_whitespace()).join(" ");
    assert!(expected.iter().all(|part| text.contains(part)), "{text}");
}

fn verdict(shell: &Shell, from: &str, account: &str) -> String {
    shell.run(&format!("policy explain {from} db --ssh {account} -o name")).ok().out.trim().into()
}

#[test]
fn queries_follow_ssh_rules_ports_and_disabled_nodes() {
    let controller = Controller::start();
    let shell = office(&controller);
    with_file(&shell, "policy apply -f -", POLICY).ok();
    let logins = [("ci", "git"), ("ci", "root"), ("ops", "root")];
    let verdicts = || logins.map(|(from, account)| verdict(&shell, from, account));
    assert_eq!(verdicts(), ["allow", "deny", "check"]);
    assert_prints(
        shell.run("policy who db --ssh root"),
        &["RULES ops office open ops (check 12h)"],
    );
    assert_eq!(shell.run("policy who ci --outbound --ssh git -o name").ok().out, "db\n");
    assert_prints(shell.run("policy explain ci db --ssh r*"), &["the name of one account"]);
    assert_prints(shell.run("policy who internet --ssh root"), &["only between nodes"]);

    let closed = "SSH rule deploy needs an open port";
    assert_prints(shell.run("policy deny tag:ci any all --name stop").ok(), &[closed, "rule stop"]);
    assert!(!shell.run("policy allow any any udp/9").ok().err.contains("SSH rule"));
    assert_prints(shell.run("why ci db tcp/22"), &[closed]);
    assert_prints(shell.run("policy who db --ssh git"), &["ci office closed deploy"]);
    let typo = ["SSH rule typo", "tag:opps matches no machine", "SSH as root check holds", closed];
    assert_prints(shell.run("policy check").ok(), &typo);

    shell.run("node disable ops").ok();
    assert_eq!(verdicts(), ["deny"; 3]);
    assert_eq!(shell.run("policy who db --ssh root -o name").ok().out, "");
}

#[test]
fn a_change_of_ssh_logins_is_previewed_limited_and_guarded_by_tests() {
    let controller = Controller::start();
    let shell = office(&controller);
    let gains = ["gains ci db SSH as non-root", "SSH as root (check 12h)", "gain SSH logins: 2;"];
    assert_prints(with_file(&shell, "policy preview -f -", POLICY).ok(), &gains);
    with_file(&shell, "policy apply -f -", POLICY).ok();

    shell.run("node tag ci ops").fails(1, "SSH rule ops lets ci log in to db as root;");
    for (removed, added, cause) in [
        (", check: 12h", "", "SSH rule ops lets ops log in to db as root without a check"),
        ("non-root", "git", "no SSH rule lets ci log in to db as deploy;"),
    ] {
        with_file(&shell, "policy apply -f -", &POLICY.replace(removed, added)).fails(1, cause);
    }

    let longer = shell.run("export").ok().out.replace("12h", "13h");
    let gain = "SSH as root (check 13h instead of 12h)";
    assert_prints(with_file(&shell, "plan -", &longer), &[gain]);
    with_file(&shell, "apply - --yes --max-gained 0", &longer).fails(1, gain);
}

#[test]
fn an_import_keeps_the_precedence_of_ssh_checks_in_soak() {
    let controller = Controller::start();
    let shell = office(&controller);
    let source = json!({
        "ssh": [
            {"action": "accept", "src": ["tag:ci", "tag:ops"], "dst": ["tag:db"], "users": ["root", "git"]},
            {"action": "check", "src": ["tag:ops"], "dst": ["tag:db"], "users": ["root"]},
        ],
        "sshTests": [{"src": "tag:ops", "dst": ["tag:db"], "check": ["root"], "deny": ["admin"]}],
    })
    .to_string();
    let import = "policy import - --apply --yes";

    let member = Shell::new();
    with_file(
        &shell,
        "-t acme user create max --role member --password-stdin",
        "correct-horse-battery",
    )
    .ok();
    let login = format!(
        "login {} --ca-pin {} -t acme --name max --password-stdin",
        controller.url, controller.pin
    );
    with_file(&member, &login, "correct-horse-battery").ok();
    assert_prints(with_file(&member, import, &source).ok(), &["so the import omits them"]);
    assert_eq!(verdict(&shell, "ci", "root"), "deny");

    assert_prints(with_file(&shell, import, &source).ok(), &["ssh-1 is narrowed", "2 tests"]);
    assert_eq!(["ci", "ops"].map(|from| verdict(&shell, from, "root")), ["allow", "check"]);
    let stored = || shell.run("policy show -o json").json()["ssh"].clone();
    let applied = stored();
    for format in ["yaml", "json"] {
        with_file(&shell, import, "{}").ok();
        assert!(stored().is_null());
        let file = with_file(&shell, &format!("policy import - -o {format}"), &source).ok().out;
        with_file(&shell, "policy apply -f -", &file).ok();
        assert_eq!(stored(), applied);
    }
}

#[test]
fn the_preview_of_an_import_has_the_logins_of_new_groups() {
    let controller = Controller::start();
    let shell = office(&controller);
    let create = "-t acme user create ann --role basic --password-stdin";
    with_file(&shell, create, "correct-horse-battery").ok();
    shell.run("node tag ops ops-").ok();
    shell.run("node update ops --owner ann").ok();
    let source = json!({
        "groups": {"group:dba": ["ann@"]},
        "ssh": [{"action": "accept", "src": ["group:dba"], "dst": ["tag:db"], "users": ["autogroup:nonroot"]}],
    });
    let preview = with_file(&shell, "policy import - --users --apply", &source.to_string());
    assert_prints(preview, &["gains ops db SSH as non-root", "omits system accounts"]);
}
