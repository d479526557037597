//! Final errors. A run that ends with one stores it in place of its result, so the rules need not know the difference.

use crate::error::ValueError;
use anabranch::json::{Json, write};
use anabranch::{Bytes, Data, kept};
use serde_json::{Value, json};

/// The names of this type and its field are part of the storage format.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
struct FinalError {
    message: String,
}

/// A final error with a [`Failure::detail`]. These names are part of the storage format too.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
struct DetailedError {
    message: String,
    detail: Json,
}

/// The final error of a step or a function.
pub(crate) struct Failure {
    pub message: String,
    /// Any JSON that the function attaches, such as the error's class. The service only passes it on.
    pub detail: Option<Value>,
}

impl Failure {
    /// A final error without a detail.
    pub fn new(message: impl ToString) -> Failure {
        Failure { message: message.to_string(), detail: None }
    }

    pub fn encode(self) -> Bytes {
        match self {
            Failure { message, detail: None } => kept::encode(&FinalError { message }),
            Failure { message, detail: Some(detail) } => {
                kept::encode(&DetailedError { message, detail: Json(detail.to_string()) })
            }
        }
    }

    /// `None` if a stored result is no final error.
    pub fn decode(result: &[u8]) -> Option<Failure> {
        if let Ok(FinalError { message }) = kept::decode(result) {
            return Some(Failure { message, detail: None });
        }
        let DetailedError { message, detail } = kept::decode(result).ok()?;
        Some(Failure { message, detail: serde_json::from_str(&detail.0).ok() })
    }
}

/// The message of the final error with which an HTTP function ended, if a stored result is such an error.
pub fn final_error(result: &[u8]) -> Option<String> {
    Failure::decode(result).map(|failure| failure.message)
}

/// Decodes a step's result. A child's final error becomes `Err(message)`, if the type can express that.
pub(crate) fn decode<T: Data>(bytes: &[u8]) -> Result<T, ValueError> {
    kept::decode::<T>(bytes).or_else(|error| {
        let message = final_error(bytes).ok_or(ValueError::Stored(error))?;
        let converted = write(&T::schema(), &json!({ "Err": message })).ok();
        converted.and_then(|bytes| kept::decode::<T>(&bytes).ok()).ok_or(ValueError::FinalError(message))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rust_parent_receives_a_final_error_as_err() {
        let detailed = Failure { message: "sold out".into(), detail: Some(json!([1])) }.encode();
        assert_eq!(decode::<Result<u64, String>>(&detailed).unwrap(), Err("sold out".to_string()));
        assert_eq!(Failure::decode(&detailed).and_then(|failure| failure.detail), Some(json!([1])));
        let failed = Failure::new("sold out").encode();
        assert_eq!(decode::<Result<u64, String>>(&failed).unwrap(), Err("sold out".to_string()));
        assert!(decode::<u64>(&failed).is_err_and(|error| error.to_string().ends_with("sold out")));
        assert_eq!(final_error(&kept::encode(&"sold out".to_string())), None);
    }
}
