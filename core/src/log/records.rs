//! Length-prefixed, checksummed record framing for exports and backups.
//!
//! ```text
//! file = 8-byte magic │ u8 format │ record, record, …        record = u32 LE length │ u32 LE CRC32C │ protobuf
//! ```

use bytes::{Bytes, BytesMut};
use cvlan_proto::Message;

/// Maximum record size in bytes: an entry's frame plus overhead.
pub const RECORD_MAX: usize = 9 << 20;

const HEADER: usize = 8;

/// Appends a record.
pub fn write_record(record: &impl Message, out: &mut Vec<u8>) {
    let body = record.encode_to_vec();
    out.extend_from_slice(&(body.len() as u32).to_le_bytes());
    out.extend_from_slice(&crc32c::crc32c(&body).to_le_bytes());
    out.extend_from_slice(&body);
}

/// Returns the length of the first record including its header; `None` if more bytes are needed.
fn length(bytes: &[u8]) -> Result<Option<usize>, String> {
    let Some((length, _)) = bytes.split_first_chunk::<4>() else { return Ok(None) };
    match HEADER + u32::from_le_bytes(*length) as usize {
        end if end > RECORD_MAX => Err("the record's length exceeds the maximum".to_owned()),
        end => Ok((end <= bytes.len()).then_some(end)),
    }
}

/// Reads a record that fills `bytes` exactly.
fn read<R: Message + Default>(bytes: &Bytes) -> Result<R, String> {
    let Some((checksum, _)) = bytes.get(4..).and_then(|rest| rest.split_first_chunk::<4>()) else {
        return Err("the record is truncated".to_owned());
    };
    let body = bytes.slice(HEADER..);
    if crc32c::crc32c(&body) != u32::from_le_bytes(*checksum) {
        return Err("the record's checksum does not match".to_owned());
    }
    R::decode(body).map_err(|e| format!("cannot parse the record: {e}"))
}

/// Splits a stream of arbitrarily sized chunks into records.
#[derive(Debug)]
pub struct Splitter {
    magic: &'static [u8; 8],
    format: u8,
    has_header: bool,
    buffer: BytesMut,
}

impl Splitter {
    /// Creates a splitter for a file with this magic and format version.
    pub fn new(magic: &'static [u8; 8], format: u8) -> Self {
        Self { magic, format, has_header: false, buffer: BytesMut::new() }
    }

    /// Appends input.
    pub fn push(&mut self, chunk: &[u8]) {
        self.buffer.extend_from_slice(chunk);
    }

    /// Returns the next complete record and its bytes.
    pub fn next_record<R: Message + Default>(&mut self) -> Result<Option<(R, Bytes)>, String> {
        if !self.has_header {
            let Some((magic, buffer)) = self.buffer.split_first_chunk::<8>() else {
                return Ok(None);
            };
            if magic != self.magic {
                return Err(format!(
                    "the file does not start with {}",
                    String::from_utf8_lossy(self.magic)
                ));
            }
            match buffer.first() {
                None => return Ok(None),
                Some(format) if *format != self.format => {
                    return Err(format!("this version does not support format {format}"));
                }
                Some(_) => {
                    self.has_header = true;
                    drop(self.buffer.split_to(9));
                }
            }
        }
        let Some(length) = length(&self.buffer)? else { return Ok(None) };
        let bytes = self.buffer.split_to(length).freeze();
        Ok(Some((read(&bytes)?, bytes)))
    }

    /// Returns true if the file's format is newer than this version supports.
    pub fn is_newer(&self) -> bool {
        !self.has_header
            && self.buffer.starts_with(self.magic)
            && self.buffer.get(self.magic.len()).is_some_and(|format| *format > self.format)
    }

    /// Returns true if the file header was read and no partial record remains.
    pub fn is_empty(&self) -> bool {
        self.buffer.is_empty() && self.has_header
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_proto::v1::BackupEnd;

    #[test]
    fn records_are_split_from_chunks_of_any_length() {
        let records: Vec<BackupEnd> =
            (0..50).map(|n| BackupEnd { entries: n, events: n * 1000 }).collect();
        let mut bytes = b"CVLANTST\x07".to_vec();
        records.iter().for_each(|record| write_record(record, &mut bytes));
        for size in 1..bytes.len() {
            let (mut splitter, mut found, mut raw) =
                (Splitter::new(b"CVLANTST", 7), Vec::new(), Vec::new());
            for chunk in bytes.chunks(size) {
                splitter.push(chunk);
                while let Some((record, bytes)) = splitter.next_record::<BackupEnd>().unwrap() {
                    found.push(record);
                    raw.extend(bytes);
                }
            }
            assert!(
                splitter.is_empty() && found == records && raw == bytes[9..],
                "chunks of {size}"
            );
        }
        for (begin, what) in
            [(&b"CVLANTSU\x07"[..], "does not start with"), (b"CVLANTST\x08", "format 8")]
        {
            let mut splitter = Splitter::new(b"CVLANTST", 7);
            splitter.push(begin);
            assert!(splitter.next_record::<BackupEnd>().unwrap_err().contains(what));
            assert_eq!(splitter.is_newer(), what == "format 8");
        }
        let mut splitter = Splitter::new(b"CVLANTST", 7);
        splitter.push(&[&bytes[..9], &[0xff; 8]].concat());
        assert!(splitter.next_record::<BackupEnd>().unwrap_err().contains("length"));
    }
}
