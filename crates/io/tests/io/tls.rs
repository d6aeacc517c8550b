//! Streams with TLS: against each other, against a plain rustls peer, and with damaged records.

mod ends;
mod flow;
mod peers;
mod records;
