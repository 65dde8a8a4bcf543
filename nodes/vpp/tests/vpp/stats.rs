//! Compares this stats reader with VPP's Python one on the same segment.

use std::path::Path;
use std::process::Command;
use std::thread;

use tempfile::TempDir;
use vpp_api_client::fake::FakeStats;
use vpp_api_client::{Counter, Stat, StatsError, StatsSegment};

use crate::common;

fn stats() -> Vec<(&'static str, Stat)> {
    let counter = |packets, bytes| Counter { packets, bytes };
    vec![
        ("/sys/heartbeat", Stat::Scalar(42)),
        ("/if/names", Stat::Names(vec!["local0".to_owned(), "wg7".to_owned()])),
        ("/if/rx", Stat::Combined(vec![counter(0, 0), counter(7, 999)])),
        ("/if/tx", Stat::Combined(vec![counter(1, 60), counter(8, 1001)])),
        ("/if/drops", Stat::Simple(vec![3, 4])),
        ("/net/route/to", Stat::Combined(vec![])),
    ]
}

fn served(clients: usize) -> (TempDir, std::sync::Arc<FakeStats>) {
    let dir = tempfile::tempdir().unwrap();
    let fake = FakeStats::start(dir.path().join("stats.sock"), &stats()).unwrap();
    let fake = std::sync::Arc::new(fake);
    let serving = fake.clone();
    thread::spawn(move || (0..clients).for_each(|_| serving.serve().unwrap()));
    (dir, fake)
}

#[test]
fn every_kind_of_counter_is_read() {
    let (_dir, fake) = served(1);
    let mut segment = StatsSegment::connect(fake.path()).unwrap();
    for (name, stat) in stats() {
        assert_eq!(segment.read(name).unwrap(), Some(stat), "{name}");
    }
    assert_eq!(segment.read("/if/none").unwrap(), None);
    assert_eq!(segment.names("/if/").unwrap(), ["/if/drops", "/if/names", "/if/rx", "/if/tx"]);
}

#[test]
fn inconsistent_segment_is_an_error() {
    let (_dir, fake) = served(2);
    let mut segment = StatsSegment::connect(fake.path()).unwrap();
    // A change is in progress and never completes.
    fake.write(24, 1).unwrap();
    assert!(matches!(segment.read("/if/rx"), Err(StatsError::Busy)));
    fake.write(24, 0).unwrap();
    assert!(segment.read("/if/rx").unwrap().is_some());
    // The directory has moved, as the epoch indicates.
    for nowhere in [1, u64::MAX, 0x1_3000_0000 - 8, 0x1_3000_0000 + (1 << 40)] {
        fake.write(16, nowhere).unwrap();
        fake.write(32, nowhere).unwrap();
        assert!(matches!(segment.read("/if/rx"), Err(StatsError::Malformed(_))), "{nowhere:x}");
    }
    fake.write(0, 3).unwrap();
    assert!(matches!(StatsSegment::connect(fake.path()), Err(StatsError::Version(3))));
    let missing = StatsSegment::connect(fake.path().with_extension("none"));
    assert!(matches!(missing, Err(StatsError::Unreachable { .. })));
}

#[test]
fn python_reader_returns_the_same_values() {
    let Some(python) = common::python_with_papi() else { return };
    let (_dir, fake) = served(1);
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/vpp/scenario/stats.py");
    let output = Command::new(python).arg(script).arg(fake.path()).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    let expected = "42\nlocal0 rx 0 0 tx 1 60 drops 3\nwg7 rx 7 999 tx 8 1001 drops 4\n";
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected, "{errors}");
}
