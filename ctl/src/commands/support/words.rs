//! Splits the input lines of `txn` and `watch -i` into arguments.

use crate::command_line::bytes::from_bytes;
use crate::failure::{self, Failure};
use crate::go;

/// Splits at ASCII whitespace, and honours single and double quotes. Other spaces belong to a word.
pub fn split(text: &str) -> Result<Vec<String>, Failure> {
    let invalid = |message: &str| Failure::new(failure::INVALID_INPUT, message);
    let is_space = |character: char| character.is_ascii_whitespace();
    let mut words = Vec::new();
    let mut rest = text.trim_ascii_start();
    while let Some(first) = rest.chars().next() {
        let (word, after) = match first {
            '"' => {
                let (word, after) = go::unquote(rest).ok_or_else(|| invalid("invalid syntax"))?;
                (from_bytes(&word), after)
            }
            '\'' => {
                let quoted = rest[1..].split_once('\'');
                let (word, after) = quoted.ok_or_else(|| invalid("a quote is not closed"))?;
                (word.to_owned(), after)
            }
            _ => {
                let (word, after) = rest.split_at(rest.find(is_space).unwrap_or(rest.len()));
                (word.to_owned(), after)
            }
        };
        // A shell would join the two parts, and etcdctl takes the second for another argument.
        if !after.is_empty() && !after.starts_with(is_space) {
            return Err(invalid("text follows a closing quote: put the whole word in quotes"));
        }
        words.push(word);
        rest = after.trim_ascii_start();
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
        assert_eq!(split("del a\u{3000}b\u{a0}c").expect("words"), ["del", "a\u{3000}b\u{a0}c"]);
        for wrong in ["del \"a\"b", "del 'a'b", "del 'a b", "del \"a b"] {
            assert!(split(wrong).is_err(), "{wrong}");
        }
    }
}
