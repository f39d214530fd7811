//! The NTP64 format of timestamps: seconds since the Unix epoch in the upper 32 bits, their fraction in the lower.

/// Converts an NTP64 time to milliseconds since the Unix epoch.
pub fn unix_ms(ntp64: u64) -> u64 {
    (ntp64 >> 32) * 1000 + (((ntp64 & 0xffff_ffff) * 1000) >> 32)
}
