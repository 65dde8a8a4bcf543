//! PEM (RFC 7468), written strictly and parsed leniently.
//!
//! Files come from editors, shells and mail. They may have a byte-order mark, UTF-16, Windows line
//! endings or blank lines, or be concatenated without a newline.

use pem::{EncodeConfig, LineEnding, Pem};

/// One block of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// As in `-----BEGIN LABEL-----`.
    pub label: String,
    /// The decoded DER content.
    pub der: Vec<u8>,
    /// True if the block's headers mark it as encrypted (RFC 1421, `Proc-Type`).
    pub encrypted: bool,
}

/// Writes one block.
pub fn encode(label: &str, der: &[u8]) -> String {
    let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
    pem::encode_config(&Pem::new(label, der), config)
}

/// Parses all blocks of a file. An error describes the problem.
pub fn decode(bytes: &[u8]) -> Result<Vec<Block>, String> {
    let text = normalized(&text(bytes));
    let begin_count = text.matches("-----BEGIN ").count();
    let blocks = pem::parse_many(&text).map_err(|e| e.to_string())?;
    if blocks.len() < begin_count {
        return Err("a block has no END line: the file is truncated".to_owned());
    }
    let block = |block: Pem| Block {
        label: block.tag().to_owned(),
        encrypted: block.headers().get("Proc-Type").is_some_and(|kind| kind.contains("ENCRYPTED")),
        der: block.into_contents(),
    };
    Ok(blocks.into_iter().map(block).collect())
}

fn text(bytes: &[u8]) -> String {
    let utf16 = |bytes: &[u8], read: fn([u8; 2]) -> u16| -> String {
        let units = bytes.as_chunks().0.iter().map(|pair| read(*pair));
        char::decode_utf16(units).map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER)).collect()
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        // Text outside the blocks may be in any encoding.
        _ => String::from_utf8_lossy(bytes).into_owned(),
    }
}

/// Puts every marker on its own line, and removes all blank lines except the one that ends a
/// block's headers.
fn normalized(text: &str) -> String {
    let text = text.replace("-----BEGIN ", "\n-----BEGIN ").replace('\r', "\n");
    let (mut lines, mut headers) = (String::with_capacity(text.len()), false);
    for line in text.lines().map(str::trim) {
        if !line.is_empty() {
            headers = line.contains(": ");
        } else if !std::mem::take(&mut headers) {
            continue;
        }
        lines.push_str(line);
        lines.push('\n');
    }
    lines
}

#[cfg(test)]
mod tests {
    use crate::base::pem::*;

    #[test]
    fn blocks_are_parsed_leniently() {
        let (a, b) = (encode("CERTIFICATE", &[1; 100]), encode("PRIVATE KEY", &[2; 3]));
        assert_eq!(a.lines().map(str::len).max(), Some(64));
        let both = format!("{a}{b}");
        let utf16 = |bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            format!("\u{feff}{both}").encode_utf16().flat_map(bytes).collect()
        };
        for (how, bytes) in [
            ("as written", both.clone().into_bytes()),
            ("glued", format!("{}{b}", a.trim_end()).into_bytes()),
            ("with a mark", format!("\u{feff}{both}").into_bytes()),
            ("of Windows", both.replace('\n', "\r\n").into_bytes()),
            ("of an old Mac", both.replace('\n', "\r").into_bytes()),
            ("with blank lines", both.replace('\n', "\n\n").into_bytes()),
            ("indented", both.replace('\n', "\n  ").into_bytes()),
            ("with text", format!("subject=/CN=a\nissuer: b\n\n{both}the end").into_bytes()),
            ("UTF-16", utf16(u16::to_le_bytes)),
            ("UTF-16, the other way round", utf16(u16::to_be_bytes)),
        ] {
            let read = decode(&bytes).unwrap_or_else(|e| panic!("{how}: {e}"));
            let found: Vec<_> = read.iter().map(|b| (b.label.as_str(), b.der.as_slice())).collect();
            let due = [("CERTIFICATE", &[1; 100][..]), ("PRIVATE KEY", &[2; 3][..])];
            assert_eq!(found, due, "{how}");
        }
        let headers = "KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,1\n\n";
        let old = decode(b.replacen("KEY-----\n", headers, 1).as_bytes()).unwrap();
        assert!(old[0].encrypted && !decode(b.as_bytes()).unwrap()[0].encrypted);
        assert_eq!(decode(b"nothing"), Ok(Vec::new()));
        assert!(decode(&a.as_bytes()[..90]).unwrap_err().contains("truncated"));
        assert!(decode(a.replace("AQEB", "A!EB").as_bytes()).is_err());
    }
}
