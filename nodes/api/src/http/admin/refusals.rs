//! Lists the machines whose enrolment was rejected by any controller. Each controller keeps only
//! its own rejections, so the others are queried.
//!
//! ```text
//!  GET …/refusals ─► own list ─► the same request to every other voter ─► one list, newest first
//! ```
//! A machine that contacts a cluster member without keys is rejected by a voter. Voters that do not
//! respond are skipped.

use crate::base::problem::Problem;
use crate::http::admin::call::Call;
use crate::service::{Output, refusals};
use cvlan_proto::v1::{RefusalList, VoterAnswer};

/// Lists the newest rejections of a tenant's machines.
pub async fn list(call: &Call) -> Result<Output<RefusalList>, Problem> {
    let (tenant, limit) = (call.tenant()?, call.query.limit()?);
    let mut output = refusals::list(&call.app, &call.head, &call.caller()?.actor(), tenant, limit);
    let path = format!("/tenants/{}/refusals?limit={limit}", tenant.record.id);
    let responses = call.query_other_voters(&path).await?;
    let items = &mut output.body.items;
    items.extend(responses.iter().filter_map(read).flat_map(|list| list.items));
    items.sort_by_key(|refusal| {
        std::cmp::Reverse(refusal.time.as_ref().map(|time| (time.seconds, time.nanos)))
    });
    items.truncate(limit);
    Ok(output)
}

/// Older cluster members do not have this route.
fn read(response: &VoterAnswer) -> Option<RefusalList> {
    serde_json::from_slice(&response.body).ok().filter(|_| response.status == 200)
}
