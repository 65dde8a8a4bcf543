//! Decodes text files that users saved with any editor on any system.

/// Reads UTF-8 and UTF-16, with and without a byte-order mark. Bytes that are neither become
/// U+FFFD: the caller decides whether they matter.
pub fn decode(bytes: &[u8]) -> String {
    match bytes {
        [0xef, 0xbb, 0xbf, rest @ ..] => String::from_utf8_lossy(rest).into_owned(),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        // These files begin with ASCII, so an adjacent zero byte indicates UTF-16 without a
        // byte-order mark.
        [1..=0xff, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0, 1..=0xff, ..] => utf16(bytes, u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> String {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let units = pairs.iter().map(|pair| unit(*pair));
    let mut text: String = char::decode_utf16(units).map(|c| c.unwrap_or('\u{fffd}')).collect();
    if !rest.is_empty() {
        text.push('\u{fffd}');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_of_one_text_is_read() {
        let text = "naïve ✓\r\n";
        let units = || text.encode_utf16();
        let little: Vec<u8> = units().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = units().flat_map(u16::to_be_bytes).collect();
        for (bytes, wanted) in [
            (text.as_bytes().to_vec(), text),
            ([b"\xef\xbb\xbf", text.as_bytes()].concat(), text),
            ([b"\xff\xfe", little.as_slice()].concat(), text),
            ([b"\xfe\xff", big.as_slice()].concat(), text),
            (little, text),
            (big, text),
            (b"Ger\xe4t".to_vec(), "Ger\u{fffd}t"),
            (b"\xff\xfea\0b".to_vec(), "a\u{fffd}"),
            (Vec::new(), ""),
        ] {
            assert_eq!(decode(&bytes), wanted, "{bytes:?}");
        }
    }
}
