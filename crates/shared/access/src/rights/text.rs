//! The rows of the text protocol.

use super::{Protocol, Right, Row, cluster, named_rows, topic};
use crate::Operation::{ClusterAction, Create, Delete, Describe, Read, Write};

const fn row(name: &'static str, needs: &'static [Right]) -> Row {
    Row::new(Protocol::Text, name, needs)
}

named_rows! {
    REGISTER = row("REGISTER", &[topic(Create)]).or_cluster(Create).changes();
    PUT = row("PUT", &[topic(Write)]);
    GET = row("GET", &[topic(Read)]);
    STATE = row("STATE", &[topic(Describe)]);
    METRICS = row("METRICS", &[cluster(Describe)]);
    FETCH = row("FETCH", &[topic(Read)]);
    HELLO = row("HELLO", &[]);
    AUTH = row("AUTH", &[]);
    APPEND = row("APPEND", &[topic(Write)]);
    READ = row("READ", &[topic(Read)]);
    FOLLOW = row("FOLLOW", &[topic(Read)]);
    STOP = row("STOP", &[]);
    CURSOR = row("CURSOR", &[topic(Read)]).changes();
    CURSORS = row("CURSORS", &[topic(Read)]);
    ACK = row("ACK", &[topic(Read)]);
    SEEK = row("SEEK", &[topic(Read)]).changes();
    FORGET = row("FORGET", &[topic(Read)]).changes();
    ACQUIRE = row("ACQUIRE", &[topic(Write)]);
    RENEW = row("RENEW", &[topic(Write)]);
    RELEASE = row("RELEASE", &[topic(Write)]);
    ATTEMPT = row("ATTEMPT", &[topic(Write)]);
    RESOLVE = row("RESOLVE", &[topic(Write)]);
    TOPICS = row("TOPICS", &[topic(Describe)]).lists();
    TRIM = row("TRIM", &[topic(Delete)]).changes();
    DROP = row("DROP", &[topic(Delete)]).changes();
    LIMITS = row("LIMITS", &[]);
    PEER = row("PEER", &[cluster(ClusterAction)]);
}
