//! Random histories for the tests: commands of every kind, decided and applied by core.

use crate::audit::{self, AuditPage, AuditQuery};
use crate::db::Views;
use crate::error::Error;
use crate::list::{self, Page, Query};
use crate::list_source::ListSource;
use crate::meta;
use crate::nouns::{self, TABLES, for_each_noun, tenant};
use crate::sql::{Sql, SqlReader};
use cvlan_core::api_key::ApiKeyCommand;
use cvlan_core::cvlan::CvlanCommand;
use cvlan_core::group::GroupCommand;
use cvlan_core::id::{
    ApiKeyId, Checkpoint, CommandId, CvlanId, Epoch, GroupId, KeyId, MemberId, NodeId, RouteId,
    Seq, TenantId, TokenId, UserId,
};
use cvlan_core::machine::{Context, StateMachine, SystemFact};
use cvlan_core::member::MemberCommand;
use cvlan_core::node::{Device, MachineInfo as Reported, NodeCommand, Register};
use cvlan_core::presence::{PresenceCommand, Transition, transitions};
use cvlan_core::route::RouteCommand;
use cvlan_core::system::SystemCommand;
use cvlan_core::tenant::{SigningKey, TenantCommand};
use cvlan_core::token::TokenCommand;
use cvlan_core::user::UserCommand;
use cvlan_core::{Actor, Command, CommandEnvelope, Meta, Rules, State};
use cvlan_proto::v1::{self, Event, Sealed};
use std::path::Path;
use uuid::Uuid;

/// A log in memory.
#[derive(Clone)]
pub(crate) struct World {
    pub(crate) state: State,
    pub(crate) events: Vec<Event>,
    pub(crate) epoch: Epoch,
    pub(crate) now_ms: u64,
    seed: u64,
}

impl World {
    /// `steps` random commands, some of which are rejected.
    pub(crate) fn new(seed: u64, steps: usize) -> Self {
        let epoch = Epoch((u128::from(seed) + 1).to_be_bytes());
        let mut world = Self {
            state: State::default(),
            events: Vec::new(),
            epoch,
            now_ms: 1_700_000_000_000,
            seed,
        };
        for slug in ["acme", "beta"] {
            world.tenant_create(slug);
        }
        (0..steps).for_each(|_| world.step());
        world
    }

    pub(crate) fn checkpoint(&self) -> Checkpoint {
        Checkpoint { epoch: self.epoch, seq: Seq(self.events.len() as u64) }
    }

    /// The number of events in the audit table.
    pub(crate) fn audited(&self) -> usize {
        self.events.iter().filter(|event| transitions(event).is_none()).count()
    }

    /// The state after event `seq`.
    pub(crate) fn at(&self, seq: usize) -> (State, Checkpoint) {
        let mut state = State::default();
        self.events[..seq].iter().for_each(|event| Rules::apply(&mut state, event));
        (state, Checkpoint { epoch: self.epoch, seq: Seq(seq as u64) })
    }

    pub(crate) fn run(&mut self, command: Command) -> bool {
        self.now_ms += self.below(5_000);
        let actor = match &command {
            Command::Node(NodeCommand::Register(r)) => Actor::Token(r.token),
            _ => Actor::System,
        };
        let meta = Meta { id: CommandId(self.uuid()), actor, ..Meta::default() };
        let next_seq = Seq(self.events.len() as u64 + 1);
        let (time_ms, clock_ms, level) = (self.now_ms, self.now_ms, Rules::LEVEL);
        let epoch = self.epoch;
        let context = Context { epoch, next_seq, time_ms, clock_ms, level, supported_level: level };
        let Ok(events) = Rules::decide(&self.state, &context, &CommandEnvelope { meta, command })
        else {
            return false;
        };
        events.iter().for_each(|event| Rules::apply(&mut self.state, event));
        self.events.extend(events);
        true
    }

    pub(crate) fn tenant_create(&mut self, slug: &str) -> bool {
        let (id, key) = (TenantId(self.uuid()), KeyId(self.uuid()));
        let key = SigningKey { id: key, public_key: [7; 32], seed: Some(Sealed::default()) };
        self.run(Command::Tenant(TenantCommand::Create {
            id,
            slug: slug.into(),
            name: format!("The {slug}"),
            key,
        }))
    }

    /// splitmix64 (Steele, Lea, Flood 2014).
    pub(crate) fn below(&mut self, n: u64) -> u64 {
        self.seed = self.seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.seed ^ (self.seed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % n
    }

    fn uuid(&mut self) -> Uuid {
        Uuid::from_u64_pair(self.below(u64::MAX), self.below(u64::MAX))
    }

    fn pick<T: Copy>(&mut self, of: Vec<T>) -> Option<T> {
        (!of.is_empty()).then(|| of[self.below(of.len() as u64) as usize])
    }

    fn step(&mut self) {
        let Some(tenant) = self.pick(self.state.tenants.keys().copied().collect()) else {
            self.tenant_create("first");
            return;
        };
        let tenant_state = self.state.tenants[&tenant].clone();
        let cvlan = self.pick(tenant_state.cvlans.keys().copied().collect()).unwrap_or_default();
        let node = self.pick(tenant_state.nodes.keys().copied().collect()).unwrap_or_default();
        let token = self.pick(tenant_state.tokens.keys().copied().collect()).unwrap_or_default();
        let user = self
            .pick(self.state.users.values().map(|u| (u.tenant, u.id)).collect())
            .unwrap_or_default();
        let name = format!("n{}", self.below(40));
        let command = match self.below(22) {
            0 => {
                let slug = format!("t{}", self.below(5));
                self.tenant_create(&slug);
                return;
            }
            1 => Command::Tenant(TenantCommand::Update { id: tenant, name: Some(name) }),
            // Delete an empty tenant only rarely, or nothing would ever grow.
            2 if self.below(8) > 0 => return,
            2 => Command::Tenant(TenantCommand::Delete { id: tenant }),
            3 | 4 => self.cvlan_create(tenant, name),
            5 => Command::Cvlan(CvlanCommand::Update { tenant, id: cvlan, name: Some(name) }),
            6 => Command::Cvlan(CvlanCommand::Delete { tenant, id: cvlan }),
            7..=9 => self.node_create(tenant, cvlan, name),
            10 => {
                let description = Some(format!("Rack {}", self.below(9)));
                let request =
                    v1::NodeUpdateRequest { name: Some(name), description, ..Default::default() };
                Command::Node(NodeCommand::Change { tenant, id: node, request })
            }
            11 => {
                let status = ["active", "disabled"][self.below(2) as usize].to_owned();
                Command::Node(NodeCommand::Update {
                    tenant,
                    id: node,
                    name: None,
                    status: Some(status),
                })
            }
            12 => {
                let endpoints = vec![format!("192.0.2.{}:51820", self.below(200) + 1)];
                Command::Node(NodeCommand::Endpoints { tenant, id: node, endpoints })
            }
            13 if self.below(3) > 0 => self.node_create(tenant, cvlan, name),
            13 => Command::Node(NodeCommand::Delete { tenant, id: node }),
            14 => self.token_create(tenant, cvlan, name),
            15 => return self.node_register(tenant, token),
            16 => Command::Token(TokenCommand::Delete { tenant, id: token }),
            17 => {
                let tenant = [tenant, TenantId::default()][self.below(2) as usize];
                let role = if tenant.is_nil() { "superadmin" } else { "member" }.to_owned();
                let (id, password_hash) = (UserId(self.uuid()), "$argon2id$v=19$secret".to_owned());
                Command::User(UserCommand::Create { tenant, id, name, role, password_hash })
            }
            18 => Command::User(UserCommand::Delete { tenant: user.0, id: user.1 }),
            19 => self.group(tenant, node, name),
            20 => self.route(tenant),
            _ => self.member(tenant, node),
        };
        self.run(command);
        if self.events.len().is_multiple_of(8) {
            self.api_key(tenant);
        }
    }

    /// Runs an API key command with its own random stream, so that the other commands do not depend
    /// on it.
    fn api_key(&mut self, tenant: TenantId) {
        let saved_seed = self.seed;
        self.seed = !saved_seed;
        let tenant = [tenant, TenantId::default()][self.below(2) as usize];
        let existing = self.state.api_keys.of(tenant).map(|key| key.id).collect();
        let command = match (self.pick(existing), self.below(4)) {
            (Some(id), 0) => ApiKeyCommand::Delete { tenant, id },
            (Some(id), 1) => ApiKeyCommand::ReportUse { member: MemberId::FOUNDER, ids: vec![id] },
            _ => {
                let (id, name) = (ApiKeyId(self.uuid()), format!("k{}", self.below(40)));
                let role = "auditor".to_owned();
                let secret_hash =
                    [id.0.into_bytes(), id.0.into_bytes()].concat().try_into().unwrap();
                let life_ms = 60_000 + self.below(600_000);
                ApiKeyCommand::Create { tenant, id, name, role, secret_hash, life_ms }
            }
        };
        self.run(Command::ApiKey(command));
        self.seed = saved_seed;
    }

    /// Leaves a token whose CVLAN was deleted. It does not prevent deleting its tenant.
    pub(crate) fn add_orphan_token(&mut self, tenant: TenantId) {
        let command = self.cvlan_create(tenant, "gone".to_owned());
        assert!(self.run(command));
        let cvlan = *self.state.tenants[&tenant].cvlans.keys().next().unwrap();
        let command = self.token_create(tenant, cvlan, "left".to_owned());
        assert!(self.run(command));
        assert!(self.run(Command::Cvlan(CvlanCommand::Delete { tenant, id: cvlan })));
    }

    fn token_create(&mut self, tenant: TenantId, cvlan: CvlanId, note: String) -> Command {
        let (id, life_ms) = (TokenId(self.uuid()), 60_000 + self.below(600_000));
        let (key, max_uses) =
            (self.state.tenants[&tenant].record.signing_keys[0].id, 1 + self.below(3) as u32);
        let tags = vec!["lab".to_owned()];
        Command::Token(TokenCommand::Create {
            tenant,
            cvlan,
            id,
            key,
            tags,
            max_uses,
            life_ms,
            note,
        })
    }

    fn cvlan_create(&mut self, tenant: TenantId, name: String) -> Command {
        let ipv6 = ["", "auto"][self.below(2) as usize].to_owned();
        let id = CvlanId(self.uuid());
        let [_, _, _, global_id @ ..] = self.below(u64::MAX).to_be_bytes();
        Command::Cvlan(CvlanCommand::Create {
            tenant,
            id,
            name,
            ipv4: String::new(),
            ipv6,
            global_id,
        })
    }

    fn node_create(&mut self, tenant: TenantId, cvlan: CvlanId, name: String) -> Command {
        let (id, tags, endpoints) =
            (NodeId(self.uuid()), vec!["b".to_owned(), "a".to_owned()], Vec::new());
        let wg_key = [id.0.into_bytes(), id.0.into_bytes()].concat().try_into().unwrap();
        Command::Node(NodeCommand::Create {
            tenant,
            devices: vec![Device { cvlan, id, name, wg_key, tags, endpoints }],
        })
    }

    fn group(&mut self, tenant: TenantId, node: NodeId, name: String) -> Command {
        let existing = self.pick(self.state.tenants[&tenant].groups.keys().copied().collect());
        let nodes = if node.is_nil() { Vec::new() } else { vec![node.to_string()] };
        Command::Group(match (existing, self.below(4)) {
            (Some(id), 0) => GroupCommand::Delete { tenant, id },
            (Some(id), 1 | 2) => {
                let request = v1::GroupUpdateRequest {
                    description: Some(name),
                    add_nodes: nodes,
                    ..Default::default()
                };
                GroupCommand::Update { tenant, id, request }
            }
            _ => {
                let id = GroupId(self.uuid());
                let request = v1::GroupCreateRequest { name, nodes, ..Default::default() };
                GroupCommand::Create { tenant, id, request }
            }
        })
    }

    fn route(&mut self, tenant: TenantId) -> Command {
        let tenant_state = &self.state.tenants[&tenant];
        let machines = tenant_state.nodes.values().filter(|node| node.enrolment.is_some());
        let machines: Vec<_> = machines.map(|node| node.id).collect();
        let existing = tenant_state.routes.keys().copied().collect();
        let via = self.pick(machines).unwrap_or_default().to_string();
        let existing = self.pick(existing);
        Command::Route(match (existing, self.below(4)) {
            (Some(id), 0) => RouteCommand::Delete { tenant, id },
            (Some(id), 1) => {
                let request = v1::RouteUpdateRequest { via: Some(via), ..Default::default() };
                RouteCommand::Update { tenant, id, request }
            }
            _ => {
                let (id, prefix) = (RouteId(self.uuid()), format!("192.0.{}.0/24", self.below(9)));
                let request = v1::RouteCreateRequest { prefix, via, ..Default::default() };
                RouteCommand::Create { tenant, id, request }
            }
        })
    }

    /// Admits or joins a cluster member. Otherwise a machine connects, or a checkpoint opens.
    fn member(&self, tenant: TenantId, node: NodeId) -> Command {
        let (n, secret_hash) = (self.events.len(), [3; 32]);
        match self.state.members.values().find(|m| !m.has_joined()).map(|m| m.id) {
            Some(id) => {
                let (address, version) = ("192.0.2.1:8445".to_owned(), "0.1.0".to_owned());
                let key_sha256 = [n.to_be_bytes(); 4].concat().try_into().unwrap();
                Command::Member(MemberCommand::Join {
                    id,
                    secret_hash,
                    key_sha256,
                    address,
                    version,
                })
            }
            None if n % 3 == 0 => Command::Member(MemberCommand::Admit {
                name: format!("m{n}"),
                secret_hash,
                life_ms: 3_600_000,
            }),
            None if n % 3 == 1 && !node.is_nil() => {
                let transitions = vec![Transition { node, session: n as u64, online: true }];
                Command::Presence(PresenceCommand::Report {
                    tenant,
                    member: MemberId::FOUNDER,
                    transitions,
                })
            }
            None => Command::System(SystemCommand::Fact(SystemFact::CheckpointOpened)),
        }
    }

    fn node_register(&mut self, tenant: TenantId, token: TokenId) {
        let Some(key) = self.state.tenants[&tenant].tokens.get(&token).map(|t| t.key) else {
            return;
        };
        let id = NodeId(self.uuid());
        let wg_key = [id.0.into_bytes(), id.0.into_bytes()].concat().try_into().unwrap();
        let machine = Reported {
            hostname: format!("Host-{}", self.below(9)),
            os: "linux".into(),
            ..Reported::default()
        };
        let nonce = self.uuid().into_bytes();
        let (csr_key_hash, device_binding) = ([1; 32], [2; 32]);
        let register = Register {
            id,
            tenant,
            token,
            key,
            wg_key,
            csr_key_hash,
            nonce,
            device_binding,
            machine,
        };
        self.run(Command::Node(NodeCommand::Register(Box::new(register))));
    }
}

/// The interface through which tests read a view in any database.
pub(crate) trait Lists {
    /// Calls `read` once with the database.
    fn open(&self, read: &mut dyn FnMut(&dyn SqlReader));
    fn fold(&self, state: &State, events: &[&Event]) -> Result<Checkpoint, Error>;
    /// The state that lists are computed from; `None` for a database.
    fn state(&self) -> Option<State> {
        None
    }
}

/// Lists without a database.
pub(crate) struct InMemory(pub(crate) std::cell::RefCell<State>);

impl Lists for InMemory {
    fn open(&self, _: &mut dyn FnMut(&dyn SqlReader)) {
        panic!("lists in memory have no database");
    }

    fn fold(&self, state: &State, _: &[&Event]) -> Result<Checkpoint, Error> {
        self.0.replace(state.clone());
        Ok(Checkpoint::default())
    }

    fn state(&self) -> Option<State> {
        Some(self.0.borrow().clone())
    }
}

impl dyn Lists + '_ {
    pub(crate) fn read<T>(
        &self,
        read: impl Fn(&dyn SqlReader) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut found = None;
        self.open(&mut |db| found = Some(read(db)));
        found.unwrap()
    }

    pub(crate) fn tenants(
        &self,
        only: Option<TenantId>,
        query: &Query,
    ) -> Result<Page<v1::Tenant>, Error> {
        if let Some(state) = self.state() {
            return ListSource::State(&state, Checkpoint::default()).tenants(only, query);
        }
        self.read(|db| list::page(db, &tenant::TABLE, only, query, tenant::read))
    }

    pub(crate) fn audit(&self, query: &AuditQuery) -> Result<AuditPage, Error> {
        self.read(|db| audit::page(db, query))
    }
}

macro_rules! lists {
    ($($(#[$doc:meta])* $list:ident: $noun:ident::$Noun:ident,)*) => {
        impl dyn Lists + '_ {$(
            pub(crate) fn $list(
                &self,
                tenant: TenantId,
                query: &Query,
            ) -> Result<Page<v1::$Noun>, Error> {
                if let Some(state) = self.state() {
                    return ListSource::State(&state, Checkpoint::default()).$list(tenant, query);
                }
                let (table, read) = (&nouns::$noun::TABLE, nouns::$noun::read);
                self.read(|db| list::page(db, table, Some(tenant), query, read))
            }
        )*}
    };
}

for_each_noun!(lists);

impl Lists for Views {
    fn open(&self, read: &mut dyn FnMut(&dyn SqlReader)) {
        self.read(|db| {
            read(db);
            Ok(())
        })
        .unwrap();
    }

    fn fold(&self, state: &State, events: &[&Event]) -> Result<Checkpoint, Error> {
        Views::fold(self, state, events)
    }
}

/// Every statement on rows and `meta` that is the same for all databases.
pub(crate) fn statements() -> Vec<String> {
    let mut all = [meta::READ, meta::SCHEMA, meta::CREATE, meta::MOVE].map(str::to_owned).to_vec();
    for table in TABLES {
        let sql = table.sql();
        all.extend([sql.upsert.clone(), sql.delete.clone(), sql.sweep.clone()]);
    }
    all
}

/// Every row of every table, as text, in the order of the keys: the same in all databases.
pub(crate) fn rows(db: &impl SqlReader) -> Vec<String> {
    let mut all = Vec::new();
    for table in TABLES {
        let sql =
            format!("SELECT {} FROM {} ORDER BY {}", table.column_list(), table.name, table.key());
        db.for_each_row(&Sql { text: sql, args: Vec::new() }, &mut |row| {
            let cells: Vec<_> =
                table.columns.iter().map(|_| format!("{:?}", row.value().unwrap())).collect();
            all.push(format!("{}: {}", table.name, cells.join(" | ")));
            Ok(true)
        })
        .unwrap();
    }
    let (checkpoint, audit_from) = meta::read(db).unwrap();
    all.push(format!("meta: {checkpoint} | {audit_from}"));
    all
}

/// Every row of a SQLite file.
pub(crate) fn dump(path: &Path) -> Vec<String> {
    rows(&rusqlite::Connection::open(path).unwrap())
}

/// All pages of a list, at most `limit` rows each.
pub(crate) fn all<T>(limit: usize, query: &Query, list: impl Fn(&Query) -> Page<T>) -> Vec<T> {
    let (mut query, mut items) = (Query { limit, ..query.clone() }, Vec::new());
    loop {
        let page = list(&query);
        assert!(page.items.len() <= limit);
        items.extend(page.items);
        assert!(items.len() as u64 <= page.total, "a row is listed twice");
        if page.next_cursor.is_empty() {
            assert_eq!(items.len() as u64, page.total);
            return items;
        }
        query.cursor = page.next_cursor;
    }
}

/// Asserts that the views match the state, message by message.
pub(crate) fn assert_views_match(views: &Views, state: &State, now_ms: u64) {
    assert_lists_match(views, state, now_ms);
}

/// Asserts that the views in any database match the state.
pub(crate) fn assert_lists_match(views: &dyn Lists, state: &State, now_ms: u64) {
    let query = Query { now_ms, ..Query::default() };
    fn sorted<T: std::fmt::Debug>(items: impl IntoIterator<Item = T>) -> Vec<String> {
        let mut all: Vec<_> = items.into_iter().map(|item| format!("{item:?}")).collect();
        all.sort();
        all
    }
    let tenants = all(7, &query, |q| views.tenants(None, q).unwrap());
    assert_eq!(sorted(tenants), sorted(state.tenants.values().map(|t| t.to_proto())));
    for (id, tenant) in &state.tenants {
        let only = all(7, &query, |q| views.tenants(Some(*id), q).unwrap());
        assert_eq!(sorted(only), sorted([tenant.to_proto()]));
        let cvlans = all(7, &query, |q| views.cvlans(*id, q).unwrap());
        assert_eq!(sorted(cvlans), sorted(tenant.cvlans.values().map(|c| c.to_proto())));
        let nodes = all(7, &query, |q| views.nodes(*id, q).unwrap());
        assert_eq!(sorted(nodes), sorted(tenant.nodes.values().map(|n| n.to_proto())));
        let groups = all(7, &query, |q| views.groups(*id, q).unwrap());
        let without_sizes = |group: v1::Group| v1::Group { nodes: 0, users: 0, ..group };
        assert_eq!(
            sorted(groups),
            sorted(tenant.groups.values().map(|g| without_sizes(g.to_proto(state))))
        );
        let routes = all(7, &query, |q| views.routes(*id, q).unwrap());
        let plain = |route: v1::Route| {
            let (cvlan, via, state, inbound, fault) = Default::default();
            v1::Route { cvlan, via, state, inbound, fault, local_prefix: None, hint: None, ..route }
        };
        assert_eq!(
            sorted(routes),
            sorted(tenant.routes.values().map(|r| plain(r.to_proto(tenant))))
        );
        let tokens = all(7, &query, |q| views.tokens(*id, q).unwrap());
        assert_eq!(sorted(tokens), sorted(tenant.tokens.values().map(|t| t.to_proto(now_ms))));
    }
    for tenant in state.tenants.keys().copied().chain([TenantId::default()]) {
        let users = all(7, &query, |q| views.users(tenant, q).unwrap());
        assert_eq!(
            sorted(users),
            sorted(state.users.values().filter(|u| u.tenant == tenant).map(|u| u.to_proto()))
        );
        let keys = all(7, &query, |q| views.api_keys(tenant, q).unwrap());
        assert_eq!(sorted(keys), sorted(state.api_keys.of(tenant).map(|k| k.to_proto(now_ms))));
    }
}
