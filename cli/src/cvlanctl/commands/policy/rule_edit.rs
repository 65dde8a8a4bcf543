//! The commands and options that change an existing rule. Access rules and SSH rules share them.

use crate::clock::parse_seconds;
use crate::commands::policy::output::{print_policy, warnings};
use crate::commands::policy::request::{ChangeOptions, PolicyClient, explain_rule_fields};
use crate::commands::policy::typed_list::split_list;
use crate::failure::Failure;
use crate::output::print::{Format, lines, print_message};
use clap::{Args, Subcommand};
use cvlan_core::policy::ssh_rule::{check_text, parse_check};
use cvlan_operations::PolicyUpdate;
use cvlan_proto::StringList;
use cvlan_proto::v1::PolicyRuleEdit;

#[derive(Args)]
#[command(mut_arg("yes", |arg| arg.help("Accepted for scripts; this command has no prompt")))]
pub struct EditedRules {
    /// Names of the rules; either all of them change, or none
    #[arg(value_name = "RULE", required = true)]
    rules: Vec<String>,
    #[command(flatten)]
    confirmation: ChangeOptions,
}

#[derive(Subcommand)]
pub enum EditVerb<F: OwnFields> {
    /// Turn a rule off without deleting it
    #[command(
        after_help = "A disabled rule matches no traffic, and the policy's tests must still pass. The rule stays \
     disabled until you run `enable`, or apply a file in which it has `disabled: false`. A file that \
     omits `disabled` enables a deny rule, but no allow rule or SSH rule."
    )]
    Disable(EditedRules),
    /// Turn a disabled rule on again
    Enable(EditedRules),
    /// Change fields of a rule, and keep the others
    Update {
        #[command(flatten)]
        target: EditedRules,
        #[command(flatten)]
        common: Box<CommonFields>,
        #[command(flatten)]
        own: F,
    },
}

#[derive(Args)]
pub struct CommonFields {
    /// Sources: group:dba,tag:app
    #[arg(long, value_name = "SELECTORS", value_parser = parse_list)]
    from: Option<StringList>,
    /// Destinations: tag:db,node:web
    #[arg(long, value_name = "SELECTORS", value_parser = parse_list)]
    to: Option<StringList>,
    /// Sources to exclude
    #[arg(long, value_name = "SELECTORS", value_parser = parse_list)]
    except: Option<StringList>,
    /// Exclude no source
    #[arg(long, conflicts_with = "except")]
    no_except: bool,
    /// Destinations to exclude
    #[arg(long, value_name = "SELECTORS", value_parser = parse_list)]
    to_except: Option<StringList>,
    /// Exclude no destination
    #[arg(long, conflicts_with = "to_except")]
    no_to_except: bool,
    /// Expire the rule after this time from now: 30m, 8h, 7d
    #[arg(long = "for", value_name = "TIME", value_parser = parse_seconds)]
    lasts: Option<u64>,
    /// Remove the rule's expiry
    #[arg(long, conflicts_with = "lasts")]
    permanent: bool,
    /// New name of the rule
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Purpose of the rule: one line of at most 1024 bytes; "" removes it
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
}

/// An unset variable in a script must not empty a list.
fn parse_list(text: &str) -> Result<StringList, &'static str> {
    let items = split_list(text);
    if items.is_empty() { Err("the list is empty") } else { Ok(items.into()) }
}

impl CommonFields {
    fn into_edit(self) -> PolicyRuleEdit {
        PolicyRuleEdit {
            from: self.from,
            to: self.to,
            except: self.except.or(self.no_except.then(StringList::default)),
            to_except: self.to_except.or(self.no_to_except.then(StringList::default)),
            expires_in_seconds: self.lasts.or(self.permanent.then_some(0)),
            new_name: self.name,
            description: self.description,
            ..Default::default()
        }
    }
}

/// The options of `update` that only one kind of rule has.
pub trait OwnFields: Args {
    const IS_SSH: bool;

    fn add_to(self, edit: PolicyRuleEdit) -> PolicyRuleEdit;
}

#[derive(Args)]
pub struct AccessFields {
    /// Ports or services: tcp/5432,web
    #[arg(long, value_name = "PORTS", value_parser = parse_list)]
    ports: Option<StringList>,
    /// Whether the rule allows or denies
    #[arg(long, value_parser = ["allow", "deny"])]
    effect: Option<String>,
}

impl OwnFields for AccessFields {
    const IS_SSH: bool = false;

    fn add_to(self, edit: PolicyRuleEdit) -> PolicyRuleEdit {
        PolicyRuleEdit { ports: self.ports, effect: self.effect, ..edit }
    }
}

#[derive(Args)]
pub struct SshFields {
    /// Accounts on the servers: root,deploy
    #[arg(long = "as", value_name = "ACCOUNTS", value_parser = parse_list)]
    accounts: Option<StringList>,
    /// Allow SSH only if the connecting node's owner has re-authenticated within this time: 1m to 7d
    #[arg(long, value_name = "TIME", value_parser = parse_check)]
    check: Option<u64>,
    /// Require no re-authentication
    #[arg(long, conflicts_with = "check")]
    no_check: bool,
}

impl OwnFields for SshFields {
    const IS_SSH: bool = true;

    fn add_to(self, edit: PolicyRuleEdit) -> PolicyRuleEdit {
        let check = self.check.map(check_text).or(self.no_check.then(String::new));
        PolicyRuleEdit { r#as: self.accounts, check, ..edit }
    }
}

impl<F: OwnFields> EditVerb<F> {
    pub async fn run(self, api: &mut PolicyClient<'_>) -> Result<Vec<String>, Failure> {
        let switch = |disabled| PolicyRuleEdit { disabled: Some(disabled), ..Default::default() };
        let (target, verb, edit) = match self {
            Self::Disable(target) => (target, "disabled", switch(true)),
            Self::Enable(target) => (target, "enabled", switch(false)),
            Self::Update { target, common, own } => {
                (target, "updated", own.add_to(common.into_edit()))
            }
        };
        if edit == PolicyRuleEdit::default() {
            return Err(Failure::usage("name a field to change, such as --to or --description"));
        }
        let mut request = target.confirmation.update_request();
        let (noun, edits) = match F::IS_SSH {
            false => ("rule", &mut request.edit_rules),
            true => ("SSH rule", &mut request.edit_ssh),
        };
        edits.extend(
            target.rules.iter().map(|name| PolicyRuleEdit { name: name.clone(), ..edit.clone() }),
        );

        let result = api.client.call(PolicyUpdate { t: api.t }, &request).await;
        let policy =
            result.map_err(|failure| match !F::IS_SSH && failure.code == "rule_not_found" {
                true => failure.hint("for an SSH rule, use `cvlanctl policy ssh`"),
                false => explain_rule_fields(failure),
            })?;
        match api.global.output {
            Format::Name => lines(target.rules.clone())?,
            _ => print_policy(api.global, &policy)?,
        }
        for name in &target.rules {
            print_message(&format!("{verb} {noun} {name}"));
        }
        Ok(warnings(&policy))
    }
}
