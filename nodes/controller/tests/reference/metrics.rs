//! The page of metrics.

use crate::{check_page, code, literals_after, product_code, root, table};
use cvlan_admin::http::metric_table::METRICS;
use cvlan_testkit::Member;
use std::collections::BTreeSet;
use std::io::{Read, Write};

const INTRODUCTION: &str = "\
# Metrics

Each controller serves these Prometheus metrics at `/metrics` on `--metrics-listen`. A metric of an unused feature is absent.
[Monitoring](../monitoring.md) has the alerts.
";

#[test]
fn the_page_matches_the_table() {
    let rows = METRICS.iter().map(|metric| {
        let labels: Vec<_> = metric.labels.iter().map(|label| code(label)).collect();
        [code(metric.name), metric.kind.to_owned(), labels.join(", "), metric.help.to_owned()]
    });
    let table = table(["name", "type", "labels", "meaning"], rows);
    let source = "nodes/controller/admin/src/http/metric_table.rs";
    check_page("metrics.md", source, &format!("{INTRODUCTION}\n{table}"));
}

#[test]
fn the_table_has_exactly_the_metrics_that_the_code_writes() {
    let sources = root().join("nodes/controller/admin/src");
    let source =
        product_code(&sources).replace(&product_code(&sources.join("http/metric_table.rs")), "");
    let written = literals_after(&source, "").into_iter().filter(|name| name.starts_with("cvlan_"));
    let listed: BTreeSet<_> = METRICS.iter().map(|metric| metric.name).collect();
    assert_eq!(written.collect::<BTreeSet<_>>(), listed);
    assert_eq!(listed.len(), METRICS.len(), "a duplicate row");
}

#[test]
fn a_controller_serves_the_labels_of_the_table() {
    let data = tempfile::tempdir().unwrap();
    let member = Member::on_free_ports(data.path(), None, &[]).unwrap();
    let mut stream = std::net::TcpStream::connect(("127.0.0.1", member.ports[2])).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let mut families = response.split("# TYPE ").skip(1).peekable();
    assert!(families.peek().is_some(), "{response}");
    for family in families {
        let name = family.split(' ').next().unwrap();
        let metric = METRICS.iter().find(|metric| metric.name == name).unwrap();
        for sample in family.lines().skip(1).filter(|line| !line.starts_with('#')) {
            let pairs = sample.split_once('{').map_or("", |(_, pairs)| pairs).split("\",");
            let labels = pairs.filter_map(|pair| Some(pair.split_once('=')?.0));
            let labels: Vec<_> = labels.filter(|label| *label != "le").collect();
            assert_eq!(labels, metric.labels, "{sample}");
        }
    }
}
