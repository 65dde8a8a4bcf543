//! Writes an allow list as the client's packet filter.

use crate::response::{FilterRule, NetPortRange, PortRange};
use cvlan_core::policy::allow_list::{AllowList, AllowRule};
use cvlan_core::policy::port::Port;

const TCP: u8 = 6;
const UDP: u8 = 17;

pub(crate) fn packet_filter(list: &AllowList) -> Vec<FilterRule> {
    let mut filter = Vec::new();
    for rule in &list.rules {
        filter.extend(filter_rule(rule, vec![TCP], rule.ports.tcp()));
        filter.extend(filter_rule(rule, vec![UDP], rule.ports.udp()));

        if rule.ports.contains(Port::Other) {
            // The client uses 0 and 255 internally. It matches a protocol without ports only by the full range.
            let others = (1..u8::MAX).filter(|protocol| ![TCP, UDP].contains(protocol));
            filter.extend(filter_rule(rule, others.collect(), &[(0, u16::MAX)]));
        }
    }
    filter
}

fn filter_rule(rule: &AllowRule, ip_proto: Vec<u8>, ports: &[(u16, u16)]) -> Option<FilterRule> {
    let mut dst_ports = Vec::new();
    for &ip in &rule.destinations {
        dst_ports.extend(
            ports
                .iter()
                .map(|&(first, last)| NetPortRange { ip, ports: PortRange { first, last } }),
        );
    }

    (!dst_ports.is_empty()).then(|| FilterRule {
        src_ips: rule.sources.to_vec(),
        dst_ports,
        ip_proto,
    })
}
