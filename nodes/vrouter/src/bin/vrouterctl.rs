//! `vrouterctl`: inspects a running vrouter.

use anyhow::Result;
use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::CompleteEnv;
use cvlan_base::rejection::with_causes;
use cvlan_base::version;
use cvlan_link::output::{Format, print, print_json};
use cvlan_vrouter::settings::SOCKET;
use cvlan_vrouter::status::{self, Query, Show};
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;

const VERSION: &str = cvlan_version::version!();

/// Shows the state of the vrouter on this machine.
#[derive(Parser)]
#[command(
    name = "vrouterctl",
    version = VERSION,
    after_help = "\
Examples:
  vrouterctl status            gateways, ports and connected devices
  vrouterctl status -o json    the same for scripts
  vrouterctl show peers        each device's endpoint and connection state
  vrouterctl diff              with --vpp: does VPP match the desired state?

Exit: 0 success, 1 failed, 2 usage, 3 `diff` found a difference."
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// Socket of vrouterd
    #[arg(long, global = true, env = "CVLAN_VROUTER_SOCKET", value_name = "FILE", default_value = SOCKET)]
    socket: PathBuf,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t)]
    output: Format,
}

#[derive(Subcommand)]
enum Command {
    /// Show the gateways: ports, peers, traffic and faults
    Status,
    /// List interfaces, peers, routes, traffic, or the gateways' sync state
    Show {
        /// What to list
        #[arg(value_enum)]
        what: Show,
    },
    /// Compare VPP with the desired state, and list the changes needed to match it
    Diff,
    /// Reapply the full configuration to the data plane, correcting any drift in VPP
    Resync,
}

const DIFFERS: u8 = 3;

fn main() -> ExitCode {
    version::set(VERSION);
    // Exits if the shell is requesting completions.
    CompleteEnv::with_factory(Cli::command).complete();
    let cli: Cli = cvlan_link::settings::parse();
    match execute(&cli) {
        Ok(code) => code,
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "{}", with_causes(&*error));
            ExitCode::FAILURE
        }
    }
}

fn execute(cli: &Cli) -> Result<ExitCode> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let query = match cli.command {
        Command::Status => {
            let status = runtime.block_on(status::fetch_status(&cli.socket))?;
            match cli.output {
                Format::Table => print(&status.to_string()),
                Format::Json => print_json(&status)?,
            }
            return Ok(ExitCode::SUCCESS);
        }
        Command::Show { what } => Query::Show(what),
        Command::Diff => Query::Diff,
        Command::Resync => Query::Resync,
    };
    let list = runtime.block_on(status::fetch_list(&cli.socket, query))?;
    match cli.output {
        Format::Table => print(&list.to_string()),
        Format::Json => print_json(&list.objects())?,
    }
    let differs = query == Query::Diff && !list.rows.is_empty();
    Ok(if differs { ExitCode::from(DIFFERS) } else { ExitCode::SUCCESS })
}
