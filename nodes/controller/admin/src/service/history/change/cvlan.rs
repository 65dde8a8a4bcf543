//! Plans the update of a CVLAN as a change set, so that a new range can be reviewed first.

use crate::service::call::{Call, Reply};
use crate::service::history::change::commit::{Proposal, commit};
use crate::service::planning::planning_context;
use cvlan_core::change::Origin;
use cvlan_core::cvlan::{CvlanCommand, cvlan_unknown};
use cvlan_core::settings::{Plan, Scratch, diff};
use cvlan_core::{Command, Meta};
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_runtime::base::analysis_pool::Lane;
use cvlan_runtime::base::problem::Problem;

pub async fn plan(Call { cx, path, body }: Call<op::CvlanPlan>) -> Reply<v1::ChangePlan> {
    let tenant = cx.tenant_id();
    let id = cx.tenant()?.cvlan_find(&path.cvlan).ok_or_else(cvlan_unknown)?.record.id;
    let base = cx.app.newest_head().await?;
    let mut scratch =
        Scratch::new(&base.state, &planning_context(&cx.app, &base), &Meta::default());
    let items = cx.app.analyses.run(tenant, Lane::DryRun, move || {
        let before = scratch.state.clone();
        let request = v1::CvlanUpdateRequest { renumber: Some(true), ..body };
        scratch.run(Command::Cvlan(CvlanCommand::Change { tenant, id, request }))?;
        Ok::<_, Problem>(diff(&before, &scratch.state, tenant))
    });

    let proposal = Proposal {
        tenant,
        base,
        plan: Plan { items: items.await??, ..Plan::default() },
        origin: Origin::Apply,
        dry_run: true,
        replay: None,
        max_lost: None,
        max_gained: None,
    };
    commit(&cx.app, cx.caller()?, proposal).await
}
