//! Reads the entries of the section `ssh`.

use crate::hujson::SpannedValue;
use crate::tailscale::Converter;
use crate::tailscale::selectors::{MEMBERS, SELF, Side, names_users};
use crate::tailscale::users::PERSONAL;
use cvlan_core::policy::ssh_account::{NON_ROOT, OWN_NAME, is_account_name};

/// Any other field may restrict what an entry allows.
const FIELDS: &[&str] = &["action", "src", "dst", "users", "checkPeriod", "acceptEnv", "recorder"];
/// Fields that do not decide a login, each with its note.
const IGNORED: [(&str, &str); 2] = [
    ("acceptEnv", "SSH rules do not select environment variables"),
    ("recorder", "sessions are not recorded"),
];
const NONROOT: &str = "autogroup:nonroot";
const DEFAULT_CHECK_MINUTES: u64 = 12 * 60;
const CHECK_MINUTES_MAX: u64 = 7 * 24 * 60;

/// In Tailscale, a node has either a user or tags.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Kind {
    Personal,
    Tagged,
    Either,
}

/// One word of `src` or `dst`.
pub(super) struct Nodes<'p> {
    word: &'p str,
    kind: Kind,
    /// They match no more nodes than the word.
    pub(super) selectors: Vec<String>,
    /// They also match no fewer, so they can serve as an exception. A group that starts empty cannot.
    pub(super) is_exact: bool,
}

impl Nodes<'_> {
    /// Returns false only if no node can match both.
    pub(super) fn may_overlap(&self, other: &Self) -> bool {
        let is_user = |it: &Self| it.selectors.iter().any(|it| it.starts_with("user:"));
        if is_user(self) && is_user(other) {
            return self.selectors == other.selectors;
        }
        self.kind == other.kind || [self.kind, other.kind].contains(&Kind::Either)
    }

    /// Returns true only if every node of `other` matches.
    pub(super) fn covers(&self, other: &Self) -> bool {
        match self.word {
            "*" => true,
            "autogroup:tagged" => other.kind == Kind::Tagged,
            word if MEMBERS.contains(&word) => other.kind == Kind::Personal,
            word => word == other.word,
        }
    }

    /// Why Tailscale rejects a rule from `source` to these nodes.
    pub(super) fn refusal(&self, source: &Self) -> Option<String> {
        let is_general = self.word == SELF || MEMBERS.contains(&self.word);
        let is_own =
            self.word == source.word && self.word.contains('@') && !self.word.starts_with("group:");
        let is_valid =
            self.kind != Kind::Personal || is_own || (is_general && source.kind == Kind::Personal);
        (!is_valid).then(|| {
            format!(
                "{} to {} is skipped: Tailscale rejects this combination of SSH source and \
                 destination",
                source.word, self.word
            )
        })
    }
}

/// One word of `users`.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct Accounts<'p>(pub(super) &'p str);

impl<'p> Accounts<'p> {
    /// `None` if it has no equivalent that holds for every source.
    pub(super) fn converted(self) -> Option<&'p str> {
        match self.0 {
            NONROOT => Some(NON_ROOT),
            // In Tailscale, each of our keywords is the name of one account.
            name => {
                (![NON_ROOT, OWN_NAME].contains(&name) && is_account_name(name)).then_some(name)
            }
        }
    }

    /// The domain whose users log in as the local part of their address.
    fn domain(self) -> Option<&'p str> {
        self.0.strip_prefix("localpart:*@")
    }

    fn is_pattern(self) -> bool {
        self.0.contains('*')
    }

    pub(super) fn covers(self, other: Self) -> bool {
        self == other || (self.0 == NONROOT && other.0 != "root")
    }

    pub(super) fn may_overlap(self, other: Self) -> bool {
        let may_be_own_name = other.domain().is_some() && self.0 != "root";
        may_be_own_name || self.is_pattern() || self.covers(other) || other.covers(self)
    }
}

pub(super) struct Entry<'p> {
    pub(super) part: &'p SpannedValue,
    /// Its position in the section, from 1.
    pub(super) number: usize,
    pub(super) from: Vec<Nodes<'p>>,
    pub(super) to: Vec<Nodes<'p>>,
    pub(super) accounts: Vec<Accounts<'p>>,
    /// `None` for `accept`; 0 if no check is strict enough.
    pub(super) check_minutes: Option<u64>,
    /// It refuses a login that is not recorded.
    pub(super) enforces_recorder: bool,
    /// A skipped entry gives no login, but still takes precedence over others.
    pub(super) is_skipped: bool,
}

/// The strings of a field, which may be a list or a single string.
pub(super) fn words<'p>(item: &'p SpannedValue, field: &str) -> impl Iterator<Item = &'p str> {
    let parts = item.field(field).map(|part| part.list().unwrap_or(std::slice::from_ref(part)));
    parts.into_iter().flatten().filter_map(|part| part.text().ok()).map(str::trim)
}

/// Parses a duration such as `1h30m`, rounded down to minutes.
fn parse_minutes(text: &str) -> Option<u64> {
    let mut seconds = 0.0;
    for part in text.split_inclusive(char::is_alphabetic) {
        let units = [('s', 1.0), ('m', 60.0), ('h', 3_600.0), ('d', 86_400.0)];
        let (number, unit) = units.iter().find_map(|it| Some((part.strip_suffix(it.0)?, it.1)))?;
        seconds += number.parse::<f64>().ok()? * unit;
    }
    Some(((seconds / 60.0) as u64).min(CHECK_MINUTES_MAX))
}

fn check_minutes(item: &SpannedValue) -> Result<Option<u64>, &'static str> {
    match (words(item, "action").next(), item.field("checkPeriod")) {
        (Some("accept"), None) => Ok(None),
        (Some("accept"), Some(_)) => Err("checkPeriod is valid only with \"action\": \"check\""),
        (Some("check"), None) => Ok(Some(DEFAULT_CHECK_MINUTES)),
        (Some("check"), Some(period)) => match period.text().ok().and_then(parse_minutes) {
            Some(minutes @ 1..) => Ok(Some(minutes)),
            _ => Err("its checkPeriod has no equivalent; the shortest period is 1m"),
        },
        _ => Err("its action is neither accept nor check"),
    }
}

impl<'p> Converter<'p> {
    pub(super) fn ssh_entry(
        &mut self,
        number: usize,
        part: &'p SpannedValue,
    ) -> Result<Entry<'p>, String> {
        let check = check_minutes(part);
        let field = self.restricting_field(part.fields().unwrap_or_default(), FIELDS);
        let cause = check.err().map(str::to_owned).or(field.map(|field| {
            format!("{field} has no equivalent, and without it the rule would allow more")
        }));
        if let Some(cause) = &cause {
            self.note(part, format!("SSH rule ssh-{number} is skipped: {cause}"));
        }
        let has = |field: &str| part.field(field).is_some_and(|value| !value.is_empty());
        for (field, why) in IGNORED.iter().filter(|(field, _)| has(field)) {
            self.note(part, format!("{field} has no equivalent: {why}"));
        }

        let accounts = Vec::from_iter(words(part, "users").map(Accounts));
        for account @ Accounts(word) in accounts.iter().filter(|it| it.converted().is_none()) {
            let remedy = match account.domain() {
                Some(_) if self.selectors.users.is_some() => continue,
                Some(_) => "it is converted only with --users",
                None => "name each account, with letters, digits, dots, hyphens and underscores",
            };
            self.note(part, format!("the SSH user {word:?} is skipped; {remedy}"));
        }
        Ok(Entry {
            part,
            number,
            from: self.ssh_end(part, Side::Source)?,
            to: self.ssh_end(part, Side::Destination)?,
            accounts,
            check_minutes: check.unwrap_or(Some(0)),
            enforces_recorder: has("enforceRecorder"),
            is_skipped: cause.is_some(),
        })
    }

    /// The converted account, and the selectors of those sources that get it.
    pub(super) fn ssh_account<'a>(
        &mut self,
        part: &SpannedValue,
        from: &Nodes<'_>,
        accounts: Accounts<'a>,
    ) -> Option<(&'a str, Vec<String>)> {
        let Some(domain) = accounts.domain().filter(|_| from.kind == Kind::Personal) else {
            return Some((accounts.converted()?, from.selectors.clone()));
        };
        let group = self.selectors.domain_group(part, domain)?;
        let narrow = |selector: &String| match selector.split('+').any(|term| term == group) {
            true => selector.clone(),
            false => format!("{group}+{selector}"),
        };
        Some((OWN_NAME, from.selectors.iter().map(narrow).collect()))
    }

    pub(super) fn ssh_end(
        &mut self,
        item: &'p SpannedValue,
        side: Side,
    ) -> Result<Vec<Nodes<'p>>, String> {
        let mut end = Vec::new();
        for word in words(item, if side == Side::Source { "src" } else { "dst" }) {
            let domain = word.strip_prefix("user:*@").filter(|_| side == Side::Source);
            if let Some(group) = domain.and_then(|it| self.selectors.domain_group(item, it)) {
                let selectors = vec![format!("{group}+{PERSONAL}")];
                end.push(Nodes { word, kind: Kind::Personal, selectors, is_exact: false });
                continue;
            }
            let kind = match word {
                "autogroup:danger-all" => Kind::Either,
                _ if word.starts_with("tag:") || word == "autogroup:tagged" => Kind::Tagged,
                _ if word == SELF || names_users(word) => Kind::Personal,
                _ => Kind::Either,
            };
            // Older versions of Headscale accept `*` as a destination.
            let is_valid = kind != Kind::Either || (word == "*" && side == Side::Destination);
            let selectors = if is_valid {
                self.convert_selector(item, word, side)?
            } else {
                self.note(
                    item,
                    format!(
                        "{word} is skipped for SSH: the import converts only \
                    users, groups and tags in SSH rules; name one of those instead"
                    ),
                );
                Vec::new()
            };
            let is_exact = self.selectors.is_exact(word, &selectors);
            end.push(Nodes { word, kind, selectors, is_exact });
        }
        Ok(end)
    }
}
