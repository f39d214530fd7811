//! Client requests to a shard, parsed once and completely.
//!
//! Nothing is silently ignored: unknown input is rejected.

use std::num::NonZeroU32;
use std::ops::Bound;
use std::time::Duration;

use odgm_storage_base::IndexValue;
use odgm_transport::time_window::TimeWindow;

pub use super::command::{Body, CommandRequest, MAX_RID_BYTES, command, plain};
use super::cursor;
pub use super::encode::{Encoded, encode_command};
use super::keys::{DataQuery, Keys, Plane, ShardAddress};
use super::parameters::{self, ParameterParser, hex_16};
use super::refusal::{Code, Refusal};
use crate::model::series::Thinning;
use crate::model::{Aggregates, Filter, IndexQuery, NameRange, Pointer, Selection, scalar};
use crate::object::ObjectKey;

/// Maximum `limit` of a list with `indexed=1`, which bounds the size of its END record.
pub const MAX_INDEXED_KEYS: u64 = 1000;

/// How fresh a read must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// The read sees everything acknowledged before it began.
    Linearizable,
    /// The read sees the local state of the replica.
    Local,
}

/// The parameters of a read.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReadParameters {
    /// `cons`; `None` selects the strongest level that the collection offers.
    pub consistency: Option<Consistency>,
    /// `limit`: the maximum number of keys per partition.
    pub limit: Option<u64>,
    /// `cursor`: only keys after this one.
    pub after: Option<ObjectKey>,
    /// `index`, with `eq`, `ge` and `lt`: only keys of the objects that the index matches, in index order.
    pub find: Option<Find>,
    /// `indexed=1`: the END record has the indexed value of each key.
    pub indexed: bool,
    /// `where`: only keys whose values meet these conditions.
    pub filter: Filter,
    /// `sum`, `min` and `max`.
    pub aggregates: Aggregates,
    /// `pack=1`: many keys per reply, in pages of bounded size.
    pub packed: bool,
    /// `tally=1`: only the END record, with the counts and the digest of the keys.
    pub tally: bool,
    /// `view`: the pages of a packed list share one view.
    pub view: Option<HeldView>,
    /// `restoring=1`: the read belongs to a restore.
    pub restoring: bool,
    /// `keys=1`: no payloads.
    pub keys_only: bool,
    /// `count=1`: only the END record.
    pub count_only: bool,
    /// `end=1`: terminate with an END record.
    pub end: bool,
    /// `missing=empty`: send no reply instead of `NOT_FOUND`.
    pub missing_empty: bool,
    /// `timeout`.
    pub timeout: Option<Duration>,
    /// `incarnation`: the required incarnation.
    pub incarnation: Option<[u8; 16]>,
}

/// The view of a packed list that the serving replica holds between its pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeldView {
    /// Takes a view and holds it.
    New,
    /// Continues in the view with this id.
    Id([u8; 16]),
}

/// An index lookup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Find {
    /// The index and the range of values.
    pub query: IndexQuery,
    /// `cursor`: only matches after this value and key; replaces [`ReadParameters::after`].
    pub after: Option<(IndexValue, ObjectKey)>,
}

/// A read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReadRequest {
    /// The target of the read.
    pub query: DataQuery,
    /// The parameters of the read.
    pub parameters: ReadParameters,
}

/// Parses a read on the data or near plane. Returns `None` if another partition replies; this shard must then
/// not reply.
///
/// # Errors
/// Returns a refusal that states what is invalid and what is allowed.
pub fn read(
    keys: &Keys,
    plane: Plane,
    shard: &ShardAddress,
    key: &str,
    parameters: &str,
) -> Result<Option<ReadRequest>, Refusal> {
    let Some(query) = keys.data_query(plane, key, shard)? else { return Ok(None) };
    let mut parser = ParameterParser::new(parameters)?;
    let parameters = read_parameters(&mut parser)?;
    let query = narrowed(query, &mut parser)?;
    let partition_by = parser.text("partition_by").unwrap_or_default();
    parser.finish("a read")?;
    let has_cursor = parameters.after.is_some() || parameters.find.iter().any(|find| find.after.is_some());
    let names_partition = keys.names_partition(plane, key, shard);
    if !names_partition && (has_cursor || parameters.incarnation.is_some()) {
        return Err(Refusal::parameter("cursor and incarnation need a concrete partition"));
    }
    if partition_by != keys.partitioner().to_string() {
        // An earlier client would take WRONG_PARTITION for a repartition, and retry without end.
        let is_misdirected = matches!(&query, DataQuery::Wildcard(selection) if names_partition && keys.check_owner(selection, shard).is_err());
        // A mirror of an earlier version would compare the view with the wrong partition of its target.
        if is_misdirected || parameters.view.is_some() || !partition_by.is_empty() {
            return Err(Refusal::parameter(format!(
                "the collection has partition_by \"{}\", which this list must repeat; upgrade the client",
                keys.partitioner()
            )));
        }
    }
    if plane == Plane::Near {
        if !names_partition {
            return Err(Refusal::key("a near read needs a concrete partition"));
        }
        if parameters.consistency == Some(Consistency::Linearizable) {
            return Err(Refusal::new(Code::Unsupported, "a near read is local, never linearizable"));
        }
    }
    if matches!(query, DataQuery::Concrete(_)) && (has_cursor || parameters.find.is_some()) {
        return Err(Refusal::parameter("cursor and index need a key with wildcards"));
    }
    let fits_end = parameters.limit.is_some_and(|limit| limit <= MAX_INDEXED_KEYS);
    if parameters.indexed && !(fits_end && parameters.find.is_some()) {
        return Err(Refusal::parameter(format!(
            "indexed requires index, and a limit of at most {MAX_INDEXED_KEYS}"
        )));
    }
    let is_plain_list = matches!(query, DataQuery::Wildcard(_))
        && (parameters.find.is_none() && parameters.filter.is_empty() && parameters.aggregates.is_empty())
        && !parameters.count_only;
    let is_of_samples = matches!(&query, DataQuery::Wildcard(selection) if selection.is_of_samples());
    if is_of_samples && (!is_plain_list || parameters.packed || parameters.tally) {
        return Err(Refusal::parameter(
            "last and step cannot be combined with pack, tally, index, where, count or an aggregate",
        ));
    }
    if let DataQuery::Wildcard(selection) = &query {
        let is_bulk = parameters.packed || parameters.tally;
        if selection.is_reversed() && (is_bulk || is_of_samples || parameters.find.is_some()) {
            return Err(Refusal::parameter(
                "reverse cannot be combined with index, last, step, pack or tally",
            ));
        } else if selection.page_bytes().is_some() && (is_bulk || !parameters.end) {
            return Err(Refusal::parameter("bytes needs end=1, and neither pack nor tally"));
        }
    }
    if parameters.packed && !is_plain_list {
        return Err(Refusal::parameter(
            "pack needs a key with wildcards, and no index, where, count or aggregate",
        ));
    }
    if parameters.tally && (parameters.packed || !is_plain_list) {
        return Err(Refusal::parameter(
            "tally needs a key with wildcards, and no pack, index, where, count or aggregate",
        ));
    }
    if parameters.view.is_some() && !(parameters.packed && names_partition && plane == Plane::Data) {
        return Err(Refusal::parameter(
            "view needs pack and a concrete partition, and is not for near reads",
        ));
    }
    Ok(Some(ReadRequest { query, parameters }))
}

/// The cluster format from which all nodes accept `bytes` in a list.
pub const PAGE_BYTES_FORMATS: u32 = 8;
/// What a key counts towards `bytes`, in addition to its payload and attachment.
pub const KEY_BYTES: usize = 512;

/// Applies the parameters that select keys by their names.
fn narrowed(query: DataQuery, parser: &mut ParameterParser) -> Result<DataQuery, Refusal> {
    let bound = |text: &str| {
        ((1..=255).contains(&text.len()) && !text.contains(char::is_control)).then(|| text.to_owned())
    };
    let allowed = "1 to 255 bytes without control characters";
    let range = NameRange {
        start: parser.parsed("start", allowed, bound)?,
        stop: parser.parsed("stop", allowed, bound)?,
    };
    let thinning = parse_thinning(parser)?;
    let last: Option<NonZeroU32> =
        parser.parsed("last", "a decimal number from 1 to 4294967295", |text| text.parse().ok())?;
    if (thinning.is_some() || last.is_some())
        && !matches!(&query, DataQuery::Wildcard(selection) if selection.object().is_some())
    {
        return Err(Refusal::parameter("last or step needs the entries of one object: OBJECT/*"));
    }
    let (is_reversed, page_bytes) = (parser.flag("reverse")?, parser.positive("bytes")?);
    match query {
        DataQuery::Wildcard(selection) => {
            let selection =
                selection.within(range).thinned(thinning).with_last(last).with_page_bytes(page_bytes);
            Ok(DataQuery::Wildcard(if is_reversed { selection.reversed() } else { selection }))
        }
        concrete if range.is_unbounded() => Ok(concrete),
        DataQuery::Concrete(_) => Err(Refusal::parameter("start and stop need a key with wildcards")),
    }
}

/// Parses `step` and `of`, and ignores all other parameters.
///
/// # Errors
/// Returns a refusal that states what is allowed.
pub fn thinning(parameters: &str) -> Result<Option<Thinning>, Refusal> {
    let own = parameters.split(';').filter(|pair| matches!(pair.split('=').next(), Some("step" | "of")));
    parse_thinning(&mut ParameterParser::new(&Vec::from_iter(own).join(";"))?)
}

fn parse_thinning(parser: &mut ParameterParser) -> Result<Option<Thinning>, Refusal> {
    match (parser.duration("step")?, parser.parsed("of", Pointer::SYNTAX, Pointer::parse)?) {
        (None, Some(_)) => Err(Refusal::parameter("of requires step")),
        (step, of) => Ok(step.map(|step| Thinning { step, of })),
    }
}

fn read_parameters(parser: &mut ParameterParser) -> Result<ReadParameters, Refusal> {
    let consistency = parser.parsed("cons", "linearizable or local", |text| match text {
        "linearizable" => Some(Consistency::Linearizable),
        "local" => Some(Consistency::Local),
        _ => None,
    })?;
    let query = index_query(parser)?;
    let allowed = "the next value of an END record";
    let (after, find) = match query {
        None => (parser.parsed("cursor", allowed, cursor::decode)?, None),
        Some(query) => {
            let after = parser.parsed("cursor", allowed, cursor::decode_hit)?;
            (None, Some(Find { query, after }))
        }
    };
    let filter = parser.text("where").map_or_else(
        || Ok(Filter::default()),
        |given| {
            let is_text = !given.trim_start().starts_with(['[', '{']) && given.contains(['=', '<', '>']);
            if is_text { Filter::from_text(&given) } else { given.parse() }
        },
    );
    let filter =
        filter.map_err(|problem| Refusal::parameter(format!("invalid parameter where: {problem}")))?;
    let [sum, min, max] =
        ["sum", "min", "max"].map(|name| parser.parsed(name, Pointer::SYNTAX, Pointer::parse));
    Ok(ReadParameters {
        filter,
        aggregates: Aggregates { sum: sum?, min: min?, max: max? },
        indexed: parser.flag("indexed")?,
        packed: parser.flag("pack")?,
        tally: parser.flag("tally")?,
        view: parser.parsed("view", "new, or the view of an END record", |text| match text {
            "new" => Some(HeldView::New),
            id => hex_16(id).map(HeldView::Id),
        })?,
        restoring: parser.flag("restoring")?,
        after,
        find,
        consistency,
        limit: parser.positive("limit")?,
        keys_only: parser.flag("keys")?,
        count_only: parser.flag("count")?,
        end: parser.flag("end")?,
        missing_empty: parser.parsed("missing", "empty", |text| (text == "empty").then_some(()))?.is_some(),
        timeout: parser.timeout()?,
        incarnation: parser.parsed("incarnation", "32 hex digits", hex_16)?,
    })
}

fn index_query(parser: &mut ParameterParser) -> Result<Option<IndexQuery>, Refusal> {
    let name = parser.text("index");
    let [eq, ge, lt] = ["eq", "ge", "lt"].map(|bound| parser.text(bound).map(|text| scalar(&text)));
    let bounds = match (eq, ge, lt) {
        (None, None, None) => None,
        (Some(eq), None, None) => Some((Bound::Included(eq.clone()), Bound::Included(eq))),
        (None, ge, lt) => {
            // "Less than 30" does not include null and false, though they sort before all numbers.
            let least = IndexValue::of_f64(f64::MIN).filter(|least| lt.as_ref().is_some_and(|lt| lt > least));
            let from = ge.or(least).map_or(Bound::Unbounded, Bound::Included);
            Some((from, lt.map_or(Bound::Unbounded, Bound::Excluded)))
        }
        (Some(_), ..) => return Err(Refusal::parameter("eq cannot be combined with ge or lt")),
    };
    match (name, bounds) {
        (None, None) => Ok(None),
        (None, Some(_)) => Err(Refusal::parameter("eq, ge and lt need an index")),
        (Some(_), None) => Err(Refusal::parameter("index requires eq, or at least one of ge and lt")),
        (Some(name), Some((from, to))) => Ok(Some(IndexQuery { name, from, to })),
    }
}

/// A replay of the retained changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplayRequest {
    /// The keys whose changes are replayed.
    pub selection: Selection,
    /// `from`: the first revision; `None` selects the oldest retained revision.
    pub from: Option<u64>,
    /// `from=now`: start after the last revision, so that only the END record is sent.
    pub from_now: bool,
    /// `limit`: the maximum number of changes.
    pub limit: Option<u64>,
    /// `pack=1`: multiple changes per reply.
    pub packed: bool,
    /// `end=1`: terminate with an END record.
    pub end: bool,
    /// `timeout`.
    pub timeout: Option<Duration>,
    /// `incarnation`: the required incarnation.
    pub incarnation: Option<[u8; 16]>,
}

/// Parses a query on the event plane, which replays the history. Returns `None` if another partition replies;
/// this shard must then not reply.
///
/// # Errors
/// Returns a refusal that states what is invalid and what is allowed.
pub fn replay(
    keys: &Keys,
    shard: &ShardAddress,
    key: &str,
    parameters: &str,
) -> Result<Option<ReplayRequest>, Refusal> {
    let Some(query) = keys.data_query(Plane::Event, key, shard)? else { return Ok(None) };
    let mut parser = ParameterParser::new(parameters)?;
    let allowed = "now, or a decimal number from 0 to 18446744073709551615";
    let from = parser.parsed("from", allowed, |text| match text {
        "now" => Some(None),
        revision => revision.parse().ok().filter(|_| !revision.starts_with('+')).map(Some),
    })?;
    let (from_now, from) = (from == Some(None), from.flatten());
    let limit = parser.positive("limit")?;
    let packed = parser.flag("pack")?;
    let end = parser.flag("end")?;
    let timeout = parser.timeout()?;
    let incarnation = parser.parsed("incarnation", "32 hex digits", hex_16)?;
    let keys_only = parser.flag("keys")?;
    let previous = parser.flag("previous")?;
    parser.finish("a replay")?;
    let needs_partition = from.is_some() || incarnation.is_some();
    if needs_partition && !keys.names_partition(Plane::Event, key, shard) {
        return Err(Refusal::parameter("from and incarnation need a concrete partition"));
    }
    let selection = match query {
        DataQuery::Concrete(key) => Selection::key(&key),
        DataQuery::Wildcard(selection) => selection,
    };
    if incarnation.is_none() && keys.names_partition(Plane::Event, key, shard) {
        keys.check_owner(&selection, shard)?;
    }
    let selection = if keys_only { selection.without_payloads() } else { selection };
    let selection = if previous { selection.of_previous() } else { selection };
    Ok(Some(ReplayRequest { selection, from, from_now, limit, packed, end, timeout, incarnation }))
}

/// A query from a zenoh-ext advanced subscriber for events that it may have missed.
#[derive(Debug, Clone, PartialEq)]
pub struct CacheRequest {
    /// The keys whose changes are requested.
    pub selection: Selection,
    /// `_max`: the maximum number of changes per key; the newest are returned.
    pub max: Option<u64>,
    /// `_time`: only changes committed within this window.
    pub window: Option<TimeWindow>,
}

/// Parses a query for a publisher's cache, which is served from the history; `now` is NTP64. Returns `None`
/// if the query requests nothing from this partition. Parameters that zenoh may add are ignored.
pub fn cache(
    keys: &Keys,
    shard: &ShardAddress,
    key: &str,
    parameters: &str,
    now: u64,
) -> Option<CacheRequest> {
    let (key, _) = key.split_once("/@adv/")?;
    let selection = match keys.data_query(Plane::Event, key, shard).ok()?? {
        DataQuery::Concrete(key) => Selection::key(&key),
        DataQuery::Wildcard(selection) => selection,
    };
    let mut given = parameters::pairs(parameters).ok()?;
    // Sequence numbers apply to publishers that number their samples; our samples carry commit times instead.
    if given.contains_key("_sn") {
        return None;
    }
    let max = given.remove("_max").map(|max| max.parse()).transpose().ok()?;
    let window = match given.remove("_time") {
        Some(text) => Some(TimeWindow::parse(&text, now)?),
        None => None,
    };
    Some(CacheRequest { selection, max, window })
}
