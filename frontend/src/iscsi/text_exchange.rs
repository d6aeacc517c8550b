//! Text requests after the login (RFC 7143, §11.10, §11.11), mainly `SendTargets`.

use super::{
    Target,
    pdu::{NO_TAG, PduHeader, at, flag, response},
    text::{MalformedText, TEXT_BYTES_MAX, TextPairs, pairs},
};

/// The target transfer tag for continuing an exchange that spans several PDUs.
const MORE_TAG: u32 = 1;

/// The target's side of a text exchange.
#[derive(Debug, Default)]
pub(super) struct TextExchange {
    /// Request text that continues in a later PDU.
    received: Vec<u8>,
    /// The part of the response that has not been sent yet.
    rest: TextPairs,
}

impl TextExchange {
    /// Handles a text request, calling `answer` for each pair. Returns the next response PDU, with
    /// at most `most` bytes of text. The caller fills in the sequence numbers.
    ///
    /// # Errors
    /// The text is malformed or too long.
    pub(super) fn handle_request(
        &mut self,
        header: &PduHeader,
        data: &[u8],
        most: usize,
        mut answer: impl FnMut(&str, &str, &mut TextPairs),
    ) -> Result<(PduHeader, Vec<u8>), MalformedText> {
        if header.u32(at::SECOND_TAG) == NO_TAG {
            // A new request discards the rest of the previous response.
            self.rest = TextPairs::default();
        }
        self.received.extend_from_slice(data);
        if self.received.len() > TEXT_BYTES_MAX {
            return Err(MalformedText("the text request is too long"));
        }
        if !header.has(flag::CONTINUE) {
            let received = std::mem::take(&mut self.received);
            for (key, value) in pairs(&received)? {
                answer(key, value, &mut self.rest);
            }
        }
        let reply_text = self.rest.take(most);
        let has_more = !self.rest.is_empty() || header.has(flag::CONTINUE);
        let (flags, tag) = match (has_more, self.rest.is_empty()) {
            (false, _) => (flag::FINAL, NO_TAG),
            (true, false) => (flag::CONTINUE, MORE_TAG),
            (true, true) => (0, MORE_TAG),
        };
        let header = PduHeader::new(response::TEXT, flags)
            .with(at::LUN, header.array::<8>(at::LUN))
            .with_u32(at::TASK_TAG, header.task_tag())
            .with_u32(at::SECOND_TAG, tag)
            .with_data_bytes(reply_text.len());
        Ok((header, reply_text))
    }
}

/// Appends the name and portals of each target to a `SendTargets` response (appendix C).
pub(super) fn send_targets<'a>(
    targets: impl Iterator<Item = &'a Target>,
    reply_text: &mut TextPairs,
) {
    for target in targets {
        reply_text.push("TargetName", &target.name);
        for portal in &target.portals {
            reply_text.push("TargetAddress", &format!("{},{}", portal.address, portal.group));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::iscsi::{Portal, pdu::request};

    #[test]
    fn a_long_list_is_split_into_several_responses() {
        let portal = |group| Portal { address: format!("10.0.0.{group}:3260"), group };
        let target = |name: &str| Target { name: name.into(), portals: vec![portal(1), portal(2)] };
        let all: Vec<Target> = (0..9).map(|i| target(&format!("iqn.x:{i}"))).collect();
        let mut whole = TextPairs::default();
        send_targets(all.iter(), &mut whole);
        let mut exchange = TextExchange::default();
        let mut received = Vec::new();
        let mut tag = NO_TAG;
        let mut asked = &b"SendTargets=All\0"[..];
        loop {
            let header = PduHeader::new(request::TEXT, flag::FINAL).with_u32(at::SECOND_TAG, tag);
            let answer = |key: &str, _: &str, reply_text: &mut TextPairs| {
                assert_eq!(key, "SendTargets");
                send_targets(all.iter(), reply_text);
            };
            let (header, part) = exchange.handle_request(&header, asked, 100, answer).unwrap();
            assert!(part.len() <= 100 && header.data_bytes() == part.len());
            received.extend(part);
            tag = header.u32(at::SECOND_TAG);
            assert_eq!(header.has(flag::FINAL), tag == NO_TAG);
            if tag == NO_TAG {
                break;
            }
            asked = b"";
        }
        assert_eq!(received, whole.bytes());
    }
}
