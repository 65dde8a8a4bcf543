//! `cvlanctl token …`

mod admitted;
pub mod install;
pub mod refusal;

use crate::Global;
use crate::api::client::{Client, segment};
pub use crate::clock::parse_seconds;
use crate::commands::cvlan;
use crate::complete::{cvlans, nodes};
use crate::failure::{Failure, secret_lost};

use crate::api::target::{DeleteArgs, Target, find, find_for_delete, find_only};
use crate::commands::tenant::Filter;
use crate::output::print::{
    Column, Format, Noun, document, lines, number, print_message, text, time,
};
use crate::output::prompt::confirm;
use clap::{Args, Subcommand, ValueEnum};
use cvlan_core::id::TokenId;
use cvlan_core::name::plural;
use cvlan_core::token::token_parse;
use serde_json::{Value, json};
use std::net::IpAddr;

/// Default lifetime of the token in an install command.
const INSTALL_EXPIRES_S: u64 = 24 * 3600;

#[derive(Subcommand)]
pub enum Verb {
    /// Create a token: cvlanctl token create --cvlan office --expires 24h --max-uses 10
    Create(Create),
    /// List the tokens of a tenant, without their secrets
    List {
        #[command(flatten)]
        filter: Filter,
        /// Show only tokens for this CVLAN
        #[arg(long, value_name = "CVLAN", add = cvlans())]
        cvlan: Option<String>,
        /// Show only tokens with this status
        #[arg(long, value_enum)]
        status: Option<Status>,
    },
    /// Show the details of a token, except its secret, and the node that it admitted
    Get(Target),
    /// Delete a token, so that no more machines can enrol with it; enrolled nodes are not affected
    Delete(DeleteArgs),
}

/// `cvlanctl token create`
#[derive(Args)]
#[command(after_help = "\
Examples:
  cvlanctl token create --install --expires 24h  print the install command
  cvlanctl token create --expires 30d --max-uses 1000 --ephemeral --tag ci
                                                 for CI jobs and pods
  cvlanctl token create --expires 1h --node web  rebuild the server web
  cvlanctl token create --expires 1h --node dns --address 10.64.0.53

With --node, the machine gets that name. If the node exists, the machine replaces it on enrolment, \
and keeps its addresses, tags, groups, routes and rules. The old machine is disconnected for good.

The secret is shown only once. -o name prints just the secret:
  cvlanctl token create --cvlan office --expires 1h -o name |
    ssh web-1 cvlan-ctrl --token-file /dev/stdin")]
pub struct Create {
    /// The CVLAN that machines enrol in; optional if there is only one
    #[arg(long, value_name = "CVLAN", add = cvlans())]
    cvlan: Option<String>,
    /// Lifetime of the token: 90s, 30m, 24h, 7d, 1d12h [default with --install: 24h]
    #[arg(long, value_name = "TIME", value_parser = parse_seconds, required_unless_present = "install")]
    expires: Option<u64>,
    /// Maximum number of machines that can enrol with the token
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    max_uses: u32,
    /// Tag to apply to the enrolled machines; repeat the option for more
    #[arg(long = "tag", value_name = "TAG")]
    tags: Vec<String>,
    /// Remove each node when its machine leaves, or after 10 minutes offline (the controller's
    /// --ephemeral-timeout)
    #[arg(long)]
    ephemeral: bool,
    /// Name of the machine's node; an existing node of this name is replaced. For a single use
    #[arg(long, value_name = "NAME", add = nodes())]
    node: Option<String>,
    /// An unused IPv4 or IPv6 address in the CVLAN, reserved for the machine. For a single use
    #[arg(long, value_name = "IP")]
    address: Option<IpAddr>,
    /// Print a command that installs CVLAN on a machine and enrols it
    #[arg(long)]
    install: bool,
    /// Description of the token's purpose
    #[arg(long, value_name = "TEXT")]
    note: Option<String>,
}

/// Status of a registration token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Status {
    /// Machines can enrol with the token
    Active,
    /// The token has expired
    Expired,
    /// The token has reached its maximum number of uses
    #[value(name = "used_up", alias = "used-up")]
    UsedUp,
    /// The token's CVLAN has been deleted, so it cannot be used
    #[value(name = "cvlan_deleted", alias = "cvlan-deleted")]
    CvlanDeleted,
}

impl Status {
    fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Expired => "expired",
            Self::UsedUp => "used_up",
            Self::CvlanDeleted => "cvlan_deleted",
        }
    }
}

/// Table columns of a token.
pub const NOUN: Noun = Noun {
    name: "token",
    path: "tokens",
    key: "id",
    columns: &[
        Column { name: "id", wide: false, value: |i, _| text(i, "id") },
        Column { name: "cvlan", wide: false, value: |i, n| n.name(&text(i, "cvlanId")) },
        Column { name: "status", wide: false, value: |i, _| text(i, "status") },
        Column {
            name: "uses",
            wide: false,
            value: |i, _| format!("{}/{}", number(i, "uses"), number(i, "maxUses")),
        },
        Column { name: "expires", wide: false, value: |i, _| time(i, "expiresAt") },
        Column { name: "maker", wide: false, value: |i, _| creator(i) },
        Column { name: "tags", wide: false, value: |i, _| text(i, "tags") },
        Column { name: "note", wide: false, value: |i, _| text(i, "note") },
        Column { name: "created", wide: true, value: |i, _| time(i, "createdAt") },
        Column { name: "revision", wide: true, value: |i, _| text(i, "revision") },
        Column { name: "ephemeral", wide: true, value: |i, _| text(i, "ephemeral") },
        Column { name: "node", wide: true, value: |i, _| text(i, "node") },
        Column { name: "address", wide: true, value: |i, _| text(i, "address") },
        Column { name: "replaces", wide: true, value: |i, n| n.name(&text(i, "replacesId")) },
        Column { name: "admitted", wide: true, value: |i, n| n.name(&text(i, "nodeId")) },
    ],
};

/// Returns the name of the user or API key that created a resource.
pub fn creator(resource: &Value) -> String {
    let creator = resource.get("createdBy").unwrap_or(&Value::Null);
    let name = Some(text(creator, "name")).filter(|name| !name.is_empty());
    let name = name.unwrap_or_else(|| text(creator, "id"));
    let name = if creator["kind"] == "api_key" { format!("API key {name}") } else { name };
    if creator["deleted"] == true { format!("{name} (deleted)") } else { name }
}

/// Resolves the token of a filter to its id. A full id also stands for a deleted token.
pub async fn id(
    client: &mut Client,
    tenant_path: &str,
    token: Option<String>,
) -> Result<Option<String>, Failure> {
    match token {
        // A secret must not reach a URL, which proxies log.
        Some(token) if token_parse(&token).is_ok() => {
            Err(Failure::usage("--token takes the id of a token, not its secret")
                .hint("`cvlanctl token list` shows the ids"))
        }
        Some(prefix) if prefix.parse::<TokenId>().is_err() => {
            Ok(Some(text(&find(client, &NOUN, tenant_path, &prefix).await?, "id")))
        }
        token => Ok(token),
    }
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // Validate --columns before making any change.
        NOUN.selected_columns(global)?;
        let mut client = Client::open(global)?;
        let tenant_path = client.tenant_path(global).await?;
        match self {
            Self::Create(create) => create.run(client, global, &tenant_path).await,
            Self::List { filter, cvlan, status } => {
                let cvlan = cvlan::id(&mut client, &tenant_path, cvlan).await?;
                let query = filter
                    .query(&[("cvlan", cvlan.as_deref()), ("status", status.map(Status::name))]);
                let items =
                    client.list(&format!("{tenant_path}/tokens{query}"), filter.limit).await?;
                let names = cvlan::names(&mut client, global, &tenant_path).await?;
                NOUN.list(global, cvlan::add_names(items, &names), &names)
            }
            Self::Get(Target { target }) => {
                let item = find(&mut client, &NOUN, &tenant_path, &target).await?;
                let names = admitted::names(&mut client, &tenant_path, &item).await?;
                NOUN.print_details(global, &cvlan::add_name(item, &names), &names)
            }
            Self::Delete(DeleteArgs { target, yes }) => {
                let item = find_for_delete(&mut client, &NOUN, &tenant_path, &target, yes).await?;
                let id = NOUN.name_of(&item);
                confirm(&format!("delete token {id}"), yes)?;
                client.delete(&format!("{tenant_path}/tokens/{}", segment(&id)?)).await?;
                print_message(&format!(
                    "deleted token {id}; nodes enrolled with it are not affected"
                ));
                Ok(())
            }
        }
    }
}

impl Create {
    async fn run(
        self,
        mut client: Client,
        global: &Global,
        tenant_path: &str,
    ) -> Result<(), Failure> {
        let cvlan = match self.cvlan {
            Some(cvlan) => cvlan,
            None => cvlan::NOUN.name_of(
                &find_only(&mut client, &cvlan::NOUN, tenant_path, "--cvlan CVLAN").await?,
            ),
        };
        // Fetch the script first, so that a failure leaves no unused token behind.
        let script = match self.install {
            true => Some(install::script(&mut client).await?),
            false => None,
        };
        let expires = self.expires.unwrap_or(INSTALL_EXPIRES_S);
        let mut body = json!({
            "cvlan": cvlan, "maxUses": self.max_uses, "expiresInSeconds": expires.to_string(),
            "tags": self.tags, "note": self.note.unwrap_or_default(),
        });
        let optional = [
            ("ephemeral", self.ephemeral.then_some(Value::from(true))),
            ("node", self.node.map(Value::from)),
            ("address", self.address.map(|address| address.to_string().into())),
        ];
        // Older controllers reject these fields.
        for (field, value) in optional {
            if let (Some(value), Some(fields)) = (value, body.as_object_mut()) {
                fields.insert(field.to_owned(), value);
            }
        }
        let created = match client.post(&format!("{tenant_path}/tokens"), Some(body)).await {
            Ok(created) => created,
            Err(failure) => {
                return Err(cvlan::explain_failure(&mut client, tenant_path, &cvlan, failure).await);
            }
        };
        for warning in created.get("warnings").and_then(Value::as_array).into_iter().flatten() {
            print_message(&format!("warning: {}", warning.as_str().unwrap_or_default()));
        }
        let token = created.get("token").unwrap_or(&Value::Null);
        if let Some(notice) = admitted::notice(token) {
            print_message(&notice);
        }
        let secret = text(&created, "secret");
        if secret.is_empty() {
            return Err(secret_lost("cvlanctl token delete", created.get("token")));
        }
        match global.output {
            Format::Name => lines([secret]),
            Format::Json | Format::Yaml => document(global.output, &created),
            Format::Table | Format::Wide => {
                print_message(&format!(
                    "created a token for {} in CVLAN {}, valid until {}. Its secret is shown \
                     only once.\nRun on each machine, as root:\n",
                    plural(self.max_uses as usize, "machine"),
                    cvlan,
                    created.get("token").map(|t| time(t, "expiresAt")).unwrap_or_default(),
                ));
                if let Some(script) = script {
                    lines([install::command(&script, &secret)?])?;
                    print_app_command(&created);
                    return Ok(());
                }
                lines([
                    "cvland &".to_owned(),
                    format!("echo {secret} | cvlan-ctrl --token-file /dev/stdin"),
                ])?;
                print_message(
                    "\nIf the cvlan package is installed, write the token to /etc/cvlan/token \
                     and restart cvlan-ctrl.",
                );
                print_app_command(&created);
                Ok(())
            }
        }
    }
}

/// Scripts run the standard output, so the alternative goes to standard error.
fn print_app_command(created: &Value) {
    if let Some(command) = created.get("appCommand").and_then(Value::as_str) {
        print_message(&format!(
            "\nOr join with the Tailscale app, on a system that trusts this server's certificate:\n\n{command}"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_require_units() {
        for (text, wanted) in [
            ("90s", Some(90)),
            ("30m", Some(1800)),
            ("24h", Some(86_400)),
            ("7d", Some(604_800)),
            ("1d12h", Some(129_600)),
            ("", None),
            ("0s", None),
            ("24", None),
            ("h", None),
            ("-1h", None),
            ("1.5h", None),
            ("1h30", None),
            ("99999999999999999999d", None),
            ("999999999999999999d", None),
        ] {
            assert_eq!(parse_seconds(text).ok(), wanted, "{text}");
        }
    }
}
