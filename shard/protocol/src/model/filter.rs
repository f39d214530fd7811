//! The conditions of a filtered list: their syntax, their limits, and when they hold.

mod text;

use std::fmt;
use std::ops::Bound;
use std::str::FromStr;

use odgm_storage_base::IndexValue;
use serde_json::Value;
use serde_json::value::RawValue;

use super::fields::{self, Pointer};

/// How a field is compared with a value. Values of different JSON types are unequal and have no order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operator {
    /// Equal.
    Eq,
    /// Present and not equal.
    Ne,
    /// Less than.
    Lt,
    /// Less than or equal.
    Le,
    /// Greater than.
    Gt,
    /// Greater than or equal.
    Ge,
}

/// The name of each operator in `where=`.
const NAMES: [(Operator, &str); 6] = [
    (Operator::Eq, "eq"),
    (Operator::Ne, "ne"),
    (Operator::Lt, "lt"),
    (Operator::Le, "le"),
    (Operator::Gt, "gt"),
    (Operator::Ge, "ge"),
];

/// A condition on one field of a value. It never holds if the field is missing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Comparison {
    pointer: Pointer,
    operator: Operator,
    value: IndexValue,
    /// The value as it was written, so that a number keeps its digits on the way to the node.
    json: String,
}

impl Comparison {
    /// Creates a condition. `json` is a JSON scalar.
    ///
    /// # Errors
    /// Returns a message that states what is allowed.
    pub fn new(pointer: &str, operator: Operator, json: &str) -> Result<Self, String> {
        let pointer = Pointer::parse(pointer).ok_or_else(|| format!("expected {}", Pointer::SYNTAX))?;
        let parsed = fields::read_one("", json);
        let value = parsed.as_ref().and_then(IndexValue::of);
        let value = value.ok_or("the value must be a number, a string, true, false or null")?;
        let has_order = parsed.is_some_and(|parsed| parsed.is_number() || parsed.is_string());
        if !has_order && !matches!(operator, Operator::Eq | Operator::Ne) {
            return Err("only numbers and strings have an order".to_owned());
        }
        Ok(Comparison { pointer, operator, value, json: json.to_owned() })
    }

    /// Returns the field that is compared.
    pub fn pointer(&self) -> &Pointer {
        &self.pointer
    }

    pub(super) fn holds(&self, field: Option<&Value>) -> bool {
        let Some(field) = field else { return false };
        let field = IndexValue::of(field).filter(|field| field.has_type_of(&self.value));
        let Some(order) = field.map(|field| field.cmp(&self.value)) else {
            return self.operator == Operator::Ne;
        };
        match self.operator {
            Operator::Eq => order.is_eq(),
            Operator::Ne => order.is_ne(),
            Operator::Lt => order.is_lt(),
            Operator::Le => order.is_le(),
            Operator::Gt => order.is_gt(),
            Operator::Ge => order.is_ge(),
        }
    }

    /// Returns the range of index values that includes every match. A range of strings has none, because it
    /// may contain strings that are too long to be indexed.
    pub fn range(&self) -> Option<(Bound<IndexValue>, Bound<IndexValue>)> {
        let (least, greatest) = (IndexValue::of_f64(f64::MIN)?, IndexValue::of_f64(f64::MAX)?);
        let value = self.value.clone();
        match self.operator {
            Operator::Eq => Some((Bound::Included(value.clone()), Bound::Included(value))),
            Operator::Ne => None,
            _ if !value.has_type_of(&least) => None,
            Operator::Lt => Some((Bound::Included(least), Bound::Excluded(value))),
            Operator::Le => Some((Bound::Included(least), Bound::Included(value))),
            Operator::Gt => Some((Bound::Excluded(value), Bound::Included(greatest))),
            Operator::Ge => Some((Bound::Included(value), Bound::Included(greatest))),
        }
    }
}

/// Conditions that must all hold. Parses from and displays as the JSON of `where=`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Filter(Vec<Comparison>);

impl Filter {
    /// Maximum number of conditions.
    pub const MAX_CONDITIONS: usize = 16;
    /// Maximum size of the JSON. Every value in a condition is therefore small enough to be indexed.
    pub const MAX_BYTES: usize = super::index_query::MAX_INDEXED_BYTES;

    /// Adds a condition.
    ///
    /// # Errors
    /// Returns a message that states the exceeded limit.
    pub fn and(mut self, condition: Comparison) -> Result<Self, String> {
        if self.0.len() == Self::MAX_CONDITIONS {
            return Err(format!("too many conditions, the limit is {}", Self::MAX_CONDITIONS));
        }
        self.0.push(condition);
        check_size(&self.to_string()).map(|()| self)
    }

    /// Returns whether there are no conditions, so that every key matches.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the conditions, all of which must hold.
    pub fn conditions(&self) -> &[Comparison] {
        &self.0
    }
}

fn check_size(json: &str) -> Result<(), String> {
    match json.len() {
        0..=Filter::MAX_BYTES => Ok(()),
        bytes => Err(format!("the conditions have {bytes} bytes, the limit is {}", Filter::MAX_BYTES)),
    }
}

impl FromStr for Filter {
    type Err = String;

    fn from_str(json: &str) -> Result<Self, String> {
        check_size(json)?;
        let conditions: Vec<(String, String, &RawValue)> = serde_json::from_str(json).map_err(|error| {
            format!(r#"expected a JSON list of [pointer, operator, value], such as [["/battery","lt",20]]: {error}"#)
        })?;
        let mut filter = Filter::default();
        for (number, (pointer, name, value)) in (1..).zip(conditions) {
            let operator = NAMES.iter().find(|(_, known)| *known == name);
            let condition = match operator {
                Some((operator, _)) => Comparison::new(&pointer, *operator, value.get()),
                None => {
                    Err(format!("the operator must be one of {}", NAMES.map(|(_, name)| name).join(", ")))
                }
            };
            filter = filter.and(condition.map_err(|problem| format!("condition {number}: {problem}"))?)?;
        }
        Ok(filter)
    }
}

impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let condition = |Comparison { pointer, operator, json, .. }: &Comparison| {
            let name = NAMES.iter().find(|(known, _)| known == operator).map_or("", |(_, name)| name);
            format!("[{},\"{name}\",{json}]", Value::from(pointer.as_str()))
        };
        write!(f, "[{}]", self.0.iter().map(condition).collect::<Vec<_>>().join(","))
    }
}
