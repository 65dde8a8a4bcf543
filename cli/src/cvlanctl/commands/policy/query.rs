//! The read-only `policy` commands: `preview`, `explain`, `who` and `check`. Each returns its
//! warnings.

use crate::Global;
use crate::api::client::{LIST_MAX, PAGE_MAX};
use crate::api::parsed::Parsed;
use crate::api::path::Query;
use crate::commands::policy::endpoint::{Connections, Endpoints};
use crate::commands::policy::file::{PolicyFile, names_external};
use crate::commands::policy::output::{
    DECIDING_RULE, DIFFERENCE, DifferenceRow, SSH_RULE, TEST, TestRow, strings, table_rows, warn,
    warnings,
};
use crate::commands::policy::replay::{ReplayOption, print_replay};
use crate::commands::policy::request::PolicyClient;
use crate::commands::policy::ssh_query::{
    NON_ROOT_HINT, OWN_NAME_HINT, QueriedAccess, format_login, login_rows,
};
use crate::commands::policy::user_query::{self, Rows, USER};
use crate::failure::Failure;
use crate::output::cell::Cell;
use crate::output::print::{Format, document, lines, print_message};
use cvlan_core::name::plural;
use cvlan_core::policy::ssh_account::NON_ROOT;
use cvlan_operations::{Operation, PolicyCheck, PolicyExplain, PolicyWho, UserGet};
use cvlan_proto::v1;
use serde_json::json;

impl PolicyClient<'_> {
    /// Shows the access that a file would add and remove.
    pub async fn preview(
        &mut self,
        file: &PolicyFile,
        replay: &ReplayOption,
    ) -> Result<Vec<String>, Failure> {
        DIFFERENCE.selected_columns(self.global)?;
        let mut found = self.preview_file(file, Some(replay)).await?;
        replay.expand_scans(&mut found.message);
        print_preview_response(self.global, &found)?;
        Ok(Vec::new())
    }

    /// Sends a query about these endpoints.
    async fn query<O: Operation<Request = ()>>(
        &mut self,
        operation: O,
        endpoints: &[&str],
    ) -> Result<Parsed<O::Response>, Failure> {
        match self.client.fetch(operation).await {
            Err(failure) if endpoints.iter().copied().any(names_external) => {
                Err(self.explain_unsupported(failure).await)
            }
            result => result,
        }
    }

    /// Shows whether one endpoint may reach another, and the rules that decide.
    pub async fn explain(
        &mut self,
        [from, to]: [&str; 2],
        access: &QueriedAccess,
    ) -> Result<Vec<String>, Failure> {
        if access.account().is_some() {
            SSH_RULE.selected_columns(self.global)?;
        } else {
            DECIDING_RULE.selected_columns(self.global)?;
        }
        let connections = Connections::find(self.client, self.t, from, to).await?;

        let mut warnings = Vec::new();
        let mut responses = Vec::new();
        for [from, to] in &connections.pairs {
            let operation =
                PolicyExplain { t: self.t }.query("from", from.as_str()).query("to", to.as_str());
            let operation = operation.query("port", access.port()).query("ssh", access.account());
            let found = self.query(operation, &[from, to]).await?;
            access.check_response(found.ssh.as_ref())?;
            match self.global.output {
                Format::Json | Format::Yaml => {}
                Format::Name => lines([found.verdict.clone()])?,
                Format::Table | Format::Wide => {
                    lines((!responses.is_empty()).then(String::new))?;
                    match access.account() {
                        Some(account) => self.print_login(&found, account).await?,
                        None => self.print_explanation(&found).await?,
                    }
                }
            }
            warnings.extend(found.message.warnings);
            responses.push(found.json);
        }

        if matches!(self.global.output, Format::Json | Format::Yaml) {
            connections.print_document(self.global, &responses)?;
        }
        Ok(warnings)
    }

    async fn print_login(
        &mut self,
        found: &Parsed<v1::PolicyExplanation>,
        account: &str,
    ) -> Result<(), Failure> {
        lines([format_login(found, account)])?;
        let rules = self.annotate(found).await?.ssh.unwrap_or_default().rules;
        if rules.is_empty() {
            print_message("no SSH rule allows this");
            return Ok(());
        }

        let has_non_root = rules.iter().any(|rule| rule.r#as.iter().any(|it| it == NON_ROOT));
        let is_named = rules.iter().any(|rule| rule.r#as.iter().any(|it| it == account));
        let is_plain = rules.iter().all(|rule| rule.description.is_none());
        let table = SSH_RULE.without_last(self.global, if is_plain { 2 } else { 0 });
        table.list(self.global, table_rows(rules))?;
        if !is_named {
            print_message(if has_non_root { NON_ROOT_HINT } else { OWN_NAME_HINT });
        }
        Ok(())
    }

    async fn print_explanation(
        &mut self,
        found: &Parsed<v1::PolicyExplanation>,
    ) -> Result<(), Failure> {
        lines([format_verdict(found)])?;
        match found.rules.is_empty() {
            true => print_message("no rule allows this, so it is denied"),
            false => {
                DECIDING_RULE.list(self.global, table_rows(self.annotate(found).await?.rules))?
            }
        }

        for end in found.from.iter().chain(&found.to) {
            let via = end.via.cell();
            if !via.is_empty() {
                print_message(&format!("{} is routed via {via}", endpoint_name(end)));
            }
        }
        Ok(())
    }

    /// Lists the peers of an endpoint. `end` is its role in the connections: `from` or `to`.
    pub async fn who(
        &mut self,
        (end, target): (&'static str, &str),
        access: &QueriedAccess,
        rows: Rows,
    ) -> Result<Vec<String>, Failure> {
        match rows {
            Rows::Node => drop(access.peer_layout().selected_columns(self.global)?),
            Rows::User => drop(USER.selected_columns(self.global)?),
        }
        let subjects = self.find_subjects(target).await?;
        let is_single = subjects.values.len() == 1;
        if !is_single && !matches!(self.global.output, Format::Table | Format::Wide) {
            let detail = format!("{target} stands for several nodes or addresses");
            return Err(Failure::usage(detail).hint(
                "this output format shows only one result; specify a single node or \
                     address, or omit -o",
            ));
        }

        let mut all = Vec::new();
        for (index, subject) in subjects.values.iter().enumerate() {
            if let Some(name) = subjects.names.get(index).filter(|_| !is_single) {
                lines([String::new(), format!("{end} {name}:")])?;
            }
            all.extend(self.list_peers((end, subject), access, rows).await?);
        }
        if rows == Rows::Node && end == "to" && self.global.output == Format::Table {
            print_message("hint: `--by user` lists the users, including those without a machine");
        }

        let policy = self.fetch().await?;
        all.extend(warnings(&policy));
        Ok(all)
    }

    /// Leaves a user who has no node to the controller, which answers for that user's first machine.
    async fn find_subjects(&mut self, target: &str) -> Result<Endpoints, Failure> {
        match Endpoints::find(self.client, self.t, target).await {
            Err(failure) if failure.code == "node_not_found" => {
                let user = target.strip_prefix("user:").unwrap_or(target);
                let found = self.client.fetch(UserGet { t: Some(self.t), user }).await;
                let values = vec![format!("user:{}", found.map_err(|_| failure)?.id)];
                Ok(Endpoints { values, names: Vec::new() })
            }
            found => found,
        }
    }

    /// Prints all pages of one `who` query.
    async fn list_peers(
        &mut self,
        (end, subject): (&'static str, &str),
        access: &QueriedAccess,
        rows: Rows,
    ) -> Result<Vec<String>, Failure> {
        let Self { t, global, .. } = *self;
        let who = || {
            PolicyWho { t }
                .query(end, subject)
                .query("port", access.port())
                .query("ssh", access.account())
                .query("by", (rows == Rows::User).then_some("user"))
        };
        let first = self.query(who().query("limit", &*PAGE_MAX.to_string()), &[subject]).await?;
        if rows == Rows::User {
            user_query::check_response(&first)?;
        }
        first.items.iter().try_for_each(|peer| access.check_response(peer.ssh.as_ref()))?;
        let mut peers = first.each(&first.items, "items");
        if !first.next_cursor.is_empty() {
            peers = self.client.list(who(), LIST_MAX).await?;
        }

        if matches!(global.output, Format::Json | Format::Yaml) {
            let mut all = json!({ "items": Vec::from_iter(peers.into_iter().map(|it| it.json)) });
            for name in ["external", "users"] {
                if let Some((all, part)) = all.as_object_mut().zip(first.json.get(name)) {
                    all.insert(name.to_owned(), part.clone());
                }
            }
            document(global.output, &all)?;
            return Ok(strings(&first.warnings));
        }

        // Scripts pass the names on to other commands, so `-o name` has only nodes, or only users.
        let has_names = global.output == Format::Name;
        let external = first.external.iter().flat_map(|it| &it.items).filter(|_| !has_names);
        peers.extend(table_rows(external.cloned()));
        let has_owner = access.account().is_some() || peers.iter().any(|it| it.owner.is_some());
        let layout = access.peer_layout().without_last(global, usize::from(!has_owner));
        match rows {
            Rows::Node => layout.list(global, peers)?,
            Rows::User => {
                user_query::print_users(global, &first)?;
                // A script expects one table.
                let is_for_script = has_names || global.no_headers || !global.columns.is_empty();
                if !is_for_script && !peers.is_empty() {
                    lines([String::new(), "Without an owner:".to_owned()])?;
                    layout.list(global, peers)?;
                }
            }
        }
        Ok(strings(&first.message.warnings))
    }

    /// Runs the tests, and fails if any of them does.
    pub async fn check(&mut self) -> Result<Vec<String>, Failure> {
        TEST.selected_columns(self.global)?;
        let report = self.client.fetch(PolicyCheck { t: self.t }).await?;
        let failed = report.tests.iter().filter(|test| !test.holds).count();
        let count = report.tests.len();
        match self.global.output {
            Format::Json | Format::Yaml => document(self.global.output, &report.json)?,
            _ => {
                TEST.list(self.global, table_rows(numbered(&self.annotate(&report).await?.tests)))?
            }
        }
        warn(report.message.warnings);
        if failed > 0 {
            let detail = format!("{failed} of {} in the policy failed", plural(count, "test"));
            return Err(Failure::new("policy_test_fails", detail));
        }
        Ok(Vec::new())
    }
}

/// Prints a preview in the selected format.
pub fn print_preview_response(
    global: &Global,
    found: &Parsed<v1::PolicyPreview>,
) -> Result<(), Failure> {
    match global.output {
        Format::Json | Format::Yaml => document(global.output, &found.json),
        _ => print_preview(global, found),
    }
}

/// Prints a preview as a table, with its totals and warnings.
pub fn print_preview(global: &Global, found: &v1::PolicyPreview) -> Result<(), Failure> {
    let mut all = Vec::new();
    for (list, change) in [(&found.gains, "gains"), (&found.losses, "loses")] {
        all.extend(list.iter().cloned().map(|access| DifferenceRow { change, access }));
    }
    all.extend(found.ssh.iter().flat_map(login_rows));
    match all.is_empty() {
        true => print_message("no node gains or loses access"),
        false => DIFFERENCE.list(global, table_rows(all))?,
    }
    print_message(&totals(found));
    if let Some(v1::PolicySshPreview { pairs_gaining: gain, pairs_losing: lose, .. }) = &found.ssh {
        print_message(&format!(
            "node pairs that gain SSH logins: {gain}; that lose SSH logins: {lose}"
        ));
    }
    if let Some(replay) = &found.replay {
        print_replay(global, replay)?;
    }
    for TestRow { number, detail, .. } in numbered(&found.tests).filter(|test| !test.holds) {
        print_message(&format!("warning: test {number} fails with these rules: {detail}"));
    }
    warn(strings(&found.warnings));
    Ok(())
}

fn totals(found: &v1::PolicyPreview) -> String {
    let v1::PolicyPreview { pairs_gaining: gain, pairs_losing: lose, .. } = found;
    let counts = format!("pairs that gain access: {gain}; that lose access: {lose}");
    let differences = found.gains.iter().chain(&found.losses);
    let mut ends = differences.flat_map(|it| it.from.iter().chain(&it.to));
    let has_ranges = ends.any(|end| end.external == Some(true));
    format!("{} {counts}", if has_ranges { "source-destination" } else { "node" })
}

/// Returns an endpoint's display name. For a single address, the response has its router's name,
/// and the address in `external`.
fn endpoint_name(end: &v1::PolicyNode) -> &str {
    match end.external().strip_prefix("subnet:").and_then(|prefix| prefix.split_once('/')) {
        Some((address, _)) if !end.id.is_empty() => address,
        _ => &end.name,
    }
}

/// Formats the result of `policy explain` as a sentence.
fn format_verdict(found: &v1::PolicyExplanation) -> String {
    let ends = [&found.from, &found.to].map(|end| end.clone().unwrap_or_default());
    let [from, to] = ends.each_ref().map(endpoint_name);
    let [asked, open] = [&found.asked, &found.open].map(|ports| match ports.strip_prefix("all") {
        Some(exceptions) => format!("all ports{exceptions}"),
        None => ports.clone(),
    });
    match found.verdict.as_str() {
        "allow" => format!("{from} may reach {to} on {asked}"),
        "deny" if found.asked == "all" => format!("{from} may not reach {to} on any port"),
        "deny" => format!("{from} may not reach {to} on {asked}"),
        _ if ends.iter().any(|end| end.external.is_some()) => {
            format!(
                "{from} may reach {to} in part; ports that are open for at least one address: {open}"
            )
        }
        _ => format!("{from} may reach {to} on some of these ports; open: {open}"),
    }
}

fn numbered(results: &[v1::PolicyTestResult]) -> impl Iterator<Item = TestRow> {
    results.iter().cloned().zip(1..).map(|(result, number)| {
        let v1::PolicyTestResult { test, holds, detail } = result;
        TestRow { number, test: test.unwrap_or_default(), holds, detail }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::parsed::parse;

    #[test]
    fn a_single_address_is_not_called_by_its_routers_name() {
        let to = json!({"id": "7", "name": "nas", "external": "subnet:fd00::7/128"});
        let found = json!({"from": {"name": "a"}, "to": to, "verdict": "allow", "asked": "tcp/22"});
        assert_eq!(format_verdict(&parse(&found).unwrap()), "a may reach fd00::7 on tcp/22");
    }

    #[test]
    fn verdict_is_formatted_as_a_sentence() {
        for (verdict, asked, open, target) in [
            ("allow", "tcp/22", "all", "a may reach b on tcp/22"),
            ("deny", "all", "nothing", "a may not reach b on any port"),
            (
                "partly",
                "all",
                "all but tcp/22",
                "a may reach b on some of these ports; open: all ports but tcp/22",
            ),
        ] {
            let found = json!({
                "from": {"name": "a"}, "to": {"name": "b"},
                "verdict": verdict, "asked": asked, "open": open,
            });
            assert_eq!(format_verdict(&parse(&found).unwrap()), target);
        }
    }

    #[test]
    fn totals_with_address_ranges_are_not_called_node_pairs() {
        for (external, start) in [(false, "node pairs that"), (true, "source-destination pairs")] {
            let preview = json!({"losses": [{"to": {"external": external}}]});
            assert!(totals(&serde_json::from_value(preview).unwrap()).starts_with(start));
        }
    }
}
