//! `help`, and the full text of `--help`.

use crate::command_line::{self, Command, Invocation};
use crate::failure::Failure;
use crate::output::write_out;

pub async fn run(invocation: Invocation) -> Result<(), Failure> {
    if invocation.flag("man") {
        let version = format!("Instar {}", instar_config::PRODUCT_VERSION);
        return write_out(command_line::man_page(invocation.root, &version).as_bytes());
    }
    let mut path: Vec<&'static Command> = vec![invocation.root];
    for word in &invocation.arguments {
        let found = path.last().and_then(|command| command.find(word));
        let Some(child) = found else {
            let words: Vec<String> =
                invocation.arguments.iter().map(|word| format!("`{word}`")).collect();
            err_line!("Unknown help topic [{}]", words.join(" "));
            crate::terminal::write_err(&command_line::usage(&path[..1]));
            return Ok(());
        };
        path.push(child);
    }
    write_out(text(&path).as_bytes())
}

pub fn text(path: &[&'static Command]) -> String {
    let mut text = command_line::help(path);
    let root = path.first().map_or("", |root| root.name);
    if path.first().is_some_and(|root| root.find("options").is_some()) {
        text += &format!(
            "Use \"{root} options\" for a list of global command-line options (applies to all commands).\n"
        );
    }
    text
}
