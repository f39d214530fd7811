//! The NTP64 format of timestamps: seconds since the Unix epoch in the upper 32 bits, their fraction in the lower.

pub use odgm_shard_protocol::model::clock::unix_ms;

/// Converts an NTP64 time to microseconds since the Unix epoch.
pub fn unix_us(ntp64: u64) -> u64 {
    (ntp64 >> 32) * 1_000_000 + (((ntp64 & 0xffff_ffff) * 1_000_000) >> 32)
}

/// Converts a duration in milliseconds to NTP64.
pub fn ntp64_ms(ms: u64) -> u64 {
    let seconds = (ms / 1000).min(u64::from(u32::MAX));
    (seconds << 32) | (((ms % 1000) << 32) / 1000)
}
