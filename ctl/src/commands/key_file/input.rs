//! Reads and checks the whole file of an import, and keeps its entries in a temporary file.
//!
//! The keys stay in memory, to find duplicates. A file with the `begin` line of an export must also have the `end`
//! line, or it is truncated. A file with neither, as a script or a user may write it, is accepted.

use std::collections::HashMap;
use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};

use bytes::Bytes;
use encoding_rs_io::DecodeReaderBytesBuilder;
use instar_config::logging::{one_line, printable};
use prost::Message;
use serde::Deserialize as _;

use super::format::{self, EtcdctlPair, Marker, Object};
use crate::command_line::bytes::is_text;
use crate::commands::support::spool::{Batches, Keyed, Spool};
use crate::failure::{self, Failure};
use crate::go;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();
const EXPECTED: &str = "import reads objects like {\"key\":\"/a\",\"value\":\"text\"}, one per line, \
                        or the whole output of `etcdctl get -w json`";
const TRUNCATED: &str = "the file is incomplete, so export it again";

/// Where a key is in the file.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Place {
    #[prost(uint64, tag = "1")]
    line: u64,
    /// Its index in etcdctl's output, which is one object.
    #[prost(uint64, optional, tag = "2")]
    index: Option<u64>,
}

impl fmt::Display for Place {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "line {}", self.line)?;
        self.index.map_or(Ok(()), |index| write!(formatter, ", .kvs[{index}]"))
    }
}

impl Place {
    fn invalid(self, why: impl fmt::Display) -> Failure {
        Failure::new(failure::INVALID_INPUT, format!("{self}: {why}"))
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct Entry {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
    #[prost(bool, tag = "3")]
    pub is_leased: bool,
    #[prost(message, required, tag = "4")]
    pub place: Place,
    /// Whether the cluster has the key with another value. The plan sets it.
    #[prost(bool, tag = "5")]
    pub replaces: bool,
}

impl Keyed for Entry {
    fn key(&self) -> &Bytes {
        &self.key
    }
}

impl Entry {
    /// Names the entry in a failure.
    pub fn blame(&self, failure: Failure) -> Failure {
        failure.map(|why| format!("{}: {:.200}: {why}", self.place, printable(&self.key)))
    }
}

/// Replaces the prefix of every key.
pub struct Renaming {
    /// `None` is the prefix that the export names.
    pub from: Option<Bytes>,
    pub to: Bytes,
}

/// Other arguments may have any bytes.
pub fn file_name(argument: &str) -> Result<String, Failure> {
    if argument.is_empty() || !is_text(argument) {
        return Err(Failure::arguments("the file's name is empty, or is not valid UTF-8"));
    }
    Ok(argument.to_owned())
}

/// Returns the entries of a file, or of stdin for `-`, and their number.
pub fn read(name: &str, renaming: Option<Renaming>) -> Result<(Batches<Entry>, u64), Failure> {
    let file: Box<dyn Read> = if name == "-" {
        Box::new(io::stdin())
    } else {
        let failed = |error| Failure::error(go::path_error("open", name, &error));
        Box::new(File::open(name).map_err(failed)?)
    };
    // It converts UTF-16 with a byte order mark, and leaves invalid UTF-8 for the parser to find.
    let text = DecodeReaderBytesBuilder::new().utf8_passthru(true).build(file);
    let mut objects = Objects { text: BufReader::new(Box::new(text)), line: 1 };
    let mut checker = Checker {
        renaming,
        prefix: None,
        unended: None,
        places: HashMap::new(),
        entries: Spool::new()?,
    };
    while let Some((place, object)) = objects.next()? {
        checker.object(place, object)?;
    }
    checker.check_ended()?;
    // A failed `export >FILE` may leave an empty file.
    if checker.places.is_empty() && checker.prefix.is_none() {
        return Err(
            Failure::new(failure::INVALID_INPUT, "the file has no keys").with_hint(EXPECTED)
        );
    }
    Ok((checker.entries.finish()?, checker.places.len() as u64))
}

/// Splits a file into JSON objects.
struct Objects {
    text: BufReader<Box<dyn Read>>,
    /// The line of the next byte.
    line: u64,
}

impl Read for Objects {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.text.read(buffer)?;
        self.line += buffer[..length].iter().filter(|byte| **byte == b'\n').count() as u64;
        Ok(length)
    }
}

impl Objects {
    fn next(&mut self) -> Result<Option<(Place, Object)>, Failure> {
        loop {
            let place = Place { line: self.line, index: None };
            let mut line = Vec::new();
            let failed =
                |error| Failure::error(format!("cannot read the file: {}", go::io_error(&error)));
            if self.text.read_until(b'\n', &mut line).map_err(failed)? == 0 {
                return Ok(None);
            }
            self.line += 1;
            // Concatenated files can have a mark on any line.
            let line = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&line);
            if line.trim_ascii().is_empty() {
                continue;
            }
            if line.contains(&0) {
                let hint = "import reads UTF-8, or UTF-16 with a byte order mark; for a backup, \
                            use `snapshot restore` or `undo --from-backup`";
                return Err(place.invalid("the file is not text").with_hint(hint));
            }
            if line.trim_ascii().starts_with(b"[") {
                let hint = "to take the objects out of the array, use jq -c '.[]'";
                return Err(place.invalid("expected a JSON object, not an array").with_hint(hint));
            }
            if !line.trim_ascii().starts_with(b"{") {
                return Err(place.invalid("expected a JSON object").with_hint(EXPECTED));
            }
            let parsed = match serde_json::from_slice(line) {
                // The object has more lines, as after jq. The parser stops at its last byte.
                Err(error) if error.is_eof() => Object::deserialize(
                    &mut serde_json::Deserializer::from_reader(line.chain(&mut *self)),
                ),
                parsed => parsed,
            };
            return parsed.map(|it| Some((place, it))).map_err(|it| not_parsed(place, line, &it));
        }
    }
}

/// The parser counts lines from the object's first, which is at `start`.
fn not_parsed(start: Place, first_line: &[u8], error: &serde_json::Error) -> Failure {
    if error.is_eof() {
        return start.invalid("the file ends inside this object").with_hint(TRUNCATED);
    }
    if str::from_utf8(first_line).is_err() {
        return start.invalid("the text is not UTF-8").with_hint("save the file as UTF-8");
    }
    if first_line.windows(2).any(|pair| pair == b"\r{") {
        return start.invalid("lines end with CR alone").with_hint("save the file with LF or CRLF");
    }
    let text = error.to_string();
    let why = text.rsplit_once(" at line ").map_or(text.as_str(), |(why, _)| why);
    let why = format!("{:.300}", one_line(why));
    // In column 0, the error is the end of the line before.
    let failure = match error.line().saturating_sub(1 + usize::from(error.column() == 0)) as u64 {
        0 => start.invalid(why),
        later => Place { line: start.line + later, index: None }
            .invalid(format!("{why}, in the object that begins at {start}")),
    };
    failure.with_hint(EXPECTED)
}

struct Checker {
    renaming: Option<Renaming>,
    /// The prefix of the latest export in the file.
    prefix: Option<Bytes>,
    /// Where that export begins, until it ends.
    unended: Option<Place>,
    places: HashMap<Bytes, Place>,
    entries: Spool<Entry>,
}

impl Checker {
    fn check_ended(&self) -> Result<(), Failure> {
        let Some(place) = self.unended else { return Ok(()) };
        let why = format!("the export that begins here lacks {}", format::END_LINE.trim_end());
        Err(place
            .invalid(why)
            .with_hint(format!("{TRUNCATED}; to import it anyway, delete {place}")))
    }

    fn object(&mut self, place: Place, object: Object) -> Result<(), Failure> {
        let bytes_of = |name, text, base64| {
            format::bytes_of(name, text, base64).map_err(|it| place.invalid(it).with_hint(EXPECTED))
        };
        let has_key = object.key.is_some() || object.key_base64.is_some();
        let is_from_etcdctl = object.header.is_some() || object.kvs.is_some();
        // A filter that sets a field in every line also sets it in the markers.
        match object.export {
            Some(Marker::Begin) => {
                self.check_ended()?;
                self.prefix = Some(bytes_of("prefix", object.prefix, object.prefix_base64)?);
                self.unended = Some(place);
            }
            Some(Marker::End) => self.unended = None,
            None if is_from_etcdctl && has_key => {
                return Err(place
                    .invalid("it mixes a key with etcdctl's fields")
                    .with_hint(EXPECTED));
            }
            None if object.more == Some(true) => {
                let hint = "repeat `etcdctl get` without --limit; to import only the keys in this \
                    file, use jq 'del(.more)'";
                return Err(place.invalid("\"more\" says that keys are missing").with_hint(hint));
            }
            None if is_from_etcdctl => self.etcdctl_pairs(place, object.kvs.unwrap_or_default())?,
            None => {
                let key = bytes_of("key", object.key, object.key_base64)?;
                let value = bytes_of("value", object.value, object.value_base64)?;
                let is_leased = object.leased == Some(true);
                self.add(Entry { key, value, is_leased, place, replaces: false })?;
            }
        }
        Ok(())
    }

    fn etcdctl_pairs(&mut self, start: Place, pairs: Vec<EtcdctlPair>) -> Result<(), Failure> {
        if !pairs.is_empty() && pairs.iter().all(|pair| pair.value.is_none()) {
            let hint = "repeat `etcdctl get` without --keys-only; if all values really are empty, \
                add them with jq '.kvs[].value = \"\"'";
            return Err(start.invalid("no key has a value").with_hint(hint));
        }
        for (pair, index) in pairs.into_iter().zip(0..) {
            let place = Place { index: Some(index), ..start };
            let decode =
                |name, text: &str| format::decode(name, text).map_err(|it| place.invalid(it));
            let key = decode("key", &pair.key)?;
            let value = decode("value", &pair.value.unwrap_or_default())?;
            let is_leased = pair.lease.is_some_and(|lease| lease != 0 && lease != "0");
            self.add(Entry { key, value, is_leased, place, replaces: false })?;
        }
        Ok(())
    }

    fn add(&mut self, mut entry: Entry) -> Result<(), Failure> {
        let invalid = |why: String| Failure::new(failure::INVALID_INPUT, why);
        if entry.key.is_empty() {
            return Err(entry.place.invalid("the key is empty"));
        }
        if let Some(Renaming { from, to }) = &self.renaming {
            let from = from.as_ref().or(self.prefix.as_ref()).ok_or_else(|| {
                Failure::arguments("the file does not say which prefix --dest-prefix replaces")
                    .with_hint("name that prefix in --prefix")
            })?;
            let Some(rest) = entry.key.strip_prefix(&from[..]) else {
                return Err(
                    entry.blame(invalid(format!("it lacks the prefix {}", printable(from))))
                );
            };
            if to.is_empty() && rest.is_empty() {
                return Err(entry.blame(invalid("without its prefix, the key is empty".into())));
            }
            entry.key = [&to[..], rest].concat().into();
        }
        if let Some(first) = self.places.insert(entry.key.clone(), entry.place) {
            return Err(entry.blame(invalid(format!("the key is also at {first}"))));
        }
        self.entries.push(&entry)
    }
}
