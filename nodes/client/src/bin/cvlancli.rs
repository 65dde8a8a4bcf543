//! `cvlancli`: the command line for inspecting and controlling the local machine.

use anyhow::{Result, bail};
use clap::{Args, CommandFactory, Parser, Subcommand};
use clap_complete::CompleteEnv;
use cvlan_base::rejection::with_causes;
use cvlan_base::version;
use cvlan_client::ctrl::{self, status::DaemonLocation};
use cvlan_client::tool::service::{self, ServiceStep};
use cvlan_client::tool::ssh::{self, SshCommand};
use cvlan_client::tool::{
    Format, acme_hook, confirm, debug, down, exit, join, lock, nc, netcheck, peers, ping, set,
    settings, status, update, whois,
};
use cvlan_help::Page;
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

const VERSION: &str = cvlan_version::version!();

const SHORT_HELP: &[Page] = &[
    Page {
        commands: "join status peers ping netcheck exit down up set ssh update leave support-bundle",
        options: "output",
        ..Page::ALL
    },
    Page {
        path: "set",
        options: "accept-routes accept-dns exit-lan-access trust-network offer-routes operator",
        ..Page::ALL
    },
];

/// Shows the state of this machine in its CVLAN, and helps to troubleshoot it.
#[derive(Parser)]
#[command(
    name = "cvlancli",
    version = VERSION,
    after_help = "\
To troubleshoot, run these in order:
  cvlancli status           is this machine connected and healthy?
  cvlancli peers            which peers are reachable, and by which path?
  cvlancli ping db          does a peer reply, directly or through a relay?
  cvlancli netcheck         what do the local NAT and firewall allow?
  cvlancli support-bundle   all of the above in one file, without keys

Any user may run status, peers, whois and nc. Commands that change this machine require root. `cvlancli set --operator USER` lets one user run set, down, up and exit.
Machines have names: db.office.internal is the machine db in the CVLAN office.
Exit: 0 success, 1 failure or no reply, 2 usage."
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    common: Common,
}

#[derive(Args)]
struct Common {
    /// State directory of cvlan-ctrl
    #[arg(long, global = true, env = "CVLAN_STATE_DIR", default_value = "/var/lib/cvlan")]
    state_dir: PathBuf,
    /// Socket of cvlan-ctrl [default: the path that it recorded]
    #[arg(long, global = true, env = "CVLAN_CTRL_SOCKET")]
    ctrl_socket: Option<PathBuf>,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t)]
    output: Format,
}

#[derive(Subcommand)]
enum Command {
    /// Log in with a browser, and enrol this machine as yours or renew its key
    #[command(after_help = "\
Examples:
  sudo cvlancli join vpn.example --tenant acme --forward-trusted-only
  sudo cvlancli join vpn.example --no-browser   log in on another device
  sudo cvlancli join                            renew this machine's key

An administrator must first allow users to join the CVLAN. Over SSH and without a display, \
--no-browser is implied. Servers enrol with `cvlanctl token create --install` instead.")]
    Join(join::Join),
    /// Show a short summary of this machine's status
    #[command(after_help = "\
Exits with 1 if the machine's key has expired, its approval is pending, or its owner is disabled.")]
    Status {
        /// Also show the sync state, packet counters, and each peer with its path and last handshake
        #[arg(short, long)]
        verbose: bool,
        /// Exit with 1 unless the controller is connected and the tunnel forwards packets: for health checks
        #[arg(long)]
        check: bool,
        /// Exit with 1 unless the tunnel is up, whatever the state of controllers and peers: for startup probes
        #[arg(long)]
        ready: bool,
    },
    /// List the peers, with the path to each or the reason why it is unreachable
    #[command(after_help = "\
PATH is
  direct     packets go straight to the machine
  relayed    packets go through the relay under ENDPOINT, which cannot read them
  unreached  the machine is online but does not respond
  away       the machine does not respond and is probably switched off")]
    Peers {
        /// Show only the peer with this name or address
        name: Option<String>,
    },
    /// Show the node, the tags and the owner behind an address
    Whois(whois::Whois),
    /// Ping a machine in the CVLAN, and show the path that the packets take
    #[command(after_help = "\
Examples:
  cvlancli ping db
  cvlancli ping 10.20.0.3 --count 1

The first packets may go through a relay, until both machines have found a direct path.")]
    Ping {
        /// Name or address of the machine
        name: String,
        /// Number of pings
        #[arg(short, long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=10_000))]
        count: u32,
    },
    /// Connect standard input and output to a port on a machine, for ssh and scripts
    #[command(after_help = "\
Examples:
  cvlancli nc db 5432
  ssh -o ProxyCommand='cvlancli nc %h %p' root@db

In ~/.ssh/config, for all machines of the CVLAN office:
  Host *.office.internal
    ProxyCommand cvlancli nc %h %p

It also works with `cvland --userspace`, where programs cannot reach the CVLAN directly. It exits \
when the remote side has finished sending.")]
    Nc {
        /// Name or address of the machine
        host: String,
        /// TCP port
        #[arg(value_parser = parse_port)]
        port: u16,
    },
    /// Check the local network conditions: NAT, UDP connectivity and relay latency
    Netcheck,
    /// Route this machine's internet traffic through an exit node; without a name, list the
    /// available exit nodes
    #[command(after_help = "\
Examples:
  cvlancli exit          list the exit nodes and show which one is in use
  cvlancli exit gw       route internet traffic through gw, also after restarts
  cvlancli exit gw,gw2   the same, with gw2 as a standby
  cvlancli exit off      use this machine's own internet connection again

An administrator makes gw an exit node with:
  cvlanctl route add 0.0.0.0/0 --via gw      and ::/0 for IPv6

With a list, this machine uses the first exit node that works. It fails over within 10 seconds, and \
returns once the preferred one has worked for 30 seconds, or longer after repeated failures. Each \
move breaks open connections.
If no selected exit node works, internet traffic is blocked until one recovers or you run \
`exit off`. IPv6 is also blocked while the exit node in use has only IPv4.
Local networks stay reachable, unless you run `cvlancli set --exit-lan-access=false`. Replies to clients on other networks go to the exit node, so those clients cannot reach this machine, even by SSH; connect through the CVLAN instead.")]
    Exit {
        /// Name or address of the exit node, or a comma-separated list of up to 8, the preferred one
        /// first; off disables it
        name: Option<String>,
    },
    /// Take the tunnel down, so that all traffic uses the local network
    #[command(after_help = "\
Examples:
  cvlancli down --for 5m   to open the login page of a hotel's network
  cvlancli down            until `cvlancli up`, also after a reboot

While the tunnel is down, nothing is blocked: packets for the CVLAN's subnets and for the internet use the local network, \
unencrypted. The machine stays enrolled, and the controller shows it as down.")]
    Down {
        /// Bring the tunnel up again after this time, such as 90s or 10m, or when cvland restarts
        #[arg(long = "for", value_name = "DURATION", value_parser = down::parse_duration)]
        duration: Option<Duration>,
    },
    /// Bring the tunnel up again after `cvlancli down`
    Up,
    /// Change a setting at once, without a restart; without a flag, show the settings
    #[command(after_help = "\
Examples:
  cvlancli set                             show settings and known networks
  cvlancli set --accept-routes=false       do not use the CVLAN's subnet routes
  cvlancli set --accept-routes=10.1.0.0/16 use only the routes to this prefix
  cvlancli set --trust-network wlan0       prefer this LAN to a routed subnet
  cvlancli set --offer-routes 10.1.0.0/24  become a subnet router
  sudo cvlancli set --operator ann         let ann change settings without sudo

Settings survive a reboot. A setting overrides its variable in /etc/cvlan/machine.env, until you edit that variable.")]
    Set(set::Set),
    /// Let peers log in with ssh without SSH keys, as the tenant's SSH rules allow
    #[command(
        subcommand,
        after_help = "\
Examples:
  sudo cvlancli ssh on       peers with an SSH rule can then run: ssh deploy@db
  sudo cvlancli ssh status   show the rules for this machine, and any problem
  sudo cvlancli ssh off      end those sessions, and accept no more

With `on`, the tenant's administrators and the controllers can grant any account of this machine. \
That includes root, whatever PermitRootLogin says; DenyUsers and AllowUsers in sshd_config still apply.
Other accounts keep their keys and passwords. It needs systemd, nftables, and OpenSSH with PAM.
`on` adds three steps to /etc/pam.d/sshd, and `off` removes them."
    )]
    Ssh(SshCommand),
    /// Accept only the peers listed in a local file, so that even a compromised controller cannot add one
    #[command(
        subcommand,
        after_help = "\
Examples:
  sudo cvlancli lock on web backup   admit only these peers
  cvlancli lock line                 on a new peer: print the arguments for `lock add`
  sudo cvlancli lock add laptop KEY 10.64.0.7
  sudo cvlancli lock off

A locked machine accepts neither DNS names nor software updates from a controller. Access rules and revocations still apply.
The commands only edit /etc/cvlan-lock/lock. A damaged file admits no peer; correct or delete it from the console."
    )]
    Lock(lock::LockCommand),
    /// Publish the DNS challenge of certbot or lego, for an HTTPS certificate
    AcmeHook(acme_hook::AcmeHook),
    /// Show the settings that cvlan-ctrl and cvland run with
    Config,
    /// Install the version that the controller has, and roll back if the health check fails
    #[command(after_help = "\
Examples:
  sudo cvlancli update                        the controller's package
  sudo cvlancli update cvlan_0.2.1_amd64.deb  a local package

The health check passes if the machine is connected for 10 seconds, and a peer that replied before \
the update replies again. Otherwise the old version and its state are restored, also after a \
reboot. Connections through the tunnel stay open.")]
    Update {
        /// A .deb or .rpm package, matching this machine's system
        package: Option<PathBuf>,
        /// Install the version requested by the controller; run by systemd
        #[arg(long, hide = true, conflicts_with = "package")]
        asked: bool,
        /// Run the updater in this process; the launcher of every later version relies on this flag
        #[arg(long, hide = true, conflicts_with = "asked")]
        run: bool,
    },
    /// Remove this machine from its CVLAN, deleting its tunnel, host names and certificate
    #[command(after_help = "\
An ephemeral node is removed at once. Any other node remains on the controller, offline, until an \
administrator deletes it:
  cvlanctl node delete NAME
To join a CVLAN again, run `cvlancli join`, or start cvlan-ctrl with a new token.")]
    Leave {
        /// Do not ask for confirmation
        #[arg(long)]
        yes: bool,
    },
    /// Internal commands that CVLAN's systemd units run
    #[command(subcommand, hide = true)]
    Service(ServiceStep),
    /// Print diagnostics for a bug report; the output contains no keys
    Debug,
    /// Write the diagnostics to an archive that you can share
    SupportBundle {
        /// File to create [default: cvlan-support-TIME.tar.gz in the current directory]
        #[arg(long, value_name = "FILE")]
        to: Option<PathBuf>,
    },
}

fn parse_port(text: &str) -> Result<u16, &'static str> {
    text.parse().ok().filter(|port| *port != 0).ok_or("a port must be a number from 1 to 65535")
}

pub(crate) fn main() -> ExitCode {
    version::set(VERSION);
    // Exits if the shell is requesting completions.
    CompleteEnv::with_factory(Cli::command).complete();
    let cli: Cli =
        cvlan_link::settings::parse_with(cvlan_help::shorten(Cli::command(), SHORT_HELP));
    if let Command::Update { run: true, package, .. } = &cli.command {
        return update::run_updater(package.as_deref());
    }
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return report_error(&error.into()),
    };
    let result = runtime.block_on(run(cli));
    // Otherwise exiting would wait for a pending DNS lookup.
    runtime.shutdown_background();
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => report_error(&error),
    }
}

fn report_error(error: &anyhow::Error) -> ExitCode {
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
            // A startup probe must not restart an agent that is waiting for approval.
            let is_up =
                if ready { found.is_ready() } else { !found.is_cut_off() && !found.is_refused() };
            return Ok(is_up && (!check || found.is_healthy()));
        }
        Command::Join(options) => return join::run(&daemon, &options, output).await,
        Command::Peers { name } => {
            let found = daemon.status().await?;
            peers::show(&found, name.as_deref(), output)?;
            if let Err(down) = found.ensure_up() {
                let _ = writeln!(std::io::stderr(), "{down}");
            }
        }
        Command::Ping { name, count } => return ping::run(&daemon, &name, count, output).await,
        Command::Whois(options) => whois::run(&daemon, &options, output).await?,
        Command::Nc { host, port } => nc::run(&daemon, &host, port).await?,
        Command::Netcheck => netcheck::run(&daemon, output).await?,
        Command::Exit { name } => exit::run(&daemon, name.as_deref(), output).await?,
        Command::Down { duration } => down::down(&daemon, duration).await?,
        Command::Up => down::up(&daemon).await?,
        Command::Set(flags) => set::run(&daemon, flags, output).await?,
        Command::Ssh(command) => return ssh::run(&daemon, command, output).await,
        Command::Lock(command) => return lock::run(&daemon, command, output).await,
        Command::AcmeHook(hook) => acme_hook::run(&daemon, &hook).await?,
        Command::Config => settings::show(&daemon, output).await?,
        Command::Update { asked: true, .. } => update::run_requested(&daemon).await?,
        Command::Update { package, .. } => return update::run(&daemon, package.as_deref()).await,
        Command::Leave { yes } => return leave(&daemon, yes).await,
        Command::Service(step) => service::run(step).await?,
        Command::Debug => debug::show(&daemon).await?,
        Command::SupportBundle { to } => debug::write_bundle(&daemon, to.as_deref()).await?,
    }
    Ok(true)
}

async fn leave(daemon: &DaemonLocation, yes: bool) -> Result<bool> {
    let status = daemon.status().await?;
    let identity = format!("{} in {} of {}", status.name, status.cvlan, status.tenant);
    if !yes && !confirm(&format!("Remove this machine ({identity}) from its CVLAN?"))? {
        return Ok(false);
    }
    if status.ssh {
        ssh::ignore_hangup();
    }
    if !ctrl::leave(daemon).await? {
        bail!("this machine is not in a CVLAN");
    }
    ssh::withdraw_consent(daemon, &status.node_id).await?;
    let message = match ctrl::is_node_removed(daemon, &status.node_id) {
        true => "This machine has left the CVLAN, and its ephemeral node is removed.\n".to_owned(),
        false if status.name.is_empty() => {
            "This machine has left the CVLAN, and its tunnel is removed.\n".to_owned()
        }
        false => format!(
            "This machine has left the CVLAN. Its node is still on the controller; delete it in \
             the web UI, or run: cvlanctl node delete {}\n",
            status.name
        ),
    };
    let _ = std::io::stderr().write_all(message.as_bytes());
    Ok(true)
}
