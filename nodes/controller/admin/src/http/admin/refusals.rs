//! Lists the machines whose enrolment was rejected by any controller. Each controller keeps only
//! its own rejections, so the others are queried.
//!
//! ```text
//!  GET …/refusals ─► own list ─► the same request to every other voter ─► one list, newest first
//! ```
//! A machine that contacts a cluster member without keys is rejected by a voter. Voters that do not
//! respond are skipped.

use crate::http::admin::other_voters::query_other_voters;
use crate::service::call::{Call, Reply};
use cvlan_operations as op;
use cvlan_proto::v1::{RefusalList, VoterAnswer};
use cvlan_runtime::service::agents::refusals;

/// Lists the newest rejections of a tenant's machines.
pub async fn list(Call { cx, .. }: Call<op::RefusalList>) -> Reply<RefusalList> {
    let (tenant, limit) = (cx.tenant()?, cx.query.limit()?);
    let mut output = refusals::list(&cx.app, &cx.head, &cx.caller()?.actor(), tenant, limit);
    let path = format!("/tenants/{}/refusals?limit={limit}", tenant.record.id);
    let responses = query_other_voters(&cx, &path).await?;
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
