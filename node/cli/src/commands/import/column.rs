//! The columns of an exported CSV file that are not fields of a JSON object.

use std::borrow::Cow;

use super::cell;

/// How the column `_encoding` names the empty encoding. It is zenoh's name for it.
pub(crate) const NO_ENCODING: &str = "zenoh/bytes";

/// A column with a reserved name, in the order of an export.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Column {
    Object,
    Entry,
    /// A value that is text, but not a JSON object with columns.
    Value,
    Base64,
    /// If empty, `application/json` for a row of fields, and otherwise none.
    Encoding,
    Attachment,
    AttachmentBase64,
    Expires,
    /// The text of a JSON object whose spacing, escapes or order the fields alone would not reproduce.
    Original,
}

impl Column {
    pub(crate) const ALL: [Column; 9] = [
        Column::Object,
        Column::Entry,
        Column::Value,
        Column::Base64,
        Column::Encoding,
        Column::Attachment,
        Column::AttachmentBase64,
        Column::Expires,
        Column::Original,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Column::Object => "_object",
            Column::Entry => "_entry",
            Column::Value => "_value",
            Column::Base64 => "_base64",
            Column::Encoding => "_encoding",
            Column::Attachment => "_attachment",
            Column::AttachmentBase64 => "_attachment_base64",
            Column::Expires => "_expires",
            Column::Original => "_original",
        }
    }

    /// Returns the column that a cell of the header names.
    pub(super) fn named(cell: &str) -> Option<Column> {
        Column::ALL.into_iter().find(|column| cell.trim().eq_ignore_ascii_case(column.name()))
    }
}

/// Returns the cell of a field name or an id, which must not be taken for a reserved name.
pub(crate) fn name_cell(name: &str) -> Cow<'_, str> {
    if Column::named(name).is_some() { cell::marked(name) } else { cell::of_text(name) }
}
