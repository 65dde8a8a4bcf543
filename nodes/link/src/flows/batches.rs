//! Packs flow reports into batches that a controller accepts.

use cvlan_base::flows::{BATCH_RECORDS_MAX, BATCH_REPORTS_MAX};
use cvlan_proto::v1;
use std::mem::take;

/// A long report is split, and its first part has the losses.
pub(super) fn into_batches(reports: Vec<v1::FlowReport>) -> Vec<v1::FlowBatch> {
    let mut batches = Vec::new();
    let mut batch = v1::FlowBatch::default();
    let mut free = BATCH_RECORDS_MAX;
    for v1::FlowReport { run, hour, records, mut losses } in reports {
        let mut rest = records.into_iter();
        while rest.len() > 0 || !losses.is_empty() {
            let records = Vec::from_iter(rest.by_ref().take(free));
            free -= records.len();
            batch.reports.push(v1::FlowReport { run, hour, records, losses: take(&mut losses) });
            if free == 0 || batch.reports.len() == BATCH_REPORTS_MAX {
                batches.push(take(&mut batch));
                free = BATCH_RECORDS_MAX;
            }
        }
    }
    batches.extend((!batch.reports.is_empty()).then_some(batch));
    batches
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_base::flows::{LOSS_CRASH, parse_batch};
    use cvlan_proto::Message;

    #[test]
    fn every_record_and_loss_is_in_one_valid_batch() {
        let report = |records: &usize| v1::FlowReport {
            records: vec![v1::FlowRecord::default(); *records],
            losses: vec![v1::FlowLoss { cause: LOSS_CRASH.into(), ..Default::default() }],
            ..Default::default()
        };
        for (sizes, expected) in [
            (vec![], 0),
            (vec![0], 1),
            (vec![BATCH_RECORDS_MAX], 1),
            (vec![1, 2 * BATCH_RECORDS_MAX], 3),
            (vec![1; BATCH_REPORTS_MAX + 1], 2),
        ] {
            let batches = into_batches(sizes.iter().map(report).collect());
            assert_eq!(batches.len(), expected, "{sizes:?}");
            let parsed = batches.iter().map(|batch| parse_batch(&batch.encode_to_vec()).unwrap());
            let reports = Vec::from_iter(parsed.flat_map(|batch| batch.reports));
            assert_eq!(
                reports.iter().flat_map(|it| &it.records).count(),
                sizes.iter().sum::<usize>()
            );
            assert_eq!(reports.iter().flat_map(|it| &it.losses).count(), sizes.len());
        }
    }
}
