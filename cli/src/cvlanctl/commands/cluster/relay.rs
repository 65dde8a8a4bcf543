//! `cvlanctl cluster relay …`: stand-alone UDP relays.

use crate::Global;
use crate::api::client::Client;
use crate::api::parsed::Parsed;
use crate::api::resource::{Resource, resource};
use crate::api::target::{DeleteArgs, Target};
use crate::failure::{Failure, secret_lost};
use crate::output::noun::{Noun, columns};
use crate::output::print::{Format, document, lines, print_message};
use crate::output::prompt::confirm;
use clap::{Args, Subcommand};
use cvlan_core::name::plural;
use cvlan_operations::{RelayCreate, RelayDelete};
use cvlan_proto::v1::{RelayAddRequest, RelaySetup, StandaloneRelay};

#[derive(Subcommand)]
#[command(after_help = "\
A stand-alone relay forwards UDP between machines that have no direct path. It stores nothing, and \
never connects to a controller. Apps cannot use it.
  cvlanctl cluster relay add fra --endpoint fra.example.net
  cvlanctl cluster relay list  shows whether machines reach it")]
pub enum Verb {
    /// Add a relay; prints its key once, and what to run on its host
    Add(Add),
    /// List the relays, and whether machines reach them
    List,
    /// Show the details of a relay
    Get(Target),
    /// Remove a relay; needs no access to its host
    Remove(DeleteArgs),
}

/// `cvlanctl cluster relay add`
#[derive(Args)]
#[command(after_help = "The key is shown only once. -o name prints just the key.")]
pub struct Add {
    /// Name of the new relay, unique in the cluster: a-z, 0-9 and -
    name: String,
    /// DNS name or IP address at which machines reach it over UDP; up to 4 times. The relay listens on the port of the first [default port: 8444]
    #[arg(long = "endpoint", value_name = "HOST[:PORT]", required = true)]
    endpoints: Vec<String>,
}

pub const NOUN: Noun<StandaloneRelay> = Noun {
    plural: "relays",
    key: |relay| relay.name.clone(),
    columns: columns! { |relay|
        "name": relay.name,
        "endpoints": relay.endpoints,
        "state": summary(relay),
        "created" wide: relay.created_at,
        "id" wide: relay.id,
    },
};

resource!(StandaloneRelay, "relay", RelayList, RelayGet);

fn summary(relay: &StandaloneRelay) -> String {
    match relay.machines_reporting {
        0 => "unknown: no machine has reported on it".to_owned(),
        reporting => {
            let machines = plural(reporting as usize, "machine");
            format!("reached by {} of {machines}", relay.machines_reaching)
        }
    }
}

/// One line for the cluster's status.
pub fn status_line(relay: &StandaloneRelay) -> String {
    format!("{} at {}, {}", relay.name, relay.endpoints.join(", "), summary(relay))
}

fn print_problems(relay: &Parsed<StandaloneRelay>) {
    for problem in &relay.problems {
        print_message(&format!("warning: relay {}: {}", relay.name, problem.detail));
    }
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // Validate --columns before making any change.
        NOUN.selected_columns(global)?;
        let client = &mut Client::open(global)?;
        match self {
            Self::Add(add) => add.run(client, global).await?,
            Self::List => {
                let relays = StandaloneRelay::all(client, None).await?;
                NOUN.list(global, relays.clone())?;
                relays.iter().for_each(print_problems);
            }
            Self::Get(Target { target }) => {
                let relay = StandaloneRelay::find(client, None, &target).await?;
                NOUN.print_details(global, &relay)?;
                print_problems(&relay);
            }
            Self::Remove(args) => {
                let StandaloneRelay { id, name, .. } =
                    StandaloneRelay::find_for_delete(client, None, &args).await?.message;
                confirm(&format!("remove relay {name}"), args.yes)?;
                client.fetch(RelayDelete { relay: id.to_string() }).await?;
                print_message(&format!(
                    "removed relay {name}; machines move to other relays, and you can shut down \
                     its host"
                ));
            }
        }
        Ok(())
    }
}

impl Add {
    async fn run(self, client: &mut Client, global: &Global) -> Result<(), Failure> {
        let request = RelayAddRequest { name: self.name, endpoints: self.endpoints };
        let created = client.call(RelayCreate, &request).await?;
        let Some(setup) = &created.setup else {
            return Err(secret_lost("cvlanctl cluster relay remove", &request.name));
        };
        match global.output {
            Format::Name => lines([created.key.clone()]),
            Format::Json | Format::Yaml => document(global.output, &created.json),
            Format::Table | Format::Wide => {
                let endpoints = created.relay.iter().flat_map(|relay| relay.endpoints.clone());
                print_setup(&request.name, &Vec::from_iter(endpoints).join(", "), setup)
            }
        }
    }
}

fn print_setup(name: &str, endpoints: &str, setup: &RelaySetup) -> Result<(), Failure> {
    print_message(&format!(
        "added relay {name} at {endpoints}. Its key is shown only once.\nOn its host, open UDP \
         port {}, and run as root:\n",
        setup.udp_port
    ));
    lines(setup.configure.clone())?;
    print_message("\nThen start it, with the package cvlan-controller:\n");
    lines([setup.start_package.clone()])?;
    print_message(&format!(
        "\nOr with the container image:\n\n{}\n\n`cvlanctl cluster relay list` shows whether \
         machines reach it. They probe it once a minute.",
        setup.start_container
    ));
    Ok(())
}
