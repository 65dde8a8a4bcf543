//! Writes ACL entries. The first match decides.
//!
//! A packet first passes the policy loopback's output list, which enforces the rules. The input
//! list then creates a session, with which replies skip the output list. An initiator's own session
//! never lets it skip that list, so a revocation stops its next packet.
//!
//! TCP needs no sessions, because only a SYN opens a connection. It thus survives failovers.

use super::addresses::{AddressPlan, matchable};
use super::grants::{Grant, PortRange, Service};
use super::{ENTRIES_MAX, RulesError};
use crate::vpp::prefix;
use cvlan_vpp_plan::Acls;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use vpp_api_client::acl::AclAction::{self, Deny, Permit, PermitReflect};
use vpp_api_client::acl::{AclRule, IpProto};

pub(in crate::vpp) const ANY: PortRange = (0, u16::MAX);
/// No service has port 0, and VPP ignores the ports of an entry for non-initial fragments.
pub(in crate::vpp) const FRAGMENTS: PortRange = (0, 0);
const SERVICE_PORTS: PortRange = (0, 32_767);
const EPHEMERAL_PORTS: PortRange = (32_768, u16::MAX);
/// IKE's UDP port, and the one for NAT traversal (RFC 7296, section 2.23).
pub(in crate::vpp) const IKE_PORTS: [u16; 2] = [500, NAT_T_PORT];
pub(in crate::vpp) const NAT_T_PORT: u16 = 4500;
pub(super) const SYN: u8 = 0x02;
pub(super) const ACK: u8 = 0x10;

/// A compact list has exact replies for grants with up to this many pairs of prefixes.
const EXACT_PAIRS_MAX: usize = 64;

/// Both forms open the same ports.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// About four entries for each pair of prefixes.
    Exact,
    /// About one. The stateless replies of large grants may go to any address, and ICMP gets only
    /// the remaining capacity, small grants first.
    Compact,
}

/// The parts of the output list, then those of the input list, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Section {
    Allowed,
    TcpReplies,
    OtherProtocols,
    Sessions,
    OtherSessions,
    Untracked,
}

/// The numbers of one address family.
struct Family {
    everything: IpNet,
    icmp: IpProto,
    /// The types of errors that pass, which path MTU discovery needs.
    errors: PortRange,
    echo_request: u16,
}

impl Family {
    fn both() -> [Self; 2] {
        [
            Self {
                everything: Ipv4Net::default().into(),
                icmp: IpProto::ICMP,
                errors: (3, 3),
                echo_request: 8,
            },
            Self {
                everything: Ipv6Net::default().into(),
                icmp: IpProto::ICMP6,
                errors: (1, 4),
                echo_request: 128,
            },
        ]
    }

    fn select(&self, prefixes: &[IpNet]) -> Vec<IpNet> {
        prefixes.iter().copied().filter(|net| self.everything.contains(net)).collect()
    }

    /// The entries for all addresses with which the sections begin.
    fn preambles(&self) -> [(Section, AclRule); 12] {
        let syn = |rule| AclRule { tcp_flags_mask: SYN | ACK, tcp_flags_value: SYN, ..rule };
        let echo = self.echo_request;
        [
            // A later fragment could supply other TCP flags (RFC 1858).
            (Section::Allowed, entry(Deny, IpProto::TCP, FRAGMENTS, FRAGMENTS)),
            (Section::TcpReplies, syn(entry(Deny, IpProto::TCP, ANY, ANY))),
            // The client of a revoked connection must not pass as a server of the opposite direction.
            (Section::TcpReplies, entry(Deny, IpProto::TCP, EPHEMERAL_PORTS, SERVICE_PORTS)),
            (Section::OtherProtocols, entry(Deny, IpProto::TCP, ANY, ANY)),
            (Section::OtherProtocols, entry(Deny, IpProto::UDP, ANY, ANY)),
            // Real replies from an ephemeral port to a service port therefore need a session.
            (
                Section::Sessions,
                syn(entry(PermitReflect, IpProto::TCP, SERVICE_PORTS, EPHEMERAL_PORTS)),
            ),
            (Section::Sessions, entry(Permit, IpProto::TCP, ANY, ANY)),
            (Section::Sessions, entry(PermitReflect, self.icmp, (echo, echo), ANY)),
            // One entry of the output list spans errors, echo requests, and these types between them.
            (Section::Sessions, entry(Deny, self.icmp, (self.errors.1 + 1, echo - 1), ANY)),
            (Section::Sessions, entry(Permit, self.icmp, ANY, ANY)),
            (Section::OtherSessions, entry(Permit, IpProto::UDP, ANY, ANY)),
            (Section::Untracked, entry(Permit, IpProto::ANY, ANY, ANY)),
        ]
    }

    /// The entries from the initiator of a service to its responder.
    fn requests(&self, service: Service) -> Vec<(Section, AclRule)> {
        match service {
            Service::Tcp(ports) => {
                vec![(Section::Allowed, entry(Permit, IpProto::TCP, ANY, ports))]
            }
            Service::Udp(ports) => vec![
                (Section::Allowed, entry(Permit, IpProto::UDP, ANY, ports)),
                (Section::Sessions, entry(PermitReflect, IpProto::UDP, ANY, ports)),
            ],
            Service::Icmp => {
                let types = (self.errors.0, self.echo_request);
                vec![(Section::Allowed, entry(Permit, self.icmp, types, ANY))]
            }
            Service::OtherProtocols { is_ipv6 } if is_ipv6 == self.everything.addr().is_ipv6() => {
                vec![
                    (Section::OtherProtocols, entry(Permit, IpProto::ANY, ANY, ANY)),
                    (Section::OtherSessions, entry(PermitReflect, IpProto::ANY, ANY, ANY)),
                ]
            }
            Service::OtherProtocols { .. } | Service::UdpFragments => Vec::new(),
        }
    }

    /// The entry for replies that have no session.
    fn reply(&self, service: Service) -> Option<(Section, AclRule)> {
        match service {
            Service::Tcp(ports) => {
                Some((Section::TcpReplies, entry(Permit, IpProto::TCP, ports, ANY)))
            }
            Service::UdpFragments => {
                Some((Section::Allowed, entry(Permit, IpProto::UDP, FRAGMENTS, FRAGMENTS)))
            }
            Service::Icmp => Some((Section::Allowed, entry(Permit, self.icmp, self.errors, ANY))),
            Service::Udp(_) | Service::OtherProtocols { .. } => None,
        }
    }
}

/// An entry for all IPv4 addresses.
pub(in crate::vpp) fn entry(
    action: AclAction,
    proto: IpProto,
    from: PortRange,
    to: PortRange,
) -> AclRule {
    AclRule {
        is_permit: action,
        proto,
        srcport_or_icmptype_first: from.0,
        srcport_or_icmptype_last: from.1,
        dstport_or_icmpcode_first: to.0,
        dstport_or_icmpcode_last: to.1,
        ..AclRule::default()
    }
}

pub(in crate::vpp) fn between(rule: AclRule, from: IpNet, to: IpNet) -> AclRule {
    AclRule { src_prefix: prefix(from), dst_prefix: prefix(to), ..rule }
}

struct Lists {
    sections: BTreeMap<Section, Vec<AclRule>>,
    /// The number of entries that may still be added.
    capacity: usize,
}

impl Lists {
    fn new(capacity: usize) -> Self {
        Self { sections: BTreeMap::new(), capacity }
    }

    fn append_grant(
        &mut self,
        service: Service,
        sources: &[IpNet],
        destinations: &[IpNet],
        form: Form,
    ) -> Result<(), RulesError> {
        for family in Family::both() {
            let mut sources = family.select(sources);
            let destinations = family.select(destinations);
            self.append(family.requests(service), &sources, &destinations)?;

            if form == Form::Compact
                && sources.len() > 1
                && sources.len() * destinations.len() > EXACT_PAIRS_MAX
            {
                sources = vec![family.everything];
            }
            self.append(family.reply(service), &destinations, &sources)?;
        }
        Ok(())
    }

    /// Appends each entry for every pair of prefixes.
    fn append(
        &mut self,
        entries: impl IntoIterator<Item = (Section, AclRule)>,
        sources: &[IpNet],
        destinations: &[IpNet],
    ) -> Result<(), RulesError> {
        for (section, rule) in entries {
            let pairs = sources.len() * destinations.len();
            self.capacity = self.capacity.checked_sub(pairs).ok_or(RulesError::TooLarge)?;
            let section = self.sections.entry(section).or_default();
            for from in sources {
                section.extend(destinations.iter().map(|to| between(rule, *from, *to)));
            }
        }
        Ok(())
    }
}

/// Returns the lists of the policy loopback.
pub(super) fn policy(
    plan: &AddressPlan,
    grants: &[Grant],
    form: Form,
    capacity: usize,
) -> Result<Acls, RulesError> {
    let mut lists = Lists::new(capacity);
    let permit = entry(Permit, IpProto::ANY, ANY, ANY);
    let exemption = [(Section::Allowed, permit), (Section::Sessions, permit)];
    for family in Family::both() {
        let everything = [family.everything];
        let exempt = family.select(&plan.exempt);
        lists.append(exemption, &exempt, &everything)?;
        lists.append(exemption, &everything, &exempt)?;
        lists.append(family.preambles(), &everything, &everything)?;
    }

    let mut covers = BTreeMap::new();
    let mut cover =
        |classes| Rc::clone(covers.entry(classes).or_insert_with(|| Rc::new(plan.cover(classes))));
    let covered = grants
        .iter()
        .map(|grant| (grant.service, cover(&grant.sources), cover(&grant.destinations)));
    let mut covered: Vec<_> = covered.collect();
    covered.sort_by_key(|(service, from, to)| {
        (*service == Service::Icmp).then(|| from.len() * to.len())
    });

    for (service, sources, destinations) in covered {
        let appended = lists.append_grant(service, &sources, &destinations, form);
        if (form, service) != (Form::Compact, Service::Icmp) {
            appended?;
        }
    }

    let input = lists.sections.split_off(&Section::Sessions).into_values().flatten().collect();
    Ok(Acls { input, output: lists.sections.into_values().flatten().collect() })
}

/// Returns a list that passes everything, except that these hosts reach only the gateway.
pub(super) fn isolation(plan: &AddressPlan, hosts: &[IpAddr]) -> Result<Acls, RulesError> {
    let hosts: Vec<IpNet> = hosts.iter().copied().map(IpNet::from).collect();
    let all_traffic = |action| [(Section::Allowed, entry(action, IpProto::ANY, ANY, ANY))];
    let mut lists = Lists::new(ENTRIES_MAX);
    for family in Family::both() {
        let everything = [family.everything];
        for (action, prefixes) in
            [(Permit, family.select(&plan.exempt)), (Deny, family.select(&hosts))]
        {
            lists.append(all_traffic(action), &prefixes, &everything)?;
            lists.append(all_traffic(action), &everything, &prefixes)?;
        }
        lists.append(all_traffic(Permit), &everything, &everything)?;
    }
    Ok(Acls { output: lists.sections.into_values().flatten().collect(), ..Acls::default() })
}

/// Denies IKE from `strangers`, which are among `sources`.
pub(in crate::vpp) fn deny_ike(
    sources: IpNet,
    strangers: &[IpNet],
    destination: IpNet,
) -> Vec<AclRule> {
    // A non-initial fragment of any UDP packet would match the denies. Alone it has no effect.
    let fragments = entry(Permit, IpProto::UDP, FRAGMENTS, FRAGMENTS);
    let mut entries = vec![between(fragments, sources, destination)];
    for port in IKE_PORTS {
        let deny = entry(Deny, IpProto::UDP, ANY, (port, port));
        entries.extend(strangers.iter().map(|source| between(deny, *source, destination)));
    }
    entries
}

/// The source check of a site's tunnel. Its hosts use the IKE ports only with peers, because any other address may be VPP's.
pub(super) fn site_check(plan: &AddressPlan, sources: &[IpNet]) -> Acls {
    let [ipv4, _] = Family::both();
    let permit = entry(Permit, IpProto::ANY, ANY, ANY);
    let mut input = Vec::new();
    for from in ipv4.select(&matchable(sources)) {
        input.extend(
            ipv4.select(&plan.exempt).into_iter().flat_map(|own| deny_ike(from, &[from], own)),
        );
        input.extend(
            ipv4.select(&plan.ranges).into_iter().map(|range| between(permit, from, range)),
        );
        input.extend(deny_ike(from, &[from], ipv4.everything));
    }
    input.extend(source_check(sources).input.iter());
    Acls { input: input.into(), ..Acls::default() }
}

/// Returns an input list that passes only these source addresses.
pub(super) fn source_check(sources: &[IpNet]) -> Acls {
    let sources = matchable(sources);
    let permit = entry(Permit, IpProto::ANY, ANY, ANY);
    let permits = Family::both().into_iter().flat_map(|family| {
        family
            .select(&sources)
            .into_iter()
            .map(move |from| between(permit, from, family.everything))
    });
    // An empty list would not be bound.
    let input = permits.chain([entry(Deny, IpProto::ANY, ANY, ANY)]).collect();
    Acls { input, ..Acls::default() }
}
