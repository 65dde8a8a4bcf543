//! `cvlanctl policy ssh …`. Each command returns its warnings.

use crate::api::client::request_body;
use crate::api::parsed::Parsed;
use crate::clock::parse_seconds;
use crate::commands::policy::output::{
    SSH_RULE, print_policy, ssh_rule_table, table_rows, warnings,
};
use crate::commands::policy::request::{
    ChangeOptions, PolicyClient, RuleDetails, explain_rule_fields, rejects_ssh, too_old_for_ssh,
};
use crate::commands::policy::rule_edit::{EditVerb, SshFields};
use crate::commands::policy::typed_list::{is_shown_as, split_list};
use crate::failure::Failure;
use crate::output::print::{Format, print_message};
use crate::output::prompt::confirm;
use clap::{Args, Subcommand};
use cvlan_core::policy::ssh_rule::{check_text, parse_check};
use cvlan_operations::PolicyUpdate;
use cvlan_proto::v1::{Policy, PolicySshRule, PolicySshRules, PolicyUpdateRequest};

/// `cvlanctl policy ssh`
#[derive(Subcommand)]
#[command(after_help = "\
An SSH rule opens no port, so an access rule must allow tcp/22 too. It applies only to servers whose root has run \
`cvlancli ssh on` or `tailscale set --ssh`. Only a tenantadmin can widen SSH access.

Examples:
  cvlanctl policy ssh allow group:ops tag:server root,deploy --name ops
  cvlanctl policy ssh list
  cvlanctl policy ssh disable ops
  cvlanctl policy ssh delete ops")]
pub enum SshVerb {
    /// Add a rule that allows SSH logins
    #[command(after_help = "\
Examples:
  cvlanctl policy ssh allow group:ops tag:server root,deploy --name ops
  cvlanctl policy ssh allow any same-user non-root
  cvlanctl policy ssh allow group:dev tag:server own-name
  cvlanctl policy ssh allow group:dba tag:db postgres --check 12h
  cvlanctl policy ssh allow user:ann node:web-1 root --for 2h")]
    Allow(NewSshRule),
    #[command(flatten)]
    Edit(EditVerb<SshFields>),
    /// Delete an SSH rule, which ends the sessions that no other rule allows
    Delete {
        /// Name of the rule
        rule: String,
        #[command(flatten)]
        confirmation: ChangeOptions,
    },
    /// List the SSH rules
    List,
}

/// `cvlanctl policy ssh allow`
#[derive(Args)]
#[command(mut_arg("yes", |arg| arg.help("Accepted for scripts; this command has no prompt")))]
pub struct NewSshRule {
    /// Sources: group:ops,user:ann
    from: String,
    /// Servers: tag:server,node:db
    to: String,
    /// Accounts on the servers, such as root,deploy. `own-name` is the account named like the user who owns the
    /// connecting node. `non-root` is any account except root; on a machine it also excludes system accounts
    accounts: String,
    /// Sources to exclude from FROM
    #[arg(long, value_name = "SELECTOR")]
    except: Option<String>,
    /// Servers to exclude from TO
    #[arg(long, value_name = "SELECTOR")]
    to_except: Option<String>,
    /// Allow SSH only if the connecting node's owner has re-authenticated within this time: 1m to 7d. Nodes without
    /// an owner are refused
    #[arg(long, value_name = "TIME", value_parser = parse_check)]
    check: Option<u64>,
    /// Name of the rule; it is refused if a different SSH rule has it [default: ssh-NUMBER]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Expire the rule after this time: 30m, 8h, 7d
    #[arg(long = "for", value_name = "TIME", value_parser = parse_seconds)]
    lasts: Option<u64>,
    #[command(flatten)]
    details: RuleDetails,
    #[command(flatten)]
    confirmation: ChangeOptions,
}

impl NewSshRule {
    fn rule(&self) -> Result<PolicySshRule, Failure> {
        // An unset variable in a script must not widen the rule.
        let exceptions = |option: &str, text: &Option<String>| match text.as_deref().map(split_list)
        {
            Some(list) if list.is_empty() => {
                Err(Failure::usage(format!("{option} is empty; name a selector, or omit it")))
            }
            list => Ok(list.unwrap_or_default()),
        };
        Ok(PolicySshRule {
            name: self.name.clone().unwrap_or_default(),
            from: split_list(&self.from),
            except: exceptions("--except", &self.except)?,
            to: split_list(&self.to),
            to_except: exceptions("--to-except", &self.to_except)?,
            until: None,
            description: self.details.description.clone(),
            disabled: self.details.disabled.then_some(true),
            r#as: split_list(&self.accounts),
            check: self.check.map(check_text),
        })
    }

    async fn add(&self, api: &mut PolicyClient<'_>) -> Result<Vec<String>, Failure> {
        let typed = self.rule()?;
        let before = ssh_rules(&api.fetch().await?);
        let request = PolicyUpdateRequest {
            set_ssh: Some(PolicySshRules { items: vec![typed.clone()] }),
            expires_in_seconds: self.lasts.unwrap_or_default(),
            ..self.confirmation.update_request()
        };
        let added = api.add_rule(request_body(&request), self.name.as_deref(), &self.details).await;
        let policy = added.map_err(explain)?;

        // An unnamed rule is new, unless an equal rule already existed.
        let rules = ssh_rules(&policy).into_iter();
        let rules = rules.filter(|it| {
            it.r#as == typed.r#as
                && it.check == typed.check
                && it.until.is_some() == self.lasts.is_some()
        });
        let created = rules.max_by_key(|it| {
            let is_new = before.iter().all(|old| old.name != it.name);
            let lists = [
                (&typed.from, &it.from),
                (&typed.except, &it.except),
                (&typed.to, &it.to),
                (&typed.to_except, &it.to_except),
            ];
            (
                it.name == typed.name,
                is_new,
                lists.iter().filter(|(typed, shown)| is_shown_as(typed, shown)).count(),
            )
        });
        ssh_rule_table(api.global, &policy).row(api.global, &created.unwrap_or_default())?;
        for account in typed.r#as.iter().filter(|it| is_likely_mistake(it)) {
            print_message(&format!(
                "hint: the rule names an account called {account:?}, which may be a mistake; \
                 ACCOUNTS takes Unix account names, own-name or non-root, but no ports"
            ));
        }
        Ok(warnings(&policy))
    }
}

impl SshVerb {
    pub async fn run(self, api: &mut PolicyClient<'_>) -> Result<Vec<String>, Failure> {
        let global = api.global;
        SSH_RULE.selected_columns(global)?;
        match self {
            Self::Allow(rule) => rule.add(api).await,
            Self::Edit(verb) => verb.run(api).await,
            Self::Delete { rule, confirmation } => {
                confirm(&format!("delete SSH rule {rule}"), confirmation.yes)?;
                let remove_ssh = Some(vec![rule.clone()].into());
                let request = PolicyUpdateRequest { remove_ssh, ..confirmation.update_request() };
                let policy =
                    api.client.call(PolicyUpdate { t: api.t }, &request).await.map_err(explain)?;
                if global.output != Format::Name {
                    print_policy(global, &policy)?;
                }
                print_message(&format!("deleted SSH rule {rule}"));
                Ok(warnings(&policy))
            }
            Self::List => {
                let policy = api.fetch().await?;
                let rows = match global.output {
                    Format::Table | Format::Wide => {
                        table_rows(api.annotate(&policy).await?.ssh.unwrap_or_default().items)
                    }
                    Format::Json | Format::Yaml | Format::Name => ssh_rules(&policy),
                };
                ssh_rule_table(global, &policy).list(global, rows)?;
                Ok(Vec::new())
            }
        }
    }
}

/// Returns true for a port, as `policy allow` takes it, and for a misspelling of `non-root` or `own-name`.
fn is_likely_mistake(account: &str) -> bool {
    account.parse::<u16>().is_ok()
        || ["all", "any", "nonroot", "non_root", "ownname", "own_name"].contains(&account)
}

fn explain(failure: Failure) -> Failure {
    if rejects_ssh(&failure) { too_old_for_ssh(failure) } else { explain_rule_fields(failure) }
}

fn ssh_rules(policy: &Parsed<Policy>) -> Vec<Parsed<PolicySshRule>> {
    let section = Parsed {
        message: policy.ssh.clone().unwrap_or_default(),
        json: policy.json.get("ssh").cloned().unwrap_or_default(),
    };
    section.each(&section.items, "items")
}
