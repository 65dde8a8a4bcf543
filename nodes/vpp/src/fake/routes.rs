//! Tables and routes.

use std::collections::BTreeMap;

use super::handlers::{Handlers, retval};
use super::model::{Model, Route, Table, TableKey};
use crate::code::Code;
use crate::fib::{FibSource, FibSourceAdd, FibSourceAddReply, FibSourceDetails, FibSourceDump};
use crate::ip::{
    FibPath, FibPathType, IpRoute, IpRouteAddDel, IpRouteAddDelReply, IpRouteAddDelV2,
    IpRouteAddDelV2Reply, IpRouteDetails, IpRouteDump, IpRouteV2, IpRouteV2Details, IpRouteV2Dump,
    IpTable, IpTableAddDel, IpTableDetails, IpTableDump, IpTableReplaceBegin, IpTableReplaceEnd,
};
use crate::types::Prefix;

/// VPP's ID of the source for routes that are added through the API.
const SOURCE_API: u8 = 8;

/// The FIB sources that the fake needs: priority, ID and name.
pub(super) fn sources() -> Vec<FibSource> {
    let known =
        [(0, 1, "special"), (3, 4, "interface"), (0x80, SOURCE_API, "API"), (0x81, 9, "CLI")];
    let source =
        |(priority, id, name): (u8, u8, &str)| FibSource { priority, id, name: name.to_owned() };
    known.map(source).into()
}

pub(super) fn register(handlers: &mut Handlers) {
    handlers.act::<IpTableAddDel>(|model, request| {
        add_del_table(model, request);
        Ok(())
    });
    handlers.dump::<IpTableDump>(|model, _| {
        let tables = model.tables.iter().map(|((is_ip6, table_id), table)| IpTableDetails {
            table: IpTable { table_id: *table_id, is_ip6: *is_ip6, name: table.name.clone() },
        });
        tables.collect()
    });
    handlers.act::<IpTableReplaceBegin>(|model, request| {
        let routes = &mut table(model, &request.table)?.routes;
        routes
            .values_mut()
            .filter(|route| route.source == SOURCE_API)
            .for_each(|route| route.stale = true);
        Ok(())
    });
    handlers.act::<IpTableReplaceEnd>(|model, request| {
        table(model, &request.table)?.routes.retain(|_, route| !route.stale);
        Ok(())
    });
    handlers.call::<IpRouteAddDel>(|model, request| {
        let route = IpRouteV2 { route: request.route, src: SOURCE_API };
        let result = add_del_route(model, request.is_add, request.is_multipath, route);
        IpRouteAddDelReply { retval: retval(&result), stats_index: result.unwrap_or(0) }
    });
    handlers.call::<IpRouteAddDelV2>(|model, request| {
        let result = add_del_route(model, request.is_add, request.is_multipath, request.route);
        IpRouteAddDelV2Reply { retval: retval(&result), stats_index: result.unwrap_or(0) }
    });
    handlers.dump::<IpRouteDump>(|model, request| {
        let routes = list(model, &request.table, 0).into_iter();
        routes.map(|found| IpRouteDetails { route: found.route }).collect()
    });
    handlers.dump::<IpRouteV2Dump>(|model, request| {
        let routes = list(model, &request.table, request.src).into_iter();
        routes.map(|route| IpRouteV2Details { route }).collect()
    });
    handlers.call::<FibSourceAdd>(|model, request| {
        let id = model.sources.iter().map(|source| source.id).max().unwrap_or(0).max(27) + 1;
        model.sources.push(FibSource { id, ..request.src });
        FibSourceAddReply { retval: 0, id }
    });
    handlers.dump::<FibSourceDump>(|model, _| {
        model.sources.iter().map(|src| FibSourceDetails { src: src.clone() }).collect()
    });
}

impl Table {
    /// An empty name gets VPP's default name.
    pub(super) fn new(is_ip6: bool, table_id: u32, name: &str) -> Self {
        let name = match name {
            "" => format!("ipv{}-VRF:{table_id}", if is_ip6 { 6 } else { 4 }),
            name => name.to_owned(),
        };
        Self { name, wanted: true, routes: BTreeMap::new() }
    }
}

impl Model {
    /// VPP keeps a table for as long as a client has not deleted it or an interface is bound to it.
    pub(super) fn forget_unused_tables(&mut self) {
        let used: Vec<TableKey> = self
            .interfaces
            .iter()
            .flat_map(|(_, interface)| [interface.table(false), interface.table(true)])
            .collect();
        let mistakes = &mut self.mistakes;
        self.tables.retain(|key, table| {
            let stays = table.wanted || used.contains(key);
            if !stays && !table.routes.is_empty() {
                let count = table.routes.len();
                mistakes.push(format!("table {} was deleted with {count} routes in it", key.1));
            }
            stays
        });
    }
}

fn table<'a>(model: &'a mut Model, key: &IpTable) -> Result<&'a mut Table, Code> {
    model.tables.get_mut(&(key.is_ip6, key.table_id)).ok_or(Code::NO_SUCH_FIB)
}

fn add_del_table(model: &mut Model, request: IpTableAddDel) {
    let IpTable { table_id, is_ip6, name } = request.table;
    // VPP ignores both for table 0.
    if table_id == 0 {
        return;
    }
    if request.is_add {
        let new = || Table::new(is_ip6, table_id, &name);
        model.tables.entry((is_ip6, table_id)).or_insert_with(new).wanted = true;
    } else if let Some(table) = model.tables.get_mut(&(is_ip6, table_id)) {
        table.wanted = false;
        model.forget_unused_tables();
    }
}

fn add_del_route(
    model: &mut Model,
    is_add: bool,
    is_multipath: bool,
    IpRouteV2 { route, src }: IpRouteV2,
) -> Result<u32, Code> {
    let is_ip6 = route.prefix.address.is_ipv6();
    let key = (is_ip6, route.table_id);
    if !model.tables.contains_key(&key) {
        return Err(Code::NO_SUCH_FIB);
    }
    let paths = route.paths.into_iter().map(|path| check_path(model, path));
    let paths = paths.collect::<Result<Vec<_>, _>>()?;
    // VPP resolves the MAC addresses of such hosts immediately.
    let hosts = paths.iter().filter(|path| path.sw_if_index.is_none());
    model.neighbours.extend(hosts.filter_map(FibPath::next_hop));
    if route.prefix.len > Prefix::host(route.prefix.address).len {
        return Err(Code::INVALID_PREFIX_LENGTH);
    }
    if paths.is_empty() && (is_add || is_multipath) {
        return Err(Code::NO_PATHS_IN_ROUTE);
    }
    let source_priority =
        model.sources.iter().find(|source| source.id == src).map(|source| source.priority);
    let route_key = (route.prefix, source_priority.ok_or(Code::INVALID_VALUE)?);
    let next_index = model.last_stats_index + 1;
    let routes = &mut model.tables.get_mut(&key).ok_or(Code::NO_SUCH_FIB)?.routes;
    let old = routes.remove(&route_key);
    let mut all = match &old {
        Some(old) if is_multipath => old.paths.clone(),
        _ => Vec::new(),
    };
    all.retain(|path| !paths.iter().any(|other| is_same_next_hop(path, other)));
    if is_add {
        all.extend(paths);
    }
    if all.is_empty() {
        return Ok(0);
    }
    let stats_index = old.map_or(next_index, |old| old.stats_index);
    routes.insert(route_key, Route { source: src, paths: all, stats_index, stale: false });
    model.last_stats_index = model.last_stats_index.max(stats_index);
    Ok(stats_index)
}

/// The path as VPP stores it. VPP rejects a path to a missing interface or table.
fn check_path(model: &Model, path: FibPath) -> Result<FibPath, Code> {
    let path = FibPath { weight: path.weight.max(1), ..path };
    if path.r#type != FibPathType::Normal {
        return Ok(path);
    }
    let is_ip6 = path.proto == crate::ip::FibPathNhProto::Ip6;
    match path.sw_if_index {
        Some(index) if model.interfaces.get(index).is_none() => Err(Code::NO_MATCHING_INTERFACE),
        Some(_) => Ok(FibPath { table_id: 0, ..path }),
        None if !model.tables.contains_key(&(is_ip6, path.table_id)) => Err(Code::NO_SUCH_FIB),
        None => Ok(path),
    }
}

fn is_same_next_hop(one: &FibPath, other: &FibPath) -> bool {
    let hop = |path: &FibPath| (path.sw_if_index, path.table_id, path.r#type, path.nh);
    hop(one) == hop(other)
}

/// The routes of a table: those that clients added and, if no source is given, VPP's own.
fn list(model: &Model, wanted: &IpTable, source: u8) -> Vec<IpRouteV2> {
    let key = (wanted.is_ip6, wanted.table_id);
    let Some(table) = model.tables.get(&key) else { return Vec::new() };
    let mut best: BTreeMap<Prefix, Route> = BTreeMap::new();
    for (prefix, route) in builtin_routes(model, key) {
        best.entry(prefix).or_insert(route);
    }
    for ((prefix, _), route) in &table.routes {
        best.entry(*prefix).or_insert_with(|| route.clone());
    }
    // Any other default route overrides VPP's built-in one.
    if let Some((any, route)) = table.routes.iter().find(|((prefix, _), _)| prefix.len == 0) {
        best.insert(any.0, route.clone());
    }
    let routes = best.into_iter().filter(|(_, route)| source == 0 || route.source == source);
    let found = routes.map(|(prefix, route)| IpRouteV2 {
        route: IpRoute {
            table_id: wanted.table_id,
            stats_index: route.stats_index,
            prefix,
            paths: route.paths,
        },
        src: route.source,
    });
    found.collect()
}

/// The routes that VPP adds itself: some to every table, others for the addresses of interfaces.
fn builtin_routes(model: &Model, key: TableKey) -> Vec<(Prefix, Route)> {
    let route = |source, paths| Route { source, paths, stats_index: 0, stale: false };
    let drop = FibPath { r#type: FibPathType::Drop, weight: 1, ..FibPath::default() };
    let builtin: &[&str] = match key.0 {
        false => &["0.0.0.0/0", "0.0.0.0/32", "224.0.0.0/4", "240.0.0.0/4", "255.255.255.255/32"],
        true => &["::/0", "fe80::/10"],
    };
    let builtin = builtin.iter().filter_map(|prefix| prefix.parse().ok());
    let mut routes: Vec<_> = builtin.map(|prefix| (prefix, route(1, vec![drop]))).collect();
    for (index, interface) in model.interfaces.iter().filter(|(_, each)| each.table(key.0) == key) {
        let family = interface.addresses.iter().filter(|each| each.address.is_ipv6() == key.0);
        for prefix in family {
            let local =
                FibPath { r#type: FibPathType::Local, ..FibPath::via(index, prefix.address) };
            let attached = FibPath { sw_if_index: Some(index), ..drop };
            let attached = FibPath { r#type: FibPathType::Normal, ..attached };
            routes.push((Prefix::host(prefix.address), route(4, vec![local])));
            routes.push((*prefix, route(4, vec![attached])));
        }
    }
    routes
}
