//! Runs the real controller and the real command, each in its own directories.

pub use cvlan_testkit::wg_key_of as wg_key;

use cvlan_testkit::{Member, announced, program};
use serde_json::{Value, json};
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use tempfile::TempDir;

pub struct Controller {
    pub member: Member,
    /// Flags of its next start.
    pub more: Vec<String>,
    pub ports: [u16; 4],
    pub url: String,
    pub pin: String,
    pub password: String,
    _dir: TempDir,
}

pub fn binary() -> PathBuf {
    program("cvlan-api").unwrap()
}

impl Controller {
    pub fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let member = Member::on_free_ports(&dir.path().join("data"), None, &[]).unwrap();
        let after = |mark: &str| announced(&member.lines, mark).unwrap();
        let (url, pin) = (format!("https://127.0.0.1:{}", member.ports[0]), after("--ca-pin "));
        let login = format!("cvlanctl login {url} --ca-pin {pin}");
        assert!(member.lines.iter().any(|line| line.contains(&login)), "{:?}", member.lines);
        let password = after("superadmin     admin");
        Self { ports: member.ports, member, more: Vec::new(), url, pin, password, _dir: dir }
    }

    /// Its --data-dir.
    pub fn data(&self) -> PathBuf {
        self.member.dir.clone()
    }

    /// Sends an invalid registration for a machine with this name.
    pub async fn refuse_machine(&self, hostname: &str, token: &str) {
        let _ = cvlan_testkit::crypto_provider().install_default();
        let ca = std::fs::read(self.data().join("ca.pem")).unwrap();
        let ca = reqwest::Certificate::from_pem(&ca).unwrap();
        let http = reqwest::Client::builder().tls_certs_only([ca]).no_proxy().build().unwrap();
        let url = format!("https://127.0.0.1:{}/client/register", self.ports[1]);
        let body = json!({"token": token, "hostname": hostname, "csr": "nonsense"});
        let response = http.post(url).json(&body).send().await.unwrap();
        assert!(response.status().is_client_error());
    }

    /// Kills the controller immediately.
    pub fn kill(&mut self) {
        self.member.kill();
    }

    /// Restarts the controller with the same directory and ports, after [`Controller::kill`].
    pub fn start_again(&mut self) {
        self.member.flags.clone_from(&self.more);
        self.member.start_again();
    }
}

/// A user's shell, with its own contexts.
pub struct Shell {
    pub dir: TempDir,
}

/// The output of a command.
#[derive(Debug)]
pub struct CommandOutput {
    pub exit: i32,
    pub out: String,
    pub err: String,
}

impl CommandOutput {
    #[track_caller]
    pub fn ok(self) -> Self {
        assert_eq!(self.exit, 0, "{}{}", self.out, self.err);
        self
    }

    /// Asserts a failure: one line with the code, at most one hint, and nothing on stdout.
    #[track_caller]
    pub fn fails(self, exit: i32, words: &str) -> Self {
        assert_eq!(self.exit, exit, "{}{}", self.out, self.err);
        assert_eq!(self.out, "", "stdout is data");
        let lines: Vec<_> = self.err.lines().filter(|l| !l.starts_with("  hint: ")).collect();
        assert_eq!(lines.len(), 1, "{}", self.err);
        assert!(
            lines[0].starts_with("cvlanctl: ") && self.err.contains(words),
            "{words:?} is not in: {}",
            self.err
        );
        assert_eq!(exit == 1, lines[0].ends_with(')'), "a failure has its code: {}", self.err);
        self
    }

    #[track_caller]
    pub fn json(self) -> Value {
        let command_output = self.ok();
        serde_json::from_str(&command_output.out)
            .unwrap_or_else(|e| panic!("{e}: {}", command_output.out))
    }
}

impl Shell {
    pub fn new() -> Self {
        Self { dir: tempfile::tempdir().unwrap() }
    }

    pub fn admin(controller: &Controller) -> Self {
        let shell = Self::new();
        let args = ["login", &controller.url, "--ca-pin", &controller.pin, "--password-stdin"];
        shell.with_stdin(&args, &controller.password).ok();
        shell
    }

    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_cvlanctl"));
        command.args(args).env("CVLAN_CONTEXT_DIR", self.dir.path()).env_remove("CVLAN_PASSWORD");
        command
            .env_remove("CVLAN_API_KEY")
            .env_remove("CVLAN_CONTEXT")
            .env_remove("CVLAN_PROXY")
            .env_remove("CVLAN_URL")
            .env_remove("CVLAN_CA_PIN")
            .env_remove("CVLAN_TENANT")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    pub fn with_stdin(&self, args: &[&str], input: &str) -> CommandOutput {
        let mut child = self.command(args).stdin(Stdio::piped()).spawn().unwrap();
        // A command that fails before reading has already closed its stdin.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        command_output(child.wait_with_output().unwrap())
    }

    /// Runs a command line, split at spaces.
    pub fn run(&self, line: &str) -> CommandOutput {
        self.args(&line.split_whitespace().collect::<Vec<_>>())
    }

    /// Like `run`, with an API key in the environment.
    pub fn with_key(&self, key: &str, line: &str) -> CommandOutput {
        self.with_variables(&[("CVLAN_API_KEY", key)], line)
    }

    /// Like `run`, with these environment variables. Of two with the same name, the last counts.
    pub fn with_variables(&self, variables: &[(&str, &str)], line: &str) -> CommandOutput {
        let args: Vec<_> = line.split_whitespace().collect();
        command_output(self.command(&args).envs(variables.iter().copied()).output().unwrap())
    }

    pub fn args(&self, args: &[&str]) -> CommandOutput {
        command_output(self.command(args).output().unwrap())
    }

    pub fn contexts(&self) -> Value {
        serde_json::from_slice(&std::fs::read(self.dir.path().join("contexts.json")).unwrap())
            .unwrap()
    }

    /// Edits the current context's file directly.
    pub fn tamper(&self, field: &str, value: Value) {
        let mut contexts = self.contexts();
        let current = contexts["current"].as_str().unwrap().to_owned();
        contexts["contexts"][&current][field] = value;
        std::fs::write(self.dir.path().join("contexts.json"), contexts.to_string()).unwrap();
    }

    pub fn current(&self, field: &str) -> Value {
        let contexts = self.contexts();
        contexts["contexts"][contexts["current"].as_str().unwrap()][field].clone()
    }
}

fn command_output(output: std::process::Output) -> CommandOutput {
    let text = |bytes| String::from_utf8(bytes).unwrap();
    CommandOutput {
        exit: output.status.code().unwrap_or(-1),
        out: text(output.stdout),
        err: text(output.stderr),
    }
}

/// The option that discards every edit of a test.
pub fn overwrite_all() -> String {
    format!("--overwrite={}", Vec::from_iter((1..100).map(|it| it.to_string())).join(","))
}

/// An export without the comments that name its edits.
pub fn without_seen(export: &str) -> Vec<&str> {
    export.lines().filter(|it| !it.starts_with("# cvlanctl: seen ")).collect()
}

/// Returns the cells of a table, split at two or more spaces.
pub fn cells(table: &str) -> Vec<Vec<String>> {
    let cells = |line: &str| {
        line.split("  ").map(str::trim).filter(|c| !c.is_empty()).map(str::to_owned).collect()
    };
    table.lines().map(cells).collect()
}
