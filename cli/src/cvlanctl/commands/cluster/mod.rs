//! `cvlanctl cluster …`: manages cluster members and leadership.

pub mod backup;
pub mod ca;
pub mod key;
pub mod member;

use crate::Global;

use crate::api::client::{Client, segment};

use crate::api::target::{DeleteArgs, Target, find_exact, find_for_delete};
use crate::commands::cluster::member::NOUN;
use crate::commands::token::parse_seconds;
use crate::failure::{Failure, secret_lost};
use crate::output::print::{Format, Names, document, lines, print_message, text, time};
use crate::output::prompt::confirm;
use clap::{Args, Subcommand};
use cvlan_core::member::join_token_parse;
use serde_json::{Value, json};

/// Cluster subcommands.
#[derive(Subcommand)]
#[command(after_help = "\
From one controller to three:
  cvlanctl cluster add m2  prints a join token and the command to start m2
  cvlanctl cluster add m3
  cvlanctl cluster status  m2 and m3 become voters once both have caught up

Three members tolerate one failure, five tolerate two. With two members, the second does not \
vote, because a quorum would need both. Any member accepts any command; writes are forwarded to \
the leader.")]
pub enum Verb {
    /// Show the cluster's controllers with their roles and replication progress
    #[command(visible_alias = "list")]
    Status,
    /// Add a controller; prints its join token once
    Add(Add),
    /// Remove a controller permanently; rejected if too few voters would remain
    #[command(after_help = "\
To replace a failed cluster member:
  cvlanctl cluster remove m2
  cvlanctl cluster add m2  and start it with an empty --data-dir
A removed member that is still running shuts down. Its id is never reused.")]
    Remove(DeleteArgs),
    /// Promote a learner to voter now; this is automatic if it results in 1, 3 or 5 voters
    Promote(Target),
    /// Rotate the certificate authority, whose key every voter holds
    #[command(subcommand)]
    Ca(ca::Verb),
    /// Rotate the cluster key, which encrypts the secrets in the log
    #[command(subcommand)]
    Key(key::Verb),
    /// Back up the running cluster's log to a file, for `cvlan-api restore`
    Backup(backup::Backup),
    /// Transfer leadership to another controller, for example before maintenance
    #[command(
        after_help = "A leader that is stopped with SIGTERM transfers leadership automatically."
    )]
    Transfer {
        /// Name or id of a voter [default: the most up-to-date voter]
        #[arg(add = crate::complete::targets())]
        target: Option<String>,
    },
}

/// `cvlanctl cluster add`
#[derive(Args)]
#[command(after_help = "\
The token is shown only once. -o name prints just the token:
  T=$(cvlanctl cluster add m2 -o name)
  ssh m2 chmod 600 /etc/cvlan/api.env
  echo \"CVLAN_JOIN_TOKEN=$T\" | ssh m2 tee -a /etc/cvlan/api.env >/dev/null
  ssh m2 systemctl restart cvlan-api
On m2, api.env sets the listen addresses and the addresses advertised to users, machines and \
cluster members (docs/cluster.md).")]
pub struct Add {
    /// Name of the new controller, unique in the cluster
    name: String,
    /// Lifetime of the join token: 60s to 7d
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_seconds)]
    expires: u64,
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        match self {
            Self::Ca(verb) => return verb.run(global).await,
            Self::Key(verb) => return verb.run(global).await,
            _ => {}
        }
        // Validate the column selection before making any change.
        NOUN.selected_columns(global)?;
        let (mut client, none) = (Client::open(global)?, Names::default());
        match self {
            Self::Status => {
                let mut body = client.get("/cluster/members").await?;
                let items = match body.get_mut("items").map(Value::take) {
                    Some(Value::Array(items)) => items,
                    Some(_) | None => Vec::new(),
                };
                client.save_member_urls(&items)?;
                NOUN.list(global, items, &none)?;
                let warnings = body.get("warnings").and_then(Value::as_array);
                for warning in warnings.into_iter().flatten().filter_map(Value::as_str) {
                    print_message(&format!("warning: {warning}"));
                }
                Ok(())
            }
            Self::Ca(verb) => verb.run(global).await,
            Self::Key(verb) => verb.run(global).await,
            Self::Backup(backup) => backup.run(client, global).await,
            Self::Add(add) => add.run(client, global).await,
            Self::Remove(DeleteArgs { target, yes }) => {
                let item = find_for_delete(&mut client, &NOUN, "", &target, yes).await?;
                let name = NOUN.name_of(&item);
                confirm(
                    &format!("permanently remove member {name} ({})", text(&item, "address")),
                    yes,
                )?;
                client
                    .delete(&format!("/cluster/members/{}", segment(&text(&item, "id"))?))
                    .await?;
                print_message(&format!(
                    "removed member {name}; its --data-dir can no longer be used"
                ));
                Ok(())
            }
            Self::Promote(Target { target }) => {
                let id = text(&find_exact(&mut client, &NOUN, "", &target).await?, "id");
                let path = format!("/cluster/members/{}/promote", segment(&id)?);
                NOUN.row(global, &client.post(&path, None).await?, &none)
            }
            Self::Transfer { target } => {
                let to = match target {
                    Some(target) => text(&find_exact(&mut client, &NOUN, "", &target).await?, "id"),
                    None => String::new(),
                };
                // Known limit: without a target, a retried request may transfer leadership twice.
                let leader =
                    client.post("/cluster/transfer-leader", Some(json!({"to": to}))).await?;
                NOUN.row(global, &leader, &none)
            }
        }
    }
}

/// Returns true if HOST:PORT is a loopback address.
fn is_loopback(address: &str) -> bool {
    ["127.", "[::1]", "localhost:"].iter().any(|prefix| address.starts_with(prefix))
}

impl Add {
    async fn run(self, mut client: Client, global: &Global) -> Result<(), Failure> {
        let body = json!({"name": self.name, "expiresInSeconds": self.expires.to_string()});
        let created = client.post("/cluster/members", Some(body)).await?;
        let token = text(&created, "joinToken");
        if token.is_empty() {
            return Err(secret_lost("cvlanctl cluster remove", created.get("member")));
        }
        match global.output {
            Format::Name => lines([token]),
            Format::Json | Format::Yaml => document(global.output, &created),
            Format::Table | Format::Wide => {
                let addresses =
                    join_token_parse(&token).map(|claims| claims.addresses).unwrap_or_default();
                if addresses.iter().all(|address| is_loopback(address)) {
                    print_message(
                        "warning: all cluster members advertise a loopback address; first start \
                         one with --cluster-listen 0.0.0.0:8445 --advertise-cluster HOST:8445, \
                         or specify it with --join",
                    );
                }
                print_message(&format!(
                    "member {} may join until {}. Its token grants access to the cluster and is \
                     shown only once.\nRun this on its host, where HOST is the address at which \
                     users, machines and the other members reach it:\n",
                    self.name,
                    created.get("member").map(|m| time(m, "expiresAt")).unwrap_or_default(),
                ));
                lines([
                    format!("CVLAN_JOIN_TOKEN={token} \\"),
                    "  cvlan-api --data-dir /var/lib/cvlan-api \\".to_owned(),
                    "  --listen 0.0.0.0:8443 --node-listen 0.0.0.0:8444 --cluster-listen 0.0.0.0:8445 \\".to_owned(),
                    "  --advertise-api https://HOST:8443 --advertise-node https://HOST:8444 \\".to_owned(),
                    "  --advertise-cluster HOST:8445".to_owned(),
                ])?;
                print_message(
                    "\nWith the cvlan-controller package, as root: CVLAN_JOIN_TOKEN=… cvlan-api setup HOST",
                );
                Ok(())
            }
        }
    }
}
