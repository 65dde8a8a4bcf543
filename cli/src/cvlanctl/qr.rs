//! QR codes: characters on a terminal, and a picture file for terminals that are too narrow.

use crate::print::{picture, talk};
use qrcode::render::unicode::Dense1x2;
use qrcode::{Color, EcLevel, QrCode};
use rustix::termios::tcgetwinsize;

/// Light modules around the code, without which a camera does not find it.
const BORDER: usize = 4;
/// Pixels of a module in the file.
const PIXELS: usize = 8;
/// Bytes of a block that is stored as it is (RFC 1951, section 3.2.4).
const STORED_MAX: usize = 65_535;

/// The code of a device's settings.
pub struct SettingsCode(QrCode);

impl SettingsCode {
    /// A smaller code is easier to scan, so comments and empty lines are left out. `None` if the
    /// settings are too long.
    pub fn new(settings: &str) -> Option<Self> {
        let bare = settings.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let bare: String = bare.map(|line| format!("{line}\n")).collect();
        QrCode::with_error_correction_level(bare, EcLevel::L).ok().map(Self)
    }

    /// As characters.
    fn text(&self) -> String {
        // Light modules are drawn, on a dark terminal.
        let (dark, light) = (Dense1x2::Light, Dense1x2::Dark);
        self.0.render::<Dense1x2>().dark_color(dark).light_color(light).build()
    }

    /// Shows the code and returns true, unless it is wider than the terminal. `elsewhere` explains how to get the file.
    pub fn show(&self, elsewhere: &str) -> bool {
        let text = self.text();
        let width = text.lines().map(|line| line.chars().count()).max().unwrap_or_default();
        let height = text.lines().count();
        let terminal = tcgetwinsize(std::io::stderr()).ok();
        let (columns, rows) = terminal.map_or((0, 0), |size| (size.ws_col, size.ws_row));
        if (1..width).contains(&columns.into()) {
            talk(&format!(
                "\nThe QR code has {width} columns and this terminal {columns}: widen it, or {elsewhere}"
            ));
            return false;
        }
        talk("\nScan this with WireGuard's app.\n");
        picture(&text);
        if (1..=height).contains(&rows.into()) {
            talk(&format!(
                "The QR code has {height} rows and this terminal {rows}: enlarge the window, or reduce the font size."
            ));
        }
        true
    }

    /// As a picture file: black and white, not compressed.
    pub fn png(&self) -> Vec<u8> {
        let (modules, colors) = (self.0.width(), self.0.to_colors());
        let side = (modules + 2 * BORDER) * PIXELS;
        let is_dark = |x: usize, y: usize| {
            let place = |at: usize| (at / PIXELS).checked_sub(BORDER).filter(|at| *at < modules);
            let at = place(x).zip(place(y)).map(|(x, y)| y * modules + x);
            at.and_then(|at| colors.get(at)) == Some(&Color::Dark)
        };
        let mut rows = Vec::new();
        for y in 0..side {
            // No filter.
            rows.push(0);
            rows.extend((0..side / 8).map(|byte| {
                (0..8).fold(0, |bits, bit| (bits << 1) | u8::from(!is_dark(byte * 8 + bit, y)))
            }));
        }
        let side = (side as u32).to_be_bytes();
        // One bit a pixel, grey.
        let header = [&side[..], &side, &[1, 0, 0, 0, 0]].concat();
        let parts = [chunk(b"IHDR", &header), chunk(b"IDAT", &zlib(&rows)), chunk(b"IEND", &[])];
        [b"\x89PNG\r\n\x1a\n".to_vec(), parts.concat()].concat()
    }
}

/// A part of a PNG file: length, kind, data, CRC-32.
fn chunk(kind: &[u8; 4], data: &[u8]) -> Vec<u8> {
    let named = [kind, data].concat();
    let crc = named.iter().fold(u32::MAX, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte), |crc, _| {
            if crc & 1 == 1 { (crc >> 1) ^ 0xedb8_8320 } else { crc >> 1 }
        })
    });
    [&(data.len() as u32).to_be_bytes(), &named[..], &(!crc).to_be_bytes()].concat()
}

/// A zlib stream (RFC 1950) that stores the data as it is.
fn zlib(data: &[u8]) -> Vec<u8> {
    let mut stream = vec![0x78, 0x01];
    let mut blocks = data.chunks(STORED_MAX).peekable();
    while let Some(block) = blocks.next() {
        let length = block.len() as u16;
        stream.push(u8::from(blocks.peek().is_none()));
        stream.extend(length.to_le_bytes());
        stream.extend((!length).to_le_bytes());
        stream.extend(block);
    }
    // Adler-32.
    let sums = data.iter().fold((1u32, 0u32), |(a, b), byte| {
        let a = (a + u32::from(*byte)) % 65_521;
        (a, (b + a) % 65_521)
    });
    stream.extend(((sums.1 << 16) | sums.0).to_be_bytes());
    stream
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_fit_into_a_code_or_there_is_none() {
        let code = SettingsCode::new("# phone\n[Interface]\nPrivateKey = x\n").unwrap().text();
        assert!(code.lines().count() > 10 && code.contains('█'), "{code}");
        assert!(SettingsCode::new(&"AllowedIPs = 10.0.0.1/32\n".repeat(200)).is_none());
    }

    #[test]
    fn a_picture_file_has_the_sums_that_readers_check() {
        // The last part of every PNG file.
        assert_eq!(chunk(b"IEND", &[]), b"\0\0\0\0IEND\xae\x42\x60\x82");
        // Adler-32 of "Wikipedia", a known value.
        assert!(zlib(b"Wikipedia").ends_with(&0x11e6_0398_u32.to_be_bytes()));
        let png = SettingsCode::new("[Interface]").unwrap().png();
        assert!(png.starts_with(b"\x89PNG") && png.len() > 1000);
    }
}
