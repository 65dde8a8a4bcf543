//! Backs up and restores a running controller, following docs/reference/restore.md without
//! systemd. The `packages` stage runs it with `setup`.

use crate::common::{Controller, Shell, binary};
use cvlan_testkit::{Process, until_blocking};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Returns the commands under a heading of docs/reference/restore.md, block by block.
fn drill() -> Vec<Vec<String>> {
    let text = std::fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../docs/reference/restore.md"
    ))
    .unwrap();
    let section = text
        .split_once("## Restore without a recovery key")
        .unwrap()
        .1
        .split("\n## ")
        .next()
        .unwrap()
        .to_owned();
    let blocks = section.split("```").skip(1).step_by(2);
    let lines = |block: &str| {
        block.lines().filter_map(|l| l.strip_prefix("$ ")).filter_map(without_systemd).collect()
    };
    blocks.map(lines).collect()
}

/// Adapts the manual's command to a controller that is not a service, and has no settings file or
/// gateway. The session from before the backup needs no login.
fn without_systemd(line: &str) -> Option<String> {
    let line = line.trim_start_matches("sudo ");
    if line.starts_with("cvlan-api setup ") {
        return Some("cvlan-api --data-dir restored &".to_owned());
    }
    let omitted = ["/etc/cvlan", "/var/lib/cvlan-vrouter", "cvlanctl login ", "cvlanctl context "];
    let is_omitted = omitted.iter().any(|part| line.contains(part));
    let line =
        line.replace("/var/lib/cvlan-api/", "data/").replace("/var/lib/cvlan-api", "restored");
    (!is_omitted).then_some(line)
}

fn bash(line: &str, at: &Path, shell: &Shell, ports: [u16; 4]) -> Command {
    let programs = binary().parent().unwrap().display().to_string();
    let path = format!("{programs}:{}", std::env::var("PATH").unwrap());
    let mut command = Command::new("bash");
    command
        .args(["-c", line])
        .current_dir(at)
        .env("PATH", path)
        .env("CVLAN_CONTEXT_DIR", shell.dir.path());
    for (flag, port) in ["LISTEN", "NODE_LISTEN", "METRICS_LISTEN"].iter().zip(ports) {
        command.env(format!("CVLAN_{flag}"), format!("127.0.0.1:{port}"));
    }
    command.env("CVLAN_CLUSTER_LISTEN", "127.0.0.1:0").stdin(Stdio::null());
    command
}

#[track_caller]
pub fn run_line(line: &str, at: &Path, shell: &Shell, ports: [u16; 4]) -> String {
    let output = bash(line, at, shell, ports).output().unwrap();
    let (out, err) =
        (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap());
    assert!(output.status.success(), "$ {line}\n{out}{err}");
    out
}

#[test]
fn documented_drill_restores_everything() {
    let mut controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("-t acme cvlan create office").ok();
    shell.run("-t acme token create --cvlan office --expires 24h --max-uses 3").ok();
    shell.run("log checkpoint").ok();
    let (data, ports) = (controller.data(), controller.ports);
    let at = data.parent().unwrap().to_owned();
    let [before, after] = drill().try_into().unwrap();
    for line in &before {
        run_line(line, &at, &shell, ports);
    }
    shell.run("tenant create afterwards").ok();
    let epoch = shell.run("status -o json").json()["epoch"].as_str().unwrap().to_owned();
    controller.kill();
    std::fs::remove_dir_all(&data).unwrap();

    let mut runs = None;
    for line in &after {
        match line.strip_suffix(" &") {
            Some(line) => {
                let program = format!("exec {line} > restored.out");
                let start = || Process::start(&mut bash(&program, &at, &shell, ports)).unwrap();
                let mut child = start();
                until_blocking("the restored controller starts", || {
                    // Another connection may use one of its ports for a moment.
                    if child.0.try_wait().unwrap().is_some() {
                        child = start();
                    }
                    let out = std::fs::read_to_string(at.join("restored.out")).unwrap_or_default();
                    if out.contains("  metrics ") { Ok(()) } else { Err(out) }
                });
                runs = Some(child);
            }
            None => {
                let output = run_line(line, &at, &shell, ports);
                assert!(
                    !line.contains("restore --from") || output.contains("no flow logs"),
                    "{output}"
                );
                assert!(
                    !line.contains("restore --from") || output.contains("signed by   cvlan/"),
                    "{output}"
                );
            }
        }
    }
    assert!(runs.is_some());
    // The old session is still valid, and everything up to the backup is restored.
    assert_eq!(shell.run("tenant list -o name").ok().out, "acme\n");
    let token = shell.run("-t acme token list -o json").json();
    assert_eq!(token["items"].as_array().unwrap().len(), 1);
    let status = shell.run("status -o json").json();
    assert_ne!(status["epoch"].as_str(), Some(epoch.as_str()));
    // The secrets can be decrypted: the controller signs for a tenant from before the backup.
    shell.run("-t acme token create --cvlan office --expires 1h --max-uses 1").ok();
    let events = shell.run("events --from 1 -o json").ok().out;
    assert!(
        events.contains("bootstrapped")
            && events.contains("epochBegun")
            && !events.contains("afterwards")
    );
    // The controller can be backed up again with its current keys.
    run_line("cvlanctl log keys -o name > now.keys", &at, &shell, ports);
    run_line("cvlanctl cluster backup --to again.cvbackup --keys now.keys", &at, &shell, ports);
}

#[test]
fn interrupted_backup_resumes_and_invalid_input_is_rejected_in_soak() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("-t acme cvlan create office").ok();
    for _ in 0..30 {
        shell.run("-t acme token create --cvlan office --expires 24h --max-uses 3").ok();
    }
    let at = shell.dir.path().to_owned();
    let file = |name: &str| at.join(name).display().to_string();
    let backup = |name: &str| shell.args(&["cluster", "backup", "--to", &file(name)]);
    backup("whole").ok();
    let whole = std::fs::read(file("whole")).unwrap();
    for cut in [0, 5, 9, 200, whole.len() / 2, whole.len() - 30, whole.len() - 3, whole.len()] {
        std::fs::write(file("cut.part"), &whole[..cut]).unwrap();
        let output = backup("cut").ok();
        assert_eq!(output.err.contains("resuming "), cut > 400, "{cut}: {}", output.err);
        assert!(!at.join("cut.part").exists());
        if cut > 400 {
            assert_eq!(std::fs::read(file("cut")).unwrap(), whole, "{cut}");
        }
    }
    // Corrupt data in the partial file is downloaded again.
    let mut bad = whole.clone();
    bad[whole.len() / 2] ^= 1;
    std::fs::write(file("mended.part"), &bad).unwrap();
    backup("mended").ok();
    assert_eq!(std::fs::read(file("mended")).unwrap(), whole);

    let restore = |from: &str, keys: &str, data: &str, voters: Option<&str>| {
        let mut command = Command::new(binary());
        command.args(["restore", "--from", &file(from), "--keys", keys, "--data-dir", &file(data)]);
        command.args(voters.iter().flat_map(|v| ["--voters", v]));
        let output = command.output().unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    let keys = controller.data().join("keys").display().to_string();
    let refused = |output: (bool, String), words: &str| {
        assert!(!output.0 && output.1.contains(words), "{words:?} is not in: {}", output.1);
        let left = std::fs::read_dir(at.join("none"))
            .into_iter()
            .flatten()
            .map(|entry| entry.unwrap().file_name());
        assert!(left.into_iter().all(|name| name == "lock"), "nothing is left behind");
    };
    std::fs::write(file("bad"), &bad).unwrap();
    // The flipped bit may be in a checksum or a length.
    refused(restore("bad", &keys, "none", None), "bad: record ");
    std::fs::write(file("short"), &whole[..whole.len() / 2]).unwrap();
    refused(restore("short", &keys, "none", None), "the file is truncated");
    refused(restore("nothing", &keys, "none", None), "No such file");
    refused(restore("whole", &file("nowhere"), "none", None), "lacks identity");
    std::fs::create_dir(file("full")).unwrap();
    std::fs::write(at.join("full/file"), "x").unwrap();
    refused(restore("whole", &keys, "full", None), "is not empty");
    let peter = "PeterNeumann+c74f20a3+ARpc2QcUPDhMQegwxbzhKqiBfsVkmqq/LDE4izWy10TW";
    std::fs::write(file("peter"), peter).unwrap();
    refused(restore("whole", &keys, "none", Some(&file("peter"))), "not signed by a majority");
    // Another cluster's keys, and a copy without the CA key.
    let other = Controller::start();
    let others = other.data().join("keys").display().to_string();
    refused(restore("whole", &others, "none", None), "a different cluster");
    std::fs::create_dir(file("few")).unwrap();
    for name in ["identity", "cluster", "member.key", "ca.pem"] {
        std::fs::copy(format!("{keys}/{name}"), at.join("few").join(name)).unwrap();
    }
    refused(restore("whole", &file("few"), "none", None), "lacks ca.key");
    let (done, output) = restore("whole", &keys, "none", None);
    assert!(
        done && output.contains("warning: a controller of this cluster is running"),
        "{output}"
    );
    // Only a superadmin can create a backup.
    shell.with_stdin(
        &["-t", "acme", "user", "create", "chief", "--role", "tenantadmin", "--password-stdin"],
        "a long password",
    );
    let chief = Shell::new();
    let login = [
        "login",
        &controller.url,
        "--ca-pin",
        &controller.pin,
        "--name",
        "chief",
        "-t",
        "acme",
        "--password-stdin",
    ];
    chief.with_stdin(&login, "a long password").ok();
    chief.args(&["cluster", "backup", "--to", &file("chiefs")]).fails(1, "forbidden");
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-r").args([from, to]).status().unwrap().success());
}

#[test]
fn partial_backup_of_another_log_is_not_resumed_in_soak() {
    let (mut controller, other) = (Controller::start(), Controller::start());
    let (shell, stranger) = (Shell::admin(&controller), Shell::admin(&other));
    let at = shell.dir.path().to_owned();
    let file = |name: &str| at.join(name).display().to_string();
    let saved = controller.data().with_file_name("saved");
    // Two histories of one epoch.
    controller.kill();
    copy(&controller.data(), &saved);
    controller.start_again();
    for n in 0..12 {
        shell.run(&format!("tenant create this-{n}")).ok();
    }
    shell.args(&["cluster", "backup", "--to", &file("this")]).ok();
    stranger.run("tenant create elsewhere").ok();
    stranger.args(&["cluster", "backup", "--to", &file("strangers")]).ok();
    controller.kill();
    std::fs::remove_dir_all(controller.data()).unwrap();
    std::fs::rename(&saved, controller.data()).unwrap();
    controller.start_again();
    // The partial file's last position does not exist in this history.
    let shell = Shell::admin(&controller);
    let backup = |flags: &[&str]| {
        shell.args(&[&["cluster", "backup", "--to", &file("mine")], flags].concat())
    };
    let (this, strangers) =
        (std::fs::read(file("this")).unwrap(), std::fs::read(file("strangers")).unwrap());
    let refused = |bytes: &[u8], words: &str| {
        std::fs::write(file("mine.part"), bytes).unwrap();
        backup(&[]).fails(1, words);
        assert_eq!(
            std::fs::read(file("mine.part")).unwrap(),
            bytes,
            "the partial file is unchanged"
        );
    };
    refused(b"something of mine", "is not a backup");
    refused(&strangers[..strangers.len() - 4], "but the cluster is in epoch");
    refused(&this[..this.len() - 4], "the cluster has not reached");
    for n in 0..15 {
        shell.run(&format!("tenant create that-{n}")).ok();
    }
    // Partial files: complete except for the end record, half complete, and older than the resumed
    // one.
    refused(&this[..this.len() - 4], "differ from the cluster's history");
    refused(&this[..this.len() * 2 / 3], "differ from the cluster's history");
    let part = std::fs::File::options().append(true).open(file("mine.part")).unwrap();
    part.set_modified(std::time::SystemTime::now() - Duration::from_secs(7200)).unwrap();
    backup(&[]).fails(1, "differ from the cluster's history");
    let output = backup(&["--force"]).ok();
    assert!(output.err.contains("starting over"), "{}", output.err);
    assert!(!at.join("mine.part").exists() && at.join("mine").exists());
}

#[test]
fn restore_directory_is_locked_and_cannot_start_until_complete() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    let at = shell.dir.path().to_owned();
    shell.args(&["cluster", "backup", "--to", &at.join("whole").display().to_string()]).ok();
    let whole = std::fs::read(at.join("whole")).unwrap();
    let (pipe, data, keys) = (at.join("pipe"), at.join("data"), controller.data().join("keys"));
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    let restore = |from: &Path| {
        let mut command = Command::new(binary());
        command
            .arg("restore")
            .arg("--from")
            .arg(from)
            .arg("--keys")
            .arg(&keys)
            .arg("--data-dir")
            .arg(&data);
        command
    };
    let start = |words: &[&str]| {
        let mut command = Command::new(binary());
        command.arg("--data-dir").arg(&data).args(words);
        for listener in ["--listen", "--node-listen", "--metrics-listen", "--cluster-listen"] {
            command.args([listener, "127.0.0.1:0"]);
        }
        let output = command.output().unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    let refused = |output: (bool, String), words: &str| {
        assert!(!output.0 && output.1.contains(words), "{words}: {}", output.1)
    };
    // The backup is read once to validate it, then again entry by entry, where the restore blocks.
    let mut running = restore(&pipe).stdout(Stdio::null()).spawn().unwrap();
    std::fs::write(&pipe, &whole).unwrap();
    let key = data.join(".restoring/keys/member.key");
    until_blocking("the restore begins", || key.metadata().map_err(|error| error.to_string()));
    refused(start(&[]), "is locked by another process");
    let second = restore(&at.join("whole")).output().unwrap();
    refused(
        (second.status.success(), String::from_utf8(second.stderr).unwrap()),
        "is locked by another process",
    );
    running.kill().unwrap();
    running.wait().unwrap();

    // The restore left a partial directory.
    refused(start(&[]), "has an unfinished restore");
    assert!(
        !data.join("keys").exists() && data.join(".restoring").exists(),
        "the refusal changed nothing"
    );
    assert!(restore(&at.join("whole")).output().unwrap().status.success());
    assert!(!data.join(".restoring").exists() && data.join("keys/identity").exists());
    // The state after a crash between writing the log and the keys.
    std::fs::create_dir(data.join(".restoring")).unwrap();
    std::fs::rename(data.join("keys"), data.join(".restoring/keys")).unwrap();
    // A log that starts from a base state has this too.
    std::fs::create_dir_all(data.join("tiles")).unwrap();
    refused(start(&[]), "`cvlan-api restore` again with the same backup");
    refused(start(&["log", "verify"]), "has an unfinished restore");
    assert!(restore(&at.join("whole")).output().unwrap().status.success());
    let (good, output) = start(&["log", "verify"]);
    assert!(good, "{output}");
    // Files that do not belong to a restore are left alone.
    std::fs::create_dir(data.join(".restoring")).unwrap();
    let again = restore(&at.join("whole")).output().unwrap();
    refused((again.status.success(), String::from_utf8(again.stderr).unwrap()), "is not empty");
}
