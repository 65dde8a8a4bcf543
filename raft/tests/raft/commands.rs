//! Commands and rejections of the real state machine survive the wire format between members, which
//! has no field names.

use bincode::config::standard;
use cvlan_base::id::{Epoch, Seq};
use cvlan_base::machine::{Context, DedupId, StateMachine, SystemFact};
use cvlan_core::generator::{Generator, KINDS};
use cvlan_core::{CommandEnvelope, Rejection, Rules, State};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;

fn round_trip<T: Serialize + DeserializeOwned>(what: &T) -> T {
    let bytes = bincode::serde::encode_to_vec(what, standard()).unwrap();
    let (read, length) = bincode::serde::decode_from_slice(&bytes, standard()).unwrap();
    assert_eq!(length, bytes.len());
    read
}

#[test]
fn every_command_and_rejection_round_trips() {
    let (mut kinds, mut refusals) = (BTreeSet::new(), 0);
    for seed in 0..20 {
        let mut grammar = Generator::new(seed);
        grammar.set_weight("lifecycle", 12);
        grammar.set_weight("dns", 12);
        grammar.set_weight("apps", 12);
        let mut state = State::default();
        let mut seq = 0;
        let mut next = grammar.bootstrap();
        for n in 1..=200 {
            let mut command: CommandEnvelope = round_trip(&next);
            assert_eq!(command, next);
            let context = Context {
                epoch: Epoch([1; 16]),
                next_seq: Seq(seq + 1),
                time_ms: 1_700_000_000_000 + seq,
                clock_ms: 1_700_000_000_000 + seq,
                level: 1,
                supported_level: 1,
            };
            match Rules::decide(&state, &context, &command) {
                Ok(events) => {
                    seq += events.len() as u64;
                    events.iter().for_each(|event| Rules::apply(&mut state, event));
                }
                Err(rejection) => {
                    let arrived: Rejection = round_trip(&rejection);
                    assert_eq!(arrived, rejection);
                    refusals += 1;
                }
            }
            let before = Rules::dedup_id(&command);
            Rules::set_dedup_id(&mut command, DedupId { session: 9, n });
            assert_eq!(
                Rules::dedup_id(&command),
                before.or(Some(DedupId { session: 9, n })),
                "a number is kept"
            );
            let (kind, following) = grammar.next(&state);
            kinds.insert(kind);
            next = following;
        }
    }
    assert_eq!(kinds.len(), KINDS.len(), "{kinds:?}");
    assert!(refusals > 50, "{refusals}");
    let fact = SystemFact::Checkpointed { seq: Seq(3), root: [1; 32], digest: [2; 32] };
    let command = Rules::system(fact, [4; 16]);
    assert_eq!(round_trip(&command), command);
}
