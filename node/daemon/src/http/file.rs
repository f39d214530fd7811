//! The download of a file, and lists without its chunks. The next chunk is read only when the caller takes it.

use std::sync::Arc;

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use odgm_shard_client::FileReader;
use odgm_shard_protocol::model::file::{Sha256, chunk_hash, chunk_key};
use odgm_shard_protocol::protocol::parameters::percent_encode;
use odgm_shard_protocol::protocol::{Plane, Refusal, cursor};

use super::conditions::no_match;
use super::error::Result;
use super::headers::{invalid, list, single};
use super::seats::{Occupied, busy};
use super::site::Site;
use super::target::{Objects, Parameters};

/// Moves a cursor that is among the chunks of a file to their end.
pub(super) fn after_chunks(next: String) -> String {
    let chunk = cursor::decode(&next).filter(|key| chunk_hash(key).is_some());
    chunk.map_or(next, |key| cursor::encode(&chunk_key(&key.object, Sha256([u8::MAX; 32]))))
}

/// An error after the first chunk aborts the connection before `Content-Length` is reached.
pub(super) async fn download(
    site: Arc<Site>,
    seat: Occupied,
    (objects, parameters): (Objects, Parameters),
    headers: &HeaderMap,
) -> Result<Response> {
    if objects.plane != Plane::Data || objects.is_array || !parameters.is_empty() {
        return Err(invalid("file=1 needs the path of one object, and no other parameter"));
    }
    let mut reader = site.client.collection(objects.collection.as_str())?.open_file(&objects.pattern).await?;
    let size = reader.size();
    let tag = format!("\"{}\"", reader.sha256());
    let required = Vec::from_iter(list(headers, &header::IF_MATCH)?);
    if !required.is_empty() && !required.iter().any(|it| *it == tag || *it == "*") {
        return Err(no_match());
    }
    if list(headers, &header::IF_NONE_MATCH)?.any(|it| it.trim_start_matches("W/") == tag || it == "*") {
        return Ok((StatusCode::NOT_MODIFIED, [(header::ETAG, tag)]).into_response());
    }
    // A caller that resumes without naming its version could join parts of two.
    let is_same = single(headers, &header::IF_RANGE)?.map_or_else(|| required == [&tag], |it| it == tag);
    let start = single(headers, &header::RANGE)?
        .and_then(|range| range.strip_prefix("bytes=")?.strip_suffix('-')?.parse().ok())
        .filter(|start: &u64| is_same && *start < size);
    reader.seek(start.unwrap_or(0));
    let first = next(&site, &mut reader).await?;
    let rest = stream::try_unfold((site, reader, seat), |(site, mut reader, seat)| async move {
        let bytes = next(&site, &mut reader).await.map_err(|error| *error.refusal)?;
        Ok::<_, Refusal>(bytes.map(|bytes| (bytes, (site, reader, seat))))
    });
    // The writer of a key must not choose which program opens the file.
    let name = percent_encode(objects.pattern.trim_end_matches(".bin"));
    let described = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CONTENT_LENGTH, (size - start.unwrap_or(0)).to_string()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename*=UTF-8''{name}.bin")),
        (header::ACCEPT_RANGES, "bytes".to_owned()),
        (header::ETAG, tag),
    ];
    let range = start.map(|start| [(header::CONTENT_RANGE, format!("bytes {start}-{}/{size}", size - 1))]);
    let status = if start.is_some() { StatusCode::PARTIAL_CONTENT } else { StatusCode::OK };
    Ok((status, described, range, Body::from_stream(stream::iter(first.map(Ok)).chain(rest))).into_response())
}

/// Returns the next bytes, counted against the memory for lists.
async fn next(site: &Site, reader: &mut FileReader) -> Result<Option<Bytes>> {
    let Some(bytes) = reader.next_chunk().await? else { return Ok(None) };
    let reserved =
        tokio::time::timeout(site.client.options().deadline, site.memory.lists.reserve(bytes.len()));
    Ok(Some(reserved.await.map_err(|_| busy("response_bytes"))?.attach(bytes)))
}
