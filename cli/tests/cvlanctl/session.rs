//! Tests contexts, sessions, CA pinning, and password prompts on a real terminal.

use crate::common::{Controller, Shell};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{LocalModes, tcgetattr};
use serde_json::json;
use std::ffi::OsStr;
use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Stdio};

#[test]
fn session_is_stored_in_its_context() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    let file = shell.dir.path().join("contexts.json");
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(
        (shell.current("ca_pin"), shell.current("url")),
        (json!(controller.pin), json!(controller.url))
    );
    assert!(
        !std::fs::read_to_string(&file).unwrap().contains(&controller.password),
        "the password is not stored"
    );

    // Read-your-writes: the context stores the latest checkpoint.
    shell.run("tenant create acme").ok();
    let written = shell.current("checkpoint");
    shell.run("tenant list").ok();
    assert_eq!(shell.current("checkpoint"), written);
    shell.run("tenant create other").ok();
    assert_ne!(shell.current("checkpoint"), written);

    // Both an expired access token and one that the controller does not recognise are replaced.
    for (field, value) in [("access_expires_s", json!(1)), ("access_token", json!("nonsense"))] {
        shell.tamper(field, value.clone());
        shell.run("tenant list").ok();
        assert_ne!(shell.current(field), value, "{field}");
    }

    // A checkpoint of another log is discarded, but data loss in this log is not ignored.
    let here = shell.current("checkpoint");
    shell.tamper("checkpoint", json!(format!("{}.5", "ab".repeat(16))));
    shell.run("tenant list").ok();
    assert_eq!(shell.current("checkpoint"), here);
    let epoch = here.as_str().unwrap().split('.').next().unwrap();
    shell.tamper("checkpoint", json!(format!("{epoch}.99999")));
    shell.run("tenant list").fails(1, "(checkpoint_beyond)");
    shell.tamper("checkpoint", here);

    shell.run("context use nope").fails(1, "(context_not_found)");
    shell.run("--context nope status").fails(1, "(context_not_found)");
    let refresh = shell.current("refresh_token");
    shell.run("logout").ok();
    shell.run("tenant list").fails(1, "(not_logged_in)");
    shell.tamper("refresh_token", refresh);
    shell.tamper("access_token", json!("x"));
    shell.run("tenant list").fails(1, "(session_invalid)");

    // Log in again without URL and pin, with the password from the environment.
    let output =
        shell.command(&["login"]).env("CVLAN_PASSWORD", &controller.password).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    shell.run("tenant list").ok();
    let name = shell.contexts()["current"].as_str().unwrap().to_owned();
    shell.run(&format!("context delete {name}")).ok();
    shell.run("status").fails(1, "(not_logged_in)");
}

/// Starts an HTTP proxy that resolves `controller.test` and serves a few connections. Returns its
/// address.
fn proxy_to(controller: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for tcp in listener.incoming().take(20) {
            let (mut tcp, mut head) = (tcp.unwrap(), Vec::new());
            while !head.ends_with(b"\r\n\r\n") {
                let mut byte = [0];
                tcp.read_exact(&mut byte).unwrap();
                head.extend(byte);
            }
            if !head.starts_with(b"CONNECT controller.test:") {
                tcp.write_all(b"HTTP/1.1 502 Not known\r\n\r\n").unwrap();
                continue;
            }
            tcp.write_all(b"HTTP/1.1 200 Connected\r\n\r\n").unwrap();
            let server = TcpStream::connect(controller).unwrap();
            for (mut from, mut to) in
                [(tcp.try_clone().unwrap(), server.try_clone().unwrap()), (server, tcp)]
            {
                std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            }
        }
    });
    address
}

#[test]
fn controller_is_reached_through_a_configured_proxy() {
    let mut controller = Controller::start();
    let port = controller.ports[0];
    let url = format!("https://controller.test:{port}");
    controller.kill();
    controller.more = vec!["--advertise-api".into(), url.clone()];
    controller.start_again();
    let proxy = format!("http://{}", proxy_to(([127, 0, 0, 1], port).into()));
    let shell = Shell::new();
    let login = ["login", &url, "--ca-pin", &controller.pin, "--password-stdin"];
    let login = [&["--proxy", &proxy][..], &login].concat();
    shell.with_stdin(&login, &controller.password).ok();
    let status = shell.command(&["tenant", "list"]).env("CVLAN_PROXY", &proxy).output().unwrap();
    assert!(status.status.success(), "{status:?}");
    shell.run("--proxy socks5://127.0.0.1:1 tenant list").fails(2, "http://HOST:PORT");
    let other = ["login", "https://other.test:1", "--ca-pin", &controller.pin, "--password-stdin"];
    let other = [&["--proxy", &proxy][..], &other].concat();
    shell.with_stdin(&other, "x").fails(1, "rejected the connection: 502 Not known");
}

#[tokio::test]
async fn browsers_get_the_public_certificate_and_cvlanctl_the_pinned_one() {
    let mut controller = Controller::start();
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str| dir.path().join(name).display().to_string();
    let key = rcgen::KeyPair::generate().unwrap();
    let made = rcgen::CertificateParams::new(vec!["localhost".to_owned()])
        .unwrap()
        .self_signed(&key)
        .unwrap();
    std::fs::write(file("page.pem"), made.pem()).unwrap();
    std::fs::write(file("page.key"), key.serialize_pem()).unwrap();
    controller.kill();
    controller.more =
        vec!["--tls-cert".into(), file("page.pem"), "--tls-key".into(), file("page.key")];
    controller.start_again();

    let _ = cvlan_testkit::crypto_provider().install_default();
    let own = std::fs::read_to_string(controller.data().join("ca.pem")).unwrap();
    let by_name = controller.url.replace("127.0.0.1", "localhost");
    // By name, the listener presents the web UI's certificate. By address, which that certificate
    // lacks, it presents the cluster's.
    for (url, trusted, opens) in [
        (&by_name, made.pem(), true),
        (&by_name, own.clone(), false),
        (&controller.url, made.pem(), false),
        (&controller.url, own, true),
    ] {
        let anchor = reqwest::Certificate::from_pem(trusted.as_bytes()).unwrap();
        let browser =
            reqwest::Client::builder().tls_certs_only([anchor]).no_proxy().build().unwrap();
        let page = browser.get(url).send().await;
        assert_eq!(page.is_ok(), opens, "{url}: {page:?}");
    }
    for url in [&by_name, &controller.url] {
        let shell = Shell::new();
        let login = ["login", url, "--ca-pin", &controller.pin, "--password-stdin"];
        shell.with_stdin(&login, &controller.password).ok();
        shell.run("status").ok();
    }
}

#[test]
fn a_tenants_user_sees_its_tenant() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    shell.run("tenant create other").ok();
    let password = "a long password of ada";
    shell
        .with_stdin(
            &["-t", "acme", "user", "create", "ada", "--role", "tenantadmin", "--password-stdin"],
            password,
        )
        .ok();

    let login = [
        "login",
        &controller.url,
        "--ca-pin",
        &controller.pin,
        "--name",
        "ada",
        "-t",
        "acme",
        "--password-stdin",
    ];
    shell.with_stdin(&login, password).ok();
    assert_eq!(shell.contexts()["contexts"].as_object().unwrap().len(), 2, "a context each");
    assert_eq!(shell.run("tenant list -o name").ok().out, "acme\n");
    shell.run("cvlan create office").ok();
    shell.run("-t other cvlan list").fails(1, "(tenant_not_found)");
    let status = shell.run("status").ok().out;
    assert!(status.contains("user        ada (tenantadmin)\ntenant      acme\n"), "{status}");
    let events = shell.run("events --columns what --no-headers").ok().out;
    assert!(events.contains("CVLAN office created") && !events.contains("other"), "{events}");

    // After a password change the session continues and the old password is invalid.
    shell
        .with_stdin(&["passwd", "--password-stdin"], "not the old one\nanother long password")
        .fails(1, "(password_wrong)");
    shell.with_stdin(&["passwd", "--password-stdin"], &format!("{password}\n")).fails(2, "2 lines");
    shell
        .with_stdin(
            &["passwd", "--password-stdin"],
            &format!("{password}\nanother long password\n"),
        )
        .ok();
    shell.run("cvlan list").ok();
    shell.with_stdin(&["login", "--password-stdin"], password).fails(1, "(login_failed)");
    shell.with_stdin(&["login", "--password-stdin"], "another long password").ok();

    let admin = controller.url.strip_prefix("https://").unwrap();
    assert!(
        shell.run(&format!("--context {admin} status")).ok().out.contains("admin (superadmin)")
    );
}

#[test]
fn controller_with_another_ca_is_rejected() {
    let (controller, other) = (Controller::start(), Controller::start());
    let shell = Shell::new();
    let login = |url: &str, pin: &str| {
        let output = shell
            .with_stdin(&["login", url, "--ca-pin", pin, "--password-stdin"], &controller.password);
        assert!(!shell.dir.path().join("contexts.json").exists(), "a failed login stores nothing");
        output
    };
    login(&controller.url, &other.pin).fails(1, "(ca_pin_mismatch)");
    login(&controller.url, "sha256:1234").fails(2, "64 hex digits");
    login("http://127.0.0.1:1", &controller.pin).fails(2, "https://");
    login("https://127.0.0.1:1", &controller.pin).fails(1, "connection refused (unreachable)");
    login(&controller.url.replace("127.0.0.1", "127.0.0.2"), &controller.pin)
        .fails(1, "(unreachable)");
    shell.run(&format!("login {}", controller.url)).fails(2, "--ca-pin");
    shell.run("login").fails(2, "no controller specified");

    // A context whose URL is served by a foreign controller.
    let shell = Shell::admin(&controller);
    shell.tamper("url", json!(other.url));
    shell.run("status").fails(1, "(ca_pin_mismatch)");
}

/// A pseudo-terminal with a command running in its own session.
pub struct Terminal {
    slave: File,
    pub master: File,
    child: Child,
}

impl Terminal {
    pub fn start(shell: &Shell, args: &[&str]) -> Self {
        let pty = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
        grantpt(&pty).unwrap();
        unlockpt(&pty).unwrap();
        let path = ptsname(&pty, Vec::new()).unwrap();
        let path = OsStr::from_bytes(path.as_bytes());
        let slave = OpenOptions::new().read(true).write(true).open(path).unwrap();
        let child = Command::new("setsid")
            .args(["--ctty", "--wait", env!("CARGO_BIN_EXE_cvlanctl")])
            .args(args)
            .env("CVLAN_CONTEXT_DIR", shell.dir.path())
            .env_remove("CVLAN_PASSWORD")
            .env_remove("CVLAN_API_KEY")
            .stdin(slave.try_clone().unwrap())
            .stdout(Stdio::null())
            .stderr(slave.try_clone().unwrap())
            .spawn()
            .unwrap();
        Self { slave, master: File::from(pty), child }
    }

    fn echo(&self) -> bool {
        tcgetattr(&self.slave).unwrap().local_modes.contains(LocalModes::ECHO)
    }

    /// Reads until the terminal shows `wanted`.
    pub fn read_until(&mut self, wanted: &str) -> String {
        let mut shown = String::new();
        while !shown.contains(wanted) {
            let mut chunk = [0; 4096];
            let n = self.master.read(&mut chunk).unwrap();
            shown.push_str(&String::from_utf8_lossy(&chunk[..n]));
        }
        shown
    }

    pub fn exit(&mut self) -> Option<i32> {
        self.child.wait().unwrap().code()
    }
}

#[test]
fn a_password_is_typed_without_echo() {
    let controller = Controller::start();
    let shell = Shell::new();
    let login = ["login", &controller.url, "--ca-pin", &controller.pin];
    let mut terminal = Terminal::start(&shell, &login);
    terminal.read_until("Password for admin: ");
    assert!(!terminal.echo());
    writeln!(terminal.master, "{}", controller.password).unwrap();
    let shown = terminal.read_until("current context is");
    assert!(!shown.contains(&controller.password), "{shown}");
    assert_eq!(terminal.exit(), Some(0));
    assert!(terminal.echo(), "echo is restored");
    shell.run("status").ok();

    let mut terminal = Terminal::start(&Shell::new(), &login);
    terminal.read_until("Password for admin: ");
    terminal.master.write_all(b"\x03").unwrap();
    assert_eq!(terminal.exit(), Some(130), "Ctrl-C");
    assert!(terminal.echo(), "echo is restored");
}

#[test]
fn password_prompt_waits_until_the_controller_responds() {
    let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let (url, pin) = (format!("https://{closed}"), format!("sha256:{}", "0a".repeat(32)));
    let mut terminal = Terminal::start(&Shell::new(), &["login", &url, "--ca-pin", &pin]);
    let shown = terminal.read_until("(unreachable)");
    assert!(!shown.contains("Password"), "{shown}");
    assert_eq!(terminal.exit(), Some(1));
}

#[test]
fn deletion_prompts_for_confirmation() {
    let controller = Controller::start();
    let shell = Shell::admin(&controller);
    shell.run("tenant create acme").ok();
    for (response, exit, left) in [("n", 1, "acme\n"), ("", 1, "acme\n"), ("y", 0, "")] {
        let mut terminal = Terminal::start(&shell, &["tenant", "delete", "acme"]);
        terminal.read_until("delete tenant acme? [y/N] ");
        writeln!(terminal.master, "{response}").unwrap();
        assert_eq!(terminal.exit(), Some(exit), "{response:?}");
        assert_eq!(shell.run("tenant list -o name").ok().out, left, "{response:?}");
    }
}
