//! Parses a row of Headscale's table `nodes`. An unreadable field is an error, because its default could widen access.

use crate::import::headscale::database;
use cvlan_core::name::{TEXT_MAX, name_from_hostname, sanitize_text};
use cvlan_proto::{Timestamp, v1};
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// Go's zero time, in seconds since 1970. Headscale stores it for a key that does not expire.
const GO_ZERO_TIME_S: i64 = -62_135_596_800;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Hostinfo {
    #[serde(rename = "OS")]
    os: String,
    #[serde(rename = "IPNVersion")]
    version: String,
    #[serde(rename = "RoutableIPs")]
    advertised: Option<Vec<String>>,
    #[serde(rename = "sshHostKeys")]
    ssh_host_keys: Option<Vec<String>>,
}

pub struct ParsedNode {
    /// Without an owner, and with Headscale's spelling of the tags.
    pub node: v1::TakeoverNode,
    /// The routes that Headscale does not serve, each with the reason.
    pub unused_routes: Vec<(String, &'static str)>,
    pub runs_ssh: bool,
}

/// Parses `PREFIX:` and 64 hex digits. The error does not quote the text, which may be a private key.
pub fn parse_key(prefix: &str, text: &str) -> Result<Vec<u8>, String> {
    let digits = text.trim().strip_prefix(prefix).and_then(|rest| rest.strip_prefix(':'));
    let key = digits.and_then(|digits| hex::decode(digits).ok());
    let key = key.filter(|key| key.len() == 32 && key.iter().any(|byte| *byte != 0));
    key.ok_or_else(|| format!("the key is invalid; expected `{prefix}:` and 64 hex digits"))
}

fn parse_json<T: DeserializeOwned + Default>(column: &str, text: &str) -> Result<T, String> {
    if matches!(text, "" | "null") {
        return Ok(T::default());
    }
    serde_json::from_str(text).map_err(|error| format!("its column {column} is invalid: {error}"))
}

fn parse_expiry(text: &str) -> Result<Option<Timestamp>, String> {
    // Some drivers write `DATE TIME OFFSET ZONE`.
    let words: Vec<&str> = text.split_whitespace().take(3).collect();
    let moment = match words[..] {
        [] => return Ok(None),
        [date, time, offset] => format!("{date} {time}{offset}"),
        _ => text.to_owned(),
    };
    let expiry: Timestamp = serde_json::from_value(moment.into())
        .map_err(|_| format!("its expiry {text:?} is not a time with an offset"))?;
    Ok((expiry.seconds != GO_ZERO_TIME_S)
        .then_some(Timestamp { seconds: expiry.seconds.max(1), nanos: 0 }))
}

/// A client chooses these texts.
fn bounded_text(text: &str) -> String {
    let mut text = sanitize_text(text);
    text.truncate(text.floor_char_boundary(TEXT_MAX));
    text
}

pub fn parse_node(row: &database::Node) -> Result<ParsedNode, String> {
    let host: Hostinfo = parse_json("host_info", &row.host_info)?;
    let approved: Vec<String> = parse_json("approved_routes", &row.approved_routes)?;
    let advertised = host.advertised.unwrap_or_default();
    let unapproved = advertised.iter().filter(|route| !approved.contains(route));
    let withdrawn = approved.iter().filter(|route| !advertised.contains(route));
    let unused_routes = unapproved
        .map(|route| (route.clone(), "it is not approved"))
        .chain(withdrawn.map(|route| (route.clone(), "the node does not advertise it")))
        .collect();

    let node = v1::TakeoverNode {
        number: row.id.parse().map_err(|_| format!("its id {:?} is not a number", row.id))?,
        name: name_from_hostname(&row.given_name.replace('.', "-")),
        machine_key: parse_key("mkey", &row.machine_key)?,
        node_key: parse_key("nodekey", &row.node_key)?,
        ipv4: row.ipv4.clone(),
        ipv6: row.ipv6.clone(),
        tags: parse_json("tags", &row.tags)?,
        key_expires_at: parse_expiry(&row.expiry)?,
        routes: approved.into_iter().filter(|route| advertised.contains(route)).collect(),
        os: bounded_text(&host.os),
        version: bounded_text(&host.version),
        ..Default::default()
    };
    Ok(ParsedNode {
        node,
        unused_routes,
        runs_ssh: host.ssh_host_keys.is_some_and(|keys| !keys.is_empty()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_is_read_as_each_database_driver_writes_it() {
        for (text, seconds) in [
            ("", Ok(None)),
            ("0001-01-01 00:00:00+00:00", Ok(None)),
            ("0001-01-01 00:53:28+00:53:28", Ok(None)),
            ("1970-01-01 00:00:00+00:00", Ok(Some(1))),
            ("1970-01-02 01:00:00.123456789+01:00", Ok(Some(86_400))),
            ("1970-01-02 01:00:00.5 +0100 CET m=+1.5", Ok(Some(86_400))),
            ("1970-01-02 00:00:00+00", Ok(Some(86_400))),
            ("1970-01-02T00:00:00Z", Ok(Some(86_400))),
            ("1970-01-02 00:00:00", Err(())),
        ] {
            let found = parse_expiry(text).map(|expiry| expiry.map(|it| it.seconds));
            assert_eq!(found.map_err(drop), seconds, "{text}");
        }
    }
}
