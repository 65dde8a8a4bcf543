//! The access that outlives a deleted, disabled or demoted user, or a deleted API key: lists it, and revokes
//! it on request.

pub mod lookup;

use crate::Global;
use crate::api::client::{Client, request_body};
use crate::api::parsed::Parsed;
use crate::api::resource::Resource;
use crate::commands::consequences::{self, Consequences, NAMED_MAX};
use crate::failure::Failure;
use crate::output::cell::Cell;
use crate::output::print::{is_interactive, print_message};
use crate::output::prompt::{ask_yes_no, confirm};
use clap::Args;
use cvlan_core::kind::{Grants, KeyKind};
use cvlan_core::name::plural;
use cvlan_operations::{
    ApiKeyConsequenceList, ApiKeyDelete, UserConsequenceList, UserDelete, UserUpdate,
};
use cvlan_proto::v1::{Consequence, ConsequenceList, NodeUpdateRequest, User, UserUpdateRequest};
use reqwest::Method;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of list-and-revoke rounds. One list has at most 1,000 items of a kind.
const ROUNDS_MAX: usize = 300;

const DISABLE: UserUpdateRequest =
    UserUpdateRequest { role: None, disabled: Some(true), display_name: None };

/// Flags that revoke access without a separate prompt.
#[derive(Args, Clone, Copy)]
pub struct Revoke {
    /// Also delete the API keys and tokens that this user or credential created; they otherwise stay valid
    #[arg(long)]
    with_tokens: bool,
    /// Also delete the API keys, tokens and users that this user or credential created, and those users' keys and
    /// tokens. Disable every node that they added, or whose key they replaced
    #[arg(long)]
    pub cascade: bool,
    /// The administrator has seen the list of `--cascade` and confirmed it.
    #[arg(skip)]
    is_confirmed: bool,
}

/// The part of the list that applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The kinds that grant an account: after a demotion the user may still create the rest.
    Accounts,
    /// Everything that grants access.
    All,
}

/// Items that are revoked together, with one prompt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tier {
    Credentials,
    Users,
    Nodes,
    /// The user of the password may have added them, so no flag revokes them.
    KnownPassword,
    Manual,
}

impl Tier {
    const ALL: [Self; 5] =
        [Self::Credentials, Self::Users, Self::Nodes, Self::KnownPassword, Self::Manual];

    fn of(item: &Consequence) -> Self {
        match item.remedy.as_str() {
            "delete" if item.kind != "user" && !item.through_user => Self::Credentials,
            "delete" => Self::Users,
            "disable" => Self::Nodes,
            _ if item.effect == "password_known" => Self::KnownPassword,
            _ => Self::Manual,
        }
    }

    fn has_remedy(self) -> bool {
        !matches!(self, Self::KnownPassword | Self::Manual)
    }

    /// Returns the list heading, the prompt, and the flag that confirms it.
    fn prompt_texts(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Credentials => {
                ("created credentials that are still valid", "delete them", "--with-tokens")
            }
            Self::Users => ("created users, who keep their access", "delete them all", "--cascade"),
            Self::Nodes => {
                ("added or rekeyed nodes that are still active", "disable them", "--cascade")
            }
            Self::KnownPassword => (
                "knew the password with which these were added; revoke each one that its user does not recognise",
                "",
                "",
            ),
            Self::Manual => ("also made changes that may still grant access; review them", "", ""),
        }
    }
}

/// A user or an API key.
pub struct Creator<'a> {
    client: &'a mut Client,
    global: &'a Global,
    t: Option<&'a str>,
    id: &'a str,
    name: &'a str,
    is_user: bool,
    /// The ids of nodes that lose their peers with their owner, and so need no revocation.
    cut_off: BTreeSet<String>,
    /// The ids of the webhooks that the command pauses.
    paused: BTreeSet<String>,
    /// A login could create this user again.
    has_provider: bool,
}

impl<'a> Creator<'a> {
    pub fn api_key(
        client: &'a mut Client,
        global: &'a Global,
        t: Option<&'a str>,
        (id, name): (&'a str, &'a str),
    ) -> Self {
        let cut_off = BTreeSet::new();
        let paused = BTreeSet::new();
        Self { client, global, t, id, name, is_user: false, cut_off, paused, has_provider: false }
    }

    pub fn user(
        client: &'a mut Client,
        global: &'a Global,
        t: Option<&'a str>,
        user: &'a User,
    ) -> Self {
        let creator = Self::api_key(client, global, t, (&user.id, &user.name));
        Self { is_user: true, has_provider: user.identity.is_some(), ..creator }
    }

    async fn update_user(&mut self, request: UserUpdateRequest) -> Result<Parsed<User>, Failure> {
        self.client.call(UserUpdate { t: self.t, user: self.id }, &request).await
    }

    async fn list(&mut self) -> Result<ConsequenceList, Failure> {
        let Self { t, id, .. } = *self;
        let found = match self.is_user {
            true => consequences::fetch(self.client, UserConsequenceList { t, user: id }).await,
            false => {
                consequences::fetch(self.client, ApiKeyConsequenceList { t, api_key: id }).await
            }
        };
        let list = match found {
            Ok(None) => lookup::search(self.client, self.global, t, id).await,
            found => found.map(Option::unwrap_or_default),
        };
        let mut list = list.map_err(|f| {
            f.hint(format!("check the users, API keys and tokens that {} created", self.name))
        })?;
        list.items.retain(|item| item.kind != "node" || !self.cut_off.contains(&item.id));
        Ok(list)
    }

    /// Records the nodes and webhooks that stop with their creator. Later lists omit those nodes. `--cascade` still
    /// disables them, so that they stay off when the user is enabled again.
    fn record_stopped(&mut self, list: Option<&ConsequenceList>, revoke: Revoke) {
        let ids = |effect: &str| -> BTreeSet<String> {
            let items = list.iter().flat_map(|list| &list.items);
            items.filter(|item| item.effect == effect).map(|item| item.id.clone()).collect()
        };
        self.paused = ids("paused");
        if !revoke.cascade {
            self.cut_off = ids("cut_off");
        }
    }

    /// Confirms `question`, deletes the creator, prints `done`, and handles what it created.
    pub async fn delete(
        mut self,
        (question, done): (&str, &str),
        (revoke, yes): (Revoke, bool),
    ) -> Result<(), Failure> {
        if self.client.confirm_within.is_some() {
            return Err(Failure::usage(
                "a rollback cannot restore a user or an API key, so this deletion cannot have a \
                 rollback timer",
            )
            .hint("omit --confirm-within"));
        }
        // An unavailable view must not keep a leaked credential alive, so its error is reported
        // last.
        let before = self.list().await.ok();
        let is_caller = before.as_ref().is_some_and(|list| list.is_caller);
        self.record_stopped(before.as_ref(), revoke);
        Consequences(ConsequenceList { omitted: 0, ..before.clone().unwrap_or_default() }).warn();
        let revoke = if revoke.cascade && !yes {
            self.confirm_cascade(question, before.as_ref(), Scope::All, revoke)?
        } else {
            confirm(question, yes)?;
            revoke
        };
        // The caller can revoke nothing after its own deletion.
        let revokes_first = is_caller && self.global.if_revision.is_none();
        if revokes_first {
            self.review_and_revoke(Scope::All, (revoke, !yes)).await?;
        }
        // The controller refuses the logins of a user who was disabled before the deletion.
        if revoke.cascade && self.has_provider && !is_caller {
            self.update_user(DISABLE).await?;
            self.client.expect_any_revision();
        }
        match self.is_user {
            true => self.client.fetch(UserDelete { t: self.t, user: self.id }).await?,
            false => self.client.fetch(ApiKeyDelete { t: self.t, api_key: self.id }).await?,
        };
        print_message(done);
        if revokes_first {
            return Ok(());
        }
        self.review_and_revoke(Scope::All, (revoke, !yes)).await
    }

    /// Disables the user, prints the result, and handles what the user created.
    pub async fn disable(mut self, (revoke, yes): (Revoke, bool)) -> Result<(), Failure> {
        if self.client.confirm_within.is_some() {
            return Err(Failure::usage(
                "a rollback never enables a user, so disabling a user cannot have a \
                     rollback timer",
            )
            .hint("omit --confirm-within"));
        }
        let question = format!("disable user {}", self.name);
        let revoke = self.confirm_demotion((&question, Scope::All), (revoke, yes)).await?;
        let before = self.list().await.ok();
        self.record_stopped(before.as_ref(), revoke);
        let mut before = before.unwrap_or_default();
        // A disabled caller can revoke nothing.
        let revokes_first = before.is_caller && self.global.if_revision.is_none();
        if revokes_first {
            self.review_and_revoke(Scope::All, (revoke, !yes)).await?;
        }
        User::NOUN.row(self.global, &self.update_user(DISABLE).await?)?;
        // The other consequences are those of a deletion.
        before.items.retain(|item| ["cut_off", "paused"].contains(&item.effect.as_str()));
        Consequences(ConsequenceList { items: before.items, ..Default::default() }).warn();
        if revokes_first {
            return Ok(());
        }
        self.review_and_revoke(Scope::All, (revoke, !yes)).await
    }

    /// Changes the user's role, prints the result, and handles the scope `revoked`.
    pub async fn change_role(
        mut self,
        (role, revoked): (&str, Option<Scope>),
        (mut revoke, yes): (Revoke, bool),
    ) -> Result<(), Failure> {
        if let Some(scope) = revoked {
            let question = format!("change the role of user {} to {role}", self.name);
            revoke = self.confirm_demotion((&question, scope), (revoke, yes)).await?;
        }

        let request = UserUpdateRequest { role: Some(role.into()), ..Default::default() };
        User::NOUN.row(self.global, &self.update_user(request).await?)?;
        let Some(scope) = revoked else { return Ok(()) };
        self.review_and_revoke(scope, (revoke, !yes)).await
    }

    /// Confirms a demotion with `--cascade` on a terminal. Returns the flags for [`Self::review_and_revoke`].
    async fn confirm_demotion(
        &mut self,
        (question, scope): (&str, Scope),
        (revoke, yes): (Revoke, bool),
    ) -> Result<Revoke, Failure> {
        if yes || !revoke.cascade || !is_interactive() {
            return Ok(revoke);
        }
        let list = self.list().await.ok();
        self.confirm_cascade(question, list.as_ref(), scope, revoke)
    }

    /// Prints what `--cascade` revokes, then confirms `question` with the counts added.
    fn confirm_cascade(
        &self,
        question: &str,
        list: Option<&ConsequenceList>,
        scope: Scope,
        revoke: Revoke,
    ) -> Result<Revoke, Failure> {
        let Some(list) = list else {
            print_message(&format!(
                "warning: cannot list what {} created; --cascade will ask separately before it \
                 revokes anything",
                self.name
            ));
            confirm(question, false)?;
            return Ok(Revoke { cascade: false, ..revoke });
        };
        let mut counts = BTreeMap::<(&str, &str), usize>::new();
        for tier in Tier::ALL {
            let items = select(list, scope, &[tier]);
            if !items.is_empty() {
                self.show(tier, &items, tier.has_remedy());
            }
            for item in items.into_iter().filter(|_| tier.has_remedy()) {
                *counts.entry((item.remedy.as_str(), counted_title(item))).or_default() += 1;
            }
        }
        self.warn_if_partial(list);
        let mut parts = vec![question.to_owned()];
        for ((remedy, title), count) in counts {
            parts.push(format!("{remedy} {}", plural(count, title)));
        }
        if list.omitted > 0 {
            parts.push(format!("revoke up to {} more", list.omitted));
        }
        confirm(&parts.join(", "), false)?;
        Ok(Revoke { is_confirmed: true, ..revoke })
    }

    /// Lists what still grants access, and revokes what the flags or the administrator choose.
    async fn review_and_revoke(
        &mut self,
        scope: Scope,
        (revoke, may_ask): (Revoke, bool),
    ) -> Result<(), Failure> {
        // --if-revision applied only to the creator.
        self.client.expect_any_revision();
        let list = self.list().await?;
        if revoke.is_confirmed {
            let tiers = [Tier::Credentials, Tier::Users, Tier::Nodes];
            return self.revoke(list, (scope, tiers.as_slice())).await;
        }
        let mut chosen = Vec::new();
        for tier in Tier::ALL {
            let items = select(&list, scope, &[tier]);
            if !items.is_empty() && self.choose(tier, &items, revoke, may_ask)? {
                chosen.push(tier);
            }
        }
        self.warn_if_partial(&list);
        self.revoke(list, (scope, &chosen)).await
    }

    fn warn_if_partial(&self, list: &ConsequenceList) {
        if list.omitted > 0 {
            print_message(&format!(
                "{} not listed",
                plural(list.omitted as usize, "more resource")
            ));
        }
        if list.incomplete {
            print_message(&format!(
                "warning: this controller cannot list everything that {} created; check the \
                 users, API keys and tokens",
                self.name
            ));
        }
    }

    /// Prints the items of a tier. Returns true if they are to be revoked.
    fn choose(
        &self,
        tier: Tier,
        items: &[&Consequence],
        revoke: Revoke,
        may_ask: bool,
    ) -> Result<bool, Failure> {
        if tier == Tier::Credentials && revoke.with_tokens {
            return Ok(true);
        }
        let (_, question, flag) = tier.prompt_texts();
        let is_flagged = revoke.cascade && tier.has_remedy();
        self.show(tier, items, is_flagged);
        if is_flagged || !tier.has_remedy() {
            return Ok(is_flagged);
        }
        let is_chosen = may_ask && is_interactive() && ask_yes_no(question)?;
        if !is_chosen {
            print_message(&format!(
                "run these commands to revoke them; next time, pass {flag} to do so automatically"
            ));
        }
        Ok(is_chosen)
    }

    /// Prints the items of a tier, each with its command unless a flag revokes it.
    fn show(&self, tier: Tier, items: &[&Consequence], is_flagged: bool) {
        let (heading, ..) = tier.prompt_texts();
        // There can be thousands of nodes. Credentials are never omitted, because each grants
        // access.
        let shown = if tier == Tier::Nodes { NAMED_MAX } else { items.len() };
        let (paused, others): (Vec<&Consequence>, Vec<_>) =
            items.iter().copied().partition(|item| self.paused.contains(&item.id));
        self.show_section(heading, &others, shown, is_flagged);
        self.show_section("set the URLs of webhooks that are paused", &paused, shown, is_flagged);
    }

    fn show_section(&self, heading: &str, items: &[&Consequence], shown: usize, is_flagged: bool) {
        if !items.is_empty() {
            print_message(&format!("{} {heading}:", self.name));
        }
        for item in items.iter().take(shown) {
            let creator =
                item.created_by.as_ref().filter(|by| by.id != self.id && !by.name.is_empty());
            let by = creator.map(|by| format!(", by {}", by.name)).unwrap_or_default();
            let remedy =
                if is_flagged { String::new() } else { format!(":\n    {}", command(item)) };
            print_message(&format!("  {}{by}{remedy}", describe(item)));
        }
        if items.len() > shown {
            print_message(&format!("  and {} more", items.len() - shown));
        }
    }

    /// Reads the list again after each round: a user may create a key while the command runs.
    async fn revoke(
        &mut self,
        mut list: ConsequenceList,
        (scope, tiers): (Scope, &[Tier]),
    ) -> Result<(), Failure> {
        let (mut counts, mut failure) = (BTreeMap::<&str, usize>::new(), None);
        for _ in 0..ROUNDS_MAX {
            let items = select(&list, scope, tiers);
            if items.is_empty() {
                break;
            }
            for item in items {
                match apply_remedy(self.client, item).await {
                    Ok(()) => *counts.entry(counted_title(item)).or_default() += 1,
                    Err(rejection) if rejection.code.ends_with("_not_found") => {}
                    // One rejected request, such as for the last superadmin, must not stop the
                    // other revocations.
                    Err(rejection)
                        if rejection.is_rejection() && rejection.retry_after.is_none() =>
                    {
                        print_message(&format!(
                            "{} was not revoked: {}",
                            describe(item),
                            rejection.detail
                        ));
                        failure = Some(rejection);
                    }
                    Err(other) => return Err(self.incomplete_error(other)),
                }
            }
            if failure.is_some() {
                break;
            }
            list = self.list().await?;
        }
        for (title, count) in counts {
            let outcome =
                if title == KeyKind::Node.title() { "were disabled" } else { "were revoked" };
            print_message(&format!("{title}s of {} that {outcome}: {count}", self.name));
        }
        if failure.is_none() && !select(&list, scope, tiers).is_empty() {
            failure = Some(Failure::new(
                "limit_reached",
                "new credentials keep appearing while the listed ones are revoked; check \
                 `cvlanctl events` for their creator",
            ));
        }
        failure.map_or(Ok(()), |failure| Err(self.incomplete_error(failure)))
    }

    fn incomplete_error(&self, failure: Failure) -> Failure {
        failure.hint(format!(
            "some access that {} granted is still valid; check the users, API keys, tokens and \
             nodes that it created",
            self.name
        ))
    }
}

/// The controller supplies the path, because it may list a type of resource that this version does not know.
async fn apply_remedy(client: &mut Client, item: &Consequence) -> Result<(), Failure> {
    if item.remedy != "disable" {
        return client.call_path(Method::DELETE, &item.path, None).await;
    }
    let request = NodeUpdateRequest { status: Some("disabled".into()), ..Default::default() };
    client.call_path(Method::PATCH, &item.path, Some(request_body(&request))).await
}

fn select<'l>(list: &'l ConsequenceList, scope: Scope, tiers: &[Tier]) -> Vec<&'l Consequence> {
    let is_wanted = |item: &&Consequence| {
        ["outlives", "key_set", "password_set", "password_known", "role_set", "identity_set"]
            .contains(&item.effect.as_str())
            && (scope == Scope::All
                || KeyKind::parse(&item.kind).is_some_and(|it| it.grants() == Grants::Account))
            && tiers.contains(&Tier::of(item))
    };
    list.items.iter().filter(is_wanted).collect()
}

/// The name under which an item is counted. Of a vrouter or a cluster member, only the join token is revoked.
fn counted_title(item: &Consequence) -> &'static str {
    match KeyKind::parse(&item.kind) {
        Some(KeyKind::Vrouter | KeyKind::Member) | None => KeyKind::Token.title(),
        Some(kind) => kind.title(),
    }
}

fn describe(item: &Consequence) -> String {
    let Consequence { kind, name, role, cvlan, .. } = item;
    let until = item.expires_at.cell();
    match (item.effect.as_str(), kind.as_str()) {
        ("password_set", _) => format!("the password of user {name} ({role}) was set"),
        ("role_set", _) => format!("the role of user {name} was set to {role}"),
        ("identity_set", "user") => format!("user {name} ({role}) was linked to a provider"),
        ("identity_set", _) => format!("the settings of provider {name} were changed"),
        ("key_set", _) => format!("the key of device {name} in {cvlan} was replaced"),
        (_, "user") => format!("user {name} ({role})"),
        (_, "api_key") => format!("API key {name} ({role}) until {until}"),
        (_, "token") => {
            let left = plural(item.uses_left as usize, "more machine");
            format!("a token for {left} in {cvlan} until {until}")
        }
        (_, "webhook") => format!("webhook {name} to {}", item.cause),
        (_, "node" | "site") => format!("{kind} {name} in {cvlan}"),
        (_, "pending_change") => {
            format!("change {name}, whose rollback at {until} may restore access")
        }
        _ if until.is_empty() => format!("{kind} {name}"),
        _ => format!("the join token of {kind} {name} until {until}"),
    }
}

/// The command that revokes one item.
fn command(item: &Consequence) -> String {
    let Consequence { kind, name, tenant, cvlan, .. } = item;
    let (program, global) = match tenant.as_str() {
        "" => ("cvlanctl".to_owned(), " --global"),
        tenant => (format!("cvlanctl -t {tenant}"), ""),
    };
    let arguments = match (item.effect.as_str(), kind.as_str()) {
        ("password_set", _) => format!("user passwd {name}{global}"),
        ("role_set", _) => format!("user role {name} ROLE{global}"),
        ("identity_set", _) | (_, "provider") => format!("{kind} show {name}{global}"),
        (_, "node") => format!("node disable {name}.{cvlan}"),
        (_, "pending_change") => format!("change confirm {name}"),
        (_, "vrouter") => format!("vrouter remove {name} --yes"),
        (_, "member") => format!("cluster remove {name} --yes"),
        (_, kind) => format!("{} delete {name}{global} --yes", kind.replace('_', "-")),
    };
    format!("{program} {arguments}")
}
