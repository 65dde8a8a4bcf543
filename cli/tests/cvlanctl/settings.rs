//! `export`, `plan` and `apply`, with files as editors save them.

use crate::common::{CommandOutput, Controller, Shell, wg_key, without_seen};

const SETTINGS: &str = "\
cvlans:
  office: {ipv4: 10.20.0.0/24}
nodes:
  office/printer: {key: KEY1, tags: [no, 010, 1e3], description: Büro}
  office/scanner: {key: KEY2, tags: [no, 010, 1e3]}
groups:
  010:
    nodes: [office/printer]
policy:
  rules:
  - {name: print, allow: 631, from: any, to: group:010}
";

fn settings() -> String {
    SETTINGS.replace("KEY1", &wg_key(1)).replace("KEY2", &wg_key(2))
}

/// Runs a command line in the shell's directory.
pub fn run(shell: &Shell, line: &str) -> CommandOutput {
    shell.run(&line.replace("./", &format!("{}/", shell.dir.path().display())))
}

pub fn save(shell: &Shell, name: &str, bytes: impl AsRef<[u8]>) {
    std::fs::write(shell.dir.path().join(name), bytes).unwrap();
}

#[test]
fn files_are_planned_applied_and_exported() {
    let controller = Controller::start();
    let (shell, text) = (Shell::admin(&controller), settings());
    shell.run("tenant create acme").ok();
    shell.run("tenant create other").ok();
    shell.run("context tenant acme").ok();
    save(&shell, "a.yaml", &text);
    let planned = run(&shell, "plan ./a.yaml --out ./plan.json");
    assert_eq!(planned.exit, 3, "{planned:?}");
    assert_eq!(run(&shell, "apply ./plan.json").exit, 2, "no terminal and no --yes");
    run(&shell, "-t other apply ./plan.json --yes").fails(1, "(plan_mismatch)");
    assert_eq!(run(&shell, "apply ./plan.json --yes").ok().out, planned.out);

    let exported = shell.run("export").ok().out;
    assert!(exported.contains(r#"tags: ["010", "1e3", "no"]"#), "{exported}");
    run(&shell, "export --out ./acme/").ok();
    run(&shell, "plan ./acme --prune").ok();
    let utf16: Vec<u8> =
        format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let merged = text.replace("tags: [no, 010, 1e3]", "<<: *tagged");
    for variant in [
        exported.into_bytes(),
        shell.run("export -o json").ok().out.into_bytes(),
        format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes(),
        utf16,
        format!("---\n{}---\n", text.replace("groups:", "---\ngroups:")).into_bytes(),
        format!("anchors: [&tagged {{tags: [1e3, 010, no]}}]\n{merged}").into_bytes(),
    ] {
        save(&shell, "b.yaml", &variant);
        let output = run(&shell, "plan ./b.yaml --prune");
        assert_eq!(output.exit, 0, "{}{output:?}", String::from_utf8_lossy(&variant));
    }
    for (file, words) in [
        (String::new(), "b.yaml is empty"),
        ("nodes:\n".to_owned(), "b.yaml, line 1: nodes has no value"),
        (text.replace("10.20.", "10.21."), "b.yaml, line 2: cvlans.office.ipv4: "),
        (text.replace("[office/printer]", "[office/print]"), "b.yaml, line 8: groups.010.nodes: "),
        (text.replace("group:010", "group:10"), "b.yaml, line 11: policy.rules.print.to: "),
    ] {
        save(&shell, "b.yaml", file);
        run(&shell, "apply ./b.yaml --prune --yes").fails(1, words);
    }
    run(&shell, "plan ./a.yaml ./acme").fails(1, "cvlans.office is also in ");
}

#[test]
fn dns_names_are_applied_exported_and_reverted() {
    const NAMES: &str = "\
names:
  \"office/*.apps\": {to: [printer, \"192.168.1.40\"], description: \"\"}
  office/print: {to: [], description: \"\"}

domains:
  \"office/.\": {description: \"\", servers: [\"fd00::53\", \"9.9.9.9\"]}
";
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("context tenant acme").ok();
    save(&shell, "a.yaml", settings());
    save(&shell, "names.yaml", NAMES);
    let applied = run(&shell, "apply ./a.yaml ./names.yaml --yes").ok().out;
    assert!(
        applied
            .contains("+ name *.apps.office.internal in office\n    to: printer, 192.168.1.40\n"),
        "{applied}"
    );
    let exported = shell.run("export").ok().out;
    assert!(exported.contains(NAMES), "{exported}");
    // Files without these sections prune nothing in them.
    run(&shell, "plan ./a.yaml --prune").ok();

    save(&shell, "names.yaml", NAMES.replace("[printer", "[printr"));
    run(&shell, "plan ./names.yaml").fails(1, "names.yaml, line 2: names.office/*.apps.to: ");

    save(&shell, "names.yaml", "names: {}\ndomains: {}\n");
    run(&shell, "apply ./names.yaml --prune --yes").ok();
    for export in ["export", "export -o json"] {
        let text = shell.run(export).ok().out.replace('"', "");
        assert!(text.contains("names: {}") && text.contains("domains: {}"), "{text}");
    }
    let pruned: u64 = shell.run("history --limit 1 -o name").ok().out.trim().parse().unwrap();
    let moment = pruned - 1;
    let diff = shell.run(&format!("diff --from {moment} domain")).ok().out;
    assert!(diff.contains("- domain . in office") && !diff.contains("print"), "{diff}");
    let history = shell.run("history domain . --diff").ok().out;
    assert!(history.contains("+ domain .") && history.contains("- domain ."), "{history}");
    for resource in ["name print", "name *.apps.office.internal", "domain office/."] {
        shell.run(&format!("revert {resource} --to {moment} --yes")).ok();
    }
    assert_eq!(without_seen(&shell.run("export").ok().out), without_seen(&exported));
}
