//! Record headers: two bits for the type and 30 for a byte count, in big-endian order.

pub(super) const HEADER: usize = 4;
pub(super) const MAX_COUNT: u32 = (1 << 30) - 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Record {
    /// This many bytes of the stream follow. A count of 0 requests an acknowledgment.
    Data(u32),
    /// This many more bytes were received.
    Ack(u32),
    /// The sender has closed the tunnel, and will not resume it.
    End,
}

impl Record {
    pub(super) fn encode(self) -> [u8; HEADER] {
        u32::to_be_bytes(match self {
            Record::Data(count) => count,
            Record::Ack(count) => 1 << 30 | count,
            Record::End => 2 << 30,
        })
    }

    pub(super) fn decode(header: [u8; HEADER]) -> Option<Record> {
        let header = u32::from_be_bytes(header);
        match (header >> 30, header & MAX_COUNT) {
            (0, count) => Some(Record::Data(count)),
            (1, count) => Some(Record::Ack(count)),
            (2, 0) => Some(Record::End),
            _ => None,
        }
    }
}
