//! Tests when the streams of a CVLAN are woken, and in which order they get their turns.

use super::*;
use crate::cluster::agent_streams::{StreamGuard, Streams};
use cvlan_core::id::{CvlanId, NodeId, TenantId};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use uuid::Uuid;

fn open(streams: &Arc<Streams>, cvlan: u128, count: u128) -> Vec<StreamGuard> {
    let id = CvlanId(Uuid::from_u128(cvlan));
    let node = |n| NodeId(Uuid::from_u128(cvlan << 32 | n));
    (0..count).map(|n| streams.open(TenantId::default(), id, node(n))).collect()
}

/// Each stream waits for a turn, and then for a wake-up. Its task returns how many turns all had taken by then.
fn take_turns(
    streams: Vec<StreamGuard>,
    taken: &Arc<AtomicUsize>,
) -> Vec<tokio::task::JoinHandle<usize>> {
    let task = |(stream, taken): (StreamGuard, Arc<AtomicUsize>)| async move {
        match stream.queue(Duration::ZERO).wait(|_| None).await {
            true => taken.fetch_add(1, Relaxed),
            false => taken.load(Relaxed),
        }
    };
    streams.into_iter().zip(std::iter::repeat(taken.clone())).map(task).map(tokio::spawn).collect()
}

async fn last(tasks: Vec<tokio::task::JoinHandle<usize>>) -> usize {
    futures_util::future::try_join_all(tasks).await.unwrap().into_iter().max().unwrap()
}

#[tokio::test(start_paused = true)]
async fn changes_are_coalesced_and_revocations_are_not() {
    use Urgency::{Change, Revocation};
    // Each event follows the previous wake-up at once.
    for (count, events, expected_ms) in [
        (50, [Change, Change], [20, 41]),
        (5_000, [Change, Change], [20, 140]),
        (5_000, [Change, Revocation], [20, 20]),
        (5_000, [Revocation, Revocation], [0, 120]),
    ] {
        let streams = open(&Arc::default(), 1, count);
        let (stream, started) = (streams.last().unwrap(), Instant::now());
        for (urgency, expected_ms) in events.into_iter().zip(expected_ms) {
            stream.fanout.notify(urgency);
            stream.wake.notified().await;
            assert_eq!(started.elapsed().as_millis(), expected_ms, "{count} {events:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_changes_is_one_round() {
    let stream = open(&Arc::default(), 1, 1).remove(0);
    for _ in 0..3 {
        stream.fanout.notify(Urgency::Change);
        sleep(COALESCE_DELAY / 4).await;
    }
    stream.wake.notified().await;
    assert!(tokio::time::timeout(SPACING_MAX, stream.wake.notified()).await.is_err());
}

#[tokio::test]
async fn a_small_cvlan_overtakes_the_slow_updates_of_a_large_one() {
    let (streams, taken) = (Arc::default(), Arc::default());
    let count = 200 * TURNS_PER_CORE * *CORES;
    let large = take_turns(open(&streams, 1, count as u128), &taken);
    assert!(last(take_turns(open(&streams, 2, 1), &taken)).await < count / 2);
    assert_eq!(last(large).await, count);
}

#[tokio::test]
async fn no_slow_update_starts_until_every_stream_has_had_a_revocation() {
    let (streams, taken) = (open(&Arc::default(), 1, 5_000), Arc::default());
    streams[0].fanout.notify(Urgency::Revocation);
    assert_eq!(last(take_turns(streams, &taken)).await, 0);
}

#[tokio::test]
async fn a_stream_keeps_its_place_and_its_wake_up_across_a_revocation() {
    let streams = open(&Arc::default(), 1, 2);
    let turns = streams[0].fanout.turns.clone();
    let mut held = turns.acquire_many((TURNS_PER_CORE * *CORES) as u32).await.unwrap();
    let [mut first, mut second] = [0, 1].map(|n| streams[n].queue(Duration::ZERO));
    assert_eq!([&mut first, &mut second].map(|it| it.wait(|_| None).now_or_never()), [None, None]);
    streams[0].wake.notify_one();
    assert!(!first.wait(|_| None).await);

    drop(held.split(1));
    for _ in 0..3 {
        yield_now().await;
        assert_eq!(second.wait(|_| None).now_or_never(), None);
    }
    assert!(first.wait(|_| None).await && second.wait(|_| None).await);
    drop(first);
    assert_eq!(streams[0].wake.notified().now_or_never(), Some(()));
}

#[tokio::test(start_paused = true)]
async fn streams_that_do_not_read_hold_no_turn() {
    let mut streams = open(&Arc::default(), 1, (TURNS_PER_CORE * *CORES + 1) as u128);
    let reading = streams.pop().unwrap();
    let stuck = streams.iter().map(|stream| async {
        let mut turn = stream.queue(Duration::ZERO);
        assert_eq!(turn.wait(|_| None).now_or_never(), None);
        turn.keep_during(std::future::pending::<()>()).await
    });
    let (mut turn, started) = (reading.queue(Duration::from_millis(1)), Instant::now());
    tokio::select! {
        _ = futures_util::future::join_all(stuck) => panic!("a write has ended"),
        _ = timeout(SPACING_MAX, turn.wait(|_| None)) => assert_eq!(started.elapsed(), HOLD_MAX),
    }
}

#[tokio::test(start_paused = true)]
async fn rounds_are_at_most_two_seconds_apart() {
    let streams = open(&Arc::default(), 1, 1);
    let fanout = &streams[0].fanout;
    // Twice as many as reach the maximum.
    let count = 2 * SPACING_MAX.as_micros() / SPACING_PER_STREAM.as_micros();
    let stream = fanout.streams().remove(0);
    (0..count as u64).for_each(|n| fanout.add(u64::MAX - n, stream.clone()));

    assert_eq!(fanout.wake_all(|_| ()).await - Instant::now(), SPACING_MAX);
}

#[tokio::test]
async fn a_large_cvlan_needs_few_rounds_of_a_scheduler_that_small_ones_keep_busy() {
    let streams = open(&Arc::default(), 1, 10_000);
    let mut rounds = 0;
    let busy = async {
        while rounds < streams.len() {
            rounds += 1;
            yield_now().await;
        }
    };
    tokio::select! {
        _ = streams[0].fanout.wake_all(|_| ()) => {}
        () = busy => {}
    }
    assert!(rounds <= BATCHES_MAX + 1, "{rounds}");
}

#[tokio::test]
async fn a_slow_preparation_delays_only_its_own_cvlan() {
    let streams = Arc::default();
    let [slow, other] = [1, 2].map(|cvlan| open(&streams, cvlan, 1).remove(0));
    let (finish, finished) = std::sync::mpsc::channel::<()>();
    slow.fanout.preparation.join(|| Some(move || finished.recv().unwrap()));

    let mut waiting = slow.queue(Duration::ZERO);
    let mut unaffected = other.queue(Duration::ZERO);
    tokio::select! {
        biased;
        _ = waiting.wait(|_| None) => panic!("its preparation is still running"),
        has_turn = unaffected.wait(|_| None) => assert!(has_turn),
    }
    finish.send(()).unwrap();
    assert!(waiting.wait(|_| None).await);
}
