//! Renders QR codes as terminal characters, or as a PNG file if the terminal is too narrow.

use crate::output::print::{print_graphic, print_message};
use qrcode::render::unicode::Dense1x2;
use qrcode::{Color, EcLevel, QrCode};
use rustix::termios::tcgetwinsize;

/// Width of the quiet zone in modules. Without it, a camera cannot find the code.
const QUIET_ZONE: usize = 4;
/// Pixels per module in the PNG file.
const MODULE_PIXELS: usize = 8;
/// Maximum size of a stored (uncompressed) block, in bytes (RFC 1951, section 3.2.4).
const STORED_MAX: usize = 65_535;

/// The QR code of a device's WireGuard configuration, or of an authenticator's URI.
pub struct ConfigQrCode(QrCode);

impl ConfigQrCode {
    /// A smaller code is easier to scan, so comments and empty lines are omitted. Returns `None` if
    /// the configuration is too long.
    pub fn new(settings: &str) -> Option<Self> {
        let bare = settings.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        let bare: String = bare.map(|line| format!("{line}\n")).collect();
        QrCode::with_error_correction_level(bare, EcLevel::L).ok().map(Self)
    }

    /// Encodes a URI unchanged. Returns `None` if it is too long.
    pub fn from_uri(uri: &str) -> Option<Self> {
        QrCode::with_error_correction_level(uri, EcLevel::L).ok().map(Self)
    }

    /// Renders the code as characters.
    fn text(&self) -> String {
        // Assumes a dark terminal, so the light modules are drawn.
        let (dark, light) = (Dense1x2::Light, Dense1x2::Dark);
        self.0.render::<Dense1x2>().dark_color(dark).light_color(light).build()
    }

    /// Shows the code and returns true, unless it is wider than the terminal. `elsewhere` explains how to get the file.
    pub fn show(&self, file_hint: &str) -> bool {
        self.show_for("the WireGuard app", file_hint)
    }

    /// Like [`Self::show`], for another app.
    pub fn show_for(&self, app: &str, file_hint: &str) -> bool {
        let text = self.text();
        let width = text.lines().map(|line| line.chars().count()).max().unwrap_or_default();
        let height = text.lines().count();
        let terminal = tcgetwinsize(std::io::stderr()).ok();
        let (columns, rows) = terminal.map_or((0, 0), |size| (size.ws_col, size.ws_row));
        if (1..width).contains(&columns.into()) {
            print_message(&format!(
                "\nThe QR code needs {width} columns, but this terminal has {columns}: widen it, \
                 or {file_hint}"
            ));
            return false;
        }
        print_message(&format!("\nScan this with {app}.\n"));
        print_graphic(&text);
        if (1..=height).contains(&rows.into()) {
            print_message(&format!(
                "The QR code needs {height} rows, but this terminal has {rows}: enlarge the \
                 window, or reduce the font size."
            ));
        }
        true
    }

    /// Renders the code as an uncompressed black-and-white PNG.
    pub fn png(&self) -> Vec<u8> {
        let (modules, colors) = (self.0.width(), self.0.to_colors());
        let side = (modules + 2 * QUIET_ZONE) * MODULE_PIXELS;
        let is_dark = |x: usize, y: usize| {
            let module_index =
                |at: usize| (at / MODULE_PIXELS).checked_sub(QUIET_ZONE).filter(|at| *at < modules);
            let at = module_index(x).zip(module_index(y)).map(|(x, y)| y * modules + x);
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
        // Greyscale, one bit per pixel.
        let header = [&side[..], &side, &[1, 0, 0, 0, 0]].concat();
        let parts = [chunk(b"IHDR", &header), chunk(b"IDAT", &zlib(&rows)), chunk(b"IEND", &[])];
        [b"\x89PNG\r\n\x1a\n".to_vec(), parts.concat()].concat()
    }
}

/// Encodes a PNG chunk: length, type, data, CRC-32.
fn chunk(kind: &[u8; 4], data: &[u8]) -> Vec<u8> {
    let named = [kind, data].concat();
    let crc = named.iter().fold(u32::MAX, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte), |crc, _| {
            if crc & 1 == 1 { (crc >> 1) ^ 0xedb8_8320 } else { crc >> 1 }
        })
    });
    [&(data.len() as u32).to_be_bytes(), &named[..], &(!crc).to_be_bytes()].concat()
}

/// Wraps the data in an uncompressed zlib stream (RFC 1950).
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
    fn oversized_config_has_no_qr_code() {
        let code = ConfigQrCode::new("# phone\n[Interface]\nPrivateKey = x\n").unwrap().text();
        assert!(code.lines().count() > 10 && code.contains('█'), "{code}");
        assert!(ConfigQrCode::new(&"AllowedIPs = 10.0.0.1/32\n".repeat(200)).is_none());
    }

    #[test]
    fn png_has_valid_checksums() {
        // The last chunk of every PNG file.
        assert_eq!(chunk(b"IEND", &[]), b"\0\0\0\0IEND\xae\x42\x60\x82");
        // Adler-32 of "Wikipedia", a known value.
        assert!(zlib(b"Wikipedia").ends_with(&0x11e6_0398_u32.to_be_bytes()));
        let png = ConfigQrCode::new("[Interface]").unwrap().png();
        assert!(png.starts_with(b"\x89PNG") && png.len() > 1000);
    }
}
