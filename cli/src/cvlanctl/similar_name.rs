//! Suggests the closest match for a mistyped name.

/// Less similar names are not suggested (Jaro-Winkler, from 0 to 1).
const SIMILARITY_MIN: f64 = 0.75;

/// Returns the most similar name, if any is similar enough.
pub fn closest_match<'a>(wanted: &str, names: &'a [String]) -> Option<&'a str> {
    let wanted = wanted.to_lowercase();
    let similarity = |name: &String| strsim::jaro_winkler(&wanted, &name.to_lowercase());
    let scored = names.iter().map(|name| (similarity(name), name));
    let best = scored.max_by(|(one, _), (other, _)| one.total_cmp(other));
    best.filter(|(similarity, _)| *similarity >= SIMILARITY_MIN).map(|(_, name)| name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typo_finds_the_closest_name() {
        let names = ["office", "warehouse", "web-1"].map(str::to_owned);
        for (wanted, found) in [
            ("offcie", Some("office")),
            ("Office", Some("office")),
            ("web1", Some("web-1")),
            ("lab", None),
            ("", None),
        ] {
            assert_eq!(closest_match(wanted, &names), found, "{wanted}");
        }
    }
}
