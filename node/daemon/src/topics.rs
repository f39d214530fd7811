//! ROS topics for the HTTP port and the command line: finds the key of a topic, and shows its messages as JSON.

use odgm_shard_client::{ClientError, Consistency, Found, GridClient, Listed, Selected};
use odgm_shard_protocol::model::series;
use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_shard_protocol::protocol::refusal::JSON;
use odgm_shard_protocol::protocol::{Code, Refusal};
use odgm_shard_server::cluster::capture::CapturedNames;
use odgm_shard_server::ros::{self, Decoder};
use serde_json::Value;

/// Maximum size of the JSON of one message.
pub const MAX_JSON_BYTES: usize = 64 << 20;
/// Maximum number of types and versions of one topic.
const MAX_KEYS: usize = 64;

/// One topic of a collection. Each type and version that was published on it has its own key.
#[derive(Debug)]
pub struct Topic {
    name: String,
    names: CapturedNames,
    /// The newest message of each key, without its value, newest first.
    newest: Vec<Listed>,
    /// Whether the newest sample of a series is outdated.
    is_withdrawn: bool,
}

impl Topic {
    /// Looks up the stored keys. `names` is the result of [`CapturedNames::topic`].
    ///
    /// # Errors
    /// Fails if the keys cannot be listed.
    pub async fn find(
        client: &GridClient,
        collection: &CollectionName,
        names: &CapturedNames,
    ) -> Result<Self, ClientError> {
        let keys = |pattern| Selected {
            collection: collection.clone(),
            pattern,
            partition: None,
            values: false,
            consistency: Consistency::Strongest,
            page: 500,
            find: None,
        };
        let name = names.wanted_topic().unwrap_or_default().to_owned();
        let mut lister = client.list(keys(names.without_samples()));
        let mut newest = Vec::new();
        while let Some(page) = lister.next_page().await? {
            for listed in page.objects.into_iter().filter(|listed| names.selects(&listed.key)) {
                if newest.len() == MAX_KEYS {
                    let message = format!("topic {name} has more than {MAX_KEYS} types; use a full key");
                    return Err(ClientError::Refused(Refusal::new(Code::InvalidKey, message)));
                } else if names.is_series() {
                    let samples =
                        Selected { partition: Some(page.partition), ..keys(format!("{}/*", listed.key)) };
                    let last = client.list(samples).last(1).next_page().await?;
                    newest.extend(last.and_then(|mut page| page.objects.pop()));
                } else {
                    newest.push(listed);
                }
            }
        }
        newest.sort_by_key(|listed| std::cmp::Reverse(listed.found.timestamp.map(|at| at.time)));
        let mut is_withdrawn = false;
        if let Some(ObjectKey { object, entry: Some(sample) }) =
            newest.first().filter(|_| names.is_series()).map(|it| &it.key)
        {
            let marker =
                client.find(collection, &series::withdrawal_key(object), Consistency::Strongest).await?;
            is_withdrawn = marker.is_some_and(|marker| marker.value == sample.as_str());
        }
        Ok(Topic { name, names: names.clone(), newest, is_withdrawn })
    }

    /// Iterates over the stored keys, the most recently written first. Those of a series are objects.
    pub fn keys(&self) -> impl Iterator<Item = ObjectKey> {
        self.newest.iter().map(|Listed { key, .. }| ObjectKey {
            object: key.object.clone(),
            entry: key.entry.clone().filter(|_| !self.names.is_series()),
        })
    }

    /// Returns the key of the newest message of any type, so that an older one never passes as current.
    ///
    /// # Errors
    /// `NOT_FOUND` if there is none.
    pub fn newest(&self) -> Result<ObjectKey, Refusal> {
        if self.is_withdrawn {
            let message =
                format!("topic {} has no current message, because its newest was dropped", self.name);
            return Err(Refusal::new(Code::NotFound, message));
        }
        self.newest.first().map(|listed| listed.key.clone()).ok_or_else(|| self.empty())
    }

    /// Returns the key whose history is read: if possible, one that can be decoded.
    ///
    /// # Errors
    /// `NOT_FOUND` if the key is unknown.
    pub fn readable(&self) -> Result<ObjectKey, Refusal> {
        let stored = self.keys().min_by_key(|key| self.check(key).is_err());
        stored.or_else(|| self.names.topic_key()).ok_or_else(|| self.empty())
    }

    /// Returns the key on which subscribers expect a new message.
    ///
    /// # Errors
    /// Fails if that key is unknown or ambiguous.
    pub fn writable(&self) -> Result<ObjectKey, Refusal> {
        let refuse = |cause: &str| Refusal::new(Code::InvalidKey, format!("topic {} {cause}", self.name));
        match self.newest.as_slice() {
            _ if self.names.is_series() => Err(refuse("is a series; publish its messages with ROS")),
            [] => self.names.topic_key().ok_or_else(|| {
                refuse("has no message yet, so its type is unknown; set it with `odgm collection update --ros-type`")
            }),
            [only] => Ok(only.key.clone()),
            _ => Err(refuse("has messages of several types or versions; use a full key, or delete the topic first")),
        }
    }

    fn check(&self, key: &ObjectKey) -> Result<(), ros::Mismatch> {
        self.names.decoder(key).map_or(Ok(()), |decoder| decoder.check_key())
    }

    fn empty(&self) -> Refusal {
        Refusal::new(Code::NotFound, format!("topic {} has no message", self.name))
    }
}

/// Checks a value that is put on a key with a ROS type, or on a topic by its name.
///
/// # Errors
/// Fails if subscribers could not read it.
pub fn check_put(names: &CapturedNames, key: &ObjectKey, value: &[u8]) -> Result<(), Refusal> {
    let checked = match names.current_decoder(key) {
        Some(decoder) => decoder.check(value),
        None if names.wanted_topic().is_some() => ros::check_header(value),
        None => Ok(()),
    };
    checked.map_err(|mismatch| Refusal::parameter(format!("nothing was written: {mismatch}")))
}

/// How much JSON a message may become.
#[derive(Debug, Clone, Copy)]
pub enum Extent {
    /// All of it. More than this many bytes are an error.
    Whole(usize),
    /// At most this many bytes of its start.
    Start(usize),
}

impl Extent {
    pub(crate) fn json(self, decoder: &Decoder<'_>, message: &[u8]) -> Result<ros::Json, String> {
        let (Extent::Whole(max_bytes) | Extent::Start(max_bytes)) = self;
        let json = decoder.json(message, max_bytes).map_err(|mismatch| mismatch.to_string())?;
        if matches!(self, Extent::Whole(_)) && !json.is_whole {
            return Err(format!("the JSON of the message exceeds {max_bytes} bytes"));
        }
        Ok(json)
    }
}

/// What decoding did to a value.
#[derive(Debug)]
pub enum Decoded {
    /// The value is no message of a known type.
    Unchanged,
    /// The value is now JSON.
    Message {
        /// The name of its type.
        ros_type: String,
        /// The size of the stored message.
        stored_bytes: usize,
    },
    /// The value is unchanged, for this reason.
    Failed(String),
}

impl Decoded {
    /// Replaces a ROS message by its JSON.
    pub fn replace(names: &CapturedNames, key: &ObjectKey, found: &mut Found, extent: Extent) -> Self {
        let Some(decoder) = names.decoder(key).filter(|_| found.has_value()) else {
            return Decoded::Unchanged;
        };
        match extent.json(&decoder, &found.value) {
            Ok(json) => {
                let stored_bytes = std::mem::replace(&mut found.value, json.text.into()).len();
                found.encoding = JSON.to_owned();
                Decoded::Message { ros_type: decoder.ros_type.name().to_owned(), stored_bytes }
            }
            Err(cause) => Decoded::Failed(cause),
        }
    }

    /// Adds the type or the error to the JSON of a key or event.
    pub fn annotate(self, mut shown: Value) -> Value {
        match self {
            Decoded::Unchanged => {}
            Decoded::Message { ros_type, stored_bytes } => {
                shown["ros_type"] = ros_type.into();
                shown["size"] = stored_bytes.into();
            }
            Decoded::Failed(cause) => shown["decode_error"] = cause.into(),
        }
        shown
    }
}
