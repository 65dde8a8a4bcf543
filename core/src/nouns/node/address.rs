//! Chosen addresses: validates them, reserves those of active tokens, and moves a node to another address.

use crate::cvlan::cvlan_unknown;
use crate::id::{CvlanId, TokenId};
use crate::machine::Context;
use crate::net::address::{Pool, address_at, dns_ipv4, gateway_ipv4, gateway_ipv6, to_number};
use crate::nouns::node::app_range;
use crate::rejection::Rejection;
use crate::state::{Cvlan, CvlanState, Node, Reached, TenantState, Token};
use cvlan_proto::v1::{self, node_event::Kind};
use ipnet::IpNet;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Maximum number of a tenant's active tokens that have an address. Every allocation skips them all.
pub(crate) const RESERVATIONS_MAX: usize = 1_000;

/// The addresses of one node.
pub(crate) type Addresses = (Ipv4Addr, Option<Ipv6Addr>);

impl Node {
    pub(crate) fn has_address(&self, address: IpAddr) -> bool {
        address == self.ipv4 || self.ipv6.is_some_and(|own| address == own)
    }

    pub(crate) fn address_in_family_of(&self, other: IpAddr) -> Option<IpAddr> {
        if other.is_ipv4() { Some(self.ipv4.into()) } else { self.ipv6.map(IpAddr::V6) }
    }
}

impl Cvlan {
    fn gateway_addresses(&self) -> impl Iterator<Item = IpAddr> {
        [IpAddr::V4(gateway_ipv4(self.ipv4))]
            .into_iter()
            .chain(self.ipv6.map(gateway_ipv6).map(IpAddr::V6))
    }

    fn is_gateway_address(&self, address: IpAddr) -> bool {
        self.gateway_addresses().any(|it| it == address)
    }
}

impl TenantState {
    /// Returns true if the address is that of an absent gateway, and no node has it.
    pub(crate) fn is_free_gateway_address(&self, cvlan: &Cvlan, address: IpAddr) -> bool {
        cvlan.is_gateway_address(address)
            && !self.gateways.contains_key(&cvlan.id)
            && !self.nodes.values().any(|it| it.has_address(address))
    }

    /// An imported app may have the gateway's address.
    pub(crate) fn check_gateway_addresses(&self, cvlan: CvlanId) -> Result<(), Rejection> {
        for address in
            self.cvlans.get(&cvlan).into_iter().flat_map(|it| it.record.gateway_addresses())
        {
            if let Some(app) = self.nodes.values().find(|it| it.is_app() && it.has_address(address))
            {
                let name = &app.name;
                let detail = format!(
                    "a gateway needs {address}, which {name} has; give that node another address \
                     with `cvlanctl node update {name} --address ADDRESS`"
                );
                return Err(Rejection::conflict("address_unavailable", detail));
            }
        }
        Ok(())
    }

    /// The addresses of the unused tokens that have not expired.
    pub(crate) fn reservations(
        &self,
        ctx: &Context,
    ) -> impl Iterator<Item = (TokenId, IpAddr)> + use<'_> {
        let first = (ctx.present_ms().saturating_add(1), TokenId::default());
        self.reserved_addresses.range(first..).map(|((_, token), address)| (*token, *address))
    }

    /// The addresses to which pending changes would return their nodes. A timer can outlast their quarantine.
    fn rollback_addresses(&self) -> impl Iterator<Item = IpAddr> + '_ {
        let items = self.pending_changes.iter().flat_map(|change| change.items());
        let fields = items.filter(|item| item.action == "update").flat_map(|item| &item.fields);
        let addresses = fields.filter(|it| matches!(&*it.field, "ipv4" | "ipv6"));
        addresses.filter_map(|field| field.after.first()?.parse().ok())
    }
}

pub(crate) fn parse_address(text: &str) -> Result<IpAddr, Rejection> {
    text.parse().map_err(|_| {
        let detail =
            format!("{text:?} is not an IPv4 or IPv6 address; write it without a prefix length");
        Rejection::invalid("address_invalid", detail)
    })
}

/// Rejects an address that the CVLAN never gives to a node.
fn check_assignable(cvlan: &Cvlan, address: IpAddr) -> Result<(), Rejection> {
    let ranges = [Some(IpNet::V4(cvlan.ipv4)), cvlan.ipv6.map(IpNet::V6)];
    let range = ranges.into_iter().flatten().find(|range| range.contains(&address));
    let is_gateway = cvlan.is_gateway_address(address);
    let cause = match range {
        None => "is outside",
        Some(range) if address == range.network() => "is the network address of",
        Some(IpNet::V4(range)) if address == range.broadcast() => "is the broadcast address of",
        Some(_) if is_gateway => "is reserved for the gateway of",
        Some(IpNet::V4(range)) if address == dns_ipv4(range) => "is reserved for the DNS server of",
        Some(range) if to_number(range.broadcast()) - to_number(address) < 2 => "is reserved in",
        Some(_) if !cvlan.is_pooled(address) => "was reserved in an earlier range of",
        Some(_) if cvlan.apps && app_range::is_reserved(address) => {
            "is reserved for Tailscale apps in"
        }
        Some(_) => return Ok(()),
    };
    let (name, ranges) = (&cvlan.name, cvlan.ranges().join(", "));
    let detail = format!("{address} {cause} CVLAN {name} ({ranges}); choose another address");
    Err(Rejection::invalid("address_invalid", detail))
}

/// The addresses of a CVLAN that one command may assign.
pub struct Pools<'t> {
    tenant: &'t TenantState,
    cvlan: &'t CvlanState,
    pool4: Cow<'t, Pool>,
    pool6: Cow<'t, Pool>,
    /// The addresses that a rollback needs, or that DNS points to. They are not in the pools, but a caller may still choose one.
    held: Vec<IpAddr>,
    /// The addresses of an absent gateway that the caller may choose.
    lent: Vec<IpAddr>,
}

impl<'t> Pools<'t> {
    pub(crate) fn new(tenant: &'t TenantState, cvlan: &'t CvlanState, ctx: &Context) -> Self {
        Self::with_reservation(tenant, cvlan, ctx, None).hold_dns_addresses(ctx)
    }

    /// The IPv4 and the IPv6 pool, for a caller that has chosen its addresses.
    pub fn parts(tenant: &'t TenantState, cvlan: &'t CvlanState, ctx: &Context) -> (Pool, Pool) {
        let Self { pool4, pool6, .. } = Self::with_reservation(tenant, cvlan, ctx, None);
        (pool4.into_owned(), pool6.into_owned())
    }

    /// The pools for the token's machine. Fails if the token's address is in use.
    pub(super) fn for_token(
        tenant: &'t TenantState,
        cvlan: &'t CvlanState,
        ctx: &Context,
        token: &Token,
    ) -> Result<Self, Rejection> {
        let mut pools = Self::with_reservation(tenant, cvlan, ctx, token.address());
        // The token's holder may not learn which node has the address.
        if let Some(address) = token.address().filter(|it| !pools.remove(ctx, *it)) {
            let detail =
                format!("another node has this token's address, {address}; ask for a new token");
            return Err(Rejection::conflict("address_unavailable", detail));
        }
        Ok(pools.hold_dns_addresses(ctx))
    }

    /// Otherwise the next node would become the split DNS server, or the record's target, that a deleted node was.
    fn hold_dns_addresses(mut self, ctx: &Context) -> Self {
        let cvlan = &self.cvlan.record;
        let entries = self.tenant.names.in_cvlan(cvlan.id);
        for address in entries.flat_map(|it| it.data.addresses().iter().chain(it.data.servers())) {
            let is_in_range = match address {
                IpAddr::V4(address) => cvlan.ipv4.contains(address),
                IpAddr::V6(address) => cvlan.ipv6.is_some_and(|range| range.contains(address)),
            };
            if is_in_range && self.remove(ctx, *address) {
                self.held.push(*address);
            }
        }
        self
    }

    /// Omits the reserved addresses, except `own`.
    fn with_reservation(
        tenant: &'t TenantState,
        cvlan: &'t CvlanState,
        ctx: &Context,
        own: Option<IpAddr>,
    ) -> Self {
        let (pool4, pool6) = (Cow::Borrowed(&cvlan.pool4), Cow::Borrowed(&cvlan.pool6));
        let mut pools = Self { tenant, cvlan, pool4, pool6, held: Vec::new(), lent: Vec::new() };
        if cvlan.record.apps {
            for address in app_range::reserved_in(cvlan.record.ipv4, cvlan.record.ipv6) {
                pools.remove(ctx, address);
            }
        }
        for (_, address) in tenant.reservations(ctx).filter(|(_, address)| Some(*address) != own) {
            pools.remove(ctx, address);
        }
        pools.held = tenant.rollback_addresses().filter(|it| pools.remove(ctx, *it)).collect();
        if let Some(address) = pools.backup_dns_address().filter(|it| Some(*it) != own) {
            pools.pool_mut(address).allocate(to_number(address), ctx.time_ms);
        }
        pools
    }

    /// Other control servers give the first address of a range to a node, which an import must keep.
    pub(super) fn with_free_gateway_addresses(mut self) -> Self {
        let Self { tenant, cvlan, .. } = self;
        let is_free = |address: &IpAddr| tenant.is_free_gateway_address(&cvlan.record, *address);
        self.lent = cvlan.record.gateway_addresses().filter(is_free).collect();
        self
    }

    /// A CVLAN that has grown has several such addresses, and a revert returns the gateway to its earlier one.
    fn is_for_gateway(&self, address: IpAddr) -> bool {
        let record = &self.cvlan.record;
        let is_former = record.grown_from().any(|range| address == gateway_ipv4(range));
        (is_former || record.is_gateway_address(address))
            && !self.tenant.nodes.values().any(|it| it.has_address(address))
    }

    fn backup_dns_address(&self) -> Option<IpAddr> {
        self.tenant.backup_dns_reservation(self.cvlan).map(IpAddr::V4)
    }

    fn pool_mut(&mut self, address: IpAddr) -> &mut Pool {
        if address.is_ipv4() { self.pool4.to_mut() } else { self.pool6.to_mut() }
    }

    /// Returns false if the address is not available.
    pub(crate) fn remove(&mut self, ctx: &Context, address: IpAddr) -> bool {
        self.held.extract_if(.., |held| *held == address).count() > 0
            || self.remove_free(ctx, address)
    }

    /// Like [`Self::remove`], but never takes a held address.
    pub(crate) fn remove_free(&mut self, ctx: &Context, address: IpAddr) -> bool {
        self.pool_mut(address).allocate(to_number(address), ctx.time_ms)
    }

    pub(crate) fn claim(&mut self, ctx: &Context, text: &str) -> Result<IpAddr, Rejection> {
        let address = parse_address(text)?;
        self.claim_address(ctx, address).map(|()| address)
    }

    /// Removes a chosen address from its pool. Quarantine does not apply to it.
    pub(crate) fn claim_address(
        &mut self,
        ctx: &Context,
        address: IpAddr,
    ) -> Result<(), Rejection> {
        if self.lent.extract_if(.., |lent| *lent == address).count() > 0 {
            return Ok(());
        }
        check_assignable(&self.cvlan.record, address)?;
        if self.remove(ctx, address) {
            return Ok(());
        }
        let node = self.tenant.nodes.values().find(|node| node.has_address(address));
        let token = self.tenant.reservations(ctx).find(|(_, reserved)| *reserved == address);
        let detail = match (node, token) {
            (Some(node), _) => format!("node {} has {address}; choose another address", node.name),
            (None, Some((token, _))) => {
                format!(
                    "token {token} reserves {address}; delete that token, or choose another address"
                )
            }
            (None, None) if self.backup_dns_address() == Some(address) => format!(
                "{address} is reserved for the gateway's backup DNS server; choose another address"
            ),
            (None, None) => format!("{address} is given to two nodes; choose another address"),
        };
        Err(Rejection::conflict("address_unavailable", detail))
    }

    /// The addresses of the next node. `chosen` has been claimed, and replaces the next address of its family.
    pub(crate) fn next(
        &self,
        ctx: &Context,
        chosen: Option<IpAddr>,
    ) -> Result<Addresses, Rejection> {
        let (pool4, pool6, now_ms) = (&self.pool4, &self.pool6, ctx.time_ms);
        complete(&self.cvlan.record, chosen, || pool4.next(now_ms), || pool6.next(now_ms))
    }

    /// Removes the next address of one of the CVLAN's ranges.
    pub(crate) fn allocate_in(&mut self, ctx: &Context, range: IpNet) -> Option<IpAddr> {
        let number = self.pool_mut(range.addr()).allocate_tentative(ctx.time_ms)?;
        Some(address_at(range, number - to_number(range.network())))
    }

    /// Like [`Self::next`], but removes the addresses from the pools.
    pub(crate) fn allocate(
        &mut self,
        ctx: &Context,
        chosen: Option<IpAddr>,
    ) -> Result<Addresses, Rejection> {
        let (pool4, pool6, now_ms) = (self.pool4.to_mut(), self.pool6.to_mut(), ctx.time_ms);
        let next4 = || pool4.allocate_tentative(now_ms);
        complete(&self.cvlan.record, chosen, next4, || pool6.allocate_tentative(now_ms))
    }
}

/// Adds an address of each family that the CVLAN has and `chosen` lacks.
fn complete(
    cvlan: &Cvlan,
    chosen: Option<IpAddr>,
    next4: impl FnOnce() -> Option<u128>,
    next6: impl FnOnce() -> Option<u128>,
) -> Result<Addresses, Rejection> {
    let exhausted = |range: IpNet| {
        let detail =
            format!("all addresses of {range} are in use; {}", cvlan.widening_advice(range));
        Rejection::conflict("addresses_exhausted", detail)
    };
    let ipv4 = match chosen {
        Some(IpAddr::V4(address)) => address,
        _ => (next4().ok_or_else(|| exhausted(cvlan.ipv4.into()))? as u32).into(),
    };
    let ipv6 = match (chosen, cvlan.ipv6) {
        (Some(IpAddr::V6(address)), _) => Some(address),
        (_, Some(range)) => Some(next6().ok_or_else(|| exhausted(range.into()))?.into()),
        (_, None) => None,
    };
    Ok((ipv4, ipv6))
}

/// Returns no event if the node already has the address.
pub(super) fn change_address(
    tenant: &TenantState,
    ctx: &Context,
    node: &Node,
    text: &str,
) -> Result<Option<Kind>, Rejection> {
    let address = parse_address(text)?;
    if node.has_address(address) {
        return Ok(None);
    }
    let cvlan = tenant.cvlans.get(&node.cvlan).ok_or_else(cvlan_unknown)?;
    move_node(&mut Pools::new(tenant, cvlan, ctx), ctx, node, address).map(Some)
}

/// Moves several nodes, each to an address that is free or that another of them releases. An error has the index of its move.
/// Two nodes may share an address between the events, so apply them only to a copy of the state.
pub fn change_addresses(
    tenant: &TenantState,
    ctx: &Context,
    moves: &[(&Node, IpAddr)],
) -> Result<Vec<Kind>, (usize, Rejection)> {
    let mut pools = BTreeMap::<CvlanId, Pools<'_>>::new();
    for (node, address) in moves {
        if let Some(cvlan) = tenant.cvlans.get(&node.cvlan)
            && let Some(released) = node.address_in_family_of(*address)
        {
            let pools = pools.entry(node.cvlan).or_insert_with(|| Pools::new(tenant, cvlan, ctx));
            pools.pool_mut(released).release(to_number(released), ctx.time_ms);
        }
    }
    let decide = |(index, (node, address)): (usize, &(&Node, IpAddr))| {
        let cvlan = tenant.cvlans.get(&node.cvlan).ok_or_else(|| (index, cvlan_unknown()))?;
        let pools = pools.entry(node.cvlan).or_insert_with(|| Pools::new(tenant, cvlan, ctx));
        move_node(pools, ctx, node, *address).map_err(|rejection| (index, rejection))
    };
    moves.iter().enumerate().map(decide).collect()
}

fn move_node(
    pools: &mut Pools<'_>,
    ctx: &Context,
    node: &Node,
    address: IpAddr,
) -> Result<Kind, Rejection> {
    if node.reached != Reached::AsGateway {
        pools.claim_address(ctx, address)?;
    } else if !pools.is_for_gateway(address) {
        let detail = format!(
            "{} is the gateway, which always has the first address of its CVLAN; you cannot \
             change that address",
            node.name
        );
        return Err(Rejection::conflict("node_is_gateway", detail));
    }
    let (node_id, address) = (node.id.text(), address.to_string());
    Ok(Kind::AddressChanged(v1::NodeAddressChanged { node_id, address }))
}

#[cfg(feature = "test-support")]
pub(super) fn check_invariants(tenant: &TenantState) -> Result<(), String> {
    let unused = tenant.tokens.values().filter(|token| token.uses == 0);
    let reserved =
        unused.filter_map(|token| Some(((token.expires_ms, token.id), token.address()?)));
    if tenant.reserved_addresses != reserved.collect() {
        return Err(format!("the reserved addresses are {:?}", tenant.reserved_addresses));
    }
    Ok(())
}
