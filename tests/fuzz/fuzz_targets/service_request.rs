#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| piko_service::fuzz::service_request(input));
