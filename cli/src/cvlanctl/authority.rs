//! `cvlanctl cluster ca …`

use crate::Global;
use crate::client::Client;
use crate::failure::Failure;
use crate::print::{Column, Format, Names, Noun, document, number, sheet, talk, text, time};
use crate::prompt::confirm;
use crate::token::seconds_parse;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Time between two requests for the status.
const LOOK: Duration = Duration::from_secs(1);

/// A machine, gateway or controller that trusts only the former authority.
const WAITING: Noun = Noun {
    name: "machine",
    path: "machines, gateways and controllers that need the former authority",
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

/// Machines alone say whether they are connected.
fn state(item: &Value) -> String {
    match (text(item, "kind").as_str(), text(item, "online").as_str()) {
        ("node", "true") => "online".to_owned(),
        ("node", _) => "offline".to_owned(),
        _ => String::new(),
    }
}

/// What can be done with the certificate authority.
#[derive(Subcommand)]
#[command(after_help = "\
After an administrator who had the cluster's keys has left:
  cvlanctl cluster ca replace  a new authority signs; both are trusted
  cvlanctl cluster ca status   lists machines that need the former authority
  cvlanctl cluster ca retire   ends the trust in the former authority")]
pub enum Verb {
    /// Show which certificate authority signs, and which machines still need the former authority
    Status,
    /// Let a new certificate authority sign, and wait until machines, gateways and controllers trust it
    Replace(Replace),
    /// End the trust in the former certificate authority; refused while a machine needs it
    #[command(after_help = "\
A machine that is lost comes back with a new token: put it where the first one was, and restart \
cvlan-ctrl there. It stays the same node.")]
    Retire {
        /// Do it also if machines, gateways or controllers are lost
        #[arg(long)]
        force: bool,
        /// Do it without a question
        #[arg(short, long)]
        yes: bool,
    },
}

/// `cvlanctl cluster ca replace`
#[derive(Args)]
pub struct Replace {
    /// Wait at most this long for machines, gateways and controllers to trust the new authority
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = seconds_parse)]
    wait: u64,
    /// Do it without a question
    #[arg(short, long)]
    yes: bool,
}

impl Verb {
    /// Does it.
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // Before anything is done.
        WAITING.chosen(global)?;
        let mut client = Client::open(global)?;
        match self {
            Self::Status => show(global, &status(&mut client).await?),
            Self::Replace(replace) => replace.run(client, global).await,
            Self::Retire { force, yes } => {
                confirm("end the trust in the former certificate authority", yes)?;
                // It teaches this context the new authority: without that, the user's next command would fail.
                let before = status(&mut client).await?;
                client.post("/cluster/ca/retire", Some(json!({"force": force}))).await?;
                // A controller that has not followed is lost now, and is no reason to keep the former one.
                client.trust(&json!({"fingerprint": before.get("fingerprint")}));
                talk(
                    "the former certificate authority is retired, and tokens from before the change are \
                     deleted; make a new backup, and copy keys/ of a voter again",
                );
                Ok(())
            }
        }
    }
}

impl Replace {
    async fn run(self, mut client: Client, global: &Global) -> Result<(), Failure> {
        confirm("let a new certificate authority sign", self.yes)?;
        client.post("/cluster/ca", None).await?;
        let (end, mut before) = (Instant::now() + Duration::from_secs(self.wait), None);
        loop {
            let status = status(&mut client).await?;
            let waiting = number(&status, "waitingCount");
            if waiting == 0 || Instant::now() >= end {
                show(global, &status)?;
                talk(match waiting {
                    0 => {
                        "all machines trust the new certificate authority; to end the trust in the former one: \
                          cvlanctl cluster ca retire"
                    }
                    _ => {
                        "these machines follow when they are online, those of version 0.1 when they are updated; to see \
                          them again: cvlanctl cluster ca status"
                    }
                });
                return Ok(());
            }
            if before.replace(waiting) != Some(waiting) {
                talk(&format!(
                    "machines that still need the former certificate authority: {waiting}"
                ));
            }
            sleep(LOOK).await;
        }
    }
}

async fn status(client: &mut Client) -> Result<Value, Failure> {
    let status = client.get("/cluster/ca").await?;
    client.trust(&status);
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
        return sheet(&[("signs", text(status, "fingerprint"))]);
    }
    let count = number(status, "waitingCount");
    sheet(&[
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
        talk(&format!("and {more} more"));
    }
    Ok(())
}
