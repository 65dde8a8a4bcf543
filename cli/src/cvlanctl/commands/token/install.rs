//! Builds the install command, which installs CVLAN on a machine and enrols it.

use crate::api::client::Client;
use crate::failure::Failure;
use cvlan_core::install_command::{SCRIPT, install_command};
use cvlan_core::token::token_parse;

/// An option of the install script.
pub const FORWARD_TRUSTED_ONLY: &str = "--forward-trusted-only";

/// Fetches the controller's install script.
pub async fn script(client: &mut Client) -> Result<String, Failure> {
    client.file(SCRIPT).await?.ok_or_else(|| {
        let detail = "the controller has no agent packages, because it was not installed from a .deb or .rpm";
        Failure::new("no_packages", detail)
            .hint("install the cvlan package on the machine, and replace --install with --expires 24h")
    })
}

/// The script of 0.6 ignores options, and installs an agent that lacks the setting.
pub fn require_option(script: &str, option: &str) -> Result<(), Failure> {
    if script.contains(option) {
        return Ok(());
    }
    let detail = format!("the controller's agent packages are too old for {option}");
    Err(Failure::new("no_packages", detail).hint("upgrade the controller to 0.7 or later"))
}

/// Returns the install command, to be run in a root shell.
pub fn command(script: &str, secret: &str) -> Result<String, Failure> {
    let token = token_parse(secret).map_err(|e| Failure::new(e.code, e.detail))?;
    Ok(install_command(script, secret, &token.claims.urls))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_that_would_ignore_an_option_is_refused() {
        let script = include_str!("../../../../../deploy/package/machine.sh");
        assert!(require_option(script, FORWARD_TRUSTED_ONLY).is_ok());
        assert!(require_option("url=$1\nread -r token", FORWARD_TRUSTED_ONLY).is_err());
    }
}
