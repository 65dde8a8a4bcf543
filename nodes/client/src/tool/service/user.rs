//! Prepares the daemons' user before each start, so packages and archives need no step of their own.
//!
//! systemd gives the state directories to that user. It does not give them back to a unit without `User=`.

use crate::ctrl::login::{store_web_url, stored_web_url};
use crate::ctrl::status::SERVICE_STATE_DIR;
use crate::ctrl::token_file::SERVICE_FILE;
use crate::update::DIRECTORY;
use crate::update::authorities::AuthorityFile;
use anyhow::{Context, Result, ensure};
use cvlan_link::store::Store;
use cvlan_system::helper::SOCKET_VARIABLE;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

const USER: &str = "cvlan";
const SYSTEM_UID_MAX: u32 = 999;
const CVLAND_STATE_DIR: &str = "/var/lib/cvland";
const ROOT_DROP_IN: &str = "10-root.conf";

/// The settings that name a path, with the values that work in the units' sandbox.
const PATH_VARIABLES: [(&str, &[&str]); 7] = [
    ("CVLAN_STATE_DIR", &[SERVICE_STATE_DIR]),
    ("CVLAN_CVLAND_STATE_DIR", &[CVLAND_STATE_DIR]),
    ("CVLAN_CVLAND_SOCKET", &["/run/cvlan/cvland.sock"]),
    ("CVLAN_CTRL_SOCKET", &["/run/cvlan/ctrl.sock"]),
    ("CVLAN_HOSTS_FILE", &["/etc/hosts", "none"]),
    ("CVLAN_TOKEN_FILE", &[SERVICE_FILE]),
    // The updater learns its CA only from the token file.
    ("CVLAN_TOKEN", &[]),
];
const PATH_FLAGS: [&str; 7] = [
    "--state-dir",
    "--socket",
    "--cvland-socket",
    "--ctrl-socket",
    "--hosts-file",
    "--token-file",
    "--token",
];

pub(super) fn prepare() -> Result<()> {
    let obstacle =
        create_user().and_then(|()| check_host()).and_then(|()| adopt_root_state()).err();
    if let Some(reason) = &obstacle {
        tracing::warn!("cvland and cvlan-ctrl run as root: {reason:#}");
    }
    let if_root = |settings: &str| {
        let header = "# Written by cvlan-user.service, whose log has the reason.";
        obstacle.as_ref().map(|_| format!("{header}\n{settings}\n"))
    };

    let is_user_changed =
        set_drop_in("cvlan-helper.socket", ROOT_DROP_IN, if_root("[Socket]\nSocketGroup=root"))?;
    let mut is_changed = is_user_changed;
    for (unit, state_dir) in
        [("cvland.service", CVLAND_STATE_DIR), ("cvlan-ctrl.service", SERVICE_STATE_DIR)]
    {
        let as_root = if_root("[Service]\nUser=root\nProtectSystem=full\nProtectHome=no");
        is_changed |= set_drop_in(unit, ROOT_DROP_IN, as_root)?;
        is_changed |= set_drop_in(unit, "10-rollback.conf", Some(rollback_drop_in(state_dir)))?;
    }
    if is_changed {
        run("systemctl", &["daemon-reload"])?;
    }
    // The daemons share their sockets, so neither may keep the former user.
    if is_user_changed {
        run(
            "systemctl",
            &["--no-block", "try-restart", "cvlan-helper.socket", "cvland", "cvlan-ctrl"],
        )?;
    }
    Ok(())
}

fn create_user() -> Result<()> {
    let uid = run("id", &["-u", USER]).or_else(|_| {
        run("systemd-sysusers", &["--inline", &format!("u {USER} - \"CVLAN agent\"")])?;
        run("id", &["-u", USER])
    })?;
    ensure!(uid.trim().parse::<u32>()? <= SYSTEM_UID_MAX, "{USER} is a login account; rename it");
    Ok(())
}

fn check_host() -> Result<()> {
    let is_tun_closed = fs::metadata("/dev/net/tun").is_ok_and(|tun| tun.mode() & 0o006 != 0o006);
    ensure!(!is_tun_closed, "only root may open /dev/net/tun; give it mode 0666");

    for unit in fs::read_dir("/etc/systemd/system")?.flatten().map(|entry| entry.path()) {
        let text = fs::read_to_string(&unit).unwrap_or_default();
        let has_line = |wanted: &str| text.lines().any(|line| line == wanted);
        ensure!(
            !has_line("RuntimeDirectory=cvlan") || has_line("User=cvlan"),
            "{} shares /run/cvlan as root; base it on the current unit",
            unit.display()
        );
    }

    let show = |properties: &str| {
        run("systemctl", &["show", "--property", properties, "--value", "cvland", "cvlan-ctrl"])
    };
    let mut settings = show("Environment,ExecStart")?;
    for line in show("EnvironmentFiles")?.lines() {
        let path = line.rsplit_once(" (").map_or(line, |(path, _)| path);
        let file = fs::read(path).unwrap_or_default();
        let text = String::from_utf8_lossy(&file).replace([' ', '"', '\''], "");
        settings = settings + "\n" + &text;
    }
    settings.split_whitespace().try_for_each(check_setting)
}

/// Fails for a flag or a `NAME=VALUE` that the user might be unable to follow.
fn check_setting(word: &str) -> Result<()> {
    let (name, value) = word.trim_matches('"').split_once('=').unwrap_or((word, ""));
    let is_wrapper =
        name == "path" && !value.ends_with("/cvland") && !value.ends_with("/cvlan-ctrl");
    ensure!(!is_wrapper, "ExecStart runs {value}, whose settings are unknown");
    let is_custom = PATH_VARIABLES
        .iter()
        .any(|(variable, usual)| *variable == name && !value.is_empty() && !usual.contains(&value));
    ensure!(!is_custom && !PATH_FLAGS.contains(&name), "{name} is set; remove that setting");
    Ok(())
}

/// Copies the facts that root relies on, before the user can change them.
fn adopt_root_state() -> Result<()> {
    let state_dir = Path::new(SERVICE_STATE_DIR);
    if AuthorityFile::applies_to(state_dir) {
        return Ok(());
    }
    if let Some(store) = Store::open_read_only(state_dir)? {
        AuthorityFile::of_service().replace(&store.authorities()?)?;
    }
    if let Some(url) = stored_web_url(state_dir) {
        store_web_url(Path::new(DIRECTORY), &url)?;
    }
    Ok(())
}

/// It outlives this version, and acts only in an older unit, which lacks the helper's variable.
fn rollback_drop_in(state_dir: &str) -> String {
    let port = "$${CVLAN_LISTEN_PORT:-51820}";
    format!(
        r#"# Written by cvlan-user.service. After a rollback to a version that runs as root, this returns the files to root,
# and removes the nftables tables that such a version does not know.
[Service]
ExecStartPre=-+/bin/sh -c '[ -z "$${SOCKET_VARIABLE}" ] || exit 0; chown -hR 0:0 {state_dir}/ /run/cvlan; \
  nft list tables | grep -E " cvlan-(names|host|egress)-{port}$$" | sed "s/^/delete /" | nft -f -'
"#
    )
}

/// Writes or removes a drop-in. Returns true if that has changed it.
fn set_drop_in(unit: &str, name: &str, text: Option<String>) -> Result<bool> {
    let directory = Path::new("/etc/systemd/system").join(format!("{unit}.d"));
    let path = directory.join(name);
    if fs::read_to_string(&path).ok() == text {
        return Ok(false);
    }
    let result = match text {
        Some(text) => fs::create_dir_all(&directory).and_then(|()| fs::write(&path, text)),
        None => fs::remove_file(&path),
    };
    result.map(|()| true).with_context(|| path.display().to_string())
}

fn run(program: &'static str, arguments: &[&str]) -> Result<String> {
    let output = Command::new(program).args(arguments).output().context(program)?;
    ensure!(
        output.status.success(),
        "{program}: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_custom_path_needs_root() {
        for (word, needs_root) in [
            ("CVLAN_LISTEN_PORT=443", false),
            ("CVLAN_TOKEN_FILE=/etc/cvlan/token", false),
            ("CVLAN_HOSTS_FILE=none", false),
            ("CVLAN_STATE_DIR=", false),
            ("CVLAN_STATE_DIR=/srv/cvlan", true),
            ("--state-dir", true),
            ("path=/usr/bin/cvland", false),
            ("path=/opt/wrapper", true),
            ("--socket=/run/other.sock", true),
        ] {
            assert_eq!(check_setting(word).is_err(), needs_root, "{word}");
        }
    }
}
