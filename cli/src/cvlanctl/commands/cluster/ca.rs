//! `cvlanctl cluster ca …`: rotates the cluster's certificate authority.

use crate::Global;
use crate::api::client::Client;
use crate::api::parsed::Parsed;
use crate::clock::parse_seconds;
use crate::failure::Failure;
use crate::output::cell::Cell;
use crate::output::noun::{Noun, columns};
use crate::output::print::{Format, document, print_details, print_message};
use crate::output::prompt::confirm;
use clap::{Args, Subcommand};
use cvlan_operations::{CaGet, CaRetire, CaRotate};
use cvlan_proto::v1::{CaRetireRequest, CaStatus, CaWaiting};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Interval between status requests.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A machine, gateway or controller that trusts only the previous CA.
const WAITING: Noun<CaWaiting> = Noun {
    plural: "machines, gateways and controllers that need the previous CA",
    key: |item| item.name.clone(),
    columns: columns! { |item|
        "name": item.name,
        "kind": item.kind,
        "tenant": item.tenant,
        "state": state(item),
        "version": item.version,
        "id" wide: item.id,
    },
};

/// Only machines report whether they are online.
fn state(item: &CaWaiting) -> &'static str {
    match item.kind.as_str() {
        "node" if item.online => "online",
        "node" => "offline",
        _ => "",
    }
}

/// Certificate authority subcommands.
#[derive(Subcommand)]
#[command(after_help = "\
After an administrator with access to the cluster's keys has left:
  cvlanctl cluster ca replace  switches to a new CA; both are trusted
  cvlanctl cluster ca status   lists machines that need the previous CA
  cvlanctl cluster ca retire   stops trusting the previous CA")]
pub enum Verb {
    /// Show the active certificate authority, and the machines that still need the previous one
    Status,
    /// Switch to a new certificate authority, and wait until machines, gateways and controllers
    /// trust it
    Replace(Replace),
    /// Stop trusting the previous certificate authority; refused while a machine has not switched to the new one
    #[command(after_help = "\
To recover a machine that is locked out, replace its registration token with a new one and \
restart cvlan-ctrl on it. It remains the same node.")]
    Retire {
        /// Proceed even if this locks out machines, gateways or controllers
        #[arg(long)]
        force: bool,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

/// `cvlanctl cluster ca replace`
#[derive(Args)]
pub struct Replace {
    /// Maximum time to wait for machines, gateways and controllers to trust the new CA
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = parse_seconds)]
    wait: u64,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // Validate the column selection before making any change.
        WAITING.selected_columns(global)?;
        let client = &mut Client::open(global)?;
        match self {
            Self::Status => show(global, &status(client).await?),
            Self::Replace(replace) => replace.run(client, global).await,
            Self::Retire { force, yes } => {
                confirm("stop trusting the previous certificate authority", yes)?;
                // This pins the new CA in the context. Otherwise the user's next command would
                // fail.
                let before = status(client).await?.message;
                client.call(CaRetire, &CaRetireRequest { force }).await?;
                // A controller that has not switched is now locked out, so it is no reason to keep
                // the previous pin.
                client.pin_active_ca(&CaStatus { waiting: Vec::new(), ..before });
                print_message(
                    "retired the previous certificate authority and deleted the tokens created \
                     before the rotation. Without a recovery key, take a new backup, and copy keys/ from a voter again",
                );
                Ok(())
            }
        }
    }
}

impl Replace {
    async fn run(self, client: &mut Client, global: &Global) -> Result<(), Failure> {
        confirm("switch to a new certificate authority", self.yes)?;
        client.fetch(CaRotate).await?;
        let (deadline, mut before) = (Instant::now() + Duration::from_secs(self.wait), None);
        loop {
            let status = status(client).await?;
            let waiting = status.waiting_count;
            if waiting == 0 || Instant::now() >= deadline {
                show(global, &status)?;
                print_message(match waiting {
                    0 => {
                        "all machines trust the new certificate authority; to stop trusting the \
                         previous one: cvlanctl cluster ca retire"
                    }
                    _ => {
                        "these machines switch to the new certificate authority when they come \
                         online, but those on version 0.1 need an upgrade first; to list them \
                         again: cvlanctl cluster ca status"
                    }
                });
                return Ok(());
            }
            if before.replace(waiting) != Some(waiting) {
                print_message(&format!(
                    "machines that still need the previous certificate authority: {waiting}"
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

async fn status(client: &mut Client) -> Result<Parsed<CaStatus>, Failure> {
    let status = client.fetch(CaGet).await?;
    client.pin_active_ca(&status);
    Ok(status)
}

fn show(global: &Global, status: &Parsed<CaStatus>) -> Result<(), Failure> {
    let items = status.each(&status.waiting, "waiting");
    match global.output {
        Format::Json | Format::Yaml => return document(global.output, &status.json),
        Format::Name => return WAITING.list(global, items),
        Format::Table | Format::Wide => {}
    }
    if status.former_fingerprint.is_empty() {
        return print_details(&[("signs", status.fingerprint.clone())]);
    }
    print_details(&[
        ("signs", status.fingerprint.clone()),
        ("since", status.replaced_at.cell()),
        ("former", status.former_fingerprint.clone()),
        ("needed by", status.waiting_count.to_string()),
    ])?;
    let more = (status.waiting_count as usize).saturating_sub(items.len());
    if !items.is_empty() {
        WAITING.list(global, items)?;
    }
    if more > 0 {
        print_message(&format!("and {more} more"));
    }
    Ok(())
}
