//! The line that installs CVLAN on a machine and brings it in.

use crate::client::Client;
use crate::failure::Failure;
use cvlan_core::install_line::{SCRIPT, install_line};
use cvlan_core::token::token_parse;

/// The script of this controller.
pub async fn script(client: &mut Client) -> Result<String, Failure> {
    client.file(SCRIPT).await?.ok_or_else(|| {
        Failure::new("no_packages", "the controller has no packages for machines")
            .hint("install the package cvlan on the machine, and leave out --install")
    })
}

/// The line, for a shell of root.
pub fn line(script: &str, secret: &str) -> Result<String, Failure> {
    let token = token_parse(secret).map_err(|e| Failure::new(e.code, e.detail))?;
    Ok(install_line(script, secret, &token.claims.urls))
}
