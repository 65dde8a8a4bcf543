//! `cvlanctl api-key …`: manages tenant and cluster API keys for scripts.

use crate::Global;
use crate::api::client::Client;
use crate::api::path::Query;
use crate::api::resource::{Resource, resource};
use crate::api::target::{DeleteArgs, Target};
use crate::commands::revocation::{Creator, Revoke};
use crate::commands::role::Role;
use crate::commands::tenant::Filter;
use crate::commands::token::{creator, parse_seconds};
use crate::failure::{Failure, secret_lost};
use crate::output::cell::Cell;
use crate::output::noun::{Noun, columns};
use crate::output::print::{Format, document, lines, print_message};
use clap::{Args, Subcommand, ValueEnum};
use cvlan_operations::{ApiKeyCreate, ApiKeyList};
use cvlan_proto::StringList;
use cvlan_proto::v1::{ApiKey, ApiKeyCreateRequest};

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
    /// Limit access to this part of the role's permissions: network, users, flows, or provision:PROVIDER for SCIM
    /// and `user sync`; repeatable [default: all permissions of the role]
    #[arg(long, value_name = "SCOPE", value_delimiter = ',', requires = "role")]
    scope: Vec<String>,
}

impl Scopes {
    /// Warns if the key could create administrators.
    pub fn for_role(&self, role: &str) -> Option<StringList> {
        if self.scope.is_empty() && role == "tenantadmin" {
            print_message(
                "warning: without --scope, a credential with the role tenantadmin can create \
                 administrators, who keep their access after this credential is deleted; most \
                 scripts need only --scope network",
            );
        }
        (!self.scope.is_empty()).then(|| self.scope.clone().into())
    }
}

fn maker(key: &ApiKey) -> String {
    let maker = key.created_by.as_ref();
    let is_offboarded = key.creator_offboarded.is_some() && !maker.is_some_and(|it| it.deleted);
    if is_offboarded { format!("{} (offboarded)", creator(maker)) } else { creator(maker) }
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
    /// `None` for the keys of the cluster.
    async fn tenant(
        &self,
        client: &mut Client,
        global: &Global,
    ) -> Result<Option<String>, Failure> {
        if self.global { Ok(None) } else { client.select_tenant(global).await.map(Some) }
    }
}

fn expiry(key: &ApiKey) -> String {
    if key.trust.is_some() { "never (trust)".to_owned() } else { key.expires_at.cell() }
}

/// Table layout of API keys.
pub const NOUN: Noun<ApiKey> = Noun {
    plural: "API keys",
    key: |key| key.name.clone(),
    columns: columns! { |key|
        "name": key.name,
        "role": key.role,
        "status": key.status,
        "expires": expiry(key),
        "used": key.last_used_at,
        "maker": maker(key),
        "created" wide: key.created_at,
        "tenant" wide: key.tenant_id,
        "revision" wide: key.revision,
        "id" wide: key.id,
        "scopes" wide: key.scopes,
    },
};

resource!(ApiKey, "api-key", ApiKeyList, ApiKeyGet);

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // Validate the column selection before making any change.
        NOUN.selected_columns(global)?;
        let client = &mut Client::open(global)?;
        let (Self::Create(Create { whose, .. })
        | Self::List { whose, .. }
        | Self::Get { whose, .. }
        | Self::Delete { whose, .. }) = &self;
        let tenant = whose.tenant(client, global).await?;
        let t = tenant.as_deref();

        match self {
            Self::Create(create) => create.run(client, global, t).await,
            Self::List { filter, status, .. } => {
                let list = filter.apply(ApiKeyList { t }).query("status", status.map(Status::name));
                NOUN.list(global, client.list(list, filter.limit).await?)
            }
            Self::Get { target, .. } => ApiKey::print_one(client, global, t, &target).await,
            Self::Delete { delete, revoke, .. } => {
                let key = ApiKey::find_for_delete(client, t, &delete).await?;
                let question = format!("delete API key {} ({})", key.name, key.role);
                let done = format!("deleted API key {}; all controllers now reject it", key.name);
                let creator = Creator::api_key(client, global, t, (&key.id, &key.name));
                creator.delete((&question, &done), (revoke, delete.yes)).await
            }
        }
    }
}

impl Create {
    async fn run(
        self,
        client: &mut Client,
        global: &Global,
        t: Option<&str>,
    ) -> Result<(), Failure> {
        let Self { name, role, scopes, expires, whose } = self;
        let role = role.name();
        let request = ApiKeyCreateRequest {
            name: name.clone(),
            role: role.to_owned(),
            expires_in_seconds: expires,
            scopes: scopes.for_role(role),
        };
        let created = client.call(ApiKeyCreate { t }, &request).await?;
        let secret = created.message.secret;
        let key = created.message.api_key.unwrap_or_default();
        if secret.is_empty() {
            let flag = if whose.global { " --global" } else { "" };
            return Err(secret_lost(&format!("cvlanctl api-key delete{flag}"), &key.id));
        }
        match global.output {
            Format::Name => lines([secret]),
            Format::Json | Format::Yaml => document(global.output, &created.json),
            Format::Table | Format::Wide => {
                let until = key.expires_at.cell();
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
