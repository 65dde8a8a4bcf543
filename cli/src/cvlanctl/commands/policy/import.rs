//! `cvlanctl policy import`: converts a Tailscale or Headscale policy file into rules.

use crate::Global;
use crate::api::client::Client;
use crate::api::parsed::{Parsed, parse};
use crate::commands::policy::file::{PolicyFile, read_text};
use crate::commands::policy::request::{
    ChangeOptions, PolicyClient, is_too_old, warn_of_omitted_descriptions,
};
use crate::commands::policy::ssh_query::NON_ROOT_HINT;
use crate::commands::settings::drift::Overwrite;
use crate::failure::Failure;
use crate::output::print::{Format, document, lines, print_message, sanitize};
use clap::Args;
use cvlan_core::policy::ssh_account::NON_ROOT;
use cvlan_core::policy::subnet::Routers;
use cvlan_import::tailscale::users::TenantUser;
use cvlan_import::tailscale::{Converted, Rule, SshRule, Test, convert};
use cvlan_operations::{GroupMemberList, PolicyConvert, UserList};
use cvlan_proto::v1;
use serde::Serialize;
use serde_json::json;
use serde_saphyr::{FlowMap, FlowSeq};
use std::collections::BTreeSet;

/// A selector that matches no machine.
pub const NO_MACHINE: &str = "0.0.0.0/32";

const MEMBER_WARNING: &str = "users with the role member can no longer add, tag, group, enable or approve nodes that \
     these SSH rules match, or create tokens for them; those commands fail with \
     ssh_admin_required, so a tenantadmin must run them";

/// `cvlanctl policy import`
#[derive(Args)]
#[command(after_help = "\
Reads HuJSON and prints a file for `policy apply`. The import never widens access: rules that \
would are omitted, and the report on stderr gives the reason. Node addresses become groups, to \
which you add the nodes. Other addresses become subnets. The sections ssh and sshTests \
become SSH rules and tests. An entry's comment becomes the description of its rules.

With --users, ann@example.com becomes the user with that address at the identity provider. Otherwise it becomes the user ann, who may be another person, so --yes refuses that match. Without --users, users become empty groups, and the import needs no controller.

Examples:
  cvlanctl policy import acl.hujson > policy.yaml
  cvlanctl policy import acl.hujson --users --apply")]
pub struct Import {
    /// Path of the file; - reads standard input
    file: String,
    /// Match the file's users to the tenant's existing users, and also convert their groups, autogroup:self and
    /// tagOwners
    #[arg(long)]
    pub users: bool,
    /// Create the groups and apply the rules, after a preview and confirmation
    #[arg(long)]
    pub apply: bool,
    /// Apply without preview or confirmation
    #[arg(short, long, requires = "apply")]
    pub yes: bool,
    #[command(flatten)]
    overwrite: Overwrite,
}

/// All users of the tenant.
pub async fn list_users(client: &mut Client, t: &str) -> Result<Vec<TenantUser>, Failure> {
    let users = client.list(UserList { t: Some(t) }, usize::MAX).await?;
    users.iter().map(|user| parse(&user.json)).collect()
}

impl Import {
    /// With `--yes` no administrator reads the report, and a namesake would get another user's access.
    pub fn check_guesses(&self, converted: &Converted) -> Result<(), Failure> {
        let Some(login) = converted.guessed_users.first().filter(|_| self.yes) else {
            return Ok(());
        };
        Err(Failure::usage(sanitize(&format!(
            "{login} matches a user by name alone, not by e-mail address, so that user may be another person"
        )))
        .hint("check the matched users above, then omit --yes to confirm at the prompt; or omit \
             --apply, correct the printed file and apply it"))
    }

    /// Compares an existing group with its `users` in the file. The import does not change the group.
    pub async fn check_members(
        &self,
        client: &mut Client,
        (t, name): (&str, &str),
        users: &BTreeSet<String>,
        converted: &Converted,
    ) -> Result<(), Failure> {
        let members = client.fetch(GroupMemberList { t, group: name }).await?.message.items;
        let members = members.into_iter().filter(|member| member.kind == "user");
        let current: BTreeSet<String> = members.map(|member| member.name).collect();
        let command = |verb: &str, users: Vec<&String>| {
            (!users.is_empty()).then(|| members_command(verb, name, users))
        };
        if let Some(remove) = command("remove", current.difference(users).collect()) {
            let fault = format!("group {name} has users that the file does not list");
            if self.yes {
                return Err(Failure::usage(fault).hint(format!("omit --yes, or run `{remove}`")));
            }
            print_message(&format!("warning: {fault}; to remove them: {remove}"));
        }
        if let Some(add) = command("add", users.difference(&current).collect()) {
            if converted.excepts_from_ssh(name) {
                let fault = format!(
                    "group {name} lacks users that the file lists in it, so those users would \
                     skip an SSH check (re-authentication)"
                );
                return Err(Failure::usage(fault).hint(format!("run `{add}`")));
            }
            print_message(&format!(
                "group {name} lacks users that the file lists in it; to add them: {add}"
            ));
        }
        Ok(())
    }

    /// Converts the file, and reports the differences from the original.
    pub fn read(&self, users: Option<&[TenantUser]>) -> Result<Converted, Failure> {
        let file = &self.file;
        let mut converted = convert(&read_text(file)?, users)
            .map_err(|error| Failure::usage(format!("{file}: {error}")))?;
        converted.note_exit_nodes();
        for (line, note) in &converted.notes {
            print_message(&sanitize(&format!("{file}, line {line}: {note}")));
        }
        if converted.auto_approvers.is_none() && converted.rules.iter().any(Rule::may_match_subnets)
        {
            print_message(
                "the import adds no routes: add subnet routers and exit nodes with `cvlanctl \
                 route add`. If hosts in a subnet initiate connections, add its route with \
                 --inbound",
            );
        }
        if converted.ssh.iter().flatten().any(|rule| rule.accounts.iter().any(|it| it == NON_ROOT))
        {
            print_message(NON_ROOT_HINT);
        }
        Ok(converted)
    }

    /// Prints the rules for `policy apply`, and the commands that create their groups.
    pub fn print(&self, global: &Global, converted: &Converted) -> Result<(), Failure> {
        match global.output {
            Format::Json => document(global.output, &self.policy(converted, &[]).body)?,
            Format::Name => {
                let rules = converted.rules.iter().filter(|rule| rule.limited_by.is_none());
                lines(rules.map(|rule| rule.name.clone()))?;
            }
            Format::Table | Format::Wide | Format::Yaml => lines(yaml(&self.file, converted)?)?,
        }
        if !converted.groups.is_empty() {
            print_message("the rules need these groups; create them, and add nodes with --node:");
        }
        for name in converted.groups.keys() {
            // A shell treats everything in single quotes literally.
            let description = converted.group_description(name).replace('\'', r"'\''");
            print_message(&format!("  cvlanctl group create {name} --description '{description}'"));
            if let Some(users) = converted.members.get(name).filter(|users| !users.is_empty()) {
                print_message(&format!("  {}", members_command("add", name, users)));
            }
        }
        Ok(())
    }

    /// See [`policy_file`].
    pub fn policy(&self, converted: &Converted, new: &[&str]) -> PolicyFile {
        policy_file(&self.file, converted, new)
    }
}

impl PolicyClient<'_> {
    /// A preview with the logins of the users in new groups. `None` without SSH rules, or if a list cannot hold all users.
    pub(super) async fn preview_with_members(
        &mut self,
        import: &Import,
        converted: &Converted,
        new: &[&str],
    ) -> Option<Parsed<v1::PolicyPreview>> {
        if !converted.has_ssh() || new.is_empty() {
            return None;
        }
        let draft = import.policy(&inline_groups(converted.clone(), new), new);
        self.preview_file(&draft, None).await.ok()
    }

    /// A comment must not raise the feature level of a controller that can still be downgraded. Only cluster administrators
    /// can read that level, so this tests whether the controller's own conversion keeps a comment.
    pub(super) async fn omit_unsupported_descriptions(&mut self, converted: &mut Converted) {
        let rules = converted.rules.iter_mut().map(|rule| &mut rule.description);
        let ssh = converted.ssh.iter_mut().flatten().map(|rule| &mut rule.description);
        let descriptions = Vec::from_iter(rules.chain(ssh).filter(|it| it.is_some()));
        if descriptions.is_empty() {
            return;
        }

        let text = r#"{"acls": [/* probe */ {"src": ["*"], "dst": ["*:*"]}]}"#.to_owned();
        let request = v1::PolicyConvertRequest { text, ..Default::default() };
        let Ok(probe) = self.client.call(PolicyConvert { t: self.t }, &request).await else {
            return;
        };
        if probe.json.pointer("/settings/policy/rules/0/description").is_none() {
            descriptions.into_iter().for_each(|it| *it = None);
            warn_of_omitted_descriptions();
        }
    }

    /// The access rules of a file can be imported even if its SSH rules cannot.
    pub(super) async fn omit_unsupported_ssh(
        &mut self,
        import: &Import,
        converted: &mut Converted,
    ) {
        if !converted.has_ssh() {
            return;
        }
        let groups = Vec::from_iter(converted.groups.keys().map(String::as_str));
        let result = self.preview_file(&import.policy(converted, &groups), None).await;
        if result.is_err_and(|failure| is_too_old(&failure)) {
            print_message(
                "warning: this cluster is too old for SSH rules, so the import omits them; \
                 upgrade all controllers, then import again",
            );
            converted.remove_ssh();
        }
    }

    pub(super) async fn apply_import(
        &mut self,
        import: &Import,
        file: &PolicyFile,
        mut converted: Converted,
    ) -> Result<Vec<String>, Failure> {
        let options = ChangeOptions::default();
        let before = self.fetch().await?.message;
        let mut warnings = match self.apply(file, &import.overwrite, &options).await {
            // A file without SSH rules would delete those that an administrator has added.
            Err(failure) if failure.code == "ssh_admin_required" && !self.may_have_ssh().await => {
                print_message(
                    "warning: SSH rules need the role tenantadmin, so the import omits them; \
                     ask a tenantadmin to run the import",
                );
                converted.remove_ssh();
                self.apply(&import.policy(&converted, &[]), &import.overwrite, &options).await
            }
            result => result,
        }?;

        // The policy has changed, so a failed read must not fail the command.
        match self.fetch().await {
            Ok(after) => warnings.extend(added_access(&before, &after.message)),
            Err(_) => warnings.push(
                "check the SSH rules and autoApprovers with `cvlanctl policy show`".to_owned(),
            ),
        }
        Ok(warnings)
    }
}

/// Names each SSH rule and approver that an import has added. Version 0.3 skipped both sections of the same file.
fn added_access(before: &v1::Policy, after: &v1::Policy) -> Vec<String> {
    let selectors = |list: &[String], except: &[String]| match except {
        [] => list.join(", "),
        _ => format!("{} except {}", list.join(", "), except.join(", ")),
    };
    let mut warnings = Vec::new();
    for rule in after.ssh.iter().flat_map(|it| &it.items) {
        let is_same = |old: &v1::PolicySshRule| {
            v1::PolicySshRule { description: rule.description.clone(), ..old.clone() } == *rule
        };
        if !rule.disabled() && !before.ssh.iter().flat_map(|it| &it.items).any(is_same) {
            warnings.push(format!(
                "the import added SSH rule {}: {} may log in to {} as {}",
                rule.name,
                selectors(&rule.from, &rule.except),
                selectors(&rule.to, &rule.to_except),
                rule.r#as.join(", ")
            ));
        }
    }
    if !warnings.is_empty() {
        warnings.push(MEMBER_WARNING.to_owned());
    }

    for (prefix, approver) in approvers(after).difference(&approvers(before)) {
        warnings.push(format!(
            "the import added {approver} to autoApprovers: its routes for {prefix} need no approval"
        ));
    }
    warnings
}

/// Pairs of a prefix and one of its approvers.
fn approvers(policy: &v1::Policy) -> BTreeSet<(&String, &String)> {
    let entries = policy.auto_approvers.iter().flat_map(|it| &it.items);
    entries.flat_map(|entry| entry.approvers.iter().map(move |it| (&entry.name, it))).collect()
}

/// Replaces each of these groups by its users, if the file lists any.
fn inline_groups(mut converted: Converted, groups: &[&str]) -> Converted {
    let inline = |selector: &str| {
        let (group, rest) = selector.strip_prefix("group:")?.split_once('+')?;
        let users =
            converted.members.get(group).filter(|it| groups.contains(&group) && !it.is_empty())?;
        Some(Vec::from_iter(users.iter().map(|user| format!("user:{user}+{rest}"))))
    };
    let rules = converted.rules.iter_mut().flat_map(|it| [&mut it.from, &mut it.to]);
    let tests = converted.tests.iter_mut().flat_map(|it| [&mut it.from, &mut it.to]);
    let ssh = converted.ssh.iter_mut().flatten();
    let ssh = ssh.flat_map(|it| [&mut it.from, &mut it.except, &mut it.to, &mut it.to_except]);
    for list in rules.chain(tests).chain(ssh) {
        let selectors = list.iter().flat_map(|it| inline(it).unwrap_or_else(|| vec![it.clone()]));
        *list = BTreeSet::from_iter(selectors).into_iter().collect();
    }
    converted
}

/// Builds the policy for the controller. `new` lists the groups that do not exist yet and so have no nodes.
pub fn policy_file(name: &str, converted: &Converted, new: &[&str]) -> PolicyFile {
    let is_new = |selector: &str| {
        let mut groups = selector.split('+').filter_map(|term| term.strip_prefix("group:"));
        groups.any(|group| new.contains(&group))
    };
    let substitute = |selectors: &[String]| -> Vec<String> {
        let substitute = |selector: &String| match is_new(selector) {
            true => NO_MACHINE.to_owned(),
            false => selector.clone(),
        };
        selectors.iter().map(substitute).collect()
    };
    let rules = converted.rules.iter().filter(|rule| rule.limited_by.is_none()).map(|rule| {
        let (from, to) = (substitute(&rule.from), substitute(&rule.to));
        (rule.line, json!(Rule { from, to, ..rule.clone() }))
    });
    let tests = converted.tests.iter().map(|test| {
        let (from, to) = (substitute(&test.from), substitute(&test.to));
        (test.line, json!(Test { from, to, ..test.clone() }))
    });
    let subnets = converted.subnets.iter();
    let subnets = subnets.map(|(name, it)| json!({"name": name, "prefixes": it.prefixes}));
    let mut file = PolicyFile::converted(name, rules.collect(), tests.collect());
    if let Some(rules) = &converted.ssh {
        let rules = rules.iter().map(|rule| {
            let lists = [&rule.from, &rule.except, &rule.to, &rule.to_except];
            let [from, except, to, to_except] = lists.map(|list| substitute(list));
            (rule.line, json!(SshRule { from, except, to, to_except, ..rule.clone() }))
        });
        file.set_ssh(rules.collect());
    }
    if let Some(body) = file.body.as_object_mut() {
        body.insert("routers".to_owned(), Routers::Separate.as_str().into());
        body.insert("subnets".to_owned(), json!({"items": subnets.collect::<Vec<_>>()}));
        if let Some(tags) = &converted.tag_owners {
            let item = |(name, owners): (&String, &Vec<String>)| v1::PolicyTagOwner {
                name: name.clone(),
                owners: owners.iter().filter(|owner| !is_new(owner)).cloned().collect(),
            };
            let section = v1::PolicyTagOwners { items: tags.iter().map(item).collect() };
            body.insert("tagOwners".to_owned(), json!(section));
        }
        if let Some(all) = &converted.auto_approvers {
            let item = |(name, approvers): (&String, &Vec<String>)| v1::PolicyAutoApprover {
                name: name.clone(),
                approvers: approvers.iter().filter(|it| !is_new(it)).cloned().collect(),
            };
            let section = v1::PolicyAutoApprovers { items: all.iter().map(item).collect() };
            body.insert("autoApprovers".to_owned(), json!(section));
        }
    }
    file
}

fn members_command<'u>(
    verb: &str,
    group: &str,
    users: impl IntoIterator<Item = &'u String>,
) -> String {
    let users: Vec<&str> = users.into_iter().map(String::as_str).collect();
    format!("cvlanctl group {verb} {group} --user {}", users.join(","))
}

/// The import for a cluster that has neither named subnets nor `routers: separate`.
pub fn without_mode(mut file: PolicyFile) -> PolicyFile {
    if let Some(body) = file.body.as_object_mut() {
        body.remove("routers");
        body.remove("subnets");
    }
    file
}

/// Returns true if a cluster rejected an import only for its mode: it is too old, and the import
/// names no address and no user.
pub fn rejects_only_mode(failure: &Failure, file: &PolicyFile) -> bool {
    is_too_old(failure)
        && !file.names_addresses()
        && ["tagOwners", "autoApprovers"].iter().all(|key| file.body.get(key).is_none())
}

/// Renders YAML for `policy apply -f`, annotated with the line numbers of the original file.
fn yaml(file: &str, converted: &Converted) -> Result<Vec<String>, Failure> {
    let mut all = vec![format!("# From {}, with its lines.", sanitize(file))];
    all.push(format!("routers: {}", Routers::Separate.as_str()));
    if !converted.subnets.is_empty() {
        all.push("subnets:".to_owned());
    }
    for (name, subnet) in &converted.subnets {
        let (name, prefixes) = (one_line(name)?, one_line(&FlowSeq(&subnet.prefixes))?);
        all.push(format!("  {name}: {prefixes} # line {}", subnet.line));
    }
    for (key, section) in
        [("tagOwners", &converted.tag_owners), ("autoApprovers", &converted.auto_approvers)]
    {
        let Some(entries) = section else { continue };
        all.push(format!("{key}:{}", if entries.is_empty() { " {}" } else { "" }));
        for (name, list) in entries {
            all.push(format!("  {}: {}", one_line(name)?, one_line(&FlowSeq(list))?));
        }
    }
    let all_omitted = converted.rules.iter().all(|rule| rule.limited_by.is_some());
    all.push(if all_omitted { "rules: []" } else { "rules:" }.to_owned());
    for rule in &converted.rules {
        let (text, line) = (one_line(&FlowMap(rule))?, rule.line);
        all.push(match &rule.limited_by {
            None => format!("- {text} # line {line}"),
            Some(field) => format!("# - {text} # line {line}, omitted: {}", sanitize(field)),
        });
    }
    all.extend(converted.ssh.is_some().then(|| "ssh:".to_owned()));
    for rule in converted.ssh.iter().flatten() {
        all.push(format!("- {} # line {}", one_line(&FlowMap(rule))?, rule.line));
    }
    if !converted.tests.is_empty() {
        all.push("tests:".to_owned());
    }
    for test in &converted.tests {
        all.push(format!("- {} # line {}", one_line(&FlowMap(test))?, test.line));
    }
    Ok(all)
}

/// Serializes a scalar, or a collection in flow style.
fn one_line(item: &impl Serialize) -> Result<String, Failure> {
    let text = serde_saphyr::to_string(item);
    Ok(text.map_err(|error| Failure::new("yaml", error.to_string()))?.trim_end().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_added_ssh_rules_and_approvers_get_a_warning() {
        let policy = |account: &str, approvers: &[&str]| -> v1::Policy {
            let rule =
                json!({"name": "ssh-1", "from": ["tag:ops"], "to": ["tag:db"], "as": [account]});
            let entry = json!({"name": "10.0.0.0/8", "approvers": approvers});
            parse(&json!({"ssh": {"items": [rule]}, "autoApprovers": {"items": [entry]}})).unwrap()
        };
        let login = "ssh-1: tag:ops may log in to tag:db as root";
        let after = policy("root", &["tag:a", "tag:b"]);
        for (before, wanted) in [
            (v1::Policy::default(), &[login, MEMBER_WARNING, "tag:a", "tag:b"][..]),
            (policy("git", &["tag:a", "tag:b"]), &[login, MEMBER_WARNING]),
            (policy("root", &["tag:a", "tag:c"]), &["tag:b"]),
            (after.clone(), &[]),
        ] {
            let warnings = added_access(&before, &after);
            assert_eq!(warnings.len(), wanted.len(), "{warnings:?}");
            assert!(
                warnings.iter().zip(wanted).all(|(it, part)| it.contains(part)),
                "{warnings:?}"
            );
        }
    }

    #[test]
    fn only_an_import_without_addresses_falls_back_for_an_older_cluster() {
        let import = Import {
            file: String::new(),
            users: false,
            apply: true,
            yes: true,
            overwrite: Overwrite::default(),
        };
        for (to, code, falls_back) in [
            ("tag:db", "feature_level", true),
            ("*", "body_invalid", true),
            ("192.168.1.7", "feature_level", false),
            ("tag:db", "policy_invalid", false),
        ] {
            let acls =
                json!({"acls": [{"action": "accept", "src": ["*"], "dst": [format!("{to}:22")]}]});
            let file = import.policy(&convert(&acls.to_string(), None).unwrap(), &[]);
            let failure = Failure::new(code, String::new());
            assert_eq!(rejects_only_mode(&failure, &file), falls_back, "{to} {code}");
            assert_eq!(without_mode(file).needs_subnets(), to.contains('.'));
        }
    }
}
