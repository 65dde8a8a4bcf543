//! Records the edits of DNS that can take access away: the deletion of a name, and the targets of a record in the tenant's zone.

use super::Observer;
use crate::dns::{DnsName, NameKind};
use crate::id::NameId;
use crate::state::ledger::Setting;
use cvlan_proto::v1::{self, name_event};
use std::collections::BTreeSet;

impl Observer<'_> {
    pub(super) fn edit_name(&mut self, kind: &name_event::Kind) {
        match kind {
            name_event::Kind::Set(e) => self.edit_targets(e),
            name_event::Kind::Deleted(e) => self.delete_name(NameId::of(&e.name_id)),
            name_event::Kind::Challenged(_) => {}
        }
    }

    /// The entry of the whole name counts only while the name does not exist.
    fn delete_name(&mut self, id: NameId) {
        let tenant = self.tenant;
        let Some(name) = tenant.names.get(id) else { return };
        let kind = match name.kind() {
            NameKind::Record => "name",
            NameKind::Domain => "domain",
        };
        let setting = Setting::dns_name(kind, name.cvlan, &name.name.stored());
        self.replace(setting.whole());
        if tenant.certificate_name(name).is_some() {
            name.targets().for_each(|target| self.replace(setting.member(&target)));
        }
    }

    fn edit_targets(&mut self, event: &v1::NameSet) {
        let name = DnsName::new(&event.name, event.relative);
        if self.tenant.name_in_zone(&name).is_none() {
            return;
        }
        let setting = Setting::dns_name("name", &event.cvlan_id, &name.stored());
        let old = match self.tenant.names.get(NameId::of(&event.name_id)) {
            Some(record) => record.targets().collect(),
            // A record that is deleted and added again counts as edited.
            None if self.ledger.edit(&setting.whole()).is_some() => BTreeSet::new(),
            None => return,
        };
        let new = event.node_ids.iter().chain(&event.addresses).cloned().collect();
        for target in old.symmetric_difference(&new) {
            self.replace(setting.member(target));
        }
    }
}
