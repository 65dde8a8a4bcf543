//! The root helper. It treats each request as untrusted input.

use crate::ctrl::token_file::{self, SERVICE_FILE};
use crate::tool::print;
use crate::tool::update::refresh_authorities;
use crate::update::authorities::AuthorityFile;
use anyhow::{Result, ensure};
use cvlan_link::enrol::token_pin;
use cvlan_system::helper::{HelperReply, HelperRequest, MESSAGE_BYTES_MAX};
use cvlan_system::name_table::{NameBlock, NameTable, is_block_line};
use cvlan_system::resolved::{self, LinkDns};
use std::io::{self, Read};
use std::path::Path;

/// Reads a request from standard input, and writes the reply to standard output.
pub(super) async fn serve() -> Result<()> {
    // The daemons report an invalid setting.
    let _ = cvlan_link::proxy::set(std::env::var("CVLAN_PROXY").ok().as_deref());
    let result = async {
        let request =
            serde_json::from_str(&io::read_to_string(io::stdin().take(MESSAGE_BYTES_MAX))?)?;
        check_request(&request)?;
        perform(request).await
    };
    let reply: HelperReply = result.await.map_err(|error| format!("{error:#}"));
    print(&(serde_json::to_string(&reply)? + "\n"));
    Ok(())
}

fn check_request(request: &HelperRequest) -> Result<()> {
    match request {
        HelperRequest::SetHosts { device, lines, .. } => {
            check_device_name(device)?;
            for line in lines {
                ensure!(is_block_line(line), "{line:?} is not a hosts entry");
            }
        }
        HelperRequest::ConfigureLink { ifname, .. } | HelperRequest::RevertLink { ifname } => {
            check_device_name(ifname)?;
            let is_tun = Path::new("/sys/class/net").join(ifname).join("tun_flags").exists();
            ensure!(is_tun, "{ifname} is not a TUN device");
        }
        HelperRequest::FlushCaches
        | HelperRequest::ReadToken
        | HelperRequest::DiscardToken { .. }
        | HelperRequest::RefreshAuthorities { .. } => {}
    }
    Ok(())
}

fn check_device_name(name: &str) -> Result<()> {
    let is_valid = (1..=15).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/');
    ensure!(is_valid, "{name:?} is not an interface name");
    Ok(())
}

async fn perform(request: HelperRequest) -> Result<String> {
    match request {
        HelperRequest::SetHosts { device, lines, old_devices } => {
            let block = NameBlock::new("/etc/hosts".into(), &device);
            block.set_exclusive(
                |_| lines.clone(),
                |other, _| old_devices.iter().any(|old| old == other),
            )?;
        }
        HelperRequest::ConfigureLink { ifname, server, domains } => {
            resolved::configure_link(&ifname, &LinkDns { server, domains }).await?;
        }
        HelperRequest::RevertLink { ifname } => resolved::revert_link(&ifname).await?,
        HelperRequest::FlushCaches => resolved::flush_caches().await?,
        HelperRequest::ReadToken => return read_token(),
        HelperRequest::DiscardToken { token } => {
            // A refresh may have removed the token's CA while the machine still had its earlier node.
            let _ = read_token();
            token_file::discard(Path::new(SERVICE_FILE), &token, true);
        }
        HelperRequest::RefreshAuthorities { urls, tenant } => {
            refresh_authorities(&urls, &tenant).await?
        }
    }
    Ok(String::new())
}

/// Root has stored the token, so the updater trusts its CA.
fn read_token() -> Result<String> {
    let token = token_file::read(Path::new(SERVICE_FILE))?;
    if let Some(pin) = token_pin(&token) {
        AuthorityFile::of_service().add(pin)?;
    }
    Ok(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_reaches_only_a_hosts_block_or_a_tunnel() {
        let hosts = |device: &str, line: &str| HelperRequest::SetHosts {
            device: device.to_owned(),
            lines: vec![line.to_owned()],
            old_devices: Vec::new(),
        };
        for (request, is_valid) in [
            (hosts("cvlan0", "10.20.0.3 db.office.internal"), true),
            (hosts("cvlan0", "# custom records"), true),
            (hosts("cvlan0", "fd20::3 wiki.example # record"), true),
            (hosts("cvlan0", "# END cvlan0"), false),
            (hosts("cvlan0", "10.20.0.3 db\n10.20.0.4 web"), false),
            (hosts("a\nb", "10.20.0.3 db"), false),
            (HelperRequest::RevertLink { ifname: "lo".to_owned() }, false),
            (HelperRequest::RevertLink { ifname: "../lo".to_owned() }, false),
        ] {
            assert_eq!(check_request(&request).is_ok(), is_valid, "{request:?}");
        }
    }
}
