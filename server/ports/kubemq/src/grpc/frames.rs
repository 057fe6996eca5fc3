//! Recognizes the few HTTP/2 frames of interest from a client, and encodes the one frame that we write without the
//! library.

/// A frame of interest from the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientFrame {
    /// A clean shutdown: a GOAWAY without an error.
    GoAway,
    /// The client has read everything up to the ping with this number.
    PingAck(u64),
    /// The client has canceled a stream.
    Reset,
}

pub(super) const PREFACE_BYTES: usize = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".len();
pub(super) const HEADER_BYTES: usize = 9;
/// The length of a frame header plus a whole ping payload, or plus the relevant part of a GOAWAY: the last stream id
/// and the error code.
pub(super) const HEAD_BYTES: usize = HEADER_BYTES + 8;
pub(super) const RST_STREAM: u8 = 3;
pub(super) const PING: u8 = 6;
pub(super) const GOAWAY: u8 = 7;
pub(super) const ACK_FLAG: u8 = 1;
const ERROR_CODE_BYTES: usize = 4;
const NO_ERROR: [u8; ERROR_CODE_BYTES] = [0; ERROR_CODE_BYTES];

/// Encodes a ping frame with the given number as its payload.
pub(super) fn ping(number: u64) -> [u8; HEAD_BYTES] {
    let mut frame = [0, 0, 8, PING, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    frame[HEADER_BYTES..].copy_from_slice(&number.to_be_bytes());
    frame
}

/// Scans the bytes from a client. Other frames are skipped by their length.
#[derive(Default)]
pub struct Scanner {
    /// The part of the frame's head received so far.
    head: [u8; HEAD_BYTES],
    filled: usize,
    /// How much of the payload belongs to the head. Zero until the header is complete.
    head_payload: usize,
    /// The bytes that remain to be skipped.
    to_skip: usize,
    has_begun: bool,
}

impl Scanner {
    /// Scans the next bytes and calls the callback for each frame of interest.
    pub fn scan(&mut self, mut bytes: &[u8], mut on_frame: impl FnMut(ClientFrame)) {
        if !self.has_begun {
            (self.has_begun, self.to_skip) = (true, PREFACE_BYTES);
        }
        while !bytes.is_empty() {
            let skipped = self.to_skip.min(bytes.len());
            self.to_skip -= skipped;
            bytes = &bytes[skipped..];
            let wanted = HEADER_BYTES + self.head_payload;
            let (more, later) = bytes.split_at(bytes.len().min(wanted - self.filled));
            self.head[self.filled..self.filled + more.len()].copy_from_slice(more);
            self.filled += more.len();
            bytes = later;
            if self.filled == wanted {
                self.parse_head().into_iter().for_each(&mut on_frame);
            }
        }
    }

    fn parse_head(&mut self) -> Option<ClientFrame> {
        let [high, middle, low, kind, flags, _, _, _, _, payload @ ..] = self.head;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        let needed = match kind {
            // A reset is reported only when the library has its whole frame too.
            RST_STREAM => ERROR_CODE_BYTES,
            GOAWAY => payload.len(),
            PING if flags & ACK_FLAG != 0 => payload.len(),
            _ => 0,
        };
        if self.head_payload < needed && needed <= length {
            self.head_payload = needed;
            return None;
        }

        let payload_bytes = std::mem::take(&mut self.head_payload);
        self.to_skip = length - payload_bytes;
        self.filled = 0;

        match kind {
            RST_STREAM => Some(ClientFrame::Reset),
            PING if payload_bytes > 0 => Some(ClientFrame::PingAck(u64::from_be_bytes(payload))),
            GOAWAY if payload_bytes > 0 && payload.ends_with(&NO_ERROR) => Some(ClientFrame::GoAway),
            _ => None,
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Encodes a client preface and frames with the given types and payloads. Every frame has the ACK flag.
    pub(in crate::grpc) fn frames(frames: &[(u8, &[u8])]) -> Vec<u8> {
        let mut all = vec![b'P'; PREFACE_BYTES];
        for (kind, payload) in frames {
            all.extend_from_slice(&u32::try_from(payload.len()).unwrap().to_be_bytes()[1..]);
            all.extend_from_slice(&[*kind, ACK_FLAG, 0, 0, 0, 1]);
            all.extend_from_slice(payload);
        }
        all
    }

    #[test]
    fn frames_are_found_however_the_input_is_split() {
        let goaway: (u8, &[u8]) = (GOAWAY, b"\0\0\0\x05\0\0\0\0client closed");
        let ping_ack: (u8, &[u8]) = (PING, b"\0\0\0\0\0\0\x01\x02");
        let mut client_ping = frames(&[]);
        client_ping.extend(ping(7));
        for (input, expected) in [
            (frames(&[(4, &[]), (0, &[7; 300]), goaway, (8, &[0; 4])]), vec![ClientFrame::GoAway]),
            (frames(&[ping_ack, (0, &[1]), goaway]), vec![ClientFrame::PingAck(258), ClientFrame::GoAway]),
            // A GOAWAY with an error; one that is too short; frame bytes inside another frame's payload; the client's
            // own ping.
            (frames(&[(GOAWAY, b"\0\0\0\0\0\0\0\x02"), (0, &[0; 70_000])]), vec![]),
            (frames(&[(GOAWAY, &[0; 4]), (3, &[0; 4]), (8, &[0; 4])]), vec![ClientFrame::Reset]),
            (frames(&[(0, &frames(&[goaway, ping_ack])[PREFACE_BYTES..])]), vec![]),
            (client_ping, vec![]),
            (frames(&[]), vec![]),
        ] {
            for size in [1, 2, 7, 9, 17, 64, input.len()] {
                let mut scanner = Scanner::default();
                let mut found = Vec::new();
                input.chunks(size).for_each(|bytes| scanner.scan(bytes, |frame| found.push(frame)));
                assert_eq!(found, expected, "in chunks of {size} bytes");
            }
        }
    }

    #[test]
    fn a_reset_is_reported_only_with_its_last_byte() {
        let input = frames(&[(RST_STREAM, &[0; 4])]);
        let (start, last_byte) = input.split_at(input.len() - 1);
        let mut scanner = Scanner::default();
        let mut found = Vec::new();

        scanner.scan(start, |frame| found.push(frame));
        assert_eq!(found, []);

        scanner.scan(last_byte, |frame| found.push(frame));
        assert_eq!(found, [ClientFrame::Reset]);
    }
}
