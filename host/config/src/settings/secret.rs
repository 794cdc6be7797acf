//! Keeps passwords and tokens out of everything that is printed.

use std::ffi::OsString;
use std::fmt;

/// What is shown in place of a secret.
pub const HIDDEN: &str = "(not shown)";
/// The server's flags whose values can hold a password.
pub(super) const SECRET_FLAGS: [&str; 4] =
    ["discovery", "discovery-password", "discovery-proxy", "discovery-user"];

/// A password or a token. It has no `Display`, and its `Debug` hides it.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// For the request that presents the secret.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Secret {
        Secret(text)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(HIDDEN)
    }
}

/// The server's command line, with the values of secret flags hidden.
pub fn without_secrets(arguments: impl IntoIterator<Item = OsString>) -> Vec<String> {
    let is_secret = |flag: &str| SECRET_FLAGS.contains(&flag.trim_start_matches('-'));
    let mut follows_secret_flag = false;
    let shown = |argument: OsString| {
        let argument = argument.to_string_lossy().into_owned();
        let is_value = std::mem::replace(&mut follows_secret_flag, is_secret(&argument));
        match argument.split_once('=') {
            _ if is_value => HIDDEN.to_owned(),
            Some((flag, _)) if is_secret(flag) => format!("{flag}={HIDDEN}"),
            _ => argument,
        }
    };
    arguments.into_iter().map(shown).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_flags_are_hidden_in_each_syntax() {
        let line = "instar -discovery-password x=1 --name a --discovery-user=b:x=2 --data-dir=d";
        assert_eq!(
            without_secrets(line.split(' ').map(OsString::from)).join(" "),
            "instar -discovery-password (not shown) --name a --discovery-user=(not shown) --data-dir=d"
        );
        assert_eq!(format!("{:?}", Secret::from("x".to_owned())), HIDDEN);
    }
}
