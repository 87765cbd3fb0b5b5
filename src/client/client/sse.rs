use roost_core::limits::SSE_MESSAGE_BYTES_MAX;

/// A message in a server-sent event stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SseMessage {
    /// The most recent event id, from this message or an earlier one.
    pub id: Option<String>,
    /// The event name. Defaults to `message`.
    pub event: String,
    /// The data lines, joined with newlines.
    pub data: String,
}

/// The error for a message larger than [`SSE_MESSAGE_BYTES_MAX`]. The stream cannot be used
/// afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SseOverflow;

/// An incremental parser for `text/event-stream` bodies (WHATWG HTML, section 9.2.6).
///
/// Chunks may be split anywhere, and lines may end in LF, CR or CRLF. Comments and unknown fields
/// are skipped, as are messages with neither data nor an event name.
#[derive(Debug, Default)]
pub struct SseParser {
    /// The incomplete line received so far.
    line: Vec<u8>,
    /// Whether the last byte was a CR, in which case a following LF is part of the same line
    /// ending.
    after_cr: bool,
    id: Option<String>,
    event: String,
    data: String,
    /// Whether the message has a `data` line, even an empty one.
    has_data: bool,
}

impl SseParser {
    /// Feeds `chunk` to the parser and returns the messages that it completes, in order. Takes time
    /// linear in the size of `chunk`.
    pub fn push(&mut self, mut chunk: &[u8]) -> Result<Vec<SseMessage>, SseOverflow> {
        let mut messages = Vec::new();
        while let Some(&first) = chunk.first() {
            if std::mem::take(&mut self.after_cr) && first == b'\n' {
                chunk = &chunk[1..];
                continue;
            }

            let Some(end) = chunk.iter().position(|&byte| byte == b'\n' || byte == b'\r') else {
                self.line.extend_from_slice(chunk);
                self.check_size()?;
                break;
            };

            self.line.extend_from_slice(&chunk[..end]);
            self.after_cr = chunk[end] == b'\r';
            chunk = &chunk[end + 1..];
            messages.extend(self.end_line());
            self.check_size()?;
        }
        Ok(messages)
    }

    /// Returns whether a line or a message has begun, but has not ended yet.
    pub(super) fn is_within_message(&self) -> bool {
        !self.line.is_empty() || self.has_data || !self.event.is_empty()
    }

    fn check_size(&self) -> Result<(), SseOverflow> {
        if self.line.len() + self.data.len() > SSE_MESSAGE_BYTES_MAX {
            Err(SseOverflow)
        } else {
            Ok(())
        }
    }

    fn end_line(&mut self) -> Option<SseMessage> {
        let bytes = std::mem::take(&mut self.line);
        if bytes.is_empty() {
            return self.end_message();
        }

        let line = String::from_utf8_lossy(&bytes);
        let (field, value) = line.split_once(':').unwrap_or((&line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match field {
            "data" => {
                if self.has_data {
                    self.data.push('\n');
                }
                self.data.push_str(value);
                self.has_data = true;
            }
            "event" => self.event = value.to_owned(),
            "id" => self.id = Some(value.to_owned()),
            _ => {}
        }
        None
    }

    fn end_message(&mut self) -> Option<SseMessage> {
        let event = std::mem::take(&mut self.event);
        let data = std::mem::take(&mut self.data);
        let named = !event.is_empty();

        // The standard drops messages without data. Keep named ones, because `progress` may carry
        // only an id.
        if !std::mem::take(&mut self.has_data) && !named {
            return None;
        }

        let event = if named { event } else { "message".to_owned() };
        Some(SseMessage { id: self.id.clone(), event, data })
    }
}

#[cfg(test)]
mod tests {
    use roost_core::limits::SSE_MESSAGE_BYTES_MAX;

    use super::{SseMessage, SseOverflow, SseParser};

    const STREAM: &str = ": hello\nretry: 1000\n\nid: 41\nevent: snapshot\ndata: {\"a\":\ndata:1}\n\n\
                          id: 42\nevent: progress\n\n: ping\n\ndata\n\nevent:change\ndata:  é\n\n";

    fn expected() -> Vec<SseMessage> {
        let message = |id: &str, event: &str, data: &str| SseMessage {
            id: Some(id.to_owned()),
            event: event.to_owned(),
            data: data.to_owned(),
        };
        vec![
            message("41", "snapshot", "{\"a\":\n1}"),
            message("42", "progress", ""),
            message("42", "message", ""),
            message("42", "change", " é"),
        ]
    }

    #[test]
    fn parsing_is_independent_of_chunk_boundaries_and_line_endings() {
        for ending in ["\n", "\r\n", "\r"] {
            let stream = STREAM.replace('\n', ending);
            for size in 1..=stream.len() {
                let mut parser = SseParser::default();
                let messages: Vec<_> = stream
                    .as_bytes()
                    .chunks(size)
                    .flat_map(|chunk| parser.push(chunk).unwrap())
                    .collect();
                assert_eq!(messages, expected(), "ending {ending:?}, chunks of {size}");
            }
        }
    }

    #[test]
    fn incomplete_message_is_not_returned() {
        let mut parser = SseParser::default();
        assert_eq!(parser.push(b"id: 1\ndata: x\n"), Ok(vec![]));
        assert_eq!(parser.push(b"\n").unwrap().len(), 1);
    }

    #[test]
    fn oversized_message_is_an_overflow() {
        let mut parser = SseParser::default();
        let chunk = vec![b'x'; SSE_MESSAGE_BYTES_MAX];
        assert_eq!(parser.push(&chunk), Ok(vec![]));
        assert_eq!(parser.push(b"xx"), Err(SseOverflow));
    }
}
