//! `cvlanctl`: the administration CLI, `cvlanctl <noun> <verb> [target] [--flags]`.
//!
//! ```text
//!  arguments ─► clap ─► noun.rs ─► client.rs (pinned TLS, session, checkpoints) ─► controller
//!                          │           └── context.rs: contexts.json
//!                          └─► print.rs: stdout is data, stderr is talk        failure.rs: one line, a code, a hint
//! ```
//! Each noun has one file with its verbs and columns, and is registered in [`Command`] and
//! `nouns.rs`. Exit status: 0 success, 1 failure, 2 usage error.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

mod account;
mod address_set;
mod api_key;
mod authority;
mod backup;
mod client;
mod clock;
mod cluster;
mod cluster_key;
mod complete;
mod consequences;
mod context;
mod context_store;
mod cvlan;
mod cvlan_routes;
mod deleted_names;
mod device;
mod device_config;
mod device_file;
mod event;
mod event_line;
mod failure;
mod file;
mod gateway;
mod global;
mod group;
mod history;
mod hujson;
mod import;
mod install;
mod invitation;
mod listing;
mod log;
mod log_file;
mod member;
mod name_completion;
mod node;
mod node_columns;
mod node_filter;
mod node_selection;
mod nouns;
mod older_member;
mod policy;
mod policy_file;
mod policy_import;
mod policy_output;
mod policy_query;
mod policy_request;
mod policy_subnet;
mod policy_yaml;
mod print;
mod prompt;
mod proof;
mod qr;
mod refusal;
mod revocation;
mod rollout;
mod rollout_progress;
mod route;
mod similar_name;
mod site;
mod status;
mod support_bundle;
mod tailscale_addresses;
mod tailscale_policy;
mod tailscale_sections;
mod tailscale_selectors;
mod target;
mod tenant;
mod token;
mod upgrade;
mod user;
mod vrouter;
mod why;

use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::env::{CompleteEnv, Shells};
use client::Client;
use cvlan_core::version;
use failure::Failure;
use global::Global;
use std::process::ExitCode;

const EXAMPLES: &str = "\
Start here:
  cvlanctl login https://127.0.0.1:8443 --ca-pin sha256:…  cvlan-api prints it
  cvlanctl tenant create acme
  cvlanctl context tenant acme                             makes -t acme optional
  cvlanctl cvlan create office --ipv6 auto
  cvlanctl token create --cvlan office --expires 24h --max-uses 10
  cvlanctl node create phone                               config and QR code
  cvlanctl node list -o wide
  cvlanctl why web-1 db tcp/5432                           where packets stop
  cvlanctl events --follow

Refer to resources by name, id or address. Read-only commands also accept a unique name prefix.
The tenant and the CVLAN are optional if there is only one. Results go to stdout, messages to \
stderr.
Exit status: 0 success, 1 failure, 2 usage error.";

const VERSION: &str = cvlan_version::version!();

/// Manage CVLAN from the command line: tenants, networks, machines, users and the log
#[derive(Parser)]
#[command(name = "cvlanctl", version = VERSION, after_help = EXAMPLES, max_term_width = 120)]
struct Cli {
    #[command(flatten)]
    global: Global,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Log in to a controller and save the session in a context
    Login(account::Login),
    /// Log out; the context keeps the address, the user and the fingerprint
    Logout,
    /// Change your own password
    Passwd(account::Passwd),
    /// Choose the controller and the tenant that commands use
    #[command(subcommand)]
    Context(context::Verb),
    /// Show a summary of the controller and its log
    Status,
    /// Manage the controllers of the cluster
    #[command(subcommand)]
    Cluster(cluster::Verb),
    /// Manage tenants, which own networks
    #[command(subcommand)]
    Tenant(tenant::Verb),
    /// Manage CVLANs, the virtual networks of a tenant
    #[command(subcommand)]
    Cvlan(cvlan::Verb),
    /// Manage nodes, the machines and devices in a CVLAN
    #[command(subcommand)]
    Node(node::Verb),
    /// Watch and cancel rollouts, the staged updates that `node upgrade` starts
    #[command(subcommand)]
    Rollout(rollout::Verb),
    /// Manage registration tokens, which machines enrol with
    #[command(subcommand)]
    Token(token::Verb),
    /// Manage users and their roles
    #[command(subcommand)]
    User(user::Verb),
    /// Manage API keys for scripts and automation
    #[command(subcommand)]
    ApiKey(api_key::Verb),
    /// Manage groups, named sets of nodes and users
    #[command(subcommand)]
    Group(group::Verb),
    /// Manage access rules, which control which machines may reach each other
    #[command(subcommand)]
    Policy(policy::Verb),
    /// Diagnose why one node cannot reach another: checks each step between them and suggests a fix
    Why(why::Why),
    /// Manage routes to subnets and exit nodes
    #[command(subcommand)]
    Route(route::Verb),
    /// Manage sites, remote networks connected to a CVLAN through IPsec tunnels
    #[command(subcommand)]
    Site(site::Verb),
    /// Manage gateways, through which phones and other plain WireGuard devices reach a CVLAN
    #[command(subcommand)]
    Gateway(gateway::Verb),
    /// Manage vrouters, which host gateways
    #[command(subcommand)]
    Vrouter(vrouter::Verb),
    /// Show the event log; with --follow, stream new events
    Events(event::Events),
    /// Show all events of one resource, even a deleted one
    History(history::History),
    /// Verify and export the event log, and fetch proofs
    #[command(subcommand)]
    Log(log::Verb),
    /// Create an archive for troubleshooting the controllers; it contains no secrets
    SupportBundle(support_bundle::SupportBundleArgs),
    /// Print the shell completion script for commands and names
    #[command(after_help = "bash:  source <(cvlanctl completions bash)\n\
        zsh:   cvlanctl completions zsh > \"${fpath[1]}/_cvlanctl\"\n\
        fish:  cvlanctl completions fish > ~/.config/fish/completions/cvlanctl.fish")]
    Completions {
        /// Name of the shell
        shell: clap_complete::Shell,
    },
}

fn main() -> ExitCode {
    version::set(VERSION);
    complete::set_find_names(name_completion::find);
    // Exits if the shell is requesting completions.
    CompleteEnv::with_factory(Cli::command).bin("cvlanctl").complete();
    let Cli { global, command } = cvlan_link::settings::parse();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return report_result(&global, Err(error.into())),
    };
    let result = runtime.block_on(async {
        match run(&global, command).await {
            Err(failure) if failure.code == "tenant_not_found" => {
                Err(explain_missing_tenant(&global, failure).await)
            }
            result => result,
        }
    });
    // Otherwise exiting would wait for a pending DNS lookup, up to 20 s if the name servers are
    // down.
    runtime.shutdown_background();
    report_result(&global, result)
}

/// Adds the name of the missing tenant to the error, and suggests the most similar one.
async fn explain_missing_tenant(global: &Global, failure: Failure) -> Failure {
    let Ok(mut client) = Client::open(global) else { return failure };
    let named = client.tenant(global).to_owned();
    if named.is_empty() || failure.names_target {
        return failure;
    }
    target::unknown_name_error(&mut client, &tenant::NOUN, "", &named, failure).await
}

fn report_result(global: &Global, result: Result<(), Failure>) -> ExitCode {
    let failure = match result {
        Ok(()) => return ExitCode::SUCCESS,
        Err(failure) if failure.is_broken_pipe() => return ExitCode::SUCCESS,
        Err(failure) => failure,
    };
    print::print_message(&format!("cvlanctl: {}", print::sanitize(&failure.to_string())));
    if !failure.hint.is_empty() {
        print::print_message(&format!("  hint: {}", global.with_login_context(&failure.hint)));
    }
    ExitCode::from(failure.exit)
}

async fn run(global: &Global, command: Command) -> Result<(), Failure> {
    match command {
        Command::Login(args) => args.run(global).await,
        Command::Logout => account::logout(global).await,
        Command::Passwd(args) => args.run(global).await,
        Command::Context(verb) => verb.run(global).await,
        Command::Status => status::run(global).await,
        Command::Cluster(verb) => verb.run(global).await,
        Command::Tenant(verb) => verb.run(global).await,
        Command::Cvlan(verb) => verb.run(global).await,
        Command::Node(verb) => verb.run(global).await,
        Command::Rollout(verb) => verb.run(global).await,
        Command::Token(verb) => verb.run(global).await,
        Command::User(verb) => verb.run(global).await,
        Command::ApiKey(verb) => verb.run(global).await,
        Command::Group(verb) => verb.run(global).await,
        Command::Policy(verb) => verb.run(global).await,
        Command::Why(args) => args.run(global).await,
        Command::Route(verb) => verb.run(global).await,
        Command::Site(verb) => verb.run(global).await,
        Command::Gateway(verb) => verb.run(global).await,
        Command::Vrouter(verb) => verb.run(global).await,
        Command::Events(args) => args.run(global).await,
        Command::History(args) => args.run(global).await,
        Command::Log(verb) => verb.run(global).await,
        Command::SupportBundle(args) => args.run(global).await,
        Command::Completions { shell } => completions(&shell.to_string()),
    }
}

/// Prints a completion script that calls back into `cvlanctl`, so that resource names complete too.
fn completions(shell: &str) -> Result<(), Failure> {
    let (shells, mut script, bin) = (Shells::builtins(), Vec::new(), "cvlanctl");
    let Some(completer) = shells.completer(shell) else {
        return Err(Failure::usage(format!("completions are not available for {shell}")));
    };
    completer.write_registration("COMPLETE", bin, bin, bin, &mut script)?;
    let mut script = String::from_utf8_lossy(&script).trim_end().to_owned();
    if shell == "zsh" {
        // A file in $fpath is loaded on first use, and must complete that first invocation too.
        script.push_str("\nif [[ ${funcstack[1]} == _cvlanctl ]]; then _clap_dynamic_completer_cvlanctl \"$@\"; fi");
    }
    print::lines([script])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cli_definition_is_valid() {
        Cli::command().debug_assert();
    }

    /// clap would wrap a longer line at the terminal's width.
    #[test]
    fn examples_fit_into_80_columns() {
        fn check(command: &clap::Command) {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            for line in help.lines().filter(|line| line.starts_with("  ")) {
                assert!(line.chars().count() <= 80, "{}: {line}", command.get_name());
            }
            command.get_subcommands().for_each(check);
        }
        check(&Cli::command());
    }
}
