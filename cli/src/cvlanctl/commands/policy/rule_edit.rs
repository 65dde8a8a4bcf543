//! The commands and options that disable, enable and describe a rule. Access rules and SSH rules share them.

use crate::commands::policy::output::{print_policy, warnings};
use crate::commands::policy::request::{ChangeOptions, PolicyClient, explain_rule_fields};
use crate::failure::Failure;
use crate::output::print::{Format, lines, print_message};
use clap::{Args, Subcommand};
use cvlan_operations::PolicyUpdate;
use cvlan_proto::v1::PolicyRuleEdit;

#[derive(Args, Default)]
pub struct RuleDetails {
    /// Purpose of the rule: one line of at most 1024 bytes
    #[arg(long, value_name = "TEXT")]
    pub description: Option<String>,
    /// Store the rule without effect, until it is enabled
    #[arg(long)]
    pub disabled: bool,
}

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
pub enum EditVerb {
    /// Turn a rule off without deleting it
    #[command(
        after_help = "A disabled rule matches no traffic, and the policy's tests must still pass. The rule stays \
     disabled until you run `enable`, or apply a file in which it has `disabled: false`. A file that \
     omits `disabled` enables a deny rule, but no allow rule or SSH rule."
    )]
    Disable(EditedRules),
    /// Turn a disabled rule on again
    Enable(EditedRules),
    /// Change the description of a rule
    Update {
        #[command(flatten)]
        target: EditedRules,
        /// Purpose of the rule: one line of at most 1024 bytes; "" removes it
        #[arg(long, value_name = "TEXT")]
        description: String,
    },
}

#[derive(Clone, Copy)]
pub enum RuleKind {
    Access,
    Ssh,
}

impl EditVerb {
    pub async fn run(
        self,
        api: &mut PolicyClient<'_>,
        kind: RuleKind,
    ) -> Result<Vec<String>, Failure> {
        let (target, verb, disabled, description) = match self {
            Self::Disable(target) => (target, "disabled", Some(true), None),
            Self::Enable(target) => (target, "enabled", Some(false), None),
            Self::Update { target, description } => (target, "updated", None, Some(description)),
        };
        let mut request = target.confirmation.update_request();
        let (noun, edits) = match kind {
            RuleKind::Access => ("rule", &mut request.edit_rules),
            RuleKind::Ssh => ("SSH rule", &mut request.edit_ssh),
        };
        for name in &target.rules {
            edits.push(PolicyRuleEdit {
                name: name.clone(),
                description: description.clone(),
                disabled,
            });
        }

        let result = api.client.call(PolicyUpdate { t: api.t }, &request).await;
        let policy = result.map_err(|failure| match kind {
            RuleKind::Access if failure.code == "rule_not_found" => {
                failure.hint("for an SSH rule, use `cvlanctl policy ssh`")
            }
            _ => explain_rule_fields(failure),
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
