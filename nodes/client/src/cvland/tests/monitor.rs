//! Tests when the daemon wakes the control daemon.

use super::*;
use cvlan_link::local::StatusQuery;

/// Returns `Status::signals_changes`.
async fn check_health(daemon: &mut Daemon<Fake>) -> bool {
    let query = StatusQuery { is_health_check: true, ..StatusQuery::default() };
    daemon.answer_status(query, Instant::now()).await.signals_changes
}

async fn signals(daemon: &mut Daemon<Fake>) -> bool {
    daemon.tick(Instant::now()).await;
    daemon.signal_change(Instant::now()).await;
    tokio::time::timeout(Duration::ZERO, daemon.monitor().wait_for_change()).await.is_ok()
}

#[test]
fn a_change_is_signalled_until_the_next_health_check() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let mut daemon = daemon(dir.path(), &Fake::default());
        daemon.handle(config("1", vec![peer(1, 1, "10.0.0.3")]), Instant::now()).await;
        let changes: [fn(&Daemon<Fake>); 3] = [
            |daemon| daemon.host_guard.warnings.send_modify(|it| it.push(Warning::default())),
            |daemon| daemon.host_guard.warnings.send_modify(Vec::clear),
            |daemon| daemon.monitor().end(),
        ];
        for (step, change) in changes.into_iter().enumerate() {
            assert!(check_health(&mut daemon).await);
            assert!(!signals(&mut daemon).await, "step {step}");
            change(&daemon);
            assert!(signals(&mut daemon).await, "step {step}");
            daemon.handle(Request::Status(StatusQuery::default()), Instant::now()).await;
            assert!(signals(&mut daemon).await, "a user's request hides nothing");
        }
    });
}

#[test]
fn a_standby_router_is_polled() {
    run(async {
        let dir = tempfile::tempdir().unwrap();
        let mut daemon = daemon(dir.path(), &Fake::default());
        let mut config = full_config("1", Vec::new());
        config.own.as_mut().unwrap().networks_standby = Some(Default::default());
        daemon.handle(Request::Configure(Box::new(config)), Instant::now()).await;
        assert!(!check_health(&mut daemon).await);
    });
}
