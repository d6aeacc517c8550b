//! Parsers for option data ("Option types"). Any deviation from the specified layout is a
//! [`MalformedOption`].

use super::proto::{STRING_BYTES_MAX, info, option};

/// The limit on queries per metadata context option. It is ample, since only one context exists.
const QUERIES_MAX: u32 = 256;
/// The only supported metadata context.
pub(super) const BASE_ALLOCATION: &str = "base:allocation";
/// Everything in the `base` namespace.
const BASE_WILDCARD: &str = "base:";

/// Why an option's data was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MalformedOption {
    /// Lengths, encoding or syntax are wrong.
    Invalid,
    /// The option exceeds a limit of this server.
    TooBig,
}

/// `NBD_OPT_INFO` and `NBD_OPT_GO`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct InfoRequest<'a> {
    /// Name of the export.
    pub(super) name: &'a str,
    /// Whether the client requested `NBD_INFO_NAME`.
    pub(super) wants_name: bool,
    /// Whether the client requested `NBD_INFO_DESCRIPTION`.
    pub(super) wants_description: bool,
}

/// `NBD_OPT_LIST_META_CONTEXT` and `NBD_OPT_SET_META_CONTEXT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MetaRequest<'a> {
    /// Name of the export.
    pub(super) name: &'a str,
    /// The request has no queries, so it lists all contexts or selects none.
    pub(super) no_queries: bool,
    /// Whether a query names `base:allocation`.
    pub(super) allocation: bool,
    /// Whether a query names the `base:` namespace.
    pub(super) wildcard: bool,
}

impl<'a> InfoRequest<'a> {
    pub(super) fn parse(data: &'a [u8]) -> Result<Self, MalformedOption> {
        let mut fields = Fields(data);
        let name = fields.string()?;
        let count = fields.u16()?;
        let mut request = Self { name, wants_name: false, wants_description: false };
        for _ in 0..count {
            match fields.u16()? {
                info::NAME => request.wants_name = true,
                info::DESCRIPTION => request.wants_description = true,
                // EXPORT and BLOCK_SIZE are always sent; unknown ones are ignored.
                _ => {}
            }
        }
        fields.end()?;
        Ok(request)
    }
}

impl<'a> MetaRequest<'a> {
    pub(super) fn parse(data: &'a [u8]) -> Result<Self, MalformedOption> {
        let mut fields = Fields(data);
        let name = fields.string()?;
        let count = fields.u32()?;
        if count > QUERIES_MAX {
            return Err(MalformedOption::TooBig);
        }
        let mut request = Self { name, no_queries: count == 0, allocation: false, wildcard: false };
        for _ in 0..count {
            let query = fields.string()?;
            if !query.contains(':') {
                return Err(MalformedOption::Invalid);
            }
            // Other namespaces and unknown leaves of this one are ignored.
            request.allocation |= query == BASE_ALLOCATION;
            request.wildcard |= query == BASE_WILDCARD;
        }
        fields.end()?;
        Ok(request)
    }
}

/// Returns the export name in an option, if the option has a well-formed one.
#[must_use]
pub fn named(option: u32, data: &[u8]) -> Option<&str> {
    match option {
        option::EXPORT_NAME => text(data),
        option::INFO | option::GO | option::LIST_META_CONTEXT | option::SET_META_CONTEXT => {
            Fields(data).string().ok()
        }
        _ => None,
    }
}

/// Validates a string according to the section "Conventions".
pub(super) fn text(bytes: &[u8]) -> Option<&str> {
    if bytes.len() > STRING_BYTES_MAX || bytes.contains(&0) {
        return None;
    }
    std::str::from_utf8(bytes).ok()
}

/// The unparsed remainder of an option's data.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn bytes<const N: usize>(&mut self) -> Result<[u8; N], MalformedOption> {
        let Some((head, rest)) = self.0.split_first_chunk::<N>() else {
            return Err(MalformedOption::Invalid);
        };
        self.0 = rest;
        Ok(*head)
    }

    fn u16(&mut self) -> Result<u16, MalformedOption> {
        self.bytes().map(u16::from_be_bytes)
    }

    fn u32(&mut self) -> Result<u32, MalformedOption> {
        self.bytes().map(u32::from_be_bytes)
    }

    /// A 32-bit length and that many bytes of text.
    fn string(&mut self) -> Result<&'a str, MalformedOption> {
        let len = self.u32()? as usize;
        let Some((head, rest)) = self.0.split_at_checked(len) else {
            return Err(MalformedOption::Invalid);
        };
        self.0 = rest;
        text(head).ok_or(MalformedOption::Invalid)
    }

    fn end(&self) -> Result<(), MalformedOption> {
        if self.0.is_empty() { Ok(()) } else { Err(MalformedOption::Invalid) }
    }
}
