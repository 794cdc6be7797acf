//! Runs etcd's robustness suite on the test build: see `tests/robustness`.

use std::process::Command;

use crate::{go, setup};

pub fn test() -> Result<(), String> {
    if !go::is_installed()? {
        return Ok(());
    }
    let mut test = Command::new("go");
    test.current_dir(setup::workspace().join(go::ROBUSTNESS));
    test.env("INSTAR_BINARY", setup::test_directory().join("instar"));
    setup::run(test.args(["test", "-count=1", "-timeout=60m"]))
}
