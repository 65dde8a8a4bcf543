//! The ways to all other members.

use crate::clock::Clock;
use crate::peer::limits::{Known, LOST_MS};
use crate::peer::link::{Dial, Link};
use crate::sync::lock;
use cvlan_core::id::Epoch;
use openraft::AsyncRuntime;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The links to the other members, by id.
pub(crate) struct Peers<RT: AsyncRuntime> {
    pub(crate) me: u64,
    dial: Arc<dyn Dial<RT>>,
    pub(crate) clock: Arc<dyn Clock>,
    epoch: Arc<dyn Fn() -> Epoch + Send + Sync>,
    known: Known,
    links: Mutex<BTreeMap<u64, Arc<Link<RT>>>>,
}

impl<RT: AsyncRuntime> Peers<RT> {
    pub(crate) fn new(
        me: u64,
        dial: impl Dial<RT> + 'static,
        clock: Arc<dyn Clock>,
        epoch: Arc<dyn Fn() -> Epoch + Send + Sync>,
        known: Known,
    ) -> Arc<Self> {
        Arc::new(Self { me, dial: Arc::new(dial), clock, epoch, known, links: Mutex::default() })
    }

    /// The way to a member.
    pub(crate) fn link(&self, to: u64) -> Arc<Link<RT>> {
        lock(&self.links).entry(to).or_insert_with(|| self.make(to)).clone()
    }

    fn make(&self, to: u64) -> Arc<Link<RT>> {
        Link::new(
            (self.me, to, self.known),
            self.dial.clone(),
            self.clock.clone(),
            self.epoch.clone(),
        )
    }

    /// The way to a member that was asked or heard before.
    pub(crate) fn known(&self, id: u64) -> Option<Arc<Link<RT>>> {
        lock(&self.links).get(&id).cloned()
    }

    /// Takes over the current members; the links to others are closed.
    pub(crate) fn members<'a>(&self, members: impl Iterator<Item = (u64, &'a str)>) {
        let mut links = lock(&self.links);
        let mut gone = std::mem::take(&mut *links);
        for (id, address) in members.filter(|(id, _)| *id != self.me) {
            let link = gone.remove(&id).unwrap_or_else(|| self.make(id));
            link.moved(address);
            links.insert(id, link);
        }
        drop(links);
        for link in gone.into_values() {
            link.give_up();
        }
    }

    /// True if a member answered lately and has what it had acknowledged. Pings go each second. A
    /// request from it proves nothing, see [`Heard::answered_ms`].
    ///
    /// [`Heard::answered_ms`]: crate::peer::link::Heard::answered_ms
    pub(crate) fn alive(&self, id: u64) -> bool {
        let counts = |link: &Arc<Link<RT>>| {
            !link.acknowledged.regressed()
                && lock(&link.lost_events).is_none()
                && link.heard.answered_ms(&*self.clock).is_some_and(|ms| ms <= LOST_MS)
        };
        id == self.me || self.known(id).as_ref().is_some_and(counts)
    }

    /// Every connection is made anew, before it is next used.
    pub(crate) fn renew(&self) {
        for link in lock(&self.links).values() {
            link.renew();
        }
    }

    /// Closes every connection.
    pub(crate) fn close(&self) {
        let links = std::mem::take(&mut *lock(&self.links));
        for link in links.into_values() {
            link.give_up();
        }
    }
}
