#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| piko_net::fuzz::proxy_header(input));
