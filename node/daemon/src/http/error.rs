//! Refusals as HTTP responses. The body is the JSON of the protocol, and the status follows from its code.

use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use odgm_shard_client::ClientError;
use odgm_shard_protocol::protocol::{Code, Effect, Refusal};

#[derive(Debug)]
pub(super) struct HttpError {
    status: StatusCode,
    pub(super) refusal: Box<Refusal>,
    header: Option<(HeaderName, &'static str)>,
}

pub(super) type Result<T, E = HttpError> = std::result::Result<T, E>;

impl HttpError {
    pub(super) fn new(code: Code, message: impl Into<String>) -> Self {
        Refusal::new(code, message).into()
    }

    pub(super) fn with_status(self, status: StatusCode) -> Self {
        HttpError { status, ..self }
    }

    pub(super) fn with_header(self, name: HeaderName, value: &'static str) -> Self {
        HttpError { header: Some((name, value)), ..self }
    }
}

fn status_of(code: Code) -> StatusCode {
    match code {
        Code::InvalidKey | Code::InvalidParameter => StatusCode::BAD_REQUEST,
        Code::Forbidden => StatusCode::FORBIDDEN,
        Code::NotFound | Code::NoCollection => StatusCode::NOT_FOUND,
        Code::Exists | Code::Conflict | Code::WrongPartition => StatusCode::CONFLICT,
        Code::Compacted => StatusCode::GONE,
        Code::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        Code::Unsupported => StatusCode::UNPROCESSABLE_ENTITY,
        Code::Locked => StatusCode::LOCKED,
        Code::Quota => StatusCode::TOO_MANY_REQUESTS,
        Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        Code::NotLeader | Code::Busy | Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Timeout => StatusCode::GATEWAY_TIMEOUT,
        Code::ReadOnly => StatusCode::INSUFFICIENT_STORAGE,
    }
}

impl From<Refusal> for HttpError {
    fn from(refusal: Refusal) -> Self {
        let is_standby = refusal.facts.contains_key("standby");
        let status = if is_standby { StatusCode::CONFLICT } else { status_of(refusal.code) };
        let is_temporary = matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS);
        HttpError {
            status,
            refusal: Box::new(refusal),
            header: is_temporary.then_some((header::RETRY_AFTER, "1")),
        }
    }
}

impl From<ClientError> for HttpError {
    fn from(error: ClientError) -> Self {
        let message = error.to_string();
        let refusal = match error {
            ClientError::Refused(refusal) => refusal,
            // The last refusal may say that nothing was applied, but an earlier attempt may have been.
            ClientError::Unknown { last, rid, .. } => {
                let code = last.map(|last| last.code).filter(|code| code.applied() == Effect::Unknown);
                let refusal = Refusal::new(code.unwrap_or(Code::Unavailable), message);
                rid.into_iter().fold(refusal, |refusal, rid| refusal.with("rid", rid))
            }
            ClientError::Invalid(_) => Refusal::new(Code::InvalidKey, message),
            ClientError::Transport(odgm_transport::Error::NotCarried { .. }) => {
                Refusal::new(Code::TooLarge, message)
            }
            ClientError::Transport(_) => Refusal::new(Code::Unavailable, message),
            _ => Refusal::new(Code::Internal, message),
        };
        refusal.into()
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> Response {
        let body = [&self.refusal.encode().payload[..], b"\n"].concat();
        let mut response = (self.status, [(header::CONTENT_TYPE, "application/json")], body).into_response();
        if let Some((name, value)) = self.header {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        response
    }
}
