//! Sentences about custom DNS records and split DNS domains.

use super::parts::{Parts, Rendered, join, named, parts, resource, sentence};
use cvlan_proto::v1::name_event::Kind;

fn subject(id: &str, name: &str, is_domain: bool, cvlan: &str) -> Parts {
    let (noun, kind) = if is_domain { ("DNS domain ", "domain") } else { ("DNS record ", "name") };
    parts![noun, named(kind, id, name), " in ", resource("cvlan", cvlan)]
}

pub(super) fn name(kind: &Kind) -> Rendered {
    match kind {
        Kind::Set(e) => {
            let is_domain = !e.servers.is_empty();
            let subject = subject(&e.name_id, &e.name, is_domain, &e.cvlan_id);
            let nodes = e.node_ids.iter().map(|id| parts![resource("node", id)]);
            let addresses = e.addresses.iter().chain(&e.servers).map(|text| parts![text.as_str()]);
            let list = join(nodes.chain(addresses), ", ");
            let data = match (list.is_empty(), is_domain) {
                (true, _) => parts![", without targets"],
                (false, true) => parts![", forwarded to ", list],
                (false, false) => parts![", pointing to ", list],
            };
            if e.created {
                sentence!(Add, subject, " added", data)
            } else {
                sentence!(Change, subject, " updated", data)
            }
        }
        Kind::Deleted(e) => {
            sentence!(Remove, subject(&e.name_id, &e.name, e.domain, &e.cvlan_id), " deleted")
        }
        Kind::Challenged(e) => {
            let record = named("name", &e.name_id, &e.name);
            sentence!(
                Quiet,
                "node ",
                resource("node", &e.node_id),
                " published a certificate challenge for ",
                record
            )
        }
    }
}
