//! Splits a file into JSON objects, as editors and shells save them.

use std::fmt;
use std::io::{self, BufRead, BufReader, Read};

use encoding_rs_io::{DecodeReaderBytes, DecodeReaderBytesBuilder};
use instar_config::logging::one_line;
use serde::de::DeserializeOwned;

use super::format::Object;
use crate::error::Error;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
pub(super) const EXPECTED: &str = "a key file has objects like {\"key\":\"/a\",\"value\":\"text\"}, one per line, \
                        or the output of `etcdctl get -w json`";
pub(super) const TRUNCATED: &str = "the file is incomplete, so export it again";

/// Where a key is in the file.
#[derive(Debug, Clone, Copy)]
pub struct Place {
    line: u32,
    /// Its index in etcdctl's output, which is one object.
    index: Option<u32>,
}

impl fmt::Display for Place {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "line {}", self.line)?;
        self.index.map_or(Ok(()), |index| write!(formatter, ", .kvs[{index}]"))
    }
}

impl Place {
    pub(super) fn invalid(self, why: impl fmt::Display, advice: impl Into<String>) -> Error {
        Error::File { why: format!("{self}: {why}"), advice: advice.into() }
    }

    pub(super) fn element(self, index: u32) -> Self {
        Self { index: Some(index), ..self }
    }
}

pub(super) struct Objects<R> {
    text: BufReader<DecodeReaderBytes<R, Vec<u8>>>,
    /// The line of the next byte.
    line: u32,
}

impl<R: Read> Read for Objects<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.text.read(buffer)?;
        self.line += buffer[..length].iter().filter(|byte| **byte == b'\n').count() as u32;
        Ok(length)
    }
}

impl<R: Read> Objects<R> {
    pub fn new(file: R) -> Self {
        // It converts UTF-16 with a byte order mark, and leaves invalid UTF-8 for the parser to find.
        let text = DecodeReaderBytesBuilder::new().utf8_passthru(true).build(file);
        Self { text: BufReader::new(text), line: 1 }
    }

    /// An array becomes the `elements` of an object.
    pub fn next(&mut self) -> Result<Option<(Place, Object)>, Error> {
        loop {
            let place = Place { line: self.line, index: None };
            let mut line = Vec::new();
            let read = self.text.read_until(b'\n', &mut line);
            if read.map_err(|error| place.invalid(format!("cannot read the file: {error}"), ""))?
                == 0
            {
                return Ok(None);
            }
            self.line += 1;
            // Concatenated files can have a mark on any line.
            let line = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&line);
            if line.contains(&0) {
                let advice = "a key file is UTF-8, or UTF-16 with a byte order mark; for a backup, \
                              use `snapshot restore` or `undo --from-backup`";
                return Err(place.invalid("the file is not text", advice));
            }
            let object = match line.trim_ascii().first() {
                None => continue,
                Some(b'{') => self.parse(place, line)?,
                Some(b'[') => Object::of_array(self.parse(place, line)?),
                Some(_) => return Err(place.invalid("expected a JSON object", EXPECTED)),
            };
            return Ok(Some((place, object)));
        }
    }

    fn parse<T: DeserializeOwned>(&mut self, place: Place, line: &[u8]) -> Result<T, Error> {
        let parsed = match serde_json::from_slice(line) {
            // It has more lines, as after jq. The parser stops at its last byte.
            Err(error) if error.is_eof() => {
                T::deserialize(&mut serde_json::Deserializer::from_reader(line.chain(self)))
            }
            parsed => parsed,
        };
        parsed.map_err(|error| not_parsed(place, line, &error))
    }
}

/// The parser counts lines from the object's first, which is at `start`.
fn not_parsed(start: Place, first_line: &[u8], error: &serde_json::Error) -> Error {
    if error.is_eof() {
        return start.invalid("the file ends inside this object", TRUNCATED);
    }
    if str::from_utf8(first_line).is_err() {
        return start.invalid("the text is not UTF-8", "save the file as UTF-8");
    }
    if first_line.windows(2).any(|pair| pair == b"\r{") {
        return start.invalid("lines end with CR alone", "save the file with LF or CRLF");
    }
    let text = error.to_string();
    let why = text.rsplit_once(" at line ").map_or(text.as_str(), |(why, _)| why);
    let why = format!("{:.300}", one_line(why));
    // In column 0, the error is the end of the line before.
    match error.line().saturating_sub(1 + usize::from(error.column() == 0)) as u32 {
        0 => start.invalid(why, EXPECTED),
        later => Place { line: start.line + later, index: None }
            .invalid(format!("{why}, in the object that begins at {start}"), EXPECTED),
    }
}
