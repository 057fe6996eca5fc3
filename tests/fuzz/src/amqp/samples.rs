//! Writes valid frames byte by byte, without the port's encoder.

use kubemq_port_amqp::protocol::LAYOUTS;
use kubemq_runtime::Random;

/// In ascending order, which is how `amq-protocol` writes a table.
const NAMES: [&[u8]; 7] = [b"", b"a", b"a.1", b"rabbitmq.h.a", b"rabbitmq.priority", b"x-death", "\u{e9}".as_bytes()];
const BINARY_NAME: &[u8] = b"\xff\x00";

/// The types of the properties, from the highest flag down.
const PROPERTIES: [&str; 14] = [
    "short", "short", "Table", "u8", "u8", "short", "short", "short", "short", "u64", "short", "short", "short",
    "short",
];

pub(super) struct Sampler<'a> {
    pub(super) random: &'a Random,
    /// Whether short strings may be other than UTF-8.
    pub(super) is_binary: bool,
}

impl Sampler<'_> {
    pub(super) fn frame(&self) -> Vec<u8> {
        match self.below(16) {
            0 => framed(8, 0, &[]),
            1 => framed(3, 1, &self.bytes(1 + self.below(40))),
            2..9 => self.content_header(),
            _ => {
                let (id, layout) = LAYOUTS[self.below(LAYOUTS.len())];
                self.method(id, layout)
            }
        }
    }

    pub(super) fn method(&self, (class, method): (u16, u16), layout: &[&str]) -> Vec<u8> {
        let mut payload = [class.to_be_bytes(), method.to_be_bytes()].concat();
        for run in layout.chunk_by(|a, b| *a == "bit" && *b == "bit") {
            match run[0] {
                "bit" => payload.push(self.below(1 << run.len()) as u8),
                kind => payload.extend(self.field(kind)),
            }
        }

        framed(1, u16::from(class != 10), &payload)
    }

    /// The body's size is 0.
    pub(super) fn content_header(&self) -> Vec<u8> {
        let flags = (self.below(1 << 14) << 2) as u16;
        let mut payload = [&[0, 60][..], &[0; 10], &flags.to_be_bytes()].concat();
        for (position, kind) in PROPERTIES.iter().enumerate() {
            if flags & (0x8000 >> position) != 0 {
                payload.extend(self.field(kind));
            }
        }

        framed(2, 1, &payload)
    }

    fn field(&self, kind: &str) -> Vec<u8> {
        match kind {
            "u8" => self.bytes(1),
            "u16" => self.bytes(2),
            "u32" => self.bytes(4),
            "u64" => self.bytes(8),
            "short" => short(self.text()),
            "long" => sized(self.text()),
            _ => self.table(0),
        }
    }

    fn table(&self, depth: usize) -> Vec<u8> {
        let names = NAMES.into_iter().chain(self.is_binary.then_some(BINARY_NAME));
        let entries =
            names.filter(|_| self.below(3 + depth) == 0).map(|name| [short(name), self.value(depth)].concat());

        sized(&entries.flatten().collect::<Vec<u8>>())
    }

    fn value(&self, depth: usize) -> Vec<u8> {
        let letters: &[u8] = if depth < 3 { b"tbBsuIilfdDTVxSSSAAFF" } else { b"tlSV" };
        let letter = letters[self.below(letters.len())];
        let value = match letter {
            b't' => vec![self.below(2) as u8],
            b'b' | b'B' => self.bytes(1),
            b's' | b'u' => self.bytes(2),
            b'I' | b'i' | b'f' => self.bytes(4),
            b'D' => self.bytes(5),
            b'l' | b'd' | b'T' => self.bytes(8),
            b'x' => sized(&self.bytes(self.below(4))),
            b'S' => sized(self.text()),
            b'A' => sized(&(0..self.below(3)).flat_map(|_| self.value(depth + 1)).collect::<Vec<u8>>()),
            b'F' => self.table(depth + 1),
            _ => Vec::new(),
        };

        [vec![letter], value].concat()
    }

    fn text(&self) -> &'static [u8] {
        NAMES.get(self.below(NAMES.len() + usize::from(self.is_binary))).unwrap_or(&BINARY_NAME)
    }

    fn bytes(&self, count: usize) -> Vec<u8> {
        (0..count).map(|_| self.below(256) as u8).collect()
    }

    fn below(&self, bound: usize) -> usize {
        self.random.below(bound as u64) as usize
    }
}

pub(super) fn framed(kind: u8, channel: u16, payload: &[u8]) -> Vec<u8> {
    [&[kind][..], &channel.to_be_bytes(), &sized(payload), b"\xce"].concat()
}

fn short(text: &[u8]) -> Vec<u8> {
    [&[text.len() as u8], text].concat()
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}
