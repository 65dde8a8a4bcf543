//! Builds the install command, which installs CVLAN on a machine and enrols it.

use crate::api::client::Client;
use crate::failure::Failure;
use cvlan_core::install_command::{SCRIPT, install_command};
use cvlan_core::token::token_parse;

/// Fetches the controller's install script.
pub async fn script(client: &mut Client) -> Result<String, Failure> {
    client.file(SCRIPT).await?.ok_or_else(|| {
        let detail = "the controller has no agent packages, because it was not installed from a .deb or .rpm";
        Failure::new("no_packages", detail)
            .hint("install the cvlan package on the machine, and replace --install with --expires 24h")
    })
}

/// Returns the install command, to be run in a root shell.
pub fn command(script: &str, secret: &str) -> Result<String, Failure> {
    let token = token_parse(secret).map_err(|e| Failure::new(e.code, e.detail))?;
    Ok(install_command(script, secret, &token.claims.urls))
}
