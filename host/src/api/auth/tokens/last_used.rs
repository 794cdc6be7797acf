//! When tokens were last used on this member: bounded, whoever makes tokens up or logs in again and again.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use instar_config::limits;

/// What tells a token from all others.
pub type TokenId = [u8; 16];

/// Two generations of uses. What was not used for as long as one lasts is gone with the older: that takes no look at each.
pub struct LastUses {
    lifetime: Duration,
    young: HashMap<TokenId, Instant>,
    old: HashMap<TokenId, Instant>,
    /// When the young one began.
    since: Instant,
}

impl LastUses {
    pub fn new(lifetime: Duration) -> LastUses {
        let (young, old) = Default::default();
        LastUses { lifetime, young, old, since: Instant::now() }
    }

    /// Notes that a token is used, unless it is over; says whether it was good. `age` is how long ago it was given out, which
    /// counts where no use of it is known.
    pub fn renew(&mut self, token: TokenId, age: Duration, now: Instant) -> bool {
        let last = self.young.get(&token).or_else(|| self.old.get(&token));
        let idle = last.map_or(age, |last| now.saturating_duration_since(*last));
        if idle >= self.lifetime {
            return false;
        }
        let is_full = self.young.len() >= limits::TOKENS_IN_USE / 2;
        if is_full || now.saturating_duration_since(self.since) >= self.lifetime {
            self.old = std::mem::take(&mut self.young);
            self.since = now;
        }
        self.young.insert(token, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIFETIME: Duration = Duration::from_secs(300);

    #[test]
    fn a_token_is_good_as_long_as_it_is_used() {
        let mut uses = LastUses::new(LIFETIME);
        let start = Instant::now();
        let mut at = |now_s: u64, token: u8, issued_s: u64| {
            let age = Duration::from_secs(now_s - issued_s);
            uses.renew([token; 16], age, start + Duration::from_secs(now_s))
        };
        assert!(at(0, 1, 0) && at(299, 1, 0) && at(598, 1, 0) && at(897, 1, 0));
        assert!(at(1_000, 2, 990));
        assert!(!at(1_197, 1, 0), "three hundred seconds without a use");
        assert!(!at(1_198, 1, 0) && !at(9_999, 1, 0), "and it does not come back");
        assert!(!at(9_999, 3, 0), "nobody has seen it, and it is old");
    }

    /// Whoever logs in again and again takes no more memory than this.
    #[test]
    fn uses_are_bounded() {
        let mut uses = LastUses::new(LIFETIME);
        let now = Instant::now();
        for token in 0..2 * limits::TOKENS_IN_USE as u128 {
            assert!(uses.renew(token.to_be_bytes(), Duration::ZERO, now));
        }
        assert!(uses.young.len() + uses.old.len() <= limits::TOKENS_IN_USE);
    }
}
