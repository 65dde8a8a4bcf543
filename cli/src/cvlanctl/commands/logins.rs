//! `cvlanctl logins`: lists logins, refusals and lockouts.

use crate::Global;
use crate::api::client::{Client, PAGE_MAX};
use crate::api::parsed::Parsed;
use crate::api::path::Query;
use crate::clock::time_or_age;
use crate::commands::tenant::limit_range;
use crate::failure::Failure;
use crate::output::noun::{Noun, columns};
use crate::output::print::print_message;
use clap::Args;
use cvlan_operations::LoginList;
use cvlan_proto::v1::LoginRecord;

/// Number of records shown by default.
const DEFAULT_LIMIT: usize = 100;

/// A search of the history with one of these words may be meant for the logins.
const SEARCH_WORDS: [&str; 7] =
    ["login", "log in", "logged", "sign in", "signed in", "lockout", "locked out"];

const NOUN: Noun<LoginRecord> = Noun {
    plural: "logins",
    key: |login| login.id.clone(),
    columns: columns! { |login|
        "time": login.first_at,
        "last" wide: login.last_at,
        "tenant": login.tenant,
        "user": login.user,
        "address": login.address,
        "method": login.method,
        "via" wide: login.via,
        "result": login.result,
        "count": login.count,
        "reason": login.reason,
        "id" wide: login.id,
    },
};

/// The layout of a list with SSH logins, and the choice for `--columns`.
const WITH_SSH: Noun<LoginRecord> = Noun {
    columns: columns! { |login|
        "time": login.first_at,
        "last" wide: login.last_at,
        "tenant": login.tenant,
        "user": login.user,
        "address": login.address,
        "method": login.method,
        "via": login.via,
        "server": login.server,
        "account": login.account,
        "rule": login.rule,
        "result": login.result,
        "count": login.count,
        "reason": login.reason,
        "id" wide: login.id,
    },
    ..NOUN
};

/// `cvlanctl logins`
#[derive(Args)]
#[command(after_help = "\
Examples:
  cvlanctl logins                           the last 100 of the tenant
  cvlanctl logins --user ann --since 7d
  cvlanctl logins -A --failed               with global users and all tenants
  cvlanctl logins --address 203.0.113.0/24 -o json
  cvlanctl logins --method app -o wide      with the node of each app
  cvlanctl logins --method ssh --via laptop
  cvlanctl logins --server db --account root

The oldest is shown first. Equal attempts within an hour may share a row, which has their COUNT. USER is empty for a name that \
does not exist, because that text could be a password. During a flood of attempts, one row counts many clients, and its ADDRESS is empty.

An SSH login goes from the node VIA, which USER owns, to ACCOUNT on SERVER. A server that is a Tailscale app reports only \
the attempts under SSH rules that have --check.")]
pub struct Logins {
    /// Only the logins of this user, by name or id. For CI jobs, give a name from `cvlanctl trust list`
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Only refusals and lockouts
    #[arg(long)]
    failed: bool,
    /// Only clients with this IP address, or in this prefix
    #[arg(long)]
    address: Option<String>,
    /// Only this login method
    #[arg(long, value_parser = ["password", "sso", "trust", "app", "ssh"])]
    method: Option<String>,
    /// Only logins through this identity provider or app, or SSH logins from this node
    #[arg(long, value_name = "NAME")]
    via: Option<String>,
    /// Only SSH logins to this node
    #[arg(long, value_name = "NAME")]
    server: Option<String>,
    /// Only SSH logins to this account
    #[arg(long, value_name = "NAME")]
    account: Option<String>,
    /// Only SSH logins under this rule
    #[arg(long, value_name = "NAME")]
    rule: Option<String>,
    /// Start at this time: an age (2h, 3d) or a time in UTC
    #[arg(long, value_name = "TIME", value_parser = time_or_age)]
    since: Option<String>,
    /// End at this time
    #[arg(long, value_name = "TIME", value_parser = time_or_age)]
    until: Option<String>,
    /// Show all tenants and the global users, ignoring the context's default tenant
    #[arg(short = 'A', long)]
    all_tenants: bool,
    /// Show only the last N rows [default: 100]
    #[arg(long, value_name = "N", value_parser = limit_range())]
    limit: Option<usize>,
}

impl Logins {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        WITH_SSH.selected_columns(global)?;
        let client = &mut Client::open(global)?;
        let tenant =
            Some(client.tenant(global).to_owned()).filter(|it| !it.is_empty() && !self.all_tenants);

        // One more reveals whether the default limit hides a record.
        let mut logins =
            self.fetch(client, tenant.as_deref(), self.limit.unwrap_or(DEFAULT_LIMIT + 1)).await?;
        if self.limit.is_none() && logins.len() > DEFAULT_LIMIT {
            logins.truncate(DEFAULT_LIMIT);
            print_message(&format!(
                "showing the last {DEFAULT_LIMIT} rows; use --limit or --until for more"
            ));
        }
        if let Some(tenant) = tenant.filter(|_| logins.is_empty()) {
            print_message(&format!("searched only tenant {tenant}; a global user can add -A"));
        }

        logins.reverse();
        let has_ssh = logins.iter().any(|login| login.server.is_some());
        let noun = if has_ssh || !global.columns.is_empty() { WITH_SSH } else { NOUN };
        noun.list(global, logins)
    }

    /// Returns the newest records first, and prints the controller's warnings.
    async fn fetch(
        &self,
        client: &mut Client,
        tenant: Option<&str>,
        limit: usize,
    ) -> Result<Vec<Parsed<LoginRecord>>, Failure> {
        let mut logins = Vec::new();
        let mut cursor: Option<String> = None;
        loop {
            let request = LoginList
                .query("tenant", tenant)
                .query("user", self.user.as_deref())
                .query("address", self.address.as_deref())
                .query("method", self.method.as_deref())
                .query("via", self.via.as_deref())
                .query("server", self.server.as_deref())
                .query("account", self.account.as_deref())
                .query("rule", self.rule.as_deref())
                .query("result", self.failed.then_some("failed"))
                .query("since", self.since.as_deref())
                .query("until", self.until.as_deref())
                .query("limit", &*(limit - logins.len()).min(PAGE_MAX).to_string())
                .query("cursor", cursor.as_deref());
            let page = client.fetch(request).await?;
            logins.extend(page.each(&page.items, "items"));

            if page.next_cursor.is_empty() || logins.len() >= limit {
                page.warnings
                    .iter()
                    .for_each(|warning| print_message(&format!("warning: {warning}")));
                return Ok(logins);
            }
            cursor = Some(page.message.next_cursor);
        }
    }
}

/// Points to this command if a search of the history is about logins.
pub fn print_search_hint(search: &str) {
    let search = search.to_lowercase();
    if SEARCH_WORDS.iter().any(|word| search.contains(word)) {
        print_message("hint: logins are not changes; `cvlanctl logins` lists them");
    }
}
