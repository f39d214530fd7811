//! A message type with all types that it contains, and their concatenated text (`ros2msg` in MCAP).

use std::collections::BTreeMap;

use super::msg::{DefinitionError, Element, Message, TypeName};

/// Maximum size of the concatenated text.
const MAX_BYTES: usize = 64 << 10;
/// Maximum nesting of types, which bounds the recursion of the decoder.
const MAX_DEPTH: usize = 32;

/// Returns the `.msg` text of a type.
pub(super) type Source<'a> = &'a mut dyn FnMut(&TypeName) -> Result<String, DefinitionError>;

/// Has each type that a field names, and no cycle.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) root: TypeName,
    /// Each type with the depth of its nesting.
    types: BTreeMap<TypeName, (Message, usize)>,
    pub(super) text: String,
}

impl Layout {
    pub(super) fn collect(root: &TypeName, source: Source<'_>) -> Result<Self, DefinitionError> {
        let mut layout = Layout { root: root.clone(), types: BTreeMap::new(), text: String::new() };
        layout.add(root, &mut Vec::new(), source)?;
        Ok(layout)
    }

    /// Parses a concatenated text.
    pub(super) fn parse(root: &TypeName, text: &str) -> Result<Self, DefinitionError> {
        check_size(text)?;
        let mut sections = BTreeMap::from([(root.clone(), String::new())]);
        let mut current = root.clone();
        for line in text.lines().map(str::trim).filter(|line| !line.starts_with("===")) {
            let Some(name) = line.strip_prefix("MSG:") else {
                sections.entry(current.clone()).or_default().extend([line, "\n"]);
                continue;
            };
            current = name.trim().parse()?;
            if sections.insert(current.clone(), String::new()).is_some() {
                return Err(DefinitionError(format!("{current} is defined twice")));
            }
        }
        Self::collect(root, &mut |name| {
            sections.remove(name).ok_or_else(|| DefinitionError(format!("the definition lacks {name}")))
        })
    }

    /// `name` must be the root, or the type of a field.
    pub(super) fn message(&self, name: &TypeName) -> &Message {
        &self.types[name].0
    }

    /// Iterates over the types other than the root, in the order of their names.
    pub(super) fn nested(&self) -> impl Iterator<Item = &TypeName> {
        self.types.keys().filter(|name| **name != self.root)
    }

    /// Adds a type that is nested in the types `outer`, and returns its own depth.
    fn add(
        &mut self,
        name: &TypeName,
        outer: &mut Vec<TypeName>,
        source: Source<'_>,
    ) -> Result<usize, DefinitionError> {
        if outer.contains(name) {
            return Err(DefinitionError(format!("{name} contains itself")));
        }
        let known = self.types.get(name).map(|(_, depth)| *depth);
        if outer.len() + known.unwrap_or(1) > MAX_DEPTH {
            return Err(DefinitionError(format!("types are nested more than {MAX_DEPTH} levels deep")));
        }
        if let Some(depth) = known {
            return Ok(depth);
        }
        let message = Message::parse(name, &source(name)?)?;
        if !outer.is_empty() {
            self.text += &format!("{}\nMSG: {}/{}\n", "=".repeat(80), name.package, name.name);
        }
        self.text += &message.text;
        check_size(&self.text)?;
        outer.push(name.clone());
        let mut depth = 1;
        for field in &message.fields {
            if let Element::Message(inner) = &field.element {
                depth = depth.max(1 + self.add(inner, outer, source)?);
            }
        }
        outer.pop();
        self.types.insert(name.clone(), (message, depth));
        Ok(depth)
    }
}

fn check_size(text: &str) -> Result<(), DefinitionError> {
    match text.len() {
        0..=MAX_BYTES => Ok(()),
        _ => Err(DefinitionError(format!("the definition exceeds the limit of {MAX_BYTES} bytes"))),
    }
}
