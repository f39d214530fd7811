//! The type hash RIHS01: the SHA-256 of a JSON description of the names and types of all fields.

use odgm_shard_protocol::model::file;
use sha2::{Digest, Sha256};

use super::layout::Layout;
use super::msg::{Count, Element, Field, Primitive, TypeName};

/// The details in which generators of the hash differ. Neither affects the bytes of a message.
#[derive(Clone, Copy)]
struct Dialect {
    /// ROS turns `char` into `uint8`, and some other libraries keep it.
    char_as: Primitive,
    /// Some versions of rosidl omit the bound of a sequence.
    has_bounds: bool,
}

/// Returns the hashes that publishers may give a type. The first is that of ROS 2 Jazzy.
pub(super) fn all(layout: &Layout) -> [String; 4] {
    [(Primitive::Uint8, true), (Primitive::Uint8, false), (Primitive::Char, true), (Primitive::Char, false)]
        .map(|(char_as, has_bounds)| Dialect { char_as, has_bounds }.hash(layout))
}

impl Dialect {
    fn hash(self, layout: &Layout) -> String {
        let own = self.message(layout, &layout.root);
        let nested = Vec::from_iter(layout.nested().map(|name| self.message(layout, name))).join(", ");
        let json = format!(r#"{{"type_description": {own}, "referenced_type_descriptions": [{nested}]}}"#);
        format!("RIHS01_{}", file::Sha256(Sha256::digest(json).into()))
    }

    fn message(self, layout: &Layout, name: &TypeName) -> String {
        let mut fields = Vec::from_iter(layout.message(name).fields.iter().map(|field| self.field(field)));
        if fields.is_empty() {
            fields.push(self.field(&Field {
                name: "structure_needs_at_least_one_member".to_owned(),
                element: Element::Primitive(Primitive::Uint8),
                count: Count::One,
            }));
        }
        format!(r#"{{"type_name": "{name}", "fields": [{}]}}"#, fields.join(", "))
    }

    /// The ids are the constants of `type_description_interfaces/msg/FieldType`.
    fn field(self, Field { name, element, count }: &Field) -> String {
        let (id, string_bound) = match *element {
            Element::Message(_) => (1, 0),
            Element::Primitive(Primitive::Char) => (self.char_as as u8, 0),
            Element::Primitive(primitive) => (primitive as u8, 0),
            Element::String(None) => (17, 0),
            Element::WideString(None) => (18, 0),
            Element::String(Some(bound)) => (21, bound),
            Element::WideString(Some(bound)) => (22, bound),
        };
        let (id, bound) = match *count {
            Count::One => (id, 0),
            Count::Fixed(length) => (id + 48, length),
            Count::Sequence(Some(bound)) => (id + 96, if self.has_bounds { bound } else { 0 }),
            Count::Sequence(None) => (id + 144, 0),
        };
        let nested = if let Element::Message(name) = element { name.to_string() } else { String::new() };
        let sizes = format!(r#""capacity": {bound}, "string_capacity": {string_bound}"#);
        format!(
            r#"{{"name": "{name}", "type": {{"type_id": {id}, {sizes}, "nested_type_name": "{nested}"}}}}"#
        )
    }
}
