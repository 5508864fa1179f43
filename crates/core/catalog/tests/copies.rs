//! What the retention of a link's copy leaves for subscriptions.

use std::sync::Arc;

use thetis_catalog::{
    Cut, Deletion, HookError, Passed, RetentionPolicies, RetentionPolicy, Topic, TopicHooks,
};
use thetis_stream::Stream;
use thetis_types::Offset;

use crate::rig::{Rig, append, spec};

/// A protocol whose subscription `late` has acknowledged nothing.
struct Subscribed;

impl TopicHooks for Subscribed {
    fn name(&self) -> &'static str {
        "pulsar"
    }

    fn deleted(&self, _: &Deletion) -> Result<(), HookError> {
        Ok(())
    }

    fn retention(&self) -> Result<Option<Box<dyn RetentionPolicies + '_>>, HookError> {
        Ok(Some(Box::new(Subscribed)))
    }
}

impl RetentionPolicies for Subscribed {
    fn of(&self, _: &Topic) -> RetentionPolicy {
        RetentionPolicy::default()
    }

    fn backlog_from(&self, _: &Stream) -> Result<Option<Offset>, HookError> {
        Ok(Some(Offset(0)))
    }

    fn holders(&self, _: &Stream, _: Offset) -> Result<Vec<String>, HookError> {
        Ok(vec!["late".to_owned()])
    }
}

#[test]
fn a_subscription_that_the_link_has_not_seen_yet_keeps_its_records() {
    let (catalog, hooks) = (Rig::new().open(), Arc::new(Subscribed));
    catalog.hooks.register(Arc::<Subscribed>::downgrade(&hooks));
    let topic = catalog.create(spec("orders", 1)).unwrap();
    let stream = topic.partition(0).unwrap();
    let before = append(stream, 0, 0).range.end;
    for (name, start) in [("early", Offset(0)), ("late", before)] {
        let passed = Passed { subscriptions: vec![name.to_owned()], until: before };
        catalog.trimmer.trim_copies(&[(Cut { topic: &topic, stream, before }, passed)]).unwrap();
        assert_eq!(stream.trim_offset(), start);
    }
}
