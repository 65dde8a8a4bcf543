//! The links to all other cluster members.

use crate::clock::Clock;
use crate::peer::limits::{Capabilities, LOST_MS};
use crate::peer::link::{Dial, Link};
use crate::sync::lock;
use cvlan_base::id::Epoch;
use openraft::AsyncRuntime;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// The links to the other members, by id.
pub(crate) struct Peers<RT: AsyncRuntime> {
    pub(crate) me: u64,
    dial: Arc<dyn Dial<RT>>,
    pub(crate) clock: Arc<dyn Clock>,
    epoch: Arc<dyn Fn() -> Epoch + Send + Sync>,
    known: Capabilities,
    links: Mutex<BTreeMap<u64, Arc<Link<RT>>>>,
}

impl<RT: AsyncRuntime> Peers<RT> {
    pub(crate) fn new(
        me: u64,
        dial: impl Dial<RT> + 'static,
        clock: Arc<dyn Clock>,
        epoch: Arc<dyn Fn() -> Epoch + Send + Sync>,
        known: Capabilities,
    ) -> Arc<Self> {
        Arc::new(Self { me, dial: Arc::new(dial), clock, epoch, known, links: Mutex::default() })
    }

    /// Returns the link to a member, and creates it if necessary.
    pub(crate) fn link(&self, to: u64) -> Arc<Link<RT>> {
        lock(&self.links).entry(to).or_insert_with(|| self.new_link(to)).clone()
    }

    fn new_link(&self, to: u64) -> Arc<Link<RT>> {
        Link::new(
            (self.me, to, self.known),
            self.dial.clone(),
            self.clock.clone(),
            self.epoch.clone(),
        )
    }

    /// Returns the link to a member, if one exists.
    pub(crate) fn existing_link(&self, id: u64) -> Option<Arc<Link<RT>>> {
        lock(&self.links).get(&id).cloned()
    }

    /// Sets the current members, and closes the links to all others.
    pub(crate) fn members<'a>(&self, members: impl Iterator<Item = (u64, &'a str)>) {
        let mut links = lock(&self.links);
        let mut removed = std::mem::take(&mut *links);
        for (id, address) in members.filter(|(id, _)| *id != self.me) {
            let link = removed.remove(&id).unwrap_or_else(|| self.new_link(id));
            link.set_address(address);
            links.insert(id, link);
        }
        drop(links);
        for link in removed.into_values() {
            link.disconnect();
        }
    }

    /// Returns true if a member has responded recently and has not lost acknowledged entries. Pings
    /// are sent every second. A request from the member proves nothing: see [`Heard::response_age_ms`].
    ///
    /// [`Heard::response_age_ms`]: crate::peer::link::Heard::answered_ms
    pub(crate) fn is_alive(&self, id: u64) -> bool {
        let is_healthy = |link: &Arc<Link<RT>>| {
            !link.acknowledged.regressed()
                && lock(&link.lost_events).is_none()
                && link.activity.response_age_ms(&*self.clock).is_some_and(|ms| ms <= LOST_MS)
        };
        id == self.me || self.existing_link(id).as_ref().is_some_and(is_healthy)
    }

    /// Makes every link reconnect before its next use.
    pub(crate) fn reconnect_all(&self) {
        for link in lock(&self.links).values() {
            link.renew();
        }
    }

    /// Closes every connection.
    pub(crate) fn close(&self) {
        let links = std::mem::take(&mut *lock(&self.links));
        for link in links.into_values() {
            link.disconnect();
        }
    }
}
