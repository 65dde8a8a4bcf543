#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| cvlan_link::fuzz::flow_batch(bytes));
