//! Lists the logins in the store and in the backlog, newest first.

use crate::service::call::{Call, Reply};
use cvlan_core::State;
use cvlan_core::id::{TenantId, UserId};
use cvlan_core::rules::timestamp_ms;
use cvlan_observations::{Store, Window};
use cvlan_operations as op;
use cvlan_proto::Timestamp;
use cvlan_proto::v1::{LoginRecord, LoginRecordList};
use cvlan_runtime::base::clock::{now_ms, rfc3339};
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::app::list::Params;
use cvlan_runtime::service::observations::logins::{LoginMethod, LoginResult};
use cvlan_runtime::service::observations::{replication, window};
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::ControlFlow;

/// Maximum number of stored records that one request examines. Its cursor continues the search.
const SCANNED_MAX: usize = 100_000;
/// As `result`, it selects refusals and lockouts.
const FAILED: &str = "failed";

pub async fn list(Call { cx, .. }: Call<op::LoginList>) -> Reply<LoginRecordList> {
    let reader = cx.caller()?.session.tenant();
    let tenant = cx.query.visible_tenant(&cx.head.state, reader)?;
    let query = LoginQuery::parse(&cx.query, tenant)?;
    let turn = cx.app.quotas.audits.acquire(reader).await;

    // A record moves from the backlog to the store, so they are read in that order.
    let mut unstored = cx.app.logins.lock().unstored(tenant);
    unstored.retain(|it| {
        !cx.head.state.is_erased(TenantId::of(&it.tenant_id), UserId::of(&it.user_id))
    });
    let mut warnings = cx.app.logins.lock().warnings(tenant);
    if !replication::is_current(&cx.app) {
        warnings.push(
            "This controller has not caught up with the other voters, so logins that they \
             recorded may be missing. Try again later."
                .to_owned(),
        );
    }

    if let Ok(store) = cx.app.observations.store()
        && let Some(until_ms) = lost_until_ms(&cx.head.state, &store, tenant)
        && until_ms > query.window.since_ms
    {
        warnings.push(format!(
            "Logins before {} may have been lost with the controller's login database, for example in a restore.",
            rfc3339(until_ms)
        ));
    }

    let scanned_query = query.clone();
    let stored = cx.app.observations.with_store(move |store| {
        let _turn = turn;
        scanned_query.scan(store)
    });
    let stored = stored.await.unwrap_or_else(|problem| {
        warnings.push(format!(
            "The stored logins are missing from this list, because {}.",
            problem.detail
        ));
        StoredMatches::default()
    });
    let unknown = query.user.clone().filter(|name| !has_user(&cx.head.state, tenant, name));
    let page = query.merge_page(stored, unstored);
    if let Some(name) = unknown.filter(|_| page.items.is_empty()) {
        warnings.push(format!("No user is named {name:?} today. Check the spelling."));
    }
    Ok(cx.read(LoginRecordList { warnings, ..page }))
}

/// Logins share their store with the flows.
fn lost_until_ms(state: &State, store: &Store, tenant: Option<TenantId>) -> Option<u64> {
    let tenants = state.tenants.iter().filter(|(id, _)| tenant.is_none_or(|it| it == **id));
    let losses = tenants.flat_map(|(id, tenant)| {
        let timeline = store.timeline(*id);
        tenant.cvlans.keys().filter_map(move |cvlan| timeline.lost_until_ms(*cvlan))
    });
    losses.max()
}

fn has_user(state: &State, tenant: Option<TenantId>, text: &str) -> bool {
    let id = UserId::of(text);
    let mut users = state.users.values().filter(|user| tenant.is_none_or(|it| it == user.tenant));
    users.any(|user| *user.name == *text || user.id == id)
}

#[derive(Default)]
struct StoredMatches {
    found: BTreeMap<RecordKey, LoginRecord>,
    /// The last key that the scan examined, if it stopped early.
    end: Option<RecordKey>,
}

/// The order of records. A record keeps its key while its totals grow.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct RecordKey {
    first_ms: u64,
    id: String,
}

impl RecordKey {
    fn of(record: &LoginRecord) -> Self {
        Self { first_ms: millis(record.first_at), id: record.id.clone() }
    }

    fn parse(cursor: &str) -> Result<Self, Problem> {
        let key = cursor
            .split_once('.')
            .and_then(|(ms, id)| Some(Self { first_ms: ms.parse().ok()?, id: id.to_owned() }));
        key.ok_or_else(|| {
            Problem::invalid("cursor_invalid", "cursor must be the nextCursor of the previous page")
        })
    }

    fn to_cursor(&self) -> String {
        format!("{}.{}", self.first_ms, self.id)
    }
}

#[derive(Clone)]
struct LoginQuery {
    tenant: Option<TenantId>,
    window: Window,
    user: Option<String>,
    via: Option<String>,
    server: Option<String>,
    account: Option<String>,
    rule: Option<String>,
    prefix: Option<IpNet>,
    method: Option<&'static str>,
    result: Option<&'static str>,
    cursor: Option<RecordKey>,
    limit: usize,
}

impl LoginQuery {
    fn parse(params: &Params, tenant: Option<TenantId>) -> Result<Self, Problem> {
        let results = [LoginResult::ALL.map(LoginResult::as_str).as_slice(), &[FAILED]].concat();
        Ok(Self {
            tenant,
            window: window::parse(params.get("since"), params.get("until"), now_ms())?,
            user: params.get("user").map(str::to_owned),
            via: params.get("via").map(str::to_owned),
            server: params.get("server").map(str::to_owned),
            account: params.get("account").map(str::to_owned),
            rule: params.get("rule").map(str::to_owned),
            prefix: params.get("address").map(parse_prefix).transpose()?,
            method: parse_choice(params, "method", &LoginMethod::ALL.map(LoginMethod::as_str))?,
            result: parse_choice(params, "result", &results)?,
            cursor: params
                .get("cursor")
                .filter(|it| !it.is_empty())
                .map(RecordKey::parse)
                .transpose()?,
            limit: params.limit()?,
        })
    }

    fn matches(&self, record: &LoginRecord) -> bool {
        let is_failure = record.result != LoginResult::Success.as_str();
        let has_address =
            |prefix: IpNet| record.address.parse().is_ok_and(|it: IpAddr| prefix.contains(&it));

        millis(record.last_at) >= self.window.since_ms
            && millis(record.first_at) <= self.window.until_ms
            && self.user.as_ref().is_none_or(|user| *user == record.user || *user == record.user_id)
            && self.via.as_ref().is_none_or(|via| *via == record.via)
            && self.server.as_ref().is_none_or(|server| server == record.server())
            && self.account.as_ref().is_none_or(|account| account == record.account())
            && self.rule.as_ref().is_none_or(|rule| rule == record.rule())
            && self.prefix.is_none_or(has_address)
            && self.method.is_none_or(|method| method == record.method)
            && self
                .result
                .is_none_or(|result| result == record.result || (result == FAILED && is_failure))
            && self.cursor.as_ref().is_none_or(|cursor| RecordKey::of(record) < *cursor)
    }

    fn merge_page(&self, stored: StoredMatches, unstored: Vec<LoginRecord>) -> LoginRecordList {
        let StoredMatches { mut found, mut end } = stored;
        for record in unstored.into_iter().filter(|record| self.matches(record)) {
            let key = RecordKey::of(&record);
            let is_newer = found.get(&key).is_none_or(|stored| stored.count < record.count);
            if is_newer && end.as_ref().is_none_or(|end| key >= *end) {
                found.insert(key, record);
            }
        }

        if found.len() > self.limit {
            end = found.keys().nth_back(self.limit - 1).cloned();
        }
        LoginRecordList {
            items: found.into_values().rev().take(self.limit).collect(),
            next_cursor: end.map(|key| key.to_cursor()).unwrap_or_default(),
            warnings: Vec::new(),
        }
    }

    /// Finds one match more than the page holds.
    fn scan(&self, store: &Store) -> cvlan_observations::Result<StoredMatches> {
        let newest_ms = self.cursor.as_ref().map_or(u64::MAX, |cursor| cursor.first_ms);
        let window = Window { until_ms: self.window.until_ms.min(newest_ms), ..self.window };
        let mut scanned = 0;
        let mut found = BTreeMap::new();
        let mut end = None;

        let visit = |record: LoginRecord| {
            let key = RecordKey::of(&record);
            if self.matches(&record) {
                found.insert(key.clone(), record);
            }
            scanned += 1;
            if found.len() <= self.limit && scanned < SCANNED_MAX {
                return ControlFlow::Continue(());
            }
            end = Some(key);
            ControlFlow::Break(())
        };
        store.logins(self.tenant, window, visit)?;
        Ok(StoredMatches { found, end })
    }
}

fn millis(time: Option<Timestamp>) -> u64 {
    time.as_ref().map_or(0, timestamp_ms)
}

fn parse_prefix(text: &str) -> Result<IpNet, Problem> {
    let single = text.parse().map(|address: IpAddr| address.to_canonical().into());
    single.or_else(|_| text.parse()).map_err(|_| {
        Problem::invalid(
            "query_invalid",
            format!("address must be an IP address or a prefix such as 192.0.2.0/24, not {text:?}"),
        )
    })
}

fn parse_choice(
    params: &Params,
    name: &str,
    choices: &[&'static str],
) -> Result<Option<&'static str>, Problem> {
    let Some(text) = params.get(name) else { return Ok(None) };
    match choices.iter().find(|choice| **choice == text) {
        Some(choice) => Ok(Some(choice)),
        None => Err(Problem::invalid(
            "query_invalid",
            format!("{name} must be one of {}, not {text:?}", choices.join(", ")),
        )),
    }
}
