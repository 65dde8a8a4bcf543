//! The fuzz target for the flow batches that agents send to controllers.

use cvlan_base::flows::{BATCH_RECORDS_MAX, BATCH_REPORTS_MAX, End, HOUR_MS, parse_batch};
use cvlan_proto::Message;

/// No input may panic the parser. An accepted batch is within the limits, and survives a round trip.
pub fn flow_batch(bytes: &[u8]) {
    let Ok(batch) = parse_batch(bytes) else { return };
    let records = || batch.reports.iter().flat_map(|report| &report.records);
    assert!(batch.reports.len() <= BATCH_REPORTS_MAX && records().count() <= BATCH_RECORDS_MAX);
    for record in records() {
        for end in [&record.initiator, &record.responder] {
            assert_eq!(End::parse(end).map(End::to_bytes).as_ref(), Some(end));
        }
        assert!(u8::try_from(record.protocol).is_ok() && u16::try_from(record.port).is_ok());
        assert!(record.first_s <= record.last_s && u64::from(record.last_s) * 1_000 < HOUR_MS);
    }
    assert_eq!(parse_batch(&batch.encode_to_vec()), Ok(batch));
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_base::flows::{LOSS_LIMIT, TCP};
    use cvlan_base::id::NodeId;
    use cvlan_base::rng::Rng;
    use cvlan_proto::v1;

    const ROUNDS: usize = 20_000;

    fn valid_batch(rng: &mut Rng) -> Vec<u8> {
        let record = v1::FlowRecord {
            initiator: End::Node(NodeId(rng.uuid())).to_bytes(),
            responder: rng.bytes::<16>()[..[0, 4, 16][rng.below(3) as usize]].to_vec(),
            protocol: TCP.into(),
            port: rng.below(1 << 16) as u32,
            bytes_sent: rng.below(1 << 52),
            first_s: rng.below(3_600) as u32,
            last_s: 3_599,
            ..Default::default()
        };
        let loss = v1::FlowLoss { cause: LOSS_LIMIT.into(), until_ms: 9, ..Default::default() };
        let report =
            v1::FlowReport { run: rng.next(), hour: 7, records: vec![record], losses: vec![loss] };
        v1::FlowBatch { reports: vec![report; 2], sent_ms: 1 }.encode_to_vec()
    }

    #[test]
    fn mutated_flow_batches_are_refused_or_valid() {
        let mut rng = Rng(1);
        let mut accepted = 0;
        for _ in 0..ROUNDS {
            let mut bytes = valid_batch(&mut rng);
            for _ in 0..=rng.below(3) {
                let index = rng.below(bytes.len() as u64) as usize;
                match rng.below(8) {
                    0 => bytes.truncate(index + 1),
                    1 => bytes.insert(index, rng.next() as u8),
                    2 => bytes.extend_from_within(..index),
                    _ => bytes[index] = rng.next() as u8,
                }
            }
            flow_batch(&bytes);
            accepted += usize::from(parse_batch(&bytes).is_ok());
        }
        assert!((ROUNDS / 20..ROUNDS / 2).contains(&accepted), "{accepted}");
    }
}
