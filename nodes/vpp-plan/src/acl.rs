//! The ACLs of a CVLAN's loopbacks and site tunnels. Every call here is awaited, so that a plan
//! stops at a rejected list.

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;

use vpp_api_client::acl::{AclAddReplace, AclDel, AclInterfaceSetAclList, AclRule, BoundAcls};
use vpp_api_client::{Client, Error};

use crate::run::require_index;
use crate::{Dumps, Indexes, Loopback, Number, State};

/// An interface that has ACLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Attachment {
    /// The tunnel to the site whose router has this public address.
    Site(Ipv4Addr),
    Loopback(Loopback),
}

impl Attachment {
    pub const LAN: Self = Self::Loopback(Loopback::Lan);
    pub const POLICY: Self = Self::Loopback(Loopback::Policy);
}

impl fmt::Display for Attachment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Site(remote) => write!(f, "{remote}"),
            Self::LAN => f.write_str("lan"),
            Self::POLICY => f.write_str("policy"),
        }
    }
}

/// The ACLs of one interface. An empty list is not bound. The default stands for lists that exist
/// but are bound incorrectly.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acls {
    /// Only this list may create sessions.
    pub input: Arc<[AclRule]>,
    pub output: Arc<[AclRule]>,
}

impl Acls {
    pub fn entry_count(&self) -> usize {
        self.input.len() + self.output.len()
    }

    /// Returns true if these lists can replace `old` in place, because its sessions stay valid.
    pub(crate) fn keeps_sessions_of(&self, old: &Self) -> bool {
        let lists = [&self.input, &self.output, &old.input, &old.output];
        let rules: HashSet<&AclRule> = self.input.iter().collect();
        lists.iter().all(|list| !list.is_empty())
            && old.input.iter().all(|rule| rules.contains(rule))
    }
}

type AclKey = (Number, Attachment);

fn parse_tag(tag: &str) -> Option<AclKey> {
    let (number, name) = tag.strip_prefix("cvlan:")?.split_once(':')?;
    let attachment = match name {
        "lan" => Attachment::LAN,
        "policy" => Attachment::POLICY,
        remote => Attachment::Site(remote.parse().ok()?),
    };
    Some((number.parse().ok()?, attachment))
}

fn interface(indexes: &Indexes, (number, attachment): AclKey) -> Option<&u32> {
    match attachment {
        Attachment::Site(remote) => indexes.tunnels.get(&(number, remote)).map(|(_, index)| index),
        Attachment::Loopback(loopback) => indexes.loopbacks.get(&(number, loopback)),
    }
}

/// Adds VPP's ACLs to the state. `indexes` already has the interfaces.
pub(crate) fn actual(dumps: &Dumps, state: &mut State, indexes: &mut Indexes) {
    let mut tagged = BTreeMap::<AclKey, BTreeMap<u32, &[AclRule]>>::new();
    for list in dumps.acls.iter().flatten() {
        if let Some(key) = parse_tag(&list.tag) {
            tagged.entry(key).or_default().insert(list.acl_index, &list.r);
        }
    }

    for (key @ (number, attachment), lists) in tagged {
        let interface = interface(indexes, key);
        let bound = dumps.bound_acls.iter().find(|found| Some(&found.sw_if_index) == interface);
        let bound = bound.map(|found| found.acls.clone()).unwrap_or_default();
        let acls = read_bound(&bound, &lists).unwrap_or_default();
        state.entry(number).or_default().acls.insert(attachment, acls);

        let mut all: Vec<u32> = lists.into_keys().collect();
        all.sort_by_key(|index| bound.output.contains(index));
        indexes.acls.insert(key, all);
    }
}

/// Returns `None` unless exactly these lists are bound, at most one in each direction.
fn read_bound(bound: &BoundAcls, lists: &BTreeMap<u32, &[AclRule]>) -> Option<Acls> {
    let mut unbound = lists.clone();
    let mut read = |indexes: &[u32]| match indexes {
        [] => Some(Arc::default()),
        [index] => unbound.remove(index).map(Arc::from),
        _ => None,
    };
    let acls = Acls { input: read(&bound.input)?, output: read(&bound.output)? };
    unbound.is_empty().then_some(acls)
}

/// Swaps the interface's lists for new ones, which ends its sessions.
pub(crate) async fn bind(
    vpp: &Client,
    indexes: &mut Indexes,
    key: AclKey,
    acls: &Acls,
) -> Result<(), Error> {
    let sw_if_index = require_index(interface(indexes, key))?;
    let mut bound = BoundAcls::default();
    for (rules, created) in [(&acls.input, &mut bound.input), (&acls.output, &mut bound.output)] {
        if !rules.is_empty() {
            created.push(write_list(vpp, key, None, rules).await?);
        }
    }

    let created = [&bound.input[..], &bound.output].concat();
    vpp.call(AclInterfaceSetAclList { sw_if_index, acls: bound }).await?;
    delete_lists(vpp, indexes.acls.insert(key, created)).await
}

/// Replaces the rules of both bound lists, and keeps the sessions.
pub(crate) async fn update(
    vpp: &Client,
    indexes: &Indexes,
    key: AclKey,
    acls: &Acls,
) -> Result<(), Error> {
    let mut lists = indexes.acls.get(&key).into_iter().flatten();
    for rules in [&acls.input, &acls.output] {
        write_list(vpp, key, Some(require_index(lists.next())?), rules).await?;
    }
    Ok(())
}

/// Deletes the lists. Their interface may be gone already.
pub(crate) async fn remove(vpp: &Client, indexes: &mut Indexes, key: AclKey) -> Result<(), Error> {
    if let Some(&sw_if_index) = interface(indexes, key) {
        vpp.call(AclInterfaceSetAclList { sw_if_index, acls: BoundAcls::default() }).await?;
    }
    delete_lists(vpp, indexes.acls.remove(&key)).await
}

async fn write_list(
    vpp: &Client,
    (number, attachment): AclKey,
    acl_index: Option<u32>,
    rules: &[AclRule],
) -> Result<u32, Error> {
    let tag = format!("cvlan:{number}:{attachment}");
    Ok(vpp.call(AclAddReplace { acl_index, tag, r: rules.to_vec() }).await?.acl_index)
}

async fn delete_lists(vpp: &Client, lists: Option<Vec<u32>>) -> Result<(), Error> {
    for acl_index in lists.unwrap_or_default() {
        vpp.call(AclDel { acl_index }).await?;
    }
    Ok(())
}
