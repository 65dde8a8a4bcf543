//! `cvlancli service`: the steps that the systemd units run beside the daemons.

mod helper;
mod user;

use crate::cvland::block_private_traffic;
use anyhow::Result;
use std::path::PathBuf;

#[derive(clap::Subcommand)]
pub enum ServiceStep {
    /// Choose the daemons' user, and prepare a rollback to a version that runs as root
    User,
    /// Serve one request of a daemon on standard input, as root
    Helper,
    /// Block private traffic until cvland runs
    Block {
        /// State directory of cvland
        #[arg(long, env = "CVLAN_CVLAND_STATE_DIR", default_value = "/var/lib/cvland")]
        cvland_state_dir: PathBuf,
    },
}

pub async fn run(step: ServiceStep) -> Result<()> {
    cvlan_link::daemon::init_logging();
    match step {
        ServiceStep::User => user::prepare(),
        ServiceStep::Helper => helper::serve().await,
        // systemd sets this variable after the daemon has exited. An orderly stop releases the host.
        ServiceStep::Block { .. }
            if std::env::var("SERVICE_RESULT").is_ok_and(|it| it == "success") =>
        {
            Ok(())
        }
        ServiceStep::Block { cvland_state_dir } => block_private_traffic(&cvland_state_dir).await,
    }
}
