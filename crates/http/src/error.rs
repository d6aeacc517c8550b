//! Why a request got no complete response.

use holdfast_dial::DialError;
use std::{error::Error as StdError, io, iter};

/// A failed request. The message includes the causes, but not the URL's path or query.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No connection could be opened, so the request was not sent.
    #[error("{0}")]
    Dial(DialError),
    /// The server closed the connection without a response, as it may do with an idle one.
    #[error("{0}")]
    Closed(String),
    /// The connection broke or fell silent.
    #[error("{0}")]
    Interrupted(String),
    /// Any other failure, such as a response that is not HTTP.
    #[error("{0}")]
    Other(String),
}

impl Error {
    /// Classifies an error of hyper, from a request or from the body of its response.
    #[must_use]
    pub fn exchange(error: &(dyn StdError + 'static)) -> Self {
        let chain = || iter::successors(Some(error), |&it| it.source());
        if let Some(failed) = chain().find_map(|it| it.downcast_ref::<DialError>()) {
            let cause = io::Error::new(failed.cause.kind(), failed.cause.to_string());
            return Self::Dial(DialError::new(failed.step, &failed.address, cause));
        }
        let is_wrapper = |it: &&(dyn StdError + 'static)| {
            it.is::<hyper_util::client::legacy::Error>() && it.source().is_some()
        };
        let texts: Vec<_> = chain().skip_while(is_wrapper).map(ToString::to_string).collect();
        let text = texts.join(": ");
        let is_closed = chain().filter_map(|it| it.downcast_ref::<hyper::Error>()).any(|it| {
            it.is_closed()
                || it.is_canceled()
                || it.is_incomplete_message()
                || it.is_body_write_aborted()
        });
        let is_interrupted = chain().filter_map(|it| it.downcast_ref::<io::Error>()).any(|it| {
            use io::ErrorKind as Kind;
            matches!(
                it.kind(),
                Kind::TimedOut
                    | Kind::ConnectionAborted
                    | Kind::ConnectionReset
                    | Kind::BrokenPipe
                    | Kind::UnexpectedEof
            )
        });
        match (is_closed, is_interrupted) {
            (true, _) => Self::Closed(text),
            (false, true) => Self::Interrupted(text),
            (false, false) => Self::Other(text),
        }
    }
}
