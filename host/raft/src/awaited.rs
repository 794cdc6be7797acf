//! What a member waits for before it can serve, as the log, `/readyz` and `doctor` show it.

use std::fmt;

/// A member that is missing, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Absent {
    /// The member's name. If more than a response is missing from that member, the text also says what.
    pub who: String,
    /// The latest error. It may change from one attempt to the next.
    pub why: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Awaited {
    /// The start of the message. `doctor` knows those that begin with `no quorum: ` or `waiting `.
    pub summary: String,
    pub absent: Vec<Absent>,
    /// What the operator can do. Empty if the wait should end by itself.
    pub advice: &'static str,
}

impl Awaited {
    /// Whether this differs from `before` in more than the error texts, and so is worth logging again.
    pub fn is_news(&self, before: &Self) -> bool {
        let members = self.absent.iter().map(|it| &it.who);
        self.summary != before.summary
            || self.advice != before.advice
            || members.ne(before.absent.iter().map(|it| &it.who))
    }
}

impl fmt::Display for Awaited {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.summary)?;
        for (number, Absent { who, why }) in self.absent.iter().enumerate() {
            write!(f, "{} {who}", if number == 0 { "" } else { "," })?;
            if let Some(why) = why {
                write!(f, " ({why})")?;
            }
        }
        if !self.advice.is_empty() {
            write!(f, ". {}", self.advice)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn awaited(absent: &[(&str, &str)]) -> Awaited {
        let member = |(who, why): &(&str, &str)| Absent {
            who: (*who).to_owned(),
            why: Some((*why).to_owned()),
        };
        let absent = absent.iter().map(member).collect();
        Awaited { summary: "waiting for".to_owned(), absent, advice: "Start them" }
    }

    #[test]
    fn another_error_is_no_news() {
        let before = awaited(&[("a", "refused"), ("b", "reset")]);
        assert_eq!(before.to_string(), "waiting for a (refused), b (reset). Start them");
        assert!(!awaited(&[("a", "timed out"), ("b", "reset")]).is_news(&before));
        assert!(awaited(&[("a", "refused")]).is_news(&before));
    }
}
