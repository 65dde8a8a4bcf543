//! Shell completion of resource names in arguments: `cvlanctl node get <TAB>`.
//!
//! Every noun depends on this file, and the lookup depends on every noun, so `main` injects the
//! lookup function.

use clap_complete::engine::{ArgValueCompleter, CompletionCandidate};
use std::ffi::OsStr;
use std::sync::OnceLock;

/// Finds the resource names with a given prefix. Without a noun, the command line determines the
/// resource type.
pub type FindNames = fn(noun: Option<&str>, begun: &OsStr) -> Vec<CompletionCandidate>;

static FIND_NAMES: OnceLock<FindNames> = OnceLock::new();

/// Installs the lookup function. Until then, nothing is completed.
pub fn set_find_names(find: FindNames) {
    // Only a second call could fail, and this is called once.
    let _ = FIND_NAMES.set(find);
}

/// Completes names of the command's noun.
pub fn targets() -> ArgValueCompleter {
    names(None)
}

pub fn cvlans() -> ArgValueCompleter {
    names(Some("cvlan"))
}

pub fn nodes() -> ArgValueCompleter {
    names(Some("node"))
}

pub fn vrouters() -> ArgValueCompleter {
    names(Some("vrouter"))
}

pub fn tenants() -> ArgValueCompleter {
    names(Some("tenant"))
}

fn names(noun: Option<&'static str>) -> ArgValueCompleter {
    ArgValueCompleter::new(move |prefix: &OsStr| {
        FIND_NAMES.get().map(|find| find(noun, prefix)).unwrap_or_default()
    })
}
