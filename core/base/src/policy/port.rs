//! Sets of ports: what a rule opens or closes, and what is open between two machines.

use std::fmt;

/// First and last port.
type Range = (u16, u16);

/// All valid ports; port 0 is unused.
const ALL_PORTS: Range = (1, u16::MAX);

/// The protocol and destination port of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Port {
    Tcp(u16),
    Udp(u16),
    /// All other protocols.
    Other,
}

/// Formats it in rule syntax.
impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(port) => write!(f, "tcp/{port}"),
            Self::Udp(port) => write!(f, "udp/{port}"),
            Self::Other => f.write_str("ping or another protocol"),
        }
    }
}

/// A set of TCP and UDP ports, with one flag for all other protocols. Ranges are sorted and never
/// adjacent.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ports {
    tcp: Vec<Range>,
    udp: Vec<Range>,
    others: bool,
}

impl Ports {
    /// All ports and protocols.
    pub fn all() -> Self {
        Self { tcp: vec![ALL_PORTS], udp: vec![ALL_PORTS], others: true }
    }

    /// Parses `all`, `tcp`, `udp`, `tcp/443` and `udp/1000-1010`. A bare port or range means TCP.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text == "all" {
            return Ok(Self::all());
        }
        if let Some(range) = parse_range(text) {
            return Ok(Self { tcp: vec![range], ..Self::default() });
        }
        let (protocol, numbers) = text.split_once('/').unwrap_or((text, ""));
        let range = match numbers {
            "" if protocol == text => Some(ALL_PORTS),
            numbers => parse_range(numbers),
        };
        match (protocol, range) {
            ("tcp", Some(range)) => Ok(Self { tcp: vec![range], ..Self::default() }),
            ("udp", Some(range)) => Ok(Self { udp: vec![range], ..Self::default() }),
            _ => Err(format!("{text:?} is not a valid port; {}", port_hint(protocol, numbers))),
        }
    }

    /// Validates a port and returns it with its protocol, because earlier versions cannot read a
    /// bare port in the log.
    pub fn qualify(text: &str) -> Result<String, String> {
        Self::parse(text)?;
        Ok(if parse_range(text).is_some() { format!("tcp/{text}") } else { text.to_owned() })
    }

    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The first and last port of each TCP range.
    pub fn tcp(&self) -> &[Range] {
        &self.tcp
    }

    /// The first and last port of each UDP range.
    pub fn udp(&self) -> &[Range] {
        &self.udp
    }

    pub fn contains(&self, port: Port) -> bool {
        let within = |ranges: &[Range], port: u16| {
            ranges.iter().any(|(first, last)| (*first..=*last).contains(&port))
        };
        match port {
            Port::Tcp(port) => within(&self.tcp, port),
            Port::Udp(port) => within(&self.udp, port),
            Port::Other => self.others,
        }
    }

    /// The first port of each range.
    pub(crate) fn range_starts(&self) -> impl Iterator<Item = Port> {
        let tcp = self.tcp.iter().map(|(first, _)| Port::Tcp(*first));
        let udp = self.udp.iter().map(|(first, _)| Port::Udp(*first));
        tcp.chain(udp).chain(self.others.then_some(Port::Other))
    }

    /// The port just after each range.
    pub(crate) fn ports_after_ranges(&self) -> impl Iterator<Item = Port> {
        let tcp = self.tcp.iter().filter_map(|(_, last)| last.checked_add(1)).map(Port::Tcp);
        tcp.chain(self.udp.iter().filter_map(|(_, last)| last.checked_add(1)).map(Port::Udp))
    }

    /// Adds the ports of another set.
    pub fn add(&mut self, more: &Self) {
        self.tcp = union(&self.tcp, &more.tcp);
        self.udp = union(&self.udp, &more.udp);
        self.others |= more.others;
    }

    /// The set difference.
    pub fn without(&self, less: &Self) -> Self {
        Self {
            tcp: difference(&self.tcp, &less.tcp),
            udp: difference(&self.udp, &less.udp),
            others: self.others && !less.others,
        }
    }

    /// Returns true if the sets intersect.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.without(other) != *self
    }

    /// Returns true if this set is a superset of the other.
    pub fn covers(&self, other: &Self) -> bool {
        other.without(self).is_empty()
    }
}

/// `tcp/80, tcp/443, udp/1000-1010`; `all`; `all but tcp/22`; `nothing`.
impl fmt::Display for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let closed = Self::all().without(self);
        if closed.is_empty() {
            return f.write_str("all");
        }
        if self.is_empty() {
            return f.write_str("nothing");
        }
        let (before, listed) = if self.others { ("all but ", &closed) } else { ("", self) };
        let ranges = |protocol: &'static str, ranges: &[Range]| -> Vec<String> {
            let text = |(first, last): &Range| match (*first, *last) {
                ALL_PORTS => protocol.to_owned(),
                (first, last) if first == last => format!("{protocol}/{first}"),
                (first, last) => format!("{protocol}/{first}-{last}"),
            };
            ranges.iter().map(text).collect()
        };
        let all = [ranges("tcp", &listed.tcp), ranges("udp", &listed.udp)].concat();
        write!(f, "{before}{}", all.join(", "))
    }
}

/// `443` or `8000-8010`.
fn parse_range(text: &str) -> Option<Range> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let port = |text: &str| text.parse::<u16>().ok().filter(|port| *port > 0);
    let range = (port(first)?, port(last)?);
    (range.0 <= range.1).then_some(range)
}

/// Suggests a correction for an invalid port.
fn port_hint(protocol: &str, numbers: &str) -> String {
    match (parse_range(protocol).is_some(), numbers) {
        (true, "tcp" | "udp") => format!("use {numbers}/{protocol}"),
        _ if matches!(protocol, "icmp" | "icmpv6" | "ping") => {
            "ping is allowed whenever any port is; use a port such as tcp/443, or all".to_owned()
        }
        _ => "use a service name, tcp/443, udp/1000-1010, tcp, udp or all".to_owned(),
    }
}

fn union(one: &[Range], other: &[Range]) -> Vec<Range> {
    let mut all = [one, other].concat();
    all.sort_unstable();
    let mut merged: Vec<Range> = Vec::with_capacity(all.len());
    for (first, last) in all {
        match merged.last_mut() {
            Some(before) if first <= before.1.saturating_add(1) => before.1 = before.1.max(last),
            _ => merged.push((first, last)),
        }
    }
    merged
}

fn difference(from: &[Range], less: &[Range]) -> Vec<Range> {
    let mut left = Vec::new();
    for &(first, last) in from {
        let later = less.iter().skip(less.partition_point(|cut| cut.1 < first));
        // The first port that no cut has reached; `None` beyond the highest port.
        let mut next = Some(first);
        for cut in later.take_while(|cut| cut.0 <= last) {
            left.extend(next.filter(|next| *next < cut.0).map(|next| (next, cut.0 - 1)));
            next = cut.1.checked_add(1);
        }
        left.extend(next.filter(|next| *next <= last).map(|next| (next, last)));
    }
    left
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    fn ports(texts: &[&str]) -> Ports {
        let mut all = Ports::default();
        texts.iter().for_each(|text| all.add(&Ports::parse(text).unwrap()));
        all
    }

    #[test]
    fn texts() {
        for (texts, shown) in [
            (&["all"][..], "all"),
            (&[], "nothing"),
            (&["tcp/443"], "tcp/443"),
            (&["443", "8000-8010"], "tcp/443, tcp/8000-8010"),
            (&["udp/53", "tcp/53", "tcp/80-90"], "tcp/53, tcp/80-90, udp/53"),
            (&["tcp/80", "tcp/81", "tcp/79-80"], "tcp/79-81"),
            (&["tcp", "tcp/5"], "tcp"),
            (&["tcp", "udp"], "tcp, udp"),
            (&["tcp/1-65535"], "tcp"),
        ] {
            assert_eq!(ports(texts).to_string(), shown, "{texts:?}");
        }
        let closed = ports(&["tcp/22", "udp"]);
        assert_eq!(ports(&["all"]).without(&closed).to_string(), "all but tcp/22, udp");
    }

    #[test]
    fn invalid_port_is_rejected_with_a_hint() {
        for (text, hint) in [
            ("0", "tcp/443"),
            ("65536", "tcp/443"),
            ("443/tcp", "use tcp/443"),
            ("tcp/0", "tcp/443"),
            ("tcp/", "tcp/443"),
            ("tcp/65536", "tcp/443"),
            ("tcp/90-80", "tcp/443"),
            ("icmp", "tcp/443"),
            ("icmp", "ping is allowed"),
            ("", "tcp/443"),
        ] {
            let error = Ports::parse(text).unwrap_err();
            let begins = format!("{text:?} is not a valid port; ");
            assert!(error.starts_with(&begins) && error.contains(hint), "{text}: {error}");
        }
    }

    #[test]
    fn set_operations_match_per_port_membership() {
        let mut rng = Rng(1);
        let mut some = || {
            let mut all = Ports::default();
            for _ in 0..rng.below(4) {
                let (first, more) = (1 + rng.below(20), rng.below(6));
                let text = if rng.one_in(9) {
                    "all".to_owned()
                } else {
                    format!("tcp/{first}-{}", first + more)
                };
                all.add(&Ports::parse(&text).unwrap());
            }
            all
        };
        let contains = |ports: &Ports, port: u16| ports.contains(Port::Tcp(port));
        for _ in 0..500 {
            let (one, other) = (some(), some());
            let mut both = one.clone();
            both.add(&other);
            let rest = one.without(&other);
            for port in 0..32 {
                let (a, b) = (contains(&one, port), contains(&other, port));
                assert_eq!(contains(&both, port), a || b, "{one} and {other}: {port}");
                assert_eq!(contains(&rest, port), a && !b, "{one} without {other}: {port}");
            }
            let gaps = |ranges: &[Range]| ranges.windows(2).all(|two| two[0].1 + 1 < two[1].0);
            assert!(gaps(&both.tcp) && gaps(&rest.tcp), "{both:?} {rest:?}");
            assert_eq!(one.overlaps(&other), other.overlaps(&one), "{one} and {other}");
            assert_eq!(one.covers(&other), other.without(&one).is_empty());
        }
    }
}
