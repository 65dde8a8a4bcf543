//! Orders the relays by their round trips. No I/O, no clock.
//!
//! The controller sends the relays in a hashed order, which all machines of a CVLAN share. Relays
//! that are equally near keep that order, so the machines of one location meet at one relay.
//!
//! Three rules keep a machine from flapping:
//! - Queues only add delay, so a relay's round trip is the minimum of a whole survey.
//! - A relay needs a smaller margin to gain a rank than to keep it.
//! - After a change of the order, the next survey waits for the longest interval.

use cvlan_link::controller::ControllerUrl;
use std::time::Duration;

/// Probes of each relay in one round. With fewer, 30 % jitter can reorder equally near relays.
pub(super) const PROBES_PER_ROUND: usize = 8;
/// The order changes only after this many rounds, so a gain has to last for all of them.
pub(super) const ROUNDS: usize = 4;
pub(super) const ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// Intervals between surveys that confirm the order, before jitter. The last one repeats.
const SURVEY_INTERVALS_S: [u64; 4] = [60, 240, 960, 3_600];

/// A relay is as near as the nearest one within this margin.
const EQUAL: Margin = Margin { floor: Duration::from_millis(2), percent: 5 };
/// A relay keeps its rank within this margin.
const KEEP: Margin = Margin { floor: Duration::from_millis(4), percent: 25 };

/// The larger of a fixed time and a share of the shortest round trip.
struct Margin {
    floor: Duration,
    percent: u32,
}

impl Margin {
    fn allows(&self, round_trip: Duration, shortest: Duration) -> bool {
        round_trip <= shortest + self.floor.max(shortest * self.percent / 100)
    }
}

/// The shortest round trip to each relay that has responded in every round so far.
#[derive(Clone, Debug, Default)]
pub(super) struct Survey(pub Vec<(ControllerUrl, Duration)>);

impl Survey {
    pub fn urls(&self) -> Vec<ControllerUrl> {
        self.0.iter().map(|(url, _)| url.clone()).collect()
    }

    pub fn add_round(&mut self, round: &Survey) {
        self.0.retain_mut(|(url, shortest)| {
            let Some(time) = round.round_trip(url) else { return false };
            *shortest = time.min(*shortest);
            true
        });
    }

    fn round_trip(&self, url: &ControllerUrl) -> Option<Duration> {
        self.0.iter().find(|(known, _)| known == url).map(|(_, time)| *time)
    }
}

#[derive(Clone, Debug)]
struct RankedRelay {
    url: ControllerUrl,
    /// Its index in the controller's list.
    hashed_index: usize,
    /// The last known value. A silent relay keeps it, and thus its rank for a failback.
    round_trip: Option<Duration>,
    /// It has responded throughout the last survey.
    responds: bool,
}

/// The relays, the preferred one first.
#[derive(Clone, Debug, Default)]
pub(super) struct Ranking {
    relays: Vec<RankedRelay>,
    /// Index of the next interval in [`SURVEY_INTERVALS_S`]; `None` if a survey is due.
    interval: Option<usize>,
}

impl Ranking {
    /// Takes the controller's list, which repeats an entry to force a reconnection. Known relays
    /// keep their round trips, and a new relay makes a survey due.
    pub fn set_urls(&mut self, urls: &[ControllerUrl]) {
        self.relays.retain(|relay| urls.contains(&relay.url));
        // In reverse, so that the first index of a repeated entry remains.
        for (hashed_index, url) in urls.iter().enumerate().rev() {
            if let Some(known) = self.relays.iter_mut().find(|relay| relay.url == *url) {
                known.hashed_index = hashed_index;
                continue;
            }
            let url = url.clone();
            self.relays.push(RankedRelay { url, hashed_index, round_trip: None, responds: false });
            self.restart_surveys();
        }
        self.sort();
    }

    /// Makes a survey due, because the round trips may be outdated.
    pub fn restart_surveys(&mut self) {
        self.interval = None;
    }

    /// Returns the time from the last survey to the next; `None` if a survey is due.
    pub fn survey_interval(&self) -> Option<Duration> {
        SURVEY_INTERVALS_S.get(self.interval?).copied().map(Duration::from_secs)
    }

    /// Returns true if the survey would change the order.
    pub fn is_reordered_by(&self, survey: &Survey) -> bool {
        let mut next = self.clone();
        next.record(survey);
        next.urls() != self.urls()
    }

    pub fn record(&mut self, survey: &Survey) {
        let before = self.urls();
        for relay in &mut self.relays {
            let measured = survey.round_trip(&relay.url);
            relay.responds = measured.is_some();
            relay.round_trip = measured.or(relay.round_trip);
        }
        self.sort();

        let longest = SURVEY_INTERVALS_S.len() - 1;
        let next = self.interval.map_or(0, |index| longest.min(index + 1));
        self.interval = Some(if self.urls() == before { next } else { longest });
    }

    /// Returns to the hashed order, in which machines meet without the controllers' mesh.
    pub fn forget_round_trips(&mut self) {
        self.relays.iter_mut().for_each(|relay| relay.round_trip = None);
        self.sort();
    }

    pub fn urls(&self) -> Vec<ControllerUrl> {
        self.relays.iter().map(|relay| relay.url.clone()).collect()
    }

    /// Returns all relays in the order in which to dial them: silent and unmeasured ones last.
    pub fn dial_order(&self) -> Vec<ControllerUrl> {
        let mut relays: Vec<&RankedRelay> = self.relays.iter().collect();
        relays.sort_by_key(|relay| !relay.responds);
        relays.into_iter().map(|relay| relay.url.clone()).collect()
    }

    /// Returns the responding relays that rank above the one in use.
    pub fn responding_above(&self, in_use: &ControllerUrl) -> Vec<ControllerUrl> {
        self.above(in_use).filter(|relay| relay.responds).map(|relay| relay.url.clone()).collect()
    }

    /// Returns the silent relays that rank above the one in use.
    pub fn silent_above(&self, in_use: &ControllerUrl) -> Vec<ControllerUrl> {
        self.above(in_use).filter(|relay| !relay.responds).map(|relay| relay.url.clone()).collect()
    }

    /// Returns the round trips of the responding relays.
    pub fn round_trips(&self) -> impl Iterator<Item = (&ControllerUrl, Duration)> {
        let responding = self.relays.iter().filter(|relay| relay.responds);
        responding.filter_map(|relay| Some((&relay.url, relay.round_trip?)))
    }

    fn above(&self, in_use: &ControllerUrl) -> impl Iterator<Item = &RankedRelay> {
        self.relays.iter().take_while(move |relay| relay.url != *in_use)
    }

    fn sort(&mut self) {
        let mut remaining = std::mem::take(&mut self.relays);
        while let Some(index) = best_of(&remaining) {
            self.relays.push(remaining.remove(index));
        }
    }
}

/// Returns the index of the near relay that is first in the hashed order. `relays` are in their
/// previous order. An unmeasured relay counts as near.
fn best_of(relays: &[RankedRelay]) -> Option<usize> {
    let shortest = relays.iter().filter_map(|relay| relay.round_trip).min().unwrap_or_default();
    let holder = relays.iter().position(|relay| relay.round_trip.is_some());
    let near = relays.iter().enumerate().filter(|(index, relay)| {
        let margin = if Some(*index) == holder { KEEP } else { EQUAL };
        relay.round_trip.is_none_or(|round_trip| margin.allows(round_trip, shortest))
    });
    near.min_by_key(|(_, relay)| relay.hashed_index).map(|(index, _)| index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_base::rng::Rng;

    const TEN_MINUTES: Duration = Duration::from_secs(600);

    /// One relay for each letter.
    fn urls(names: &str) -> Vec<ControllerUrl> {
        names.chars().map(|name| format!("https://{name}.example").parse().unwrap()).collect()
    }

    fn ranking(names: &str) -> Ranking {
        let mut ranking = Ranking::default();
        ranking.set_urls(&urls(names));
        ranking
    }

    /// Milliseconds to the relays a, b and c; `-` for a silent one.
    fn survey(times: &str) -> Survey {
        let times = urls("abc").into_iter().zip(times.split(' '));
        let parse = |ms: &str| Some(Duration::from_secs_f64(ms.parse::<f64>().ok()? / 1_000.0));
        Survey(times.filter_map(|(url, ms)| Some((url, parse(ms)?))).collect())
    }

    #[test]
    fn only_a_clear_gain_changes_the_hashed_order() {
        for (surveys, expected) in [
            (&[][..], "abc"),
            (&["1.9 0.3 1"], "abc"),
            (&["4 0.3 0.2"], "abc"),
            (&["98 80 81"], "abc"),
            (&["80 40 10"], "cba"),
            (&["10 0.3 40"], "bac"),
            // Of two relays in the near location, all machines take the same one.
            (&["40 1.5 0.3"], "bca"),
            // Between the margins, the order stays as it is.
            (&["46 40 80"], "abc"),
            (&["60 40 80", "46 40 80"], "bac"),
            (&["60 40 80", "41 40 80"], "abc"),
            // A silent relay keeps its rank.
            (&["80 40 10", "80 40 -"], "cba"),
            (&["- 40 10"], "acb"),
            (&["- 40 10", "80 40 10"], "cba"),
        ] {
            let mut ranking = ranking("abc");
            surveys.iter().for_each(|times| ranking.record(&survey(times)));
            assert_eq!(ranking.urls(), urls(expected), "{surveys:?}");
        }
    }

    #[test]
    fn a_gain_has_to_last_for_every_round() {
        for (rounds, is_reordered) in [
            (["50 10 90", "50 10 90", "50 10 90"], true),
            (["50 10 90", "11 10 90", "50 10 90"], false),
            (["50 10 90", "50 - 90", "50 10 90"], false),
        ] {
            let mut all = survey(rounds[0]);
            rounds[1..].iter().for_each(|times| all.add_round(&survey(times)));
            assert_eq!(ranking("abc").is_reordered_by(&all), is_reordered, "{rounds:?}");
        }
    }

    #[test]
    fn a_silent_relay_is_dialled_last_and_watched_for_a_failback() {
        let mut ranking = ranking("abc");
        assert_eq!(ranking.dial_order(), urls("abc"));
        ranking.record(&survey("80 40 10"));
        ranking.record(&survey("80 40 -"));
        let in_use = &urls("a")[0];
        assert_eq!(ranking.dial_order(), urls("bac"));
        assert_eq!(ranking.responding_above(in_use), urls("b"));
        assert_eq!(ranking.silent_above(in_use), urls("c"));
        assert_eq!(ranking.round_trips().count(), 2);
    }

    #[test]
    fn a_new_list_keeps_the_near_relay() {
        for (list, dialled, is_survey_due) in
            [("abcaa", "cba", false), ("ac", "ca", false), ("dabc", "cbad", true)]
        {
            let mut ranking = ranking("abc");
            ranking.record(&survey("80 40 10"));
            ranking.set_urls(&urls(list));
            assert_eq!(ranking.dial_order(), urls(dialled), "{list}");
            assert_eq!(ranking.survey_interval().is_none(), is_survey_due, "{list}");
        }
        assert_eq!(ranking("abcaa").dial_order(), urls("abc"));
    }

    #[test]
    fn without_round_trips_the_order_is_the_hashed_one() {
        let mut ranking = ranking("abc");
        ranking.record(&survey("80 40 10"));
        ranking.forget_round_trips();
        assert_eq!(ranking.dial_order(), urls("abc"));
    }

    /// Surveys for ten minutes at the shortest intervals, with 30 % jitter on each probe. Returns
    /// the index of each relay that was preferred, in turn.
    fn preferred_under_jitter(rng: &mut Rng, micros: [u64; 3]) -> Vec<usize> {
        let relays = urls("abc");
        let mut round = || {
            let mut probe =
                |base: u64| Duration::from_micros(base * (700 + rng.below(601)) / 1_000);
            let times =
                micros.map(|base| (0..PROBES_PER_ROUND).map(|_| probe(base)).min().unwrap());
            Survey(relays.iter().cloned().zip(times).collect())
        };

        let mut ranking = ranking("abc");
        let mut preferred = vec![0];
        let mut now = Duration::ZERO;
        while now < TEN_MINUTES {
            let mut survey = round();
            if ranking.is_reordered_by(&survey) {
                (1..ROUNDS).for_each(|_| survey.add_round(&round()));
            }
            ranking.record(&survey);
            preferred.extend(relays.iter().position(|url| *url == ranking.urls()[0]));
            now += ranking.survey_interval().unwrap() / 2;
        }
        preferred.dedup();
        preferred
    }

    #[test]
    fn jitter_causes_at_most_one_change_in_ten_minutes() {
        let mut moves = 0;
        for seed in 0..1_000 {
            let mut rng = Rng(seed);
            // Similar distances are the hard case.
            let base = 200 + rng.below(150_000);
            let micros = [(); 3].map(|()| base + rng.below(base / 2));
            let preferred = preferred_under_jitter(&mut rng, micros);
            assert!(preferred.len() <= 2, "seed {seed}: {micros:?}: {preferred:?}");
            moves += preferred.len() - 1;
        }
        assert!(moves > 20, "only {moves} seeds have moved");
    }

    #[test]
    fn jitter_neither_hides_the_near_relay_nor_reorders_one_location() {
        for (micros, expected) in [
            ([80_000, 40_000, 10_000], &[0, 2][..]),
            ([10_000, 300, 40_000], &[0, 1]),
            ([2_000, 300, 1_000], &[0]),
            ([40_000, 40_000, 40_000], &[0]),
        ] {
            for seed in 0..100 {
                let preferred = preferred_under_jitter(&mut Rng(seed), micros);
                assert_eq!(preferred, expected, "seed {seed}: {micros:?}");
            }
        }
    }
}
