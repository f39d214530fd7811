//! Formats keys as JSON lines, with the field names of `odgm list --values -o json`.

use base64::Engine;
use odgm_shard_client::copy::Write;

use crate::commands::import::members::push_string;

/// Returns one line per key.
pub(crate) fn lines(writes: &[Write]) -> Vec<u8> {
    let mut json = Vec::with_capacity(writes.iter().map(|write| write.size() * 5 / 4 + 32).sum());
    for Write { key, value, expiry_ms } in writes {
        let Some(value) = value else { continue };
        json.extend_from_slice(b"{\"object\":");
        push_string(&mut json, key.object.as_str());
        if let Some(entry) = &key.entry {
            push_member(&mut json, "entry", entry.as_str());
        }
        push_bytes(&mut json, "value", "base64", &value.payload);
        push_member(&mut json, "encoding", &value.encoding);
        if let Some(attachment) = &value.attachment {
            push_bytes(&mut json, "attachment", "attachment_base64", attachment);
        }
        if *expiry_ms > 0 {
            json.extend_from_slice(format!(",\"expires_unix_ms\":{expiry_ms}").as_bytes());
        }
        json.extend_from_slice(b"}\n");
    }
    json
}

fn push_member(json: &mut Vec<u8>, name: &str, text: &str) {
    json.push(b',');
    push_string(json, name);
    json.push(b':');
    push_string(json, text);
}

fn push_bytes(json: &mut Vec<u8>, text_name: &str, base64_name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => push_member(json, text_name, text),
        Err(_) => push_member(json, base64_name, &base64::engine::general_purpose::STANDARD.encode(bytes)),
    }
}
