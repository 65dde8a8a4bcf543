//! `cvland`: the data daemon of a machine.

use anyhow::{Context, Result};
use clap::Parser;
use clap::builder::FalseyValueParser;
use cvlan_base::version;
use cvlan_client::cvland::{
    Daemon, RunMark, SearchMode, Variables, clean_up, port_owner, release_other_block,
    remove_name_guard, serve, watchdog,
};
use cvlan_client::names_mode::NamesMode;
use cvlan_client::preferences::{InterfacePattern, OverlapMode, parse_ifname};
use cvlan_client::userspace::{Dialer, Proxy, Publish, Publisher, Stack};
use cvlan_link::settings::List;
use cvlan_link::{address_book, daemon, local, proxy, store};
use cvlan_system::network_watch::{NETWORK_GONE, container_network_gone};
use cvlan_tunnel::{Device, MTU, MTU_MAX, MTU_MIN, Offloads, WireGuard, Workers};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::runtime::Builder;
use tokio::task::JoinSet;

/// Shorter than the unit's `TimeoutStartSec`, so systemd does not kill a slow start. Private traffic is blocked meanwhile.
const READY_TIMEOUT: Duration = Duration::from_secs(10);
const USAGE: u8 = 2;
/// Placeholder for the interface name in userspace mode.
const NO_DEVICE: &str = "userspace";

const VERSION: &str = cvlan_version::version!();

/// The data daemon of a CVLAN machine: WireGuard on a TUN device.
///
/// It generates and stores the machine's WireGuard key, and applies the configuration that
/// cvlan-ctrl sends over a local socket. It saves that configuration, so it can start without
/// cvlan-ctrl, but then reaches only the peers that need no relay. It must be able to create a TUN
/// device (root, or CAP_NET_ADMIN and /dev/net/tun). A subnet router also needs nft.
///
/// With --userspace it runs unprivileged, for containers, CI jobs and shared hosts. Programs then
/// reach the CVLAN through a proxy.
#[derive(Parser)]
#[command(
    name = "cvland",
    version = VERSION,
    after_help = "\
Examples:
  cvland                                   with the defaults, as root
  cvland --ifname cvlan1 --listen-port 51821 \\
    --socket /run/cvlan/1.sock --state-dir /var/lib/cvland1

Unprivileged, in a directory that you own:
  cvland --userspace --publish 8080:127.0.0.1:3000 \\
    --socket ~/cvlan/cvland.sock --state-dir ~/cvlan/cvland
  cvlan-ctrl --token-file token \\
    --cvland-socket ~/cvlan/cvland.sock --state-dir ~/cvlan/ctrl
  curl --proxy socks5h://127.0.0.1:1080 http://db.office.internal/
  export http_proxy=http://127.0.0.1:1080 https_proxy=http://127.0.0.1:1080

Files in the state directory: wg.key (private key, 0600), config.json (last configuration), \
block.json (routes and names to block while it does not run), \
preferences.json (the settings of `cvlancli set`, and known networks), \
addresses.json (last known controller addresses), connections.bin (connection tracking table, \
saved across restarts), flows.open or flows.bin (unsent flow logs, if they are on).
Log: stderr; CVLAN_LOG=debug shows more.
SIGTERM removes the TUN device and exits. SIGUSR1 exits, and keeps the device for the next cvland \
for 15 seconds.
Exit: 0 stopped on request, 1 failed, 2 usage."
)]
struct Args {
    /// Name of the TUN device.
    #[arg(long, env = "CVLAN_IFNAME", default_value = "cvlan0", value_parser = parse_ifname)]
    ifname: String,
    /// Socket that cvlan-ctrl connects to; only this user and root may connect.
    #[arg(long, env = "CVLAN_CVLAND_SOCKET", default_value = "/run/cvlan/cvland.sock")]
    socket: PathBuf,
    /// Directory for the key and the last configuration.
    #[arg(long, env = "CVLAN_CVLAND_STATE_DIR", default_value = "/var/lib/cvland")]
    state_dir: PathBuf,
    /// UDP port for WireGuard.
    #[arg(long, env = "CVLAN_LISTEN_PORT", default_value_t = 51820, value_parser = clap::value_parser!(u16).range(1..))]
    listen_port: u16,
    /// Tunnel MTU in bytes, from 1280 to 8920. Encapsulation adds up to 80 bytes; lower it if large
    /// packets are lost
    #[arg(long, env = "CVLAN_MTU", default_value_t = MTU, value_parser = clap::value_parser!(u16).range(i64::from(MTU_MIN)..))]
    mtu: u16,
    /// Comma-separated offloads to disable: udp-send, udp-receive, tun-tcp, tun-udp. Some kernels
    /// and drivers corrupt offloaded packets; disabling offloads makes the tunnel slower
    #[arg(
        long,
        env = "CVLAN_OFFLOADS_OFF",
        value_name = "NAMES",
        default_value = "",
        hide_default_value = true
    )]
    offloads_off: Offloads,
    /// Number of workers that encrypt and decrypt, from 1 to 64. `auto` is one for each usable core, up to 8.
    /// Userspace mode always has one
    #[arg(long, env = "CVLAN_WORKERS", value_name = "NUMBER", default_value = "auto")]
    workers: Workers,
    /// How programs resolve names such as db.office.internal. With `auto`, routing rules lead the
    /// DNS queries of this machine and its containers to cvland, which answers for the CVLAN and
    /// forwards the rest. /etc/resolv.conf is never changed. Give cvlan-ctrl the same value
    #[arg(long, env = "CVLAN_NAMES", value_name = "MODE", value_enum, default_value_t)]
    names: NamesMode,
    /// Whether to add the CVLAN's DNS zone to the search domains of systemd-resolved, so that short names such as
    /// `db` resolve
    #[arg(long, env = "CVLAN_SEARCH", value_name = "WHEN", value_enum, default_value_t)]
    search: SearchMode,
    /// Comma-separated interfaces, such as a container bridge, from which this machine's CVLAN addresses may be
    /// reached outside the tunnel. Access rules do not apply there. A name may end in `*`
    #[arg(long, env = "CVLAN_TRUSTED_INTERFACES", value_name = "NAMES")]
    trusted_interfaces: Vec<List<InterfacePattern>>,
    /// Keep the clients of this machine's hotspot out of the CVLAN
    #[arg(long, env = "CVLAN_FORWARD_TRUSTED_ONLY", value_parser = FalseyValueParser::new())]
    forward_trusted_only: bool,
    /// Where to send packets if a subnet routed through the CVLAN lies inside the range of the local network
    #[arg(long, env = "CVLAN_OVERLAP", value_name = "WINNER", value_enum, default_value_t)]
    overlap: OverlapMode,
    /// Resolve short names also for containers on Docker's user-defined networks. While a container is stopped, its
    /// name may then resolve to a node of the same name
    #[arg(long, env = "CVLAN_DOCKER_SHORT_NAMES", value_name = "BOOL", value_parser = FalseyValueParser::new(), num_args = 0..=1, require_equals = true, default_missing_value = "true", hide_possible_values = true)]
    docker_short_names: Option<bool>,
    /// Remove the device and the routing rules that an earlier cvland has left behind, and exit. Pass the --ifname and --listen-port
    /// that it ran with
    #[arg(long)]
    clean_up: bool,
    /// Run in userspace mode, unprivileged and without a TUN device. Local programs reach the CVLAN
    /// through the proxy at --proxy-listen, and peers reach the ports given with --publish. The
    /// machine still replies to pings
    #[arg(long, env = "CVLAN_USERSPACE", value_parser = FalseyValueParser::new())]
    userspace: bool,
    /// Listen address of the SOCKS5 and HTTP proxy in userspace mode. The proxy has no
    /// authentication: any client that can connect to it can access the CVLAN
    #[arg(
        long,
        env = "CVLAN_PROXY_LISTEN",
        value_name = "ADDRESS:PORT",
        default_value = "127.0.0.1:1080"
    )]
    proxy_listen: SocketAddr,
    /// With --userspace: forward a TCP port on this machine's CVLAN address to a service:
    /// 8080:127.0.0.1:3000, or 8080 for the same port on 127.0.0.1. Comma-separated
    #[arg(
        long,
        env = "CVLAN_PUBLISH",
        value_name = "PORT:HOST:SERVICE_PORT",
        requires = "userspace"
    )]
    publish: Vec<List<Publish>>,
    /// HTTP proxy for the connection to the relay: http://HOST:PORT, with USER:PASSWORD@ before
    /// HOST if required; `none` disables it. The flag is visible in the process list, so prefer the
    /// variable [default: HTTPS_PROXY, except for hosts in NO_PROXY]
    #[arg(long, env = "CVLAN_PROXY", hide_env_values = true, value_name = "URL")]
    proxy: Option<String>,
}

pub(crate) fn main() -> ExitCode {
    version::set(VERSION);
    let args: Args = cvlan_link::settings::parse();
    daemon::init_logging();
    if let Err(error) = proxy::set(args.proxy.as_deref()) {
        tracing::error!("{error}");
        return ExitCode::from(USAGE);
    }
    // One worker thread for each direction of traffic.
    daemon::run(Builder::new_multi_thread().worker_threads(2), run(&args))
}

async fn run(args: &Args) -> Result<ExitCode> {
    // Older versions accepted a larger MTU. Clamp it, so that such a setting still works and
    // packets are delivered.
    let mtu = args.mtu.min(MTU_MAX);
    if mtu < args.mtu {
        tracing::warn!(
            "using MTU {mtu}: {} exceeds the tunnel's maximum; lower --mtu to avoid this warning",
            args.mtu
        );
    }
    // Read before this process writes to the state directory.
    let run_mark = RunMark::read(&args.state_dir, SystemTime::now());
    let _lock = store::lock_dir(&args.state_dir).context("--state-dir")?;
    if args.clean_up {
        port_owner::claim(args.listen_port).await?;
        release_other_block(&args.state_dir, None).await;
        clean_up(&args.ifname, args.listen_port).await?;
        return Ok(ExitCode::SUCCESS);
    }
    tokio::spawn(async {
        tokio::time::sleep(READY_TIMEOUT).await;
        daemon::ready();
    });
    if !args.userspace {
        tokio::select! {
            biased;
            () = port_owner::wait_for_claim(args.listen_port) => {}
            () = daemon::shutdown_signal() => return Ok(ExitCode::SUCCESS),
        }
    }
    address_book::open(&args.state_dir);
    let mut port = None;
    let published = || args.publish.iter().flat_map(|list| list.0.clone()).collect();
    let userspace = args.userspace.then(|| Stack::with_published_ports(published()));
    let ifname = if args.userspace { NO_DEVICE } else { &args.ifname };
    let mut cvland = Daemon::new(&args.state_dir, ifname, args.listen_port, |device| {
        let device = Device { mtu, offloads: args.offloads_off, workers: args.workers, ..device };
        let mut tunnel = match &userspace {
            Some((stack, _)) => WireGuard::with_user_stack(device, stack.clone()),
            None => WireGuard::new(device),
        };
        tunnel.keep_device_after_crash(daemon::is_service());
        port = tunnel.relay_port();
        tunnel
    })?;
    cvland.set_run_mark(run_mark);
    let variables = Variables {
        ignores_dns: args.names != NamesMode::Auto,
        overlap: args.overlap,
        docker_short_names: args.docker_short_names,
        trusted_interfaces: args
            .trusted_interfaces
            .iter()
            .flat_map(|list| list.0.clone())
            .collect(),
        forward_trusted_only: args.forward_trusted_only,
    };
    cvland.load_preferences(&args.state_dir, variables);
    cvland.load_lock(cvlan_client::lock::FILE.as_ref());
    if let Some(port) = port {
        tokio::spawn(cvland.connector(port).run());
    }
    let mut tasks = match args.userspace {
        true => JoinSet::new(),
        false => cvland.start_dns(args.names).context("cannot start the DNS server")?,
    };
    tasks.spawn(cvland.start_exit_dns());
    let forwarder: Pin<Box<dyn Future<Output = ()> + Send>> = match userspace {
        Some((stack, publisher)) => {
            start_proxy(&mut cvland, args.proxy_listen, published(), stack, publisher).await?;
            Box::pin(cvland.forwarding_refusal().run())
        }
        None => Box::pin(cvland.forwarder().run()),
    };
    let ident = cvland.start_ident();
    // A signal during the rest of the start takes effect after it.
    let (stop_signal, restart_signal) = (daemon::shutdown_signal(), daemon::restart_signal());
    let listener = local::listen(&args.socket).context("--socket")?;
    release_other_block(&args.state_dir, Some((ifname, args.listen_port))).await;
    if !args.userspace {
        cvland.open_block_file(&args.state_dir);
        tasks.spawn(cvland.start_host_guard().await.run());
        tasks.spawn(cvland.start_ssh(&args.socket, ident).await.run());
        cvland.watch_host_firewall();
    }
    tracing::info!(
        %ifname,
        port = args.listen_port,
        socket = %args.socket.display(),
        "started"
    );
    // The service manager holds the network back until the saved routes and names are in force.
    serve::restore(&mut cvland, ifname).await;
    let capture = cvland.wait_for_capture();
    tokio::spawn(async {
        capture.await;
        daemon::ready();
    });
    if !args.userspace {
        tasks.spawn(cvland.tailscale_coexistence().run());
        cvland.start_resolved(args.search);
        watchdog::start().context("cannot start the watchdog")?;
        if !cvland.answers_dns() {
            remove_name_guard(args.listen_port).await;
        }
    }
    let forwarder = tokio::spawn(forwarder);
    let mut is_network_lost = false;
    let shutdown = async {
        tokio::select! {
            () = stop_signal => serve::Shutdown::Stop,
            () = restart_signal => serve::Shutdown::Restart,
            () = container_network_gone() => {
                is_network_lost = true;
                serve::Shutdown::Stop
            }
        }
    };
    serve::serve(cvland, listener, ifname, shutdown).await;
    // The forwarder removes its nft rules on shutdown.
    let _ = forwarder.await;
    tasks.join_all().await;
    let _ = std::fs::remove_file(&args.socket);
    anyhow::ensure!(!is_network_lost, "{NETWORK_GONE}");
    tracing::info!("ended");
    Ok(ExitCode::SUCCESS)
}

/// Starts the proxy for local programs, and forwards the published ports for peers.
async fn start_proxy(
    cvland: &mut Daemon<WireGuard>,
    listen: SocketAddr,
    published: Vec<Publish>,
    stack: Arc<Stack>,
    publisher: Publisher,
) -> Result<()> {
    // With the usual soft limit of 1,024, descriptors would run out before the connection table is full.
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }) {
        tracing::warn!(
            "cannot raise the limit for open files: {error}; the proxy may fail with many \
             connections, so raise `ulimit -n` for cvland"
        );
    }
    let dialer = Dialer::new(stack.clone(), cvland.dns_server(), published);
    let proxy = Proxy::listen(listen, dialer).await?;
    let address = proxy.address()?;
    tracing::info!(%address, "SOCKS5 and HTTP proxy listening");
    cvland.set_proxy(address, stack.clone());
    tokio::spawn(stack.run());
    tokio::spawn(publisher.run());
    tokio::spawn(proxy.run());
    Ok(())
}
