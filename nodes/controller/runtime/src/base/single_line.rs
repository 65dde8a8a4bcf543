//! Keeps each entry of the process log on one line. Otherwise a client's text in any entry could pose as a failed login, and get
//! another address banned.

use std::io::{self, Write};

/// Longer entries are truncated, because Docker splits lines at 16 KiB and journald at 48 KiB.
const LINE_MAX: usize = 16_000;

/// A log writer. The logger writes one whole entry per call.
pub struct SingleLine<W>(pub W);

impl<W: Write> Write for SingleLine<W> {
    fn write(&mut self, entry: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(entry);
        // journald also ends a line at a NUL.
        let mut line = text.trim_end().replace(['\n', '\r', '\0'], " ");
        line.truncate(line.floor_char_boundary(LINE_MAX));
        line.push('\n');

        self.0.write_all(line.as_bytes())?;
        Ok(entry.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_one_bounded_line() {
        for (entry, line) in [
            ("a\nb\rc\0d\n".to_owned(), "a b c d".to_owned()),
            ("€".repeat(LINE_MAX), "€".repeat(LINE_MAX / 3)),
        ] {
            let mut writer = SingleLine(Vec::new());
            writer.write_all(entry.as_bytes()).unwrap();
            assert_eq!(writer.0, format!("{line}\n").as_bytes());
        }
    }
}
