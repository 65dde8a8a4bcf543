//! Tests the limits of records, lines and the backlog under floods.

use super::attempt::{Account, LoginAttempt, LoginMethod, LoginResult, Series};
use super::backlog::BACKLOG_MAX;
use super::log_line::{ADDRESS_LINES_MAX, LINES_MAX, LineBudget, PERIOD_MS};
use super::recorder::LoginRecorder;
use super::ssh_tally::{EQUAL_RECORDS_MAX, ReportedAttempt, SERIES_MAX, SshTally};
use super::tally::{ACCOUNT_RECORDS_MAX, HOUR_MS, NAMED_FAILURES_MAX, SINGLE_SUCCESSES_MAX};
use cvlan_core::id::{NodeId, TenantId};
use cvlan_proto::v1::LoginRecord;
use std::collections::HashMap;
use std::net::Ipv4Addr;
use uuid::Uuid;

const FLOODED: TenantId = TenantId(Uuid::from_u128(1));
const QUIET: TenantId = TenantId(Uuid::from_u128(2));
const FAILURE: Option<&str> = Some("login_failed");
const FLOOD: u32 = 3_000;

fn series(tenant: TenantId, user: u32, address: u32, refusal: Option<&'static str>) -> Series {
    let mut attempt = LoginAttempt::new(LoginMethod::Password, Ipv4Addr::from(address).into());
    attempt.account =
        Account { tenant, id: user.to_string(), name: user.to_string(), ..Account::default() };
    attempt.series(refusal)
}

#[test]
fn a_flood_is_counted_in_few_records_and_displaces_nothing() {
    for (users, addresses, refusal, records) in [
        (1, 1, FAILURE, 1),
        (1, FLOOD, FAILURE, ACCOUNT_RECORDS_MAX + 1),
        (FLOOD, FLOOD, FAILURE, NAMED_FAILURES_MAX + 1),
        (1, 1, None, SINGLE_SUCCESSES_MAX + 1),
        (1, FLOOD, None, ACCOUNT_RECORDS_MAX + 1),
        (FLOOD, 1, None, FLOOD as usize),
    ] {
        let mut recorder = LoginRecorder::default();
        for n in 0..FLOOD {
            recorder.count(series(FLOODED, n % users, n % addresses, refusal), n.into());
        }
        assert_eq!(recorder.unstored_count(), records, "{users} {addresses} {refusal:?}");
        assert_eq!(
            recorder.backlog.records(None).map(|it| it.record.count).sum::<u64>(),
            u64::from(FLOOD)
        );

        for (unaffected, now_ms) in [
            (series(FLOODED, 0, u32::MAX, refusal.xor(FAILURE)), HOUR_MS - 1),
            (series(QUIET, 0, u32::MAX, refusal), HOUR_MS - 1),
            (series(FLOODED, 0, u32::MAX, refusal), HOUR_MS),
        ] {
            let record = recorder.count(unaffected, now_ms).record;
            assert_eq!(
                (&*record.user, &*record.address, record.count),
                ("0", "255.255.255.255", 1)
            );
        }
    }
}

#[test]
fn a_flood_gets_few_lines_and_hides_no_other_attempt() {
    for (addresses, lines) in [(1, ADDRESS_LINES_MAX), (FLOOD, LINES_MAX)] {
        let mut budget = LineBudget::default();
        let admitted =
            (0..FLOOD).filter(|n| budget.admit(&series(FLOODED, *n, n % addresses, FAILURE), 0));
        assert_eq!(admitted.count(), lines);

        assert!(budget.admit(&series(FLOODED, 0, 0, None), 0));
        assert!(budget.admit(&series(FLOODED, 0, 0, Some("totp_code_invalid")), 0));
        assert!(budget.admit(&series(QUIET, 0, 0, FAILURE), 0));
        assert!(budget.admit(&series(FLOODED, 0, 0, FAILURE), PERIOD_MS));
    }
}

#[test]
fn a_full_backlog_reports_its_loss_only_to_its_tenant() {
    let mut recorder = LoginRecorder::default();
    for hour in 0..BACKLOG_MAX as u64 + 3 {
        recorder.count(series(FLOODED, 0, 0, FAILURE), hour * HOUR_MS);
    }
    recorder.count(series(FLOODED, 0, 0, None), 0);
    recorder.count(series(QUIET, 0, 0, FAILURE), 0);

    assert_eq!(recorder.unstored_count(), BACKLOG_MAX + 2);
    assert!(recorder.backlog.warnings(Some(FLOODED))[0].contains("up to 3 attempts"));
    assert!(recorder.backlog.warnings(Some(QUIET)).is_empty());
}

#[test]
fn a_record_that_grows_during_its_write_is_written_again() {
    let mut recorder = LoginRecorder::default();
    let written = recorder.count(series(QUIET, 0, 0, FAILURE), 0);
    let grown = recorder.count(series(QUIET, 0, 0, FAILURE), 0);

    recorder.backlog.remove_stored(&[written]);
    assert_eq!(recorder.unstored_count(), 1);
    recorder.backlog.remove_stored(&[grown]);
    assert_eq!(recorder.unstored_count(), 0);
}

#[test]
fn a_flood_at_an_ssh_server_is_counted_once_and_displaces_nothing() {
    let [flooded, quiet] = [1, 2].map(|n| NodeId(Uuid::from_u128(n)));
    let attempt = |id: u32, source: u32, result| ReportedAttempt {
        id: Uuid::from_u128(id.into()),
        at_ms: id.into(),
        result,
        details: LoginRecord { via: source.to_string(), ..LoginRecord::default() },
    };
    for (sources, records) in [(1, EQUAL_RECORDS_MAX), (FLOOD, SERIES_MAX + 1)] {
        let mut tally = SshTally::default();
        let twice = (0..FLOOD).flat_map(|n| [n, n]);
        let counted =
            twice.map(|n| tally.count(flooded, attempt(n, n % sources, LoginResult::Refused), 0));
        let stored: HashMap<_, _> = counted.map(|record| (record.id, record.count)).collect();
        assert_eq!((stored.len(), stored.values().sum::<u64>()), (records, u64::from(FLOOD)));

        for (server, id, result, now_ms) in [
            (quiet, 0, LoginResult::Refused, 0),
            (flooded, FLOOD, LoginResult::Success, 0),
            (flooded, FLOOD + 1, LoginResult::Refused, HOUR_MS),
        ] {
            let record = tally.count(server, attempt(id, 0, result), now_ms);
            assert!(record.via == "0" && record.count == 1 && !stored.contains_key(&record.id));
        }
    }
}
