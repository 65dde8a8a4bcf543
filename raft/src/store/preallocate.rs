//! Preallocates the next segment as a file of zeros, and starts it once the previous one is full.

use crate::disk::{File, Files};
use crate::store::catalog::{Marks, Segment};
use crate::store::codec;
use crate::store::segment::{self, BlockBuf};
use std::io;
use std::sync::Arc;

/// A file of zeros, synced, under a temporary name.
pub(super) struct PreallocatedFile {
    name: String,
    file: Arc<dyn File>,
    pub(super) len: u64,
}

/// The block that a segment begins with.
pub(super) fn start_block(marks: &Marks) -> BlockBuf {
    let mut block = BlockBuf::default();
    block.push(|out| codec::encode(&marks.record(), out));
    block
}

/// Creates a file of zeros. If that fails, the file is removed to free its space.
pub(super) fn create(files: &dyn Files, name: String, len: u64) -> io::Result<PreallocatedFile> {
    match files.create(&name, len).and_then(|file| file.sync().map(|()| file)) {
        Ok(file) => Ok(PreallocatedFile { name, file, len }),
        Err(error) => {
            let _ = files.remove(&name);
            Err(error)
        }
    }
}

/// Writes the header and first block, syncs, and only then renames the file, so that every visible
/// segment is complete.
pub(super) fn start_segment(
    files: &dyn Files,
    PreallocatedFile { name, file, len }: PreallocatedFile,
    (number, block): (u64, u64),
    member: u64,
    marks: &Marks,
) -> io::Result<Segment> {
    let mut start = start_block(marks);
    let mut bytes = segment::segment_header(number, member).to_vec();
    bytes.extend_from_slice(start.seal(number, block));
    file.write_at(0, &bytes)?;
    file.sync()?;
    files.rename(&name, &segment::segment_name(number))?;
    files.sync_dir("log")?;
    Ok(Segment::new(file, len, bytes.len() as u64))
}

/// Creates the first segment in an empty directory.
pub(crate) fn first_segment(files: &dyn Files, len: u64, member: u64) -> io::Result<Segment> {
    start_segment(
        files,
        create(files, "log/blank.tmp".into(), len)?,
        (1, 1),
        member,
        &Marks::default(),
    )
}
