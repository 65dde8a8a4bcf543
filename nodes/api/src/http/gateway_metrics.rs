//! Prometheus metrics of the gateways connected to this controller. Each gateway reports its own on
//! its sync stream.

use crate::http::metric_table::header;
use crate::service::App;
use std::fmt::Write;

/// The metrics that a gateway has reported.
pub struct GatewayMetrics {
    labels: String,
    connected: u32,
    rx_bytes: u64,
    tx_bytes: u64,
}

impl GatewayMetrics {
    /// Collects the current values. Only connected gateways have any.
    pub fn collect(app: &App) -> Vec<Self> {
        let head = app.log.head();
        let all = head.state.tenants.values().flat_map(|tenant| tenant.gateways.values());
        let connected = all.filter_map(|gateway| {
            let health = app.streams.health_or_zeros(gateway.node?)?;
            let proto = gateway.to_proto(&head.state);
            // Names need no escapes.
            let labels = format!(
                "tenant=\"{}\",cvlan=\"{}\",vrouter=\"{}\"",
                proto.tenant, proto.cvlan, proto.active
            );
            let (rx_bytes, tx_bytes) = (health.rx_bytes, health.tx_bytes);
            Some(Self { labels, connected: health.direct, rx_bytes, tx_bytes })
        });
        connected.collect()
    }
}

/// A site, and whether its tunnel is up.
pub struct SiteMetric {
    labels: String,
    is_connected: bool,
}

impl SiteMetric {
    /// Collects the current values from the log, so they are the same on every controller.
    pub fn collect(app: &App) -> Vec<Self> {
        let head = app.log.head();
        let all = head.state.tenants.values().flat_map(|tenant| tenant.sites.values());
        let sites = all.map(|site| {
            let proto = site.to_proto(&head.state);
            let tenant = head.state.tenants.get(&site.tenant);
            let tenant = tenant.map(|tenant| tenant.record.slug.to_string()).unwrap_or_default();
            // Names need no escapes.
            let labels =
                format!("tenant=\"{tenant}\",cvlan=\"{}\",site=\"{}\"", proto.cvlan, proto.name);
            Self { labels, is_connected: proto.state == "connected" }
        });
        sites.collect()
    }
}

/// Writes the site metrics.
pub(super) fn sites(out: &mut String, sites: &[SiteMetric]) {
    if !sites.is_empty() {
        header(out, "cvlan_site_connected");
    }
    for site in sites {
        // Writing into a String cannot fail.
        let _ = writeln!(
            out,
            "cvlan_site_connected{{{}}} {}",
            site.labels,
            u8::from(site.is_connected)
        );
    }
}

/// Writes the gateway metrics.
pub(super) fn gateways(out: &mut String, gateways: &[GatewayMetrics]) {
    if gateways.is_empty() {
        return;
    }
    let mut each = |name: &str, value: fn(&GatewayMetrics) -> u64| {
        header(out, name);
        for gateway in gateways {
            // Writing into a String cannot fail.
            let _ = writeln!(out, "{name}{{{}}} {}", gateway.labels, value(gateway));
        }
    };
    each("cvlan_gateway_peers_connected", |gateway| gateway.connected.into());
    each("cvlan_gateway_received_bytes_total", |gateway| gateway.rx_bytes);
    each("cvlan_gateway_sent_bytes_total", |gateway| gateway.tx_bytes);
}
