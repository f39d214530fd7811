//! Parses time ranges without panicking.
//!
//! Upstream cause: in zenoh-util's `time_range.rs`, `parse_duration` panics on the duration `s`, and the form
//! `[DATE;DURATION]` is computed with unchecked arithmetic, which panics on a duration that is negative, too large or
//! NaN.

use zenoh::query::{TimeBound, TimeExpr, TimeRange};

/// Parses a range in zenoh's syntax. Returns `None` if the text is invalid.
pub(crate) fn parse(text: &str) -> Option<TimeRange> {
    let inner = text.strip_prefix(['[', ']'])?.strip_suffix(['[', ']'])?;
    let (start, end) = match inner.split_once("..") {
        Some((start, end)) => (optional_time(start)?, optional_time(end)?),
        None => {
            let (start, duration) = inner.split_once(';')?;
            let start = time(start)?;
            (Some(start), Some(start.checked_add(seconds(duration)?).filter(is_number)?))
        }
    };
    Some(TimeRange { start: bound(start, text.starts_with('[')), end: bound(end, text.ends_with(']')) })
}

fn bound(time: Option<TimeExpr>, is_inclusive: bool) -> TimeBound<TimeExpr> {
    time.map_or(TimeBound::Unbounded, if is_inclusive { TimeBound::Inclusive } else { TimeBound::Exclusive })
}

fn optional_time(text: &str) -> Option<Option<TimeExpr>> {
    if text.is_empty() { Some(None) } else { time(text).map(Some) }
}

fn time(text: &str) -> Option<TimeExpr> {
    if matches!(text, "now(s)" | "now(-s)") {
        return None;
    }
    text.parse().ok().filter(is_number)
}

/// Parses a duration. zenoh's parser of durations is reachable only through an offset.
fn seconds(duration: &str) -> Option<f64> {
    match time(&format!("now({duration})"))? {
        TimeExpr::Now { offset_secs } if !duration.is_empty() => Some(offset_secs),
        _ => None,
    }
}

/// zenoh would treat an offset of NaN as an open end.
fn is_number(time: &TimeExpr) -> bool {
    !matches!(time, TimeExpr::Now { offset_secs } if offset_secs.is_nan())
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;

    const DATE: &str = "2030-01-31T12:00:00Z";

    #[test]
    fn ranges_on_which_zenoh_panics_are_invalid() {
        let offsets = ["[now(-s)..]", "[..now(s)]", "]now();s[", "[now(s);1s]"].map(str::to_owned);
        let dates = ["s", "NaN", "inf", "-infs", "1e300w", "1e19"].map(|length| format!("[{DATE};{length}]"));
        for text in offsets.into_iter().chain(dates) {
            assert!(catch_unwind(|| text.parse::<TimeRange>().is_ok()).is_err(), "zenoh handles {text}");
            assert_eq!(parse(&text), None, "{text}");
        }
    }

    #[test]
    fn a_negative_duration_ends_before_the_start() {
        let backward = parse(&format!("[{DATE};-1h]")).unwrap();
        assert_eq!(Some(backward), parse(&format!("[{DATE}..2030-01-31T11:00:00Z]")));
    }

    #[test]
    fn an_offset_must_be_a_number() {
        for text in ["[now(-NaNs)..]", "[now();nan]", "[now(-inf);inf]"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn all_other_ranges_mean_the_same_as_in_zenoh() {
        let durations = ["", "-", "1", "-1.5ms", "2u", "1e400w", "ms", "h", "üs", "1ü", "3d", " 1s", "1s)"];
        let times = ["", "now", "ü", DATE, "9999-12-31 23:59:60.9999999999", "1969-12-31T00:00:00Z"];
        let offsets = durations.map(|duration| format!("now({duration})"));
        let times = Vec::from_iter(times.into_iter().chain(offsets.iter().map(String::as_str)));
        for start in &times {
            let ends = times.iter().map(|end| format!("..{end}"));
            // zenoh panics if these follow a date.
            let lengths = durations
                .iter()
                .filter(|length| !start.contains(':') || !matches!(**length, "-1.5ms" | "1e400w"));
            for rest in ends.chain(lengths.map(|length| format!(";{length}"))) {
                for (open, close) in [("[", "]"), ("]", "["), ("[", ""), ("ü", "]")] {
                    let text = format!("{open}{start}{rest}{close}");
                    assert_eq!(parse(&text), text.parse().ok(), "{text}");
                }
            }
        }
    }
}
