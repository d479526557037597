//! Final errors. A run that ends with one stores it in place of its result, so the rules need not know the difference.

use anabranch::json::write;
use anabranch::{Bytes, Data, kept};
use serde_json::json;

/// The names of this type and its field are part of the storage format.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Data)]
struct FinalError {
    message: String,
}

pub(crate) fn encode(message: String) -> Bytes {
    kept::encode(&FinalError { message })
}

/// The message of the final error with which an HTTP function ended, if a stored result is such an error.
pub fn final_error(result: &[u8]) -> Option<String> {
    kept::decode::<FinalError>(result).ok().map(|error| error.message)
}

/// Decodes a step's result. A child's final error becomes `Err(message)`, if the type can express that.
pub(crate) fn decode<T: Data>(bytes: &[u8]) -> Result<T, String> {
    kept::decode::<T>(bytes).or_else(|why| {
        let message = final_error(bytes).ok_or(why)?;
        let converted = write(&T::schema(), &json!({ "Err": message }));
        converted.and_then(|bytes| kept::decode::<T>(&bytes)).map_err(|_| {
            format!("a final error, which only the result type `Result<_, String>` can hold: {message}")
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rust_parent_receives_a_final_error_as_err() {
        let failed = encode("sold out".into());
        assert_eq!(decode::<Result<u64, String>>(&failed), Ok(Err("sold out".to_string())));
        assert!(decode::<u64>(&failed).is_err_and(|why| why.ends_with("sold out")));
        assert_eq!(final_error(&kept::encode(&"sold out".to_string())), None);
    }
}
