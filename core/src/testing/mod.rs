//! A given / when / then test kit: a small world, one command and its result.
//!
//! It is public for the tests of the crates above this one, which enable the feature `test-support`.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing)]

pub mod apps;
pub mod dns;
pub mod fleet;
pub mod own;
pub mod policy;
pub mod provider;

use crate::change::{LedgerGap, LedgerReplay};
use crate::cvlan::CvlanCommand;
use crate::generator::Generator;
use crate::id::{CvlanId, Epoch, KeyId, NodeId, Seq, TenantId, TokenId, UserId, VRouterId};
use crate::machine::{Context, StateMachine as _, SystemFact};
use crate::node::{Device, MachineInfo, NodeCommand, Register};
use crate::sync::self_delta::apply_self_delta;
use crate::system::SystemCommand;
use crate::tenant::{SigningKey, TenantCommand};
use crate::token::TokenCommand;
use crate::user::UserCommand;
use crate::vrouter::VRouterCommand;
use crate::{Actor, Command, CommandEnvelope, Meta};
use crate::{Rejection, Rules, State};
use cvlan_proto::v1;
use cvlan_proto::v1::{Event, Sealed};
use uuid::Uuid;

pub fn tenant(n: u128) -> TenantId {
    TenantId(Uuid::from_u128(0x1000 + n))
}

pub fn cvlan(n: u128) -> CvlanId {
    CvlanId(Uuid::from_u128(0x2000 + n))
}

pub fn node(n: u128) -> NodeId {
    NodeId(Uuid::from_u128(0x3000 + n))
}

pub fn token(n: u128) -> TokenId {
    TokenId(Uuid::from_u128(0x4000 + n))
}

pub fn key(n: u128) -> KeyId {
    KeyId(Uuid::from_u128(0x5000 + n))
}

pub fn user(n: u128) -> UserId {
    UserId(Uuid::from_u128(0x6000 + n))
}

pub fn vrouter(n: u128) -> VRouterId {
    VRouterId(Uuid::from_u128(0x7000 + n))
}

pub fn seed(n: u128) -> [u8; 32] {
    [n as u8 + 1; 32]
}

/// Tenants 1 and 2. Each has a CVLAN (10.0.0.0/24), a token for two machines and a signing key, all
/// with the tenant's number.
#[derive(Clone)]
pub struct World {
    pub state: State,
    pub seq: u64,
    pub now_ms: u64,
    /// The leader's clock, if it differs from the log's time.
    pub clock_ms: Option<u64>,
    /// The log's feature level.
    pub level: u32,
    /// The events of the commands that ran here.
    pub events: imbl::Vector<Event>,
}

pub fn given() -> World {
    given_at(Rules::LEVEL)
}

/// The world of a version that supports only this feature level.
pub fn given_at(level: u32) -> World {
    let mut world = World {
        state: State::default(),
        seq: 0,
        now_ms: 1_700_000_000_000,
        clock_ms: None,
        level,
        events: imbl::Vector::new(),
    };
    world.ok(Generator::new(1).bootstrap().command);
    for n in 1..=2 {
        let public_key = ed25519_dalek::SigningKey::from_bytes(&seed(n)).verifying_key().to_bytes();
        let key = SigningKey { id: key(n), public_key, seed: Some(Sealed::default()) };
        let slug = format!("tenant{n}");
        world.ok(Command::Tenant(TenantCommand::Create {
            id: tenant(n),
            slug,
            name: String::new(),
            key,
        }));
        world.ok(cvlan_create(n, n, "net", "10.0.0.0/24", "fd00::/64"));
        world.ok(token_create(n, n, 2, 3_600_000));
    }
    world
}

impl World {
    pub fn when(&mut self, actor: Actor, command: Command) -> Result<Vec<Event>, Rejection> {
        self.when_meta(Meta { actor, ..Meta::default() }, command)
    }

    pub fn when_meta(&mut self, mut meta: Meta, command: Command) -> Result<Vec<Event>, Rejection> {
        if meta.id.is_nil() {
            meta.id.0 = Uuid::from_u128(u128::from(self.seq) + 1);
        }
        let ctx = self.context();
        let events = Rules::decide(&self.state, &ctx, &CommandEnvelope { meta, command })?;
        self.seq += events.len() as u64;
        events.iter().for_each(|e| Rules::apply(&mut self.state, e));
        self.events.extend(events.iter().cloned());
        Ok(events)
    }

    /// Raises the log to this version's level. The ledgers stay incomplete.
    pub fn raise_level(&mut self) {
        let raised = SystemFact::LevelRaised { level: Rules::LEVEL };
        self.ok(Command::System(SystemCommand::Fact(raised)));
        self.level = Rules::LEVEL;
    }

    fn replay(&self, gap: LedgerGap) -> LedgerReplay {
        let mut replay = LedgerReplay::new(State::default(), gap);
        self.events.iter().for_each(|event| replay.apply(event));
        replay
    }

    /// Does what the leader does after the level has risen.
    pub fn complete_ledgers(&mut self) {
        self.fill_gap(LedgerGap::Entries);
        if self.level >= LedgerGap::Versions.level() {
            self.fill_gap(LedgerGap::Versions);
        }
    }

    fn fill_gap(&mut self, gap: LedgerGap) {
        let replay = self.replay(gap);
        for id in Vec::from_iter(self.state.tenants.keys().copied()) {
            while let Some(command) = replay.next_command(&self.state, id) {
                assert_eq!(self.ok(command).len(), 1);
            }
        }
    }

    /// The state on which a controller plans a change set of the tenant.
    pub fn planning_state(&self, tenant: TenantId) -> State {
        match self.state.tenants[&tenant].has_complete_ledger() {
            true => self.state.clone(),
            false => self.replay(LedgerGap::Entries).complete(&self.state, tenant),
        }
    }

    /// The context of the next command.
    pub fn context(&self) -> Context {
        Context {
            epoch: Epoch([1; 16]),
            next_seq: Seq(self.seq + 1),
            time_ms: self.now_ms,
            clock_ms: self.clock_ms.unwrap_or(self.now_ms),
            level: self.level,
            supported_level: if self.seq == 0 { self.level } else { Rules::LEVEL },
        }
    }

    pub fn ok(&mut self, command: Command) -> Vec<Event> {
        self.when(Actor::System, command).unwrap()
    }

    /// Returns the rejection's code.
    pub fn code(&mut self, command: Command) -> &'static str {
        self.when(Actor::System, command).unwrap_err().code
    }

    pub fn register(&mut self, r: Register) -> Result<usize, &'static str> {
        let actor = Actor::Token(r.token);
        self.when(actor, Command::Node(NodeCommand::Register(Box::new(r))))
            .map(|e| e.len())
            .map_err(|r| r.code)
    }
}

pub fn cvlan_create(t: u128, n: u128, name: &str, ipv4: &str, ipv6: &str) -> Command {
    let (name, ipv4, ipv6) = (name.to_owned(), ipv4.to_owned(), ipv6.to_owned());
    Command::Cvlan(CvlanCommand::Create {
        tenant: tenant(t),
        id: cvlan(n),
        name,
        ipv4,
        ipv6,
        global_id: [n as u8; 5],
    })
}

pub fn token_create(t: u128, n: u128, max_uses: u32, life_ms: u64) -> Command {
    Command::Token(TokenCommand::Create {
        tenant: tenant(t),
        cvlan: cvlan(t),
        id: token(n),
        key: key(t),
        tags: vec!["b".into(), "a".into()],
        max_uses,
        life_ms,
        note: String::new(),
    })
}

pub fn node_create(t: u128, c: u128, n: u128, name: &str) -> Command {
    Command::Node(NodeCommand::Create { tenant: tenant(t), devices: vec![device(c, n, name)] })
}

/// Device `n`, for CVLAN `c`.
pub fn device(c: u128, n: u128, name: &str) -> Device {
    let mut wg_key = [n as u8; 32];
    wg_key[1] = (n >> 8) as u8;
    let (tags, endpoints) = (Vec::new(), Vec::new());
    Device { cvlan: cvlan(c), id: node(n), name: name.to_owned(), wg_key, tags, endpoints }
}

pub fn user_create(t: Option<u128>, n: u128, name: &str, role: &str) -> Command {
    Command::User(UserCommand::Create {
        tenant: t.map(tenant).unwrap_or_default(),
        id: user(n),
        name: name.to_owned(),
        role: role.to_owned(),
        password_hash: "$argon2id$".to_owned(),
    })
}

/// Vrouter `n` joins, at 192.0.2.N:51820.
pub fn vrouter_joined(w: &mut World, n: u128, name: &str) {
    let (id, secret_hash, key_sha256) = (vrouter(n), [n as u8; 32], [n as u8; 32]);
    let (name, life_ms) = (name.to_owned(), 3_600_000);
    w.ok(Command::Vrouter(VRouterCommand::Admit { id, name, secret_hash, life_ms }));
    let (endpoint, version) = (format!("192.0.2.{n}:51820"), "1".to_owned());
    let join = VRouterCommand::Join { id, secret_hash, key_sha256, endpoint, version };
    w.ok(Command::Vrouter(join));
}

/// Machine `n` with tenant 1's token.
pub fn machine(n: u128) -> Register {
    Register {
        id: node(n),
        tenant: tenant(1),
        token: token(1),
        key: key(1),
        wg_key: [n as u8; 32],
        csr_key_hash: [n as u8; 32],
        nonce: [n as u8; 16],
        device_binding: [n as u8; 32],
        machine: MachineInfo { hostname: "web".into(), ..MachineInfo::default() },
    }
}

pub fn saved(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    Rules::save(state, &mut |row| bytes.extend_from_slice(row));
    bytes
}

/// The agent's own entry after this delta.
pub fn own_after(own: Option<v1::Self_>, delta: &mut v1::Delta) -> Option<v1::Self_> {
    match delta.self_delta.take() {
        Some(edits) => Some(apply_self_delta(own.unwrap(), *edits).unwrap()),
        None => delta.self_.take().or(own),
    }
}
