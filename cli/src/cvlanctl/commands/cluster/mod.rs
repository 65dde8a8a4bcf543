//! `cvlanctl cluster …`: manages cluster members and leadership.

pub mod backup;
pub mod ca;
pub mod key;
pub mod member;
pub mod relay;

use crate::Global;
use crate::api::client::Client;
use crate::api::resource::Resource;
use crate::api::target::{DeleteArgs, Target};
use crate::clock::parse_seconds;
use crate::commands::cluster::member::NOUN;
use crate::failure::{Failure, secret_lost};
use crate::output::cell::Cell;
use crate::output::print::{Format, document, lines, print_message};
use crate::output::prompt::confirm;
use clap::builder::BoolishValueParser;
use clap::{Args, Subcommand};
use cvlan_core::member::join_token_parse;
use cvlan_operations::{
    ClusterReadmit, LeaderTransfer, MemberCreate, MemberDelete, MemberList, MemberPromote,
    MemberUpdate,
};
use cvlan_proto::v1::{
    LeaderTransferRequest, Member, MemberAddRequest, MemberUpdateRequest, ReadmitRequest,
};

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
    /// Keep a learner from being promoted, or allow its promotion
    Update {
        /// Name or id of the controller
        #[arg(add = crate::complete::targets())]
        target: String,
        /// Whether it stays a learner, without a vote or the cluster's keys
        #[arg(long, value_name = "on|off", required = true, value_parser = BoolishValueParser::new(), hide_possible_values = true)]
        permanent_learner: Option<bool>,
    },
    /// Remove a controller permanently; rejected if too few voters would remain
    #[command(after_help = "\
To replace a failed cluster member:
  cvlanctl cluster remove m2
  cvlanctl cluster add m2  and start it with an empty --data-dir
A removed member that is still running shuts down. Its id is never reused.")]
    Remove(DeleteArgs),
    /// Promote a learner to voter now. The cluster does this by itself whenever it can reach 3 or 5 voters
    Promote(Target),
    /// Let a machine, vrouter or controller return whose certificate was too old before the upgrade to 0.6
    #[command(after_help = "\
Earlier versions refused a certificate for good a week after its expiry, and an upgrade does not undo that. \
Before you use --all, disable or delete the machines that were lost.")]
    Readmit {
        /// Name or id of the machine, vrouter or controller
        #[arg(required_unless_present = "all")]
        name: Option<String>,
        /// Readmit all of them, in every tenant
        #[arg(long, conflicts_with = "name")]
        all: bool,
    },
    /// Rotate the certificate authority, whose key every voter holds
    #[command(subcommand)]
    Ca(ca::Verb),
    /// Rotate the cluster key, which encrypts the secrets in the log
    #[command(subcommand)]
    Key(key::Verb),
    /// Manage stand-alone UDP relays, which store nothing
    #[command(subcommand)]
    Relay(relay::Verb),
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
    /// Never promote it, so that it does not vote or receive the cluster's keys
    #[arg(long)]
    permanent_learner: bool,
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        match self {
            Self::Ca(verb) => return verb.run(global).await,
            Self::Key(verb) => return verb.run(global).await,
            Self::Relay(verb) => return verb.run(global).await,
            _ => {}
        }
        // Validate the column selection before making any change.
        NOUN.selected_columns(global)?;
        let client = &mut Client::open(global)?;
        match self {
            Self::Status => {
                let list = client.fetch(MemberList).await?;
                client.save_member_urls(&list.items)?;
                NOUN.list(global, list.each(&list.items, "items"))?;
                for relay in list.relays.iter().flat_map(|relays| &relays.items) {
                    print_message(&format!("relay {}", relay::status_line(relay)));
                }
                for warning in &list.warnings {
                    print_message(&format!("warning: {warning}"));
                }
                Ok(())
            }
            Self::Ca(verb) => verb.run(global).await,
            Self::Key(verb) => verb.run(global).await,
            Self::Relay(verb) => verb.run(global).await,
            Self::Backup(backup) => backup.run(client, global).await,
            Self::Add(add) => add.run(client, global).await,
            Self::Remove(args) => {
                let Member { id, name, address, .. } =
                    Member::find_for_delete(client, None, &args).await?.message;
                confirm(&format!("permanently remove member {name} ({address})"), args.yes)?;
                client.fetch(MemberDelete { member: id.to_string() }).await?;
                print_message(&format!(
                    "removed member {name}; its --data-dir can no longer be used"
                ));
                Ok(())
            }
            Self::Readmit { name, all } => {
                let request = ReadmitRequest { name: name.clone().unwrap_or_default(), all };
                client.call(ClusterReadmit, &request).await?;
                let subject = name.as_deref().unwrap_or("every machine, vrouter and controller");
                print_message(&format!(
                    "{subject} may renew its certificate, unless it is disabled"
                ));
                Ok(())
            }
            Self::Update { target, permanent_learner } => {
                let member = Member::find_exact(client, None, &target).await?.id();
                let request = MemberUpdateRequest { permanent_learner };
                NOUN.row(global, &client.call(MemberUpdate { member }, &request).await?)
            }
            Self::Promote(Target { target }) => {
                let member = Member::find_exact(client, None, &target).await?.id();
                NOUN.row(global, &client.fetch(MemberPromote { member }).await?)
            }
            Self::Transfer { target } => {
                let to = match target {
                    Some(target) => Member::find_exact(client, None, &target).await?.id(),
                    None => String::new(),
                };
                // Known limit: without a target, a retried request may transfer leadership twice.
                NOUN.row(global, &client.call(LeaderTransfer, &LeaderTransferRequest { to }).await?)
            }
        }
    }
}

/// Returns true if HOST:PORT is a loopback address.
fn is_loopback(address: &str) -> bool {
    ["127.", "[::1]", "localhost:"].iter().any(|prefix| address.starts_with(prefix))
}

impl Add {
    async fn run(self, client: &mut Client, global: &Global) -> Result<(), Failure> {
        let request = MemberAddRequest {
            name: self.name,
            expires_in_seconds: self.expires,
            permanent_learner: self.permanent_learner.then_some(true),
        };
        let created = client.call(MemberCreate, &request).await?;
        let token = created.message.join_token;
        let member = created.message.member.unwrap_or_default();
        if token.is_empty() {
            return Err(secret_lost("cvlanctl cluster remove", &member.id()));
        }
        match global.output {
            Format::Name => lines([token]),
            Format::Json | Format::Yaml => document(global.output, &created.json),
            Format::Table | Format::Wide => {
                let addresses =
                    join_token_parse(&token).map(|claims| claims.addresses).unwrap_or_default();
                if addresses.iter().all(|address| is_loopback(address)) {
                    print_message(
                        "warning: all cluster members advertise a loopback address, which other \
                         hosts cannot reach; first restart a member with --cluster-listen \
                         0.0.0.0:8445 --advertise-cluster HOST:8445, or give the new member a \
                         reachable address with --join",
                    );
                }
                print_message(&format!(
                    "member {} may join until {}. Its token grants access to the cluster and is \
                     shown only once.\nRun this on its host, where HOST is the address at which \
                     users, machines and the other members reach it:\n",
                    request.name,
                    member.expires_at.cell(),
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
