//! Fetches and caches the metadata of collections, to find the partition of an object.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use odgm_shard_protocol::object::{CollectionName, ObjectId, Partition};
use odgm_shard_protocol::protocol::{Code, parameters};
use odgm_transport::KeyExpr;
use odgm_transport::session::{Call, Sample};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::ask::{Question, Repeats};
use super::known_captures::Described;
use super::{CollectionMeta, GridClient, Identity, Result, wire};

/// The fields of `@meta` that do not describe the collection.
#[derive(Deserialize)]
struct Remembers {
    /// How long request ids are remembered. Nodes of the first version do not report it.
    rid_window_ms: Option<u64>,
    #[serde(default)]
    formats: u32,
    #[serde(default, deserialize_with = "crate::lenient::structs")]
    capture: Vec<Described>,
}

#[derive(Deserialize)]
#[serde(bound = "T: DeserializeOwned")]
struct Captures<T> {
    collection: String,
    #[serde(default, deserialize_with = "crate::lenient::structs")]
    capture: Vec<T>,
}

/// Moves the ROS types into their captures. `@meta` has them apart, for the clients of version 0.3.
fn with_ros_types(answer: Sample) -> Result<Sample> {
    let mut meta: serde_json::Map<String, Value> = wire::json(&answer)?;
    let Some(types) = meta.remove("ros_types") else { return Ok(answer) };
    let earlier = meta.remove("earlier_ros_types").unwrap_or_default();
    for capture in meta.get_mut("capture").and_then(Value::as_array_mut).into_iter().flatten() {
        for (field, all) in [("ros_type", &types), ("earlier_ros_types", &earlier)] {
            if let Some(own) = capture["keys"].as_str().and_then(|keys| all.get(keys)) {
                capture[field] = own.clone();
            }
        }
    }
    Ok(Sample { payload: Some(Value::Object(meta).to_string().into()), ..answer })
}

impl GridClient {
    /// Fetches the metadata of a collection from the nodes, bypassing the cache.
    ///
    /// # Errors
    /// `NO_COLLECTION` if the collection does not exist.
    pub async fn meta(&self, collection: &CollectionName) -> Result<Arc<CollectionMeta>> {
        Ok(self.remember(collection, wire::json(&self.ask_meta(collection, None).await?)?))
    }

    /// Fetches the identity of a collection, and compares the node with an earlier [`Identity::lineage`].
    ///
    /// # Errors
    /// As [`GridClient::meta`].
    pub async fn identity(&self, collection: &CollectionName, lineage: Option<&str>) -> Result<Identity> {
        let answer = match self.ask_meta(collection, lineage).await {
            // Nodes before version 0.3 accept no parameter.
            Err(error) if error.code() == Some(Code::InvalidParameter) => {
                self.ask_meta(collection, None).await?
            }
            answer => answer?,
        };
        self.remember(collection, wire::json(&answer)?);
        wire::json(&with_ros_types(answer)?)
    }

    /// Fetches the descriptions of a collection's captures. Nodes before version 0.3 report none.
    ///
    /// # Errors
    /// As [`GridClient::meta`].
    pub async fn captures<T: DeserializeOwned>(&self, collection: &CollectionName) -> Result<Vec<T>> {
        let answer = self.ask_meta(collection, None).await?;
        self.remember(collection, wire::json(&answer)?);
        Ok(wire::json::<Captures<T>>(&with_ros_types(answer)?)?.capture)
    }

    /// Makes one attempt to fetch the captures of all collections that the login may use.
    ///
    /// # Errors
    /// Fails if the session fails.
    pub async fn all_captures<T: DeserializeOwned>(&self) -> Result<Vec<(CollectionName, Vec<T>)>> {
        let head = format!("{}/@meta/", self.options.keys.root());
        let roles = if self.session.has_login() { self.roles().await } else { None };
        let keys: BTreeSet<String> = match roles {
            Some(roles) => {
                roles.values().flat_map(|role| &role.query).map(|key| key.replace("**", "*")).collect()
            }
            None => [format!("{head}*")].into(),
        };
        let mut all = Vec::new();
        for key in keys.into_iter().filter(|key| key.starts_with(&head)).flat_map(KeyExpr::try_from) {
            let mut replies = self.session.call(Call::new(key, self.options.deadline))?;
            while let Some(Ok(sample)) = replies.next().await {
                let Captures { collection, capture } = wire::json(&with_ros_types(sample)?)?;
                all.extend(
                    CollectionName::parse(&collection).ok().zip((!capture.is_empty()).then_some(capture)),
                );
            }
        }
        Ok(all)
    }

    /// Returns the partition of an object. Queries `@meta` once per collection.
    ///
    /// # Errors
    /// As [`GridClient::meta`].
    pub async fn partition(&self, collection: &CollectionName, object: &ObjectId) -> Result<Partition> {
        Ok(self.recent_meta(collection, Duration::MAX).await?.partition(object))
    }

    /// Returns the number of partitions, at least 1. Queries `@meta` once per collection.
    pub(super) async fn partitions(&self, collection: &CollectionName) -> Result<u32> {
        self.recent_partitions(collection, Duration::MAX).await
    }

    /// Returns the number of partitions as of at most `max_age` ago. A request that names no object cannot
    /// learn from its reply that there are more partitions now.
    pub(super) async fn recent_partitions(
        &self,
        collection: &CollectionName,
        max_age: Duration,
    ) -> Result<u32> {
        Ok(self.recent_meta(collection, max_age).await?.partitions.max(1))
    }

    /// Returns the metadata as of less than `max_age` ago.
    pub(super) async fn recent_meta(
        &self,
        collection: &CollectionName,
        max_age: Duration,
    ) -> Result<Arc<CollectionMeta>> {
        let known = self.lock().get(collection).filter(|(fetched, _)| fetched.elapsed() < max_age).cloned();
        match known {
            Some((_, meta)) => Ok(meta),
            None => Box::pin(self.meta(collection)).await,
        }
    }

    async fn ask_meta(&self, collection: &CollectionName, lineage: Option<&str>) -> Result<Sample> {
        let mut call = self.meta_call(collection, self.options.attempt);
        call.parameters = parameters::join(lineage.map(|lineage| ("lineage", lineage.to_owned())));
        let repeats = Repeats::Harmless;
        let question = Question { call, collection: None, rid: None, changes: false, repeats };
        let answer = self.ask(&question).await?;
        let Remembers { rid_window_ms, formats, capture } = wire::json(&answer)?;
        self.captures.set(collection, &capture);
        self.formats.store(formats, Ordering::Relaxed);
        if let Some(window) = rid_window_ms {
            self.rid_window_ms.store(window, Ordering::Relaxed);
        }
        Ok(answer)
    }
}
