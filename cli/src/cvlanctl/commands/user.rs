//! `cvlanctl user …`: a tenant's users, or the global ones.

use crate::Global;
use crate::api::client::{Client, segment};
use crate::api::target::{DeleteArgs, Target, find, find_exact, find_for_delete};
use crate::commands::revocation::{Creator, Revoke, Scope};
use crate::commands::tenant::Filter;
use crate::commands::user_sync::UserSync;
use crate::failure::Failure;
use crate::output::print::{Column, Names, Noun, print_message, text, time};
use crate::output::prompt;
use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Value, json};

#[derive(Subcommand)]
pub enum Verb {
    /// Create a user: cvlanctl -t acme user create ada --role tenantadmin
    Create {
        /// Login name of the user: a-z, 0-9 and . _ @ -
        name: String,
        /// Role of the user
        #[arg(long, value_enum)]
        role: Role,
        /// Read the password from stdin, one line
        #[arg(long)]
        password_stdin: bool,
        #[command(flatten)]
        whose: UserScope,
    },
    /// List the users of a tenant, or the global ones
    List {
        #[command(flatten)]
        filter: Filter,
        /// Show each user's name at the provider, groups and last login
        #[arg(long)]
        details: bool,
        #[command(flatten)]
        whose: UserScope,
    },
    /// Show the details of a user
    Get {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        whose: UserScope,
    },
    /// Change a user's role; this ends all of the user's sessions
    Role {
        #[command(flatten)]
        target: Target,
        /// New role of the user
        #[arg(value_enum)]
        role: Role,
        #[command(flatten)]
        revoke: Revoke,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        whose: UserScope,
    },
    /// Set a user's password; this ends all of the user's sessions and clears a lockout after
    /// failed logins
    Passwd {
        #[command(flatten)]
        target: Target,
        /// Read the password from stdin, one line
        #[arg(long)]
        password_stdin: bool,
        #[command(flatten)]
        whose: UserScope,
    },
    /// Make a user log in at an identity provider; this removes the password and ends all sessions
    #[command(after_help = "\
The first login whose name claim is ada@example.com becomes the user ada:
  cvlanctl user link ada --provider corp --external-name ada@example.com")]
    #[command(group = clap::ArgGroup::new("identity").required(true).multiple(true))]
    Link {
        #[command(flatten)]
        target: Target,
        /// Name of the provider
        #[arg(long, value_name = "PROVIDER")]
        provider: String,
        /// Value of the user's subject claim
        #[arg(long, value_name = "SUBJECT", group = "identity")]
        subject: Option<String>,
        /// Value of the user's name claim; without --subject, the first login with it sets the subject
        #[arg(long, value_name = "NAME", group = "identity")]
        external_name: Option<String>,
        #[command(flatten)]
        whose: UserScope,
    },
    /// Disable a user: ends the sessions, cuts off the nodes and deletes the registration tokens
    Disable {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        revoke: Revoke,
        /// Do not offer to revoke the API keys and users that the user created
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        whose: UserScope,
    },
    /// End all sessions of a user, as after the loss of a laptop; the user can log in again
    Logout {
        #[command(flatten)]
        target: Target,
    },
    /// Enable a disabled user again, with the user's nodes
    Enable {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        whose: UserScope,
    },
    /// Create, disable and group a provider's users to match a CSV export of its directory
    Sync {
        #[command(flatten)]
        whose: UserScope,
        #[command(flatten)]
        sync: UserSync,
    },
    /// Delete a user; this ends all of the user's sessions
    Delete {
        #[command(flatten)]
        delete: DeleteArgs,
        #[command(flatten)]
        revoke: Revoke,
        #[command(flatten)]
        whose: UserScope,
    },
}

/// The role of a user or an API key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Role {
    /// Full access to all tenants and the cluster; always global
    Superadmin,
    /// Full access to one tenant
    Tenantadmin,
    /// May change the tenant's networks and machines
    Member,
    /// May view the tenant's networks and machines
    Readonly,
    /// May view everything, including the event log, in one tenant or, if global, in all
    Auditor,
    /// May add, view and remove only the user's own machines; not for API keys
    Basic,
}

impl Role {
    /// Returns the credentials that a user with this role may not create.
    fn revoked_scope(self) -> Option<Scope> {
        match self {
            Self::Superadmin | Self::Tenantadmin => None,
            Self::Member => Some(Scope::Accounts),
            Self::Readonly | Self::Auditor | Self::Basic => Some(Scope::All),
        }
    }

    /// The role's name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Superadmin => "superadmin",
            Self::Tenantadmin => "tenantadmin",
            Self::Member => "member",
            Self::Readonly => "readonly",
            Self::Auditor => "auditor",
            Self::Basic => "basic",
        }
    }
}

/// Selects tenant users or global users.
#[derive(Args)]
pub struct UserScope {
    /// Operate on global users instead of a tenant's; this is the default if no tenant is selected
    #[arg(long)]
    pub global: bool,
}

impl UserScope {
    /// Returns the API path prefix of these users.
    pub async fn base_path(&self, client: &mut Client, global: &Global) -> Result<String, Failure> {
        match self.global || client.tenant(global).is_empty() {
            true => Ok(String::new()),
            false => client.tenant_path(global).await,
        }
    }

    /// Finds a user by full name or id. Returns the path prefix and the user.
    async fn find_user(
        &self,
        client: &mut Client,
        global: &Global,
        verb: &str,
        Target { target }: &Target,
    ) -> Result<(String, Value), Failure> {
        let base_path = self.base_path(client, global).await?;
        let found = find_exact(client, &NOUN, &base_path, target).await;
        let command = format!("{verb} {target}");
        let user = found.map_err(|f| self.explain_failure(&base_path, &command, f))?;
        Ok((base_path, user))
    }

    /// Adds a hint that only global users were searched. `command` is the verb and the user.
    fn explain_failure(&self, base_path: &str, command: &str, failure: Failure) -> Failure {
        if self.global || !base_path.is_empty() || failure.code != "user_not_found" {
            return failure;
        }
        failure.hint(format!(
            "no tenant is selected, so only global users were searched; for a tenant's user, run \
             `cvlanctl -t TENANT user {command}`"
        ))
    }
}

/// Table columns of a user.
pub const NOUN: Noun = Noun {
    name: "user",
    path: "users",
    key: "name",
    columns: &[
        Column { name: "name", wide: false, value: |i, _| text(i, "name") },
        Column { name: "role", wide: false, value: |i, _| text(i, "role") },
        Column { name: "created", wide: false, value: |i, _| time(i, "createdAt") },
        Column { name: "updated", wide: true, value: |i, _| time(i, "updatedAt") },
        Column { name: "tenant", wide: true, value: |i, _| text(i, "tenantId") },
        Column { name: "revision", wide: true, value: |i, _| text(i, "revision") },
        Column { name: "id", wide: true, value: |i, _| text(i, "id") },
        Column { name: "status", wide: false, value: |i, _| status(i).to_owned() },
        Column { name: "provider", wide: false, value: |i, _| text(i, "provider") },
        Column { name: "totp", wide: true, value: |i, _| text(i, "totp") },
        Column { name: "external-name", wide: true, value: |i, _| identity(i, "externalName") },
        Column { name: "subject", wide: true, value: |i, _| identity(i, "subject") },
    ],
};

/// Table layout of `user list --details`.
const DETAILS: Noun = Noun {
    columns: &[
        Column { name: "name", wide: false, value: |i, _| text(i, "name") },
        Column { name: "external-name", wide: false, value: |i, _| identity(i, "externalName") },
        Column { name: "role", wide: false, value: |i, _| text(i, "role") },
        Column { name: "status", wide: false, value: |i, _| status(i).to_owned() },
        Column { name: "groups", wide: false, value: |i, _| text(i, "groups") },
        Column { name: "last-login", wide: false, value: |i, _| time(i, "lastLoginAt") },
        Column { name: "id", wide: true, value: |i, _| text(i, "id") },
    ],
    ..NOUN
};

fn identity(user: &Value, field: &str) -> String {
    user.get("identity").map(|identity| text(identity, field)).unwrap_or_default()
}

/// A provisioned user has not logged in yet.
fn status(user: &Value) -> &'static str {
    match user.get("identity") {
        _ if text(user, "disabled") == "true" => "disabled",
        Some(identity) if text(identity, "subject").is_empty() => "provisioned",
        _ => "active",
    }
}

async fn read_password(name: &str, stdin: bool) -> Result<String, Failure> {
    if stdin {
        let [password] = prompt::stdin_lines()?;
        prompt::check_encoding(&password)?;
        return Ok(password);
    }
    prompt::new_password(name).await
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // Validate --columns before making any change.
        let layout =
            if matches!(self, Self::List { details: true, .. }) { &DETAILS } else { &NOUN };
        layout.selected_columns(global)?;
        let (mut client, none) = (Client::open(global)?, Names::default());
        match self {
            Self::Create { name, role, password_stdin, whose } => {
                let tenant_path = whose.base_path(&mut client, global).await?;
                let password = read_password(&name, password_stdin).await?;
                let body = json!({"name": name, "role": role.name(), "password": password});
                NOUN.row(
                    global,
                    &client.post(&format!("{tenant_path}/users"), Some(body)).await?,
                    &none,
                )
            }
            Self::List { filter, details, whose } => {
                let query = filter.query(&[("details", details.then_some("true"))]);
                let tenant_path = whose.base_path(&mut client, global).await?;
                let items =
                    client.list(&format!("{tenant_path}/users{query}"), filter.limit).await?;
                layout.list(global, items, &none)
            }
            Self::Get { target, whose } => {
                let tenant_path = whose.base_path(&mut client, global).await?;
                let found = find(&mut client, &NOUN, &tenant_path, &target.target).await;
                let command = format!("get {}", target.target);
                let item = found.map_err(|f| whose.explain_failure(&tenant_path, &command, f))?;
                NOUN.print_details(global, &item, &none)
            }
            Self::Role { target, role, mut revoke, yes, whose } => {
                let tenant_path = whose.base_path(&mut client, global).await?;
                let found = find_exact(&mut client, &NOUN, &tenant_path, &target.target).await;
                let command = format!("role {} {}", target.target, role.name());
                let item = found.map_err(|f| whose.explain_failure(&tenant_path, &command, f))?;
                let path = format!("{tenant_path}/users/{}", segment(&text(&item, "id"))?);
                let creator = Creator::new(&tenant_path, NOUN.path, &item)?;
                if let Some(scope) = role.revoked_scope() {
                    let question = format!(
                        "change the role of user {} to {}",
                        NOUN.name_of(&item),
                        role.name()
                    );
                    revoke = creator
                        .confirm_demotion(&mut client, global, (&question, scope), (revoke, yes))
                        .await?;
                }
                let user = client.patch(&path, json!({"role": role.name()})).await?;
                NOUN.row(global, &user, &none)?;
                let Some(scope) = role.revoked_scope() else { return Ok(()) };
                creator.review_and_revoke(&mut client, global, scope, (revoke, !yes)).await
            }
            Self::Passwd { target, password_stdin, whose } => {
                let tenant_path = whose.base_path(&mut client, global).await?;
                let found = find_exact(&mut client, &NOUN, &tenant_path, &target.target).await;
                let command = format!("passwd {}", target.target);
                let item = found.map_err(|f| whose.explain_failure(&tenant_path, &command, f))?;
                let name = NOUN.name_of(&item);
                let body = json!({"password": read_password(&name, password_stdin).await?});
                client
                    .post(
                        &format!("{tenant_path}/users/{}/password", segment(&text(&item, "id"))?),
                        Some(body),
                    )
                    .await?;
                print_message(&format!(
                    "changed the password of user {name} and ended all of the user's sessions"
                ));
                Ok(())
            }
            Self::Link { target, provider, subject, external_name, whose } => {
                let (base, user) = whose.find_user(&mut client, global, "link", &target).await?;
                let path = format!("{base}/users/{}/link", segment(&text(&user, "id"))?);
                let body = json!({"provider": provider, "subject": subject, "externalName": external_name});
                NOUN.row(global, &client.post(&path, Some(body)).await?, &none)
            }
            Self::Disable { target, revoke, yes, whose } => {
                let (base, user) = whose.find_user(&mut client, global, "disable", &target).await?;
                let creator = Creator::new(&base, NOUN.path, &user)?;
                let print = |user: &Value| NOUN.row(global, user, &none);
                creator.disable(&mut client, global, print, (revoke, yes)).await
            }
            Self::Logout { target } => {
                let base = client.tenant_path(global).await?;
                client
                    .delete(&format!("{base}/users/{}/sessions", segment(&target.target)?))
                    .await?;
                print_message(&format!("ended the sessions of {}", target.target));
                Ok(())
            }
            Self::Enable { target, whose } => {
                let (base, user) = whose.find_user(&mut client, global, "enable", &target).await?;
                let path = format!("{base}/users/{}", segment(&text(&user, "id"))?);
                NOUN.row(global, &client.patch(&path, json!({"disabled": false})).await?, &none)
            }
            Self::Sync { whose, sync } => {
                let base = whose.base_path(&mut client, global).await?;
                sync.run(&mut client, global, &base).await
            }
            Self::Delete { delete: DeleteArgs { target, yes }, revoke, whose } => {
                let tenant_path = whose.base_path(&mut client, global).await?;
                let found = find_for_delete(&mut client, &NOUN, &tenant_path, &target, yes).await;
                let command = format!("delete {target}");
                let item = found.map_err(|f| whose.explain_failure(&tenant_path, &command, f))?;
                let name = NOUN.name_of(&item);
                let stays_out = revoke.cascade || item.get("disabled") == Some(&true.into());
                if item.get("identity").is_some() && !stays_out {
                    print_message(&format!(
                        "warning: a login at provider {} can create this user again; `cvlanctl \
                         user disable {name}` prevents that",
                        text(&item, "provider")
                    ));
                }
                let question = format!("delete user {name} ({})", text(&item, "role"));
                let done = format!("deleted user {name}");
                let creator = Creator::new(&tenant_path, NOUN.path, &item)?;
                creator.delete(&mut client, global, (&question, &done), (revoke, yes)).await
            }
        }
    }
}
