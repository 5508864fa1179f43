//! Translates a topic's setting as a person types it, such as `7d`, into the form of Apache Kafka. Only that form is
//! accepted from clients, stored and described, since Kafka's tools and earlier releases read no other.

use thetis_types::quantity::{self, QuantityError, bare};

use super::{Allowed, ConfigKey, ConfigType, RETENTION_BYTES, RETENTION_MS};

impl ConfigKey {
    /// Whether its value is a number of milliseconds.
    #[must_use]
    pub fn is_duration(&self) -> bool {
        self.name.ends_with(".ms")
    }

    /// Whether its value is a number of bytes.
    #[must_use]
    pub fn is_size(&self) -> bool {
        self.name.ends_with(".bytes")
    }

    /// What `typed` means, in Kafka's form. It still has to be checked: an unknown word stays as it is.
    ///
    /// # Errors
    /// It is no number or switch, where the key takes one.
    pub fn kafka_form(&self, typed: &str) -> Result<String, QuantityError> {
        let typed = bare(typed);
        match self.kind {
            ConfigType::Boolean => Ok(quantity::switch(typed)?.to_string()),
            ConfigType::Int | ConfigType::Long => self.number_of(typed),
            ConfigType::Double => Ok(typed.to_owned()),
            ConfigType::String => Ok(self.word_of(typed)),
            ConfigType::List => {
                // `kafka-configs` wants a list in brackets.
                let inside = typed.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
                let words = inside.unwrap_or(typed).split(',').map(|it| self.word_of(bare(it)));
                Ok(Vec::from_iter(words).join(","))
            }
        }
    }

    fn number_of(&self, typed: &str) -> Result<String, QuantityError> {
        if typed.parse::<i64>().is_ok() {
            return Ok(typed.to_owned());
        }
        if [RETENTION_MS, RETENTION_BYTES].contains(&self.name) && quantity::is_unlimited(typed) {
            return Ok("-1".to_owned());
        }
        if self.is_duration() && typed.contains(char::is_alphabetic) {
            Ok(quantity::duration(typed)?.as_millis().to_string())
        } else if self.is_size() {
            Ok(quantity::bytes(typed)?.to_string())
        } else {
            Ok(quantity::count::<u64>(typed)?.to_string())
        }
    }

    fn word_of(&self, typed: &str) -> String {
        match self.allowed {
            Allowed::OneOf(words) | Allowed::SomeOf(words) => {
                let known = words.iter().copied().find(|word| word.eq_ignore_ascii_case(typed));
                known.unwrap_or(typed).to_owned()
            }
            Allowed::AProfile => typed.to_ascii_uppercase().replace('-', "_"),
            _ => typed.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::KEYS;
    use super::*;

    #[test]
    fn typed_values_get_kafkas_form_and_only_that_is_accepted() {
        for (name, typed, meant) in [
            ("retention.ms", "7d", "604800000"),
            ("retention.ms", "3,600,000", "3600000"),
            ("retention.bytes", "Forever", "-1"),
            ("max.message.bytes", "1.5MiB", "1572864"),
            ("cleanup.policy", "[Compact, delete]", "compact,delete"),
            ("message.timestamp.type", "logappendtime", "LogAppendTime"),
            ("preallocate", "yes", "true"),
            ("thetis.profile", "wal_only", "WAL_ONLY"),
        ] {
            let key = ConfigKey::find(name).unwrap();
            assert_eq!(key.kafka_form(typed).unwrap(), meant);
            let refusal = key.check(typed).unwrap_err().to_string();
            assert!(refusal.ends_with(&format!("write {meant:?}")), "{refusal}");
        }
        for key in KEYS {
            assert_eq!(key.kafka_form(key.default).unwrap(), key.default, "{}", key.name);
        }
    }
}
