//! `cvlan-api`: starts the controller, or works on its folder while it does not run.
#![allow(missing_docs)]
#![cfg_attr(test, allow(clippy::unwrap_used))]

use anyhow::Context;
use clap::builder::Resettable;
use clap::{Arg, CommandFactory, FromArgMatches, Parser, Subcommand};
use cvlan_api::base::recent_log::RecentLog;
use cvlan_api::cluster::runtime_error::RuntimeError;
use cvlan_api::http::proxied::TrustedProxies;
use cvlan_api::process::config::{ConfigError, Settings};
use cvlan_api::process::reach::{Reach, settings_missing};
use cvlan_api::process::start::{Ended, Options, Running, StartError, start_with};
use cvlan_core::rejection::with_causes;
use cvlan_core::released_text::{BANNER_LOGIN, BANNER_METRICS, BANNER_SUPERADMIN};
use cvlan_core::version;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use tracing::Level;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

mod data_owner;
mod offline;
mod ready;
mod service_user;
mod setup;
mod setup_gateway;
mod setup_settings;

/// The exit code of clap, too.
const USED_WRONGLY: u8 = 2;

/// What the other programs read from the environment.
const OTHERS: [&str; 16] = [
    "CVLAN_API_KEY",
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

/// What still runs when all is closed may end within this.
const LAST_JOBS: Duration = Duration::from_secs(1);

// It takes the place of malloc: a request allocates some fifty times, and the system's allocator
// costs a sixth of it.
use mimalloc as _;

const VERSION: &str = cvlan_version::version!();

/// The CVLAN controller. Without arguments: a one-member cluster in ./cvlan-data with everything
/// on.
#[derive(Parser)]
#[command(name = "cvlan-api", version = VERSION, args_conflicts_with_subcommands = false)]
struct Cli {
    /// YAML file with the same settings (data-dir: …); flags and environment are stronger
    #[arg(long, env = "CVLAN_CONFIG", value_name = "FILE", global = true)]
    config: Option<PathBuf>,
    #[command(flatten)]
    settings: Settings,
    #[command(subcommand)]
    command: Option<Sub>,
}

#[derive(Subcommand)]
enum Sub {
    /// Set up a controller as a service. The first one of a cluster gets a tenant and a network, and prints
    /// the line that brings machines in
    #[command(after_help = "\
Examples:
  sudo cvlan-api setup ctl.example.net
  sudo cvlan-api setup ctl.example.net --node-listen 0.0.0.0:443 --backup-dir /var/backups/cvlan
  CVLAN_JOIN_TOKEN=cvm_… cvlan-api setup m2.example.net      as root: a further controller

It writes the settings into /etc/cvlan/api.env, starts the service, and logs cvlanctl in. Machines need to reach port 8444 (TCP and UDP),
people port 8443. If it stops half-way, run it again. After a restore it starts the controller, and prints the login command.")]
    Setup(setup::Setup),
    /// Run the systemd service as the user cvlan-api instead of root. The package and `setup` do this
    ServiceUser {
        /// Do not check that this user can access the files that /etc/cvlan/api.env names
        #[arg(long)]
        force: bool,
    },
    /// Look at the settings
    Config {
        #[command(subcommand)]
        what: ConfigSub,
    },
    /// Look at the log while the controller does not run
    Log {
        #[command(subcommand)]
        what: LogSub,
    },
    /// A member whose log is damaged or lost, or whose state differs, is taken anew from the
    /// others. Without --yes it says what that means
    Rebuild {
        /// Do it
        #[arg(long)]
        yes: bool,
        /// Members to ask [default: where they were last]
        #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
        from: Vec<String>,
    },
    /// The SQL views while the controller does not run
    Views {
        #[command(subcommand)]
        what: ViewsSub,
    },
    /// Make a controller of a backup, in an empty --data-dir: a new epoch, in which it is the only
    /// member
    #[command(after_help = "\
The backup has no keys. --keys names a copy of keys/ of a member that voted when it was made; without one nobody can open
the secrets in the log, nor sign for machines.
  cvlan-api restore --from cvlan.cvbackup --keys safe/keys --data-dir /var/lib/cvlan-api
  cvlan-api --data-dir /var/lib/cvlan-api …        as that member was started
Machines and people find it at the addresses that they know. docs/backup.md has the drill.")]
    Restore {
        /// The backup
        #[arg(long, value_name = "FILE")]
        from: PathBuf,
        /// A copy of keys/ of a member that voted
        #[arg(long, value_name = "DIR")]
        keys: PathBuf,
        /// The voters' keys (`cvlanctl log keys -o name`): more than half of them must have signed
        /// the backup
        #[arg(long, value_name = "FILE")]
        voters: Option<PathBuf>,
    },
    /// Say whether the controller that runs with these settings is ready: exit status 0, or 1 with the
    /// reason. For health checks of containers
    Ready,
    /// Get back in while the controller does not run
    Admin {
        #[command(subcommand)]
        what: AdminSub,
    },
}

#[derive(Subcommand)]
enum ConfigSub {
    /// Validate flags, environment and file, and print what comes out
    Check,
}

#[derive(Subcommand)]
enum LogSub {
    /// Replay the log from where its history begins and compare it with every checkpoint in it
    #[command(after_help = "\
Without a controller, on the folder that it left:
  cvlan-api log verify --data-dir /var/lib/cvlan-api --keys voters.keys --held held.note
--keys: the newest note in DATA/notes that more than half of the voters signed must be of this log. --held: so must each note
that you kept (`cvlanctl log note`). A cut end and a rewritten history are told apart.")]
    Verify {
        /// The voters' keys (`cvlanctl log keys -o name`)
        #[arg(long, value_name = "FILE")]
        keys: Option<PathBuf>,
        /// A note that you kept from before; may be given several times
        #[arg(long, value_name = "FILE")]
        held: Vec<PathBuf>,
    },
    /// The log in numbers: events, entries, bytes, snapshots, sinks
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
    /// Throw views.db away and build it from the log
    Rebuild,
}

#[derive(Subcommand)]
enum AdminSub {
    /// Give a global user a new password, and print it
    ResetPassword {
        /// Its login name
        #[arg(long, default_value = cvlan_api::cluster::bootstrap::ADMIN)]
        name: String,
    },
}

fn main() -> ExitCode {
    version::set(VERSION);
    let matches = Cli::command().mut_args(unless_blank).get_matches();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    // The log holds hashes and sealed secrets: what this process makes is its user's alone.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    descriptors_raise();
    let asked = std::env::var("RUST_LOG").ok().and_then(|text| text.parse().ok());
    let usual = || Targets::new().with_default(Level::INFO).with_target("openraft", Level::ERROR);
    let colours = std::io::stderr().is_terminal()
        && std::env::var_os("NO_COLOR").is_none_or(|no| no.is_empty());
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_ansi(colours);
    let recent = tracing_subscriber::fmt::layer().with_writer(|| RecentLog).with_ansi(false);
    tracing_subscriber::registry()
        .with(lines)
        .with(recent.with_filter(LevelFilter::WARN))
        .with(asked.unwrap_or_else(usual))
        .init();
    let said = |error: anyhow::Error| eprintln!("cvlan-api: {}", with_causes(&*error));
    if let Some(Sub::Setup(setup)) = &cli.command {
        let given = setup_settings::given(&Cli::command(), &matches);
        return given.and_then(|given| setup.run(given)).unwrap_or_else(|error| {
            said(error);
            ExitCode::FAILURE
        });
    }
    if let Some(Sub::ServiceUser { force }) = &cli.command {
        return service_user::run(*force).unwrap_or_else(|error| {
            said(error);
            ExitCode::FAILURE
        });
    }
    let options = match configured(&cli) {
        Ok(configured) => configured,
        Err(error) => {
            // What is set wrongly does not get right by itself: no service manager needs to try
            // again. A file may be there later.
            let passes = matches!(error.downcast_ref(), Some(ConfigError::File { .. }));
            said(error);
            return if passes { ExitCode::FAILURE } else { ExitCode::from(USED_WRONGLY) };
        }
    };
    run(cli, options).unwrap_or_else(|error| {
        said(error);
        ExitCode::FAILURE
    })
}

/// A variable that is set to nothing is not set: unit files and compose files leave them so.
fn unless_blank(arg: Arg) -> Arg {
    let value = arg.get_env().and_then(std::env::var_os);
    match value.is_some_and(|value| value.to_str().is_some_and(|text| text.trim().is_empty())) {
        true => arg.env(Resettable::Reset),
        false => arg,
    }
}

fn configured(cli: &Cli) -> anyhow::Result<Options> {
    let file = match &cli.config {
        Some(path) => Settings::file_read(path).context("--config")?,
        None => Settings::default(),
    };
    for name in strangers() {
        tracing::warn!(
            "{name} is set, and no setting has that name; is it misspelt? (cvlan-api --help)"
        );
    }
    let options = cli.settings.clone().or(file).options()?;
    if cli.command.is_some() && options.force.is_some() {
        anyhow::bail!(
            "--force-new-cluster starts the controller: it goes with no command (hint: leave one of them out)"
        );
    }
    Ok(options)
}

/// Names in the environment that begin as ours do, and are none of any of our programs.
fn strangers() -> Vec<String> {
    let command = Cli::command();
    let ours: Vec<_> = command.get_arguments().filter_map(|arg| arg.get_env()?.to_str()).collect();
    let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    names
        .filter(|name| {
            name.starts_with("CVLAN_") && !ours.contains(&&**name) && !OTHERS.contains(&&**name)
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
    let code = runtime.block_on(async {
        match cli.command {
            // `main` has done it: it needs none of the settings.
            Some(Sub::Setup(_) | Sub::ServiceUser { .. }) => Ok(ExitCode::SUCCESS),
            None => controller(options).await.map_err(with_hint),
            Some(Sub::Config { what: ConfigSub::Check }) => config_check(&options),
            Some(Sub::Ready) => ready::check(options.metrics_listen).await,
            Some(Sub::Restore { from, keys, voters }) => {
                offline::restore(&options, &from, &keys, voters.as_deref()).await
            }
            Some(Sub::Rebuild { yes, from }) => offline::rebuild(&options, &from, yes).await,
            Some(Sub::Log { what: LogSub::Verify { .. } }) => {
                offline::log_verify(&options, trusted).await
            }
            Some(Sub::Log { what: LogSub::Stats }) => offline::log_stats(&options).await,
            Some(Sub::Log { what: LogSub::Events { from } }) => {
                offline::log_events(&options, from).await
            }
            Some(Sub::Views { what: ViewsSub::Rebuild }) => offline::views_rebuild(&options).await,
            Some(Sub::Admin { what: AdminSub::ResetPassword { name } }) => {
                offline::reset_password(&options, &name).await
            }
        }
    });
    // The log is closed; a sink's file on a disk that does not answer is not waited for.
    runtime.shutdown_timeout(LAST_JOBS);
    code
}

/// Every connection takes a descriptor, and every file of the log: as many as the system lets this
/// process have.
fn descriptors_raise() {
    let limit = getrlimit(Resource::Nofile);
    // Where it is refused the limit is as it was; a door without a descriptor waits, and so does
    // the log.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

fn with_hint(error: StartError) -> anyhow::Error {
    anyhow::anyhow!("{error} (hint: {})", error.hint())
}

/// The settings on stdout; what is odd about the files that they name on stderr.
fn config_check(options: &Options) -> anyhow::Result<ExitCode> {
    print!("{}", options.shown.yaml());
    let warnings = options.files_check()?;
    warnings.iter().for_each(|warning| eprintln!("cvlan-api: warning: {warning}"));
    Ok(ExitCode::SUCCESS)
}

async fn controller(options: Options) -> Result<ExitCode, StartError> {
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())
        .map_err(|e| StartError::Setup(e.to_string()))?;
    let has_proxy = options.trusted_proxies != TrustedProxies::default();
    let started = tokio::select! {
        started = start_with(options, |running| announce(running, has_proxy)) => started,
        // As after a crash: what is acknowledged is on the disk. A start may wait for other members without end.
        _ = terminate.recv() => return Ok(ExitCode::SUCCESS),
        _ = tokio::signal::ctrl_c() => return Ok(ExitCode::SUCCESS),
    };
    let running = match started {
        Err(error @ StartError::Runtime(RuntimeError::Removed)) => {
            tracing::warn!("{error}: {}", error.hint());
            // A service that ends before it is ready has failed, and would be started again.
            cvlan_notify::ready();
            return Ok(ExitCode::SUCCESS);
        }
        started => started?,
    };
    // The first password is printed by now.
    cvlan_notify::ready();
    let ended = tokio::select! {
        _ = terminate.recv() => None,
        _ = tokio::signal::ctrl_c() => None,
        why = running.ended() => Some(why),
    };
    match &ended {
        Some(Ended::Failed(why)) => tracing::error!("the member stopped: {why}"),
        Some(Ended::Removed) => {
            tracing::warn!("{}: {}", RuntimeError::Removed, RuntimeError::Removed.hint())
        }
        None => {}
    }
    running.stop().await;
    // A removed member has nothing to restart for.
    Ok(if matches!(ended, Some(Ended::Failed(_))) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

/// On stdout, so that it is there whatever the log's level is.
fn announce(running: &Running, has_proxy: bool) {
    let data = &running.app().site.data;
    let data = std::path::absolute(data).unwrap_or_else(|_| data.clone());
    let (app, head) = (running.app(), running.app().log.head());
    let ui = app.site.api_urls.first().map(String::as_str).unwrap_or_default();
    println!("CVLAN {VERSION} at event {}", head.seq);
    println!("  data folder    {}", data.display());
    if running.password().is_some() {
        println!("                 a NEW cluster was started in it: the folder had none");
    }
    println!("  UI and API     {ui}");
    if let Some(password) = running.password() {
        println!("  {BANNER_SUPERADMIN}     {}  {password}", cvlan_api::cluster::bootstrap::ADMIN);
        println!("                 shown once; also in keys/bootstrap until it is changed");
    }
    println!("  {BANNER_LOGIN}    cvlanctl login {ui} --ca-pin {}", running.ca_pin());
    println!("  machines       {}", app.site.node_urls.join(", "));
    let missing = settings_missing(&ports(running), has_proxy);
    if !missing.is_empty() {
        println!(
            "  NOTE           other computers cannot reach all of this controller; to let them in, add"
        );
        println!("                 {}", missing.join(" "));
        println!("                 where HOST is the name or address of this computer");
    }
    println!("  {BANNER_METRICS}        http://{}/metrics", running.metrics_address());
}

/// Those that people and machines connect to.
fn ports(running: &Running) -> [Reach<'_>; 2] {
    let site = &running.app().site;
    [
        Reach {
            listen_flag: "--listen",
            advertise_flag: "--advertise-api",
            address: running.rest_address(),
            urls: &site.api_urls,
        },
        Reach {
            listen_flag: "--node-listen",
            advertise_flag: "--advertise-node",
            address: running.node_address(),
            urls: &site.node_urls,
        },
    ]
}
