//! A given / when / then test kit: a small world, one command and its result.

use crate::cvlan::CvlanCommand;
use crate::generator::Generator;
use crate::id::{CvlanId, Epoch, KeyId, NodeId, Seq, TenantId, TokenId, UserId, VRouterId};
use crate::machine::{Context, StateMachine as _};
use crate::node::{Device, MachineInfo, NodeCommand, Register};
use crate::tenant::{SigningKey, TenantCommand};
use crate::token::TokenCommand;
use crate::user::UserCommand;
use crate::vrouter::VRouterCommand;
use crate::{Actor, Command, CommandEnvelope, Meta};
use crate::{Rejection, Rules, State};
use cvlan_proto::v1::{Event, Sealed};
use uuid::Uuid;

pub(crate) fn tenant(n: u128) -> TenantId {
    TenantId(Uuid::from_u128(0x1000 + n))
}

pub(crate) fn cvlan(n: u128) -> CvlanId {
    CvlanId(Uuid::from_u128(0x2000 + n))
}

pub(crate) fn node(n: u128) -> NodeId {
    NodeId(Uuid::from_u128(0x3000 + n))
}

pub(crate) fn token(n: u128) -> TokenId {
    TokenId(Uuid::from_u128(0x4000 + n))
}

pub(crate) fn key(n: u128) -> KeyId {
    KeyId(Uuid::from_u128(0x5000 + n))
}

pub(crate) fn user(n: u128) -> UserId {
    UserId(Uuid::from_u128(0x6000 + n))
}

pub(crate) fn vrouter(n: u128) -> VRouterId {
    VRouterId(Uuid::from_u128(0x7000 + n))
}

pub(crate) fn seed(n: u128) -> [u8; 32] {
    [n as u8 + 1; 32]
}

/// Tenants 1 and 2. Each has a CVLAN (10.0.0.0/24), a token for two machines and a signing key, all
/// with the tenant's number.
pub(crate) struct World {
    pub(crate) state: State,
    pub(crate) seq: u64,
    pub(crate) now_ms: u64,
    /// The leader's clock, if it differs from the log's time.
    pub(crate) clock_ms: Option<u64>,
    /// The log's feature level.
    pub(crate) level: u32,
}

pub(crate) fn given() -> World {
    let (state, now_ms) = (State::default(), 1_700_000_000_000);
    let mut world = World { state, seq: 0, now_ms, clock_ms: None, level: Rules::LEVEL };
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
    pub(crate) fn when(&mut self, actor: Actor, command: Command) -> Result<Vec<Event>, Rejection> {
        self.when_meta(Meta { actor, ..Meta::default() }, command)
    }

    pub(crate) fn when_meta(
        &mut self,
        meta: Meta,
        command: Command,
    ) -> Result<Vec<Event>, Rejection> {
        let ctx = Context {
            epoch: Epoch([1; 16]),
            next_seq: Seq(self.seq + 1),
            time_ms: self.now_ms,
            clock_ms: self.clock_ms.unwrap_or(self.now_ms),
            level: self.level,
            supported_level: Rules::LEVEL,
        };
        let events = Rules::decide(&self.state, &ctx, &CommandEnvelope { meta, command })?;
        self.seq += events.len() as u64;
        events.iter().for_each(|e| Rules::apply(&mut self.state, e));
        Ok(events)
    }

    pub(crate) fn ok(&mut self, command: Command) -> Vec<Event> {
        self.when(Actor::System, command).unwrap()
    }

    /// Returns the rejection's code.
    pub(crate) fn code(&mut self, command: Command) -> &'static str {
        self.when(Actor::System, command).unwrap_err().code
    }

    pub(crate) fn register(&mut self, r: Register) -> Result<usize, &'static str> {
        let actor = Actor::Token(r.token);
        self.when(actor, Command::Node(NodeCommand::Register(Box::new(r))))
            .map(|e| e.len())
            .map_err(|r| r.code)
    }
}

pub(crate) fn cvlan_create(t: u128, n: u128, name: &str, ipv4: &str, ipv6: &str) -> Command {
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

pub(crate) fn token_create(t: u128, n: u128, max_uses: u32, life_ms: u64) -> Command {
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

pub(crate) fn node_create(t: u128, c: u128, n: u128, name: &str) -> Command {
    Command::Node(NodeCommand::Create { tenant: tenant(t), devices: vec![device(c, n, name)] })
}

/// Device `n`, for CVLAN `c`.
pub(crate) fn device(c: u128, n: u128, name: &str) -> Device {
    let mut wg_key = [n as u8; 32];
    wg_key[1] = (n >> 8) as u8;
    let (tags, endpoints) = (Vec::new(), Vec::new());
    Device { cvlan: cvlan(c), id: node(n), name: name.to_owned(), wg_key, tags, endpoints }
}

pub(crate) fn user_create(t: Option<u128>, n: u128, name: &str, role: &str) -> Command {
    Command::User(UserCommand::Create {
        tenant: t.map(tenant).unwrap_or_default(),
        id: user(n),
        name: name.to_owned(),
        role: role.to_owned(),
        password_hash: "$argon2id$".to_owned(),
    })
}

/// Vrouter `n` joins, at 192.0.2.N:51820.
pub(crate) fn vrouter_joined(w: &mut World, n: u128, name: &str) {
    let (id, secret_hash, key_sha256) = (vrouter(n), [n as u8; 32], [n as u8; 32]);
    let (name, life_ms) = (name.to_owned(), 3_600_000);
    w.ok(Command::Vrouter(VRouterCommand::Admit { id, name, secret_hash, life_ms }));
    let (endpoint, version) = (format!("192.0.2.{n}:51820"), "1".to_owned());
    let join = VRouterCommand::Join { id, secret_hash, key_sha256, endpoint, version };
    w.ok(Command::Vrouter(join));
}

/// Machine `n` with tenant 1's token.
pub(crate) fn machine(n: u128) -> Register {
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
