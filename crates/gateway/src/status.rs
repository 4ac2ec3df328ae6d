//! Errors of the gateway: an HTTP status, and the gRPC status as JSON.

use kvorum_api::Code;
use kvorum_base::golang::json::push_string;

/// The HTTP status for a gRPC status code.
#[must_use]
pub fn http_status(code: Code) -> u16 {
    match code {
        Code::Canceled => 499,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => 400,
        Code::DeadlineExceeded => 504,
        Code::NotFound => 404,
        Code::PermissionDenied => 403,
        Code::Unauthenticated => 401,
        Code::ResourceExhausted => 429,
        Code::Unimplemented => 501,
        Code::Unavailable => 503,
        Code::Unknown | Code::Internal | Code::DataLoss => 500,
    }
}

/// Formats `{"code":5,"message":"Not Found"}`. etcd escapes `<`, `>` and `&` only in streams.
#[must_use]
pub fn error_json(code: Code, message: &str, escapes_markup: bool) -> String {
    let mut json = format!("{{\"code\":{}", code as i32);
    if !message.is_empty() {
        json.push_str(",\"message\":");
        push_string(&mut json, message, escapes_markup);
    }
    json + "}"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_has_a_code_and_a_message() {
        assert_eq!(error_json(Code::NotFound, "Not Found", false), r#"{"code":5,"message":"Not Found"}"#);
        assert_eq!(error_json(Code::Unknown, "<\"a\">", false), r#"{"code":2,"message":"<\"a\">"}"#);
        assert_eq!(error_json(Code::Unknown, "<", true), r#"{"code":2,"message":"\u003c"}"#);
        assert_eq!(error_json(Code::Internal, "", false), r#"{"code":13}"#);
    }
}
