//! Keeps the redirect from taking port 22 from another server, and from opening sshd on an address that the host has closed.

use super::files::run_command;
use super::sshd::Settings;
use anyhow::{Result, bail, ensure};
use cvlan_base::policy::ssh_grant::SSH_PORT;
use cvlan_system::tcp_sockets::{TcpListenerEntry, tcp_listeners};
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

const SOCKET_UNITS: [&str; 2] = ["ssh.socket", "sshd.socket"];

/// Returns those of the tunnel's addresses on which sshd does not listen. Fails if that leaves none.
pub(super) async fn find_excluded(settings: &Settings, tunnel: &[IpAddr]) -> Result<Vec<IpAddr>> {
    let mut configured = read_socket_units().await?;
    let is_socket_activated = !configured.is_empty();
    if !is_socket_activated {
        configured.extend(settings.values("listenaddress").flat_map(str::parse::<SocketAddr>));
    }
    let owner = if is_socket_activated { "systemd" } else { "sshd" };
    for listener in tcp_listeners()? {
        let address = listener.address;
        let has_port = address.port() == SSH_PORT
            && (address.ip().is_unspecified() || tunnel.contains(&address.ip()));
        let is_sshd =
            || configured.iter().any(|it| it.port() == SSH_PORT) && is_owned_by(listener, owner);
        // A restart of sshd may have closed the socket meanwhile.
        if has_port && !is_sshd() && tcp_listeners()?.contains(&listener) {
            bail!(
                "another server listens on {address}, and peers with an SSH rule would reach sshd \
                 instead. Find that server with `ss -ltnp`, and give it another port or address"
            );
        }
    }

    let excluded =
        Vec::from_iter(tunnel.iter().copied().filter(|own| !is_served(&configured, *own)));
    let setting = if is_socket_activated {
        "ListenStream of sshd's socket unit"
    } else {
        "sshd's ListenAddress"
    };
    if let Some(address) = excluded.first() {
        ensure!(
            excluded.len() < tunnel.len(),
            "{setting} excludes the tunnel; let sshd listen on all addresses, and restrict access \
             in the firewall. Do not just add {address}: sshd may start before that address \
             exists"
        );
    }
    Ok(excluded)
}

/// Other ports count only if sshd has left port 22 altogether. Beside port 22, they may have their own `Match` blocks.
fn is_served(configured: &[SocketAddr], own: IpAddr) -> bool {
    let has_ssh_port = configured.iter().any(|it| it.port() == SSH_PORT);
    let mut relevant = configured.iter().filter(|it| it.port() == SSH_PORT || !has_ssh_port);
    relevant.any(|it| it.ip() == own || it.ip().is_unspecified() && it.is_ipv4() == own.is_ipv4())
}

/// With socket activation, sshd ignores `ListenAddress`.
async fn read_socket_units() -> Result<Vec<SocketAddr>> {
    let show = ["show", "--property=ActiveState,BindIPv6Only,Listen"];
    let units = run_command("systemctl", &[show, SOCKET_UNITS].concat()).await?;
    let mut addresses = Vec::new();
    for unit in units.split("\n\n").filter(|unit| unit.contains("ActiveState=active")) {
        let values =
            unit.lines().filter_map(|line| line.strip_prefix("Listen=")?.split(' ').next());
        for address in values.flat_map(str::parse::<SocketAddr>) {
            addresses.push(address);
            if address.ip().is_unspecified() && !unit.contains("=ipv6-only") {
                addresses.push((Ipv4Addr::UNSPECIFIED, address.port()).into());
            }
        }
    }
    Ok(addresses)
}

/// A program in a container with host networking has another PID namespace, and does not count.
fn is_owned_by(listener: TcpListenerEntry, program: &str) -> bool {
    let socket = format!("socket:[{}]", listener.inode);
    let entries =
        |path: &Path| fs::read_dir(path).into_iter().flatten().flatten().map(|it| it.path());
    let namespace = fs::read_link("/proc/self/ns/pid").ok();
    entries(Path::new("/proc")).any(|process| {
        fs::read_to_string(process.join("comm")).is_ok_and(|name| name.trim_end() == program)
            && fs::read_link(process.join("ns/pid")).ok() == namespace
            && entries(&process.join("fd"))
                .flat_map(fs::read_link)
                .any(|it| it == Path::new(&socket))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_addresses_of_sshd_are_served() {
        for (configured, expected) in [
            ("0.0.0.0:22 [::]:22", [true, true]),
            ("0.0.0.0:2222", [true, false]),
            ("192.0.2.1:22 [fd20::5]:22", [false, true]),
            ("192.0.2.1:22 0.0.0.0:2222", [false, false]),
        ] {
            let addresses = Vec::from_iter(configured.split(' ').map(|it| it.parse().unwrap()));
            let served =
                ["10.20.0.5", "fd20::5"].map(|own| is_served(&addresses, own.parse().unwrap()));
            assert_eq!(served, expected, "{configured}");
        }
    }
}
