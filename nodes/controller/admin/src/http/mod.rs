//! The listeners of administrators and of Prometheus.

pub mod admin;
pub mod exposition;
pub mod gateway_metrics;
pub mod health_metrics;
pub mod metric_table;
pub mod metric_writer;
pub mod metrics;
pub mod negotiation;
