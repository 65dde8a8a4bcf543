//! The key of a stand-alone relay.

use crate::common::Controller;
use cvlan_core::net::udp_relay::RelayKey;
use cvlan_runtime::security::relay_key::open_relay_key;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn the_key_is_shown_once_and_survives_a_key_rotation_and_a_restart() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let request = json!({"name": "fra", "endpoints": ["192.0.2.1:8444"]});
    let added = admin.post("/cluster/relays", request).await.expect(201).json();
    let key = added["key"].as_str().unwrap();
    for path in ["/cluster", "/cluster/relays/fra", "/log/events?noun=relay"] {
        let text = admin.get(path).await.expect(200).text;
        assert!(text.contains("192.0.2.1:8444") && !text.contains(key), "{path}: {text}");
    }

    admin.post("/cluster/key", json!({})).await.expect(204);
    let controller = controller.restart().await;
    let app = controller.running.app();
    let state = app.log.head().state.clone();
    let relay = state.relay_find("fra").unwrap();
    assert_eq!(relay.key.key_id, state.system.challenge_key.key_id);
    let opened = open_relay_key(&app.security.cluster_keys, relay).unwrap();
    assert_eq!(RelayKey(opened).to_string(), key);
}
