//! Injects faults one at a time under full write load. Each fault is started, held and healed,
//! after which writes must succeed through every listener again.

use super::failover::{FailoverStall, Probe, measure_stall};
use super::load::Load;
use super::members::Members;
use super::net::{Direction, MEMBERS, Net};
use super::slow::{DelayRelays, DelayScope};
use anyhow::{Context, bail};
use cvlan_core::generator::Rng;
use cvlan_testkit::TEST_TIMEOUT;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Minimum and maximum duration of a fault, ms.
const HOLD_MS: (u64, u64) = (1500, 4500);
/// How long to wait for a full disk to reject writes. The log still has space until the end of its
/// segment.
const DISK_FULL_TIMEOUT: Duration = Duration::from_secs(15);
/// Duration of a disk stall. A leader hands over leadership after 5 s without a response from its
/// disk.
const STALL_DURATION: Duration = Duration::from_secs(8);
/// Fault-free interval before the next fault.
const QUIET_PERIOD: Duration = Duration::from_millis(500);
/// How long probe requests run before and after a leader is killed or stopped.
const PROBE_MARGIN: Duration = Duration::from_millis(500);

/// The member that a fault hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victim {
    /// The current leader.
    Leader,
    Follower,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// kill -9, then a restart.
    Kill(Victim),
    /// kill -9 of all at once, then a restart.
    KillAll,
    /// SIGTERM, then a restart.
    Term(Victim),
    /// SIGSTOP, then SIGCONT.
    Freeze(Victim),
    /// Partitioned from the other members.
    Cut(Victim, Direction),
    /// The leader and one follower are partitioned from each other; the third member reaches both.
    CutPair(Direction),
    /// This percentage of all packets between members is lost.
    Loss(u32),
    /// All traffic between members is delayed.
    SlowAll,
    /// The member's traffic is delayed, in one direction or both.
    Slow(Victim, Direction),
    /// The member's disk is full.
    Full(Victim),
    /// The member's disk stops responding for a while.
    Stall(Victim),
    /// The member's disk is lost. The member is removed and replaced by a new one.
    Replace(Victim),
    /// Leadership is transferred to another member.
    Transfer,
}

/// Every fault, once.
const ALL: &[Fault] = &[
    Fault::Kill(Victim::Leader),
    Fault::Kill(Victim::Follower),
    Fault::KillAll,
    Fault::Term(Victim::Leader),
    Fault::Term(Victim::Follower),
    Fault::Freeze(Victim::Leader),
    Fault::Freeze(Victim::Follower),
    Fault::Cut(Victim::Leader, Direction::Both),
    Fault::Cut(Victim::Leader, Direction::Out),
    Fault::Cut(Victim::Leader, Direction::In),
    Fault::Cut(Victim::Follower, Direction::Both),
    Fault::CutPair(Direction::Both),
    Fault::CutPair(Direction::In),
    Fault::Loss(5),
    Fault::Loss(20),
    Fault::SlowAll,
    Fault::Slow(Victim::Leader, Direction::Out),
    Fault::Slow(Victim::Leader, Direction::In),
    Fault::Slow(Victim::Follower, Direction::Both),
    Fault::Full(Victim::Leader),
    Fault::Full(Victim::Follower),
    Fault::Stall(Victim::Leader),
    Fault::Stall(Victim::Follower),
    Fault::Replace(Victim::Leader),
    Fault::Replace(Victim::Follower),
    Fault::Transfer,
];

impl Victim {
    fn text(self) -> &'static str {
        match self {
            Self::Leader => "the leader",
            Self::Follower => "a follower",
        }
    }
}

impl Fault {
    fn text(self) -> String {
        let cut = |direction| match direction {
            Direction::Both => "partitioned",
            Direction::Out => "partitioned (outbound only)",
            Direction::In => "partitioned (inbound only)",
        };
        match self {
            Self::Kill(victim) => format!("kill -9 of {}", victim.text()),
            Self::KillAll => "kill -9 of all three".to_owned(),
            Self::Term(victim) => format!("SIGTERM of {}", victim.text()),
            Self::Freeze(victim) => format!("SIGSTOP of {}", victim.text()),
            Self::Cut(victim, direction) => format!("{} is {}", victim.text(), cut(direction)),
            Self::CutPair(Direction::Both) => {
                "partition between the leader and a follower".to_owned()
            }
            Self::CutPair(_) => "the leader receives nothing from a follower".to_owned(),
            Self::Loss(percent) => format!("{percent} % of all packets are lost"),
            Self::SlowAll => "all traffic between members is delayed".to_owned(),
            Self::Slow(victim, Direction::Both) => {
                format!("traffic to and from {} is delayed", victim.text())
            }
            Self::Slow(victim, Direction::Out) => {
                format!("traffic from {} is delayed", victim.text())
            }
            Self::Slow(victim, Direction::In) => format!("traffic to {} is delayed", victim.text()),
            Self::Full(victim) => format!("the disk of {} is full", victim.text()),
            Self::Stall(victim) => format!("the disk of {} stalls", victim.text()),
            Self::Replace(victim) => {
                format!("the disk of {} is lost: removed, replaced", victim.text())
            }
            Self::Transfer => "leadership is transferred".to_owned(),
        }
    }
}

/// A cluster under load, with faults injected one at a time.
pub struct Torture {
    net: Net,
    pub members: Members,
    pub load: Arc<Load>,
    rng: Rng,
    begin: Instant,
    remaining: Vec<Fault>,
    /// Connections can be redirected through the hub to delay them.
    can_delay: bool,
    /// The longest time without an acknowledged write.
    pub longest: Duration,
    /// Number of faults so far.
    pub faults: usize,
    /// The measurements of every kill -9 of the leader.
    pub kills: Vec<FailoverStall>,
    /// The measurements of every SIGTERM of the leader.
    pub terms: Vec<FailoverStall>,
}

fn ms(us: u64) -> u64 {
    us / 1000
}

impl Torture {
    pub fn new(net: Net, members: Members, load: Arc<Load>, seed: u64) -> anyhow::Result<Self> {
        let can_delay = net.redirect(&[]);
        net.heal()?;
        if let Err(error) = &can_delay {
            eprintln!("SKIPPED: delays: {error:#}");
        }
        Ok(Self {
            can_delay: can_delay.is_ok(),
            net,
            members,
            load,
            rng: Rng(seed),
            begin: Instant::now(),
            remaining: Vec::new(),
            longest: Duration::ZERO,
            faults: 0,
            kills: Vec::new(),
            terms: Vec::new(),
        })
    }

    /// Draws the next fault. All faults occur, in an order determined by the seed, before any
    /// repeats.
    pub fn draw(&mut self) -> Fault {
        if self.remaining.is_empty() {
            let (disks, can_delay) = (self.members.disks, self.can_delay);
            let is_possible = |fault: &Fault| match fault {
                Fault::Full(_) | Fault::Stall(_) => disks,
                Fault::SlowAll | Fault::Slow(..) => can_delay,
                _ => true,
            };
            self.remaining = ALL.iter().copied().filter(is_possible).collect();
        }
        let at = self.rng.below(self.remaining.len() as u64) as usize;
        self.remaining.swap_remove(at)
    }

    /// Injects one fault and prints a line about it.
    pub async fn inject(&mut self, fault: Fault) -> anyhow::Result<()> {
        let before = self.load.acks();
        let at = self.begin.elapsed().as_secs_f64();
        let summary = async {
            self.load.reset_pause();
            let summary = self.fault(fault).await?;
            self.net.heal()?;
            self.wait_until_healthy().await?;
            anyhow::Ok(summary)
        };
        let summary = summary.await.with_context(|| format!("{:.1} s: {}", at, fault.text()))?;
        let (pause, acks) = (self.load.pause(), self.load.acks());
        self.longest = self.longest.max(pause);
        self.faults += 1;
        eprintln!(
            "[{at:7.1} s] {:<48} {summary:<44} {acks:>7} writes (+{}), longest pause {} ms",
            fault.text(),
            acks - before,
            pause.as_millis()
        );
        if let Some(first) = self.load.violations().first() {
            bail!("{first}");
        }
        Ok(())
    }

    /// Waits until all members are ready and every listener accepts writes.
    pub async fn wait_until_healthy(&mut self) -> anyhow::Result<()> {
        for at in 0..MEMBERS {
            self.members.ready(at).await?;
        }
        self.load.progress(TEST_TIMEOUT).await?;
        sleep(QUIET_PERIOD).await;
        self.members.check_alive()
    }

    async fn hold(&mut self) {
        sleep(Duration::from_millis(HOLD_MS.0 + self.rng.below(HOLD_MS.1 - HOLD_MS.0))).await;
    }

    /// Returns the leader and a random follower.
    async fn leader_and_follower(&mut self) -> anyhow::Result<(usize, usize)> {
        let leader = self.members.leader(&self.load.listeners).await?;
        let other = (leader + 1 + self.rng.below(MEMBERS as u64 - 1) as usize) % MEMBERS;
        Ok((leader, other))
    }

    async fn victim(&mut self, victim: Victim) -> anyhow::Result<usize> {
        let (leader, other) = self.leader_and_follower().await?;
        Ok(if victim == Victim::Leader { leader } else { other })
    }

    async fn fault(&mut self, fault: Fault) -> anyhow::Result<String> {
        let victim = match fault {
            Fault::Kill(victim) | Fault::Term(victim) | Fault::Freeze(victim) => victim,
            Fault::Cut(victim, _) | Fault::Slow(victim, _) | Fault::Full(victim) => victim,
            Fault::Stall(victim) | Fault::Replace(victim) => victim,
            Fault::CutPair(_)
            | Fault::Loss(_)
            | Fault::SlowAll
            | Fault::KillAll
            | Fault::Transfer => Victim::Leader,
        };
        let at = self.victim(victim).await?;
        let name = self.members.name(at).to_owned();
        match fault {
            Fault::Kill(Victim::Leader) => {
                let seen = self.kill_leader(at).await?;
                return Ok(format!("{name}, next write after {} ms", ms(seen.next_us)));
            }
            Fault::Term(Victim::Leader) => {
                let seen = self.stop_leader(at).await?;
                return Ok(format!(
                    "{name}, {} ms, {} of {} failed",
                    ms(seen.gap_us),
                    seen.failed,
                    seen.writes
                ));
            }
            Fault::Kill(Victim::Follower) => {
                self.members.kill(at)?;
                self.hold().await;
                self.members.start(at, None)?;
            }
            Fault::Term(Victim::Follower) => {
                self.stop(at).await?;
                self.hold().await;
                self.members.start(at, None)?;
            }
            Fault::KillAll => {
                (0..MEMBERS).try_for_each(|at| self.members.kill(at))?;
                (0..MEMBERS).try_for_each(|at| self.members.start(at, None))?;
                return Ok(String::new());
            }
            Fault::Freeze(_) => {
                self.members.freeze(at)?;
                self.hold().await;
                self.members.thaw(at)?;
            }
            Fault::Cut(_, direction) => {
                self.net.cut(at, None, direction, 100)?;
                self.hold().await;
            }
            Fault::CutPair(direction) => {
                let other = (at + 1 + self.rng.below(MEMBERS as u64 - 1) as usize) % MEMBERS;
                self.net.cut(at, Some(other), direction, 100)?;
                self.hold().await;
                return Ok(format!("{name}, {}", self.members.name(other)));
            }
            Fault::Loss(percent) => {
                (0..MEMBERS).try_for_each(|at| self.net.cut(at, None, Direction::Out, percent))?;
                self.hold().await;
                return Ok(String::new());
            }
            Fault::SlowAll => return self.slow(DelayScope::All).await,
            Fault::Slow(_, direction) => {
                let summary = self.slow(DelayScope::Of(at, direction)).await?;
                return Ok(format!("{name}, {summary}"));
            }
            Fault::Full(_) => {
                self.load.full(at);
                self.members.fill(at)?;
                let end = Instant::now() + DISK_FULL_TIMEOUT;
                let mut rejected = false;
                while !rejected && Instant::now() < end {
                    sleep(Duration::from_millis(50)).await;
                    rejected = self.load.full(at);
                }
                self.hold().await;
                self.members.free_space(at)?;
                return Ok(format!(
                    "{name}, its log {}",
                    if rejected { "rejects writes" } else { "still has space" }
                ));
            }
            Fault::Stall(_) => {
                self.members.stall(at, STALL_DURATION).await?;
                sleep(QUIET_PERIOD).await;
                let leader = self.members.leader(&self.load.listeners).await?;
                return Ok(format!("{name}, {} is the leader", self.members.name(leader)));
            }
            Fault::Replace(_) => {
                let through = (at + 1) % MEMBERS;
                self.members.wipe(&self.load.listeners, at, through).await?;
                self.members.join(&self.load.listeners, at, through).await?;
                self.members.wait_for_three_voters(&self.load.listeners).await?;
                return Ok(format!("{name} replaced by {}", self.members.name(at)));
            }
            Fault::Transfer => {
                let to = (at + 1 + self.rng.below(MEMBERS as u64 - 1) as usize) % MEMBERS;
                self.members.transfer(&self.load.listeners, to).await?;
                return Ok(format!("{name} to {}", self.members.name(to)));
            }
        }
        Ok(name)
    }

    /// Delays traffic for twice the usual time, because the members must reconnect before and
    /// after.
    async fn slow(&mut self, scope: DelayScope) -> anyhow::Result<String> {
        let slow = DelayRelays::start(scope, Rng(self.rng.next())).await?;
        self.net.redirect(slow.routes())?;
        self.hold().await;
        self.hold().await;
        let (connections, bytes) = slow.counters();
        if bytes == 0 {
            bail!("no traffic passed through the delaying relay ({connections} connections)");
        }
        Ok(format!("{connections} connections, {} KB delayed", bytes / 1000))
    }

    async fn stop(&mut self, at: usize) -> anyhow::Result<()> {
        self.members.terminate(at)?;
        let status = self.members.wait_for_exit(at).await?;
        if !status.success() {
            bail!("{} was stopped by SIGTERM and exited with {status}", self.members.name(at));
        }
        Ok(())
    }

    /// Kills the leader with SIGKILL while probing through the others, then restarts it.
    pub async fn kill_leader(&mut self, at: usize) -> anyhow::Result<FailoverStall> {
        let probe = Probe::start(&self.load, at).await;
        sleep(PROBE_MARGIN).await;
        let at_us = self.load.now_us();
        self.members.kill(at)?;
        let since_us = self.load.now_us();
        let end = Instant::now() + TEST_TIMEOUT;
        while !probe.acked_since(since_us) {
            if Instant::now() > end {
                bail!("no write was acknowledged within {TEST_TIMEOUT:?}");
            }
            sleep(Duration::from_millis(2)).await;
        }
        sleep(PROBE_MARGIN).await;
        let seen = measure_stall(&probe.end().await, at_us, since_us);
        self.members.start(at, None)?;
        self.kills.push(seen);
        Ok(seen)
    }

    /// Stops the leader with SIGTERM while probing through the others, then restarts it.
    pub async fn stop_leader(&mut self, at: usize) -> anyhow::Result<FailoverStall> {
        let probe = Probe::start(&self.load, at).await;
        sleep(PROBE_MARGIN).await;
        let at_us = self.load.now_us();
        self.stop(at).await?;
        sleep(PROBE_MARGIN).await;
        let seen = measure_stall(&probe.end().await, at_us, at_us);
        self.members.start(at, None)?;
        self.terms.push(seen);
        Ok(seen)
    }
}
