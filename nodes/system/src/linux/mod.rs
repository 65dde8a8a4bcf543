//! Linux: rtnetlink, nftables, `/proc`, `/sys` and `/etc`.

use std::io;
use std::os::fd::OwnedFd;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

mod clock_watch;
mod conntrack;
mod deferred_rules;
mod dns_device;
mod dns_rules;
mod file_watch;
mod foreign_rules;
mod forwarding;
mod forwarding_rules;
pub mod helper;
mod host_routes;
mod hosts;
mod inherited_plan;
mod interfaces;
mod neighbours;
mod netlink;
mod nft;
mod nft_watch;
mod policy_routes;
mod raw_netlink;
mod reply_rules;
pub mod resolved;
mod route_feed;
mod routing;
mod search_list;
mod sock_diag;
mod source_rules;
mod sysctls;
mod tailscale;
mod tailscale_0_5;
mod tcp_sockets;
mod tun;
mod tun_keeper;
mod upstream;
mod watch;

pub use clock_watch::ClockWatch;
pub use conntrack::{
    answered_connections, delete_connections, delete_unanswered_connections,
    is_tracking_connections,
};
pub use dns_device::QueryDevice;
pub use dns_rules::{CaptureRouting, RESPONSE_MARK, UNCAPTURED_MARK};
pub use file_watch::{FileWatch, wait_for_file};
pub use forwarding::{
    check_forwarding_writable, forwarding_set, is_forwarding, is_forwarding_from,
};
pub use forwarding_rules::confine_forwarding;
pub(crate) use host_routes::read_host_routes;
pub use hosts::{
    NameBlock, entries, is_block_line, is_dns_name, is_hosts_name, record_section,
    system_hosts_file,
};
pub use interfaces::{
    carrier_changes, has_carrier, host_addresses, interface_exists, interfaces_read,
    is_guest_bridge, is_ipv6_off, packets_of,
};
pub use neighbours::{confirm_neighbours, resolve_neighbour};
pub use netlink::{interface_to, source_to};
pub use nft::{FilterError, FilterTable, find_closed_firewall};
pub use nft_watch::{RuleLoss, TableWatch};
pub use policy_routes::policy_egress;
pub use reply_rules::allow_blocked_replies;
pub(crate) use route_feed::{FeedRoute, RouteFeed};
pub use routing::{
    DeviceRouting, MARK, block_routes, has_tunnel_routes, purge_rules, release_rules,
};
pub use search_list::search_domains;
pub use sock_diag::find_round_trip;
pub use sysctls::{ephemeral_ports, filter_ignores_marks};
pub use tailscale::{InputChain, read_tailnet};
pub use tcp_sockets::{is_local_client, tcp_connections, tcp_listeners};
pub use tun::{Tun, tun_owner};
pub use tun_keeper::remove_kept_device;
pub use upstream::{
    NameServerWatch, first_name_server, has_default_route, is_uplink_down, name_servers,
    resolved_servers,
};
pub use watch::Watch;

/// Registers a file descriptor for read readiness.
// Sound for an `OwnedFd`; the replacement is `unsafe`, which this workspace forbids.
#[allow(deprecated)]
fn readable(from: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    AsyncFd::with_interest(from, Interest::READABLE)
}
