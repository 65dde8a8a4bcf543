//! The traffic of all devices.

use super::device::{Device, udp_packet};
use super::socket::PacketSocket;
use super::workload::Flow;
use anyhow::{Context, bail};
use std::net::SocketAddrV4;
use std::time::{Duration, Instant};

/// The time for a gateway to install its peers or its rules.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const PROBE_INTERVAL: Duration = Duration::from_millis(2);
const PROBE_BYTES: usize = 64;

pub(super) struct TrafficGenerator {
    pub socket: PacketSocket,
    pub devices: Vec<Device>,
    pub gateway_key: String,
}

impl TrafficGenerator {
    /// Gives the first `count` devices a session. One handshake at a time needs no cookies.
    pub fn connect(&mut self, count: usize) -> anyhow::Result<()> {
        for device in self.devices.iter_mut().take(count) {
            retry("a handshake", || {
                let (mut handshake, initiation) = device.create_initiation(&self.gateway_key)?;
                self.socket.send(&initiation)?;
                Ok(self.socket.wait_for(RETRY_INTERVAL, |frame| {
                    device.consume_response(&mut handshake, frame).is_some()
                }))
            })?;
            self.socket.send(&device.seal(&[])?)?;
        }
        Ok(())
    }

    /// Waits until the probes' port is open, and the previous port is closed.
    pub fn wait_for_port(&mut self, port: u16) -> anyhow::Result<()> {
        let opened = Flow::probe(port);
        let closed = Flow::probe(port - 1);
        // The length tells an attempt's probes from late ones.
        let mut lengths = (PROBE_BYTES..1_000).cycle();
        retry(&format!("the rule for udp/{port}"), || {
            let length = lengths.next().unwrap_or(PROBE_BYTES);
            let denied = self.send(closed, length)?;
            let allowed = self.send(opened, length)?;
            let receiver = self.device(opened.to.0)?;
            // Packets keep their order, so a probe that is missing at the old port was dropped.
            let mut has_leaked = false;
            let has_opened = self.socket.wait_for(PROBE_INTERVAL, |frame| {
                has_leaked |= receiver.receives(frame, &denied);
                receiver.receives(frame, &allowed)
            });
            Ok(has_opened && !has_leaked)
        })
    }

    /// Checks that a packet of this flow reaches its device intact.
    pub fn verify(&mut self, flow: Flow, length: usize) -> anyhow::Result<()> {
        retry(&format!("{flow:?}"), || {
            let packet = self.send(flow, length)?;
            let receiver = self.device(flow.to.0)?;
            Ok(self.socket.wait_for(RETRY_INTERVAL, |frame| receiver.receives(frame, &packet)))
        })
    }

    /// Encrypts `count` packets, of each flow in turn.
    pub fn prepare(
        &mut self,
        flows: &[Flow],
        length: usize,
        count: usize,
    ) -> anyhow::Result<Vec<Vec<u8>>> {
        let packets = flows.iter().map(|flow| self.packet(*flow, length));
        let packets = packets.collect::<anyhow::Result<Vec<_>>>()?;
        let turns = flows.iter().zip(&packets).cycle().take(count);
        turns.map(|(flow, packet)| self.seal(*flow, packet)).collect()
    }

    /// Returns the inner packet.
    fn send(&mut self, flow: Flow, length: usize) -> anyhow::Result<Vec<u8>> {
        let packet = self.packet(flow, length)?;
        let frame = self.seal(flow, &packet)?;
        self.socket.send(&frame)?;
        Ok(packet)
    }

    fn packet(&self, flow: Flow, length: usize) -> anyhow::Result<Vec<u8>> {
        let end =
            |(number, port)| self.device(number).map(|it| SocketAddrV4::new(it.address, port));
        Ok(udp_packet(end(flow.from)?, end(flow.to)?, length))
    }

    fn seal(&mut self, flow: Flow, packet: &[u8]) -> anyhow::Result<Vec<u8>> {
        self.devices.get_mut(flow.from.0).context("no such device")?.seal(packet)
    }

    fn device(&self, number: usize) -> anyhow::Result<&Device> {
        self.devices.get(number).context("no such device")
    }
}

fn retry(what: &str, mut attempt: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    let started = Instant::now();
    while started.elapsed() < CHANGE_TIMEOUT {
        if attempt()? {
            return Ok(());
        }
    }
    bail!("{what} did not work within {CHANGE_TIMEOUT:?}")
}
