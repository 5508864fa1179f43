//! Reads the query of a request into an operation's parameters, with the parsers that flags have. Owns the refusal of
//! unknown names: an operation that ignored `?dry_run=true` would do what its caller wanted to avoid.

use axum::extract::Query;
use axum::http::Uri;
use serde::de::value::{Error, MapDeserializer};
use serde::de::{DeserializeOwned, Deserializer, Error as _, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;
use thetis_types::quantity;
use thetis_types::spelling::nearest;

/// The query of a request.
pub(crate) trait Parameters: DeserializeOwned + Send + 'static {
    /// The error message for a query that cannot be read.
    const USAGE: &'static str;
}

/// The parameters in `uri`, or the message that refuses them. An operation that `changes` something takes no unknown
/// name; another one only refuses those that look like slips, since proxies and browsers add their own.
pub(crate) fn read<P: Parameters>(uri: &Uri, changes: bool) -> Result<P, String> {
    let Query(pairs) = Query::try_from_uri(uri).map_err(|_| P::USAGE)?;
    P::deserialize(Pairs { pairs, changes }).map_err(|cause| format!("{cause}; {}", P::USAGE))
}

struct Pairs {
    pairs: Vec<(String, String)>,
    changes: bool,
}

impl<'de> Deserializer<'de> for Pairs {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let pairs = self.pairs.into_iter().map(|(name, value)| (name, Text(value)));
        visitor.visit_map(MapDeserializer::new(pairs))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        for (name, _) in self.pairs.iter().filter(|(name, _)| !names.contains(&name.as_str())) {
            let hint = match nearest(&name.to_ascii_lowercase(), names.iter().copied()) {
                Some(meant) => format!(" (did you mean {meant}?)"),
                None if self.changes => String::new(),
                None => continue,
            };
            return Err(Error::custom(format!("there is no parameter {name:?}{hint}")));
        }
        self.deserialize_any(visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

/// The value of one parameter.
struct Text(String);

impl IntoDeserializer<'_> for Text {
    type Deserializer = Text;

    fn into_deserializer(self) -> Text {
        self
    }
}

impl<'de> Deserializer<'de> for Text {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_string(self.0)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(quantity::switch(&self.0).map_err(Error::custom)?)
    }

    fn deserialize_u32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u32(quantity::count(&self.0).map_err(Error::custom)?)
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u64(quantity::count(&self.0).map_err(Error::custom)?)
    }

    forward_to_deserialize_any! {
        i8 i16 i32 i64 u8 u16 f32 f64 char str string bytes byte_buf unit unit_struct newtype_struct seq tuple
        tuple_struct map struct enum identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, serde::Deserialize)]
    struct Asked {
        node: Option<u32>,
        #[serde(default)]
        force: bool,
    }

    impl Parameters for Asked {
        const USAGE: &'static str = "usage";
    }

    fn asked(query: &str, changes: bool) -> Result<Asked, String> {
        read(&format!("/?{query}").parse().unwrap(), changes)
    }

    #[test]
    fn values_are_read_like_flags_and_unknown_names_are_refused() {
        assert_eq!(
            asked("node=1,000&force=Yes", true),
            Ok(Asked { node: Some(1000), force: true })
        );
        assert_eq!(asked("_=17", false), Ok(Asked { node: None, force: false }));
        for (query, changes, cause) in [
            ("node=1&dry_run=true", true, "no parameter \"dry_run\""),
            ("nodes=1", false, "did you mean node?"),
            ("force=maybe", true, "neither true nor false"),
            ("node=1&node=2", true, "duplicate"),
        ] {
            assert!(asked(query, changes).unwrap_err().contains(cause), "{query}");
        }
    }
}
