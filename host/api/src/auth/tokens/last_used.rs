//! Tracks when each token was last used on this member. Memory stays bounded however many tokens
//! clients present.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use crate::limits;

/// Uniquely identifies a token.
pub type TokenId = [u8; 16];

/// Two generations of entries. Tokens unused for a whole generation are dropped with the old one,
/// without a scan.
pub struct LastUsed {
    lifetime: Duration,
    young: HashMap<TokenId, Instant>,
    old: HashMap<TokenId, Instant>,
    /// When the young generation began.
    since: Instant,
}

impl LastUsed {
    pub fn new(lifetime: Duration) -> LastUsed {
        let (young, old) = Default::default();
        LastUsed { lifetime, young, old, since: Instant::now() }
    }

    /// Records a use of a token, and returns false if it has expired. `age` is the time since the
    /// token was issued; it applies if no earlier use is known. `lifetime` is the token's own.
    pub fn renew(
        &mut self,
        token: TokenId,
        age: Duration,
        lifetime: Duration,
        now: Instant,
    ) -> bool {
        let last = self.young.get(&token).or_else(|| self.old.get(&token));
        let idle = last.map_or(age, |last| now.saturating_duration_since(*last));
        if idle >= self.lifetime.min(lifetime) {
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
    fn token_stays_valid_while_it_is_used() {
        let mut uses = LastUsed::new(LIFETIME);
        let start = Instant::now();
        let mut at = |now_s: u64, token: u8, issued_s: u64| {
            let age = Duration::from_secs(now_s - issued_s);
            uses.renew([token; 16], age, LIFETIME, start + Duration::from_secs(now_s))
        };
        assert!(at(0, 1, 0) && at(299, 1, 0) && at(598, 1, 0) && at(897, 1, 0));
        assert!(at(1_000, 2, 990));
        assert!(!at(1_197, 1, 0), "unused for 300 seconds");
        assert!(!at(1_198, 1, 0) && !at(9_999, 1, 0), "an expired token stays expired");
        assert!(!at(9_999, 3, 0), "never used, and too old");
    }

    #[test]
    fn memory_is_bounded() {
        let mut uses = LastUsed::new(LIFETIME);
        let now = Instant::now();
        for token in 0..2 * limits::TOKENS_IN_USE as u128 {
            assert!(uses.renew(token.to_be_bytes(), Duration::ZERO, LIFETIME, now));
        }
        assert!(uses.young.len() + uses.old.len() <= limits::TOKENS_IN_USE);
    }
}
