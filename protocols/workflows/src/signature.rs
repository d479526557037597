//! What a program knows about its functions without their Rust types.

use crate::error::ValueError;
use crate::remote::{Apps, RemoteFunction};
use anabranch::core::data::Schema;
use anabranch::json::{JsonError, read, write};
use anabranch::kept::KeptError;
use anabranch::{Bytes, Data, kept};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The functions of a program, by name.
#[derive(Clone, Default)]
pub(crate) struct Signatures {
    defined: Arc<BTreeMap<&'static str, Arc<Signature>>>,
    /// Where further functions are found.
    apps: Arc<[Arc<Apps>]>,
}

impl Signatures {
    pub fn new(defined: BTreeMap<&'static str, Arc<Signature>>, apps: Vec<Arc<Apps>>) -> Signatures {
        Signatures { defined: Arc::new(defined), apps: apps.into() }
    }

    pub fn get(&self, name: &str) -> Option<Arc<Signature>> {
        self.defined.get(name).cloned().or_else(|| self.apps.iter().find_map(|apps| apps.get(name)))
    }

    /// Like [`get`](Self::get), but asks the apps again for a name that is unknown.
    pub async fn find(&self, name: &str) -> Option<Arc<Signature>> {
        for apps in self.apps.iter() {
            if self.get(name).is_none() {
                apps.refresh().await;
            }
        }
        self.get(name)
    }

    pub fn names(&self) -> Vec<&'static str> {
        self.defined.keys().copied().chain(self.apps.iter().flat_map(|apps| apps.names())).collect()
    }

    /// Whether more functions may be found later.
    pub(crate) fn can_grow(&self) -> bool {
        !self.apps.is_empty()
    }

    /// Whether there are HTTP functions, and no others.
    pub(crate) fn are_remote(&self) -> bool {
        (self.can_grow() || !self.defined.is_empty()) && self.defined.values().all(|one| one.remote.is_some())
    }
}

pub(crate) struct Signature {
    pub name: &'static str,
    pub arguments: Shape,
    pub result: Shape,
    /// The function's endpoint, if it is an HTTP function.
    pub remote: Option<RemoteFunction>,
}

/// The type of a stored value.
#[derive(Clone)]
pub(crate) struct Shape {
    pub schema: Schema,
    /// Fails if Rust cannot decode a value of this schema. A map has the schema of a list, but must be sorted.
    pub check: fn(&[u8]) -> Result<(), KeptError>,
}

impl Shape {
    pub fn of<T: Data>() -> Shape {
        Shape { schema: T::schema(), check: |bytes| kept::decode::<T>(bytes).map(drop) }
    }

    pub fn encode(&self, json: &Value) -> Result<Bytes, ValueError> {
        let bytes = write(&self.schema, json)?;
        (self.check)(&bytes)?;
        Ok(bytes)
    }

    pub fn decode(&self, bytes: &[u8]) -> Result<Value, JsonError> {
        read(&self.schema, bytes)
    }
}
