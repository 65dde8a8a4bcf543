//! A test that prepares every SQL statement in the store's sources against its schema.

use crate::store::Store;
use std::fs;
use std::path::Path;

/// Returns the string literals in a source file that are SQL queries or row changes.
fn statements(source: &str) -> Vec<String> {
    let starts = ["\"SELECT ", "\"INSERT ", "\"UPDATE ", "\"DELETE "];
    let starts = starts.iter().flat_map(|start| source.match_indices(start));
    let literals = starts.filter_map(|(at, _)| source[at + 1..].split('"').next());
    literals.map(|literal| literal.replace("\\\n", " ")).collect()
}

#[test]
fn every_statement_prepares() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open_vrouter(directory.path()).unwrap();
    store.sql.execute_batch(super::exit::ADD_STANDBYS).unwrap();
    let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let modules = fs::read_dir(sources.join("store")).unwrap().map(|file| file.unwrap().path());
    let modules = modules.filter(|path| path.is_file() && !path.ends_with("statements.rs"));
    let mut count = 0;
    for path in modules {
        let source = fs::read_to_string(&path).unwrap();
        for sql in statements(source.split("\nmod tests {").next().unwrap()) {
            store.sql.prepare(&sql).unwrap_or_else(|e| panic!("{}: {sql}: {e}", path.display()));
            count += 1;
        }
    }
    assert!(count > 60, "only {count} statements were found");
}
