//! Plans an import or a copy: both write the keys of a source, without their leases.

use bytes::Bytes;
use instar_config::logging::printable;
use proto::mvccpb::KeyValue;

use crate::cluster::{Cluster, Refusal};
use crate::error::Error;
use crate::file::{KeyFile, Place};
use crate::plan::{Action, Item};
use crate::planner::Planner;
use crate::read::{At, Pager, Pairs, Source, TXN_KEYS, look_up, prefix_span};

/// What to do about a key that exists with another value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Existing {
    Keep,
    Overwrite,
}

#[derive(Debug, Clone, Copy)]
pub struct Import {
    pub existing: Existing,
    /// Whether to import keys that had a lease, without the lease. Otherwise such keys are skipped, because a
    /// lock or a registration would outlive its owner.
    pub drops_leases: bool,
}

/// Replaces the prefix of each key of a source.
pub struct Renaming<S> {
    source: S,
    from: Bytes,
    to: Bytes,
}

impl<S> Renaming<S> {
    pub fn new(source: S, from: Bytes, to: Bytes) -> Result<Self, Error> {
        if !from.is_empty() && !to.is_empty() && from.ends_with(b"/") != to.ends_with(b"/") {
            return Err(Error::Slashes(from, to));
        }
        Ok(Self { source, from, to })
    }
}

impl Renaming<KeyFile> {
    /// Where the file has the key that an error is about.
    pub fn place_of(&self, error: &Error) -> Option<Place> {
        match error {
            Error::Refused { key, .. } => {
                self.source.place_of(&[&self.from[..], key.strip_prefix(&self.to[..])?].concat())
            }
            Error::OutsidePrefix { key, .. } | Error::EmptyKey(key) => self.source.place_of(key),
            _ => None,
        }
    }
}

impl<S: Source> Source for Renaming<S> {
    async fn page(&mut self) -> Result<Vec<KeyValue>, Error> {
        let mut page = self.source.page().await?;
        for pair in &mut page {
            let Some(rest) = pair.key.strip_prefix(&self.from[..]) else {
                return Err(Error::OutsidePrefix {
                    key: pair.key.clone(),
                    prefix: self.from.clone(),
                });
            };
            if self.to.is_empty() && rest.is_empty() {
                return Err(Error::EmptyKey(pair.key.clone()));
            }
            if self.from != self.to {
                pair.key = [&self.to[..], rest].concat().into();
            }
        }
        Ok(page)
    }
}

impl<S: Source> Source for &mut S {
    fn page(&mut self) -> impl Future<Output = Result<Vec<KeyValue>, Error>> {
        (**self).page()
    }
}

impl Import {
    fn item(self, pair: KeyValue, current: Option<&KeyValue>) -> Item {
        let is_skipped = pair.lease != 0 && !self.drops_leases;
        let is_same = current.is_some_and(|current| current.value == pair.value);
        let mut item = Item::new(pair.key.clone(), Some(KeyValue { lease: 0, ..pair }), current);
        if is_skipped {
            item.set_action(Action::SkipLeased);
        } else if is_same {
            item.set_action(Action::Unchanged);
        } else if current.is_some() && self.existing == Existing::Keep {
            item.set_action(Action::Keep);
        }
        item
    }

    /// It reads only the source's own keys, so the user needs no other permission.
    pub async fn plan<C: Cluster>(
        self,
        planner: &mut Planner<'_, C>,
        mut source: impl Source,
    ) -> Result<(), Error> {
        loop {
            let page = source.page().await?;
            if page.is_empty() {
                return Ok(());
            }
            for pairs in page.chunks(TXN_KEYS) {
                self.plan_keys(planner, pairs).await?;
            }
        }
    }

    async fn plan_keys<C: Cluster>(
        self,
        planner: &mut Planner<'_, C>,
        pairs: &[KeyValue],
    ) -> Result<(), Error> {
        let keys = Vec::from_iter(pairs.iter().map(|pair| pair.key.clone()));
        match look_up(planner.cluster, &keys, 0).await {
            // A user who may only write needs no comparison to overwrite.
            Err(Error::Refused { error, .. })
                if error.is(Refusal::PermissionDenied) && self.existing == Existing::Overwrite =>
            {
                for pair in pairs {
                    let mut item = Item { guard: None, ..self.item(pair.clone(), None) };
                    if item.action() == Action::Create {
                        item.set_action(Action::Update);
                    }
                    planner.add(item)?;
                }
            }
            found => {
                for (pair, current) in pairs.iter().zip(found?) {
                    planner.add(self.item(pair.clone(), current.as_ref()))?;
                }
            }
        }
        Ok(())
    }

    /// Also deletes the keys under a prefix that the source lacks, except those with a lease. All keys of the source
    /// must have that prefix.
    pub async fn plan_with_prune<C: Cluster>(
        self,
        planner: &mut Planner<'_, C>,
        source: impl Source,
        prefix: &Bytes,
    ) -> Result<(), Error> {
        let mut pairs =
            Pairs::new(source, Pager::new(planner.cluster, prefix_span(prefix), At::Latest));
        while let Some((key, [wanted, current])) = pairs.next().await? {
            assert!(key.starts_with(prefix), "the source has only keys under the prefix");
            match (wanted, current) {
                // Skipping it would leave a permanent key with another value.
                (Some(wanted), Some(current))
                    if wanted.lease != 0
                        && !self.drops_leases
                        && current.lease == 0
                        && current.value != wanted.value =>
                {
                    let why = format!(
                        "{:.200} had a lease, and the cluster has another value without one",
                        printable(&key)
                    );
                    let advice =
                        "pass --drop-leases to use the file's value, or delete the key".to_owned();
                    return Err(Error::File { why, advice });
                }
                (Some(wanted), current) => planner.add(self.item(wanted, current.as_ref()))?,
                (None, Some(current)) if current.lease == 0 => {
                    planner.add(Item::new(key, None, Some(&current)))?
                }
                (None, _) => {}
            }
        }
        Ok(())
    }
}
