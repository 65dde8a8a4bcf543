//! `cvlanctl cluster …`

use crate::Global;
use crate::authority;
use crate::backup;
use crate::client::{Client, secret_lost, segment};
use crate::cluster_key;
use crate::failure::Failure;
use crate::member::NOUN;
use crate::print::{Format, Names, document, lines, talk, text, time};
use crate::prompt::confirm;
use crate::target::{DeleteArgs, Target, find_sure, find_whole};
use crate::token::seconds_parse;
use clap::{Args, Subcommand};
use cvlan_core::member::join_token_parse;
use serde_json::{Value, json};

/// What can be done with the cluster.
#[derive(Subcommand)]
#[command(after_help = "\
From one controller to three:
  cvlanctl cluster add m2  prints a token and the line to start m2 with
  cvlanctl cluster add m3
  cvlanctl cluster status  m2 and m3 vote as soon as both have caught up

Three members go on when one is lost, five when two are. With two, the second only follows: two \
that vote would need both. Whatever a command says, any member takes it; writes go to the leader \
by themselves.")]
pub enum Verb {
    /// Show the controllers of the cluster: their roles, and how far each of them is
    Status,
    /// Admit one more controller: prints its join token, once
    Add(Add),
    /// Remove a controller for good; refused if too few voters would be left
    #[command(after_help = "\
A member that is lost is removed and replaced:
  cvlanctl cluster remove m2
  cvlanctl cluster add m2  and start it with an empty --data-dir
The removed one stops by itself, if it still runs. Its id does not come back.")]
    Remove(DeleteArgs),
    /// Let a follower vote now; it happens by itself when the cluster then has 1, 3 or 5 voters
    Promote(Target),
    /// Replace the certificate authority, whose key every voter has
    #[command(subcommand)]
    Ca(authority::Verb),
    /// Replace the cluster key, which seals the secrets in the log
    #[command(subcommand)]
    Key(cluster_key::Verb),
    /// Save the log of the running cluster as a file, from which `cvlan-api restore` makes a controller
    Backup(backup::Backup),
    /// Let another controller lead, before maintenance of the present leader
    #[command(after_help = "A leader that is stopped with SIGTERM hands over by itself.")]
    Transfer {
        /// Name or id of a voter [default: the voter with most of the log]
        #[arg(add = crate::complete::targets())]
        target: Option<String>,
    },
}

/// `cvlanctl cluster add`
#[derive(Args)]
#[command(after_help = "\
The token is shown once. -o name prints it alone:
  T=$(cvlanctl cluster add m2 -o name)
  ssh m2 chmod 600 /etc/cvlan/api.env
  echo \"CVLAN_JOIN_TOKEN=$T\" | ssh m2 tee -a /etc/cvlan/api.env >/dev/null
  ssh m2 systemctl restart cvlan-api
There api.env says where m2 listens, and where people, machines and members reach it \
(docs/cluster.md).")]
pub struct Add {
    /// Name of the new controller, unique in the cluster
    name: String,
    /// How long the new controller may join: 60s to 7d
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = seconds_parse)]
    expires: u64,
}

impl Verb {
    /// Does it.
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        match self {
            Self::Ca(verb) => return verb.run(global).await,
            Self::Key(verb) => return verb.run(global).await,
            _ => {}
        }
        // Before anything is done.
        NOUN.chosen(global)?;
        let (mut client, none) = (Client::open(global)?, Names::default());
        match self {
            Self::Status => {
                let mut body = client.get("/cluster/members").await?;
                let items = match body.get_mut("items").map(Value::take) {
                    Some(Value::Array(items)) => items,
                    Some(_) | None => Vec::new(),
                };
                client.learn(&items)?;
                NOUN.list(global, items, &none)?;
                let warnings = body.get("warnings").and_then(Value::as_array);
                for warning in warnings.into_iter().flatten().filter_map(Value::as_str) {
                    talk(&format!("warning: {warning}"));
                }
                Ok(())
            }
            Self::Ca(verb) => verb.run(global).await,
            Self::Key(verb) => verb.run(global).await,
            Self::Backup(backup) => backup.run(client, global).await,
            Self::Add(add) => add.run(client, global).await,
            Self::Remove(DeleteArgs { target, yes }) => {
                let item = find_sure(&mut client, &NOUN, "", &target, yes).await?;
                let name = NOUN.name_of(&item);
                confirm(
                    &format!("remove member {name} ({}) for good", text(&item, "address")),
                    yes,
                )?;
                client
                    .delete(&format!("/cluster/members/{}", segment(&text(&item, "id"))?))
                    .await?;
                talk(&format!("member {name} is removed; its --data-dir is of no use any more"));
                Ok(())
            }
            Self::Promote(Target { target }) => {
                let id = text(&find_whole(&mut client, &NOUN, "", &target).await?, "id");
                let path = format!("/cluster/members/{}/promote", segment(&id)?);
                NOUN.row(global, &client.post(&path, None).await?, &none)
            }
            Self::Transfer { target } => {
                let to = match target {
                    Some(target) => text(&find_whole(&mut client, &NOUN, "", &target).await?, "id"),
                    None => String::new(),
                };
                // Known limit: without a target, a repeated request may move the leadership twice.
                let leader =
                    client.post("/cluster/transfer-leader", Some(json!({"to": to}))).await?;
                NOUN.row(global, &leader, &none)
            }
        }
    }
}

/// HOST:PORT of the very machine that reads it.
fn is_here(address: &str) -> bool {
    ["127.", "[::1]", "localhost:"].iter().any(|here| address.starts_with(here))
}

impl Add {
    async fn run(self, mut client: Client, global: &Global) -> Result<(), Failure> {
        let body = json!({"name": self.name, "expiresInSeconds": self.expires.to_string()});
        let made = client.post("/cluster/members", Some(body)).await?;
        let token = text(&made, "joinToken");
        if token.is_empty() {
            return Err(secret_lost("cvlanctl cluster remove", made.get("member")));
        }
        match global.output {
            Format::Name => lines([token]),
            Format::Json | Format::Yaml => document(global.output, &made),
            Format::Table | Format::Wide => {
                let addresses =
                    join_token_parse(&token).map(|claims| claims.addresses).unwrap_or_default();
                if addresses.iter().all(|address| is_here(address)) {
                    talk(
                        "warning: all members say that they are at an address that only their own machine reaches; start one with \
                         --cluster-listen 0.0.0.0:8445 --advertise-cluster HOST:8445 first, or name it with --join",
                    );
                }
                talk(&format!(
                    "member {} may join until {}. Its token holds the way into the cluster and is shown this once.\n\
                     On its machine, with HOST as people, machines and the other members reach it:\n",
                    self.name,
                    made.get("member").map(|m| time(m, "expiresAt")).unwrap_or_default(),
                ));
                lines([
                    format!("CVLAN_JOIN_TOKEN={token} \\"),
                    "  cvlan-api --data-dir /var/lib/cvlan-api \\".to_owned(),
                    "  --listen 0.0.0.0:8443 --node-listen 0.0.0.0:8444 --cluster-listen 0.0.0.0:8445 \\".to_owned(),
                    "  --advertise-api https://HOST:8443 --advertise-node https://HOST:8444 \\".to_owned(),
                    "  --advertise-cluster HOST:8445".to_owned(),
                ])?;
                talk(
                    "\nWith the package cvlan-controller, as root: CVLAN_JOIN_TOKEN=… cvlan-api setup HOST",
                );
                Ok(())
            }
        }
    }
}
