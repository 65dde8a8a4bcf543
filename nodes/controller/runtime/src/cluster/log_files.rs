//! Lists the files of the log in a data directory.

use cvlan_core::rules::timestamp;
use cvlan_proto::v1::LogSnapshot;
use std::io;
use std::path::Path;
use std::time::UNIX_EPOCH;

/// Lists the snapshots in a data directory, oldest first.
pub fn snapshots(data: &Path) -> io::Result<Vec<LogSnapshot>> {
    let mut all = Vec::new();
    for (name, meta) in files(&data.join("snapshots"))? {
        let Some(seq) = name.strip_suffix(".snap").and_then(|seq| seq.parse().ok()) else {
            continue;
        };
        let age = meta.modified()?.duration_since(UNIX_EPOCH);
        let time = Some(timestamp(age.map_or(0, |age| age.as_millis() as u64)));
        all.push(LogSnapshot { seq, time, bytes: meta.len() });
    }
    all.sort_by_key(|snapshot| snapshot.seq);
    Ok(all)
}

/// Total size and number of the log files in a data directory: segments, segments fetched from
/// other cluster members, or database files.
pub fn segments(data: &Path) -> io::Result<(u64, u64)> {
    let mut all = files(&data.join("log"))?;
    all.append(&mut files(&data.join("past"))?);
    all.retain(|(name, _)| name.ends_with(".seg"));
    all.append(&mut files(&data.join("log/sled"))?);
    all.retain(|(_, meta)| meta.is_file());
    Ok(all.iter().fold((0, 0), |(bytes, count), (_, meta)| (bytes + meta.len(), count + 1)))
}

/// Lists a directory's files; empty if it does not exist.
fn files(dir: &Path) -> io::Result<Vec<(String, std::fs::Metadata)>> {
    let found = match std::fs::read_dir(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        found => found?,
    };
    let mut all = Vec::new();
    for entry in found {
        let entry = entry?;
        match entry.metadata() {
            // Removed since the directory was listed.
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            meta => all.push((entry.file_name().to_string_lossy().into_owned(), meta?)),
        }
    }
    Ok(all)
}
