//! `cvlanctl token …`

mod admitted;
pub mod install;
pub mod refusal;

use crate::Global;
use crate::api::client::Client;
use crate::api::path::Query;
use crate::api::resource::{Resource, resource};
use crate::api::target::{DeleteArgs, Target};
pub use crate::clock::parse_seconds;
use crate::commands::cvlan;
use crate::commands::tenant::Filter;
use crate::complete::{cvlans, nodes};
use crate::failure::{Failure, secret_lost};
use crate::output::cell::Cell;
use crate::output::noun::{Noun, columns};
use crate::output::print::{Format, document, lines, print_message};
use crate::output::prompt::confirm;
use clap::{Args, Subcommand, ValueEnum};
use cvlan_core::id::TokenId;
use cvlan_core::name::plural;
use cvlan_core::token::token_parse;
use cvlan_operations::{TokenCreate, TokenDelete, TokenList};
use cvlan_proto::v1::{Maker, Token, TokenCreateRequest, TokenCreateResponse};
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
    /// Give the enrolling machine this node name, replacing any existing node of that name. Only for single-use
    /// tokens
    #[arg(long, value_name = "NAME", add = nodes())]
    node: Option<String>,
    /// Give the enrolling machine this unused IPv4 or IPv6 address of the CVLAN. Only for single-use tokens
    #[arg(long, value_name = "IP")]
    address: Option<IpAddr>,
    /// Print a command that installs CVLAN on a machine and enrols it
    #[arg(long)]
    install: bool,
    /// With --install, for laptops: keep the clients of the machine's hotspot out of the CVLAN
    #[arg(long, requires = "install")]
    forward_trusted_only: bool,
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
pub const NOUN: Noun<Token> = Noun {
    plural: "tokens",
    key: |token| token.id.clone(),
    columns: columns! { |token, names|
        "id": token.id,
        "cvlan": names.name(&token.cvlan_id),
        "status": token.status,
        "uses": format!("{}/{}", token.uses, token.max_uses),
        "expires": token.expires_at,
        "maker": creator(token.created_by.as_ref()),
        "tags": token.tags,
        "note": token.note,
        "created" wide: token.created_at,
        "revision" wide: token.revision,
        "ephemeral" wide: token.ephemeral,
        "node" wide: token.node,
        "address" wide: token.address,
        "replaces" wide: names.name(token.replaces_id()),
        "admitted" wide: names.name(token.node_id()),
    },
};

resource!(Token, "token", TokenList, TokenGet);

/// Returns the name of the user or API key that created a resource.
pub fn creator(creator: Option<&Maker>) -> String {
    let Some(creator) = creator else { return String::new() };
    let name = if creator.name.is_empty() { &creator.id } else { &creator.name };
    let name = if creator.kind == "api_key" { format!("API key {name}") } else { name.clone() };
    if creator.deleted { format!("{name} (deleted)") } else { name }
}

/// Resolves the token of a filter to its id. A full id also stands for a deleted token.
pub async fn id(
    client: &mut Client,
    t: &str,
    token: Option<String>,
) -> Result<Option<String>, Failure> {
    match token {
        // A secret must not reach a URL, which proxies log.
        Some(token) if token_parse(&token).is_ok() => {
            Err(Failure::usage("--token takes the id of a token, not its secret")
                .hint("`cvlanctl token list` shows the ids"))
        }
        Some(prefix) if prefix.parse::<TokenId>().is_err() => {
            Ok(Some(Token::find(client, t, &prefix).await?.message.id))
        }
        token => Ok(token),
    }
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // Validate --columns before making any change.
        NOUN.selected_columns(global)?;
        let client = &mut Client::open(global)?;
        let t = &*client.select_tenant(global).await?;
        match self {
            Self::Create(create) => create.run(client, global, t).await,
            Self::List { filter, cvlan, status } => {
                let cvlan = cvlan::id(client, t, cvlan).await?;
                let list = filter.apply(TokenList { t }).query("cvlan", cvlan.as_deref());
                let list = list.query("status", status.map(Status::name));
                let items = client.list(list, filter.limit).await?;
                let names = cvlan::names(client, global, t).await?;
                NOUN.list_with(global, cvlan::add_names(items, &names), &names)
            }
            Self::Get(Target { target }) => {
                let item = Token::find(client, t, &target).await?;
                let names = admitted::names(client, t, &item).await?;
                NOUN.print_details_with(global, &cvlan::add_name(item, &names), &names)
            }
            Self::Delete(args) => {
                let id = &Token::find_for_delete(client, t, &args).await?.id;
                confirm(&format!("delete token {id}"), args.yes)?;
                client.fetch(TokenDelete { t, token: id }).await?;
                print_message(&format!(
                    "deleted token {id}; nodes enrolled with it are not affected"
                ));
                Ok(())
            }
        }
    }
}

impl Create {
    async fn run(self, client: &mut Client, global: &Global, t: &str) -> Result<(), Failure> {
        let cvlan = cvlan::name_or_only(client, t, self.cvlan).await?;
        // Fetch the script first, so that a failure leaves no unused token behind.
        let script = match self.install {
            true => Some(install::script(client).await?),
            false => None,
        };
        let option = self.forward_trusted_only.then_some(install::FORWARD_TRUSTED_ONLY);
        if let Some((script, option)) = script.as_ref().zip(option) {
            if !matches!(global.output, Format::Table | Format::Wide) {
                let detail = format!("{option} is part of the install command, not of the token");
                return Err(Failure::usage(detail).hint("omit -o, which prints only the token"));
            }
            install::require_option(script, option)?;
        }
        let request = TokenCreateRequest {
            cvlan: cvlan.clone(),
            max_uses: self.max_uses,
            expires_in_seconds: self.expires.unwrap_or(INSTALL_EXPIRES_S),
            tags: self.tags,
            note: self.note.unwrap_or_default(),
            ephemeral: self.ephemeral.then_some(true),
            node: self.node,
            address: self.address.map(|address| address.to_string()),
        };
        let created = match client.call(TokenCreate { t }, &request).await {
            Ok(created) => created,
            Err(failure) => {
                return Err(cvlan::explain_failure(client, t, &cvlan, failure).await);
            }
        };
        for warning in &created.warnings {
            print_message(&format!("warning: {warning}"));
        }
        let token = created.token.clone().unwrap_or_default();
        if let Some(notice) = admitted::notice(&token) {
            print_message(&notice);
        }
        let secret = created.secret.clone();
        if secret.is_empty() {
            return Err(secret_lost("cvlanctl token delete", &token.id));
        }
        match global.output {
            Format::Name => lines([secret]),
            Format::Json | Format::Yaml => document(global.output, &created.json),
            Format::Table | Format::Wide => {
                print_message(&format!(
                    "created a token for {} in CVLAN {}, valid until {}. Its secret is shown \
                     only once.\nRun on each machine, as root:\n",
                    plural(self.max_uses as usize, "machine"),
                    cvlan,
                    token.expires_at.cell(),
                ));
                if let Some(script) = script {
                    let command = install::command(&script, &secret)?;
                    // The Tailscale app has no such option, so it is no alternative then.
                    if let Some(option) = option {
                        return lines([format!("{command} {option}")]);
                    }
                    lines([command])?;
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
fn print_app_command(created: &TokenCreateResponse) {
    if let Some(command) = &created.app_command {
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
