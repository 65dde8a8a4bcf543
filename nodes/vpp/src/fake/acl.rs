//! Fake handlers for access control lists.

use super::handlers::{Handlers, retval};
use super::model::Model;
use crate::acl::{
    AclAddReplace, AclAddReplaceReply, AclDel, AclDetails, AclDump, AclInterfaceListDetails,
    AclInterfaceListDump, AclInterfaceSetAclList, AclStatsIntfCountersEnable,
};
use crate::code::Code;

pub(super) fn register(handlers: &mut Handlers) {
    handlers.call::<AclAddReplace>(|model, request| {
        let index = add_replace(model, request);
        AclAddReplaceReply { retval: retval(&index), acl_index: index.unwrap_or(u32::MAX) }
    });
    handlers.act::<AclDel>(|model, AclDel { acl_index }| {
        for (_, interface) in model.interfaces.iter() {
            if interface.acls.input.contains(&acl_index) {
                return Err(Code::ACL_IN_USE_INBOUND);
            }
            if interface.acls.output.contains(&acl_index) {
                return Err(Code::ACL_IN_USE_OUTBOUND);
            }
        }
        model.acls.remove(acl_index).map(drop).ok_or(Code::NO_SUCH_ENTRY)
    });
    handlers.act::<AclStatsIntfCountersEnable>(|_, _| Ok(()));
    handlers.dump::<AclDump>(|model, request| {
        let lists = model.acls.select(request.acl_index);
        lists.map(|(acl_index, list)| AclDetails { acl_index, ..list.clone() }).collect()
    });
    handlers.act::<AclInterfaceSetAclList>(|model, request| {
        let mut indexes = request.acls.input.iter().chain(&request.acls.output);
        if indexes.any(|index| model.acls.get(*index).is_none()) {
            return Err(Code::NO_SUCH_ENTRY);
        }
        model.interface(request.sw_if_index)?.acls = request.acls;
        Ok(())
    });
    handlers.dump::<AclInterfaceListDump>(|model, request| {
        let interfaces = model.interfaces.select(request.sw_if_index);
        let bound = interfaces.map(|(sw_if_index, interface)| AclInterfaceListDetails {
            sw_if_index,
            acls: interface.acls.clone(),
        });
        bound.collect()
    });
}

fn add_replace(model: &mut Model, request: AclAddReplace) -> Result<u32, Code> {
    if model.refuses_acls {
        return Err(Code::INVALID_VALUE);
    }
    for rule in &request.r {
        if rule.src_prefix.address.is_ipv6() != rule.dst_prefix.address.is_ipv6() {
            return Err(Code::INVALID_SRC_ADDRESS);
        }
        for prefix in [rule.src_prefix, rule.dst_prefix] {
            if prefix.address.is_ipv6() && prefix.len % 8 != 0 {
                model.mistakes.push(format!("an ACL has {prefix}, which VPP matches incorrectly"));
            }
        }
    }

    let list = AclDetails { acl_index: 0, tag: request.tag, r: request.r };
    let Some(index) = request.acl_index else { return Ok(model.acls.add(list)) };
    *model.acls.get_mut(index).ok_or(Code::NO_SUCH_ENTRY)? = list;
    Ok(index)
}
