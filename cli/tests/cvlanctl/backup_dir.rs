//! Restores a controller from its backup directory and the recovery key. The stage `story` does that under systemd.

use crate::common::{Controller, Shell, binary};
use cvlan_testkit::{announced, skip, until_blocking};
use rustix::fs::{Mode, OFlags};
use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::Duration;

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

    fn check(&self) -> Result<String, String> {
        self.restore("--check --data-dir new")
    }

    fn restart_with(&mut self, flag: &str) {
        self.controller.kill();
        self.controller.more.push(flag.to_owned());
        self.controller.start_again();
    }

    fn log_in(&mut self) {
        self.shell = Shell::admin(&self.controller);
    }

    /// A number in the backup's status.
    fn reported(&self, field: &str) -> usize {
        let status = self.shell.run("status -o json").json();
        status["backup"][field].as_str().map_or(0, |number| number.parse().unwrap())
    }

    fn await_metric(&self, line: &str) {
        until_blocking(line, || {
            let mut stream = TcpStream::connect(("127.0.0.1", self.controller.ports[2])).unwrap();
            stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
            let metrics = std::io::read_to_string(stream).unwrap();
            if metrics.lines().any(|it| it == line) { Ok(()) } else { Err(metrics) }
        });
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
    host.log_in();
    for tenant in ["first", "second"] {
        host.change(&format!("tenant create {tenant}"));
        host.controller.kill();
        host.replace("");
    }
    assert_eq!(host.shell.run("tenant list -o name").ok().out, "first\nsecond\n");
    host.shell.run("log verify").ok();
    host.sh("grep -rqF -e 'PRIVATE KEY' -e AGE-SECRET -f data/keys/note.key backups; [ $? = 1 ]");
}

#[test]
fn a_stop_saves_the_last_change() {
    let mut host = Host::start();
    host.controller.more.pop();
    host.restart_with("--backup-events-every=20");
    host.shell.run("tenant create last").ok();
    host.controller.member.terminate();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    assert!(runtime.block_on(host.controller.member.wait_for_exit()).success());
    host.replace("");
    assert_eq!(host.shell.run("tenant list -o name").ok().out, "last\n");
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
    assert_has(&host.check().unwrap_err(), file.file_name().unwrap().to_str().unwrap());
    fs::remove_file(file).unwrap();
    assert_has(&host.restore("--data-dir new").unwrap_err(), "are missing or damaged");
    assert!(!host.at.join("new").exists());

    host.replace("--accept-loss");
    assert_eq!(host.shell.run("tenant list -o name").ok().out, "kept\n");
}

#[test]
fn a_lost_disk_is_reported_until_it_returns_or_another_is_accepted() {
    let mut host = Host::start();
    let Some(_disk) = SmallDisk::mount(&mut host, &["backups"]) else {
        return skip("mounting a file system needs root");
    };
    host.await_backup();
    host.sh("mv disk/backups disk/moved");
    host.await_status("is gone");
    host.sh("mkdir disk/backups");
    host.await_backup();

    host.sh("umount --lazy disk");
    host.controller.kill();
    host.sh("mkdir -p disk/backups");
    host.controller.start_again();
    until_blocking("the backups continue", || host.check());
    host.await_status("is gone");
    host.await_metric("cvlan_backup_directory_missing 1");
    host.sh("mount -t tmpfs replacement disk && mkdir -p disk/backups");
    host.await_backup();

    host.sh("umount --lazy disk");
    host.await_status("delete the file backup-marker");
    host.sh("rm data/backup-marker");
    host.change("tenant create acme");
    host.check().unwrap();
}

#[test]
fn a_copy_restores_the_settings_and_keys_of_a_new_disk() {
    let mut host = Host::start();
    for days in [400, 401] {
        host.restart_with(&format!("--history-days={days}"));
        host.controller.more.pop();
        host.await_backup();
    }
    host.controller.kill();
    host.sh("mv backups copy");
    host.controller.start_again();
    host.shell.run("cluster key replace --yes").ok();
    host.log_in();
    host.change("tenant create acme");
    host.controller.kill();

    host.sh("cp -a backups/. copy && rm -r backups && mv copy backups");
    host.replace("");
    host.sh("! grep 'history.days: 40' data/settings.yaml");
    assert_eq!(host.shell.run("tenant list -o name").ok().out, "acme\n");
}

#[test]
fn a_copy_restores_the_settings_of_a_new_disk_after_the_clock_was_set_back() {
    let mut host = Host::start();
    // The controller has once written a bundle in 2096.
    host.sh("printf 4000000000000 >data/backup-number");
    host.restart_with("--history-days=400");
    host.await_backup();
    host.controller.kill();
    host.sh("ls backups/*/4000*.keys.age && mv backups copy");
    host.controller.more.pop();
    host.controller.more.push("--history-days=500".to_owned());
    host.controller.start_again();
    host.await_backup();
    host.controller.kill();

    host.sh("cp -r backups/. copy && rm -r backups && mv copy backups");
    host.replace("");
    host.sh("grep 'history.days: 500' data/settings.yaml");
}

#[test]
fn a_copy_restores_the_history_after_a_revert_unless_its_times_disagree_in_soak() {
    let mut host = Host::start();
    host.controller.kill();
    host.sh("mkdir snapshot && cp -a data backups snapshot");
    host.controller.start_again();
    host.shell.run("cluster key replace --yes").ok();
    host.log_in();
    for number in 0..5 {
        host.shell.run(&format!("tenant create abandoned-{number}")).ok();
    }
    host.await_backup();
    // A later increment may replace one of this history in the copy, so it needs a full backup.
    host.sh("rm backups/*.cvbackup");
    until_blocking("a full backup is written", || host.check());
    host.controller.kill();
    host.sh("rm -r data && mv backups copy && mv snapshot/* .");
    host.controller.start_again();
    host.log_in();
    host.await_backup();
    host.sh("cp -a copy early && cp -a backups/. early");
    let early = host.api("restore --from early --recovery-key key --check --data-dir new");
    assert_has(&early.unwrap_err(), "several histories");
    host.change("tenant create current");
    host.controller.kill();
    let last_event = |report: String| {
        report.lines().find(|line| line.starts_with("last event")).unwrap().to_owned()
    };
    let current = last_event(host.check().unwrap());
    host.sh("cp -a backups/. copy && rm -r backups && mv copy backups");
    assert_eq!(last_event(host.check().unwrap()), current);

    // The last abandoned file now looks younger, as if the clock had been set back at the revert.
    host.sh("touch -d '1 hour' $(ls backups/*.cvbackup | tail -n 1)");
    let refusal = host.check().unwrap_err();
    let choices = refusal.split("--history ").skip(1).map(|it| it.split(' ').next().unwrap());
    let [latest, other] = Vec::from_iter(choices)[..] else { panic!("{refusal}") };
    host.restore(&format!("--data-dir other --history {other}")).unwrap();
    assert_has(&host.api("log events --data-dir other").unwrap(), "abandoned-4");
    host.replace(&format!("--history {latest}"));
    assert_eq!(host.shell.run("tenant list -o name").ok().out, "current\n");
}

#[test]
fn keys_from_a_writer_with_only_the_public_half_need_trust() {
    let mut host = Host::start();
    let flag = host.controller.more.remove(1);
    let (public, secret) = flag.split_once(':').unwrap();
    assert!(!host.api(&format!("config check {flag}")).unwrap().contains(secret));
    host.restart_with(public);
    host.await_backup();
    host.controller.kill();
    assert_has(&host.check().unwrap_err(), "not authenticated");
    for (flag, is_authentic) in [("accept-loss", true), ("trust-host-files", false)] {
        host.restore(&format!("--data-dir {flag} --{flag}")).unwrap();
        let settings = fs::read_to_string(host.at.join(flag).join("settings.yaml")).unwrap();
        assert_eq!(settings.contains(secret), is_authentic, "{flag}");
    }
}

#[test]
fn a_copy_without_the_rotated_keys_restores_the_events_before_the_rotation_in_soak() {
    for key in ["key", "ca"] {
        let mut host = Host::start();
        host.change("tenant create first");
        host.change("tenant create kept");
        host.sh("ls backups/*/*.keys.age >copied");
        host.shell.run(&format!("cluster {key} replace --yes")).ok();
        host.log_in();
        host.change("tenant create lost");
        host.controller.kill();
        host.sh("rm $(ls backups/*/*.keys.age | grep -vFf copied)");
        assert_has(&host.check().unwrap_err(), "--accept-loss");
        host.replace("--accept-loss");
        host.log_in();
        assert_eq!(host.shell.run("tenant list -o name").ok().out, "first\nkept\n", "{key}");
    }
}

#[test]
fn a_closed_pipe_does_not_interrupt_a_restore() {
    let host = Host::start();
    let (_, closed) = std::io::pipe().unwrap();
    let mut restore = Command::new(binary());
    restore.args("restore --from backups --recovery-key key --data-dir new".split(' '));
    assert!(restore.current_dir(&host.at).stdout(closed).status().unwrap().success());
}

#[test]
fn the_metric_shows_a_failure_between_full_backups() {
    let mut host = Host::start();
    host.await_metric("cvlan_backup_failing 0");
    host.restart_with(&format!("--backup-host-bundle={}/missing", host.at.display()));
    host.await_metric("cvlan_backup_failing 1");
}

#[test]
fn damaged_files_are_written_again() {
    let host = Host::start();
    host.change("tenant create acme");
    for files in ["*/*.keys.age", "*/*.cvevents", "*.cvbackup"] {
        host.sh(&format!("truncate -s -9 backups/{files}"));
        until_blocking(files, || host.check());
    }
}

#[test]
fn a_restore_stops_if_other_files_prove_a_loss() {
    let mut host = Host::start();
    host.controller.kill();
    host.sh("ls -d backups/* >first-epoch");
    host.replace("");
    host.await_backup();
    host.shell.run("tenant create acme").ok();
    // A new setting causes a new bundle.
    host.restart_with("--history-days=400");
    host.await_backup();
    host.controller.kill();
    for (files, refusal) in
        [("*/*.cvevents", "was written at event"), ("*.cvbackup", "its epoch has no full backup")]
    {
        host.sh(&format!("rm $(ls backups/{files} | grep -vFf first-epoch)"));
        assert_has(&host.check().unwrap_err(), refusal);
        host.restore("--check --data-dir new --accept-loss").unwrap();
    }
}

#[test]
fn a_copy_that_lacks_the_current_bundle_is_refused() {
    let mut host = Host::start();
    host.sh("ls backups/*/*.keys.age >copied");
    host.restart_with("--history-days=400");
    host.change("tenant create acme");
    host.controller.kill();
    host.sh("rm $(ls backups/*/*.keys.age | grep -vFf copied)");
    assert_has(&host.check().unwrap_err(), ".keys.age is missing");
    host.restore("--check --data-dir new --accept-loss").unwrap();
}

#[test]
fn a_drill_does_not_hide_later_events() {
    let mut host = Host::start();
    host.controller.kill();
    host.sh("cp -r data production");
    host.replace("");
    host.await_backup();
    host.controller.kill();
    host.sh("cp data/settings.yaml production && rm -r data && mv production data");
    host.controller.start_again();
    host.log_in();
    host.change("tenant create later");
    assert_has(&host.check().unwrap_err(), "several controllers");
}

#[test]
fn a_rehearsal_refuses_missing_and_forged_host_files() {
    let mut host = Host::start();
    host.controller.kill();
    assert_has(&host.restore("--check").unwrap_err(), "no settings of a systemd service");
    // The controller has encrypted this file.
    host.sh("cd backups/*/ && cp $(ls *.keys.age | tail -n 1) 9-1-0.host.age");
    for flags in ["--check", "--check --accept-loss"] {
        assert_has(&host.restore(flags).unwrap_err(), "not authenticated");
    }
}

#[test]
fn a_reverted_controller_adds_nothing_to_the_newer_backup_in_soak() {
    let mut host = Host::start();
    host.controller.kill();
    host.sh("cp -r data snapshot");
    host.controller.start_again();
    host.shell.run("cluster key replace --yes").ok();
    host.log_in();
    host.change("tenant create saved");
    let saved = host.reported("seq");
    host.controller.kill();

    host.sh("rm -r data && mv snapshot data && cp -r backups before");
    host.controller.start_again();
    host.log_in();
    // The fork overtakes the backup.
    for number in 0..saved {
        host.shell.run(&format!("tenant create fork-{number}")).ok();
    }
    host.restart_with("--backup-every=1");
    host.await_metric("cvlan_backup_failing 1");
    host.await_status("has events that this controller lacks");
    host.sh("diff -r before backups");

    // A scheduled backup may create the directory first.
    host.sh("mv backups newer && mkdir -p backups");
    host.await_status("was replaced");
    host.sh("rm data/backup-marker");
    host.await_backup();
    host.controller.kill();
    host.sh("rm -r backups && mv newer backups");
    host.replace("");
    host.log_in();
    assert_eq!(host.shell.run("tenant list -o name").ok().out, "saved\n");
}

#[test]
fn a_stalled_backup_delays_no_write() {
    let mut host = Host::start();
    let bundle = host.at.join("bundle");
    host.sh("touch bundle");
    host.restart_with(&format!("--backup-host-bundle={}", bundle.display()));
    host.await_backup();

    host.sh("mkfifo pipe && mv pipe bundle");
    let writer = until_blocking("the backup blocks on the pipe", || {
        let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        rustix::fs::open(&bundle, flags, Mode::empty()).map_err(|error| error.to_string())
    });
    let saved = host.reported("seq");
    host.shell.run("tenant create acme").ok();
    assert!(saved > 0 && host.reported("missingEvents") > 0);
    assert_eq!(host.reported("seq"), saved);

    host.sh("touch file && mv file bundle");
    drop(writer);
    host.await_backup();
}

/// A file system with less space than a full backup must leave to the log.
struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Moves the host's directories with these `names` there.
    fn mount(host: &mut Host, names: &[&str]) -> Option<Self> {
        let dir = host.at.join("disk");
        fs::create_dir(&dir).unwrap();
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=127m", "tmpfs"])
            .arg(&dir)
            .status();
        let disk = mounted.ok()?.success().then(|| Self(dir))?;
        host.controller.kill();
        for name in names {
            host.sh(&format!("mv {name} disk && ln -s disk/{name} ."));
        }
        host.controller.start_again();
        Some(disk)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("--lazy").arg(&self.0).status());
    }
}

#[test]
fn increments_continue_without_space_for_a_full_backup() {
    let mut host = Host::start();
    let Some(_disk) = SmallDisk::mount(&mut host, &["data", "backups"]) else {
        return skip("mounting a file system needs root");
    };
    host.restart_with("--backup-every=1");
    host.await_status("the last full backup was not written");
    host.shell.run("tenant create acme").ok();
    host.await_status("lacks 0 events");
}

#[test]
fn a_small_backup_needs_little_space() {
    let mut host = Host::start();
    let Some(_disk) = SmallDisk::mount(&mut host, &["backups"]) else {
        return skip("mounting a file system needs root");
    };
    host.sh("fallocate -l 126m disk/filler && rm backups/*.cvbackup");
    until_blocking("a full backup is written", || host.check());
}

#[test]
fn each_copy_restores_to_a_recent_prefix_in_soak() {
    const COPIES: u64 = 20;
    let mut host = Host::start();
    let Some(_disk) = SmallDisk::mount(&mut host, &["backups"]) else {
        return skip("mounting a file system needs root");
    };
    host.restart_with("--backup-every=10");
    host.await_backup();

    // For each copy, the last event that was reported as saved before it.
    let mut copies = Vec::new();
    let mut copy = |host: &Host, saved: usize| {
        // Drafts and obsolete files may vanish during the copy.
        host.sh(&format!("cp -r backups/ copy-{} || true", copies.len()));
        copies.push(saved);
    };
    for moment in 0..COPIES {
        host.change(&format!("tenant create before-{moment}"));
        let saved = host.reported("seq");
        thread::scope(|scope| {
            let shell = &host.shell;
            scope.spawn(move || {
                if moment == COPIES / 2 {
                    shell.run("cluster ca replace --yes").ok();
                }
                for number in 0..10 {
                    shell.run(&format!("tenant create t-{moment}-{number}")).ok();
                    // Real time: the pause only spreads the writes.
                    thread::sleep(Duration::from_millis(100));
                }
            });
            // Real time: the moments cover a round of the backup, and a copy must restore at any moment.
            thread::sleep(Duration::from_millis(moment * 60));
            copy(&host, saved);
        });
    }

    host.await_backup();
    let saved = host.reported("seq");
    let mut attempts = 0;
    // A removal of obsolete files may free some space again.
    until_blocking("the backup fails", || {
        attempts += 1;
        host.sh("head -c 128m /dev/zero >>disk/filler 2>/dev/null; [ $? = 1 ]");
        host.shell.run(&format!("tenant create full-{attempts}")).ok();
        let status = host.shell.run("status").out;
        if status.contains("No space left") { Ok(()) } else { Err(status) }
    });
    copy(&host, saved);
    host.sh("rm disk/filler");
    host.await_backup();
    let saved = host.reported("seq");
    host.shell.run("tenant create last").ok();
    host.controller.kill();
    copy(&host, saved);

    let log = host.api("log events --data-dir data").unwrap();
    for (number, saved) in copies.into_iter().enumerate() {
        let restore =
            format!("restore --from copy-{number} --recovery-key key --data-dir r-{number}");
        let report = host.api(&restore).unwrap_or_else(|refusal| {
            // The copy was made between new keys and their events.
            assert_has(&refusal, "was written at event");
            host.api(&format!("{restore} --accept-loss")).unwrap()
        });
        let lines: Vec<String> = report.lines().map(str::to_owned).collect();
        let last: usize = announced(&lines, "last event").unwrap().parse().unwrap();
        assert!(last >= saved, "copy {number} lacks event {saved}: {report}");
        let restored = host.api(&format!("log events --data-dir r-{number}")).unwrap();
        assert!(restored.lines().take(last).eq(log.lines().take(last)), "copy {number}");
    }
}
