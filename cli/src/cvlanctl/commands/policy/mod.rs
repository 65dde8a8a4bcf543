//! `cvlanctl policy …`: defines the subcommands and implements those that change access rules.

pub mod deleted_names;
pub mod endpoint;
pub mod file;
mod file_values;
pub mod import;
pub mod output;
pub mod query;
pub mod replay;
pub mod request;
mod rule_edit;
pub mod ssh;
mod ssh_query;
mod ssh_section;
pub mod subnet;
pub mod suggest;
mod typed_list;
pub mod usage;
mod user_query;
pub mod yaml;

use crate::Global;
use crate::api::client::{Client, request_body};
use crate::api::parsed::Parsed;
use crate::api::resource::Resource;
use crate::api::rollback_timer::several_writes;
use crate::clock::parse_seconds;
use crate::commands::policy::file::{PolicyFile, names_external};
use crate::commands::policy::import::{
    Import, NO_MACHINE, list_users, rejects_only_mode, without_mode,
};
use crate::commands::policy::output::{
    AUTO_APPROVERS, RULE, SUBNET, TAG_OWNERS, advise_on_routers, print_policy, rule_table,
    ssh_rule_table, subnets, table_rows, warn, warnings,
};
use crate::commands::policy::query::print_preview_response;
use crate::commands::policy::replay::ReplayOption;
use crate::commands::policy::request::{
    ChangeOptions, PolicyClient, RuleDetails, explain_rule_fields,
};
use crate::commands::policy::rule_edit::{AccessFields, EditVerb};
use crate::commands::policy::ssh::SshVerb;
use crate::commands::policy::ssh_query::QueriedAccess;
use crate::commands::policy::subnet::{SeparateRouters, SubnetVerb};
use crate::commands::policy::typed_list::{is_shown_as, split_list};
use crate::commands::policy::usage::Period;
use crate::commands::settings::drift::{self, Overwrite};
use crate::complete::nodes;
use crate::failure::Failure;
use crate::output::noun::Noun;
use crate::output::print::{Format, lines, print_message};
use crate::output::prompt::confirm;
use clap::{Args, Subcommand};
use cvlan_core::group::REQUEST_MEMBERS_MAX;
use cvlan_core::name::plural;
use cvlan_operations::{GroupCreate, GroupUpdate, PolicyConfirm, PolicyUpdate};
use cvlan_proto::v1::{
    Group, GroupCreateRequest, GroupUpdateRequest, Policy, PolicyConfirmRequest, PolicyRule,
    PolicyUpdateRequest,
};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Access rule subcommands.
#[derive(Subcommand)]
#[command(after_help = "\
Rules are unordered: a deny overrides every allow, and anything not allowed is denied. Machines \
enforce a new rule immediately, including on established connections. Rules do not connect CVLANs.

Selectors for machines:
  group:dba  tag:db  node:web-1  cvlan:office  user:ann  10.20.0.0/28
  same-cvlan  same-user
Selectors for addresses behind subnet routers, sites and exit nodes:
  subnet:printer  subnet:192.168.1.0/24  internet
`any` matches both. A comma means OR, a + means AND: tag:app+cvlan:office. A bare name such as db \
works if it is unambiguous. Ports are tcp/443, udp/53, tcp/8000-8010, tcp, udp, all, or the name \
of a service. A bare port means TCP.

Examples:
  cvlanctl policy allow group:dba tag:db tcp/5432 --for 8h
  cvlanctl policy update contractors --ports tcp/443,tcp/8443
  cvlanctl policy disable contractors --reason 'audit until Friday'
  cvlanctl policy subnet set printer 192.168.1.77
  cvlanctl policy allow group:dev subnet:printer tcp/631
  cvlanctl policy ssh allow group:ops tag:server deploy
  cvlanctl policy explain web-1 db tcp/5432
  cvlanctl policy show -o yaml > policy.yaml
  cvlanctl policy preview -f policy.yaml
  cvlanctl policy apply -f policy.yaml --confirm-within 5m
  cvlanctl policy confirm")]
pub enum Verb {
    /// Add a rule that allows connections
    #[command(after_help = "\
Examples:
  cvlanctl policy allow group:dba tag:db tcp/5432 --for 8h
  cvlanctl policy allow group:dev subnet:192.168.1.77 tcp/631
  cvlanctl policy allow group:staff internet all --description 'Public Wi-Fi'")]
    Allow(NewRule),
    /// Add a rule that denies connections; it overrides every allow
    #[command(after_help = "\
Examples:
  cvlanctl policy deny any tag:db all --except tag:app --name db-closed
  cvlanctl policy deny tag:guest subnet:office-lan all
  cvlanctl policy deny tag:server internet tcp/25")]
    Deny(NewRule),
    #[command(flatten)]
    Edit(EditVerb<AccessFields>),
    /// Delete a rule
    #[command(after_help = "\
With flow logs, the command first lists the recorded conversations that the deletion would block or allow.")]
    Delete {
        /// Name of the rule
        rule: String,
        #[command(flatten)]
        replay: ReplayOption,
        #[command(flatten)]
        confirmation: ChangeOptions,
    },
    /// Show the rules and subnets; -o yaml prints the whole policy as a file for `apply`
    #[command(visible_alias = "list")]
    #[command(mut_group("Period", |group| group.requires("usage")))]
    #[command(after_help = "\
Examples:
  cvlanctl policy show -o yaml > policy.yaml
  cvlanctl policy show --usage --since 7d

The usage of a rule is `unknown` if it covers traffic that no node reports, or whose records were lost.")]
    Show {
        /// Show each rule's last use instead, from the flow logs
        #[arg(long)]
        usage: bool,
        #[command(flatten)]
        period: Period,
    },
    /// Replace the policy with the contents of a file
    #[command(after_help = "\
A file with `revision`, as `policy show -o yaml` prints it, is rejected if the policy has changed \
since. Any other file is rejected if it would overwrite an edit that it has not seen. A file without `subnets`, `routers`, `tagOwners` or `autoApprovers` leaves them unchanged. A file without `ssh` \
deletes the SSH rules. Expired rules are skipped. A rule without `description` keeps its current one. Without \
`disabled`, a deny rule is enabled, and any other rule keeps its current state.

Example file:
  routers: separate
  subnets: {printer: 192.168.1.77}
  tagOwners: {db: [group:dba, user:ann]}
  autoApprovers: {192.168.0.0/16: [tag:router], exit-node: [tag:exit]}
  rules:
  - {name: print, allow: tcp/631, from: group:dev, to: subnet:printer,
     description: Second floor}
  - {name: browse, allow: all, from: group:staff, to: internet, disabled: true}
  - {name: ssh, allow: tcp/22, from: group:ops, to: tag:server}
  ssh:
  - {name: ops, from: group:ops, to: tag:server, as: [root, deploy], check: 12h}
  tests:
  - {from: tag:ci, to: tag:server, ssh: root, expect: deny}")]
    Apply {
        #[command(flatten)]
        from: FromFile,
        /// Ignore the file's `revision`. Edits that the file would overwrite still need --overwrite
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        overwrite: Overwrite,
        #[command(flatten)]
        confirmation: ChangeOptions,
    },
    /// Keep a change of the rules made with --confirm-within, and stop its rollback timer
    #[command(after_help = "docs/undo.md explains which undo command to use when.")]
    Confirm {
        /// Roll the change back instead, as `policy rollback` does
        #[arg(long = "rollback", visible_alias = "take-back")]
        take_back: bool,
        /// Accepted for scripts; this command has no prompt
        #[arg(short = 'y', long = "yes")]
        _yes: bool,
    },
    /// Undo a change of the rules made with --confirm-within now, without waiting for its timer
    #[command(after_help = "docs/undo.md explains which undo command to use when.")]
    Rollback {
        /// Accepted for scripts; this command has no prompt
        #[arg(short = 'y', long = "yes")]
        _yes: bool,
    },
    /// Manage SSH rules, which let nodes log in to accounts without a key
    #[command(subcommand)]
    Ssh(SshVerb),
    /// Manage named subnets, which rules refer to as subnet:NAME
    #[command(subcommand)]
    Subnet(SubnetVerb),
    /// Make rules that name a subnet router cover only the router, not the subnets behind it. Adds rules so that
    /// current access is kept
    SeparateRouters(SeparateRouters),
    /// Show the access that a policy file would add and remove, without applying it
    #[command(after_help = "\
Examples:
  cvlanctl policy preview -f policy.yaml
  cvlanctl policy preview -f policy.yaml --replay 30d

With flow logs, a second table lists the recorded conversations that the file would block or allow.")]
    Preview {
        #[command(flatten)]
        from: FromFile,
        #[command(flatten)]
        replay: ReplayOption,
    },
    /// Print a least-privilege policy file for the traffic in the flow logs
    #[command(after_help = "\
Examples:
  cvlanctl cvlan update office --flow-logs on       then wait for traffic
  cvlanctl policy suggest --since 30d > policy.yaml
  cvlanctl policy preview -f policy.yaml
  cvlanctl policy apply -f policy.yaml --confirm-within 10m

The file narrows each allow rule to the tags, groups, users and ports that used it, and allows nothing new. \
It keeps deny rules, tests, expiring rules, and access that flow logs cannot observe. This command changes nothing.")]
    Suggest(Period),
    /// Convert a Tailscale or Headscale policy into rules, and print or apply them
    Import(Import),
    /// Show whether the rules allow a connection, and which rule decides
    #[command(after_help = "\
Examples:
  cvlanctl policy explain web-1 db tcp/5432
  cvlanctl policy explain laptop 192.168.1.77 tcp/631
  cvlanctl policy explain laptop db --ssh deploy
  cvlanctl policy explain laptop subnet:office-lan
  cvlanctl policy explain laptop internet tcp/443")]
    Explain {
        /// The source: a node, a user, a DNS record, an address or subnet:NAME
        #[arg(add = nodes())]
        from: String,
        /// The destination: a node, a user, a DNS record, an address, subnet:NAME or internet
        #[arg(add = nodes())]
        to: String,
        #[command(flatten)]
        access: QueriedAccess,
    },
    /// List the nodes, subnets or users that may reach a destination
    #[command(after_help = "\
Examples:
  cvlanctl policy who db tcp/5432
  cvlanctl policy who db --by user
  cvlanctl policy who ann --outbound
  cvlanctl policy who db --ssh root
  cvlanctl policy who subnet:printer
  cvlanctl policy who internet")]
    Who {
        /// A node, a user, a DNS record, an address, subnet:NAME or internet
        #[arg(add = nodes())]
        node: String,
        #[command(flatten)]
        access: QueriedAccess,
        /// List the destinations that NODE may reach instead
        #[arg(long)]
        outbound: bool,
        /// With `user`, list users instead of their nodes, including users who have no machine yet
        #[arg(long, value_enum, default_value = "node", value_name = "KIND")]
        by: user_query::Rows,
    },
    /// Run the policy's tests; exits with an error if any fails
    Check,
}

/// `cvlanctl policy allow`, `cvlanctl policy deny`
#[derive(Args)]
#[command(mut_arg("yes", |arg| arg.help("Accepted for scripts; this command has no prompt")))]
pub struct NewRule {
    /// Sources: group:dba,tag:app
    from: String,
    /// Destinations: tag:db,subnet:printer,internet
    to: String,
    /// Ports or services: tcp/5432,web
    ports: String,
    /// Sources to exclude from FROM
    #[arg(long, value_name = "SELECTOR")]
    except: Option<String>,
    /// Destinations to exclude from TO
    #[arg(long, value_name = "SELECTOR")]
    to_except: Option<String>,
    /// Name of the rule; it is refused if a different rule has it [default: rule-NUMBER]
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

/// A policy file argument.
#[derive(Args)]
pub struct FromFile {
    /// Path of the file, in YAML or JSON; - reads standard input
    #[arg(short, long, value_name = "FILE")]
    file: String,
}

impl NewRule {
    fn rule(&self, effect: &str) -> PolicyRule {
        let ports = |wanted| if effect == wanted { split_list(&self.ports) } else { Vec::new() };
        PolicyRule {
            name: self.name.clone().unwrap_or_default(),
            allow: ports("allow"),
            deny: ports("deny"),
            from: split_list(&self.from),
            except: split_list(self.except.as_deref().unwrap_or_default()),
            to: split_list(&self.to),
            to_except: split_list(self.to_except.as_deref().unwrap_or_default()),
            until: None,
            description: self.details.description.clone(),
            disabled: self.details.disabled.then_some(true),
        }
    }

    /// An unset variable in a script widens the rule. It is no error, because scripts also pass optional lists that way.
    fn warn_of_empty_exceptions(&self) {
        let options = [("--except", &self.except), ("--to-except", &self.to_except)];
        let empty = options
            .into_iter()
            .filter(|(_, text)| text.as_deref().is_some_and(|text| split_list(text).is_empty()));
        warn(Vec::from_iter(
            empty.map(|(option, _)| format!("{option} is empty, so it excludes nothing")),
        ));
    }

    /// Builds the API request body. The rule has only the fields that are set.
    fn request(&self, effect: &str) -> Value {
        let expires_in_seconds = self.lasts.unwrap_or_default();
        let request =
            PolicyUpdateRequest { expires_in_seconds, ..self.confirmation.update_request() };
        let mut body = request_body(&request);
        if let Value::Object(fields) = &mut body {
            fields.insert("setRules".to_owned(), json!([request_body(&self.rule(effect))]));
        }
        body
    }

    /// Finds the rule that the controller created. An unnamed rule is the newest, unless an equal
    /// rule already existed.
    fn find_created(&self, effect: &str, policy: &Parsed<Policy>) -> Parsed<PolicyRule> {
        let typed = self.rule(effect);
        let is_match = |rule: &&Parsed<PolicyRule>| match &self.name {
            Some(name) => rule.name == *name,
            None => {
                is_shown_as(&typed.allow, &rule.allow)
                    && is_shown_as(&typed.deny, &rule.deny)
                    && is_shown_as(&typed.from, &rule.from)
                    && is_shown_as(&typed.to, &rule.to)
            }
        };
        let rules = policy.each(&policy.rules, "rules");
        rules.iter().rev().find(is_match).or(rules.last()).cloned().unwrap_or_default()
    }
}

impl Verb {
    /// Returns true if the command sends `--confirm-within` in its request's body, as older
    /// controllers expect.
    pub fn has_own_timer(&self) -> bool {
        matches!(
            self,
            Self::Allow(_)
                | Self::Deny(_)
                | Self::Edit(_)
                | Self::Delete { .. }
                | Self::Apply { .. }
                | Self::Subnet(_)
                | Self::Ssh(_)
                | Self::SeparateRouters(_)
        )
    }

    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // This needs no controller.
        if let Self::Import(import) = &self
            && !import.apply
            && !import.users
        {
            return import.print(global, &import.read(None)?);
        }
        let client = &mut Client::open(global)?;
        let t = &*client.select_tenant(global).await?;
        let api = &mut PolicyClient { client, global, t };
        let result = match self {
            Self::Allow(rule) => api.add("allow", rule).await,
            Self::Deny(rule) => api.add("deny", rule).await,
            Self::Edit(verb) => verb.run(api).await,
            Self::Delete { rule, replay, confirmation } => {
                api.delete(&rule, &replay, &confirmation).await
            }
            Self::Show { usage: false, .. } => api.show().await,
            Self::Show { usage: true, period } => api.show_usage(&period).await,
            Self::Apply { from, force, overwrite, confirmation } => {
                let mut file = PolicyFile::read(&from.file)?;
                if force {
                    file.body = file.body_without_base();
                }
                api.apply(&file, &overwrite, &confirmation).await
            }
            Self::Confirm { take_back, .. } => api.resolve_pending(take_back).await,
            Self::Rollback { .. } => api.resolve_pending(true).await,
            Self::Subnet(verb) => verb.run(api).await,
            Self::Ssh(verb) => verb.run(api).await,
            Self::SeparateRouters(switch) => switch.run(api).await,
            Self::Preview { from, replay } => {
                api.preview(&PolicyFile::read(&from.file)?, &replay).await
            }
            Self::Suggest(period) => api.suggest(&period).await,
            Self::Import(from) => api.import(&from).await,
            Self::Explain { from, to, access } => api.explain([&from, &to], &access).await,
            Self::Who { node, access, outbound, by } => {
                let end = if outbound { "from" } else { "to" };
                api.who((end, &node), &access, by).await
            }
            Self::Check => api.check().await,
        };
        warn(result?);
        Ok(())
    }
}

impl PolicyClient<'_> {
    /// Confirms or rolls back the change that is awaiting confirmation.
    async fn resolve_pending(&mut self, roll_back: bool) -> Result<Vec<String>, Failure> {
        let request = PolicyConfirmRequest { take_back: roll_back };
        let policy = self.client.call(PolicyConfirm { t: self.t }, &request).await?;
        print_policy(self.global, &policy)?;
        print_message(if roll_back {
            "rolled back to the previous rules"
        } else {
            "confirmed the policy change"
        });
        Ok(warnings(&policy))
    }

    async fn add(&mut self, effect: &str, rule: NewRule) -> Result<Vec<String>, Failure> {
        RULE.selected_columns(self.global)?;
        let selectors =
            [Some(&rule.from), rule.except.as_ref(), Some(&rule.to), rule.to_except.as_ref()];
        let needs_subnets = selectors.into_iter().flatten().any(|list| names_external(list));
        rule.warn_of_empty_exceptions();
        let request = rule.request(effect);
        let result = self.add_rule(request, rule.name.as_deref(), &rule.details).await;
        let policy = match result.map_err(explain_rule_fields) {
            Err(failure) if needs_subnets => return Err(self.explain_unsupported(failure).await),
            result => result?,
        };
        let created = rule.find_created(effect, &policy);
        rule_table(self.global, &policy).row(self.global, &created)?;
        if effect == "allow" {
            advise_on_routers(&policy);
        }
        Ok(warnings(&policy))
    }

    async fn delete(
        &mut self,
        rule: &str,
        replay: &ReplayOption,
        confirmation: &ChangeOptions,
    ) -> Result<Vec<String>, Failure> {
        replay.print_deletion(self.preview_deletion(rule, replay)).await?;
        confirm(&format!("delete rule {rule}"), confirmation.yes)?;
        let request = PolicyUpdateRequest {
            remove_rules: vec![rule.to_owned()],
            ..confirmation.update_request()
        };
        let policy = self.client.call(PolicyUpdate { t: self.t }, &request).await?;
        // The names of the remaining rules would look like a list of the deleted ones.
        if self.global.output != Format::Name {
            print_policy(self.global, &policy)?;
        }
        print_message(&format!("deleted rule {rule}"));
        Ok(warnings(&policy))
    }

    async fn show(&mut self) -> Result<Vec<String>, Failure> {
        RULE.selected_columns(self.global)?;
        let policy = self.fetch().await?;
        print_policy(self.global, &policy)?;
        if matches!(self.global.output, Format::Table | Format::Wide) {
            let shown = self.annotate(&policy).await?;
            rule_table(self.global, &policy).list(self.global, table_rows(shown.rules))?;
            print_section(
                self.global,
                &ssh_rule_table(self.global, &policy),
                shown.ssh.unwrap_or_default().items,
            )?;
            print_section(self.global, &SUBNET, policy.subnets.clone().unwrap_or_default().items)?;
            print_section(self.global, &TAG_OWNERS, shown.tag_owners.unwrap_or_default().items)?;
            let approvers = policy.auto_approvers.clone().unwrap_or_default();
            print_section(self.global, &AUTO_APPROVERS, approvers.items)?;
            let routers = policy.routers();
            if !routers.is_empty() {
                print_message(&format!("routers: {routers}"));
            }
        }
        advise_on_routers(&policy);
        Ok(warnings(&policy))
    }

    async fn apply(
        &mut self,
        file: &PolicyFile,
        overwrite: &Overwrite,
        confirmation: &ChangeOptions,
    ) -> Result<Vec<String>, Failure> {
        // The count serves only a warning, so a failed read does not stop the change.
        let deleted_tests = if file.has_tests() {
            0
        } else {
            self.fetch().await.map_or(0, |current| current.tests.len())
        };
        let file = file.clone().with_list("overwrite", overwrite.events());
        let policy = self.put_file(&file, confirmation).await;
        let policy = policy.map_err(|it| drift::report(self.global, &overwrite.events(), it))?;
        print_policy(self.global, &policy)?;
        if matches!(self.global.output, Format::Table | Format::Wide) {
            let mut rules = plural(policy.rules.len(), "rule");
            if let Some(ssh) = &policy.ssh {
                rules += &format!(", {}", plural(ssh.items.len(), "SSH rule"));
            }
            let tests = plural(policy.tests.len(), "test");
            print_message(&match subnets(&policy).len() {
                0 => format!("the policy has {rules} and {tests}"),
                count => format!("the policy has {rules}, {} and {tests}", plural(count, "subnet")),
            });
        }
        advise_on_routers(&policy);
        let mut findings = warnings(&policy);
        if deleted_tests > 0 {
            let tests = plural(deleted_tests, "test");
            findings.insert(
                0,
                format!(
                    "this change deleted {tests}, because the file has none; if that was \
                     unintended, undo the whole change with `cvlanctl revert EVENT`"
                ),
            );
        }
        Ok(findings)
    }

    async fn has_auto_approvers(&mut self) -> Result<bool, Failure> {
        let policy = self.fetch().await?.message;
        Ok(policy.auto_approvers.is_some_and(|it| !it.items.is_empty()))
    }

    /// Applies a policy converted from another product, after creating the groups it needs.
    async fn import(&mut self, import: &Import) -> Result<Vec<String>, Failure> {
        let users = match import.users {
            true => Some(list_users(self.client, self.t).await?),
            false => None,
        };
        let mut converted = import.read(users.as_deref())?;
        import.check_guesses(&converted)?;
        // Tailscale approves nothing without the section, but an older controller rejects an empty one.
        if converted.auto_approvers.is_none() && self.has_auto_approvers().await? {
            converted.auto_approvers = Some(BTreeMap::new());
        }
        if !import.apply {
            import.print(self.global, &converted)?;
            for (name, users) in &converted.members {
                // The printed commands already create a missing group and add missing users.
                let group = (self.t, name.as_str());
                let _ = import.check_members(self.client, group, users, &converted).await;
            }
            return Ok(Vec::new());
        }
        self.omit_unsupported_descriptions(&mut converted).await;
        self.omit_unsupported_ssh(import, &mut converted).await;
        let listed = Group::all(self.client, self.t).await?;
        let listed = BTreeMap::from_iter(listed.iter().map(|group| (group.name.clone(), group)));
        let (existing, new): (Vec<_>, Vec<_>) =
            converted.groups.iter().partition(|(name, _)| listed.contains_key(*name));
        for (name, description) in existing {
            // The existing group may contain more nodes than the file intends. `check_members` compares the users.
            let is_intended = listed.get(name).is_some_and(|group| {
                group.description == *description
                    || group.description == converted.group_description(name)
                    || group.nodes == 0
                        && group.source.is_none()
                        && converted.members.contains_key(name)
            });
            if import.yes && !is_intended {
                let description = converted.group_description(name);
                let fault = format!(
                    "group {name} already exists, and its description is not {description}"
                );
                return Err(Failure::usage(fault).hint(
                    "the imported rules would apply to this group's nodes; if that is intended, \
                     set its description as shown, or omit --yes to confirm at the prompt",
                ));
            }
            print_message(&format!(
                "group {name} already exists; the rules use its members for {description}"
            ));
            if let Some(users) = converted.members.get(name) {
                let is_mirrored = listed.get(name).is_some_and(|group| group.source.is_some());
                let checked =
                    import.check_members(self.client, (self.t, name), users, &converted).await;
                checked.map_err(|failure| match is_mirrored && failure.code == "usage" {
                    true => failure.hint(
                        "this group takes its users from an identity provider; \
                        list the same users in the file",
                    ),
                    false => failure,
                })?;
            }
        }
        if self.global.confirm_within.is_some() && !new.is_empty() {
            return Err(several_writes("this import also creates groups")
                .hint("run the import without --apply, create the groups that it lists, then repeat this command"));
        }
        let new_names: Vec<&str> = new.iter().map(|(name, _)| name.as_str()).collect();
        let draft = import.policy(&converted, &new_names);
        // Preview first, so that a controller rejects an invalid policy before any group is created.
        let mut file = import.policy(&converted, &[]);
        let mut found = match self.preview_file(&draft, None).await {
            Err(failure) if rejects_only_mode(&failure, &draft) => {
                file = without_mode(file);
                print_message(
                    "warning: this cluster is too old for `routers: separate`, so access to a \
                     subnet router or exit node includes the subnets or the internet behind it; \
                     review the rules that allow access to nodes with routes",
                );
                self.preview_file(&without_mode(draft), None).await?
            }
            found => found?,
        };
        if !import.yes {
            let complete = self.preview_with_members(import, &converted, &new_names).await;
            let omits_members = complete.is_none()
                && new.iter().any(|(name, _)| converted.members.contains_key(*name));
            found = complete.unwrap_or(found);
            // Hide warnings about the placeholder for new groups: that selector is not in the user's
            // file.
            if let Some(warnings) = found.message.warnings.take() {
                let mut warnings = Vec::from(warnings);
                warnings.retain(|warning| !warning.contains(NO_MACHINE));
                found.insert_json("warnings", warnings.clone());
                found.message.warnings = Some(warnings.into());
            }
            print_preview_response(self.global, &found)?;
            if omits_members {
                print_message(
                    "the new groups do not exist yet, so the preview omits the access \
                    that their users will get",
                );
            }
            confirm("replace all rules, SSH rules, services and tests of the policy", false)?;
        }
        // The revision given on the command line applies to the policy, not to the groups.
        self.client.expect_any_revision();
        for (name, description) in new {
            let request = GroupCreateRequest {
                name: name.clone(),
                description: converted.group_description(name),
                ..Default::default()
            };
            self.client.call(GroupCreate { t: self.t }, &request).await?;
            let Some(users) = converted.members.get(name) else {
                let members = if import.users { "users or nodes" } else { "nodes" };
                print_message(&format!(
                    "created empty group {name}; add the {members} of {description}"
                ));
                continue;
            };
            for users in Vec::from_iter(users.clone()).chunks(REQUEST_MEMBERS_MAX) {
                let request =
                    GroupUpdateRequest { add_users: users.to_vec(), ..Default::default() };
                self.client.call(GroupUpdate { t: self.t, group: name }, &request).await?;
            }
            print_message(&format!("created group {name} with {}", plural(users.len(), "user")));
        }
        if let Some(revision) = self.global.if_revision {
            self.client.expect_revision(revision);
        }
        let applied = self.apply_import(import, &file, converted).await;
        applied.map_err(|failure| match failure.code.as_str() {
            "policy_test_fails" => {
                failure.hint("omit --apply to print the rules and tests as a file")
            }
            _ => failure,
        })
    }
}

/// Prints a further table of `policy show`.
fn print_section<M>(global: &Global, table: &Noun<M>, rows: Vec<M>) -> Result<(), Failure> {
    // With these options a script expects the rows of one table.
    if rows.is_empty() || !global.columns.is_empty() || global.no_headers {
        return Ok(());
    }
    lines([String::new()])?;
    table.list(global, table_rows(rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_rule_splits_comma_separated_lists() {
        let rule = NewRule {
            from: "group:dba, tag:app+tag:eu".into(),
            to: "tag:db".into(),
            ports: "postgres,udp/53".into(),
            except: None,
            to_except: None,
            name: None,
            lasts: Some(60),
            details: RuleDetails::default(),
            confirmation: ChangeOptions::default(),
        };
        let request = rule.request("deny");
        let made = &request["setRules"][0];
        assert_eq!(made["deny"], json!(["postgres", "udp/53"]));
        assert_eq!(made["from"], json!(["group:dba", "tag:app+tag:eu"]));
        assert_eq!(request["expiresInSeconds"], "60");
        let other = json!({"name": "rule-9", "allow": ["all"], "from": ["any"], "to": ["any"]});
        let policy = Parsed::new(json!({"rules": [made, other]})).unwrap();
        assert_eq!(rule.find_created("deny", &policy).json, *made, "there was such a rule already");
        let short = NewRule { from: "dba,app+eu".into(), to: "db".into(), ..rule };
        assert_eq!(short.find_created("deny", &policy).json, *made, "also with bare names");
    }
}
