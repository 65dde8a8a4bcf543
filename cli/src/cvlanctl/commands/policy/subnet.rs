//! `cvlanctl policy subnet …` and `cvlanctl policy separate-routers`. Each command returns its warnings.

use crate::Global;
use crate::api::client::Client;
use crate::commands::policy::deleted_names::annotate;
use crate::commands::policy::output::{
    RULE, SUBNET, field, items, print_policy, subnets, warnings,
};
use crate::commands::policy::query::print_preview;
use crate::commands::policy::request::{ChangeOptions, explain_unsupported};
use crate::failure::Failure;
use crate::output::print::{Format, Names, document, lines, print_message, text};
use crate::output::prompt::confirm;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// `cvlanctl policy subnet`
#[derive(Subcommand)]
#[command(after_help = "\
A named subnet is a set of addresses behind subnet routers, sites or exit nodes. Rules refer to it as \
subnet:NAME. It creates no route: see `cvlanctl route add`.

Examples:
  cvlanctl policy subnet set printer 192.168.1.77
  cvlanctl policy subnet set office-lan 192.168.1.0/24 fd12:3456::/64
  cvlanctl policy allow group:dev subnet:printer tcp/631")]
pub enum SubnetVerb {
    /// Define a subnet, or replace its prefixes
    Set(Definition),
    /// Like `set`, but fails if the subnet exists
    Create(Definition),
    /// Show one subnet
    Get {
        /// Name of the subnet
        name: String,
    },
    /// Delete a subnet that no rule or test refers to
    Delete {
        /// Name of the subnet
        name: String,
        #[command(flatten)]
        confirmation: ChangeOptions,
    },
    /// List the named subnets
    List,
}

/// A subnet and its prefixes.
#[derive(Args)]
pub struct Definition {
    /// Name of the subnet
    name: String,
    /// Prefixes or single addresses: 192.168.1.0/24
    #[arg(required = true, value_name = "PREFIX", value_delimiter = ',')]
    prefixes: Vec<String>,
    #[command(flatten)]
    confirmation: ChangeOptions,
}

/// `cvlanctl policy separate-routers`
#[derive(Args)]
#[command(after_help = "\
By default, a rule that names a router also covers the subnets behind it, and the internet behind an exit \
node. This command sets `routers: separate`, where such a rule covers only the router itself. It adds the \
subnet: and internet rules that preserve the current access, which you can then narrow.

Examples:
  cvlanctl policy separate-routers --dry-run
  cvlanctl policy separate-routers --confirm-within 5m")]
pub struct SeparateRouters {
    /// Show the new rules and their effect, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Switch even if some access is lost
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    confirmation: ChangeOptions,
}

fn find_subnet(policy: &Value, name: &str) -> Option<Value> {
    subnets(policy).into_iter().find(|item| text(item, "name") == unqualified(name))
}

impl SubnetVerb {
    /// Runs the command on the policy at `path`.
    pub async fn run(
        self,
        client: &mut Client,
        global: &Global,
        path: &str,
    ) -> Result<Vec<Value>, Failure> {
        SUBNET.selected_columns(global)?;
        if let Self::Create(Definition { name, .. }) = &self
            && find_subnet(&client.get(path).await?, name).is_some()
        {
            return Err(Failure::usage(format!("subnet {name} already exists"))
                .hint("name all its prefixes in `cvlanctl policy subnet set`"));
        }

        match self {
            Self::Set(definition) | Self::Create(definition) => {
                let Definition { name, prefixes, confirmation } = definition;
                let prefixes = prefixes.iter().map(|prefix| prefix.trim());
                let prefixes: Vec<&str> = prefixes.filter(|prefix| !prefix.is_empty()).collect();
                let name = unqualified(&name);
                let request =
                    json!({"setSubnets": {"items": [{"name": name, "prefixes": prefixes}]}});
                let policy =
                    update(client, path, confirmation.with_rollback_timer(request)).await?;
                let subnet = find_subnet(&policy, name);
                SUBNET.row(global, &subnet.unwrap_or_default(), &Names::default())?;
                Ok(warnings(&policy))
            }
            Self::Delete { name, confirmation } => {
                let name = unqualified(&name);
                confirm(&format!("delete subnet {name}"), confirmation.yes)?;
                let request = confirmation.with_rollback_timer(json!({"removeSubnets": [name]}));
                let policy = update(client, path, request).await?;
                if global.output != Format::Name {
                    print_policy(global, &policy)?;
                }
                print_message(&format!("deleted subnet {name}"));
                Ok(warnings(&policy))
            }
            Self::Get { name } => {
                let subnet = find_subnet(&client.get(path).await?, &name).ok_or_else(|| {
                    Failure::new("subnet_not_found", format!("subnet {name:?} not found"))
                        .hint("`cvlanctl policy subnet list` lists them")
                })?;
                SUBNET.row(global, &subnet, &Names::default())?;
                Ok(Vec::new())
            }
            Self::List => {
                SUBNET.list(global, subnets(&client.get(path).await?), &Names::default())?;
                Ok(Vec::new())
            }
        }
    }
}

/// Accepts the selector `subnet:NAME` as a name.
fn unqualified(name: &str) -> &str {
    name.strip_prefix("subnet:").unwrap_or(name)
}

async fn update(client: &mut Client, path: &str, request: Value) -> Result<Value, Failure> {
    match client.patch(path, request).await {
        Ok(policy) => Ok(policy),
        Err(failure) => Err(explain_unsupported(client, path, failure).await),
    }
}

impl SeparateRouters {
    /// Switches the mode of the policy at `path`, and prints the changed rules and the preview.
    pub async fn run(
        self,
        client: &mut Client,
        global: &Global,
        path: &str,
    ) -> Result<Vec<Value>, Failure> {
        RULE.selected_columns(global)?;
        let request = self
            .confirmation
            .with_rollback_timer(json!({"dryRun": self.dry_run, "force": self.force}));
        let found = match client.post(&format!("{path}/separate-routers"), Some(request)).await {
            Ok(found) => found,
            Err(failure) => return Err(explain_unsupported(client, path, failure).await),
        };
        let (policy, changed) = (field(&found, "policy"), items(&found, "changedRules"));
        let changed: BTreeSet<&str> = changed.iter().filter_map(Value::as_str).collect();
        let mut rules = items(policy, "rules");
        rules.retain(|rule| changed.contains(text(rule, "name").as_str()));
        match global.output {
            Format::Json | Format::Yaml => document(global.output, &found)?,
            Format::Name => lines(rules.iter().map(|rule| RULE.name_of(rule)))?,
            Format::Table | Format::Wide => {
                match rules.is_empty() {
                    true => print_message("no rule needs a change"),
                    false => {
                        RULE.list(global, annotate(client, path, rules).await, &Names::default())?
                    }
                }
                // `--columns` refers to the table of rules.
                let global = Global { columns: Vec::new(), ..global.clone() };
                print_preview(&global, field(&found, "preview"))?;
            }
        }
        if self.dry_run {
            print_message("dry run: nothing was changed");
            return Ok(Vec::new());
        }
        print_message("routers: separate");
        if !changed.is_empty() {
            print_message(
                "to deny access to subnets or the internet, remove their selectors from the \
                 changed rules",
            );
        }
        Ok(warnings(policy))
    }
}
