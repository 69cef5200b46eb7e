//! Salvages arbitrary bytes as a database and a log. The outcome is an error, or a database that opens.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| salvage::fuzz(input));
