//! The status of a failed call, with the texts of grpc-go.

use crate::{Code, EtcdError};

/// The longest message that is sent, as in etcd: gRPC clients accept no longer ones.
pub const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

/// The status of a failed call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub code: Code,
    pub message: std::borrow::Cow<'static, str>,
}

impl Status {
    pub fn new(code: Code, message: impl Into<std::borrow::Cow<'static, str>>) -> Self {
        Self { code, message: message.into() }
    }

    /// The status of a call that its client has given up; the text is Go's.
    pub fn canceled() -> Self {
        Self::new(Code::Canceled, "context canceled")
    }

    /// The status for a service or method that does not exist or is not implemented; the text is grpc-go's.
    pub fn unimplemented(path: &str, has_service: impl Fn(&str) -> bool) -> Self {
        match path.strip_prefix('/').and_then(|path| path.rsplit_once('/')) {
            Some((service, method)) if has_service(service) => {
                Self::new(Code::Unimplemented, format!("unknown method {method} for service {service}"))
            }
            Some((service, _)) => Self::new(Code::Unimplemented, format!("unknown service {service}")),
            None => Self::new(Code::Unimplemented, format!("malformed method name: {path:?}")),
        }
    }

    /// grpc-go's status for a response of more than [`MESSAGE_BYTES_MAX`].
    pub fn message_too_large(bytes: usize) -> Self {
        let text = format!("grpc: trying to send message larger than max ({bytes} vs. {MESSAGE_BYTES_MAX})");
        Self::new(Code::ResourceExhausted, text)
    }

    /// grpc-go's status for a request of more than the accepted size.
    pub fn received_too_large(bytes: usize, bytes_max: usize) -> Self {
        let text = format!("grpc: received message larger than max ({bytes} vs. {bytes_max})");
        Self::new(Code::ResourceExhausted, text)
    }

    pub fn deadline_exceeded() -> Self {
        Self::new(Code::DeadlineExceeded, "context deadline exceeded")
    }
}

impl From<EtcdError> for Status {
    fn from(error: EtcdError) -> Self {
        match error {
            // The error table has the client's text; etcd's servers return grpc-go's text instead.
            EtcdError::DeadlineExceeded => Self::deadline_exceeded(),
            error => Self::new(error.code(), error.text()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_methods_are_named_as_grpc_go_names_them() {
        let status = Status::unimplemented("/etcdserverpb.Auth/AuthEnable", |_| true);
        assert_eq!(status.message, "unknown method AuthEnable for service etcdserverpb.Auth");
        assert_eq!(Status::unimplemented("/a/b/c", |_| false).message, "unknown service a/b");
        assert_eq!(Status::unimplemented("/a", |_| false).message, "malformed method name: \"/a\"");
    }
}
