//! Content negotiation and conditional requests (RFC 9110).

use cvlan_core::id::CvlanId;
use cvlan_core::released_text::SSH_NOT_SHOWN;
use cvlan_core::rules::EDITS_LEVEL;
use cvlan_core::sync::FEATURES;
use cvlan_describe::document::carrier::pack_rules;
use cvlan_proto::v1::{NodeCreateRequest, Policy, PolicyPreview, PolicyTestResult};
use cvlan_runtime::base::problem::Problem;
use http::{HeaderMap, HeaderName, StatusCode, header};

/// Returns the weight that `Accept` or `Accept-Encoding` gives to this name; 0 if it is not listed.
fn weight(headers: &HeaderMap, header: &HeaderName, wanted: &str) -> f32 {
    let lines = headers.get_all(header).iter().filter_map(|line| line.to_str().ok());
    let ranges = lines.flat_map(|line| line.split(','));
    let found = ranges.filter_map(|range| {
        let mut parts = range.split(';').map(str::trim);
        parts.next().filter(|name| name.eq_ignore_ascii_case(wanted))?;
        let weight = parts.find_map(|part| {
            let (name, value) = part.split_once('=')?;
            name.trim().eq_ignore_ascii_case("q").then(|| value.trim().parse::<f32>().ok())?
        });
        Some(weight.unwrap_or(1.0))
    });
    found.fold(0.0, f32::max)
}

/// Returns true if the caller accepts gzip responses.
pub fn accepts_gzip(headers: &HeaderMap) -> bool {
    weight(headers, &header::ACCEPT_ENCODING, "gzip") > 0.0
}

/// Returns the offered media type with the highest weight in `Accept`; ties go to the first in
/// `offered`. Returns `None` if `Accept` names none of them, or has only wildcards.
pub fn preferred<'a>(headers: &HeaderMap, offered: &[&'a str]) -> Option<&'a str> {
    let mut best = None;
    for kind in offered {
        let weight = weight(headers, &header::ACCEPT, kind);
        if weight > best.map_or(0.0, |(_, weight)| weight) {
            best = Some((*kind, weight));
        }
    }
    best.map(|(kind, _)| kind)
}

/// cvlanctl 0.1, which may predate gateways. The device configuration that it prints lists all
/// machines as peers, so they must reach the device directly. Builds of 0.1 that support gateways
/// send the CVLAN as typed; the others always send its id.
const FIRST_CVLANCTL: &str = "cvlanctl/0.1.0";

fn is_first_cvlanctl(headers: &HeaderMap) -> bool {
    headers.get(header::USER_AGENT).is_some_and(|agent| agent == FIRST_CVLANCTL)
}

/// Returns the highest feature level of events that the caller can read as JSON. cvlanctl 0.1
/// reports a whole export as forged if it has an unknown field.
pub fn event_level_max(headers: &HeaderMap) -> u32 {
    if is_first_cvlanctl(headers) { EDITS_LEVEL } else { u32::MAX }
}

/// Makes new devices bypass the gateway by default, if the caller predates gateways.
pub fn apply_legacy_device_defaults<'d>(
    headers: &HeaderMap,
    devices: impl IntoIterator<Item = &'d mut NodeCreateRequest>,
) {
    if !is_first_cvlanctl(headers) {
        return;
    }
    for device in devices {
        if device.cvlan.parse::<CvlanId>().is_ok() {
            device.through_gateway.get_or_insert(false);
        }
    }
}

/// The feature of a cvlanctl that reads `disabled` and `description` in rules.
pub const DISABLED_RULES: &str = "disabled-rules";

/// Returns false only for a cvlanctl that does not announce the feature.
pub fn knows_feature(headers: &HeaderMap, wanted: &str) -> bool {
    headers.get(header::USER_AGENT).is_none_or(|agent| !agent.as_bytes().starts_with(b"cvlanctl/"))
        || announces_feature(headers, wanted)
}

pub fn announces_feature(headers: &HeaderMap, wanted: &str) -> bool {
    let features = headers.get(FEATURES).and_then(|it| it.to_str().ok()).unwrap_or_default();
    features.split(',').any(|feature| feature.trim() == wanted)
}

/// An older cvlanctl rejects a plan or a diff whose preview has an unknown field. Changed logins become a warning.
pub fn omit_ssh_fields(preview: &mut PolicyPreview) {
    show_accounts_as_ports(&mut preview.tests);
    if let Some(ssh) = preview.ssh.take() {
        let mut warnings = Vec::from(preview.warnings.take().unwrap_or_default());
        warnings.push(format!("SSH access changes too (pairs of nodes that gain: {}, that lose: {}); upgrade cvlanctl to list them", ssh.pairs_gaining, ssh.pairs_losing));
        preview.warnings = Some(warnings.into());
    }
}

/// Keeps the results of SSH tests, so that a failure stays visible.
fn show_accounts_as_ports(results: &mut [PolicyTestResult]) {
    for test in results.iter_mut().filter_map(|result| result.test.as_mut()) {
        test.ports.extend(test.ssh.take().map(|account| format!("ssh {account}")));
    }
}

/// Omits the sections that an older cvlanctl would print, and then reject in `policy apply`. Its
/// request lacks them, so they remain unchanged.
pub fn policy_for_client(headers: &HeaderMap, mut policy: Policy) -> Policy {
    let knows = |wanted| knows_feature(headers, wanted);
    if !knows("approvers") && policy.auto_approvers.take().is_some() {
        let warning = "the policy has `autoApprovers`, which this cvlanctl neither shows nor changes; \
             upgrade cvlanctl";
        policy.warnings.push(warning.to_owned());
    }
    if !knows("ssh") && (policy.ssh.is_some() || policy.tests.iter().any(|it| it.ssh.is_some())) {
        policy.ssh = None;
        policy.tests.retain(|test| test.ssh.is_none());
        policy.warnings.push(format!("the policy has {SSH_NOT_SHOWN}; upgrade it"));
    }
    if !knows(DISABLED_RULES) {
        pack_rules(&mut policy.rules, &mut policy.ssh);
    }
    if knows("subnets") {
        return policy;
    }
    if policy.subnets.is_some() || policy.routers.is_some() {
        let warning = "the policy has `subnets` or `routers`, which this cvlanctl neither shows nor \
             changes; upgrade cvlanctl";
        policy.warnings.push(warning.to_owned());
    }
    if policy.tag_owners.take().is_some() {
        let warning = "the policy has `tagOwners`, which this cvlanctl neither shows nor changes; upgrade \
             cvlanctl";
        policy.warnings.push(warning.to_owned());
    }
    Policy { subnets: None, routers: None, routers_named: None, failing_tests: None, ..policy }
}

/// An entity tag: `"42"`, or `W/"42"`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Tag {
    text: String,
    weak: bool,
}

/// The value of `If-Match` or `If-None-Match`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    /// `*`: matches any existing resource.
    any: bool,
    tags: Vec<Tag>,
}

impl Condition {
    /// Parses one of the two headers. An unquoted number is accepted as a tag, as in earlier
    /// versions of the API.
    pub fn read(headers: &HeaderMap, name: HeaderName) -> Result<Option<Self>, Problem> {
        let invalid = || {
            let detail =
                format!("{name} must contain ETags returned by this API, such as \"42\", or *");
            Problem::invalid("if_match_invalid", detail)
        };
        let mut condition = Self { any: false, tags: Vec::new() };
        for line in headers.get_all(&name) {
            let mut rest = line.to_str().map_err(|_| invalid())?.trim();
            while !rest.is_empty() {
                let (tag, tail) = parse_tag(rest).ok_or_else(invalid)?;
                match tag {
                    Some(tag) => condition.tags.push(tag),
                    None => condition.any = true,
                }
                let tail = tail.trim_start();
                rest = match tail.strip_prefix(',') {
                    Some(next) => next.trim_start_matches([',', ' ', '\t']),
                    None if tail.is_empty() => tail,
                    None => return Err(invalid()),
                };
            }
        }
        match headers.contains_key(&name) {
            false => Ok(None),
            true if condition.any != condition.tags.is_empty() => Err(invalid()),
            true => Ok(Some(condition)),
        }
    }

    /// Returns the revision if `If-Match` names exactly one. The log then compares it atomically
    /// with the write.
    pub fn single(&self) -> Option<u64> {
        match self.tags.as_slice() {
            [Tag { text, weak: false }] => text.parse().ok(),
            _ => None,
        }
    }

    /// Returns true for `*`.
    pub fn is_any(&self) -> bool {
        self.any
    }

    /// `If-Match`: weak tags match nothing (RFC 9110, section 8.8.3.2).
    pub fn matches_strongly(&self, etag: &str) -> bool {
        self.any || self.tags.iter().any(|tag| !tag.weak && tag.text == etag)
    }

    /// `If-None-Match`.
    pub fn matches_weakly(&self, etag: &str) -> bool {
        self.any || self.tags.iter().any(|tag| tag.text == etag)
    }
}

/// Parses the first tag of a list (`None` for `*`), and returns it with the rest.
fn parse_tag(text: &str) -> Option<(Option<Tag>, &str)> {
    if let Some(rest) = text.strip_prefix('*') {
        return Some((None, rest));
    }
    let (weak, quoted) = match text.strip_prefix("W/") {
        Some(rest) => (true, rest),
        None => (false, text),
    };
    if let Some(rest) = quoted.strip_prefix('"') {
        let (tag, rest) = rest.split_once('"')?;
        return Some((Some(Tag { text: tag.to_owned(), weak }), rest));
    }
    let digits = quoted.len() - quoted.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let (number, rest) = quoted.split_at(digits);
    (!weak && digits > 0).then(|| (Some(Tag { text: number.to_owned(), weak }), rest))
}

/// Returns a response's `ETag` without its quotes.
pub fn etag_of(headers: &HeaderMap) -> Option<&str> {
    headers.get(header::ETAG)?.to_str().ok().map(|tag| tag.trim_matches('"'))
}

/// Returns the 412 problem, with the same code as the log's.
pub fn precondition_failed() -> Problem {
    let detail = "the resource's ETag does not meet the condition in If-Match or If-None-Match; read it \
         again";
    Problem::new(StatusCode::PRECONDITION_FAILED, "revision_mismatch", detail)
}

#[cfg(test)]
mod tests {
    use crate::http::negotiation::*;

    fn with(name: HeaderName, lines: &[&str]) -> HeaderMap {
        lines.iter().map(|line| (name.clone(), line.parse().unwrap())).collect()
    }

    #[test]
    fn media_type_with_the_highest_weight_is_chosen() {
        let offered = ["text/event-stream", "application/json"];
        for (lines, chosen) in [
            (&[][..], None),
            (&["*/*"], None),
            (&["text/event-stream"], Some(offered[0])),
            (&["Text/Event-Stream; charset=utf-8"], Some(offered[0])),
            (&["text/event-stream;q=0"], None),
            (&["application/json, text/event-stream"], Some(offered[0])),
            (&["application/json, text/event-stream;q=0.5"], Some(offered[1])),
            (&["text/html", "application/json ; q = 0.1"], Some(offered[1])),
            (&["application/jsonp"], None),
        ] {
            assert_eq!(preferred(&with(header::ACCEPT, lines), &offered), chosen, "{lines:?}");
        }
    }

    #[test]
    fn devices_of_the_first_cvlanctl_are_reached_directly() {
        let id = "11111111-1111-4111-8111-111111111111";
        for (agent, cvlan, asked, wanted) in [
            ("cvlanctl/0.1.0", id, None, Some(false)),
            ("cvlanctl/0.1.0", id, Some(true), Some(true)),
            ("cvlanctl/0.1.0", "office", None, None),
            ("cvlanctl/0.2.0", id, None, None),
            ("curl/8", id, None, None),
        ] {
            let (cvlan, through_gateway) = (cvlan.to_owned(), asked);
            let mut device = NodeCreateRequest { cvlan, through_gateway, ..Default::default() };
            apply_legacy_device_defaults(&with(header::USER_AGENT, &[agent]), [&mut device]);
            assert_eq!(device.through_gateway, wanted, "{agent}, {}", device.cvlan);
        }
    }

    #[test]
    fn an_older_cvlanctl_receives_nothing_about_ssh() {
        let policy = r#"{"ssh": {"items": [{}]}, "tests": [{"ssh": "root"}, {}]}"#;
        let policy: Policy = serde_json::from_str(policy).unwrap();
        let shown = |agent| policy_for_client(&with(header::USER_AGENT, &[agent]), policy.clone());
        assert_eq!(shown("curl/8"), policy);
        let older = shown("cvlanctl/0.3.0");
        assert_eq!((older.ssh, &*older.tests, older.warnings.len()), (None, &policy.tests[1..], 1));
    }

    #[test]
    fn an_older_cvlanctl_receives_changed_logins_as_a_warning() {
        let preview = r#"{"ssh": {"pairsGaining": 2}, "tests": [{"test": {"ssh": "root"}}]}"#;
        let mut preview = serde_json::from_str(preview).unwrap();
        omit_ssh_fields(&mut preview);
        let json = serde_json::to_string(&preview).unwrap();
        assert!(
            !json.contains("\"ssh\"") && json.contains("ssh root") && json.contains("gain: 2"),
            "{json}"
        );
    }

    #[test]
    fn conditions() {
        // Header, its single revision, and whether it matches "42" strongly and weakly.
        for (lines, single, strong, weak) in [
            (&["\"42\""][..], Some(42), true, true),
            (&["42"], Some(42), true, true),
            (&["W/\"42\""], None, false, true),
            (&["*"], None, true, true),
            (&["\"1\", \"42\""], None, true, true),
            (&["\"1\"", "\"42\""], None, true, true),
            (&["\"a,42\" , ,W/\"42\""], None, false, true),
            (&["\"other\""], None, false, false),
        ] {
            let read = Condition::read(&with(header::IF_MATCH, lines), header::IF_MATCH);
            let condition = read.unwrap().unwrap();
            assert_eq!(
                (
                    condition.single(),
                    condition.matches_strongly("42"),
                    condition.matches_weakly("42")
                ),
                (single, strong, weak),
                "{lines:?}"
            );
        }
        for bad in ["x", "", "\"42", "\"1\" \"2\"", "*, \"1\"", "W/42"] {
            let read = Condition::read(&with(header::IF_MATCH, &[bad]), header::IF_MATCH);
            assert_eq!(read.unwrap_err().code, "if_match_invalid", "{bad:?}");
        }
        assert_eq!(Condition::read(&HeaderMap::new(), header::IF_MATCH), Ok(None));
    }
}
