//! The target `stream_message` for libFuzzer; see `fuzz/src`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| weft_fuzz_targets::run("stream_message", data));
