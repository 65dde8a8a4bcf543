//! Requests that the `policy` commands share, and their fallbacks for controllers of earlier versions.

use crate::Global;
use crate::api::client::{Client, request_body};
use crate::api::older_controller::is_unknown_request;
use crate::api::parsed::Parsed;
use crate::clock::parse_seconds;
use crate::commands::policy::file::PolicyFile;
use crate::commands::policy::output::warn;
use crate::commands::policy::replay::ReplayOption;
use crate::failure::Failure;
use crate::output::print::print_message;
use clap::Args;
use cvlan_core::released_text::refuses_field;
use cvlan_operations::{PolicyGet, PolicyPreview, PolicySet, PolicyUpdate};
use cvlan_proto::v1;
use cvlan_proto::v1::{Policy, PolicySetRequest, PolicyUpdateRequest};
use serde_json::Value;
use std::borrow::Cow;

/// Options of every command that changes the policy.
#[derive(Args, Default)]
pub struct ChangeOptions {
    /// Roll the change back after this time, such as 5m, unless you run `cvlanctl policy confirm`
    #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
    confirm_within: Option<u64>,
    /// Do not ask for confirmation of a deletion; other changes never ask
    #[arg(short, long)]
    pub yes: bool,
}

impl ChangeOptions {
    /// 0 if there is no timer.
    pub fn confirm_within_seconds(&self) -> u64 {
        self.confirm_within.unwrap_or_default()
    }

    /// A request that has only the rollback timer.
    pub fn update_request(&self) -> PolicyUpdateRequest {
        PolicyUpdateRequest {
            confirm_within_seconds: self.confirm_within_seconds(),
            ..Default::default()
        }
    }

    /// Adds the rollback timer to a file's request. Earlier controllers accept a request without a timer.
    fn with_rollback_timer(&self, mut request: Value) -> Value {
        if let (Some(seconds), Some(fields)) = (self.confirm_within, request.as_object_mut()) {
            fields.insert("confirmWithinSeconds".to_owned(), seconds.to_string().into());
        }
        request
    }
}

/// Options of every command that adds a rule.
#[derive(Args, Default)]
pub struct RuleDetails {
    /// Purpose of the rule: one line of at most 1024 bytes
    #[arg(long, value_name = "TEXT")]
    pub description: Option<String>,
    /// Store the rule without effect, until it is enabled
    #[arg(long)]
    pub disabled: bool,
    /// Replace the rule that has the name in --name, with all its fields
    #[arg(long, requires = "name")]
    pub replace: bool,
}

/// A command's connection to the policy of the tenant `t`.
pub struct PolicyClient<'a> {
    pub client: &'a mut Client,
    pub global: &'a Global,
    pub t: &'a str,
}

impl PolicyClient<'_> {
    pub async fn fetch(&mut self) -> Result<Parsed<Policy>, Failure> {
        self.client.fetch(PolicyGet { t: self.t }).await
    }

    /// Sends a request that sets one rule. Unless `details` says so, it replaces no different rule of that name.
    pub async fn add_rule(
        &mut self,
        request: Value,
        name: Option<&str>,
        details: &RuleDetails,
    ) -> Result<Parsed<Policy>, Failure> {
        let t = self.t;
        let Some(name) = name.filter(|_| !details.replace) else {
            return self.client.call_json(PolicyUpdate { t }, request).await;
        };
        let mut guarded = request.clone();
        guarded.as_object_mut().map(|it| it.insert("replace".to_owned(), false.into()));
        match self.client.call_json(PolicyUpdate { t }, guarded).await {
            Err(failure) if refuses_field(&failure.detail, "replace") => {}
            result => return result,
        }
        // A controller of 0.7 always replaces.
        let Policy { rules, ssh, .. } = self.fetch().await?.message;
        let is_in_use = match request.get("setSsh") {
            Some(_) => ssh.iter().flat_map(|it| &it.items).any(|it| it.name == name),
            None => rules.iter().any(|it| it.name == name),
        };
        if is_in_use {
            let failure = Failure::new("rule_exists", format!("rule {name} exists"));
            return Err(failure.hint("choose another name, or pass --replace"));
        }
        self.client.call_json(PolicyUpdate { t }, request).await
    }

    /// Returns true if a file without the section `ssh` needs an empty one, so that it deletes the SSH rules and their tests.
    /// Older controllers reject the section.
    pub async fn may_have_ssh(&mut self) -> bool {
        let Ok(policy) = self.fetch().await else { return true };
        policy.ssh.is_some() || policy.tests.iter().any(|test| test.ssh.is_some())
    }

    async fn with_ssh_section<'f>(&mut self, file: &'f PolicyFile) -> Cow<'f, PolicyFile> {
        let mut file = Cow::Borrowed(file);
        if file.body.get("ssh").is_none() && self.may_have_ssh().await {
            if file.implies_no_ssh() {
                file.to_mut().set_ssh(Vec::new());
            } else {
                print_message(
                    "warning: an older cvlanctl wrote this file without the SSH rules, so they \
                     stay unchanged; to delete the policy's SSH rules, add `ssh: []` to the \
                     file",
                );
            }
        }
        file
    }

    /// Replaces the error of a request that needs subnets, if the controller does not support them.
    pub async fn explain_unsupported(&mut self, failure: Failure) -> Failure {
        if !failure.is_rejection() || failure.is_uncertain() {
            return failure;
        }
        let probe = PolicySetRequest { routers: Some(String::new()), ..Default::default() };
        // Builds with and without subnets can have the same version number. A newer one rejects the
        // value, not the field.
        match self.client.call(PolicyPreview { t: self.t }, &probe).await {
            Err(probe) if is_unknown_request(&probe) => {
                let detail = format!(
                    "the controller at {} is too old for `subnets`, `routers`, `tagOwners`, and the selectors subnet: and internet",
                    self.client.context.url
                );
                Failure { detail, ..failure }.hint("upgrade all controllers of the cluster")
            }
            _ => failure,
        }
    }

    /// Replaces the policy with a file's, and returns the new policy.
    pub async fn put_file(
        &mut self,
        file: &PolicyFile,
        options: &ChangeOptions,
    ) -> Result<Parsed<Policy>, Failure> {
        let result = self.put_exact_file(file, options).await;
        let Some(plain) = fallback_file(file, &result) else { return result };
        self.put_exact_file(&plain, options).await.inspect(|_| warn_of_omitted_descriptions())
    }

    async fn put_exact_file(
        &mut self,
        file: &PolicyFile,
        options: &ChangeOptions,
    ) -> Result<Parsed<Policy>, Failure> {
        let t = self.t;
        let file = &*self.with_ssh_section(file).await;
        let body = options.with_rollback_timer(file.body.clone());
        let mut result = self.client.call_json(PolicySet { t }, body).await;
        if result.as_ref().is_err_and(rejects_base) {
            let current = self.fetch().await?;
            if let Some(detail) = file.stale_reason(&current.json) {
                return Err(Failure::new("policy_stale", detail).hint(STALE_HINT));
            }
            self.client.expect_revision(current.revision);
            let body = options.with_rollback_timer(file.body_without_base());
            result = self.client.call_json(PolicySet { t }, body).await;
        }
        self.annotate_failure(file, result).await
    }

    /// Returns the effect that a file would have.
    pub async fn preview_file(
        &mut self,
        file: &PolicyFile,
        replay: Option<&ReplayOption>,
    ) -> Result<Parsed<v1::PolicyPreview>, Failure> {
        let result = self.preview_exact_file(file, replay).await;
        let Some(plain) = fallback_file(file, &result) else { return result };
        self.preview_exact_file(&plain, replay).await.inspect(|_| warn_of_omitted_descriptions())
    }

    async fn preview_exact_file(
        &mut self,
        file: &PolicyFile,
        replay: Option<&ReplayOption>,
    ) -> Result<Parsed<v1::PolicyPreview>, Failure> {
        let t = self.t;
        let file = &*self.with_ssh_section(file).await;
        let default = ReplayOption::default();
        let replay = replay.unwrap_or(&default);
        let preview = || PolicyPreview { t };
        let mut result = replay.call(self.client, preview, &file.body, "/replay").await;
        if result.as_ref().is_err_and(rejects_base) {
            result = replay.call(self.client, preview, &file.body_without_base(), "/replay").await;
        }
        self.annotate_failure(file, result).await
    }

    /// The preview is empty if the rule does not exist. The deletion reports that.
    pub async fn preview_deletion(
        &mut self,
        rule: &str,
        option: &ReplayOption,
    ) -> Result<v1::PolicyPreview, Failure> {
        let v1::Policy { mut rules, services, routers, .. } = self.fetch().await?.message;
        let Some(index) = rules.iter().position(|it| it.name == rule) else {
            return Ok(v1::PolicyPreview::default());
        };
        rules.remove(index);
        let body =
            request_body(&v1::PolicySetRequest { rules, services, routers, ..Default::default() });
        let t = self.t;
        Ok(option.call(self.client, || PolicyPreview { t }, &body, "/replay").await?.message)
    }

    /// Adds the line number, or another cause, to a failure.
    async fn annotate_failure<M>(
        &mut self,
        file: &PolicyFile,
        result: Result<M, Failure>,
    ) -> Result<M, Failure> {
        match result.map_err(|failure| file.with_line_number(failure)) {
            Err(failure) if failure.code == "policy_stale" => Err(failure.hint(STALE_HINT)),
            Err(failure) if rejects_ssh(&failure) => Err(too_old_for_ssh(failure)),
            Err(failure) if file.needs_subnets() => {
                Err(explain_rule_fields(self.explain_unsupported(failure).await))
            }
            result => result.map_err(explain_rule_fields),
        }
    }
}

const STALE_HINT: &str = "repeat your edit on the output of `cvlanctl policy show -o yaml`, or ignore the revision with --force";

/// Returns true if an older controller, which does not compare revisions, rejected the `base`
/// field.
fn rejects_base(failure: &Failure) -> bool {
    is_unknown_request(failure) && refuses_field(&failure.detail, "base")
}

pub fn rejects_ssh(failure: &Failure) -> bool {
    let is_refused = |field| refuses_field(&failure.detail, field);
    is_unknown_request(failure) && ["ssh", "setSsh", "removeSsh"].into_iter().any(is_refused)
}

pub fn too_old_for_ssh(failure: Failure) -> Failure {
    let detail = "the controller is too old for SSH rules and SSH tests".to_owned();
    Failure { detail, ..failure }.hint("upgrade all controllers of the cluster")
}

pub fn is_too_old(failure: &Failure) -> bool {
    failure.code == "feature_level" || failure.code == "body_invalid"
}

/// The file to try next on an older cluster. It keeps `disabled`, so that such a cluster refuses a disabled rule.
fn fallback_file<M>(file: &PolicyFile, result: &Result<M, Failure>) -> Option<PolicyFile> {
    result.as_ref().err().filter(|it| is_too_old(it))?;
    file.without_descriptions()
}

pub fn warn_of_omitted_descriptions() {
    warn(vec![
        "this cluster is too old for the descriptions of rules, so they are omitted; upgrade \
         all controllers, then run the command again"
            .to_owned(),
    ]);
}

/// Replaces an older controller's error about an unknown field of a rule.
pub fn explain_rule_fields(failure: Failure) -> Failure {
    let fields = ["description", "disabled", "editRules", "editSsh"];
    if !is_unknown_request(&failure) || !fields.iter().any(|it| refuses_field(&failure.detail, it))
    {
        return failure;
    }
    let detail = "the controller is too old to disable or describe rules".to_owned();
    Failure { detail, ..failure }.hint("upgrade all controllers of the cluster")
}
