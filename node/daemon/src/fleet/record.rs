//! What the site keeps of a report. A record is bounded, has no secret, and its displayed texts are single lines.

use odgm_shard_protocol::model::file;
use odgm_shard_protocol::object::{CollectionName, ObjectId, ObjectKey};
use odgm_shard_protocol::protocol::fleet::{AS_LOGIN, MAX_KEYS, MAX_PROBLEM_CHARS, Report};
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_server::cluster::map::FLEET_OBJECT;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Maximum size of a report. It fits the revisions of 1,024 partitions and the longest keys.
const MAX_REPORT_BYTES: usize = 64 << 10;
/// The number of hex digits of a secret, and of an id.
const DIGITS: usize = 32;
/// The lengths at which texts are truncated.
const WORD_CHARS: usize = 64;
const NAME_CHARS: usize = 255;
const KEY_CHARS: usize = 2 * NAME_CHARS + 1;

/// The last report of one sync or mirror. The system shard stores it as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The id of the robot.
    pub(super) robot: String,
    /// The id that the secret alone gives, if the robot is a clone with another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) image: Option<String>,
    /// The hash of the user that has reported it, which the access rules have verified. Empty without one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) login: String,
    pub(super) collection: String,
    /// Empty for the whole collection.
    pub(super) objects: String,
    /// When the report arrived, by the clock of the site.
    pub(super) received_unix_ms: u64,
    /// Whether the site has found that no report followed in time.
    pub(super) is_silent: bool,
    /// Whether it comes from the [roster](super::roster) of another site, and no report has arrived here.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_adopted: bool,
    pub(super) report: Report,
}

impl Record {
    /// Parses a report on `path`, the part of its key after `@fleet/`.
    pub(super) fn parse(path: &str, payload: &[u8], received_unix_ms: u64) -> Result<Self, Refusal> {
        let (path, login) = path.split_once(AS_LOGIN).unwrap_or((path, ""));
        let (collection, objects) =
            path.split_once('/').map_or((path, None), |(name, prefix)| (name, Some(prefix)));
        if CollectionName::parse(collection).is_err()
            || !is_login(login)
            || objects.is_some_and(|it| ObjectId::parse(it).is_err())
        {
            let message = "the key of a report is @fleet/COLLECTION[/PREFIX], without wildcards";
            return Err(Refusal::new(Code::InvalidKey, message));
        }
        if payload.len() > MAX_REPORT_BYTES {
            let message = format!("the report has {} bytes, the limit is {MAX_REPORT_BYTES}", payload.len());
            return Err(Refusal::new(Code::TooLarge, message).with("limit", MAX_REPORT_BYTES));
        }
        let mut report: Report = serde_json::from_slice(payload).map_err(|error| {
            Refusal::parameter(format!("invalid report: {}", one_line(&error.to_string(), MAX_PROBLEM_CHARS)))
        })?;
        let secret = std::mem::take(&mut report.secret);
        if !is_hash(&secret) {
            return Err(Refusal::parameter(format!("the secret of a report must be {DIGITS} hex digits")));
        }
        clean(&mut report);
        Ok(Record {
            robot: hash(&secret),
            image: None,
            login: login.to_owned(),
            collection: collection.to_owned(),
            objects: objects.unwrap_or_default().to_owned(),
            received_unix_ms,
            is_silent: false,
            is_adopted: false,
            report,
        })
    }

    /// Returns the record without the state of its sync, which means nothing at another site.
    pub(super) fn portable(&self) -> Record {
        let (mut report, own) = (Report::default(), &self.report);
        (report.name, report.version) = (own.name.clone(), own.version.clone());
        (report.kind, report.direction, report.lineage) =
            (own.kind.clone(), own.direction.clone(), own.lineage.clone());
        // The robot may have another login there.
        Record { is_silent: true, is_adopted: true, login: String::new(), report, ..self.clone() }
    }

    /// Checks a record of a roster, and returns what this site keeps of it.
    pub(super) fn adopted_by(&self, collection: &str) -> Result<Record, Refusal> {
        if !is_hash(&self.robot) || !is_hash(self.image()) {
            return Err(Refusal::parameter(format!("the id of a robot must be {DIGITS} hex digits")));
        } else if !self.objects.is_empty() {
            ObjectId::parse(&self.objects)?;
        }
        let mut record = Record { collection: collection.to_owned(), ..self.portable() };
        record.report.unix_ms = record.received_unix_ms;
        clean(&mut record.report);
        Ok(record)
    }

    /// Returns the name that all reports of one sync share.
    pub(super) fn name(&self) -> String {
        hash(&format!("{}/{}/{}/{}", self.robot, self.collection, self.objects, self.report.kind))
    }

    /// Returns the key in the system shard.
    pub(super) fn key(&self) -> ObjectKey {
        format!("{FLEET_OBJECT}/{}", self.name()).parse().expect("hex digits are a valid entry name")
    }

    /// Returns the id that all robots with the same secret share.
    pub(super) fn image(&self) -> &str {
        self.image.as_ref().unwrap_or(&self.robot)
    }

    /// Returns the stored size.
    pub(super) fn bytes(&self) -> usize {
        serde_json::to_vec(self).map_or(0, |json| json.len())
    }

    /// Returns whether more than time and progress has changed. Even the revisions of an idle robot advance.
    pub(super) fn differs_from(&self, other: &Record) -> bool {
        let [own, other] = [self, other].map(|record| {
            let it = &record.report;
            let state = (
                record.is_silent,
                record.is_adopted,
                it.lag_ms.is_some(),
                &it.problem,
                it.conflicts,
                it.refused,
                it.extra,
            );
            (
                (start_of(&it.lineage), &record.login),
                &it.name,
                &it.version,
                &it.direction,
                (&it.history, &it.origin),
                &it.refused_keys,
                state,
            )
        });
        own != other
    }
}

/// Returns the part of a lineage that identifies one start of a node.
pub(super) fn start_of(lineage: &str) -> &str {
    lineage.rsplit('.').next().unwrap_or_default()
}

fn is_login(text: &str) -> bool {
    text.len() <= DIGITS && text.bytes().all(|digit| digit.is_ascii_hexdigit())
}

fn is_hash(text: &str) -> bool {
    text.len() == DIGITS && text.bytes().all(|digit| digit.is_ascii_hexdigit())
}

pub(super) fn hash(text: &str) -> String {
    let mut digits = file::Sha256(Sha256::digest(text).into()).to_string();
    digits.truncate(DIGITS);
    digits
}

/// Leaves `pending` complete, because a key that is missing there counts as delivered.
fn clean(report: &mut Report) {
    report.name = one_line(&report.name, NAME_CHARS);
    for word in [
        &mut report.version,
        &mut report.kind,
        &mut report.direction,
        &mut report.history,
        &mut report.origin,
        &mut report.lineage,
    ] {
        *word = one_line(word, WORD_CHARS);
    }
    report.problem = report.problem.as_deref().map(|problem| one_line(problem, MAX_PROBLEM_CHARS));
    report.refused_keys =
        report.refused_keys.iter().take(MAX_KEYS).map(|key| one_line(key, KEY_CHARS)).collect();
}

fn one_line(text: &str, max_chars: usize) -> String {
    text.chars().take(max_chars).map(|letter| if letter.is_control() { ' ' } else { letter }).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const SECRET: &str = "0123456789abcdef0123456789abcdef";

    fn parse(path: &str, report: &Value) -> Result<Record, Code> {
        Record::parse(path, report.to_string().as_bytes(), 0).map_err(|refusal| refusal.code)
    }

    #[test]
    fn invalid_keys_and_reports_are_refused() {
        for path in ["", "*", "twins/**", "twins/r$*", "twins/r7/more", "twins/@r7", "Twins"] {
            assert_eq!(parse(path, &json!({"secret": SECRET})), Err(Code::InvalidKey), "{path}");
        }
        for report in [json!(7), json!({}), json!({"secret": "ab"}), json!({"secret": SECRET, "lag_ms": -1})]
        {
            assert_eq!(parse("twins", &report), Err(Code::InvalidParameter), "{report}");
        }
        let large = json!({"secret": SECRET, "name": "x".repeat(MAX_REPORT_BYTES)});
        assert_eq!(parse("twins", &large), Err(Code::TooLarge));
    }

    #[test]
    fn texts_are_bounded_but_pending_keys_stay() {
        let keys = vec!["k"; 20];
        let report = json!({
            "secret": SECRET, "name": "a\n\u{1b}b", "problem": "é".repeat(500), "kind": "later", "later": 1,
            "refused_keys": keys, "pending": keys,
        });
        let report = parse("twins/r7:", &report).unwrap().report;
        assert_eq!((report.name.as_str(), report.kind.as_str()), ("a  b", "later"));
        assert_eq!(report.problem, Some("é".repeat(MAX_PROBLEM_CHARS)));
        assert_eq!((report.refused_keys.len(), report.pending.len()), (MAX_KEYS, 20));
    }

    #[test]
    fn a_record_does_not_reveal_how_to_replace_it() {
        let record = parse("twins", &json!({"secret": SECRET})).unwrap();
        assert!(!json!(record).to_string().contains(SECRET));
        assert_ne!(parse("twins", &json!({"secret": record.robot})).unwrap().key(), record.key());
    }
}
