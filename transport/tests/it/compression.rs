//! The decoder that zenoh uses for compressed messages.

use lz4_flex_of_zenoh::block::{compress, decompress_into};

#[test]
fn a_message_that_expands_beyond_its_buffer_is_an_error_and_no_panic() {
    for message in [vec![7; 100_000], (0..=255).collect()] {
        assert!(decompress_into(&compress(&message), &mut [0; 100]).is_err());
    }
}
