//! Checks every second what can change in VPP without a request: the operator's interfaces, the
//! site tunnels, and gateways that the watchdog has withdrawn.

use super::desired::Target;
use super::driver::{Connection, Driver, DriverError, with_timeout};
use cvlan_vpp_plan::{FIRST_NUMBER, Number};
use std::collections::BTreeMap;
use vpp_api_client::interface::SwInterfaceDump;

impl Driver {
    pub(super) async fn supervise(
        &mut self,
        connection: &mut Connection,
    ) -> Result<(), DriverError> {
        let lost = lost_gateways(connection).await?;
        // The standby may have taken over, so each gateway must decide again whether it is active.
        for number in &lost {
            let gateway = self.desired.gateways.entry(*number);
            gateway.and_modify(|gateway| gateway.target = Target::Absent);
        }
        self.status(|status| status.lost.extend(&lost));

        let checked = match connection.needs_sync || !lost.is_empty() {
            true => self.sync(connection).await.map(drop),
            false => Ok(()),
        };
        self.supervise_sites(connection).await?;
        match connection.filter_entrances().await {
            // The operator may have deleted an interface or a list in the meantime.
            Err(error) if error.is_rejection() => self.sync(connection).await.map(drop),
            filtered => filtered.and(checked),
        }
    }
}

async fn lost_gateways(connection: &Connection) -> Result<Vec<Number>, DriverError> {
    let filter = SwInterfaceDump {
        name_filter_valid: true,
        name_filter: "wg".to_owned(),
        ..SwInterfaceDump::default()
    };
    let found = with_timeout(connection.vpp.dump(filter)).await?.into_iter();
    let found: BTreeMap<_, _> = found.map(|it| (it.interface_name, it.sw_if_index)).collect();
    let known = connection.indexes.interfaces.iter();
    let lost = known.filter(|(number, index)| {
        found.get(&format!("wg{}", FIRST_NUMBER + *number)) != Some(index)
    });
    Ok(lost.map(|(number, _)| *number).collect())
}
