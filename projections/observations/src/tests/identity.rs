//! A node that changes its owner within an hour.

use super::*;
use cvlan_base::id::UserId;
use cvlan_proto::Message;

fn user(number: u64) -> UserId {
    UserId(Uuid::from_u128(500 + u128::from(number)))
}

fn owned(since_ms: u32, owner: u64) -> v1::Observation {
    let subject = v1::FlowSubject {
        key: SubjectKey::Node(id(1)).to_bytes(),
        since_ms: since_ms.into(),
        name: "laptop".to_owned(),
        owner: format!("owner{owner}"),
        owner_id: user(owner).text(),
        ..Default::default()
    };
    of(ACME, Kind::Subject(subject))
}

/// The totals of connections at these times. The first step has the acknowledged ones; version 0.4 has no steps.
fn totals(vantage: u32, times: &[u32], acknowledged: Option<usize>) -> v1::Observation {
    let step = |times: &[u32]| v1::FlowStep {
        first_ms: times[0],
        last_ms: times[times.len() - 1],
        connections: times.len() as u64,
        bytes_sent: times.len() as u64 * 1000,
        ..Default::default()
    };
    let steps = acknowledged.map(|count| times.split_at(count.max(1)));
    let items = steps.into_iter().flat_map(|(old, new)| [old].into_iter().chain(new.chunks(1)));
    let record = v1::FlowRecord {
        vantage,
        first_s: step(times).first_ms / 1000,
        last_s: step(times).last_ms / 1000,
        steps: v1::FlowSteps { items: items.map(step).collect() }.encode_to_vec(),
        ..record(1, 2, 22, times.len() as u64)
    };
    of(ACME, report(1 + u64::from(vantage), 1, 0, vec![record]))
}

fn by_owner(store: &Store) -> BTreeMap<String, u64> {
    flows(store, ACME, ALWAYS)
        .into_iter()
        .map(|it| (it.from.unwrap().owner, it.connections))
        .collect()
}

#[test]
fn each_connection_counts_for_the_owner_of_its_time_in_any_order_of_reports() {
    for seed in 0..12 {
        let mut rng = Rng(seed);
        let stores = [open(), open()];
        let mut expected = BTreeMap::new();
        let mut times = Vec::new();
        let mut acknowledged = [0; 2];
        let mut sent = Vec::new();
        for start_ms in (0..5).map(|round| 2500 + round * 4100) {
            let owner = rng.below(3);
            stores
                .iter()
                .for_each(|(store, _)| _ = store.write(&[owned(start_ms, owner)]).unwrap());
            for delay_ms in [0, 300, 2000, 4099] {
                if rng.one_in(3) {
                    continue;
                }
                times.push(start_ms + delay_ms);
                *expected.entry(format!("owner{owner}")).or_default() += 1;
                for (vantage, count) in (0..).zip(&mut acknowledged).filter(|_| rng.one_in(3)) {
                    sent.push(totals(vantage, &times, Some(std::mem::replace(count, times.len()))));
                }
            }
        }
        sent.extend(
            (0..).zip(acknowledged).map(|(vantage, count)| totals(vantage, &times, Some(count))),
        );
        sent.sort_by_cached_key(|_| rng.below(1000));
        sent.chunks(1).for_each(|it| _ = stores[rng.below(2) as usize].0.write(it).unwrap());

        for member in [0, 1, 0] {
            fetch(&stores[1 - member].0, member as u64, &stores[member].0);
        }
        for (store, _) in &stores {
            assert_eq!(by_owner(store), expected, "seed {seed}");
            let position = store.position().unwrap();
            let echo = stores[0].0.changes(0, Kinds::ALL).unwrap().items;
            assert_eq!(store.write(&echo).unwrap(), position, "seed {seed}");
            store.summarise(DAY_MS).unwrap();
            assert_eq!(by_owner(store), expected, "seed {seed}");
        }
    }
}

#[test]
fn totals_without_steps_are_divided_between_two_reports() {
    let times = [1000, 2000, 7000, 8000, 9000];
    for first_report in [2, 3] {
        let (store, _dir) = open();
        store.write(&[owned(0, 1), owned(5000, 2)]).unwrap();
        store.write(&[first_report, 4, 5].map(|count| totals(0, &times[..count], None))).unwrap();
        assert_eq!(
            Vec::from_iter(by_owner(&store).into_values()),
            [first_report as u64, 5 - first_report as u64]
        );
    }
}

#[test]
fn an_erased_owner_leaves_the_file_and_does_not_come_back() {
    let (store, dir) = open();
    let items = [
        owned(0, 1),
        owned(5000, 2),
        totals(0, &[1000, 6000, 7000], Some(0)),
        totals(1, &[1000], None),
    ];
    store.write(&items).unwrap();
    assert_eq!(store.users_named(ACME, "owner1").unwrap(), [user(1)].into());
    store.erase(&[(ACME, user(1))]).unwrap();
    let files = std::fs::read_dir(dir.path()).unwrap();
    let bytes = Vec::from_iter(files.flat_map(|file| std::fs::read(file.unwrap().path()).unwrap()));
    let text = String::from_utf8_lossy(&bytes);
    assert_eq!(["owner1", "owner2"].map(|name| text.contains(name)), [false, true]);

    let store = Store::open(dir.path()).unwrap();
    let position = store.position().unwrap();
    assert_eq!(store.write(&items).unwrap(), position);
    assert_eq!(by_owner(&store), [("owner2".to_owned(), 2)].into());

    store.erase(&[(ACME, UserId::default())]).unwrap();
    store.write(&items).unwrap();
    assert_eq!(store.changes(0, Kinds::ALL).unwrap().items, []);
}
