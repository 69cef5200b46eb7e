//! Reads a file for the JSON parser, and counts its lines.
use std::cell::Cell;
use std::io::{self, BufRead, BufReader, Cursor, Read};

/// Each of several joined files can begin with a byte order mark, or with the prompt that `get --user` prints on stdout.
const NOISE: [&[u8]; 5] = [b" ", b"\t", b"\r", "\u{feff}".as_bytes(), b"Password: "];

/// The position of the last byte that was read. The parser's own position is often beyond the mistake.
#[derive(Clone, Copy, Default)]
pub struct Position {
    line_breaks: usize,
    bytes_in_line: usize,
    /// The line of the last byte that is not white space.
    pub line: usize,
    /// The column of that byte.
    pub column: usize,
    /// The line of the byte before it, again without white space.
    pub previous_line: usize,
}

pub struct Input<'a> {
    reader: BufReader<Box<dyn Read + 'a>>,
    position: &'a Cell<Position>,
}

impl<'a> Input<'a> {
    /// Accepts UTF-8, and UTF-16 with a byte order mark. The inner error says why the file is refused.
    pub fn open(mut file: impl Read + 'a, position: &'a Cell<Position>) -> io::Result<Result<Self, String>> {
        let mut start = Vec::new();
        file.by_ref().take(2).read_to_end(&mut start)?;
        let reader: Box<dyn Read + 'a> = match start[..] {
            [0x1f, 0x8b] => {
                return Ok(Err("it is compressed; run `gzip -dc FILE | etcdctl import -`".into()));
            }
            [0xff, 0xfe] | [0xfe, 0xff] => {
                file.read_to_end(&mut start)?;
                match golang::yaml::decode(start) {
                    Ok(text) => Box::new(Cursor::new(text)),
                    Err(error) => return Ok(Err(format!("line {}: {}", error.line, error.reason))),
                }
            }
            _ => Box::new(Cursor::new(start).chain(file)),
        };
        Ok(Ok(Input { reader: BufReader::new(reader), position }))
    }

    /// Skips what may precede a document.
    pub fn skip_noise(&mut self) -> io::Result<Next> {
        while let Some(&first) = self.reader.fill_buf()?.first() {
            if first == b'{' {
                return Ok(Next::Document);
            }
            let noise = NOISE.into_iter().find(|noise| noise[0] == first).unwrap_or(b"\n");
            let mut found = Vec::new();
            self.by_ref().take(noise.len() as u64).read_to_end(&mut found)?;
            if found != noise {
                return Ok(Next::Other);
            }
        }
        Ok(Next::End)
    }
}

pub enum Next {
    Document,
    Other,
    End,
}

impl Read for Input<'_> {
    /// Reads one byte, which is all that the parser asks for.
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let ([first, ..], &[byte, ..]) = (out, self.reader.fill_buf()?) else { return Ok(0) };
        *first = byte;
        self.reader.consume(1);

        let mut position = self.position.get();
        position.bytes_in_line += 1;
        match byte {
            b'\n' => {
                position.line_breaks += 1;
                position.bytes_in_line = 0;
            }
            b' ' | b'\t' | b'\r' => {}
            _ => {
                position.previous_line = position.line;
                position.line = position.line_breaks + 1;
                position.column = position.bytes_in_line;
            }
        }
        self.position.set(position);
        Ok(1)
    }
}
