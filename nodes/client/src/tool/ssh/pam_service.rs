//! Installs the steps of `pam.rs` in the host's PAM configuration.
//!
//! Before 9.8, OpenSSH has one name for PAM, TCP wrappers and syslog. To be `sshd` for all of them, our sshd has to use the
//! host's own service.

use super::files::{ignore_missing, replace_file};
use anyhow::{Context, Result, ensure};
use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::time::Duration;
use tokio::time::sleep;

pub(super) const HOST_FILE: &str = "/etc/pam.d/sshd";
const SEPARATE_FILE: &str = "/etc/pam.d/cvlan-sshd";
const HOOK: &str = "cvlancli service ssh-pam";
const COMMENT: &str = "# SSH by identity. `cvlancli ssh off` removes these lines.";
/// A file that has changed within this time may be written only in part.
const SETTLE_TIME: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PamService {
    /// The host's service, with our steps at its top.
    Host,
    /// A service of our own, which includes the host's.
    Separate,
}

impl PamService {
    pub fn name(self) -> &'static str {
        match self {
            Self::Host => "sshd",
            Self::Separate => "cvlan-sshd",
        }
    }

    /// Writes the steps unless they are current.
    pub async fn install(self) -> Result<()> {
        let hook = std::env::current_exe()?.with_file_name(HOOK);
        let hook = hook.display();
        if self == Self::Host {
            // The first two steps fail for each password at the ordinary sshd.
            let quiet = if supports_quiet_log() { "quiet quiet_log" } else { "quiet" };
            let lines = format!(
                "{COMMENT}
auth sufficient pam_exec.so {quiet} {hook} identity
auth [success=die default=ignore] pam_exec.so {quiet} {hook} veto
session optional pam_exec.so {quiet} type=open_session {hook} session
"
            );
            return edit_host_file(&lines).await;
        }
        let text = format!(
            "# cvlancli overwrites this file. Edit the service sshd instead.
auth sufficient pam_exec.so quiet {hook} identity
auth requisite pam_exec.so quiet {hook} host
auth include sshd
account include sshd
password include sshd
session optional pam_exec.so quiet type=open_session {hook} session
session include sshd
"
        );
        if fs::read_to_string(SEPARATE_FILE).is_ok_and(|found| found == text) {
            return Ok(());
        }
        replace_file(SEPARATE_FILE, text)
    }
}

pub(super) async fn uninstall() -> Result<()> {
    ignore_missing(fs::remove_file(SEPARATE_FILE)).context(SEPARATE_FILE)?;
    if fs::exists(HOST_FILE)? { edit_host_file("").await } else { Ok(()) }
}

/// A pam_exec that lacks this option would take it for the command.
fn supports_quiet_log() -> bool {
    let multiarch = format!("/lib/{}-linux-gnu", std::env::consts::ARCH);
    let directories = [multiarch.as_str(), "/usr/lib64", "/usr/lib"];
    let module =
        directories.iter().find_map(|it| fs::read(format!("{it}/security/pam_exec.so")).ok());
    module.is_some_and(|module| String::from_utf8_lossy(&module).contains("quiet_log"))
}

async fn edit_host_file(own_lines: &str) -> Result<()> {
    let path = fs::canonicalize(HOST_FILE).context(HOST_FILE)?;
    let before = fs::read(&path).context(HOST_FILE)?;
    let after = replace_own_lines(&before, own_lines);
    if after == before {
        return Ok(());
    }
    if fs::metadata(&path)?.modified()?.elapsed().unwrap_or_default() < SETTLE_TIME {
        sleep(SETTLE_TIME).await;
    }
    let current = fs::read(&path)?;
    ensure!(
        !before.is_empty() && (current == before || current == after),
        "another program is writing {HOST_FILE}"
    );
    let original = fs::metadata(&path)?;
    replace_file(&path.to_string_lossy(), after)?;
    chown(&path, Some(original.uid()), Some(original.gid()))?;
    Ok(fs::set_permissions(&path, original.permissions())?)
}

/// Puts our lines before the first step. No jump of another step can cross them there.
fn replace_own_lines(file: &[u8], own_lines: &str) -> Vec<u8> {
    let is_own = |line: &[u8]| {
        let line = String::from_utf8_lossy(line);
        line.contains(HOOK) || line.starts_with(COMMENT)
    };
    let mut lines =
        Vec::from_iter(file.split_inclusive(|byte| *byte == b'\n').filter(|line| !is_own(line)));
    let header = lines.iter().take_while(|line| line.starts_with(b"#") && line.ends_with(b"\n"));
    lines.insert(header.count(), own_lines.as_bytes());
    lines.concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_lines_come_first_and_leave_no_trace() {
        let own = format!("{COMMENT}\nauth sufficient pam_exec.so /usr/bin/{HOOK} identity\n");
        let files: [(&[u8], &[u8]); 3] = [
            (b"#%PAM-1.0\n", b"auth include common\n"),
            (b"# caf\xe9\r\n", b"\r\n@include common-auth"),
            (b"", b"auth [success=1 default=ignore] \\\n pam_unix.so\n"),
        ];
        for (header, steps) in files {
            let original = [header, steps].concat();
            let edited = replace_own_lines(&original, &own);
            assert_eq!(edited, [header, own.as_bytes(), steps].concat());
            assert_eq!(replace_own_lines(&edited, &own), edited);
            assert_eq!(replace_own_lines(&edited, ""), original);
        }
    }
}
