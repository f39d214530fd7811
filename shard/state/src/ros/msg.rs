//! The syntax of one `.msg` file.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use super::key::is_topic_chunk as is_name;

/// Why a definition is unusable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct DefinitionError(pub String);

/// The name of a message type.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeName {
    /// Such as `sensor_msgs`.
    pub package: String,
    /// Such as `BatteryState`.
    pub name: String,
}

impl FromStr for TypeName {
    type Err = DefinitionError;

    fn from_str(text: &str) -> Result<Self, DefinitionError> {
        match text.splitn(4, '/').collect::<Vec<_>>()[..] {
            [package, name] | [package, "msg", name]
                if is_name(package) && is_name(name) && name.starts_with(char::is_uppercase) =>
            {
                Ok(TypeName { package: package.to_owned(), name: name.to_owned() })
            }
            _ => Err(DefinitionError("expected a message type such as sensor_msgs/msg/BatteryState".into())),
        }
    }
}

impl fmt::Display for TypeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/msg/{}", self.package, self.name)
    }
}

/// A type of fixed size. The numbers are its id in `type_description_interfaces/msg/FieldType`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Primitive {
    Int8 = 2,
    Uint8 = 3,
    Int16 = 4,
    Uint16 = 5,
    Int32 = 6,
    Uint32 = 7,
    Int64 = 8,
    Uint64 = 9,
    Float32 = 10,
    Float64 = 11,
    Char = 13,
    Bool = 15,
    Byte = 16,
}

impl Primitive {
    fn parse(text: &str) -> Option<Self> {
        Some(match text {
            "int8" => Self::Int8,
            "uint8" => Self::Uint8,
            "int16" => Self::Int16,
            "uint16" => Self::Uint16,
            "int32" => Self::Int32,
            "uint32" => Self::Uint32,
            "int64" => Self::Int64,
            "uint64" => Self::Uint64,
            "float32" => Self::Float32,
            "float64" => Self::Float64,
            "char" => Self::Char,
            "bool" => Self::Bool,
            "byte" => Self::Byte,
            _ => return None,
        })
    }

    pub(super) fn bytes(self) -> usize {
        match self {
            Self::Int8 | Self::Uint8 | Self::Char | Self::Bool | Self::Byte => 1,
            Self::Int16 | Self::Uint16 => 2,
            Self::Int32 | Self::Uint32 | Self::Float32 => 4,
            Self::Int64 | Self::Uint64 | Self::Float64 => 8,
        }
    }
}

/// The type of a field, or of the elements of an array. Strings may have a bound.
#[derive(Debug)]
pub(super) enum Element {
    Primitive(Primitive),
    String(Option<usize>),
    WideString(Option<usize>),
    Message(TypeName),
}

/// How many elements a field has. No length or bound is 0.
#[derive(Debug, Clone, Copy)]
pub(super) enum Count {
    One,
    Fixed(usize),
    Sequence(Option<usize>),
}

#[derive(Debug)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) element: Element,
    pub(super) count: Count,
}

#[derive(Debug, Default)]
pub(super) struct Message {
    pub(super) fields: Vec<Field>,
    /// The fields and constants, without comments and default values.
    pub(super) text: String,
}

impl Message {
    pub(super) fn parse(own: &TypeName, text: &str) -> Result<Self, DefinitionError> {
        let (mut message, mut names) = (Message::default(), BTreeSet::new());
        for (number, line) in (1_usize..).zip(text.lines().flat_map(|line| line.split('\r'))) {
            // As in ROS, a comment may also begin inside quotes.
            let line = line.split('#').next().unwrap_or_default().trim();
            if line.is_empty() {
                continue;
            }
            let invalid = |problem: &str| {
                let start = &line[..line.floor_char_boundary(80)];
                DefinitionError(format!("{own}, line {number}: {problem}: {start:?}"))
            };
            let (kind, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
            let rest = rest.trim_start();
            let end = rest.find(|next: char| next == '=' || next.is_whitespace());
            let (name, value) = rest.split_at(end.unwrap_or(rest.len()));
            if !is_name(name) {
                return Err(invalid("expected a type and a name"));
            }
            let (element, count) = field_type(own, kind).ok_or_else(|| invalid("invalid type"))?;
            if let Some(constant) = value.trim_start().strip_prefix('=') {
                message.text += &format!("{kind} {name}={}\n", constant.trim_start());
                continue;
            }
            if !value.is_empty() && !is_default(&element, count, value.trim_start()) {
                return Err(invalid("unexpected text after the name"));
            }
            if !names.insert(name) {
                return Err(invalid("the field is defined twice"));
            }
            message.text += &format!("{} {name}\n", kind.replace("/msg/", "/"));
            message.fields.push(Field { name: name.to_owned(), element, count });
        }
        Ok(message)
    }
}

/// Returns whether a text has the form of a default value, and so hides no further field.
fn is_default(element: &Element, count: Count, text: &str) -> bool {
    match (element, count) {
        (Element::Message(_), _) => false,
        (Element::Primitive(_), Count::One) => {
            !text.contains(|next: char| next.is_whitespace() || next == '[')
        }
        (_, Count::One) => true,
        _ => text.starts_with('['),
    }
}

fn field_type(own: &TypeName, text: &str) -> Option<(Element, Count)> {
    let length = |text: &str| text.parse::<u32>().ok().filter(|length| *length > 0).map(|it| it as usize);
    let (text, count) = match text.strip_suffix(']').and_then(|text| text.split_once('[')) {
        None => (text, Count::One),
        Some((text, "")) => (text, Count::Sequence(None)),
        Some((text, size)) => match size.strip_prefix("<=") {
            Some(bound) => (text, Count::Sequence(Some(length(bound)?))),
            None => (text, Count::Fixed(length(size)?)),
        },
    };
    let element = match (text, text.split_once("<="), Primitive::parse(text)) {
        (.., Some(primitive)) => Element::Primitive(primitive),
        ("string", ..) => Element::String(None),
        ("wstring", ..) => Element::WideString(None),
        (_, Some(("string", bound)), _) => Element::String(Some(length(bound)?)),
        (_, Some(("wstring", bound)), _) => Element::WideString(Some(length(bound)?)),
        _ if text.contains('/') => Element::Message(text.parse().ok()?),
        _ => Element::Message(format!("{}/{text}", own.package).parse().ok()?),
    };
    Some((element, count))
}
