//! Finds limits of the ordinary sshd that the acceptor's sshd would skip. The two differ in their command line and in the
//! name of their PAM service, so no setting may depend on either.

use super::files::run_command;
use super::pam::SERVICE;
use anyhow::{Result, ensure};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

const UNITS: [&str; 2] = ["ssh.service", "sshd.service"];
const PAM_DIRECTORY: &str = "/etc/pam.d";
/// The tables of pam_time and pam_group, whose lines begin with services.
const PAM_TABLES: [&str; 2] = ["/etc/security/time.conf", "/etc/security/group.conf"];
/// The options of sshd(8) that take no value.
const FLAGS: [char; 7] = ['4', '6', 'D', 'd', 'e', 'i', 'q'];

pub(super) async fn check() -> Result<()> {
    check_command_line().await?;
    check_service_name()
}

/// Reads the unit instead of the process, because sshd may be stopped or wait for socket activation.
async fn check_command_line() -> Result<()> {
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
            "sshd gets -o or -f from {origin}, which SSH by identity would skip; move that to /etc/ssh/sshd_config"
        );
    }
    Ok(())
}

/// Reads sshd's PAM service, the files that it includes, and the tables.
fn check_service_name() -> Result<()> {
    let mut unread = Vec::from_iter(PAM_TABLES.into_iter().chain(["sshd"]).map(str::to_owned));
    let mut included = BTreeSet::new();
    while let Some(name) = unread.pop() {
        let path = Path::new(PAM_DIRECTORY).join(name);
        for line in read_lines(&path) {
            match Vec::from_iter(line.split_whitespace()).as_slice() {
                ["@include", file] | [_, "include" | "substack", file] => {
                    unread.extend(included.insert((*file).to_owned()).then(|| (*file).to_owned()));
                }
                _ => ensure!(
                    !names_only_sshd(&line),
                    "{} has a line for the service sshd, which SSH by identity would skip; name {SERVICE} in it too",
                    path.display()
                ),
            }
        }
    }
    Ok(())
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

/// Returns true if the line tells the two services apart.
fn names_only_sshd(line: &str) -> bool {
    let names = |name: &str| {
        let mut words = line.split(|it: char| !it.is_alphanumeric() && !"-_./*".contains(it));
        words.any(|word| match word.strip_suffix('*') {
            Some(prefix) => !prefix.is_empty() && name.starts_with(prefix),
            None => word == name,
        })
    };
    names("sshd") && !names(SERVICE)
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
            assert_eq!(names_only_sshd(line), is_unseen, "{line}");
        }
    }
}
