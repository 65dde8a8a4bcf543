#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| cvlan_relay::fuzz::udp_datagram(bytes));
