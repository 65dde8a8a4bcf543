//! Field encoding of a saved state: consecutive little-endian lengths, integers and strings.

use cvlan_base::machine::Unreadable;

/// A thread that saves a state yields after this many bytes, about every 50 µs.
const YIELD_INTERVAL_BYTES: usize = 16 << 10;

/// Counts the bytes since the thread last yielded.
#[derive(Default)]
pub(crate) struct YieldCounter(usize);

impl YieldCounter {
    /// Counts saved bytes and yields periodically.
    pub(crate) fn add_bytes(&mut self, bytes: usize, yield_cpu: &mut dyn FnMut()) {
        self.0 += bytes;
        if self.0 >= YIELD_INTERVAL_BYTES {
            self.0 = 0;
            yield_cpu();
        }
    }
}

pub(crate) fn unreadable(detail: String) -> Unreadable {
    Unreadable { what: "head", detail }
}

/// Lengths are u32. No list in a head comes near that limit.
pub(crate) fn put_len(out: &mut Vec<u8>, len: usize) {
    out.extend_from_slice(&(len as u32).to_le_bytes());
}

/// Reads fields from the front of saved bytes.
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl Reader<'_> {
    pub(crate) fn read_array<const N: usize>(&mut self) -> Result<[u8; N], Unreadable> {
        let (field, rest) =
            self.0.split_first_chunk::<N>().ok_or_else(|| unreadable("truncated".into()))?;
        self.0 = rest;
        Ok(*field)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, Unreadable> {
        self.read_array().map(u64::from_le_bytes)
    }

    pub(crate) fn len(&mut self) -> Result<usize, Unreadable> {
        self.read_array().map(|b| u32::from_le_bytes(b) as usize)
    }

    pub(crate) fn list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, Unreadable>,
    ) -> Result<Vec<T>, Unreadable> {
        (0..self.len()?).map(|_| item(self)).collect()
    }

    pub(crate) fn text(&mut self) -> Result<String, Unreadable> {
        let len = self.len()?;
        let (text, rest) =
            self.0.split_at_checked(len).ok_or_else(|| unreadable("truncated".into()))?;
        self.0 = rest;
        String::from_utf8(text.to_vec())
            .map_err(|_| unreadable("an address is not valid UTF-8".into()))
    }
}
