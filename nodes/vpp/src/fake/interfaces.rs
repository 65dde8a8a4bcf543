//! Fake handlers for interfaces: addresses, tables, tags and MSS clamping.

use std::net::IpAddr;

use super::handlers::{Handlers, retval};
use super::model::{Interface, InterfaceKind, Model};
use crate::code::Code;
use crate::interface::{
    CreateLoopbackInstance, CreateLoopbackInstanceReply, DeleteLoopback, IfStatusFlags,
    SwInterfaceAddDelAddress, SwInterfaceDetails, SwInterfaceDump, SwInterfaceEvent,
    SwInterfaceGetTable, SwInterfaceGetTableReply, SwInterfaceSetFlags, SwInterfaceSetMtu,
    SwInterfaceSetTable, SwInterfaceSetUnnumbered, SwInterfaceTagAddDel, WantInterfaceEvents,
};
use crate::ip::{
    IpAddressDetails, IpAddressDump, IpUnnumberedDump, SwInterfaceIp6EnableDisable,
    SwInterfaceIp6GetLinkLocalAddress, SwInterfaceIp6GetLinkLocalAddressReply,
};
use crate::ip_neighbor::{IpNeighborAddDel, IpNeighborAddDelReply};
use crate::mss_clamp::{MssClampDetails, MssClampDir, MssClampEnableDisable, MssClampGet};
use crate::types::Prefix;

pub(super) fn register(handlers: &mut Handlers) {
    handlers.event::<SwInterfaceEvent>();
    handlers.dump::<SwInterfaceDump>(dump);
    handlers.act::<SwInterfaceSetFlags>(|model, request| {
        let is_up = request.flags.contains(IfStatusFlags::ADMIN_UP);
        let was_up = std::mem::replace(&mut model.interface(request.sw_if_index)?.up, is_up);
        if is_up != was_up {
            model.initiate_handshakes(request.sw_if_index, is_up);
        }
        model.interface_changed(request.sw_if_index, false);
        Ok(())
    });
    handlers.act::<SwInterfaceSetMtu>(|model, request| {
        model.interface(request.sw_if_index)?.mtu = request.mtu;
        Ok(())
    });
    handlers.act::<SwInterfaceTagAddDel>(|model, request| {
        let interface = model.interface(request.sw_if_index)?;
        if request.is_add && request.tag.is_empty() {
            return Err(Code::INVALID_VALUE);
        }
        interface.tag = if request.is_add { request.tag } else { String::new() };
        Ok(())
    });
    handlers.act::<SwInterfaceSetTable>(set_table);
    handlers.call::<SwInterfaceGetTable>(|model, request| {
        let table =
            model.interface(request.sw_if_index).map(|found| found.table(request.is_ipv6).1);
        SwInterfaceGetTableReply { retval: retval(&table), vrf_id: table.unwrap_or(u32::MAX) }
    });
    // No message in this crate reads back the next three settings.
    handlers.act::<SwInterfaceSetUnnumbered>(|model, request| {
        let tables = model.interface(request.unnumbered_sw_if_index)?.tables;
        match model.interfaces.get(request.sw_if_index).filter(|_| request.is_add) {
            None if request.is_add => Err(Code::INVALID_SW_IF_INDEX_2),
            Some(other) if other.tables != tables => Err(Code::UNEXPECTED_INTF_STATE),
            Some(_) | None => Ok(()),
        }
    });
    // The fake keeps neither borrowed nor link-local addresses.
    handlers.dump::<IpUnnumberedDump>(|_, _| Vec::new());
    handlers.call::<SwInterfaceIp6GetLinkLocalAddress>(|_, _| {
        SwInterfaceIp6GetLinkLocalAddressReply { retval: Code::IP6_NOT_ENABLED.0, ip: [0; 16] }
    });
    handlers.act::<SwInterfaceIp6EnableDisable>(|model, request| {
        model.interface(request.sw_if_index).map(|_| ())
    });
    handlers.call::<IpNeighborAddDel>(|model, request| IpNeighborAddDelReply {
        retval: retval(&add_del_neighbor(model, request)),
        stats_index: 0,
    });
    handlers.act::<SwInterfaceAddDelAddress>(add_del_address);
    handlers.dump::<IpAddressDump>(|model, request| {
        let interface = model.interfaces.get(request.sw_if_index);
        let addresses = interface.map(|found| found.addresses.as_slice()).unwrap_or_default();
        let wanted = addresses.iter().filter(|prefix| prefix.address.is_ipv6() == request.is_ipv6);
        let sw_if_index = request.sw_if_index;
        wanted.map(|prefix| IpAddressDetails { sw_if_index, prefix: *prefix }).collect()
    });
    handlers.act::<WantInterfaceEvents>(|model, request| {
        let subscriber = (model.client, request.pid);
        match request.enable_disable {
            0 => model.interface_events.remove(&subscriber),
            _ => model.interface_events.insert(subscriber),
        };
        Ok(())
    });
    handlers.call::<CreateLoopbackInstance>(|model, request| {
        let created = create_loopback(model, request);
        let retval = retval(&created);
        CreateLoopbackInstanceReply { retval, sw_if_index: created.unwrap_or(u32::MAX) }
    });
    handlers.act::<DeleteLoopback>(|model, request| {
        let interface = model.interface(request.sw_if_index)?;
        if !matches!(interface.kind, InterfaceKind::Loopback) {
            return Err(Code::INVALID_SW_IF_INDEX);
        }
        model.delete_interface(request.sw_if_index);
        Ok(())
    });
    handlers.act::<MssClampEnableDisable>(|model, request| {
        let sw_if_index = request.sw_if_index;
        model.interface(sw_if_index)?;
        let off = MssClampDir::default();
        if (request.ipv4_direction, request.ipv6_direction) == (off, off) {
            model.clamps.remove(&sw_if_index);
            return Ok(());
        }
        let clamp = MssClampDetails {
            sw_if_index,
            ipv4_mss: request.ipv4_mss,
            ipv6_mss: request.ipv6_mss,
            ipv4_direction: request.ipv4_direction,
            ipv6_direction: request.ipv6_direction,
        };
        model.clamps.insert(sw_if_index, clamp);
        Ok(())
    });
    handlers.get::<MssClampGet>(
        |request| request.cursor,
        |model, request| {
            let wanted = |clamp: &&MssClampDetails| {
                request.sw_if_index.is_none_or(|index| index == clamp.sw_if_index)
            };
            model.clamps.values().filter(wanted).copied().collect()
        },
    );
}

fn dump(model: &mut Model, request: SwInterfaceDump) -> Vec<SwInterfaceDetails> {
    let filter = request.name_filter.to_lowercase();
    let wanted = request.sw_if_index.filter(|index| *index != 0 && !request.name_filter_valid);
    let interfaces = model.interfaces.select(wanted);
    let named = interfaces.filter(|(_, interface)| {
        !request.name_filter_valid || interface.name.to_lowercase().contains(&filter)
    });
    let details = named.map(|(sw_if_index, interface)| SwInterfaceDetails {
        sw_if_index,
        sup_sw_if_index: sw_if_index,
        l2_address: interface.mac_address,
        flags: interface.flags(),
        mtu: interface.mtu,
        interface_name: interface.name.clone(),
        interface_dev_type: match interface.kind {
            InterfaceKind::Local => "local",
            InterfaceKind::Loopback => "Loopback",
            InterfaceKind::Wireguard(_) => "Wireguard",
            InterfaceKind::Ipip(_) => "IPIP tunnel device",
        }
        .to_owned(),
        tag: interface.tag.clone(),
        ..SwInterfaceDetails::default()
    });
    details.collect()
}

fn set_table(model: &mut Model, request: SwInterfaceSetTable) -> Result<(), Code> {
    let is_ip6 = request.is_ipv6;
    model.interface(request.sw_if_index)?;
    if !model.tables.contains_key(&(is_ip6, request.vrf_id)) {
        return Err(Code::NO_SUCH_FIB);
    }
    let interface = model.interface(request.sw_if_index)?;
    if interface.addresses.iter().any(|prefix| prefix.address.is_ipv6() == is_ip6) {
        return Err(Code::ADDRESS_FOUND_FOR_INTERFACE);
    }
    let [ip4, ip6] = &mut interface.tables;
    *(if is_ip6 { ip6 } else { ip4 }) = request.vrf_id;
    model.forget_unused_tables();
    Ok(())
}

fn add_del_neighbor(model: &mut Model, request: IpNeighborAddDel) -> Result<(), Code> {
    let neighbors = &mut model.interface(request.neighbor.sw_if_index)?.static_neighbors;
    if request.is_add {
        neighbors.insert(request.neighbor.ip_address);
        return Ok(());
    }
    neighbors.remove(&request.neighbor.ip_address).then_some(()).ok_or(Code::NO_SUCH_ENTRY)
}

fn add_del_address(model: &mut Model, request: SwInterfaceAddDelAddress) -> Result<(), Code> {
    let prefix = request.prefix;
    let interface = model.interface(request.sw_if_index)?;
    if request.del_all {
        interface.addresses.clear();
        return Ok(());
    }
    if !request.is_add {
        let position = interface.addresses.iter().position(|each| *each == prefix);
        interface.addresses.remove(position.ok_or(Code::ADDRESS_NOT_FOUND_FOR_INTERFACE)?);
        return Ok(());
    }
    let table = interface.table(prefix.address.is_ipv6());
    let same_table = model.interfaces.iter().filter(|(_, each)| each.table(table.0) == table);
    for (index, other) in same_table {
        let conflict = other.addresses.iter().any(|each| {
            // An interface may have several addresses in one subnet.
            let neighbour = index == request.sw_if_index
                && each.len == prefix.len
                && each.address != prefix.address;
            !neighbour && (contains(*each, prefix.address) || contains(prefix, each.address))
        });
        if conflict {
            return Err(match table {
                (true, _) => Code::DUPLICATE_IF_ADDRESS,
                (false, _) => Code::ADDRESS_IN_USE,
            });
        }
    }
    model.interface(request.sw_if_index)?.addresses.push(prefix);
    Ok(())
}

pub(super) fn contains(network: Prefix, address: IpAddr) -> bool {
    let (network_bits, address_bits, width) = match (network.address, address) {
        (IpAddr::V4(a), IpAddr::V4(b)) => (u128::from(a.to_bits()), u128::from(b.to_bits()), 32),
        (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits(), b.to_bits(), 128),
        // As in VPP's allowed IPs.
        (IpAddr::V6(a), IpAddr::V4(b)) => (a.to_bits(), b.to_ipv6_compatible().to_bits(), 128),
        (IpAddr::V4(_), IpAddr::V6(_)) => return false,
    };
    let host_bits = width - u32::from(network.len).min(width);
    // A shift by all 128 bits leaves nothing.
    (network_bits ^ address_bits).checked_shr(host_bits).unwrap_or(0) == 0
}

fn create_loopback(model: &mut Model, request: CreateLoopbackInstance) -> Result<u32, Code> {
    let instance = request.is_specified.then_some(request.user_instance);
    let is_taken = |number: u32| {
        let name = format!("loop{number}");
        model.interfaces.iter().any(|(_, interface)| interface.name == name)
    };
    let instance = instance.unwrap_or_else(|| (0..).find(|number| !is_taken(*number)).unwrap_or(0));
    if is_taken(instance) {
        return Err(Code::INVALID_REGISTRATION);
    }
    let interface = Interface::new(format!("loop{instance}"), InterfaceKind::Loopback);
    Ok(model.add_interface(Interface { mac_address: request.mac_address, ..interface }))
}
