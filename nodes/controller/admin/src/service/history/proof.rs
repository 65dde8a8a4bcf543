//! Serves Merkle proofs about the log against a tree head signed by the voters. Also serves
//! `checkpoint` and `tile/<L>/<N>` under `/api/v1/log`, as in C2SP tlog-tiles
//! (<https://c2sp.org/tlog-tiles>), so that clients can build any proof. Leaves are available only
//! through exports, which filter by the caller's permissions.

use crate::service::call::{Call, Reply};
use cvlan_core::id::Seq;
use cvlan_core::log::merkle::Hash;
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_runtime::base::problem::Problem;

/// The error for a sequence number that is out of range.
pub fn seq_out_of_range(name: &str, requested: u64, head: Seq) -> Problem {
    Problem::invalid(
        "seq_beyond",
        format!(
            "{name} = {requested} is out of range; it must be between 1 and {head}, this member's \
             last event"
        ),
    )
}

/// Returns an inclusion proof and a consistency proof for the tree of `size` events, with the
/// signed tree head.
pub async fn proof(Call { cx, .. }: Call<op::LogProofGet>) -> Reply<v1::LogProof> {
    let app = &cx.app;
    let params = &cx.query;
    let size = params.number("size", cx.head.seq.0)?;
    if size == 0 || size > cx.head.seq.0 {
        return Err(seq_out_of_range("size", size, cx.head.seq));
    }
    let within =
        |name: &'static str| match params.get(name).map(|_| params.number(name, 0)).transpose()? {
            Some(seq) if seq == 0 || seq > size => Err(seq_out_of_range(name, seq, Seq(size))),
            seq => Ok(seq.map(Seq)),
        };
    let (event, old) = (within("seq")?, within("since")?);
    let _permit = app.peers.tree_head_signer.acquire_slot(cx.caller()?.session.tenant())?;
    let signed = app.peers.tree_head_signer.collect(&app.peers.voters, Seq(size)).await?;
    let proof = app.log.prove(Seq(size), event, old).await?;
    let hexes = |path: Vec<Hash>| path.iter().map(hex::encode).collect();
    let mut body = v1::LogProof {
        size,
        root: hex::encode(proof.root),
        note: signed.note.to_string(),
        signers: signed.signers,
        voters: signed.voters as u32,
        ..v1::LogProof::default()
    };
    if let Some((event, inclusion)) = event.zip(proof.inclusion) {
        (body.seq, body.leaf, body.inclusion) =
            (event.0, hex::encode(inclusion.leaf), hexes(inclusion.path));
    }
    if let Some((old, consistency)) = old.zip(proof.consistency) {
        (body.old_size, body.old_root) = (old.0, hex::encode(consistency.root));
        body.consistency = hexes(consistency.path);
    }
    Ok(cx.read(body))
}

/// The hashes of a tile, 32 bytes each.
pub async fn tile(Call { cx, path, .. }: Call<op::LogTileGet>) -> Reply<Vec<u8>> {
    let (app, op::LogTileGet { level, tile }) = (&cx.app, &path);
    let unknown = || {
        let detail = format!(
            "tile {level}/{tile} not found; a tile has 256 hashes and a path such as 0/x001/234, \
             0/007.p/30 or 1/000"
        );
        Problem::not_found("tile_not_found", detail)
    };
    let (level, (index, width)) = parse_level(level).zip(parse_tile(tile)).ok_or_else(unknown)?;
    let _permit = app.peers.tree_head_signer.acquire_slot(cx.caller()?.session.tenant())?;
    let hashes = match app.log.tile(level, index, width).await? {
        Some(hashes) => hashes,
        // The client's tree head may have come from a member that is ahead of this one.
        None => {
            app.linearize().await?;
            app.log.tile(level, index, width).await?.ok_or_else(unknown)?
        }
    };
    Ok(cx.read(hashes.concat()))
}

/// Parses a level, rejecting leading zeros.
fn parse_level(text: &str) -> Option<u32> {
    let is_canonical =
        text == "0" || text.bytes().next().is_some_and(|first| (b'1'..=b'9').contains(&first));
    text.parse().ok().filter(|level| is_canonical && *level < 8)
}

/// Parses `x001/x234/567`, with `.p/W` for a partial tile, into the tile's index and width.
fn parse_tile(text: &str) -> Option<(u64, u32)> {
    let (number, width) = match text.split_once(".p/") {
        Some((number, width)) => (number, parse_width(width)?),
        None => (text, 256),
    };
    let (mut index, mut parts) = (0u64, number.split('/').peekable());
    let mut first = true;
    while let Some(part) = parts.next() {
        let digits = if parts.peek().is_some() { part.strip_prefix('x')? } else { part };
        let is_valid = digits.len() == 3 && digits.bytes().all(|digit| digit.is_ascii_digit());
        // Only the canonical form of a number is accepted.
        if !is_valid || (first && parts.peek().is_some() && digits == "000") {
            return None;
        }
        index = index.checked_mul(1000)?.checked_add(digits.parse().ok()?)?;
        first = false;
    }
    Some((index, width))
}

fn parse_width(text: &str) -> Option<u32> {
    let is_canonical = text.bytes().next().is_some_and(|first| (b'1'..=b'9').contains(&first));
    text.parse().ok().filter(|width| is_canonical && *width < 256)
}

#[cfg(test)]
mod tests {
    use crate::service::history::proof::*;

    #[test]
    fn only_canonical_tile_paths_are_accepted() {
        for (name, is) in [
            ("000", Some((0, 256))),
            ("067", Some((67, 256))),
            ("x001/234", Some((1234, 256))),
            ("x001/x234/067.p/8", Some((1_234_067, 8))),
            ("999.p/255", Some((999, 255))),
            ("", None),
            ("0", None),
            ("x000/001", None),
            ("x001", None),
            ("001/002", None),
            ("0a1", None),
            ("000.p/0", None),
            ("000.p/256", None),
            ("000.p/08", None),
            ("000.p/", None),
            ("000.p/1.p/1", None),
            ("x999/x999/x999/x999/x999/x999/x999/999", None),
            ("entries/000", None),
        ] {
            assert_eq!(parse_tile(name), is, "{name}");
        }
        assert_eq!(
            ["0", "7", "8", "00", "+1", "", "x"].map(parse_level),
            [Some(0), Some(7), None, None, None, None, None]
        );
    }
}
