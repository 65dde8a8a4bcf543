//! Runs other programs.

use anyhow::{Context, ensure};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The controller's systemd unit.
pub const UNIT: &str = "cvlan-api";

pub fn can_manage_services() -> bool {
    rustix::process::geteuid().is_root() && Path::new("/run/systemd/system").exists()
}

/// The path of a program that is installed beside `cvlan-api`.
pub fn sibling(name: &str) -> PathBuf {
    std::env::current_exe().unwrap_or_default().with_file_name(name)
}

/// Runs a command, which prints to the user.
pub fn run(command: &mut Command) -> anyhow::Result<()> {
    let name = command.get_program().to_string_lossy().into_owned();
    let status = command.status().with_context(|| name.clone())?;
    ensure!(status.success(), "{name} failed: {status}");
    Ok(())
}

/// The standard output of a command; its standard error is the error.
pub fn output(command: &mut Command) -> anyhow::Result<String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let output = command.stdin(Stdio::null()).output().context(name)?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

pub fn systemctl(args: &[&str]) -> anyhow::Result<()> {
    output(Command::new("systemctl").args(args)).map(drop)
}
