//! Decodes arbitrary bytes as a file of an outline whose last frame has the right checksum. The decoder must not panic
//! or hang. The target `kv_record` covers the content of summaries, which are records.
#![no_main]

use backend::Outline;
use libfuzzer_sys::fuzz_target;

// The first byte is the offset of the last frame.
fuzz_target!(|input: &[u8]| {
    let Some((&start, file)) = input.split_first() else { return };
    let len = (file.len() as u32).wrapping_sub(start.into());
    if let Some(outline) = Outline::decode_unstamped(file, len, 1000) {
        let [whole, divided] = [1, 3].map(|count| outline.parts(count).into_iter().flatten().count());
        assert_eq!(whole, divided);
    }
});
