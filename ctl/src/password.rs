//! Reads a password from the terminal or from stdin.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read, Write as _};
use std::os::fd::AsFd as _;

/// Prompts without echo. If stdin is not a terminal, reads its next line, as etcdctl does: scripts
/// use `echo secret | etcdctl --user=root …`.
pub fn prompt(prompt: &str) -> io::Result<String> {
    let input = io::stdin();
    if input.is_terminal() {
        return rpassword::prompt_password(prompt);
    }
    let mut output = io::stdout();
    write!(output, "{prompt}")?;
    output.flush()?;
    let password = first_line(File::from(input.as_fd().try_clone_to_owned()?));
    writeln!(output)?;
    password
}

/// Reads unbuffered, because the rest of the input belongs to the command or the next prompt.
fn first_line(mut input: impl Read) -> io::Result<String> {
    let mut line = Vec::new();
    while input.by_ref().take(1).read_to_end(&mut line)? > 0 && !line.ends_with(b"\n") {}
    let line = String::from_utf8(line)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok(line.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_one_line_and_leaves_the_rest() {
        let mut input: &[u8] = b" secret \r\nagain\nvalue";
        assert_eq!(first_line(&mut input).unwrap(), "secret");
        assert_eq!(first_line(&mut input).unwrap(), "again");
        assert_eq!(input, b"value");
        assert_eq!(first_line(&mut input).unwrap(), "value");
        assert_eq!(first_line(&mut input).unwrap(), "");
        assert!(first_line(&b"\xff\n"[..]).is_err());
    }
}
