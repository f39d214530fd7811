//! The path of a request as a key, and its query string as parameters.

use std::collections::BTreeMap;

use axum::http::Uri;
use odgm_shard_protocol::model::NameRange;
use odgm_shard_protocol::object::{CollectionName, ObjectId, ObjectKey, Partition};
use odgm_shard_protocol::protocol::parameters::percent_decode;
use odgm_shard_protocol::protocol::{Code, Keys, PartitionChunk, Plane, Refusal, parameters};
use odgm_shard_server::cluster::ClusterMap;
use odgm_shard_server::cluster::capture::CapturedNames;
use odgm_shard_server::runtime::{Runtime, TokioRuntime};
use odgm_transport::KeyExpr;
use odgm_transport::time_window::TimeWindow;

use super::error::{HttpError, Result};

/// The decoded parameters of a request.
pub(super) type Parameters = BTreeMap<String, String>;

/// The parameter that selects captured keys by their own names.
const CAPTURED: &str = "captured";
/// The parameter that selects the samples of a series.
const TIME: &str = "_time";
/// The suffix of the partition that selects an array. Of a request, only the path is the same in all generated clients.
const ARRAY: &str = ".json";

/// What a path addresses.
#[derive(Debug)]
pub(super) enum Target {
    Objects(Objects),
    Meta(KeyExpr<'static>),
    Admin(KeyExpr<'static>),
}

/// Keys of one collection.
#[derive(Debug, Clone)]
pub(super) struct Objects {
    pub(super) plane: Plane,
    pub(super) collection: CollectionName,
    /// `None` for `*`.
    pub(super) partition: Option<Partition>,
    /// The chunks after the partition; empty for a command on the partition itself.
    pub(super) pattern: String,
    /// The captured keys of the collection. If they are narrowed, `pattern` may match others too.
    pub(super) captured: CapturedNames,
    /// Where clients before version 0.5 stored the key, if it was given by its own name.
    pub(super) earlier: Option<ObjectKey>,
    /// The number of further types and versions of a ROS topic, which `pattern` omits.
    pub(super) other_keys: usize,
    /// Whether the partition has the suffix `.json`, which asks for a list as one JSON array.
    pub(super) is_array: bool,
    /// Whether the partition is `all`, which asks for one list or total instead of one for each partition.
    pub(super) is_whole: bool,
}

impl Target {
    /// Returns `None` if the path is not below the root. The path is split before it is decoded, so an escaped
    /// character is never syntax (RFC 3986, 2.2). Takes the parameter `key`, which replaces the end of the path for
    /// the ids `.` and `..`, because a URL cannot have them as segments.
    pub(super) fn parse(keys: &Keys, uri: &Uri, parameters: &mut Parameters) -> Result<Option<Target>> {
        let mut segments = uri.path().split('/').skip(1);
        if !keys
            .root()
            .split('/')
            .all(|chunk| segments.next().and_then(percent_decode).is_some_and(|it| it == chunk))
        {
            return Ok(None);
        }
        let Some(first) = segments.next().map(decode).transpose()? else { return Ok(None) };
        let plane = match first.as_str() {
            "@admin" => return Ok(Some(Target::Admin(keys.admin(&[&chunks(segments)?])?))),
            "@meta" => return Ok(Some(Target::Meta(keys.meta(&collection(&chunks(segments)?)?)))),
            "@cmd" => Plane::Command,
            "@ev" => Plane::Event,
            "@near" => Plane::Near,
            _ => Plane::Data,
        };
        let mut next = || decode(segments.next().unwrap_or_default());
        let collection = collection(&if plane == Plane::Data { first } else { next()? })?;
        // No number contains `*`, so here it is a wildcard even if it is escaped.
        let (partition, mut pattern) = (next()?, chunks(segments)?);
        let is_array = partition.ends_with(ARRAY);
        let partition = partition.strip_suffix(ARRAY).unwrap_or(&partition).to_owned();
        if let Some(key) = parameters.remove("key") {
            if !pattern.is_empty() || partition == "**" {
                return Err(invalid("with the parameter key, the path must end after the partition"));
            }
            pattern = key;
        }
        let is_whole = partition == "all";
        let partition = match partition.as_str() {
            "**" if pattern.is_empty() => {
                pattern = partition;
                None
            }
            "*" | "all" => None,
            number => Some(Partition(number.parse().map_err(|_| invalid(SHAPE))?)),
        };
        Ok(Some(Target::Objects(Objects {
            plane,
            collection,
            partition,
            pattern,
            captured: CapturedNames::default(),
            earlier: None,
            other_keys: 0,
            is_array,
            is_whole,
        })))
    }

    /// Parses a path that is the own name of captured keys. Returns `None` if no collection captures any of them.
    pub(super) fn captured(
        map: &ClusterMap,
        uri: &Uri,
        parameters: &mut Parameters,
    ) -> Result<Option<Target>> {
        let Ok(name) = chunks(uri.path().split('/').skip(1)) else { return Ok(None) };
        let is_key = map
            .collections
            .values()
            .any(|it| CapturedNames::new(&it.record.capture).matching(&name).is_some());
        let of_kind = |is_series: bool| {
            Vec::from_iter(map.collections.iter().filter(|(collection, it)| {
                let names = CapturedNames::new(&it.record.capture);
                let found = if is_key { names.matching(&name) } else { topic(&names, collection, &name) };
                names.is_series() == is_series && found.is_some()
            }))
        };
        let is_past = asks_for_past(parameters);
        let mut capturing = Some(of_kind(is_past))
            .filter(|found| !found.is_empty())
            .unwrap_or_else(|| of_kind(!is_past))
            .into_iter();
        let Some((collection, _)) = capturing.next() else { return Ok(None) };
        if capturing.next().is_some() {
            return Err(invalid("the keys belong to several collections"));
        }
        let objects = Objects {
            plane: Plane::Data,
            collection: collection.clone(),
            partition: None,
            pattern: "**".to_owned(),
            captured: CapturedNames::default(),
            earlier: None,
            other_keys: 0,
            is_array: false,
            is_whole: false,
        };
        parameters.insert(CAPTURED.to_owned(), name);
        Ok(Some(Target::Objects(objects)))
    }
}

/// Removes a flag that the shards do not know.
pub(super) fn take_flag(parameters: &mut Parameters, name: &str) -> Result<bool> {
    match parameters.remove(name).as_deref() {
        Some("1") => Ok(true),
        None | Some("0") => Ok(false),
        Some(_) => Err(HttpError::new(Code::InvalidParameter, format!("{name} must be 1 or 0"))),
    }
}

pub(super) fn asks_for_past(parameters: &Parameters) -> bool {
    [TIME, "step", "last"].into_iter().any(|name| parameters.contains_key(name))
}

/// Narrows captured keys to a ROS topic, which may follow its collection as on the command line.
fn topic(names: &CapturedNames, collection: &CollectionName, name: &str) -> Option<CapturedNames> {
    name.strip_prefix(&format!("{collection}/"))
        .and_then(|name| names.topic(name))
        .or_else(|| names.topic(name))
}

fn decode(segment: &str) -> Result<String> {
    percent_decode(segment).ok_or_else(|| invalid("the path is not percent-encoded UTF-8"))
}

/// Decodes segments that are names or wildcards, and joins them as the chunks of a key.
fn chunks<'a>(segments: impl Iterator<Item = &'a str>) -> Result<String> {
    let chunk = |segment: &str| {
        let (name, count) = (decode(segment)?, |text: &str| text.matches(['/', '*', '$']).count());
        match count(&name) == count(segment) {
            true => Ok(name),
            false => Err(invalid(
                "a name must not contain / * $; as separators and wildcards, they must not be escaped",
            )),
        }
    };
    Ok(segments.map(chunk).collect::<Result<Vec<_>>>()?.join("/"))
}

const SHAPE: &str =
    "the collection must be followed by a partition number or *, and an object: /odgm/default/*/alice";

impl Objects {
    /// Looks up the captures of the collection, and takes the parameter that selects their keys.
    pub(super) fn select_captured(&mut self, map: &ClusterMap, parameters: &mut Parameters) -> Result<()> {
        self.captured = map
            .collections
            .get(&self.collection)
            .map(|it| CapturedNames::new(&it.record.capture))
            .unwrap_or_default();
        let Some(name) = parameters.remove(CAPTURED) else { return Ok(()) };
        if self.pattern != "**" {
            return Err(invalid("with the parameter captured, the path must end in **"));
        }
        self.earlier = self.captured.earlier_key(&self.collection, &name);
        let named = self.captured.matching(&name).or_else(|| topic(&self.captured, &self.collection, &name));
        self.captured = named.ok_or_else(|| invalid("the collection captures no such key"))?;
        self.pattern = self.captured.stored().ok_or_else(|| invalid("the key is too long to be captured"))?;
        // The changes of a series are those of its samples.
        if self.plane == Plane::Event && self.captured.is_series() && !self.pattern.contains(['*', '/']) {
            self.pattern.push_str("/*");
        }
        Ok(())
    }

    /// Takes the parameter `raw`, with which a read returns ROS messages as they are stored.
    pub(super) fn select_raw(&mut self, parameters: &mut Parameters) -> Result<()> {
        if take_flag(parameters, "raw")? {
            self.captured.remove_types();
        }
        Ok(())
    }

    /// Turns a read of one key of a series into the list of its samples.
    pub(super) fn select_samples(&mut self, parameters: &mut Parameters) -> Result<()> {
        let wrong = |message| HttpError::new(Code::InvalidParameter, message);
        if let Some(last) = parameters.get("last").filter(|_| self.captured.is_series()).cloned() {
            parameters.entry("limit".to_owned()).or_insert(last);
            if !self.has_wildcard() {
                parameters.entry(TIME.to_owned()).or_insert_with(|| "[..]".to_owned());
            }
        }
        let Some(time) = parameters.remove(TIME) else {
            let is_own_name = self.captured.is_series()
                && self.captured.is_narrowed()
                && !self.pattern.contains(['*', '/']);
            if is_own_name && parameters.contains_key("end") {
                // Only a list with wildcards includes an object without a value.
                self.pattern.push_str("$*");
            }
            return Ok(());
        };
        let Some(object) = self.object().filter(|_| self.captured.is_series()) else {
            return Err(HttpError::new(Code::Unsupported, "over HTTP, _time reads one key of a series"));
        };
        let window = TimeWindow::parse(&time, TokioRuntime::wall_clock());
        let window = window.ok_or_else(|| wrong("_time must be a zenoh time range such as [now(-1h)..]"))?;
        for (name, bound) in NameRange::of_times(window.times()).parameters() {
            if parameters.insert(name.to_owned(), bound.to_owned()).is_some() {
                return Err(wrong("_time cannot be combined with start or stop"));
            }
        }
        self.pattern = format!("{object}/*");
        Ok(())
    }

    /// Returns the key that a zenoh client would use for the same request.
    pub(super) fn key(&self, keys: &Keys) -> Result<KeyExpr<'static>> {
        let chunk = self.partition.map_or(PartitionChunk::Any, PartitionChunk::Concrete);
        match (self.pattern.as_str(), self.plane, self.partition) {
            ("", Plane::Command, Some(partition)) => {
                Ok(keys.partition(self.plane, &self.collection, partition))
            }
            ("", Plane::Command, None) => Err(invalid("a transaction or claim needs a partition number")),
            ("", ..) => Err(invalid(SHAPE)),
            (pattern, ..) => Ok(keys.matching(self.plane, &self.collection, chunk, pattern)?),
        }
    }

    /// Returns the same request for the earlier key.
    pub(super) fn of_earlier(&self) -> Option<Objects> {
        Some(Objects { pattern: self.earlier.as_ref()?.to_string(), earlier: None, ..self.clone() })
    }

    pub(super) fn has_wildcard(&self) -> bool {
        self.pattern.contains('*')
    }

    /// Returns the object, if all keys belong to one.
    pub(super) fn object(&self) -> Option<ObjectId> {
        ObjectId::parse(self.pattern.split('/').next()?).ok()
    }
}

/// Parses a query string. Pairs are separated by `&` or `;`, and `+` is a space, as in HTML forms.
pub(super) fn parse_parameters(uri: &Uri) -> Result<Parameters> {
    Ok(parameters::pairs(&uri.query().unwrap_or_default().replace('&', ";").replace('+', "%20"))?)
}

fn collection(name: &str) -> Result<CollectionName> {
    if name.contains('*') {
        return Err(invalid("a request over HTTP must name its collection"));
    }
    Ok(CollectionName::parse(name).map_err(Refusal::from)?)
}

fn invalid(message: &str) -> HttpError {
    HttpError::new(Code::InvalidKey, message)
}
