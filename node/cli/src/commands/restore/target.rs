//! A collection that a backup is restored into: whether it may be, and how it is closed and opened.

use std::time::{Duration, Instant};

use odgm_node_mirror::roster::{self, Roster};
use odgm_node_mirror::topics;
use odgm_shard_client::copy::{CopyOptions, Reader};
use odgm_shard_client::{ClientError, GridClient};
use odgm_shard_protocol::model::Ancestor;
use odgm_shard_protocol::object::{CollectionName, Partition, Partitioner};
use odgm_shard_protocol::protocol::{Cause, Code, Plane, Refusal};
use odgm_transport::session::Call;
use serde_json::{Value, json};

use crate::backup::{Backup, Header, Settings};
use crate::commands::arguments::Restore;
use crate::commands::backup::tally_of;
use crate::output::{self, Failure};

/// Interval at which the partitions are asked whether they have closed or opened.
const POLL: Duration = Duration::from_millis(20);

/// Returns the options for the requests of a restore, which a closed collection accepts.
pub(super) fn restoring() -> CopyOptions {
    let mut options = CopyOptions::default();
    options.restoring = true;
    options.history = false;
    options
}

/// The state in which a target was found.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Absent,
    /// It exists without objects, for example because the configuration lists it.
    Empty,
    /// It has other objects, and is deleted first.
    Replaced,
    /// An earlier restore from the same backup was interrupted.
    Closed,
    /// It was restored from the same backup, and has not been emptied since.
    Complete,
}

#[derive(Debug)]
pub(super) struct Target {
    pub(super) name: CollectionName,
    /// The name in the backup.
    pub(super) source: String,
    pub(super) description: Settings,
    /// Whether the user chose the number of partitions.
    has_chosen_partitions: bool,
    /// Whether its objects may be deleted.
    pub(super) replaces: bool,
    /// The id of the restore in the collection's record.
    id: String,
}

impl Target {
    /// Returns the collections that the arguments select from a backup.
    pub(super) fn select(header: &Header, arguments: &Restore) -> Result<Vec<Target>, Failure> {
        let names: Vec<&str> = header.collections.iter().map(|collection| &*collection.name).collect();
        if let Some(unknown) = arguments.only.iter().find(|name| !names.contains(&name.as_str())) {
            return Err(Failure::Refused(format!(
                "the backup has no collection {unknown}; it has: {}",
                names.join(", ")
            )));
        }
        let is_selected =
            |name: &str| arguments.only.is_empty() || arguments.only.iter().any(|only| only.as_str() == name);
        let selected: Vec<_> =
            header.collections.iter().filter(|collection| is_selected(&collection.name)).collect();
        if arguments.name.is_some() && selected.len() != 1 {
            return Err(Failure::Usage(format!(
                "--as requires one collection; use --only with one of: {}",
                names.join(", ")
            )));
        }
        let target = |original: &Settings| {
            let source = original.name.clone();
            let mut description = original.clone();
            if let Some(name) = arguments.name.as_ref().filter(|name| name.as_str() != source) {
                // The original collection may still capture the same keys.
                if description.others.remove("capture").is_some() {
                    output::say(&format!("collection {name} does not get the captures of {source}"));
                }
                description.name = name.to_string();
            }
            description.partitions = arguments.partitions.unwrap_or(description.partitions);
            let name = description.validate().map_err(Failure::Usage)?;
            let (id, has_chosen_partitions) =
                (format!("{}-{source}", header.id), arguments.partitions.is_some());
            Ok(Target { name, source, description, has_chosen_partitions, replaces: arguments.replace, id })
        };
        selected.into_iter().map(target).collect()
    }

    /// Checks that the collection can be restored without losing data. An existing one keeps its partitions.
    pub(super) async fn inspect(&mut self, client: &GridClient, backup: &Backup) -> Result<State, Failure> {
        let existing = match client.admin(&self.path(), None, &[], None).await {
            Err(error) if error.code() == Some(Code::NoCollection) => return Ok(State::Absent),
            existing => existing?,
        };
        let (spec, restore) = (&mut self.description, &existing["restore"]);
        let wanted_partitions = spec.partitions;
        spec.partitions =
            existing["partitions"].as_u64().and_then(|count| count.try_into().ok()).unwrap_or(1);
        let (is_ours, is_closed) = (restore["source"] == self.id, restore["complete"] == false);
        let has_objects = !is_closed && self.has_objects(client, CopyOptions::default()).await?;
        if is_ours && !is_closed && (has_objects || tally_of(&backup.sections, &self.source).keys == 0) {
            return Ok(State::Complete);
        } else if has_objects && self.replaces {
            self.description.partitions = wanted_partitions;
            return Ok(State::Replaced);
        }
        let spec = &self.description;
        if existing["replication"] != spec.replication {
            return Err(self.exists("with another kind of replication"));
        }
        if let Some(partition_by) = spec.others.get("partition_by")
            && existing["partition_by"].is_null()
        {
            output::say(&format!(
                "collection {} exists, and does not get partition_by {partition_by}",
                self.name
            ));
        }
        if spec.partitions != wanted_partitions {
            if self.has_chosen_partitions {
                return Err(self.exists("with another number of partitions"));
            }
            output::say(&format!(
                "collection {} exists, and keeps its {} partitions",
                self.name, spec.partitions
            ));
        }
        match (is_ours, is_closed) {
            (true, true) => Ok(State::Closed),
            (false, true) => Err(self.exists("and is being restored from another backup")),
            _ if has_objects => Err(self.exists("and has objects")),
            _ => Ok(State::Empty),
        }
    }

    /// Closes the collection to clients, and creates it if necessary.
    pub(super) async fn close(&self, client: &GridClient, state: State) -> Result<(), Failure> {
        if state == State::Replaced {
            client.admin(&self.path(), Some("delete"), &[], None).await?;
            output::say(&format!("deleted collection {}", self.name));
        }
        if state != State::Closed {
            // Limits apply to clients, from `open` on. Older nodes would apply them to the restore too.
            let description = self.description.without(&["limits"]);
            let mut closed = self.administer(client, "restore", Some(&self.id), description).await;
            if let Err(ClientError::Refused(refused)) = &closed
                && let Some(Cause::TooFewNodes { .. }) = refused.cause()
            {
                output::say(&format!(
                    "the cluster has fewer nodes than {} had replicas; using the default",
                    self.name
                ));
                let description = self.description.without(&["limits", "replicas"]);
                closed = self.administer(client, "restore", Some(&self.id), description).await;
            }
            closed?;
        }
        self.await_partitions(client, true).await?;
        // A client may have written between the inspection and now.
        if state == State::Empty && self.has_objects(client, restoring()).await? {
            self.administer(client, "restored", None, json!({})).await?;
            return Err(self.exists("and has objects"));
        }
        self.lift_write_rate(client).await
    }

    /// Lifts the write rate of an existing collection if it is that of the backup, which `open` applies again. Any other
    /// rate was chosen for this cluster, and paces the restore.
    async fn lift_write_rate(&self, client: &GridClient) -> Result<(), Failure> {
        let limits = self.description.others.get("limits");
        let Some(rate) = limits.and_then(|limits| limits["writes_per_second"].as_u64()) else {
            return Ok(());
        };
        if client.admin(&self.path(), None, &[], None).await?["limits"]["writes_per_second"] == rate {
            self.administer(client, "update", None, json!({"limits": {}})).await?;
        }
        Ok(())
    }

    /// Applies the description, and opens the collection to clients.
    pub(super) async fn open(&self, client: &GridClient, backup: &Backup) -> Result<(), Failure> {
        Box::pin(self.adopt(client, backup)).await?;
        // A collection that existed keeps these.
        let update = self.description.without(&["replicas", "storage", "partition_by"]);
        let ancestor = self.ancestor(backup).map(|ancestor| json!(ancestor).to_string());
        let parameters = Vec::from_iter(
            [("id", &*self.id)].into_iter().chain(ancestor.as_deref().map(|json| ("with", json))),
        );
        client.admin(&self.path(), Some("restored"), &parameters, Some(update.to_string().into())).await?;
        self.await_partitions(client, false).await
    }

    /// Restores the marks of ROS topics and the list of robots.
    async fn adopt(&self, client: &GridClient, Backup { header, .. }: &Backup) -> Result<(), ClientError> {
        let or_warn = |adopted: Result<(), ClientError>, part: &str, verb: &str| match adopted {
            Err(error)
                if matches!(error.code(), Some(Code::InvalidParameter | Code::Unsupported | Code::Quota)) =>
            {
                output::say(&format!("warning: {part} of {} {verb} not restored: {error}", self.name));
                Ok(())
            }
            adopted => adopted,
        };
        if let Some(marks) = header.topics.get(&self.source) {
            or_warn(topics::adopt(client, &self.name, marks).await, "the marks of the ROS topics", "were")?;
        }
        // Robots name the collection, so they would not find a copy with another name.
        if let Some(robots) = header.robots.get(&self.source).filter(|_| self.source == self.name.as_str()) {
            let adopted = roster::adopt(client, &self.name, robots, &Roster::new()).await;
            or_warn(adopted, "the list of the robots", "was")?;
        }
        Ok(())
    }

    /// Describes what the backup has of its source, so that syncs can tell its values from later ones.
    fn ancestor(&self, Backup { header, sections, .. }: &Backup) -> Option<Ancestor> {
        let source = header.sources.get(&self.source).filter(|_| header.lost.is_empty())?;
        let mut sections =
            Vec::from_iter(sections.iter().filter(|section| section.collection == self.source));
        sections.sort_by_key(|section| section.partition);
        let partitioner =
            self.description.others.get("partition_by").cloned().map(serde_json::from_value::<Partitioner>);
        Some(Ancestor {
            origin: source.origin.clone(),
            incarnation: source.incarnation.clone(),
            hash: partitioner.transpose().ok()?.unwrap_or_default().hash(),
            revisions: sections.iter().map(|section| section.revision).collect(),
        })
    }

    async fn administer(
        &self,
        client: &GridClient,
        op: &str,
        id: Option<&str>,
        body: Value,
    ) -> Result<Value, ClientError> {
        let parameters = Vec::from_iter(id.map(|id| ("id", id)));
        client.admin(&self.path(), Some(op), &parameters, Some(body.to_string().into())).await
    }

    /// Waits until every partition is closed, or open. The nodes learn of the change shortly after the reply.
    async fn await_partitions(&self, client: &GridClient, is_closed: bool) -> Result<(), Failure> {
        let (started, options) = (Instant::now(), client.options());
        for partition in (0..self.description.partitions).map(Partition) {
            let key = options
                .keys
                .matching(Plane::Data, &self.name, partition, "*")
                .map_err(ClientError::Refused)?;
            let call = Call { parameters: "count=1".to_owned(), ..Call::new(key, options.attempt) };
            loop {
                let reply = client.session().call(call.clone()).map_err(ClientError::from)?.next().await;
                let error = reply.and_then(Result::err);
                let last = error.as_ref().and_then(Refusal::decode);
                let has_arrived = match &last {
                    Some(refused) => is_closed && refused.facts.contains_key("restoring"),
                    None => {
                        !is_closed
                            && error.is_some_and(|end| {
                                end.encoding == odgm_shard_protocol::protocol::refusal::JSON
                            })
                    }
                };
                if has_arrived {
                    break;
                }
                if started.elapsed() > CopyOptions::default().max_outage {
                    return Err(ClientError::Unknown { waited: started.elapsed(), last, rid: None }.into());
                }
                tokio::time::sleep(POLL).await;
            }
        }
        Ok(())
    }

    async fn has_objects(&self, client: &GridClient, options: CopyOptions) -> Result<bool, Failure> {
        for partition in (0..self.description.partitions).map(Partition) {
            let tally = Reader::new(client, &self.name, partition, "**", options).next_tally().await?;
            if tally.is_some_and(|tally| tally.keys > 0) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn path(&self) -> String {
        format!("collections/{}", self.name)
    }

    pub(super) fn exists(&self, how: &str) -> Failure {
        let message = format!(
            "collection {} exists {how}; delete it, or restore with --only and --as, or with --replace if it has objects",
            self.name
        );
        ClientError::Refused(Refusal::new(Code::Exists, message)).into()
    }
}
