//! Lists VPP's interfaces with their addresses and receive counters: `cargo run --example
//! interfaces [API-SOCKET [STATS-SOCKET]]`

use std::env::args;
use std::error::Error;

use vpp_api_client::interface::{IfStatusFlags, SwInterfaceDump};
use vpp_api_client::ip::IpAddressDump;
use vpp_api_client::{Client, Stat, StatsSegment, interface, ip};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let api = args().nth(1).unwrap_or_else(|| "/run/vpp/api.sock".to_owned());
    let stats = args().nth(2).unwrap_or_else(|| "/run/vpp/stats.sock".to_owned());

    let vpp = Client::connect(api, &[interface::API, ip::API]).await?;
    let mut received = Vec::new();
    match StatsSegment::connect(stats) {
        Ok(mut segment) => {
            if let Some(Stat::Combined(counters)) = segment.read("/if/rx")? {
                received = counters;
            }
        }
        Err(error) => eprintln!("no counters: {error}"),
    }

    for found in vpp.dump(SwInterfaceDump::default()).await? {
        let sw_if_index = found.sw_if_index;
        let state = if found.flags.contains(IfStatusFlags::ADMIN_UP) { "up" } else { "down" };
        print!("{:<16} {state:<4}", found.interface_name);
        for is_ipv6 in [false, true] {
            for address in vpp.dump(IpAddressDump { sw_if_index, is_ipv6 }).await? {
                print!(" {}", address.prefix);
            }
        }
        if let Some(counter) = received.get(sw_if_index as usize) {
            print!(" received {} packets, {} bytes", counter.packets, counter.bytes);
        }
        println!();
    }
    Ok(())
}
