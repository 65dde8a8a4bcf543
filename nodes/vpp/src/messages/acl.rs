//! Access control lists. The first matching rule decides, and a packet without one is dropped.
//!
//! In VPP 24.10:
//! - An IPv6 prefix matches correctly only if its length is a multiple of 8.
//! - A non-initial fragment matches the first rule with its addresses and protocol.
//! - Output lists have no effect on a WireGuard interface.

use crate::define::{api, enumeration, flags, structure};
use crate::types::Prefix;
use crate::wire::{Invalid, Layout, Malformed, Reader, Wire, join};

enumeration! {
    /// The verdict of a rule.
    AclAction: u8 {
        #[default]
        Deny = 0,
        Permit = 1,
        /// Also creates a session, which permits replies in the interface's other direction.
        PermitReflect = 2,
    }
}

flags! {
    /// An IP protocol number, with or without a name. Compare it with `==`.
    IpProto: u8 {
        /// Matches every protocol. VPP then ignores the ports.
        ANY = 0,
        ICMP = 1,
        IGMP = 2,
        TCP = 6,
        UDP = 17,
        GRE = 47,
        ESP = 50,
        AH = 51,
        ICMP6 = 58,
        EIGRP = 88,
        OSPF = 89,
        SCTP = 132,
        RESERVED = 255,
    }
}

structure! {
    /// One entry of a list. Both prefixes have the same address family.
    #[derive(Copy, Default, Eq, Hash)]
    AclRule {
        is_permit: AclAction,
        src_prefix: Prefix,
        dst_prefix: Prefix,
        proto: IpProto,
        srcport_or_icmptype_first: u16,
        srcport_or_icmptype_last: u16,
        dstport_or_icmpcode_first: u16,
        dstport_or_icmpcode_last: u16,
        tcp_flags_mask: u8,
        tcp_flags_value: u8,
    }
}

/// The indexes of an interface's lists, 255 at most.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BoundAcls {
    /// For received packets.
    pub input: Vec<u32>,
    /// For sent packets.
    pub output: Vec<u32>,
}

/// VPP encodes both directions in one array, whose length does not directly precede it.
impl Wire for BoundAcls {
    fn put(&self, to: &mut Vec<u8>) -> Result<(), Invalid> {
        for count in [self.input.len() + self.output.len(), self.input.len()] {
            let too_many = |_| Invalid(format!("`acls` has {count} items; the maximum is 255"));
            u8::try_from(count).map_err(too_many)?.put(to)?;
        }
        self.input.iter().chain(&self.output).try_for_each(|index| index.put(to))
    }

    fn get(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let [count, n_input] = <[u8; 2]>::get(from)?;
        if n_input > count {
            return Err(Malformed(format!("{n_input} of {count} lists are input lists")));
        }
        let mut read = |count| (0..count).map(|_| u32::get(from)).collect::<Result<_, _>>();
        Ok(Self { input: read(n_input)?, output: read(count - n_input)? })
    }

    fn layout(path: &str, to: &mut Layout) {
        let (parent, _) = path.rsplit_once('.').unwrap_or_default();
        u8::layout(&join(parent, "count"), to);
        u8::layout(&join(parent, "n_input"), to);
        u32::layout(&format!("{path}[count]"), to);
    }
}

api! {
    /// The plugin `acl`.
    "acl"

    /// Creates a list, or replaces its rules atomically. Sessions stay.
    #[derive(Default, Eq)]
    call AclAddReplace = acl_add_replace "ee5c2f18" {
        acl_index: Option<u32>,
        tag: String [64],
        r: Vec<AclRule> [count: u32],
    }
    -> #[derive(Copy, Default, Eq)]
    AclAddReplaceReply = acl_add_replace_reply "ac407b0c" {
        acl_index: u32,
        retval: i32,
    }

    /// Deletes a list that no interface uses.
    #[derive(Copy, Default, Eq)]
    call AclDel = acl_del "ef34fea4" {
        acl_index: u32,
    }

    /// Reads lists with their rules.
    #[derive(Copy, Default, Eq)]
    dump AclDump = acl_dump "ef34fea4" {
        acl_index: Option<u32>,
    }
    -> #[derive(Default, Eq)]
    AclDetails = acl_details "95babae0" {
        acl_index: u32,
        tag: String [64],
        r: Vec<AclRule> [count: u32],
    }

    /// Replaces an interface's lists atomically. If they differ, VPP deletes its sessions.
    #[derive(Default, Eq)]
    call AclInterfaceSetAclList = acl_interface_set_acl_list "473982bd" {
        sw_if_index: u32,
        acls: BoundAcls,
    }

    /// Counts the matches of each rule of all lists, in `/acl/INDEX/matches`. VPP replies with the
    /// id of another message, so a successful call ends in [`Error::Malformed`](crate::Error::Malformed).
    #[derive(Copy, Default, Eq)]
    call AclStatsIntfCountersEnable = acl_stats_intf_counters_enable "b3e225d2" {
        enable: bool,
    }

    /// Reads the lists that are bound to interfaces.
    #[derive(Copy, Default, Eq)]
    dump AclInterfaceListDump = acl_interface_list_dump "f9e6675e" {
        sw_if_index: Option<u32>,
    }
    -> #[derive(Default, Eq)]
    AclInterfaceListDetails = acl_interface_list_details "e695d256" {
        sw_if_index: u32,
        acls: BoundAcls,
    }
}
