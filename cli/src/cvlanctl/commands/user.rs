//! `cvlanctl user …`: a tenant's users, or the global ones.

use crate::Global;
use crate::api::client::{Client, segment};
use crate::api::target::{DeleteArgs, Target, find, find_exact, find_for_delete};
use crate::commands::revocation::{Creator, Revoke, Scope};
use crate::commands::tenant::Filter;
use crate::failure::Failure;
use crate::output::print::{Column, Names, Noun, print_message, text, time};
use crate::output::prompt;
use clap::{Args, Subcommand, ValueEnum};
use serde_json::json;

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
}

impl Role {
    /// Returns the credentials that a user with this role may not create.
    fn revoked_scope(self) -> Option<Scope> {
        match self {
            Self::Superadmin | Self::Tenantadmin => None,
            Self::Member => Some(Scope::Accounts),
            Self::Readonly | Self::Auditor => Some(Scope::All),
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
    ],
};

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
        NOUN.selected_columns(global)?;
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
            Self::List { filter, whose } => {
                let tenant_path = whose.base_path(&mut client, global).await?;
                let items = client
                    .list(&format!("{tenant_path}/users{}", filter.query(&[])), filter.limit)
                    .await?;
                NOUN.list(global, items, &none)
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
            Self::Delete { delete: DeleteArgs { target, yes }, revoke, whose } => {
                let tenant_path = whose.base_path(&mut client, global).await?;
                let found = find_for_delete(&mut client, &NOUN, &tenant_path, &target, yes).await;
                let command = format!("delete {target}");
                let item = found.map_err(|f| whose.explain_failure(&tenant_path, &command, f))?;
                let name = NOUN.name_of(&item);
                let question = format!("delete user {name} ({})", text(&item, "role"));
                let done = format!("deleted user {name}");
                let creator = Creator::new(&tenant_path, NOUN.path, &item)?;
                creator.delete(&mut client, global, (&question, &done), (revoke, yes)).await
            }
        }
    }
}
