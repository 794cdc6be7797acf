//! Checks the command table, and that `docs/instarctl.md` matches it.

use std::path::Path;

use super::instarctl;
use crate::command_line::{Command, reference};

const INTRODUCTION: &str = "\
# instarctl reference

`instarctl` is Instar's command-line client. It has the commands of `etcdctl` and `etcdutl`, plus
`export`, `import`, `doctor`, `top`, `console`, `history`, `undo`, `archive`, `machine`, `module`, `upgrade`, `rehearse`, `promote` and its own `migrate`.
Invoked through a link named `etcdctl` or `etcdutl`, it behaves as that program.

- Flags can appear anywhere on the command line. Turn off a boolean flag with `--flag=false`.
- Unless a default is given, it is empty, 0 or false.
- A command name can be shortened to a unique prefix.
- Each global flag has an environment variable: `--dial-timeout` is `ETCDCTL_DIAL_TIMEOUT`. Setting
  both is an error.
- `instarctl help <command>` prints the same information, and `instarctl help --man` a man page.
- `instarctl --version` is the same as `instarctl version`.

This page is generated from the command table in `ctl/src/programs`.

";

#[test]
fn reference_page_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/instarctl.md");
    let expected = INTRODUCTION.to_owned() + &reference(&instarctl::ROOT);
    if std::env::var_os("INSTAR_WRITE_DOCS").is_some() {
        std::fs::write(&path, &expected).expect("docs/instarctl.md is writable");
    }
    assert!(
        std::fs::read_to_string(&path).is_ok_and(|page| page == expected),
        "docs/instarctl.md is out of date; run INSTAR_WRITE_DOCS=1 cargo test -p ctl reference_page"
    );
}

#[test]
fn abbreviation_of_etcdctl_selects_its_command() {
    assert_eq!(instarctl::ROOT.find("t").map(|command| command.name), Some("txn"));
}

/// A command's own `--key` would take the place of the TLS key.
#[test]
fn no_command_of_instar_hides_a_global_flag() {
    fn check(command: &Command) {
        for flag in command.flags {
            let is_global = instarctl::ROOT.shared.iter().any(|global| global.name == flag.name);
            assert!(!is_global, "{} hides --{}", command.name, flag.name);
        }
        command.children.iter().for_each(check);
    }
    ["history", "undo", "archive", "snapshot", "top", "doctor", "machine", "module", "upgrade"]
        .into_iter()
        .chain(["export", "import"])
        .for_each(|name| check(instarctl::ROOT.find(name).expect("a command")));
}
