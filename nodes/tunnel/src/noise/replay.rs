//! The sliding window against replayed transport messages (whitepaper, 5.4.6; RFC 6479).

use super::constants::REJECT_AFTER_MESSAGES;

const WORDS: usize = 128;
/// How far a counter may be behind the greatest one. The kernel's WireGuard uses the same size.
const WINDOW_SIZE: u64 = (WORDS as u64 - 1) * 64;

pub(super) struct ReplayWindow {
    /// One above the greatest counter so far.
    next: u64,
    /// A ring with one bit for each counter.
    words: [u64; WORDS],
}

impl Default for ReplayWindow {
    fn default() -> Self {
        Self { next: 0, words: [0; WORDS] }
    }
}

impl ReplayWindow {
    /// Records the counter of an authenticated message. Returns false for a duplicate or a counter
    /// behind the window.
    pub fn accept(&mut self, counter: u64) -> bool {
        if counter >= REJECT_AFTER_MESSAGES || counter.saturating_add(WINDOW_SIZE) < self.next {
            return false;
        }
        let word = counter / 64;
        if counter >= self.next {
            let last = self.next.saturating_sub(1) / 64;
            let passed = (word - last).min(WORDS as u64);
            (1..=passed).for_each(|n| *self.word(last + n) = 0);
            self.next = counter + 1;
        }
        let (bits, bit) = (self.word(word), 1 << (counter % 64));
        let is_new = *bits & bit == 0;
        *bits |= bit;
        is_new
    }

    #[allow(clippy::indexing_slicing)] // The remainder is below the length.
    fn word(&mut self, word: u64) -> &mut u64 {
        &mut self.words[word as usize % WORDS]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// Compares the ring with a set of all counters, on walks with jumps of all sizes.
    #[test]
    fn each_counter_is_accepted_once() {
        let mut state = 7_u64;
        let mut random = |below: u64| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % below
        };
        for _ in 0..50 {
            let (mut window, mut seen, mut high) =
                (ReplayWindow::default(), BTreeSet::new(), 0_u64);
            for _ in 0..2_000 {
                let jump = [2, 70, 5_000, 20_000][random(4) as usize];
                let counter = (high + random(jump)).saturating_sub(random(jump));
                let is_late = counter + WINDOW_SIZE < window.next;
                let expected = !is_late && seen.insert(counter);
                assert_eq!(window.accept(counter), expected, "{counter} after {high}");
                high = high.max(counter);
            }
        }
        assert!(!ReplayWindow::default().accept(u64::MAX));
    }
}
