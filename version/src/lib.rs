//! `version!()`: the version of a build, such as `0.2.0+c0ffee12`.
//!
//! The number comes from the root Cargo.toml, and a release can override it with the variable
//! CVLAN_VERSION. The commit comes from `.git`, or from `version/commit`, where `git archive`
//! writes it. Without either, the version is only the number. Uncommitted changes are not
//! reflected.
//!
//! This is a macro and not a build script, so that after a commit cargo recompiles only its
//! callers, the files with a `main`. They pass the version to the libraries with
//! `cvlan_core::version::set`.
#![cfg_attr(test, allow(clippy::unwrap_used))]

use proc_macro::TokenStream;
use std::fs::read_to_string;
use std::path::{Path, PathBuf};

/// The environment variable that overrides the version number.
const VERSION_VARIABLE: &str = "CVLAN_VERSION";
/// Hex digits of the commit that are shown.
const COMMIT_DIGITS: usize = 8;

/// The version as a `&'static str`.
#[proc_macro]
pub fn version(_: TokenStream) -> TokenStream {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap_or(Path::new("/"));
    let Commit { id, files } = Commit::find(root);
    let number = std::env::var(VERSION_VARIABLE).ok().filter(|number| !number.is_empty());
    let number = number.unwrap_or_else(|| env!("CARGO_PKG_VERSION").to_owned());
    let version = [number, id].into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>();
    let version = version.join("+");
    // The compiler tracks included files, so cargo recompiles if one of them changes.
    let includes = files.iter().map(|file| format!("const _: &[u8] = include_bytes!({file:?});"));
    let includes = includes.collect::<String>();
    let code = format!(
        "{{ {includes} const _: Option<&str> = option_env!({VERSION_VARIABLE:?}); {version:?} }}"
    );
    code.parse().unwrap_or_default()
}

/// The commit that the sources come from.
#[derive(Debug, Default, PartialEq)]
struct Commit {
    /// Its first digits; empty if it is not known.
    id: String,
    /// Files that change with it.
    files: Vec<PathBuf>,
}

impl Commit {
    fn find(root: &Path) -> Self {
        let Some(git) = git_dir(root) else {
            let archived = root.join("version/commit");
            return Self::new(read(&archived), vec![archived]);
        };
        // The git directory of a linked work tree points to the repository's.
        let common = git.join(read(&git.join("commondir")));
        let head = read(&git.join("HEAD"));
        let (loose, packed) = match head.strip_prefix("ref: ") {
            Some(branch) => {
                let packed = read(&common.join("packed-refs"));
                let line =
                    packed.lines().find_map(|line| line.strip_suffix(branch)?.strip_suffix(' '));
                (common.join(branch), line.unwrap_or_default().to_owned())
            }
            None => (git.join("HEAD"), head),
        };
        let id = Some(read(&loose)).filter(|id| is_id(id)).unwrap_or(packed);
        Self::new(
            id,
            vec![git.join("HEAD"), git.join("logs/HEAD"), loose, common.join("packed-refs")],
        )
    }

    fn new(id: String, mut files: Vec<PathBuf>) -> Self {
        files.retain(|file| file.is_file());
        let digits = id.get(..COMMIT_DIGITS).filter(|_| is_id(&id)).unwrap_or_default();
        Self { id: digits.to_owned(), files }
    }
}

fn is_id(text: &str) -> bool {
    text.len() >= 40 && text.bytes().all(|b| b.is_ascii_hexdigit())
}

/// The git directory of this work tree.
fn git_dir(root: &Path) -> Option<PathBuf> {
    let git = root.join(".git");
    match read(&git).strip_prefix("gitdir: ") {
        Some(elsewhere) => Some(root.join(elsewhere)),
        None => git.is_dir().then_some(git),
    }
}

/// Reads a file without trailing whitespace; empty if it does not exist.
fn read(path: &Path) -> String {
    read_to_string(path).unwrap_or_default().trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `files` are paths and contents. `wanted` is the ID and the number of tracked files.
    fn check(files: &[(&str, &str)], wanted: (&str, usize)) {
        let root = std::env::temp_dir().join(format!("cvlan-version-{}", std::process::id()));
        std::fs::create_dir_all(&root).unwrap();
        for (path, text) in files {
            let path = root.join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let found = Commit::find(&root.join("here"));
        std::fs::remove_dir_all(&root).unwrap();
        assert_eq!((found.id.as_str(), found.files.len()), wanted, "{files:?}");
    }

    #[test]
    fn the_commit_is_found_in_every_kind_of_work_tree() {
        let id = format!("c0ffee12{}\n", "0".repeat(32));
        let branch = ("here/.git/HEAD", "ref: refs/heads/main\n");
        let packed = format!("# pack-refs\n{} refs/heads/main\n", id.trim_end());
        check(&[branch, ("here/.git/refs/heads/main", &id)], ("c0ffee12", 2));
        check(&[branch, ("here/.git/packed-refs", &packed)], ("c0ffee12", 2));
        check(&[("here/.git/HEAD", &id), ("here/.git/logs/HEAD", "")], ("c0ffee12", 3));
        let second = [
            ("here/.git", "gitdir: ../main/.git/worktrees/here\n"),
            ("main/.git/worktrees/here/HEAD", "ref: refs/heads/main\n"),
            ("main/.git/worktrees/here/commondir", "../..\n"),
            ("main/.git/refs/heads/main", &id),
        ];
        check(&second, ("c0ffee12", 2));
        check(&[branch], ("", 1));
        check(&[("here/version/commit", &id)], ("c0ffee12", 1));
        check(&[("here/version/commit", "$Format:%H$\n")], ("", 1));
        check(&[], ("", 0));
    }
}
