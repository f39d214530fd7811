//! The slowest supported client link, and the limits derived from it.
//!
//! zenoh closes the connection if a reliable message cannot be queued completely within a timeout. That
//! timeout is therefore the transfer time of the largest message over the slowest link.

use std::time::Duration;

/// Minimum client bandwidth in bits per second. On a slower link, small messages still work but a large one
/// may close the connection.
pub const CLIENT_BITS_PER_SECOND: u64 = 1_000_000;

/// The bandwidth at which a receiver is waited for, so that it gets every one of many large samples. It is half of
/// 100 Mbit/s, to leave headroom for a busy machine.
pub(crate) const USUAL_BITS_PER_SECOND: u64 = 50_000_000;

/// An 8 MiB value plus overhead.
pub(crate) const LARGEST_MESSAGE: usize = (8 << 20) + (64 << 10);

/// How long a message may wait for space in its link's queue, and thus how long a client may stop reading.
pub(crate) const WAIT_BEFORE_CLOSE: Duration = time_for(LARGEST_MESSAGE, CLIENT_BITS_PER_SECOND);

/// The same timeout for a node of a larger cluster. It allows 2 MiB values at the minimum rate, and 8 MiB
/// values at 4 Mbit/s or more. Client requests to a frozen node occupy the receiving threads for this long
/// before zenoh drops them.
pub(crate) const WAIT_BESIDE_NODES: Duration = Duration::from_secs(20);

/// Requests up to this size are read, so that an oversized request can be rejected with an error. zenoh
/// silently drops larger ones.
pub(crate) const LARGEST_REQUEST: usize = 256 << 20;

/// Returns the transfer time of `bytes` at the given rate.
pub(crate) const fn time_for(bytes: usize, bits_per_second: u64) -> Duration {
    Duration::from_millis(bytes as u64 * 8 * 1000 / bits_per_second)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_link_carries_the_largest_message_in_time() {
        assert_eq!(WAIT_BEFORE_CLOSE.as_secs(), 67);
        assert!(time_for(2 << 20, CLIENT_BITS_PER_SECOND) < WAIT_BESIDE_NODES);
        assert!(time_for(LARGEST_MESSAGE, 4_000_000) < WAIT_BESIDE_NODES);
        assert_eq!(time_for(8 << 20, 100_000_000).as_millis(), 671);
    }
}
