//! Shell completion of resource names: `cvlanctl node get <TAB>` queries the controller for nodes.
//!
//! The shell runs `cvlanctl` with `COMPLETE` set and the words of the command line after `--`.

use crate::Global;
use crate::api::client::Client;
use crate::api::target::Kind;
use crate::failure::Failure;
use crate::nouns::{NOUNS, owner};
use clap_complete::engine::CompletionCandidate;
use std::ffi::OsStr;
use std::time::Duration;

/// Short, because a user is waiting at the shell.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of candidates.
const NAMES_MAX: usize = 1000;

/// Returns the names that start with the prefix, for the given noun or else the command's own.
pub fn find(noun: Option<&str>, prefix: &OsStr) -> Vec<CompletionCandidate> {
    let words = Words::parse(std::env::args());
    let noun = match noun {
        Some(name) => noun_of(name),
        None => words.noun(),
    };
    noun.map(|noun| names(noun, &words, prefix)).unwrap_or_default()
}

fn noun_of(name: &str) -> Option<Kind> {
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
    fn parse(args: impl Iterator<Item = String>) -> Self {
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
                "--at" if value.is_none() => drop(line.next()),
                "--global" => words.global = true,
                flag if flag.starts_with('-') => {}
                _ => words.commands.push(word),
            }
        }
        words
    }

    /// `cvlanctl NOUN VERB` or `cvlanctl history NOUN`.
    fn noun(&self) -> Option<Kind> {
        self.commands.iter().take(2).find_map(|word| match word.as_str() {
            "cluster" => noun_of("member"),
            word => noun_of(word),
        })
    }
}

fn names(noun: Kind, words: &Words, current: &OsStr) -> Vec<CompletionCandidate> {
    let Some(prefix) = current.to_str() else { return Vec::new() };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let Ok(runtime) = runtime else { return Vec::new() };
    let found = runtime.block_on(async {
        tokio::time::timeout(LOOKUP_TIMEOUT, fetch_matching(noun, words, prefix)).await
    });
    // A DNS lookup may still be running.
    runtime.shutdown_background();
    match found {
        Ok(Ok(names)) => names.into_iter().map(CompletionCandidate::new).collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

fn context_from_env() -> Option<String> {
    std::env::var("CVLAN_CONTEXT").ok().filter(|name| !name.is_empty())
}

async fn fetch_matching(noun: Kind, words: &Words, prefix: &str) -> Result<Vec<String>, Failure> {
    let global = Global {
        tenant: words.tenant.clone(),
        context: words.context.clone().or_else(context_from_env),
        proxy: std::env::var("CVLAN_PROXY").ok(),
        ..Global::default()
    };
    let mut client = Client::open(&global)?;
    let tenant = owner(&mut client, &global, noun, words.global).await?;
    let found = noun.search(&mut client, tenant.as_deref(), prefix, NAMES_MAX).await?;
    let names = found.into_iter().map(|item| item.name);
    Ok(names.filter(|name| name.starts_with(prefix)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_line_determines_lookup_scope() {
        for (line, noun, tenant, context) in [
            ("cvlanctl -- cvlanctl node get we", Some("node"), None, None),
            ("cvlanctl -- cvlanctl -t acme cvlan delete", Some("cvlan"), Some("acme"), None),
            ("cvlanctl -- cvlanctl history node x --tenant=a", Some("node"), Some("a"), None),
            ("cvlanctl -- cvlanctl --context c cluster remove m", Some("member"), None, Some("c")),
            ("cvlanctl -- cvlanctl api-key delete --global c", Some("api-key"), None, None),
            ("cvlanctl -- cvlanctl status", None, None, None),
            ("cvlanctl node get", None, None, None),
        ] {
            let words = Words::parse(line.split(' ').map(str::to_owned));
            let found = (
                words.noun().map(|noun| noun.name),
                words.tenant.as_deref(),
                words.context.as_deref(),
            );
            assert_eq!(found, (noun, tenant, context), "{line}");
        }
    }
}
