//! Asks the operator before a command changes the cluster.

use tokio::io::{AsyncBufReadExt, BufReader};

use crate::failure::{self, Failure};

/// Fails unless the answer is yes. `otherwise` says what has not happened then.
pub async fn confirm(question: &str, otherwise: &str) -> Result<(), Failure> {
    crate::terminal::write_err(&format!("{question} [y/N] "));
    let answer = BufReader::new(tokio::io::stdin()).lines().next_line().await?;
    let refused = Failure::new(failure::INTERRUPTED, format!("not confirmed, so {otherwise}"));
    match answer.map(|it| it.trim().to_lowercase()).as_deref() {
        Some("y" | "yes") => Ok(()),
        Some(_) => Err(refused),
        None => {
            err_line!("");
            Err(refused.with_hint("in a script, pass --yes"))
        }
    }
}
