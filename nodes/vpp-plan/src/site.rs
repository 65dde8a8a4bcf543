//! Site tunnels: IPsec, with keys that VPP negotiates with the site's router over IKEv2.
//!
//! A tunnel is an IP-in-IP interface and an IKE profile. The site's router is the initiator,
//! because VPP 24.10 is reliable only as the responder. Any change recreates the tunnel. The last
//! call binds the profile to the interface, so a crash leaves a detectably incomplete tunnel.
//!
//! VPP decapsulates unencrypted IP-in-IP packets that arrive in a tunnel's underlay table, even if
//! IPsec protects it. Our tunnels therefore have a table without interfaces. ESP finds them by SPI.

use std::net::{IpAddr, Ipv4Addr};

use vpp_api_client::ikev2::{
    Ikev2EspTransforms, Ikev2IkeTransforms, Ikev2InitiateSaInit, Ikev2Profile, Ikev2ProfileAddDel,
    Ikev2ProfileSetAuth, Ikev2ProfileSetId, Ikev2ProfileSetTs, Ikev2Responder,
    Ikev2SetEspTransforms, Ikev2SetIkeTransforms, Ikev2SetResponder, Ikev2SetTunnelInterface,
    Ikev2Ts,
};
use vpp_api_client::interface::{SwInterfaceSetMtu, SwInterfaceSetTable, SwInterfaceSetUnnumbered};
use vpp_api_client::ip::{FibPath, IpRoute, IpRouteAddDel, IpTable, IpTableAddDel};
use vpp_api_client::ipip::{IpipAddTunnel, IpipDelTunnel, IpipTunnel};
use vpp_api_client::mss_clamp::{MssClampDir, MssClampEnableDisable};
use vpp_api_client::{Call, Client, Error, Prefix, Secret};

use crate::actual::{Dumps, Indexes};
use crate::run::{Created, Reply};
use crate::{Acls, Attachment, FIRST_NUMBER, Number, State, acl};

/// The tunnel MTU in bytes. IPsec with NAT traversal adds up to 86 bytes.
pub const TUNNEL_MTU: u16 = 1400;
/// Size of the IPv4 and TCP headers.
const TCP_HEADERS: u16 = 40;

/// The first instance number of CVLAN tunnels. VPP's operator must use other numbers.
const FIRST_TUNNEL: u32 = 1_000_000;
/// Maximum number of tunnels per CVLAN.
const TUNNELS_MAX: u32 = 1_000;

/// The underlay table of all tunnels. It only leads to VPP's main table.
const UNDERLAY_TABLE: u32 = 999_999;
const UNDERLAY_NAME: &str = "cvlan:sites";

/// AES-GCM with 256 bits and MODP-3072, as in the file of `site add`. The numbers are IANA's.
const AES_GCM_16: u8 = 20;
const KEY_BITS: u32 = 256;
const MODP_3072: u8 = 15;

/// The IKEv2 identification type of a name.
const ID_FQDN: u8 = 2;
/// The IKEv2 authentication method of a pre-shared key.
const SHARED_SECRET: u8 = 2;

/// A tunnel to a site.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Site {
    /// The uplink's address, which the site's router connects to.
    pub source: IpAddr,
    /// The site's network.
    pub network: Prefix,
    /// The network that the site reaches.
    pub gateway_network: Prefix,
    /// The IKE identity of the site's router.
    pub identity: String,
    /// VPP's IKE identity.
    pub gateway_identity: String,
    /// The pre-shared key.
    pub secret: Secret<Vec<u8>>,
}

/// The number of a CVLAN, and the public address of a site's router.
type SiteKey = (Number, Ipv4Addr);

impl Site {
    /// Represents a tunnel that must be recreated, as after a crash. It matches no desired site.
    pub fn incomplete() -> Self {
        let (network, gateway_network, secret) = Default::default();
        let (identity, gateway_identity) = Default::default();
        let source = Ipv4Addr::UNSPECIFIED.into();
        Self { source, network, gateway_network, identity, gateway_identity, secret }
    }

    fn from_profile(source: IpAddr, profile: &Ikev2Profile) -> Self {
        Self {
            source,
            network: network(&profile.rem_ts),
            gateway_network: network(&profile.loc_ts),
            identity: profile.rem_id.data.clone(),
            gateway_identity: profile.loc_id.data.clone(),
            secret: profile.auth.data.clone(),
        }
    }
}

/// Returns the first and last address of a network.
fn range(network: Prefix) -> (IpAddr, IpAddr) {
    match network.address {
        IpAddr::V4(first) => {
            let hosts = u32::MAX.checked_shr(network.len.into()).unwrap_or(0);
            (first.into(), Ipv4Addr::from(first.to_bits() | hosts).into())
        }
        // Sites have no IPv6.
        address => (address, address),
    }
}

/// Returns the network that a traffic selector covers.
fn network(ts: &Ikev2Ts) -> Prefix {
    let len = match (ts.start_addr, ts.end_addr) {
        (IpAddr::V4(first), IpAddr::V4(last)) => (first.to_bits() ^ last.to_bits()).leading_zeros(),
        _ => 0,
    };
    Prefix { address: ts.start_addr, len: len as u8 }
}

fn profile_name((number, remote): SiteKey) -> String {
    format!("cvlan:{number}:{remote}")
}

fn parse_profile_name(name: &str) -> Option<SiteKey> {
    let (number, remote) = name.strip_prefix("cvlan:")?.split_once(':')?;
    Some((number.parse().ok()?, remote.parse().ok()?))
}

/// Adds VPP's tunnels to the state, including incomplete ones.
pub(crate) fn actual(dumps: &Dumps, state: &mut State, indexes: &mut Indexes) {
    let mut put = |(number, remote): SiteKey, site| {
        state.entry(number).or_default().sites.insert(remote, site);
    };
    for tunnel in &dumps.tunnels {
        let number = tunnel.instance.and_then(|instance| instance.checked_sub(FIRST_TUNNEL));
        let number = number.map(|number| number / TUNNELS_MAX);
        if let (Some(number), Some(instance), Some(index), IpAddr::V4(remote)) =
            (number, tunnel.instance, tunnel.sw_if_index, tunnel.dst)
        {
            indexes.tunnels.insert((number, remote), (instance, index));
            put((number, remote), Site::incomplete());
        }
    }
    for profile in &dumps.profiles {
        let Some(site_key) = parse_profile_name(&profile.name) else { continue };
        indexes.profiles.insert(site_key);
        let index = indexes.tunnels.get(&site_key).map(|(_, index)| *index);
        let mut tunnels = dumps
            .tunnels
            .iter()
            .filter(|tunnel| profile.tun_itf == index && tunnel.table_id == UNDERLAY_TABLE);
        let tunnel = tunnels.find(|tunnel| index.is_some() && tunnel.sw_if_index == index);
        put(
            site_key,
            tunnel.map_or_else(Site::incomplete, |tunnel| Site::from_profile(tunnel.src, profile)),
        );
    }
}

/// Creates a tunnel. `interface` is the CVLAN's interface.
pub(crate) async fn add(
    vpp: &Client,
    indexes: &mut Indexes,
    site_key: SiteKey,
    interface: u32,
    site: &Site,
    acls: Option<&Acls>,
) -> Result<Reply, Error> {
    indexes.refused.remove(&site_key);
    let (number, remote) = site_key;
    let first = FIRST_TUNNEL + number * TUNNELS_MAX;
    let taken = |instance: &u32| indexes.tunnels.values().any(|(known, _)| known == instance);
    let instance = (first..first + TUNNELS_MAX).find(|instance| !taken(instance)).unwrap_or(first);
    let tunnel = IpipTunnel {
        instance: Some(instance),
        src: site.source,
        dst: remote.into(),
        table_id: UNDERLAY_TABLE,
        ..IpipTunnel::default()
    };
    create_underlay(vpp).await?;
    // The next calls need the index that VPP assigns.
    let sw_if_index = vpp.call(IpipAddTunnel { tunnel }).await?.sw_if_index;
    indexes.tunnels.insert(site_key, (instance, sw_if_index));
    if let Some(acls) = acls {
        acl::bind(vpp, indexes, (number, Attachment::Site(remote)), acls).await?;
    }
    indexes.profiles.insert(site_key);
    let name = || profile_name(site_key);
    let vrf_id = FIRST_NUMBER + number;
    let ts = |is_local, network| {
        let (start_addr, end_addr) = range(network);
        let ts = Ikev2Ts {
            sa_index: 0,
            child_sa_index: 0,
            is_local,
            protocol_id: 0,
            start_port: 0,
            end_port: u16::MAX,
            start_addr,
            end_addr,
        };
        Ikev2ProfileSetTs { name: name(), ts }
    };
    let id = |is_local, identity: &str| Ikev2ProfileSetId {
        name: name(),
        is_local,
        id_type: ID_FQDN,
        data: identity.as_bytes().to_vec(),
    };
    let auth = Ikev2ProfileSetAuth {
        name: name(),
        auth_method: SHARED_SECRET,
        is_hex: false,
        data: site.secret.clone(),
    };
    let replies = [
        // An unnumbered interface must be in the same tables as its lender, for both families.
        send_pipelined(vpp, SwInterfaceSetTable { sw_if_index, is_ipv6: false, vrf_id }).await?,
        send_pipelined(vpp, SwInterfaceSetTable { sw_if_index, is_ipv6: true, vrf_id }).await?,
        send_pipelined(vpp, unnumbered(interface, sw_if_index, true)).await?,
        send_pipelined(vpp, SwInterfaceSetMtu { sw_if_index, mtu: [TUNNEL_MTU.into(), 0, 0, 0] })
            .await?,
        send_pipelined(vpp, mss(sw_if_index, TUNNEL_MTU - TCP_HEADERS)).await?,
        send_pipelined(vpp, Ikev2ProfileAddDel { name: name(), is_add: true }).await?,
        send_pipelined(vpp, auth).await?,
        send_pipelined(vpp, id(true, &site.gateway_identity)).await?,
        send_pipelined(vpp, id(false, &site.identity)).await?,
        send_pipelined(vpp, ts(true, site.gateway_network)).await?,
        send_pipelined(vpp, ts(false, site.network)).await?,
        send_pipelined(vpp, Ikev2SetTunnelInterface { name: name(), sw_if_index }).await?,
    ];
    Ok(join_replies(replies))
}

/// Both calls are idempotent.
async fn create_underlay(vpp: &Client) -> Result<(), Error> {
    let table = IpTable { table_id: UNDERLAY_TABLE, is_ip6: false, name: UNDERLAY_NAME.to_owned() };
    vpp.call(IpTableAddDel { is_add: true, table }).await?;

    let prefix = Prefix::default();
    let paths = vec![FibPath::table(0, prefix)];
    let route = IpRoute { table_id: UNDERLAY_TABLE, prefix, paths, ..IpRoute::default() };
    vpp.call(IpRouteAddDel { is_add: true, is_multipath: false, route }).await.map(drop)
}

/// Makes a site's router discard its sessions, by a handshake with INITIAL_CONTACT (RFC 7296, section
/// 2.4) from the interface `uplink`. VPP repeats it until the tunnel is recreated, which must follow.
pub async fn announce_restart(vpp: &Client, site_key: SiteKey, uplink: u32) -> Result<(), Error> {
    let name = || profile_name(site_key);
    let responder = Ikev2Responder { sw_if_index: Some(uplink), addr: Some(site_key.1.into()) };
    vpp.call(Ikev2SetResponder { name: name(), responder }).await?;

    let esp =
        Ikev2EspTransforms { crypto_alg: AES_GCM_16, crypto_key_size: KEY_BITS, integ_alg: 0 };
    let ike = Ikev2IkeTransforms {
        crypto_alg: AES_GCM_16,
        crypto_key_size: KEY_BITS,
        integ_alg: 0,
        dh_group: MODP_3072,
    };
    vpp.call(Ikev2SetIkeTransforms { name: name(), tr: ike }).await?;
    vpp.call(Ikev2SetEspTransforms { name: name(), tr: esp }).await?;
    vpp.call(Ikev2InitiateSaInit { name: name() }).await.map(drop)
}

/// Deletes a tunnel, even an incomplete one.
pub(crate) async fn remove(
    vpp: &Client,
    indexes: &mut Indexes,
    site_key: SiteKey,
) -> Result<Reply, Error> {
    indexes.refused.remove(&site_key);
    let mut replies = Vec::new();
    // Deleting the profile ends its session, which still needs the interface.
    if indexes.profiles.remove(&site_key) {
        let delete = Ikev2ProfileAddDel { name: profile_name(site_key), is_add: false };
        replies.push(send_pipelined(vpp, delete).await?);
    }
    if let Some((_, sw_if_index)) = indexes.tunnels.remove(&site_key) {
        // VPP stores both settings by interface index, and reuses that index for another interface.
        replies.push(send_pipelined(vpp, mss(sw_if_index, 0)).await?);
        replies.push(send_pipelined(vpp, unnumbered(0, sw_if_index, false)).await?);
        replies.push(send_pipelined(vpp, IpipDelTunnel { sw_if_index }).await?);
    }
    Ok(join_replies(replies))
}

fn unnumbered(sw_if_index: u32, tunnel: u32, is_add: bool) -> SwInterfaceSetUnnumbered {
    SwInterfaceSetUnnumbered { sw_if_index, unnumbered_sw_if_index: tunnel, is_add }
}

fn mss(sw_if_index: u32, ipv4_mss: u16) -> MssClampEnableDisable {
    let both = MssClampDir::RX | MssClampDir::TX;
    MssClampEnableDisable {
        sw_if_index,
        ipv4_mss,
        ipv6_mss: 0,
        ipv4_direction: if ipv4_mss == 0 { MssClampDir::default() } else { both },
        ipv6_direction: MssClampDir::default(),
    }
}

async fn send_pipelined<C: Call<Reply: Send> + 'static>(
    vpp: &Client,
    request: C,
) -> Result<Reply, Error> {
    let sent = vpp.send(request).await?;
    Ok(Box::pin(async { sent.reply().await.map(|_| Created::Nothing) }))
}

fn join_replies(
    replies: impl IntoIterator<Item = Reply, IntoIter: Send> + Send + 'static,
) -> Reply {
    let replies = replies.into_iter();
    Box::pin(async {
        // Await every reply, and return the first error.
        let mut done = Ok(Created::Nothing);
        for reply in replies {
            done = match (done, reply.await) {
                (Ok(_), next) => next,
                (refused, _) => refused,
            };
        }
        done
    })
}
