//! Checks subnet router failover once all faults are healed: two machines route one subnet, and the
//! first healthy one must be active.
//!
//! ```text
//!  both are connected ─► the first │ it leaves ─► the second │ it is back ─► the first │ it has a fault ─► the second │ …
//! ```

use super::Cluster;
use super::gateways::{CVLANS, TENANT};
use super::presence::Stream;
use crate::runtime::{now_us, sleep_us};
use cvlan_core::fault::{TUNNEL_DOWN, faults_due, new_fault};
use cvlan_core::generator::Rng;
use cvlan_core::id::{NodeId, RouteId, TokenId};
use cvlan_core::node::{MachineInfo, NodeCommand, Register, Status};
use cvlan_core::presence::PresenceCommand;
use cvlan_core::route::RouteCommand;
use cvlan_core::token::TokenCommand;
use cvlan_core::{Actor, Command, State};
use cvlan_proto::v1::{Fault, PresenceFaultsChanged, RouteCreateRequest};

/// The routed subnet. No simulated client uses it.
const SUBNET: &str = "192.168.77.0/24";

/// Without faults, a command must be executed and a route must fail over within this time, in ms.
const TIMEOUT_MS: u64 = 10_000;

/// A subnet router and its route.
type Router = (NodeId, RouteId);

impl Cluster {
    /// Checks that a route fails over when its router fails, and fails back when it recovers.
    pub(super) async fn check_route_failover(&self) -> Result<(), String> {
        if !self.vrouters.present {
            return Ok(());
        }
        let routers = self.create_routers().await?;
        let [first, second] = &routers;
        let (one, _two) = (self.connect(first)?, self.connect(second)?);
        self.await_active_router(&routers, first, None, "both are connected").await?;
        drop(one);
        self.await_active_router(&routers, second, None, "the first router has disconnected")
            .await?;
        let _one = self.connect(first)?;
        self.await_active_router(&routers, first, None, "the first router has reconnected").await?;
        self.await_active_router(&routers, second, Some(first), "the first router has a fault")
            .await?;
        self.await_active_router(&routers, first, None, "the first router's fault has cleared")
            .await?;
        self.count(|c| c.increment("routes_followed"));
        Ok(())
    }

    fn connect(&self, router: &Router) -> Result<Stream, String> {
        let stream = self.random_member().and_then(|up| self.open_stream(&up, router.0));
        stream.ok_or_else(|| "no member is up".to_owned())
    }

    /// Sends a command until its effect is in the state.
    async fn write_until(
        &self,
        actor: Option<Actor>,
        command: Command,
        is_applied: impl Fn(&State) -> bool,
    ) -> Result<(), String> {
        let until = now_us() + TIMEOUT_MS * 1000;
        while !self.wait_for_state(100, &is_applied).await {
            if now_us() > until {
                return Err(format!(
                    "command not executed although all faults are healed: {command:?}"
                ));
            }
            let Some(up) = self.random_member() else { continue };
            match &actor {
                Some(actor) => self.write_as(&up, actor.clone(), command.clone()).await,
                None => self.write_as_admin(&up, command.clone()).await,
            };
        }
        Ok(())
    }

    /// Creates two machines in one CVLAN, each with a route to the subnet.
    async fn create_routers(&self) -> Result<[Router; 2], String> {
        let mut rng = Rng(self.vrouters.draw_below(u64::MAX));
        let head = self.ledger.head().ok_or("no event is known")?;
        let tenant_state =
            head.state.tenant_find(TENANT).ok_or("the operator's tenant does not exist")?;
        let cvlan = CVLANS.iter().find_map(|name| tenant_state.cvlan_find(name));
        let cvlan = cvlan.ok_or("the operator's CVLANs do not exist")?.record.id;
        let (tenant, token) = (tenant_state.record.id, TokenId(rng.uuid()));
        let key = tenant_state.record.signing_keys.first().map(|key| key.id).unwrap_or_default();
        let create = TokenCommand::Create {
            tenant,
            cvlan,
            id: token,
            key,
            tags: Vec::new(),
            max_uses: 2,
            life_ms: 3_600_000,
            note: String::new(),
        };
        let has_token = |state: &State| {
            state.tenants.get(&tenant).is_some_and(|tenant| tenant.tokens.contains_key(&token))
        };
        self.write_until(None, Command::Token(create), has_token).await?;
        let routers = [(); 2].map(|()| (NodeId(rng.uuid()), RouteId(rng.uuid())));
        for (node, route) in routers {
            let machine = MachineInfo { hostname: "router".to_owned(), ..MachineInfo::default() };
            let register = Register {
                id: node,
                tenant,
                token,
                key,
                wg_key: rng.bytes(),
                csr_key_hash: rng.bytes(),
                nonce: rng.bytes(),
                device_binding: rng.bytes(),
                machine,
            };
            let register = Command::Node(NodeCommand::Register(Box::new(register)));
            let has_node = |state: &State| state.node_find(node).is_some();
            self.write_until(Some(Actor::Token(token)), register, has_node).await?;
            // A random command may have made the CVLAN require approval.
            let is_active = |state: &State| {
                state.node_find(node).is_some_and(|(_, node)| node.status == Status::Active)
            };
            if !self.ledger.head().is_some_and(|head| is_active(&head.state)) {
                let approve = Command::Node(NodeCommand::Approve { tenant, id: node });
                self.write_until(None, approve, is_active).await?;
            }
            let (prefix, via) = (SUBNET.to_owned(), node.text());
            let request = RouteCreateRequest { prefix, via, ..RouteCreateRequest::default() };
            let create = Command::Route(RouteCommand::Create { tenant, id: route, request });
            let has_route = |state: &State| {
                state.tenants.get(&tenant).is_some_and(|tenant| tenant.routes.contains_key(&route))
            };
            self.write_until(None, create, has_route).await?;
        }
        Ok(routers)
    }

    /// Waits until `wanted` is the active router of the subnet. `faulty` reports a fault, and the
    /// other machines report none.
    async fn await_active_router(
        &self,
        routers: &[Router; 2],
        wanted: &Router,
        faulty: Option<&Router>,
        why: &str,
    ) -> Result<(), String> {
        let until = now_us() + TIMEOUT_MS * 1000;
        let is_active = |state: &State| {
            let tenant = state.node_find(wanted.0).map(|(tenant, _)| tenant);
            let route = tenant.and_then(|tenant| Some((tenant, tenant.routes.get(&wanted.1)?)));
            route.is_some_and(|(tenant, route)| route.to_proto(tenant).state == "active")
        };
        while !self.ledger.head().is_some_and(|head| is_active(&head.state)) {
            if now_us() > until {
                return Err(format!(
                    "{why}, but after {TIMEOUT_MS} ms the active router of {SUBNET} is still not \
                     node {}",
                    wanted.0
                ));
            }
            for router in routers {
                self.report_faults(router.0, faulty == Some(router)).await;
            }
            sleep_us(100_000).await;
        }
        Ok(())
    }

    /// The member that a machine is connected to logs whether the machine has a fault.
    async fn report_faults(&self, node: NodeId, has_fault: bool) {
        let Some(head) = self.ledger.head().filter(|_| !self.setup.gateways.untold_fault) else {
            return;
        };
        let Some(last) = head.state.presence(node).filter(|last| last.online) else { return };
        let member = Some(last.member.0);
        let machine = self.machines.iter().find(|machine| machine.state().member == member);
        let Some(up) = machine.and_then(|machine| machine.up()) else { return };
        let fault = new_fault(TUNNEL_DOWN, "start cvland");
        let faults: Vec<Fault> = has_fault.then_some(fault).into_iter().collect();
        let due = faults_due(&up.member.head().state, last.member, node, &faults);
        let Some((tenant, changed)) = due else { return };
        let (member, nodes) = (last.member, PresenceFaultsChanged { nodes: vec![changed] });
        let command = Command::Presence(PresenceCommand::Faults { tenant, member, nodes });
        self.write_as(&up, Actor::System, command).await;
    }
}
