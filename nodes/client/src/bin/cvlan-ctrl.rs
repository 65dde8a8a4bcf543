//! `cvlan-ctrl`: the control daemon of a machine.

use anyhow::{Context, Result};
use clap::{Args, Parser, Subcommand, ValueEnum};
use cvlan_client::ctrl::{self, Exit, HostsFile, Settings, status};
use cvlan_core::address::prefix_parse;
use cvlan_core::version;
use cvlan_link::settings::List;
use cvlan_link::{address_book, daemon, proxy};
use ipnet::IpNet;
use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use tokio::runtime::Builder;

const USAGE: u8 = 2;
const REFUSED: u8 = 3;
const DELETED: u8 = 4;

const VERSION: &str = cvlan_version::version!();

/// The control daemon of a CVLAN machine: joins with a token, then follows the controller and tells
/// cvland.
///
/// It registers once. From then on its state folder is the identity of the machine, and a new token
/// only tells it where the controllers are now. If its node was deleted, the machine joins again with
/// a new token. It goes on from its own checkpoint after any restart: its own, cvland's or the
/// controller's.
#[derive(Parser)]
#[command(
    name = "cvlan-ctrl",
    version = VERSION,
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  cvlan-ctrl --token-file /root/token      the first time; later the token is not needed
  cvlan-ctrl                               as a service
  cvlancli status                          how it is doing; -o json for scripts

Files in the state folder: state.db (identity, peers, checkpoint; 0600), addresses.json (where controllers were
reached).
Log: stderr; CVLAN_LOG=debug shows more.
Exit: 0 asked to end, 1 failed, 2 usage, 3 the controller refused the registration, 4 the node was deleted
(systemd: RestartPreventExitStatus=2 3 4)."
)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    run: Run,
}

#[derive(Subcommand)]
enum Command {
    /// Shows node, addresses, checkpoint and peers.
    Status(Status),
    /// Removes the names of CVLANs from the hosts file; the package runs this when it is removed.
    #[command(hide = true)]
    RemoveNames,
}

#[derive(Args)]
struct Run {
    /// Registration token (cvj_…); only needed to enrol. Others see it in the list of processes:
    /// prefer --token-file.
    #[arg(long, env = "CVLAN_TOKEN", hide_env_values = true, conflicts_with = "token_file")]
    token: Option<String>,
    /// File with the registration token; - reads standard input.
    #[arg(long, env = "CVLAN_TOKEN_FILE")]
    token_file: Option<PathBuf>,
    /// Remove the token file after the registration. /etc/cvlan/token is always removed.
    #[arg(long)]
    remove_token_file: bool,
    /// Folder of state.db.
    #[arg(long, env = "CVLAN_STATE_DIR", default_value = "/var/lib/cvlan")]
    state_dir: PathBuf,
    /// Where cvland listens.
    #[arg(long, env = "CVLAN_CVLAND_SOCKET", default_value = "/run/cvlan/cvland.sock")]
    cvland_socket: PathBuf,
    /// Where to answer `status` and other tools [default: ctrl.sock beside cvland's socket].
    #[arg(long, env = "CVLAN_CTRL_SOCKET")]
    ctrl_socket: Option<PathBuf>,
    /// The machine's name, from which the node's is made [default: the system's].
    #[arg(long, env = "CVLAN_HOSTNAME")]
    hostname: Option<String>,
    /// Where other machines reach this one's WireGuard port, beside what its interfaces show: a
    /// forwarded port, a cloud's public address; several with commas between.
    #[arg(long, env = "CVLAN_ENDPOINT", value_name = "ADDRESS:PORT")]
    endpoint: Vec<List<SocketAddr>>,
    /// File that gets the names of the CVLAN's machines, as db.office.internal; `none` writes no
    /// names [default: /etc/hosts, in a network namespace /etc/netns/NAME/hosts]
    #[arg(long, env = "CVLAN_HOSTS_FILE", value_name = "FILE")]
    hosts_file: Option<HostsFile>,
    /// A network that this machine is on, for the other machines of the CVLAN: 192.168.1.0/24. 0.0.0.0/0
    /// offers the internet. Several with commas between. Nothing goes there before an administrator
    /// says `cvlanctl route approve PREFIX --via NODE`. The route ends when the machine starts without
    /// this
    #[arg(long, env = "CVLAN_OFFER_ROUTE", value_name = "PREFIX", value_parser = |text: &str| List::read(text, prefix_parse))]
    offer_route: Vec<List<IpNet>>,
    /// HTTP proxy on the way to controllers and relays: http://HOST:PORT, with USER:PASSWORD@ before
    /// HOST if it wants them; `none` = no proxy. Others see it in the list of processes: prefer the
    /// variable [default: that of HTTPS_PROXY; NO_PROXY names hosts that need none]
    #[arg(long, env = "CVLAN_PROXY", hide_env_values = true, value_name = "URL")]
    proxy: Option<String>,
}

#[derive(Args)]
struct Status {
    /// Folder of state.db.
    #[arg(long, env = "CVLAN_STATE_DIR", default_value = "/var/lib/cvlan")]
    state_dir: PathBuf,
    /// Where the daemon answers [default: where it said].
    #[arg(long, env = "CVLAN_CTRL_SOCKET")]
    ctrl_socket: Option<PathBuf>,
    /// Form of the output.
    #[arg(short, long, value_enum, default_value_t = Output::Text)]
    output: Output,
    /// End with 1 unless changes come and packets go: for health checks.
    #[arg(long)]
    check: bool,
    /// Exit with 1 unless this machine's tunnel is up, whatever the state of controllers and peers: for startup
    /// probes.
    #[arg(long)]
    ready: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Output {
    /// For people.
    Text,
    /// For scripts; stable.
    Json,
}

pub(crate) fn main() -> ExitCode {
    version::set(VERSION);
    let cli: Cli = cvlan_link::settings::parse();
    daemon::log_start();
    daemon::run(&mut Builder::new_current_thread(), execute(cli))
}

async fn execute(cli: Cli) -> Result<ExitCode> {
    match cli.command {
        Some(Command::Status(args)) => {
            let daemon =
                status::DaemonLocation { state_dir: args.state_dir, socket: args.ctrl_socket };
            let status = daemon.status().await?;
            let text = match args.output {
                Output::Text => status.to_string(),
                Output::Json => format!("{}\n", serde_json::to_string_pretty(&status)?),
            };
            // A reader that has seen enough is no error.
            let _ = std::io::stdout().write_all(text.as_bytes());
            let fails = (args.check && !status.is_well()) || (args.ready && !status.is_ready());
            Ok(if fails { ExitCode::FAILURE } else { ExitCode::SUCCESS })
        }
        Some(Command::RemoveNames) => {
            ctrl::remove_names(&cli.run.state_dir).context("the names stay in /etc/hosts")?;
            Ok(ExitCode::SUCCESS)
        }
        None => {
            if let Err(error) = proxy::set(cli.run.proxy.as_deref()) {
                tracing::error!("{error}");
                return Ok(ExitCode::from(USAGE));
            }
            address_book::open(&cli.run.state_dir);
            Ok(match ctrl::run(&settings(cli.run)).await? {
                Exit::Asked => ExitCode::SUCCESS,
                Exit::Refused => ExitCode::from(REFUSED),
                Exit::Deleted => ExitCode::from(DELETED),
            })
        }
    }
}

fn settings(run: Run) -> Settings {
    let beside = || run.cvland_socket.with_file_name("ctrl.sock");
    Settings {
        token: run.token,
        token_file: run.token_file,
        remove_token_file: run.remove_token_file,
        state_dir: run.state_dir,
        ctrl_socket: run.ctrl_socket.unwrap_or_else(beside),
        cvland_socket: run.cvland_socket,
        hostname: run.hostname,
        endpoints: run.endpoint.into_iter().flat_map(|list| list.0).collect(),
        hosts_file: run.hosts_file.unwrap_or_default(),
        offers: run.offer_route.into_iter().flat_map(|list| list.0).collect(),
    }
}
