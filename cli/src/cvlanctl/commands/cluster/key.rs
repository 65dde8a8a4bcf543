//! `cvlanctl cluster key …`: rotates the cluster key.

use crate::Global;
use crate::api::client::Client;
use crate::failure::Failure;
use crate::output::print::print_message;
use crate::output::prompt::confirm;
use clap::Subcommand;
use cvlan_operations::ClusterKeyRotate;

/// Cluster key subcommands.
#[derive(Subcommand)]
pub enum Verb {
    /// Re-encrypt all secrets in the log with a new cluster key; all users must log in again
    #[command(after_help = "\
All voters must be running to receive the new key. Machines, gateways and API keys are not affected.

After an administrator with access to the cluster's keys has left:
  cvlanctl cluster key replace  re-encrypts the log's secrets
  cvlanctl login                starts a new session
  cvlanctl cluster ca replace   switches to a new certificate authority")]
    Replace {
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        let Self::Replace { yes } = self;
        let mut client = Client::open(global)?;
        confirm("rotate the cluster key and revoke all user sessions", yes)?;
        client.fetch(ClusterKeyRotate).await?;
        print_message(
            "rotated the cluster key; log in again (cvlanctl login). Without a recovery key, take a new backup, and copy keys/ from a voter again",
        );
        Ok(())
    }
}
