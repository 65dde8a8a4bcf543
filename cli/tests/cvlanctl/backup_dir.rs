//! Restores a controller from its backup directory and the recovery key. The stage `story` does that under systemd.

use crate::common::{Controller, Shell, binary};
use cvlan_testkit::until_blocking;
use std::fs;
use std::path::PathBuf;
use std::process::Command;

/// A controller whose `data`, `backups` and `key` are in the directory `at`.
struct Host {
    controller: Controller,
    shell: Shell,
    at: PathBuf,
}

impl Host {
    fn start() -> Self {
        let controller = Controller::start();
        let shell = Shell::admin(&controller);
        let at = controller.data().parent().unwrap().to_owned();
        let mut host = Self { controller, shell, at };
        let recipient = host.api("recovery-key key --no-service").unwrap();
        host.controller.more = vec![
            format!("--backup-dir={}/backups", host.at.display()),
            format!("--backup-recipient={}", recipient.trim()),
            "--backup-events-every=1".to_owned(),
        ];
        host.controller.kill();
        host.controller.start_again();
        host.await_backup();
        host
    }

    fn api(&self, line: &str) -> Result<String, String> {
        let output = Command::new(binary())
            .args(line.split_whitespace())
            .current_dir(&self.at)
            .output()
            .unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    fn restore(&self, flags: &str) -> Result<String, String> {
        self.api(&format!("restore --from backups --recovery-key key {flags}"))
    }

    fn sh(&self, line: &str) {
        assert!(
            Command::new("sh").args(["-c", line]).current_dir(&self.at).status().unwrap().success(),
            "{line}"
        );
    }

    fn await_status(&self, text: &str) {
        until_blocking(text, || {
            let status = self.shell.run("status").out;
            if status.contains(text) { Ok(()) } else { Err(status) }
        });
    }

    fn await_backup(&self) {
        self.await_status("lacks 0 events; continuous");
    }

    fn change(&self, line: &str) {
        self.shell.run(line).ok();
        self.await_backup();
    }

    /// Replaces the stopped controller with a restored one, which has only the restored settings.
    fn replace(&mut self, flags: &str) {
        self.sh("rm -r data");
        assert_has(
            &self.restore(&format!("--data-dir data {flags}")).unwrap(),
            "signed by   cvlan/",
        );
        self.controller.more = vec![format!("--config={}/data/settings.yaml", self.at.display())];
        self.controller.start_again();
    }

    fn increments(&self) -> Vec<PathBuf> {
        let list = |dir| fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
        let mut files: Vec<PathBuf> = list(self.at.join("backups")).flat_map(list).collect();
        files.retain(|path| path.extension().is_some_and(|it| it == "cvevents"));
        files.sort();
        files
    }
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in: {text}");
}

#[test]
fn the_last_change_survives_a_key_rotation_and_two_restores() {
    let mut host = Host::start();
    host.shell.run("cluster key replace --yes").ok();
    host.shell = Shell::admin(&host.controller);
    for tenant in ["first", "second"] {
        host.change(&format!("tenant create {tenant}"));
        host.controller.kill();
        host.replace("");
    }
    assert_eq!(host.shell.run("tenant list -o name").ok().out, "first\nsecond\n");
    host.shell.run("log verify").ok();
    host.sh("! grep -rq -e 'PRIVATE KEY' -e AGE-SECRET -e $(cat data/keys/note.key) backups");
}

#[test]
fn a_restore_stops_at_a_gap_or_damage_until_the_loss_is_accepted() {
    let mut host = Host::start();
    host.change("tenant create kept");
    let intact = host.increments().len();
    host.change("tenant create lost");
    host.change("tenant create later");
    host.controller.kill();
    assert_has(&host.restore("--check --data-dir new").unwrap(), "nothing was changed");
    assert_has(&host.restore("--data-dir data").unwrap_err(), "is not empty");
    host.api("recovery-key other --no-service").unwrap();
    let wrong_key = host.api("restore --from backups --recovery-key other --data-dir new");
    assert_has(&wrong_key.unwrap_err(), "another recovery key");

    let file = &host.increments()[intact];
    let content = fs::read(file).unwrap();
    fs::write(file, &content[..content.len() - 1]).unwrap();
    assert_has(&host.restore("--check").unwrap_err(), file.file_name().unwrap().to_str().unwrap());
    fs::remove_file(file).unwrap();
    assert_has(&host.restore("--data-dir new").unwrap_err(), "are missing or damaged");
    assert!(!host.at.join("new").exists());

    host.replace("--accept-loss");
    assert_eq!(host.shell.run("tenant list -o name").ok().out, "kept\n");
}

#[test]
fn a_lost_directory_is_reported_and_filled_again() {
    let host = Host::start();
    host.sh("mv backups unmounted");
    host.await_status("is gone");
    host.sh("mkdir backups");
    host.change("tenant create acme");
    host.restore("--check").unwrap();
}

#[test]
fn a_reverted_controller_does_not_continue_the_newer_backup() {
    let mut host = Host::start();
    host.controller.kill();
    host.sh("cp -r data snapshot");
    host.controller.start_again();
    host.change("tenant create saved");
    host.controller.kill();
    host.sh("rm -r data && mv snapshot data");
    host.controller.start_again();
    for number in 0..5 {
        host.shell.run(&format!("tenant create fork-{number}")).ok();
    }
    host.await_status("has events that this controller lacks");
    host.controller.kill();
    host.replace("");
    assert_eq!(host.shell.run("tenant list -o name").ok().out, "saved\n");
}

#[test]
fn a_stalled_backup_delays_no_write() {
    let mut host = Host::start();
    // The backup blocks while it reads from this pipe.
    host.sh("mkfifo pipe");
    host.controller.more.push(format!("--backup-host-bundle={}/pipe", host.at.display()));
    host.controller.kill();
    host.controller.start_again();
    let _writer = fs::File::options().write(true).open(host.at.join("pipe")).unwrap();
    host.shell.run("tenant create acme").ok();
    assert!(!host.shell.run("status").ok().out.contains("continuous"));
}
