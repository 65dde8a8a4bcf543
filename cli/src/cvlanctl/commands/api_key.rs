//! `cvlanctl api-key …`: manages tenant and cluster API keys for scripts.

use crate::Global;
use crate::api::client::Client;
use crate::api::target::{DeleteArgs, Target, find, find_for_delete};
use crate::commands::revocation::{Creator, Revoke};
use crate::commands::tenant::Filter;
use crate::commands::token::{creator, parse_seconds};
use crate::commands::user::Role;
use crate::failure::{Failure, secret_lost};
use crate::output::print::{
    Column, Format, Names, Noun, document, lines, print_message, text, time,
};
use clap::{Args, Subcommand, ValueEnum};
use cvlan_proto::StringList;
use cvlan_proto::v1::ApiKeyCreateRequest;
use serde_json::{Value, json};

/// API key subcommands.
#[derive(Subcommand)]
pub enum Verb {
    /// Create an API key: cvlanctl api-key create ci --role member --expires 90d
    Create(Create),
    /// List the API keys of a tenant, with their last use
    List {
        #[command(flatten)]
        filter: Filter,
        /// Show only keys with this status
        #[arg(long, value_enum)]
        status: Option<Status>,
        #[command(flatten)]
        whose: KeyScope,
    },
    /// Show all fields of one API key, except its secret
    Get {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        whose: KeyScope,
    },
    /// Delete an API key; all controllers reject it immediately. Lists the users, keys, tokens and
    /// nodes that it created
    Delete {
        #[command(flatten)]
        delete: DeleteArgs,
        #[command(flatten)]
        revoke: Revoke,
        #[command(flatten)]
        whose: KeyScope,
    },
}

/// `cvlanctl api-key create`
#[derive(Args)]
#[command(after_help = "\
Examples:
  cvlanctl -t acme api-key create ci --role member --expires 90d
  cvlanctl api-key create scim --role tenantadmin --scope provision:corp
  cvlanctl api-key create audit --global --role auditor -o name > audit.key

The key is shown only once. In a script:
  export CVLAN_API_KEY=cvk_…
  cvlanctl login https://c.example:8443 --ca-pin sha256:…
  cvlanctl node list

Other programs send it in the X-API-Key header, or as Authorization: Bearer.")]
pub struct Create {
    /// Name of the key, unique in its tenant: a-z, 0-9 and -
    name: String,
    /// Role granted to the key
    #[arg(long, value_enum)]
    role: Role,
    #[command(flatten)]
    scopes: Scopes,
    /// Lifetime of the key, at most a year: 12h, 7d, 90d
    #[arg(long, value_name = "TIME", default_value = "90d", value_parser = parse_seconds)]
    expires: u64,
    #[command(flatten)]
    whose: KeyScope,
}

/// The scopes of a new key or trust.
#[derive(Args)]
pub struct Scopes {
    /// Limit the role: network, users, or provision:PROVIDER for SCIM and `user sync`; repeatable [default: the whole role]
    #[arg(long, value_name = "SCOPE", value_delimiter = ',', requires = "role")]
    scope: Vec<String>,
}

impl Scopes {
    /// Warns if the key could create administrators.
    pub fn for_role(&self, role: &str) -> Option<StringList> {
        if self.scope.is_empty() && role == "tenantadmin" {
            print_message(
                "warning: without --scope, its holder can create administrators who outlive it; most scripts need only --scope network",
            );
        }
        (!self.scope.is_empty()).then(|| self.scope.clone().into())
    }
}

fn maker(key: &Value) -> String {
    let is_deleted = key.pointer("/createdBy/deleted") == Some(&Value::Bool(true));
    if key.get("creatorOffboarded").is_some() && !is_deleted {
        format!("{} (offboarded)", creator(key))
    } else {
        creator(key)
    }
}

/// Status of an API key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Status {
    /// The key is valid
    Active,
    /// The key has expired
    Expired,
}

impl Status {
    fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Expired => "expired",
        }
    }
}

/// Selects tenant or cluster scope.
#[derive(Args)]
pub struct KeyScope {
    /// The key belongs to the cluster, not to a tenant
    #[arg(long)]
    global: bool,
}

impl KeyScope {
    /// Returns the API path prefix for keys in this scope.
    async fn path_prefix(&self, client: &mut Client, global: &Global) -> Result<String, Failure> {
        if self.global { Ok(String::new()) } else { client.tenant_path(global).await }
    }
}

fn expiry(key: &Value) -> String {
    if key.get("trust").is_some() { "never (trust)".to_owned() } else { time(key, "expiresAt") }
}

/// Table layout of API keys.
pub const NOUN: Noun = Noun {
    name: "api-key",
    path: "api-keys",
    key: "name",
    columns: &[
        Column { name: "name", wide: false, value: |i, _| text(i, "name") },
        Column { name: "role", wide: false, value: |i, _| text(i, "role") },
        Column { name: "status", wide: false, value: |i, _| text(i, "status") },
        Column { name: "expires", wide: false, value: |i, _| expiry(i) },
        Column { name: "used", wide: false, value: |i, _| time(i, "lastUsedAt") },
        Column { name: "maker", wide: false, value: |i, _| maker(i) },
        Column { name: "created", wide: true, value: |i, _| time(i, "createdAt") },
        Column { name: "tenant", wide: true, value: |i, _| text(i, "tenantId") },
        Column { name: "revision", wide: true, value: |i, _| text(i, "revision") },
        Column { name: "id", wide: true, value: |i, _| text(i, "id") },
        Column { name: "scopes", wide: true, value: |i, _| text(i, "scopes") },
    ],
};

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // Validate the column selection before making any change.
        NOUN.selected_columns(global)?;
        let (mut client, none) = (Client::open(global)?, Names::default());
        match self {
            Self::Create(create) => create.run(client, global).await,
            Self::List { filter, status, whose } => {
                let tenant_path = whose.path_prefix(&mut client, global).await?;
                let query = filter.query(&[("status", status.map(Status::name))]);
                let items =
                    client.list(&format!("{tenant_path}/api-keys{query}"), filter.limit).await?;
                NOUN.list(global, items, &none)
            }
            Self::Get { target, whose } => {
                let tenant_path = whose.path_prefix(&mut client, global).await?;
                NOUN.print_details(
                    global,
                    &find(&mut client, &NOUN, &tenant_path, &target.target).await?,
                    &none,
                )
            }
            Self::Delete { delete: DeleteArgs { target, yes }, revoke, whose } => {
                let tenant_path = whose.path_prefix(&mut client, global).await?;
                let item = find_for_delete(&mut client, &NOUN, &tenant_path, &target, yes).await?;
                let name = NOUN.name_of(&item);
                let question = format!("delete API key {name} ({})", text(&item, "role"));
                let done = format!("deleted API key {name}; all controllers now reject it");
                let creator = Creator::new(&tenant_path, NOUN.path, &item)?;
                creator.delete(&mut client, global, (&question, &done), (revoke, yes)).await
            }
        }
    }
}

impl Create {
    async fn run(self, mut client: Client, global: &Global) -> Result<(), Failure> {
        let Self { name, role, scopes, expires, whose } = self;
        let (tenant_path, role) = (whose.path_prefix(&mut client, global).await?, role.name());
        let body = json!(ApiKeyCreateRequest {
            name: name.clone(),
            role: role.to_owned(),
            expires_in_seconds: expires,
            scopes: scopes.for_role(role)
        });
        let created = client.post(&format!("{tenant_path}/api-keys"), Some(body)).await?;
        let secret = text(&created, "secret");
        let key = created.get("apiKey").unwrap_or(&Value::Null);
        if secret.is_empty() {
            let flag = if whose.global { " --global" } else { "" };
            return Err(secret_lost(&format!("cvlanctl api-key delete{flag}"), Some(key)));
        }
        match global.output {
            Format::Name => lines([secret]),
            Format::Json | Format::Yaml => document(global.output, &created),
            Format::Table | Format::Wide => {
                let until = time(key, "expiresAt");
                print_message(&format!(
                    "API key {name} ({role}) is valid until {until}. It is shown only once.\nIn \
                     a script:\n"
                ));
                let (url, pin) = (&client.context.url, &client.context.ca_pin);
                lines([
                    format!("export CVLAN_API_KEY={secret}"),
                    format!("cvlanctl login {url} --ca-pin {pin}"),
                ])?;
                print_message(&format!(
                    "\nInstead of the login:\nexport CVLAN_URL={url} CVLAN_CA_PIN={pin}"
                ));
                Ok(())
            }
        }
    }
}
