//! The HTTP client below `object_store`. It adds what that library has no option for: timeouts that depend on the size
//! of a request, one error type for all transient failures, and the conditional completion of an upload.

use std::time::Duration;

use futures_util::future::BoxFuture;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::{ClientOptions, HeaderValue};
use reqwest::header::IF_NONE_MATCH;
use reqwest::{Method, StatusCode};

/// How long a server may be silent. A dead link is noticed after 30 s, by the TCP user timeout that reqwest sets.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
/// The slowest upload that does not time out: 32 kbit/s.
const MIN_BYTES_PER_SECOND: u64 = 4000;

#[derive(Debug)]
pub(super) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Client(ReqwestConnector::default().connect(options)?)))
    }
}

#[derive(Debug)]
struct Client(HttpClient);

impl HttpService for Client {
    fn call<'a, 'b>(&'a self, request: HttpRequest) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(async move {
            let query = request.uri().query().unwrap_or_default();
            if request.method() == Method::POST && query.starts_with("uploadId=") {
                let mut conditional = request.clone();
                conditional.headers_mut().insert(IF_NONE_MATCH, HeaderValue::from_static("*"));
                let response = self.send(conditional).await?;
                // A compatible server may reject the header.
                if !matches!(response.status().as_u16(), 400 | 403 | 501) {
                    return Ok(response);
                }
            }
            self.send(request).await
        })
    }
}

impl Client {
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let transfer = Duration::from_secs(request.body().content_length() as u64 / MIN_BYTES_PER_SECOND);
        let exchange = async {
            let response = self.0.execute(request).await?;
            if response.status().is_success() {
                return Ok(response);
            }
            let (head, body) = response.into_parts();
            let body = body.bytes().await?;
            let text = String::from_utf8_lossy(&body);
            if is_transient(head.status, &text) {
                let cause = format!("{} {text}", head.status);
                return Err(HttpError::new_boxed(HttpErrorKind::Unknown, cause.into()));
            }
            Ok(HttpResponse::from_parts(head, body.into()))
        };
        let timed = tokio::time::timeout(REPLY_TIMEOUT + transfer, exchange).await;
        timed.map_err(|elapsed| HttpError::new(HttpErrorKind::Timeout, elapsed))?
    }
}

fn is_transient(status: StatusCode, body: &str) -> bool {
    match status {
        // The replies to a request whose body stalled.
        StatusCode::BAD_REQUEST => {
            body.contains("<Code>RequestTimeout</Code>") || body.contains("<Code>IncompleteBody</Code>")
        }
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => true,
        StatusCode::NOT_IMPLEMENTED | StatusCode::INSUFFICIENT_STORAGE => false,
        other => other.is_server_error(),
    }
}
