//! Prometheus metrics of the gateways connected to this controller. Each gateway reports its own on
//! its sync stream.

use crate::http::metric_writer::MetricWriter;
use cvlan_core::State;
use cvlan_proto::v1::Health;
use cvlan_runtime::service::App;

/// Writes whether each site's tunnel is up. This comes from the log, so it is the same on every
/// controller.
pub(super) fn sites(out: &mut MetricWriter, state: &State) {
    for tenant in state.tenants.values() {
        for site in tenant.sites.values() {
            let site = site.to_proto(state);
            let connected = u8::from(site.state == "connected");
            let slug = &tenant.record.slug;
            out.sample("cvlan_site_connected", &[slug, &site.cvlan, &site.name], connected);
        }
    }
}

/// Writes the metrics that the gateways have reported. Only connected gateways have any.
pub(super) fn gateways(out: &mut MetricWriter, app: &App, state: &State) {
    let all = state.tenants.values().flat_map(|tenant| tenant.gateways.values());
    let connected = all.filter_map(|gateway| {
        let health = app.streams.health_or_zeros(gateway.node?)?;
        Some((gateway.to_proto(state), health))
    });
    let connected: Vec<_> = connected.collect();

    let mut each = |name: &str, value: fn(&Health) -> u64| {
        for (gateway, health) in &connected {
            out.sample(name, &[&gateway.tenant, &gateway.cvlan, &gateway.active], value(health));
        }
    };
    each("cvlan_gateway_peers_connected", |health| health.direct.into());
    each("cvlan_gateway_received_bytes_total", |health| health.rx_bytes);
    each("cvlan_gateway_sent_bytes_total", |health| health.tx_bytes);
}
