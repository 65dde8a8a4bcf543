//! A saved plan: the request, and the state that it was planned against.

use crate::commands::settings::files::{Source, invalid};
use crate::failure::Failure;
use crate::file::write_atomically;
use cvlan_core::id::Checkpoint;
use cvlan_proto::v1;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The first key of a plan file. No settings file has it.
const MARKER: &str = "\"cvlanPlan\"";
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PlanFile {
    /// The format's version.
    cvlan_plan: u32,
    /// The URL of the controller that made the plan. The epoch in `request.planned_at` identifies its cluster.
    controller: String,
    tenant: String,
    tenant_id: String,
    pub request: v1::ApplyRequest,
}

impl PlanFile {
    pub fn new(controller: &str, tenant: v1::Tenant, request: v1::ApplyRequest) -> Self {
        let (controller, tenant_id) = (controller.to_owned(), tenant.id);
        Self { cvlan_plan: FORMAT, controller, tenant: tenant.slug, tenant_id, request }
    }

    pub fn is_plan(source: &Source) -> bool {
        let fields = source.text.trim_start().strip_prefix('{');
        fields.is_some_and(|fields| fields.trim_start().starts_with(MARKER))
    }

    pub fn parse(Source { name, text }: &Source) -> Result<Self, Failure> {
        let unusable = |cause: String| {
            invalid(format!("{name} is not a usable plan: {cause}"))
                .hint("save it again with `cvlanctl plan FILE --out PLANFILE`")
        };
        let plan: Self = serde_json::from_str(text).map_err(|error| unusable(error.to_string()))?;
        if plan.cvlan_plan != FORMAT {
            return Err(unusable(format!(
                "it has format {}, which this cvlanctl cannot read",
                plan.cvlan_plan
            )));
        }
        match plan.request.planned_at.parse::<Checkpoint>() {
            Ok(_) => Ok(plan),
            Err(error) => Err(unusable(format!("plannedAt: {error}"))),
        }
    }

    pub fn write(&self, path: &Path) -> Result<(), Failure> {
        let json = serde_json::to_string_pretty(self);
        write_atomically(path, &(json.map_err(|e| Failure::new("json", e.to_string()))? + "\n"))
    }

    /// Rejects another tenant, also one with the same name or in another cluster. The controller checks the epoch.
    pub fn check_target(&self, controller: &str, tenant: &v1::Tenant) -> Result<(), Failure> {
        if self.tenant_id == tenant.id {
            return Ok(());
        }
        let detail = format!(
            "the plan is for tenant {} ({}) at {}, not for {} ({}) at {controller}",
            self.tenant, self.tenant_id, self.controller, tenant.slug, tenant.id
        );
        Err(Failure::new("plan_mismatch", detail)
            .hint("select that tenant with -t and --context, or plan again"))
    }
}
