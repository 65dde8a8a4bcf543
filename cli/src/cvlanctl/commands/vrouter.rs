//! `cvlanctl vrouter …`

use crate::Global;
use crate::api::client::{Client, LIST_MAX};
use crate::api::resource::{Resource, resource};
use crate::api::target::{DeleteArgs, Target};
use crate::commands::consequences::Consequences;
use crate::commands::token::parse_seconds;
use crate::failure::{Failure, secret_lost};
use crate::output::cell::Cell;
use crate::output::noun::{Noun, columns};
use crate::output::print::{Format, document, lines, print_message};
use crate::output::prompt::confirm;
use clap::{Args, Subcommand};
use cvlan_operations::{
    VrouterConsequenceList, VrouterCreate, VrouterDelete, VrouterGatewayList, VrouterUpdate,
};
use cvlan_proto::v1::{VRouter, VRouterAddRequest, VRouterUpdateRequest};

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
pub const NOUN: Noun<VRouter> = Noun {
    plural: "vrouters",
    key: |vrouter| vrouter.name.clone(),
    columns: columns! { |vrouter|
        "name": vrouter.name,
        "state": state(vrouter),
        "presence": presence(vrouter),
        "endpoint": vrouter.endpoint,
        "gateways": vrouter.gateways,
        "version": vrouter.version,
        "created" wide: vrouter.created_at,
        "joined" wide: vrouter.joined_at,
        "expires" wide: vrouter.expires_at,
        "revision" wide: vrouter.revision,
        "id" wide: vrouter.id,
    },
};

resource!(VRouter, "vrouter", VrouterList, VrouterGet);

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // Validate --columns before making any change.
        NOUN.selected_columns(global)?;
        let client = &mut Client::open(global)?;
        match self {
            Self::Add(add) => add.run(client, global).await,
            Self::List => VRouter::print_all(client, global, None).await,
            Self::Get(target) => VRouter::print_one(client, global, None, &target).await,
            Self::Drain { target, off } => drain(client, &target.target, off).await,
            Self::Remove(args) => remove(client, args).await,
        }
    }
}

fn state(vrouter: &VRouter) -> &str {
    if vrouter.draining { "draining" } else { &vrouter.state }
}

/// Whether the vrouter is connected; empty if the controller does not know.
fn presence(vrouter: &VRouter) -> String {
    match (vrouter.online, vrouter.last_seen_at.cell().as_str()) {
        (None, _) => String::new(),
        (Some(true), _) => "online".to_owned(),
        (Some(false), "") => "offline".to_owned(),
        (Some(false), since) => format!("offline since {since}"),
    }
}

/// Lists the CVLANs whose gateway is on this vrouter and has no standby.
async fn without_standby(client: &mut Client, vrouter: &str) -> Result<String, Failure> {
    let mut gateways = client.list(VrouterGatewayList { vrouter }, LIST_MAX).await?;
    gateways.retain(|gateway| gateway.vrouters.len() < 2);
    let cvlans = gateways.iter().map(|gateway| format!("{} of {}", gateway.cvlan, gateway.tenant));
    Ok(cvlans.collect::<Vec<_>>().join(", "))
}

async fn drain(client: &mut Client, target: &str, off: bool) -> Result<(), Failure> {
    let VRouter { id: vrouter, name, .. } = &*VRouter::find_exact(client, None, target).await?;
    client.call(VrouterUpdate { vrouter }, &VRouterUpdateRequest { draining: Some(!off) }).await?;
    if off {
        print_message(&format!("vrouter {name} can host gateways again"));
        return Ok(());
    }
    print_message(&format!(
        "vrouter {name} is draining: it accepts no new gateways, and its gateways fail over to \
         their standby vrouters"
    ));
    let unmoved = without_standby(client, vrouter).await?;
    if !unmoved.is_empty() {
        print_message(&format!(
            "warning: these gateways have no standby and will not move: {unmoved}. Add one with \
             `cvlanctl gateway set --cvlan CVLAN {name} OTHER`"
        ));
    }
    Ok(())
}

async fn remove(client: &mut Client, args: DeleteArgs) -> Result<(), Failure> {
    let VRouter { id: vrouter, name, .. } = &*VRouter::find_for_delete(client, None, &args).await?;
    let consequences = Consequences::of(client, VrouterConsequenceList { vrouter }).await?;
    consequences.warn();
    confirm(&format!("permanently remove vrouter {name}"), args.yes)?;
    client.fetch(VrouterDelete { vrouter }).await?;
    print_message(&format!("removed vrouter {name}{}", consequences.summary_suffix("")));
    Ok(())
}

impl Add {
    async fn run(self, client: &mut Client, global: &Global) -> Result<(), Failure> {
        let request = VRouterAddRequest { name: self.name, expires_in_seconds: self.expires };
        let created = client.call(VrouterCreate, &request).await?;
        let token = created.message.join_token;
        let vrouter = created.message.vrouter.unwrap_or_default();
        if token.is_empty() {
            return Err(secret_lost("cvlanctl vrouter remove", &vrouter.id));
        }
        match global.output {
            Format::Name => lines([token]),
            Format::Json | Format::Yaml => document(global.output, &created.json),
            Format::Table | Format::Wide => {
                let until = vrouter.expires_at.cell();
                print_message(&format!(
                    "vrouter {} can join until {until}. Its token is shown only once.\nRun this \
                     on its host, where HOST is the address at which phones and machines reach \
                     it over UDP:\n",
                    request.name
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
    use crate::api::parsed::fixture;
    use serde_json::json;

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
            let vrouter = fixture(vrouter);
            assert_eq!((presence(&vrouter).as_str(), state(&vrouter)), (wanted, "joined"));
        }
    }
}
