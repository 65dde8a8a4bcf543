//! Warns of the peers and connections that a new lock would cut off.

use crate::ctrl::status::Status;
use crate::lock::{LockFile, PeerLine, abbreviate};
use cvlan_link::network_map::{MapPeer, NetworkMap};
use cvlan_system::tcp_sockets::{TcpConnection, tcp_connections};
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;

/// Maximum number of processes between the login and this command.
const ANCESTORS_MAX: usize = 32;

/// Returns true if an open TCP connection would end.
pub(super) fn warn(
    status: &Status,
    map: &NetworkMap,
    before: Option<&LockFile>,
    after: &LockFile,
) -> bool {
    let is_lost =
        |it: &&MapPeer| before.is_none_or(|old| old.admits(map, it)) && !after.admits(map, it);
    let lost = BTreeSet::from_iter(map.peers().filter(is_lost).map(|it| it.name.as_str()));
    if status.exit.is_some() && status.selected_exits().all(|it| lost.contains(it)) {
        eprintln!(
            "warning: this blocks the internet, because the lock file would not admit your exit \
             node. To use the local connection, run `cvlancli exit off`."
        );
    }
    print_list(
        "These peers will be cut off",
        lost.iter().map(|it| it.escape_debug().to_string()).collect(),
    );
    let is_new =
        |it: &&MapPeer| after.admits(map, it) && !before.is_some_and(|old| old.admits(map, it));
    print_list(
        "warning: a device is only as safe as its gateway. An attacker who controls the gateway, or \
         a controller, can send from the addresses of",
        map.devices().filter(is_new).map(|it| it.name.escape_debug().to_string()).collect(),
    );
    let subnets = map.subnet_routers().flat_map(|it| &it.subnets);
    let is_listed = |file: &LockFile, subnet: IpNet| file.listed_parts(subnet, None) == [subnet];
    let released = subnets
        .filter(|it| before.is_none_or(|old| is_listed(old, **it)) && !is_listed(after, **it));
    print_list(
        "Packets for unlisted addresses in these subnets will use the local network, unencrypted",
        released.map(IpNet::to_string).collect(),
    );

    let mut ended = tcp_connections().unwrap_or_default();
    let own = map.own_addresses();
    ended.retain(|it| own.iter().any(|own| own.addr() == it.local.ip().to_canonical()));
    ended.retain(|it| before.is_none_or(|old| passes(map, old, it)) && !passes(map, after, it));
    let describe = |it: &TcpConnection| {
        let address = it.remote.ip().to_canonical().to_string();
        let peer = status.name_of(&address).escape_debug();
        match it.is_inbound {
            true => format!("from {peer} to tcp/{}", it.local.port()),
            false => format!("to tcp/{} of {peer}", it.remote.port()),
        }
    };
    print_list("These open connections will end", ended.iter().map(describe).collect());

    let canonical = |at: SocketAddr| SocketAddr::new(at.ip().to_canonical(), at.port());
    if ssh_client().is_some_and(|at| ended.iter().any(|it| canonical(it.remote) == canonical(at))) {
        eprintln!(
            "warning: this ends your SSH session. You then need the console, the LAN or an admitted peer."
        );
    }
    !ended.is_empty()
}

fn print_list(heading: &str, items: BTreeSet<String>) {
    let items = Vec::from_iter(items);
    if !items.is_empty() {
        eprintln!("{heading}: {}.", abbreviate(&items, items.len()));
    }
}

/// A connection that no peer carries stays on this machine.
fn passes(map: &NetworkMap, lock: &LockFile, connection: &TcpConnection) -> bool {
    let remote = connection.remote.ip().to_canonical();
    let routes = map.subnet_routers().flat_map(|it| it.subnets.iter().map(move |net| (net, it)));
    let route =
        routes.filter(|(net, _)| net.contains(&remote)).max_by_key(|(net, _)| net.prefix_len());
    let peer = map.peers().find(|it| it.addresses.contains(&remote)).or(route.map(|(_, it)| it));
    peer.and_then(|it| PeerLine::of_peer(map, it).ok()).is_none_or(|it| {
        lock.table.is_address_of(&it.key, remote)
            && lock.table.is_local(connection.local.ip().to_canonical())
    })
}

/// sudo removes `SSH_CONNECTION`, but the shell above it still has that variable.
fn ssh_client() -> Option<SocketAddr> {
    let parent = |process: &String| {
        let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
        Some(status.lines().find_map(|it| it.strip_prefix("PPid:"))?.trim().to_owned())
    };
    std::iter::successors(Some("self".to_owned()), parent).take(ANCESTORS_MAX).find_map(|process| {
        let environment = fs::read(format!("/proc/{process}/environ")).ok()?;
        let environment = String::from_utf8_lossy(&environment);
        let mut words =
            environment.split('\0').find_map(|it| it.strip_prefix("SSH_CONNECTION="))?.split(' ');
        Some(SocketAddr::new(words.next()?.parse().ok()?, words.next()?.parse().ok()?))
    })
}
