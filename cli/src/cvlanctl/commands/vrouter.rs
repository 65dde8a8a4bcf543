//! `cvlanctl vrouter …`

use crate::Global;
use crate::api::client::{Client, LIST_MAX, segment};
use crate::api::target::{DeleteArgs, Target, find, find_exact, find_for_delete};
use crate::commands::consequences::Consequences;
use crate::commands::token::parse_seconds;
use crate::failure::{Failure, secret_lost};
use crate::output::print::{
    Column, Format, Names, Noun, document, lines, print_message, text, time,
};
use crate::output::prompt::confirm;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

#[derive(Subcommand)]
#[command(after_help = "\
To set up a gateway for phones:
  cvlanctl vrouter add edge1                 prints how to start vrouterd
  cvlanctl gateway set --cvlan office edge1
  cvlanctl node create phone --cvlan office  a configuration that stays valid

Before you stop a vrouter for maintenance:
  cvlanctl vrouter drain edge1        its gateways fail over to the standbys
  cvlanctl vrouter drain edge1 --off  it can host gateways again")]
pub enum Verb {
    /// Add a vrouter; its join token is printed only once
    Add(Add),
    /// List the vrouters
    List,
    /// Show the details of a vrouter
    Get(Target),
    /// Fail over a vrouter's gateways to their standby vrouters, and assign it no new ones
    Drain {
        #[command(flatten)]
        target: Target,
        /// Stop draining, so that the vrouter can host gateways again
        #[arg(long)]
        off: bool,
    },
    /// Permanently remove a vrouter, and its gateways that have no standby
    Remove(DeleteArgs),
}

/// `cvlanctl vrouter add`
#[derive(Args)]
pub struct Add {
    /// Name of the new vrouter, unique in the cluster: a-z, 0-9 and -
    name: String,
    /// Lifetime of the join token: 60s to 7d
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_seconds)]
    expires: u64,
}

/// Table columns of a vrouter.
pub const NOUN: Noun = Noun {
    name: "vrouter",
    path: "vrouters",
    key: "name",
    columns: &[
        Column { name: "name", wide: false, value: |i, _| text(i, "name") },
        Column { name: "state", wide: false, value: |i, _| state(i) },
        Column { name: "presence", wide: false, value: |i, _| presence(i) },
        Column { name: "endpoint", wide: false, value: |i, _| text(i, "endpoint") },
        Column { name: "gateways", wide: false, value: |i, _| text(i, "gateways") },
        Column { name: "version", wide: false, value: |i, _| text(i, "version") },
        Column { name: "created", wide: true, value: |i, _| time(i, "createdAt") },
        Column { name: "joined", wide: true, value: |i, _| time(i, "joinedAt") },
        Column { name: "expires", wide: true, value: |i, _| time(i, "expiresAt") },
        Column { name: "revision", wide: true, value: |i, _| text(i, "revision") },
        Column { name: "id", wide: true, value: |i, _| text(i, "id") },
    ],
};

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // Validate --columns before making any change.
        NOUN.selected_columns(global)?;
        let (mut client, none) = (Client::open(global)?, Names::default());
        match self {
            Self::Add(add) => add.run(client, global).await,
            Self::List => NOUN.list(global, client.list("/vrouters", LIST_MAX).await?, &none),
            Self::Get(Target { target }) => {
                NOUN.print_details(global, &find(&mut client, &NOUN, "", &target).await?, &none)
            }
            Self::Drain { target, off } => drain(client, &target.target, off).await,
            Self::Remove(args) => remove(client, args).await,
        }
    }
}

fn state(vrouter: &Value) -> String {
    match vrouter.get("draining").and_then(Value::as_bool) {
        Some(true) => "draining".to_owned(),
        Some(false) | None => text(vrouter, "state"),
    }
}

/// Whether the vrouter is connected; empty if the controller does not know.
fn presence(vrouter: &Value) -> String {
    match (vrouter.get("online").and_then(Value::as_bool), time(vrouter, "lastSeenAt").as_str()) {
        (None, _) => String::new(),
        (Some(true), _) => "online".to_owned(),
        (Some(false), "") => "offline".to_owned(),
        (Some(false), since) => format!("offline since {since}"),
    }
}

/// Returns the gateways of this vrouter that have no standby.
async fn without_standby(client: &mut Client, path: &str) -> Result<Vec<Value>, Failure> {
    let mut gateways = client.list(&format!("{path}/gateways"), LIST_MAX).await?;
    gateways.retain(|gateway| {
        gateway.get("vrouters").and_then(Value::as_array).is_none_or(|vrouters| vrouters.len() < 2)
    });
    Ok(gateways)
}

/// Lists the CVLANs of these gateways.
fn cvlans(gateways: &[Value]) -> String {
    let cvlan = |gateway| format!("{} of {}", text(gateway, "cvlan"), text(gateway, "tenant"));
    gateways.iter().map(cvlan).collect::<Vec<_>>().join(", ")
}

async fn drain(mut client: Client, target: &str, off: bool) -> Result<(), Failure> {
    let item = find_exact(&mut client, &NOUN, "", target).await?;
    let (name, path) = (NOUN.name_of(&item), format!("/vrouters/{}", segment(&text(&item, "id"))?));
    client.patch(&path, json!({ "draining": !off })).await?;
    if off {
        print_message(&format!("vrouter {name} can host gateways again"));
        return Ok(());
    }
    print_message(&format!(
        "vrouter {name} is draining: it accepts no new gateways, and its gateways fail over to \
         their standby vrouters"
    ));
    let unmoved = cvlans(&without_standby(&mut client, &path).await?);
    if !unmoved.is_empty() {
        print_message(&format!(
            "warning: these gateways have no standby and will not move: {unmoved}. Add one with \
             `cvlanctl gateway set --cvlan CVLAN {name} OTHER`"
        ));
    }
    Ok(())
}

async fn remove(mut client: Client, DeleteArgs { target, yes }: DeleteArgs) -> Result<(), Failure> {
    let item = find_for_delete(&mut client, &NOUN, "", &target, yes).await?;
    let (name, path) = (NOUN.name_of(&item), format!("/vrouters/{}", segment(&text(&item, "id"))?));
    let consequences = Consequences::of(&mut client, &path).await?;
    consequences.warn();
    confirm(&format!("permanently remove vrouter {name}"), yes)?;
    client.delete(&path).await?;
    print_message(&format!("removed vrouter {name}{}", consequences.summary_suffix("")));
    Ok(())
}

impl Add {
    async fn run(self, mut client: Client, global: &Global) -> Result<(), Failure> {
        let body = json!({"name": self.name, "expiresInSeconds": self.expires.to_string()});
        let created = client.post("/vrouters", Some(body)).await?;
        let (token, vrouter) = (text(&created, "joinToken"), created.get("vrouter"));
        if token.is_empty() {
            return Err(secret_lost("cvlanctl vrouter remove", vrouter));
        }
        match global.output {
            Format::Name => lines([token]),
            Format::Json | Format::Yaml => document(global.output, &created),
            Format::Table | Format::Wide => {
                let until = vrouter.map(|vrouter| time(vrouter, "expiresAt")).unwrap_or_default();
                print_message(&format!(
                    "vrouter {} can join until {until}. Its token is shown only once.\nRun this \
                     on its host, where HOST is the address at which phones and machines reach \
                     it over UDP:\n",
                    self.name
                ));
                lines([
                    format!("CVLAN_JOIN_TOKEN={token} \\"),
                    "  vrouterd --endpoint HOST:51820".to_owned(),
                ])?;
                print_message(
                    "\nIf the cvlan-gateway package is installed, write CVLAN_JOIN_TOKEN=… and \
                     CVLAN_ENDPOINT=HOST:51820\nto /etc/cvlan/vrouter.env, and run: systemctl \
                     enable --now vrouterd",
                );
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offline_vrouter_is_shown_as_offline() {
        for (vrouter, wanted) in [
            (json!({"state": "joined"}), ""),
            (json!({"state": "joined", "online": true}), "online"),
            (json!({"state": "joined", "online": false, "lastSeenAt": null}), "offline"),
            (
                json!({"state": "joined", "online": false, "lastSeenAt": "2026-01-31T09:15:00.5Z"}),
                "offline since 2026-01-31 09:15:00Z",
            ),
        ] {
            assert_eq!((presence(&vrouter).as_str(), state(&vrouter).as_str()), (wanted, "joined"));
        }
    }
}
