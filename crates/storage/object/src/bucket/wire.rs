//! What the wire said about a request to a bucket. Owns the difference between a request that was never
//! sent, one that was refused and one whose answer is missing: `object_store` tells them apart in
//! texts only. Every failure passes through here on its way up and can be found in the error that
//! arrives. Every request passes through here too, and is counted.

use std::cell::Cell;
use std::error::Error as _;

use async_trait::async_trait;
use futures_util::StreamExt as _;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use object_store::{ClientOptions, HeaderValue};
use thetis_types::causes;

use self::RefusalCode::{BlobExists, ExpiredToken, Incomplete, NoBucket, Race};
use super::service::Origin;
use crate::{Cause, ObjectError, ObjectKey, Request};

/// Bytes of a refusal's explanation that are kept.
const EXPLANATION_BYTES_MAX: usize = 1024;

/// What Azure says of a shared access signature that is too old, under the code of any wrong signature.
const OUT_OF_TIME: &str = "not valid in the specified time frame";

/// What a server's explanation says beyond its status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RefusalCode {
    ExpiredToken,
    NoBucket,
    /// Azure has the object already.
    BlobExists,
    /// S3 has met another request for the same name, which may have failed too.
    Race,
    /// S3 has not got the whole request. It says so with the status 400.
    Incomplete,
}

/// How the explanations begin.
const CODES: [(RefusalCode, &[&str]); 5] = [
    // Three of S3, one of Google.
    (
        ExpiredToken,
        &["ExpiredToken", "TokenRefreshRequired", "InvalidToken", "AuthenticationRequired"],
    ),
    // One of S3 and Google, two of Azure.
    (NoBucket, &["NoSuchBucket", "ContainerNotFound", "ContainerBeingDeleted"]),
    (BlobExists, &["BlobAlreadyExists"]),
    (Race, &["ConditionalRequestConflict", "OperationAborted"]),
    (Incomplete, &["RequestTimeout", "IncompleteBody"]),
];

/// Why a request has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Failure {
    /// There was no connection or no credential: nothing was sent.
    #[error("{detail}")]
    Unsent { cause: Cause, detail: String },
    /// The server answered, and not with success.
    #[error("HTTP status {status}: {detail}")]
    Answered { status: u16, code: Option<RefusalCode>, detail: String },
    /// The server refused credentials that were good once, and does so until there are new ones.
    #[error("{detail}")]
    Expired { cause: Cause, detail: String },
    /// The request was sent and no answer came that could be understood.
    #[error("{detail}")]
    Lost { detail: String },
    /// No answer came in the time it was given.
    #[error("no response after {seconds} s")]
    Late { seconds: u64 },
    /// One of two requests for the same creation met a conflict, and the other may have caused it.
    #[error("a slow request was sent twice, and only a conflict came back")]
    Overtaken,
}

impl Failure {
    /// A response with this status and explanation.
    pub(super) fn answered(status: u16, detail: String) -> Failure {
        let known = CODES.iter().find(|(_, words)| words.iter().any(|it| detail.starts_with(it)));
        let code = known.map(|it| it.0).or(detail.contains(OUT_OF_TIME).then_some(ExpiredToken));
        Failure::Answered { status, code, detail }
    }

    /// The failure that `error` brings along.
    pub(super) fn of(error: &object_store::Error) -> Failure {
        let known = causes::chain(error).find_map(|it| it.downcast_ref::<Failure>());
        known.cloned().unwrap_or_else(|| Failure::Lost { detail: error.to_string() })
    }

    /// The same failure, or what is to be done about it where the credentials of `source` are too old.
    pub(super) fn with_expiry(self, source: &Origin) -> Failure {
        let Failure::Answered { code: Some(ExpiredToken), .. } = &self else { return self };
        let (cause, remedy) = match source.renews {
            true => (Cause::Denied, "new ones are used as soon as they are available"),
            false => (Cause::Expired, "restart with new ones"),
        };
        let detail = format!(
            "the credentials from {} have expired or are not valid ({self}); {remedy}",
            source.name
        );
        Failure::Expired { cause, detail }
    }

    /// Whether the server certainly did not do what it was asked.
    pub(super) fn is_refusal(&self) -> bool {
        match self {
            Failure::Unsent { .. } | Failure::Expired { .. } => true,
            // A gateway may say so after it has passed the request on.
            Failure::Answered { .. } if self.asks_to_repeat() => false,
            // These are said before anything is done; of other faults of a server nobody knows.
            Failure::Answered { status, .. } => *status == 501 || *status < 500,
            Failure::Lost { .. } | Failure::Late { .. } | Failure::Overtaken => false,
        }
    }

    /// Whether the server was overloaded, or gave up waiting for the request.
    pub(super) fn asks_to_repeat(&self) -> bool {
        matches!(self, Failure::Answered { status: 408 | 499 | 503, .. })
            || self.has_code(400, Incomplete)
    }

    /// Whether there were too many requests, perhaps for one name.
    pub(super) fn is_throttled(&self) -> bool {
        matches!(self, Failure::Answered { status: 429, .. })
    }

    fn has_code(&self, wanted: u16, known: RefusalCode) -> bool {
        matches!(self, Failure::Answered { status, code, .. } if *status == wanted && *code == Some(known))
    }

    /// Whether the same request may succeed in a moment.
    pub(super) fn is_passing(&self) -> bool {
        match self {
            Failure::Unsent { cause, .. } => *cause == Cause::Unreachable,
            Failure::Answered { .. } if self.is_taken() => false,
            Failure::Answered { .. } if self.asks_to_repeat() => true,
            // Any other 409 is a race with another request for the same name, 501 is for good.
            Failure::Answered { status, .. } => matches!(status, 409 | 429 | 500 | 502..),
            Failure::Lost { .. } => true,
            // It had its time.
            Failure::Late { .. } | Failure::Overtaken | Failure::Expired { .. } => false,
        }
    }

    /// Whether an object is where one was to be created.
    pub(super) fn is_taken(&self) -> bool {
        matches!(self, Failure::Answered { status: 412, .. }) || self.has_code(409, BlobExists)
    }

    /// Whether it is a conflict by which some stores mean that, and others something else.
    pub(super) fn may_be_taken(&self) -> bool {
        matches!(self, Failure::Answered { status: 409, .. }) && !self.has_code(409, Race)
    }

    /// Whether another request for the same name may have caused it.
    pub(super) fn is_conflict(&self) -> bool {
        matches!(self, Failure::Answered { status: 409 | 412, .. })
    }

    /// Whether newer credentials might succeed. The response to HEAD has no body that could say so.
    pub(super) fn may_be_expiry(&self) -> bool {
        let fits = matches!(
            self,
            Failure::Expired { .. } | Failure::Answered { status: 400 | 401 | 403, .. }
        );
        fits && self.is_refusal()
    }

    /// Whether the server does not know what it was asked, such as to create only what is not there.
    pub(super) fn is_unknown_to_server(&self) -> bool {
        matches!(self, Failure::Answered { status: 501, .. })
    }

    /// Whether it is the bucket that is missing, and with it everything.
    fn is_bucket_missing(&self) -> bool {
        self.has_code(404, NoBucket) || self.has_code(409, NoBucket)
    }

    pub(super) fn is_missing(&self) -> bool {
        matches!(self, Failure::Answered { status: 404, .. }) && !self.is_bucket_missing()
    }

    /// Whether the object is shorter than the range that was asked for.
    pub(super) fn is_beyond(&self) -> bool {
        matches!(self, Failure::Answered { status: 416, .. })
    }

    pub(super) fn cause(&self) -> Cause {
        match self {
            Failure::Unsent { cause, .. } | Failure::Expired { cause, .. } => *cause,
            Failure::Answered { status: 401 | 403, .. } => Cause::Denied,
            Failure::Answered { status: 429 | 503, .. } => Cause::Busy,
            Failure::Answered { status: 501, .. } => Cause::Unfit,
            Failure::Answered { .. } if self.is_bucket_missing() => Cause::Unfit,
            Failure::Answered { status: 409, .. } => Cause::Busy,
            Failure::Answered { .. } if self.asks_to_repeat() => Cause::Unreachable,
            Failure::Answered { .. } => Cause::Internal,
            Failure::Lost { .. } | Failure::Late { .. } | Failure::Overtaken => Cause::Unreachable,
        }
    }

    /// The failure in the words of the port.
    pub(super) fn error(&self, request: Request, key: &ObjectKey) -> ObjectError {
        // What only looks does nothing that could be unknown.
        let is_look = matches!(request, Request::Read | Request::Head | Request::List);
        if is_look || self.is_refusal() {
            return ObjectError::refused(request, key, self.cause(), self.to_string());
        }
        ObjectError::unknown(request, key, self.cause(), self.to_string())
    }
}

/// Numbers of requests, by kind.
type Sent = [Cell<u64>; Request::ALL.len()];

tokio::task_local! {
    /// Those of one call. Requests for credentials have tasks of their own, and so do not count.
    static SENT: Sent;
}

/// The result of `call`, and how many requests of each kind it has sent.
pub(super) async fn counted<T>(call: impl Future<Output = T>) -> (T, Sent) {
    SENT.scope(Sent::default(), async { (call.await, SENT.with(Sent::clone)) }).await
}

fn count(kind: Request, change: i64) {
    let _in_a_call =
        SENT.try_with(|sent| sent[kind as usize].update(|it| it.saturating_add_signed(change)));
}

/// As what a request is charged.
fn kind_of(request: &HttpRequest) -> Request {
    let mut parameters = request.uri().query().unwrap_or_default().split('&');
    match request.method().as_str() {
        "GET" if parameters.any(|it| matches!(it, "list-type=2" | "comp=list")) => Request::List,
        "GET" => Request::Read,
        "HEAD" => Request::Head,
        "DELETE" => Request::Delete,
        _ => Request::Create,
    }
}

/// Connects as `object_store` does, with [`Wire`] around it.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Connector {
    /// Whether only the code of a refusal is kept. Its text may repeat the credentials of the request.
    pub(super) is_discreet: bool,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(Wire { client, is_discreet: self.is_discreet }))
    }
}

#[derive(Debug)]
struct Wire {
    client: HttpClient,
    is_discreet: bool,
}

#[async_trait]
impl HttpService for Wire {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // An upload in parts becomes an object when it is completed. `object_store` completes over
        // whatever is there; here nothing is ever written over.
        let query = request.uri().query().unwrap_or_default();
        if request.method() == "POST" && query.starts_with("uploadId=") {
            request.headers_mut().insert("if-none-match", HeaderValue::from_static("*"));
        }
        // Before it is sent: a request that is given up is charged too.
        let kind = kind_of(&request);
        count(kind, 1);
        let failure = match self.client.execute(request).await {
            Ok(response) if is_empty_range(&response) => {
                Failure::answered(416, "the range has no bytes".to_owned())
            }
            Ok(response) if response.status().is_success() => return Ok(response),
            Ok(response) => Failure::answered(
                response.status().as_u16(),
                explanation(response, self.is_discreet).await,
            ),
            Err(error) if is_unsent(&error) => {
                count(kind, -1);
                Failure::Unsent { cause: Cause::Unreachable, detail: causes::innermost(&error) }
            }
            Err(error) => Failure::Lost { detail: causes::innermost(&error) },
        };
        Err(HttpError::new(HttpErrorKind::Unknown, failure))
    }
}

/// Azurite responds so to a range that begins at the end of an object.
fn is_empty_range(response: &HttpResponse) -> bool {
    let length = response.headers().get("content-length");
    response.status() == 206 && length.is_some_and(|length| length == "0")
}

/// Whether there was never a connection to send the request on.
fn is_unsent(error: &HttpError) -> bool {
    let inner = error.source().and_then(|inner| inner.downcast_ref::<reqwest::Error>());
    inner.is_some_and(reqwest::Error::is_connect)
}

/// Code and message of a refusal, or what there is instead.
async fn explanation(response: HttpResponse, is_discreet: bool) -> String {
    // The response to HEAD has no body; Azure has the code in a header, too.
    let code = response.headers().get("x-ms-error-code").and_then(|code| code.to_str().ok());
    let without_body = code.unwrap_or("no explanation").to_owned();
    // One piece is enough: a refusal is short.
    let piece = response.into_body().bytes_stream().next().await;
    let Some(Ok(piece)) = piece else { return without_body };
    let text = String::from_utf8_lossy(&piece[..piece.len().min(EXPLANATION_BYTES_MAX)]);
    let element = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        Some(rest.split_once("</")?.0.to_owned())
    };
    if is_discreet {
        let is_word = |code: &String| code.bytes().all(|byte| byte.is_ascii_alphabetic());
        return element("Code").filter(is_word).unwrap_or(without_body);
    }
    // Azure adds lines with the id and the time of the request.
    let message = element("Message").and_then(|text| Some(text.lines().next()?.to_owned()));
    // Of other failures this element has the signature and all that was signed.
    let out_of_time = element("AuthenticationErrorDetail").filter(|it| it.contains(OUT_OF_TIME));
    match (element("Code"), out_of_time.or(message)) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        (Some(code), None) => code,
        _ => text.into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use thetis_types::Outcome;

    use super::*;

    /// A creation that is called refused and was done is a record lost or doubled above.
    #[test]
    fn only_what_is_certain_is_called_refused() {
        let key = crate::conformance::key("a");
        let answered = |status| Failure::answered(status, String::new());
        let unsent = Failure::Unsent { cause: Cause::Unreachable, detail: String::new() };
        let lost = Failure::Lost { detail: String::new() };
        for (failure, cause, outcome) in [
            (unsent, Cause::Unreachable, Outcome::NotCommitted),
            (answered(403), Cause::Denied, Outcome::NotCommitted),
            (answered(400), Cause::Internal, Outcome::NotCommitted),
            (answered(429), Cause::Busy, Outcome::NotCommitted),
            (answered(409), Cause::Busy, Outcome::NotCommitted),
            (answered(503), Cause::Busy, Outcome::MayHaveCommitted),
            (answered(408), Cause::Unreachable, Outcome::MayHaveCommitted),
            (answered(500), Cause::Internal, Outcome::MayHaveCommitted),
            (answered(504), Cause::Internal, Outcome::MayHaveCommitted),
            (lost, Cause::Unreachable, Outcome::MayHaveCommitted),
            (Failure::Late { seconds: 1 }, Cause::Unreachable, Outcome::MayHaveCommitted),
        ] {
            let error = failure.error(Request::Create, &key);
            assert_eq!(error.outcome(), outcome, "{failure:?}");
            let (ObjectError::Refused { cause: told, .. }
            | ObjectError::Unknown { cause: told, .. }) = error
            else {
                panic!("{failure:?} became {error:?}");
            };
            assert_eq!(told, cause, "{failure:?}");
            assert_eq!(failure.error(Request::Read, &key).outcome(), Outcome::NotCommitted);
        }
    }
}
