//! The query parameters that routes declare. A handler parses and checks the values itself; the
//! types here describe them in the OpenAPI document.

use cvlan_core::change::CONFIRM_WITHIN_MAX_S;

/// Maximum number of items on a page.
pub const LIMIT_MAX: usize = 1000;
/// Maximum number of conversations in each list of a replay's page.
pub const REPLAY_LIMIT_MAX: u64 = 10_000;
/// Maximum number of intervals of a tenant's activity.
pub const BUCKETS_MAX: u64 = 1000;

/// A query parameter.
#[derive(Clone, Copy, Debug)]
pub struct Parameter {
    pub name: &'static str,
    pub kind: Kind,
    pub is_required: bool,
    pub description: &'static str,
}

/// The values that a parameter takes.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Text,
    Flag,
    /// An RFC 3339 time.
    Time,
    /// The bounds are inclusive.
    Integer {
        min: i64,
        max: Option<u64>,
    },
    OneOf(&'static [&'static str]),
}

impl Parameter {
    pub const fn new(name: &'static str, kind: Kind, description: &'static str) -> Self {
        Self { name, kind, is_required: false, description }
    }

    const fn required(self) -> Self {
        Self { is_required: true, ..self }
    }
}

pub const fn text(name: &'static str, description: &'static str) -> Parameter {
    Parameter::new(name, Kind::Text, description)
}

const fn flag(name: &'static str, description: &'static str) -> Parameter {
    Parameter::new(name, Kind::Flag, description)
}

/// An integer from 1 to `max`.
const fn count(name: &'static str, max: u64, description: &'static str) -> Parameter {
    Parameter::new(name, Kind::Integer { min: 1, max: Some(max) }, description)
}

/// An event number.
const fn seq(name: &'static str, description: &'static str) -> Parameter {
    Parameter::new(name, Kind::Integer { min: 0, max: None }, description)
}

/// Accepted by every GET.
pub const CONSISTENCY: Parameter = Parameter::new(
    "consistency",
    Kind::OneOf(&["local", "linearizable"]),
    "`linearizable` shows every write that was acknowledged before the request.",
);
/// Accepted by every `GET(Past)`.
pub const AT: Parameter = text(
    "at",
    "Shows the state at a past moment: an event number, an RFC 3339 time, or an age such as `2h`.",
);
/// Accepted by the writes that can have a rollback timer.
pub const CONFIRM_WITHIN: Parameter = count(
    "confirmWithin",
    CONFIRM_WITHIN_MAX_S,
    "Rolls the write back after this many seconds, unless it is confirmed.",
);

pub(crate) const LIMIT: Parameter =
    count("limit", LIMIT_MAX as u64, "Maximum number of items; 100 by default.");
const CURSOR: Parameter = text("cursor", "The previous page's `nextCursor`.");
const SEARCH: Parameter = text("q", "Text to search for.");
const SORT: Parameter = text(
    "sort",
    "The field to sort by, such as `created`; with `-` in front for descending order.",
);
const CVLAN: Parameter = text("cvlan", "Selects one CVLAN, by name or id.");

pub(crate) const LIST: &[Parameter] = &[LIMIT, CURSOR, SEARCH, SORT];
pub(crate) const LIST_USERS: &[Parameter] = &[
    LIMIT,
    CURSOR,
    SEARCH,
    SORT,
    flag("details", "Adds the groups and the last login of each user."),
];
pub(crate) const LIST_UNPAGED: &[Parameter] = &[LIMIT, SEARCH];
pub(crate) const LIST_ROUTES: &[Parameter] = &[LIMIT, CURSOR, SEARCH, SORT, CVLAN];
pub(crate) const LIST_DNS: &[Parameter] = &[
    LIMIT,
    CURSOR,
    SEARCH,
    CVLAN,
    text("name", "Selects the items with this id, or with this absolute or relative name."),
];
pub(crate) const LIST_API_KEYS: &[Parameter] =
    &[LIMIT, CURSOR, SEARCH, SORT, text("status", "`active` or `expired`.")];
pub(crate) const LIST_TOKENS: &[Parameter] = &[
    LIMIT,
    CURSOR,
    SEARCH,
    SORT,
    CVLAN,
    text("status", "`active`, `expired`, `used_up` or `cvlan_deleted`."),
];
pub(crate) const LIST_NODES: &[Parameter] = &[
    LIMIT,
    CURSOR,
    SEARCH,
    SORT,
    CVLAN,
    text(
        "status",
        "`active`, `disabled`, `owner_disabled`, `apps_off`, `pending_approval` or `expired`.",
    ),
    text("owner", "Selects the nodes of a user, by name or id."),
    text("token", "Selects the nodes that a registration token admitted, by the token's id."),
];
pub(crate) const NODE_COLUMNS: &[Parameter] = &[count(
    "limit",
    LIMIT_MAX as u64,
    "Maximum number of nodes. Selects those that need attention, then the first by name.",
)];
const NO_DNS: Parameter = flag("noDns", "Omits the DNS servers.");
pub(crate) const DEVICE_FILE: &[Parameter] = &[
    NO_DNS,
    flag("ipv4Only", "Omits IPv6."),
    flag("inside", "Omits the private addresses of the gateway's DNS name from the routes."),
];
pub(crate) const OWN_DEVICE: &[Parameter] = &[NO_DNS];
pub(crate) const OWN_DELETE: &[Parameter] = &[flag(
    "lost",
    "The node was lost or stolen. Its key is revoked, and a revert of the tenant leaves it deleted.",
)];

pub(crate) const LOGIN_TENANT: Parameter = text("tenant", "The tenant; absent for global users.");
pub(crate) const LOGIN_START: &[Parameter] = &[
    LOGIN_TENANT,
    text("provider", "The provider's name; needed if there are several."),
    text("challenge", "The base64url SHA-256 of the client's verifier (RFC 7636).").required(),
    text("return", "Where the grant goes: `ui`, `paste`, or a loopback port.").required(),
    Parameter::new(
        "utcOffset",
        Kind::Integer { min: -840, max: Some(840) },
        "The user's time zone, in minutes east of UTC.",
    ),
    text("state", "Returned to the loopback port; at most 128 characters of base64url."),
    flag("fresh", "Makes the provider authenticate the user again."),
    text("redirected", "Set by the controller when it redirects to its public origin."),
];
pub(crate) const LOGIN_CALLBACK: &[Parameter] = &[
    text("code", "The authorization code (RFC 6749)."),
    text("state", "Identifies the login.").required(),
    text("iss", "The provider's issuer (RFC 9207)."),
    text("error", "The provider's error code."),
    text("error_description", "The provider's error message."),
];

const SOURCE: Parameter = text(
    "from",
    "The source: a node, an address, a prefix, `subnet:NAME`, `subnet:CIDR`, or a DNS record or user with one target.",
);
const DESTINATION: Parameter = text("to", "The destination: as `from`, or `internet`.");
const PORT: Parameter = text("port", "A service, or ports such as `tcp/443`; all by default.");
const SSH_ACCOUNT: Parameter =
    text("ssh", "An account, instead of `port`: the query is about an SSH login between nodes.");

pub(crate) const CONNECTION: &[Parameter] = &[SOURCE.required(), DESTINATION.required(), PORT];
pub(crate) const EXPLANATION: &[Parameter] =
    &[SOURCE.required(), DESTINATION.required(), PORT, SSH_ACCOUNT];
pub(crate) const REACH: &[Parameter] = &[
    LIMIT,
    CURSOR,
    SOURCE,
    DESTINATION,
    PORT,
    SSH_ACCOUNT,
    flag("asApproved", "Lists the access that the node will have once it is approved."),
    Parameter::new(
        "by",
        Kind::OneOf(&["node", "user", ""]),
        "With `user`, lists users instead of their machines, including users who have no machine yet.",
    ),
];

const FLOWS_SINCE: Parameter =
    text("since", "The start: an RFC 3339 time, or an age; `24h` by default.");
const WINDOW_UNTIL: Parameter =
    text("until", "The end, in the same form as `since`; the present by default.");
const INITIATOR: Parameter = text(
    "from",
    "The initiator: a node's name or id, an address, a prefix, `internet`, or a name after `node:`, `user:`, `tag:`, `group:`, `cvlan:` or `subnet:`.",
);
const RESPONDER: Parameter = text("to", "The responder, in the same form as `from`.");
const INVOLVING: Parameter = text("involving", "Either end, in the same form as `from`.");
const VERDICT: Parameter = Parameter::new(
    "verdict",
    Kind::OneOf(&["allow", "deny", ""]),
    "Selects allowed or denied conversations.",
);
const RULE: Parameter = text("rule", "Selects the conversations that a rule decided, by its name.");

pub(crate) const FLOWS: &[Parameter] = &[
    FLOWS_SINCE,
    WINDOW_UNTIL,
    INITIATOR,
    RESPONDER,
    INVOLVING,
    PORT,
    VERDICT,
    RULE,
    Parameter::new(
        "sort",
        Kind::OneOf(&["last", "connections", "bytes", ""]),
        "The field to sort by, in descending order; `last` by default.",
    ),
    LIMIT,
    CURSOR,
];
pub(crate) const FLOW_GRAPH: &[Parameter] =
    &[FLOWS_SINCE, WINDOW_UNTIL, INITIATOR, RESPONDER, INVOLVING, PORT, VERDICT, RULE, GROUP_BY];
const GROUP_BY: Parameter = Parameter::new(
    "by",
    Kind::OneOf(&["tag", "group", "user", "node", ""]),
    "How nodes are grouped; `tag` by default.",
);
pub(crate) const POLICY_GRAPH: &[Parameter] = &[
    text("from", "The only source: a selector without `+`, such as `group:dba`."),
    text("to", "The only destination, in the same form as `from`."),
    PORT,
    text("rule", "Only the edges that the rule of this name causes."),
    GROUP_BY,
    flag("allUsers", "Counts a new machine for each enabled user who has no active one."),
];
pub(crate) const USAGE: &[Parameter] =
    &[text("since", "The start: an RFC 3339 time, or an age; `30d` by default."), WINDOW_UNTIL];
pub(crate) const REPLAY: &[Parameter] = &[
    text(
        "replay",
        "Replays the traffic since an RFC 3339 time or an age, or `off`; `7d` by default if the caller may read flow logs.",
    ),
    count(
        "replayLimit",
        REPLAY_LIMIT_MAX,
        "The number of conversations in each list of the replay; 100 by default.",
    ),
    Parameter::new(
        "replayOffset",
        Kind::Integer { min: 0, max: None },
        "The number of conversations that each list of the replay skips.",
    ),
];
pub(crate) const LOGINS: &[Parameter] = &[
    TENANT,
    text("user", "Selects one user or trust."),
    text("address", "Selects the client's IP address."),
    text("via", "Selects one identity provider, app, or source node of SSH logins, by name."),
    text("server", "Selects the SSH logins to one node, by name."),
    text("account", "Selects the SSH logins to one account."),
    text("rule", "Selects the SSH logins under one rule."),
    Parameter::new(
        "method",
        Kind::OneOf(&["password", "sso", "trust", "app", "ssh"]),
        "Selects one login method.",
    ),
    Parameter::new(
        "result",
        Kind::OneOf(&["success", "refused", "locked", "failed"]),
        "Selects one result; `failed` means `refused` or `locked`.",
    ),
    text("since", "The start: an RFC 3339 time, or an age such as `2h`."),
    WINDOW_UNTIL,
    LIMIT,
    CURSOR,
];

const FIRST_EVENT: Parameter = seq("from", "The number of the first event.");
const LAST_EVENT: Parameter = seq("to", "The number of the last event; the newest by default.");
const TENANT: Parameter = text("tenant", "Selects one tenant, by name or id.");
pub(crate) const STATUS: &[Parameter] =
    &[TENANT, flag("controllers", "Checks only the controllers and their backups.")];
const KIND: Parameter = text("kind", "Selects one type of resource, such as `node` or `policy`.");
const SINCE: Parameter = text(
    "since",
    "The start, exclusive: an event number, an RFC 3339 time, or an age such as `2h`.",
);
const UNTIL: Parameter = text("until", "The end, inclusive, in the same form as `since`.");

pub(crate) const BACKUP: &[Parameter] = &[FIRST_EVENT, LAST_EVENT];
pub(crate) const EXPORT: &[Parameter] = &[
    TENANT,
    FIRST_EVENT,
    LAST_EVENT,
    text("since", "Earlier tree sizes that the export must be checkable against, comma-separated."),
    Parameter::new("form", Kind::OneOf(&["ndjson", "binary"]), "The format; `ndjson` by default."),
];
pub(crate) const EVENTS: &[Parameter] = &[
    FIRST_EVENT,
    Parameter::new("since", Kind::Time, "Starts at this time."),
    LAST_EVENT,
    LIMIT,
    text("noun", "Selects one type of resource, such as `node`, or `all`."),
    text("id", "Selects one resource, by id."),
    flag("follow", "Streams server-sent events."),
    flag("display", "Adds `sentence` to each event."),
];
pub(crate) const CHANGES: &[Parameter] = &[
    TENANT,
    text("q", "Words that must all occur in a name, a value, the actor or the reason."),
    KIND,
    text("id", "Selects one resource, by id; a rule, service or subnet by name."),
    SINCE,
    UNTIL,
    LIMIT,
    CURSOR,
];
pub(crate) const DIFF: &[Parameter] = &[
    text("from", "The earlier moment: an event number, an RFC 3339 time, or an age such as `2h`."),
    text("to", "The later moment; the present by default."),
    KIND,
    text("id", "Selects one resource, by name or id."),
    LIMIT,
    flag("access", "Adds who gained and who lost access."),
];
pub(crate) const ACTIVITY: &[Parameter] =
    &[SINCE, UNTIL, count("buckets", BUCKETS_MAX, "The number of intervals; 60 by default.")];
pub(crate) const PROOF: &[Parameter] = &[
    seq("size", "The size of the tree; the whole log by default."),
    seq("seq", "The event whose inclusion is proved."),
    seq("since", "The earlier tree size whose consistency is proved."),
];

pub const ZONE_CHECK: &[Parameter] = &[text(
    "resolver",
    "The IP address of a recursive resolver to query instead of the controller's own. It needs the role superadmin.",
)];
