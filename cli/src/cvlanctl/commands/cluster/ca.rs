//! `cvlanctl cluster ca …`: rotates the cluster's certificate authority.

use crate::Global;
use crate::api::client::Client;
use crate::commands::token::parse_seconds;
use crate::failure::Failure;
use crate::output::print::{
    Column, Format, Names, Noun, document, number, print_details, print_message, text, time,
};
use crate::output::prompt::confirm;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Interval between status requests.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A machine, gateway or controller that trusts only the previous CA.
const WAITING: Noun = Noun {
    name: "machine",
    path: "machines, gateways and controllers that need the previous CA",
    key: "name",
    columns: &[
        Column { name: "name", wide: false, value: |i, _| text(i, "name") },
        Column { name: "kind", wide: false, value: |i, _| text(i, "kind") },
        Column { name: "tenant", wide: false, value: |i, _| text(i, "tenant") },
        Column { name: "state", wide: false, value: |i, _| state(i) },
        Column { name: "version", wide: false, value: |i, _| text(i, "version") },
        Column { name: "id", wide: true, value: |i, _| text(i, "id") },
    ],
};

/// Only machines report whether they are online.
fn state(item: &Value) -> String {
    match (text(item, "kind").as_str(), text(item, "online").as_str()) {
        ("node", "true") => "online".to_owned(),
        ("node", _) => "offline".to_owned(),
        _ => String::new(),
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
    /// Stop trusting the previous certificate authority; rejected while a machine needs it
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
        let mut client = Client::open(global)?;
        match self {
            Self::Status => show(global, &status(&mut client).await?),
            Self::Replace(replace) => replace.run(client, global).await,
            Self::Retire { force, yes } => {
                confirm("stop trusting the previous certificate authority", yes)?;
                // This pins the new CA in the context. Otherwise the user's next command would
                // fail.
                let before = status(&mut client).await?;
                client.post("/cluster/ca/retire", Some(json!({"force": force}))).await?;
                // A controller that has not switched is now locked out, so it is no reason to keep
                // the previous pin.
                client.pin_active_ca(&json!({"fingerprint": before.get("fingerprint")}));
                print_message(
                    "retired the previous certificate authority and deleted the tokens created \
                     before the rotation; take a new backup, and copy keys/ from a voter again",
                );
                Ok(())
            }
        }
    }
}

impl Replace {
    async fn run(self, mut client: Client, global: &Global) -> Result<(), Failure> {
        confirm("switch to a new certificate authority", self.yes)?;
        client.post("/cluster/ca", None).await?;
        let (deadline, mut before) = (Instant::now() + Duration::from_secs(self.wait), None);
        loop {
            let status = status(&mut client).await?;
            let waiting = number(&status, "waitingCount");
            if waiting == 0 || Instant::now() >= deadline {
                show(global, &status)?;
                print_message(match waiting {
                    0 => {
                        "all machines trust the new certificate authority; to stop trusting the \
                         previous one: cvlanctl cluster ca retire"
                    }
                    _ => {
                        "these machines switch when they come online (on version 0.1, when they \
                         are updated); to list them again: cvlanctl cluster ca status"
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

async fn status(client: &mut Client) -> Result<Value, Failure> {
    let status = client.get("/cluster/ca").await?;
    client.pin_active_ca(&status);
    Ok(status)
}

fn show(global: &Global, status: &Value) -> Result<(), Failure> {
    let items = status.get("waiting").and_then(Value::as_array).cloned().unwrap_or_default();
    match global.output {
        Format::Json | Format::Yaml => return document(global.output, status),
        Format::Name => return WAITING.list(global, items, &Names::default()),
        Format::Table | Format::Wide => {}
    }
    let former = text(status, "formerFingerprint");
    if former.is_empty() {
        return print_details(&[("signs", text(status, "fingerprint"))]);
    }
    let count = number(status, "waitingCount");
    print_details(&[
        ("signs", text(status, "fingerprint")),
        ("since", time(status, "replacedAt")),
        ("former", former),
        ("needed by", count.to_string()),
    ])?;
    let more = count.saturating_sub(items.len() as u64);
    if !items.is_empty() {
        WAITING.list(global, items, &Names::default())?;
    }
    if more > 0 {
        print_message(&format!("and {more} more"));
    }
    Ok(())
}
