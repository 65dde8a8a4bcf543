//! Limits the answers for a DNS-only device, because the gateway's resolvers may serve internal zones.

use crate::names::parse_reverse_name;
use crate::reply::{Query, error};
use cvlan_base::net::internet::is_on_internet;
use domain::base::Message;
use domain::base::iana::{OptRcode, Rtype};
use domain::rdata::{A, Aaaa};
use parking_lot::Mutex;
use std::net::IpAddr;

/// Shared by all servers, because a process belongs to one cluster.
static CONTROLLER_NAMES: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Sets the hosts of the controllers' URLs. A DNS-only device may learn these names and addresses, even if they are private.
pub fn set_controller_names(names: impl IntoIterator<Item = String>) {
    let names = names.into_iter().map(|name| name.trim_end_matches('.').to_ascii_lowercase());
    *CONTROLLER_NAMES.lock() = names.collect();
}

/// Returns the response, or a negative one if the device must not see it.
pub(crate) fn restrict(message: &[u8], response: Vec<u8>) -> Option<Vec<u8>> {
    let Ok(query) = Query::parse(message) else { return error(message, OptRcode::REFUSED) };
    let reverse = parse_reverse_name(&query.name);
    if reverse.is_some_and(|network| is_private(network.addr())) {
        return error(message, OptRcode::NXDOMAIN);
    }

    // Other types do not show whether their zone is internal, and HTTPS records embed addresses.
    let is_address = [Rtype::A, Rtype::AAAA].contains(&query.qtype);
    let is_reverse = reverse.is_some() && query.qtype == Rtype::PTR;
    if !is_address && !is_reverse {
        return error(message, OptRcode::NOERROR);
    }

    // The web UI may have another name for a controller's address.
    let controllers = CONTROLLER_NAMES.lock();
    let is_hidden = |address: IpAddr| {
        is_private(address) && !controllers.iter().any(|host| host.parse() == Ok(address))
    };
    let is_controller = controllers.contains(&query.name);
    let is_public = addresses(&response).is_some_and(|all| !all.into_iter().any(is_hidden));
    if is_controller || is_public { Some(response) } else { error(message, OptRcode::NXDOMAIN) }
}

fn is_private(address: IpAddr) -> bool {
    !is_on_internet(address.to_canonical())
}

/// The addresses in all sections. Returns `None` for a malformed response.
fn addresses(response: &[u8]) -> Option<Vec<IpAddr>> {
    let message = Message::from_slice(response).ok()?;
    let mut all = Vec::new();
    for section in [message.answer(), message.authority(), message.additional()] {
        let records = section.ok()?;
        for record in records.limit_to::<A>() {
            all.push(IpAddr::V4(record.ok()?.data().addr()));
        }
        for record in records.limit_to::<Aaaa>() {
            all.push(IpAddr::V6(record.ok()?.data().addr()));
        }
    }
    Some(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::Lookup;
    use crate::reply::build_query;

    #[test]
    fn only_public_answers_and_controllers_pass() {
        set_controller_names(["Ctl.corp.example.", "10.0.0.9"].map(str::to_owned));
        let at = |address: &str| Lookup::Addresses(vec![address.parse().unwrap()]);
        let named = || Lookup::Ptr("db.corp.example".to_owned());

        for (name, qtype, found, passes) in [
            ("www.example", Rtype::A, at("198.51.100.1"), true),
            ("ctl.corp.example", Rtype::A, at("10.0.0.1"), true),
            ("login.corp.example", Rtype::A, at("10.0.0.9"), true),
            ("db.corp.example", Rtype::A, at("10.0.0.2"), false),
            ("db.corp.example", Rtype::AAAA, at("fd00::2"), false),
            ("db.corp.example", Rtype::ANY, at("10.0.0.2"), false),
            ("2.0.0.10.in-addr.arpa", Rtype::PTR, named(), false),
            ("1.100.51.198.in-addr.arpa", Rtype::PTR, named(), true),
        ] {
            let query = build_query(1, name, qtype).unwrap();
            let response = Query::first_question(&query).unwrap().answer(&found).unwrap();
            let sent = restrict(&query, response).unwrap();
            let count = Message::from_slice(&sent).unwrap().header_counts().ancount();
            assert_eq!(count, u16::from(passes), "{name} {qtype}");
        }
    }
}
