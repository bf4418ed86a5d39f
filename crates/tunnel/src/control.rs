//! The control stream: newline-delimited JSON, the same in both directions.
//!
//! A message whose `type` this version does not know is read as [`Message::Unknown`] and ignored,
//! so both ends of one major version work together.

use bytes::{Bytes, BytesMut};
use h2::{RecvStream, SendStream};
use piko_wire::EndpointId;
use piko_wire::Protocol;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::SessionError;
use crate::flow::frame_size::FrameSize;
use crate::limits::{CONTROL_WRITE_TIMEOUT, MAX_CONTROL_LINE};
use crate::stream::send::{SendError, Sender};

/// The code of [`Message::Refused`] for an endpoint that the agent's token does not permit.
pub const NOT_PERMITTED: &str = "endpoint_not_permitted";

/// One line of the control stream. Each variant's comment begins with the end that sends it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Message {
    /// Agent: listen on an endpoint. `id` is the agent's, new for each listener of the tunnel.
    Listen {
        /// The agent's number for this listener.
        id: u64,
        /// The endpoint, within the tenant of the agent's token.
        endpoint: EndpointId,
        /// Does the service take HTTP requests or plain bytes? HTTP if it is missing.
        #[serde(default)]
        protocol: Protocol,
    },
    /// Node: the listener is registered and routable on this node.
    Listening {
        /// The number that [`Message::Listen`] gave.
        id: u64,
        /// Where clients reach the endpoint (`proxy.public_url`). For people.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        url: Option<String>,
        /// Where they reach all endpoints, and name this one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        proxy: Option<String>,
    },
    /// Node: the listener is refused.
    Refused {
        /// The number that [`Message::Listen`] gave.
        id: u64,
        /// Stable code, which agents may act on ([`NOT_PERMITTED`]).
        code: String,
        /// The reason in words, for the agent's log.
        message: String,
    },
    /// Agent: stop routing to a listener. Streams in flight go on.
    Unlisten {
        /// The number that [`Message::Listen`] gave.
        id: u64,
    },
    /// Agent: whether a listener's service works, by its probe. Without a listener, how busy the sender is:
    /// information only.
    Health {
        /// Requests in flight. Earlier versions insist on it.
        #[serde(default)]
        inflight: u64,
        /// The number that [`Message::Listen`] gave. Earlier agents leave it out.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id: Option<u64>,
        /// What the probe found. A message without `id` has none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        healthy: Option<bool>,
    },
    /// Node: this node is leaving; connect elsewhere, then close this tunnel.
    Drain {
        /// How long the node will wait, milliseconds.
        grace_ms: u64,
    },
    /// A type of a later version: ignored.
    #[serde(other)]
    Unknown,
}

/// Both directions of the control stream.
pub struct ControlStream {
    sender: ControlSender,
    receiver: ControlReceiver,
}

/// The writing half. [`ControlSender::finish`] ends it well.
pub struct ControlSender(Sender);

/// The reading half.
pub struct ControlReceiver {
    stream: RecvStream,
    lines: Lines,
}

/// What has come of a peer's lines, the last of them perhaps in part.
#[derive(Default)]
pub(crate) struct Lines {
    buffer: BytesMut,
    /// So many bytes of it have no newline. A peer may send a line byte by byte: to look at all of them again for each
    /// would hold up everybody on this thread.
    searched: usize,
}

impl ControlStream {
    pub(crate) fn new(send: SendStream<Bytes>, recv: RecvStream) -> Self {
        let receiver = ControlReceiver { stream: recv, lines: Lines::default() };
        ControlStream { sender: ControlSender(Sender::new(send, FrameSize::ANY)), receiver }
    }

    /// Two owners, one for each direction.
    pub fn split(self) -> (ControlSender, ControlReceiver) {
        (self.sender, self.receiver)
    }

    /// Sends one message, like [`ControlSender::send`].
    pub async fn send(&mut self, message: &Message) -> Result<(), SessionError> {
        self.sender.send(message).await
    }

    /// The next message, like [`ControlReceiver::recv`].
    pub async fn recv(&mut self) -> Result<Option<Message>, SessionError> {
        self.receiver.recv().await
    }
}

impl ControlSender {
    /// Sends one message. Not cancel safe: half a line may have been sent.
    pub async fn send(&mut self, message: &Message) -> Result<(), SessionError> {
        let mut line = serde_json::to_vec(message).map_err(SessionError::ControlMalformed)?;
        line.push(b'\n');
        match timeout(CONTROL_WRITE_TIMEOUT, self.0.data(line.into(), false)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(SendError::Ended(e))) => Err(e.into()),
            Ok(Err(SendError::Closed)) => Err(SessionError::Closed),
            Err(_) => Err(SessionError::ControlStuck(CONTROL_WRITE_TIMEOUT)),
        }
    }

    /// Ends this direction: nothing more will be said. A tunnel can end well only once both ends did,
    /// since HTTP/2 waits for its open streams.
    pub fn finish(&mut self) {
        // It fails only on a stream that has ended anyway.
        let _ = self.0.finish();
    }
}

impl ControlReceiver {
    /// The next message; `None` once the peer has ended its side. Cancel safe.
    pub async fn recv(&mut self) -> Result<Option<Message>, SessionError> {
        loop {
            if let Some(line) = self.lines.take()? {
                return serde_json::from_slice(&line).map(Some).map_err(SessionError::ControlMalformed);
            }
            match self.stream.data().await {
                Some(data) => {
                    let data = data?;
                    self.lines.extend(&data);
                    // Given back at once: `Lines::take` bounds what is kept, so that window need not.
                    self.stream.flow_control().release_capacity(data.len())?;
                }
                None => return Ok(None),
            }
        }
    }
}

impl Lines {
    pub(crate) fn extend(&mut self, data: &[u8]) {
        self.buffer.extend_from_slice(data);
    }

    /// Takes one line off, without its newline. Empty lines are skipped.
    pub(crate) fn take(&mut self) -> Result<Option<BytesMut>, SessionError> {
        while let Some(found) = self.buffer[self.searched..].iter().position(|&b| b == b'\n') {
            let end = self.searched + found;
            // Whole, and yet too long: refused below, like a line whose end has not come.
            if end > MAX_CONTROL_LINE {
                break;
            }
            let mut line = self.buffer.split_to(end + 1);
            self.searched = 0;
            line.truncate(end);
            if !line.is_empty() {
                return Ok(Some(line));
            }
        }
        if self.buffer.is_empty() {
            // An idle tunnel would keep room for all the listeners that its agent once registered.
            self.buffer = BytesMut::new();
        }
        self.searched = self.buffer.len();
        if self.searched > MAX_CONTROL_LINE {
            return Err(SessionError::ControlTooLong(MAX_CONTROL_LINE));
        }
        Ok(None)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may panic")]
mod tests {
    use super::*;

    #[test]
    fn messages_have_the_documented_shape() {
        let listen =
            Message::Listen { id: 1, endpoint: "my-endpoint".parse().unwrap(), protocol: Protocol::Http };
        let json = r#"{"type":"listen","id":1,"endpoint":"my-endpoint","protocol":"http"}"#;
        assert_eq!(serde_json::to_string(&listen).unwrap(), json);
        assert_eq!(serde_json::from_str::<Message>(json).unwrap(), listen);
    }

    #[test]
    fn listening_omits_unknown_urls() {
        let bare = Message::Listening { id: 1, url: None, proxy: None };
        let json = r#"{"type":"listening","id":1}"#;
        assert_eq!(serde_json::to_string(&bare).unwrap(), json, "as earlier versions say it");
        assert_eq!(serde_json::from_str::<Message>(json).unwrap(), bare);
    }

    #[test]
    fn health_is_compatible_with_earlier_versions() {
        let update = Message::Health { inflight: 0, id: Some(1), healthy: Some(false) };
        let json = r#"{"type":"health","inflight":0,"id":1,"healthy":false}"#;
        assert_eq!(serde_json::to_string(&update).unwrap(), json);
        let old = Message::Health { inflight: 3, id: None, healthy: None };
        assert_eq!(serde_json::from_str::<Message>(r#"{"type":"health","inflight":3}"#).unwrap(), old);
    }

    #[test]
    fn unknown_message_type_is_not_an_error() {
        let json = r#"{"type":"resize","by":[1,2],"more":{"x":1}}"#;
        assert_eq!(serde_json::from_str::<Message>(json).unwrap(), Message::Unknown);
    }

    #[test]
    fn lines_are_taken_one_by_one_and_bounded() {
        let mut lines = Lines::default();
        lines.extend(b"\n{\"a\":1}\nhalf");
        assert_eq!(lines.take().unwrap().unwrap(), &b"{\"a\":1}"[..]);
        assert!(lines.take().unwrap().is_none());
        lines.extend(b"\n");
        assert_eq!(lines.take().unwrap().unwrap(), &b"half"[..]);
        lines.extend(&vec![b'x'; MAX_CONTROL_LINE + 1]);
        assert!(matches!(lines.take(), Err(SessionError::ControlTooLong(_))));
    }

    #[test]
    fn each_byte_is_scanned_once() {
        let mut lines = Lines::default();
        for _ in 0..MAX_CONTROL_LINE {
            lines.extend(b"x");
            assert!(lines.take().unwrap().is_none());
            assert_eq!(lines.searched, lines.buffer.len());
        }
    }

    #[test]
    fn buffer_is_freed_once_all_lines_are_read() {
        let mut lines = Lines::default();
        lines.extend(&b"{}\n".repeat(1_000));
        assert_eq!(std::iter::from_fn(|| lines.take().unwrap()).count(), 1_000);
        assert!(!lines.buffer.try_reclaim(1));
    }
}
