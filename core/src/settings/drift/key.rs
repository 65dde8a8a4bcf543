//! The key of an edit, and its text in the ledger: `drift:KIND/IDENTITY#PART`. That text is in the digest, so it never changes.

use crate::id::{CvlanId, NodeId};
use crate::settings::fields::{Fields, ResourceKind};
use std::fmt::{self, Display};
use uuid::Uuid;

/// Begins the subject of each edit.
pub(super) const PREFIX: &str = "drift:";
/// No user's name and no id contains a colon.
const DELETED_USER: &str = "deleted:";
const NEW_DEVICES: &str = "new-devices";
const FORGOTTEN: &str = "forgotten";
const REPOSITORIES: &str = "repositories";
const PREDECESSOR: &str = "predecessor";

/// A resource as a file identifies it: by its name, and not by its id, so that it stays the same if it is created again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slot {
    pub kind: ResourceKind,
    pub identity: Identity,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Identity {
    Name(String),
    /// A user, or the CVLAN of a gateway.
    Id(Uuid),
    /// A node, a DNS record or a domain.
    InCvlan(CvlanId, String),
    /// The router and the subnet.
    Route(NodeId, String),
    /// The name that the user had.
    DeletedUser(String),
    /// All devices whose creation has no edit yet: see `new_devices.rs`.
    NewDevices,
    /// All edits that a full ledger has dropped.
    Forgotten,
    /// No edits, but the fingerprints that applies store at feature level 13. Only the state's digest depends on them.
    Repositories,
}

/// One setting of a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// The resource itself. Its value is the id, and it has none while the resource is absent.
    Existence,
    Name,
    Owner,
    /// Any other field that is no set.
    Field(String),
    /// A field, and one member of its set.
    Member(String, String),
    /// No setting, but the id of a deleted node that had this name. Edits of groups and routes may still have that id.
    Predecessor(NodeId),
    /// No setting, but the fact that the route's machine has stopped advertising it.
    Withdrawn,
}

impl Slot {
    pub const NEW_DEVICES: Self =
        Self { kind: ResourceKind::Tenant, identity: Identity::NewDevices };
    pub const FORGOTTEN: Self = Self { kind: ResourceKind::Tenant, identity: Identity::Forgotten };
    pub const REPOSITORIES: Self =
        Self { kind: ResourceKind::Tenant, identity: Identity::Repositories };

    pub fn named(kind: ResourceKind, name: &str) -> Self {
        Self { kind, identity: Identity::Name(name.to_owned()) }
    }

    pub fn node(cvlan: CvlanId, name: &str) -> Self {
        Self { kind: ResourceKind::Node, identity: Identity::InCvlan(cvlan, name.to_owned()) }
    }

    pub fn route(router: NodeId, subnet: impl Display) -> Self {
        Self { kind: ResourceKind::Route, identity: Identity::Route(router, subnet.to_string()) }
    }

    pub fn deleted_user(name: &str) -> Self {
        Self { kind: ResourceKind::User, identity: Identity::DeletedUser(name.to_owned()) }
    }

    pub(super) fn of(kind: ResourceKind, id: &str, fields: &Fields) -> Self {
        use ResourceKind::{Cvlan, Domain, Group, Name, Node, Route, Site};
        let name = || fields.text(Part::Name.field());
        match kind {
            Cvlan | Group | Site => Self::named(kind, name()),
            Node | Name | Domain => {
                Self { kind, ..Self::node(CvlanId::of(fields.text("cvlan")), name()) }
            }
            Route => {
                let subnet = fields.list("localPrefix").iter().chain(fields.list("prefix")).next();
                Self::route(NodeId::of(fields.text("via")), subnet.map_or("", |it| it))
            }
            _ => Self::parse(kind, id),
        }
    }

    /// Reads the text of an identity.
    pub(super) fn parse(kind: ResourceKind, text: &str) -> Self {
        use ResourceKind::{Domain, Gateway, Name, Node, Route, Tenant, User};
        let identity = match (kind, text.split_once('/'), text.strip_prefix(DELETED_USER)) {
            (Node | Name | Domain, Some((cvlan, name)), _) => {
                Identity::InCvlan(CvlanId::of(cvlan), name.to_owned())
            }
            (Route, Some((router, subnet)), _) => {
                Identity::Route(NodeId::of(router), subnet.to_owned())
            }
            (User, _, Some(name)) => Identity::DeletedUser(name.to_owned()),
            (User | Gateway, ..) => Identity::Id(text.parse().unwrap_or_default()),
            (Tenant, ..) if text == NEW_DEVICES => Identity::NewDevices,
            (Tenant, ..) if text == FORGOTTEN => Identity::Forgotten,
            (Tenant, ..) if text == REPOSITORIES => Identity::Repositories,
            _ => Identity::Name(text.to_owned()),
        };
        Self { kind, identity }
    }

    /// The subject of [`Part::Existence`] begins all subjects of its slot.
    pub(super) fn subject(&self, part: &Part) -> String {
        let identity = fmt::from_fn(|f| match &self.identity {
            Identity::Name(name) => f.write_str(name),
            Identity::Id(id) => id.fmt(f),
            Identity::InCvlan(cvlan, name) => write!(f, "{cvlan}/{name}"),
            Identity::Route(router, subnet) => write!(f, "{router}/{subnet}"),
            Identity::DeletedUser(name) => write!(f, "{DELETED_USER}{name}"),
            Identity::NewDevices => f.write_str(NEW_DEVICES),
            Identity::Forgotten => f.write_str(FORGOTTEN),
            Identity::Repositories => f.write_str(REPOSITORIES),
        });
        let (kind, field) = (self.kind.as_str(), part.field());
        match part {
            Part::Member(_, member) => format!("{PREFIX}{kind}/{identity}#{field}/{member}"),
            Part::Predecessor(id) => format!("{PREFIX}{kind}/{identity}#{field}/{id}"),
            _ => format!("{PREFIX}{kind}/{identity}#{field}"),
        }
    }

    pub(super) fn parse_subject(subject: &str) -> Option<(Self, Part)> {
        let (kind, rest) = subject.strip_prefix(PREFIX)?.split_once('/')?;
        let (identity, part) = rest.split_once('#')?;
        let part = match part.split_once('/') {
            Some((PREDECESSOR, id)) => Part::Predecessor(NodeId::of(id)),
            Some((field, member)) => Part::member(field, member),
            None => Part::of(part),
        };
        Some((Self::parse(ResourceKind::parse(kind)?, identity), part))
    }
}

impl Part {
    pub fn of(field: &str) -> Self {
        let named = [Self::Existence, Self::Name, Self::Owner, Self::Withdrawn];
        named.into_iter().find(|it| it.field() == field).unwrap_or(Self::Field(field.to_owned()))
    }

    pub fn member(field: &str, member: impl Display) -> Self {
        Self::Member(field.to_owned(), member.to_string())
    }

    /// The field's name in files and in change sets.
    pub fn field(&self) -> &str {
        match self {
            Self::Existence => "",
            Self::Name => "name",
            Self::Owner => "owner",
            Self::Predecessor(_) => PREDECESSOR,
            Self::Withdrawn => "withdrawn",
            Self::Field(field) | Self::Member(field, _) => field,
        }
    }
}
