//! The host's OpenSSH: its self-test, and its configuration for one connection.

use super::accounts::AccountSet;
use super::files::{COMMAND_TIMEOUT, create_directory, replace_file, run_command};
use super::pam::{self, HookListener};
use super::unseen_limits;
use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;
use std::process::Stdio;
use tokio::process::Command;
use tokio::time::timeout;

pub(super) const PROGRAM: &str = "/usr/sbin/sshd";
const HOST_CONFIG: &str = "/etc/ssh/sshd_config";
/// Debian's sshd needs this directory, which exists only while its own service runs.
const PRIVSEP_DIRECTORY: &str = "/run/sshd";
/// Has the [`Sshd`] that last passed the self-test.
const TESTED_FILE: &str = "/var/lib/cvlan-ssh/sshd.json";
/// No host has this account.
const TEST_ACCOUNT: &str = "cvlan-self-test";
/// With these settings, sshd passes the method `none` to PAM.
const IDENTITY_SETTINGS: &str = "AuthenticationMethods any
PasswordAuthentication yes
PermitEmptyPasswords yes
PermitRootLogin yes";

/// An sshd that is known to use our PAM service.
#[derive(Serialize, Deserialize)]
pub(super) struct Sshd {
    /// Changes when the program is replaced.
    file_version: String,
    /// It has `PAMServiceName` (OpenSSH 9.8). Earlier versions use their program name.
    has_service_option: bool,
}

/// The accounts that differ from the host's configuration for one connection.
pub(super) struct Offer {
    /// They log in by identity.
    pub allowed: AccountSet,
    /// They lack only a check, and see the banner.
    pub unchecked: AccountSet,
    pub banner: String,
}

impl Sshd {
    /// Repeats the self-test only after the program has changed.
    pub async fn load() -> Result<Self> {
        let file_version = read_file_version()?;
        let tested =
            fs::read(TESTED_FILE).ok().and_then(|it| serde_json::from_slice::<Self>(&it).ok());
        match tested.filter(|tested| tested.file_version == file_version) {
            Some(tested) => pam::install_service().map(|()| tested),
            None => Self::test().await,
        }
    }

    pub async fn test() -> Result<Self> {
        let _ = fs::remove_file(TESTED_FILE);
        let file_version = read_file_version()?;
        let settings = read_settings().await?.to_lowercase();
        let setting = |name: &str| settings.lines().find_map(|line| line.strip_prefix(name));
        ensure!(
            setting("usepam ") == Some("yes"),
            "sshd does not use PAM; set `UsePAM yes` in {HOST_CONFIG}"
        );
        let service = setting("pamservicename ");
        ensure!(
            service.is_none_or(|name| name == "sshd") && Path::new("/etc/pam.d/sshd").exists(),
            "sshd does not use /etc/pam.d/sshd, whose account and session steps a login by identity needs"
        );

        pam::install_service()?;
        let sshd = Self { file_version, has_service_option: service.is_some() };
        timeout(COMMAND_TIMEOUT, sshd.try_login()).await.context("the self-test of sshd")??;
        // On a full disk, each connection repeats the test.
        let _ = replace_file(TESTED_FILE, &serde_json::to_string(&sshd)?);
        Ok(sshd)
    }

    /// Checks that a client's first request, over a pipe, reaches the hook.
    async fn try_login(&self) -> Result<()> {
        let hooks = HookListener::new()?;
        let offer = Offer {
            allowed: AccountSet::Only([TEST_ACCOUNT.to_owned()].into()),
            unchecked: AccountSet::Only([].into()),
            banner: String::new(),
        };
        let server = self.command(&hooks.directory, &offer)?.into_std();
        let words = std::iter::once(server.get_program()).chain(server.get_args());
        let server = Vec::from_iter(words.map(|word| word.to_string_lossy())).join(" ");

        let mut client = Command::new("ssh");
        client.args(["-F/dev/null", "-oBatchMode=yes", "-oPreferredAuthentications=none"]);
        client.args([
            "-oStrictHostKeyChecking=no",
            "-oUserKnownHostsFile=/dev/null",
            "-oLogLevel=ERROR",
        ]);
        client.args([&format!("-oProxyCommand={server}"), "-l", TEST_ACCOUNT, "self-test.invalid"]);
        client.env("SHELL", "/bin/sh").stdin(Stdio::null()).kill_on_drop(true);
        let mut output = std::pin::pin!(client.output());
        let mut is_reached = false;
        // Each hook is refused here. A later one would find the acceptor of the caller's own session.
        let output = loop {
            tokio::select! {
                hook = hooks.accept() => is_reached |= hook?.read().await?.account == TEST_ACCOUNT,
                output = &mut output => break output,
            }
        };
        let output = output.context("the self-test needs ssh; install the OpenSSH client")?;
        if !is_reached {
            bail!(
                "sshd does not use the PAM service {}; it needs pam_exec, and OpenSSH 8.4 without a built-in service \
                 name, or 9.8. Its self-test printed:\n{}",
                pam::SERVICE,
                String::from_utf8_lossy(&output.stderr).trim()
            );
        }
        Ok(())
    }

    /// Writes the configuration, and returns an sshd that serves standard input and logs to standard error.
    pub fn command(&self, directory: &Path, offer: &Offer) -> Result<Command> {
        let path = directory.display();
        let mut settings = IDENTITY_SETTINGS.to_owned();
        let mut command = Command::new(directory.join(pam::SERVICE));
        command.args([
            "-i",
            "-e",
            "-oUsePAM=yes",
            "-oLogLevel=VERBOSE",
            &format!("-f{path}/config"),
        ]);
        if self.has_service_option {
            command.arg(format!("-oPAMServiceName={}", pam::SERVICE));
            settings += &format!("\nPAMServiceName {}", pam::SERVICE);
        }

        // The first matching block wins, and a block ends with its file.
        let blocks = offer.allowed.match_block(&settings)
            + &offer.unchecked.match_block(&format!("Banner {path}/banner"));
        fs::write(directory.join("accounts"), blocks)?;
        fs::write(directory.join("banner"), &offer.banner)?;
        fs::write(
            directory.join("config"),
            format!("Include {path}/accounts\nInclude {HOST_CONFIG}\n"),
        )?;
        symlink(PROGRAM, directory.join(pam::SERVICE))?;
        Ok(command)
    }
}

pub(super) fn create_privsep_directory() -> Result<()> {
    create_directory(PRIVSEP_DIRECTORY, 0o755)
}

/// Fails if the host's configuration or keys are unusable.
pub(super) async fn read_settings() -> Result<String> {
    create_privsep_directory()?;
    unseen_limits::check().await?;
    // Without a connection, sshd cannot evaluate some `Match` blocks.
    let connection = format!("user={TEST_ACCOUNT},host=localhost,addr=::1,laddr=::1,lport=22");
    run_command(PROGRAM, &["-T", "-C", &connection, "-f", HOST_CONFIG]).await
}

fn read_file_version() -> Result<String> {
    let file = fs::metadata(PROGRAM)
        .with_context(|| format!("{PROGRAM} is missing; install the package openssh-server"))?;
    Ok(format!("{} {} {}", file.ino(), file.size(), file.ctime()))
}

/// Returns the account in sshd's last line about a client that has not logged in. PAM never sees such a client.
/// The client can forge the line, so it serves only for the record of the client's own refusal.
pub(super) fn refused_account(line: &str) -> Option<&str> {
    let ends =
        ["Connection closed by ", "Connection reset by ", "Disconnected from ", "Disconnecting "];
    let client = ends.iter().find_map(|end| line.strip_prefix(end))?;
    let kinds = ["authenticating user ", "invalid user "];
    kinds.iter().find_map(|kind| client.strip_prefix(kind))?.split(' ').next()
}
