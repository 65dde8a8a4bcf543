//! The root helper. It treats each request as untrusted input.
//!
//! It accepts only the agent's own TUN device. Host names must be valid, and be neither short nor names of the loopback address.

use crate::ctrl::token_file::{self, SERVICE_FILE};
use crate::preferences::parse_ifname;
use crate::tool::print;
use crate::tool::update::refresh_authorities;
use crate::update::authorities::AuthorityFile;
use anyhow::{Result, ensure};
use cvlan_link::enrol::token_pin;
use cvlan_system::helper::{HelperReply, HelperRequest, MESSAGE_BYTES_MAX};
use cvlan_system::interfaces::interface_exists;
use cvlan_system::name_table::{NameBlock, NameTable, is_block_line, is_dns_name};
use cvlan_system::resolved::{self, LinkDns};
use cvlan_system::tun_device::tun_owner;
use std::io::{self, Read};
use std::path::Path;

/// Reads a request from standard input, and writes the reply to standard output.
pub(super) async fn serve() -> Result<()> {
    // The daemons report an invalid setting.
    let _ = cvlan_link::proxy::set(std::env::var("CVLAN_PROXY").ok().as_deref());
    let result = async {
        let request =
            serde_json::from_str(&io::read_to_string(io::stdin().take(MESSAGE_BYTES_MAX))?)?;
        check_request(&request, is_own_device)?;
        perform(request).await
    };
    let reply: HelperReply = result.await.map_err(|error| format!("{error:#}"));
    print(&(serde_json::to_string(&reply)? + "\n"));
    Ok(())
}

/// `cvland` makes its user the owner of its device. An older version, which may still run after an upgrade, does not.
fn is_own_device(name: &str) -> bool {
    let client = rustix::net::sockopt::socket_peercred(io::stdin()).map(|peer| peer.uid.as_raw());
    let configured = std::env::var("CVLAN_IFNAME").ok().filter(|name| !name.is_empty());
    tun_owner(name).is_some_and(|owner| {
        client.is_ok_and(|uid| i64::from(uid) == owner)
            || name == configured.as_deref().unwrap_or("cvlan0")
    })
}

fn check_request(request: &HelperRequest, is_own_device: impl Fn(&str) -> bool) -> Result<()> {
    let check_device = |name: &str| {
        let is_own = parse_ifname(name).is_ok() && !name.starts_with('-') && is_own_device(name);
        ensure!(is_own, "{name:?} is not this agent's device");
        Ok(())
    };
    match request {
        HelperRequest::SetHosts { device, lines, old_devices } => {
            // A block is removed after its device.
            let is_gone = |name: &&String| !interface_exists(name);
            old_devices
                .iter()
                .filter(|name| !is_gone(name))
                .try_for_each(|name| check_device(name))?;
            if !(lines.is_empty() && is_gone(&device)) {
                check_device(device)?;
            }
            for line in lines {
                ensure!(is_block_line(line), "{line:?} is not a valid hosts entry");
            }
        }
        HelperRequest::ConfigureLink { ifname, domains, .. } => {
            check_device(ifname)?;
            ensure!(domains.len() <= resolved::DOMAINS_MAX, "there are too many domains");
            for domain in domains.iter().filter(|domain| *domain != resolved::ROOT) {
                let name = domain.strip_prefix('~').unwrap_or(domain);
                ensure!(
                    is_dns_name(name) && !domain.starts_with('-'),
                    "{domain:?} is not a domain"
                );
            }
        }
        HelperRequest::RevertLink { ifname } => check_device(ifname)?,
        HelperRequest::FlushCaches
        | HelperRequest::ReadToken
        | HelperRequest::DiscardToken { .. }
        | HelperRequest::RefreshAuthorities { .. } => {}
    }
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
        let link = |ifname: &str, domain: &str| HelperRequest::ConfigureLink {
            ifname: ifname.to_owned(),
            server: [10, 20, 0, 254].into(),
            domains: [domain.to_owned()].into(),
        };
        for (request, is_valid) in [
            (link("cvlan0", "~."), true),
            (link("cvlan0", "~0.20.10.in-addr.arpa"), true),
            (link("cvlan0", "--help"), false),
            (link("tun0", "~."), false),
            (hosts("tun0", "10.20.0.3 db.office.internal"), false),
            (hosts("cvlan0", "10.20.0.3 localhost"), false),
            (hosts("cvlan0", "10.20.0.3 db.example localhost"), false),
            (hosts("cvlan0", "10.20.0.3 Localhost.localdomain"), false),
            (hosts("cvlan0", &format!("10.20.0.3 {}example", "a.".repeat(200))), false),
            (hosts("cvlan0", "10.20.0.3 db.office.internal"), true),
            (hosts("cvlan0", "# custom records"), true),
            (hosts("cvlan0", "fd20::3 wiki.example # record"), true),
            (hosts("cvlan0", "# END cvlan0"), false),
            (hosts("cvlan0", "10.20.0.3 db\n10.20.0.4 web"), false),
            (hosts("a\nb", "10.20.0.3 db"), false),
            (HelperRequest::RevertLink { ifname: "lo".to_owned() }, false),
            (HelperRequest::RevertLink { ifname: "../lo".to_owned() }, false),
        ] {
            assert_eq!(
                check_request(&request, |name| name == "cvlan0").is_ok(),
                is_valid,
                "{request:?}"
            );
        }
    }
}
