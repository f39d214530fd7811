//! `odgm import --series`: turns rows whose ids are times into the samples of one key.

use std::time::{Duration, SystemTime};

use odgm_shard_protocol::model::series;
use odgm_shard_protocol::object::{CollectionName, ObjectId, ObjectKey};
use odgm_shard_server::cluster::capture::CapturedNames;

use super::record::shown;
use crate::output::Failure;

/// Returns the object that holds the samples of a captured key.
pub(super) fn find(
    names: &CapturedNames,
    collection: &CollectionName,
    key: &str,
) -> Result<ObjectId, Failure> {
    let names = names.clone().matching(key).filter(CapturedNames::is_series);
    let object = names.and_then(|names| ObjectId::parse(&names.stored()?).ok());
    object.ok_or_else(|| {
        Failure::Usage(format!("--series: {key} is not one key of a series in collection {collection}"))
    })
}

/// Returns the key of the sample with this time.
pub(super) fn key(object: &ObjectId, time: &str) -> Result<ObjectKey, String> {
    let ntp64 =
        since_epoch(time).and_then(|time| u64::try_from((time.as_nanos() << 32) / 1_000_000_000).ok());
    let ntp64 = ntp64.ok_or_else(|| {
        format!(
            "{} is neither a time such as 2026-12-01T08:00:00Z nor Unix seconds up to the year 2105",
            shown(time)
        )
    })?;
    Ok(ObjectKey { object: object.clone(), entry: Some(series::name(ntp64)) })
}

fn since_epoch(text: &str) -> Option<Duration> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    match whole.parse::<u64>() {
        Ok(seconds) if fraction.bytes().all(|byte| byte.is_ascii_digit()) => {
            Some(Duration::new(seconds, format!("{fraction:0<9.9}").parse().ok()?))
        }
        _ => {
            let (local, offset) = split_offset(text).unwrap_or((text, 0));
            let time =
                humantime::parse_rfc3339_weak(local).ok()?.duration_since(SystemTime::UNIX_EPOCH).ok()?;
            Some(Duration::new(time.as_secs().checked_add_signed(-offset)?, time.subsec_nanos()))
        }
    }
}

/// Returns a time without its offset from UTC, such as `+01:00` or `-0530`, and that offset in seconds.
fn split_offset(text: &str) -> Option<(&str, i64)> {
    let (local, offset) = text.split_at(text.rfind(['+', '-'])?);
    let offset: i64 = Some(offset.replacen(':', "", 1)).filter(|digits| digits.len() == 5)?.parse().ok()?;
    (offset.abs() < 2400 && offset.abs() % 100 < 60)
        .then_some((local, offset / 100 * 3600 + offset % 100 * 60))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_rfc_3339_or_unix_seconds() {
        let object = ObjectId::parse("a").unwrap();
        for text in [
            "60.25",
            "60.2500000009",
            "1970-01-01T00:01:00.25Z",
            "1970-01-01 00:01:00.25+00:00",
            "1970-01-01T05:31:00.25+05:30",
            "1970-01-01T00:00:00.25-0001",
        ] {
            assert_eq!(key(&object, text).unwrap().to_string(), "a/0000003c40000000", "{text}");
        }
        for text in ["noon", "-1", "1.8e9", "1800000000000", "2026-12-01T08:00:00+02:60"] {
            assert!(key(&object, text).is_err(), "{text}");
        }
    }
}
