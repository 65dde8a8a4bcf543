//! `cvlanctl trust …`: lets CI jobs authenticate with their own OIDC tokens.

use crate::Global;
use crate::api::client::Client;
use crate::api::context_store::{Context, validate_url};
use crate::api::resource::{Resource, resource};
use crate::api::target::{DeleteArgs, Target};
use crate::clock::now_s;
use crate::commands::api_key::Scopes;
use crate::commands::revocation::{Creator, Revoke};
use crate::commands::role::Role;
use crate::commands::token::creator;
use crate::failure::Failure;
use crate::file::read_text;
use crate::output::noun::{Noun, columns};
use crate::output::print::{lines, print_message};
use clap::{Args, Subcommand};
use cvlan_operations::{AccountGet, AuthExchange, TrustCreate};
use cvlan_proto::v1::{ExchangeRequest, ExchangeResponse, Trust, TrustCreateRequest, User};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Trust subcommands.
#[derive(Subcommand)]
pub enum Verb {
    /// Create a trust, which admits the CI jobs whose OIDC tokens have the given issuer and claims
    Create(Box<Create>),
    /// List the trusts of a tenant, with their last use
    List,
    /// Show all fields of one trust, including the audience that jobs must request
    Show(Target),
    /// Delete a trust, which ends its sessions. Lists the tokens and nodes that it created
    Delete {
        #[command(flatten)]
        delete: DeleteArgs,
        #[command(flatten)]
        revoke: Revoke,
    },
    /// In a job: exchange its OIDC token, and print the registration token or access token
    #[command(after_help = "\
Example:
  cvlanctl -t acme trust exchange runners --oidc-token-file job.jwt \\
    --url https://c.example:8443 --ca-pin sha256:…

For a session in cvlanctl, use `cvlanctl login --trust` instead.")]
    Exchange {
        /// Name of the trust
        name: String,
        /// File with the CI job's OIDC token; - for stdin
        #[arg(long, value_name = "FILE")]
        oidc_token_file: PathBuf,
        /// https://HOST:PORT of the controller [default: from the context]
        #[arg(long, requires = "ca_pin")]
        url: Option<String>,
        /// Fingerprint of the controller's CA key
        #[arg(long, value_name = "sha256:HEX", requires = "url")]
        ca_pin: Option<String>,
    },
}

/// `cvlanctl trust create`
#[derive(Args)]
#[command(after_help = "\
Examples:
  cvlanctl -t acme trust create deploy --role member \\
    --issuer https://token.actions.githubusercontent.com \\
    --claim repository_id=123 --claim ref=refs/heads/main
  cvlanctl -t acme trust create runners --join office --tag ci --ephemeral \\
    --issuer https://gitlab.com --claim project_id=456

Prefer IDs to names in claims: after a repository is renamed or deleted, another account can take its name.")]
pub struct Create {
    /// Name of the trust, unique among the tenant's trusts and API keys: a-z, 0-9 and -
    name: String,
    /// URL of the CI system's OIDC issuer, exactly as in the `iss` claim of its tokens
    #[arg(long, value_name = "URL")]
    issuer: String,
    /// A claim that each token must have, with exactly this value; repeatable
    #[arg(long = "claim", value_name = "NAME=VALUE", required = true, value_parser = parse_claim)]
    claims: Vec<(String, String)>,
    /// Give jobs a session of 15 minutes with this role; not superadmin or basic
    #[arg(long, value_enum, required_unless_present = "join", conflicts_with_all = ["join", "tags"])]
    role: Option<Role>,
    #[command(flatten)]
    scopes: Scopes,
    /// Give jobs a single-use registration token for this CVLAN instead of a session
    #[arg(long, value_name = "CVLAN")]
    join: Option<String>,
    /// A tag of the machines that join; repeatable
    #[arg(long = "tag", value_name = "TAG", value_delimiter = ',')]
    tags: Vec<String>,
    /// Make the machines that join ephemeral: their nodes are removed when the job ends
    #[arg(long, conflicts_with = "role")]
    ephemeral: bool,
    /// Verify tokens with this JWK Set, and never contact the issuer
    #[arg(long, value_name = "FILE")]
    jwks_file: Option<PathBuf>,
    /// The issuer's CA certificate in PEM, if it is not a public CA
    #[arg(long, value_name = "FILE", conflicts_with = "jwks_file")]
    ca_file: Option<PathBuf>,
    /// Allow an issuer at a private or loopback address, and http; needs a superadmin
    #[arg(long, conflicts_with = "jwks_file")]
    allow_private_addresses: bool,
}

fn parse_claim(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE, such as project_id=456")?;
    Ok((name.to_owned(), value.to_owned()))
}

fn claims(Trust { claims, .. }: &Trust) -> String {
    claims.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(",")
}

/// Table layout of trusts.
pub const NOUN: Noun<Trust> = Noun {
    plural: "trusts",
    key: |trust| trust.name.clone(),
    columns: columns! { |trust|
        "name": trust.name,
        "issuer": trust.issuer,
        "claims": claims(trust),
        "role": trust.role,
        "join": trust.cvlan,
        "used": trust.last_used_at,
        "tags" wide: trust.tags,
        "audience" wide: trust.audience,
        "uploaded-keys" wide: trust.has_jwks,
        "private-addresses" wide: trust.allows_private_addresses,
        "creator" wide: creator(trust.created_by.as_ref()),
        "created" wide: trust.created_at,
        "revision" wide: trust.revision,
        "id" wide: trust.id,
        "scopes" wide: trust.scopes,
        "ephemeral" wide: trust.ephemeral,
    },
};

resource!(Trust, "trust", TrustList, TrustGet);

/// To the controller, empty text means that no file was given.
fn read_keys(path: &Path) -> Result<String, Failure> {
    let text = Some(read_text(path)?).filter(|text| !text.is_empty());
    text.ok_or_else(|| Failure::usage(format!("{} is empty; export it again", path.display())))
}

impl Create {
    fn into_request(self) -> Result<TrustCreateRequest, Failure> {
        let read = |path: Option<PathBuf>| path.as_deref().map_or(Ok(String::new()), read_keys);
        let (count, claims) = (self.claims.len(), BTreeMap::from_iter(self.claims));
        if claims.len() < count {
            return Err(Failure::usage("a claim is given twice, but can have only one value")
                .hint("create one trust for each value"));
        }
        for (name, _) in claims.iter().filter(|(_, value)| value.contains('*')) {
            print_message(&format!(
                "warning: * is not a wildcard here; the claim {name} must match exactly"
            ));
        }
        Ok(TrustCreateRequest {
            name: self.name,
            issuer: self.issuer,
            claims,
            scopes: self.scopes.for_role(self.role.map_or("", |role| role.name())),
            role: self.role.map(|role| role.name().to_owned()).unwrap_or_default(),
            cvlan: self.join.unwrap_or_default(),
            tags: self.tags,
            ephemeral: self.ephemeral.then_some(true),
            jwks: read(self.jwks_file)?,
            ca_certificate: read(self.ca_file)?,
            allows_private_addresses: self.allow_private_addresses,
        })
    }
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // Validate --columns before making any change.
        NOUN.selected_columns(global)?;
        let client = &mut match &self {
            Self::Exchange { url: Some(url), ca_pin: Some(ca_pin), .. } => {
                let (url, ca_pin) = (validate_url(url)?, ca_pin.clone());
                Client::for_context(Context { url, ca_pin, ..Context::default() }, global)?
            }
            _ => Client::open(global)?,
        };
        match self {
            Self::Exchange { name, oidc_token_file, .. } => {
                let tenant = client.tenant(global).to_owned();
                lines([exchange(client, tenant, name, &oidc_token_file).await?.access_token])
            }
            Self::Create(create) => {
                let request = create.into_request()?;
                let t = client.select_tenant(global).await?;
                let trust = client.call(TrustCreate { t }, &request).await?;
                NOUN.row(global, &trust)?;
                let audience = &trust.audience;
                print_message(&format!("Jobs must request tokens with the audience {audience}"));
                Ok(())
            }
            Self::List => {
                let t = &*client.select_tenant(global).await?;
                Trust::print_all(client, global, t).await
            }
            Self::Show(target) => {
                let t = &*client.select_tenant(global).await?;
                Trust::print_one(client, global, t, &target).await
            }
            Self::Delete { delete, revoke } => {
                let t = &*client.select_tenant(global).await?;
                let Trust { id, name, .. } =
                    Trust::find_for_delete(client, t, &delete).await?.message;
                let question = format!("delete trust {name}");
                let done = format!("deleted trust {name}; its sessions have ended");
                // A trust is an API key, whose route lists what it created.
                let creator = Creator::api_key(client, global, Some(t), (&id, &name));
                creator.delete((&question, &done), (revoke, delete.yes)).await
            }
        }
    }
}

async fn exchange(
    client: &mut Client,
    tenant: String,
    trust: String,
    token_file: &Path,
) -> Result<ExchangeResponse, Failure> {
    if tenant.is_empty() {
        return Err(Failure::usage("a trust belongs to a tenant; name it with -t TENANT"));
    }
    let subject_token = read_text(token_file)?;
    // `jq` prints null if the job could not get a token.
    if matches!(subject_token.trim(), "" | "null") {
        return Err(Failure::usage("the job's OIDC token is empty")
            .hint("let the job request one: `id-token: write` on GitHub, `id_tokens` on GitLab"));
    }
    let request = ExchangeRequest { tenant, trust, subject_token };
    Ok(client.call(AuthExchange, &request).await?.message)
}

/// Starts a trust's session in the client's context, and returns the caller.
pub async fn login(client: &mut Client, trust: String, token_file: &Path) -> Result<User, Failure> {
    let response = exchange(client, client.context.home.clone(), trust, token_file).await?;
    if response.token_type != "Bearer" {
        return Err(Failure::usage(
            "this trust (OIDC login for CI jobs) gives registration tokens, not sessions",
        )
        .hint("use `cvlanctl trust exchange`"));
    }
    client.context.clear_session();
    client.context.access_token = response.access_token;
    client.context.access_expires_s = now_s() + u64::from(response.expires_in);
    Ok(client.fetch(AccountGet).await?.message)
}
