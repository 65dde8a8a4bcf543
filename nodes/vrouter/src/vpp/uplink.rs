//! Determines VPP's uplink address, the source of packets to peers. VPP's operator configures it.

use super::VppSettings;
use cvlan_vpp_plan::Dumps;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use vpp_api_client::interface::{IfStatusFlags, SwInterfaceGetTable};
use vpp_api_client::ip::IpAddressDump;
use vpp_api_client::{Client, Error};

/// Timeout for resolving the endpoint.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum time for VPP's operator to set up the uplink after a restart. VPP itself waits 2 s
/// before it runs the commands in its `startup.conf`.
const SETUP_TIMEOUT: Duration = Duration::from_secs(10);
const SETUP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits until VPP has this address, or any if none is known. Without it, VPP's handshakes would
/// fail and only be retried after 5 s.
pub(super) async fn wait(vpp: &Client, address: Option<IpAddr>) -> Result<(), Error> {
    let started = Instant::now();
    let is_awaited = |found: &IpAddr| address.is_none_or(|address| address == *found);
    while !addresses(vpp, &Dumps::read(vpp).await?).await?.iter().any(is_awaited) {
        if started.elapsed() > SETUP_TIMEOUT {
            // The operator may have given it another address.
            return Ok(());
        }
        sleep(SETUP_POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns the addresses of the operator's interfaces in VPP's main table, IPv4 first. Interfaces
/// that are down are skipped.
pub(super) async fn addresses(vpp: &Client, dumps: &Dumps) -> Result<Vec<IpAddr>, Error> {
    let is_tunnel = |index| dumps.wireguard.iter().any(|found| found.sw_if_index == Some(index));
    let up = IfStatusFlags::ADMIN_UP | IfStatusFlags::LINK_UP;
    let others = dumps.interfaces.iter().filter(|found| found.flags.contains(up));
    let others = others.map(|found| found.sw_if_index);
    let others: Vec<u32> = others.filter(|index| !is_tunnel(*index)).collect();
    let mut found = Vec::new();
    for is_ipv6 in [false, true] {
        for sw_if_index in others.iter().copied() {
            let addresses = vpp.dump(IpAddressDump { sw_if_index, is_ipv6 }).await?;
            if !addresses.is_empty()
                && vpp.call(SwInterfaceGetTable { sw_if_index, is_ipv6 }).await?.vrf_id == 0
            {
                found.extend(addresses.iter().map(|found| found.prefix.address));
            }
        }
    }
    Ok(found)
}

/// Selects the address that peers reach: that of `--endpoint`, or the only one.
pub(super) async fn choose(settings: &VppSettings, found: &[IpAddr]) -> Result<IpAddr, String> {
    match found {
        [] => {
            return Err(
                "VPP has no interface that is up and has an address: set up its uplink".to_owned()
            );
        }
        [address] => return Ok(*address),
        _ => {}
    }
    let endpoint = &settings.endpoint;
    let lookup = tokio::net::lookup_host((endpoint.host.as_str(), endpoint.port));
    let public: Vec<IpAddr> = match timeout(LOOKUP_TIMEOUT, lookup).await {
        Ok(Ok(public)) => public.map(|at| at.ip()).collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    };
    if let Some(address) = found.iter().find(|address| public.contains(address)) {
        return Ok(*address);
    }
    // Behind NAT, VPP's address differs from the one that peers see.
    let ipv4: Vec<&IpAddr> = found.iter().filter(|address| address.is_ipv4()).collect();
    if let [address] = ipv4.as_slice() {
        return Ok(**address);
    }
    let found: Vec<String> = found.iter().map(ToString::to_string).collect();
    Err(format!(
        "VPP has the addresses {}, and --endpoint {endpoint} matches none of them: select one \
         with --vpp-address",
        found.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_address_that_peers_reach_is_chosen() {
        let check = async |endpoint: &str, found: &[&str], expected: Result<&str, &str>| {
            let endpoint = endpoint.parse().unwrap();
            let settings = VppSettings { socket: "/run/x".into(), address: None, endpoint };
            let found: Vec<IpAddr> = found.iter().map(|text| text.parse().unwrap()).collect();
            match (choose(&settings, &found).await, expected) {
                (Ok(chosen), Ok(expected)) => assert_eq!(chosen.to_string(), expected),
                (Err(error), Err(expected)) => assert!(error.contains(expected), "{error}"),
                (chosen, _) => panic!("{found:?}: {chosen:?}"),
            }
        };
        let here = "192.0.2.1:51820";
        check(here, &["10.0.0.1", "192.0.2.1"], Ok("192.0.2.1")).await;
        check("[2001:db8::1]:1", &["192.0.2.1", "2001:db8::1"], Ok("2001:db8::1")).await;
        // Behind NAT.
        check(here, &["10.0.0.1"], Ok("10.0.0.1")).await;
        check(here, &["10.0.0.1", "2001:db8::1"], Ok("10.0.0.1")).await;
        check(here, &["10.0.0.1", "10.1.0.1"], Err("10.0.0.1, 10.1.0.1")).await;
        check(here, &[], Err("uplink")).await;
    }
}
