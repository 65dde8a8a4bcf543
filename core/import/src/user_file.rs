//! Parses a directory's export of users: CSV from Google's or Entra's console, or from a spreadsheet.
//!
//! A user that is misread is disabled, so ambiguous input is rejected with the line and the fix.

use crate::csv_rows::{DELIMITERS, HEADER_ROWS_MAX, Row, read_rows, truncate_value};
use cvlan_core::id::UserId;
use cvlan_core::name::text_check;
use cvlan_core::provider::profile::clean_display_name;
use cvlan_proto::v1::{DirectoryUser, UserFile};
use std::collections::BTreeMap;

// Headers in lower case, without spaces and punctuation. The first that a file has is used.
const NAME: [&str; 9] = [
    "userprincipalname",
    "upn",
    "username",
    "emailaddress",
    "primaryemail",
    "email",
    "mail",
    "login",
    "user",
];
const ID: [&str; 3] = ["externalid", "objectid", "id"];
const GROUPS: [&str; 3] = ["groups", "group", "memberof"];
/// The cells of each set of headers form a display name.
const DISPLAY_NAME: [&[&str]; 6] = [
    &["displayname"],
    &["fullname"],
    &["firstname", "lastname"],
    &["givenname", "surname"],
    &["givenname", "familyname"],
    &["name"],
];
/// Each with true if "yes" means that the user is active.
const STATES: [(&str, bool); 16] = [
    ("accountenabled", true),
    ("enabled", true),
    ("active", true),
    ("isactive", true),
    ("status", true),
    ("accountstatus", true),
    ("issuspended", false),
    ("suspended", false),
    ("archived", false),
    ("disabled", false),
    ("blocksignin", false),
    ("blockcredential", false),
    ("blocked", false),
    ("isdisabled", false),
    ("inactive", false),
    ("deactivated", false),
];
/// Parts of other headers whose "yes" may mean that the user has no access.
const BLOCKING: [&str; 5] = ["block", "suspend", "disabled", "inactive", "deactivated"];
/// Headers that may show a user's state. They are not in `STATES`, because their cells may be anything, such as `Texas`.
const POSSIBLE_STATES: [&str; 4] = ["state", "userstate", "accountstate", "userstatus"];
/// Spreadsheets translate true and false.
const YES: [&str; 10] =
    ["true", "yes", "y", "1", "wahr", "ja", "vrai", "verdadero", "vero", "waar"];
const NO: [&str; 10] =
    ["false", "no", "n", "0", "falsch", "nein", "faux", "falso", "onwaar", "nee"];
/// A user who is locked out or has to set a password is still employed.
const ACTIVE: [&str; 8] = [
    "active",
    "enabled",
    "provisioned",
    "pending user action",
    "recovery",
    "password reset",
    "password expired",
    "locked out",
];
const INACTIVE: [&str; 8] = [
    "deactivated",
    "blocked",
    "staged",
    "suspended",
    "archived",
    "disabled",
    "inactive",
    "deprovisioned",
];

/// Google appends `[Required]`. Entra's templates have the attribute's name in the first brackets.
fn keys_of(header: &str) -> impl Iterator<Item = String> {
    let key = |part: &str| part.replace(|c: char| !c.is_alphanumeric(), "").to_lowercase();
    header.split(['[', ']']).take(2).map(key).filter(|key| !key.is_empty())
}

/// The header without brackets, and without a remark such as `(Yes/No)`. It alone decides what "yes" means: Entra's
/// template has `Block sign in (Yes/No) [accountEnabled]`, in the language of its reader.
fn label_of(header: &str) -> String {
    let remark = header.split_once('(').filter(|(_, rest)| rest.contains('/'));
    keys_of(remark.map_or(header, |(label, _)| label)).next().unwrap_or_default()
}

/// The columns with a state, each with true if "yes" means that the user is active.
fn state_columns(header: &Row) -> Result<Vec<(usize, bool)>, String> {
    let meaning =
        |key: String| STATES.iter().find(|(it, _)| *it == key).map(|(_, is_active)| *is_active);
    for (key, _) in STATES {
        column_of(header, key)?;
    }
    let mut states = Vec::new();
    for (at, text) in header.cells.iter().enumerate() {
        match meaning(label_of(text)) {
            Some(is_active) => states.push((at, is_active)),
            None if keys_of(text).any(|key| meaning(key).is_some()) => {
                return Err(format!("line {}: {}", header.line, unclear_state(text)));
            }
            None => {}
        }
    }
    Ok(states)
}

fn unclear_state(text: &str) -> String {
    format!(
        "the column {:?} may show who is blocked; rename it to suspended or active, or delete it",
        truncate_value(text)
    )
}

fn column_of(header: &Row, key: &str) -> Result<Option<usize>, String> {
    let cells = header.cells.iter().enumerate();
    let mut found = cells.filter(|(_, cell)| keys_of(cell).any(|it| it == key));
    match (found.next(), found.next()) {
        (_, Some((_, cell))) => Err(format!(
            "line {}: the column {:?} appears twice; delete one of the two",
            header.line,
            truncate_value(cell)
        )),
        (first, None) => Ok(first.map(|(at, _)| at)),
    }
}

fn first_column(header: &Row, keys: &[&str]) -> Result<Option<usize>, String> {
    keys.iter().find_map(|key| column_of(header, key).transpose()).transpose()
}

/// A display name never fails a sync, so a header that appears twice is skipped.
fn display_name_columns(header: &Row, name: usize) -> Vec<usize> {
    let find = |key: &&str| column_of(header, key).ok().flatten().filter(|at| *at != name);
    DISPLAY_NAME
        .iter()
        .find_map(|keys| keys.iter().map(find).collect::<Option<Vec<_>>>())
        .unwrap_or_default()
}

/// The positions of the columns that are read.
struct Columns<'h> {
    header: &'h Row,
    name: usize,
    id: Option<usize>,
    groups: Option<usize>,
    display_name: Vec<usize>,
    states: Vec<(usize, bool)>,
    /// If so, a name with a space is a footer or a mistake.
    has_addresses: bool,
}

/// Parses all users. `name_column` is the header of the column with the name claim's values.
pub fn read(text: &str, name_column: Option<&str>) -> Result<UserFile, String> {
    if text.starts_with("PK\x03\x04") {
        return Err("this is a spreadsheet or a ZIP archive; save it as \"CSV UTF-8\"".to_owned());
    }
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let chosen = name_column.and_then(|header| keys_of(header).next());
    let names = chosen.as_deref().map_or(NAME.to_vec(), |key| vec![key]);
    let (mut rows, at, delimiter) = find_table(&text, &names).ok_or_else(|| {
        let first = text.lines().find(|line| !line.trim().is_empty());
        let Some(first) = first.map(truncate_value) else { return NO_USERS.to_owned() };
        format!(
            "no header row has the column {}; add one, or name the column with --name-column. The \
             file begins with {first:?}",
            name_column.unwrap_or("email, userName or userPrincipalName")
        )
    })?;
    let records = rows.split_off(at + 1);
    let header = rows.pop().unwrap_or_default();
    header.check(delimiter, 0)?;
    let mut columns = Columns::new(&header, &names)?;
    // A column `id` may hold row numbers, which would rename users. Entra's holds UUIDs.
    let has_uuids = |at: usize| records.iter().any(|row| cell(row, at).parse::<UserId>().is_ok());
    let is_bare = |at: usize| keys_of(cell(&header, at)).any(|key| key == "id");
    columns.id = columns.id.filter(|at| !is_bare(*at) || has_uuids(*at));
    columns.has_addresses = records.iter().any(|row| cell(row, columns.name).contains('@'));
    if let Some(last) =
        records.last().filter(|_| !text.trim_end_matches([' ', '\t']).ends_with('\n'))
    {
        columns.check_uncut(last)?;
    }
    let (mut users, mut seen) = (Vec::new(), BTreeMap::new());
    for row in &records {
        row.check(delimiter, header.cells.len())?;
        let user = columns.user(row).map_err(|why| format!("line {}: {why}", row.line))?;
        let keys =
            [("name", user.external_name.to_ascii_lowercase()), ("id", user.external_id.clone())];
        for (what, key) in keys.into_iter().filter(|(_, key)| !key.is_empty()) {
            if let Some(first) = seen.insert((what, key), row.line) {
                return Err(format!(
                    "line {}: {:?} has the same {what} as line {first}; list each user once",
                    row.line, user.external_name
                ));
            }
        }
        users.push(user);
    }
    if users.is_empty() {
        return Err(NO_USERS.to_owned());
    }
    let positions = columns.used().chain(columns.display_name.iter().copied());
    let headers = positions.map(|at| cell(&header, at).to_owned()).collect();
    Ok(UserFile {
        users,
        has_groups: columns.groups.is_some(),
        has_state: !columns.states.is_empty(),
        columns: headers,
    })
}

const NO_USERS: &str = "it contains no users; nothing was changed";

/// Returns the rows, the header's position and the delimiter. The widest header wins, so that neither
/// a title nor a wrong delimiter is taken for one.
fn find_table(text: &str, names: &[&str]) -> Option<(Vec<Row>, usize, char)> {
    let is_header = |row: &Row| {
        row.cells.iter().flat_map(|cell| keys_of(cell)).any(|key| names.contains(&key.as_str()))
    };
    let tables = DELIMITERS.iter().filter_map(|delimiter| {
        let rows = read_rows(text, *delimiter, has_rows);
        let at = rows.iter().take(HEADER_ROWS_MAX).position(is_header)?;
        Some((rows, at, char::from(*delimiter)))
    });
    tables.min_by_key(|(rows, at, _)| std::cmp::Reverse(rows.get(*at).map(|row| row.cells.len())))
}

/// A pair of stray quotation marks leaves a cell that begins with a line break or a delimiter.
fn has_rows(cell: &str, delimiter: char) -> bool {
    let has_user = |line: &str| line.contains('@') && line.contains(delimiter);
    cell.starts_with(['\n', delimiter]) || cell.lines().skip(1).any(has_user)
}

/// `1.04857E+20` has lost digits, and may be the ID of another user.
fn is_reformatted_number(id: &str) -> bool {
    let id = id.replace(',', ".");
    id.parse::<f64>().is_ok() && (id.contains('+') || id.ends_with(".0"))
}

fn cell(row: &Row, at: usize) -> &str {
    row.cells.get(at).map_or("", |cell| cell.trim())
}

impl<'h> Columns<'h> {
    fn new(header: &'h Row, names: &[&str]) -> Result<Self, String> {
        let states = state_columns(header)?;
        let name = first_column(header, names)?.unwrap_or_default();
        let (id, groups) = (first_column(header, &ID)?, first_column(header, &GROUPS)?);
        let display_name = display_name_columns(header, name);
        let columns = Self { header, name, id, groups, display_name, states, has_addresses: false };
        // A typo in a header must not enable the suspended users.
        let known = ["suspended", "accountenabled", "enabled", "active", "status", "groups"];
        for (at, text) in header.cells.iter().enumerate() {
            let similar = known
                .iter()
                .find(|name| keys_of(text).any(|key| strsim::damerau_levenshtein(&key, name) == 1));
            if let Some(similar) = similar.filter(|_| !columns.used().any(|used| used == at)) {
                return Err(format!(
                    "line {}: unknown column {:?}; rename it to {similar} if you meant that, or \
                     delete it",
                    header.line,
                    truncate_value(text)
                ));
            }
        }
        Ok(columns)
    }

    fn used(&self) -> impl Iterator<Item = usize> {
        let states = self.states.iter().map(|(at, _)| *at);
        std::iter::once(self.name).chain(self.id).chain(states).chain(self.groups)
    }

    /// A last row without a line break may be cut. That must not shorten its groups, or leave its state empty.
    fn check_uncut(&self, row: &Row) -> Result<(), String> {
        let is_open = |at: &usize| *at + 1 >= row.cells.len();
        let states = self.states.iter().map(|(at, _)| *at).filter(|at| cell(row, *at).is_empty());
        let Some(at) = states.chain(self.groups).find(is_open) else { return Ok(()) };
        Err(format!(
            "line {}: the file ends without a line break, so {} may be cut off; if the file is \
             complete, end it with a line break",
            row.line,
            cell(self.header, at)
        ))
    }

    fn user(&self, row: &Row) -> Result<DirectoryUser, String> {
        let mut cells = row.cells.iter().enumerate();
        let is_stray = |(at, text): &(usize, &String)| {
            !text.is_empty() && *at > 0 && cell(self.header, *at).is_empty()
        };
        if let Some((at, text)) = cells.find(is_stray) {
            return Err(format!(
                "{:?} is in column {}, which has no name in the header; put quotation marks around \
                 a cell with several values, as in \"it,ops\"",
                truncate_value(text),
                at + 1
            ));
        }
        for at in self.used() {
            let (what, text) = (cell(self.header, at), cell(row, at));
            if text.contains('\u{fffd}') {
                return Err(format!("{what} is not valid UTF-8; save the file as \"CSV UTF-8\""));
            }
        }
        let (what, name) = (cell(self.header, self.name), cell(row, self.name));
        if name.is_empty() {
            return Err(format!("{what} is empty; fill it in, or delete the row"));
        }
        let has_separator = name.contains([',', ';', '<', '\t']);
        let is_prose = self.has_addresses && name.contains(char::is_whitespace);
        if has_separator || is_prose || !name.contains(char::is_alphanumeric) {
            let name = truncate_value(name);
            return Err(format!(
                "{what} {name:?} is not a single name or address; correct or delete the row"
            ));
        }
        let id = self.id.map_or("", |at| cell(row, at));
        if is_reformatted_number(id) {
            return Err(format!(
                "a spreadsheet has rewritten the ID {:?} as a number; format that column as text, \
                 or use the unedited export",
                truncate_value(id)
            ));
        }
        let groups = self.groups.map_or("", |at| cell(row, at)).split([',', ';', '|', '\n']);
        let groups: Vec<_> = groups.map(str::trim).filter(|it| !it.is_empty()).collect();
        for text in [name, id].iter().chain(&groups) {
            text_check(&format!("{:?}", truncate_value(text)), text).map_err(|it| it.detail)?;
        }
        let mut suspended = false;
        for (at, yes_is_active) in &self.states {
            suspended |= !self.is_active(row, *at, *yes_is_active)?;
        }
        let says_blocked = |(at, text): &(usize, &String)| {
            let (text, word) = (text.to_lowercase(), cell(row, *at).to_lowercase());
            // A date does not tell whether the block has ended.
            let is_mark = word.chars().all(char::is_alphabetic) && !word.is_empty() || word == "1";
            let is_yes = is_mark && ![&NO[..], &ACTIVE, &["non"]].concat().contains(&&*word);
            // A staged user has never had access.
            let has_left = INACTIVE.contains(&&*word) && word != "staged";
            is_yes && BLOCKING.iter().any(|it| text.contains(it))
                || has_left && POSSIBLE_STATES.iter().any(|it| *it == label_of(&text))
                || text.contains("status") && ["blocked", "suspended"].contains(&&*word)
        };
        let blocking = self.header.cells.iter().enumerate().find(says_blocked);
        if let Some((_, text)) = blocking.filter(|_| !suspended) {
            return Err(unclear_state(text));
        }
        Ok(DirectoryUser {
            external_name: name.to_owned(),
            external_id: id.to_owned(),
            suspended,
            groups: groups.into_iter().map(str::to_owned).collect(),
            display_name: self.display_name(row),
        })
    }

    /// A name in another encoding than UTF-8 has lost letters, and must not replace the stored name.
    fn display_name(&self, row: &Row) -> Option<String> {
        let parts: Vec<_> = self.display_name.iter().map(|at| cell(row, *at)).collect();
        Some(clean_display_name(&parts.join(" ")))
            .filter(|it| !it.is_empty() && !it.contains('\u{fffd}'))
    }

    fn is_active(&self, row: &Row, at: usize, yes_is_active: bool) -> Result<bool, String> {
        if at >= row.cells.len() {
            return Err(format!("the row ends before {}; complete it", cell(self.header, at)));
        }
        match cell(row, at).to_lowercase().replace('_', " ").as_str() {
            // In a column such as "Block sign in", it is the block that is enabled.
            "enabled" if !yes_is_active => Err(unclear_state(cell(self.header, at))),
            word if ACTIVE.contains(&word) => Ok(true),
            "" if !yes_is_active => Ok(true),
            word if INACTIVE.contains(&word) => Ok(false),
            word if YES.contains(&word) => Ok(yes_is_active),
            word if NO.contains(&word) => Ok(!yes_is_active),
            _ => Err(format!(
                "{} is {:?}; use true, false, active or suspended",
                cell(self.header, at),
                truncate_value(cell(row, at))
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `name[ id][ suspended][ groups]` for each user.
    fn summary(text: &str) -> String {
        let users = read(text, None).unwrap().users.into_iter().map(|user| {
            let state = if user.suspended { "suspended" } else { "" };
            let parts = [&user.external_name, &user.external_id, state, &user.groups.join("+")];
            parts.into_iter().filter(|it| !it.is_empty()).collect::<Vec<_>>().join(" ")
        });
        users.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn spreadsheet_dialects_yield_the_same_users() {
        for text in [
            "email,suspended,groups\nada@x.org,,\"it,ops\"\nbob@x.org,true,\n",
            "\u{feff}sep=;\r\nE-Mail;Enabled;Groups\r\nada@x.org;WAHR;it, ops\r\nbob@x.org;FALSCH\r\n;;\r\n",
            "Staff\n\nid\tGroups\tUser name\tStatus\n1\t\"it\nops\"\t ada@x.org \tActive\n2\t\tbob@x.org\tSuspended",
        ] {
            assert_eq!(summary(text), "ada@x.org it+ops, bob@x.org suspended", "{text}");
        }
    }

    #[test]
    fn a_cut_file_neither_enables_its_last_user_nor_changes_the_groups() {
        for whole in [
            "email,displayName,suspended\nada@x.org,Ada,\nzed@x.org,Zed Young,true\n",
            "email,suspended,groups\nada@x.org,,\nzed@x.org,true,admins-readonly\n",
        ] {
            let last = read(whole, None).unwrap().users.pop().unwrap();
            for end in whole.find("zed").unwrap() + 1..whole.len() {
                if let Ok(mut cut) = read(whole.get(..end).unwrap(), None) {
                    let user = cut.users.pop().unwrap();
                    assert_eq!((user.suspended, &user.groups), (true, &last.groups), "{end}");
                }
            }
        }
        assert!(
            read("email,name,suspended\nzed@x.org,Zed\n", None).unwrap_err().contains("line 2")
        );
    }

    #[test]
    fn the_exports_of_google_and_entra_are_read() {
        let google = "First Name [Required],Email Address [Required],Status [READ ONLY],\
                      Recovery Email,Employee ID,New Status [UPLOAD ONLY]\n\
                      Ada,ada@x.org,Active,a@y.org,7,\nBob,bob@x.org,Archived,,8,\n";
        assert_eq!(summary(google), "ada@x.org, bob@x.org suspended");
        let id = "0c6e3a52-7d41-4b8e-9f25-3a1d5c7e9b04";
        let entra = format!(
            "mail,userPrincipalName,displayName,id,accountEnabled\na@y.org,ada@x.org,\"L, A\",{id},False"
        );
        assert_eq!(summary(&entra), format!("ada@x.org {id} suspended"));
        assert_eq!(read(&entra, Some("Mail")).unwrap().users[0].external_name, "a@y.org");
    }

    #[test]
    fn a_column_that_means_blocked_is_never_read_as_active() {
        let file = |header: &str, no: &str, yes: &str| {
            format!("email,{header}\nada@x.org,{no}\nbob@x.org,{yes}\n")
        };
        for header in ["Block sign in (Yes/No) [accountEnabled] Required", "Blocked", "Inactive"] {
            assert_eq!(summary(&file(header, "No", "Yes")), "ada@x.org, bob@x.org suspended");
        }
        for (header, no, yes) in [
            ("Anmeldung blockieren (Ja/Nein) [accountEnabled] Erforderlich", "Nein", "Nein"),
            ("Sign-in blocked", "false", "true"),
            ("Sign-in blocked", "", "x"),
            ("Sign-in status", "Allowed", "Blocked"),
            ("Block sign in", "", "Enabled"),
            ("state", "ACTIVATED", "SUSPENDED"),
            ("User Status", "Active", "Deactivated"),
        ] {
            let error = read(&file(header, no, yes), None).unwrap_err();
            assert!(error.contains("may show who is blocked"), "{header}: {error}");
        }
        for (header, cell) in [
            ("Suspended on", "2026-01-31"),
            ("Status (MFA)", "Disabled"),
            ("State", "Texas"),
            ("state", "STAGED"),
        ] {
            assert_eq!(summary(&file(header, "", cell)), "ada@x.org, bob@x.org");
        }
    }

    #[test]
    fn a_display_name_is_read_and_never_fails_the_file() {
        for (headers, cells, expected) in [
            ("name,Display name", "x,\"Byron, Ada\"", Some("Byron, Ada")),
            ("Last Name [Required],First Name [Required]", "Byron,Ada", Some("Ada Byron")),
            ("name", "\"Ada\n\u{202e}Byron\"", Some("Ada Byron")),
            ("name", "Ren\u{fffd}e", None),
            ("name,name", "Ada,Byron", None),
            ("name", "", None),
        ] {
            let file = read(&format!("email,{headers}\nada@x.org,{cells}\n"), None).unwrap();
            assert_eq!(file.users[0].display_name.as_deref(), expected, "{cells}");
        }
    }

    #[test]
    fn the_states_of_microsoft_365_and_okta_are_read() {
        for text in [
            "Block credential,User principal name\nFalse,ada@x.org\nTrue,bob@x.org\n",
            "login,status\nada@x.org,PASSWORD_EXPIRED\nbob@x.org,Deactivated\n",
            "login,status\nada@x.org,Locked out\nbob@x.org,STAGED\n",
        ] {
            assert_eq!(summary(text), "ada@x.org, bob@x.org suspended", "{text}");
        }
        assert!(!read("email,gesperrt\nada@x.org,ja\n", None).unwrap().has_state);
    }

    #[test]
    fn an_error_names_the_line_and_the_cause() {
        for (text, expected) in [
            ("", "no users"),
            ("PK\x03\x04\x14\0", "spreadsheet"),
            ("email,groups\n,\n", "no users"),
            ("ada@x.org\nbob@x.org\n", "no header row"),
            (
                "email\nada@x.org\n\nADA@x.org\n",
                "line 4: \"ADA@x.org\" has the same name as line 2",
            ),
            ("email,active\nada@x.org,\n", "line 2: active is \"\""),
            ("email,suspended\nada@x.org,soon\n", "line 2: suspended is \"soon\""),
            ("email,suspnded\nada@x.org,true\n", "line 1: unknown column \"suspnded\""),
            ("email,groups\nada@x.org,it,ops\n", "line 2: \"ops\" is in column 3"),
            ("email,groups\n,it\n", "line 2: email is empty"),
            ("email,note\nada@x.org,\"\nbob@x.org,\"\n", "line 2: a stray quotation mark"),
            ("user,note\nada,\"\nbob,\"\ncyd,\n", "line 2: a stray quotation mark"),
            ("email\nAda <ada@x.org>\n", "line 2: email \"Ada <ada@x.org>\" is not a single"),
            (
                "email\nada@x.org\nTotal: 1 user\n",
                "line 3: email \"Total: 1 user\" is not a single",
            ),
            ("user\nada\n```\n", "line 3: user \"```\" is not a single"),
            ("email;externalId\nada@x.org;1,04857E+20\n", "line 2: a spreadsheet has rewritten"),
            ("email,externalId\nada@x.org,42.0\n", "line 2: a spreadsheet has rewritten"),
            ("email\nada\u{200b}@x.org\n", "U+200B"),
        ] {
            let error = read(text, None).unwrap_err();
            assert!(error.contains(expected), "{text:?}: {error}");
        }
    }
}
