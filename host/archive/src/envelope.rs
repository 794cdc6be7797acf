//! The encoding of an object's content: a header, compression with LZ4, and encryption with age. Only this
//! file uses those two crates.
//!
//! The header repeats the object's name, so that a renamed object is detected. The content is
//! untrusted until [`Reader::finish`] has succeeded.
//!
//! An object is one LZ4 frame with checksums, inside an age file if its name says so. Numbers are little-endian, and a
//! *string* is a 4-byte length followed by that many bytes.
//!
//! - Every object begins with `INSTARAR`, the version 1 (4 bytes), and its name as a string.
//! - A base continues with the state machine that the cluster started with, as a string that is empty if it is unknown.
//!   The rest is a snapshot.
//! - A segment continues with the entries from `FIRST` to `INDEX`, each an `instar.log.Entry` in a string, and ends
//!   with the state digest after the last entry (16 bytes).
//!
//! The key that signs tokens is replaced by zeros, in its row and in `PutTokenKey` commands. That changes no digest: a
//! chain starts only once the state has a key, and later commands then have no effect.

use std::fs::File;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use age::secrecy::ExposeSecret;
use age::{DecryptError, Encryptor, pq};
use lz4_flex::frame::{BlockMode, BlockSize, FrameDecoder, FrameEncoder, FrameInfo};

use crate::limits;
use crate::object::Object;

const MAGIC: &[u8; 8] = b"INSTARAR";
const VERSION: u32 = 1;
/// How a file of age begins, and how a private key does.
const AGE_MAGIC: &[u8; 19] = b"age-encryption.org/";
const PRIVATE_KEY_PREFIX: &str = "AGE-SECRET-KEY-";
/// A longer file is not one of keys, and is not read into memory.
const IDENTITY_FILE_BYTES: u64 = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error(
        "the key that begins with {0:?} is not a public key of age; `instarctl archive keygen` creates one"
    )]
    Recipient(String),
    #[error("post-quantum keys, which begin with age1pq1, cannot be mixed with others")]
    Mixed,
    #[error("cannot read a private key of age from {path}: {error}")]
    Identity { path: String, error: io::Error },
    #[error("--identity takes the name of a file, not the private key itself")]
    PastedIdentity,
}

/// Returns a new private key in the format of `age-keygen`, and its public key. It is a post-quantum
/// key, because an archive may be kept for long.
pub fn generate_key() -> (String, String) {
    let identity = pq::Identity::generate();
    let public = identity.to_public().to_string();
    (format!("# public key: {public}\n{}\n", identity.to_string().expose_secret()), public)
}

/// The public keys to encrypt to. Without any, objects are not encrypted.
pub struct Recipients(Vec<Box<dyn age::Recipient + Send + Sync>>);

impl Recipients {
    pub fn parse(keys: &[String]) -> Result<Self, KeyError> {
        let parse = |key: &String| -> Result<Box<dyn age::Recipient + Send + Sync>, _> {
            #[expect(deprecated, reason = "`age-keygen` creates these keys by default")]
            let classic = key.parse::<age::x25519::Recipient>();
            match (key.parse::<pq::Recipient>(), classic) {
                (Ok(key), _) => Ok(Box::new(key)),
                (_, Ok(key)) => Ok(Box::new(key)),
                _ => Err(KeyError::Recipient(key.chars().take(PRIVATE_KEY_PREFIX.len()).collect())),
            }
        };
        let recipients = Self(keys.iter().map(parse).collect::<Result<_, _>>()?);
        if recipients.encrypt() && recipients.encryptor().is_err() {
            Err(KeyError::Mixed)
        } else {
            Ok(recipients)
        }
    }

    fn encryptor(&self) -> io::Result<Encryptor> {
        let keys = self.0.iter().map(|key| &**key as &dyn age::Recipient);
        Encryptor::with_recipients(keys).map_err(io::Error::other)
    }

    pub fn encrypt(&self) -> bool {
        !self.0.is_empty()
    }

    /// Starts a file of age without an envelope, for a backup.
    pub fn encrypt_to<W: Write>(&self, sink: W) -> io::Result<Encrypting<W>> {
        self.encryptor()?.wrap_output(sink).map(Encrypting)
    }
}

/// Encrypts what is written to it. The result is incomplete without `finish`.
pub struct Encrypting<W: Write>(age::stream::StreamWriter<W>);

impl<W: Write> Encrypting<W> {
    pub fn finish(self) -> io::Result<W> {
        self.0.finish()
    }
}

impl<W: Write> Write for Encrypting<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Whether a file has a private key, which nothing may replace.
pub fn has_private_key(path: &Path) -> bool {
    let is_small = path.metadata().is_ok_and(|it| it.is_file() && it.len() <= IDENTITY_FILE_BYTES);
    is_small && std::fs::read_to_string(path).is_ok_and(|text| text.contains(PRIVATE_KEY_PREFIX))
}

/// Whether a file begins like one of age.
pub fn is_encrypted(file: &File) -> bool {
    let mut start = [0; AGE_MAGIC.len()];
    file.read_exact_at(&mut start, 0).is_ok() && start == *AGE_MAGIC
}

/// The private keys to decrypt with.
#[derive(Default)]
pub struct Identities(Vec<Box<dyn age::Identity + Send + Sync>>);

impl Identities {
    /// Reads the keys in some files. Editors add byte order marks, and YAML adds indentation.
    pub fn read(paths: &[impl AsRef<Path>]) -> Result<Self, KeyError> {
        let mut keys = Vec::new();
        for path in paths.iter().map(AsRef::as_ref) {
            let name = path.display().to_string();
            let mut text = String::new();
            let read = File::open(path)
                .and_then(|it| it.take(IDENTITY_FILE_BYTES).read_to_string(&mut text));
            if read.is_err() && name.to_ascii_uppercase().contains(PRIVATE_KEY_PREFIX) {
                return Err(KeyError::PastedIdentity);
            }
            let found = read.and_then(|_| parse_identities(&text));
            keys.extend(found.map_err(|error| KeyError::Identity { path: name, error })?);
        }
        Ok(Self(keys))
    }

    /// Decrypts a file of age, from its current position. The reader fails where it is damaged.
    pub fn decrypt(&self, stored: File) -> Result<Box<dyn Read>, ReadError> {
        if self.0.is_empty() {
            return Err(ReadError::NoIdentity);
        }
        let keys = self.0.iter().map(|key| &**key as &dyn age::Identity);
        match age::Decryptor::new_buffered(BufReader::new(stored)).and_then(|it| it.decrypt(keys)) {
            Ok(decrypted) => Ok(Box::new(decrypted)),
            Err(DecryptError::NoMatchingKeys) => Err(ReadError::WrongIdentity),
            Err(DecryptError::Io(error)) => Err(error.into()),
            Err(_) => Err(ReadError::Altered("its header is invalid".into())),
        }
    }
}

fn parse_identities(text: &str) -> io::Result<Vec<Box<dyn age::Identity + Send + Sync>>> {
    let lines = Vec::from_iter(text.trim_start_matches('\u{feff}').lines().map(str::trim));
    let file = age::IdentityFile::from_buffer(lines.join("\n").as_bytes())?;
    let keys = file.into_identities().map_err(io::Error::other)?;
    if keys.is_empty() { Err(io::Error::other("it has none")) } else { Ok(keys) }
}

/// Writes bytes after their length.
pub fn write_field(sink: &mut dyn Write, bytes: &[u8]) -> io::Result<()> {
    sink.write_all(&u32::try_from(bytes.len()).map_err(io::Error::other)?.to_le_bytes())?;
    sink.write_all(bytes)
}

/// Writes an object to `sink`, with what `content` writes.
pub fn write(
    object: &Object,
    recipients: &Recipients,
    sink: &mut dyn Write,
    content: &mut dyn FnMut(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    assert_eq!(object.is_encrypted, recipients.encrypt(), "the name says how it is written");
    let mut compress = |sink: &mut dyn Write| -> io::Result<()> {
        let frame = FrameInfo::new().block_size(BlockSize::Max256KB).block_mode(BlockMode::Linked);
        let frame = frame.block_checksums(true).content_checksum(true);
        let mut encoder = FrameEncoder::with_frame_info(frame, sink);
        encoder.write_all(MAGIC)?;
        encoder.write_all(&VERSION.to_le_bytes())?;
        write_field(&mut encoder, object.to_string().as_bytes())?;
        content(&mut encoder)?;
        Ok(encoder.try_finish()?)
    };
    if !recipients.encrypt() {
        return compress(sink);
    }
    let mut encrypted = recipients.encrypt_to(sink)?;
    compress(&mut encrypted)?;
    encrypted.finish().map(drop)
}

/// Why an object cannot be read. Each message continues a sentence that begins with its name.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error("is encrypted; give the file with the private key in --identity")]
    NoIdentity,
    #[error("cannot be decrypted with any key in --identity")]
    WrongIdentity,
    #[error("has format version {0}; use a newer release of Instar")]
    Version(u32),
    #[error("was deleted while the archive was being read")]
    Deleted,
    #[error(
        "has a state digest that differs from the result of replaying the log up to that point"
    )]
    Diverges,
    #[error("is truncated")]
    Truncated,
    #[error("is damaged or altered: {0}")]
    Altered(String),
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> Self {
        error.downcast().unwrap_or_else(|error| match error.kind() {
            ErrorKind::UnexpectedEof => Self::Truncated,
            _ => Self::Altered(error.to_string()),
        })
    }
}

/// Makes the end of the input an error. The decoder would take it for the end of the frame, and
/// skip the last checksum.
struct Compressed(Box<dyn Read>);

impl Read for Compressed {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        match self.0.read(bytes) {
            Ok(0) if !bytes.is_empty() => Err(io::Error::other(ReadError::Truncated)),
            Err(error) => Err(io::Error::other(ReadError::from(error))),
            read => read,
        }
    }
}

/// Reads an object's content.
pub struct Reader {
    decoder: FrameDecoder<Compressed>,
    has_ended: bool,
}

impl Reader {
    /// `stored` is the object as the store has it, from its start.
    pub fn open(object: &Object, stored: File, identities: &Identities) -> Result<Self, ReadError> {
        let compressed: Box<dyn Read> = if object.is_encrypted {
            identities.decrypt(stored)?
        } else {
            Box::new(BufReader::new(stored))
        };
        let mut reader =
            Self { decoder: FrameDecoder::new(Compressed(compressed)), has_ended: false };
        if &reader.array()? != MAGIC {
            return Err(ReadError::Altered("it has the wrong magic number".into()));
        }
        match u32::from_le_bytes(reader.array()?) {
            VERSION if reader.field()? == object.to_string().as_bytes() => Ok(reader),
            VERSION => Err(ReadError::Altered("it was written under another name".into())),
            other => Err(ReadError::Version(other)),
        }
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], ReadError> {
        let mut bytes = [0; N];
        self.decoder.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    /// Reads what `write_field` wrote.
    pub fn field(&mut self) -> Result<Vec<u8>, ReadError> {
        let length = u32::from_le_bytes(self.array()?);
        // The length is untrusted, so memory grows only with the bytes that follow it.
        let mut bytes = Vec::with_capacity(limits::FILE_WRITE_BYTES.min(length as usize));
        (&mut self.decoder).take(length.into()).read_to_end(&mut bytes)?;
        if bytes.len() != length as usize {
            return Err(ReadError::Truncated);
        }
        Ok(bytes)
    }

    /// Returns 0 at the end of the content.
    pub fn read(&mut self, bytes: &mut [u8]) -> Result<usize, ReadError> {
        let length = if self.has_ended { 0 } else { self.decoder.read(bytes)? };
        self.has_ended = length == 0;
        Ok(length)
    }

    /// Checks the last checksum, and that nothing follows the content.
    pub fn finish(mut self) -> Result<(), ReadError> {
        match self.read(&mut [0])? + self.decoder.into_inner().0.read(&mut [0])? {
            0 => Ok(()),
            _ => Err(ReadError::Altered("it has trailing data".into())),
        }
    }
}
