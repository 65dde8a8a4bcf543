//! `cvlanctl policy subnet …` and `cvlanctl policy separate-routers`. Each command returns its warnings.

use crate::Global;
use crate::api::parsed::Parsed;
use crate::commands::policy::output::{
    RULE, SUBNET, print_policy, rule_table, subnets, table_rows, warnings,
};
use crate::commands::policy::query::print_preview;
use crate::commands::policy::request::{ChangeOptions, PolicyClient};
use crate::failure::Failure;
use crate::output::print::{Format, document, lines, print_message};
use crate::output::prompt::confirm;
use clap::{Args, Subcommand};
use cvlan_operations::{PolicySeparateRouters, PolicyUpdate};
use cvlan_proto::v1::{
    Policy, PolicySeparateRoutersRequest, PolicySubnet, PolicySubnets, PolicyUpdateRequest,
};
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
    /// Proceed even if the new rules cannot keep all of today's access
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    confirmation: ChangeOptions,
}

fn find_subnet(policy: &Parsed<Policy>, name: &str) -> Option<Parsed<PolicySubnet>> {
    subnets(policy).into_iter().find(|item| item.name == unqualified(name))
}

impl SubnetVerb {
    pub async fn run(self, api: &mut PolicyClient<'_>) -> Result<Vec<String>, Failure> {
        let global = api.global;
        SUBNET.selected_columns(global)?;
        if let Self::Create(Definition { name, .. }) = &self
            && find_subnet(&api.fetch().await?, name).is_some()
        {
            return Err(Failure::usage(format!("subnet {name} already exists")).hint(
                "to change it, run `cvlanctl policy subnet set` with the complete list of prefixes",
            ));
        }

        match self {
            Self::Set(definition) | Self::Create(definition) => {
                let Definition { name, prefixes, confirmation } = definition;
                let prefixes = prefixes.iter().map(|prefix| prefix.trim());
                let prefixes = prefixes.filter(|it| !it.is_empty()).map(str::to_owned).collect();
                let name = unqualified(&name);
                let items = vec![PolicySubnet { name: name.to_owned(), prefixes }];
                let request = PolicyUpdateRequest {
                    set_subnets: Some(PolicySubnets { items }),
                    ..confirmation.update_request()
                };
                let policy = api.update(&request).await?;
                let subnet = find_subnet(&policy, name);
                SUBNET.row(global, &subnet.unwrap_or_default())?;
                Ok(warnings(&policy))
            }
            Self::Delete { name, confirmation } => {
                let name = unqualified(&name);
                confirm(&format!("delete subnet {name}"), confirmation.yes)?;
                let remove_subnets = Some(vec![name.to_owned()].into());
                let request =
                    PolicyUpdateRequest { remove_subnets, ..confirmation.update_request() };
                let policy = api.update(&request).await?;
                if global.output != Format::Name {
                    print_policy(global, &policy)?;
                }
                print_message(&format!("deleted subnet {name}"));
                Ok(warnings(&policy))
            }
            Self::Get { name } => {
                let subnet = find_subnet(&api.fetch().await?, &name).ok_or_else(|| {
                    Failure::new("subnet_not_found", format!("subnet {name:?} not found"))
                        .hint("`cvlanctl policy subnet list` lists them")
                })?;
                SUBNET.row(global, &subnet)?;
                Ok(Vec::new())
            }
            Self::List => {
                SUBNET.list(global, subnets(&api.fetch().await?))?;
                Ok(Vec::new())
            }
        }
    }
}

/// Accepts the selector `subnet:NAME` as a name.
fn unqualified(name: &str) -> &str {
    name.strip_prefix("subnet:").unwrap_or(name)
}

impl PolicyClient<'_> {
    async fn update(&mut self, request: &PolicyUpdateRequest) -> Result<Parsed<Policy>, Failure> {
        match self.client.call(PolicyUpdate { t: self.t }, request).await {
            Ok(policy) => Ok(policy),
            Err(failure) => Err(self.explain_unsupported(failure).await),
        }
    }
}

impl SeparateRouters {
    /// Switches the mode of the policy, and prints the changed rules and the preview.
    pub async fn run(self, api: &mut PolicyClient<'_>) -> Result<Vec<String>, Failure> {
        let global = api.global;
        RULE.selected_columns(global)?;
        let request = PolicySeparateRoutersRequest {
            dry_run: self.dry_run,
            force: self.force,
            confirm_within_seconds: self.confirmation.confirm_within_seconds(),
        };
        let found = match api.client.call(PolicySeparateRouters { t: api.t }, &request).await {
            Ok(found) => found,
            Err(failure) => return Err(api.explain_unsupported(failure).await),
        };
        let changed: BTreeSet<_> = found.changed_rules.iter().collect();
        let changed_rules = |policy: Option<Policy>| {
            let rules = policy.unwrap_or_default().rules.into_iter();
            table_rows(rules.filter(|rule| changed.contains(&rule.name)))
        };
        let rules = changed_rules(found.policy.clone());
        match global.output {
            Format::Json | Format::Yaml => document(global.output, &found.json)?,
            Format::Name => lines(rules.iter().map(|rule| rule.name.clone()))?,
            Format::Table | Format::Wide => {
                match rules.is_empty() {
                    true => print_message("no rule needs a change"),
                    false => {
                        let table = rule_table(global, &found.policy.clone().unwrap_or_default());
                        table.list(global, changed_rules(api.annotate(&found).await?.policy))?
                    }
                }
                // `--columns` refers to the table of rules.
                let global = Global { columns: Vec::new(), ..global.clone() };
                print_preview(&global, &found.preview.clone().unwrap_or_default())?;
            }
        }
        if self.dry_run {
            print_message("dry run: nothing was changed");
            return Ok(Vec::new());
        }
        print_message("routers: separate");
        if !changed.is_empty() {
            print_message(
                "to deny access to subnets or the internet, remove the selectors `subnet:` or \
                 `internet` from the changed rules",
            );
        }
        Ok(found.policy.iter().flat_map(warnings).collect())
    }
}
