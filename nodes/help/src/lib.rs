//! The short help: what a program prints for `-h`, or for a command that lacks its subcommand.
//!
//! It fits one screen, and its last line points to `--help`. It is derived from the full definition, which stays unchanged
//! for `--help`, completions and manual pages. A [`Page`] selects the entries of a command that has too many.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

mod notes;
mod screen;

use clap::{Arg, Command};

/// The size of the screen.
const LINES_MAX: usize = 45;
const COLUMNS: usize = 80;
/// Maximum number of examples.
const EXAMPLES_MAX: usize = 5;

/// The entries of one command's short help. Each list is separated by spaces.
pub struct Page {
    /// The subcommands that lead to it; empty for the program itself.
    pub path: &'static str,
    /// Empty for all of them.
    pub commands: &'static str,
    /// Long names; empty for the command's own options. Those of the program's page that are global appear on every such page.
    pub options: &'static str,
    /// Replaces the examples and notes of `--help`, unless it is empty.
    pub notes: &'static str,
}

impl Page {
    pub const ALL: Self = Self { path: "", commands: "", options: "", notes: "" };
}

/// Gives the short help to the command that the process's arguments select, if they may ask for it.
///
/// clap still decides whether to print it, to which stream, and with which exit status.
pub fn shorten(program: Command, pages: &[Page]) -> Command {
    let words = std::env::args_os().skip(1).map(|it| it.to_string_lossy().into_owned());
    shorten_for(program, pages, &Vec::from_iter(words))
}

fn shorten_for(program: Command, pages: &[Page], words: &[String]) -> Command {
    let words = words.split(|word| word == "--").next().unwrap_or_default();
    let has = |flag: &str| words.iter().any(|word| word == flag);
    let Some(chain) = select(&program, words).filter(|_| !has("--help")) else { return program };
    if !has("-h") && !chain.last().is_some_and(|it| it.is_arg_required_else_help_set()) {
        return program;
    }

    let path = Vec::from_iter(chain.iter().skip(1).map(|it| it.get_name().to_owned()));
    let text = screen::render(&program, &path, pages);
    set_help(program, &path, text)
}

/// The program and the subcommands that the words name. `None` for the subcommand `help`, which prints the long help.
fn select<'c>(program: &'c Command, words: &[String]) -> Option<Vec<&'c Command>> {
    let mut chain = vec![program];
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let current = *chain.last()?;
        if word.starts_with('-') {
            if chain.iter().flat_map(|it| it.get_arguments()).any(|arg| takes_next(arg, word)) {
                words.next();
            }
        } else if let Some(command) = current.find_subcommand(word) {
            chain.push(command);
        } else if word == "help" && current.has_subcommands() {
            return None;
        } else {
            break;
        }
    }
    Some(chain)
}

/// Returns true if the word is this option, and the next word is its value.
fn takes_next(arg: &Arg, word: &str) -> bool {
    let is_named = arg.get_long().is_some_and(|long| word.strip_prefix("--") == Some(long))
        || arg.get_short().is_some_and(|short| word == format!("-{short}"));
    is_named && arg.get_action().takes_values() && !arg.is_require_equals_set()
}

fn set_help(command: Command, path: &[String], text: String) -> Command {
    match path.split_first() {
        Some((name, rest)) => command.mut_subcommand(name, |it| set_help(it, rest, text)),
        None => command.override_help(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn help(line: &str) -> String {
        let tenant = Arg::new("tenant").short('t').long("tenant").global(true).help("A tenant");
        let proxy = Arg::new("proxy").long("proxy").global(true).help("A proxy");
        let verbs = ["list", "confirm"].map(|name| Command::new(name).about("First. Second"));
        let noun = Command::new("node").arg_required_else_help(true).subcommands(verbs);
        let program = Command::new("tool").args([tenant, proxy]).subcommand(noun);
        let pages = [
            Page { options: "tenant", ..Page::ALL },
            Page { path: "node", commands: "list", ..Page::ALL },
        ];
        let words = Vec::from_iter(line.split(' ').map(str::to_owned));
        let program = shorten_for(program, &pages, &words);
        let arguments = ["tool".to_owned()].into_iter().chain(words);
        program.try_get_matches_from(arguments).unwrap_err().to_string()
    }

    #[test]
    fn the_short_help_is_that_of_the_selected_command() {
        for (line, selected) in [
            ("-h", "tool"),
            ("node", "tool node"),
            ("-t node -h", "tool"),
            ("--tenant=a node list -h", "tool node list"),
        ] {
            let text = help(line);
            let last = text.trim_end().lines().last().unwrap();
            assert!(last.contains(&format!("`{selected} --help`")), "{line}: {text}");
            assert!(text.contains("--tenant"), "{line}: {text}");
            assert!(!text.contains("confirm") && !text.contains("--proxy"), "{line}: {text}");
        }
    }

    #[test]
    fn the_long_help_stays_complete() {
        for line in ["node --help", "help node"] {
            let text = help(line);
            assert!(["confirm", "--proxy", "Second"].iter().all(|it| text.contains(it)), "{text}");
        }
    }
}
