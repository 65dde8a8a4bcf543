//! Lays out the short help of one command.

use crate::notes::{self, height, wrap};
use crate::{COLUMNS, LINES_MAX, Page};
use clap::builder::styling::Styles;
use clap::{Arg, Command};

/// Maximum width of the first column. A longer entry has its description on the next line.
const NAME_WIDTH_MAX: usize = 26;

/// A name, and its description.
type Row = (String, String);

pub(crate) fn render(program: &Command, path: &[String], pages: &[Page]) -> String {
    let page_of = |path: &str| pages.iter().find(|it| it.path == path).unwrap_or(&Page::ALL);
    let page = page_of(&path.join(" "));
    let mut built = program.clone();
    built.build();
    let selected = path.iter().try_fold(&built, |parent, name| parent.find_subcommand(name));
    let mut command = selected.unwrap_or(&built).clone();

    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    let head = [wrap(&about, COLUMNS), vec![command.render_usage().to_string()]];
    let options = select_options(&command, page, (program, page_of("")));
    let tables = |cut: fn(&str) -> &str| {
        // The options that every command inherits get only their first sentence.
        let row =
            |arg: &Arg| argument_row(arg, if arg.is_global_set() { first_sentence } else { cut });
        let positionals = command.get_positionals().filter(|it| !it.is_hide_set());
        let tables = [
            ("Commands", command_rows(&command, page)),
            ("Arguments", positionals.map(row).collect()),
            ("Options", options.iter().copied().map(row).collect()),
        ];
        let tables = tables.map(|(heading, rows)| table(heading, &rows, command.get_styles()));
        Vec::from_iter(head.iter().cloned().chain(tables).filter(|block| !block.is_empty()))
    };

    let name = command.get_bin_name().unwrap_or(command.get_name());
    let rest = if command.has_subcommands() { "commands and options" } else { "options" };
    let pointer = vec![format!("`{name} --help` lists all {rest}.")];
    let rows = |blocks: &[Vec<String>]| blocks.iter().map(|it| height(it) + 1).sum::<usize>();
    let free_lines = LINES_MAX - height(&pointer);
    let text = match page.notes {
        "" => command.get_after_help().map(ToString::to_string).unwrap_or_default(),
        notes => notes.to_owned(),
    };

    // Descriptions stay whole, unless that would leave less room for the notes.
    let brief = tables(first_sentence);
    let whole = tables(|text| text);
    let notes = notes::select(&text, free_lines.saturating_sub(rows(&brief)));
    let tables = if rows(&whole) + rows(&notes) <= free_lines { whole } else { brief };
    let blocks = tables.into_iter().chain(notes).chain([pointer]);
    Vec::from_iter(blocks.map(|block| block.join("\n"))).join("\n\n")
}

/// Finds each name of a page's list.
fn resolve<T>(names: &str, find: impl Fn(&str) -> Option<T>) -> Vec<T> {
    let found = Vec::from_iter(names.split_whitespace().filter_map(find));
    debug_assert_eq!(found.len(), names.split_whitespace().count(), "unknown name in {names:?}");
    found
}

fn command_rows(command: &Command, page: &Page) -> Vec<Row> {
    let is_listed = |it: &&Command| !it.is_hide_set() && it.get_name() != "help";
    let shown = match page.commands {
        "" => command.get_subcommands().filter(is_listed).collect(),
        names => resolve(names, |name| command.find_subcommand(name)),
    };
    let row = |it: &Command| {
        let about = it.get_about().map(ToString::to_string).unwrap_or_default();
        // The rest is a detail or an example, which the command's own help shows.
        let clause = first_sentence(&about).split("; ").next().unwrap_or_default();
        let clause = clause.split(": cvlan").next().unwrap_or_default();
        (it.get_name().to_owned(), clause.to_owned())
    };
    shown.into_iter().map(row).collect()
}

fn select_options<'c>(
    command: &'c Command,
    page: &Page,
    (program, first_page): (&Command, &Page),
) -> Vec<&'c Arg> {
    let find = |name: &str| command.get_arguments().find(|arg| arg.get_long() == Some(name));
    if !page.options.is_empty() {
        return resolve(page.options, find);
    }

    let is_inherited =
        |arg: &Arg| arg.is_global_set() && program.get_arguments().any(|it| it == arg);
    let own = command.get_arguments().filter(|arg| {
        !arg.is_positional() && !arg.is_hide_set() && !is_inherited(arg) && arg.get_id() != "help"
    });
    let common = first_page.options.split_whitespace().filter_map(find);
    own.chain(common.filter(|arg| is_inherited(arg))).collect()
}

fn argument_row(arg: &Arg, cut: fn(&str) -> &str) -> Row {
    let name = match arg.get_short() {
        _ if arg.is_positional() => arg.to_string(),
        Some(short) if arg.get_long().is_some() => format!("-{short}, {arg}"),
        _ => arg.to_string(),
    };
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let (text, default) = help.split_at(help.find(" [default").unwrap_or(help.len()));
    let mut text = format!("{}{default}", cut(text));

    let values =
        Vec::from_iter(arg.get_possible_values().into_iter().filter(|it| !it.is_hide_set()));
    let values = Vec::from_iter(values.iter().map(|it| it.get_name())).join(", ");
    if !values.is_empty() && !arg.is_hide_possible_values_set() {
        text += &format!(" [{values}]");
    }
    let has_default = arg.get_action().takes_values() && !arg.is_hide_default_value_set();
    if let Some(value) = arg.get_default_values().first().filter(|it| has_default && !it.is_empty())
    {
        text += &format!(" [default: {}]", value.to_string_lossy());
    }
    (name, text)
}

fn first_sentence(text: &str) -> &str {
    // A dot after a space is itself a word, as in a list of allowed characters.
    let mut starts = text.match_indices(". ").filter_map(|(at, _)| text.get(..at));
    starts.find(|start| !start.ends_with(' ')).unwrap_or(text)
}

fn table(heading: &str, rows: &[Row], styles: &Styles) -> Vec<String> {
    if rows.is_empty() {
        return Vec::new();
    }
    let header = styles.get_header();
    let literal = styles.get_literal();
    let widths = rows.iter().map(|(name, _)| name.chars().count());
    let width = widths.filter(|it| *it <= NAME_WIDTH_MAX).max().unwrap_or_default();

    let mut lines = vec![format!("{header}{heading}:{header:#}")];
    for (name, text) in rows {
        let mut text = wrap(text, COLUMNS - width - 4).into_iter();
        let first = if name.chars().count() <= width { text.next() } else { None };
        lines.push(match first {
            Some(first) => {
                let gap = width - name.chars().count();
                format!("  {literal}{name}{literal:#}{:gap$}  {first}", "")
            }
            None => format!("  {literal}{name}{literal:#}"),
        });
        lines.extend(text.map(|line| format!("  {:width$}  {line}", "")));
    }
    lines
}
