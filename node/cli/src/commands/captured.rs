//! The own names of captured keys in arguments: `COLLECTION/NAME`, or only the name if it begins with the collection.
//! A ROS topic is `COLLECTION/TOPIC`.

use odgm_node_daemon::topics::Topic;
use odgm_shard_client::{ClientError, Consistency, GridClient};
use odgm_shard_protocol::model::file::chunk_hash;
use odgm_shard_protocol::model::series::time_of;
use odgm_shard_protocol::model::{ClaimEntry, Condition, Selection};
use odgm_shard_protocol::object::{CollectionName, ObjectKey};
use odgm_shard_protocol::protocol::Code;
use odgm_shard_server::cluster::capture::CapturedNames;
use odgm_shard_server::cluster::program::NAMED_SAMPLES;
use serde_json::Value;

use super::arguments::{Command, Fleet, History, KeyArgument, PatternArgument};
use super::messages;
use crate::output::Failure;

/// Replaces the own names in a command by the stored keys. Returns the earlier keys that its writes would hide.
pub(super) async fn resolve(client: &GridClient, command: &mut Command) -> Result<Vec<KeyArgument>, Failure> {
    let mut resolver = Resolver { client, last: None, is_missing: false, hidden: Vec::new() };
    let purpose = match &*command {
        Command::Get(_) | Command::Fleet { .. } => Purpose::Newest,
        Command::History(history) if history.key.key().is_some() => Purpose::History,
        Command::List(list) if list.is_total() || list.start.is_some() || list.stop.is_some() => {
            Purpose::History
        }
        Command::List(_) | Command::Watch(_) | Command::History(_) | Command::Undo(_) => Purpose::AllKeys,
        Command::Delete(_) => Purpose::Delete,
        Command::Increment(_) | Command::Merge(_) => Purpose::Edit,
        Command::Put(put) if !put.if_absent && put.only.condition() == Condition::None => Purpose::Replace,
        _ => Purpose::Write,
    };
    let is_put = matches!(command, Command::Put(_));
    let is_prefix = match &*command {
        Command::List(list) => list.prefix,
        Command::Watch(watch) => watch.prefix,
        Command::Delete(delete) => delete.prefix,
        _ => false,
    };
    let (keys, patterns) = match command {
        Command::Get(get) => (get.keys.iter_mut().collect(), vec![]),
        Command::Put(put) => (vec![&mut put.key], vec![]),
        Command::Increment(increment) => (vec![&mut increment.key], vec![]),
        Command::Touch(touch) => (vec![&mut touch.key], vec![]),
        Command::Merge(merge) => (vec![&mut merge.key], vec![]),
        Command::PutBack(arguments) => (arguments.item.iter_mut().collect(), vec![]),
        Command::History(History { key: pattern, .. }) => match pattern.key() {
            Some(mut key) => {
                resolver.single_key(&mut key, purpose).await?;
                (pattern.pattern, pattern.names) = (Some(key.key.to_string()), key.names);
                return Ok(Vec::new());
            }
            None => (vec![], vec![pattern]),
        },
        Command::Undo(undo) => (vec![], vec![&mut undo.pattern]),
        Command::Fleet { command: Some(Fleet::Wait { key }) } => (vec![key], vec![]),
        Command::Delete(delete) => (vec![], delete.keys.iter_mut().collect()),
        // Bounds refer to stored names.
        Command::List(list) if list.start.is_some() || list.stop.is_some() => {
            resolver.topic_pattern(&mut list.pattern, purpose).await?;
            return list.pattern.check_parts().map(|()| Vec::new()).map_err(Failure::Usage);
        }
        Command::List(list) => (vec![], vec![&mut list.pattern]),
        Command::Watch(watch) => (vec![], vec![&mut watch.pattern]),
        _ => return Ok(Vec::new()),
    };
    for key in keys {
        if let Some((collection, name)) = resolver.find_collection(&key.collection, &key.path).await? {
            key.key = name.parse().unwrap_or_else(|_| key.key.clone());
            (key.collection, key.path) = (collection, name);
        }
        resolver.single_key(key, purpose).await?;
        if is_put || purpose == Purpose::Newest {
            resolver.check_series(key).await?;
        }
    }
    for pattern in patterns {
        if let Some(path) = &pattern.pattern
            && let Some((collection, name)) = resolver.find_collection(&pattern.collection, path).await?
        {
            (pattern.collection, pattern.pattern) = (collection, Some(name));
        }
        if is_prefix {
            resolver.check_prefix(pattern).await?;
        }
        if resolver.topic_pattern(pattern, purpose).await? {
            continue;
        }
        if purpose == Purpose::Delete {
            resolver.check_object(pattern).await?;
        }
        resolver.pattern(pattern).await?;
    }
    let writes = matches!(purpose, Purpose::Replace | Purpose::Write | Purpose::Edit | Purpose::Delete);
    Ok(if writes { resolver.hidden } else { Vec::new() })
}

/// Deletes the earlier keys that [`resolve`] has returned, after the command has succeeded.
pub(super) async fn delete_hidden(client: &GridClient, hidden: Vec<KeyArgument>) -> Result<(), Failure> {
    for KeyArgument { collection, key, .. } in &hidden {
        client.delete(collection, key, None, None).await?;
    }
    Ok(())
}

/// Decides which keys a ROS topic stands for, because each of its types and versions has one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Newest,
    History,
    AllKeys,
    /// A put without a condition.
    Replace,
    Write,
    Edit,
    Delete,
}

struct Resolver<'a> {
    client: &'a GridClient,
    /// The captures of the collection that was named last.
    last: Option<(CollectionName, CapturedNames)>,
    /// Whether that collection does not exist, or the login cannot tell.
    is_missing: bool,
    /// The entries that earlier clients stored under the names of captured keys that have values.
    hidden: Vec<KeyArgument>,
}

impl Resolver<'_> {
    /// Takes an argument that begins with no collection for the own name of a captured key. As in zenoh, an ordinary
    /// capture takes precedence over a series.
    async fn find_collection(
        &mut self,
        first: &CollectionName,
        rest: &str,
    ) -> Result<Option<(CollectionName, String)>, Failure> {
        self.captures(first).await?;
        if !self.is_missing {
            return Ok(None);
        }
        let name = format!("{first}/{rest}");
        let all = match self.client.all_captures().await {
            // The command itself reports the refusal.
            Err(error) if error.code().is_some() => return Ok(None),
            all => all?.into_iter(),
        };
        let capturing = all.filter_map(|(collection, specs)| {
            Some((collection, CapturedNames::new(&specs).matching(&name)?))
        });
        Ok(capturing.min_by_key(|(_, names)| names.is_series()).map(|(collection, _)| (collection, name)))
    }

    /// Fails for the key of a series unless all nodes take it for its samples.
    async fn check_series(&mut self, argument: &KeyArgument) -> Result<(), Failure> {
        let KeyArgument { collection, key, names, .. } = argument;
        let is_series =
            key.entry.is_none() && names.wanted_topic().is_none() && names.retention(key).is_some();
        if is_series && self.client.identity(collection, None).await?.formats < NAMED_SAMPLES {
            return Err(Failure::Usage(format!(
                "{argument} is a series: until the upgrade to 0.5 is finalized, read it with `odgm history`, and add samples with zenoh puts"
            )));
        }
        Ok(())
    }

    async fn single_key(&mut self, key: &mut KeyArgument, purpose: Purpose) -> Result<(), Failure> {
        if !self.topic_key(key, purpose).await? {
            let hidden = self.key(key, purpose).await?;
            self.hidden.extend(hidden.map(|hidden| KeyArgument { key: hidden, ..key.clone() }));
        }
        Ok(())
    }

    /// Returns the captures of a collection. They are narrowed if the path is a ROS topic, and no key with a value.
    async fn names(&mut self, collection: &CollectionName, path: &str) -> Result<CapturedNames, Failure> {
        let all = self.captures(collection).await?.clone();
        Ok(match (all.topic(path), path.parse()) {
            (Some(_), Ok(key)) if self.has_value(collection, &key).await? == Some(true) => all,
            (topic, _) => topic.unwrap_or(all),
        })
    }

    /// Sets the captures of an argument. Returns whether it is a ROS topic, and is thus resolved.
    async fn topic_key(&mut self, argument: &mut KeyArgument, purpose: Purpose) -> Result<bool, Failure> {
        let KeyArgument { collection, key, path, names } = argument;
        **names = self.names(collection, path).await?;
        if names.wanted_topic().is_none() {
            return Ok(false);
        }
        let topic = Box::pin(Topic::find(self.client, collection, names)).await?;
        *key = match purpose {
            Purpose::Edit => {
                return Err(Failure::Usage(format!(
                    "{collection}/{path} is a ROS topic; replace its message with `odgm put`"
                )));
            }
            Purpose::Write | Purpose::Replace => topic.writable().map_err(ClientError::Refused)?,
            Purpose::History => messages::readable(collection, names, &topic)?,
            _ => topic.newest().map_err(ClientError::Refused)?,
        };
        Ok(true)
    }

    /// Like [`Resolver::topic_key`].
    async fn topic_pattern(
        &mut self,
        argument: &mut PatternArgument,
        purpose: Purpose,
    ) -> Result<bool, Failure> {
        let PatternArgument { collection, pattern, captured, names } = argument;
        **names = self.names(collection, pattern.as_deref().unwrap_or_default()).await?;
        let Some(name) = names.wanted_topic() else { return Ok(false) };
        if purpose == Purpose::History && name.contains('*') {
            return Err(Failure::Usage("totals and bounds take one topic, or the whole collection".into()));
        }
        if purpose != Purpose::AllKeys && !name.contains('*') {
            let topic = Box::pin(Topic::find(self.client, collection, names)).await?;
            if purpose == Purpose::History || topic.keys().count() == 1 {
                let key = messages::readable(collection, names, &topic)?;
                let samples = if purpose == Purpose::History && names.is_series() { "/*" } else { "" };
                *pattern = Some(format!("{key}{samples}"));
                return Ok(true);
            }
        }
        *pattern = Some(format!("{}/*/*", &name[1..]));
        *captured = Some((**names).clone());
        Ok(true)
    }

    /// An entry that an earlier client stored under the name stands in for the captured key until that has a value. Returns
    /// such an entry if it is hidden.
    async fn key(
        &mut self,
        argument: &mut KeyArgument,
        purpose: Purpose,
    ) -> Result<Option<ObjectKey>, Failure> {
        let KeyArgument { collection, key, path, .. } = argument;
        let is_valid = key.to_string() == *path;
        let captured = self
            .matching(collection, path)
            .await?
            .and_then(|names| names.stored()?.parse::<ObjectKey>().ok());
        let all = self.captures(collection).await?;
        let is_stored_form = (path.contains('%') && (key.entry.is_none() || all.name_of(key).is_some()))
            || chunk_hash(key).is_some()
            || (all.is_series() && time_of(key).is_some());
        match captured {
            Some(captured) if !is_valid => *key = captured,
            Some(captured) if captured == *key => {}
            // An id, or a stored key, keeps its spelling if it has a value.
            Some(captured) if key.entry.is_none() || is_stored_form || ClaimEntry::of(key).is_some() => {
                let is_own_name = self.has_value(collection, key).await? == Some(false)
                    && (!is_stored_form || self.has_value(collection, &captured).await? == Some(true));
                if is_own_name {
                    *key = captured;
                }
            }
            Some(captured) if self.has_value(collection, key).await? != Some(true) => *key = captured,
            Some(captured)
                if purpose == Purpose::Replace
                    || self.has_value(collection, &captured).await? == Some(true) =>
            {
                return Ok(Some(std::mem::replace(key, captured)));
            }
            None if !is_valid => {
                return Err(Failure::Usage(format!(
                    "{collection}/{path}: a key has at most three parts: collection/object/entry, unless the collection captures it"
                )));
            }
            _ => {}
        }
        Ok(None)
    }

    /// Stored ids escape the `/` of captured keys with `%`, so such a prefix could select keys that do not begin with it.
    async fn check_prefix(&mut self, argument: &PatternArgument) -> Result<(), Failure> {
        let has_escape = argument.pattern.as_ref().is_some_and(|pattern| pattern.contains('%'));
        if has_escape && *self.captures(&argument.collection).await? != CapturedNames::default() {
            return Err(Failure::Usage(
                "a prefix with % is ambiguous in a collection with captures; use a pattern of stored ids"
                    .into(),
            ));
        }
        Ok(())
    }

    /// Refuses to delete an object with its entries if the argument is also the name of a single captured key.
    async fn check_object(&mut self, argument: &PatternArgument) -> Result<(), Failure> {
        let Some(object) = argument.key().filter(|object| object.key.entry.is_none()) else { return Ok(()) };
        let mut captured = object.clone();
        self.key(&mut captured, Purpose::Delete).await?;
        if captured != object && self.has_value(&captured.collection, &captured.key).await? == Some(true) {
            return Err(Failure::Usage(format!(
                "{object} is ambiguous: delete '{captured}' for that captured key alone, or '{object}/**' for the longer keys too"
            )));
        }
        Ok(())
    }

    /// Returns `None` if the login may not read the key.
    async fn has_value(&self, collection: &CollectionName, key: &ObjectKey) -> Result<Option<bool>, Failure> {
        match self.client.find(collection, key, Consistency::Strongest).await {
            Err(error) if error.code() == Some(Code::Forbidden) => Ok(None),
            found => Ok(Some(found?.is_some())),
        }
    }

    async fn pattern(&mut self, argument: &mut PatternArgument) -> Result<(), Failure> {
        // A single part keeps naming objects with all their entries.
        let Some(path) = argument.pattern.clone().filter(|path| path.contains('/')) else { return Ok(()) };
        if let Some(mut key) = argument.key() {
            let hidden = self.key(&mut key, Purpose::AllKeys).await?;
            self.hidden.extend(hidden.map(|hidden| KeyArgument { key: hidden, ..key.clone() }));
            argument.pattern = Some(key.key.to_string());
            return Ok(());
        }
        let checked = argument.check_parts();
        let entry = path.split_once('/').and_then(|(_, entry)| format!("any/{entry}").parse().ok());
        if checked.is_ok() && (path.contains('%') || entry.as_ref().and_then(ClaimEntry::of).is_some()) {
            return Ok(());
        }
        argument.captured = self.matching(&argument.collection, &path).await?;
        if argument.captured.is_some() { Ok(()) } else { checked.map_err(Failure::Usage) }
    }

    async fn captures(&mut self, collection: &CollectionName) -> Result<&CapturedNames, Failure> {
        if self.last.as_ref().is_none_or(|(last, _)| last != collection) {
            let specs = self.client.captures(collection).await;
            self.is_missing = specs
                .as_ref()
                .is_err_and(|error| matches!(error.code(), Some(Code::NoCollection | Code::Forbidden)));
            let specs = match specs {
                // The command itself reports the refusal.
                Err(error) if error.code().is_some() => Vec::new(),
                specs => specs?,
            };
            self.last = Some((collection.clone(), CapturedNames::new(&specs)));
        }
        Ok(&self.last.as_ref().expect("the captures were just fetched").1)
    }

    async fn matching(
        &mut self,
        collection: &CollectionName,
        path: &str,
    ) -> Result<Option<CapturedNames>, Failure> {
        let names = self.captures(collection).await?;
        let after_collection = || {
            names.matching(path).filter(|_| {
                path.split_once('/')
                    .is_some_and(|(first, _)| !first.contains('*') && first != collection.as_str())
            })
        };
        Ok(after_collection().or_else(|| names.matching(&format!("{collection}/{path}"))))
    }
}

impl PatternArgument {
    /// Returns the pattern to request. [`PatternArgument::selects`] decides on each of its keys.
    pub(super) fn requested(&self, stored: String) -> String {
        self.captured.as_ref().and_then(CapturedNames::stored).unwrap_or(stored)
    }

    pub(super) fn selects(&self, key: &ObjectKey) -> bool {
        let (Some(names), Some(pattern)) = (&self.captured, &self.pattern) else { return true };
        names.name_of(key).is_some() || Selection::new([pattern.split('/').collect()]).contains(key)
    }

    /// Adds the own name of a key to its JSON.
    pub(super) fn named(&self, key: &ObjectKey, shown: Value) -> Value {
        let typed = self.names.has_types().then_some(&*self.names);
        self.captured.as_ref().or(typed).into_iter().fold(shown, |shown, names| names.named(key, shown))
    }

    /// Replaces a stored key in a line by its own name, or by its ROS topic and `suffix`.
    pub(super) fn renamed(&self, key: &ObjectKey, suffix: &str, mut line: Vec<u8>) -> Vec<u8> {
        if self.captured.is_none() || self.names.wanted_topic().is_some() {
            return messages::renamed(&self.names, (&self.collection, key), suffix, line);
        }
        let name = self.captured.as_ref().and_then(|names| names.name_of(key));
        if let Some(name) = name.filter(|name| !name.contains(char::is_control))
            && let stored = format!("{}/{key}", self.collection)
            && let Some(at) = line.windows(stored.len()).position(|text| text == stored.as_bytes())
        {
            let path = name.strip_prefix(&format!("{}/", self.collection)).unwrap_or(&name);
            line.splice(at..at + stored.len(), format!("{}/{path}", self.collection).into_bytes());
        }
        line
    }
}
