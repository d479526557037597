//! What a program knows about its functions without their Rust types.

use crate::elsewhere::Remote;
use anabranch::core::data::Schema;
use anabranch::json::{read, write};
use anabranch::{Bytes, Data, kept};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The functions of a program, by name.
pub(crate) type Signatures = Arc<BTreeMap<&'static str, Arc<Signature>>>;

pub(crate) struct Signature {
    pub name: &'static str,
    pub arguments: Shape,
    pub result: Shape,
    /// The function's endpoint, if it is an HTTP function.
    pub remote: Option<Remote>,
}

/// The type of a stored value.
#[derive(Clone)]
pub(crate) struct Shape {
    pub schema: Schema,
    /// Fails if Rust cannot decode a value of this schema. A map has the schema of a list, but must be sorted.
    pub check: fn(&[u8]) -> Result<(), String>,
}

impl Shape {
    pub fn of<T: Data>() -> Shape {
        Shape { schema: T::schema(), check: |bytes| kept::decode::<T>(bytes).map(drop) }
    }

    pub fn encode(&self, json: &Value) -> Result<Bytes, String> {
        let bytes = write(&self.schema, json)?;
        (self.check)(&bytes)?;
        Ok(bytes)
    }

    pub fn decode(&self, bytes: &[u8]) -> Result<Value, String> {
        read(&self.schema, bytes)
    }
}
