//! Names that differ only in `.` and `_`. Apache Kafka has one name for both in its metrics, and so refuses the second topic.
//! The other protocols allow both. Owns finding such a topic, and keeping two nodes from creating both at once:
//!
//! 1. A creator writes the *claim* of the spelling with `_`.
//! 2. It reads the topics of the other spellings.
//! 3. It writes its topic on condition that the claim is unchanged.
//!
//! Another creator's step 1 comes either before step 3, which then fails, or after it, and then its step 2 finds the topic.

use std::collections::BTreeMap;

use thetis_meta::{Condition, Guard, Write, keyspace, write_all};
use thetis_types::set_of;

use crate::names::ALIKE;
use crate::record::topic_key;
use crate::{Catalog, CatalogError, Format, TopicSpec, is_internal, is_kafka_name};

/// With up to so many `.` and `_` in a name, all its spellings are looked up. With more, all topics are brought up to date.
const SEPARATORS_LOOKED_UP_MAX: usize = 4;

/// The claims of one call, by spelling.
pub(crate) type Claims = BTreeMap<String, Guard>;

/// The spelling with `_`, if the rule applies to this topic.
pub(crate) fn spelling(spec: &TopicSpec) -> Option<String> {
    let name = &spec.name;
    let applies = spec.format == Format::Kafka && is_kafka_name(name) && !is_internal(name);
    (applies && name.contains(ALIKE)).then(|| name.replace('.', "_"))
}

fn all_spellings(name: &str) -> Vec<String> {
    let mut parts = name.split(ALIKE);
    let first = Vec::from_iter(parts.next().map(str::to_owned));
    parts.fold(first, |all, part| {
        all.iter().flat_map(|it| ALIKE.map(|c| format!("{it}{c}{part}"))).collect()
    })
}

impl Catalog {
    /// Steps 1 and 2. The caller holds `acts`, which is enough on a node that runs alone.
    pub(crate) fn claim_spellings(&self, specs: &[TopicSpec]) -> Result<Claims, CatalogError> {
        let spellings = set_of(specs.iter().filter_map(spelling));
        if spellings.is_empty() || !self.is_clustered() {
            return Ok(Claims::new());
        }
        let key = |spelling: &str| keyspace::TOPIC_SPELLINGS.key().text(spelling);
        let put = |it: &String| {
            Write::put(key(it), keyspace::TOPIC_SPELLINGS.envelope.seal(&[]))
                .with_token(self.environment().token())
        };
        let mut claims = Claims::new();
        for (spelling, written) in
            spellings.iter().zip(self.environment().write_all(spellings.iter().map(put).collect()))
        {
            // One that is overtaken already guards nothing: the write of its topic fails.
            let version = written?.unwrap_or_default();
            claims.insert(spelling.clone(), Guard { key: key(spelling), version });
        }
        match Vec::from_iter(&spellings)[..] {
            [only] if only.matches(ALIKE).count() <= SEPARATORS_LOOKED_UP_MAX => {
                let names = all_spellings(only);
                let keys = Vec::from_iter(names.iter().map(|it| topic_key(it)));
                for (name, stored) in names.iter().zip(self.environment().meta.get_all(&keys)?) {
                    self.follow_topic(name, stored)?;
                }
            }
            _ => drop(self.follow()?),
        }
        Ok(claims)
    }

    /// A claim that stays does no harm.
    pub(crate) fn release_spellings(&self, claims: Claims) {
        let delete = |it: Guard| Write::delete(it.key).only_if(Condition::Version(it.version));
        let _ = write_all(&*self.environment().meta, claims.into_values().map(delete).collect());
    }
}
