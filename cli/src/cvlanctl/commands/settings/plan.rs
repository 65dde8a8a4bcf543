//! `cvlanctl plan` and `cvlanctl apply`.

use crate::Global;
use crate::api::client::{Client, request_body};
use crate::api::resource::operation;
use crate::commands::change_plan::{Safeguards, keeps_anything, print_plan};
use crate::commands::policy::replay::ReplayOption;
use crate::commands::policy::request::PolicyClient;
use crate::commands::settings::drift::{self, Overwrite};
use crate::commands::settings::files::{SourceMap, invalid, parse, read_sources};
use crate::commands::settings::plan_file::PlanFile;
use crate::failure::{DIFFERS, Failure};
use crate::file::check_target;
use crate::output::print::{Format, print_message};
use crate::output::prompt::confirm;
use clap::Args;
use cvlan_core::name::plural;
use cvlan_core::policy::size::REQUEST_BYTES_MAX;
use cvlan_operations::{Operation, Routed, SettingsApply, SettingsPlan, TenantGet};
use cvlan_proto::v1;
use std::path::PathBuf;

const PLAN_EXAMPLES: &str = "\
Examples:
  cvlanctl export --out acme/
  cvlanctl plan acme/                       changes, and who gains access
  cvlanctl plan acme/ --replay 30d          the recorded traffic that it blocks
  cvlanctl plan acme/ --prune --out plan.json
  cvlanctl apply plan.json

Exit status: 0 no difference, 3 the tenant differs, 1 error or drift, 2 usage error.";

const APPLY_EXAMPLES: &str = "\
Examples:
  cvlanctl apply acme.yaml                  shows the plan, then asks
  cvlanctl apply acme/ --prune --yes --reason 'ticket 4711'
  cvlanctl apply acme/ --prune --overwrite 41
  cvlanctl apply plan.json --yes            saved by `cvlanctl plan --out`

Resources and fields that the files do not list stay unchanged. The command fails if the files would overwrite an edit that they have not seen, such as one from the web UI. Revocations stay: a node that was disabled after the export is not enabled again.
To undo a change, see docs/undo.md.";

#[derive(Args)]
struct Input {
    /// YAML files, directories of them, - for standard input, or one saved plan
    #[arg(required = true, value_name = "FILE", value_hint = clap::ValueHint::AnyPath)]
    files: Vec<String>,
    /// Also delete resources that the files do not list. This applies only to sections that the files contain, and
    /// never to enrolled machines
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    overwrite: Overwrite,
    /// State the default: fail if the files would overwrite an edit that they have not seen
    #[arg(long)]
    fail_on_drift: bool,
    /// State the default: fail if the files give anything to a deleted user's name
    #[arg(long)]
    strict_names: bool,
    /// Fail if more than N pairs of machines lose access
    #[arg(long, value_name = "N")]
    max_lost: Option<u64>,
    #[command(flatten)]
    safeguards: Safeguards,
    /// Also configure machines that match a node in the files only by their self-chosen host name. They are skipped
    /// by default, because any host could claim a name to gain that node's access
    #[arg(long)]
    accept_machines: bool,
    /// Allow the files to move a CVLAN to another range, which gives its nodes new addresses. Widening a range does
    /// not need this
    #[arg(long)]
    renumber: bool,
    #[command(flatten)]
    replay: ReplayOption,
}

#[derive(Args)]
#[command(after_help = PLAN_EXAMPLES)]
pub struct Plan {
    #[command(flatten)]
    input: Input,
    /// Save the plan, so that `cvlanctl apply PLANFILE` makes exactly these changes
    #[arg(long, value_name = "PLANFILE")]
    out: Option<PathBuf>,
}

#[derive(Args)]
#[command(after_help = APPLY_EXAMPLES)]
pub struct Apply {
    #[command(flatten)]
    input: Input,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

/// A request, and the tenant that it is sent to.
struct Submission {
    client: Client,
    tenant: v1::Tenant,
    request: v1::ApplyRequest,
    sources: SourceMap,
    replay: ReplayOption,
}

impl Input {
    async fn open(self, global: &Global) -> Result<Submission, Failure> {
        let sources = read_sources(&self.files)?;
        let saved = sources.iter().find(|source| PlanFile::is_plan(source));
        let saved = saved.map(PlanFile::parse).transpose()?;
        let alters_plan = self.prune
            || self.overwrite.events().is_some()
            || self.accept_machines
            || self.renumber
            || self.safeguards.undo_revocations().is_some();
        if saved.is_some() && (alters_plan || sources.len() > 1) {
            return Err(Failure::usage(
                "a saved plan cannot be combined with other files, or with options such as \
                 --prune; pass those to `cvlanctl plan`, and save a new plan",
            ));
        }
        let (mut request, sources) = match &saved {
            Some(saved) => (saved.request.clone(), SourceMap::default()),
            None => {
                let (settings, sources) = parse(&sources)?;
                let prune = if self.prune { sources.pruned_sections()? } else { Vec::new() };
                (
                    v1::ApplyRequest {
                        settings: Some(settings),
                        prune,
                        undo_revocations: self.safeguards.undo_revocations(),
                        fail_on_drift: self.fail_on_drift.then_some(true),
                        overwrite: self.overwrite.events(),
                        strict_names: self.strict_names.then_some(true),
                        accept_machines: self.accept_machines.then_some(true),
                        renumber: self.renumber.then_some(true),
                        ..Default::default()
                    },
                    sources,
                )
            }
        };
        request.max_lost = self.max_lost.or(request.max_lost);
        request.max_gained = self.safeguards.max_gained.or(request.max_gained);

        let mut client = Client::open(global)?;
        let t = client.select_tenant(global).await?;
        let tenant = client.fetch(TenantGet { t }).await?.message;
        if let Some(saved) = saved {
            saved.check_target(&client.context.url, &tenant)?;
        } else if let Some(policy) = request.settings.as_mut().and_then(|it| it.policy.as_mut())
            && sources.implies_no_ssh()
            && (PolicyClient { client: &mut client, global, t: &tenant.id }).may_have_ssh().await
        {
            policy.ssh = Some(v1::PolicySshRules::default());
        }
        Ok(Submission { client, tenant, request, sources, replay: self.replay })
    }
}

impl Submission {
    /// Posts the request to `plan` or `apply`. The next request repeats exactly the returned plan.
    async fn send<O>(&mut self, global: &Global) -> Result<v1::ChangePlan, Failure>
    where
        O: Routed<Request = v1::ApplyRequest, Response = v1::ChangePlan>,
    {
        let json = |error: serde_json::Error| Failure::new("json", error.to_string());
        let length = serde_json::to_vec(&self.request).map_err(json)?.len();
        if length > REQUEST_BYTES_MAX {
            let (size, limit) = (length.div_ceil(1 << 20), REQUEST_BYTES_MAX >> 20);
            let detail = format!("as JSON the settings have {size} MiB; the limit is {limit} MiB");
            return Err(invalid(detail).hint(
                "list only the nodes that you manage, or split the files and apply each part \
                 without --prune",
            ));
        }
        let response = self.post::<O>().await;
        let explain =
            |failure| drift::report(global, &self.request.overwrite, self.sources.locate(failure));
        let plan = response.map_err(explain)?;
        self.request.planned_at.clone_from(&plan.planned_at);
        Ok(plan)
    }

    async fn post<O>(&mut self) -> Result<v1::ChangePlan, Failure>
    where
        O: Routed<Request = v1::ApplyRequest, Response = v1::ChangePlan>,
    {
        let route = || operation::<O>(Some(&self.tenant.id), "");
        let body = request_body(&self.request);
        let response = if O::ROUTE.path == <SettingsPlan>::ROUTE.path {
            self.replay.call(&mut self.client, route, &body, "/access/replay").await
        } else {
            self.client.call_json(route(), body).await
        };
        Ok(response?.message)
    }

    fn expand_scans(&self, plan: &mut v1::ChangePlan) {
        if let Some(access) = &mut plan.access {
            self.replay.expand_scans(access);
        }
    }
}

impl Plan {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        self.out.as_deref().map(check_target).transpose()?;
        let mut submission = self.input.open(global).await?;
        let mut plan = submission.send::<SettingsPlan>(global).await?;
        if matches!(global.output, Format::Table | Format::Wide) {
            submission.expand_scans(&mut plan);
        }
        let Submission { client, tenant, request, .. } = submission;
        let detail = format!("tenant {} differs from the files", tenant.slug);
        if let Some(path) = &self.out {
            PlanFile::new(&client.context.url, tenant, request).write(path)?;
        }
        // A closed pipe must not turn a difference into exit status 0.
        print_plan(global, &plan).or_else(|e| if e.is_broken_pipe() { Ok(()) } else { Err(e) })?;
        match plan.changes.is_empty() && !keeps_anything(&plan) {
            true => Ok(()),
            false => Err(Failure { exit: DIFFERS, ..Failure::new("differs", detail) }),
        }
    }
}

impl Apply {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        let mut submission = self.input.open(global).await?;
        let mut plan = submission.send::<SettingsPlan>(global).await?;
        if plan.changes.is_empty() {
            // The controller records the revocations and the names that the files have. A reader may still run this.
            match submission.send::<SettingsApply>(global).await {
                Err(failure) if !["forbidden", "change_conflict"].contains(&&*failure.code) => {
                    return Err(failure);
                }
                _ => {}
            }
            return print_plan(global, &plan);
        }
        let is_table = matches!(global.output, Format::Table | Format::Wide);
        if is_table || !self.yes {
            submission.expand_scans(&mut plan);
            // A closed pipe must not look like a successful apply.
            print_plan(&Global { output: Format::Table, ..global.clone() }, &plan).map_err(
                |e| {
                    Failure::new(
                        "output",
                        format!("cannot show the plan, so it was not applied: {}", e.detail),
                    )
                },
            )?;
        }
        let changes = plural(plan.changes.len(), "change");
        confirm(&format!("apply {changes} to tenant {}", submission.tenant.slug), self.yes)?;
        let applied = submission.send::<SettingsApply>(global).await?;
        if !is_table {
            return print_plan(global, &applied);
        }
        let (first, last) = (applied.first_seq, applied.last_seq);
        print_message(&format!(
            "applied {changes} as events {first} to {last}; to undo: cvlanctl revert {first}"
        ));
        Ok(())
    }
}
