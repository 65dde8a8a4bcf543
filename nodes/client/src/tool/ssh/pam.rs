//! The PAM steps, which ask the acceptor of their connection. They authenticate no client of another program.

use super::files::{RUNTIME_DIRECTORY, create_directory};
use super::processes::parent_of;
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

const SOCKET: &str = "pam.sock";
/// Maximum number of generations between a hook and its acceptor.
const ANCESTORS_MAX: usize = 4;
const REQUEST_BYTES_MAX: u64 = 4 << 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, clap::ValueEnum, Serialize, Deserialize)]
pub enum PamStep {
    /// Succeed if an SSH rule allows the account
    Identity,
    /// Succeed if the account may try the host's ordinary authentication, such as a password
    Host,
    /// Succeed if the account must not use the host's ordinary authentication. Unlike `host`, this step
    /// leaves that authentication available if cvlancli is missing
    Veto,
    /// Report that the session begins
    Session,
}

#[derive(Serialize, Deserialize)]
pub(super) struct PamRequest {
    pub step: PamStep,
    pub account: String,
    /// sshd has authenticated the client by a key.
    #[serde(default)]
    pub has_key: bool,
}

/// Runs under pam_exec(8), and returns the acceptor's verdict.
pub async fn run_hook(step: PamStep) -> Result<bool> {
    let account = std::env::var("PAM_USER").context("PAM_USER")?;
    let has_key = std::env::var("SSH_AUTH_INFO_0").is_ok_and(|it| it.starts_with("publickey "));
    let ancestors = std::iter::successors(Some(std::os::unix::process::parent_id()), parent_of);
    for process in ancestors.take(ANCESTORS_MAX) {
        if let Ok(mut acceptor) = UnixStream::connect(directory_of(process).join(SOCKET)).await {
            acceptor
                .write_all(&serde_json::to_vec(&PamRequest { step, account, has_key })?)
                .await?;
            acceptor.shutdown().await?;
            return Ok(acceptor.read_u8().await? == 1);
        }
    }
    Ok(matches!(step, PamStep::Session))
}

/// Each acceptor has a directory, named after its process id.
fn directory_of(process: u32) -> PathBuf {
    Path::new(RUNTIME_DIRECTORY).join(process.to_string())
}

/// Receives the hooks of this process's descendants. Dropping it removes its directory.
pub(super) struct HookListener {
    pub directory: PathBuf,
    listener: UnixListener,
}

impl HookListener {
    pub fn new() -> Result<Self> {
        create_directory(RUNTIME_DIRECTORY, 0o700)?;
        let directory = directory_of(std::process::id());
        // A killed acceptor may have had the same id.
        let _ = fs::remove_dir_all(&directory);
        fs::create_dir(&directory).context(RUNTIME_DIRECTORY)?;
        Ok(Self { listener: UnixListener::bind(directory.join(SOCKET))?, directory })
    }

    /// Cancel-safe.
    pub async fn accept(&self) -> Result<Hook> {
        Ok(Hook(self.listener.accept().await?.0))
    }
}

impl Drop for HookListener {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// A waiting hook. It fails if it is dropped.
pub(super) struct Hook(UnixStream);

impl Hook {
    pub async fn read(&mut self) -> Result<PamRequest> {
        let mut json = Vec::new();
        let mut request = (&mut self.0).take(REQUEST_BYTES_MAX);
        timeout(REQUEST_TIMEOUT, request.read_to_end(&mut json)).await??;
        Ok(serde_json::from_slice(&json)?)
    }

    pub async fn reply(mut self, verdict: bool) {
        let _ = self.0.write_u8(verdict.into()).await;
    }
}
