"""The scenario of mod.rs with vpp_papi: papi.py SOCKET FOLDER-OF-API-JSON

It must print the same text. Whatever the Rust client and the fake understand wrongly in the same
way, this does not.
"""

import sys
from ipaddress import ip_address
from pathlib import Path

from vpp_papi import VPPApiClient

NONE = 0xFFFFFFFF
TABLE = 4711

socket, definitions = sys.argv[1:]
files = [str(path) for path in Path(definitions).glob("*.api.json")]
vpp = VPPApiClient(apifiles=files, server_address=socket, use_socket=True, read_timeout=10)
vpp.connect("scenario")
api = vpp.api


def call(message, **fields):
    reply = getattr(api, message)(**fields)
    assert reply.retval == 0, (message, fields, reply.retval)
    return reply


def refused(what, message, **fields):
    print(f"{what}: {message} {getattr(api, message)(**fields).retval}")


def pages(message, **fields):
    """Follows the cursor of a list that comes in pages."""
    found, cursor = [], NONE
    while True:
        end, page = getattr(api, message)(cursor=cursor, **fields)
        found += page
        if end.retval != -165:
            return found
        cursor = end.cursor


def address(index, prefix, is_add):
    return dict(sw_if_index=index, is_add=is_add, del_all=False, prefix=prefix)


def path(index=NONE, hop=None, table=0):
    next_hop = dict(ip4=ip_address(hop).packed if hop else bytes(4))
    return dict(
        sw_if_index=index, table_id=table, rpf_id=NONE, weight=1, preference=0,
        type=0, flags=0, proto=0,
        nh=dict(address=next_hop, via_label=0, obj_id=0, classify_table_index=0),
        n_labels=0, label_stack=[{} for _ in range(16)],
    )


def route(prefix, paths, is_add):
    fields = dict(table_id=TABLE, prefix=prefix, n_paths=len(paths), paths=paths)
    return dict(is_add=is_add, is_multipath=False, route=fields)


def peer(number, index, allowed):
    fields = dict(
        peer_index=NONE, public_key=bytes([number] * 32), port=0, persistent_keepalive=25,
        table_id=0, endpoint="0.0.0.0", sw_if_index=index, flags=0,
        n_allowed_ips=len(allowed), allowed_ips=allowed,
    )
    return dict(peer=fields)


def dump(title):
    print("--", title)
    interfaces = api.sw_interface_dump(sw_if_index=NONE)
    names = {found.sw_if_index: found.interface_name for found in interfaces}
    clamps = pages("mss_clamp_get", sw_if_index=NONE)
    for found in interfaces:
        name, index = found.interface_name, found.sw_if_index
        if not name.endswith("77"):
            continue
        up = str(bool(found.flags & 1)).lower()
        print(f"interface {name} up={up} mtu={found.mtu[0]} tag={found.tag}")
        for each in api.ip_address_dump(sw_if_index=index, is_ipv6=False):
            print("address", name, each.prefix)
        for each in clamps:
            if each.sw_if_index == index:
                print("mss", name, each.ipv4_mss, int(each.ipv4_direction))
    for found in api.wireguard_interface_dump(show_private_key=False, sw_if_index=NONE):
        each = found.interface
        name, key = names[each.sw_if_index], each.public_key[:4].hex()
        print("wireguard", name, each.port, each.src_ip, key)
    for found in api.wireguard_peers_dump(peer_index=NONE):
        each = found.peer
        allowed = ",".join(str(prefix) for prefix in each.allowed_ips)
        key = each.public_key[:4].hex()
        print("peer", names[each.sw_if_index], key, each.persistent_keepalive, allowed)
    for found in api.ip_table_dump():
        if found.table.table_id != TABLE:
            continue
        print("table", TABLE, found.table.name)
        source = next(each.src.id for each in api.fib_source_dump() if each.src.name == "API")
        routes = []
        for each in api.ip_route_v2_dump(src=source, table=dict(table_id=TABLE, is_ip6=False)):
            paths = []
            for way in each.route.paths:
                hop = way.nh.address.ip4
                if int(hop):
                    paths.append(f"{hop}@{names[way.sw_if_index]}")
                else:
                    paths.append(f"table {way.table_id}")
            routes.append(f"route {each.route.prefix} {','.join(paths)}")
        print("\n".join(sorted(routes)))


uplink = dict(mac_address=bytes(6), is_specified=True, user_instance=77)
up = call("create_loopback_instance", **uplink).sw_if_index
refused("the same loopback", "create_loopback_instance", **uplink)
call("sw_interface_set_mtu", sw_if_index=up, mtu=[1500, 0, 0, 0])
call("sw_interface_add_del_address", **address(up, "192.0.2.1/24", True))
refused("an address twice", "sw_interface_add_del_address", **address(up, "192.0.2.1/24", True))
refused("an unknown address", "sw_interface_add_del_address", **address(up, "192.0.2.9/24", False))

into_table = dict(is_ipv6=False, vrf_id=TABLE)
refused("an unknown table", "sw_interface_set_table", sw_if_index=up, **into_table)
for name in ("scenario", "another name"):
    call("ip_table_add_del", is_add=True, table=dict(table_id=TABLE, is_ip6=False, name=name))
refused("a table after an address", "sw_interface_set_table", sw_if_index=up, **into_table)

create = dict(
    generate_key=False,
    interface=dict(
        user_instance=1077, sw_if_index=NONE, private_key=bytes([0x42] * 32), public_key=bytes(32),
        port=51977, src_ip="192.0.2.1",
    ),
)
wg = call("wireguard_interface_create", **create).sw_if_index
refused("the same WireGuard interface", "wireguard_interface_create", **create)
call("sw_interface_tag_add_del", is_add=True, sw_if_index=wg, tag="scenario")
call("sw_interface_set_table", sw_if_index=wg, **into_table)
call("sw_interface_set_mtu", sw_if_index=wg, mtu=[1420, 0, 0, 0])
call("sw_interface_add_del_address", **address(wg, "10.77.0.1/24", True))
clamp = dict(sw_if_index=wg, ipv4_mss=1380, ipv6_mss=0, ipv4_direction=3, ipv6_direction=0)
call("mss_clamp_enable_disable", **clamp)

first = call("wireguard_peer_add", **peer(2, wg, ["10.77.0.2/32"])).peer_index
second = call("wireguard_peer_add", **peer(3, wg, ["10.77.0.3/32", "10.78.0.0/16"])).peer_index
refused("a peer's key twice", "wireguard_peer_add", **peer(2, wg, ["10.77.0.4/32"]))
refused("a peer without addresses", "wireguard_peer_add", **peer(4, wg, []))
refused("a peer of a loopback", "wireguard_peer_add", **peer(4, up, ["10.77.0.4/32"]))

call("ip_route_add_del", **route("10.77.0.2/32", [path(wg, "10.77.0.2")], True))
call("ip_route_add_del", **route("10.77.0.3/32", [path(wg, "10.77.0.3")], True))
call("ip_route_add_del", **route("10.78.0.0/16", [path(wg, "10.77.0.3")], True))
call("ip_route_add_del", **route("10.78.0.0/16", [path(wg, "10.77.0.3")], True))
call("ip_route_add_del", **route("192.0.2.0/24", [path()], True))
call("ip_route_add_del", **route("10.99.0.0/16", [], False))
refused("a route without a path", "ip_route_add_del", **route("10.79.0.0/16", [], True))
nowhere = route("10.79.0.0/16", [path(9999, "10.77.0.2")], True)
refused("a route to no interface", "ip_route_add_del", **nowhere)
no_table = route("10.79.0.0/16", [path(table=4712)], True)
refused("a route to no table", "ip_route_add_del", **no_table)

call("sw_interface_set_flags", sw_if_index=wg, flags=1)
dump("all of it")

for prefix in ("10.77.0.2/32", "10.77.0.3/32", "10.78.0.0/16", "192.0.2.0/24"):
    call("ip_route_add_del", **route(prefix, [], False))
for index in (first, second):
    call("wireguard_peer_remove", peer_index=index)
refused("a peer that is gone", "wireguard_peer_remove", peer_index=first)
call("mss_clamp_enable_disable", **dict(clamp, ipv4_direction=0))
call("sw_interface_add_del_address", **address(wg, "10.77.0.1/24", False))
call("wireguard_interface_delete", sw_if_index=wg)
refused("an interface that is gone", "wireguard_interface_delete", sw_if_index=wg)
for _ in range(2):
    call("ip_table_add_del", is_add=False, table=dict(table_id=TABLE, is_ip6=False, name=""))
call("sw_interface_add_del_address", **address(up, "192.0.2.1/24", False))
call("delete_loopback", sw_if_index=up)
dump("nothing")
vpp.disconnect()
