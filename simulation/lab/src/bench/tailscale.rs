//! `tailscale_…`: runs Tailscale's own Go benchmark of its packet filter. It has two rules, and
//! evaluates pre-parsed packets.

use super::{Bench, Sample, Skipped};
use anyhow::Context;
use std::process::Command;

/// The module and the version that is measured.
const MODULE: &str = "module peer\n\ngo 1.26\n\nrequire tailscale.com v1.98.10\n";
const PACKAGE: &str = "tailscale.com/wgengine/filter";

/// A packet of an open TCP connection.
pub(super) fn tcp(bench: &Bench) -> anyhow::Result<Sample> {
    measure(bench, "tcp-not-syn-v4-no-logs")
}

/// A packet of a tracked UDP flow.
pub(super) fn udp(bench: &Bench) -> anyhow::Result<Sample> {
    measure(bench, "udp-existing-flow-v4")
}

fn measure(bench: &Bench, name: &str) -> anyhow::Result<Sample> {
    let dir = bench.dir()?;
    std::fs::write(dir.path().join("go.mod"), MODULE)?;
    let mut go = Command::new("go");
    go.current_dir(dir.path()).args(["test", "-mod=mod", "-run", "^$", "-bench"]);
    go.arg(format!("FilterMatch/^{name}$")).arg(PACKAGE);
    let output =
        go.output().map_err(|error| Skipped(format!("go: {error}; this benchmark requires Go")))?;
    let text = String::from_utf8_lossy(&output.stdout);
    if !output.status.success() {
        let why = format!("{text}{}", String::from_utf8_lossy(&output.stderr));
        return Err(Skipped(format!("go test {PACKAGE}: {}", why.trim())).into());
    }
    let value = nanoseconds(&text).with_context(|| format!("no result in: {text}"))?;
    Ok(Sample { label: Some("tailscale".to_owned()), ..Sample::new(value, Vec::new()) })
}

/// Parses a line such as `BenchmarkFilterMatch/udp-2   100   35.1 ns/op`.
fn nanoseconds(text: &str) -> Option<f64> {
    let line = text.lines().find(|line| line.contains("ns/op"))?;
    line.split_whitespace().rev().nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_figure_is_before_its_unit() {
        let text = "cpu: any\nBenchmarkFilterMatch/udp-2  \t 9384902\t       112.9 ns/op\nPASS\n";
        assert_eq!(super::nanoseconds(text), Some(112.9));
        assert_eq!(super::nanoseconds("PASS"), None);
    }
}
