//! `cvlan-api`: runs the controller, or offline commands on its data directory.
#![cfg_attr(test, allow(clippy::unwrap_used))]

// These macros ignore a closed pipe, so that `| head` does not interrupt a command such as `restore`.
#[macro_use(eprintln, print, println)]
extern crate anstream;

use anyhow::Context;
use clap::builder::Resettable;
use clap::{Arg, CommandFactory, FromArgMatches, Parser, Subcommand};
use cvlan_controller::process::address_warnings::check_addresses;
use cvlan_controller::process::config::{ConfigError, Settings};
use cvlan_controller::process::reachability::{AdvertisedListener, missing_settings};
use cvlan_controller::process::start::{Options, Running, StartError, StopReason, start_with};
use cvlan_core::rejection::with_causes;
use cvlan_core::released_text::{BANNER_LOGIN, BANNER_METRICS, BANNER_SUPERADMIN};
use cvlan_core::version;
use cvlan_help::Page;
use cvlan_runtime::base::recent_log::RecentLog;
use cvlan_runtime::base::single_line::SingleLine;
use cvlan_runtime::cluster::force::LeftEpoch;
use cvlan_runtime::cluster::runtime_error::RuntimeError;
use cvlan_runtime::http::proxied::TrustedProxies;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::prelude::*;

mod data_owner;
mod env_file;
mod log_filter;
mod lost_revocations;
mod offline;
mod ready;
mod recovery_key;
mod restore;
mod service_user;
mod setup;
mod standalone_relay;
mod test_webhooks;

/// The same exit code as clap's.
const EXIT_USAGE: u8 = 2;

/// Environment variables of the other CVLAN programs.
const OTHER_VARIABLES: [&str; 19] = [
    "CVLAN_API_KEY",
    "CVLAN_URL",
    "CVLAN_CA_PIN",
    "CVLAN_TENANT",
    "CVLAN_CONTEXT",
    "CVLAN_CONTEXT_DIR",
    "CVLAN_PASSWORD",
    "CVLAN_LOG",
    "CVLAN_IFNAME",
    "CVLAN_LISTEN_PORT",
    "CVLAN_MTU",
    "CVLAN_CVLAND_SOCKET",
    "CVLAN_CVLAND_STATE_DIR",
    "CVLAN_CTRL_SOCKET",
    "CVLAN_STATE_DIR",
    "CVLAN_TOKEN",
    "CVLAN_TOKEN_FILE",
    "CVLAN_HOSTNAME",
    "CVLAN_ENDPOINT",
];

/// Time allowed for remaining tasks after shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

// Replaces malloc: a request makes about fifty allocations, and the system allocator would account
// for a sixth of its cost.
use mimalloc as _;

const VERSION: &str = cvlan_version::version!();

const SHORT_HELP: &[Page] = &[
    Page {
        path: "",
        commands: "setup restore recovery-key admin config ready relay rebuild log",
        options: "config data-dir",
        notes: "\
Examples:
  sudo cvlan-api setup ctl.example.net   set up a controller as a service
  cvlan-api                              try it out, with data in ./cvlan-data

`cvlanctl` manages the running network. The settings of the service are in /etc/cvlan/api.env.",
    },
    Page { path: "setup", options: "gateway no-gateway ipv4 node-listen backup-dir", ..Page::ALL },
];

/// The CVLAN controller. Without arguments, it runs a single-member cluster in ./cvlan-data with
/// all features enabled.
#[derive(Parser)]
#[command(name = "cvlan-api", version = VERSION, args_conflicts_with_subcommands = false)]
struct Cli {
    /// YAML file with the same settings (data-dir: …); flags and environment variables take
    /// precedence
    #[arg(long, env = "CVLAN_CONFIG", value_name = "FILE", global = true)]
    config: Option<PathBuf>,
    #[command(flatten)]
    settings: Settings,
    #[command(subcommand)]
    command: Option<Sub>,
}

#[derive(Subcommand)]
enum Sub {
    /// Set up a controller as a service. For the first one in a cluster, also create a tenant and a
    /// CVLAN, and print the install command for machines
    #[command(after_help = "\
Examples:
  sudo cvlan-api setup ctl.example.net
  sudo cvlan-api setup ctl.example.net --gateway --ipv4 10.80.0.0/22
  sudo cvlan-api setup ctl.example.net --node-listen 0.0.0.0:443 \\
    --backup-dir /var/backups/cvlan

An additional controller, as root:
  CVLAN_JOIN_TOKEN=cvm_… cvlan-api setup m2.example.net

Setup writes the settings to /etc/cvlan/api.env, starts the service, and logs cvlanctl in. New settings \
turn on a continuous backup to /var/lib/cvlan-backups, and get a recovery key. Machines \
need to reach port 8444 (TCP and UDP), users port 8443. You can run it again: it keeps existing \
settings, and adds only what is missing. After a restore it starts the controller, and prints the login command.")]
    Setup(setup::Setup),
    /// Run a stand-alone relay instead of a controller. It forwards encrypted packets over UDP, and
    /// stores nothing
    #[command(override_help = "See `cvlan-api relay --help`.\n")]
    Relay,
    /// Run the systemd service as the user cvlan-api instead of root. The package and `setup` do this
    ServiceUser {
        /// Do not check that the user cvlan-api can access the files referenced in /etc/cvlan/api.env
        #[arg(long)]
        force: bool,
    },
    /// Inspect the settings
    Config {
        #[command(subcommand)]
        what: ConfigSub,
    },
    /// Inspect the log while the controller is stopped
    Log {
        #[command(subcommand)]
        what: LogSub,
    },
    /// Rebuild a cluster member from the others, if its log is corrupt or lost or its state has
    /// diverged. Without --yes, only explain the consequences
    Rebuild {
        /// Perform the rebuild
        #[arg(long)]
        yes: bool,
        /// Cluster members to contact [default: their last known addresses]
        #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
        from: Vec<String>,
    },
    /// Manage the SQL views, a database derived from the log, while the controller is stopped
    Views {
        #[command(subcommand)]
        what: ViewsSub,
    },
    /// Restore a backup, as a single-member cluster with a new epoch
    #[command(after_help = "\
On a new host, restore and start the controller and its gateway:
  sudo cvlan-api restore --from cvlan-backups --recovery-key recovery.key
With --data-dir, it restores only the controller's data, and starts nothing.

A single backup file contains no keys. It needs a copy of a voter's keys/:
  cvlan-api restore --from cvlan.cvbackup --keys safe/keys \\
    --data-dir /var/lib/cvlan-api
Machines and users reach the controller at the same addresses as before. See docs/backup.md for \
the full procedure.")]
    Restore(restore::Restore),
    /// Add every new event and the encrypted keys to the backup directory, so that one recovery key
    /// restores this host. Restarts the service
    RecoveryKey(setup::recovery::RecoveryKey),
    /// Use a controller again that machines refuse after a restore: restart the service as the only cluster member, in a
    /// new epoch that machines accept
    Reclaim {
        /// The epoch that the machines refuse, as `cvlancli status` shows it
        #[arg(value_name = "EPOCH@TIME")]
        epoch: LeftEpoch,
    },
    /// Encrypt the host's settings and gateway for the backup. cvlan-backup-host.timer runs this
    #[command(hide = true)]
    BackupHost,
    /// Check whether the controller with these settings is ready: exit status 0, or 1 with the
    /// reason. For container health checks
    Ready,
    /// Send a test message to each webhook in --sink. Exit status 1 if a receiver does not accept it
    TestWebhooks,
    /// Recover administrator access while the controller is stopped
    Admin {
        #[command(subcommand)]
        what: AdminSub,
    },
}

#[derive(Subcommand)]
enum ConfigSub {
    /// Validate the flags, environment and file, and print the effective settings
    Check,
}

#[derive(Subcommand)]
enum LogSub {
    /// Replay the log from the start of its history, and verify every checkpoint in it
    #[command(after_help = "\
Run it on the data directory of a stopped controller:
  cvlan-api log verify --data-dir /var/lib/cvlan-api \\
    --keys voters.keys --held held.note
voters.keys has the controllers' public keys, from `cvlanctl log keys -o name`.
A note is the log's length and root hash, with the voters' signatures.
With --keys, the log must match the newest note in DATA/notes that a majority has signed.
With --held, it must also match each note that you saved (`cvlanctl log note`).
Truncation and a rewritten history are reported as \
different errors.")]
    Verify {
        /// File with the voters' public keys, from `cvlanctl log keys -o name`
        #[arg(long, value_name = "FILE")]
        keys: Option<PathBuf>,
        /// File that you saved earlier from `cvlanctl log note`; verifies that the events up to then are unchanged.
        /// May be repeated
        #[arg(long, value_name = "FILE")]
        held: Vec<PathBuf>,
    },
    /// Show the log's statistics: events, entries, bytes, snapshots, sinks
    Stats,
    /// Print the events of the log as JSON lines, without secrets
    Events {
        /// The first event to print
        #[arg(long, value_name = "N", default_value_t = 1)]
        from: u64,
    },
}

#[derive(Subcommand)]
enum ViewsSub {
    /// Delete views.db and rebuild it from the log
    Rebuild,
}

#[derive(Subcommand)]
enum AdminSub {
    /// Generate a new password for a global user, and print it
    ResetPassword {
        /// Login name of the user
        #[arg(long, default_value = cvlan_runtime::cluster::bootstrap::ADMIN)]
        name: String,
    },
}

fn main() -> ExitCode {
    version::set(VERSION);
    // The log holds hashes and sealed secrets, so files that this process creates are private to
    // its user.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    raise_file_limit();
    let colours = std::io::stderr().is_terminal()
        && std::env::var_os("NO_COLOR").is_none_or(|no| no.is_empty());
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(|| SingleLine(std::io::stderr()))
        .with_ansi(colours);
    let recent = tracing_subscriber::fmt::layer().with_writer(|| RecentLog).with_ansi(false);
    tracing_subscriber::registry()
        .with(lines)
        .with(recent.with_filter(LevelFilter::WARN))
        .with(log_filter::parse(std::env::var("RUST_LOG").ok().as_deref()))
        .init();
    if std::env::args_os().nth(1).is_some_and(|first| first == "relay") {
        return standalone_relay::main();
    }
    let command = cvlan_help::shorten(Cli::command(), SHORT_HELP);
    let matches = command.mut_args(ignore_empty_env).get_matches();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let print_error = |error: anyhow::Error| eprintln!("cvlan-api: {}", with_causes(&*error));
    let host_result = match &cli.command {
        Some(Sub::Setup(setup)) => {
            let given = setup::settings::given(&Cli::command(), &matches);
            Some(given.and_then(|given| setup.run(given)))
        }
        Some(Sub::Relay) => Some(Err(anyhow::anyhow!(
            "a relay takes none of the controller's settings; see `cvlan-api relay --help`"
        ))),
        Some(Sub::ServiceUser { force }) => Some(service_user::run(*force)),
        Some(Sub::RecoveryKey(command)) => Some(command.run().map(|()| ExitCode::SUCCESS)),
        Some(Sub::Reclaim { epoch }) => {
            Some(setup::reclaim::run(*epoch).map(|()| ExitCode::SUCCESS))
        }
        Some(Sub::BackupHost) => Some(setup::host_bundle::save().map(|()| ExitCode::SUCCESS)),
        _ => None,
    };
    if let Some(result) = host_result {
        return result.unwrap_or_else(|error| {
            print_error(error);
            ExitCode::FAILURE
        });
    }
    let options = match load_options(&cli) {
        Ok(options) => options,
        Err(error) => {
            // Invalid settings do not fix themselves, so the service manager should not retry. A
            // missing file may appear later.
            let is_transient = matches!(error.downcast_ref(), Some(ConfigError::File { .. }));
            print_error(error);
            return if is_transient { ExitCode::FAILURE } else { ExitCode::from(EXIT_USAGE) };
        }
    };
    run(cli, options).unwrap_or_else(|error| {
        print_error(error);
        ExitCode::FAILURE
    })
}

/// Treats an empty variable as unset, because unit files and compose files often leave them empty.
fn ignore_empty_env(arg: Arg) -> Arg {
    let value = arg.get_env().and_then(std::env::var_os);
    match value.is_some_and(|value| value.to_str().is_some_and(|text| text.trim().is_empty())) {
        true => arg.env(Resettable::Reset),
        false => arg,
    }
}

fn load_options(cli: &Cli) -> anyhow::Result<Options> {
    let file = match &cli.config {
        Some(path) => Settings::read_file(path).context("--config")?,
        None => Settings::default(),
    };
    for name in unknown_variables() {
        tracing::warn!(
            "{name} is set but is not a known setting; is it misspelt? (see cvlan-api --help)"
        );
    }
    let options = cli.settings.clone().or(file).options()?;
    if cli.command.is_some() && options.force.is_some() {
        anyhow::bail!(
            "--force-new-cluster starts the controller and cannot be combined with a subcommand \
             (hint: omit one of them)"
        );
    }
    Ok(options)
}

/// Returns the `CVLAN_` variables in the environment that no CVLAN program reads.
fn unknown_variables() -> Vec<String> {
    let command = Cli::command();
    let ours: Vec<_> = command.get_arguments().filter_map(|arg| arg.get_env()?.to_str()).collect();
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    names
        .filter(|name| {
            name.starts_with("CVLAN_")
                && !ours.contains(&&**name)
                && !OTHER_VARIABLES.contains(&&**name)
        })
        .collect()
}

fn run(cli: Cli, options: Options) -> anyhow::Result<ExitCode> {
    // The owner of the data directory may have no access to these files.
    let trusted = match &cli.command {
        Some(Sub::Log { what: LogSub::Verify { keys, held } }) => {
            offline::TrustedInputs::read(keys.as_deref(), held)?
        }
        _ => offline::TrustedInputs::default(),
    };
    let runs_as_owner = matches!(
        cli.command,
        Some(Sub::Log { .. } | Sub::Rebuild { .. } | Sub::Views { .. } | Sub::Admin { .. })
    );
    if runs_as_owner && let Some(owner) = data_owner::DataOwner::of(&options.data_dir) {
        owner.drop_privileges(&options.data_dir)?;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("starting threads")?;
    let names_data_dir = cli.settings.data_dir.is_some() || cli.config.is_some();
    let code = runtime.block_on(async {
        match cli.command {
            // Already handled in `main`, because they need none of the settings.
            Some(
                Sub::Setup(_)
                | Sub::Relay
                | Sub::ServiceUser { .. }
                | Sub::RecoveryKey(_)
                | Sub::Reclaim { .. }
                | Sub::BackupHost,
            ) => Ok(ExitCode::SUCCESS),
            None => controller(options).await.map_err(with_hint),
            Some(Sub::Config { what: ConfigSub::Check }) => check_config(&options),
            Some(Sub::Ready) => ready::check(options.metrics_listen).await,
            Some(Sub::TestWebhooks) => test_webhooks::run(&options.sinks).await,
            Some(Sub::Restore(restore)) => restore.run(&options, names_data_dir).await,
            Some(Sub::Rebuild { yes, from }) => offline::rebuild(&options, &from, yes).await,
            Some(Sub::Log { what: LogSub::Verify { .. } }) => {
                offline::log_verify(&options, trusted).await
            }
            Some(Sub::Log { what: LogSub::Stats }) => offline::log_stats(&options).await,
            Some(Sub::Log { what: LogSub::Events { from } }) => {
                offline::log_events(&options, from).await
            }
            Some(Sub::Views { what: ViewsSub::Rebuild }) => offline::rebuild_views(&options).await,
            Some(Sub::Admin { what: AdminSub::ResetPassword { name } }) => {
                offline::reset_password(&options, &name).await
            }
        }
    });
    // The log is closed. Do not wait for a sink's file on an unresponsive disk.
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    code
}

/// Raises the file descriptor limit to the hard limit, since every connection and log file needs
/// one.
fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    // If this fails, the limit is unchanged. Listeners and the log wait when descriptors run out.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

fn with_hint(error: StartError) -> anyhow::Error {
    anyhow::anyhow!("{error} (hint: {})", error.hint())
}

/// Prints the settings on stdout, and warnings about their addresses and files on stderr.
fn check_config(options: &Options) -> anyhow::Result<ExitCode> {
    print!("{}", options.redacted.yaml());
    let warnings = [check_addresses(options), options.check_files()?].concat();
    warnings.iter().for_each(|warning| eprintln!("cvlan-api: warning: {warning}"));
    Ok(ExitCode::SUCCESS)
}

async fn controller(options: Options) -> Result<ExitCode, StartError> {
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())
        .map_err(|e| StartError::Setup(e.to_string()))?;
    for warning in check_addresses(&options) {
        tracing::warn!("{warning}");
    }
    let has_proxy = options.trusted_proxies != TrustedProxies::default();
    let started = tokio::select! {
        started = start_with(options, |running| print_banner(running, has_proxy)) => started,
        // Exiting here is as safe as a crash, since acknowledged writes are durable. Startup may
        // wait for other members indefinitely.
        _ = terminate.recv() => return Ok(ExitCode::SUCCESS),
        _ = tokio::signal::ctrl_c() => return Ok(ExitCode::SUCCESS),
    };
    let running = match started {
        Err(error @ StartError::Runtime(RuntimeError::Removed)) => {
            tracing::warn!("{error}: {}", error.hint());
            // A service that exits before it is ready counts as failed, and would be restarted.
            cvlan_notify::ready();
            return Ok(ExitCode::SUCCESS);
        }
        started => started?,
    };
    // The initial password has been printed by now.
    cvlan_notify::ready();
    let ended = tokio::select! {
        _ = terminate.recv() => None,
        _ = tokio::signal::ctrl_c() => None,
        why = running.stopped() => Some(why),
    };
    match &ended {
        Some(StopReason::Failed(why)) => tracing::error!("the cluster member stopped: {why}"),
        Some(StopReason::Removed) => {
            tracing::warn!("{}: {}", RuntimeError::Removed, RuntimeError::Removed.hint())
        }
        None => {}
    }
    running.stop().await;
    // A removed member must not be restarted.
    Ok(if matches!(ended, Some(StopReason::Failed(_))) {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    })
}

/// Prints the startup banner on stdout, so that it appears at any log level.
fn print_banner(running: &Running, has_proxy: bool) {
    let data = &running.app().site.data;
    let data = std::path::absolute(data).unwrap_or_else(|_| data.clone());
    let (app, head) = (running.app(), running.app().log.head());
    let ui = app.site.api_urls.first().map(String::as_str).unwrap_or_default();
    println!("CVLAN {VERSION} at event {}", head.seq);
    println!("  data folder    {}", data.display());
    if running.password().is_some() {
        println!("                 created a NEW cluster (no existing data)");
    }
    println!("  UI and API     {ui}");
    if let Some(password) = running.password() {
        println!(
            "  {BANNER_SUPERADMIN}     {}  {password}",
            cvlan_runtime::cluster::bootstrap::ADMIN
        );
        println!("                 shown once; also in keys/bootstrap until it is changed");
    }
    println!("  {BANNER_LOGIN}    cvlanctl login {ui} --ca-pin {}", running.ca_pin());
    println!("  machines       {}", app.site.node_urls.join(", "));
    let missing = missing_settings(&ports(running), has_proxy);
    if !missing.is_empty() {
        println!(
            "  NOTE           parts of this controller are unreachable from other hosts; to \
             allow access, add"
        );
        println!("                 {}", missing.join(" "));
        println!("                 where HOST is the name or address of this machine");
    }
    println!("  {BANNER_METRICS}        http://{}/metrics", running.metrics_address());
}

/// Returns the ports that users and machines connect to.
fn ports(running: &Running) -> [AdvertisedListener<'_>; 2] {
    let site = &running.app().site;
    [
        AdvertisedListener {
            listen_flag: "--listen",
            advertise_flag: "--advertise-api",
            address: running.rest_address(),
            urls: &site.api_urls,
        },
        AdvertisedListener {
            listen_flag: "--node-listen",
            advertise_flag: "--advertise-node",
            address: running.node_address(),
            urls: &site.node_urls,
        },
    ]
}
