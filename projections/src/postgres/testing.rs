//! A per-test database on a real server, and helpers to read it. A test program that is killed
//! leaves its server running.

#[path = "../../tests/postgres/server.rs"]
mod server;

pub(crate) use server::Server;

use super::executor::QueryExecutor;
use super::{Postgres, PostgresUrl};
use crate::db::Views;
use crate::error::Error;
use crate::sql::{Sql, SqlReader};
use crate::table::{Reader, Value};
use crate::target::Target;
use crate::testing::{Lists, World, rows};
use cvlan_core::State;
use cvlan_core::id::Checkpoint;
use cvlan_proto::v1::Event;
use cvlan_testkit::TEST_TIMEOUT;
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, Column, ConnectOptions, PgConnection, Row, TypeInfo};
use std::cell::RefCell;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use uuid::Uuid;

/// An empty database.
pub(crate) struct Database {
    pub(crate) server: Arc<Server>,
    name: String,
}

impl Database {
    /// Creates a database on the shared test server; `None` if there is no server.
    pub(crate) fn new() -> Option<Self> {
        Some(Self::on(Server::shared()?))
    }

    pub(crate) fn on(server: Arc<Server>) -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!("test_{}", COUNT.fetch_add(1, Ordering::Relaxed));
        TestClient::connect(&server.url("postgres")).execute(&format!("CREATE DATABASE {name}"));
        Self { server, name }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn url(&self) -> PostgresUrl {
        self.server.url(&self.name).parse().unwrap()
    }

    /// A writer that is also the leader.
    pub(crate) fn target(&self) -> Postgres {
        Postgres::new(self.url(), Box::new(|| true)).0
    }

    /// A client that connects as the superuser.
    pub(crate) fn client(&self) -> TestClient {
        self.client_as("postgres")
    }

    /// A client that connects as `user`.
    pub(crate) fn client_as(&self, user: &str) -> TestClient {
        TestClient::connect(&self.server.url_of(user, &self.name))
    }

    /// Combines a client with the writer.
    pub(crate) fn view(self, target: Postgres) -> PostgresView {
        let client = self.client();
        client.execute("SET search_path = cvlan");
        PostgresView { target: RefCell::new(target), client, _database: self }
    }

    /// Every row of every table.
    pub(crate) fn dump(&self) -> Vec<String> {
        let client = self.client();
        client.execute("SET search_path = cvlan");
        rows(&client)
    }
}

/// A complete view of the world in each available kind of database.
pub(crate) fn all_backends(world: &World, dir: &Path) -> Vec<Box<dyn Lists>> {
    let views = Views::open(dir.join("views.db")).unwrap();
    views.rebuild(&world.state, world.checkpoint()).unwrap();
    views.audit_backfill(&world.events).unwrap();
    let mut all: Vec<Box<dyn Lists>> = vec![Box::new(views)];
    if let Some(database) = Database::new() {
        let mut target = database.target();
        target.rebuild(&world.state, world.checkpoint()).unwrap();
        target.backfill(&world.events).unwrap();
        all.push(Box::new(database.view(target)));
    }
    all
}

/// A test connection.
pub(crate) struct TestClient {
    conn: RefCell<PgConnection>,
    executor: QueryExecutor,
}

impl TestClient {
    fn connect(url: &str) -> Self {
        let stop = tokio::sync::watch::channel(false);
        let executor = QueryExecutor::new(stop.1).unwrap();
        std::mem::forget(stop.0);
        let options = url.parse::<PostgresUrl>().unwrap().options().unwrap();
        let conn = RefCell::new(
            executor.run(TEST_TIMEOUT, async move { options.connect().await }).unwrap(),
        );
        Self { conn, executor }
    }

    pub(crate) fn execute(&self, sql: &str) {
        self.try_execute(sql).unwrap_or_else(|e| panic!("{sql}: {e}"));
    }

    pub(crate) fn try_execute(&self, sql: &str) -> Result<u64, Error> {
        let conn = &mut *self.conn.borrow_mut();
        let done = self
            .executor
            .run(TEST_TIMEOUT, sqlx::raw_sql(AssertSqlSafe(sql.to_owned())).execute(conn))?;
        Ok(done.rows_affected())
    }

    /// Checks that the server can prepare the statement.
    pub(crate) fn prepare(&self, sql: &str) -> Result<(), Error> {
        self.try_execute(&format!("PREPARE tried AS {sql}"))?;
        self.try_execute("DEALLOCATE tried").map(drop)
    }

    /// Runs one of the product's queries on this connection.
    pub(super) fn call<T>(
        &self,
        query: impl FnOnce(&mut PgConnection, &QueryExecutor) -> Result<T, Error>,
    ) -> T {
        query(&mut self.conn.borrow_mut(), &self.executor).unwrap()
    }

    pub(crate) fn number(&self, sql: &str) -> i64 {
        let conn = &mut *self.conn.borrow_mut();
        self.executor
            .run(TEST_TIMEOUT, sqlx::query_scalar(AssertSqlSafe(sql.to_owned())).fetch_one(conn))
            .unwrap()
    }
}

impl SqlReader for TestClient {
    fn for_each_row(
        &self,
        sql: &Sql,
        each: &mut dyn FnMut(&mut Reader<'_>) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        let mut query = sqlx::query(AssertSqlSafe(sql.text.clone()));
        for arg in &sql.args {
            query = match arg {
                Value::Null => query.bind(None::<i64>),
                Value::Int(n) => query.bind(*n),
                Value::Text(text) => query.bind(text.clone()),
                Value::Bytes(id) => query.bind(Uuid::from_slice(id).unwrap()),
            };
        }
        for row in self.executor.run(TEST_TIMEOUT, query.fetch_all(&mut *self.conn.borrow_mut()))? {
            let mut values = (0..row.columns().len()).map(|i| Ok(value(&row, i)));
            if !each(&mut Reader::new(&mut values))? {
                break;
            }
        }
        Ok(())
    }
}

fn value(row: &PgRow, at: usize) -> Value {
    let some = match row.column(at).type_info().name() {
        "INT8" => row.get::<Option<i64>, _>(at).map(Value::Int),
        "TEXT" => row.get::<Option<String>, _>(at).map(Value::Text),
        "UUID" => row.get::<Option<Uuid>, _>(at).map(|id| Value::Bytes(id.as_bytes().to_vec())),
        "BYTEA" => row.get::<Option<Vec<u8>>, _>(at).map(Value::Bytes),
        other => panic!("unexpected column type {other}"),
    };
    some.unwrap_or(Value::Null)
}

/// A view that serves list queries, like the one in SQLite.
pub(crate) struct PostgresView {
    target: RefCell<Postgres>,
    client: TestClient,
    _database: Database,
}

impl Lists for PostgresView {
    fn open(&self, read: &mut dyn FnMut(&dyn SqlReader)) {
        read(&self.client);
    }

    fn fold(&self, state: &State, events: &[&Event]) -> Result<Checkpoint, Error> {
        self.target.borrow_mut().fold(state, events)
    }
}
