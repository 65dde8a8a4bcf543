//! The messages of a map stream: a little-endian `u32` length, and JSON that is usually compressed with zstd.

use crate::response::{EncodedPeer, MapResponse};
use std::io;

/// Keys make up most of the output, and no level compresses them.
const ZSTD_LEVEL: i32 = 1;

pub fn encode(response: &MapResponse, is_compressed: bool) -> io::Result<Vec<u8>> {
    let mut body = serde_json::to_vec(response)?;
    append_peers(&mut body, "Peers", &response.peers);
    append_peers(&mut body, "PeersChanged", &response.peers_changed);
    if is_compressed {
        body = zstd::bulk::compress(&body, ZSTD_LEVEL)?;
    }

    let length = u32::try_from(body.len()).map_err(io::Error::other)?;
    Ok([length.to_le_bytes().as_slice(), &body].concat())
}

/// Adds a field to a JSON object, without encoding the peers again.
fn append_peers(object: &mut Vec<u8>, field: &str, peers: &[EncodedPeer]) {
    if peers.is_empty() {
        return;
    }

    object.pop();
    if object != b"{" {
        object.push(b',');
    }
    object.extend_from_slice(format!("\"{field}\":[").as_bytes());
    object.extend_from_slice(&peers.join(&b','));
    object.extend_from_slice(b"]}");
}

/// Removes the first compressed message from `received`, and returns its JSON. For tests and benchmarks: it has no limit.
#[cfg(feature = "test-support")]
pub fn decode(received: &mut Vec<u8>) -> io::Result<Option<Vec<u8>>> {
    let Some((length, rest)) = received.split_first_chunk() else { return Ok(None) };
    let Some((body, rest)) = rest.split_at_checked(u32::from_le_bytes(*length) as usize) else {
        return Ok(None);
    };

    let json = zstd::decode_all(body)?;
    *received = rest.to_vec();
    Ok(Some(json))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_appended_and_an_empty_filter_is_kept() {
        let peers = || vec![EncodedPeer::from(*b"{}"); 2];
        let empty = MapResponse::default;
        for (response, json) in [
            (MapResponse { keep_alive: true, ..empty() }, r#"{"KeepAlive":true}"#),
            (MapResponse { peers_changed: peers(), ..empty() }, r#"{"PeersChanged":[{},{}]}"#),
            (
                MapResponse { peers: peers(), packet_filter: Some(Vec::new()), ..empty() },
                r#"{"PacketFilter":[],"Peers":[{},{}]}"#,
            ),
        ] {
            let decoded = decode(&mut encode(&response, true).unwrap()).unwrap().unwrap();
            assert_eq!(String::from_utf8(decoded).unwrap(), json);
        }
    }
}
