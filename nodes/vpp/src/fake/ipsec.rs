//! Fake handlers for IP-in-IP tunnels and IKEv2 profiles. No router can connect to the fake, so all
//! tunnels stay down.

use std::net::{IpAddr, Ipv4Addr};

use super::handlers::{Handlers, retval};
use super::model::{Interface, InterfaceKind, Model};
use crate::code::Code;
use crate::ikev2::{
    Ikev2Auth, Ikev2ChildSaV2Dump, Ikev2EspTransforms, Ikev2Id, Ikev2IkeTransforms,
    Ikev2InitiateDelIkeSa, Ikev2InitiateSaInit, Ikev2Profile, Ikev2ProfileAddDel,
    Ikev2ProfileDetails, Ikev2ProfileDump, Ikev2ProfileSetAuth, Ikev2ProfileSetId,
    Ikev2ProfileSetLiveness, Ikev2ProfileSetTs, Ikev2ProfileSetUdpEncap, Ikev2Responder,
    Ikev2SaDump, Ikev2SetEspTransforms, Ikev2SetIkeTransforms, Ikev2SetLocalKey, Ikev2SetResponder,
    Ikev2SetSaLifetime, Ikev2SetTunnelInterface, Ikev2Ts,
};
use crate::ipip::{
    IpipAddTunnel, IpipAddTunnelReply, IpipDelTunnel, IpipTunnel, IpipTunnelDetails, IpipTunnelDump,
};
use crate::ipsec::{IpsecSaV5Dump, IpsecSadEntryUpdate, IpsecTunnelProtectDump};

pub(super) fn register(handlers: &mut Handlers) {
    handlers.call::<IpipAddTunnel>(|model, request| {
        let created = add_tunnel(model, request.tunnel);
        IpipAddTunnelReply { retval: retval(&created), sw_if_index: created.unwrap_or(u32::MAX) }
    });
    handlers.act::<IpipDelTunnel>(|model, request| {
        let interface = model.interface(request.sw_if_index)?;
        if !matches!(interface.kind, InterfaceKind::Ipip(_)) {
            return Err(Code::NO_SUCH_ENTRY);
        }
        let name = interface.name.clone();
        if model.profiles.iter().any(|profile| profile.tun_itf == Some(request.sw_if_index)) {
            model.mistakes.push(format!("{name} was deleted while an IKE profile used it"));
        }
        model.delete_interface(request.sw_if_index);
        Ok(())
    });
    handlers.dump::<IpipTunnelDump>(|model, request| {
        let interfaces = model.interfaces.select(request.sw_if_index);
        let tunnels = interfaces.filter_map(|(sw_if_index, interface)| match interface.kind {
            InterfaceKind::Ipip(tunnel) => {
                Some(IpipTunnel { sw_if_index: Some(sw_if_index), ..tunnel })
            }
            _ => None,
        });
        tunnels.map(|tunnel| IpipTunnelDetails { tunnel }).collect()
    });
    handlers.act::<Ikev2ProfileAddDel>(|model, request| {
        let position = model.profiles.iter().position(|profile| profile.name == request.name);
        match (position, request.is_add) {
            (None, true) => model.profiles.push(new_profile(request.name)),
            (Some(position), false) => drop(model.profiles.remove(position)),
            (Some(_), true) | (None, false) => return Err(Code::UNSPECIFIED),
        }
        Ok(())
    });
    handlers.act::<Ikev2ProfileSetAuth>(|model, request| {
        let (method, hex) = (request.auth_method, request.is_hex.into());
        profile(model, &request.name)?.auth = Ikev2Auth { method, hex, data: request.data };
        Ok(())
    });
    handlers.act::<Ikev2ProfileSetId>(|model, request| {
        let profile = profile(model, &request.name)?;
        let id = if request.is_local { &mut profile.loc_id } else { &mut profile.rem_id };
        let data = String::from_utf8_lossy(&request.data).into_owned();
        *id = Ikev2Id { r#type: request.id_type, data_len: data.len() as u8, data };
        Ok(())
    });
    handlers.act::<Ikev2ProfileSetTs>(|model, request| {
        let profile = profile(model, &request.name)?;
        let ts = if request.ts.is_local { &mut profile.loc_ts } else { &mut profile.rem_ts };
        *ts = request.ts;
        Ok(())
    });
    handlers.act::<Ikev2SetTunnelInterface>(|model, request| {
        model.interface(request.sw_if_index)?;
        profile(model, &request.name)?.tun_itf = Some(request.sw_if_index);
        Ok(())
    });
    handlers.act::<Ikev2SetResponder>(|model, request| {
        profile(model, &request.name)?.responder = request.responder;
        Ok(())
    });
    handlers.act::<Ikev2SetIkeTransforms>(|model, request| {
        profile(model, &request.name)?.ike_ts = request.tr;
        Ok(())
    });
    handlers.act::<Ikev2SetEspTransforms>(|model, request| {
        profile(model, &request.name)?.esp_ts = request.tr;
        Ok(())
    });
    handlers.act::<Ikev2SetSaLifetime>(|model, request| {
        let profile = profile(model, &request.name)?;
        profile.lifetime = request.lifetime;
        profile.lifetime_maxdata = request.lifetime_maxdata;
        (profile.lifetime_jitter, profile.handover) = (request.lifetime_jitter, request.handover);
        Ok(())
    });
    handlers.act::<Ikev2ProfileSetUdpEncap>(|model, request| {
        profile(model, &request.name)?.udp_encap = true;
        Ok(())
    });
    // These requests do not change a profile.
    handlers.act::<Ikev2ProfileSetLiveness>(|_, _| Ok(()));
    handlers.act::<Ikev2SetLocalKey>(|_, _| Ok(()));
    handlers.act::<Ikev2InitiateSaInit>(|model, request| profile(model, &request.name).map(drop));
    handlers.act::<Ikev2InitiateDelIkeSa>(|_, _| Err(Code::UNSPECIFIED));
    handlers.act::<IpsecSadEntryUpdate>(|_, _| Err(Code::NO_SUCH_ENTRY));
    handlers.dump::<IpsecSaV5Dump>(|_, _| Vec::new());
    handlers.dump::<IpsecTunnelProtectDump>(|_, _| Vec::new());
    handlers.dump::<Ikev2SaDump>(|_, _| Vec::new());
    handlers.dump::<Ikev2ChildSaV2Dump>(|_, _| Vec::new());
    handlers.dump::<Ikev2ProfileDump>(|model, _| {
        let profiles = model.profiles.iter().cloned();
        profiles.map(|profile| Ikev2ProfileDetails { profile }).collect()
    });
}

fn add_tunnel(model: &mut Model, tunnel: IpipTunnel) -> Result<u32, Code> {
    let tunnels = model.interfaces.iter().filter_map(|(_, interface)| match &interface.kind {
        InterfaceKind::Ipip(tunnel) => Some(*tunnel),
        _ => None,
    });
    let tunnels: Vec<_> = tunnels.collect();
    let ends = |tunnel: &IpipTunnel| (tunnel.src, tunnel.dst, tunnel.table_id);
    if tunnels.iter().any(|other| ends(other) == ends(&tunnel)) {
        return Err(Code::IF_ALREADY_EXISTS);
    }
    let is_free = |number: &u32| tunnels.iter().all(|other| other.instance != Some(*number));
    let instance = match tunnel.instance {
        Some(number) => Some(number).filter(is_free),
        None => (0..).find(is_free),
    };
    let instance = instance.ok_or(Code::INSTANCE_IN_USE)?;
    let kind = InterfaceKind::Ipip(IpipTunnel { instance: Some(instance), ..tunnel });
    Ok(model.add_interface(Interface::new(format!("ipip{instance}"), kind)))
}

fn profile<'a>(model: &'a mut Model, name: &str) -> Result<&'a mut Ikev2Profile, Code> {
    let found = model.profiles.iter_mut().find(|profile| profile.name == name);
    found.ok_or(Code::UNSPECIFIED)
}

fn new_profile(name: String) -> Ikev2Profile {
    let none: IpAddr = Ipv4Addr::UNSPECIFIED.into();
    let ts = |is_local| Ikev2Ts {
        sa_index: 0,
        child_sa_index: 0,
        is_local,
        protocol_id: 0,
        start_port: 0,
        end_port: 0,
        start_addr: none,
        end_addr: none,
    };
    Ikev2Profile {
        name,
        loc_id: Ikev2Id::default(),
        rem_id: Ikev2Id::default(),
        loc_ts: ts(true),
        rem_ts: ts(false),
        responder: Ikev2Responder::default(),
        ike_ts: Ikev2IkeTransforms::default(),
        esp_ts: Ikev2EspTransforms::default(),
        lifetime: 0,
        lifetime_maxdata: 0,
        lifetime_jitter: 0,
        handover: 0,
        ipsec_over_udp_port: u16::MAX,
        tun_itf: None,
        udp_encap: false,
        natt_disabled: false,
        auth: Ikev2Auth::default(),
    }
}
