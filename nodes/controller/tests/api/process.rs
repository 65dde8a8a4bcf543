//! Tests the real binary: its startup errors, and durability across kill -9.

use crate::common::{http_client, send, wg_key};
use cvlan_testkit::{LISTEN_FLAGS, TEST_TIMEOUT, free_ports, start, until_blocking, until_true};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

fn binary(dir: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_cvlan-api"));
    command.env_clear().env("RUST_LOG", "error").current_dir(dir);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn with_ports(command: &mut Command, ports: [u16; 3]) {
    for (flag, port) in LISTEN_FLAGS.iter().zip(ports) {
        command.arg(flag).arg(format!("127.0.0.1:{port}"));
    }
    // Advertise the same addresses at every start, so that no new event is written.
    command.args(["--cluster-listen", "127.0.0.1:0", "--advertise-cluster", "127.0.0.1:8445"]);
}

struct Process {
    process: cvlan_testkit::Process,
    lines: Vec<String>,
}

impl Process {
    /// Starts the process and reads its startup banner.
    fn start(dir: &Path, ports: [u16; 3]) -> Self {
        Self::start_with(dir, ports, &[])
    }

    fn start_with(dir: &Path, ports: [u16; 3], flags: &[&str]) -> Self {
        let mut command = binary(dir);
        with_ports(&mut command, ports);
        let (process, lines) = start(command.args(flags)).unwrap();
        Self { process, lines }
    }

    /// kill -9.
    fn kill(self) {
        drop(self.process);
    }
}

/// Asserts exit code 1 and returns the single line on stderr.
fn refused(command: Command) -> String {
    expect_exit(command, 1)
}

fn expect_exit(mut command: Command, code: i32) -> String {
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stderr).unwrap();
    assert_eq!(text.trim_end().lines().count(), 1, "{text}");
    assert!(text.starts_with("cvlan-api: "), "{text}");
    text
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to.join(entry.file_name()));
        } else {
            std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

#[test]
fn startup_failure_is_reported_on_one_line() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("cvlan-data");
    let ports = free_ports();
    let running = Process::start(dir.path(), ports);
    let text = running.lines.join("\n");
    let directory = format!("data folder    {}", data.canonicalize().unwrap().display());
    for part in [
        &*directory,
        "a NEW cluster",
        "UI and API     https://127.0.0.1:",
        "superadmin     admin  ",
        "cvlanctl login https://",
        "--ca-pin sha256:",
        "unreachable from other hosts",
        &format!("--listen 0.0.0.0:{} --advertise-api https://HOST:{}", ports[0], ports[0]),
    ] {
        assert!(text.contains(part), "{part}\n{text}");
    }

    // Another process's lock is reported before any other problem.
    let mut second = binary(dir.path());
    with_ports(&mut second, ports);
    let text = refused(second);
    assert!(text.contains("is locked by another process") && text.contains("(hint: "), "{text}");
    let mut verify = binary(dir.path());
    verify.args(["log", "verify"]);
    assert!(refused(verify).contains("locked"));

    // A port is in use; the directory is left unchanged.
    let other = tempfile::tempdir().unwrap();
    for (at, flag) in ["--listen", "--node-listen", "--metrics-listen"].iter().enumerate() {
        let mut taken: [u16; 3] = free_ports();
        taken[at] = ports[at];
        let mut third = binary(other.path());
        with_ports(&mut third, taken);
        let text = refused(third);
        assert!(text.contains(flag) && text.contains("another cvlan-api"), "{text}");
    }
    assert!(!other.path().join("cvlan-data/keys").exists(), "nothing was begun");
    running.kill();

    // A restart prints no password, and the same UI line.
    let again = Process::start(dir.path(), ports);
    let text = again.lines.join("\n");
    assert!(text.contains("UI and API") && !text.contains("superadmin"), "{text}");
    assert!(text.contains(&directory) && !text.contains("NEW"), "{text}");
    again.kill();
}

#[test]
fn an_incomplete_data_directory_is_refused_on_one_line() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("cvlan-data");
    Process::start(dir.path(), free_ports()).kill();

    // keys/ without its log: a half-restored backup must not be bootstrapped again.
    let half = tempfile::tempdir().unwrap();
    copy(&data.join("keys"), &half.path().join("cvlan-data/keys"));
    check_refused(half.path(), "'s log is missing");
    // The same if its snapshots exist.
    std::fs::create_dir(half.path().join("cvlan-data/snapshots")).unwrap();
    std::fs::write(half.path().join("cvlan-data/snapshots/00000000000000000009.snap"), "CVLANSNP")
        .unwrap();
    check_refused(half.path(), "'s log is missing");
    // A log without a key that it needs.
    let keyless = tempfile::tempdir().unwrap();
    copy(&data, &keyless.path().join("cvlan-data"));
    std::fs::remove_file(keyless.path().join("cvlan-data/keys/cluster")).unwrap();
    check_refused(keyless.path(), "keys/cluster is missing");
    // A truncated key file.
    std::fs::write(keyless.path().join("cvlan-data/keys/cluster"), "{\"id\"").unwrap();
    check_refused(keyless.path(), "keys/cluster is damaged");
    // A newer version's log.
    let newer = tempfile::tempdir().unwrap();
    copy(&data, &newer.path().join("cvlan-data"));
    newer_format(&newer.path().join("cvlan-data/log"));
    check_refused(newer.path(), "start the version that wrote it");
    // A previously complete file is truncated.
    let hurt = tempfile::tempdir().unwrap();
    copy(&data, &hurt.path().join("cvlan-data"));
    flip_bit(&hurt.path().join("cvlan-data/log/0000000001.seg"), 100);
    check_refused(hurt.path(), "log/0000000001.seg");

    // The directory itself is still intact.
    let mut verify = binary(dir.path());
    verify.args(["log", "verify"]);
    let output = verify.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8(output.stdout).unwrap().starts_with("ok "));
}

#[test]
fn a_directory_with_parts_of_two_controllers_is_refused_on_one_line() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("cvlan-data");
    Process::start(dir.path(), free_ports()).kill();

    // keys/ and log/ come from different controllers.
    let stranger = tempfile::tempdir().unwrap();
    Process::start(stranger.path(), free_ports()).kill();
    let mixed = tempfile::tempdir().unwrap();
    copy(&data, &mixed.path().join("cvlan-data"));
    std::fs::remove_dir_all(mixed.path().join("cvlan-data/log")).unwrap();
    copy(&stranger.path().join("cvlan-data/log"), &mixed.path().join("cvlan-data/log"));
    check_refused(mixed.path(), "keys/ belongs to log");

    // snapshots/ of another log.
    snapshot(&stranger.path().join("cvlan-data"));
    let foreign = tempfile::tempdir().unwrap();
    copy(&data, &foreign.path().join("cvlan-data"));
    copy(
        &stranger.path().join("cvlan-data/snapshots"),
        &foreign.path().join("cvlan-data/snapshots"),
    );
    check_refused(foreign.path(), "come from different controllers");
}

/// A torn, unacknowledged write is discarded after a crash; everything else survives.
#[test]
fn torn_write_is_truncated_and_nothing_is_lost_in_soak() {
    let dir = tempfile::tempdir().unwrap();
    let ports = free_ports();
    Process::start(dir.path(), ports).kill();
    let verified = || {
        let mut verify = binary(dir.path());
        verify.args(["log", "verify"]);
        let output = verify.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let before = verified();
    let log = dir.path().join("cvlan-data/log/0000000001.seg");
    let whole = std::fs::read(&log).unwrap();
    let end = whole.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    let at = (end + 8).next_multiple_of(8);
    for torn in [&whole[64..end / 2], &[0xff; 5], b"CVB1"] {
        let mut bytes = whole.clone();
        bytes[at..at + torn.len()].copy_from_slice(torn);
        std::fs::write(&log, bytes).unwrap();
        Process::start(dir.path(), ports).kill();
        assert_eq!(verified(), before, "{} torn bytes", torn.len());
        std::fs::write(&log, &whole).unwrap();
    }
}

/// A first start that exited before its first entry is repeated with the password that was printed.
#[test]
fn service_manager_is_notified_after_the_password_is_printed() {
    let dir = tempfile::tempdir().unwrap();
    let (socket, printed) = (dir.path().join("notify"), dir.path().join("journal"));
    let manager = std::os::unix::net::UnixDatagram::bind(&socket).unwrap();
    manager.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    let mut command = binary(dir.path());
    with_ports(&mut command, free_ports());
    command.env("NOTIFY_SOCKET", &socket).stdout(std::fs::File::create(&printed).unwrap());
    let _controller = cvlan_testkit::Process::start(&mut command).unwrap();
    let mut output = [0; 16];
    // A pause of the process interrupts a receive that has a timeout.
    let length =
        until_blocking("it notifies", || manager.recv(&mut output).map_err(|e| e.to_string()));
    assert_eq!(&output[..length], b"READY=1");
    assert!(std::fs::read_to_string(printed).unwrap().contains("superadmin"));
}

#[test]
fn interrupted_first_start_is_repeated() {
    let dir = tempfile::tempdir().unwrap();
    Process::start(dir.path(), free_ports()).kill();
    let keys = dir.path().join("cvlan-data/keys");
    let file: Value =
        serde_json::from_str(&std::fs::read_to_string(keys.join("bootstrap")).unwrap()).unwrap();
    let cut = tempfile::tempdir().unwrap();
    copy(&keys, &cut.path().join("cvlan-data/keys"));
    std::fs::remove_file(cut.path().join("cvlan-data/keys/identity")).unwrap();
    let again = Process::start(cut.path(), free_ports());
    assert!(
        again.lines.join("\n").contains(file["password"].as_str().unwrap()),
        "{:?}",
        again.lines
    );
    again.kill();
}

/// Writes a snapshot into a directory that no process has open.
fn snapshot(data: &Path) {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let options = cvlan_raft::Options::single(cvlan_raft::LogStore::open(None, data).unwrap());
        let log = cvlan_runtime::Log::open(options, cvlan_raft::NoTransport).await.unwrap();
        assert!(log.writable(TEST_TIMEOUT).await);
        log.snapshot().await.unwrap();
        log.shutdown().await;
    });
}

fn flip_bit(path: &Path, at: usize) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes[at] ^= 0x10;
    std::fs::write(path, bytes).unwrap();
}

/// Asserts the same error twice, which shows that the first attempt changed nothing.
fn check_refused(dir: &Path, what: &str) {
    let attempt = || {
        let mut command = binary(dir);
        with_ports(&mut command, free_ports());
        refused(command)
    };
    let first = attempt();
    assert!(first.contains(what) && first.contains("(hint: "), "{first}");
    assert_eq!(first, attempt());
}

/// Raises the format number in the header of the first segment.
fn newer_format(log: &Path) {
    let mut names: Vec<_> = std::fs::read_dir(log).unwrap().map(|e| e.unwrap().path()).collect();
    names.retain(|p| p.extension().is_some_and(|e| e == "seg"));
    names.sort();
    use std::os::unix::fs::FileExt;
    let file = std::fs::File::options().read(true).write(true).open(&names[0]).unwrap();
    let mut head = [0; 64];
    file.read_exact_at(&mut head, 0).unwrap();
    assert_eq!(
        head[8..12],
        cvlan_raft::store::segment::SEGMENT_FORMAT.to_le_bytes(),
        "after 8 bytes of magic"
    );
    head[8..12].copy_from_slice(&999u32.to_le_bytes());
    // Keep the checksum valid: a header with a wrong checksum counts as corrupt, not newer.
    let sum = crc32c::crc32c(&head[..28]);
    head[28..32].copy_from_slice(&sum.to_le_bytes());
    file.write_all_at(&head, 0).unwrap();
}

#[test]
fn settings_are_checked() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(
        dir.path().join("c.yaml"),
        "listen: 127.0.0.1:7\nadvertise-node: [https://c.example:8444]\n",
    )
    .unwrap();
    let mut check = binary(dir.path());
    check
        .args(["config", "check", "--config", "c.yaml", "--data-dir", "here"])
        .env("CVLAN_NODE_LISTEN", "127.0.0.1:8");
    let output = check.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    for line in [
        "data-dir: here",
        "listen: 127.0.0.1:7",
        "node-listen: 127.0.0.1:8",
        "https://c.example:8444",
    ] {
        assert!(text.contains(line), "{line}\n{text}");
    }
    let mut check = binary(dir.path());
    check.args([
        "config",
        "check",
        "--sink-ca",
        "ca.pem",
        "--sink",
        "https://user:hidden@x.example/in?key=hidden",
    ]);
    check.args(["--sink", "file:/a/b?keep=3"]);
    let output = check.output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.contains("https://x.example/in") && text.contains("file:/a/b?keep=3"), "{text}");
    assert!(!text.contains("hidden"), "{text}");
    let mut check = binary(dir.path());
    check.args([
        "config",
        "check",
        "--sink-ca",
        "ca.pem",
        "--sink",
        "https://u:hidden@x.example/in",
    ]);
    check.args(["--sink", "https://u:hidden@X.example:443/in"]);
    // Errors that a service manager does not retry.
    let text = expect_exit(check, 2);
    assert!(text.contains("have the same destination") && !text.contains("hidden"), "{text}");
    // Files with Windows line endings, and empty variables.
    let mut check = binary(dir.path());
    check.args(["config", "check"]);
    for (name, value) in [
        ("CVLAN_DATA_DIR", "/srv/cvlan\r"),
        ("CVLAN_LISTEN", "127.0.0.1:7\r"),
        ("CVLAN_NODE_LISTEN", ""),
        ("CVLAN_BACKUP_KEEP", "\r"),
        ("CVLAN_TRUSTED_PROXIES", "10.0.0.0/8,192.0.2.1"),
    ] {
        check.env(name, value);
    }
    let text = String::from_utf8(check.output().unwrap().stdout).unwrap();
    for line in [
        "data-dir: /srv/cvlan\n",
        "listen: 127.0.0.1:7\n",
        "node-listen: 127.0.0.1:8444\n",
        "192.0.2.1",
    ] {
        assert!(text.contains(line), "{line}\n{text}");
    }
    for [cert, key] in [["--tls-cert", "--tls-key"], ["--sink-cert", "--sink-key"]] {
        let mut check = binary(dir.path());
        check.args(["config", "check", cert, "none.pem", key, "none.key"]);
        // The file may exist on the host that the settings are for.
        let output = check.output().unwrap();
        let warned = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success() && warned.contains("none.pem: file not found"), "{warned}");
        std::fs::write(dir.path().join("empty.pem"), "").unwrap();
        let mut check = binary(dir.path());
        check.args(["config", "check", cert, "empty.pem", key, "empty.pem"]);
        assert!(refused(check).contains("empty.pem: no certificate found"));
    }
    std::fs::write(dir.path().join("c.yaml"), "lissten: 127.0.0.1:7\n").unwrap();
    let mut check = binary(dir.path());
    check.args(["config", "check", "--config", "c.yaml"]);
    assert!(expect_exit(check, 2).contains("lissten"));
    let mut check = binary(dir.path());
    check.args(["config", "check", "--config", "no.yaml"]);
    let text = refused(check);
    assert!(text.contains("no.yaml") && text.matches("No such file").count() == 1, "{text}");
}

/// A superadmin's client for the process's API.
#[derive(Clone)]
struct Api {
    http: reqwest::Client,
    base: String,
    token: String,
}

impl Api {
    async fn login(dir: &Path, port: u16, password: &str) -> Self {
        let http = http_client(&std::fs::read_to_string(dir.join("cvlan-data/ca.pem")).unwrap());
        let base = format!("https://127.0.0.1:{port}/api/v1");
        let body = json!({"name": "admin", "password": password});
        let response =
            send(http.post(format!("{base}/auth/login")).json(&body)).await.expect(200).json();
        Self { http, base, token: response["accessToken"].as_str().unwrap().to_owned() }
    }

    async fn post(&self, path: &str, body: Value) -> reqwest::Result<u16> {
        let request =
            self.http.post(format!("{}{path}", self.base)).bearer_auth(&self.token).json(&body);
        Ok(request.send().await?.status().as_u16())
    }

    async fn names(&self) -> BTreeSet<String> {
        let (mut names, mut cursor) = (BTreeSet::new(), String::new());
        loop {
            let url = format!("{}/tenants/acme/nodes?limit=1000&cursor={cursor}", self.base);
            let page = send(self.http.get(url).bearer_auth(&self.token)).await.expect(200).json();
            names.extend(
                page["items"]
                    .as_array()
                    .unwrap()
                    .iter()
                    .map(|n| n["name"].as_str().unwrap().to_owned()),
            );
            cursor = page["nextCursor"].as_str().unwrap().to_owned();
            if cursor.is_empty() {
                return names;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_acknowledged_write_survives_kill_9_at_scale() {
    killed_under_load("wal").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_acknowledged_write_survives_kill_9_on_sled_at_scale() {
    killed_under_load("sled").await;
}

#[test]
fn root_runs_offline_commands_as_the_owner_of_the_data() {
    use std::os::unix::fs::MetadataExt;
    if !rustix::process::geteuid().is_root() {
        eprintln!("SKIPPED: only root can switch to another user");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    Process::start(dir.path(), free_ports()).kill();
    let given = Command::new("chown").args(["-R", "65534:65534"]).arg(dir.path()).status();
    assert!(given.unwrap().success());
    let output = binary(dir.path()).args(["views", "rebuild"]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let views = std::fs::metadata(dir.path().join("cvlan-data/views.db")).unwrap();
    assert_eq!((views.uid(), views.gid()), (65_534, 65_534));
}

/// A log keeps its original storage engine regardless of later flags, and all tools detect it.
#[test]
fn every_tool_detects_a_log_on_sled() {
    let dir = tempfile::tempdir().unwrap();
    let ports = free_ports();
    let data = dir.path().join("cvlan-data");
    Process::start_with(dir.path(), ports, &["--log-store", "sled"]).kill();
    assert!(data.join("log/sled/db").is_file() && !data.join("log/0000000001.seg").exists());
    let tool = |args: &[&str]| {
        let mut command = binary(dir.path());
        command.args(args);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{args:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let verified = tool(&["log", "verify"]);
    assert!(verified.starts_with("ok "), "{verified}");
    assert!(
        tool(&["log", "stats"])
            .lines()
            .any(|line| line.starts_with("log ") && line.ends_with(" stored by sled"))
    );
    assert!(tool(&["views", "rebuild"]).starts_with("views.db rebuilt"));
    assert!(tool(&["admin", "reset-password"]).starts_with("admin "));
    snapshot(&data);

    // Without the flag the engine is unchanged. A different one is rejected repeatably, and no
    // second log is created.
    let again = Process::start(dir.path(), ports);
    assert!(!again.lines.join("\n").contains("superadmin"), "{:?}", again.lines);
    again.kill();
    for flags in [&["--log-store", "wal"][..], &["--log-store", "wal", "log", "verify"]] {
        for _ in 0..2 {
            let mut command = binary(dir.path());
            with_ports(&mut command, free_ports());
            command.args(flags);
            let text = refused(command);
            assert!(
                text.contains("stored in sled, not in wal") && text.contains("omit --log-store"),
                "{text}"
            );
        }
    }
    assert!(!data.join("log/0000000001.seg").exists());
    let wal = tempfile::tempdir().unwrap();
    Process::start(wal.path(), free_ports()).kill();
    let mut other = binary(wal.path());
    with_ports(&mut other, free_ports());
    other.args(["--log-store", "sled"]);
    assert!(refused(other).contains("stored in wal, not in sled"));
    assert!(!wal.path().join("cvlan-data/log/sled").exists());

    // A missing database counts as a missing log.
    let hurt = tempfile::tempdir().unwrap();
    copy(&data, &hurt.path().join("cvlan-data"));
    for dir in ["log", "snapshots"] {
        std::fs::remove_dir_all(hurt.path().join("cvlan-data").join(dir)).unwrap();
    }
    check_refused(hurt.path(), "'s log is missing");
    let mut bad = binary(dir.path());
    bad.args(["config", "check", "--log-store", "redb"]);
    assert!(String::from_utf8(bad.output().unwrap().stderr).unwrap().contains("wal or sled"));
}

/// The password from the first start.
fn password(dir: &Path) -> String {
    let file = std::fs::read_to_string(dir.join("cvlan-data/keys/bootstrap")).unwrap();
    let file: Value = serde_json::from_str(&file).unwrap();
    file["password"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn controller_restarts_without_its_web_ui_certificate() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), free_ports());
    Process::start(dir.path(), ports).kill();
    let lost = ["--tls-cert", "none.pem", "--tls-key", "none.key"];
    let _process = Process::start_with(dir.path(), ports, &lost);
    let api = Api::login(dir.path(), ports[0], &password(dir.path())).await;
    let cluster_request = api.http.get(format!("{}/cluster", api.base)).bearer_auth(&api.token);
    let status = send(cluster_request).await.expect(200).json();
    assert!(status["warnings"].to_string().contains("--tls-cert"), "{status}");
}

/// kill -9 under write load: every acknowledged write survives, and nothing appears that was never
/// requested.
async fn killed_under_load(store: &str) {
    const WRITERS: usize = 8;
    let rounds = if std::env::var_os("CVLAN_SOAK").is_some() { 20 } else { 3 };
    let dir = tempfile::tempdir().unwrap();
    let ports = free_ports();
    let mut process = Process::start_with(dir.path(), ports, &["--log-store", store]);
    let password = password(dir.path());
    let mut api = Api::login(dir.path(), ports[0], &password).await;
    api.post("/tenants", json!({"slug": "acme"})).await.unwrap();
    api.post("/tenants/acme/cvlans", json!({"name": "prod", "ipv4Cidr": "10.0.0.0/12"}))
        .await
        .unwrap();

    let mut acknowledged = BTreeSet::new();
    let mut requested = BTreeSet::new();
    for round in 0..rounds {
        let stop = Arc::new(AtomicBool::new(false));
        let answered = Arc::new(AtomicUsize::new(0));
        let writers: Vec<_> = (0..WRITERS)
            .map(|w| {
                let (api, stop, answered) = (api.clone(), stop.clone(), answered.clone());
                tokio::spawn(async move {
                    let (mut done, mut tried) = (Vec::new(), Vec::new());
                    for i in 0.. {
                        if stop.load(SeqCst) {
                            break;
                        }
                        let name = format!("r{round}-w{w}-{i}");
                        tried.push(name.clone());
                        let body = json!({"cvlan": "prod", "name": name, "wgPublicKey": wg_key()});
                        match api.post("/tenants/acme/nodes", body).await {
                            Ok(201) => {
                                done.push(name);
                                answered.fetch_add(1, SeqCst);
                            }
                            Ok(503) | Err(_) => break,
                            Ok(other) => panic!("{other}"),
                        }
                    }
                    (done, tried)
                })
            })
            .collect();
        // The process is killed under load, however slow the host is.
        until_true("writes are acknowledged", || answered.load(SeqCst) > 20).await;
        // Real time: varies the moment of the kill, and every moment is valid.
        tokio::time::sleep(Duration::from_millis(40 + 13 * round as u64 % 70)).await;
        process.kill();
        stop.store(true, SeqCst);
        for writer in writers {
            let (done, tried) = writer.await.unwrap();
            acknowledged.extend(done);
            requested.extend(tried);
        }
        process = Process::start_with(dir.path(), ports, &["--log-store", store]);
        api = Api::login(dir.path(), ports[0], &password).await;
    }
    let there = api.names().await;
    let lost: Vec<_> = acknowledged.difference(&there).collect();
    let invented: Vec<_> = there.difference(&requested).collect();
    assert!(lost.is_empty() && invented.is_empty(), "lost {lost:?}, invented {invented:?}");
    assert!(acknowledged.len() > 20 * rounds, "it was under load: {}", acknowledged.len());
    let verified = send(api.http.post(format!("{}/log/verify", api.base)).bearer_auth(&api.token))
        .await
        .expect(200);
    assert_eq!(verified.json()["ok"], true, "{}", verified.text);
    process.kill();
}
