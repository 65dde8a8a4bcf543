//! `cvlan-ctrl`: the control daemon of a machine.

use anyhow::{Context, Result};
use clap::builder::FalseyValueParser;
use clap::{Args, Parser, Subcommand, ValueEnum};
use cvlan_base::net::address::prefix_parse;
use cvlan_base::version;
use cvlan_client::ctrl::{self, Exit, HostsFile, Settings, status};
use cvlan_client::names_mode::NamesMode;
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

/// The control daemon of a CVLAN machine: enrols with a token, then syncs with the controller and
/// configures cvland.
///
/// It enrols once. After that, its state directory holds the machine's identity, and a new token
/// only updates the controllers' addresses. If its node has been deleted, a new token enrols the
/// machine again. It resumes from its own checkpoint after a restart of itself, cvland or the
/// controller.
#[derive(Parser)]
#[command(
    name = "cvlan-ctrl",
    version = VERSION,
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  cvlan-ctrl --token-file /root/token   first start; the token is needed once
  cvlan-ctrl                            as a service
  cvlancli status                       show the status; -o json for scripts

Files in the state directory: state.db (identity, peers, checkpoint; mode 0600) and addresses.json \
(the last known addresses of the controllers).
Log: stderr; CVLAN_LOG=debug shows more.
Exit: 0 stopped by a signal, 1 failure, 2 usage error, 3 registration rejected, 4 the node was \
deleted or replaced (systemd: RestartPreventExitStatus=2 3 4)."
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
    /// Removes the CVLAN names from the hosts file; run when the package is removed.
    #[command(hide = true)]
    RemoveNames,
}

#[derive(Args)]
struct Run {
    /// Registration token (cvj_…); only needed to enrol. It is visible in the process list, so
    /// prefer --token-file.
    #[arg(long, env = "CVLAN_TOKEN", hide_env_values = true, conflicts_with = "token_file")]
    token: Option<String>,
    /// File with the registration token; - reads standard input.
    #[arg(long, env = "CVLAN_TOKEN_FILE")]
    token_file: Option<PathBuf>,
    /// Remove the token file after enrolment. /etc/cvlan/token is always removed.
    #[arg(long)]
    remove_token_file: bool,
    /// Remove this machine's node on SIGTERM or SIGINT, if the node is ephemeral: for pods and CI
    /// jobs. The next start enrols again with the same token. Without this option, a restart keeps
    /// the node
    #[arg(long, env = "CVLAN_LEAVE_ON_EXIT", value_parser = FalseyValueParser::new())]
    leave_on_exit: bool,
    /// Directory that holds state.db.
    #[arg(long, env = "CVLAN_STATE_DIR", default_value = "/var/lib/cvlan")]
    state_dir: PathBuf,
    /// Path of cvland's socket.
    #[arg(long, env = "CVLAN_CVLAND_SOCKET", default_value = "/run/cvlan/cvland.sock")]
    cvland_socket: PathBuf,
    /// Socket for `status` and other tools [default: ctrl.sock next to cvland's socket].
    #[arg(long, env = "CVLAN_CTRL_SOCKET")]
    ctrl_socket: Option<PathBuf>,
    /// Host name from which the node's name is derived [default: the system's host name].
    #[arg(long, env = "CVLAN_HOSTNAME")]
    hostname: Option<String>,
    /// Additional endpoints at which peers reach this machine's WireGuard port, such as a forwarded
    /// port or a public cloud address; comma-separated.
    #[arg(long, env = "CVLAN_ENDPOINT", value_name = "ADDRESS:PORT")]
    endpoint: Vec<List<SocketAddr>>,
    /// Hosts file for the names of the CVLAN's machines, such as db.office.internal; `none` writes
    /// no names [default: /etc/hosts, in a network namespace /etc/netns/NAME/hosts]
    #[arg(long, env = "CVLAN_HOSTS_FILE", value_name = "FILE")]
    hosts_file: Option<HostsFile>,
    /// How programs resolve names. With `auto`, the names are also written to /etc/hosts, unless the CVLAN has more
    /// than 1,000 machines and cvland receives all DNS queries. Give cvland the same value
    #[arg(long, env = "CVLAN_NAMES", value_name = "MODE", value_enum, default_value_t)]
    names: NamesMode,
    /// Advertise this machine as a subnet router for these comma-separated prefixes, such as
    /// 192.168.1.0/24. 0.0.0.0/0 advertises it as an exit node. A route is used only after an
    /// administrator runs `cvlanctl route approve PREFIX --via NODE`, and is withdrawn when the
    /// machine starts without this option
    #[arg(long, visible_alias = "advertise-routes", env = "CVLAN_OFFER_ROUTE", value_name = "PREFIX", value_parser = |text: &str| List::read(text, prefix_parse))]
    offer_route: Vec<List<IpNet>>,
    /// HTTP proxy for connections to controllers and relays: http://HOST:PORT, with USER:PASSWORD@
    /// before HOST if required; `none` disables it. The flag is visible in the process list, so
    /// prefer the variable [default: HTTPS_PROXY, except for hosts in NO_PROXY]
    #[arg(long, env = "CVLAN_PROXY", hide_env_values = true, value_name = "URL")]
    proxy: Option<String>,
}

#[derive(Args)]
struct Status {
    /// Directory that holds state.db.
    #[arg(long, env = "CVLAN_STATE_DIR", default_value = "/var/lib/cvlan")]
    state_dir: PathBuf,
    /// The daemon's socket [default: the path that the daemon recorded].
    #[arg(long, env = "CVLAN_CTRL_SOCKET")]
    ctrl_socket: Option<PathBuf>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Text)]
    output: Output,
    /// Exit with 1 unless the machine receives updates and passes traffic: for health checks.
    #[arg(long)]
    check: bool,
    /// Exit with 1 unless this machine's tunnel is up, whatever the state of controllers and peers: for startup
    /// probes.
    #[arg(long)]
    ready: bool,
}

#[derive(Clone, Copy, ValueEnum)]
enum Output {
    /// Human-readable.
    Text,
    /// For scripts; stable.
    Json,
}

pub(crate) fn main() -> ExitCode {
    version::set(VERSION);
    let cli: Cli = cvlan_link::settings::parse();
    daemon::init_logging();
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
            // A broken pipe is not an error.
            let _ = std::io::stdout().write_all(text.as_bytes());
            let fails = (args.check && !status.is_healthy()) || (args.ready && !status.is_ready());
            Ok(if fails { ExitCode::FAILURE } else { ExitCode::SUCCESS })
        }
        Some(Command::RemoveNames) => {
            ctrl::remove_names(&cli.run.state_dir)
                .context("cannot remove the names from /etc/hosts")?;
            Ok(ExitCode::SUCCESS)
        }
        None => {
            if let Err(error) = proxy::set(cli.run.proxy.as_deref()) {
                tracing::error!("{error}");
                return Ok(ExitCode::from(USAGE));
            }
            address_book::open(&cli.run.state_dir);
            Ok(match ctrl::run(&settings(cli.run)).await? {
                Exit::Shutdown => ExitCode::SUCCESS,
                Exit::Rejected => ExitCode::from(REFUSED),
                Exit::Deleted => ExitCode::from(DELETED),
            })
        }
    }
}

fn settings(run: Run) -> Settings {
    let default_socket = || run.cvland_socket.with_file_name("ctrl.sock");
    Settings {
        token: run.token,
        token_file: run.token_file,
        remove_token_file: run.remove_token_file,
        leave_on_exit: run.leave_on_exit,
        state_dir: run.state_dir,
        ctrl_socket: run.ctrl_socket.unwrap_or_else(default_socket),
        cvland_socket: run.cvland_socket,
        hostname: run.hostname,
        endpoints: run.endpoint.into_iter().flat_map(|list| list.0).collect(),
        hosts_file: match run.names {
            NamesMode::None => HostsFile::None,
            NamesMode::Auto | NamesMode::Hosts => run.hosts_file.unwrap_or_default(),
        },
        names: run.names,
        offers: run.offer_route.into_iter().flat_map(|list| list.0).collect(),
    }
}
