//! Tests what stale exports and backups do with later changes.

use crate::backup::run_line;
use crate::common::{Controller, Shell, wg_key};
use crate::settings::run;

/// Tenant `acme` has the device `laptop`.
fn set_up(controller: &Controller) -> Shell {
    let shell = Shell::admin(controller);
    for line in ["tenant create acme", "context tenant acme", "cvlan create office"] {
        shell.run(line).ok();
    }
    shell.run(&format!("node create laptop --cvlan office --wg-public-key {}", wg_key(1))).ok();
    shell
}

#[test]
fn a_stale_export_leaves_a_stolen_device_deleted_and_detects_a_first_domain() {
    let controller = Controller::start();
    let shell = set_up(&controller);
    for (line, exit, words) in [
        ("export --out ./a.yaml", 0, ""),
        ("node delete laptop --stolen --yes --reason theft", 0, ""),
        ("plan ./a.yaml", 3, "Revocations that stay:"),
        ("apply ./a.yaml --yes", 0, "theft"),
        ("node get laptop", 1, ""),
        ("apply ./a.yaml --yes --undo-revocations", 0, "Revocations that this undoes:"),
        ("plan ./a.yaml --prune", 0, ""),
        ("cvlan update office --self-service on", 0, ""),
        ("plan ./a.yaml", 1, "selfService"),
        ("domain add corp.example --servers 10.1.1.53", 0, ""),
        ("plan ./a.yaml --prune", 1, "corp.example"),
    ] {
        let output = run(&shell, line);
        assert!(output.exit == exit && output.out.contains(words), "{line}: {output:?}");
    }
}

#[test]
fn a_restore_lists_the_revocations_of_a_newer_log() {
    let controller = Controller::start();
    let (shell, data) = (set_up(&controller), controller.data());
    let run = |line: &str| run_line(line, data.parent().unwrap(), &shell, controller.ports);
    std::fs::write(data.with_file_name("url"), "http://127.0.0.1:9/hook").unwrap();
    run("cvlanctl webhook create vendor --url-file url --allow-private-addresses");
    run("cvlanctl log checkpoint");
    run("cvlanctl log keys -o name > voters");
    run("cvlanctl cluster backup --to old.cvbackup --keys voters");
    run("cvlanctl node delete laptop --stolen --yes --reason theft");
    run("cvlanctl webhook delete vendor --yes");
    run("cvlanctl cvlan create lab");
    run("cvlanctl log export -A newer.ndjson");

    let restore = "cvlan-api restore --from old.cvbackup --keys data/keys --voters voters";
    for (options, is_listed) in
        [("--data-dir a", false), ("--data-dir b --newer newer.ndjson", true)]
    {
        let output = run(&format!("{restore} {options}"));
        assert!(output.contains("revocations after event"), "{output}");
        for words in [
            "node laptop deleted",
            "by admin, reason: theft",
            "webhook vendor deleted",
            " 2 to repeat",
        ] {
            assert_eq!(output.contains(words), is_listed, "{words}: {output}");
        }
    }
}
