//! The server's side of the TDS protocol, as far as the tests need it.

use std::io::{Read, Result, Write};
use std::net::TcpStream;
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

/// The types of messages.
pub const BATCH: u8 = 1;
pub const RPC: u8 = 3;
pub const RESPONSE: u8 = 4;
pub const ATTENTION: u8 = 6;
const PRELOGIN: u8 = 18;

const ENCRYPTION_NOT_SUPPORTED: u8 = 2;

pub trait Transport: Read + Write {}

impl<T: Read + Write> Transport for T {}

/// A parameter, or a cell of a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cell {
    Null,
    Text(String),
    Bytes(Vec<u8>),
    Bit(bool),
    Int(i32),
    BigInt(i64),
}

impl From<&str> for Cell {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

pub fn read(input: &mut dyn Transport) -> Result<(u8, Vec<u8>)> {
    let mut header = [0; 8];
    let mut message = Vec::new();
    while header[1] & 1 == 0 {
        input.read_exact(&mut header)?;
        let start = message.len();
        message.resize(start + usize::from(u16::from_be_bytes([header[2], header[3]])) - 8, 0);
        input.read_exact(&mut message[start..])?;
    }
    Ok((header[0], message))
}

pub fn write(output: &mut dyn Transport, kind: u8, message: &[u8]) -> Result<()> {
    let packets = message.chunks(4088);
    let mut bytes = Vec::new();
    let last = packets.len() - 1;
    for (index, packet) in packets.enumerate() {
        bytes.put_slice(&[kind, u8::from(index == last)]);
        bytes.put_u16(packet.len() as u16 + 8);
        bytes.put_u32(0);
        bytes.put_slice(packet);
    }
    output.write_all(&bytes)?;
    output.flush()
}

/// Negotiates encryption, and returns the stream and whether it is encrypted. The handshake travels in TDS packets.
pub fn accept(mut socket: TcpStream, tls: Arc<ServerConfig>) -> Result<(Box<dyn Transport>, bool)> {
    socket.set_nodelay(true)?;
    let (_, options) = read(&mut socket)?;
    let option = options.chunks(5).find(|option| option[0] == 1).unwrap();
    let is_encrypted = options[usize::from((&option[1..]).get_u16())] != ENCRYPTION_NOT_SUPPORTED;
    let level = if is_encrypted { 1 } else { ENCRYPTION_NOT_SUPPORTED };
    write(&mut socket, RESPONSE, &[0, 0, 11, 0, 6, 1, 0, 17, 0, 1, 0xff, 16, 0, 0, 0, 0, 0, level])?;
    if !is_encrypted {
        return Ok((Box::new(socket), false));
    }
    let mut session = ServerConnection::new(tls).unwrap();
    while session.is_handshaking() {
        let (_, records) = read(&mut socket)?;
        let mut records = &records[..];
        let mut response = Vec::new();
        while !records.is_empty() {
            session.read_tls(&mut records)?;
            session.process_new_packets().map_err(std::io::Error::other)?;
        }
        while session.wants_write() {
            session.write_tls(&mut response)?;
        }
        if !response.is_empty() {
            write(&mut socket, PRELOGIN, &response)?;
        }
    }
    Ok((Box::new(StreamOwned::new(session, socket)), true))
}

fn decode(bytes: &[u8]) -> String {
    String::from_utf16(&bytes.chunks(2).map(|mut unit| unit.get_u16_le()).collect::<Vec<_>>()).unwrap()
}

fn encode(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// Returns the user, password, server and database of a login.
pub fn login(message: &[u8]) -> [String; 4] {
    [40, 44, 52, 68].map(|position| {
        let mut field = &message[position..];
        let bytes = &message[usize::from(field.get_u16_le())..][..2 * usize::from(field.get_u16_le())];
        let reveal = |byte: &u8| if position == 44 { (byte ^ 0xa5).rotate_left(4) } else { *byte };
        decode(&bytes.iter().map(reveal).collect::<Vec<_>>())
    })
}

/// Returns the SQL and the parameters of a batch or of a call of `sp_executesql`.
pub fn statement(kind: u8, message: &[u8]) -> (String, Vec<Cell>) {
    let mut rest = &message[(&message[..]).get_u32_le() as usize..];
    if kind == BATCH {
        return (decode(rest), Vec::new());
    }
    rest.advance(6);
    let mut parameters = Vec::new();
    while !rest.is_empty() {
        // The name and the flags.
        rest.advance(2 * usize::from(rest[0]) + 2);
        parameters.push(parameter(&mut rest));
    }
    let Cell::Text(sql) = parameters[0].clone() else { panic!("the first parameter is the SQL") };
    (sql, parameters.split_off(2))
}

fn parameter(rest: &mut &[u8]) -> Cell {
    let kind = rest.get_u8();
    match kind {
        0x1f => return Cell::Null,
        0x26 if rest.get_u16() == 0x0808 => return Cell::BigInt(rest.get_i64_le()),
        0xa5 | 0xe7 => {}
        other => panic!("unexpected type {other:#x}"),
    }
    let is_chunked = rest.get_u16_le() == 0xffff;
    let mut bytes = Vec::new();
    rest.advance(if kind == 0xe7 { 5 } else { 0 } + if is_chunked { 8 } else { 0 });
    loop {
        let length = if is_chunked { rest.get_u32_le() as usize } else { rest.get_u16_le().into() };
        bytes.put(rest.copy_to_bytes(length));
        if length == 0 || !is_chunked {
            return if kind == 0xe7 { Cell::Text(decode(&bytes)) } else { Cell::Bytes(bytes) };
        }
    }
}

/// The tokens of a response.
#[derive(Default)]
pub struct Tokens(pub Vec<u8>);

impl Tokens {
    fn sized(mut self, token: u8, parts: &[&[u8]]) -> Self {
        self.0.put_u8(token);
        self.0.put_u16_le(parts.concat().len() as u16);
        self.0.put_slice(&parts.concat());
        self
    }

    fn end(mut self, status: u16, count: u64) -> Self {
        self.0.put_u8(0xfd);
        self.0.put_u32_le(status.into());
        self.0.put_u64_le(count);
        self
    }

    pub fn done(self, count: u64) -> Self {
        self.end(0x10, count)
    }

    pub fn canceled(self) -> Self {
        self.end(0x20, 0)
    }

    pub fn logged_in(self) -> Self {
        self.sized(0xad, &[&[1, 0x74, 0, 0, 4, 0, 16, 0, 0, 0]])
    }

    pub fn redirect(self, server: &str, port: u16) -> Self {
        let length = server.len() as u16;
        let parts = [(5 + 2 * length).to_le_bytes(), port.to_le_bytes(), length.to_le_bytes()];
        self.sized(0xe3, &[&[20], &parts[0], &[0], &parts[1], &parts[2], &encode(server), &[0, 0]])
    }

    pub fn error(self, number: u32, severity: u8) -> Self {
        self.sized(0xaa, &[&number.to_le_bytes(), &[1, severity, 6, 0], &encode("failed"), &[0; 6]]).end(2, 0)
    }

    /// Adds a result, whose columns have the types of the first row.
    pub fn rows(mut self, names: &[&str], rows: &[Vec<Cell>]) -> Self {
        let out = &mut self.0;
        out.put_u8(0x81);
        out.put_u16_le(names.len() as u16);
        for (name, cell) in names.iter().zip(&rows[0]) {
            out.put_slice(&[0, 0, 0, 0, 1, 0]);
            out.put_slice(match cell {
                Cell::Text(_) => &[0xe7, 0xff, 0xff, 9, 4, 0xd0, 0, 0x34][..],
                Cell::Bytes(_) => &[0xa5, 0xff, 0xff],
                Cell::Bit(_) => &[0x68, 1],
                Cell::Int(_) | Cell::Null => &[0x26, 4],
                Cell::BigInt(_) => &[0x26, 8],
            });
            out.put_u8(name.len() as u8);
            out.put_slice(&encode(name));
        }
        let chunked = |bytes: &[u8]| {
            let chunk =
                if bytes.is_empty() { Vec::new() } else { [&(bytes.len() as u32).to_le_bytes()[..], bytes].concat() };
            [&(bytes.len() as u64).to_le_bytes()[..], &chunk, &[0; 4]].concat()
        };
        for row in rows {
            out.put_u8(0xd1);
            out.extend(row.iter().flat_map(|cell| match cell {
                Cell::Null => vec![0],
                Cell::Text(text) => chunked(&encode(text)),
                Cell::Bytes(bytes) => chunked(bytes),
                Cell::Bit(flag) => vec![1, u8::from(*flag)],
                Cell::Int(number) => [&[4][..], &number.to_le_bytes()].concat(),
                Cell::BigInt(number) => [&[8][..], &number.to_le_bytes()].concat(),
            }));
        }
        self.end(0x11, rows.len() as u64)
    }
}
