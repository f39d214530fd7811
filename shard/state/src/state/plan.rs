//! Chooses how a filtered list finds its candidates: through an index, or by a scan.
//!
//! Candidates are always in key order and include every match. A cursor therefore does not depend on the
//! plan, and each page may choose another one.

use std::ops::Bound;

use odgm_shard_protocol::object::{ObjectId, ObjectKey};
use odgm_storage::data::DataView;
use odgm_storage::data::index::IndexValue;

use super::Filter;
use super::index::{self, Found, Index, IndexQuery, Progress};
use crate::Result;
use crate::state::{IndexSource, Selection};

/// Bounds of the number of index hits that are sorted in memory. A scan finds the matches of a wider range.
const MIN_SORTED: u64 = 1024;
const MAX_SORTED: u64 = 32_768;
/// Index hits that may be read for each key of a page. Every page reads the whole range again.
const HITS_PER_KEY: u64 = 8;

/// Selected keys that may match, in key order.
pub(super) type Candidates<'a> = Box<dyn Iterator<Item = Result<ObjectKey>> + Send + 'a>;

/// Returns the candidates after `after` for a page of `limit` keys, or `None` if a scan must find them.
pub(super) fn candidates<'a>(
    view: &'a dyn DataView,
    selection: &'a Selection,
    filter: &Filter,
    after: Option<&ObjectKey>,
    limit: Option<u64>,
) -> Result<Option<Candidates<'a>>> {
    if filter.is_empty() || selection.object().is_some() {
        return Ok(None);
    }
    let settings = index::read_settings(view)?;
    let ranges = settings.indexes.iter().filter_map(|index| Range::of(index, selection, filter));
    let ranges: Vec<_> = ranges
        .filter_map(|range| Some(Range { query: settings.numbers.query(&range.query)?, ..range }))
        .collect();
    // The hits of one value are in key order already. With an id prefix, most of them may be unselected.
    let ordered = ranges.iter().find(|range| range.value().is_some() && selection.object_head() == Some(""));
    let mut most =
        limit.unwrap_or(u64::MAX).saturating_mul(HITS_PER_KEY).clamp(MIN_SORTED, MAX_SORTED) as usize;
    let mut fewest = None;
    if ordered.is_none() || ranges.len() > 1 {
        for range in &ranges {
            let hits = range.objects(view, after).take(most + 1).collect::<Result<Vec<_>>>()?;
            if hits.len() <= most {
                most = hits.len();
                fewest = Some((range, hits));
            }
        }
    }
    let (range, objects): (_, Box<dyn Iterator<Item = Result<ObjectId>> + Send>) = match (fewest, ordered) {
        (Some((range, mut hits)), _) => {
            hits.sort_unstable();
            (range, Box::new(hits.into_iter().map(Ok)))
        }
        (None, Some(range)) => (range, Box::new(range.objects(view, after))),
        (None, None) => return Ok(None),
    };
    let (source, after) = (range.source.clone(), after.cloned());
    let is_wanted =
        move |key: &ObjectKey| selection.contains(key) && after.as_ref().is_none_or(|after| key > after);
    let keys = objects.map(move |object| Ok(source.key(&object?)));
    Ok(Some(Box::new(keys.filter(move |key| key.as_ref().map_or(true, &is_wanted)))))
}

/// The part of an index that includes every match of a filter.
struct Range {
    id: u32,
    source: IndexSource,
    query: IndexQuery,
}

impl Range {
    fn of(index: &Index, selection: &Selection, filter: &Filter) -> Option<Self> {
        let source = &index.spec.source;
        let pointer = match source {
            // An index on the empty path omits text that is not JSON, which a filter takes as a string.
            IndexSource::Path(path) if !path.is_empty() && selection.is_only(None) => path.as_str(),
            IndexSource::Entry(name) if selection.is_only(Some(name)) => "",
            _ => return None,
        };
        let conditions =
            filter.conditions().iter().filter(|condition| condition.pointer().as_str() == pointer);
        let (from, to) = conditions.filter_map(|condition| condition.range()).reduce(|one, other| {
            let from = std::cmp::max_by(one.0, other.0, |one, other| value(one).cmp(&value(other)));
            (from, std::cmp::min_by(one.1, other.1, |one, other| value(one).cmp(&value(other))))
        })?;
        let query = IndexQuery { name: index.spec.name.clone(), from, to };
        (index.progress == Progress::Ready).then(|| Range { id: index.id, source: source.clone(), query })
    }

    /// Returns the value of a range that has only one.
    fn value(&self) -> Option<&IndexValue> {
        match (&self.query.from, &self.query.to) {
            (Bound::Included(from), Bound::Included(to)) if from == to => Some(from),
            _ => None,
        }
    }

    /// Iterates over the objects in the range. May omit those up to `after`.
    fn objects<'a>(
        &self,
        view: &'a dyn DataView,
        after: Option<&ObjectKey>,
    ) -> impl Iterator<Item = Result<ObjectId>> + Send + use<'a> {
        let passed = after.filter(|after| self.source.key(&after.object) <= **after);
        let found = |(value, key): (&IndexValue, &ObjectKey)| Found {
            value: value.clone(),
            object: key.object.clone(),
        };
        index::find(view, self.id, self.query.clone(), self.value().zip(passed).map(found))
            .map(|hit| Ok(hit?.object))
    }
}

fn value(bound: &Bound<IndexValue>) -> Option<&IndexValue> {
    match bound {
        Bound::Included(value) | Bound::Excluded(value) => Some(value),
        Bound::Unbounded => None,
    }
}
