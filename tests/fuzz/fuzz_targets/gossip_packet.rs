#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| piko_gateway::fuzz::gossip_packet(input));
