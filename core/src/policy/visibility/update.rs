//! Derives a visibility from another one with the same rules, by classifying only the machines that differ.

use super::{Members, PeerVisibility, Viewer};
use crate::id::{CvlanId, NodeId};
use crate::state::{CvlanState, Node, TenantState};
use imbl::OrdMap;
use std::sync::Arc;

/// With more changed machines, indexing the groups once is faster.
const CHANGED_MAX: usize = 256;
/// Comparing this many of a tenant's nodes takes about as long as classifying one.
const COMPARISONS_PER_MACHINE: usize = 100;
/// A machine has at most two members. The rest are left over from earlier classes.
const MEMBERS_PER_MACHINE_MAX: usize = 3;

type Nodes = OrdMap<NodeId, Arc<Node>>;

impl PeerVisibility {
    /// The visibility of the CVLAN's current machines under the same rules and routes.
    pub(crate) fn updated(
        &self,
        (tenant, cvlan): (&TenantState, &CvlanState),
        viewer: Viewer,
    ) -> Self {
        let (classified, groups) = &self.classified;
        let machines = cvlan.names.len();
        let is_reusable = groups.ptr_eq(&tenant.groups)
            && tenant.nodes.len() <= COMPARISONS_PER_MACHINE * machines
            && self.members.len() <= MEMBERS_PER_MACHINE_MAX * machines;
        let changed =
            is_reusable.then(|| changed_nodes(classified, &tenant.nodes, cvlan.record.id));
        let Some(changed) = changed.filter(|changed| changed.len() <= CHANGED_MAX) else {
            return Self::of((tenant, cvlan), self.compiled.clone(), viewer);
        };

        let rules = self.compiled.exact();
        let mut nodes = self.nodes.clone();
        let mut members =
            Members { list: self.members.clone(), by_fingerprint: self.by_fingerprint.clone() };
        for id in changed {
            nodes.remove(&id);
            if let Some(node) = tenant.nodes.get(&id).filter(|node| node.cvlan == cvlan.record.id) {
                nodes.insert(
                    id,
                    members.add_machine(node, rules.class(tenant, node), &self.compiled),
                );
            }
        }
        Self::from_members(
            tenant,
            self.compiled.clone(),
            viewer,
            nodes,
            members,
            self.labels.clone(),
        )
    }
}

/// The nodes of the CVLAN, in either map, that are not the same allocation in both.
fn changed_nodes(one: &Nodes, other: &Nodes, cvlan: CvlanId) -> Vec<NodeId> {
    let mut changed = Vec::new();
    let mut add = |node: &Node| changed.extend((node.cvlan == cvlan).then_some(node.id));
    let mut others = other.iter().peekable();
    for (id, node) in one {
        while let Some((_, added)) = others.next_if(|(other, _)| *other < id) {
            add(added);
        }
        match others.next_if(|(other, _)| *other == id) {
            Some((_, same)) if Arc::ptr_eq(same, node) => {}
            Some((_, edited)) if edited.cvlan == cvlan => add(edited),
            Some(_) | None => add(node),
        }
    }
    others.for_each(|(_, added)| add(added));
    changed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::node::NodeCommand;
    use crate::policy::compiled::Compiled;
    use crate::policy::tests::{empty_world, random_policy, shuffle};
    use crate::rng::Rng;
    use crate::testing::fleet::{delete, update};
    use crate::testing::{cvlan, device, node, tenant, user};
    use serde_json::json;

    #[test]
    fn a_series_of_updates_equals_a_new_visibility() {
        let mut rng = Rng(71);
        let mut seen = [0; 2];
        for round in 0..20 {
            let mut w = empty_world();
            shuffle(&mut w.state, &mut rng);
            let ids = [1, 2, 3, 20, 21, 22];
            let policy = random_policy(&w.state, &mut rng);
            let first = w.state.tenants[&tenant(1)].clone();
            let scope = (&*first, &*first.cvlans[&cvlan(1)]);
            let compiled = Arc::new(Compiled::of(scope.0, scope.1, &policy));
            let mut visibility = PeerVisibility::of(scope, compiled.clone(), Viewer::Filtering);

            for step in 0..30 {
                let n = *rng.pick(ids.iter()).unwrap();
                let command = match rng.below(3) {
                    _ if !w.first_tenant().nodes.contains_key(&node(n)) => {
                        // The key of a deleted node is revoked.
                        let mut device = device(1, n, &format!("n{n}"));
                        device.wg_key[2] = 100 + step;
                        Command::Node(NodeCommand::Create {
                            tenant: tenant(1),
                            devices: vec![device],
                        })
                    }
                    0 if n >= 20 => delete(n),
                    1 => update(n, json!({"owner": user(1 + u128::from(rng.below(2))).text()})),
                    _ => update(n, json!({"tags": [format!("t{}", rng.below(3))]})),
                };
                w.ok(command);

                let scope = (w.first_tenant(), &*w.first_tenant().cvlans[&cvlan(1)]);
                visibility = visibility.updated(scope, Viewer::Filtering);
                let expected = PeerVisibility::of(scope, compiled.clone(), Viewer::Filtering);
                assert_eq!(visibility.nodes.len(), expected.nodes.len());
                for (one, other) in
                    (1..=22).flat_map(|one| ids.map(|other| (node(one), node(other))))
                {
                    let sees = expected.sees(one, other);
                    assert_eq!(visibility.sees(one, other), sees, "round {round}, step {step}");
                    seen[usize::from(sees)] += 1;
                }
            }
        }
        assert!(seen.iter().all(|count| *count > 1_000), "{seen:?}: too few cases");
    }
}
