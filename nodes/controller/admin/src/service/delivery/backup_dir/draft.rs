//! Writes a file under a hidden name, and gives it its real name once it is complete and durable.

use crate::service::delivery::backup::Backup;
use crate::service::delivery::backup_dir::layout::list_names;
use cvlan_runtime::base::blocking::blocking;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const PARTIAL_SUFFIX: &str = ".part";
/// Space that a full backup leaves free on the log's file system. Increments may use it, because they grow only with the log.
const LOG_RESERVE_BYTES: u64 = 128 << 20;

#[derive(Clone)]
pub struct DraftFile {
    pub dir: PathBuf,
    pub name: String,
}

impl DraftFile {
    fn path(&self) -> PathBuf {
        self.dir.join(format!(".{}{PARTIAL_SUFFIX}", self.name))
    }

    fn publish(&self) -> io::Result<()> {
        fs::rename(self.path(), self.dir.join(&self.name))?;
        File::open(&self.dir)?.sync_all()
    }

    pub fn write(&self, content: &[u8]) -> io::Result<()> {
        write_chunk(File::create(self.path())?, content)?;
        self.publish()
    }

    /// Writes a backup, and publishes it if `verify` accepts the file. It stops before it would use the disk's last
    /// `reserve_bytes`.
    pub async fn write_backup(
        self,
        mut backup: Backup,
        reserve_bytes: u64,
        verify: fn(&Path) -> io::Result<()>,
    ) -> Result<(), String> {
        if !backup.signed {
            return Err("too few voters were reachable to sign the backup; check them with `cvlanctl cluster status`".to_owned());
        }
        let leftover = self.path();
        let written = async {
            let path = self.path();
            let mut file = blocking(move || File::create(path)).await?;
            while let Some(chunk) =
                backup.chunk().await.map_err(|problem| problem.detail.into_owned())?
            {
                // Sync each chunk, because one large sync would stall the log's own syncs.
                file = blocking(move || {
                    check_space(&file, chunk.len() as u64, reserve_bytes)?;
                    write_chunk(file, &chunk)
                })
                .await?;
            }
            blocking(move || {
                file.sync_all()?;
                verify(&self.path())?;
                self.publish()
            })
            .await
        };
        let written = written.await;
        if written.is_err() {
            let _ = blocking(move || fs::remove_file(leftover)).await;
        }
        written
    }
}

/// Removes the drafts that a crash has left, if their names contain `tag`.
pub fn remove_drafts(dir: &Path, tag: &str) -> io::Result<()> {
    for name in list_names(dir)? {
        if name.starts_with('.') && name.contains(tag) && name.ends_with(PARTIAL_SUFFIX) {
            fs::remove_file(dir.join(name))?;
        }
    }
    Ok(())
}

/// A full backup on the file system of the `data` directory must leave room for the log.
pub fn reserve_bytes(dir: &Path, data: &Path) -> io::Result<u64> {
    let is_shared = dir.metadata()?.dev() == data.metadata()?.dev();
    Ok(if is_shared { LOG_RESERVE_BYTES } else { 0 })
}

fn check_space(file: &File, chunk_bytes: u64, reserve_bytes: u64) -> io::Result<()> {
    if reserve_bytes == 0 {
        return Ok(());
    }
    let stats = rustix::fs::fstatvfs(file)?;
    if stats.f_bavail.saturating_mul(stats.f_frsize) < chunk_bytes + reserve_bytes {
        let text = format!(
            "the backup would leave less than {} MiB for the log; free some space on that disk",
            reserve_bytes >> 20
        );
        return Err(io::Error::new(io::ErrorKind::StorageFull, text));
    }
    Ok(())
}

fn write_chunk(mut file: File, chunk: &[u8]) -> io::Result<File> {
    file.write_all(chunk)?;
    file.sync_data()?;
    Ok(file)
}
