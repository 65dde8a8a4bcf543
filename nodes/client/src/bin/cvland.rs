//! `cvland`: the data daemon of a machine.

use anyhow::{Context, Result, bail};
use clap::Parser;
use clap::builder::FalseyValueParser;
use cvlan_client::cvland::{Daemon, RunMark, serve};
use cvlan_client::userspace::{Dialer, Proxy, Publish, Publisher, Stack};
use cvlan_core::version;
use cvlan_link::settings::List;
use cvlan_link::{address_book, daemon, local, proxy, store};
use cvlan_system::network_watch::{NETWORK_GONE, container_network_gone};
use cvlan_tunnel::{Device, MTU, MTU_MAX, MTU_MIN, Offloads, WireGuard};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::process::ExitCode;
use std::sync::Arc;
use tokio::runtime::Builder;

const USAGE: u8 = 2;
/// In the place of a device's name, where there is none.
const NO_DEVICE: &str = "userspace";

const VERSION: &str = cvlan_version::version!();

/// The data daemon of a CVLAN machine: WireGuard on a TUN device.
///
/// It makes and keeps the machine's WireGuard key, runs what cvlan-ctrl tells it over a local
/// socket, keeps that, and comes up from it alone at the next start. It needs the right to make a
/// TUN device (root, or CAP_NET_ADMIN and /dev/net/tun). For networks behind the machine it needs the
/// program nft.
///
/// With --userspace it needs no right at all: in containers, CI jobs and on shared hosts, programs get into
/// the CVLAN by a proxy.
#[derive(Parser)]
#[command(
    name = "cvland",
    version = VERSION,
    after_help = "\
Examples:
  cvland                                   with the defaults, as root
  cvland --ifname cvlan1 --listen-port 51821 --socket /run/cvlan/1.sock --state-dir /var/lib/cvland1

Without rights, in a folder of your own:
  cvland --userspace --socket ~/cvlan/cvland.sock --state-dir ~/cvlan/cvland --publish 8080:127.0.0.1:3000
  cvlan-ctrl --cvland-socket ~/cvlan/cvland.sock --state-dir ~/cvlan/ctrl --token-file token
  curl --proxy socks5h://127.0.0.1:1080 http://db.office.internal/
  export http_proxy=http://127.0.0.1:1080 https_proxy=http://127.0.0.1:1080

Files in the state folder: wg.key (private key, 0600), config.json (what it last ran), addresses.json (where
controllers were reached), connections.bin (the connection table, between a stop and the next start).
Log: stderr; CVLAN_LOG=debug shows more. SIGTERM removes the TUN device and ends.
Exit: 0 asked to end, 1 failed, 2 usage."
)]
struct Args {
    /// Name of the TUN device.
    #[arg(long, env = "CVLAN_IFNAME", default_value = "cvlan0", value_parser = ifname_parse)]
    ifname: String,
    /// Where cvlan-ctrl finds it; only this user and root may connect.
    #[arg(long, env = "CVLAN_CVLAND_SOCKET", default_value = "/run/cvlan/cvland.sock")]
    socket: PathBuf,
    /// Folder of the key and the last configuration.
    #[arg(long, env = "CVLAN_CVLAND_STATE_DIR", default_value = "/var/lib/cvland")]
    state_dir: PathBuf,
    /// UDP port of WireGuard.
    #[arg(long, env = "CVLAN_LISTEN_PORT", default_value_t = 51820, value_parser = clap::value_parser!(u16).range(1..))]
    listen_port: u16,
    /// Longest packet inside the tunnel, bytes, from 1280 to 8920. Outside it is up to 80 longer:
    /// choose less if large packets get lost on their way
    #[arg(long, env = "CVLAN_MTU", default_value_t = MTU, value_parser = clap::value_parser!(u16).range(i64::from(MTU_MIN)..))]
    mtu: u16,
    /// What the kernel is not to do with many packets at a time, separated by commas: udp-send, udp-receive,
    /// tun-tcp, tun-udp. Some kernels and drivers damage packets so; without it the tunnel is slower
    #[arg(long, env = "CVLAN_OFFLOADS_OFF", value_name = "NAMES", default_value = "", hide_default_value = true, value_parser = offloads_parse)]
    offloads_off: Offloads,
    /// Run without a TUN device and without rights. Programs of this machine reach the CVLAN by the proxy at
    /// --proxy-listen, and machines of the CVLAN reach the ports of --publish. Pings are answered
    #[arg(long, env = "CVLAN_USERSPACE", value_parser = FalseyValueParser::new())]
    userspace: bool,
    /// Where the proxy of --userspace listens, for SOCKS5 and HTTP. It asks for no password: whoever
    /// reaches it gets into the CVLAN
    #[arg(
        long,
        env = "CVLAN_PROXY_LISTEN",
        value_name = "ADDRESS:PORT",
        default_value = "127.0.0.1:1080"
    )]
    proxy_listen: SocketAddr,
    /// With --userspace: a TCP port of this machine in the CVLAN, and the service that gets its
    /// connections: 8080:127.0.0.1:3000, or 8080 for the same port on 127.0.0.1. Several with commas between
    #[arg(
        long,
        env = "CVLAN_PUBLISH",
        value_name = "PORT:HOST:SERVICE_PORT",
        requires = "userspace"
    )]
    publish: Vec<List<Publish>>,
    /// HTTP proxy on the way to the relay: http://HOST:PORT, with USER:PASSWORD@ before
    /// HOST if it wants them; `none` = no proxy. Others see it in the list of processes: prefer the
    /// variable [default: that of HTTPS_PROXY; NO_PROXY names hosts that need none]
    #[arg(long, env = "CVLAN_PROXY", hide_env_values = true, value_name = "URL")]
    proxy: Option<String>,
}

fn ifname_parse(name: &str) -> Result<String> {
    let fits = (1..=15).contains(&name.len())
        && name.bytes().all(|b| b.is_ascii_graphic() && b != b'/' && b != b':');
    if !fits || name == "." || name == ".." {
        bail!("1 to 15 letters, digits, - and _");
    }
    Ok(name.to_owned())
}

fn offloads_parse(names: &str) -> Result<Offloads> {
    let names = names.split(',').map(str::trim).filter(|name| !name.is_empty());
    Offloads::without(names).map_err(|name| {
        anyhow::anyhow!("{name:?} is none of them: choose from {}", Offloads::NAMES.join(", "))
    })
}

pub(crate) fn main() -> ExitCode {
    version::set(VERSION);
    let args: Args = cvlan_link::settings::parse();
    daemon::log_start();
    if let Err(error) = proxy::set(args.proxy.as_deref()) {
        tracing::error!("{error}");
        return ExitCode::from(USAGE);
    }
    // Two: one direction of the traffic each.
    daemon::run(Builder::new_multi_thread().worker_threads(2), run(&args))
}

async fn run(args: &Args) -> Result<ExitCode> {
    // A larger setting of an older version goes on working, with packets that arrive.
    let mtu = args.mtu.min(MTU_MAX);
    if mtu < args.mtu {
        tracing::warn!("the MTU is {mtu}: {} is more than the tunnel can carry", args.mtu);
    }
    // Before this process writes there.
    let run_mark = RunMark::read(&args.state_dir);
    let _lock = store::folder_lock(&args.state_dir).context("--state-dir")?;
    address_book::open(&args.state_dir);
    let mut port = None;
    let published = || args.publish.iter().flat_map(|list| list.0.clone()).collect();
    let userspace = args.userspace.then(|| Stack::publishing(published()));
    let ifname = if args.userspace { NO_DEVICE } else { &args.ifname };
    let mut cvland = Daemon::new(&args.state_dir, ifname, args.listen_port, |device| {
        let device = Device { mtu, offloads: args.offloads_off, ..device };
        let mut tunnel = match &userspace {
            Some((stack, _)) => WireGuard::with_user_stack(device, stack.clone()),
            None => WireGuard::new(device),
        };
        port = tunnel.relay_port();
        tunnel
    })?;
    if let Some(port) = port {
        tokio::spawn(cvland.connector(port).run());
    }
    let forwarder: Pin<Box<dyn Future<Output = ()> + Send>> = match userspace {
        Some((stack, publisher)) => {
            proxy_start(&mut cvland, args.proxy_listen, published(), stack, publisher).await?;
            Box::pin(cvland.forwarding_refusal().run())
        }
        None => Box::pin(cvland.forwarder().run()),
    };
    let listener = local::listen(&args.socket).context("--socket")?;
    tracing::info!(
        %ifname,
        port = args.listen_port,
        socket = %args.socket.display(),
        "started"
    );
    daemon::ready();
    let forwarder = tokio::spawn(forwarder);
    let mut is_network_gone = false;
    let ended = async {
        tokio::select! {
            () = daemon::ended() => serve::Ending::Stop,
            () = daemon::restarted() => serve::Ending::Restart,
            () = container_network_gone() => {
                is_network_gone = true;
                serve::Ending::Stop
            }
        }
    };
    serve::serve(cvland, listener, ifname, run_mark, ended).await;
    // It takes its rules away.
    let _ = forwarder.await;
    let _ = std::fs::remove_file(&args.socket);
    anyhow::ensure!(!is_network_gone, "{NETWORK_GONE}");
    tracing::info!("ended");
    Ok(ExitCode::SUCCESS)
}

/// Lets programs of this machine into the CVLAN, and its machines to the published ports.
async fn proxy_start(
    cvland: &mut Daemon<WireGuard>,
    listen: SocketAddr,
    published: Vec<Publish>,
    stack: Arc<Stack>,
    publisher: Publisher,
) -> Result<()> {
    // With the usual soft limit of 1,024, descriptors would run out before the connection table is full.
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }) {
        tracing::warn!("cannot raise the limit for open files: {error}");
    }
    let dialer = Dialer::new(stack.clone(), cvland.machine_names(), published);
    let proxy = Proxy::listen(listen, dialer).await?;
    let address = proxy.address()?;
    tracing::info!(%address, "the proxy listens, for SOCKS5 and HTTP");
    cvland.proxy_set(address, stack.clone());
    tokio::spawn(stack.run());
    tokio::spawn(publisher.run());
    tokio::spawn(proxy.run());
    Ok(())
}
