//! A JSON object for expressions that only select fields. Unlike CEL's map, it needs no hashing.

use std::borrow::Cow;

use cel::ExecutionError;
use cel::common::traits::Indexer;
use cel::common::types::{CelString, MAP_TYPE, Type};
use cel::common::value::{CowVal, Val};

use crate::Datum;

/// The fields that the expression selects. If a name occurs twice, the last one counts.
#[derive(Debug, Clone)]
pub(crate) struct Record<'v>(pub Vec<(Cow<'v, str>, Datum<'v>)>);

impl Val for Record<'_> {
    fn get_type(&self) -> &Type {
        &MAP_TYPE
    }

    fn cel_type() -> &'static Type {
        &MAP_TYPE
    }

    fn as_indexer<'b, 'w>(&'b self) -> Option<&'b (dyn Indexer + 'w)>
    where
        Self: 'w,
    {
        Some(self)
    }

    fn clone_as_boxed<'w>(&self) -> Box<dyn Val + 'w>
    where
        Self: 'w,
    {
        Box::new(self.clone())
    }
}

impl Indexer for Record<'_> {
    fn get<'b, 'w>(&'b self, key: &dyn Val) -> Result<CowVal<'b, 'w>, ExecutionError>
    where
        Self: 'w,
    {
        let key = key.downcast_ref::<CelString>().map_or("", CelString::inner);
        match self.0.iter().rfind(|(name, _)| name == key) {
            Some((_, value)) => Ok(CowVal::Borrowed(&**value)),
            None => Err(ExecutionError::no_such_key(key)),
        }
    }

    fn steal<'w>(self: Box<Self>, key: &dyn Val) -> Result<Box<dyn Val + 'w>, ExecutionError>
    where
        Self: 'w,
    {
        self.get(key).map(CowVal::into_owned)
    }
}
