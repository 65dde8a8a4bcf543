//! `cvlanctl group …`

use crate::Global;
use crate::api::client::{Client, segment};
use crate::api::target::{DeleteArgs, Target, find, find_exact, find_for_delete};
use crate::commands::consequences::Consequences;
use crate::commands::tenant::Filter;
use crate::failure::Failure;
use crate::output::print::{Column, Names, Noun, number, print_message, text, time};
use crate::output::prompt::confirm;
use clap::{Args, Subcommand};
use cvlan_link::settings::trimmed;
use serde_json::{Map, Value, json};

#[derive(Subcommand)]
pub enum Verb {
    /// Create a group: cvlanctl group create printers --node printer-1,printer-2
    Create {
        /// Name of the group, unique in its tenant: a-z, 0-9 and -
        name: String,
        /// Description of the group
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
        #[command(flatten)]
        members: Members,
    },
    /// List the groups of a tenant
    List(Filter),
    /// Show a group with its members
    Get(Target),
    /// Change the name, the description or the source of a group
    #[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
    Update {
        #[command(flatten)]
        target: Target,
        /// New name of the group
        #[arg(long, value_name = "NAME", group = "change")]
        name: Option<String>,
        /// New description; "" removes it
        #[arg(long, value_name = "TEXT", group = "change")]
        description: Option<String>,
        /// Let an identity provider decide the group's users, such as corp:/it; all other users
        /// leave the group. "" returns it to administrators
        #[arg(long, value_name = "PROVIDER:GROUP", group = "change")]
        from: Option<String>,
    },
    /// Add nodes and users: cvlanctl group add printers --node printer-3 --user ann
    Add {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        members: Members,
    },
    /// Remove nodes and users from a group; they remain in the tenant
    Remove {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        members: Members,
    },
    /// Delete a group; its members are not deleted
    Delete(DeleteArgs),
}

/// Nodes and users, by id or name.
#[derive(Args)]
pub struct Members {
    /// Comma-separated list of nodes
    #[arg(long = "node", value_name = "NODE", value_delimiter = ',', value_parser = trimmed::<String>)]
    nodes: Vec<String>,
    /// Comma-separated list of users
    #[arg(long = "user", value_name = "USER", value_delimiter = ',', value_parser = trimmed::<String>)]
    users: Vec<String>,
}

impl Members {
    /// Builds the body of an update, using the given field names.
    fn into_patch(self, nodes: &str, users: &str) -> Result<Value, Failure> {
        if self.nodes.is_empty() && self.users.is_empty() {
            return Err(Failure::usage("specify members with --node or --user".to_owned()));
        }
        Ok(Value::Object(Map::from_iter([
            (nodes.to_owned(), json!(self.nodes)),
            (users.to_owned(), json!(self.users)),
        ])))
    }
}

/// Table columns of a group.
pub const NOUN: Noun = Noun {
    name: "group",
    path: "groups",
    key: "name",
    columns: &[
        Column { name: "name", wide: false, value: |i, _| text(i, "name") },
        Column { name: "nodes", wide: false, value: |i, _| number(i, "nodes").to_string() },
        Column { name: "users", wide: false, value: |i, _| number(i, "users").to_string() },
        Column { name: "description", wide: false, value: |i, _| text(i, "description") },
        Column { name: "created", wide: true, value: |i, _| time(i, "createdAt") },
        Column { name: "updated", wide: true, value: |i, _| time(i, "updatedAt") },
        Column { name: "revision", wide: true, value: |i, _| text(i, "revision") },
        Column { name: "id", wide: true, value: |i, _| text(i, "id") },
        Column { name: "from", wide: true, value: |i, _| text(i, "source") },
    ],
};

/// Fields of `group get`, which also shows the members' names.
const SHEET: Noun = Noun {
    columns: &[
        Column { name: "name", wide: false, value: |i, _| text(i, "name") },
        Column { name: "description", wide: false, value: |i, _| text(i, "description") },
        Column { name: "nodes", wide: false, value: |i, _| members_of(i, "node") },
        Column { name: "users", wide: false, value: |i, _| members_of(i, "user") },
        Column { name: "created", wide: true, value: |i, _| time(i, "createdAt") },
        Column { name: "updated", wide: true, value: |i, _| time(i, "updatedAt") },
        Column { name: "revision", wide: true, value: |i, _| text(i, "revision") },
        Column { name: "id", wide: true, value: |i, _| text(i, "id") },
        Column { name: "from", wide: true, value: |i, _| text(i, "source") },
    ],
    ..NOUN
};

fn members_of(group: &Value, kind: &str) -> String {
    let members = group.get("members").and_then(Value::as_array).into_iter().flatten();
    let names = members.filter(|member| text(member, "kind") == kind).map(|m| text(m, "name"));
    names.collect::<Vec<_>>().join(", ")
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // Validate --columns before making any change.
        NOUN.selected_columns(global)?;
        let (mut client, none) = (Client::open(global)?, Names::default());
        let tenant_path = client.tenant_path(global).await?;
        let has_new_source =
            matches!(&self, Self::Update { from: Some(from), .. } if !from.is_empty());
        let (target, change) = match self {
            Self::Create { name, description, members } => {
                let body = json!({
                    "name": name, "description": description.unwrap_or_default(),
                    "nodes": members.nodes, "users": members.users,
                });
                let created = client.post(&format!("{tenant_path}/groups"), Some(body)).await?;
                return NOUN.row(global, &created, &none);
            }
            Self::List(filter) => {
                let path = format!("{tenant_path}/groups{}", filter.query(&[]));
                return NOUN.list(global, client.list(&path, filter.limit).await?, &none);
            }
            Self::Get(Target { target }) => {
                return get(client, global, &tenant_path, &target).await;
            }
            Self::Delete(args) => return delete(client, &tenant_path, args).await,
            Self::Update { target, name, description, from } => {
                let fields = [("name", name), ("description", description), ("source", from)];
                let given = fields.into_iter().filter_map(|(field, text)| Some((field, text?)));
                (target, Value::from_iter(given))
            }
            Self::Add { target, members } => (target, members.into_patch("addNodes", "addUsers")?),
            Self::Remove { target, members } => {
                (target, members.into_patch("removeNodes", "removeUsers")?)
            }
        };
        let item = find_exact(&mut client, &NOUN, &tenant_path, &target.target).await?;
        let path = format!("{tenant_path}/groups/{}", segment(&text(&item, "id"))?);
        NOUN.row(global, &client.patch(&path, change).await?, &none)?;
        if has_new_source {
            print_message("users join the group at their next login, or when they are provisioned");
        }
        Ok(())
    }
}

async fn get(
    mut client: Client,
    global: &Global,
    tenant_path: &str,
    target: &str,
) -> Result<(), Failure> {
    let mut group = find(&mut client, &NOUN, tenant_path, target).await?;
    let path = format!("{tenant_path}/groups/{}/members", segment(&text(&group, "id"))?);
    let members = client.get(&path).await?;
    if let Some(fields) = group.as_object_mut() {
        let items = members.get("items").cloned().unwrap_or_else(|| json!([]));
        fields.insert("members".to_owned(), items);
    }
    SHEET.print_details(global, &group, &Names::default())
}

async fn delete(
    mut client: Client,
    tenant_path: &str,
    DeleteArgs { target, yes }: DeleteArgs,
) -> Result<(), Failure> {
    let item = find_for_delete(&mut client, &NOUN, tenant_path, &target, yes).await?;
    let name = NOUN.name_of(&item);
    let path = format!("{tenant_path}/groups/{}", segment(&text(&item, "id"))?);
    let blockers = Consequences::of(&mut client, &path).await?.blockers();
    if !blockers.is_empty() {
        let detail = format!("group {name} is used in the access rules: {blockers}");
        let hint = "change those rules first; `cvlanctl policy show` lists them";
        return Err(Failure::new("group_in_use", detail).hint(hint));
    }
    confirm(&format!("delete group {name}"), yes)?;
    client.delete(&path).await?;
    print_message(&format!("deleted group {name}; its members were not deleted"));
    Ok(())
}
