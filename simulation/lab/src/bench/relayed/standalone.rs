//! Runs `cvlan-api relay`.

use anyhow::{Context, ensure};
use cvlan_testkit::{Process, program};
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

/// Starts a stand-alone relay in the caller's namespace, and waits until it listens.
pub(super) fn start(listen: &str, key: &str) -> anyhow::Result<Process> {
    let mut command = Command::new(program("cvlan-api")?);
    command.env_clear().env("CVLAN_RELAY_KEY", key).args(["relay", "--listen", listen]);
    let mut relay = Process::start(command.stdout(Stdio::piped()))?;
    let mut output = BufReader::new(relay.0.stdout.as_mut().context("no output")?);
    ensure!(output.read_line(&mut String::new())? > 0, "the relay has exited");
    Ok(relay)
}
