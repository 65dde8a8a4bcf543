//! `version!()`: which build a program is, as `0.2.0+c0ffee12`.
//!
//! The number stands in the root Cargo.toml; a release may get another one by the variable CVLAN_VERSION. The commit comes from `.git`, or from `version/commit`, into which `git
//! archive` writes it; without both the version is the number alone. Changes that are not committed do not show.
//!
//! This is a macro and not a build script: after a commit cargo compiles only the files again that call it, which are
//! those with a `main`. They tell the libraries by `cvlan_core::version::set`.
#![cfg_attr(test, allow(clippy::unwrap_used))]

use proc_macro::TokenStream;
use std::fs::read_to_string;
use std::path::{Path, PathBuf};

/// The variable with the number of a release.
const NUMBER: &str = "CVLAN_VERSION";
/// Hex digits of the commit that are shown.
const DIGITS: usize = 8;

/// The version as a `&'static str`.
#[proc_macro]
pub fn version(_: TokenStream) -> TokenStream {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap_or(Path::new("/"));
    let Commit { id, files } = Commit::find(root);
    let number = std::env::var(NUMBER).ok().filter(|number| !number.is_empty());
    let number = number.unwrap_or_else(|| env!("CARGO_PKG_VERSION").to_owned());
    let version = [number, id].into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>();
    let version = version.join("+");
    // The compiler notes which files it includes, and cargo compiles again if one of them changes.
    let noted = files.iter().map(|file| format!("const _: &[u8] = include_bytes!({file:?});"));
    let noted = noted.collect::<String>();
    let code =
        format!("{{ {noted} const _: Option<&str> = option_env!({NUMBER:?}); {version:?} }}");
    code.parse().unwrap_or_default()
}

/// What the sources are.
#[derive(Debug, Default, PartialEq)]
struct Commit {
    /// Its first digits; empty if it is not known.
    id: String,
    /// Files that change with it.
    files: Vec<PathBuf>,
}

impl Commit {
    fn find(root: &Path) -> Self {
        let Some(git) = git_folder(root) else {
            let archived = root.join("version/commit");
            return Self::new(read(&archived), vec![archived]);
        };
        // The folder of a second work tree names the repository's.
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
        let digits = id.get(..DIGITS).filter(|_| is_id(&id)).unwrap_or_default();
        Self { id: digits.to_owned(), files }
    }
}

fn is_id(text: &str) -> bool {
    text.len() >= 40 && text.bytes().all(|b| b.is_ascii_hexdigit())
}

/// Where git keeps what belongs to this work tree.
fn git_folder(root: &Path) -> Option<PathBuf> {
    let git = root.join(".git");
    match read(&git).strip_prefix("gitdir: ") {
        Some(elsewhere) => Some(root.join(elsewhere)),
        None => git.is_dir().then_some(git),
    }
}

/// Without white space at the end; empty if there is no such file.
fn read(path: &Path) -> String {
    read_to_string(path).unwrap_or_default().trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `files`: paths and contents. `wanted`: the id, and how many files are noted.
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
