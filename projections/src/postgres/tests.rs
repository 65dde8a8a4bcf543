//! Tests against a real PostgreSQL server.

use super::testing::{Database, Server};
use super::*;
use crate::Views;
use crate::nouns::TABLES;
use crate::testing::{World, dump, statements};
use crate::writer::{History, HistoryReadError, Writer};
use cvlan_core::id::{TenantId, TokenId};
use cvlan_core::node::Enrolment;
use cvlan_testkit::{TEST_TIMEOUT, until_blocking};
use proptest::test_runner::{Config, TestRunner};
use std::time::Duration;

/// The expected rows of a view of the whole world.
fn expected_rows(world: &World) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("whole.db");
    let views = Views::open(&path).unwrap();
    views.rebuild(&world.state, world.checkpoint()).unwrap();
    views.audit_backfill(&world.events).unwrap();
    dump(&path)
}

fn fold_from(
    target: &mut Postgres,
    world: &World,
    mut from: usize,
    mut size: impl FnMut() -> usize,
) {
    while from < world.events.len() {
        let to = (from + 1 + size()).min(world.events.len());
        target.fold(&world.at(to).0, &world.events[from..to].iter().collect::<Vec<_>>()).unwrap();
        from = to;
    }
}

/// Waits until `target` is the writer. The server frees a lock some time after its connection ends.
fn take_over(target: &mut Postgres) -> Checkpoint {
    until_blocking("the writer's lock is free", || match target.meta() {
        Ok((at, _)) => Ok(at),
        Err(error) => {
            target.record_failure(&error);
            Err(error.to_string())
        }
    })
}

#[test]
fn incremental_view_equals_rebuilt_view_and_sqlite() {
    let Some(database) = Database::new() else { return };
    TestRunner::new(Config::with_cases(6))
        .run(&proptest::prelude::any::<(u64, u64)>(), |(seed, sizes)| {
            let (world, mut dice) = (World::new(seed, 150), World::new(sizes, 0));
            let mut target = database.target();
            let (empty, start) = world.at(0);
            take_over(&mut target);
            target.rebuild(&empty, start).unwrap();
            fold_from(&mut target, &world, 0, || dice.below(30) as usize);
            // A view that starts empty has no earlier events to backfill.
            assert_eq!(target.meta().unwrap(), (world.checkpoint(), Seq(1)));
            let kept = database.dump();

            target.rebuild(&world.state, world.checkpoint()).unwrap();
            let middle = world.events.len() / 2;
            target.backfill(&world.events[middle..]).unwrap();
            target.backfill(&world.events[..middle]).unwrap();
            assert_eq!(database.dump(), kept);
            assert_eq!(expected_rows(&world), kept);
            Ok(())
        })
        .unwrap();
}

#[test]
fn every_statement_prepares() {
    let Some(database) = Database::new() else { return };
    let mut target = database.target();
    target.rebuild(&State::default(), World::new(1, 0).checkpoint()).unwrap();
    let client = database.client();
    client.execute("SET search_path = cvlan");
    for table in TABLES {
        client.execute(&format!("CREATE TEMPORARY TABLE stage_{0} (LIKE {0})", table.name));
    }
    let merges = TABLES
        .iter()
        .flat_map(|t| [stage::upsert_sql(t), stage::delete_sql(t), stage::delete_unstaged_sql(t)]);
    let lists = crate::list::tests::shapes().into_iter().chain(crate::audit::tests::shapes());
    let all: Vec<String> = statements().into_iter().chain(merges).chain(lists).collect();
    assert!(all.len() > 500, "{}", all.len());
    for sql in all {
        client.prepare(&sql).unwrap_or_else(|e| panic!("{sql}: {e}"));
    }
}

#[test]
fn standby_takes_over_when_writer_disconnects() {
    let Some(database) = Database::new() else { return };
    let world = World::new(3, 120);
    let (mut one, mut other) = (database.target(), database.target());
    one.rebuild(&world.at(40).0, world.at(40).1).unwrap();
    one.meta().unwrap();
    for _ in 0..2 {
        let error = other.meta().unwrap_err();
        assert_eq!(error.code(), "view_standby");
        other.record_failure(&error);
    }
    // The standby knows the view's checkpoint.
    assert_eq!(other.status().checkpoint(), world.at(40).1);
    assert!(other.status().is_up() && !other.status().is_writer() && one.status().is_writer());
    drop(one);
    take_over(&mut other);
    fold_from(&mut other, &world, 40, || 10);
    assert_eq!(other.status().checkpoint(), world.checkpoint());
}

#[test]
fn writer_that_lost_its_lock_is_fenced() {
    let Some(database) = Database::new() else { return };
    let world = World::new(4, 160);
    let mut lost = database.target();
    lost.rebuild(&world.at(40).0, world.at(40).1).unwrap();
    // Only the lock is taken away, and the writer does not notice.
    lost.session.as_mut().unwrap().unlock();
    let mut next = database.target();
    next.meta().unwrap();
    next.fold(&world.at(60).0, &world.events[40..60].iter().collect::<Vec<_>>()).unwrap();
    let before = database.dump();
    let error =
        lost.fold(&world.at(50).0, &world.events[40..50].iter().collect::<Vec<_>>()).unwrap_err();
    assert_eq!(error.code(), "view_fenced");
    lost.record_failure(&error);
    assert_eq!(database.dump(), before);
    assert_eq!(lost.meta().unwrap_err().code(), "view_standby");
}

#[test]
fn two_writers_at_the_same_row_do_not_both_move_it_at_scale() {
    let Some(database) = Database::new() else { return };
    let world = World::new(5, if std::env::var_os("CVLAN_SOAK").is_some() { 100 } else { 40 });
    let mut first = database.target();
    let (state, start) = world.at(0);
    first.rebuild(&state, start).unwrap();
    first.session.as_mut().unwrap().unlock();
    let won: usize = std::thread::scope(|scope| {
        let race = |mut target: Postgres| {
            let world = &world;
            scope.spawn(move || {
                let mut won = 0;
                // Each round either moves the view, or has lost to a writer that moved it.
                for _ in 0..=world.events.len() {
                    let at = take_over(&mut target).seq.0 as usize;
                    target.session.as_mut().unwrap().unlock();
                    if at == world.events.len() {
                        break;
                    }
                    match target.fold(&world.at(at + 1).0, &[&world.events[at]]) {
                        Ok(_) => won += 1,
                        Err(error) => {
                            assert_eq!(error.code(), "view_fenced", "{error}");
                            target.record_failure(&error);
                        }
                    }
                }
                won
            })
        };
        let racers = [race(first), race(database.target()), race(database.target())];
        racers.into_iter().map(|racer| racer.join().unwrap()).sum()
    });
    assert_eq!(won, world.events.len());
    assert_eq!(database.dump(), expected_rows(&world));
}

#[test]
fn idle_writer_is_terminated() {
    let Some(database) = Database::new() else { return };
    let world = World::new(6, 60);
    let mut silent = database.target();
    silent.rebuild(&world.state, world.checkpoint()).unwrap();
    let mut next = database.target();
    assert_eq!(next.meta().unwrap_err().code(), "view_standby");
    let client = database.client();
    let end =
        |conn: &mut _, shell: &_| session::terminate_idle_writers(conn, shell, Duration::ZERO);
    until_blocking("the idle session is ended", || match client.call(end) {
        1 => Ok(()),
        sessions => Err(format!("{sessions} sessions")),
    });
    take_over(&mut next);
    assert!(silent.has_diverged());
    assert!(!silent.status().is_writer());
}

#[test]
fn only_leader_replaces_foreign_tables_and_view_never_regresses() {
    let Some(database) = Database::new() else { return };
    let (old, new) = (World::new(7, 100), World::new(8, 100));
    let mut leader = database.target();
    leader.rebuild(&old.state, old.checkpoint()).unwrap();
    drop(leader);
    let mut follower = Postgres::new(database.url(), Box::new(|| false)).0;
    take_over(&mut follower);
    let error = follower.rebuild(&new.state, new.checkpoint()).unwrap_err();
    assert_eq!(error.code(), "view_foreign");
    follower.record_failure(&error);
    let mut leader = database.target();
    take_over(&mut leader);
    leader.rebuild(&new.state, new.checkpoint()).unwrap();
    leader.backfill(&new.events).unwrap();
    assert_eq!(database.dump(), expected_rows(&new));

    // Tables of another version, with a report that depends on them: the report survives, and the
    // error names it.
    let client = database.client();
    client.execute(
        "UPDATE cvlan.meta SET schema = 1; CREATE VIEW report AS SELECT name FROM cvlan.nodes",
    );
    drop(leader);
    let mut leader = database.target();
    take_over(&mut leader);
    let error = leader.rebuild(&new.state, new.checkpoint()).unwrap_err();
    assert!(error.to_string().contains("report"), "{error}");
    leader.record_failure(&error);
    client.execute("DROP VIEW report");
    take_over(&mut leader);
    leader.rebuild(&new.state, new.checkpoint()).unwrap();
    leader.backfill(&new.events).unwrap();
    assert_eq!(database.dump(), expected_rows(&new));
}

#[test]
fn readers_see_only_their_tenant_and_cannot_write() {
    let Some(database) = Database::new() else { return };
    let world = World::new(9, 800);
    let mut target = database.target();
    target.rebuild(&world.state, world.checkpoint()).unwrap();
    target.backfill(&world.events).unwrap();
    let admin = database.client();
    let password = database.server.password();
    let mut tenants = world.state.tenants.values().filter(|t| t.nodes.len() > 1);
    let (a, b) = (tenants.next().unwrap(), tenants.next().unwrap());
    // Logins are global to the server, so the database's number keeps them unique per test.
    let (bound, free, bi) = ("rls_bound", "rls_free", "rls_bi");
    for (login, role) in [(bound, "cvlan_reader"), (free, "cvlan_reader"), (bi, "cvlan_bi")] {
        admin.execute(&format!("CREATE ROLE {login} LOGIN PASSWORD '{password}' IN ROLE {role}"));
    }
    admin.execute(&format!("INSERT INTO cvlan.access VALUES ('{bound}', '{}')", a.record.id));

    let tables = ["tenants", "cvlans", "nodes", "tokens", "users", "api_keys", "audit"];
    let count = |client: &testing::TestClient, table: &str| {
        client.number(&format!("SELECT count(*) FROM cvlan.{table}"))
    };
    let total = |table: &str| count(&admin, table);
    let tenant = |table: &str| if table == "tenants" { "id" } else { "tenant" };
    let of = |table: &str, id: TenantId| {
        admin
            .number(&format!("SELECT count(*) FROM cvlan.{table} WHERE {} = '{id}'", tenant(table)))
    };
    let (bound, free, bi) =
        (database.client_as(bound), database.client_as(free), database.client_as(bi));
    for table in tables {
        assert!(total(table) > 0, "{table}");
        assert_eq!(count(&free, table), 0, "{table}: nothing without a tenant");
        assert_eq!(count(&bi, table), total(table), "{table}");
        assert_eq!(count(&bound, table), of(table, a.record.id), "{table}");
    }
    assert!(count(&bound, "nodes") > 0 && count(&bound, "nodes") < total("nodes"));
    // A bound login cannot select a tenant. An unbound one can, and sees only that tenant.
    bound.execute(&format!("SET cvlan.tenant = '{}'", b.record.id));
    free.execute(&format!("SET cvlan.tenant = '{}'", b.record.id));
    for table in tables {
        assert_eq!(count(&bound, table), of(table, a.record.id), "{table}");
        assert_eq!(count(&free, table), of(table, b.record.id), "{table}");
    }
    for client in [&bound, &free, &bi] {
        for table in tables.into_iter().chain(["meta", "access"]) {
            for sql in [
                format!("DELETE FROM cvlan.{table}"),
                format!("TRUNCATE cvlan.{table}"),
                format!("DROP TABLE cvlan.{table}"),
                format!("ALTER TABLE cvlan.{table} DISABLE ROW LEVEL SECURITY"),
                format!("INSERT INTO cvlan.{table} SELECT * FROM cvlan.{table}"),
            ] {
                let error = client.try_execute(&sql).unwrap_err().to_string();
                assert!(error.contains("42501"), "{sql}: {error}");
            }
        }
        assert!(client.try_execute("SELECT * FROM cvlan.access").is_err());
        assert!(client.try_execute("CREATE TABLE cvlan.mine (id int)").is_err());
        assert_eq!(client.number("SELECT seq FROM cvlan.meta"), world.events.len() as i64);
    }
    check_custom_views(&admin, &bound);
    // An invalid ID is an error, and does not match all rows.
    free.execute("SET cvlan.tenant = 'acme'");
    assert!(free.try_execute("SELECT count(*) FROM cvlan.nodes").is_err());
    free.execute("SET cvlan.tenant = ''");
    assert_eq!(count(&free, "nodes"), 0);
    assert!(!database.dump().iter().any(|row| row.contains("argon2id")), "no secret is in a view");
}

/// A view isolates tenants if it is created as the manual describes. Other views are detected.
fn check_custom_views(admin: &testing::TestClient, bound: &testing::TestClient) {
    for (view, with) in [
        ("kept", "WITH (security_invoker = true)"),
        ("kept_too", "WITH (security_invoker)"),
        ("open", ""),
        ("private", ""),
    ] {
        admin.execute(&format!(
            "CREATE VIEW public.{view} {with} AS SELECT count(*) AS nodes FROM cvlan.nodes"
        ));
    }
    admin.execute("GRANT SELECT ON public.kept, public.kept_too, public.open TO cvlan_reader");
    let nodes = |client: &testing::TestClient, from: &str| {
        client.number(&format!("SELECT sum(nodes)::bigint FROM public.{from}"))
    };
    let (all, own) = (nodes(admin, "kept"), bound.number("SELECT count(*) FROM cvlan.nodes"));
    assert!(own < all);
    assert_eq!((nodes(bound, "kept"), nodes(bound, "kept_too")), (own, own));
    assert_eq!(nodes(bound, "open"), all);
    assert_eq!(admin.call(schema::leaking_views), ["open"]);
}

#[test]
fn user_without_createrole_can_write_and_dump_tables() {
    let Some(server) = Server::start() else { return };
    let database = Database::on(Arc::new(server));
    let admin = database.client();
    let password = database.server.password();
    admin.execute(&format!("CREATE ROLE plain LOGIN PASSWORD '{password}'"));
    admin.execute("DO $$ BEGIN EXECUTE format('GRANT CREATE ON DATABASE %I TO plain', current_database()); END $$");
    let url = database.server.url_of("plain", database.name()).parse().unwrap();
    let mut target = Postgres::new(url, Box::new(|| true)).0;
    let world = World::new(10, 100);
    let error = target.rebuild(&world.state, world.checkpoint()).unwrap_err();
    assert!(error.to_string().contains("CREATE ROLE cvlan_reader NOLOGIN"), "{error}");
    target.record_failure(&error);
    admin.execute("CREATE ROLE cvlan_reader NOLOGIN; CREATE ROLE cvlan_bi NOLOGIN");
    let (state, start) = world.at(0);
    take_over(&mut target);
    target.rebuild(&state, start).unwrap();
    fold_from(&mut target, &world, 0, || 7);
    assert_eq!(database.dump(), expected_rows(&world));
    target.rebuild(&world.state, world.checkpoint()).unwrap();
    target.backfill(&world.events).unwrap();
    assert_eq!(database.dump(), expected_rows(&world));
    // Read like pg_dump, which fails if rows might be hidden.
    let dumps = database.client_as("plain");
    dumps.execute("SET row_security = off");
    for table in TABLES.iter().map(|table| table.name).chain(["meta", "access"]) {
        let count = format!("SELECT count(*) FROM cvlan.{table}");
        assert_eq!(dumps.number(&count), admin.number(&count), "{table}");
    }
}

#[test]
fn hostile_values_do_not_stop_the_view() {
    let Some(database) = Database::new() else { return };
    let world = World::new(11, 200);
    let (tenant_state, _) = world.state.tenants.iter().max_by_key(|(_, t)| t.nodes.len()).unwrap();
    let mut state = world.state.clone();
    let huge = "x".repeat(3 << 20);
    let texts = [
        "a\0b",
        "'; DROP TABLE nodes; --",
        "\\N\t\n\r\\.",
        "\u{1f980}\u{202e}\u{fffe}",
        "",
        huge.as_str(),
    ];
    let mut tenant = (*state.tenants[tenant_state]).clone();
    let ids: Vec<_> = tenant.nodes.keys().copied().take(texts.len()).collect();
    assert_eq!(ids.len(), texts.len());
    for (id, text) in ids.iter().zip(texts) {
        let mut node = (*tenant.nodes[id]).clone();
        let (token, [csr_key_hash, device_binding]) = (TokenId::default(), [[0; 32]; 2]);
        let [os, agent_version] = [const { "" }; 2].map(Box::from);
        let enrolment = Enrolment {
            token,
            csr_key_hash,
            device_binding,
            hostname: text.into(),
            os,
            agent_version,
        };
        node.enrolment = Some(Arc::new(enrolment));
        tenant.nodes.insert(*id, Arc::new(node));
    }
    state.tenants.insert(*tenant_state, Arc::new(tenant));
    let mut target = database.target();
    target.rebuild(&state, world.checkpoint()).unwrap();
    let client = database.client();
    for (id, text) in ids.iter().zip(texts) {
        let sql = format!(
            "SELECT count(*) FROM cvlan.nodes WHERE id = '{id}' AND md5(hostname) = md5($t${}$t$)",
            text.replace('\0', "\u{fffd}")
        );
        assert_eq!(client.number(&sql), 1, "{:.20}", text);
    }
}

/// A log that holds events from `first` on.
fn log(world: &World) -> History {
    let events = world.events.clone();
    Box::new(move |from, limit| {
        if from.0 < 1 {
            return Err(HistoryReadError::Trimmed(Seq(1)));
        }
        Ok(events.iter().skip(from.0 as usize - 1).take(limit.min(37)).cloned().collect())
    })
}

fn reaches(writer: &Writer, status: &PostgresStatus, to: Checkpoint) {
    assert!(
        writer.wait(to, TEST_TIMEOUT),
        "at {}, not {to}: {}",
        status.checkpoint(),
        status.error()
    );
}

#[test]
fn server_kill_during_writes_loses_and_duplicates_nothing_in_soak() {
    let Some(server) = Server::start() else { return };
    let server = Arc::new(server);
    let database = Database::on(server.clone());
    let world = World::new(12, 1500);
    let (writer, status) =
        Writer::postgres(database.url(), log(&world), Box::new(|| true)).unwrap();
    let mut dice = World::new(13, 0);
    let (mut from, mut kills) = (0, 0);
    while from < world.events.len() {
        let to = (from + 1 + dice.below(60) as usize).min(world.events.len());
        let (state, checkpoint) = world.at(to);
        writer.push(state, checkpoint, world.events[from..to].to_vec());
        from = to;
        // Real time: varies where a kill hits the writer. The result is the same at any moment.
        std::thread::sleep(Duration::from_millis(dice.below(40)));
        if kills < 4 && dice.below(8) == 0 {
            kills += 1;
            server.kill();
            // Real time: varies the outage. The writer reconnects after one of any length.
            std::thread::sleep(Duration::from_millis(dice.below(300)));
            server.up();
        }
    }
    assert_eq!(kills, 4);
    reaches(&writer, &status, world.checkpoint());
    let expected = expected_rows(&world);
    until_blocking("the writer has completed the audit", || {
        let is_done = status.is_up() && status.is_writer() && database.dump() == expected;
        if is_done { Ok(()) } else { Err(status.error()) }
    });
    assert!(status.failures() > 0);

    // The writer stops without its server.
    server.kill();
    drop(writer);
}

#[test]
fn blocked_statement_delays_neither_push_nor_stop() {
    let Some(database) = Database::new() else { return };
    let world = World::new(15, 50);
    let (writer, status) =
        Writer::postgres(database.url(), log(&world), Box::new(|| true)).unwrap();
    let (state, start) = world.at(0);
    writer.push(state, start, Vec::new());
    reaches(&writer, &status, start);
    let (blocker, observer) = (database.client(), database.client());
    blocker.execute("BEGIN; LOCK TABLE cvlan.audit");
    let (state, middle) = world.at(25);
    writer.push(state, middle, world.events[..25].to_vec());
    let blocked = "SELECT count(*) FROM pg_stat_activity \
                   WHERE datname = current_database() AND wait_event_type = 'Lock'";
    until_blocking("the writer waits for the table", || match observer.number(blocked) {
        0 => Err(status.error()),
        _ => Ok(()),
    });
    writer.push(world.state.clone(), world.checkpoint(), world.events[25..].to_vec());
    drop(writer);
    // The stop ended the statement, not its timeout.
    assert!(status.error().contains("this member is shutting down"), "{}", status.error());
}

#[test]
fn a_silent_server_is_down_and_the_error_has_no_password() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    silent.set_nonblocking(true).unwrap();
    let url = format!("postgres://ann:s3cret@{}/net", silent.local_addr().unwrap());
    let world = World::new(14, 50);
    let (writer, status) =
        Writer::postgres(url.parse().unwrap(), log(&world), Box::new(|| true)).unwrap();
    writer.push(world.state.clone(), world.checkpoint(), world.events.clone());
    let _open =
        until_blocking("the writer connects", || silent.accept().map_err(|e| e.to_string()));
    assert!(!writer.wait(world.checkpoint(), Duration::ZERO));
    assert!(!status.is_up() && !status.is_writer());
    drop(writer);
    assert!(!status.error().contains("s3cret"));
}
