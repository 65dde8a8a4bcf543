//! A WireGuard tunnel from VPP to one peer, up until the program exits: `cargo run --example
//! wireguard -- API-SOCKET PEER-KEY-IN-HEX [PEER-ADDRESS PEER-PORT]`
//!
//! VPP gets 10.9.0.1 and the peer 10.9.0.2. VPP needs another interface through which it reaches
//! the peer.

use std::env::args;
use std::error::Error;

use vpp_api_client::interface::{IfStatusFlags, SwInterfaceAddDelAddress, SwInterfaceSetFlags};
use vpp_api_client::ip::{FibPath, IpRoute, IpRouteAddDel};
use vpp_api_client::wireguard::{
    WantWireguardPeerEvents, WireguardInterface, WireguardInterfaceCreate,
    WireguardInterfaceDelete, WireguardInterfaceDump, WireguardPeer, WireguardPeerAdd,
    WireguardPeerEvent, WireguardPeerRemove,
};
use vpp_api_client::{Client, Prefix, interface, ip, wireguard};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let socket =
        args().nth(1).ok_or("missing argument: the API socket, for example /run/vpp/api.sock")?;
    let public_key = key(&args().nth(2).ok_or("missing argument: the peer's public key")?)?;
    let endpoint = args().nth(3).map(|address| address.parse()).transpose()?;
    let port = args().nth(4).map_or(Ok(51820), |port| port.parse())?;

    let vpp = Client::connect(socket, &[interface::API, ip::API, wireguard::API]).await?;

    let interface = WireguardInterface { port: 51820, ..Default::default() };
    let create = WireguardInterfaceCreate { interface, generate_key: true };
    let sw_if_index = vpp.call(create).await?.sw_if_index;
    let prefix = "10.9.0.1/24".parse()?;
    let address =
        SwInterfaceAddDelAddress { sw_if_index, is_add: true, prefix, ..Default::default() };
    vpp.call(address).await?;

    // Add the peer and a route to it.
    let peer_prefix: Prefix = "10.9.0.2/32".parse()?;
    let peer = WireguardPeer {
        public_key,
        endpoint,
        port: if endpoint.is_some() { port } else { 0 },
        persistent_keepalive: 25,
        sw_if_index,
        allowed_ips: vec![peer_prefix],
        ..Default::default()
    };
    let peer_index = vpp.call(WireguardPeerAdd { peer }).await?.peer_index;
    let paths = vec![FibPath::via(sw_if_index, peer_prefix.address)];
    let route = IpRoute { prefix: peer_prefix, paths, ..Default::default() };
    vpp.call(IpRouteAddDel { is_add: true, route: route.clone(), ..Default::default() }).await?;

    let mut events = vpp.events::<WireguardPeerEvent>()?;
    vpp.call(WantWireguardPeerEvents { enable_disable: 1, ..Default::default() }).await?;
    vpp.call(SwInterfaceSetFlags { sw_if_index, flags: IfStatusFlags::ADMIN_UP }).await?;

    let dump = WireguardInterfaceDump { sw_if_index: Some(sw_if_index), ..Default::default() };
    for found in vpp.dump(dump).await? {
        let key: String =
            found.interface.public_key.iter().map(|byte| format!("{byte:02x}")).collect();
        println!("VPP's public key is {key}. Press Ctrl+C to take the tunnel down.");
    }
    loop {
        tokio::select! {
            event = events.next() => println!("{:?}", event.ok_or("the connection to VPP was lost")??.flags),
            stop = tokio::signal::ctrl_c() => break stop?,
        }
    }

    // The order matters, because VPP does not clean up dependent objects.
    let route = IpRoute { paths: vec![], ..route };
    vpp.call(IpRouteAddDel { is_add: false, route, ..Default::default() }).await?;
    vpp.call(WireguardPeerRemove { peer_index }).await?;
    vpp.call(WireguardInterfaceDelete { sw_if_index }).await?;
    Ok(())
}

fn key(hex: &str) -> Result<[u8; 32], Box<dyn Error>> {
    let digits = hex.as_bytes().chunks_exact(2).map(std::str::from_utf8);
    let bytes = digits
        .map(|pair| Ok(u8::from_str_radix(pair?, 16)?))
        .collect::<Result<Vec<_>, Box<dyn Error>>>()?;
    bytes.try_into().map_err(|_| "a public key must have 64 hex digits".into())
}
