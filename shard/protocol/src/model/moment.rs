//! A point in the past, as a caller names it.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use super::clock::ClockStep;

const NANOSECONDS: u128 = 1_000_000_000;

/// A point in the past. The state of that moment has the changes that were committed before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// A time on the clock that assigns commit times.
    Time(SystemTime),
    /// This long ago. The node measures it, so it does not depend on any wall clock.
    Age(Duration),
}

impl Moment {
    /// Describes the text form, for error messages.
    pub const SYNTAX: &'static str = "an age such as 10m, or a time such as 2026-12-01T08:00:00Z";

    /// Returns the same moment, as it is named after `elapsed`.
    #[must_use]
    pub fn after(self, elapsed: Duration) -> Self {
        match self {
            Moment::Age(age) => Moment::Age(age.saturating_add(elapsed)),
            time => time,
        }
    }

    /// Converts the moment to log time, which is `now` after these steps. A step takes no time. Times are NTP64.
    #[doc(hidden)]
    pub fn resolve(self, now: u64, steps: &[ClockStep]) -> u64 {
        match self {
            Moment::Time(time) => ntp64(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()),
            Moment::Age(age) => steps.iter().rev().fold(now.saturating_sub(ntp64(age)), |time, step| {
                if time < step.to { step.from.saturating_sub(step.to - time) } else { time }
            }),
        }
    }

    /// Returns the first whole millisecond that resolves to `time` or later.
    #[doc(hidden)]
    pub fn rounded_up(time: u64) -> Self {
        let ms = (u128::from(time) * 1000).div_ceil(1 << 32) as u64;
        Moment::Time(SystemTime::UNIX_EPOCH + Duration::from_millis(ms))
    }
}

fn ntp64(duration: Duration) -> u64 {
    u64::try_from((duration.as_nanos() << 32) / NANOSECONDS).unwrap_or(u64::MAX)
}

impl From<SystemTime> for Moment {
    fn from(time: SystemTime) -> Self {
        Moment::Time(time)
    }
}

impl From<Duration> for Moment {
    fn from(age: Duration) -> Self {
        Moment::Age(age)
    }
}

impl FromStr for Moment {
    type Err = String;

    /// Parses an age, or an RFC 3339 time. A time without an offset is in UTC.
    fn from_str(text: &str) -> Result<Self, String> {
        // humantime would take `10M` for months.
        let is_age = text.ends_with(['s', 'm', 'h', 'd']) && !text.contains(|c: char| c.is_uppercase());
        let parsed = match text.is_ascii() {
            true if is_age => humantime::parse_duration(text).ok().map(Moment::Age),
            true => parse_time(text).map(Moment::Time),
            false => None,
        };
        parsed.ok_or_else(|| format!("expected {}", Moment::SYNTAX))
    }
}

fn parse_time(text: &str) -> Option<SystemTime> {
    let (local, offset) = text.split_at(text.len().checked_sub("+00:00".len())?);
    let [sign @ (b'+' | b'-'), _, _, b':', _, _] = offset.as_bytes() else {
        return humantime::parse_rfc3339_weak(text).ok();
    };
    let offset = humantime::parse_rfc3339(&format!("1970-01-01T{}:00Z", &offset[1..])).ok()?;
    let offset = offset.duration_since(SystemTime::UNIX_EPOCH).ok()?;
    let local = humantime::parse_rfc3339_weak(&format!("{local}Z")).ok()?;
    if *sign == b'+' { local.checked_sub(offset) } else { local.checked_add(offset) }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Log time has no more than this range, and humantime cannot format every time.
        let range = Duration::from_secs(1 << 32);
        match *self {
            Moment::Age(age) => write!(f, "{}ms", age.min(range).as_millis()),
            Moment::Time(time) => {
                let unix = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().min(range);
                match unix.subsec_nanos() % 1_000_000 {
                    0 => humantime::format_rfc3339_millis(SystemTime::UNIX_EPOCH + unix).fmt(f),
                    _ => humantime::format_rfc3339_nanos(SystemTime::UNIX_EPOCH + unix).fmt(f),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_and_times_are_parsed_and_anything_else_is_refused() {
        let parsed = |text: &str| text.parse::<Moment>().ok().map(|moment| moment.to_string());
        for text in [
            "2026-12-01T08:00:00Z",
            "2026-12-01 08:00:00",
            "2026-12-01T09:30:00.0+01:30",
            "2026-12-01T03:00:00-05:00",
        ] {
            assert_eq!(parsed(text).as_deref(), Some("2026-12-01T08:00:00.000Z"), "{text}");
        }
        assert_eq!(parsed("1h30m").as_deref(), Some("5400000ms"));
        for text in [
            "",
            "10",
            "10M",
            "-10m",
            "2026-12-01",
            "2026-12-01T08:00:00+25:00",
            "2026-12-01T08:00:00.5+0100",
            "ü12345",
        ] {
            assert_eq!(parsed(text), None, "{text}");
        }
    }

    #[test]
    fn an_age_skips_the_steps_of_the_clock() {
        let steps =
            [(100, 1000), (1010, 5000)].map(|(from, to)| ClockStep { from: from << 32, to: to << 32 });
        let seconds = |age| Moment::Age(Duration::from_secs(age)).resolve(5020 << 32, &steps) >> 32;
        assert_eq!([5, 25, 40, u64::MAX].map(seconds), [5015, 1005, 90, 0]);
    }

    #[test]
    fn a_rounded_time_is_never_earlier() {
        for time in (0..1000).map(|number| (1_800_000_000 << 32) + number * 4_294_967) {
            assert!(Moment::rounded_up(time).to_string().parse::<Moment>().unwrap().resolve(0, &[]) >= time);
        }
    }
}
