//! Runs everything that decodes the target and the headers of a request on arbitrary bytes.

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue};
use odgm_shard_protocol::protocol::{Keys, parameters};

use super::caller::{Addresses, Caller};
use super::conditions::Conditions;
use super::target::{Target, parse_parameters};
use super::{browser, event_id, headers, site};
use crate::config::HttpSection;

/// Valid inputs: a target, and a header in each further line.
pub const SEEDS: &[&str] = &[
    "/odgm/default/*/alice/age?op=merge&ttl=1h\nif-match:W/\"a,b\", 7\nidempotency-key:\"a\"\ncontent-type:text/plain",
    "/odgm/%40ev/default/%2A/robot$*/**?from=now\naccept:text/event-stream;q=0.5\nlast-event-id:0123456789abcdef0123456789abcdef-1..-2",
    "/odgm/@cmd/jobs/0?op=claim;wait=1s\nodgm-attachment:AAE=\ncontent-encoding:identity\ntransfer-encoding:chunked",
    "/odgm/@near/default/3/site1%252Frobot%C3%BC\nif-none-match:\"0123456789abcdef0123456789abcdef-12\"",
    "/odgm/default/*/?key=..%2Fa&where=[[%22/n%22,%22eq%22,7]]+\nauthorization:Basic YTpi\nx-forwarded-for:192.0.2.7",
    "/odgm/@admin/collections/a?op=create\nhost:[::1]:8090\norigin:http://[::1]:8090\nsec-fetch-site:same-origin",
    "/odgm/@meta/default\nuser-agent:Mozilla/5.0\nhost:grid.example.",
    "/odgm/default/**",
    "/odgm/default/*/*?where=/a%3C2+AND+%22/b%22='c'%26%26/d=e+and+%C3%BC",
];

/// Decodes a request in the format of [`SEEDS`]. Returns whether its target is valid.
///
/// # Panics
/// If a decoder panics, or an escaped character acts as syntax.
pub fn request(bytes: &[u8]) -> bool {
    let mut lines = bytes.split(|byte| *byte == b'\n');
    let Ok(mut request) = Request::get(lines.next().unwrap_or_default()).body(Body::empty()) else {
        return false;
    };
    for line in lines.take(100) {
        let (name, value) = line.split_at(line.iter().position(|byte| *byte == b':').unwrap_or_default());
        if let (Ok(name), Ok(value)) =
            (HeaderName::from_bytes(name), HeaderValue::from_bytes(value.get(1..).unwrap_or_default()))
        {
            request.headers_mut().append(name, value);
        }
    }
    let (address, given) = (([127, 0, 0, 1], 1).into(), request.headers());
    Caller::of(Addresses { remote: address, local: address }, &request);
    let _ = browser::check(&HttpSection::default(), &request);
    let _ = (Conditions::parse(given), headers::describe_body(given), headers::accepts_events(given));
    let _ = site::basic_login(given);
    if let Ok(Some(places)) = event_id::resumed_places(given) {
        let id = event_id::encode_id(&places);
        assert!(id.bytes().all(|byte| byte.is_ascii_hexdigit() || b".-".contains(&byte)), "{id:?}");
    }
    let Ok(mut pairs) = parse_parameters(request.uri()) else { return false };
    let _ = super::lines::translate_filter(&mut pairs);
    let _ = headers::add_request_id(given, &mut pairs);
    let joined = parameters::join(pairs.iter().map(|(name, value)| (name.as_str(), value.clone())));
    assert_eq!(parameters::pairs(&joined).as_ref(), Ok(&pairs));
    let (keys, has_key) = (Keys::new("odgm").expect("the root is valid"), pairs.contains_key("key"));
    match Target::parse(&keys, request.uri(), &mut pairs) {
        Ok(Some(Target::Objects(objects))) => {
            let path = request.uri().path();
            let is_literal =
                |syntax: char| objects.pattern.matches(syntax).count() <= path.matches(syntax).count();
            assert!(
                has_key
                    || is_literal('/')
                        && (is_literal('*') || objects.partition.is_none() && objects.pattern == "**")
            );
            objects.object();
            objects.key(&keys).is_ok()
        }
        target => matches!(target, Ok(Some(_))),
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn no_target_or_header_causes_a_panic() {
        const PIECES: [&str; 16] = [
            "%",
            "%2F",
            "%2A",
            "%24",
            "%00",
            "*",
            "$*",
            "/",
            "\"",
            ",",
            "-",
            ".",
            ";",
            "=",
            "ü",
            "99999999999999999999",
        ];
        assert!(SEEDS.iter().all(|seed| request(seed.as_bytes())));
        let (mut random, mut valid) = (StdRng::seed_from_u64(1), 0);
        for _ in 0..10_000 {
            let mut bytes = SEEDS.choose(&mut random).unwrap().as_bytes().to_vec();
            for _ in 0..random.random_range(1..4) {
                let at = random.random_range(0..=bytes.len());
                let end = bytes.len().min(at + random.random_range(0..3));
                bytes.splice(at..end, PIECES.choose(&mut random).unwrap().bytes());
            }
            valid += usize::from(request(&bytes));
        }
        assert!((2_000..8_000).contains(&valid), "{valid}");
    }
}
