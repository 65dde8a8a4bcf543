//! Injects faults one at a time under full write load. Each fault is started, held and healed,
//! after which writes must succeed through every listener again.

use super::failover::{Probe, Seen, seen};
use super::load::Load;
use super::members::Members;
use super::net::{MEMBERS, Net, Way};
use super::slow::{Late, Slow};
use anyhow::{Context, bail};
use cvlan_core::generator::Rng;
use cvlan_testkit::PATIENCE;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Minimum and maximum duration of a fault, ms.
const HOLD_MS: (u64, u64) = (1500, 4500);
/// How long to wait for a full disk to reject writes. The log still has space until the end of its
/// segment.
const FULL: Duration = Duration::from_secs(15);
/// Duration of a disk stall. A leader hands over leadership after 5 s without a response from its
/// disk.
const STALL: Duration = Duration::from_secs(8);
/// Fault-free interval before the next fault.
const CALM: Duration = Duration::from_millis(500);
/// How long probe requests run before and after a leader is killed or stopped.
const AROUND: Duration = Duration::from_millis(500);

/// The member that a fault hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Who {
    /// The current leader.
    Leader,
    Follower,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// kill -9, then a restart.
    Kill(Who),
    /// kill -9 of all at once, then a restart.
    KillAll,
    /// SIGTERM, then a restart.
    Term(Who),
    /// SIGSTOP, then SIGCONT.
    Freeze(Who),
    /// Partitioned from the other members.
    Cut(Who, Way),
    /// The leader and one follower are partitioned from each other; the third member reaches both.
    CutPair(Way),
    /// This percentage of all packets between members is lost.
    Loss(u32),
    /// All traffic between members is delayed.
    SlowAll,
    /// The member's traffic is delayed, in one direction or both.
    Slow(Who, Way),
    /// The member's disk is full.
    Full(Who),
    /// The member's disk stops responding for a while.
    Stall(Who),
    /// The member's disk is lost. The member is removed and replaced by a new one.
    Replace(Who),
    /// Leadership is transferred to another member.
    Transfer,
}

/// Every fault, once.
const ALL: &[Fault] = &[
    Fault::Kill(Who::Leader),
    Fault::Kill(Who::Follower),
    Fault::KillAll,
    Fault::Term(Who::Leader),
    Fault::Term(Who::Follower),
    Fault::Freeze(Who::Leader),
    Fault::Freeze(Who::Follower),
    Fault::Cut(Who::Leader, Way::Both),
    Fault::Cut(Who::Leader, Way::Out),
    Fault::Cut(Who::Leader, Way::In),
    Fault::Cut(Who::Follower, Way::Both),
    Fault::CutPair(Way::Both),
    Fault::CutPair(Way::In),
    Fault::Loss(5),
    Fault::Loss(20),
    Fault::SlowAll,
    Fault::Slow(Who::Leader, Way::Out),
    Fault::Slow(Who::Leader, Way::In),
    Fault::Slow(Who::Follower, Way::Both),
    Fault::Full(Who::Leader),
    Fault::Full(Who::Follower),
    Fault::Stall(Who::Leader),
    Fault::Stall(Who::Follower),
    Fault::Replace(Who::Leader),
    Fault::Replace(Who::Follower),
    Fault::Transfer,
];

impl Who {
    fn text(self) -> &'static str {
        match self {
            Self::Leader => "the leader",
            Self::Follower => "a follower",
        }
    }
}

impl Fault {
    fn text(self) -> String {
        let cut = |way| match way {
            Way::Both => "partitioned",
            Way::Out => "partitioned (outbound only)",
            Way::In => "partitioned (inbound only)",
        };
        match self {
            Self::Kill(who) => format!("kill -9 of {}", who.text()),
            Self::KillAll => "kill -9 of all three".to_owned(),
            Self::Term(who) => format!("SIGTERM of {}", who.text()),
            Self::Freeze(who) => format!("SIGSTOP of {}", who.text()),
            Self::Cut(who, way) => format!("{} is {}", who.text(), cut(way)),
            Self::CutPair(Way::Both) => "partition between the leader and a follower".to_owned(),
            Self::CutPair(_) => "the leader receives nothing from a follower".to_owned(),
            Self::Loss(percent) => format!("{percent} % of all packets are lost"),
            Self::SlowAll => "all traffic between members is delayed".to_owned(),
            Self::Slow(who, Way::Both) => format!("traffic to and from {} is delayed", who.text()),
            Self::Slow(who, Way::Out) => format!("traffic from {} is delayed", who.text()),
            Self::Slow(who, Way::In) => format!("traffic to {} is delayed", who.text()),
            Self::Full(who) => format!("the disk of {} is full", who.text()),
            Self::Stall(who) => format!("the disk of {} stalls", who.text()),
            Self::Replace(who) => format!("the disk of {} is lost: removed, replaced", who.text()),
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
    bag: Vec<Fault>,
    /// Connections can be redirected through the hub to delay them.
    slows: bool,
    /// The longest time without an acknowledged write.
    pub longest: Duration,
    /// Number of faults so far.
    pub faults: usize,
    /// The measurements of every kill -9 of the leader.
    pub kills: Vec<Seen>,
    /// The measurements of every SIGTERM of the leader.
    pub terms: Vec<Seen>,
}

fn ms(us: u64) -> u64 {
    us / 1000
}

impl Torture {
    pub fn new(net: Net, members: Members, load: Arc<Load>, seed: u64) -> anyhow::Result<Self> {
        let slows = net.redirect(&[]);
        net.heal()?;
        if let Err(error) = &slows {
            eprintln!("SKIPPED: delays: {error:#}");
        }
        Ok(Self {
            slows: slows.is_ok(),
            net,
            members,
            load,
            rng: Rng(seed),
            begin: Instant::now(),
            bag: Vec::new(),
            longest: Duration::ZERO,
            faults: 0,
            kills: Vec::new(),
            terms: Vec::new(),
        })
    }

    /// Draws the next fault. All faults occur, in an order determined by the seed, before any
    /// repeats.
    pub fn draw(&mut self) -> Fault {
        if self.bag.is_empty() {
            let (disks, slows) = (self.members.disks, self.slows);
            let can = |fault: &Fault| match fault {
                Fault::Full(_) | Fault::Stall(_) => disks,
                Fault::SlowAll | Fault::Slow(..) => slows,
                _ => true,
            };
            self.bag = ALL.iter().copied().filter(can).collect();
        }
        let at = self.rng.below(self.bag.len() as u64) as usize;
        self.bag.swap_remove(at)
    }

    /// Injects one fault and prints a line about it.
    pub async fn play(&mut self, fault: Fault) -> anyhow::Result<()> {
        let before = self.load.acks();
        let at = self.begin.elapsed().as_secs_f64();
        let told = async {
            self.load.pause_begin();
            let told = self.fault(fault).await?;
            self.net.heal()?;
            self.calm().await?;
            anyhow::Ok(told)
        };
        let told = told.await.with_context(|| format!("{:.1} s: {}", at, fault.text()))?;
        let (pause, acks) = (self.load.pause(), self.load.acks());
        self.longest = self.longest.max(pause);
        self.faults += 1;
        eprintln!(
            "[{at:7.1} s] {:<48} {told:<44} {acks:>7} writes (+{}), longest pause {} ms",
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
    pub async fn calm(&mut self) -> anyhow::Result<()> {
        for at in 0..MEMBERS {
            self.members.ready(at).await?;
        }
        self.load.progress(PATIENCE).await?;
        sleep(CALM).await;
        self.members.alive()
    }

    async fn hold(&mut self) {
        sleep(Duration::from_millis(HOLD_MS.0 + self.rng.below(HOLD_MS.1 - HOLD_MS.0))).await;
    }

    /// Returns the leader and a random follower.
    async fn two(&mut self) -> anyhow::Result<(usize, usize)> {
        let leader = self.members.leader(&self.load.doors).await?;
        let other = (leader + 1 + self.rng.below(MEMBERS as u64 - 1) as usize) % MEMBERS;
        Ok((leader, other))
    }

    async fn victim(&mut self, who: Who) -> anyhow::Result<usize> {
        let (leader, other) = self.two().await?;
        Ok(if who == Who::Leader { leader } else { other })
    }

    async fn fault(&mut self, fault: Fault) -> anyhow::Result<String> {
        let who = match fault {
            Fault::Kill(who) | Fault::Term(who) | Fault::Freeze(who) => who,
            Fault::Cut(who, _) | Fault::Slow(who, _) | Fault::Full(who) => who,
            Fault::Stall(who) | Fault::Replace(who) => who,
            Fault::CutPair(_)
            | Fault::Loss(_)
            | Fault::SlowAll
            | Fault::KillAll
            | Fault::Transfer => Who::Leader,
        };
        let at = self.victim(who).await?;
        let name = self.members.name(at).to_owned();
        match fault {
            Fault::Kill(Who::Leader) => {
                let seen = self.leader_killed(at).await?;
                return Ok(format!("{name}, next write after {} ms", ms(seen.next_us)));
            }
            Fault::Term(Who::Leader) => {
                let seen = self.leader_stopped(at).await?;
                return Ok(format!(
                    "{name}, {} ms, {} of {} failed",
                    ms(seen.gap_us),
                    seen.failed,
                    seen.writes
                ));
            }
            Fault::Kill(Who::Follower) => {
                self.members.kill(at)?;
                self.hold().await;
                self.members.start(at, None)?;
            }
            Fault::Term(Who::Follower) => {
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
            Fault::Cut(_, way) => {
                self.net.cut(at, None, way, 100)?;
                self.hold().await;
            }
            Fault::CutPair(way) => {
                let other = (at + 1 + self.rng.below(MEMBERS as u64 - 1) as usize) % MEMBERS;
                self.net.cut(at, Some(other), way, 100)?;
                self.hold().await;
                return Ok(format!("{name}, {}", self.members.name(other)));
            }
            Fault::Loss(percent) => {
                (0..MEMBERS).try_for_each(|at| self.net.cut(at, None, Way::Out, percent))?;
                self.hold().await;
                return Ok(String::new());
            }
            Fault::SlowAll => return self.slow(Late::All).await,
            Fault::Slow(_, way) => {
                let told = self.slow(Late::Of(at, way)).await?;
                return Ok(format!("{name}, {told}"));
            }
            Fault::Full(_) => {
                self.load.full(at);
                self.members.fill(at)?;
                let end = Instant::now() + FULL;
                let mut felt = false;
                while !felt && Instant::now() < end {
                    sleep(Duration::from_millis(50)).await;
                    felt = self.load.full(at);
                }
                self.hold().await;
                self.members.room(at)?;
                return Ok(format!(
                    "{name}, its log {}",
                    if felt { "rejects writes" } else { "still has space" }
                ));
            }
            Fault::Stall(_) => {
                self.members.stall(at, STALL).await?;
                sleep(CALM).await;
                let leads = self.members.leader(&self.load.doors).await?;
                return Ok(format!("{name}, {} is the leader", self.members.name(leads)));
            }
            Fault::Replace(_) => {
                let through = (at + 1) % MEMBERS;
                self.members.wipe(&self.load.doors, at, through).await?;
                self.members.join(&self.load.doors, at, through).await?;
                self.members.three_vote(&self.load.doors).await?;
                return Ok(format!("{name} replaced by {}", self.members.name(at)));
            }
            Fault::Transfer => {
                let to = (at + 1 + self.rng.below(MEMBERS as u64 - 1) as usize) % MEMBERS;
                self.members.transfer(&self.load.doors, to).await?;
                return Ok(format!("{name} to {}", self.members.name(to)));
            }
        }
        Ok(name)
    }

    /// Delays traffic for twice the usual time, because the members must reconnect before and
    /// after.
    async fn slow(&mut self, late: Late) -> anyhow::Result<String> {
        let slow = Slow::start(late, Rng(self.rng.next())).await?;
        self.net.redirect(slow.ways())?;
        self.hold().await;
        self.hold().await;
        let (connections, bytes) = slow.carried();
        if bytes == 0 {
            bail!("no traffic passed through the delaying relay ({connections} connections)");
        }
        Ok(format!("{connections} connections, {} KB delayed", bytes / 1000))
    }

    async fn stop(&mut self, at: usize) -> anyhow::Result<()> {
        self.members.terminate(at)?;
        let status = self.members.ended(at).await?;
        if !status.success() {
            bail!("{} was stopped by SIGTERM and exited with {status}", self.members.name(at));
        }
        Ok(())
    }

    /// Kills the leader with SIGKILL while probing through the others, then restarts it.
    pub async fn leader_killed(&mut self, at: usize) -> anyhow::Result<Seen> {
        let probe = Probe::start(&self.load, at).await;
        sleep(AROUND).await;
        let at_us = self.load.now_us();
        self.members.kill(at)?;
        let since_us = self.load.now_us();
        let end = Instant::now() + PATIENCE;
        while !probe.acked_since(since_us) {
            if Instant::now() > end {
                bail!("no write was acknowledged within {PATIENCE:?}");
            }
            sleep(Duration::from_millis(2)).await;
        }
        sleep(AROUND).await;
        let seen = seen(&probe.end().await, at_us, since_us);
        self.members.start(at, None)?;
        self.kills.push(seen);
        Ok(seen)
    }

    /// Stops the leader with SIGTERM while probing through the others, then restarts it.
    pub async fn leader_stopped(&mut self, at: usize) -> anyhow::Result<Seen> {
        let probe = Probe::start(&self.load, at).await;
        sleep(AROUND).await;
        let at_us = self.load.now_us();
        self.stop(at).await?;
        sleep(AROUND).await;
        let seen = seen(&probe.end().await, at_us, at_us);
        self.members.start(at, None)?;
        self.terms.push(seen);
        Ok(seen)
    }
}
