//! Splits the input lines of `txn` and `watch -i` into arguments.

use crate::command_line::bytes::from_bytes;
use crate::failure::{self, Failure};
use crate::go;

/// Splits at whitespace, and honours single and double quotes.
pub fn split(text: &str) -> Result<Vec<String>, Failure> {
    let mut words = Vec::new();
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        let after = match first {
            '"' => {
                let (word, after) = go::unquote(rest)
                    .ok_or_else(|| Failure::new(failure::INVALID_INPUT, "invalid syntax"))?;
                words.push(from_bytes(&word));
                after
            }
            '\'' => match rest[1..].split_once('\'') {
                Some((word, after)) => {
                    words.push(word.to_owned());
                    after
                }
                None => &rest[1..],
            },
            _ => {
                let end = rest.find(char::is_whitespace).unwrap_or(rest.len());
                words.push(rest[..end].to_owned());
                &rest[end..]
            }
        };
        rest = after.trim_start();
    }
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::split;
    use crate::command_line::bytes::to_bytes;

    #[test]
    fn words_are_split_as_etcdctl_does() {
        let words = split("put 'a b' \"c\\\"d\" e\"f").expect("words");
        assert_eq!(words, ["put", "a b", "c\"d", "e\"f"]);
        let words = split("put \"\\xff\\xfe\"").expect("words");
        assert_eq!(&to_bytes(&words[1])[..], b"\xff\xfe");
    }
}
