//! Finds limits of the host that the acceptor's sshd would skip: options on the ordinary sshd's command line, and lines for
//! another service name.

use super::files::{has_current_setup, run_command};
use super::pam_service::PamService;
use anyhow::{Result, bail, ensure};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

pub(super) const UNITS: [&str; 2] = ["ssh.service", "sshd.service"];
const PAM_DIRECTORY: &str = "/etc/pam.d";
/// The tables of pam_time and pam_group, whose lines begin with services.
const PAM_TABLES: [&str; 2] = ["/etc/security/time.conf", "/etc/security/group.conf"];
const WRAPPER_TABLES: [&str; 2] = ["/etc/hosts.allow", "/etc/hosts.deny"];
/// The options of sshd(8) that take no value.
const FLAGS: [char; 7] = ['4', '6', 'D', 'd', 'e', 'i', 'q'];

/// Reads the unit instead of the process, because sshd may be stopped or wait for socket activation.
pub(super) async fn check_command_line() -> Result<()> {
    let show = ["show", "--property=ExecStart,Environment,EnvironmentFiles"];
    for property in run_command("systemctl", &[show, UNITS].concat()).await?.lines() {
        let file = property.strip_prefix("EnvironmentFiles=").and_then(|it| it.rsplit_once(" ("));
        let (origin, is_unseen) = match file {
            Some((path, _)) => {
                (path, read_lines(Path::new(path)).iter().any(|it| sets_configuration(it)))
            }
            None => ("its systemd unit", sets_configuration(property)),
        };
        ensure!(
            !is_unseen,
            "sshd gets -o or -f from {origin}, but SSH by identity would skip those options; \
             move their settings to /etc/ssh/sshd_config"
        );
    }
    Ok(())
}

/// Selects the name under which all of the host's lines for a service apply.
///
/// A host that 0.4 has set up keeps the separate service until a line of PAM needs the name `sshd`. That version served
/// no login with such a line. It did with any line for TCP wrappers, which could lock its peers out under the other name.
pub(super) fn select_service() -> Result<PamService> {
    let pam = read_pam_files();
    let wrappers = WRAPPER_TABLES.map(|path| ConfigFile::read(path.into()));
    let needs_separate =
        pam.iter().chain(&wrappers).any(|file| file.singles_out(PamService::Separate));
    let for_host = pam.iter().find(|file| file.singles_out(PamService::Host));
    if !needs_separate && (has_current_setup() || for_host.is_some()) {
        return Ok(PamService::Host);
    }
    if let Some(file) = for_host {
        bail!(
            "SSH by identity uses the PAM service cvlan-sshd on this host, and would skip a \
             restriction: {} has a line for the service sshd; name both services in that line",
            file.path.display()
        );
    }
    Ok(PamService::Separate)
}

pub(super) fn list_pam_files() -> impl Iterator<Item = PathBuf> {
    read_pam_files().into_iter().map(|file| file.path)
}

struct ConfigFile {
    path: PathBuf,
    lines: Vec<String>,
}

impl ConfigFile {
    fn read(path: PathBuf) -> Self {
        Self { lines: read_lines(&path), path }
    }

    fn singles_out(&self, service: PamService) -> bool {
        self.lines.iter().any(|line| find_sole_service(line) == Some(service))
    }
}

/// Reads sshd's PAM service, the files that it includes, and the tables.
fn read_pam_files() -> Vec<ConfigFile> {
    let mut unread = Vec::from_iter(PAM_TABLES.into_iter().chain(["sshd"]).map(str::to_owned));
    let mut included = BTreeSet::new();
    let mut files = Vec::new();
    while let Some(name) = unread.pop() {
        let file = ConfigFile::read(Path::new(PAM_DIRECTORY).join(name));
        for line in &file.lines {
            if let ["@include", name] | [_, "include" | "substack", name] =
                Vec::from_iter(line.split_whitespace()).as_slice()
                && included.insert((*name).to_owned())
            {
                unread.push((*name).to_owned());
            }
        }
        files.push(file);
    }
    files
}

/// Omits comments. A missing file has no lines.
fn read_lines(path: &Path) -> Vec<String> {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default())
        .lines()
        .map(|line| line.split('#').next().unwrap_or_default().to_owned())
        .collect()
}

fn sets_configuration(line: &str) -> bool {
    let words = line.split([' ', '\t', '"', '\'', '=']);
    let mut options = words.filter_map(|word| word.strip_prefix('-'));
    options.any(|option| option.trim_start_matches(FLAGS).starts_with(['o', 'f']))
}

/// Returns the service that the line names without the other one.
fn find_sole_service(line: &str) -> Option<PamService> {
    let names = |name: &str| {
        let mut words = line.split(|it: char| !it.is_alphanumeric() && !"-_./*".contains(it));
        words.any(|word| match word.strip_suffix('*') {
            Some(prefix) => !prefix.is_empty() && name.starts_with(prefix),
            None => word == name,
        })
    };
    let mut named =
        [PamService::Host, PamService::Separate].into_iter().filter(|it| names(it.name()));
    named.next().filter(|_| named.next().is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_options_that_configure_sshd_count() {
        for (line, is_unseen) in [
            ("SSHD_OPTS=\"-4 -u0 -E/var/log/sshd\"", false),
            (
                "ExecStart={ path=/usr/sbin/sshd ; argv[]=/usr/sbin/sshd -D $SSHD_OPTS ; pid=0 }",
                false,
            ),
            ("SSHD_OPTS=-oDenyUsers=ann", true),
            ("Environment=\"EXTRA=-4 -f /etc/ssh/strict\"", true),
            ("ExecStart={ argv[]=/usr/sbin/sshd -Do DenyUsers=ann }", true),
        ] {
            assert_eq!(sets_configuration(line), is_unseen, "{line}");
        }
    }

    #[test]
    fn only_lines_that_tell_the_services_apart_count() {
        for (line, is_unseen) in [
            ("sshd;*;ann;!Al0000-2400", true),
            ("login|ssh*;*;ann;!Al0000-2400", true),
            ("account [success=1 default=ignore] pam_succeed_if.so service != sshd", true),
            ("account [success=1] pam_succeed_if.so service notin sshd:cvlan-sshd", false),
            ("*;*;sshuser;Wk0800-1800", false),
            ("auth required pam_listfile.so item=user file=/etc/sshd/sshd.deny", false),
        ] {
            assert_eq!(find_sole_service(line), is_unseen.then_some(PamService::Host), "{line}");
        }
        assert_eq!(find_sole_service("cvlan-sshd: 10.64."), Some(PamService::Separate));
    }
}
