//! Shell completion of resource names: `cvlanctl node get <TAB>` queries the controller for nodes.
//!
//! The shell runs `cvlanctl` with `COMPLETE` set and the words of the command line after `--`.

use crate::Global;
use crate::client::{Client, encoded};
use crate::failure::Failure;
use crate::member;
use crate::nouns::NOUNS;
use crate::print::Noun;
use clap_complete::engine::CompletionCandidate;
use std::ffi::OsStr;
use std::time::Duration;

/// Short, because a user is waiting at the shell.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// Maximum number of candidates.
const NAMES_MAX: usize = 1000;

/// Returns the names that start with the prefix, for the given noun or else the command's own.
pub fn find(noun: Option<&str>, begun: &OsStr) -> Vec<CompletionCandidate> {
    let words = Words::of_line(std::env::args());
    let noun = match noun {
        Some(name) => noun_of(name),
        None => words.noun(),
    };
    noun.map(|noun| names(noun, &words, begun)).unwrap_or_default()
}

fn noun_of(name: &str) -> Option<&'static Noun> {
    NOUNS.into_iter().find(|noun| noun.name == name)
}

/// The parts of the command line that determine where to look up names.
#[derive(Debug, Default, PartialEq)]
struct Words {
    commands: Vec<String>,
    tenant: Option<String>,
    context: Option<String>,
    global: bool,
}

impl Words {
    fn of_line(args: impl Iterator<Item = String>) -> Self {
        let mut words = Self::default();
        let mut line = args.skip_while(|word| word != "--").skip(2);
        while let Some(word) = line.next() {
            let (flag, value) = match word.split_once('=') {
                Some((flag, value)) => (flag, Some(value.to_owned())),
                None => (word.as_str(), None),
            };
            match flag {
                "-t" | "--tenant" => words.tenant = value.or_else(|| line.next()),
                "--context" => words.context = value.or_else(|| line.next()),
                "--global" => words.global = true,
                flag if flag.starts_with('-') => {}
                _ => words.commands.push(word),
            }
        }
        words
    }

    /// `cvlanctl NOUN VERB` or `cvlanctl history NOUN`.
    fn noun(&self) -> Option<&'static Noun> {
        self.commands.iter().take(2).find_map(|word| match word.as_str() {
            "cluster" => Some(&member::NOUN),
            word => noun_of(word),
        })
    }
}

fn names(noun: &Noun, words: &Words, current: &OsStr) -> Vec<CompletionCandidate> {
    let Some(begun) = current.to_str() else { return Vec::new() };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let Ok(runtime) = runtime else { return Vec::new() };
    let found = runtime
        .block_on(async { tokio::time::timeout(ANSWER_MAX, begin_with(noun, words, begun)).await });
    // A DNS lookup may still be running.
    runtime.shutdown_background();
    match found {
        Ok(Ok(names)) => names.into_iter().map(CompletionCandidate::new).collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

fn context_of_environment() -> Option<String> {
    std::env::var("CVLAN_CONTEXT").ok().filter(|name| !name.is_empty())
}

async fn begin_with(noun: &Noun, words: &Words, begun: &str) -> Result<Vec<String>, Failure> {
    let global = Global {
        tenant: words.tenant.clone(),
        context: words.context.clone().or_else(context_of_environment),
        proxy: std::env::var("CVLAN_PROXY").ok(),
        ..Global::default()
    };
    let mut client = Client::open(&global)?;
    let home = match noun.name {
        "tenant" | "member" | "vrouter" => String::new(),
        "user" if words.global || client.tenant(&global).is_empty() => String::new(),
        "api-key" if words.global => String::new(),
        _ => client.tenant_path(&global).await?,
    };
    let search = if begun.is_empty() { String::new() } else { format!("?q={}", encoded(begun)) };
    let found = client.list(&format!("{home}/{}{search}", noun.path), NAMES_MAX).await?;
    let names = found.iter().map(|item| noun.name_of(item));
    Ok(names.filter(|name| name.starts_with(begun)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_says_where_to_look() {
        for (line, noun, tenant, context) in [
            ("cvlanctl -- cvlanctl node get we", Some("node"), None, None),
            ("cvlanctl -- cvlanctl -t acme cvlan delete", Some("cvlan"), Some("acme"), None),
            ("cvlanctl -- cvlanctl history node x --tenant=a", Some("node"), Some("a"), None),
            ("cvlanctl -- cvlanctl --context c cluster remove m", Some("member"), None, Some("c")),
            ("cvlanctl -- cvlanctl api-key delete --global c", Some("api-key"), None, None),
            ("cvlanctl -- cvlanctl status", None, None, None),
            ("cvlanctl node get", None, None, None),
        ] {
            let words = Words::of_line(line.split(' ').map(str::to_owned));
            let found = (
                words.noun().map(|noun| noun.name),
                words.tenant.as_deref(),
                words.context.as_deref(),
            );
            assert_eq!(found, (noun, tenant, context), "{line}");
        }
    }
}
