//! `cvlancli service`: the steps that the systemd units run beside the daemons.

mod helper;
mod user;

use super::ssh::{AgentPaths, acceptor, pam};
use crate::ctrl::status::SERVICE_STATE_DIR;
use crate::cvland::block_private_traffic;
use anyhow::{Result, ensure};
use std::path::PathBuf;

#[derive(clap::Subcommand)]
pub enum ServiceStep {
    /// Select the system account that the agent runs as, and prepare a rollback to an older version
    User,
    /// Perform one privileged operation for the agent, as root; reads the request from standard input
    Helper,
    /// Block private traffic until cvland runs
    Block {
        /// State directory of cvland
        #[arg(long, env = "CVLAN_CVLAND_STATE_DIR", default_value = "/var/lib/cvland")]
        cvland_state_dir: PathBuf,
    },
    /// Serve one SSH connection on standard input, as root
    SshAccept {
        /// Socket of cvland
        #[arg(long, env = "CVLAN_CVLAND_SOCKET", default_value = "/run/cvlan/cvland.sock")]
        cvland_socket: PathBuf,
    },
    /// Close the SSH connection on standard input
    SshClose,
    /// Run a PAM step of SSH by identity
    SshPam {
        /// The step
        step: pam::PamStep,
    },
}

pub async fn run(step: ServiceStep) -> Result<()> {
    cvlan_link::daemon::init_logging();
    match step {
        ServiceStep::User => user::prepare(),
        ServiceStep::Helper => helper::serve().await,
        ServiceStep::SshAccept { cvland_socket } => {
            acceptor::serve(AgentPaths { cvland_socket, state_dir: SERVICE_STATE_DIR.into() }).await
        }
        ServiceStep::SshClose => {
            acceptor::close_connection();
            Ok(())
        }
        ServiceStep::SshPam { step } => {
            ensure!(
                pam::run_hook(step).await?,
                "SSH by identity has refused this PAM step; see `journalctl -u 'cvlan-ssh@*'`"
            );
            Ok(())
        }
        // systemd sets this variable after the daemon has exited. An orderly stop releases the host.
        ServiceStep::Block { .. }
            if std::env::var("SERVICE_RESULT").is_ok_and(|it| it == "success") =>
        {
            Ok(())
        }
        ServiceStep::Block { cvland_state_dir } => block_private_traffic(&cvland_state_dir).await,
    }
}
