//! Decides before each start whether the daemons can run as their user. Packages create it, and this step does so for archives.
//!
//! systemd gives the state directories to that user. It does not give them back to a unit without `User=`.

use crate::ctrl::login::{store_web_url, stored_web_url};
use crate::ctrl::status::SERVICE_STATE_DIR;
use crate::ctrl::token_file::SERVICE_FILE;
use crate::lock;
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
const TUN: &str = "/dev/net/tun";
/// A drop-in here works with a read-only `/etc`, and is decided again at each boot.
const RUNTIME_UNITS: &str = "/run/systemd/system";
const PERSISTENT_UNITS: &str = "/etc/systemd/system";
/// Has the permissions of the TUN device with which a trial has passed since the boot.
const TRIAL_MARK: &str = "/run/cvlan-user.passed";
/// The settings of `cvland.service` that depend on its user.
const TRIAL_PROPERTIES: [&str; 7] = [
    "Type=oneshot",
    "DefaultDependencies=no",
    "User=cvlan",
    "CapabilityBoundingSet=CAP_NET_ADMIN CAP_NET_BIND_SERVICE",
    "AmbientCapabilities=CAP_NET_ADMIN CAP_NET_BIND_SERVICE",
    "NoNewPrivileges=yes",
    "SystemCallFilter=@system-service",
];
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
    let obstacle = create_user()
        .and_then(|()| check_settings())
        .and_then(|()| run_trial())
        .and_then(|()| adopt_root_state())
        .err();
    if let Some(reason) = &obstacle {
        tracing::warn!("cvland and cvlan-ctrl run as root: {reason:#}");
    }
    let if_root = |settings: &str| {
        let header = "# Written by cvlan-user.service, whose log has the reason.";
        obstacle.as_ref().map(|_| format!("{header}\n{settings}\n"))
    };

    let is_user_changed =
        set_root_drop_in("cvlan-helper.socket", if_root("[Socket]\nSocketGroup=root"))?;
    let mut is_changed = is_user_changed;
    for (unit, state_dir) in
        [("cvland.service", CVLAND_STATE_DIR), ("cvlan-ctrl.service", SERVICE_STATE_DIR)]
    {
        if obstacle.is_some() {
            // The unit's first step reads it before the drop-in's chown has run. It may not exist yet.
            let _ = run("chown", &["-hR", "0:0", state_dir]);
        }
        let as_root = if_root(&root_settings(state_dir));
        is_changed |= set_root_drop_in(unit, as_root)?;
        is_changed |=
            set_persistent_drop_in(unit, "10-rollback.conf", Some(rollback_drop_in(state_dir)));
        is_changed |= set_persistent_drop_in(unit, "10-lock.conf", Some(lock_drop_in()));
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

/// Starts a process as systemd would start the daemons. A compromised daemon could kill it to become root, so a trial that
/// has passed is not repeated.
fn run_trial() -> Result<()> {
    let tun = fs::metadata(TUN).map(|tun| format!("{:o} {}:{}", tun.mode(), tun.uid(), tun.gid()));
    let tun = tun.unwrap_or_default();
    if fs::read_to_string(TRIAL_MARK).is_ok_and(|passed| passed == tun) {
        return Ok(());
    }
    // Userspace mode works without the device.
    let is_usable = fs::File::options().read(true).write(true).open(TUN).is_ok();
    let script = if is_usable { format!(": <>{TUN}") } else { ":".to_owned() };

    let mut arguments = vec!["--quiet", "--collect", "--unit=cvlan-trial"];
    arguments.extend(TRIAL_PROPERTIES.iter().flat_map(|property| ["--property", property]));
    arguments.extend(["/bin/sh", "-c", &script]);
    run("systemd-run", &arguments).with_context(|| {
        format!("{USER} cannot start a service that opens {TUN}; see `journalctl -u cvlan-trial`")
    })?;
    fs::write(TRIAL_MARK, tun).context(TRIAL_MARK)
}

/// Fails for settings that only work as root.
fn check_settings() -> Result<()> {
    for unit in fs::read_dir(PERSISTENT_UNITS)?.flatten().map(|entry| entry.path()) {
        let text = fs::read_to_string(&unit).unwrap_or_default();
        let has_line = |wanted: &str| text.lines().any(|line| line == wanted);
        ensure!(
            !has_line("RuntimeDirectory=cvlan") || has_line("User=cvlan"),
            "{} shares /run/cvlan with the agent, but lacks User=cvlan; recreate that unit from \
             a copy of the packaged unit",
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
    ensure!(
        !is_wrapper,
        "ExecStart runs {value} instead of cvland or cvlan-ctrl, and that program may need root"
    );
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

/// Even `User=root` needs CAP_SYS_ADMIN, which a container may lack.
fn root_settings(state_dir: &str) -> String {
    format!(
        "[Service]\nUser=\nProtectSystem=full\nProtectHome=no\n\
         ExecStartPre=-+/bin/chown -hR 0:0 {state_dir}/ /run/cvlan"
    )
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

/// It outlives this version, because neither rpm nor an archive can refuse a downgrade.
fn lock_drop_in() -> String {
    let (file, directory) = (lock::FILE, lock::DIRECTORY);
    format!(
        r#"# Written by cvlan-user.service. A version that ignores the lock does not start on a locked machine.
[Service]
ExecStartPre=/bin/sh -c '[ -e {file} ] || [ -L {file} ] || [ -d {directory} -a ! -x {directory} ] || exit 0; \
  cvlancli lock --help >/dev/null 2>&1 || {{ \
  echo "this machine is locked, and the cvlancli in PATH has no locks; install CVLAN 0.5 or later, or delete {directory}"; exit 1; }}'
"#
    )
}

/// Version 0.3 has written this drop-in to `/etc`. Returns true if either one has changed.
fn set_root_drop_in(unit: &str, text: Option<String>) -> Result<bool> {
    let is_changed = set_drop_in(RUNTIME_UNITS, unit, ROOT_DROP_IN, text)?;
    Ok(set_persistent_drop_in(unit, ROOT_DROP_IN, None) || is_changed)
}

/// The daemons start without it.
fn set_persistent_drop_in(unit: &str, name: &str, text: Option<String>) -> bool {
    set_drop_in(PERSISTENT_UNITS, unit, name, text)
        .inspect_err(|error| {
            tracing::warn!(
                "cannot update a systemd drop-in of {unit}: {error:#}; the service starts without \
                 that change, so check that /etc/systemd/system is writable"
            )
        })
        .unwrap_or_default()
}

/// Writes or removes a drop-in. Returns true if that has changed it.
fn set_drop_in(units: &str, unit: &str, name: &str, text: Option<String>) -> Result<bool> {
    let directory = Path::new(units).join(format!("{unit}.d"));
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
