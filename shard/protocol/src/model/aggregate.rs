//! Evaluates a filter on the values of a list, and aggregates the numbers in those that match.

use std::fmt;

use odgm_storage_base::IndexValue;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;

use super::fields::{self, Pointer};
use super::filter::Filter;
use crate::object::Value;

/// The result of an aggregate.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Number {
    /// An exact integer. A sum may need more than 64 bits.
    Integer(i128),
    /// A finite float.
    Float(f64),
}

// A float is never NaN.
impl Eq for Number {}

impl Number {
    /// Returns the nearest float.
    pub fn as_f64(self) -> f64 {
        match self {
            Number::Integer(integer) => integer as f64,
            Number::Float(float) => float,
        }
    }

    fn of(json: &serde_json::Value) -> Option<Self> {
        let number = json.as_number()?;
        number.as_i128().map(Number::Integer).or_else(|| number.as_f64().map(Number::Float))
    }

    /// Parses a JSON number without the rounding errors of the JSON parser.
    pub(crate) fn parse(json: &str) -> Option<Self> {
        let float = || json.parse().ok().filter(|float: &f64| float.is_finite()).map(Number::Float);
        json.parse().ok().map(Number::Integer).or_else(float)
    }

    /// Returns the form in which numbers compare by their exact values.
    pub(crate) fn sortable(self) -> Option<IndexValue> {
        match self {
            Number::Integer(integer) => match (i64::try_from(integer), u64::try_from(integer)) {
                (Ok(integer), _) => Some(integer.into()),
                (_, Ok(integer)) => Some(integer.into()),
                _ => IndexValue::of_f64(self.as_f64()),
            },
            Number::Float(float) => IndexValue::of_f64(float),
        }
    }
}

/// Displays the number as JSON.
impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Number::Integer(integer) => integer.fmt(f),
            Number::Float(float) => serde_json::Value::from(*float).fmt(f),
        }
    }
}

impl Serialize for Number {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Number::Integer(integer) => serializer.serialize_i128(*integer),
            Number::Float(float) => serializer.serialize_f64(*float),
        }
    }
}

impl<'de> Deserialize<'de> for Number {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let json = Box::<RawValue>::deserialize(deserializer)?;
        Number::parse(json.get()).ok_or_else(|| serde::de::Error::custom("expected a number"))
    }
}

/// The fields that a list aggregates.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Aggregates {
    /// `sum`.
    pub sum: Option<Pointer>,
    /// `min`.
    pub min: Option<Pointer>,
    /// `max`.
    pub max: Option<Pointer>,
}

impl Aggregates {
    /// Returns whether nothing is aggregated.
    pub fn is_empty(&self) -> bool {
        self.parameters().next().is_none()
    }

    /// Returns the name and pointer of each requested aggregate.
    pub fn parameters(&self) -> impl Iterator<Item = (&'static str, &Pointer)> {
        let all = [("sum", &self.sum), ("min", &self.min), ("max", &self.max)];
        all.into_iter().filter_map(|(name, pointer)| Some((name, pointer.as_ref()?)))
    }
}

/// The numbers that one key, or one page, contributes to the sum, the minimum and the maximum.
pub type Terms = [Option<Number>; 3];

/// A running sum, minimum and maximum.
#[derive(Debug, Clone, Default)]
pub struct Accumulator {
    integers: i128,
    /// The sum of the floats and its rounding error (Neumaier's summation), once there is a float.
    floats: Option<(f64, f64)>,
    min: Option<Number>,
    max: Option<Number>,
}

impl Accumulator {
    /// Adds the numbers of a key or a page.
    pub fn add(&mut self, [sum, min, max]: Terms) {
        match sum {
            Some(Number::Integer(integer)) => self.integers = self.integers.saturating_add(integer),
            Some(Number::Float(float)) => {
                self.floats = Some(add_float(self.floats.unwrap_or_default(), float))
            }
            None => {}
        }
        self.min = self.min.into_iter().chain(min).min_by_key(|number| number.sortable());
        self.max = self.max.into_iter().chain(max).max_by_key(|number| number.sortable());
    }

    /// Returns the sum, the minimum and the maximum. The sum is `None` if it overflowed a float.
    pub fn result(&self) -> Terms {
        let sum = match self.floats.map(|floats| add_float(floats, self.integers as f64)) {
            None => Some(Number::Integer(self.integers)),
            Some((sum, error)) => (sum + error).is_finite().then_some(Number::Float(sum + error)),
        };
        [sum, self.min, self.max]
    }
}

fn add_float((sum, error): (f64, f64), term: f64) -> (f64, f64) {
    let next = sum + term;
    (next, error + if sum.abs() >= term.abs() { (sum - next) + term } else { (term - next) + sum })
}

/// Evaluates a filter and the fields of aggregates with one pass over each value.
#[derive(Debug)]
pub struct Evaluator<'a> {
    filter: &'a Filter,
    aggregates: &'a Aggregates,
    /// The pointers of the conditions, followed by those of the aggregates.
    pointers: Vec<&'a Pointer>,
}

impl<'a> Evaluator<'a> {
    /// Creates an evaluator.
    pub fn new(filter: &'a Filter, aggregates: &'a Aggregates) -> Self {
        let conditions = filter.conditions().iter().map(|condition| condition.pointer());
        let pointers = conditions.chain(aggregates.parameters().map(|(_, pointer)| pointer)).collect();
        Evaluator { filter, aggregates, pointers }
    }

    /// Returns the numbers to aggregate if the value meets all conditions.
    pub fn evaluate(&self, value: &Value) -> Option<Terms> {
        if value.encoding == Value::NONE_ENCODING {
            return self.filter.is_empty().then(Terms::default);
        }
        let fields = fields::read(&self.pointers, &value.payload);
        let mut fields = fields.iter().map(Option::as_ref);
        if !self.filter.conditions().iter().all(|condition| condition.holds(fields.next().flatten())) {
            return None;
        }
        let Aggregates { sum, min, max } = self.aggregates;
        Some([sum, min, max].map(|pointer| pointer.as_ref().and_then(|_| Number::of(fields.next()??))))
    }
}
