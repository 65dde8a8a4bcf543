//! `cvlancli`: what people ask a machine.

use anyhow::{Result, bail};
use clap::{Args, CommandFactory, Parser, Subcommand};
use clap_complete::CompleteEnv;
use cvlan_client::ctrl::{self, status::DaemonLocation};
use cvlan_client::tool::{
    Format, debug, exit, nc, netcheck, peers, ping, settings, status, update,
};
use cvlan_core::rejection::with_causes;
use cvlan_core::version;
use std::io::{IsTerminal, Write};
use std::path::PathBuf;
use std::process::ExitCode;

const VERSION: &str = cvlan_version::version!();

/// Shows what this machine does in its CVLAN, and helps to find out why something does not work.
#[derive(Parser)]
#[command(
    name = "cvlancli",
    version = VERSION,
    after_help = "\
Something does not work? Ask in this order:
  cvlancli status           is this machine connected, and does anything need attention?
  cvlancli peers            which machines does it reach, by which path, and why not the others?
  cvlancli ping db          does one of them answer, and which way do the packets take?
  cvlancli netcheck         what do the routers around this machine let through?
  cvlancli support-bundle   everything at once as a file, for others; without keys

Every user may run status, peers and nc. Commands that change this machine need root.
Machines have names: db.office.internal is the machine db of the CVLAN office.
Exit: 0 done, 1 failed or no answer, 2 usage."
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    common: Common,
}

#[derive(Args)]
struct Common {
    /// Folder of cvlan-ctrl's state
    #[arg(long, global = true, env = "CVLAN_STATE_DIR", default_value = "/var/lib/cvlan")]
    state_dir: PathBuf,
    /// Where cvlan-ctrl answers [default: where it said]
    #[arg(long, global = true, env = "CVLAN_CTRL_SOCKET")]
    ctrl_socket: Option<PathBuf>,
    /// Form of the output
    #[arg(short, long, global = true, value_enum, default_value_t)]
    output: Format,
}

#[derive(Subcommand)]
enum Command {
    /// Show how this machine is doing, in a few lines
    Status {
        /// Also show the sync state, and each peer with its path and last handshake
        #[arg(short, long)]
        verbose: bool,
        /// Exit with 1 unless the controller is connected and the tunnel forwards packets: for health checks
        #[arg(long)]
        check: bool,
        /// Exit with 1 unless the tunnel is up, whatever the state of controllers and peers: for startup probes
        #[arg(long)]
        ready: bool,
    },
    /// List the machines of the CVLAN: by which path each one is reached, or why it is not
    #[command(after_help = "\
PATH is
  direct     packets go straight to the machine
  relayed    packets go through a controller, which cannot read them
  unreached  the machine is online, and does not answer
  away       the machine does not answer; it is switched off, most likely")]
    Peers {
        /// Only this one: its name or address
        name: Option<String>,
    },
    /// Ping a machine of the CVLAN, and show which way the packets take
    #[command(after_help = "\
Examples:
  cvlancli ping db
  cvlancli ping 10.20.0.3 --count 1

The first packets may go through a relay, until both machines have found a direct path.")]
    Ping {
        /// Its name or address
        name: String,
        /// How many pings
        #[arg(short, long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=10_000))]
        count: u32,
    },
    /// Connect standard input and output with a port of a machine, for ssh and scripts
    #[command(after_help = "\
Examples:
  cvlancli nc db 5432
  ssh -o ProxyCommand='cvlancli nc %h %p' root@db

In ~/.ssh/config, for all machines of the CVLAN office:
  Host *.office.internal
    ProxyCommand cvlancli nc %h %p

It works with `cvland --userspace`, too, where programs have no other way into the CVLAN. It ends when the other side
has sent its last byte.")]
    Nc {
        /// Its name or address
        host: String,
        /// TCP port
        #[arg(value_parser = port_parse)]
        port: u16,
    },
    /// Check the network around this machine: address translation, UDP, latency of the relays
    Netcheck,
    /// Send this machine's internet traffic through another one; without a name, list those that may be
    /// used
    #[command(after_help = "\
Examples:
  cvlancli exit        which machines are exits, and which one is used
  cvlancli exit gw     internet traffic goes through gw, also after a restart
  cvlancli exit off    it leaves by this machine's own network again

An administrator makes gw an exit:
  cvlanctl route add 0.0.0.0/0 --via gw      and ::/0 for IPv6

While gw does not answer, or is no exit any more, internet traffic is blocked until you say
`exit off`. IPv6 is blocked, too, if gw is an exit for IPv4 only.
Networks that this machine is on stay reachable. SSH sessions from the internet to this machine
end: come through the CVLAN instead.")]
    Exit {
        /// The machine's name or address; off = none
        name: Option<String>,
    },
    /// Show the settings that cvlan-ctrl and cvland run with
    Config,
    /// Install the version that the controller has, and roll back if the health check fails
    #[command(after_help = "\
Examples:
  sudo cvlancli update                        the package that the controller has
  sudo cvlancli update cvlan_0.2.1_amd64.deb  this one

The health check passes if the machine is connected for 10 seconds, and a peer that replied before
the update replies again. Otherwise the old version and its state are restored, also after a reboot.
Connections through the tunnel stay open.")]
    Update {
        /// A package of this machine's kind: .deb or .rpm
        package: Option<PathBuf>,
        /// Install what a controller asks for; systemd calls this
        #[arg(long, hide = true, conflicts_with = "package")]
        asked: bool,
        /// Run the updater in this process; the launcher of every later version relies on this flag
        #[arg(long, hide = true, conflicts_with = "asked")]
        run: bool,
    },
    /// Take this machine out of its CVLAN: tunnel, names and certificate go
    #[command(after_help = "\
The node stays on the controller, offline, until somebody deletes it there:
  cvlanctl node delete NAME
To join a CVLAN again, start cvlan-ctrl with a new token.")]
    Leave {
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
    /// Print everything that helps to find a fault, for a report; it has no keys
    Debug,
    /// Write the same as an archive that you can send to others
    SupportBundle {
        /// The new file [default: cvlan-support-TIME.tar.gz in the current folder]
        #[arg(long, value_name = "FILE")]
        to: Option<PathBuf>,
    },
}

fn port_parse(text: &str) -> Result<u16, &'static str> {
    text.parse().ok().filter(|port| *port != 0).ok_or("a port is a number from 1 to 65535")
}

pub(crate) fn main() -> ExitCode {
    version::set(VERSION);
    // Ends the process if the shell asks for completions.
    CompleteEnv::with_factory(Cli::command).complete();
    let cli: Cli = cvlan_link::settings::parse();
    if let Command::Update { run: true, package, .. } = &cli.command {
        return update::run_updater(package.as_deref());
    }
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return failed(&error.into()),
    };
    let done = runtime.block_on(run(cli));
    // Otherwise the end would wait for a name look-up.
    runtime.shutdown_background();
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => failed(&error),
    }
}

fn failed(error: &anyhow::Error) -> ExitCode {
    let _ = writeln!(std::io::stderr(), "{}", with_causes(&**error));
    ExitCode::FAILURE
}

async fn run(cli: Cli) -> Result<bool> {
    let Common { state_dir, ctrl_socket, output } = cli.common;
    let daemon = DaemonLocation { state_dir, socket: ctrl_socket };
    match cli.command {
        Command::Status { verbose, check, ready } => {
            let found = daemon.status().await?;
            status::show(&found, verbose, output)?;
            return Ok((!check || found.is_well()) && (!ready || found.is_ready()));
        }
        Command::Peers { name } => peers::show(&daemon.status().await?, name.as_deref(), output)?,
        Command::Ping { name, count } => return ping::run(&daemon, &name, count, output).await,
        Command::Nc { host, port } => nc::run(&daemon, &host, port).await?,
        Command::Netcheck => netcheck::run(&daemon, output).await?,
        Command::Exit { name } => exit::run(&daemon, name.as_deref(), output).await?,
        Command::Config => settings::show(&daemon, output).await?,
        Command::Update { asked: true, .. } => update::run_requested(&daemon).await?,
        Command::Update { package, .. } => return update::run(&daemon, package.as_deref()).await,
        Command::Leave { yes } => return leave(&daemon, yes).await,
        Command::Debug => debug::show(&daemon).await?,
        Command::SupportBundle { to } => debug::pack(&daemon, to.as_deref()).await?,
    }
    Ok(true)
}

async fn leave(daemon: &DaemonLocation, yes: bool) -> Result<bool> {
    let status = daemon.status().await?;
    let who = format!("{} in {} of {}", status.name, status.cvlan, status.tenant);
    if !yes && !asked(&format!("Take this machine ({who}) out of its CVLAN?"))? {
        return Ok(false);
    }
    if !ctrl::leave(daemon).await? {
        bail!("this machine is in no CVLAN");
    }
    let say = format!(
        "This machine has left. Its node is still on the controller; to delete it: cvlanctl node delete {}\n",
        status.name
    );
    let _ = std::io::stderr().write_all(say.as_bytes());
    Ok(true)
}

fn asked(question: &str) -> Result<bool> {
    if !std::io::stdin().is_terminal() {
        bail!("this command asks before it acts, and there is no terminal to ask on: add --yes");
    }
    write!(std::io::stderr(), "{question} [y/N] ")?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}
