#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| piko_yamux::fuzz::yamux_frames(input));
